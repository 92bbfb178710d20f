//! Gets a layer from another host, through the cluster's embedded registry.
//!
//! Nothing that another host does can fail a pull: what does not arrive, or has the wrong digest, comes from the
//! image's registry.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kactor_protocol::ErrorChain;
use reqwest::Response;

use super::client::RegistryClient;
use super::hosts::RegistryEndpoint;
use crate::error::ImageError;
use crate::manifest::Descriptor;
use crate::store::{Arrival, Download, ImageStore, LayerSource};

/// How long another host may send nothing, for example because its own download has stalled.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often one layer is asked for. Each further time follows a transfer that broke off.
const ATTEMPTS_MAX: u32 = 4;

pub(super) struct Peers<'a> {
    client: RegistryClient<'a>,
    /// Without a control plane, only the first layers of a pull wait for it.
    has_failed: AtomicBool,
}

impl<'a> Peers<'a> {
    /// Returns `None` if this host has no certificate yet.
    pub fn new(endpoint: &'a RegistryEndpoint) -> Option<Self> {
        let client = RegistryClient::new(endpoint, IDLE_TIMEOUT).ok()?;
        Some(Self { client, has_failed: AtomicBool::new(false) })
    }

    /// Returns whether the layer is in the store now. Otherwise the part that has arrived stays in `downloads/`.
    pub async fn fetch(
        &self,
        store: &ImageStore,
        layer: &Descriptor,
        arrival: &Arrival,
    ) -> Result<bool, ImageError> {
        let mut download = store.open_download(&layer.digest).await?;
        store.check_space(layer.size.saturating_sub(download.n_bytes()))?;
        for _ in 0..ATTEMPTS_MAX {
            arrival.set_source(LayerSource::Undecided);
            let Some(response) = self.ask(layer).await else { break };
            arrival.set_source(LayerSource::OtherHost);
            let n_before = download.n_bytes();
            receive(response, &mut download, layer.size).await?;
            if download.n_bytes() >= layer.size {
                return finish(download);
            }
            if download.n_bytes() == n_before {
                break;
            }
        }
        Ok(false)
    }

    async fn ask(&self, layer: &Descriptor) -> Option<Response> {
        if self.has_failed.load(Ordering::Relaxed) {
            return None;
        }
        let error = match self.client.get_blob(&layer.digest, 0).await {
            Ok(response) => return Some(response),
            Err(error) => error,
        };
        if error.status != Some(404) && !self.has_failed.swap(true, Ordering::Relaxed) {
            tracing::info!(cause = error.detail, "failed to ask the other hosts for a layer");
        }
        None
    }
}

/// Appends what the download lacks. The response starts at the layer's first byte, and may end at any.
async fn receive(
    mut response: Response,
    download: &mut Download<'_>,
    size: u64,
) -> Result<(), ImageError> {
    let mut position = 0;
    while download.n_bytes() < size
        && let Ok(Some(chunk)) = response.chunk().await
    {
        let offset_of = |it: u64| it.saturating_sub(position).min(chunk.len() as u64) as usize;
        let missing = &chunk[offset_of(download.n_bytes())..offset_of(size)];
        download.write(missing)?;
        position += chunk.len() as u64;
    }
    Ok(())
}

fn finish(download: Download<'_>) -> Result<bool, ImageError> {
    match download.finish("a layer from another host") {
        Err(error @ ImageError::DigestMismatch { .. }) => {
            tracing::warn!(error = %ErrorChain(&error), "discarded a damaged layer");
            Ok(false)
        }
        result => result.map(|()| true),
    }
}
