//! Unpacks one untrusted layer tar stream into a directory.
//!
//! Rejects entries that escape the directory, unsupported file types, and layers over the limits. The tar stream is
//! parsed here because the size of a file over 8 GiB is in a preceding PAX record. Whiteouts (OCI image-spec, "Layer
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

use tar::{EntryType, Header};

use crate::digest::{Digest, HashingStream};
use crate::error::{ImageError, IoContext};
use crate::rooted_dir::{RootedDir, normalize_path};

mod comparison;
mod compression;
mod extension;
mod extract;
mod lower;

pub use comparison::is_unpacked;
pub use compression::decompress;
use extension::{TarExtension, numeric_field};
use extract::{EntryMetadata, extract_entry};
use lower::LowerEntry;

/// Limits for one layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LayerLimits {
    pub bytes_max: u64,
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
    let (created, dir_mtimes) = (BTreeSet::new(), BTreeMap::new());
    let mut unpacker =
        LayerUnpacker { root, whiteouts, limits, others, created, dir_mtimes, n_bytes: 0 };
    for_each_entry(&mut tar_stream, &name, limits, |header, size, extension, content| {
        unpacker.unpack_entry(header, size, extension, content, &name)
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
    /// With `WhiteoutMode::Delete`, the paths created by this layer, which its own whiteouts must not remove.
    created: BTreeSet<PathBuf>,
    /// Directory mtimes. They are set at the end, because adding a file changes them.
    dir_mtimes: BTreeMap<PathBuf, u64>,
    n_bytes: u64,
}

const BLOCK_BYTES: u64 = 512;

/// Reads the next header. Returns `None` at a zero block or the end of the stream.
fn next_header(tar_stream: &mut impl Read, layer: &str) -> Result<Option<Header>, ImageError> {
    let mut block = Vec::with_capacity(BLOCK_BYTES as usize);
    tar_stream.take(BLOCK_BYTES).read_to_end(&mut block).map_err(|it| tar_error(layer, it))?;
    if block.iter().all(|it| *it == 0) {
        return Ok(None);
    }
    let malformed = |reason: &str| ImageError::malformed(layer, reason);
    if block.len() as u64 != BLOCK_BYTES {
        return Err(malformed("truncated tar header"));
    }
    let mut header = Header::new_old();
    header.as_mut_bytes().copy_from_slice(&block);
    let expected = header.cksum().map_err(|it| malformed(&it.to_string()))?;
    block[148..156].fill(b' '); // The checksum field itself counts as spaces.
    let checksum: u32 = block.iter().map(|it| u32::from(*it)).sum();
    match checksum == expected {
        true => Ok(Some(header)),
        false => Err(malformed("invalid tar header checksum")),
    }
}

/// Links, directories and devices have no content, regardless of their size field (Go's `isHeaderOnly`).
fn has_content(kind: EntryType) -> bool {
    use EntryType::*;
    !matches!(kind, Link | Symlink | Char | Block | Directory | Fifo)
}

/// Calls `visit` with the header, size, extension values and content of each entry.
fn for_each_entry<R: Read>(
    tar_stream: &mut R,
    name: &str,
    limits: LayerLimits,
    mut visit: impl FnMut(&Header, u64, TarExtension, &mut io::Take<&mut R>) -> Result<(), ImageError>,
) -> Result<(), ImageError> {
    let mut n_entries = 0;
    let mut extension = TarExtension::default();
    while let Some(header) = next_header(tar_stream, name)? {
        n_entries += 1;
        if n_entries > limits.entries_max {
            let n_max = limits.entries_max;
            return Err(ImageError::TooManyEntries { name: name.to_owned(), n_max });
        }
        let kind = header.entry_type();
        // An extension applies to the next real entry, not to another extension header.
        let overrides = extension.size.filter(|_| !extension::is_extension(kind));
        let size = match has_content(kind) {
            true => numeric_field(overrides, &header.as_old().size, || header.size(), name)?,
            false => 0,
        };
        let mut content = tar_stream.by_ref().take(size);
        if !extension.read(&header, &mut content, name)? {
            let overrides = std::mem::take(&mut extension);
            visit(&header, size, overrides, &mut content)?;
        }
        let unread = content.limit();
        let skipped = io::copy(&mut content, &mut io::sink()).map_err(|it| tar_error(name, it))?;
        if skipped < unread {
            return Err(ImageError::malformed(name, "truncated file content"));
        }
        let padding = size.next_multiple_of(BLOCK_BYTES) - size;
        let padding = io::copy(&mut tar_stream.by_ref().take(padding), &mut io::sink());
        padding.map_err(|it| tar_error(name, it))?;
    }
    Ok(())
}

impl LayerUnpacker<'_> {
    fn unpack_entry(
        &mut self,
        header: &Header,
        size: u64,
        extension: TarExtension,
        content: &mut impl Read,
        layer: &str,
    ) -> Result<(), ImageError> {
        let raw_path = extension.path.unwrap_or_else(|| header.path_bytes().into_owned());
        let display_path = String::from_utf8_lossy(&raw_path).into_owned();
        let escape = |reason| ImageError::PathEscape { path: display_path.clone(), reason };
        let path = normalize_path(&raw_path).map_err(|it| escape(it.reason()))?;
        let raw_header = header.as_old();
        let mode = numeric_field(None, &raw_header.mode, || header.mode().map(u64::from), layer)?;
        let metadata = EntryMetadata {
            uid: numeric_field(extension.uid, &raw_header.uid, || header.uid(), layer)? as u32,
            gid: numeric_field(extension.gid, &raw_header.gid, || header.gid(), layer)? as u32,
            mode: mode as u32 & 0o7777,
            mtime: numeric_field(extension.mtime, &raw_header.mtime, || header.mtime(), layer)?,
        };
        if path.as_os_str().is_empty() {
            // containerd also ignores the entry `./`. A mode such as 0700 would lock out non-root users.
            return Ok(());
        }
        let parent = path.parent().unwrap_or(Path::new(""));
        if path.iter().next().is_some_and(|it| it.as_bytes().starts_with(AUFS_METADATA_PREFIX))
            && path.as_os_str().as_bytes() != OPAQUE_WHITEOUT
        {
            return Ok(());
        }
        self.create_parents(parent)
            .io_context(|| format!("creating the parent directory of {display_path}"))?;
        if self.apply_whiteout(&path, &display_path)? {
            return Ok(());
        }
        let link =
            extension.link_target.or_else(|| header.link_name_bytes().map(|it| it.into_owned()));
        let link = link.unwrap_or_default();
        let kind = header.entry_type();
        if kind == EntryType::Regular || kind == EntryType::Continuous {
            self.add_bytes(size, layer)?;
        }
        if kind == EntryType::Link {
            self.copy_up(&link, layer)
                .map_err(|it| ImageError::io(format!("linking {display_path}"), it))?;
        }
        extract_entry(
            &self.root,
            &path,
            kind,
            &link,
            content,
            &metadata,
            &extension.xattrs,
            &display_path,
        )?;
        if kind == EntryType::Directory {
            self.dir_mtimes.insert(path.clone(), metadata.mtime);
        }
        if self.whiteouts == WhiteoutMode::Delete {
            self.created.insert(path);
        }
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

    fn find_in_lower(&self, path: &Path) -> io::Result<Option<LowerEntry>> {
        match self.whiteouts {
            WhiteoutMode::Overlay(layers) => {
                self.others.wait_for_lower()?;
                lower::find(layers, path)
            }
            WhiteoutMode::Delete => Ok(None),
        }
    }

    /// Creates parent directories that have no entry in this layer. They get the metadata from the lower layers, or
    /// else owner root and mode 0755.
    fn create_parents(&mut self, dir: &Path) -> io::Result<()> {
        if self.root.open_dir(dir).is_ok() {
            return Ok(());
        }
        let mut path = PathBuf::new();
        for component in dir.iter() {
            path.push(component);
            if self.root.open_dir(&path).is_ok() {
                continue;
            }
            let metadata = match self.find_in_lower(&path)? {
                Some(it) if it.metadata.is_dir() => it.entry_metadata(),
                _ => EntryMetadata { uid: 0, gid: 0, mode: 0o755, mtime: 0 },
            };
            let (parent, name) = self.root.open_parent(&path)?;
            extract::create_parent(&parent, &name, &metadata)?;
            self.dir_mtimes.insert(path.clone(), metadata.mtime);
        }
        Ok(())
    }

    /// Copies a hard link's target up from a lower layer, since overlayfs cannot link across layers.
    fn copy_up(&mut self, link_target: &[u8], layer: &str) -> io::Result<()> {
        let Ok(path) = normalize_path(link_target) else {
            return Ok(()); // `hard_link` rejects the path later.
        };
        if path.as_os_str().is_empty() || extract::exists(&self.root, &path) {
            return Ok(());
        }
        let Some(lower_entry) = self.find_in_lower(&path)?.filter(|it| it.metadata.is_file())
        else {
            return Ok(());
        };
        self.add_bytes(lower_entry.metadata.len(), layer).map_err(io::Error::other)?;
        self.create_parents(path.parent().unwrap_or(Path::new("")))?;
        let capability = lower::get_xattr(&lower_entry.path, c"security.capability")?;
        let attributes: Vec<(String, Vec<u8>)> =
            capability.into_iter().map(|it| ("security.capability".to_owned(), it)).collect();
        let (mut content, metadata) =
            (File::open(&lower_entry.path)?, lower_entry.entry_metadata());
        let (kind, display_path) = (EntryType::Regular, path.display().to_string());
        extract_entry(
            &self.root,
            &path,
            kind,
            &[],
            &mut content,
            &metadata,
            &attributes,
            &display_path,
        )
        .map_err(io::Error::other)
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

    fn delete_within(&self, dir: &Path) -> io::Result<()> {
        self.delete(self.children(dir)?)
    }

    fn children(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(extract::list_dir(&self.root, dir)?.into_iter().map(|it| dir.join(it)).collect())
    }

    /// Deletes these paths, except for what this layer has created at or below them.
    fn delete(&self, mut pending: Vec<PathBuf>) -> io::Result<()> {
        while let Some(path) = pending.pop() {
            let range = (Bound::Included(path.as_path()), Bound::Unbounded);
            let next_created = self.created.range::<Path, _>(range).next();
            if !next_created.is_some_and(|it| it.starts_with(&path)) {
                extract::remove(&self.root, &path)?;
            } else if extract::is_dir(&self.root, &path) {
                pending.extend(self.children(&path)?);
            }
        }
        Ok(())
    }
}

/// Treats an empty numeric field as zero, like Go's tar reader in Docker and containerd. Some tools omit owners and
/// timestamps.
fn zero_if_empty(field: &[u8], parsed: io::Result<u64>) -> io::Result<u64> {
    match field.iter().all(|it| matches!(it, 0 | b' ')) {
        true => Ok(0),
        false => parsed,
    }
}

/// Converts an I/O error. The tar crate also reports malformed headers as I/O errors.
fn tar_error(name: &str, error: io::Error) -> ImageError {
    match error.kind() {
        io::ErrorKind::Other
        | io::ErrorKind::InvalidData
        | io::ErrorKind::InvalidInput
        | io::ErrorKind::UnexpectedEof => match error.downcast::<ImageError>() {
            Ok(inner) => inner,
            Err(error) => ImageError::malformed(name, error),
        },
        _ => ImageError::io(format!("reading {name}"), error),
    }
}

#[cfg(test)]
mod tests;
