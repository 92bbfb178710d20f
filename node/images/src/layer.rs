//! Unpacks one untrusted layer tar stream into a directory.
//!
//! Entries are applied as containerd applies them. The directory is the root for `..` and for symlinks, so no entry can
//! leave it. Unsupported file types and layers over the limits are rejected. Whiteouts (OCI image-spec, "Layer
//! Filesystem Changeset") become overlayfs whiteouts, or deletions when layers are flattened into one directory. When a
//! layer depends on lower layers (an implicit parent directory, a hard link), the needed parts are copied up, as
//! overlayfs would.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::Timespec;
use tar::EntryType;

use crate::digest::{Digest, HashingStream};
use crate::error::{ImageError, IoContext};
use crate::rooted_dir::{RootedDir, clean_path};
use crate::tar_reader::{EntryMetadata, TarContent, TarEntry, for_each_entry, tar_error};

mod budget;
mod comparison;
mod compression;
mod extract;
mod lower;
mod xattrs;

use budget::EntryBudget;
pub use comparison::is_unpacked;
pub use compression::decompress;

/// Limits for one layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LayerLimits {
    pub bytes_max: u64,
    /// Includes implicit parent directories, and also sets the limit for paths kept in memory.
    pub entries_max: usize,
}

/// How `.wh.` entries are applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhiteoutMode<'a> {
    /// As overlayfs whiteouts: a 0/0 device or the `opaque` xattr. Requires root. Holds the unpacked lower layers,
    /// lowest first.
    Overlay(&'a [PathBuf]),
    /// By deleting the file, when layers are flattened into one directory.
    Delete,
}

/// The other layers of an image, which may be unpacked at the same time. `()` stands for none.
pub(crate) trait OtherLayers {
    /// Returns once the lower layers are complete and can be read.
    fn wait_for_lower(&self) -> io::Result<()> {
        Ok(())
    }

    /// Takes disk space from what all the layers may use together.
    fn reserve_space(&self, _n_bytes: u64) -> Result<(), ImageError> {
        Ok(())
    }
}

impl OtherLayers for () {}

const OPAQUE_WHITEOUT: &[u8] = b".wh..wh..opq";
const WHITEOUT_PREFIX: &[u8] = b".wh.";
/// Prefix of aufs metadata entries. Only `OPAQUE_WHITEOUT` has a meaning outside aufs.
const AUFS_METADATA_PREFIX: &[u8] = b".wh..wh.";

/// Unpacks `stream` (plain, gzip or zstd) into `dir` and verifies the digest of the uncompressed tar.
pub fn unpack(
    stream: impl Read,
    dir: &Path,
    diff_id: &Digest,
    whiteouts: WhiteoutMode<'_>,
    limits: LayerLimits,
) -> Result<u64, ImageError> {
    unpack_beside(stream, dir, diff_id, whiteouts, limits, &())
}

/// Like `unpack`, while other layers of the image are unpacked.
pub(crate) fn unpack_beside(
    stream: impl Read,
    dir: &Path,
    diff_id: &Digest,
    whiteouts: WhiteoutMode<'_>,
    limits: LayerLimits,
    others: &dyn OtherLayers,
) -> Result<u64, ImageError> {
    let name = format!("layer {diff_id}");
    let mut tar_stream = HashingStream::new(decompress(stream)?);
    let root = RootedDir::open(dir).io_context(|| format!("opening {}", dir.display()))?;
    let mut unpacker = LayerUnpacker {
        root,
        whiteouts,
        limits,
        others,
        budget: EntryBudget::new(&name, limits),
        created: BTreeSet::new(),
        cleared_dirs: BTreeSet::new(),
        omitted_devices: BTreeSet::new(),
        dir_mtimes: BTreeMap::new(),
        n_bytes: 0,
    };
    for_each_entry(&mut tar_stream, &name, limits.entries_max, |entry, content| {
        unpacker.unpack_entry(&entry, content, &name)
    })?;
    for (path, modified) in &unpacker.dir_mtimes {
        let result = extract::set_dir_mtime(&unpacker.root, path, *modified);
        result.io_context(|| format!("setting the mtime of {}", path.display()))?;
    }
    // Bytes after the end-of-archive marker count toward the digest too.
    let rest = io::copy(&mut (&mut tar_stream).take(limits.bytes_max), &mut io::sink());
    rest.io_context(|| format!("reading the end of {name}"))?;
    let (actual, _, _) = tar_stream.finish();
    match actual == *diff_id {
        true => Ok(unpacker.n_bytes),
        false => Err(ImageError::DigestMismatch { name, expected: diff_id.clone(), actual }),
    }
}

struct LayerUnpacker<'a> {
    root: RootedDir,
    whiteouts: WhiteoutMode<'a>,
    limits: LayerLimits,
    others: &'a dyn OtherLayers,
    budget: EntryBudget<'a>,
    /// With `WhiteoutMode::Delete`, the paths created by this layer, which its own whiteouts must not remove.
    created: BTreeSet<PathBuf>,
    /// With `WhiteoutMode::Delete`, the directories in which nothing of the lower layers is left.
    cleared_dirs: BTreeSet<PathBuf>,
    /// Hard links to these paths are omitted too.
    omitted_devices: BTreeSet<PathBuf>,
    /// Directory mtimes. They are set at the end, because adding a file changes them.
    dir_mtimes: BTreeMap<PathBuf, Timespec>,
    n_bytes: u64,
}

impl LayerUnpacker<'_> {
    fn unpack_entry(
        &mut self,
        entry: &TarEntry,
        content: &mut TarContent<'_>,
        layer: &str,
    ) -> Result<(), ImageError> {
        self.budget.count_entry()?;
        let path =
            clean_path(&entry.path).map_err(|it| ImageError::malformed(layer, it.reason()))?;
        let display_path = path.to_string_lossy();
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            // containerd also ignores the entry `./`. A mode such as 0700 would lock out non-root users.
            return Ok(());
        };
        let path_bytes = path.as_os_str().as_bytes();
        if path_bytes.starts_with(AUFS_METADATA_PREFIX) && path_bytes != OPAQUE_WHITEOUT {
            return Ok(());
        }
        let path = self
            .create_parents(parent)
            .io_context(|| format!("creating the parent directory of {display_path}"))?
            .join(name);
        if self.apply_whiteout(&path, &display_path)? {
            return Ok(());
        }
        self.omitted_devices.remove(&path);
        let metadata = &entry.metadata;
        let result = match entry.kind {
            EntryType::Regular => {
                self.add_bytes(entry.size, layer)?; // Holes count too, since a copy of the file may fill them.
                extract::write_file(&self.root, &path, content, metadata)
            }
            EntryType::Directory => {
                self.dir_mtimes.insert(self.budget.keep_path(&path)?, metadata.mtime);
                extract::write_dir(&self.root, &path, metadata)
            }
            EntryType::Symlink => {
                extract::write_symlink(&self.root, &path, &entry.link_target, metadata)
            }
            EntryType::Fifo => extract::write_fifo(&self.root, &path, metadata),
            EntryType::Link => self.link(&path, entry, layer),
            EntryType::Char | EntryType::Block => self.omit_device(&path),
            other => {
                let (path, kind) = (display_path.into_owned(), char::from(other.as_byte()));
                return Err(ImageError::UnsupportedEntryType { path, kind });
            }
        };
        result.io_context(|| format!("unpacking {display_path}"))?;
        if self.whiteouts == WhiteoutMode::Delete {
            self.created.insert(self.budget.keep_path(&path)?);
        }
        Ok(())
    }

    fn link(&mut self, path: &Path, entry: &TarEntry, layer: &str) -> io::Result<()> {
        let invalid = |reason| {
            io::Error::other(ImageError::PathEscape { path: path.display().to_string(), reason })
        };
        clean_path(&entry.link_target).map_err(|it| invalid(it.reason()))?;
        // Unlike in an entry's name, `..` here applies to the target of a symlink before it.
        let target = Path::new(OsStr::from_bytes(&entry.link_target));
        let (Some(parent), Some(name)) = (target.parent(), target.file_name()) else {
            return Err(invalid("it is a hard link to a directory"));
        };
        let target = self.root.resolve(parent)?.join(name);
        if self.omitted_devices.contains(&target) {
            return self.omit_device(path);
        }
        self.copy_up(&target, layer)?;
        extract::write_hard_link(&self.root, path, &target, &entry.metadata)
    }

    /// A device file would give access to the host's device, so it only removes what had its path. That is also the
    /// meaning of the device 0/0, which some builders copy from overlayfs.
    fn omit_device(&mut self, path: &Path) -> io::Result<()> {
        extract::remove(&self.root, path)?;
        if lower::find(self.lower_layers()?, path)?.is_some() {
            extract::create_whiteout(&self.root, path)?;
        }
        self.omitted_devices.insert(self.budget.keep_path(path).map_err(io::Error::other)?);
        Ok(())
    }

    fn add_bytes(&mut self, n_bytes: u64, layer: &str) -> Result<(), ImageError> {
        self.n_bytes = self.n_bytes.saturating_add(n_bytes);
        let bytes_max = self.limits.bytes_max;
        match self.n_bytes > bytes_max {
            true => Err(ImageError::TooLarge { name: layer.to_owned(), bytes_max }),
            false => self.others.reserve_space(n_bytes),
        }
    }

    fn lower_layers(&self) -> io::Result<&[PathBuf]> {
        match self.whiteouts {
            WhiteoutMode::Overlay(layers) => self.others.wait_for_lower().map(|()| layers),
            WhiteoutMode::Delete => Ok(&[]),
        }
    }

    /// Creates parent directories that have no entry in this layer, with the metadata from the lower layers, and returns
    /// the path without symlinks. As in containerd, a symlink of a lower overlayfs layer is hidden and not followed.
    fn create_parents(&mut self, dir: &Path) -> io::Result<PathBuf> {
        if self.root.is_real_dir(dir) {
            return Ok(dir.to_owned());
        }
        let mut path = PathBuf::new();
        for component in &self.root.resolve(dir)? {
            path.push(component);
            if self.root.is_real_dir(&path) {
                continue;
            }
            self.budget.count_entry().map_err(io::Error::other)?;
            let kept_path = self.budget.keep_path(&path).map_err(io::Error::other)?;
            let (parent, name) = self.root.open_parent(&path)?;
            let metadata = match lower::find_parent(self.lower_layers()?, &path)? {
                Some(it) => it.entry_metadata()?,
                None => extract::default_dir_metadata(&parent)?,
            };
            extract::create_parent(&parent, &name, &metadata)?;
            self.dir_mtimes.insert(kept_path, metadata.mtime);
        }
        Ok(path)
    }

    /// Copies a hard link's target up from a lower layer, since overlayfs cannot link across layers.
    fn copy_up(&mut self, path: &Path, layer: &str) -> io::Result<()> {
        if extract::exists(&self.root, path) {
            return Ok(());
        }
        let source = lower::find(self.lower_layers()?, path)?;
        let Some(source) = source.filter(|it| it.metadata.is_file()) else { return Ok(()) };
        let (mut file, size) = (File::open(&source.path)?, source.metadata.len());
        self.add_bytes(size, layer).map_err(io::Error::other)?;
        self.create_parents(path.parent().unwrap_or(Path::new("")))?;
        let mut content = TarContent::new(&mut file, size);
        extract::write_file(&self.root, path, &mut content, &source.entry_metadata()?)
    }

    /// Applies the entry if it is a whiteout, and returns whether it was. A whiteout affects only lower layers, never
    /// entries of its own layer, in either order.
    fn apply_whiteout(&mut self, path: &Path, display_path: &str) -> Result<bool, ImageError> {
        let name = path.file_name().map(|it| it.as_bytes()).unwrap_or_default();
        let Some(hidden_name) = name.strip_prefix(WHITEOUT_PREFIX) else {
            return Ok(false);
        };
        let parent = path.parent().unwrap_or(Path::new(""));
        let is_opaque = name == OPAQUE_WHITEOUT;
        if !is_opaque && (hidden_name.is_empty() || hidden_name == b"." || hidden_name == b"..") {
            let reason = "the whiteout does not name a file in its directory";
            return Err(ImageError::PathEscape { path: display_path.to_owned(), reason });
        }
        let result = match (self.whiteouts, is_opaque) {
            (WhiteoutMode::Overlay(_), true) => extract::mark_opaque(&self.root, parent),
            (WhiteoutMode::Overlay(_), false) => {
                extract::create_whiteout(&self.root, &parent.join(OsStr::from_bytes(hidden_name)))
            }
            (WhiteoutMode::Delete, true) => self.delete_within(parent),
            (WhiteoutMode::Delete, false) => {
                self.delete(vec![parent.join(OsStr::from_bytes(hidden_name))])
            }
        };
        result.io_context(|| format!("applying whiteout {display_path}")).map(|()| true)
    }

    fn delete_within(&mut self, dir: &Path) -> io::Result<()> {
        let children = self.start_clearing(dir)?;
        self.delete(children)
    }

    /// Returns the directory's children only the first time, so that repeated whiteouts do not walk a tree again.
    fn start_clearing(&mut self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        if self.cleared_dirs.contains(dir) {
            return Ok(Vec::new());
        }
        self.cleared_dirs.insert(self.budget.keep_path(dir).map_err(io::Error::other)?);
        Ok(extract::list_dir(&self.root, dir)?.into_iter().map(|it| dir.join(it)).collect())
    }

    /// Deletes these paths, except for what this layer has created at or below them.
    fn delete(&mut self, mut pending: Vec<PathBuf>) -> io::Result<()> {
        while let Some(path) = pending.pop() {
            let range = (Bound::Included(path.as_path()), Bound::Unbounded);
            let next_created = self.created.range::<Path, _>(range).next();
            if !next_created.is_some_and(|it| it.starts_with(&path)) {
                extract::remove(&self.root, &path)?;
            } else if extract::is_dir(&self.root, &path) {
                pending.extend(self.start_clearing(&path)?);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
