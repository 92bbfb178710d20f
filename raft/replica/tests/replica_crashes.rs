//! Tests a complete replica (Raft, journal, state machine and store) on a simulated host that loses power at random
//! times.
//!
//! After every restart: no acknowledged write is lost, no revision is issued twice, and the state's indexes and
//! checksums match its objects.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::{Key, Precondition, Propose, ProposeError, StoreValue, Write};
use kactor_protocol::time::Deadline;
use kactor_replica::data_dir::ReplicaIdentity;
use kactor_replica::state_db::InMemoryStateDb;
use kactor_replica::{NoPeers, Replica, ReplicaConfig, ReplicaStartError};
use kactor_runtime::env::Executor;
use kactor_sim_world::{SimHost, SimWorld};
use kactor_state::ClusterState;
use kactor_store::Store;
use parking_lot::Mutex;

mod catch_up;
mod power_switch;
mod single_replica;

const CLIENTS: u64 = 4;

fn config(cluster: &str) -> ReplicaConfig {
    let identity = ReplicaIdentity { cluster: cluster.into(), replica: 1 };
    let mut config = ReplicaConfig::new(identity, PathBuf::from("/data"));
    config.segment_bytes = 64 << 10;
    config.reserve_bytes = 1 << 20;
    config
}

async fn start(host: &SimHost, state_db: &InMemoryStateDb) -> Result<Replica, ReplicaStartError> {
    let state_db = Box::new(state_db.clone());
    let replica =
        Replica::start(host.env().clone(), config("c1"), state_db, Arc::new(NoPeers)).await?;
    let mut leadership = replica.store().leadership();
    // Wait until the replica is the leader.
    while leadership.current().local_epoch.is_none() {
        leadership.changed().await.expect("the replica is running");
    }
    Ok(replica)
}

fn key(nth: u64) -> Key {
    Key::new("", "pods", "default", &format!("p{nth}")).unwrap()
}

fn put(nth: u64, text: &str) -> Write {
    Write::Put {
        key: key(nth),
        precondition: Precondition::None,
        value: StoreValue {
            storage_version: 1,
            flags: 0,
            uid: Uid::from("u"),
            body: Bytes::from(text.to_owned().into_bytes()),
        },
        expires_at: None,
    }
}

/// The last acknowledged and the last attempted write of each key.
#[derive(Default)]
struct WriteHistory {
    acknowledged: BTreeMap<u64, (Revision, String)>,
    /// The write that was in flight when the power failed.
    in_flight: BTreeMap<u64, String>,
    n_acknowledged: u64,
    highest_revision: Revision,
}

fn spawn_client(
    host: &SimHost,
    store: Store,
    history: Arc<Mutex<WriteHistory>>,
    nth: u64,
    rng: kactor_sim_world::SimRng,
) {
    let env = host.env().clone();
    host.env().spawn(Executor::Control, async move {
        for round in 0.. {
            let key_id = nth + CLIENTS * rng.below(4);
            let text = format!("{nth}-{round}-{}", "x".repeat(rng.below(2000) as usize));
            history.lock().in_flight.insert(key_id, text.clone());
            let deadline = Deadline::after(env.monotonic(), Duration::from_secs(5));
            let result = store.propose(Propose::single_write(put(key_id, &text)), deadline).await;
            if let Ok(committed) = result {
                let mut history = history.lock();
                let revision = committed.outcomes[0].revision;
                assert!(
                    revision > history.acknowledged.get(&key_id).map_or(Revision::ZERO, |it| it.0)
                );
                history.acknowledged.insert(key_id, (revision, text));
                history.in_flight.remove(&key_id);
                history.n_acknowledged += 1;
                history.highest_revision = history.highest_revision.max(revision);
            }
            env.sleep(Duration::from_millis(rng.below(4))).await;
        }
    });
}

/// Checks the store against the history. Whatever is read counts as acknowledged from then on.
fn check(store: &Store, history: &mut WriteHistory, seed: u64) {
    for (key_id, (revision, text)) in &mut history.acknowledged {
        let object = store.get(&key(*key_id));
        let object = object.unwrap_or_else(|| panic!("seed {seed}: p{key_id} is lost"));
        let body = String::from_utf8(object.value.body.to_vec()).unwrap();
        if body == *text {
            assert_eq!(
                object.modified, *revision,
                "seed {seed}: p{key_id} has a different revision"
            );
        } else {
            assert_eq!(
                history.in_flight.get(key_id),
                Some(&body),
                "seed {seed}: p{key_id} was rolled back"
            );
            assert!(object.modified > *revision, "seed {seed}: p{key_id} reused a revision");
        }
        (*revision, *text) = (object.modified, body);
    }
    assert!(
        store.revision() >= history.highest_revision,
        "seed {seed}: the revision was rolled back"
    );
    let state = store.shared_state().read();
    let rebuilt = ClusterState::from_records(state.meta_record(), state.version_records()).unwrap();
    assert!(rebuilt == *state, "seed {seed}: an index or checksum is wrong");
}

fn crash_and_restart(seed: u64) -> u64 {
    SimWorld::run(seed, |world| async move {
        let host: Rc<SimHost> = world.host("n1");
        let state_db = InMemoryStateDb::default();
        let rng = world.rng("test");
        let mut history = WriteHistory::default();
        let mut n_acknowledged = 0;
        let mut leader_epoch = 0;
        for _ in 0..4 {
            host.disk().set_sync_time(Duration::from_micros(rng.below(3000)));
            let replica =
                start(&host, &state_db).await.unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            check(replica.store(), &mut history, seed);
            assert!(
                replica.store().leader_epoch().0 > leader_epoch,
                "seed {seed}: a leader epoch was reused"
            );
            leader_epoch = replica.store().leader_epoch().0;
            let shared =
                Arc::new(Mutex::new(WriteHistory { in_flight: BTreeMap::new(), ..history }));
            for nth in 0..CLIENTS {
                spawn_client(&host, replica.store().clone(), shared.clone(), nth, rng.clone());
            }
            world.sleep(Duration::from_millis(20 + rng.below(200))).await;
            if rng.percent_chance(50) {
                // The power may fail before, during or after the checkpoint.
                let pause = world.sleep(Duration::from_millis(rng.below(20)));
                let (checkpoint, pause) = (pin!(replica.checkpoint()), pin!(pause));
                futures::future::select(checkpoint, pause).await;
            }
            host.crash().await;
            drop(replica);
            history = std::mem::take(&mut *shared.lock());
            n_acknowledged += history.n_acknowledged;
            history.n_acknowledged = 0;
        }
        n_acknowledged
    })
}

#[test]
fn no_acknowledged_write_is_lost_on_power_failure() {
    let total: u64 = (0..100).map(crash_and_restart).sum();
    assert!(total > 5_000, "only {total} writes were acknowledged, too few to be meaningful");
}

#[test]
fn every_acknowledged_write_waits_for_a_sync() {
    SimWorld::run(7, |world| async move {
        let host = world.host("n1");
        let replica = start(&host, &InMemoryStateDb::default()).await.unwrap();
        let deadline = Deadline(u64::MAX >> 1);
        for nth in 0..50 {
            let before = host.disk().syncs();
            replica.store().propose(Propose::single_write(put(nth, "x")), deadline).await.unwrap();
            assert!(host.disk().syncs() > before, "write {nth} was acknowledged before its sync");
        }
        // Sixty concurrent writes share syncs, and each write waits for one sync.
        host.disk().set_sync_time(Duration::from_millis(5));
        let before = (host.disk().syncs(), world.now());
        let proposals = (0..60)
            .map(|nth| replica.store().propose(Propose::single_write(put(nth, "y")), deadline));
        for result in futures::future::join_all(proposals).await {
            result.unwrap();
        }
        let n_syncs = host.disk().syncs() - before.0;
        assert!((1..20).contains(&n_syncs), "{n_syncs} syncs for sixty concurrent writes");
        assert!(world.now() - before.1 >= Duration::from_millis(5));
    });
}

#[test]
fn idle_replica_does_not_sync() {
    SimWorld::run(3, |world| async move {
        let host = world.host("n1");
        let replica = start(&host, &InMemoryStateDb::default()).await.unwrap();
        world.sleep(Duration::from_secs(5)).await;
        let before = host.disk().syncs();
        world.sleep(Duration::from_secs(60)).await;
        assert_eq!(host.disk().syncs(), before);
        assert!(replica.store().leadership().current().local_epoch.is_some());
    });
}

#[test]
fn failed_sync_stops_replica_without_acknowledging() {
    SimWorld::run(5, |world| async move {
        let host = world.host("n1");
        let replica = start(&host, &InMemoryStateDb::default()).await.unwrap();
        host.disk().fail_syncs(1);
        let deadline = Deadline::after(host.env().monotonic(), Duration::from_secs(5));
        let result = replica.store().propose(Propose::single_write(put(1, "x")), deadline).await;
        assert!(result.as_ref().is_err_and(ProposeError::outcome_is_unknown), "{result:?}");
        let error = replica.failed().await;
        assert!(error.to_string().contains("/data/journal"), "{error}");
        let second_result =
            replica.store().propose(Propose::single_write(put(2, "x")), deadline).await;
        assert_eq!(second_result, Err(ProposeError::Stopped));
    });
}

#[test]
fn full_disk_rejects_writes_but_serves_reads() {
    SimWorld::run(6, |world| async move {
        let host = world.host("n1");
        let replica = start(&host, &InMemoryStateDb::default()).await.unwrap();
        let store = replica.store();
        let deadline = Deadline(u64::MAX >> 1);
        store.propose(Propose::single_write(put(1, "x")), deadline).await.unwrap();
        host.disk().set_capacity(600 << 10);
        world.sleep(Duration::from_secs(1)).await;
        let result = store.propose(Propose::single_write(put(2, "x")), deadline).await;
        assert_eq!(result, Err(ProposeError::Full));
        assert!(store.get(&key(1)).is_some());
        store.read_index(deadline).await.unwrap();
        let problem = store.status().problem.unwrap_or_default();
        assert!(problem.contains("almost full"), "{problem:?}");
        host.disk().set_capacity(1 << 40);
        world.sleep(Duration::from_secs(1)).await;
        store.propose(Propose::single_write(put(2, "x")), deadline).await.unwrap();
    });
}

#[test]
fn rejects_directory_of_another_cluster_without_changing_it() {
    SimWorld::run(8, |world| async move {
        let host = world.host("n1");
        let replica = start(&host, &InMemoryStateDb::default()).await.unwrap();
        replica.stop().await;
        let before = host.disk().syncs();
        let state_db = Box::new(InMemoryStateDb::default());
        let other =
            Replica::start(host.env().clone(), config("c2"), state_db, Arc::new(NoPeers)).await;
        let error = other.err().expect("the start fails").to_string();
        assert!(error.contains("belongs to cluster c1"), "{error}");
        assert_eq!(host.disk().syncs(), before);
    });
}
