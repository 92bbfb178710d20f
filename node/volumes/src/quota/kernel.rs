//! What Linux is asked about a folder's project: quotactl_fd(2), and ioctl_xfs_fsgetxattr(2), which ext4 answers too.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::libc;

use super::{Account, Projects};

// linux/quota.h
const PRJQUOTA: u32 = 2;
const Q_GETQUOTA: u32 = 0x80_0007;
const Q_SETQUOTA: u32 = 0x80_0008;
const LIMIT_UNIT_BYTES: u64 = 1024;
// linux/dqblk_xfs.h
const Q_XGETQSTATV: u32 = 0x5808;
const FS_QUOTA_PDQ_ENFD: u16 = 1 << 5;
// linux/fs.h
const FS_XFLAG_PROJINHERIT: u32 = 0x200;

/// `struct fs_quota_statv`
#[repr(C)]
#[derive(Default)]
struct State {
    version: i8,
    pad: u8,
    flags: u16,
    n_in_core: u32,
    rest: [u64; 19],
}

/// `struct if_dqblk`
#[repr(C)]
#[derive(Default)]
struct Quota {
    blocks_hard: u64,
    blocks_soft: u64,
    used_bytes: u64,
    inodes_hard: u64,
    inodes_soft: u64,
    used_inodes: u64,
    times: [u64; 2],
    valid: u32,
}

/// `struct fsxattr`
#[repr(C)]
#[derive(Default)]
struct Attributes {
    flags: u32,
    extents: [u32; 2],
    project: u32,
    rest: [u32; 3],
}

const _: () = assert!(size_of::<State>() == 160 && size_of::<Attributes>() == 28);

pub(super) struct Folder {
    pub file: File,
    path: PathBuf,
}

impl Folder {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().read(true).custom_flags(libc::O_DIRECTORY).open(path)?;
        Ok(Self { file, path: path.to_owned() })
    }

    /// # Safety
    /// `T` is the struct that the command reads or writes.
    unsafe fn control<T>(&self, command: u32, id: u32, of: &mut T) -> Result<(), Errno> {
        let (fd, command) = (self.file.as_raw_fd(), (command << 8) | PRJQUOTA);
        let of = std::ptr::from_mut(of);
        // SAFETY: the descriptor is open, and the caller vouches for what `of` points to.
        Errno::result(unsafe { libc::syscall(libc::SYS_quotactl_fd, fd, command, id, of) })
            .map(drop)
    }

    fn attributes(&self) -> io::Result<Attributes> {
        let (mut out, request) = (Attributes::default(), libc::_IOR::<Attributes>(b'X'.into(), 31));
        // SAFETY: FS_IOC_FSGETXATTR writes one `fsxattr`.
        Errno::result(unsafe { libc::ioctl(self.file.as_raw_fd(), request, &raw mut out) })?;
        Ok(out)
    }
}

impl Projects for Folder {
    fn are_enforced(&self) -> bool {
        let mut state = State { version: 1, ..State::default() };
        // SAFETY: this command reads and writes one `fs_quota_statv`.
        let asked = unsafe { self.control(Q_XGETQSTATV, 0, &mut state) };
        // Kernels, file systems and filters of system calls each say no in their own way.
        asked.is_ok() && state.flags & FS_QUOTA_PDQ_ENFD != 0
    }

    fn own(&self) -> io::Result<u32> {
        Ok(self.attributes()?.project)
    }

    fn is_empty(&self) -> io::Result<bool> {
        Ok(fs::read_dir(&self.path)?.next().is_none())
    }

    fn join(&self, id: u32) -> io::Result<()> {
        let (mut wanted, request) = (self.attributes()?, libc::_IOW::<Attributes>(b'X'.into(), 32));
        (wanted.project, wanted.flags) = (id, wanted.flags | FS_XFLAG_PROJINHERIT);
        // SAFETY: FS_IOC_FSSETXATTR reads one `fsxattr`.
        Errno::result(unsafe { libc::ioctl(self.file.as_raw_fd(), request, &raw const wanted) })?;
        Ok(())
    }

    fn account(&self, id: u32) -> io::Result<Account> {
        let mut it = Quota::default();
        // SAFETY: this command writes one `if_dqblk`.
        match unsafe { self.control(Q_GETQUOTA, id, &mut it) } {
            Ok(()) | Err(Errno::ENOENT) => {} // So XFS says that a project has nothing.
            Err(error) => return Err(error.into()),
        }
        Ok(Account {
            limit_bytes: it.blocks_hard.saturating_mul(LIMIT_UNIT_BYTES),
            used_bytes: it.used_bytes,
            used_inodes: it.used_inodes,
            has_other_limits: [it.blocks_soft, it.inodes_hard, it.inodes_soft] != [0; 3],
        })
    }

    fn limit(&self, id: u32, bytes: u64) -> io::Result<()> {
        // ext4 refuses what is no `i64` in bytes, and a claim may ask for the largest that is.
        let blocks_hard = bytes.min(1 << 62).div_ceil(LIMIT_UNIT_BYTES);
        let mut wanted = Quota { blocks_hard, valid: libc::QIF_BLIMITS, ..Quota::default() };
        // SAFETY: this command reads one `if_dqblk`.
        Ok(unsafe { self.control(Q_SETQUOTA, id, &mut wanted) }?)
    }
}
