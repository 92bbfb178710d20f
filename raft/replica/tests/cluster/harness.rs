//! A test cluster of simulated hosts with one replica each, connected by a `SimNetwork`. Disks survive crashes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::ids::{ReplicaId, Revision, Uid};
use kactor_protocol::message::PeerRole;
use kactor_protocol::store::{
    CommitResult, Key, Precondition, Propose, ProposeError, StoreValue, Write,
};
use kactor_protocol::time::Deadline;
use kactor_protocol::{HostId, Incarnation, Timestamp, codec};
use kactor_replica::archive::ArchiveConfig;
use kactor_replica::data_dir::ReplicaIdentity;
use kactor_replica::state_db::{
    CheckpointMeta, DirtyRows, InMemoryStateDb, LoadedCheckpoint, StateDb, StateDbError,
};
use kactor_replica::{
    BootsRecord, BootstrapMode, MessageTransport, Replica, ReplicaConfig, ReplicaStartError,
    raft_actor, store_actor,
};
use kactor_runtime::env::{Disk, OpenMode};
use kactor_runtime::{ActorSystem, LocalDelivery};
use kactor_sim_world::{FaultyDisk, SimHost, SimNetwork, SimWorld};
use kactor_state::{ClusterState, Command, CommandOutcome, MetaRecord, RangeChecksum};
use kactor_store::Store;

use crate::cluster::interceptor::Interceptor;

/// Maximum simulated time to wait for a condition.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const BOOTS_PATH: &str = "/data/boots";
const BOOTS_HEADER_BYTES: usize = 12;

pub struct ReplicaCluster {
    pub world: Rc<SimWorld>,
    pub net: SimNetwork,
    pub interceptor: Interceptor,
    /// The size of journal segments, and so of the largest entry, on hosts that start from now on.
    pub segment_bytes: Cell<u64>,
    /// Makes the log archive of each host that starts from now on.
    pub new_archive: RefCell<Box<dyn Fn() -> Option<ArchiveConfig>>>,
    /// The replica whose checkpoints find no space, or 0.
    pub stalled_checkpoints: Arc<AtomicU64>,
    hosts: RefCell<BTreeMap<u64, Rc<SimHost>>>,
    state_dbs: RefCell<BTreeMap<u64, InMemoryStateDb>>,
    fill_points: RefCell<BTreeMap<u64, FillPoint>>,
    running: RefCell<BTreeMap<u64, RunningHost>>,
    /// Overrides of the highest supported feature level (the cluster-wide version that gates new behavior), applied at
    /// a host's next start.
    feature_levels: RefCell<BTreeMap<u64, u32>>,
    n_starts: RefCell<u64>,
}

/// A point-in-time copy of a disk.
pub struct DiskCopy {
    files: Vec<(PathBuf, Vec<u8>)>,
    checkpoint: Option<LoadedCheckpoint>,
}

fn read_files(disk: &FaultyDisk, dir: &Path, files: &mut Vec<(PathBuf, Vec<u8>)>) {
    for name in disk.list(dir).unwrap() {
        let path = dir.join(name);
        let Ok(file) = disk.open(&path, OpenMode::Read) else {
            read_files(disk, &path, files);
            continue;
        };
        let mut content = vec![0; file.len().unwrap() as usize];
        file.read_at(0, &mut content).unwrap();
        files.push((path, content));
    }
}

/// The point in a snapshot installation at which the host's disk fills up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FillPoint {
    /// Before the snapshot is written next to the current state.
    BeforePrepare,
    /// Before the snapshot replaces the current state.
    BeforeReplace,
}

struct DiskFillingStateDb {
    state_db: InMemoryStateDb,
    disk: FaultyDisk,
    /// `None` once the disk has been filled.
    fill_point: Option<FillPoint>,
    is_stalled: Box<dyn Fn() -> bool + Send>,
}

impl DiskFillingStateDb {
    fn fill_disk_at(&mut self, point: FillPoint) -> Result<(), StateDbError> {
        if self.fill_point.take_if(|it| *it == point).is_some() {
            self.disk.set_capacity(1);
        }
        let path = PathBuf::from("/data/applied");
        check_space(self.disk.free_bytes(&path).unwrap() > 0 && !(self.is_stalled)())
    }
}

fn check_space(has_space: bool) -> Result<(), StateDbError> {
    let (path, source) = (PathBuf::from("/data/applied"), std::io::ErrorKind::StorageFull.into());
    has_space.then_some(()).ok_or(StateDbError::Io { operation: "writing", path, source })
}

impl StateDb for DiskFillingStateDb {
    fn load(&mut self) -> Result<Option<LoadedCheckpoint>, StateDbError> {
        self.state_db.load()
    }

    fn checkpoint(
        &mut self,
        rows: &DirtyRows,
        meta: &CheckpointMeta,
        checksum: RangeChecksum,
    ) -> Result<(), StateDbError> {
        check_space(!(self.is_stalled)())?;
        self.state_db.checkpoint(rows, meta, checksum)
    }

    fn prepare(&mut self, _: &ClusterState, _: &CheckpointMeta) -> Result<(), StateDbError> {
        self.fill_disk_at(FillPoint::BeforePrepare)
    }

    fn replace(&mut self, state: &ClusterState, meta: &CheckpointMeta) -> Result<(), StateDbError> {
        self.fill_disk_at(FillPoint::BeforeReplace)?;
        self.state_db.replace(state, meta)
    }

    fn bytes_on_disk(&self) -> u64 {
        self.state_db.bytes_on_disk()
    }
}

struct RunningHost {
    replica: Arc<Replica>,
    system: ActorSystem,
}

pub fn host_of(id: u64) -> HostId {
    HostId::new(format!("h{id}")).unwrap()
}

pub fn key(name: &str) -> Key {
    Key::new("", "configmaps", "default", name).unwrap()
}

pub fn put(name: &str, precondition: Precondition, body: &[u8]) -> Write {
    let body = Bytes::copy_from_slice(body);
    let value = StoreValue { storage_version: 1, flags: 0, uid: Uid::from("u"), body };
    Write::Put { key: key(name), precondition, value, expires_at: None }
}

/// Runs a test in its own simulation.
pub fn run<F>(seed: u64, scenario: impl FnOnce(Rc<ReplicaCluster>) -> F)
where
    F: Future<Output = ()>,
{
    SimWorld::run(seed, |world| async move {
        let clock = world.host("network");
        let cluster = Rc::new(ReplicaCluster {
            net: SimNetwork::new(clock.env().clone()),
            interceptor: Interceptor::default(),
            segment_bytes: Cell::new(256 << 10),
            new_archive: RefCell::new(Box::new(|| None)),
            stalled_checkpoints: Arc::default(),
            world,
            hosts: RefCell::default(),
            state_dbs: RefCell::default(),
            fill_points: RefCell::default(),
            running: RefCell::default(),
            feature_levels: RefCell::default(),
            n_starts: RefCell::new(0),
        });
        scenario(cluster.clone()).await;
        cluster.running.borrow_mut().clear();
    });
}

impl ReplicaCluster {
    /// Starts three voters in sync, with replica 1 as the leader.
    pub async fn start_three(self: &Rc<Self>) {
        self.bootstrap(1, BootstrapMode::NewCluster).await;
        self.wait_until("replica 1 is the leader", || self.is_leader(1)).await;
        for id in [2, 3] {
            self.bootstrap(id, BootstrapMode::Joining).await;
            self.replica(1).members().add_learner(ReplicaId(id), &host_of(id)).await.unwrap();
        }
        self.set_voters(1, [1, 2, 3]).await;
        let index = self.store(1).status().committed_index;
        self.wait_until("all replicas have caught up", || {
            [2, 3].iter().all(|id| self.applied_index(*id) >= index)
        })
        .await;
    }

    pub async fn set_voters(&self, leader: u64, ids: impl IntoIterator<Item = u64>) {
        let voters: BTreeSet<_> = ids.into_iter().map(ReplicaId).collect();
        self.replica(leader).members().set_voters(voters).await.unwrap();
    }

    /// Sets the highest feature level that this host supports from its next start.
    pub fn set_feature_level_max(&self, id: u64, level_max: u32) {
        self.feature_levels.borrow_mut().insert(id, level_max);
    }

    /// Makes the disk fill up at `fill_point` after the host's next start.
    pub fn fill_disk(&self, id: u64, fill_point: FillPoint) {
        self.fill_points.borrow_mut().insert(id, fill_point);
    }

    /// Starts a replica from the data on its disk.
    pub async fn bootstrap(&self, id: u64, bootstrap: BootstrapMode) {
        self.try_start(id, bootstrap).await.unwrap();
    }

    pub async fn try_start(
        &self,
        id: u64,
        bootstrap: BootstrapMode,
    ) -> Result<(), ReplicaStartError> {
        let host = self.host(id);
        let name = host_of(id);
        let env = host.env().clone();
        *self.n_starts.borrow_mut() += 1;
        let incarnation = Incarnation(*self.n_starts.borrow());
        let transport_handle = self.interceptor.wrap(env.clone(), self.net.transport(&name));
        let system = ActorSystem::with_transport(
            env.clone(),
            name.clone(),
            incarnation,
            LocalDelivery::ByValue,
            transport_handle,
        );
        self.net.attach(&system, &[PeerRole::Replica, PeerRole::Control]);
        let identity = ReplicaIdentity { cluster: "c1".into(), replica: id };
        let mut config = ReplicaConfig::new(identity, PathBuf::from("/data"));
        config.host = name.to_string();
        config.segment_bytes = self.segment_bytes.get();
        config.reserve_bytes = 1 << 20;
        config.bootstrap = bootstrap;
        config.archive = self.new_archive.borrow()();
        config.feature_level_max =
            self.feature_levels.borrow().get(&id).copied().unwrap_or(config.feature_level_max);
        let store = self.state_dbs.borrow_mut().entry(id).or_default().clone();
        let fill_point = self.fill_points.borrow_mut().remove(&id);
        let stalled = self.stalled_checkpoints.clone();
        let is_stalled = Box::new(move || stalled.load(Ordering::Relaxed) == id);
        let state_db = DiskFillingStateDb {
            state_db: store,
            disk: host.disk().clone(),
            fill_point,
            is_stalled,
        };
        let transport = Arc::new(MessageTransport::new(system.clone()));
        let replica = Replica::start(env, config, Box::new(state_db), transport).await?;
        let replica = Arc::new(replica);
        raft_actor::start(&system, &replica).unwrap();
        store_actor::start(&system, &replica).unwrap();
        self.running.borrow_mut().insert(id, RunningHost { replica, system });
        Ok(())
    }

    /// Returns a running host's actor system.
    pub fn system(&self, id: u64) -> ActorSystem {
        self.running.borrow()[&id].system.clone()
    }

    pub fn host(&self, id: u64) -> Rc<SimHost> {
        let create_host = || self.world.host(host_of(id).as_str());
        self.hosts.borrow_mut().entry(id).or_insert_with(create_host).clone()
    }

    /// Crashes the host and erases its disk.
    pub async fn wipe(&self, id: u64) {
        self.crash(id).await;
        self.hosts.borrow_mut().remove(&id);
        self.state_dbs.borrow_mut().remove(&id);
    }

    /// Copies a host's disk, for `roll_back`.
    pub fn copy_disk(&self, id: u64) -> DiskCopy {
        let mut files = Vec::new();
        read_files(self.host(id).disk(), Path::new("/data"), &mut files);
        DiskCopy { files, checkpoint: self.state_dbs.borrow()[&id].clone().load().unwrap() }
    }

    /// Crashes the host and restores its disk from the copy.
    pub async fn roll_back(&self, id: u64, copy: &DiskCopy) {
        self.crash(id).await;
        let host = self.host(id);
        let disk = host.disk();
        disk.create_dir_all(Path::new("/data")).unwrap(); // A host that has never run has none.
        disk.remove_dir_all(Path::new("/data")).unwrap();
        for (path, content) in &copy.files {
            disk.create_dir_all(path.parent().unwrap()).unwrap();
            let file = disk.open(path, OpenMode::CreateNew).unwrap();
            file.write_all_at(0, content).unwrap();
            file.sync_data().await.unwrap();
        }
        for dir in ["/", "/data", "/data/journal"] {
            disk.sync_dir(Path::new(dir)).await.unwrap();
        }
        let mut state_db = InMemoryStateDb::default();
        if let Some(loaded) = &copy.checkpoint {
            state_db.replace(&loaded.state, &loaded.meta).unwrap();
        }
        self.state_dbs.borrow_mut().insert(id, state_db);
    }

    /// Reads the boot (process start) counters from this host's disk.
    pub fn boots(&self, id: u64) -> BootsRecord {
        let host = self.host(id);
        let file = host.disk().open(Path::new(BOOTS_PATH), OpenMode::Read).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(0, &mut bytes).unwrap();
        codec::decode(&bytes[BOOTS_HEADER_BYTES..bytes.len() - 4]).unwrap()
    }

    /// Erases a stopped host's record of its peers' boots.
    pub async fn erase_peer_boots(&self, id: u64) {
        let record = self.boots(id);
        assert!(!record.peer_boots.is_empty(), "no peer boots were recorded");
        let host = self.host(id);
        let file = host.disk().open(Path::new(BOOTS_PATH), OpenMode::ReadWrite).unwrap();
        let mut bytes = vec![0; BOOTS_HEADER_BYTES];
        file.read_at(0, &mut bytes).unwrap();
        let peer_boots = BTreeMap::new();
        bytes.extend(codec::encode(&BootsRecord { peer_boots, ..record }).unwrap());
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        file.truncate(0).unwrap();
        file.write_all_at(0, &bytes).unwrap();
        file.sync_data().await.unwrap();
    }

    /// Crashes the host and sets the revision stored on its disk.
    pub async fn set_stored_revision(&self, id: u64, revision: Revision) {
        self.replica(id).checkpoint().await.unwrap();
        self.crash(id).await;
        let mut disk = self.state_dbs.borrow()[&id].clone();
        let loaded = disk.load().unwrap().unwrap();
        let meta = MetaRecord { revision, ..loaded.state.meta_record() };
        let state = ClusterState::from_records(meta.clone(), loaded.state.version_records());
        disk.replace(&state.unwrap(), &CheckpointMeta { state: meta, ..loaded.meta }).unwrap();
    }

    /// Crashes the host and changes one stored object in a way that no on-disk checksum detects.
    pub async fn corrupt_object(&self, id: u64, name: &str, body: &'static [u8]) {
        self.replica(id).checkpoint().await.unwrap();
        self.crash(id).await;
        let mut disk = self.state_dbs.borrow()[&id].clone();
        let loaded = disk.load().unwrap().unwrap();
        let rows = loaded.state.version_records().map(|mut row| {
            if row.key == key(name) {
                row.object.as_mut().unwrap().value.body = Bytes::from_static(body);
            }
            row
        });
        let rows: Vec<_> = rows.collect();
        let state = ClusterState::from_records(loaded.state.meta_record(), rows).unwrap();
        disk.replace(&state, &loaded.meta).unwrap();
    }

    /// Cuts a host's power. Peers notice immediately; delayed detection is covered by the full-cluster tests.
    pub async fn crash(&self, id: u64) {
        self.net.leave(&host_of(id));
        self.running.borrow_mut().remove(&id);
        self.host(id).crash().await;
    }

    pub async fn restart(&self, id: u64) {
        self.bootstrap(id, BootstrapMode::Joining).await;
    }

    pub fn replica(&self, id: u64) -> Arc<Replica> {
        self.running.borrow()[&id].replica.clone()
    }

    pub fn store(&self, id: u64) -> Store {
        self.replica(id).store().clone()
    }

    /// Returns whether the replica is the leader and holds its lease.
    pub fn is_leader(&self, id: u64) -> bool {
        self.store(id).leadership().current().local_epoch.is_some()
    }

    pub fn applied_index(&self, id: u64) -> u64 {
        self.store(id).status().applied_index
    }

    /// Waits until one of `ids` is the leader and returns it.
    pub async fn wait_for_leader(&self, ids: &[u64]) -> u64 {
        self.wait_until("a leader is elected", || ids.iter().any(|id| self.is_leader(*id))).await;
        *ids.iter().find(|id| self.is_leader(**id)).unwrap()
    }

    pub fn deadline(&self, id: u64, seconds: u64) -> Deadline {
        Deadline::after(self.host(id).env().monotonic(), Duration::from_secs(seconds))
    }

    /// Submits `SetFeatureLevel` on the leader.
    pub async fn raise_feature_level(
        &self,
        leader: u64,
        level: u32,
    ) -> Result<CommandOutcome, ProposeError> {
        let command = Command::SetFeatureLevel { now: Timestamp(1), level };
        self.store(leader).submit(command, self.deadline(leader, 30)).await
    }

    pub fn feature_level(&self, id: u64) -> u32 {
        self.store(id).shared_state().read().feature_level()
    }

    /// Writes through the store of replica `id`, which need not be the leader.
    pub async fn write(
        &self,
        id: u64,
        name: &str,
        body: &[u8],
    ) -> Result<CommitResult, ProposeError> {
        let proposal = Propose::single_write(put(name, Precondition::None, body));
        self.store(id).propose(proposal, self.deadline(id, 30)).await
    }

    pub fn body(&self, id: u64, name: &str) -> Option<Bytes> {
        self.store(id).get(&key(name)).map(|it| it.value.body.clone())
    }

    pub async fn wait_until(&self, description: &str, mut condition: impl FnMut() -> bool) {
        let deadline = self.world.now() + WAIT_TIMEOUT;
        while !condition() {
            assert!(
                self.world.now() < deadline,
                "timed out after {WAIT_TIMEOUT:?} waiting until {description}"
            );
            self.world.sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until the replicas have applied all committed entries, then asserts that their states are equal.
    pub async fn assert_converged(&self, ids: &[u64]) {
        let index = ids.iter().map(|id| self.store(*id).status().committed_index).max().unwrap();
        self.wait_until("all replicas have caught up", || {
            ids.iter().all(|id| self.applied_index(*id) >= index)
        })
        .await;
        let checksums_of = |id: &u64| self.store(*id).shared_state().read().checksums().clone();
        let first = checksums_of(&ids[0]);
        assert!(ids.iter().all(|id| checksums_of(id) == first), "the states differ");
    }
}
