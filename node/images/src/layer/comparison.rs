//! Compares an unpacked layer with its tar stream, to find what a power cut or an interrupted removal has taken from
//! it.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use tar::EntryType;

use super::{
    AUFS_METADATA_PREFIX, LayerLimits, WHITEOUT_PREFIX, decompress, extract, for_each_entry,
};
use crate::error::{ImageError, IoContext};
use crate::rooted_dir::{RootedDir, normalize_path};

const CHUNK_BYTES: usize = 64 * 1024;

/// Whether `dir`, an overlayfs layer, has every entry of `stream` and the content of every file. An unusual layer, such
/// as one that replaces its own directories, may be reported as different although it is intact.
pub fn is_unpacked(stream: impl Read, dir: &Path, limits: LayerLimits) -> Result<bool, ImageError> {
    let root = RootedDir::open(dir).io_context(|| format!("opening {}", dir.display()))?;
    let (mut different, mut seen) = (BTreeSet::new(), BTreeSet::<PathBuf>::new());
    let mut buffers = [vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]];
    let mut tar_stream = decompress(stream)?;
    for_each_entry(&mut tar_stream, "the layer", limits, |header, size, extension, content| {
        let raw_path = extension.path.unwrap_or_else(|| header.path_bytes().into_owned());
        let path = normalize_path(&raw_path)
            .map_err(|it| ImageError::malformed("the layer", it.reason()))?;
        let name = path.file_name().unwrap_or_default().as_bytes();
        let is_equal = match (name.strip_prefix(WHITEOUT_PREFIX), header.entry_type()) {
            _ if path.iter().any(|it| it.as_bytes().starts_with(AUFS_METADATA_PREFIX)) => true,
            (Some(hidden), _) => {
                extract::exists(&root, &path.with_file_name(OsStr::from_bytes(hidden)))
            }
            (None, EntryType::Regular | EntryType::Continuous) => {
                has_content(&root, &path, size, content, &mut buffers).unwrap_or(false)
            }
            (None, EntryType::Link) => {
                // A target in a lower layer was copied up, and the stream has no content to compare that copy with.
                let target = extension
                    .link_target
                    .or_else(|| header.link_name_bytes().map(|it| it.into_owned()));
                let target = target.and_then(|it| normalize_path(&it).ok());
                target.is_some_and(|it| seen.contains(&it)) && extract::exists(&root, &path)
            }
            (None, EntryType::Char | EntryType::Block) => true, // They are not unpacked.
            (None, _) => extract::exists(&root, &path),
        };
        seen.insert(path.clone());
        // The last entry for a path counts.
        if is_equal {
            different.remove(&path);
        } else {
            different.insert(path);
        }
        Ok(())
    })?;
    Ok(different.is_empty())
}

fn has_content(
    root: &RootedDir,
    path: &Path,
    size: u64,
    content: &mut impl Read,
    [expected, actual]: &mut [Vec<u8>; 2],
) -> io::Result<bool> {
    let mut file =
        File::from(root.open_at(path, OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK)?);
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.len() != size {
        return Ok(false);
    }
    loop {
        let n = content.read(expected)?;
        file.read_exact(&mut actual[..n])?;
        if n == 0 || expected[..n] != actual[..n] {
            return Ok(n == 0);
        }
    }
}
