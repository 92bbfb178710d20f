//! Backs up a group of volumes. A snapshot file is written last, once every file was read and all data is stored.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kactor_runtime::env::tree;
use kactor_volume_model::backup::{
    BackupGroup, BackupReport, BackupRequest, CaptureFailure, Consistency, Phase, RepositoryProblem,
};
use kactor_volume_model::tags::HOOKS_TAG;
use rustic_core::FileType;
use rustic_core::jiff::Timestamp;
use rustic_core::jiff::tz::TimeZone;
use rustic_core::repofile::{SnapshotFile, SnapshotId};

use crate::blobs::BlobStore;
use crate::capture::{Capture, CaptureInput, VolumeRoot};
use crate::error::Error;
use crate::instant::{Caller, GroupCapture};
use crate::lock::{Lock, LockMode};
use crate::node::Stamp;
use crate::parent::ParentBackup;
use crate::repository::read_snapshots;
use crate::session::{IfMissing, RepositoryAccess, RepositorySession};
use crate::snapshot::{ROOT_PATH, describe, new_snapshot};
use crate::status::Status;
use crate::walk::Walk;
use crate::{archive, clock, measure, scratch};

/// Interrupted backups may leave this much, and three times the volume's size. More is mostly outdated.
const LEFTOVER_BYTES_BASE: u64 = 64 << 20;

/// A volume whose repository is open and locked.
struct GroupMember<'a> {
    request: &'a BackupRequest,
    input: CaptureInput,
    parent: Option<SnapshotId>,
    lock: Arc<Lock>,
}

/// What the backups of a group have in common.
struct GroupOutcome {
    consistency: Result<Consistency, CaptureFailure>,
    time: Timestamp,
    pause: Option<Duration>,
    is_quiesced: bool,
}

pub(crate) fn back_up(
    repositories: &[RepositoryAccess],
    statuses: &[Status],
    group: &BackupGroup,
    caller: &dyn Caller,
) -> Result<Vec<Result<BackupReport, Error>>, Error> {
    scratch::check_paths(&group.volumes)?;
    let volumes = group.volumes.iter().zip(repositories.iter().zip(statuses));
    // Opening the later repositories can take longer than a lock is valid.
    let results = Lock::hold_added(|locks| {
        let mut members = Vec::new();
        for (request, (access, status)) in volumes {
            let member = prepare(request, access, status);
            if let Ok(member) = &member {
                locks.lock().push(member.lock.clone());
                access.store.expect_backup(&|| changed_bytes(&member.input));
            }
            members.push(member);
        }
        capture_and_publish(&members, group, caller)
    });
    for (access, status) in repositories.iter().zip(statuses) {
        // Each retry would add to what this backup has written. After other failures, the next attempt reuses it.
        if status.is_failure_lasting() {
            remove_unused_data(access);
        }
    }
    let results = results.into_iter().zip(statuses);
    Ok(results.map(|(result, status)| result.map_err(|it| status.cause_of(it))).collect())
}

fn remove_unused_data(access: &RepositoryAccess) {
    let session = RepositorySession::open(access, &Status::default(), IfMissing::Fail);
    let _ = session.and_then(|it| it.forget(&[])); // The next successful backup reports what is left.
}

fn prepare<'a>(
    request: &'a BackupRequest,
    access: &RepositoryAccess,
    status: &Status,
) -> Result<GroupMember<'a>, Error> {
    let member = GroupMember::open(request, access, status)?;
    let excess = member.input.blobs.leftover_bytes.saturating_sub(LEFTOVER_BYTES_BASE);
    if excess == 0 || excess / 3 <= volume_bytes(&request.source) {
        return Ok(member);
    }
    drop(member);
    remove_unused_data(access);
    GroupMember::open(request, access, status)
}

fn volume_bytes(dir: &Path) -> u64 {
    let mut bytes = 0_u64;
    // An estimate is enough.
    let _ = tree::walk(dir, |_, entry| {
        let file = entry.metadata().ok().filter(|it| it.is_file());
        bytes = bytes.saturating_add(file.map_or(0, |it| it.len()));
    });
    bytes
}

/// The size of the files that the backup will read.
fn changed_bytes(input: &CaptureInput) -> u64 {
    let Some(tree) = input.parent else { return input.expected_bytes };
    let mut parent = ParentBackup::new(&input.blobs, tree);
    // The scan reports errors and warnings.
    Walk::new(&input.root.path, Status::default())
        .map_while(Result::ok)
        .filter(|it| {
            parent.visit(it.depth, &it.name, &Stamp::of(&it.stat)).is_none() && it.stat.is_file()
        })
        .fold(0, |sum: u64, it| sum.saturating_add(it.stat.len()))
}

fn capture_and_publish(
    members: &[Result<GroupMember<'_>, Error>],
    group: &BackupGroup,
    caller: &dyn Caller,
) -> Vec<Result<BackupReport, Error>> {
    let mut captures: Vec<Capture<'_>> =
        members.iter().flatten().map(|it| Capture::new(&it.input, it.request)).collect();
    let (start, freeze_limit) = (clock::now(), group.freeze_limit);
    let is_quiesced = group.volumes.iter().flat_map(|it| &it.tags).any(|it| it == HOOKS_TAG);
    let mut capture =
        GroupCapture { captures: &mut captures, freeze_limit, caller, pause: None, is_quiesced };
    let consistency = capture.run();
    let time = if consistency == Ok(Consistency::Frozen) { clock::now() } else { start };
    let outcome =
        GroupOutcome { consistency, time, pause: capture.pause, is_quiesced: capture.is_quiesced };
    let (mut captures, mut results) = (captures.into_iter(), Vec::new());
    for member in members {
        results.push(match member {
            Ok(member) => member.publish(captures.next().expect("each member has one"), &outcome),
            Err(error) => Err(error.clone()),
        });
    }
    results
}

impl<'a> GroupMember<'a> {
    fn open(
        request: &'a BackupRequest,
        access: &RepositoryAccess,
        status: &Status,
    ) -> Result<Self, Error> {
        let root = VolumeRoot::open(&request.source)?;
        let if_missing =
            if request.requires_repository { IfMissing::Fail } else { IfMissing::Create };
        let session = RepositorySession::open(access, status, if_missing)?;
        let lock = session.lock(LockMode::Shared)?;
        let (snapshots, blobs) = Lock::hold_all(&[&lock], || -> Result<_, Error> {
            let snapshots = read_snapshots(&session.repository, status)?;
            Ok((snapshots, BlobStore::load(&session.repository, session.backend.clone())?))
        })?;
        let parent = snapshots.iter().rfind(|it| it.paths.contains(ROOT_PATH));
        let parent_bytes = parent.and_then(|it| describe(it).bytes);
        let input = CaptureInput {
            root,
            blobs,
            parent: parent.map(|it| it.tree),
            expected_bytes: parent_bytes.unwrap_or_else(|| volume_bytes(&request.source)),
            status: status.clone(),
        };
        Ok(Self { request, input, parent: parent.map(|it| it.id), lock: Arc::new(lock) })
    }

    fn publish(
        &self,
        mut capture: Capture<'_>,
        group: &GroupOutcome,
    ) -> Result<BackupReport, Error> {
        let CaptureInput { root, blobs, status, .. } = &self.input;
        status.check()?;
        let (listing, consistency) = match group.consistency {
            Ok(consistency) => (capture.scanner.listing.clone(), consistency),
            Err(_) => capture.fallback(),
        };
        status.start(Phase::BackingUp, 0);
        let mut request = self.request.clone();
        request.tags.retain(|it| group.is_quiesced || it != HOOKS_TAG);
        let reader = &mut capture.scanner.reader;
        let mut snapshot = SnapshotFile {
            tree: blobs.upload(|put| archive::store(&listing, reader, put))?,
            time: group.time.to_zoned(TimeZone::UTC),
            parent: self.parent,
            ..new_snapshot(&request, consistency, &measure::totals(&listing, &root.path))
        };
        // An index that lists pruned packs would damage later backups too.
        self.check_not_pruned()?;
        blobs.save_index()?;
        self.lock.refresh()?;
        root.check()?;
        snapshot.id = blobs.save_json(FileType::Snapshot, &snapshot)?.into();
        if !self.lock.has_file() {
            self.check_not_pruned()?; // A prune that begins after this sees the snapshot.
        }
        Ok(BackupReport {
            backup: describe(&snapshot),
            consistency,
            capture_failure: group.consistency.clone().err(),
            pause: group.pause,
            added_bytes: blobs.added_bytes.load(Ordering::Relaxed),
            needs_pruning: blobs.leftover_bytes > 0 || capture.changes.count > 0,
            problem: (!self.lock.has_file()).then_some(RepositoryProblem::CannotDeleteLocks),
            n_changed: capture.changes.count,
            changed: capture.changes.examples,
            warnings: status.take_warnings(),
        })
    }

    fn check_not_pruned(&self) -> Result<(), Error> {
        self.lock.refresh()?;
        if self.lock.has_file() { Ok(()) } else { self.input.blobs.check_not_pruned() }
    }
}
