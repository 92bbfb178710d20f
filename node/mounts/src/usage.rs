//! Measures a directory's disk usage like `du`: in blocks, counting hard-linked files once.
//!
//! Containers can change the directory during the walk and may try to redirect the walk with symlinks;
//! `kactor_runtime::env::tree` guards against that.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kactor_runtime::env::tree;

/// The unit of `st_blocks`, regardless of the file system's block size.
const BLOCK_BYTES: u64 = 512;

/// Returns the disk usage of the directory's contents, or 0 if it does not exist.
pub fn used_bytes(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0_u64;
    let mut seen = BTreeSet::new();
    let walked = tree::walk(dir, |_, entry| {
        let Ok(metadata) = entry.metadata() else { return };
        if metadata.nlink() == 1
            || metadata.is_dir()
            || seen.insert((metadata.dev(), metadata.ino()))
        {
            bytes = bytes.saturating_add(metadata.blocks().saturating_mul(BLOCK_BYTES));
        }
    });
    match walked {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(bytes),
    }
}

/// Returns the disk usage of the regular files directly in `dir`.
pub fn top_level_file_bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let files = entries.filter_map(|it| it.metadata().ok()).filter(|it| it.is_file());
    files.map(|it| it.blocks().saturating_mul(BLOCK_BYTES)).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::path::PathBuf;

    use super::*;
    use crate::confined_dir::ConfinedDir;

    #[test]
    fn counts_hard_links_once_and_deep_files_but_not_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("volume");
        fs::create_dir(&root).unwrap();
        assert_eq!(used_bytes(&dir.path().join("none")).unwrap(), 0);
        fs::write(dir.path().join("outside"), vec![1; 8 << 20]).unwrap();
        symlink(dir.path(), root.join("symlink")).unwrap();
        fs::write(root.join("big"), vec![1; 1 << 20]).unwrap();
        fs::hard_link(root.join("big"), root.join("hard-link")).unwrap();
        let used = used_bytes(&root).unwrap();
        assert!((1 << 20..2 << 20).contains(&used), "{used}");

        // Deeper than PATH_MAX.
        let mut current = ConfinedDir::open(&root).unwrap();
        let component = PathBuf::from("x".repeat(200));
        for _ in 0..30 {
            current = ConfinedDir::from_fd(current.create_dirs(&component, 0o755).unwrap());
        }
        let mut file = current.create(Path::new("deep"), 0o644).unwrap();
        std::io::Write::write_all(&mut file, &vec![1; 2 << 20]).unwrap();
        let used = used_bytes(&root).unwrap();
        assert!((3 << 20..4 << 20).contains(&used), "{used}");
    }
}
