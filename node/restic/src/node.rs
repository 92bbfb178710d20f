//! Converts between a file's metadata and restic's description of it, a node.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustix::fs::{AtFlags, FileType, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use crate::status::Status;

/// restic stores Go's `os.FileMode`. These are Unix's and Go's bits for setuid, setgid and sticky.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
/// restic cannot read a directory if it has a time outside the years 0 to 9999.
const SECONDS_RANGE: (i64, i64) = (-62_000_000_000, 253_000_000_000);
/// Linux's limit for a list of extended attributes, and for one value.
pub(crate) const XATTR_BYTES_MAX: usize = 64 << 10;

/// Returns a path that leads to an open file itself, even if that is a symbolic link or has been moved.
pub(crate) fn path_of(handle: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()))
}

fn timestamp(seconds: i64, nanoseconds: i64) -> Timestamp {
    let seconds = seconds.clamp(SECONDS_RANGE.0, SECONDS_RANGE.1);
    Timestamp::new(seconds, nanoseconds as i32).unwrap_or(Timestamp::UNIX_EPOCH)
}

pub(crate) fn change_time(stat: &fs::Metadata) -> Timestamp {
    timestamp(stat.ctime(), stat.ctime_nsec())
}

/// Describes the file behind an `O_PATH` handle, without its extended attributes.
pub(crate) fn describe(name: &OsStr, handle: &File, stat: &fs::Metadata) -> io::Result<Node> {
    let (node_type, type_bits): (NodeType, u32) = match FileType::from_raw_mode(stat.mode()) {
        FileType::RegularFile => (NodeType::File, 0),
        FileType::Directory => (NodeType::Dir, 1 << 31),
        FileType::Symlink => {
            let target = rustix::fs::readlinkat(handle, "", Vec::<u8>::new())?;
            (NodeType::from_link(Path::new(OsStr::from_bytes(target.as_bytes()))), 1 << 27)
        }
        FileType::BlockDevice => (NodeType::Dev { device: stat.rdev() }, 1 << 26),
        FileType::CharacterDevice => {
            (NodeType::Chardev { device: stat.rdev() }, (1 << 26) | (1 << 21))
        }
        FileType::Fifo => (NodeType::Fifo, 1 << 25),
        FileType::Socket => (NodeType::Socket, 1 << 24),
        FileType::Unknown => return Err(io::Error::other("unknown file type")),
    };
    let special = SPECIAL_BITS.iter().filter(|it| stat.mode() & it.0 != 0).map(|it| it.1);
    let mtime = Some(timestamp(stat.mtime(), stat.mtime_nsec()));
    let meta = Metadata {
        mode: Some(type_bits | special.sum::<u32>() | (stat.mode() & 0o777)),
        mtime,
        atime: mtime, // Otherwise each read would change the next backup.
        ctime: Some(change_time(stat)),
        uid: Some(stat.uid()),
        gid: Some(stat.gid()),
        inode: stat.ino(),
        size: if stat.is_file() { stat.len() } else { 0 },
        links: if stat.is_dir() { 0 } else { stat.nlink() },
        ..Metadata::default()
    };
    Ok(Node::new_node(name, node_type, meta))
}

/// Adds a file's extended attributes to its node. Returns `false` if a name is not UTF-8, which restic cannot store.
pub(crate) fn read_attributes(
    handle: &File,
    node: &mut Node,
    buffer: &mut [u8],
) -> io::Result<bool> {
    let path = path_of(handle);
    let names = match rustix::fs::listxattr(&path, &mut *buffer) {
        Err(Errno::NOTSUP) => return Ok(true),
        len => buffer[..len?].to_vec(),
    };
    let mut names: Vec<&[u8]> = names.split(|it| *it == 0).filter(|it| !it.is_empty()).collect();
    names.sort_unstable();
    let mut is_complete = true;
    for name in names {
        let Ok(name) = std::str::from_utf8(name) else {
            is_complete = false;
            continue;
        };
        let value = match rustix::fs::getxattr(&path, name, &mut *buffer) {
            Err(Errno::NODATA) => continue,
            len => buffer[..len?].to_vec(),
        };
        // rustic does not export the attribute's type, so only deserializing can create one.
        let attributes = &mut node.meta.extended_attributes;
        attributes.push(serde_json::from_str(r#"{"name":"","value":null}"#)?);
        if let Some(attribute) = attributes.last_mut() {
            (attribute.name, attribute.value) = (name.to_owned(), Some(value));
        }
    }
    Ok(is_complete)
}

/// Sets the metadata of an entry that this process has just created from `node`. `path` is for warnings.
pub(crate) fn apply(
    dir: &File,
    name: &OsStr,
    node: &Node,
    path: &Path,
    status: &Status,
) -> io::Result<()> {
    let meta = &node.meta;
    // The owner comes first, because changing it clears setuid bits and capabilities.
    let owner = meta.uid.filter(|it| *it != u32::MAX).map(Uid::from_raw);
    let group = meta.gid.filter(|it| *it != u32::MAX).map(Gid::from_raw);
    rustix::fs::chownat(dir, name, owner, group, AtFlags::SYMLINK_NOFOLLOW)?;
    for attribute in &meta.extended_attributes {
        let (key, value) =
            (attribute.name.as_str(), attribute.value.as_deref().unwrap_or_default());
        match rustix::fs::lsetxattr(path_of(dir).join(name), key, value, XattrFlags::empty()) {
            // Without its access ACL, a file would give its group the permissions of the ACL's mask.
            Err(error @ (Errno::NOTSUP | Errno::PERM | Errno::ACCESS | Errno::INVAL))
                if key != "system.posix_acl_access" =>
            {
                status.warn(&format!("failed to set the attribute {key:?} of {path:?}: {error}"));
            }
            result => result?,
        }
    }
    if !node.is_symlink() {
        // restic omits the mode if it is 0.
        let mode = meta.mode.unwrap_or(0);
        let special: u32 = SPECIAL_BITS.iter().filter(|it| mode & it.1 != 0).map(|it| it.0).sum();
        let mode = Mode::from_raw_mode(special | (mode & 0o777));
        rustix::fs::chmodat(dir, name, mode, AtFlags::empty())?;
    }
    if let Some(mtime) = meta.mtime {
        let times = Timestamps {
            last_access: timespec(meta.atime.unwrap_or(mtime)),
            last_modification: timespec(mtime),
        };
        rustix::fs::utimensat(dir, name, &times, AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(())
}

fn timespec(time: Timestamp) -> Timespec {
    const SECOND: i128 = 1_000_000_000;
    let nanoseconds = time.as_nanosecond();
    Timespec {
        tv_sec: nanoseconds.div_euclid(SECOND) as i64,
        tv_nsec: nanoseconds.rem_euclid(SECOND) as i64,
    }
}
