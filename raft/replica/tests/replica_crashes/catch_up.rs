//! Crash-point test: a lagging replica installs the leader's snapshot and loses power at each disk operation in turn.
//!
//! Each time it must restart, catch up, keep replicating and restart again. When all hosts then lose power together,
//! all acknowledged writes must survive.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::HostId;
use kactor_protocol::Incarnation;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::message::PeerRole;
use kactor_protocol::store::Propose;
use kactor_protocol::time::Deadline;
use kactor_replica::data_dir::ReplicaIdentity;
use kactor_replica::state_db::{InMemoryStateDb, StateDb};
use kactor_replica::{
    BootstrapMode, MessageTransport, Replica, ReplicaConfig, ReplicaStartError, raft_actor,
    store_actor,
};
use kactor_runtime::{ActorSystem, LocalDelivery};
use kactor_sim_world::{SimHost, SimNetwork, SimWorld};

use crate::replica_crashes::power_switch::PowerSwitch;
use crate::replica_crashes::{key, put};

/// Maximum simulated time to wait for a condition.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const HOSTS: [u64; 3] = [1, 2, 3];
const LAGGING: u64 = 3;
/// The number of objects written while the replica is down: more than the other journals retain.
const N_OBJECTS: u64 = 60;

struct CatchUpCluster {
    world: Rc<SimWorld>,
    net: SimNetwork,
    hosts: BTreeMap<u64, TestHost>,
    n_starts: u64,
}

struct TestHost {
    host: Rc<SimHost>,
    power: PowerSwitch,
    state_db: InMemoryStateDb,
    /// The replica and its actors, in drop order.
    running: RefCell<Option<(Arc<Replica>, ActorSystem)>>,
}

fn host_id(id: u64) -> HostId {
    HostId::new(format!("h{id}")).unwrap()
}

impl CatchUpCluster {
    /// Starts three voters, with replica 1 as the leader.
    async fn new(world: Rc<SimWorld>) -> Self {
        let net = SimNetwork::new(world.host("network").env().clone());
        let host = |id: &u64| {
            let (state_db, running) = (InMemoryStateDb::default(), RefCell::default());
            let host = world.host(host_id(*id).as_str());
            (*id, TestHost { host, power: PowerSwitch::new(), state_db, running })
        };
        let hosts = HOSTS.iter().map(host).collect();
        let mut cluster = Self { world, net, hosts, n_starts: 0 };
        cluster.bootstrap(1, BootstrapMode::NewCluster).await.unwrap();
        cluster.wait_until("replica 1 is the leader", || cluster.is_leader(1)).await;
        for id in [2, 3] {
            cluster.bootstrap(id, BootstrapMode::Joining).await.unwrap();
            let members = cluster.replica(1).members();
            members.add_learner(ReplicaId(id), &host_id(id)).await.unwrap();
        }
        let voters = HOSTS.map(ReplicaId).into();
        cluster.replica(1).members().set_voters(voters).await.unwrap();
        cluster
            .wait_until("all replicas have caught up", || {
                HOSTS.iter().all(|id| cluster.is_caught_up(*id))
            })
            .await;
        cluster
    }

    async fn bootstrap(
        &mut self,
        id: u64,
        bootstrap: BootstrapMode,
    ) -> Result<(), ReplicaStartError> {
        let test_host = &self.hosts[&id];
        let (env, name) = (test_host.power.wrap_env(test_host.host.env()), host_id(id));
        self.n_starts += 1;
        let transport_handle = self.net.transport(&name);
        let incarnation = Incarnation(self.n_starts);
        let system = ActorSystem::with_transport(
            env.clone(),
            name.clone(),
            incarnation,
            LocalDelivery::ByValue,
            transport_handle,
        );
        self.net.attach(&system, &[PeerRole::Replica, PeerRole::Control]);
        let identity = ReplicaIdentity { cluster: "c1".into(), replica: id };
        let config = ReplicaConfig {
            host: name.to_string(),
            segment_bytes: 32 << 10,
            reserve_bytes: 1 << 20,
            bootstrap,
            ..ReplicaConfig::new(identity, PathBuf::from("/data"))
        };
        let transport = Arc::new(MessageTransport::new(system.clone()));
        let state_db = Box::new(test_host.state_db.clone());
        let replica = Arc::new(Replica::start(env, config, state_db, transport).await?);
        raft_actor::start(&system, &replica).unwrap();
        store_actor::start(&system, &replica).unwrap();
        *test_host.running.borrow_mut() = Some((replica, system));
        Ok(())
    }

    async fn crash(&self, id: u64) {
        self.net.leave(&host_id(id));
        self.hosts[&id].running.take();
        self.hosts[&id].host.crash().await;
        self.hosts[&id].power.restore();
    }

    fn replica(&self, id: u64) -> Arc<Replica> {
        self.hosts[&id].running.borrow().as_ref().expect("the host is running").0.clone()
    }

    fn is_leader(&self, id: u64) -> bool {
        self.replica(id).store().leadership().current().local_epoch.is_some()
    }

    /// Returns whether the replica has applied everything that any running replica knows to be committed.
    fn is_caught_up(&self, id: u64) -> bool {
        let status = |id: &u64| self.replica(*id).store().status();
        let running = HOSTS.iter().filter(|id| self.hosts[*id].running.borrow().is_some());
        let committed = running.map(|id| status(id).committed_index).max();
        committed.is_some_and(|it| status(&id).applied_index >= it)
    }

    async fn wait_until(&self, description: &str, mut condition: impl FnMut() -> bool) {
        let deadline = self.world.now() + WAIT_TIMEOUT;
        while !condition() {
            assert!(
                self.world.now() < deadline,
                "timed out after {WAIT_TIMEOUT:?} waiting until {description}"
            );
            self.world.sleep(Duration::from_millis(5)).await;
        }
    }

    async fn write(&self, replica_id: u64, nth: u64, text: &str) {
        let now = self.hosts[&replica_id].host.env().monotonic();
        let deadline = Deadline::after(now, Duration::from_secs(60));
        let store = self.replica(replica_id).store().clone();
        store.propose(Propose::single_write(put(nth, text)), deadline).await.unwrap();
    }

    /// Starts the lagging replica and waits until it has caught up (returns true) or lost power.
    async fn restart_lagging(&mut self, cut_at: u64) -> bool {
        self.hosts[&LAGGING].power.cut_after(cut_at);
        if self.bootstrap(LAGGING, BootstrapMode::Joining).await.is_err() {
            return false;
        }
        let power = self.hosts[&LAGGING].power.clone();
        self.wait_until("the replica has caught up", || {
            power.is_off() || self.is_caught_up(LAGGING)
        })
        .await;
        !power.is_off()
    }
}

/// Cuts the power at operation `crash_point`. Returns the number of operations if that point was never reached.
fn run_with_crash_at(crash_point: u64) -> Option<u64> {
    SimWorld::run(7, |world| async move {
        let mut cluster = CatchUpCluster::new(world).await;
        cluster.crash(LAGGING).await;
        for nth in 0..N_OBJECTS {
            cluster.write(1, nth, &"x".repeat(3000)).await;
        }
        cluster.replica(1).checkpoint().await.unwrap();
        let is_purged = || cluster.replica(1).store().status().journal_segments <= 2;
        cluster.wait_until("the leader's journal is purged", is_purged).await;
        let before = cluster.hosts[&LAGGING].power.n_operations();
        let completed = cluster.restart_lagging(crash_point).await;
        let n_operations = cluster.hosts[&LAGGING].power.n_operations() - before;
        let installed = cluster.hosts[&LAGGING].state_db.clone().load().unwrap().is_some();
        assert!(
            installed || !completed,
            "the replica caught up without a snapshot, so nothing was tested"
        );
        for restart in 0..2 {
            cluster.crash(LAGGING).await;
            let started = cluster.bootstrap(LAGGING, BootstrapMode::Joining).await;
            started.unwrap_or_else(|e| panic!("operation {crash_point}, start {restart}: {e}"));
            cluster.write(1, N_OBJECTS + restart, "small").await;
            cluster
                .wait_until("the replica has caught up again", || cluster.is_caught_up(LAGGING))
                .await;
        }
        for id in HOSTS {
            cluster.crash(id).await;
        }
        for id in HOSTS {
            let started = cluster.bootstrap(id, BootstrapMode::Joining).await;
            started.unwrap_or_else(|e| {
                panic!("operation {crash_point}, host {id} after all hosts crashed: {e}")
            });
        }
        cluster.write(LAGGING, N_OBJECTS + 2, "small").await;
        for id in HOSTS {
            cluster.wait_until("all replicas have caught up", || cluster.is_caught_up(id)).await;
            let store = cluster.replica(id).store().clone();
            let lost = (0..N_OBJECTS + 3).find(|nth| store.get(&key(*nth)).is_none());
            assert_eq!(lost, None, "operation {crash_point}: host {id} lost an object");
        }
        completed.then_some(n_operations)
    })
}

#[test]
fn survives_power_loss_at_every_operation_of_snapshot_install() {
    let n_operations = run_with_crash_at(u64::MAX - 1).expect("the baseline run completes");
    assert!(n_operations > 20, "only {n_operations} operations, too few to be meaningful");
    for crash_point in 0..n_operations {
        run_with_crash_at(crash_point);
    }
}
