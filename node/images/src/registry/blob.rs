//! Downloads an image's blobs into the store, several at a time.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;

use super::ImagePuller;
use super::client::RegistryRequestError;
use super::peers::Peers;
use super::resume::{BlobSink, download_remainder};
use crate::error::ImageError;
use crate::manifest::Descriptor;
use crate::store::{Download, LayerSource};

/// Maximum number of layers that one pull downloads at a time (containerd's `max_concurrent_downloads`).
pub(super) const CONCURRENT_DOWNLOADS_MAX: usize = 3;

impl ImagePuller<'_> {
    /// After a failure no further download starts, but the running ones finish. A registry that rejects concurrent
    /// requests therefore still delivers a layer in each attempt.
    pub(super) async fn fetch_layers(&self, layers: &[Descriptor]) -> Result<(), ImageError> {
        let (next, mut workers) = (AtomicUsize::new(0), Vec::new());
        for _ in 0..CONCURRENT_DOWNLOADS_MAX {
            workers.push(self.fetch_remaining(layers, &next));
        }
        join_all(workers).await.into_iter().collect()
    }

    async fn fetch_remaining(
        &self,
        layers: &[Descriptor],
        next: &AtomicUsize,
    ) -> Result<(), ImageError> {
        while let Some(layer) = layers.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Err(error) = self.fetch_blob(layer, self.sharing.peers.as_ref()).await {
                next.store(layers.len(), Ordering::Relaxed);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Downloads a blob unless it is in the store. The size in the manifest is enforced as a limit.
    pub(super) async fn fetch_blob(
        &self,
        descriptor: &Descriptor,
        peers: Option<&Peers<'_>>,
    ) -> Result<(), ImageError> {
        let store = self.store;
        let _guard = store.lock_download(&descriptor.digest).await;
        if store.has_blob(&descriptor.digest) {
            return Ok(());
        }
        let name = format!("{} of {}", descriptor.digest, self.display_name);
        let bytes_max = store.limits().blob_bytes_max;
        if descriptor.size > bytes_max {
            return Err(ImageError::TooLarge { name, bytes_max });
        }
        let arrival = peers.map(|_| store.expect_layer(&self.repository_name, &descriptor.digest));
        if let Some((peers, arrival)) = peers.zip(arrival.as_deref()) {
            if peers.fetch(store, descriptor, arrival).await? {
                return Ok(());
            }
            arrival.set_source(LayerSource::Registry);
        }
        loop {
            let download = store.open_download(&descriptor.digest).await?;
            store.check_space(descriptor.size.saturating_sub(download.n_bytes()))?;
            let is_resumed = download.n_bytes() > 0;
            let mut sink = StoreSink { puller: self, download, size: descriptor.size, name: &name };
            download_remainder(&self.client, &descriptor.digest, &mut sink).await?;
            match sink.download.finish(&name) {
                // The partial file may have been corrupt, for example after a power loss. `finish` deleted it, so this
                // retries only once.
                Err(ImageError::DigestMismatch { .. }) if is_resumed => {}
                result => return result,
            }
        }
    }
}

struct StoreSink<'a> {
    puller: &'a ImagePuller<'a>,
    download: Download<'a>,
    size: u64,
    name: &'a str,
}

impl BlobSink for StoreSink<'_> {
    type Error = ImageError;

    fn n_bytes(&self) -> u64 {
        self.download.n_bytes()
    }

    fn is_complete(&self) -> bool {
        self.n_bytes() >= self.size
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        if self.n_bytes() + bytes.len() as u64 > self.size {
            self.restart()?;
            return Err(ImageError::TooLarge { name: self.name.to_owned(), bytes_max: self.size });
        }
        self.download.write(bytes)
    }

    fn restart(&mut self) -> Result<(), ImageError> {
        self.download.restart()
    }

    fn registry_error(&self, error: RegistryRequestError) -> ImageError {
        self.puller.pull_error(error)
    }
}
