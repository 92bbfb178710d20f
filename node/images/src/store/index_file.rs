//! Reads and writes `index.json` and its copy, which has the same format.
//!
//! The names of imported images exist nowhere else, and garbage collection removes what the index lacks. The copy is
//! used only if the index is missing or damaged, because earlier versions do not update it.

use std::path::Path;
use std::{fs, io};

use kactor_runtime::env::durable::{self, FileAccess};

use super::StoreIndex;
use crate::error::{ImageError, IoContext};
use crate::manifest;

const FILE: &str = "index.json";
const COPY: &str = "index.copy.json";
const DESCRIPTION: &str = "the image store's index.json";

/// Returns the index and a description of its damage, and repairs whichever of the two files is damaged.
pub(super) fn load(root: &Path) -> Result<(StoreIndex, Option<String>), ImageError> {
    let copy = read(&root.join(COPY)).ok().flatten();
    let (index, is_restored) = match (read(&root.join(FILE)), &copy) {
        (Ok(Some(index)), Some(copy))
            if index.version <= 1 && !is_consistent(&index) && is_consistent(copy) =>
        {
            (copy.clone(), true)
        }
        (Ok(Some(index)), _) => (index, false),
        (Ok(None), None) => return Ok((StoreIndex::default(), None)),
        (Ok(None) | Err(ImageError::Malformed { .. }), Some(copy)) => (copy.clone(), true),
        (Err(error), _) => return Err(error),
    };
    if index.version > 1 {
        let reason = format!("version {} is newer than this kactor supports (1)", index.version);
        return Err(ImageError::malformed(DESCRIPTION, reason));
    }
    let damage = is_restored
        .then(|| format!("{DESCRIPTION} was missing or damaged, and was restored from its copy"));
    if let Some(damage) = &damage {
        tracing::warn!("{damage}");
    }
    if is_restored || copy.as_ref() != Some(&index) {
        let _ = save(root, &index); // A full disk must not prevent the start. The next change writes both files.
    }
    Ok((index, damage))
}

/// Whether every name refers to a listed manifest. The file has no checksum, but this reveals an altered digest.
fn is_consistent(index: &StoreIndex) -> bool {
    index.tags.values().chain(index.digests.values()).all(|it| index.manifests.contains(it))
}

pub(super) fn save(root: &Path, index: &StoreIndex) -> Result<(), ImageError> {
    let (path, copy, bytes) = (root.join(FILE), root.join(COPY), manifest::serialize(index));
    durable::replace(&path, &bytes, FileAccess::Everyone)
        .io_context(|| format!("writing {}", path.display()))?;
    if durable::replace(&copy, &bytes, FileAccess::Everyone).is_err() {
        let _ = fs::remove_file(&copy); // An outdated copy would let garbage collection remove newer images.
    }
    Ok(())
}

fn read(path: &Path) -> Result<Option<StoreIndex>, ImageError> {
    match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| {
            let reason = format!(
                "{error}; move the file away, restart the host, and import again the images that were imported"
            );
            ImageError::malformed(DESCRIPTION, reason)
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(ImageError::io(format!("reading {}", path.display()), error)),
    }
}
