//! Looks up a path in the unpacked lower layers, merging them as overlayfs does.
//!
//! The lower layers are immutable. `find` follows no symlinks, because overlayfs merges directories by name.

use std::ffi::CStr;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::Timespec;
use rustix::io::Errno;

use super::xattrs;
use crate::rooted_dir::RootedDir;
use crate::tar_reader::EntryMetadata;

pub(super) struct LowerEntry {
    pub path: PathBuf,
    pub metadata: Metadata,
}

impl LowerEntry {
    pub fn entry_metadata(&self) -> io::Result<EntryMetadata> {
        let it = &self.metadata;
        Ok(EntryMetadata {
            uid: it.uid(),
            gid: it.gid(),
            mode: it.mode() & 0o7777,
            mtime: Timespec { tv_sec: it.mtime(), tv_nsec: it.mtime_nsec() },
            xattrs: xattrs::read(&self.path)?,
        })
    }
}

/// Returns `None` if no layer has the path, or if a whiteout or opaque directory hides it.
pub(super) fn find(layers: &[PathBuf], path: &Path) -> io::Result<Option<LowerEntry>> {
    for layer in layers.iter().rev() {
        let mut current = layer.clone();
        let mut is_opaque = false;
        let mut components = path.iter().peekable();
        while let Some(component) = components.next() {
            is_opaque |= get_xattr(&current, xattrs::opaque_name())?.is_some_and(|it| it == b"y");
            current.push(component);
            let metadata = match fs::symlink_metadata(&current) {
                Ok(it) => it,
                Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                Err(error) => return Err(error),
            };
            let is_whiteout = metadata.file_type().is_char_device() && metadata.rdev() == 0;
            match components.peek() {
                _ if is_whiteout => return Ok(None),
                None => return Ok(Some(LowerEntry { path: current, metadata })),
                Some(_) if !metadata.is_dir() => return Ok(None),
                Some(_) => {}
            }
        }
        if is_opaque {
            return Ok(None);
        }
    }
    Ok(None)
}

/// Returns the directory whose metadata an implicit parent gets. As in containerd, the highest layer that has the path
/// decides, and symlinks are resolved within each layer.
pub(super) fn find_parent(layers: &[PathBuf], path: &Path) -> io::Result<Option<LowerEntry>> {
    for layer in layers.iter().rev() {
        let entry = RootedDir::open(layer)?.resolve(path).and_then(|resolved| {
            let path = layer.join(resolved);
            Ok(LowerEntry { metadata: fs::symlink_metadata(&path)?, path })
        });
        match entry.as_ref().err().and_then(Errno::from_io_error) {
            Some(Errno::NOENT) => {}
            Some(Errno::NOTDIR | Errno::LOOP) => break,
            _ => return Ok(Some(entry?).filter(|it| it.metadata.is_dir())),
        }
    }
    Ok(None)
}

/// Reads an xattr without following symlinks. Returns `None` if it is missing or xattrs are unsupported.
pub(super) fn get_xattr(path: &Path, name: &CStr) -> io::Result<Option<Vec<u8>>> {
    let mut value = [0_u8; 256]; // The xattrs of overlayfs are short.
    match rustix::fs::lgetxattr(path, name, &mut value) {
        Ok(len) => Ok(Some(value[..len].to_vec())),
        Err(Errno::NODATA | Errno::OPNOTSUPP | Errno::PERM) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
