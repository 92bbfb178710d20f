//! Looks up a path in the unpacked lower layers, merging them as overlayfs does.
//!
//! The lower layers are immutable. Symlinks in the path are not followed, because overlayfs merges directories by name.

use std::ffi::CStr;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::extract::EntryMetadata;

pub(super) struct LowerEntry {
    pub path: PathBuf,
    pub metadata: Metadata,
}

impl LowerEntry {
    pub fn entry_metadata(&self) -> EntryMetadata {
        let it = &self.metadata;
        EntryMetadata {
            uid: it.uid(),
            gid: it.gid(),
            mode: it.mode() & 0o7777,
            mtime: u64::try_from(it.mtime()).unwrap_or(0),
        }
    }
}

/// Returns `None` if no layer has the path, or if a whiteout or opaque directory hides it.
pub(super) fn find(layers: &[PathBuf], path: &Path) -> io::Result<Option<LowerEntry>> {
    for layer in layers.iter().rev() {
        let mut current = layer.clone();
        let mut is_opaque = false;
        let mut components = path.iter().peekable();
        while let Some(component) = components.next() {
            is_opaque |=
                get_xattr(&current, c"trusted.overlay.opaque")?.is_some_and(|it| it == b"y");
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

/// Reads an xattr without following symlinks. Returns `None` if it is missing or xattrs are unsupported.
pub(super) fn get_xattr(path: &Path, name: &CStr) -> io::Result<Option<Vec<u8>>> {
    let mut value = [0_u8; 256]; // Both xattrs that are read here are short.
    match rustix::fs::lgetxattr(path, name, &mut value) {
        Ok(len) => Ok(Some(value[..len].to_vec())),
        Err(Errno::NODATA | Errno::OPNOTSUPP | Errno::PERM) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
