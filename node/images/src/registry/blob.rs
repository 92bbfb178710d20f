//! Downloads blobs, several at a time, and resumes one with a range request if its connection breaks.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;
use reqwest::StatusCode;

use super::ImagePuller;
use crate::error::ImageError;
use crate::manifest::Descriptor;
use crate::pull_failure::PullFailure;
use crate::store::Download;

/// Maximum number of times that one pull resumes a blob. The pod's next pull attempt continues from the same offset.
const RESUMES_MAX: u32 = 10;
/// Maximum number of layers that one pull downloads at a time (containerd's `max_concurrent_downloads`).
pub(super) const CONCURRENT_DOWNLOADS_MAX: usize = 3;
const RANGE_NOT_SATISFIABLE: u16 = 416;

/// How one response ended.
enum TransferOutcome {
    Complete,
    Interrupted(ImageError),
}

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
            if let Err(error) = self.fetch_blob(layer).await {
                next.store(layers.len(), Ordering::Relaxed);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Downloads a blob unless it is in the store. The size in the manifest is enforced as a limit.
    pub(super) async fn fetch_blob(&self, descriptor: &Descriptor) -> Result<(), ImageError> {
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
        loop {
            let mut download = store.open_download(&descriptor.digest).await?;
            store.check_space(descriptor.size.saturating_sub(download.n_bytes()))?;
            let is_resumed = download.n_bytes() > 0;
            self.download_remainder(&mut download, descriptor, &name).await?;
            match download.finish(&name) {
                // The partial file may have been corrupt, for example after a power loss. `finish` deleted it, so this
                // retries only once.
                Err(ImageError::DigestMismatch { .. }) if is_resumed => {}
                result => return result,
            }
        }
    }

    /// Downloads the rest of the blob. Resumes after an interruption, as long as each request makes progress.
    async fn download_remainder(
        &self,
        download: &mut Download<'_>,
        descriptor: &Descriptor,
        name: &str,
    ) -> Result<(), ImageError> {
        let mut n_resumes = 0;
        while download.n_bytes() < descriptor.size {
            let n_before = download.n_bytes();
            let TransferOutcome::Interrupted(error) =
                self.transfer(download, descriptor, name).await?
            else {
                break;
            };
            let is_timeout = matches!(error, ImageError::Pull { cause: PullFailure::Timeout, .. });
            if is_timeout || download.n_bytes() <= n_before || n_resumes == RESUMES_MAX {
                return Err(error);
            }
            n_resumes += 1;
        }
        Ok(())
    }

    async fn transfer(
        &self,
        download: &mut Download<'_>,
        descriptor: &Descriptor,
        name: &str,
    ) -> Result<TransferOutcome, ImageError> {
        let mut response = self.client.get_blob(&descriptor.digest, download.n_bytes()).await;
        if response.as_ref().is_err_and(|it| it.status == Some(RANGE_NOT_SATISFIABLE)) {
            download.restart()?;
            response = self.client.get_blob(&descriptor.digest, 0).await;
        }
        let mut response = response.map_err(|it| self.pull_error(it))?;
        if response.status() != StatusCode::PARTIAL_CONTENT {
            download.restart()?; // A registry may ignore the range.
        }
        loop {
            let chunk = match response.chunk().await {
                Ok(Some(chunk)) => chunk,
                Ok(None) => return Ok(TransferOutcome::Complete),
                Err(error) => {
                    let error = error.with_url(response.url().clone());
                    return Ok(TransferOutcome::Interrupted(self.pull_error(error.into())));
                }
            };
            if download.n_bytes() + chunk.len() as u64 > descriptor.size {
                download.restart()?;
                return Err(ImageError::TooLarge {
                    name: name.to_owned(),
                    bytes_max: descriptor.size,
                });
            }
            download.write(&chunk)?;
        }
    }
}
