//! Limits a directory's size with an ext4 or XFS project quota.
//!
//! No state is stored outside the file system. The directory carries its project ID, which belongs to kactor if it is
//! one of the few candidate IDs derived from the volume's name. Any other project belongs to an administrator or
//! another program, and its limits are never changed. Only an empty directory is assigned a project, because existing
//! symlinks and special files cannot be assigned one and could not be renamed afterward.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use kactor_protocol::fnv;
use parking_lot::Mutex;

mod kernel;

/// The first project ID that kactor uses. Administrators number their projects from 1, and the kubelet from 2^20.
const FIRST_ID: u32 = 1 << 24;
/// The number of IDs that kactor may use. They stay below 2^31, because some tools treat higher ones as negative.
const N_IDS: u32 = (1 << 31) - FIRST_ID;
const CANDIDATES_MAX: u8 = 8;

/// Prevents a free project ID from being taken between the check and its first use.
static ASSIGN_LOCK: Mutex<()> = Mutex::new(());

/// A project's usage and limit. A limit of 0 means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct ProjectQuota {
    limit_bytes: u64,
    used_bytes: u64,
    used_inodes: u64,
    has_other_limits: bool,
}

/// The usage of a directory with a quota. The available space may be less than the remaining quota, because the disk is
/// shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaUsage {
    pub limit_bytes: u64,
    pub used_bytes: u64,
    pub available_bytes: u64,
    pub used_inodes: u64,
    pub available_inodes: u64,
}

/// Why a directory's size cannot be enforced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum QuotaUnavailable {
    #[error(
        "the directory's file system does not enforce project quotas, which require ext4 or XFS mounted \
             with prjquota, and Linux 5.14"
    )]
    NoQuotas,
    #[error(
        "the directory belongs to quota project {0}, which kactor did not assign, and has that project's limits"
    )]
    ForeignProject(u32),
    #[error(
        "the directory already contained files when project quotas were enabled; a new PVC would have its \
             size enforced"
    )]
    HasFiles,
    #[error(
        "all of the directory's candidate project IDs are in use; a new PVC would get different candidate IDs"
    )]
    NoFreeProjectId,
}

/// The project quota operations for one directory.
trait ProjectQuotaOps {
    fn are_enforced(&self) -> bool;
    /// Returns the directory's project ID; 0 means none.
    fn project_id(&self) -> io::Result<u32>;
    fn is_empty(&self) -> io::Result<bool>;
    /// Assigns the directory, and everything created in it from now on, to the project.
    fn set_project_id(&self, id: u32) -> io::Result<()>;
    fn get_quota(&self, id: u32) -> io::Result<ProjectQuota>;
    fn set_limit(&self, id: u32, bytes: u64) -> io::Result<()>;
}

/// Raises the directory's quota to `bytes`. The quota is never lowered, so a caller with a stale size cannot undo an
/// expansion. Idempotent.
pub fn apply(dir: &Path, bytes: u64) -> io::Result<Result<QuotaUsage, QuotaUnavailable>> {
    let quota_dir = kernel::QuotaDir::open(dir)?;
    let _guard = ASSIGN_LOCK.lock();
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let reserved = reserved_ids(&read("/etc/projects"), &read("/etc/projid"));
    match ensure_limit(&quota_dir, &candidate_ids(dir), &reserved, bytes)? {
        Ok(quota) => usage(&quota_dir.file, quota).map(Ok),
        Err(reason) => Ok(Err(reason)),
    }
}

/// Clears the quota. Call this before removing the directory, which is the only record of the project ID.
pub(crate) fn release(dir: &Path) -> io::Result<()> {
    match kernel::QuotaDir::open(dir) {
        Ok(quota_dir) => clear_limit(&quota_dir, &candidate_ids(dir)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Assigns the project before setting its limit, so that after a crash in between, the directory still identifies the
/// project.
fn ensure_limit(
    projects: &impl ProjectQuotaOps,
    candidates: &[u32],
    reserved: &BTreeSet<u32>,
    bytes: u64,
) -> io::Result<Result<ProjectQuota, QuotaUnavailable>> {
    if !projects.are_enforced() {
        return Ok(Err(QuotaUnavailable::NoQuotas));
    }
    let id = match projects.project_id()? {
        id if candidates.contains(&id) => id,
        0 if !projects.is_empty()? => return Ok(Err(QuotaUnavailable::HasFiles)),
        0 => {
            let Some(id) = first_free(projects, candidates, reserved)? else {
                return Ok(Err(QuotaUnavailable::NoFreeProjectId));
            };
            projects.set_project_id(id)?;
            id
        }
        id => return Ok(Err(QuotaUnavailable::ForeignProject(id))),
    };
    if projects.get_quota(id)?.limit_bytes < bytes {
        projects.set_limit(id, bytes)?;
    }
    projects.get_quota(id).map(Ok)
}

fn first_free(
    projects: &impl ProjectQuotaOps,
    candidates: &[u32],
    reserved: &BTreeSet<u32>,
) -> io::Result<Option<u32>> {
    for id in candidates.iter().filter(|it| !reserved.contains(it)) {
        if projects.get_quota(*id)? == ProjectQuota::default() {
            return Ok(Some(*id));
        }
    }
    Ok(None)
}

fn clear_limit(projects: &impl ProjectQuotaOps, candidates: &[u32]) -> io::Result<()> {
    if !projects.are_enforced() {
        return Ok(());
    }
    match projects.project_id()? {
        id if candidates.contains(&id) => projects.set_limit(id, 0),
        _ => Ok(()),
    }
}

/// Returns the project IDs that a volume's directory may have. They are stored on users' disks, so this function
/// (FNV-1a) must never change.
fn candidate_ids(dir: &Path) -> Vec<u32> {
    let name = dir.file_name().unwrap_or_default().as_encoded_bytes();
    let hash = |index: u8| fnv::hash_32(&[&[index], name].concat());
    (0..CANDIDATES_MAX).map(|index| FIRST_ID + hash(index) % N_IDS).collect()
}

/// Returns the IDs that administrators have reserved, used or not, in lines `ID:PATH` (projects(5)) and `NAME:ID`
/// (projid(5)).
fn reserved_ids(projects: &str, projid: &str) -> BTreeSet<u32> {
    let from_projects = projects.lines().filter_map(|it| it.split(':').next());
    let from_projid = projid.lines().filter_map(|it| it.split(':').nth(1));
    from_projects.chain(from_projid).filter_map(|it| it.trim().parse().ok()).collect()
}

fn usage(dir: &File, quota: ProjectQuota) -> io::Result<QuotaUsage> {
    let disk = nix::sys::statvfs::fstatvfs(dir)?;
    let disk_available = disk.blocks_available().saturating_mul(disk.fragment_size());
    Ok(QuotaUsage {
        limit_bytes: quota.limit_bytes,
        used_bytes: quota.used_bytes,
        available_bytes: quota.limit_bytes.saturating_sub(quota.used_bytes).min(disk_available),
        used_inodes: quota.used_inodes,
        available_inodes: disk.files_available(),
    })
}

#[cfg(test)]
mod tests;
