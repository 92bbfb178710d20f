//! Records which credentials pulled each image, so that a pod cannot use a cached image that it could not have pulled.
//!
//! Implements the kubelet's `NeverVerifyPreloadedImages` policy: preloaded images and images pulled anonymously are
//! available to all pods. Any other image is available to pods with the same credentials or the same Secret, or whose
//! own credentials the registry accepts. The intent to pull is recorded first, so that an image pulled just before a
//! crash is not mistaken for a preloaded one.
//!
//! The records are stored in one file next to the images, which is replaced atomically. Credentials are stored only as
//! hashes. The methods do blocking I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kactor_drivers::{Image, RegistryAuth};
use kactor_runtime::env::durable::{self, FileAccess};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::error::{ImageError, IoContext};
use crate::manifest;
use crate::reference::ImageReference;

const VERSION: u32 = 1;
/// Once this many images are recorded, the records of deleted images are pruned.
const PRUNE_THRESHOLD: usize = 500;
/// Images beyond this limit are not recorded, and are verified with their registry every time.
const IMAGES_MAX: usize = 10_000;
/// Maximum number of credentials recorded per image and repository.
const CREDENTIALS_MAX: usize = 100;
/// Maximum number of interrupted pulls to remember.
const INTERRUPTED_MAX: usize = 1000;

/// Identifies the credentials of a pull secret, or a ServiceAccount (`PullServiceAccount::pull_credentials`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PullCredentials {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// Hash of the credentials sent to the registry.
    pub hash: Digest,
}

impl PullCredentials {
    pub fn hash(auth: &RegistryAuth) -> Digest {
        let text = match auth {
            RegistryAuth::Anonymous => "anonymous".to_owned(),
            RegistryAuth::Basic { username, password } => format!("basic\0{username}\0{password}"),
            RegistryAuth::Bearer { token } => format!("bearer\0{token}"),
        };
        Digest::of(text.as_bytes())
    }

    fn is_same_secret(&self, other: &Self) -> bool {
        (&self.namespace, &self.name, &self.uid) == (&other.namespace, &other.name, &other.uid)
    }
}

/// Which pods may use an image under one repository name. The JSON key `everybody` (`is_public`) is fixed by the stored
/// format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageAccess {
    #[serde(rename = "everybody")]
    pub is_public: bool,
    pub credentials: Vec<PullCredentials>,
}

impl ImageAccess {
    const PUBLIC: Self = Self { is_public: true, credentials: Vec::new() };

    /// Returns the first of `pod_credentials` that grants access. A matching hash or a matching Secret is enough, since
    /// Secrets get rotated and copied to other namespaces.
    pub fn granted_by<'a>(
        &self,
        pod_credentials: &'a [PullCredentials],
    ) -> Option<&'a PullCredentials> {
        pod_credentials.iter().find(|it| {
            self.credentials
                .iter()
                .any(|recorded| recorded.hash == it.hash || recorded.is_same_secret(it))
        })
    }

    /// Grants access to these credentials. `None` means an anonymous pull, which grants access to all pods.
    fn allow(&mut self, credentials: Option<&PullCredentials>) {
        let Some(credentials) = credentials else {
            *self = Self::PUBLIC;
            return;
        };
        if self.is_public {
            return;
        }
        self.credentials.retain(|it| !it.is_same_secret(credentials));
        if self.credentials.len() < CREDENTIALS_MAX {
            self.credentials.push(credentials.clone());
            self.credentials.sort();
        }
    }
}

/// The file's version, which is parsed first because other versions may have other fields.
#[derive(Deserialize)]
struct FileVersion {
    version: u32,
}

/// The contents of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PullRecordsFile {
    version: u32,
    /// Full names of the images whose pull has started but not finished. The JSON key `under_way` is fixed by the
    /// stored format.
    #[serde(rename = "under_way")]
    in_progress: BTreeSet<String>,
    /// By image ID, then by `registry/repository`.
    images: BTreeMap<String, BTreeMap<String, ImageAccess>>,
}

#[derive(Debug, Default)]
struct PullRecordsState {
    saved: PullRecordsFile,
    /// The number of running pulls in this process, by name.
    running: BTreeMap<String, u32>,
    /// Names whose pull was interrupted. The outcome stays unknown until a pull succeeds.
    interrupted: BTreeSet<String>,
}

/// The pull records of one node. The default value keeps them only in memory.
#[derive(Debug, Default)]
pub struct PullRecords {
    path: Option<PathBuf>,
    /// Records were lost with a corrupt or missing file, so a pulled image without a record may be private.
    has_lost_records: bool,
    state: Mutex<PullRecordsState>,
}

impl PullRecords {
    /// Loads the records. If there never was a file, all present images count as preloaded. A corrupt file is moved
    /// aside, and a lost one leaves an empty file in the same place. While that exists, an image without a record must
    /// be pulled again.
    pub fn open(path: &Path) -> Result<Self, ImageError> {
        let saved = match fs::read(path) {
            Ok(bytes) => parse_file(path, &bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => PullRecordsFile::default(),
            Err(error) => {
                return Err(ImageError::io(format!("reading {}", path.display()), error));
            }
        };
        detect_loss(path).io_context(|| format!("recording the loss of {}", path.display()))?;
        let interrupted = saved.in_progress.clone();
        let state = PullRecordsState { saved, interrupted, ..PullRecordsState::default() };
        let damaged = damaged_path(path);
        let has_lost_records = damaged.exists();
        if has_lost_records {
            tracing::warn!(
                file = %damaged.display(),
                "image pull records were lost, so pods must pull cached images again; to let every pod use \
                     those images, remove the file and restart kactor"
            );
        }
        Ok(Self { path: Some(path.to_owned()), has_lost_records, state: Mutex::new(state) })
    }

    /// Returns whether the records are persisted, in which case calls may block.
    pub fn has_file(&self) -> bool {
        self.path.is_some()
    }

    /// Returns which pods may use a present image under the name `reference`.
    pub fn access(&self, image: &Image, reference: &str) -> ImageAccess {
        if image.digests.is_empty() {
            return ImageAccess::PUBLIC; // The image was not pulled from a registry.
        }
        let (full_name, repository) = full_and_repository_names(reference);
        let state = self.lock();
        // The pod may use another name than the pull that stored the image.
        let is_in_progress = || {
            let names = image.tags.iter().chain(&image.digests);
            let mut names = names.map(|it| full_and_repository_names(it).0);
            state.saved.in_progress.contains(&full_name)
                || names.any(|it| state.saved.in_progress.contains(&it))
        };
        match state.saved.images.get(&image.id) {
            Some(by_name) => by_name.get(&repository).cloned().unwrap_or_default(),
            None if self.has_lost_records || is_in_progress() => ImageAccess::default(),
            None => ImageAccess::PUBLIC,
        }
    }

    /// Records the intent to pull. Until the outcome is recorded, no pod may use an unrecorded image with this name.
    pub fn begin_pull(self: &Arc<Self>, reference: &str) -> Result<PullIntent, ImageError> {
        let (full_name, _) = full_and_repository_names(reference);
        let mut state = self.lock();
        let mut next = state.saved.clone();
        if state.interrupted.len() >= INTERRUPTED_MAX
            && let Some(first) = state.interrupted.pop_first()
            && !state.running.contains_key(&first)
        {
            next.in_progress.remove(&first);
        }
        next.in_progress.insert(full_name.clone());
        self.save(&mut state, next)?;
        *state.running.entry(full_name.clone()).or_default() += 1;
        Ok(PullIntent { records: self.clone(), full_name, is_finished: false })
    }

    /// Grants these credentials access to the image. `None` grants access to all pods.
    pub fn allow(
        &self,
        id: &str,
        reference: &str,
        credentials: Option<&PullCredentials>,
    ) -> Result<(), ImageError> {
        let mut state = self.lock();
        let next = with_access(&state.saved, id, reference, credentials);
        self.save(&mut state, next)
    }

    /// Returns all recorded image IDs once there are enough to prune. The caller passes the IDs of deleted images to
    /// `remove_records`.
    pub fn prune_candidates(&self) -> BTreeSet<String> {
        let state = self.lock();
        let ids = state.saved.images.keys();
        if ids.len() < PRUNE_THRESHOLD { BTreeSet::new() } else { ids.cloned().collect() }
    }

    /// Removes the records of deleted images. Pass only IDs from `prune_candidates`: removing the record of an image
    /// that was just pulled would expose it to all pods.
    pub fn remove_records(&self, deleted_ids: &BTreeSet<String>) -> Result<(), ImageError> {
        let mut state = self.lock();
        let mut next = state.saved.clone();
        next.images.retain(|id, _| !deleted_ids.contains(id));
        self.save(&mut state, next)
    }

    fn lock(&self) -> MutexGuard<'_, PullRecordsState> {
        self.state.lock()
    }

    fn save(
        &self,
        state: &mut PullRecordsState,
        mut next: PullRecordsFile,
    ) -> Result<(), ImageError> {
        next.version = VERSION;
        if next == state.saved {
            return Ok(());
        }
        if let Some(path) = &self.path {
            let bytes = manifest::serialize(&next);
            durable::create_dir_all(path.parent().unwrap_or(Path::new(".")))
                .and_then(|()| durable::replace(path, &bytes, FileAccess::Owner))
                .and_then(|()| write_marker(path))
                .io_context(|| format!("writing {}", path.display()))?;
        }
        state.saved = next;
        Ok(())
    }
}

fn damaged_path(path: &Path) -> PathBuf {
    path.with_extension("json.damaged")
}

/// An empty file that tells lost records from those of a node that never had any.
fn marker_path(path: &Path) -> PathBuf {
    path.with_extension("json.expected")
}

fn write_marker(path: &Path) -> io::Result<()> {
    let marker = marker_path(path);
    if marker.exists() { Ok(()) } else { durable::replace(&marker, b"", FileAccess::Owner) }
}

/// If the records are gone, turns their marker into the file that stands for lost records.
fn detect_loss(path: &Path) -> io::Result<()> {
    let (marker, damaged) = (marker_path(path), damaged_path(path));
    if path.try_exists()? {
        // Earlier versions wrote no marker. A full disk must not prevent the start, and the next save tries again.
        let _ = write_marker(path);
        return Ok(());
    }
    match (marker.try_exists()?, damaged.try_exists()?) {
        (false, _) => Ok(()),
        (true, false) => durable::rename_synced(&marker, &damaged),
        (true, true) => fs::remove_file(&marker),
    }
}

fn parse_file(path: &Path, bytes: &[u8]) -> Result<PullRecordsFile, ImageError> {
    let name = path.display().to_string();
    if let Ok(FileVersion { version }) = manifest::parse_exact::<FileVersion>(&name, bytes)
        && version > VERSION
    {
        let reason = format!("version {version} is newer than this kactor supports ({VERSION})");
        return Err(ImageError::malformed(name, reason));
    }
    match manifest::parse_exact::<PullRecordsFile>(&name, bytes) {
        Ok(saved) => Ok(saved),
        Err(error) => {
            durable::rename_synced(path, &damaged_path(path))
                .io_context(|| format!("moving {name} aside"))?;
            tracing::warn!(%error, "the image pull records are corrupt");
            Ok(PullRecordsFile::default())
        }
    }
}

fn with_access(
    saved: &PullRecordsFile,
    id: &str,
    reference: &str,
    credentials: Option<&PullCredentials>,
) -> PullRecordsFile {
    let mut next = saved.clone();
    if next.images.contains_key(id) || next.images.len() < IMAGES_MAX {
        let by_name = next.images.entry(id.to_owned()).or_default();
        by_name.entry(full_and_repository_names(reference).1).or_default().allow(credentials);
    }
    next
}

/// Returns the full name and the repository name of a reference. An image ID is returned as both.
fn full_and_repository_names(reference: &str) -> (String, String) {
    match reference.parse::<ImageReference>() {
        Ok(it) if reference.parse::<Digest>().is_err() => (it.canonical().to_string(), it.name()),
        _ => (reference.to_owned(), reference.to_owned()),
    }
}

/// A running pull. If it is dropped without an outcome, it counts as interrupted, since it may have stored its image.
pub struct PullIntent {
    records: Arc<PullRecords>,
    full_name: String,
    is_finished: bool,
}

impl PullIntent {
    /// Records that the pull stored `image`, with these credentials or anonymously.
    pub fn record_success(
        mut self,
        image: &Image,
        credentials: Option<&PullCredentials>,
    ) -> Result<(), ImageError> {
        let records = self.records.clone();
        let mut state = records.lock();
        let mut next = with_access(&state.saved, &image.id, &self.full_name, credentials);
        if next.images.contains_key(&image.id) && is_last_pull(&state, &self.full_name) {
            next.in_progress.remove(&self.full_name);
        }
        if let Err(error) = records.save(&mut state, next) {
            // The intent protects the image only until its tag moves, so keep the record for the next save.
            state.saved = with_access(&state.saved, &image.id, &self.full_name, credentials);
            return Err(error);
        }
        state.interrupted.remove(&self.full_name);
        self.finish(&mut state);
        Ok(())
    }

    /// Records that the pull stored nothing.
    pub fn record_failure(mut self) -> Result<(), ImageError> {
        let records = self.records.clone();
        let mut state = records.lock();
        let mut next = state.saved.clone();
        if is_last_pull(&state, &self.full_name) && !state.interrupted.contains(&self.full_name) {
            next.in_progress.remove(&self.full_name);
        }
        records.save(&mut state, next)?;
        self.finish(&mut state);
        Ok(())
    }

    fn finish(&mut self, state: &mut PullRecordsState) {
        self.is_finished = true;
        if let Some(n) = state.running.get_mut(&self.full_name) {
            *n -= 1;
            if *n == 0 {
                state.running.remove(&self.full_name);
            }
        }
    }
}

impl Drop for PullIntent {
    fn drop(&mut self) {
        if !self.is_finished {
            let records = self.records.clone();
            let mut state = records.lock();
            state.interrupted.insert(self.full_name.clone());
            self.finish(&mut state);
        }
    }
}

fn is_last_pull(state: &PullRecordsState, full_name: &str) -> bool {
    state.running.get(full_name).is_none_or(|it| *it <= 1)
}

#[cfg(test)]
mod tests;
