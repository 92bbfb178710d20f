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
    /// Only the first layers of a pull wait for a control plane that is down, or for a host that has stalled.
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
            if receive(response, &mut download, layer.size).await? == TransferEnd::Stalled {
                self.has_failed.store(true, Ordering::Relaxed);
            }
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

#[derive(PartialEq, Eq)]
enum TransferEnd {
    Closed,
    Stalled,
}

/// Appends what the download lacks. The response starts at the layer's first byte, and may end at any.
async fn receive(
    mut response: Response,
    download: &mut Download<'_>,
    size: u64,
) -> Result<TransferEnd, ImageError> {
    let mut position = 0;
    while download.n_bytes() < size {
        let chunk = match response.chunk().await {
            Ok(Some(chunk)) => chunk,
            Err(error) if error.is_timeout() => return Ok(TransferEnd::Stalled),
            Ok(None) | Err(_) => break,
        };
        let offset_of = |it: u64| it.saturating_sub(position).min(chunk.len() as u64) as usize;
        let missing = &chunk[offset_of(download.n_bytes())..offset_of(size)];
        download.write(missing)?;
        position += chunk.len() as u64;
    }
    Ok(TransferEnd::Closed)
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
