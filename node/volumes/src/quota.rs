//! Keeps a folder to its size by a project quota, as ext4 and XFS have them.
//!
//! Nothing is written down beside the file system: a folder bears its project's number, and that is ours if it is one of the few that
//! follow from the volume's name. Any other project is somebody else's, whoever put it on the folder, and its limits are never
//! touched. Only an empty folder is given a project: links and special files that are there can't be, and could not be renamed after.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

mod kernel;

/// People count their projects from 1, and the kubelet its own from 2^20.
const FIRST_ID: u32 = 1 << 24;
/// Some tools take numbers from 2^31 on for negative ones.
const N_IDS: u32 = (1 << 31) - FIRST_ID;
const CANDIDATES_MAX: u8 = 8;

/// Between the look at a free project and its first use nobody else takes it.
static TAKING: Mutex<()> = Mutex::new(());

/// What a project has, and may have; a limit of 0 is none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Account {
    limit_bytes: u64,
    used_bytes: u64,
    used_inodes: u64,
    has_other_limits: bool,
}

/// How full a folder is whose size is kept. What is available may be less than the rest of its size: the disk is shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fill {
    pub limit_bytes: u64,
    pub used_bytes: u64,
    pub available_bytes: u64,
    pub used_inodes: u64,
    pub available_inodes: u64,
}

/// Why a folder may grow beyond its size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unkept {
    #[error(
        "its file system enforces no project quotas: that takes ext4 or XFS mounted with prjquota, and Linux 5.14"
    )]
    NoQuotas,
    #[error("it belongs to project {0}, which kactor has not given it, and has that one's limits")]
    Foreign(u32),
    #[error("it had files before project quotas were there; a new claim would be kept to its size")]
    HasFiles,
    #[error("all project numbers that it may have are taken; a new claim would get others")]
    NoProject,
}

/// The file system's side, for one folder.
trait Projects {
    fn are_enforced(&self) -> bool;
    /// The folder's; 0 is none.
    fn own(&self) -> io::Result<u32>;
    fn is_empty(&self) -> io::Result<bool>;
    /// Gives the folder, and all that is made in it from now on, to the project.
    fn join(&self, id: u32) -> io::Result<()>;
    fn account(&self, id: u32) -> io::Result<Account>;
    fn limit(&self, id: u32, bytes: u64) -> io::Result<()>;
}

/// Lets the folder hold so many bytes, or more if it might before: who read an earlier size takes no growth back. Doing it again does
/// nothing.
pub fn keep(folder: &Path, bytes: u64) -> io::Result<Result<Fill, Unkept>> {
    let opened = kernel::Folder::open(folder)?;
    let _turn = TAKING.lock().unwrap_or_else(PoisonError::into_inner);
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let named = named_ids(&read("/etc/projects"), &read("/etc/projid"));
    match bound(&opened, &candidates(folder), &named, bytes)? {
        Ok(account) => fill(&opened.file, account).map(Ok),
        Err(why) => Ok(Err(why)),
    }
}

/// Before the folder goes, which alone says what its project is.
pub(crate) fn give_up(folder: &Path) -> io::Result<()> {
    match kernel::Folder::open(folder) {
        Ok(opened) => unbound(&opened, &candidates(folder)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// The project comes before its limit: after a crash in between the folder is found with it.
fn bound(
    projects: &impl Projects,
    candidates: &[u32],
    named: &BTreeSet<u32>,
    bytes: u64,
) -> io::Result<Result<Account, Unkept>> {
    if !projects.are_enforced() {
        return Ok(Err(Unkept::NoQuotas));
    }
    let id = match projects.own()? {
        id if candidates.contains(&id) => id,
        0 if !projects.is_empty()? => return Ok(Err(Unkept::HasFiles)),
        0 => {
            let Some(id) = first_free(projects, candidates, named)? else {
                return Ok(Err(Unkept::NoProject));
            };
            projects.join(id)?;
            id
        }
        id => return Ok(Err(Unkept::Foreign(id))),
    };
    if projects.account(id)?.limit_bytes < bytes {
        projects.limit(id, bytes)?;
    }
    projects.account(id).map(Ok)
}

fn first_free(
    projects: &impl Projects,
    candidates: &[u32],
    named: &BTreeSet<u32>,
) -> io::Result<Option<u32>> {
    for id in candidates.iter().filter(|it| !named.contains(it)) {
        if projects.account(*id)? == Account::default() {
            return Ok(Some(*id));
        }
    }
    Ok(None)
}

fn unbound(projects: &impl Projects, candidates: &[u32]) -> io::Result<()> {
    if !projects.are_enforced() {
        return Ok(());
    }
    match projects.own()? {
        id if candidates.contains(&id) => projects.limit(id, 0),
        _ => Ok(()),
    }
}

/// The projects that a volume's folder may have. Folders on people's disks bear them: this never changes (FNV-1a).
fn candidates(folder: &Path) -> Vec<u32> {
    let name = folder.file_name().unwrap_or_default().as_encoded_bytes();
    let step = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    let hash = |nth: u8| [nth].iter().chain(name).fold(0x811c_9dc5, step);
    (0..CANDIDATES_MAX).map(|nth| FIRST_ID + hash(nth) % N_IDS).collect()
}

/// What people have set aside, used or not: lines `ID:PATH` (projects(5)) and `NAME:ID` (projid(5)).
fn named_ids(projects: &str, projid: &str) -> BTreeSet<u32> {
    let first = projects.lines().filter_map(|it| it.split(':').next());
    let second = projid.lines().filter_map(|it| it.split(':').nth(1));
    first.chain(second).filter_map(|it| it.trim().parse().ok()).collect()
}

fn fill(folder: &File, account: Account) -> io::Result<Fill> {
    let disk = nix::sys::statvfs::fstatvfs(folder)?;
    let on_disk = disk.blocks_available().saturating_mul(disk.fragment_size());
    Ok(Fill {
        limit_bytes: account.limit_bytes,
        used_bytes: account.used_bytes,
        available_bytes: account.limit_bytes.saturating_sub(account.used_bytes).min(on_disk),
        used_inodes: account.used_inodes,
        available_inodes: disk.files_available(),
    })
}

#[cfg(test)]
mod tests;
