//! Walks a volume in the order that restic's format needs: depth first, and sorted by name.
//!
//! A container can change the volume during the walk. So each entry is opened once, by a single name below an open
//! directory, with `O_PATH`, which neither follows a link nor opens a device or a FIFO. Its type, metadata and content
//! all come from that handle. Mount points are not entered.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kactor_runtime::env::durable;
use kactor_runtime::env::tree::handles::{open_entry, sorted_names};
use rustic_core::jiff::{SignedDuration, Timestamp};
use rustic_core::repofile::Node;
use rustix::fs::{Mode, OFlags};

use crate::clock;
use crate::content::{FileContent, Origin};
use crate::error::Error;
use crate::node::{self, XATTR_BYTES_MAX, change_time};
use crate::status::Status;

/// The name of the volume's root in a backup.
pub(crate) const ROOT_NAME: &str = "volume";
/// Each level holds a file descriptor, and rustic keeps a whole path for each.
pub(crate) const DEPTH_MAX: usize = 256;
/// Holes cost a tenant nothing, but must be hashed like data.
const HOLE_BYTES_MAX: u64 = 1 << 40;
/// Longer than a tick of the clock that the kernel uses for file times.
const FILE_CLOCK_TICK: Duration = Duration::from_millis(20);
/// The inode number of the empty directory that stands for a nested subvolume in a Btrfs snapshot.
const SUBVOLUME_STUB_INODE: u64 = 2;
const HANDLE_FLAGS: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// The start of a backup. If no entry has changed between then and when it was read, the backup shows one instant.
#[derive(Clone, Copy)]
pub(crate) struct StartTime(Timestamp);

impl StartTime {
    pub fn take(volume: &Path, status: &Status) -> Self {
        let time = clock::now();
        std::thread::sleep(FILE_CLOCK_TICK);
        // A write through a memory map updates the file's times only if the page was clean.
        if let Err(error) = durable::sync_file_system(volume) {
            status.warn(&format!("failed to sync the volume's file system: {error}"));
        }
        Self(time)
    }

    fn is_before(self, change: Timestamp) -> bool {
        let has_whole_seconds = change.subsec_nanosecond() == 0;
        let is_later =
            change > self.0 || (has_whole_seconds && change.as_second() == self.0.as_second());
        // A time in the future dates from when the clock was wrong.
        is_later && change <= clock::now()
    }
}

pub(crate) struct Entry {
    /// Relative to the volume; empty for its root.
    pub path: PathBuf,
    pub node: Node,
    /// Only for regular files.
    pub content: Option<FileContent>,
}

struct OpenDir {
    handle: File,
    path: PathBuf,
    device: u64,
    /// The names that are still to be visited, the last one first.
    names: Vec<OsString>,
}

pub(crate) struct Walk {
    /// `None` once the walk has started.
    root: Option<PathBuf>,
    dirs: Vec<OpenDir>,
    start: StartTime,
    /// In a read-only file system snapshot, nothing is reported as changed.
    is_snapshot: bool,
    hole_bytes: u64,
    buffer: Vec<u8>,
    status: Status,
}

impl Walk {
    pub fn new(root: &Path, start: StartTime, is_snapshot: bool, status: Status) -> Self {
        let (root, buffer) = (Some(root.to_owned()), vec![0; XATTR_BYTES_MAX]);
        Self { root, dirs: Vec::new(), start, is_snapshot, hole_bytes: 0, buffer, status }
    }

    fn visit(&mut self, name: &OsStr, handle: File, path: &Path) -> io::Result<Entry> {
        let stat = handle.metadata()?;
        let mut node = node::describe(name, &handle, &stat)?;
        if !node::read_attributes(&handle, &mut node, &mut self.buffer)? {
            self.status.warn(&format!("skipped an attribute of {path:?}: its name is not UTF-8"));
        }
        // Device numbers differ between boots and snapshots. Hard links only need them to tell subvolumes apart.
        if self.dirs.first().is_some_and(|root| root.device != stat.dev()) {
            node.meta.device_id = stat.dev();
        }
        let changed_at = change_time(&stat);
        let mut is_changed = self.start.is_before(changed_at);
        if is_changed {
            // A further change in the same clock tick would keep the time, so the next backup must not find it equal.
            node.meta.ctime = changed_at.checked_add(SignedDuration::from_nanos(1)).ok();
        }
        let mut content = None;
        if stat.is_dir() {
            if self.dirs.len() > DEPTH_MAX {
                return Err(io::Error::other(format!("more than {DEPTH_MAX} nested directories")));
            }
            if self.is_snapshot && stat.ino() == SUBVOLUME_STUB_INODE {
                self.status.warn(&format!("skipped the content of the subvolume {path:?}"));
            }
            let names = sorted_names(&handle)?;
            is_changed |= change_time(&handle.metadata()?) != changed_at;
            self.dirs.push(OpenDir { handle, path: path.to_owned(), device: stat.dev(), names });
        } else if stat.is_file() {
            let holes = stat.len().saturating_sub(stat.blocks().saturating_mul(512));
            self.hole_bytes = self.hole_bytes.saturating_add(holes);
            if self.hole_bytes > HOLE_BYTES_MAX {
                return Err(io::Error::other("the volume's sparse files have over 1 TiB of holes"));
            }
            let origin = Origin::Volume(handle, (!is_changed).then_some(changed_at));
            let status = self.status.clone();
            content = Some(FileContent::new(origin, stat.len(), path.to_owned(), status));
        }
        if is_changed && !self.is_snapshot {
            self.status.note_change(if path.as_os_str().is_empty() {
                Path::new(".")
            } else {
                path
            });
        }
        Ok(Entry { path: path.to_owned(), node, content })
    }
}

impl Iterator for Walk {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(root) = self.root.take() {
            let entry = open_directory(&root)
                .and_then(|it| self.visit(OsStr::new(ROOT_NAME), it, Path::new("")));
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
                Ok(handle) => self.visit(&name, handle, &path),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    self.status.note_change(&path);
                    continue;
                }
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
