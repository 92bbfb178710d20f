//! A small per-host disk: a loop-mounted file system that can be filled up, or frozen to simulate a hung disk.
//! `harness::power_cut` cuts its power.

use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;

use super::super::process;

pub struct LoopDisk {
    image: PathBuf,
    mount_point: PathBuf,
    /// The device number of the mounted file system.
    device: AtomicU64,
    /// Where else parts of the file system were mounted when its power was cut, such as a pod's volumes.
    pub(in crate::harness) bind_mounts: Mutex<Vec<PathBuf>>,
    is_frozen: bool,
}

impl LoopDisk {
    /// Creates the file system and mounts it on an existing directory.
    ///
    /// # Panics
    /// If `mkfs.ext4` or `mount` is missing or fails.
    #[track_caller]
    pub fn mount(image: &Path, mount_point: &Path, mib: u64) -> Self {
        let file = File::create(image).expect("failed to create the disk image");
        file.set_len(mib << 20).expect("a sparse file takes no space");
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(image));
        let (image, mount_point) = (image.to_owned(), mount_point.to_owned());
        let (device, bind_mounts) = Default::default();
        let disk = Self { image, mount_point, device, bind_mounts, is_frozen: false };
        disk.mount_image();
        disk
    }

    #[track_caller]
    pub(in crate::harness) fn mount_image(&self) {
        run(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.mount_point));
        let root = std::fs::metadata(&self.mount_point).expect("the disk is mounted");
        self.device.store(root.dev(), Ordering::SeqCst);
    }

    pub(in crate::harness) fn device(&self) -> u64 {
        self.device.load(Ordering::SeqCst)
    }

    pub fn image(&self) -> &Path {
        &self.image
    }

    pub fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// Returns the filler file's path. `lost+found` is the only foreign entry that kactor tolerates in a data
    /// directory.
    fn filler_path(&self) -> PathBuf {
        self.mount_point.join("lost+found/filler")
    }

    /// Fills the disk, as another process might.
    pub fn fill(&self) {
        // A test that reinitialized this disk may have removed the directory.
        std::fs::create_dir_all(self.mount_point.join("lost+found")).expect("the disk is mounted");
        let mut file = File::create(self.filler_path()).expect("the disk is mounted");
        // Reserve most of the space with fallocate, without writing it.
        let stats = statvfs(&self.mount_point).expect("the disk is mounted");
        let free = stats.blocks_available() * stats.fragment_size();
        let free = libc::off_t::try_from(free).expect("the size of a test disk fits in off_t");
        let _ = fallocate(&file, FallocateFlags::empty(), 0, free);
        let _ = file.seek(SeekFrom::End(0));
        let block = vec![0; 1 << 20];
        for size in [block.len(), 4096] {
            while file.write_all(&block[..size]).is_ok() {}
        }
        let _ = file.sync_all(); // This can fail too on a full disk.
    }

    /// Deletes the filler file and syncs, because ext4 only releases the space with its next commit.
    pub fn free_space(&self) {
        std::fs::remove_file(self.filler_path()).expect("the filler file exists");
        let dir = File::open(&self.mount_point).expect("the disk is mounted");
        nix::unistd::syncfs(dir).expect("syncfs succeeds");
    }

    pub fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    /// Blocks all writes without failing them.
    #[track_caller]
    pub fn freeze(&mut self) {
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.mount_point));
        self.is_frozen = true;
    }

    /// Runs `work` while writes are blocked, so that it reads a consistent state.
    #[track_caller]
    pub fn while_frozen<T>(&self, work: impl FnOnce() -> T) -> T {
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.mount_point));
        let _guard = FreezeGuard(&self.mount_point);
        work()
    }

    #[track_caller]
    pub fn thaw(&mut self) {
        run(Command::new("fsfreeze").arg("--unfreeze").arg(&self.mount_point));
        self.is_frozen = false;
    }
}

/// Unfreezes the disk on drop.
struct FreezeGuard<'a>(&'a Path);

impl Drop for FreezeGuard<'_> {
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(self.0).status();
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        if self.is_frozen {
            let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.mount_point).status();
        }
        // Unmount lazily: an exiting process may still hold the mount.
        let _ = Command::new("umount").arg("--lazy").arg(&self.mount_point).status();
    }
}

#[track_caller]
fn run(command: &mut Command) {
    let result = process::run(command, "");
    assert!(result.is_ok(), "{command:?}: {}", result.combined());
}
