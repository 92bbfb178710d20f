//! Keeps a damaged file of the store from affecting more than its own image.
//!
//! An image whose manifest or config is lost counts as absent, so that it is pulled again. The layers of a lost image
//! are unknown, so garbage collection keeps all unpacked layers while a container uses one.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering;

use kactor_runtime::damage::is_disk_damage;
use kactor_runtime::env::tree;

use super::{ImageStore, ResolvedImage};
use crate::digest::Digest;
use crate::error::ImageError;

/// Whether an error from reading a blob means that the blob is damaged or missing.
pub(super) fn is_lost_blob(error: &ImageError) -> bool {
    match error {
        ImageError::DamagedBlob { .. } => true,
        ImageError::Io { source, .. } => source.kind() == io::ErrorKind::NotFound,
        _ => false,
    }
}

/// Whether the file itself is at fault, and not a lack of memory, file descriptors or permissions.
pub(super) fn is_unreadable(error: &io::Error) -> bool {
    is_disk_damage(error) || matches!(error.raw_os_error(), Some(libc::EISDIR | libc::ELOOP))
}

impl ImageStore {
    /// Describes the damage that was last found, once.
    pub fn take_damage(&self) -> Option<String> {
        self.damage.lock().take()
    }

    fn record_damage(&self, damage: String) {
        tracing::warn!("{damage}");
        *self.damage.lock() = Some(damage);
    }

    /// Removes an unreadable or altered blob, so that a pull fetches it again. Returns the error to report.
    pub(super) fn discard_damaged_blob(&self, digest: &Digest) -> ImageError {
        let path = self.blob_path(digest);
        self.record_damage(format!(
            "{} was damaged, so its image must be pulled or imported again",
            path.display()
        ));
        match tree::remove(&path) {
            Ok(()) => ImageError::DamagedBlob { digest: digest.clone() },
            Err(error) => ImageError::io(format!("removing {}", path.display()), error),
        }
    }

    pub(super) fn resolve_if_intact(
        &self,
        manifest: &Digest,
    ) -> Result<Option<ResolvedImage>, ImageError> {
        match self.resolve(manifest) {
            Err(error) if is_lost_blob(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Removes the images whose manifest or config is lost from the index, and decides whether garbage collection may
    /// remove unpacked layers. Must precede it. `used_image_ids` has the image ID of every container.
    pub fn forget_damaged(&self, used_image_ids: &[String]) -> Result<(), ImageError> {
        let mut index = self.lock();
        let mut next = index.clone();
        let mut intact_ids = BTreeSet::new();
        for manifest in &index.manifests {
            if let Some(image) = self.resolve_if_intact(manifest)? {
                intact_ids.insert(image.id().to_string());
                continue;
            }
            next.manifests.remove(manifest);
            next.tags.retain(|_, target| target != manifest);
            next.digests.retain(|_, target| target != manifest);
        }
        let lost_id = used_image_ids.iter().find(|it| !intact_ids.contains(*it));
        self.is_lost_image_in_use.store(lost_id.is_some(), Ordering::Relaxed);
        if let Some(id) = lost_id {
            tracing::warn!(
                image = id.as_str(),
                "a container's image is lost; keeping all unpacked layers until it is back or the pod is deleted"
            );
        }
        for name in index.tags.keys().filter(|it| !next.tags.contains_key(*it)) {
            self.record_damage(format!(
                "the image {name} was damaged, and must be pulled or imported again"
            ));
        }
        self.save(&mut index, next)
    }
}
