//! Builds a tree from records, in a new directory that nothing else can reach.
//!
//! Every entry is created exclusively, by one name in an open directory, so a record can neither replace an entry nor
//! pass through a symlink that an earlier record made.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use kactor_runtime::env::tree;
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, XattrFlags};

use super::record::{Attributes, FileEntry, Record, invalid};

pub(super) const OPEN_DIRECTORY: OFlags =
    OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
const CREATE_FILE: OFlags =
    OFlags::WRONLY.union(OFlags::CREATE).union(OFlags::EXCL).union(OFlags::CLOEXEC);

pub(super) struct TreeWriter {
    /// The current directory; `None` after the end of the root.
    dir: Option<OwnedFd>,
    depth: u64,
    /// The regular file that is being written. A write would clear some of its attributes, so they come afterward.
    open_file: Option<(File, FileEntry)>,
    /// Has a name for each file with hard links, so that no path needs to be remembered.
    links_dir: PathBuf,
}

pub(super) fn path_in(dir: &OwnedFd, name: &OsStr) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name)
}

/// The owner comes first, because changing it clears the setuid bit and file capabilities.
pub(super) fn set_attributes(
    path: &Path,
    attributes: &Attributes,
    is_symlink: bool,
) -> io::Result<()> {
    std::os::unix::fs::lchown(path, Some(attributes.uid), Some(attributes.gid))?;
    for (name, value) in &attributes.xattrs {
        rustix::fs::lsetxattr(path, name.as_slice(), value, XattrFlags::empty()).map_err(|it| {
            let name = String::from_utf8_lossy(name);
            io::Error::other(format!("failed to set the extended attribute {name:?}: {it}"))
        })?;
    }
    if !is_symlink {
        fs::set_permissions(path, fs::Permissions::from_mode(attributes.mode & 0o7777))?;
    }
    let time = Timespec { tv_sec: attributes.mtime, tv_nsec: attributes.mtime_nanos.into() };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

impl TreeWriter {
    /// `root` must be empty, in a private parent.
    pub fn open(root: &Path) -> io::Result<Self> {
        // The copy must not inherit an ACL from the host's directory. Usually there is none to remove.
        for name in ["system.posix_acl_default", "system.posix_acl_access"] {
            let _ = rustix::fs::lremovexattr(root, name);
        }
        let mut links_dir = OsString::from(root);
        links_dir.push(".links");
        fs::create_dir(&links_dir)?;
        let dir = rustix::fs::open(root, OPEN_DIRECTORY, Mode::empty())?;
        Ok(Self { dir: Some(dir), depth: 0, open_file: None, links_dir: links_dir.into() })
    }

    fn dir(&self) -> io::Result<&OwnedFd> {
        self.dir.as_ref().ok_or_else(|| invalid("a record follows the end"))
    }

    fn link_path(&self, link_id: u64) -> PathBuf {
        self.links_dir.join(link_id.to_string())
    }

    pub fn is_finished(&self) -> bool {
        self.dir.is_none()
    }

    /// Makes the file that is being written share the blocks of `source`. Returns whether the file system can.
    pub fn reflink(&self, source: &File) -> bool {
        let file = self.open_file.as_ref();
        file.is_some_and(|it| rustix::fs::ioctl_ficlone(&it.0, source).is_ok())
    }

    pub fn write(&mut self, record: Record) -> io::Result<()> {
        if !matches!(record, Record::Data { .. })
            && let Some((file, entry)) = self.open_file.take()
        {
            file.set_len(entry.size)?;
            self.finish_file(&entry, false)?;
        }
        match record {
            Record::Data { offset, bytes } => {
                let file = self.open_file.as_ref().ok_or_else(|| invalid("data without a file"))?;
                file.0.write_all_at(&bytes, offset)
            }
            Record::Enter(name) => {
                rustix::fs::mkdirat(self.dir()?, name.as_os_str(), Mode::RWXU)?;
                let child = rustix::fs::openat(
                    self.dir()?,
                    name.as_os_str(),
                    OPEN_DIRECTORY,
                    Mode::empty(),
                )?;
                (self.dir, self.depth) = (Some(child), self.depth + 1);
                Ok(())
            }
            Record::Leave(attributes) => self.leave(&attributes),
            Record::File(entry) => self.create(entry),
            Record::HardLink { name, link_id } => {
                fs::hard_link(self.link_path(link_id), path_in(self.dir()?, &name))
            }
        }
    }

    fn leave(&mut self, attributes: &Attributes) -> io::Result<()> {
        let dir = self.dir()?;
        let parent = match self.depth {
            0 => None,
            _ => Some(rustix::fs::openat(dir, "..", OPEN_DIRECTORY, Mode::empty())?),
        };
        set_attributes(&path_in(dir, OsStr::new(".")), attributes, false)?;
        if parent.is_none() {
            tree::remove(&self.links_dir)?;
        }
        (self.dir, self.depth) = (parent, self.depth.saturating_sub(1));
        Ok(())
    }

    fn create(&mut self, entry: FileEntry) -> io::Result<()> {
        let (dir, name, mode) = (self.dir()?, entry.name.as_os_str(), Mode::RUSR | Mode::WUSR);
        match FileType::from_raw_mode(entry.attributes.mode) {
            FileType::RegularFile => {
                let file = File::from(rustix::fs::openat(dir, name, CREATE_FILE, mode)?);
                self.open_file = Some((file, entry));
                Ok(())
            }
            FileType::Symlink => {
                rustix::fs::symlinkat(entry.symlink_target.as_os_str(), dir, name)?;
                self.finish_file(&entry, true)
            }
            FileType::Directory | FileType::Unknown => Err(invalid("unknown type of file")),
            special => {
                rustix::fs::mknodat(dir, name, special, mode, entry.size)?;
                self.finish_file(&entry, false)
            }
        }
    }

    fn finish_file(&self, entry: &FileEntry, is_symlink: bool) -> io::Result<()> {
        let path = path_in(self.dir()?, &entry.name);
        if entry.link_id != 0 {
            fs::hard_link(&path, self.link_path(entry.link_id))?;
        }
        set_attributes(&path, &entry.attributes, is_symlink)
    }
}
