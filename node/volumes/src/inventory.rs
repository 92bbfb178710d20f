//! Lists the volumes in a data directory from the disk alone, so that it works on a host that is stopped or has left.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::local_dir::volumes_dir;
use crate::trash::Trash;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredVolume {
    pub is_trashed: bool,
    pub dir: PathBuf,
    /// `NAMESPACE/NAME`, if the disk records it.
    pub claim: Option<String>,
}

/// Returns the volumes below the kubelet directory `root`, and then those in its trash.
pub fn list(root: &Path) -> io::Result<Vec<StoredVolume>> {
    let trash = Trash::new(root.to_owned());
    // The records only supply names. Data whose record is damaged is listed too.
    let records = trash.entries().unwrap_or_default();
    let parent = volumes_dir(root);
    let mut volumes = Vec::new();
    for (parent, is_trashed) in [(parent.join(".trash"), true), (parent, false)] {
        let entries = match fs::read_dir(parent) {
            Err(it) if matches!(it.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                continue;
            }
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            // No volume's name starts with a dot, and a link's data is elsewhere.
            if entry.file_name().to_string_lossy().starts_with('.') || !entry.file_type()?.is_dir()
            {
                continue;
            }
            let dir = entry.path();
            let record = records.iter().find(|it| trash.data_dir(it) == dir);
            let claim = record.map(|it| format!("{}/{}", it.namespace, it.claim));
            volumes.push(StoredVolume { is_trashed, dir, claim });
        }
    }
    volumes.sort();
    Ok(volumes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_volumes_and_trash_but_no_links_or_scratch() {
        let temp = tempfile::tempdir().unwrap();
        let (root, parent) = (temp.path(), volumes_dir(temp.path()));
        assert!(list(root).unwrap().is_empty());
        for dir in ["c", ".backup/c", ".trash/a", ".trash/b", "../volume-trash"] {
            fs::create_dir_all(parent.join(dir)).unwrap();
        }
        std::os::unix::fs::symlink(root, parent.join("link")).unwrap();
        let record = r#"{"version":1,"volume":"a","uid":"u","namespace":"shop","claim":"db","deletedAtMs":1}"#;
        fs::write(root.join("volume-trash/a.json"), record).unwrap();
        let expected =
            [(false, "c", None), (true, ".trash/a", Some("shop/db")), (true, ".trash/b", None)];
        let expected = expected.map(|(is_trashed, dir, claim)| StoredVolume {
            is_trashed,
            dir: parent.join(dir),
            claim: claim.map(str::to_owned),
        });
        assert_eq!(list(root).unwrap(), expected);
    }
}
