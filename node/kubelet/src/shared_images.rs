//! `/images?image=NAME[&kind=KIND][&digest=DIGEST]`: a manifest or a blob of an image on this node.
//!
//! The API server's embedded registry reads this for other nodes.

use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use kactor_drivers::image::{GRANT_HEADER, Offer, SharedContent, SharedFile};
use kactor_interfaces::KubeletBackends;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::Env;
use kactor_streams::query::Query;

use crate::error::KubeletApiError;
use crate::reply::{self, KubeletResponse};

const CHUNK_BYTES: u64 = 256 << 10;
/// How often a reader that has caught up with a download looks for more.
const GROWTH_CHECK_INTERVAL: Duration = Duration::from_millis(20);

pub async fn serve(
    backends: &KubeletBackends,
    query: &Query,
    headers: &HeaderMap,
) -> Result<KubeletResponse, KubeletApiError> {
    let (image, digest) = (query.get("image").unwrap_or_default(), query.get("digest"));
    let not_found = || KubeletApiError::NotFound(format!("this node does not share {image}"));
    let grant = headers.get(GRANT_HEADER).and_then(|it| it.to_str().ok());
    let content = match (query.get("kind"), digest, grant) {
        // An API server of 0.3 names no kind.
        (None | Some("imported"), ..) => SharedContent::Imported { digest },
        (Some("pulled"), _, Some(grant)) => SharedContent::Pulled { digest, grant },
        (Some("layers"), Some(digest), _) => SharedContent::Layer { digest },
        _ => return Err(not_found()),
    };
    let failed =
        |cause: String| KubeletApiError::Failed(format!("failed to read {image}: {cause}"));
    let offer = backends.driver.open_shared_content(image, content).await;
    let file = match offer.map_err(|it| failed(ErrorChain(&it).to_string()))? {
        Offer::Nothing => return Err(not_found()),
        Offer::Undecided => return Ok(reply::text(StatusCode::ACCEPTED, "ask again")),
        Offer::File(file) => file,
    };
    Ok(reply::binary(futures::stream::unfold((backends.env.clone(), file), read_chunk)))
}

/// A read error also ends the stream. The receiver detects the truncation when it verifies the digest.
async fn read_chunk((env, mut shared): (Env, SharedFile)) -> Option<(Bytes, (Env, SharedFile))> {
    loop {
        // Before the read, so that the last bytes of a download are not missed.
        let is_growing = shared.download.strong_count() > 0;
        let read = env.blocking(async move {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
            (&shared.file).take(CHUNK_BYTES).read_to_end(&mut chunk).map(|_| (chunk, shared))
        });
        let chunk;
        (chunk, shared) = read.await?.ok()?;
        match (chunk.is_empty(), is_growing) {
            (false, _) => return Some((chunk.into(), (env, shared))),
            (true, true) => env.sleep(GROWTH_CHECK_INTERVAL).await,
            (true, false) => return None,
        }
    }
}
