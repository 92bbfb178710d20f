//! How far an image's download or unpacking is.
//!
//! It is read from the store's files on demand. So it covers the layers that another pull is downloading, and costs a
//! download nothing.

use std::fs;
use std::sync::{Arc, Weak};
use std::time::UNIX_EPOCH;

use kactor_drivers::image::ImageProgress;
use kactor_protocol::Timestamp;
use parking_lot::Mutex;

use super::{ImageStore, downloads, layers};
use crate::digest::Digest;
use crate::manifest::Descriptor;
use crate::reference::ImageReference;

/// A pull that is downloading its layers.
pub(crate) struct ActivePull {
    reference: ImageReference,
    layers: Vec<Descriptor>,
}

#[derive(Default)]
pub(super) struct ActivePulls(Mutex<Vec<Weak<ActivePull>>>);

impl ImageStore {
    /// Has `progress` report on these layers until the result is dropped.
    pub(crate) fn track_pull(
        &self,
        reference: &ImageReference,
        layers: &[Descriptor],
    ) -> Arc<ActivePull> {
        let pull = Arc::new(ActivePull { reference: reference.clone(), layers: layers.to_vec() });
        let mut pulls = self.active_pulls.0.lock();
        pulls.retain(|it| it.strong_count() > 0);
        pulls.push(Arc::downgrade(&pull));
        pull
    }

    pub(super) fn is_being_pulled(&self, repository: &str, layer: &Digest) -> bool {
        let pulls = self.active_pulls.0.lock().clone();
        pulls.iter().filter_map(Weak::upgrade).any(|pull| {
            pull.reference.name() == repository && pull.layers.iter().any(|it| it.digest == *layer)
        })
    }

    /// Returns `None` unless the image's layers are being downloaded or unpacked.
    pub fn progress(&self, reference: &str) -> Option<ImageProgress> {
        let name = reference.parse::<ImageReference>().ok()?;
        let pulls = self.active_pulls.0.lock().clone();
        match pulls.iter().filter_map(Weak::upgrade).find(|it| it.reference == name) {
            Some(pull) => Some(self.download_progress(&pull.layers)),
            None => self.unpack_progress(reference),
        }
    }

    fn download_progress(&self, layers: &[Descriptor]) -> ImageProgress {
        let (mut received_bytes, mut total_bytes) = (0_u64, 0_u64);
        let (mut newest, mut has_partial) = (None, false);
        for layer in layers {
            total_bytes = total_bytes.saturating_add(layer.size);
            let partial = fs::metadata(self.root.join(downloads::DIR).join(layer.digest.hex()));
            has_partial |= partial.is_ok();
            if let Ok(file) = partial.or_else(|_| fs::metadata(self.blob_path(&layer.digest))) {
                received_bytes = received_bytes.saturating_add(file.len().min(layer.size));
                newest = newest.max(file.modified().ok());
            }
        }
        // Without a partial file, the newest one may be a layer that another image brought long ago.
        let since_epoch =
            newest.filter(|_| has_partial).and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        let last_received = since_epoch.map(|it| Timestamp::EPOCH.plus(it));
        ImageProgress::Downloading { received_bytes, total_bytes, last_received }
    }

    fn unpack_progress(&self, reference: &str) -> Option<ImageProgress> {
        let chain_ids = self.find(reference).ok()??.config.rootfs.chain_ids();
        let dir = self.root.join(layers::DIR);
        let n_unpacked =
            chain_ids.iter().filter(|it| layers::is_synced(&dir.join(it.hex()))).count();
        let is_unpacking = chain_ids.iter().any(|it| self.unpack_locks.is_in_use(it));
        is_unpacking.then_some(ImageProgress::Unpacking { n_unpacked, n_layers: chain_ids.len() })
    }
}

#[cfg(test)]
mod tests {
    use kactor_drivers::ImageConfig;

    use super::*;
    use crate::ImageStoreLimits;
    use crate::build::{EntryContent, ImageEntry, image_from_files};

    #[test]
    fn reports_unpacking_only_while_it_lasts() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path(), ImageStoreLimits::default()).unwrap();
        let content = EntryContent::Bytes(Vec::new());
        let entry = ImageEntry { path: "/a".to_owned(), content, mode: 0o644 };
        image_from_files(&store, "app:1", &[entry], &ImageConfig::default()).unwrap();
        let chain_ids = store.find("app:1").unwrap().unwrap().config.rootfs.chain_ids();
        let lock = store.unpack_locks.get(&chain_ids[0]);
        let expected = ImageProgress::Unpacking { n_unpacked: 0, n_layers: 1 };
        assert_eq!(store.progress("app:1"), Some(expected));
        drop(lock);
        assert_eq!(store.progress("app:1"), None);
    }
}
