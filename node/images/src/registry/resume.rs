//! Downloads one blob, and resumes with a range request if its connection breaks. Nodes and the cache of local clusters
//! both use it.

use reqwest::StatusCode;

use super::client::{RegistryClient, RegistryRequestError};
use crate::digest::Digest;
use crate::pull_failure::PullFailure;

/// Maximum number of times that one attempt resumes a blob. The next attempt continues from the same offset.
const RESUMES_MAX: u32 = 10;
const RANGE_NOT_SATISFIABLE: u16 = 416;

/// Where a blob goes. It may hold the start of the blob already.
pub(super) trait BlobSink {
    type Error;

    fn n_bytes(&self) -> u64;
    /// False if the size is not known.
    fn is_complete(&self) -> bool;
    fn write(&mut self, bytes: &[u8]) -> Result<(), Self::Error>;
    /// The next write is the start of the blob.
    fn restart(&mut self) -> Result<(), Self::Error>;
    fn registry_error(&self, error: RegistryRequestError) -> Self::Error;
}

/// How one response ended.
enum TransferOutcome {
    Complete,
    Interrupted(RegistryRequestError),
}

/// Downloads the rest of the blob. Resumes after an interruption, as long as each request makes progress.
pub(super) async fn download_remainder<S: BlobSink>(
    client: &RegistryClient<'_>,
    digest: &Digest,
    sink: &mut S,
) -> Result<(), S::Error> {
    let mut n_resumes = 0;
    while !sink.is_complete() {
        let n_before = sink.n_bytes();
        let TransferOutcome::Interrupted(error) = transfer(client, digest, sink).await? else {
            break;
        };
        let is_timeout = PullFailure::classify(error.status, &error.detail) == PullFailure::Timeout;
        if is_timeout || sink.n_bytes() <= n_before || n_resumes == RESUMES_MAX {
            return Err(sink.registry_error(error));
        }
        n_resumes += 1;
    }
    Ok(())
}

async fn transfer<S: BlobSink>(
    client: &RegistryClient<'_>,
    digest: &Digest,
    sink: &mut S,
) -> Result<TransferOutcome, S::Error> {
    let mut response = client.get_blob(digest, sink.n_bytes()).await;
    if response.as_ref().is_err_and(|it| it.status == Some(RANGE_NOT_SATISFIABLE)) {
        sink.restart()?;
        response = client.get_blob(digest, 0).await;
    }
    let mut response = response.map_err(|it| sink.registry_error(it))?;
    if response.status() != StatusCode::PARTIAL_CONTENT {
        sink.restart()?; // A registry may ignore the range.
    }
    loop {
        match response.chunk().await {
            Ok(Some(chunk)) => sink.write(&chunk)?,
            Ok(None) => return Ok(TransferOutcome::Complete),
            Err(error) => {
                let error = error.with_url(response.url().clone());
                return Ok(TransferOutcome::Interrupted(error.into()));
            }
        }
    }
}
