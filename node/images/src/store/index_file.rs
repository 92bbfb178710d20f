//! Reads and writes `index.json` and its copy, which has the same format.
//!
//! The names of imported images exist nowhere else, and garbage collection removes what the index lacks. The copy is
//! used only if the index is missing or damaged, because earlier versions do not update it.
//!
//! The first field, `checksum`, is the digest of the file's text without that field. It is optional, because earlier
//! versions ignore it and do not write it.
//!
//! One image that version 0.2.0 cannot parse would stop it from listing and collecting all the others. Such images are
//! therefore in the field `lenient`, which it ignores, so after a rollback they count as absent.

use std::path::Path;
use std::{fs, io};

use kactor_runtime::env::durable::{self, FileAccess};
use serde::{Deserialize, Serialize};

use super::StoreIndex;
use crate::digest::Digest;
use crate::error::{ImageError, IoContext};
use crate::manifest;

const FILE: &str = "index.json";
const COPY: &str = "index.copy.json";
const DESCRIPTION: &str = "the image store's index.json";
/// The text before the value of the checksum.
const CHECKSUM_PREFIX: &str = r#"{"checksum":""#;

/// Returns the index and a description of its damage, and repairs whichever of the two files is damaged.
pub(super) fn load(root: &Path) -> Result<(StoreIndex, Option<String>), ImageError> {
    let copy = read(&root.join(COPY));
    let is_copy_damaged = copy.is_err();
    let copy = copy.ok().flatten();
    let (index, is_restored) = match (read(&root.join(FILE)), &copy) {
        (Ok(Some(index)), Some(copy))
            if index.version <= 1 && !is_consistent(&index) && is_consistent(copy) =>
        {
            (copy.clone(), true)
        }
        (Ok(Some(index)), _) => (index, false),
        (Ok(None), None) if is_copy_damaged => {
            let damage = format!(
                "{DESCRIPTION} is missing and its copy is damaged, so all images must be pulled or imported again"
            );
            tracing::warn!("{damage}");
            return Ok((StoreIndex::default(), Some(damage)));
        }
        (Ok(None), None) => return Ok((StoreIndex::default(), None)),
        (Ok(None) | Err(_), Some(copy)) => (copy.clone(), true),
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
    let bytes = encode(&index);
    let is_current = |name: &str| fs::read(root.join(name)).is_ok_and(|it| it == bytes);
    if !(is_current(FILE) && is_current(COPY)) {
        let _ = save(root, &index); // A full disk must not prevent the start. The next change writes both files.
    }
    Ok((index, damage))
}

/// Whether every name refers to a listed manifest. This reveals an altered digest in a file without a checksum.
fn is_consistent(index: &StoreIndex) -> bool {
    index.tags.values().chain(index.digests.values()).all(|it| index.manifests.contains(it))
}

pub(super) fn save(root: &Path, index: &StoreIndex) -> Result<(), ImageError> {
    let (path, copy, bytes) = (root.join(FILE), root.join(COPY), encode(index));
    durable::replace(&path, &bytes, FileAccess::Everyone)
        .io_context(|| format!("writing {}", path.display()))?;
    if durable::replace(&copy, &bytes, FileAccess::Everyone).is_err() {
        let _ = fs::remove_file(&copy); // An outdated copy would let garbage collection remove newer images.
    }
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct IndexFile {
    #[serde(flatten)]
    strict: StoreIndex,
    #[serde(skip_serializing_if = "Option::is_none")]
    lenient: Option<StoreIndex>,
}

impl IndexFile {
    fn split(index: &StoreIndex) -> Self {
        let [strict, lenient] = [false, true].map(|is_lenient| {
            let belongs = |it: &Digest| index.lenient.contains(it) == is_lenient;
            let mut part = index.clone();
            part.manifests.retain(belongs);
            part.tags.retain(|_, it| belongs(it));
            part.digests.retain(|_, it| belongs(it));
            part
        });
        Self { strict, lenient: Some(lenient).filter(|it| !it.manifests.is_empty()) }
    }

    fn merge(self) -> StoreIndex {
        let (mut index, lenient) = (self.strict, self.lenient.unwrap_or_default());
        index.manifests.extend(lenient.manifests.iter().cloned());
        index.tags.extend(lenient.tags);
        index.digests.extend(lenient.digests);
        StoreIndex { lenient: lenient.manifests, ..index }
    }
}

fn encode(index: &StoreIndex) -> Vec<u8> {
    let text = manifest::serialize(&IndexFile::split(index));
    let mut bytes = format!("{CHECKSUM_PREFIX}{}\",", Digest::of(&text)).into_bytes();
    bytes.extend(text.iter().skip(1)); // The prefix has the opening brace.
    bytes
}

#[derive(Debug, thiserror::Error)]
enum IndexDecodeError {
    #[error("checksum mismatch")]
    ChecksumMismatch,
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

fn decode(bytes: &[u8]) -> Result<StoreIndex, IndexDecodeError> {
    if let Some(rest) = String::from_utf8_lossy(bytes).strip_prefix(CHECKSUM_PREFIX) {
        let (checksum, fields) = rest.split_once("\",").unwrap_or_default();
        if Digest::of(["{", fields].concat().as_bytes()).as_str() != checksum {
            return Err(IndexDecodeError::ChecksumMismatch);
        }
    }
    Ok(serde_json::from_slice::<IndexFile>(bytes)?.merge())
}

fn read(path: &Path) -> Result<Option<StoreIndex>, ImageError> {
    match fs::read(path) {
        Ok(bytes) => decode(&bytes).map(Some).map_err(|error| {
            let reason = format!(
                "{error}; move the file away, restart the host, and import again the images that were imported"
            );
            ImageError::malformed(DESCRIPTION, reason)
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(ImageError::io(format!("reading {}", path.display()), error)),
    }
}
