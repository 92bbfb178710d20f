//! Anonymous access to a repository, for a cache that stands between nodes and its registry.

use std::io::{self, Write};

use kactor_drivers::RegistryAuth;

use super::IDLE_TIMEOUT;
use super::client::{RegistryClient, RegistryRequestError};
use super::hosts::{RegistryEndpoint, RegistryHosts};
use crate::digest::Digest;
use crate::reference::ImageReference;

/// The caller must verify everything that it gets.
pub struct UpstreamRepository(RegistryEndpoint);

impl UpstreamRepository {
    pub fn of(image: &ImageReference) -> Self {
        let mut endpoints = RegistryHosts::default().endpoints(image, &RegistryAuth::Anonymous);
        Self(endpoints.pop().expect("a registry without mirrors has its default endpoint"))
    }

    fn client(&self) -> io::Result<RegistryClient<'_>> {
        RegistryClient::new(&self.0, IDLE_TIMEOUT).map_err(to_io_error)
    }

    /// Returns the digest of a tag, if the registry reports it. The error is `NotFound` if the registry refuses.
    pub async fn resolve(&self, tag: &str) -> io::Result<Option<Digest>> {
        self.client()?.resolve(tag).await.map_err(to_io_error)
    }

    pub async fn manifest(&self, tag_or_digest: &str) -> io::Result<Vec<u8>> {
        self.client()?.get_manifest(tag_or_digest).await.map_err(to_io_error)
    }

    pub async fn copy_blob(&self, digest: &Digest, out: &mut impl Write) -> io::Result<()> {
        let mut response = self.client()?.get_blob(digest, 0).await.map_err(to_io_error)?;
        while let Some(chunk) = response.chunk().await.map_err(io::Error::other)? {
            out.write_all(&chunk)?;
        }
        Ok(())
    }
}

fn to_io_error(error: RegistryRequestError) -> io::Error {
    match error.status {
        Some(401 | 403 | 404) => io::Error::new(io::ErrorKind::NotFound, error.detail),
        _ => io::Error::other(error.detail),
    }
}
