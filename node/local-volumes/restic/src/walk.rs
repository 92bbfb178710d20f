//! Walks a volume in the order that restic's format needs: depth first, and sorted by name.
//!
//! A container can change the volume during the walk. So each entry is opened once, by a single name below an open
//! directory, with `O_PATH`, which neither follows a link nor opens a device or a FIFO. Its type, metadata and content
//! all come from that handle. Mount points are not entered.

use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kactor_runtime::env::tree::handles::{open_entry, sorted_names};
use rustix::fs::{Mode, OFlags};

use crate::btrfs;
use crate::error::Error;
use crate::status::Status;

/// The name of the volume's root in a backup.
const ROOT_NAME: &str = "volume";
/// Each level holds a file descriptor and a whole path.
pub(crate) const DEPTH_MAX: usize = 256;
/// Holes cost a tenant nothing, but are read like data.
const HOLE_BYTES_MAX: u64 = 1 << 40;
const HANDLE_FLAGS: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

pub(crate) struct Entry {
    /// 0 for the volume's root.
    pub depth: usize,
    pub name: OsString,
    /// Relative to the volume; empty for its root.
    pub path: PathBuf,
    pub handle: File,
    /// From before anything else of the entry was read.
    pub stat: Metadata,
}

struct OpenDir {
    handle: File,
    path: PathBuf,
    /// The names that are still to be visited, the last one first.
    names: Vec<OsString>,
}

pub(crate) struct Walk {
    /// `None` once the walk has started.
    root: Option<PathBuf>,
    dirs: Vec<OpenDir>,
    hole_bytes: u64,
    status: Status,
}

impl Walk {
    pub fn new(root: &Path, status: Status) -> Self {
        Self { root: Some(root.to_owned()), dirs: Vec::new(), hole_bytes: 0, status }
    }

    fn visit(&mut self, name: OsString, handle: File, path: &Path) -> io::Result<Entry> {
        let (stat, depth) = (handle.metadata()?, self.dirs.len());
        if stat.is_dir() {
            if depth > DEPTH_MAX {
                return Err(io::Error::other(format!("more than {DEPTH_MAX} nested directories")));
            }
            if btrfs::is_subvolume_stub(&handle, &stat) {
                self.status.warn(&format!("skipped the content of the subvolume {path:?}"));
            }
            let names = sorted_names(&handle)?;
            self.dirs.push(OpenDir { handle: handle.try_clone()?, path: path.to_owned(), names });
        } else if stat.is_file() {
            let holes = stat.len().saturating_sub(stat.blocks().saturating_mul(512));
            self.hole_bytes = self.hole_bytes.saturating_add(holes);
            if self.hole_bytes > HOLE_BYTES_MAX {
                return Err(io::Error::other("the volume's sparse files have over 1 TiB of holes"));
            }
        }
        Ok(Entry { depth, name, path: path.to_owned(), handle, stat })
    }
}

impl Iterator for Walk {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(root) = self.root.take() {
            let entry = open_directory(&root)
                .and_then(|it| self.visit(ROOT_NAME.into(), it, Path::new("")));
            return Some(entry.map_err(|it| Error::failed(&format!("read {root:?}"), &it)));
        }
        loop {
            let dir = self.dirs.last_mut()?;
            let Some(name) = dir.names.pop() else {
                self.dirs.pop();
                continue;
            };
            let path = dir.path.join(&name);
            let entry = match open_entry(&dir.handle, &name) {
                Ok(handle) => self.visit(name, handle, &path),
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                    self.status.warn(&format!("skipped the mount point {path:?}"));
                    continue;
                }
                Err(error) => Err(error),
            };
            return Some(entry.map_err(|it| Error::failed(&format!("read {path:?}"), &it)));
        }
    }
}

/// Returns an `O_PATH` handle. Fails if the last component is a symbolic link.
pub(crate) fn open_directory(path: &Path) -> io::Result<File> {
    Ok(File::from(rustix::fs::open(path, HANDLE_FLAGS | OFlags::DIRECTORY, Mode::empty())?))
}
