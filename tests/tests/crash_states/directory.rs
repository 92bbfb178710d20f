//! Reads a real directory into the model, and writes a state of the model to a real directory.

use std::ffi::OsStr;
use std::fs::{self, Metadata, Permissions};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::Path;

use nix::sys::stat::{Mode, SFlag, mknod};

use super::model::{Attributes, FileTree, Operation, Record};

pub fn attributes(metadata: &Metadata) -> Attributes {
    Attributes { mode: metadata.mode(), uid: metadata.uid(), gid: metadata.gid() }
}

/// Whether this is a container's writable layer or overlayfs' work directory. The kernel changes their contents without
/// a system call that names them. No container uses them again after a reboot, so they are empty in every crash state.
pub fn is_overlay_directory(path: &Path) -> bool {
    (path.ends_with("upper") || path.ends_with("work"))
        && path.ancestors().nth(2).is_some_and(|it| it.ends_with("containers"))
}

/// Returns a record that creates the contents of `root` and syncs them.
pub fn read(root: &Path) -> Record {
    let root_inode = root.metadata().unwrap().ino();
    let mut record = Record::new(root_inode);
    let mut directories = vec![(root.to_owned(), root_inode)];
    while let Some((directory, parent)) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let (path, metadata) = (entry.path(), entry.metadata().unwrap());
            let (inode, attributes) = (metadata.ino(), attributes(&metadata));
            let content = match metadata.mode() & libc::S_IFMT {
                libc::S_IFREG => fs::read(&path).unwrap(),
                libc::S_IFLNK => fs::read_link(&path).unwrap().into_os_string().into_vec(),
                _ => Vec::new(),
            };
            record.push(Operation::Allocate { inode, attributes, content });
            record.push(Operation::SetEntries(vec![((parent, entry.file_name()), Some(inode))]));
            if metadata.is_dir() && !is_overlay_directory(&path) {
                directories.push((path, inode));
            }
        }
    }
    record.push(Operation::Syncfs);
    record
}

/// Creates the files in the empty directory `root`. Hard links become copies.
pub fn write(root: &Path, tree: &FileTree) {
    for (path, file) in tree {
        let (path, Attributes { mode, uid, gid }) = (root.join(path), file.attributes);
        let file_type = mode & libc::S_IFMT;
        match file_type {
            libc::S_IFDIR => fs::create_dir(&path).unwrap(),
            libc::S_IFREG => fs::write(&path, &file.content).unwrap(),
            libc::S_IFLNK => symlink(OsStr::from_bytes(&file.content), &path).unwrap(),
            // Sockets, FIFOs and overlayfs' whiteouts, which are devices with the number 0.
            _ => mknod(&path, SFlag::from_bits_truncate(file_type), Mode::empty(), 0).unwrap(),
        }
        lchown(&path, Some(uid), Some(gid)).unwrap();
        if file_type != libc::S_IFLNK {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        }
    }
}
