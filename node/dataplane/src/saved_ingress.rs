//! Saves the ingress configuration without writing all of it for each change.
//!
//! A large configuration is written once, and a second file holds the difference from it. When that has grown, the
//! whole is written again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kactor_ingress::{IngressSpec, IngressUpdate};
use serde::{Deserialize, Serialize};

use crate::state_files::{self, SavedState};

/// A smaller configuration is always written in full.
const SPLIT_BYTES_MIN: usize = 256 << 10;
const CHANGES_BYTES_MAX: usize = 256 << 10;

#[derive(Serialize, Deserialize)]
struct SavedChanges {
    /// The `fingerprint` of the file that the changes apply to.
    base: String,
    changes: IngressUpdate,
}

impl SavedState for SavedChanges {
    const NAME: &str = "changes of the ingress configuration";
    const FORMAT: u32 = 1;
}

/// What this process has written.
#[derive(Default)]
pub struct SavedIngress {
    /// The content of the main file and its fingerprint, if it is large.
    base: Option<(Arc<IngressSpec>, String)>,
    /// The main file is out of date by itself. An older kactor reads only that one.
    pub has_changes: bool,
}

fn changes_file(path: &Path) -> PathBuf {
    path.with_file_name("ingress-changes.json")
}

/// The start of the file, which has the checksum of the rest.
fn fingerprint(path: &Path) -> Option<String> {
    let mut start = [0; 64];
    std::io::Read::read_exact(&mut std::fs::File::open(path).ok()?, &mut start).ok()?;
    Some(String::from_utf8_lossy(&start).into_owned())
}

/// On failure, logs a warning and returns `None`.
pub fn read(path: &Path) -> Option<IngressSpec> {
    let (base, changes_file) = (state_files::read::<IngressSpec>(path)?, changes_file(path));
    if !changes_file.exists() {
        return Some(base);
    }
    // Without its changes, the configuration could lack an access rule.
    let saved: SavedChanges = state_files::read(&changes_file)?;
    match fingerprint(path) == Some(saved.base) {
        true => saved.changes.apply(Some(&base)).ok(),
        false => Some(base),
    }
}

impl SavedIngress {
    /// Returns the number of bytes that were written. Blocks.
    pub fn write(&mut self, path: &Path, spec: Option<Arc<IngressSpec>>) -> anyhow::Result<usize> {
        // The previous dataplane process may have replaced the file.
        if let Some((spec, (old, base))) = spec.as_ref().zip(self.base.as_ref())
            && fingerprint(path).as_ref() == Some(base)
        {
            let changes = IngressUpdate::between(Some(old), spec);
            let encoded = state_files::encode(&SavedChanges { base: base.clone(), changes });
            if encoded.get().len() <= CHANGES_BYTES_MAX {
                self.has_changes = true;
                state_files::write(&changes_file(path), Some(&encoded))?;
                return Ok(encoded.get().len());
            }
        }
        self.base = None;
        let encoded = spec.as_deref().map(state_files::encode);
        state_files::write(path, encoded.as_deref())?;
        state_files::write(&changes_file(path), None)?;
        let bytes = encoded.map_or(0, |it| it.get().len());
        let base = spec.filter(|_| bytes >= SPLIT_BYTES_MIN).zip(fingerprint(path));
        *self = Self { base, has_changes: false };
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPEC: &str = include_str!("../../../tests/data/formats/dataplane-ingress-1.json");
    const CHANGES: &str =
        include_str!("../../../tests/data/formats/dataplane-ingress-changes-1.json");

    #[test]
    fn change_of_a_large_configuration_is_written_by_itself() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("ingress.json");
        let IngressSpec { listen, proxy } = state_files::decode(SPEC).unwrap();
        let mut config = proxy.to_config();
        config.routes[0].1.source = "a".repeat(SPLIT_BYTES_MIN);
        let first = IngressSpec { listen, proxy: config.into() };
        let golden: SavedChanges = state_files::decode(CHANGES).unwrap();
        let second = golden.changes.apply(Some(&first)).unwrap();
        assert_eq!(second.proxy.to_config().routes.len(), 1);

        let mut saved = SavedIngress::default();
        assert!(saved.write(&path, Some(Arc::new(first.clone()))).unwrap() > SPLIT_BYTES_MIN);
        assert!(saved.write(&path, Some(Arc::new(second.clone()))).unwrap() < 1000);
        assert!(read(&path) == Some(second));
        assert!(state_files::read::<IngressSpec>(&path) == Some(first));

        std::fs::write(&path, SPEC).unwrap();
        assert_eq!(read(&path), state_files::decode(SPEC), "the changes belong to another file");
        saved.write(&path, None).unwrap();
        assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 0);
    }
}
