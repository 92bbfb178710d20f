//! Fills a directory from a backup.
//!
//! Each entry is created under a single name in an open directory, and only a regular file or a directory of an earlier
//! attempt may have that name already. So no content of a backup can lead a write through a link.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use kactor_runtime::env::durable;
use kactor_volume_model::backup::{Phase, RestoreReport, RestoreRequest};
use rustic_core::TreeId;
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Node, NodeType, SnapshotFile};
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::error::{Error, from_rustic};
use crate::node;
use crate::repository::{IndexedRepository, OpenRepository, read_snapshots, select};
use crate::resume::EarlierAttempt;
use crate::snapshot::describe;
use crate::status::Status;
use crate::walk::{DEPTH_MAX, open_directory};

/// A block of zeros of this size becomes a hole.
const BLOCK_BYTES: usize = 4096;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

pub(crate) fn restore(
    repository: OpenRepository,
    request: &RestoreRequest,
    status: &Status,
) -> Result<RestoreReport, Error> {
    let snapshot = select(&read_snapshots(&repository, status)?, request.backup.as_deref())?;
    let (backup, repository) = (describe(&snapshot), repository.to_indexed().map_err(from_rustic)?);
    let (tree, root_node) = find_root(&repository, &snapshot)?;
    let target = request.target.as_path();
    let failed = |error: io::Error| Error::failed(&format!("restore into {target:?}"), &error);
    let root = open_directory(target).map_err(failed)?;
    let has_entries = fs::read_dir(node::path_of(&root)).map_err(failed)?.next().is_some();
    if has_entries && !request.resume {
        return Err(failed(io::ErrorKind::DirectoryNotEmpty.into()));
    }
    status.start(Phase::Restoring, backup.bytes.unwrap_or(0));
    let mut writer = TreeWriter {
        repository: &repository,
        root: &root,
        links: BTreeMap::new(),
        earlier: has_entries.then(EarlierAttempt::default),
        files: 0,
        status,
    };
    writer.write_tree(tree, root_node)?;
    durable::sync_file_system(target).map_err(failed)?;
    let (bytes, warnings) = (status.progress().done_bytes, status.take_warnings());
    Ok(RestoreReport { backup, files: writer.files, bytes, warnings })
}

/// Returns the tree of the directory that was backed up, and its node if there is one. restic stores the directory
/// below the components of the path that it was given, which can be any suffix of the recorded path.
fn find_root(
    repository: &IndexedRepository,
    snapshot: &SnapshotFile,
) -> Result<(TreeId, Option<Node>), Error> {
    let paths: Vec<&String> = snapshot.paths.iter().collect();
    let [path] = paths[..] else { return Ok((snapshot.tree, None)) };
    let names: Vec<&str> = path.split('/').filter(|it| !it.is_empty()).collect();
    'suffixes: for start in 0..names.len() {
        let mut found = (snapshot.tree, None);
        for name in &names[start..] {
            let nodes = repository.get_tree(&found.0).map_err(from_rustic)?.nodes;
            match &nodes[..] {
                [node @ Node { subtree: Some(id), .. }] if *node.name() == **name => {
                    found = (*id, Some(node.clone()));
                }
                _ => continue 'suffixes,
            }
        }
        return Ok(found);
    }
    Ok((snapshot.tree, None))
}

/// A directory that is being filled. It gets its metadata last, because filling it changes its times.
struct UnfinishedDir {
    handle: File,
    path: PathBuf,
    node: Option<Node>,
    children: std::vec::IntoIter<Node>,
}

/// Device, inode, size and modification time. An inode number can have been reused during the backup.
type LinkKey = (u64, u64, u64, Option<Timestamp>);

struct TreeWriter<'a> {
    repository: &'a IndexedRepository,
    root: &'a File,
    /// The first path of each file with several hard links.
    links: BTreeMap<LinkKey, PathBuf>,
    /// `None` if the target was empty.
    earlier: Option<EarlierAttempt>,
    files: u64,
    status: &'a Status,
}

impl TreeWriter<'_> {
    fn write_tree(&mut self, tree: TreeId, node: Option<Node>) -> Result<(), Error> {
        let failed =
            |path: &Path, error: io::Error| Error::failed(&format!("restore {path:?}"), &error);
        let handle = self.root.try_clone().map_err(|it| failed(Path::new("."), it))?;
        let children = self.enter(&handle, tree).map_err(|it| failed(Path::new("."), it))?;
        let mut dirs = vec![UnfinishedDir { handle, path: PathBuf::new(), node, children }];
        while let Some(mut dir) = dirs.pop() {
            let Some(child) = dir.children.next() else {
                if let Some(node) = &dir.node {
                    node::apply(&dir.handle, OsStr::new("."), node, &dir.path, self.status)
                        .map_err(|it| failed(&dir.path, it))?;
                }
                continue;
            };
            let path = dir.path.join(child.name());
            let subdir = self.create(&dir.handle, child, &path).map_err(|it| failed(&path, it))?;
            dirs.push(dir);
            dirs.extend(subdir);
            if dirs.len() > DEPTH_MAX + 1 {
                return Err(failed(&path, io::Error::other("too many nested directories")));
            }
        }
        Ok(())
    }

    /// Returns what the directory is to be filled with.
    fn enter(&mut self, dir: &File, tree: TreeId) -> io::Result<std::vec::IntoIter<Node>> {
        let nodes = self.repository.get_tree(&tree).map_err(to_io)?.nodes;
        if let Some(earlier) = &mut self.earlier {
            // A second node of one name would find what the first has created, such as a device.
            if nodes.iter().map(Node::name).collect::<BTreeSet<_>>().len() < nodes.len() {
                return Err(io::Error::other("a name occurs twice"));
            }
            earlier.clean_directory(dir, &nodes)?;
        }
        Ok(nodes.into_iter())
    }

    fn write_file(&mut self, dir: &File, name: &OsStr, mut node: Node) -> io::Result<()> {
        let mut flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        flags.set(OFlags::EXCL, self.earlier.is_none());
        let file = File::from(rustix::fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR)?);
        let mut writer = SparseWriter { file, offset: 0, status: self.status };
        if let Some(earlier) = &mut self.earlier {
            let blobs = node.content.get_or_insert_default();
            let (n_kept, size) = earlier.keep_prefix(self.repository, &writer.file, blobs)?;
            blobs.drain(..n_kept);
            writer.offset = size;
            self.status.advance(size);
        }
        self.repository.dump(&node, &mut writer).map_err(to_io)?;
        writer.file.set_len(writer.offset)
    }

    fn create(&mut self, dir: &File, node: Node, path: &Path) -> io::Result<Option<UnfinishedDir>> {
        let name = node.name().into_owned();
        let name = name.as_os_str();
        if !is_plain_name(name) {
            return Err(io::Error::other("invalid file name"));
        }
        if node.is_dir() {
            let id = node.subtree.ok_or_else(|| io::Error::other("its content is missing"))?;
            match rustix::fs::mkdirat(dir, name, Mode::RWXU) {
                Err(Errno::EXIST) if self.earlier.is_some() => {}
                result => result?,
            }
            let (handle, path) = (open_subdirectory(dir, name)?, path.to_owned());
            let children = self.enter(&handle, id)?;
            return Ok(Some(UnfinishedDir { handle, path, node: Some(node), children }));
        }
        self.files += 1;
        let meta = &node.meta;
        if meta.links > 1 && meta.inode != 0 {
            let key = (meta.device_id, meta.inode, meta.size, meta.mtime);
            if let Some(first) = self.links.get(&key) {
                self.link(first, dir, name)?;
                self.status.advance(meta.size);
                return Ok(None);
            }
            self.links.insert(key, path.to_owned());
        }
        let private = Mode::RUSR | Mode::WUSR;
        let special =
            |kind: FileType, device: u64| rustix::fs::mknodat(dir, name, kind, private, device);
        match &node.node_type {
            NodeType::File | NodeType::Dir => self.write_file(dir, name, node.clone())?,
            NodeType::Symlink { .. } => rustix::fs::symlinkat(node.node_type.to_link(), dir, name)?,
            NodeType::Dev { device } => special(FileType::BlockDevice, *device)?,
            NodeType::Chardev { device } => special(FileType::CharacterDevice, *device)?,
            NodeType::Fifo => special(FileType::Fifo, 0)?,
            NodeType::Socket => special(FileType::Socket, 0)?,
        }
        node::apply(dir, name, &node, path, self.status)?;
        Ok(None)
    }

    /// Descends name by name, because `first` can be longer than the kernel allows a path to be.
    fn link(&self, first: &Path, dir: &File, name: &OsStr) -> io::Result<()> {
        let mut names = first.iter();
        let (first_name, mut first_dir) = (names.next_back(), self.root.try_clone()?);
        for name in names {
            first_dir = open_subdirectory(&first_dir, name)?;
        }
        let first_name = first_name.unwrap_or_default();
        if self.earlier.is_some() {
            let _ = rustix::fs::unlinkat(dir, name, AtFlags::empty()); // It need not exist.
        }
        Ok(rustix::fs::linkat(&first_dir, first_name, dir, name, AtFlags::empty())?)
    }
}

fn to_io(error: Box<rustic_core::RusticError>) -> io::Error {
    io::Error::other(from_rustic(error))
}

fn is_plain_name(name: &OsStr) -> bool {
    let name = name.as_bytes();
    !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/')
}

fn open_subdirectory(dir: &File, name: &OsStr) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(File::from(rustix::fs::openat(dir, name, flags, Mode::empty())?))
}

/// Leaves holes in place of zeros, because the format does not record holes.
struct SparseWriter<'a> {
    file: File,
    offset: u64,
    status: &'a Status,
}

impl Write for SparseWriter<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        // `data[run_start..position]` has no block of zeros and is not written yet.
        let (mut run_start, mut position) = (0, 0);
        while position < data.len() {
            let in_block = ((self.offset + position as u64) % BLOCK_BYTES as u64) as usize;
            let len = (BLOCK_BYTES - in_block).min(data.len() - position);
            if data[position..position + len] == ZEROS[..len] {
                self.file
                    .write_all_at(&data[run_start..position], self.offset + run_start as u64)?;
                run_start = position + len;
            }
            position += len;
        }
        self.file.write_all_at(&data[run_start..], self.offset + run_start as u64)?;
        self.offset += data.len() as u64;
        self.status.advance(data.len() as u64);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_names_that_leave_the_directory() {
        for name in ["", ".", "..", "../a", "/etc", "a/b"] {
            assert!(!is_plain_name(OsStr::new(name)), "{name}");
        }
        assert!(is_plain_name(OsStr::new("...")));
    }
}
