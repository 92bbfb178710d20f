//! Tests that the model log, the simulator's in-memory substitute for Raft, gives the same guarantees under faults as
//! the real log.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::HostId;
use kactor_protocol::ids::{LeaderEpoch, ReplicaId, Uid};
use kactor_protocol::store::{Key, Precondition, Propose, ProposeError, StoreValue, Write};
use kactor_protocol::time::Deadline;
use kactor_simulations::model_log::{ModelLog, ModelReplica, ModelTimings};
use kactor_simulations::{SimRng, SimWorld};
use kactor_store::{MembershipControl, Store};
use parking_lot::Mutex;

type Partitions = Arc<Mutex<BTreeSet<(HostId, HostId)>>>;

struct ModelFixture {
    world: Rc<SimWorld>,
    log: ModelLog,
    partitions: Partitions,
    running: RefCell<BTreeMap<u64, ModelReplica>>,
}

fn host(id: u64) -> HostId {
    HostId::new(format!("h{id}")).unwrap()
}

fn run<T, F>(seed: u64, scenario: impl FnOnce(Rc<ModelFixture>) -> F) -> T
where
    F: Future<Output = T>,
{
    SimWorld::run(seed, |world| async move {
        let simulator_host = world.host("simulator");
        let partitions = Partitions::default();
        let is_reachable = {
            let partitions = partitions.clone();
            Arc::new(move |from: &HostId, to: &HostId| {
                !partitions.lock().contains(&(from.clone(), to.clone()))
            })
        };
        let voters = (1..=3).map(|id| (ReplicaId(id), host(id))).collect();
        let (rng, timings) = (world.rng("log"), ModelTimings::default());
        let cluster = ModelLog::new(simulator_host.env(), rng, timings, (voters, is_reachable));
        let fixture = ModelFixture { world, log: cluster, partitions, running: RefCell::default() };
        let fixture = Rc::new(fixture);
        (1..=3).for_each(|id| fixture.start(id));
        scenario(fixture).await
    })
}

fn key(name: &str) -> Key {
    Key::new("", "configmaps", "default", name).unwrap()
}

fn put(name: &str, precondition: Precondition, body: &str) -> Propose {
    let body = Bytes::copy_from_slice(body.as_bytes());
    let value = StoreValue { storage_version: 1, flags: 0, uid: Uid::from("u"), body };
    Propose::single_write(Write::Put { key: key(name), precondition, value, expires_at: None })
}

impl ModelFixture {
    fn start(&self, id: u64) {
        let name = host(id).to_string();
        let env = self.world.host(&name).env().clone();
        let replica = self.log.start((ReplicaId(id), &host(id)), &env, None);
        self.running.borrow_mut().insert(id, replica);
    }

    fn stop(&self, id: u64) {
        self.log.stop(ReplicaId(id));
        self.running.borrow_mut().remove(&id);
    }

    fn isolate(&self, id: u64) {
        let mut partitions = self.partitions.lock();
        for other in (1..=3).filter(|it| *it != id) {
            partitions.extend([(host(id), host(other)), (host(other), host(id))]);
        }
    }

    fn heal(&self) {
        self.partitions.lock().clear();
    }

    fn replica(&self, id: u64) -> ModelReplica {
        self.running.borrow()[&id].clone()
    }

    fn store(&self, id: u64) -> Store {
        self.replica(id).store()
    }

    fn deadline(&self, seconds: u64) -> Deadline {
        Deadline::after(self.world.now(), Duration::from_secs(seconds))
    }

    async fn write(&self, id: u64, name: &str, body: &str) -> Result<(), ProposeError> {
        let proposal = put(name, Precondition::None, body);
        self.store(id).propose(proposal, self.deadline(5)).await.map(drop)
    }

    fn leaders(&self) -> Vec<(u64, LeaderEpoch)> {
        let running = self.running.borrow();
        let leaders = running.iter().filter_map(|(id, it)| {
            Some((*id, it.shared_state().leadership().current().local_epoch?))
        });
        leaders.collect()
    }

    async fn leader(&self) -> u64 {
        self.wait_until("a leader is elected", || !self.leaders().is_empty()).await;
        self.leaders()[0].0
    }

    async fn wait_until(&self, description: &str, mut condition: impl FnMut() -> bool) {
        let start = self.world.now();
        while !condition() {
            assert!(
                self.world.now() - start < Duration::from_secs(60),
                "timed out waiting until {description}"
            );
            self.world.sleep(Duration::from_millis(10)).await;
        }
    }

    fn body(&self, id: u64, name: &str) -> Option<String> {
        let object = self.store(id).get(&key(name))?;
        Some(String::from_utf8(object.value.body.to_vec()).unwrap())
    }
}

#[test]
fn read_index_sees_writes_through_any_replica() {
    for seed in 0..10 {
        run(seed, |fixture| async move {
            let leader = fixture.leader().await;
            let mut n_stale = 0;
            for nth in 0..20 {
                let body = nth.to_string();
                let writer = nth % 3 + 1;
                fixture.write(writer, "a", &body).await.unwrap();
                assert_eq!(
                    fixture.body(writer, "a"),
                    Some(body.clone()),
                    "the writer reads its own write"
                );
                for id in 1..=3 {
                    n_stale += u32::from(fixture.body(id, "a") != Some(body.clone()));
                    fixture.store(id).read_index(fixture.deadline(5)).await.unwrap();
                    assert_eq!(fixture.body(id, "a"), Some(body.clone()), "seed {seed}");
                }
            }
            assert!(n_stale > 0, "no follower ever lagged behind the leader {leader}");
        });
    }
}

#[test]
fn partitioned_leader_stops_and_is_replaced() {
    for seed in 0..10 {
        run(seed, |fixture| async move {
            let first = fixture.leader().await;
            let epoch = fixture.leaders()[0].1;
            fixture.isolate(first);
            let start = fixture.world.now();
            fixture
                .wait_until("the old leader loses its lease", || {
                    !fixture.leaders().iter().any(|it| it.0 == first)
                })
                .await;
            let elapsed = fixture.world.now() - start;
            assert!(elapsed <= Duration::from_millis(750), "seed {seed}: {elapsed:?}");
            let error = fixture.write(first, "a", "lost").await.unwrap_err();
            let expected = [ProposeError::Timeout, ProposeError::NoQuorum];
            assert!(expected.contains(&error), "seed {seed}: {error:?}");
            let second = fixture.leader().await;
            assert!(second != first && fixture.leaders()[0].1 > epoch);
            fixture.write(second, "a", "kept").await.unwrap();
            assert!(fixture.store(first).read_index(fixture.deadline(2)).await.is_err());
            assert_eq!(fixture.body(first, "a"), None, "the old leader's state is stale");
            fixture.heal();
            fixture
                .wait_until("the old leader catches up", || {
                    fixture.body(first, "a").as_deref() == Some("kept")
                })
                .await;
            assert_eq!(fixture.store(first).leadership().current().leader, Some(ReplicaId(second)));
        });
    }
}

#[test]
fn writes_fail_without_quorum_and_data_survives() {
    run(3, |fixture| async move {
        fixture.leader().await;
        fixture.write(1, "a", "x").await.unwrap();
        (2..=3).for_each(|id| fixture.stop(id));
        assert!(fixture.write(1, "a", "y").await.is_err());
        assert!(fixture.store(1).read_index(fixture.deadline(2)).await.is_err());
        (2..=3).for_each(|id| fixture.start(id));
        fixture.leader().await;
        for id in 1..=3 {
            fixture.store(id).read_index(fixture.deadline(5)).await.unwrap();
            assert!(fixture.body(id, "a").is_some(), "replica {id}");
        }
    });
}

#[test]
fn long_stopped_replica_gets_snapshot() {
    run(4, |fixture| async move {
        fixture.leader().await;
        fixture.stop(3);
        fixture.leader().await;
        for nth in 0..4500 {
            fixture.write(fixture.leader().await, &format!("k{}", nth % 50), "x").await.unwrap();
        }
        fixture.start(3);
        let last = fixture.store(fixture.leader().await).status().committed_index;
        fixture
            .wait_until("replica 3 catches up", || fixture.store(3).status().applied_index >= last)
            .await;
        let checksum = |id| fixture.store(id).shared_state().read().checksum();
        assert_eq!(checksum(3), checksum(fixture.leader().await));
    });
}

#[test]
fn adds_members_and_transfers_leadership() {
    run(5, |fixture| async move {
        let leader = fixture.leader().await;
        let members = fixture.replica(leader);
        members.add_learner(ReplicaId(4), &host(4)).await.unwrap();
        fixture.start(4);
        members.set_voters((1..=4).map(ReplicaId).collect()).await.unwrap();
        assert!(members.state().is_voter(ReplicaId(4)));
        assert!(members.remove_learner(ReplicaId(4)).await.is_err(), "a voter cannot be removed");
        assert!(
            members.set_voters([ReplicaId(9)].into()).await.is_err(),
            "replica 9 is not a member"
        );
        members.transfer_leader(ReplicaId(4)).await.unwrap();
        fixture
            .wait_until("replica 4 is the leader", || fixture.leaders().iter().any(|it| it.0 == 4))
            .await;
        fixture.wait_until("there is only one leader", || fixture.leaders().len() == 1).await;
        assert!(
            members.set_voters([ReplicaId(1)].into()).await.is_err(),
            "the old leader cannot change members"
        );
        fixture.write(leader, "a", "x").await.unwrap();
    });
}

/// Runs random crashes, partitions and conditional writes. Asserts that no acknowledged write is lost or applied twice,
/// and that the replicas agree.
fn run_random_history(seed: u64) -> (u32, u32, String) {
    run(seed, |fixture| async move {
        let rng = SimRng::new(seed, "history");
        fixture.leader().await;
        fixture.write(1, "n", "0").await.unwrap();
        let (mut acknowledged, mut unknown, mut epochs) = (0_u32, 0_u32, BTreeMap::new());
        for _ in 0..120 {
            let id = 1 + rng.below(3);
            match rng.below(10) {
                0 if fixture.running.borrow().len() == 3 => fixture.stop(id),
                1 => fixture.isolate(id),
                2 | 3 => {
                    fixture.heal();
                    let down: Vec<u64> =
                        (1..=3).filter(|it| !fixture.running.borrow().contains_key(it)).collect();
                    down.into_iter().for_each(|it| fixture.start(it));
                }
                _ if fixture.running.borrow().contains_key(&id) => {
                    let store = fixture.store(id);
                    let Some(read) = store.get(&key("n")) else { continue };
                    let n: u64 = std::str::from_utf8(&read.value.body).unwrap().parse().unwrap();
                    let precondition = Precondition::Revision(read.modified);
                    let write = put("n", precondition, &(n + 1).to_string());
                    match store.propose(write, fixture.deadline(3)).await {
                        Ok(_) => acknowledged += 1,
                        Err(it) if it.outcome_is_unknown() => unknown += 1,
                        Err(_) => {}
                    }
                }
                _ => {}
            }
            for (id, epoch) in fixture.leaders() {
                assert_eq!(
                    *epochs.entry(epoch).or_insert(id),
                    id,
                    "seed {seed}: one leader per epoch"
                );
            }
            fixture.world.sleep(Duration::from_millis(rng.below(800))).await;
        }
        fixture.heal();
        let down: Vec<u64> =
            (1..=3).filter(|it| !fixture.running.borrow().contains_key(it)).collect();
        down.into_iter().for_each(|it| fixture.start(it));
        fixture.leader().await;
        for id in 1..=3 {
            fixture.store(id).read_index(fixture.deadline(20)).await.unwrap();
        }
        let n: u32 = fixture.body(1, "n").unwrap().parse().unwrap();
        assert!((acknowledged..=acknowledged + unknown).contains(&n), "seed {seed}: {n}");
        let checksums: Vec<_> =
            (1..=3).map(|id| fixture.store(id).shared_state().read().checksum()).collect();
        assert!(checksums.windows(2).all(|it| it[0] == it[1]), "seed {seed}: the states differ");
        (acknowledged, unknown, format!("{n} {checksums:?} {:?}", fixture.world.now()))
    })
}

#[test]
fn acknowledged_writes_apply_exactly_once_under_faults() {
    let (mut acknowledged, mut unknown) = (0, 0);
    for seed in 0..40 {
        let (n_acked, n_unknown, _) = run_random_history(seed);
        acknowledged += n_acked;
        unknown += n_unknown;
    }
    assert!(acknowledged > 400 && unknown > 10, "{acknowledged} {unknown}");
}

#[test]
fn same_seed_produces_same_history() {
    assert_eq!(run_random_history(7), run_random_history(7));
    assert_ne!(run_random_history(7).2, run_random_history(8).2);
}
