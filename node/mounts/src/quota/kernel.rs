//! Project quota system calls: quotactl_fd(2), and ioctl_xfs_fsgetxattr(2), which ext4 also supports.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::libc;

use super::{ProjectQuota, ProjectQuotaOps};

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
struct QuotaStatV {
    version: i8,
    pad: u8,
    flags: u16,
    n_in_core: u32,
    rest: [u64; 19],
}

/// `struct if_dqblk`
#[repr(C)]
#[derive(Default)]
struct IfDqblk {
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
struct FsXattr {
    flags: u32,
    extents: [u32; 2],
    project: u32,
    rest: [u32; 3],
}

const _: () = assert!(size_of::<QuotaStatV>() == 160 && size_of::<FsXattr>() == 28);

pub(super) struct QuotaDir {
    pub file: File,
    path: PathBuf,
}

impl QuotaDir {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().read(true).custom_flags(libc::O_DIRECTORY).open(path)?;
        Ok(Self { file, path: path.to_owned() })
    }

    /// # Safety
    /// `T` must be the struct that the command reads or writes.
    unsafe fn quotactl<T>(&self, command: u32, id: u32, data: &mut T) -> Result<(), Errno> {
        let (fd, command) = (self.file.as_raw_fd(), (command << 8) | PRJQUOTA);
        let data = std::ptr::from_mut(data);
        // SAFETY: the descriptor is open, and the caller guarantees that `data` has the right type.
        Errno::result(unsafe { libc::syscall(libc::SYS_quotactl_fd, fd, command, id, data) })
            .map(drop)
    }

    fn attributes(&self) -> io::Result<FsXattr> {
        let (mut attributes, request) =
            (FsXattr::default(), libc::_IOR::<FsXattr>(b'X'.into(), 31));
        // SAFETY: FS_IOC_FSGETXATTR writes one `fsxattr`.
        Errno::result(unsafe { libc::ioctl(self.file.as_raw_fd(), request, &raw mut attributes) })?;
        Ok(attributes)
    }
}

impl ProjectQuotaOps for QuotaDir {
    fn are_enforced(&self) -> bool {
        let mut state = QuotaStatV { version: 1, ..QuotaStatV::default() };
        // SAFETY: this command reads and writes one `fs_quota_statv`.
        let result = unsafe { self.quotactl(Q_XGETQSTATV, 0, &mut state) };
        // Kernels, file systems and seccomp filters each report missing support with a different error.
        result.is_ok() && state.flags & FS_QUOTA_PDQ_ENFD != 0
    }

    fn project_id(&self) -> io::Result<u32> {
        Ok(self.attributes()?.project)
    }

    fn is_empty(&self) -> io::Result<bool> {
        Ok(fs::read_dir(&self.path)?.next().is_none())
    }

    fn set_project_id(&self, id: u32) -> io::Result<()> {
        let (mut desired, request) = (self.attributes()?, libc::_IOW::<FsXattr>(b'X'.into(), 32));
        (desired.project, desired.flags) = (id, desired.flags | FS_XFLAG_PROJINHERIT);
        // SAFETY: FS_IOC_FSSETXATTR reads one `fsxattr`.
        Errno::result(unsafe { libc::ioctl(self.file.as_raw_fd(), request, &raw const desired) })?;
        Ok(())
    }

    fn get_quota(&self, id: u32) -> io::Result<ProjectQuota> {
        let mut quota = IfDqblk::default();
        // SAFETY: this command writes one `if_dqblk`.
        match unsafe { self.quotactl(Q_GETQUOTA, id, &mut quota) } {
            Ok(()) | Err(Errno::ENOENT) => {} // XFS returns ENOENT for a project without usage or limits.
            Err(error) => return Err(error.into()),
        }
        Ok(ProjectQuota {
            limit_bytes: quota.blocks_hard.saturating_mul(LIMIT_UNIT_BYTES),
            used_bytes: quota.used_bytes,
            used_inodes: quota.used_inodes,
            has_other_limits: [quota.blocks_soft, quota.inodes_hard, quota.inodes_soft] != [0; 3],
        })
    }

    fn set_limit(&self, id: u32, bytes: u64) -> io::Result<()> {
        // ext4 rejects limits that overflow an `i64` in bytes, and a PVC may request up to `i64::MAX`.
        let blocks_hard = bytes.min(1 << 62).div_ceil(LIMIT_UNIT_BYTES);
        let mut desired = IfDqblk { blocks_hard, valid: libc::QIF_BLIMITS, ..IfDqblk::default() };
        // SAFETY: this command reads one `if_dqblk`.
        Ok(unsafe { self.quotactl(Q_SETQUOTA, id, &mut desired) }?)
    }
}
