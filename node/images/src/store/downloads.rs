//! Deduplicates and resumes blob downloads, so that a node does not download anything twice.
//!
//! Pulls that need the same blob are serialized, so the later ones find it in the store. A download is written to
//! `downloads/<hex>` and resumes there after an interruption. The content of a failed pull is protected from garbage
//! collection for a while, because the pod will retry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use futures::lock::{Mutex as AsyncMutex, OwnedMutexGuard};
use kactor_runtime::env::durable;
use kactor_runtime::yield_now;
use parking_lot::Mutex;

use super::{ImageStore, SPACE_CHECK_INTERVAL_BYTES};
use crate::digest::{Digest, HashingStream};
use crate::error::{ImageError, IoContext};

pub(super) const DIR: &str = "downloads";
/// Maximum number of failed pulls whose content is kept. The oldest is dropped first.
const FAILED_PULLS_MAX: usize = 64;
/// Maximum number of manifests whose repository is remembered, in addition to those of registered images.
const FETCHED_MANIFESTS_MAX: usize = 1024;

/// One lock for each digest that is in use.
#[derive(Default)]
pub(super) struct DigestLocks<L>(Mutex<BTreeMap<Digest, Weak<L>>>);

impl<L: Default> DigestLocks<L> {
    pub fn is_in_use(&self, digest: &Digest) -> bool {
        self.0.lock().get(digest).is_some_and(|it| it.strong_count() > 0)
    }

    pub fn get(&self, digest: &Digest) -> Arc<L> {
        let mut locks = self.0.lock();
        locks.retain(|_, it| it.strong_count() > 0);
        locks.get(digest).and_then(Weak::upgrade).unwrap_or_else(|| {
            let new = Arc::<L>::default();
            locks.insert(digest.clone(), Arc::downgrade(&new));
            new
        })
    }
}

#[derive(Default)]
pub(super) struct Downloads {
    locks: DigestLocks<AsyncMutex<()>>,
    failed_pulls: Mutex<VecDeque<FailedPull>>,
    /// The repository and digest of each recently downloaded manifest.
    fetched_manifests: Mutex<VecDeque<(String, Digest)>>,
}

struct FailedPull {
    reference: String,
    content: BTreeSet<Digest>,
    /// Set by `expire_failed_pulls`, whose next call removes the entry.
    is_stale: bool,
}

impl Downloads {
    /// Returns the file names of all content retained for failed pulls.
    pub fn retained(&self) -> BTreeSet<String> {
        let pulls = self.failed_pulls.lock();
        pulls.iter().flat_map(|it| &it.content).map(|it| it.hex().to_owned()).collect()
    }

    /// Releases the content of failed pulls, when disk space is needed.
    pub fn release_retained(&self) {
        self.failed_pulls.lock().clear();
    }
}

impl ImageStore {
    /// Waits until no other pull downloads this content.
    pub(crate) async fn lock_download(&self, digest: &Digest) -> OwnedMutexGuard<()> {
        self.downloads.locks.get(digest).lock_owned().await
    }

    /// Records the outcome of a pull. `content` holds the digests that a failed pull needed, and is empty if nothing
    /// should be retained.
    pub(crate) fn retain_for_retry(&self, reference: &str, mut content: BTreeSet<Digest>) {
        let mut pulls = self.downloads.failed_pulls.lock();
        let earlier = pulls.iter().position(|it| it.reference == reference);
        let earlier = earlier.and_then(|it| pulls.remove(it));
        if content.is_empty() {
            return;
        }
        // If this attempt failed sooner than the previous one, keep what the previous attempt downloaded.
        if let Some(earlier) = earlier.filter(|it| content.is_subset(&it.content)) {
            content = earlier.content;
        }
        if pulls.len() >= FAILED_PULLS_MAX {
            pulls.pop_front();
        }
        pulls.push_back(FailedPull { reference: reference.to_owned(), content, is_stale: false });
    }

    /// Call this periodically. Removes the failed pulls that were not retried since the previous call. Returns whether
    /// any were removed, in which case `prune` can free their content.
    pub fn expire_failed_pulls(&self) -> bool {
        let mut pulls = self.downloads.failed_pulls.lock();
        let n_before = pulls.len();
        pulls.retain_mut(|it| !std::mem::replace(&mut it.is_stale, true));
        pulls.len() < n_before
    }

    pub(crate) fn record_manifest(&self, repository: &str, digest: &Digest) {
        let mut fetched = self.downloads.fetched_manifests.lock();
        if fetched.len() >= FETCHED_MANIFESTS_MAX {
            fetched.pop_front();
        }
        fetched.push_back((repository.to_owned(), digest.clone()));
    }

    /// Returns whether the manifest is in the store and came from this repository. Any registry can claim any digest,
    /// and that must not grant access to another repository's private image.
    pub(crate) fn has_manifest_from(&self, repository: &str, digest: &Digest) -> bool {
        let is_registered = self.lock().digests.iter().any(|(name, manifest)| {
            name.split_once('@').is_some_and(|(name, pinned)| {
                name == repository && (pinned == digest.as_str() || manifest == digest)
            })
        });
        let fetched = self.downloads.fetched_manifests.lock();
        let is_fetched = fetched.iter().any(|(name, it)| name == repository && it == digest);
        (is_registered || is_fetched) && self.has_blob(digest)
    }

    /// Opens the download of a blob, positioned after the bytes that earlier attempts have written. The caller holds
    /// `lock_download`.
    pub(crate) async fn open_download(&self, digest: &Digest) -> Result<Download<'_>, ImageError> {
        self.available_bytes()?;
        let path = self.root.join(DIR).join(digest.hex());
        let context = || format!("reading {}", path.display());
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path);
        let mut file = HashingStream::new(file.io_context(context)?);
        let mut buffer = vec![0_u8; 1 << 20];
        while file.read(&mut buffer).io_context(context)? > 0 {
            yield_now().await;
        }
        Ok(Download { store: self, digest: digest.clone(), path, file, len_at_last_space_check: 0 })
    }
}

/// A blob that is being downloaded. Dropping it keeps the file for the next attempt.
pub(crate) struct Download<'a> {
    store: &'a ImageStore,
    digest: Digest,
    path: PathBuf,
    file: HashingStream<File>,
    /// The length at which the free space was last checked.
    len_at_last_space_check: u64,
}

impl Download<'_> {
    pub fn n_bytes(&self) -> u64 {
        self.file.n_bytes()
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        if self.n_bytes() - self.len_at_last_space_check > SPACE_CHECK_INTERVAL_BYTES {
            self.store.available_bytes()?;
            self.len_at_last_space_check = self.n_bytes();
        }
        self.file.write_all(bytes).io_context(|| format!("writing {}", self.path.display()))
    }

    /// Discards what was downloaded so far.
    pub fn restart(&mut self) -> Result<(), ImageError> {
        let file =
            File::create(&self.path).io_context(|| format!("emptying {}", self.path.display()))?;
        self.file = HashingStream::new(file);
        self.len_at_last_space_check = 0;
        Ok(())
    }

    /// Moves the blob into the store, or removes it if its digest does not match.
    pub fn finish(self, name: &str) -> Result<(), ImageError> {
        let (actual, _, file) = self.file.finish();
        if actual != self.digest {
            fs::remove_file(&self.path)
                .io_context(|| format!("removing {}", self.path.display()))?;
            return Err(ImageError::DigestMismatch {
                name: name.to_owned(),
                expected: self.digest,
                actual,
            });
        }
        file.sync_all().io_context(|| format!("syncing {name}"))?;
        durable::rename_synced(&self.path, &self.store.blob_path(&actual))
            .io_context(|| format!("storing {name}"))
    }
}
