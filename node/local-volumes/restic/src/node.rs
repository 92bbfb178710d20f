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
use crate::walk::Entry;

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

fn timestamp((seconds, nanoseconds): (i64, i64)) -> Timestamp {
    let seconds = seconds.clamp(SECONDS_RANGE.0, SECONDS_RANGE.1);
    Timestamp::new(seconds, nanoseconds as i32).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// The metadata of a file that `stat` returns and that only a change of the file alters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub device: u64,
    pub inode: u64,
    /// 0 unless it is a regular file.
    pub size: u64,
    pub links: u64,
    special_device: u64,
    mode: u32,
    owner: (u32, u32),
    mtime: (i64, i64),
    ctime: (i64, i64),
}

impl Stamp {
    pub fn of(stat: &fs::Metadata) -> Self {
        Self {
            device: stat.dev(),
            inode: stat.ino(),
            size: if stat.is_file() { stat.len() } else { 0 },
            links: if stat.is_dir() { 0 } else { stat.nlink() },
            special_device: stat.rdev(),
            mode: stat.mode(),
            owner: (stat.uid(), stat.gid()),
            mtime: (stat.mtime(), stat.mtime_nsec()),
            ctime: (stat.ctime(), stat.ctime_nsec()),
        }
    }

    pub fn is_dir(&self) -> bool {
        FileType::from_raw_mode(self.mode) == FileType::Directory
    }

    pub fn change_time(&self) -> Timestamp {
        timestamp(self.ctime)
    }

    /// The inode tells apart files that were written in one tick, and whose directories were then swapped.
    pub fn is_same_file(&self, node: &Node) -> bool {
        let meta = &node.meta;
        node.is_file()
            && (meta.inode, meta.size) == (self.inode, self.size)
            && (meta.mtime, meta.ctime) == (Some(timestamp(self.mtime)), Some(self.change_time()))
    }

    /// Returns the node without its content.
    pub fn describe(&self, name: &OsStr, details: Option<&NodeDetails>) -> io::Result<Node> {
        let device = self.special_device;
        let (node_type, type_bits): (NodeType, u32) = match FileType::from_raw_mode(self.mode) {
            FileType::RegularFile => (NodeType::File, 0),
            FileType::Directory => (NodeType::Dir, 1 << 31),
            FileType::Symlink => (
                NodeType::from_link(details.map_or(Path::new(""), |it| it.target.as_path())),
                1 << 27,
            ),
            FileType::BlockDevice => (NodeType::Dev { device }, 1 << 26),
            FileType::CharacterDevice => (NodeType::Chardev { device }, (1 << 26) | (1 << 21)),
            FileType::Fifo => (NodeType::Fifo, 1 << 25),
            FileType::Socket => (NodeType::Socket, 1 << 24),
            FileType::Unknown => return Err(io::Error::other("unknown file type")),
        };
        let special = SPECIAL_BITS.iter().filter(|it| self.mode & it.0 != 0).map(|it| it.1);
        let mtime = Some(timestamp(self.mtime));
        let mut meta = Metadata {
            mode: Some(type_bits | special.sum::<u32>() | (self.mode & 0o777)),
            mtime,
            atime: mtime, // Otherwise each read would change the next backup.
            ctime: Some(self.change_time()),
            uid: Some(self.owner.0),
            gid: Some(self.owner.1),
            inode: self.inode,
            size: self.size,
            links: self.links,
            ..Metadata::default()
        };
        for (name, value) in details.iter().flat_map(|it| &it.attributes) {
            // rustic does not export the attribute's type, so only deserializing can create one.
            meta.extended_attributes.push(serde_json::from_str(r#"{"name":"","value":null}"#)?);
            if let Some(attribute) = meta.extended_attributes.last_mut() {
                (attribute.name, attribute.value) = (name.clone(), Some(value.clone()));
            }
        }
        Ok(Node::new_node(name, node_type, meta))
    }
}

/// The metadata that most files lack.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct NodeDetails {
    /// Of a symbolic link.
    target: PathBuf,
    attributes: Vec<(String, Vec<u8>)>,
}

impl NodeDetails {
    pub fn read(
        entry: &Entry,
        buffer: &mut [u8],
        status: &Status,
    ) -> io::Result<Option<Box<Self>>> {
        let (mut details, path) = (Self::default(), path_of(&entry.handle));
        if entry.stat.is_symlink() {
            let target = rustix::fs::readlinkat(&entry.handle, "", Vec::<u8>::new())?;
            details.target = OsStr::from_bytes(target.as_bytes()).into();
        }
        let names = match rustix::fs::listxattr(&path, &mut *buffer) {
            Err(Errno::NOTSUP) => Vec::new(),
            len => buffer[..len?].to_vec(),
        };
        let mut names: Vec<&[u8]> =
            names.split(|it| *it == 0).filter(|it| !it.is_empty()).collect();
        names.sort_unstable();
        details.attributes.reserve_exact(names.len());
        for name in names {
            let Ok(name) = std::str::from_utf8(name) else {
                let path = &entry.path;
                status.warn(&format!("skipped an attribute of {path:?}: its name is not UTF-8"));
                continue;
            };
            match rustix::fs::getxattr(&path, name, &mut *buffer) {
                Err(Errno::NODATA) => {}
                len => details.attributes.push((name.to_owned(), buffer[..len?].to_vec())),
            }
        }
        Ok((details != Self::default()).then(|| Box::new(details)))
    }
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
