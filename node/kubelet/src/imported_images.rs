//! `/images?image=NAME[&digest=DIGEST]`: the manifest or a blob of an image that was imported on this node.
//!
//! The API server's embedded registry reads this for other nodes.

use std::fs::File;
use std::io::Read;

use bytes::Bytes;
use kactor_interfaces::KubeletBackends;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::Env;
use kactor_streams::query::Query;

use crate::error::KubeletApiError;
use crate::reply::{self, KubeletResponse};

const CHUNK_BYTES: u64 = 256 << 10;

pub async fn serve(
    backends: &KubeletBackends,
    query: &Query,
) -> Result<KubeletResponse, KubeletApiError> {
    let image = query.get("image").unwrap_or_default();
    let failed =
        |cause: String| KubeletApiError::Failed(format!("failed to read {image}: {cause}"));
    let file = backends.driver.open_imported_content(image, query.get("digest")).await;
    let file = file.map_err(|it| failed(ErrorChain(&it).to_string()))?.ok_or_else(|| {
        KubeletApiError::NotFound(format!("{image} was not imported on this node"))
    })?;
    let chunks = futures::stream::unfold((backends.env.clone(), file), read_chunk);
    Ok(reply::binary(chunks))
}

/// A read error also ends the stream. The receiver detects the truncation when it verifies the digest.
async fn read_chunk((env, file): (Env, File)) -> Option<(Bytes, (Env, File))> {
    let read = env.blocking(async move {
        let mut chunk = Vec::new();
        (&file).take(CHUNK_BYTES).read_to_end(&mut chunk).map(|_| (chunk, file))
    });
    let (chunk, file) = read.await?.ok()?;
    (!chunk.is_empty()).then(|| (chunk.into(), (env, file)))
}
