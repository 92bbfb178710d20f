//! Tests of the gate and of transfers on real directories, and the fixtures of this crate's other tests.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kactor_disk_budget::{FileSystem, Ladder, Space};
use kactor_interfaces::{ControlPlaneClient, NoResponseError, SessionClient};
use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_model::well_known::{COPY_ANNOTATION, DIRECTORY_ANNOTATION, HOLD_ANNOTATION};
use kactor_mounts::host::unmount_below;
use kactor_mounts::volume_disk::HostDisk;
use kactor_protocol::HostId;
use kactor_protocol::node::{
    ApiReply, CallApi, Heartbeat, LOCAL_PV_NODE_LABEL, StartNodeWatch, StartNodeWatchReply,
};
use kactor_protocol::node_calls::{BackupCall, BackupReply, Hook, NodeCallError, PodHooks};
use kactor_runtime::env::HostRuntime;
use kactor_text::format::error_chain;
use kactor_volume_model::backup::SpaceRequest;
use kactor_volume_model::identity::{CopyIdentity, GenerationId, Point};
use kactor_volume_model::records::BackupRecord;
use kactor_volume_model::requests::HostReply;
use kactor_volume_model::transfer::TransferStep::*;
use kactor_volume_model::transfer::{Fence, TransferIdentities, TransferRequest, TransferStep};
use nix::mount::{MsFlags, mount};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backup::hook_window::{HookLapse, HookWindow};
use crate::backup::reservation::BackupReservation;
use crate::owner::{Host, Owner};
use crate::ports::{
    BackupBackend, BackupPolicy, BackupSpace, DiskGuard, GuardedDisk, HookError, OwnerSetup,
    PodRuntime, Repositories, StoreAccess,
};
use crate::states::Activity;
use crate::store::{Store, Volume};
use crate::transfers::source_activity;

pub(crate) fn real_store(data_dir: &Path) -> Store {
    let root = data_dir.join("kubelet");
    fs::create_dir_all(&root).unwrap();
    Store::new(Arc::new(HostDisk { root: root.clone() }), root, "n1")
}

pub(crate) fn check_format<T: Serialize + DeserializeOwned>(golden: &str) -> T {
    let value: T = serde_json::from_str(golden).unwrap();
    assert_eq!(
        serde_json::to_value(&value).unwrap(),
        serde_json::from_str::<serde_json::Value>(golden).unwrap()
    );
    value
}

pub(crate) fn hook(pod: &str, continue_on_error: bool) -> Hook {
    Hook {
        pod: pod.to_owned(),
        pod_uid: pod.to_owned(),
        container: String::new(),
        command: Vec::new(),
        timeout_ms: 1,
        continue_on_error,
    }
}

/// A cluster with one PV, no running pods and no backups. Hooks never end, except in the pod `quick`.
struct OneVolume(Mutex<Value>);

#[async_trait]
impl ControlPlaneClient for OneVolume {
    async fn call(&self, _: CallApi) -> Result<ApiReply, NoResponseError> {
        let body = self.0.lock().to_string();
        Ok(ApiReply { code: 200, body: body.into() })
    }
}

#[async_trait]
impl SessionClient for OneVolume {
    async fn start_watch(&self, _: StartNodeWatch) -> Result<StartNodeWatchReply, NoResponseError> {
        unreachable!()
    }

    async fn call_backups(&self, _: BackupCall) -> Result<BackupReply, NodeCallError> {
        Err(NodeCallError::Failed("the disk is full".to_owned()))
    }

    fn host(&self) -> Option<HostId> {
        None
    }

    async fn send_heartbeat(&self, _: Heartbeat) {}
}

#[async_trait]
impl PodRuntime for OneVolume {
    async fn users(&self, _: &str, _: &Path) -> anyhow::Result<Vec<String>> {
        Ok(Vec::new())
    }

    async fn running_containers(&self, _: &str) -> anyhow::Result<Vec<String>> {
        Ok(Vec::new())
    }

    async fn run_hook(&self, hook: &Hook) -> Result<(), HookError> {
        if hook.pod == "quick" { Ok(()) } else { std::future::pending().await }
    }
}

#[async_trait]
impl BackupBackend for OneVolume {
    fn policy(&self) -> BackupPolicy {
        unreachable!()
    }

    async fn confirm_policy(&self) -> anyhow::Result<()> {
        Ok(())
    }

    async fn open(&self, _: StoreAccess) -> anyhow::Result<Box<dyn Repositories>> {
        anyhow::bail!("there is no store")
    }

    async fn list_claims(&self, _: &str) -> anyhow::Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn guard_disks(&self, _: &[GuardedDisk], _: Duration) -> anyhow::Result<Box<dyn DiskGuard>> {
        unreachable!()
    }

    fn remove_scratch(&self, _: &Path) -> std::io::Result<()> {
        Ok(())
    }
}

#[async_trait]
impl crate::ports::PodFence for OneVolume {
    fn now(&self) -> Duration {
        unreachable!()
    }

    async fn extend(&self, _: &str, _: Duration) -> anyhow::Result<()> {
        unreachable!()
    }

    async fn cover(&self, _: &str, _: &str) -> anyhow::Result<()> {
        unreachable!()
    }

    async fn lift(&self, _: &str) -> anyhow::Result<()> {
        unreachable!()
    }

    async fn freeze(
        &self,
        _: &[String],
        _: Duration,
    ) -> anyhow::Result<Box<dyn crate::ports::Freeze>> {
        unreachable!()
    }

    fn hold_reason(&self) -> Option<String> {
        None
    }
}

fn pv_on(host: &str) -> Value {
    json!({ "metadata": { "name": "pvc-1", "uid": "u", "labels": { LOCAL_PV_NODE_LABEL: host } } })
}

fn identities() -> TransferIdentities {
    let source = CopyIdentity::first(None, "pvc-1");
    let copy = source.copied_at(Point(5));
    TransferIdentities { next: copy.succeed(GenerationId(1), &[&source]), source, copy }
}

struct Fixture {
    runtime: HostRuntime,
    temp: tempfile::TempDir,
    cluster: Arc<OneVolume>,
}

impl Fixture {
    fn new() -> Self {
        let cluster = Arc::new(OneVolume(Mutex::new(pv_on("a"))));
        Self { runtime: HostRuntime::start(), temp: tempfile::tempdir().unwrap(), cluster }
    }

    fn dir(&self, host: &str) -> PathBuf {
        self.temp.path().join(host).join("volumes/pvc-1")
    }

    /// The disk has 1 GiB, whatever the machine has.
    fn start(&self, host: &str) -> Owner {
        let (root, size) = (self.temp.path().join(host), Space::from_bytes(1 << 30));
        let disk = FileSystem { capacity: size, free: size, ..FileSystem::default() };
        let setup = OwnerSetup {
            host: host.to_owned(),
            volumes_dir: root.join("volumes"),
            disk: Arc::new(HostDisk { root: root.clone() }),
            mirror: Arc::new(HostDisk { root: root.clone() }),
            fence: self.cluster.clone(),
            set_partners: Arc::new(|_| ()),
            root,
            trash_retention: Duration::from_secs(60),
            ladder: Arc::new(move |_: FileSystem| Ladder { disk, eviction: Space::ZERO }),
            backups: self.cluster.clone(),
            pods: self.cluster.clone(),
            control_plane: self.cluster.clone(),
        };
        Owner::new(Host::new(self.runtime.env().clone(), setup), None)
    }

    /// The attempt is also the leader's epoch.
    fn send(
        &self,
        host: &Owner,
        (attempt, sequence): (u64, u64),
        step: TransferStep,
        data: &[u8],
    ) -> Result<Bytes, String> {
        let request = TransferRequest {
            transfer: "pvc-1".to_owned(),
            attempt,
            volume: pv_on("a"),
            step,
            sequence,
            fence: Some(Fence { store: String::new(), epoch: attempt }),
            identities: Some(identities()),
        };
        match self
            .runtime
            .block_on(host.serve_transfer(request, Bytes::copy_from_slice(data)))
            .unwrap()
        {
            Ok(HostReply::Step(reply)) => Ok(reply.digest.into()),
            Ok(HostReply::Data(part)) => Ok(part),
            Ok(other) => panic!("a step has the reply {other:?}"),
            Err(error) => Err(error_chain(&error)),
        }
    }

    fn step(&self, host: &Owner, attempt: u64, step: TransferStep) -> Result<Bytes, String> {
        self.send(host, (attempt, 0), step, &[])
    }

    fn admit(&self, host: &Owner, pv: Value) -> Result<(), String> {
        host.host.observed.lock().pods.insert("pod".to_owned());
        self.runtime.block_on(host.admit("pod", pv)).unwrap().map_err(|it| error_chain(&it))
    }
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, String>, text: &str) {
    assert!(result.as_ref().is_err_and(|it| it.contains(text)), "{result:?}");
}

#[test]
fn a_restart_or_a_full_disk_fails_the_attempt_and_the_next_one_succeeds() {
    let it = Fixture::new();
    let prepare = |needed_bytes| Prepare { quota_bytes: 0, needed_bytes, needed_inodes: 1 };
    let (source, target) = (it.start("a"), it.start("b"));
    assert_fails(it.step(&source, 1, Measure), "does not exist");
    fs::create_dir_all(it.dir("a")).unwrap();
    fs::write(it.dir("a").join("file"), "rows").unwrap();
    let stream = it.step(&source, 1, Read).unwrap();
    assert!(it.send(&source, (1, 1), Read, &[]).unwrap().is_empty());

    assert_fails(it.step(&target, 1, prepare(1 << 30)), "must stay free");
    it.step(&target, 2, prepare(4)).unwrap();
    it.step(&target, 2, Write).unwrap();
    let target = it.start("b");
    assert_fails(it.send(&target, (2, 1), Write, &stream), "restarted");
    assert_fails(it.step(&target, 2, Seal), "restarted");
    assert_fails(it.step(&target, 2, Publish), "no complete copy");

    it.step(&target, 3, prepare(1)).unwrap();
    it.step(&target, 3, prepare(4)).unwrap();
    it.send(&target, (3, 0), Write, &stream).unwrap();
    assert_eq!(it.step(&target, 3, Verify).unwrap(), it.step(&source, 3, Digest).unwrap());
    it.step(&target, 3, Seal).unwrap();
    let target = it.start("b");
    assert_fails(it.step(&target, 2, Discard), "former leader");
    for step in [Publish, Publish, Discard] {
        it.step(&target, 3, step).unwrap();
    }
    assert_eq!(fs::read(it.dir("b").join("file")).unwrap(), b"rows");

    let mut moved = pv_on("b");
    meta::set_annotation(&mut moved, COPY_ANNOTATION, &identities().next.to_annotation());
    *it.cluster.0.lock() = moved.clone();
    it.admit(&target, moved).unwrap();
    assert_eq!(target.host.store.identity(&it.dir("b")).unwrap(), Some(identities().next));
    assert_fails(it.step(&target, 4, prepare(4)), "exists already");
}

#[test]
fn no_pod_with_an_old_pv_gets_a_volume_that_is_leaving() {
    let it = Fixture::new();
    let (source, depart) = (it.start("a"), Depart { target: "b".to_owned() });
    fs::create_dir_all(it.dir("a")).unwrap();
    it.admit(&source, pv_on("a")).unwrap();
    it.step(&source, 1, Measure).unwrap();
    meta::set_annotation(&mut it.cluster.0.lock(), HOLD_ANNOTATION, "being moved");
    assert_fails(it.step(&source, 1, depart.clone()), "still use");
    source.host.change_states(|states| states.remove_user("pod"));
    assert_fails(it.admit(&source, pv_on("a")), "being moved");
    it.step(&source, 1, depart).unwrap();

    let source = it.start("a");
    let store = &source.host.store;
    let inode = store.disk.inode(&it.dir("a")).unwrap().unwrap();
    assert_fails(it.step(&it.start("a"), 1, Retire { inode }), "belongs to");
    *it.cluster.0.lock() = pv_on("b");
    assert_fails(it.admit(&source, pv_on("a")), "no longer on this node");
    it.step(&source, 1, Retire { inode }).unwrap();
    assert!(store.purge(&|_| true).unwrap());
    assert_eq!(store.notes().unwrap().departures[0].departure.target, "b");
}

#[test]
fn nothing_is_created_below_the_mount_point_of_a_missing_disk() {
    let temp = tempfile::tempdir().unwrap();
    let (disk, away) = (temp.path().join("disk"), temp.path().join("away"));
    let volume = Volume::at(disk.join("v/pvc-1"));
    real_store(temp.path()).create(&volume).unwrap();
    let store = real_store(temp.path());
    store.disk.rename_synced(&disk, &away).unwrap();
    for result in [store.create(&volume), store.staging(&volume, 1).create(0)] {
        assert_fails(result.map_err(|it| it.to_string()), "not mounted");
    }
    assert!(!disk.exists());
    store.disk.rename_synced(&away, &disk).unwrap();
    store.require_disk(volume.parent()).unwrap();
}

#[test]
fn lost_directory_is_reported_until_one_is_made() {
    let it = Fixture::new();
    let owner = it.start("a");
    let watch = || it.runtime.block_on(owner.watch_directories()).unwrap().unwrap();
    let count_lost = |pv: Value| {
        owner.host.observed.lock().volumes.insert("pvc-1".to_owned(), pv);
        it.runtime.block_on(owner.find_absent()).unwrap().unwrap().0
    };
    assert_eq!(watch(), None);
    fs::create_dir_all(it.dir("a").parent().unwrap()).unwrap();
    for (key, value, expected) in [
        (DIRECTORY_ANNOTATION, "pending", 0),
        (HOLD_ANNOTATION, "being moved", 0),
        (DIRECTORY_ANNOTATION, "created", 1),
    ] {
        let mut pv = pv_on("a");
        meta::set_annotation(&mut pv, key, value);
        assert_eq!(count_lost(pv), expected, "{value}");
    }
    fs::create_dir(it.dir("a")).unwrap();
    assert_eq!(count_lost(pv_on("a")), 0);
    assert!(watch().is_some());
}

#[test]
fn mount_point_does_not_pass_for_the_volume_on_its_disk() {
    if !nix::unistd::geteuid().is_root() {
        return kactor_skip::skip("mounting requires root");
    }
    let it = Fixture::new();
    let (owner, dir) = (it.start("a"), it.dir("a"));
    let label = |host: &str| it.dir(host).with_file_name(".copies").join("pvc-1.json");
    owner.host.observed.lock().volumes.insert("pvc-1".to_owned(), pv_on("a"));
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("file"), "from before the disk").unwrap();
    for _ in 0..2 {
        mount(Some("tmpfs"), &dir, Some("tmpfs"), MsFlags::empty(), Some("size=1m")).unwrap();
        let admitted = it.admit(&owner, pv_on("a"));
        unmount_below(&dir).unwrap();
        admitted.unwrap();
        assert_fails(it.admit(&it.start("a"), pv_on("a")), "not mounted");
    }
    assert_fails(it.step(&it.start("a"), 1, Measure), "not mounted");
    assert_eq!(it.runtime.block_on(owner.find_absent()).unwrap().unwrap().1.len(), 1);

    // A copy of the data directory counts only with the disk's files.
    fs::create_dir_all(it.dir("b")).unwrap();
    fs::create_dir(label("b").parent().unwrap()).unwrap();
    fs::write(label("b"), fs::read(label("a")).unwrap()).unwrap();
    assert_fails(it.admit(&it.start("b"), pv_on("b")), "not mounted");
    fs::write(it.dir("b").join("file"), "rows").unwrap();
    it.admit(&it.start("b"), pv_on("b")).unwrap();

    fs::remove_file(label("a")).unwrap();
    it.admit(&owner, pv_on("a")).unwrap();
}

#[test]
fn disk_without_a_marker_is_missing_if_an_upgraded_host_has_volumes_there() {
    for (has_run_pods, is_named, is_missing) in
        [(true, true, true), (true, false, false), (false, true, false)]
    {
        let temp = tempfile::tempdir().unwrap();
        let (pod, volume) =
            (temp.path().join("kubelet/pods/u"), Volume::at(temp.path().join("v/pvc-1")));
        if has_run_pods {
            fs::create_dir_all(&pod).unwrap();
        }
        real_store(temp.path()).note_first_start().unwrap();
        fs::create_dir_all(&pod).unwrap();
        let store = real_store(temp.path());
        store.note_first_start().unwrap();
        if is_named {
            store.expect_data(&volume.dir);
        }
        assert_eq!(
            store.require_disk(volume.parent()).is_err(),
            is_missing,
            "{has_run_pods} {is_named}"
        );
        fs::create_dir_all(&volume.dir).unwrap();
        store.require_disk(volume.parent()).unwrap();
    }
}

#[test]
fn only_a_move_that_was_accepted_cancels_a_backup() {
    for (transfer, step, identities, expected) in [
        ("pvc-1", Measure, None, Activity::Cloning),
        ("pvc-1", Measure, Some(identities()), Activity::Sending),
        ("pvc-1", Read, None, Activity::Sending),
        ("pvc-2", Read, Some(identities()), Activity::Cloning),
    ] {
        let (transfer, volume) = (transfer.to_owned(), pv_on("a"));
        let request = TransferRequest {
            transfer,
            attempt: 1,
            volume,
            step,
            sequence: 0,
            fence: None,
            identities,
        };
        assert_eq!(source_activity(&request, "pvc-1"), expected, "{request:?}");
    }
}

#[test]
fn a_move_or_a_deletion_cancels_a_pre_hook_and_keeps_the_post_hook() {
    for later in [Activity::Sending, Activity::Trashing] {
        let it = Fixture::new();
        fs::create_dir_all(it.dir("a")).unwrap();
        let (owner, names) = (it.start("a"), ["pvc-1"]);
        let pods = [PodHooks { pre: Some(hook("db", true)), post: Some(hook("db", true)) }];
        let backup = async {
            let permit = owner.begin(&names, Activity::BackingUp).await;
            owner.run_pre_hooks(&permit, "pvc-1", &pods).await.map_err(|it| error_chain(&it))
        };
        let both = futures::future::join(backup, owner.begin(&names, later));
        assert_fails(it.runtime.block_on(both).unwrap().0, "gave up");
        assert_eq!(owner.host.store.unfinished().unwrap().post_hooks.len(), 1);
    }
}

#[test]
fn post_hook_runs_at_its_deadline_if_the_read_does_not_end() {
    let (it, limit) = (Fixture::new(), Duration::from_millis(1));
    let (owner, window) = (it.start("a"), HookWindow::with_limit(limit));
    let pods = [PodHooks { pre: None, post: Some(hook("quick", false)) }];
    let backup = async {
        let permit = owner.begin(&[], Activity::BackingUp).await;
        owner.run_pre_hooks(&permit, "pvc-1", &pods).await.unwrap();
        assert_eq!(owner.host.store.unfinished().unwrap().post_hooks.len(), 1);
        owner.close_hook_window(&window, "pvc-1", std::future::pending::<()>()).await.1
    };
    assert_eq!(it.runtime.block_on(backup).unwrap(), Some(HookLapse::Deadline(limit)));
    assert_eq!(owner.host.store.unfinished().unwrap().post_hooks, []);
}

#[test]
fn backup_to_a_directory_and_a_restore_never_count_on_the_same_bytes() {
    let it = Fixture::new();
    let (owner, dir) = (it.start("a"), it.temp.path());
    let begin = |activity| it.runtime.block_on(owner.begin(&[], activity)).unwrap();
    let [backup, other] = [Activity::BackingUp, Activity::Restoring].map(begin);
    let ladder = it.runtime.block_on(owner.ladder(dir)).unwrap().unwrap();
    let restore = |mib: u64| {
        let size = Space::from_bytes(mib << 20);
        let result =
            owner.host.change_states(|it| it.reserve(other.ticket, &ladder, size, Space::ZERO));
        result.map_err(|it| it.to_string())
    };
    let space = BackupReservation::new(&owner.host, &backup, [(0, 100 << 20)].into());
    let ask = |request: SpaceRequest| {
        let result = it.runtime.block_on(space.reserve(dir.to_owned(), request)).unwrap();
        result.map_err(|it| error_chain(&it))
    };
    ask(SpaceRequest::Expect(200 << 20)).unwrap();
    assert_fails(restore(800), "reserved 300 MiB");

    // Neither its estimate nor the limit of its local copies stops a backup that fits.
    ask(SpaceRequest::Expect(1 << 40)).unwrap();
    ask(SpaceRequest::Write(1000 << 20)).unwrap();
    assert_fails(restore(1), "have reserved");

    ask(SpaceRequest::Write(8 << 20)).unwrap();
    restore(400).unwrap();
    ask(SpaceRequest::Write(500 << 20)).unwrap();
    assert_fails(ask(SpaceRequest::Write(510 << 20)), "reserved 400 MiB");
    drop(space);
    restore(1000).unwrap();
}

#[test]
fn record_that_the_cluster_rejects_is_kept_for_a_retry() {
    let it = Fixture::new();
    let owner = it.start("a");
    let record = BackupRecord { error: Some("failed".to_owned()), ..BackupRecord::default() };
    it.runtime.block_on(owner.save_record("pvc-1", record.clone())).unwrap();
    assert_eq!(owner.backups.unsaved.borrow().get("pvc-1"), Some(&record));
}

#[test]
fn full_data_disk_keeps_post_hooks_in_memory_with_a_warning() {
    if !nix::unistd::geteuid().is_root() {
        return kactor_skip::skip("mounting requires root");
    }
    let it = Fixture::new();
    let (owner, dir) = (it.start("a"), it.temp.path());
    let pods = [PodHooks { pre: None, post: Some(hook("db", false)) }];
    let permit = it.runtime.block_on(owner.begin(&[], Activity::BackingUp)).unwrap();
    mount(Some("tmpfs"), dir, Some("tmpfs"), MsFlags::empty(), Some("size=64k")).unwrap();
    let filled = fs::write(dir.join("fill"), vec![1_u8; 1 << 20]);
    let warnings = it.runtime.block_on(owner.run_pre_hooks(&permit, "pvc-1", &pods));
    unmount_below(dir).unwrap();
    assert!(filled.is_err());
    assert_eq!(warnings.unwrap().unwrap().len(), 1);
    assert_eq!(owner.host.store.unfinished().unwrap().post_hooks.len(), 1);
}
