//! Fixes the state of a volume as well as its file system allows, so that the slow part of a backup reads a copy.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use kactor_runtime::env::tree;
use kactor_volume_model::backup::Consistency;
use rustic_core::TreeId;
use rustic_core::repofile::Node;

use crate::btrfs;
use crate::content::{FileContent, Origin};
use crate::error::Error;
use crate::repository::IndexedRepository;
use crate::status::Status;
use crate::walk::{Entry, StartTime, Walk};

/// Has one line of JSON for each entry: its depth and its node. The copy of a file is named after the line's index.
const LIST_FILE: &str = "entries";

pub(crate) type Entries = Box<dyn Iterator<Item = Result<Entry, Error>> + Send>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Snapshot,
    Reflinks,
    Live,
}

/// What a backup reads.
#[derive(Clone)]
pub(crate) struct Capture {
    pub method: Method,
    /// The volume, its place in a snapshot, or the directory of the reflinked copies.
    pub dir: PathBuf,
    start: StartTime,
    status: Status,
}

/// The place for a snapshot or for copies. It is cleared before use, and when this is dropped.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub fn new(path: &Path, volume: &Path) -> Result<Self, Error> {
        if !path.is_absolute() || path.starts_with(volume) || volume.starts_with(path) {
            let cause = "it must be an absolute path outside the volume";
            return Err(Error::failed(&format!("use {path:?} for a copy"), &cause));
        }
        Ok(Self(path.to_owned()))
    }

    fn clear(&self) -> io::Result<()> {
        remove_scratch(&self.0)?;
        DirBuilder::new().recursive(true).mode(0o700).create(self.0.parent().unwrap_or(&self.0))
    }
}

/// Removes the snapshot or the copies that a killed backup has left at its scratch path, if there are any.
pub fn remove_scratch(path: &Path) -> io::Result<()> {
    if btrfs::is_subvolume(path) {
        return btrfs::remove(path);
    }
    match tree::remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = self.clear(); // The caller tries again.
    }
}

impl Capture {
    /// Uses the best method that works. A full disk only leads to a weaker one.
    pub fn take(
        volume: &Path,
        scratch: Option<&Scratch>,
        mut previous: PreviousBackup<'_>,
        status: &Status,
    ) -> Self {
        let start = StartTime::take(volume, status);
        let capture = |method: Method, dir: &Path| Self {
            method,
            dir: dir.to_owned(),
            start,
            status: status.clone(),
        };
        let Some(scratch) = scratch else { return capture(Method::Live, volume) };
        if btrfs::holds(volume) {
            match scratch.clear().and_then(|()| btrfs::snapshot(volume, &scratch.0)) {
                Ok(dir) => return capture(Method::Snapshot, &dir),
                Err(error) => status.warn(&format!("failed to take a Btrfs snapshot: {error}")),
            }
        }
        if scratch.clear().and_then(|()| probe_reflinks(&scratch.0)).is_ok() {
            let walk = Walk::new(volume, start, false, status.clone());
            match copy_files(walk, &scratch.0, &mut previous, status) {
                Ok(()) => return capture(Method::Reflinks, &scratch.0),
                Err(error) => {
                    status.take_findings(); // The next walk finds them again.
                    status.warn(&format!("failed to copy the volume with reflinks: {error}"));
                }
            }
        }
        let _ = scratch.clear(); // Partial copies would only take space.
        capture(Method::Live, volume)
    }

    pub fn consistency(&self, n_changed: u64) -> Consistency {
        match (self.method, n_changed) {
            (Method::Snapshot, _) => Consistency::Snapshot,
            (_, 0) => Consistency::Unchanged,
            (Method::Reflinks, _) => Consistency::PerFile,
            (Method::Live, _) => Consistency::Live,
        }
    }

    pub fn entries(&self) -> Entries {
        let (dir, status) = (self.dir.clone(), self.status.clone());
        if self.method != Method::Reflinks {
            return Box::new(Walk::new(&dir, self.start, self.method == Method::Snapshot, status));
        }
        let failed = |error: io::Error| Error::failed("read the copy of the volume", &error);
        let lines = match File::open(dir.join(LIST_FILE)) {
            Ok(file) => BufReader::new(file).lines(),
            Err(error) => return Box::new(std::iter::once(Err(failed(error)))),
        };
        let mut path = PathBuf::new();
        Box::new(lines.enumerate().map(move |(index, line)| -> Result<Entry, Error> {
            let (depth, node): (usize, Node) =
                serde_json::from_str(&line.map_err(failed)?).map_err(|it| failed(it.into()))?;
            if depth > 0 {
                path = path.components().take(depth - 1).collect::<PathBuf>().join(node.name());
            }
            let content = node.is_file().then(|| {
                let origin = Origin::Copy(dir.join(index.to_string()));
                FileContent::new(origin, node.meta.size, path.clone(), status.clone())
            });
            Ok(Entry { path: path.clone(), node, content })
        }))
    }
}

/// Creates the directory, and fails if its file system has no reflinks.
fn probe_reflinks(dir: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(dir)?;
    fs::write(dir.join("probe"), "x")?;
    let (source, copy) = (File::open(dir.join("probe"))?, File::create_new(dir.join("copy"))?);
    Ok(rustix::fs::ioctl_ficlone(&copy, &source)?)
}

/// Lists all entries, and copies the files that the backup will read. The kernel blocks writes to a file while it is
/// cloned.
fn copy_files(
    walk: Walk,
    dir: &Path,
    previous: &mut PreviousBackup<'_>,
    status: &Status,
) -> io::Result<()> {
    let mut list = BufWriter::new(File::create_new(dir.join(LIST_FILE))?);
    for (index, entry) in walk.enumerate() {
        let Entry { path, mut node, content } = entry.map_err(io::Error::other)?;
        let depth = path.components().count();
        let is_stored = previous.visit(depth, &node);
        if let Some(mut content) = content
            && !is_stored
            && node.meta.size > 0
        {
            let copy = File::create_new(dir.join(index.to_string()))?;
            rustix::fs::ioctl_ficlone(&copy, content.open()?)?;
            content.check_unchanged()?;
            node.meta.size = copy.metadata()?.len();
        }
        status.advance(node.meta.size);
        list.write_all(&serde_json::to_vec(&(depth, &node))?)?;
        list.write_all(b"\n")?;
    }
    list.flush()
}

/// Follows a walk through the previous backup.
pub(crate) struct PreviousBackup<'a> {
    repository: &'a IndexedRepository,
    /// The nodes of the directory at each depth.
    levels: Vec<Vec<Node>>,
}

impl<'a> PreviousBackup<'a> {
    pub fn new(repository: &'a IndexedRepository, root: Option<TreeId>) -> Self {
        let mut previous = Self { repository, levels: Vec::new() };
        previous.enter(root);
        previous
    }

    fn enter(&mut self, tree: Option<TreeId>) {
        let tree = tree.and_then(|id| self.repository.get_tree(&id).ok());
        self.levels.push(tree.map(|it| it.nodes).unwrap_or_default());
    }

    /// Whether rustic will take this file's content from the previous backup. If it reads the file after all, the
    /// backup fails, because there is no copy.
    fn visit(&mut self, depth: usize, node: &Node) -> bool {
        self.levels.truncate(depth + 1);
        let name = node.name();
        let old = self
            .levels
            .last()
            .and_then(|nodes| nodes.get(nodes.binary_search_by(|it| it.name().cmp(&name)).ok()?));
        let is_stored = old.is_some_and(|old| {
            let (a, b) = (&old.meta, &node.meta);
            let mut blobs = old.content.iter().flatten();
            old.node_type == node.node_type
                && (a.size, a.mtime, a.ctime) == (b.size, b.mtime, b.ctime)
                && blobs.all(|id| self.repository.get_index_entry(id).is_ok())
        });
        let subtree = old.and_then(|it| it.subtree);
        if node.is_dir() {
            self.enter(subtree);
        }
        is_stored
    }
}
