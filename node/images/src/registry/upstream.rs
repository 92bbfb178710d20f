//! Anonymous access to a repository, for a cache that stands between nodes and its registry.

use std::io::{self, Write};

use kactor_drivers::RegistryAuth;

use super::IDLE_TIMEOUT;
use super::client::{RegistryClient, RegistryRequestError};
use super::hosts::{RegistryEndpoint, RegistryHosts};
use super::resume::{BlobSink, download_remainder};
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

    /// Appends the rest of a blob to `out`, which has its first `n_bytes`.
    pub async fn copy_blob(
        &self,
        digest: &Digest,
        n_bytes: u64,
        out: impl Write,
    ) -> io::Result<()> {
        let mut sink = AppendingSink { out, n_written: n_bytes, position: n_bytes };
        download_remainder(&self.client()?, digest, &mut sink).await
    }
}

/// Clients have read what was written, so after a restart it is skipped instead of replaced.
struct AppendingSink<W> {
    out: W,
    n_written: u64,
    position: u64,
}

impl<W: Write> BlobSink for AppendingSink<W> {
    type Error = io::Error;

    fn n_bytes(&self) -> u64 {
        self.position
    }

    fn is_complete(&self) -> bool {
        false
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let n_known = usize::try_from(self.n_written - self.position).unwrap_or(usize::MAX);
        self.out.write_all(bytes.get(n_known..).unwrap_or_default())?;
        self.position += bytes.len() as u64;
        self.n_written = self.n_written.max(self.position);
        Ok(())
    }

    fn restart(&mut self) -> io::Result<()> {
        self.position = 0;
        Ok(())
    }

    fn registry_error(&self, error: RegistryRequestError) -> io::Error {
        to_io_error(error)
    }
}

fn to_io_error(error: RegistryRequestError) -> io::Error {
    match error.status {
        Some(401 | 403 | 404) => io::Error::new(io::ErrorKind::NotFound, error.detail),
        _ => io::Error::other(error.detail),
    }
}
