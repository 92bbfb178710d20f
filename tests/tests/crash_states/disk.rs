//! The file system that is recorded: a tmpfs in a private mount namespace. Its syncs cost nothing, because the model
//! decides what is durable.

use std::fs;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

const NONE: Option<&str> = None;

/// Moves the calling thread, and the threads and processes that it starts later, into a new mount namespace.
pub fn enter_mount_namespace() {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).unwrap();
    // The namespace has copies of the mounts of other tests, which would keep their loop devices in use.
    let (table, temp) = (fs::read_to_string("/proc/thread-self/mountinfo"), std::env::temp_dir());
    for point in table.unwrap().lines().filter_map(|it| it.split(' ').nth(4)).map(Path::new) {
        let top = point.strip_prefix(&temp).ok().and_then(|it| it.iter().next());
        if top.is_some_and(|it| it.to_string_lossy().starts_with("kactor-")) {
            let _ = umount2(point, MntFlags::MNT_DETACH);
        }
    }
}

pub fn bind(from: &Path, to: &Path) {
    mount(Some(from), to, NONE, MsFlags::MS_BIND, NONE).unwrap();
}

/// An empty file system at `PARENT/disk`. It is unmounted on drop.
pub struct MemoryDisk {
    parent: PathBuf,
}

impl MemoryDisk {
    /// Call `enter_mount_namespace` first.
    pub fn mount(parent: &Path) -> Self {
        let disk = Self { parent: parent.to_owned() };
        let (root, unobstructed) = (disk.root(), disk.unobstructed_root());
        [&root, &unobstructed].into_iter().for_each(|it| fs::create_dir_all(it).unwrap());
        let (tmpfs, options) = (Some("tmpfs"), Some("size=4g,mode=755"));
        mount(tmpfs, &unobstructed, tmpfs, MsFlags::empty(), options).unwrap();
        bind(&unobstructed, &root);
        disk
    }

    pub fn root(&self) -> PathBuf {
        self.parent.join("disk")
    }

    /// A second mount of the file system, in which the mounts of pods hide nothing.
    pub fn unobstructed_root(&self) -> PathBuf {
        self.parent.join("unobstructed")
    }
}

impl Drop for MemoryDisk {
    fn drop(&mut self) {
        for point in [self.root(), self.unobstructed_root()] {
            let _ = umount2(&point, MntFlags::MNT_DETACH);
        }
    }
}
