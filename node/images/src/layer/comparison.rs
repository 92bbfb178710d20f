//! Compares an unpacked layer with its tar stream, to find what a power cut or an interrupted removal has taken from
//! it, and what an earlier version has left out.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use tar::EntryType;

use super::budget::EntryBudget;
use super::{
    AUFS_METADATA_PREFIX, LayerLimits, WHITEOUT_PREFIX, decompress, extract, for_each_entry, xattrs,
};
use crate::error::{ImageError, IoContext};
use crate::rooted_dir::{RootedDir, clean_path};

const CHUNK_BYTES: usize = 64 * 1024;

/// Whether `dir`, an overlayfs layer, has every entry of `stream` with its content and ACLs. An unusual layer, such
/// as one that replaces its own directories, may be reported as different although it is intact.
pub fn is_unpacked(stream: impl Read, dir: &Path, limits: LayerLimits) -> Result<bool, ImageError> {
    let root = RootedDir::open(dir).io_context(|| format!("opening {}", dir.display()))?;
    let (mut different, mut seen) = (BTreeSet::new(), BTreeSet::<PathBuf>::new());
    let mut buffers = [vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]];
    let mut budget = EntryBudget::new("the layer", limits);
    let mut tar_stream = decompress(stream)?;
    for_each_entry(&mut tar_stream, "the layer", limits.entries_max, |entry, content| {
        let path = clean_path(&entry.path)
            .map_err(|it| ImageError::malformed("the layer", it.reason()))?;
        let name = path.file_name().unwrap_or_default().as_bytes();
        let is_equal = match (name.strip_prefix(WHITEOUT_PREFIX), entry.kind) {
            _ if path.iter().any(|it| it.as_bytes().starts_with(AUFS_METADATA_PREFIX)) => true,
            (Some(hidden), _) => {
                extract::exists(&root, &path.with_file_name(OsStr::from_bytes(hidden)))
            }
            (None, EntryType::Regular) => {
                has_content(&root, &path, entry.size, content, &mut buffers).unwrap_or(false)
            }
            (None, EntryType::Link) => {
                // A target in a lower layer was copied up, and the stream has no content to compare that copy with.
                clean_path(&entry.link_target).is_ok_and(|it| seen.contains(&it))
                    && extract::exists(&root, &path)
            }
            (None, EntryType::Char | EntryType::Block) => true, // They are not unpacked.
            (None, _) => extract::exists(&root, &path),
        };
        let lacks_acl = !entry.metadata.xattrs.is_empty()
            && root
                .open_at(&path, OFlags::PATH | OFlags::NOFOLLOW)
                .is_ok_and(|it| xattrs::lacks_acl(&it, &entry.metadata));
        seen.insert(budget.keep_path(&path)?);
        // The last entry for a path counts.
        if is_equal && !lacks_acl {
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
    let Some(mut file) = root.open_regular(path, OFlags::NOFOLLOW)? else { return Ok(false) };
    if file.metadata()?.len() != size {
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
