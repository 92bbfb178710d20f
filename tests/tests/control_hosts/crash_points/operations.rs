//! The operations under test. Each defines its setup, its action and how to check that a crash lost nothing.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_tests::harness::NodeRuntime;
use kactor_tests::harness::cluster::TestCluster;
use kactor_tests::harness::intercept::{
    FileOperation, InterceptAction, InterceptHook, Interceptor,
};
use serde_json::Value;

use super::acknowledged::AcknowledgedWrites;
use super::host::CrashHost;
use super::rotation::{CaRotation, KeyRotation};
use crate::control_hosts::{create_join_args, status};

/// An operation of kactor that writes to disk.
pub trait CrashOperation {
    /// Restores the state before the operation.
    fn reset(&mut self) -> Result<(), String>;
    /// Runs the operation until it completes, is killed, or kactor reports a full disk.
    fn run(&mut self, hook: InterceptHook) -> Result<Interceptor, String>;
    /// Restarts the host and checks that every acknowledged write exists.
    fn check(&mut self) -> Result<(), String>;
    /// Returns the host whose file operations are intercepted.
    fn host(&mut self) -> &mut CrashHost;
    /// Returns the acknowledged writes if the operation involves only one host. Only then can a kill be simulated by
    /// copying the host's data directory, because other hosts would have newer state than the copy.
    fn single_host_writes(&mut self) -> Option<&mut AcknowledgedWrites> {
        None
    }
}

/// Creates an operation's fixtures, which may take a while.
pub type OperationFactory = fn() -> Box<dyn CrashOperation>;

pub const OPERATIONS: &[(&str, OperationFactory)] = &[
    ("first-start", || Box::new(FirstStart::new())),
    ("join", || Box::new(Join::new())),
    ("catch-up", || Box::new(CatchUp::new())),
    ("checkpoint", || Box::new(Checkpoint::new())),
    ("compaction", || Box::new(Compaction::new())),
    ("restore", || Box::new(Restore::new())),
    ("recovery", || Box::new(Recovery::new())),
    ("key-rotation", || Box::new(KeyRotation::new())),
    ("ca-rotation", || Box::new(CaRotation::new())),
    ("upgrade", || Box::new(Upgrade::new())),
];

/// An object size safely below the API's limit.
const LARGE_OBJECT_BYTES: usize = 900_000;

fn control_host(name: &str) -> CrashHost {
    CrashHost::new(name, NodeRuntime::None, &[])
}

/// Starts a host and writes a few objects.
pub fn host_with_objects(name: &str, writes: &mut AcknowledgedWrites) -> CrashHost {
    let mut host = control_host(name);
    host.up(&[]).unwrap();
    writes.write_all(&host.cluster, 5, 100).unwrap();
    host
}

/// Starts two hosts: a voter, and a learner that has caught up.
fn two_hosts(writes: &mut AcknowledgedWrites) -> (CrashHost, CrashHost) {
    let voter = host_with_objects("host-a", writes);
    let mut learner = control_host("host-b");
    learner.up(&create_join_args(&voter.cluster, &[])).unwrap();
    learner.wait_until("the learner has caught up", |it| writes.has_latest_object(it)).unwrap();
    (voter, learner)
}

/// Checks readiness once, without waiting, because the host may have been killed.
pub fn is_ready(host: &TestCluster) -> bool {
    host.kactor(&["status", "--wait", "--timeout", "0"]).is_ok()
}

/// Reads a number from the store's status.
pub fn store_stat(host: &TestCluster, pointer: &str) -> Option<u64> {
    status(host).ok()?.pointer(&format!("/store/{pointer}")).and_then(Value::as_u64)
}

/// Wraps `hook` so that it is only called, and file operations are only counted, once `is_armed` is set.
pub fn hook_after_armed(is_armed: Arc<AtomicBool>, mut hook: InterceptHook) -> InterceptHook {
    let mut n_skipped = 0;
    Box::new(move |change| {
        if !is_armed.load(Ordering::SeqCst) {
            n_skipped = change.sequence;
            return InterceptAction::Continue;
        }
        hook(&FileOperation { sequence: change.sequence - n_skipped, ..change.clone() })
    })
}

struct FirstStart {
    host: CrashHost,
    writes: AcknowledgedWrites,
}

impl FirstStart {
    fn new() -> Self {
        Self { host: control_host("host-a"), writes: AcknowledgedWrites::new() }
    }
}

impl CrashOperation for FirstStart {
    fn reset(&mut self) -> Result<(), String> {
        self.writes = AcknowledgedWrites::new();
        self.host.reset();
        Ok(())
    }

    fn run(&mut self, hook: InterceptHook) -> Result<Interceptor, String> {
        let interceptor = self.host.spawn_intercepted(&[], hook);
        self.host.wait_until("the host is ready", is_ready).map(|()| interceptor)
    }

    fn check(&mut self) -> Result<(), String> {
        self.host.verify_recovery(&mut self.writes)
    }

    fn host(&mut self) -> &mut CrashHost {
        &mut self.host
    }

    fn single_host_writes(&mut self) -> Option<&mut AcknowledgedWrites> {
        Some(&mut self.writes)
    }
}

/// A host joins another. After a crash, the join command is run again.
pub struct Join {
    existing: CrashHost,
    joining: CrashHost,
    join_args: Vec<String>,
    initial_writes: AcknowledgedWrites,
    writes: AcknowledgedWrites,
}

impl Join {
    pub fn new() -> Self {
        let mut writes = AcknowledgedWrites::new();
        let mut existing = host_with_objects("host-a", &mut writes);
        let join_args = create_join_args(&existing.cluster, &["--ttl", "24h"]);
        existing.save();
        Self {
            existing,
            joining: control_host("host-b"),
            join_args,
            initial_writes: writes.clone(),
            writes,
        }
    }
}

impl CrashOperation for Join {
    fn reset(&mut self) -> Result<(), String> {
        self.writes = self.initial_writes.clone();
        self.joining.reset();
        self.existing.reset();
        self.existing.up(&[])
    }

    fn run(&mut self, hook: InterceptHook) -> Result<Interceptor, String> {
        let interceptor = self.joining.spawn_intercepted(&self.join_args, hook);
        let writes = &self.writes;
        self.joining
            .wait_until("the host has joined", |it| is_ready(it) && writes.has_latest_object(it))
            .map(|()| interceptor)
    }

    fn check(&mut self) -> Result<(), String> {
        self.joining
            .up(&self.join_args)
            .map_err(|error| format!("after repeating the join command: {error}"))?;
        self.joining.verify_recovery(&mut self.writes)
    }

    fn host(&mut self) -> &mut CrashHost {
        &mut self.joining
    }
}

/// A host catches up after the leader has compacted the entries that it lacks.
pub struct CatchUp {
    leader: CrashHost,
    lagging_host: CrashHost,
    initial_writes: AcknowledgedWrites,
    writes: AcknowledgedWrites,
}

impl CatchUp {
    pub fn new() -> Self {
        let mut writes = AcknowledgedWrites::new();
        let (mut leader, mut lagging_host) = two_hosts(&mut writes);
        lagging_host.save();
        // Write enough entries that the log is compacted past the other host, and just enough bytes for a checkpoint:
        // each large object adds more, equivalent crash points.
        writes.write_all(&leader.cluster, 1600, 100).unwrap();
        writes.write_all(&leader.cluster, 10, LARGE_OBJECT_BYTES).unwrap();
        let is_checkpointed = |it: &TestCluster| store_stat(it, "checkpoint/index") >= Some(1500);
        leader.wait_until("the checkpoint covers most entries", is_checkpointed).unwrap();
        leader.save();
        Self { leader, lagging_host, initial_writes: writes.clone(), writes }
    }

    /// Permanently kills the up-to-date host.
    pub fn kill_leader(&mut self) {
        self.leader.cluster.kill_if_started();
    }

    /// Writes one more object through the up-to-date host.
    pub fn write_one(&mut self) -> Result<(), String> {
        self.writes.write_one(&self.leader.cluster)
    }
}

impl CrashOperation for CatchUp {
    fn reset(&mut self) -> Result<(), String> {
        self.writes = self.initial_writes.clone();
        self.lagging_host.reset();
        self.leader.reset();
        self.leader.up(&[])
    }

    fn run(&mut self, hook: InterceptHook) -> Result<Interceptor, String> {
        let interceptor = self.lagging_host.spawn_intercepted(&[], hook);
        let writes = &self.writes;
        self.lagging_host
            .wait_until("the host has caught up", |it| writes.has_latest_object(it))
            .map(|()| interceptor)
    }

    fn check(&mut self) -> Result<(), String> {
        self.lagging_host.verify_recovery(&mut self.writes)
    }

    fn host(&mut self) -> &mut CrashHost {
        &mut self.lagging_host
    }
}

/// Enough writes to trigger a checkpoint and log truncation.
struct Checkpoint {
    host: CrashHost,
    initial_writes: AcknowledgedWrites,
    writes: AcknowledgedWrites,
}

impl Checkpoint {
    fn new() -> Self {
        let mut writes = AcknowledgedWrites::new();
        let mut host = host_with_objects("host-a", &mut writes);
        writes.write(&host.cluster, 8, LARGE_OBJECT_BYTES).unwrap();
        host.save();
        Self { host, initial_writes: writes.clone(), writes }
    }
}

impl CrashOperation for Checkpoint {
    fn reset(&mut self) -> Result<(), String> {
        self.writes = self.initial_writes.clone();
        self.host.reset();
        Ok(())
    }

    fn run(&mut self, hook: InterceptHook) -> Result<Interceptor, String> {
        let is_armed = Arc::new(AtomicBool::new(false));
        let interceptor =
            self.host.spawn_intercepted(&[], hook_after_armed(is_armed.clone(), hook));
        self.host.wait_until("the host is ready", is_ready)?;
        let old_checkpoint = store_stat(&self.host.cluster, "checkpoint/index");
        is_armed.store(true, Ordering::SeqCst);
        // A write may fail because of the kill or the full disk.
        let _ = self.writes.write(&self.host.cluster, 6, LARGE_OBJECT_BYTES);
        let is_checkpointed =
            |it: &TestCluster| store_stat(it, "checkpoint/index") > old_checkpoint;
        self.host.wait_until("a checkpoint is written", is_checkpointed).map(|()| interceptor)
    }

    fn check(&mut self) -> Result<(), String> {
        self.host.verify_recovery(&mut self.writes)
    }

    fn host(&mut self) -> &mut CrashHost {
        &mut self.host
    }

    fn single_host_writes(&mut self) -> Option<&mut AcknowledgedWrites> {
        Some(&mut self.writes)
    }
}

/// Enough history that half of it is compacted: first in memory, then on disk with the next checkpoint.
struct Compaction {
    host: CrashHost,
    initial_writes: AcknowledgedWrites,
    writes: AcknowledgedWrites,
}

impl Compaction {
    fn new() -> Self {
        let mut writes = AcknowledgedWrites::new();
        let mut host = host_with_objects("host-a", &mut writes);
        // Just below the 16 MiB limit on history.
        writes.update(&host.cluster, 17, LARGE_OBJECT_BYTES).unwrap();
        host.save();
        Self { host, initial_writes: writes.clone(), writes }
    }
}

impl CrashOperation for Compaction {
    fn reset(&mut self) -> Result<(), String> {
        self.writes = self.initial_writes.clone();
        self.host.reset();
        Ok(())
    }

    fn run(&mut self, hook: InterceptHook) -> Result<Interceptor, String> {
        let is_armed = Arc::new(AtomicBool::new(false));
        let interceptor =
            self.host.spawn_intercepted(&[], hook_after_armed(is_armed.clone(), hook));
        self.host.wait_until("the host is ready", is_ready)?;
        let old_compacted = store_stat(&self.host.cluster, "compacted");
        let _ = self.writes.update(&self.host.cluster, 6, LARGE_OBJECT_BYTES);
        self.host
            .wait_until("history is compacted", |it| store_stat(it, "compacted") > old_compacted)?;
        let old_checkpoint = store_stat(&self.host.cluster, "checkpoint/index");
        is_armed.store(true, Ordering::SeqCst);
        let _ = self.writes.update(&self.host.cluster, 12, LARGE_OBJECT_BYTES);
        let is_checkpointed =
            |it: &TestCluster| store_stat(it, "checkpoint/index") > old_checkpoint;
        self.host
            .wait_until("a checkpoint is written after the compaction", is_checkpointed)
            .map(|()| interceptor)
    }

    fn check(&mut self) -> Result<(), String> {
        self.host.verify_recovery(&mut self.writes)
    }

    fn host(&mut self) -> &mut CrashHost {
        &mut self.host
    }

    fn single_host_writes(&mut self) -> Option<&mut AcknowledgedWrites> {
        Some(&mut self.writes)
    }
}

/// A snapshot restore that replaces the existing state.
struct Restore {
    host: CrashHost,
    file: PathBuf,
    saved: AcknowledgedWrites,
    writes: AcknowledgedWrites,
}

impl Restore {
    fn new() -> Self {
        let mut writes = AcknowledgedWrites::new();
        let mut host = host_with_objects("host-a", &mut writes);
        let file = host.cluster.dir().join("all.snapshot");
        let result = host.cluster.kactor(&["snapshot", "save", file.to_str().unwrap()]);
        assert!(result.is_ok(), "{}", result.combined());
        writes.clone().write(&host.cluster, 5, 100).unwrap();
        host.save();
        Self { host, file, saved: writes.clone(), writes }
    }

    fn restore(&mut self, hook: InterceptHook) -> (Interceptor, String) {
        let file = self.file.to_str().unwrap().to_owned();
        self.host.run_intercepted(&["snapshot", "restore", &file, "--force", "--yes"], hook)
    }
}

impl CrashOperation for Restore {
    fn reset(&mut self) -> Result<(), String> {
        self.writes = self.saved.clone();
        self.host.reset();
        Ok(())
    }

    fn run(&mut self, hook: InterceptHook) -> Result<Interceptor, String> {
        Ok(self.restore(hook).0)
    }

    /// The host must start with either the old or the restored state, or ask for the restore to be repeated.
    fn check(&mut self) -> Result<(), String> {
        if let Err(error) = self.host.up(&[]) {
            if !error.contains("snapshot restore") {
                return Err(error);
            }
            self.host.cluster.kill_if_started();
            let (_, output) = self.restore(Box::new(|_| InterceptAction::Continue));
            self.host.up(&[]).map_err(|it| {
                format!("failed to start after repeating the restore ({output}): {it}")
            })?;
        }
        self.host.verify_recovery(&mut self.writes)
    }

    fn host(&mut self) -> &mut CrashHost {
        &mut self.host
    }

    fn single_host_writes(&mut self) -> Option<&mut AcknowledgedWrites> {
        Some(&mut self.writes)
    }
}

/// `kactor recover` after the other host has failed permanently.
struct Recovery {
    host: CrashHost,
    initial_writes: AcknowledgedWrites,
    writes: AcknowledgedWrites,
}

impl Recovery {
    const RECOVER_ARGS: [&str; 3] = ["recover", "--force-new-cluster", "--yes"];

    fn new() -> Self {
        let mut writes = AcknowledgedWrites::new();
        let (_failed_host, mut host) = two_hosts(&mut writes);
        host.save();
        Self { host, initial_writes: writes.clone(), writes }
    }
}

impl CrashOperation for Recovery {
    fn reset(&mut self) -> Result<(), String> {
        self.writes = self.initial_writes.clone();
        self.host.reset();
        Ok(())
    }

    fn run(&mut self, hook: InterceptHook) -> Result<Interceptor, String> {
        Ok(self.host.run_intercepted(&Self::RECOVER_ARGS, hook).0)
    }

    /// Repeating the command either completes the recovery or reports that it is done.
    fn check(&mut self) -> Result<(), String> {
        let (_, output) =
            self.host.run_intercepted(&Self::RECOVER_ARGS, Box::new(|_| InterceptAction::Continue));
        self.host.up(&[]).map_err(|error| {
            format!("failed to start after repeating the recovery ({}): {error}", output.trim())
        })?;
        self.host.verify_recovery(&mut self.writes)
    }

    fn host(&mut self) -> &mut CrashHost {
        &mut self.host
    }

    fn single_host_writes(&mut self) -> Option<&mut AcknowledgedWrites> {
        Some(&mut self.writes)
    }
}

/// This build starts from the data directory of a released version.
struct Upgrade {
    host: CrashHost,
    initial_writes: AcknowledgedWrites,
    writes: AcknowledgedWrites,
}

impl Upgrade {
    fn new() -> Self {
        let networks = ["--pod-cidr", "10.61.0.0/16", "--service-cidr", "10.62.0.0/16"];
        let host = CrashHost::new("one", NodeRuntime::Hollow, &networks);
        let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/released/1328346");
        host.save_released(&released.join("killed.tar.gz"), "one");
        let names = std::fs::read_to_string(released.join("acknowledged.txt")).unwrap();
        let writes = AcknowledgedWrites::from_names("shop", names.lines().map(str::to_owned));
        Self { host, initial_writes: writes.clone(), writes }
    }
}

impl CrashOperation for Upgrade {
    fn reset(&mut self) -> Result<(), String> {
        self.writes = self.initial_writes.clone();
        self.host.reset();
        Ok(())
    }

    fn run(&mut self, hook: InterceptHook) -> Result<Interceptor, String> {
        let interceptor = self.host.spawn_intercepted(&[], hook);
        self.host.wait_until("the host is ready", is_ready).map(|()| interceptor)
    }

    fn check(&mut self) -> Result<(), String> {
        self.host.verify_recovery(&mut self.writes)
    }

    fn host(&mut self) -> &mut CrashHost {
        &mut self.host
    }

    fn single_host_writes(&mut self) -> Option<&mut AcknowledgedWrites> {
        Some(&mut self.writes)
    }
}
