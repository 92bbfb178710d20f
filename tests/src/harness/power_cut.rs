//! Cuts the power of a [`LoopDisk`]. Unlike `kill -9`, this loses everything that is only in the page cache.
//!
//! A test calls [`LoopDisk::cut`], kills every process that uses the disk, and calls [`LoopDisk::remount`].

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::stat::{major, minor};

pub use super::hosts::LoopDisk;
use super::process;
use super::wait::wait_until;

/// `EXT4_IOC_SHUTDOWN`, and its flag that drops the journal's running transaction and all unwritten data.
const SHUTDOWN: u32 = 0x8004_587D;
const NO_LOG_FLUSH: u32 = 2;

impl LoopDisk {
    /// Stops the file system at once. Every later access fails, until [`Self::remount`].
    ///
    /// # Panics
    /// If the mount point is not on the loop device of this disk's image.
    #[track_caller]
    pub fn cut(&self) {
        let root = self.open_root();
        let flags = NO_LOG_FLUSH;
        // SAFETY: the descriptor is open, and the request reads one u32, which lives until the call returns.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), SHUTDOWN as _, &raw const flags) };
        assert_eq!(result, 0, "failed to shut down ext4: {}", std::io::Error::last_os_error());
        *self.bind_mounts.lock() = self.find_bind_mounts();
    }

    /// Commits ext4's journal, as the kernel does every 5 s. That makes names durable, but not the data of new files,
    /// so a cut that follows leaves unsynced files empty.
    #[track_caller]
    pub fn commit_journal(&self) {
        let root = self.open_root();
        // The sync commits only if this inode has changed.
        root.set_permissions(root.metadata().expect("the disk is mounted").permissions())
            .and_then(|()| root.sync_all())
            .expect("failed to commit the journal");
    }

    /// Unmounts the disk and everything below it, and mounts it again, which replays the journal.
    ///
    /// # Panics
    /// If a process, or a mount outside the mount point, keeps the old file system in use.
    #[track_caller]
    pub fn remount(&self) {
        self.remount_after(|| ());
    }

    /// Like [`Self::remount`], and calls `while_unmounted` in between, which must leave the mount point empty.
    #[track_caller]
    pub fn remount_after(&self, while_unmounted: impl FnOnce()) {
        let backing_file = backing_file_attribute(self.device());
        let result = process::run(Command::new("umount").arg("--lazy").arg(self.mount_point()), "");
        assert!(result.is_ok(), "failed to unmount the disk: {}", result.combined());
        while_unmounted();
        detach_copies(self.mount_point()).expect("the mount point is empty");
        for path in self.bind_mounts.lock().drain(..) {
            let _ = detach_copies(&path); // It may be gone. If it is still mounted, the wait fails.
        }
        // While the loop device exists, `mount` would reuse it together with the stopped file system.
        wait_until("nothing uses the stopped file system", || {
            if self.is_image(&backing_file) { Err("its loop device exists".into()) } else { Ok(()) }
        });
        self.mount_image();
    }

    /// Opens the mount point, and checks that the descriptor is on this disk and not on one of the machine.
    #[track_caller]
    fn open_root(&self) -> File {
        let root = File::open(self.mount_point()).expect("the disk is mounted");
        let device = root.metadata().expect("the disk is mounted").dev();
        assert!(
            device == self.device() && self.is_image(&backing_file_attribute(device)),
            "{} is not the loop device of {}",
            self.mount_point().display(),
            self.image().display()
        );
        root
    }

    fn find_bind_mounts(&self) -> Vec<PathBuf> {
        let device = format!("{}:{}", major(self.device()), minor(self.device()));
        let table = fs::read_to_string("/proc/self/mountinfo").expect("/proc is mounted");
        let rows = table.lines().map(|it| Vec::from_iter(it.split(' ')));
        let paths = rows.filter(|it| it[2] == device).map(|it| PathBuf::from(it[4]));
        paths.filter(|it| !it.starts_with(self.mount_point())).collect()
    }

    fn is_image(&self, backing_file: &Path) -> bool {
        let identity = |it: fs::Metadata| (it.dev(), it.ino());
        let attached = fs::read_to_string(backing_file).and_then(|it| fs::metadata(it.trim_end()));
        let image = fs::metadata(self.image()).expect("the image exists");
        attached.is_ok_and(|it| identity(it) == identity(image))
    }
}

/// Replaces an unmounted mount point with a new one. Other mount namespaces keep their copies of a mount until its
/// mount point is removed.
fn detach_copies(mount_point: &Path) -> std::io::Result<()> {
    let metadata = fs::symlink_metadata(mount_point)?;
    if metadata.is_dir() {
        fs::remove_dir(mount_point)?;
        fs::create_dir(mount_point)?;
    } else {
        let contents = fs::read(mount_point)?;
        fs::remove_file(mount_point)?;
        fs::write(mount_point, contents)?;
    }
    fs::set_permissions(mount_point, metadata.permissions())
}

fn backing_file_attribute(device: u64) -> PathBuf {
    format!("/sys/dev/block/{}:{}/loop/backing_file", major(device), minor(device)).into()
}
