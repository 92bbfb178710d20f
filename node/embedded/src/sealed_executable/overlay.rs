//! Opens a file through an overlayfs mount that has no upper layer and is not attached to any mount point.
//!
//! Unlike a read-only bind mount, such a mount cannot be made writable. It shares the file's page cache, appears in no
//! mount table, and is freed when the last reference to it is closed.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Access, access};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount,
    fsopen,
};

/// Reopens an executable. `empty_dir` is created, because overlayfs requires a second layer.
pub fn reopen(source: &File, empty_dir: &Path) -> io::Result<File> {
    let path = fs::read_link(path_of(source))?;
    let (dir, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::NotFound)?;
    fs::create_dir_all(empty_dir)?;
    let mount = mount(&File::open(dir)?, &File::open(empty_dir)?)?;
    let file = File::open(Path::new(&path_of(&mount)).join(name))?;
    // Do not compare device numbers, because the overlay has its own.
    let identity = |it: fs::Metadata| (it.ino(), it.len(), it.mtime(), it.mtime_nsec());
    if identity(file.metadata()?) != identity(source.metadata()?) {
        return Err(io::Error::other("the file has been replaced, or is a mount point"));
    }
    // A security module may allow the mount but forbid running programs from it.
    access(path_of(&file), Access::EXEC_OK)?;
    Ok(file)
}

fn mount(top: &File, bottom: &File) -> io::Result<OwnedFd> {
    let context = fsopen(c"overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    // The paths of descriptors need no escaping, and fit into the 256 bytes that a value may have.
    fsconfig_set_string(&context, c"lowerdir", format!("{}:{}", path_of(top), path_of(bottom)))?;
    fsconfig_set_string(&context, c"xino", c"off")?; // Keeps the inode numbers of files.
    fsconfig_create(&context)?;
    let attributes = MountAttrFlags::MOUNT_ATTR_RDONLY
        | MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV;
    Ok(fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?)
}

/// Returns a path that is valid in this process, and in a child until it executes a program.
pub fn path_of(file: &impl AsRawFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}
