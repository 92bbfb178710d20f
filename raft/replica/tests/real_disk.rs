//! Tests the replica on a real disk: the database, the directory lock, and snapshot files.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::{Key, Precondition, Propose, ProposeError, StoreValue, Write};
use kactor_protocol::time::{Deadline, Timestamp};
use kactor_replica::data_dir::{DataDirError, DirLock, ReplicaIdentity};
use kactor_replica::recovery::{self, RecoveryError};
use kactor_replica::state_db::{
    CheckpointMeta, DirtyRows, FileStateDb, LoadedCheckpoint, StateDb, StateDbError,
};
use kactor_replica::{NoPeers, Replica, ReplicaConfig, snapshot_file};
use kactor_runtime::env::{Env, HostRuntime};
use kactor_state::{ClusterState, Command, RangeChecksum};
use kactor_store::{CompactionPolicy, Store};
use parking_lot::{Condvar, Mutex};

fn identity(cluster: &str) -> ReplicaIdentity {
    ReplicaIdentity { cluster: cluster.into(), replica: 1 }
}

async fn start(env: &Env, dir: &Path, cluster: &str) -> Replica {
    let state_db = Box::new(FileStateDb::open(&dir.join("state-db")).unwrap());
    let config = ReplicaConfig::new(identity(cluster), dir.to_owned());
    start_and_wait_for_leader(env, config, state_db).await
}

/// Starts a replica with small journal segments.
async fn start_with(env: &Env, dir: &Path, state_db: Box<dyn StateDb>) -> Replica {
    let mut config = ReplicaConfig::new(identity("c1"), dir.to_owned());
    config.segment_bytes = SEGMENT_BYTES;
    start_and_wait_for_leader(env, config, state_db).await
}

async fn start_and_wait_for_leader(
    env: &Env,
    mut config: ReplicaConfig,
    state_db: Box<dyn StateDb>,
) -> Replica {
    config.reserve_bytes = 1 << 20;
    let replica = Replica::start(env.clone(), config, state_db, Arc::new(NoPeers)).await.unwrap();
    let mut leadership = replica.store().leadership();
    // Wait until the replica is the leader.
    while leadership.current().local_epoch.is_none() {
        leadership.changed().await.unwrap();
    }
    replica
}

fn put(name: &str, body: Vec<u8>) -> Write {
    Write::Put {
        key: Key::new("", "configmaps", "default", name).unwrap(),
        precondition: Precondition::None,
        value: StoreValue {
            storage_version: 1,
            flags: 0,
            uid: Uid::from("u"),
            body: Bytes::from(body),
        },
        expires_at: None,
    }
}

async fn write(env: &Env, store: &Store, name: &str, body: Vec<u8>) {
    let proposal = Propose::single_write(put(name, body));
    with_backpressure(env, |deadline| store.propose(proposal.clone(), deadline)).await;
}

/// Repeats a proposal that was rejected because a checkpoint is slow. A rejected proposal has no effect.
async fn with_backpressure<T, F>(env: &Env, propose: impl Fn(Deadline) -> F)
where
    F: Future<Output = Result<T, ProposeError>>,
{
    for _ in 0..12 {
        match propose(Deadline::after(env.monotonic(), Duration::from_secs(60))).await {
            Ok(_) => return,
            Err(error) => assert_eq!(error, ProposeError::Overloaded),
        }
    }
    panic!("no checkpoint freed space in the journal");
}

async fn wait_until(env: &Env, mut condition: impl FnMut() -> bool) {
    while !condition() {
        env.sleep(Duration::from_millis(10)).await;
    }
}

async fn compact(env: &Env, replica: &Replica) {
    let store = replica.store();
    let command = Command::Compact { now: env.wall(), revision: store.revision() };
    with_backpressure(env, |deadline| store.submit(command.clone(), deadline)).await;
}

/// Compacts everything and waits for a checkpoint to be on disk.
async fn compact_and_checkpoint(env: &Env, replica: &Replica) {
    compact(env, replica).await;
    replica.checkpoint().await.unwrap();
}

#[test]
fn restart_loads_checkpoint_and_replays_journal() {
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    let temp = tempfile::tempdir().unwrap();
    runtime
        .block_on(async {
            let replica = start(&env, temp.path(), "c1").await;
            for nth in 0..200 {
                write(&env, replica.store(), &format!("a{nth}"), vec![b'x'; 100]).await;
            }
            compact_and_checkpoint(&env, &replica).await;
            for nth in 0..50 {
                write(&env, replica.store(), &format!("b{nth}"), vec![b'y'; 200_000]).await;
            }
            let before = replica.store().shared_state().read().clone();
            replica.stop().await;
            let replica = start(&env, temp.path(), "c1").await;
            let after = replica.store().shared_state().read().clone();
            assert_eq!(after.revision(), before.revision());
            assert_eq!(after.checksums(), before.checksums());
            assert!(after.leader_epoch() > before.leader_epoch());
            replica.stop().await;
        })
        .unwrap();
}

/// Offline recovery returns everything that the replica acknowledged, in and after its checkpoint.
#[test]
fn recovery_includes_checkpoint_and_all_later_entries() {
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    let temp = tempfile::tempdir().unwrap();
    runtime
        .block_on(async {
            let dir = temp.path();
            let db_dir = dir.join("state-db");
            let replica = start(&env, dir, "c1").await;
            write(&env, replica.store(), "a", vec![b'x'; 100]).await;
            replica.checkpoint().await.unwrap();
            let checkpoint = replica.store().status().checkpoint.index.unwrap();
            for nth in 0..20 {
                write(&env, replica.store(), &format!("b{nth}"), vec![b'y'; 100]).await;
            }
            let before = replica.store().shared_state().read().clone();
            replica.stop().await;
            let mut store = FileStateDb::open(&db_dir).unwrap();
            let missing = recovery::recover_replica(&env, &dir.join("missing"), &mut store).await;
            assert!(matches!(missing, Err(RecoveryError::NoStore { .. })), "{missing:?}");
            let recovered = recovery::recover_replica(&env, dir, &mut store).await.unwrap();
            assert_eq!(recovered.identity, identity("c1"));
            assert_eq!(recovered.state.checksums(), before.checksums());
            assert_eq!(recovered.state.revision(), before.revision());
            assert_eq!(
                (recovered.committed_index, recovered.last.index),
                (checkpoint, before.applied_index())
            );
            assert_eq!(recovered.n_possibly_uncommitted(), 20);
            assert_eq!((recovered.voters.len(), recovered.members.len()), (1, 1));
        })
        .unwrap();
}

/// Overwrites the first occurrence of `text` in a file, without truncating the file.
fn damage_text(path: &Path, text: &[u8]) {
    let offset =
        std::fs::read(path).unwrap().windows(text.len()).position(|it| it == text).unwrap();
    let file = std::fs::File::options().write(true).open(path).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"DAMAGED", offset as u64).unwrap();
}

#[test]
fn background_check_reports_damage_and_repairs_the_database() {
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    let temp = tempfile::tempdir().unwrap();
    let test = async {
        let replica = start(&env, temp.path(), "c1").await;
        let problem = || replica.store().status().problem.unwrap_or_default();
        write(&env, replica.store(), "a", b"replaced version".to_vec()).await;
        write(&env, replica.store(), "a", b"current version".to_vec()).await;
        replica.checkpoint().await.unwrap();
        replica.check_storage().await;
        assert_eq!(problem(), "");

        // The only copy of a replaced version is in the file, so the repair must wait for its compaction.
        damage_text(&temp.path().join("state-db/generation-1/versions"), b"replaced version");
        replica.check_storage().await;
        assert!(
            problem().contains("is damaged") && problem().contains("\"versions\""),
            "{}",
            problem()
        );
        compact_and_checkpoint(&env, &replica).await;
        assert!(problem().contains("is damaged"), "{}", problem());
        replica.check_storage().await;
        let deadline = env.monotonic() + Duration::from_secs(120);
        wait_until(&env, || problem().contains("has been repaired") || env.monotonic() > deadline)
            .await;
        replica.check_storage().await;
        assert!(problem().contains("has been repaired"), "{}", problem());

        damage_text(&temp.path().join(format!("journal/{:020}.journal", 1)), b"current version");
        replica.check_storage().await;
        assert!(problem().contains("1.journal failed: it is corrupt at byte"), "{}", problem());
        replica.stop().await;
    };
    runtime.block_on(test).unwrap();
}

#[test]
fn background_check_reports_an_identity_that_it_cannot_repair() {
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    let temp = tempfile::tempdir().unwrap();
    let test = async {
        let replica = start(&env, temp.path(), "c1").await;
        let problem = || replica.store().status().problem.unwrap_or_default();
        // A file cannot replace a directory.
        let copy = temp.path().join("identity-copy");
        std::fs::create_dir(&copy).unwrap();
        replica.check_storage().await;
        assert!(problem().contains("identity-copy"), "{}", problem());
        std::fs::remove_dir(&copy).unwrap();
        replica.check_storage().await;
        assert_eq!(problem(), "");
        replica.stop().await;
    };
    runtime.block_on(test).unwrap();
}

#[test]
fn checkpoint_that_finds_a_damaged_file_rewrites_the_database_from_memory() {
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    for (file, is_removed) in
        [("checkpoints", true), ("checkpoints", false), ("versions", false), ("versions", true)]
    {
        let temp = tempfile::tempdir().unwrap();
        let test = async {
            let replica = start(&env, temp.path(), "c1").await;
            write(&env, replica.store(), "a", b"first".to_vec()).await;
            replica.checkpoint().await.unwrap();
            let path = temp.path().join("state-db/generation-1").join(file);
            match is_removed {
                true => std::fs::remove_file(path).unwrap(),
                false => std::fs::write(path, "").unwrap(),
            }
            write(&env, replica.store(), "b", b"second".to_vec()).await;
            replica.checkpoint().await.unwrap();
            let problem = replica.store().status().problem.unwrap_or_default();
            assert!(problem.contains("has been repaired"), "{file}: {problem}");
            let before = replica.store().shared_state().read().checksum();
            replica.stop().await;
            let replica = start(&env, temp.path(), "c1").await;
            assert_eq!(replica.store().shared_state().read().checksum(), before, "{file}");
            replica.stop().await;
        };
        runtime.block_on(test).unwrap();
    }
}

/// Small, so that the journal's limits are reached after a few writes.
const SEGMENT_BYTES: u64 = 2 << 20;
/// The journal's limit (eight sealed segments, the active one and one spare), one being allocated, and one of margin.
const JOURNAL_BYTES_MAX: u64 = 12 * SEGMENT_BYTES;

/// No checkpoint is requested explicitly; the amount of data triggers them.
#[test]
fn disk_use_stays_bounded_under_churn() {
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    let temp = tempfile::tempdir().unwrap();
    let (peak_bytes, live_bytes) = runtime
        .block_on(async {
            let state_db = Box::new(FileStateDb::open(&temp.path().join("state-db")).unwrap());
            let replica = start_with(&env, temp.path(), state_db).await;
            let mut peak_bytes = 0;
            for round in 0..24_u8 {
                for nth in 0..40 {
                    write(&env, replica.store(), &format!("a{nth}"), vec![b'a' + round; 250_000])
                        .await;
                    peak_bytes = peak_bytes.max(dir_size(temp.path()));
                }
                compact(&env, &replica).await;
            }
            let live_bytes = replica.store().shared_state().read().live_bytes();
            replica.stop().await;
            (peak_bytes, live_bytes)
        })
        .unwrap();
    // 240 MB were written. The 160 MiB cover the journal, one round of history, 32 MiB of garbage, and one
    // rewrite.
    println!("live {live_bytes} bytes, peak on disk {peak_bytes} bytes");
    assert!(
        peak_bytes <= 3 * live_bytes + (160 << 20),
        "{peak_bytes} bytes on disk for {live_bytes} live bytes"
    );
}

/// Neither the state, the log nor the pending rows of a checkpoint may keep the buffers that were written.
#[test]
fn checkpoint_frees_the_bodies_of_replaced_versions() {
    const OBJECTS: usize = 100;
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    let temp = tempfile::tempdir().unwrap();
    let test = async {
        let replica = start(&env, temp.path(), "c1").await;
        let (store, mut bodies) = (replica.store(), Vec::new());
        let first_revision = store.revision();
        for round in 0..15 {
            let writes = (0..OBJECTS).map(|nth| {
                let write = put(&format!("a{nth}"), vec![round; 100]);
                if let Write::Put { value, .. } = &write {
                    bodies.push(value.body.clone());
                }
                let deadline = Deadline::after(env.monotonic(), Duration::from_secs(60));
                store.propose(Propose::single_write(write), deadline)
            });
            futures::future::try_join_all(writes).await.unwrap();
        }
        replica.checkpoint().await.unwrap();
        let n_held = || bodies.iter().filter(|it| !it.is_unique()).count();
        let deadline = env.monotonic() + Duration::from_secs(60);
        wait_until(&env, || n_held() == OBJECTS || env.monotonic() > deadline).await;
        assert_eq!(n_held(), OBJECTS, "only the live objects are in the heap");
        let changes = store.shared_state().read().changes_after(first_revision, usize::MAX);
        let watched = changes.unwrap().into_iter().map(|it| it.current.unwrap().value.body);
        assert!(watched.eq(bodies), "a watch still sees every version");
        replica.stop().await;
    };
    runtime.block_on(test).unwrap();
}

/// Disk use depends on the live data, not on the total written.
#[test]
fn disk_use_shrinks_after_many_updates_of_few_objects() {
    const OBJECTS: usize = 100;
    const ROUNDS: u8 = 250;
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    let temp = tempfile::tempdir().unwrap();
    let policy = CompactionPolicy::default();
    // The journal keeps a sealed segment for lagging followers, the active one, and a spare.
    let bytes_max = |live_bytes: u64| 3 * live_bytes + (8 << 20) + 4 * SEGMENT_BYTES;
    let live_bytes = runtime
        .block_on(async {
            let state_db = Box::new(FileStateDb::open(&temp.path().join("state-db")).unwrap());
            let replica = start_with(&env, temp.path(), state_db).await;
            let store = replica.store();
            for round in 0..ROUNDS {
                let names: Vec<String> = (0..OBJECTS).map(|nth| format!("a{nth}")).collect();
                let writes = names.iter().map(|it| write(&env, store, it, vec![round; 3_000]));
                futures::future::join_all(writes).await;
                let compact_revision =
                    store.shared_state().read().plan_compaction(&policy, env.wall());
                if let Some(revision) = compact_revision {
                    let command = Command::Compact { now: env.wall(), revision };
                    with_backpressure(&env, |deadline| store.submit(command.clone(), deadline))
                        .await;
                }
            }
            let live_bytes = store.shared_state().read().live_bytes();
            // Compact the remaining history, with no further writes.
            compact(&env, &replica).await;
            let is_small = || dir_size(&temp.path().join("state-db")) <= 3 * live_bytes + (8 << 20);
            wait_until(&env, is_small).await;
            // The journal shrinks only after a checkpoint, which may still be running.
            let deadline = env.monotonic() + Duration::from_secs(120);
            let has_shrunk = || dir_size(temp.path()) <= bytes_max(live_bytes);
            wait_until(&env, || has_shrunk() || env.monotonic() > deadline).await;
            replica.stop().await;
            live_bytes
        })
        .unwrap();
    let final_bytes = dir_size(temp.path());
    println!("live {live_bytes} bytes, {final_bytes} bytes on disk in the end");
    assert!(
        final_bytes <= bytes_max(live_bytes),
        "{final_bytes} bytes for {live_bytes} live bytes"
    );
}

/// A state machine database whose writes block until its gate is opened.
struct GatedStateDb {
    state_db: FileStateDb,
    gate: Arc<(Mutex<bool>, Condvar)>,
}

impl GatedStateDb {
    fn wait_for_gate(&self) {
        let (open, changed) = &*self.gate;
        changed.wait_while(&mut open.lock(), |open| !*open);
    }
}

impl StateDb for GatedStateDb {
    fn load(&mut self) -> Result<Option<LoadedCheckpoint>, StateDbError> {
        self.state_db.load()
    }

    fn checkpoint(
        &mut self,
        rows: &DirtyRows,
        meta: &CheckpointMeta,
        checksum: RangeChecksum,
    ) -> Result<(), StateDbError> {
        self.wait_for_gate();
        self.state_db.checkpoint(rows, meta, checksum)
    }

    fn replace(&mut self, state: &ClusterState, meta: &CheckpointMeta) -> Result<(), StateDbError> {
        self.wait_for_gate();
        self.state_db.replace(state, meta)
    }

    fn bytes_on_disk(&self) -> u64 {
        self.state_db.bytes_on_disk()
    }
}

async fn try_write(env: &Env, store: &Store, name: &str) -> Result<(), ProposeError> {
    let deadline = Deadline::after(env.monotonic(), Duration::from_secs(1));
    store.propose(Propose::single_write(put(name, vec![b'x'; 100_000])), deadline).await.map(drop)
}

#[test]
fn slow_checkpoint_applies_backpressure_and_bounds_journal() {
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    let temp = tempfile::tempdir().unwrap();
    let gate = Arc::new((Mutex::new(false), Condvar::new()));
    let journal = temp.path().join("journal");
    runtime
        .block_on(async {
            let store = FileStateDb::open(&temp.path().join("state-db")).unwrap();
            let state_db = Box::new(GatedStateDb { state_db: store, gate: gate.clone() });
            let replica = start_with(&env, temp.path(), state_db).await;
            let store = replica.store();
            let mut n_written = 0;
            let error = loop {
                assert!(n_written < 400, "the journal is unbounded");
                match try_write(&env, store, &format!("a{n_written}")).await {
                    Ok(()) => n_written += 1,
                    // On a busy machine, an accepted write can take longer than its deadline.
                    Err(ProposeError::Timeout) => n_written += 1,
                    Err(error) => break error,
                }
            };
            assert_eq!(error, ProposeError::Overloaded);
            assert!(!error.outcome_is_unknown(), "the rejected write was not proposed");
            assert!(n_written > 100, "only {n_written} writes were accepted");
            assert!(dir_size(&journal) <= JOURNAL_BYTES_MAX, "{}", dir_size(&journal));
            let problem = store.status().problem.unwrap_or_default();
            assert!(problem.contains("disk is slow"), "{problem:?}");
            let key = |nth| Key::new("", "configmaps", "default", &format!("a{nth}")).unwrap();
            assert!(store.get(&key(0)).is_some(), "reads still work");
            assert!(store.get(&key(n_written)).is_none(), "the rejected write was not applied");
            *gate.0.lock() = true;
            gate.1.notify_all();
            while let Err(error) = try_write(&env, store, "after").await {
                assert!(
                    matches!(error, ProposeError::Overloaded | ProposeError::Timeout),
                    "{error:?}"
                );
            }
            wait_until(&env, || store.status().problem.is_none()).await;
            let before = store.shared_state().read().checksums().clone();
            replica.stop().await;
            let state_db = Box::new(FileStateDb::open(&temp.path().join("state-db")).unwrap());
            let replica = start_with(&env, temp.path(), state_db).await;
            assert_eq!(*replica.store().shared_state().read().checksums(), before);
            replica.stop().await;
        })
        .unwrap();
}

fn dir_size(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    entries
        .flatten()
        .map(|it| match it.metadata() {
            Ok(meta) if meta.is_dir() => dir_size(&it.path()),
            Ok(meta) => meta.len(),
            Err(_) => 0, // Removed concurrently.
        })
        .sum()
}

fn header() -> snapshot_file::SnapshotFileHeader {
    snapshot_file::SnapshotFileHeader {
        kactor_version: "0.1.0".into(),
        cluster: "c1".into(),
        saved_at: Timestamp(1),
        is_current: true,
        revision: Revision(0),
        n_objects: 0,
        host_flags: Vec::new(),
        keys: Vec::new(),
    }
}

#[test]
fn restore_starts_new_restore_epoch() {
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    let temp = tempfile::tempdir().unwrap();
    let (old, new) = (temp.path().join("old"), temp.path().join("new"));
    let file = temp.path().join("state.snapshot");
    runtime
        .block_on(async {
            let replica = start(&env, &old, "c1").await;
            write(&env, replica.store(), "a", b"{}".to_vec()).await;
            let shared_state = replica.store().shared_state().clone();
            let before = shared_state.read().clone();
            let saved: Vec<u8> =
                snapshot_file::encode(header(), &before).flat_map(|it| it.to_vec()).collect();
            std::fs::write(&file, saved).unwrap();
            replica.stop().await;
            {
                let mut state_db = FileStateDb::open(&new.join("state-db")).unwrap();
                let identity = identity("c2");
                let (_, state) = snapshot_file::read(env.disk.as_ref(), &file).unwrap();
                snapshot_file::restore(&env, state, &new, &identity, &mut state_db).await.unwrap();
                assert!(state_db.load().unwrap().is_some());
            }
            let replica = start(&env, &new, "c2").await;
            let store = replica.store();
            let key = Key::new("", "configmaps", "default", "a").unwrap();
            assert!(store.get(&key).is_some());
            assert!(store.revision().0 >= before.revision().0 + 1_000_000_000);
            assert!(store.watch("", before.revision()).is_err(), "old watchers must relist");
            assert!(store.leader_epoch() > before.leader_epoch());
            write(&env, store, "b", b"{}".to_vec()).await;
            replica.stop().await;
        })
        .unwrap();
}

#[test]
fn two_processes_cannot_use_one_directory() {
    let temp = tempfile::tempdir().unwrap();
    let lock = DirLock::acquire(temp.path()).unwrap();
    assert!(matches!(DirLock::acquire(temp.path()), Err(DataDirError::InUse { .. })));
    drop(lock);
    assert!(DirLock::acquire(temp.path()).is_ok());
}

/// Sets the revision to its maximum, so that applying the next write overflows.
#[test]
fn unappliable_entry_stops_replica_and_is_reported() {
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    let temp = tempfile::tempdir().unwrap();
    runtime
        .block_on(async {
            let replica = start(&env, temp.path(), "c1").await;
            write(&env, replica.store(), "a", b"{}".to_vec()).await;
            let mut meta = replica.store().shared_state().read().meta_record();
            meta.revision = Revision(u64::MAX);
            let rows: Vec<_> = replica.store().shared_state().read().version_records().collect();
            let state_at_max_revision =
                kactor_state::ClusterState::from_records(meta, rows).unwrap();
            replica.store().shared_state().install(state_at_max_revision);
            let deadline = Deadline::after(env.monotonic(), Duration::from_secs(60));
            let proposal =
                replica.store().propose(Propose::single_write(put("b", b"{}".to_vec())), deadline);
            assert!(proposal.await.is_err());
            let status = replica.store().status();
            let failure = status.apply_failure.expect("the status names the entry");
            assert_eq!(failure.index, status.applied_index + 1);
            assert!(
                status
                    .problem
                    .unwrap()
                    .contains(&format!("failed to apply entry {}", failure.index))
            );
            let key = Key::new("", "configmaps", "default", "a").unwrap();
            assert!(replica.store().get(&key).is_some(), "reads still work");
            replica.stop().await;
        })
        .unwrap();
}
