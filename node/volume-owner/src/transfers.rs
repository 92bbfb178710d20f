//! This host's part in moving or cloning a local volume: it performs the steps that the leader requests.
//!
//! Only open files and positions are kept in memory. After a restart the next request is out of sequence, which fails
//! the attempt, and the leader discards the copy.

use std::collections::BTreeMap;
use std::io;
use std::mem::{Discriminant, discriminant};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kactor_disk_budget::Space;
use kactor_model::meta;
use kactor_model::volume_transfer::request::{TransferReply, TransferRequest, TransferStep};
use kactor_model::well_known::{DIRECTORY_ANNOTATION, DIRECTORY_PENDING};
use kactor_volumes::disk_space;
use kactor_volumes::kubelet_mounts::pods_with_local_volume;
use kactor_volumes::local_dir::{self, LocalVolume};
use kactor_volumes::staging::Staging;
use kactor_volumes::transfer::TransferJob;
use parking_lot::Mutex;

use crate::eviction::thresholds::{EvictionThreshold, disk_ladder};

/// A transfer that the leader has forgotten is dropped when another request arrives this much later.
const IDLE_MAX: Duration = Duration::from_secs(3600);

/// The transfers that this host takes part in.
pub struct NodeTransfers {
    /// The kubelet directory.
    root: PathBuf,
    sides: Mutex<BTreeMap<(String, Role), Side>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Source,
    Target,
}

#[derive(Default)]
struct Side {
    /// Locked for the whole of a step.
    work: Arc<Mutex<Work>>,
    last_reply: TransferReply,
    used_at: Duration,
}

#[derive(Default)]
struct Work {
    attempt: u64,
    /// The repeated step that is under way, and the sequence number of its next request.
    job: Option<(TransferJob, Discriminant<TransferStep>, u64)>,
}

fn role_of(step: &TransferStep) -> Role {
    use TransferStep::{Close, Digest, Measure, Read, Retire};
    match step {
        Measure | Read | Digest | Retire { .. } | Close => Role::Source,
        _ => Role::Target,
    }
}

impl NodeTransfers {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self { root, sides: Mutex::default() }
    }

    /// Blocks. Also returns the output of `Read`.
    pub(crate) fn handle(
        &self,
        request: &TransferRequest,
        data: &[u8],
        kubelet_dir: &Path,
        thresholds: &[EvictionThreshold],
        now: Duration,
    ) -> io::Result<(TransferReply, Vec<u8>)> {
        let key = (request.transfer.clone(), role_of(&request.step));
        self.sides.lock().retain(|_, it| now < it.used_at + IDLE_MAX);
        if request.step == TransferStep::Status {
            let last_reply = self.sides.lock().get(&key).map(|it| it.last_reply.clone());
            let volume = LocalVolume::from_pv(&request.volume);
            let dir = volume.checked_dir(&self.root)?;
            let pod_uids = pods_with_local_volume(kubelet_dir, &volume.name, &dir);
            return Ok((TransferReply { pod_uids, ..last_reply.unwrap_or_default() }, Vec::new()));
        }
        let work = {
            let mut sides = self.sides.lock();
            let side = sides.entry(key.clone()).or_default();
            side.used_at = now;
            side.work.clone()
        };
        let mut work = work.lock();
        if request.attempt < work.attempt {
            return Err(io::Error::other("a later attempt has replaced this one"));
        }
        work.attempt = request.attempt;
        let result = self.perform(request, data, thresholds, &mut work);
        let mut sides = self.sides.lock();
        let is_last = matches!(
            request.step,
            TransferStep::Discard | TransferStep::Close | TransferStep::Retire { .. }
        );
        if is_last {
            sides.remove(&key);
        } else if let (Some(side), Ok((reply, _))) = (sides.get_mut(&key), &result) {
            side.last_reply = reply.clone();
        }
        result
    }

    fn perform(
        &self,
        request: &TransferRequest,
        data: &[u8],
        thresholds: &[EvictionThreshold],
        work: &mut Work,
    ) -> io::Result<(TransferReply, Vec<u8>)> {
        let volume = LocalVolume::from_pv(&request.volume);
        let staging = Staging::new(&self.root, &volume, request.attempt)?;
        let (dir, copy) = (staging.volume_dir(), staging.partial_dir());
        let (kind, open_job) = (discriminant(&request.step), work.job.take());
        let finished = |result: io::Result<()>| -> io::Result<(TransferReply, Vec<u8>)> {
            result?;
            Ok((
                TransferReply { is_done: true, inode: inode_of(dir)?, ..Default::default() },
                Vec::new(),
            ))
        };
        let mut job = match &request.step {
            TransferStep::Status | TransferStep::Close | TransferStep::Retire { .. } => {
                return finished(Ok(()));
            }
            TransferStep::Prepare { quota_bytes, needed_bytes } => {
                let result = prepare(&self.root, &staging, *quota_bytes, *needed_bytes, thresholds);
                return finished(result);
            }
            TransferStep::Seal => return finished(staging.seal()),
            TransferStep::Publish => return finished(staging.publish()),
            TransferStep::Discard => return finished(staging.discard()),
            _ if request.sequence > 0 => {
                let job = open_job.filter(|it| (it.1, it.2) == (kind, request.sequence));
                job.ok_or_else(|| io::Error::other("the host restarted during the copy"))?.0
            }
            TransferStep::Measure => {
                // No pod has used the volume yet, so it is empty rather than lost.
                if meta::annotation(&request.volume, DIRECTORY_ANNOTATION)
                    == Some(DIRECTORY_PENDING)
                {
                    local_dir::create(&self.root, &volume)?;
                }
                if inode_of(dir)? == 0 {
                    return Err(io::Error::other(local_dir::describe_missing(dir)));
                }
                TransferJob::measure(dir)?
            }
            TransferStep::Read => TransferJob::read(dir)?,
            TransferStep::Digest => TransferJob::digest(dir)?,
            TransferStep::Write => TransferJob::write(&copy)?,
            TransferStep::Verify => TransferJob::verify(&copy)?,
            TransferStep::CopyFrom(source) => {
                TransferJob::copy(&LocalVolume::from_pv(source).checked_dir(&self.root)?, &copy)?
            }
        };
        let progress = job.step(data)?;
        // A finished `Read` is asked once more, and its empty output marks the end.
        if !progress.is_done || !progress.output.is_empty() {
            work.job = Some((job, kind, request.sequence + 1));
        }
        let reply = TransferReply {
            is_done: progress.is_done,
            bytes: progress.bytes,
            digest: progress.digest,
            inode: inode_of(dir)?,
            is_verifying: request.step == TransferStep::Verify,
            pod_uids: Vec::new(),
        };
        Ok((reply, progress.output))
    }
}

/// 0 if the directory does not exist.
fn inode_of(dir: &Path) -> io::Result<u64> {
    match std::fs::metadata(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        other => Ok(other?.ino()),
    }
}

fn prepare(
    root: &Path,
    staging: &Staging,
    quota_bytes: u64,
    needed_bytes: u64,
    thresholds: &[EvictionThreshold],
) -> io::Result<()> {
    if staging.volume_dir().symlink_metadata().is_ok() {
        return Err(io::Error::other(format!(
            "{} exists already, and is not replaced; move it away if it is left from an earlier move",
            staging.volume_dir().display()
        )));
    }
    // Without the quota, the disk's own free space is reported.
    let dir = staging.create(quota_bytes)?;
    let ladder = disk_ladder(thresholds, disk_space::measure(root, dir.parent().unwrap_or(&dir))?);
    if let Err(refusal) = ladder.check(Space::from_bytes(needed_bytes), Space::ZERO) {
        staging.discard()?;
        return Err(refusal.into());
    }
    // A volume can outgrow its claim on a host without quotas. Inside a quota, its limit is reported.
    if disk_space::measure(root, &dir)?.free.bytes < needed_bytes {
        staging.discard()?;
        let message = format!(
            "the volume holds {} MiB, which exceeds its claim, and this host enforces quotas; expand the claim",
            needed_bytes >> 20
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    fn send(
        host: &NodeTransfers,
        attempt: u64,
        step: TransferStep,
        sequence: u64,
        data: &[u8],
    ) -> io::Result<(TransferReply, Vec<u8>)> {
        let volume = json!({ "metadata": { "name": "pvc-1" } });
        let request =
            TransferRequest { transfer: "pvc-1".to_owned(), attempt, volume, step, sequence };
        host.handle(&request, data, &host.root, &[], Duration::ZERO)
    }

    fn prepare_for(needed_bytes: u64) -> TransferStep {
        TransferStep::Prepare { quota_bytes: 0, needed_bytes }
    }

    #[test]
    fn a_restart_or_a_full_disk_fails_the_attempt_and_the_next_one_succeeds() {
        let temp = tempfile::tempdir().unwrap();
        let host = |name: &str| NodeTransfers::new(temp.path().join(name));
        let (source, target) = (host("a"), host("b"));
        let error = send(&source, 1, TransferStep::Measure, 0, &[]).unwrap_err();
        assert!(
            error.to_string().contains("does not exist"),
            "a lost volume is not empty: {error}"
        );
        local_dir::create(&source.root, &LocalVolume::named("pvc-1")).unwrap();
        std::fs::write(source.root.join("volumes/pvc-1/file"), "rows").unwrap();
        let stream = send(&source, 1, TransferStep::Read, 0, &[]).unwrap().1;
        assert!(send(&source, 1, TransferStep::Read, 1, &[]).unwrap().1.is_empty());

        let full = send(&target, 1, prepare_for(u64::MAX), 0, &[]).unwrap_err();
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        send(&target, 2, prepare_for(4), 0, &[]).unwrap();
        send(&target, 2, TransferStep::Write, 0, &stream[..0]).unwrap();
        let target = host("b");
        assert!(send(&target, 2, TransferStep::Write, 1, &stream).is_err());
        assert!(send(&target, 2, TransferStep::Publish, 0, &[]).is_err());

        send(&target, 3, prepare_for(4), 0, &[]).unwrap();
        assert!(send(&target, 3, TransferStep::Write, 0, &stream).unwrap().0.is_done);
        assert!(send(&target, 2, TransferStep::Discard, 0, &[]).is_err(), "it is outdated");
        assert_eq!(
            send(&target, 3, TransferStep::Verify, 0, &[]).unwrap().0.digest,
            send(&source, 3, TransferStep::Digest, 0, &[]).unwrap().0.digest
        );
        send(&target, 3, TransferStep::Seal, 0, &[]).unwrap();
        let target = host("b");
        for step in [TransferStep::Publish, TransferStep::Publish, TransferStep::Discard] {
            send(&target, 3, step, 0, &[]).unwrap();
        }
        assert_eq!(std::fs::read(target.root.join("volumes/pvc-1/file")).unwrap(), b"rows");
        assert!(send(&target, 4, prepare_for(4), 0, &[]).is_err(), "a volume is never replaced");
    }
}
