//! Lists the volumes in a data directory from the disk alone, so that it works on a host that is stopped or has left.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use kactor_protocol::node_calls::ClaimName;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::local_dir::volumes_dir;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredVolume {
    pub is_trashed: bool,
    pub dir: PathBuf,
    /// `NAMESPACE/NAME`, if the disk records it.
    pub claim: Option<String>,
}

/// The part of a label that names the claim. `node/local-volumes/owner` defines the files and their places.
#[derive(Deserialize)]
struct LabelClaim {
    claim: ClaimName,
}

/// The same part of a trash record.
#[derive(Deserialize)]
struct RecordClaim {
    namespace: String,
    claim: String,
}

/// The files only supply names. Data whose file is damaged is listed too.
fn read<T: DeserializeOwned>(file: PathBuf) -> Option<T> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}

/// Leaves out links, whose data is elsewhere.
fn subdirectories(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(it) if matches!(it.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(Vec::new());
        }
        entries => entries?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    Ok(names)
}

/// Returns the volumes below the kubelet directory `root`, and then those in its trash.
pub fn list(root: &Path) -> io::Result<Vec<StoredVolume>> {
    let (parent, mut volumes) = (volumes_dir(root), Vec::new());
    let is_volume = |name: &String| !name.starts_with('.');
    for name in subdirectories(&parent)?.into_iter().filter(is_volume) {
        let label = read::<LabelClaim>(parent.join(format!(".copies/{name}.json")));
        let claim = label.map(|it| it.claim.to_string());
        volumes.push(StoredVolume { is_trashed: false, dir: parent.join(name), claim });
    }
    let trash = parent.join(".trash");
    let slots = subdirectories(&trash)?.into_iter().filter(|it| !is_volume(it));
    for slot in slots.chain([String::new()]) {
        for name in subdirectories(&trash.join(&slot))?.into_iter().filter(is_volume) {
            let record = read::<RecordClaim>(root.join(format!("volume-trash/{name}{slot}.json")));
            let claim = record.map(|it| format!("{}/{}", it.namespace, it.claim));
            volumes.push(StoredVolume {
                is_trashed: true,
                dir: trash.join(&slot).join(name),
                claim,
            });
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
        for dir in
            ["c", ".backup/c", ".trash/a", ".trash/.7/b", ".copies/removing", "../volume-trash"]
        {
            fs::create_dir_all(parent.join(dir)).unwrap();
        }
        std::os::unix::fs::symlink(root, parent.join("link")).unwrap();
        let record = r#"{"version":1,"volume":"a","uid":"u","namespace":"shop","claim":"db","deletedAtMs":1}"#;
        fs::write(root.join("volume-trash/a.json"), record).unwrap();
        let label = r#"{"claim":{"namespace":"shop","name":"web"}}"#;
        fs::write(parent.join(".copies/c.json"), label).unwrap();
        let expected = [
            (false, "c", Some("shop/web")),
            (true, ".trash/.7/b", None),
            (true, ".trash/a", Some("shop/db")),
        ];
        let expected = expected.map(|(is_trashed, dir, claim)| StoredVolume {
            is_trashed,
            dir: parent.join(dir),
            claim: claim.map(str::to_owned),
        });
        assert_eq!(list(root).unwrap(), expected);
    }
}
