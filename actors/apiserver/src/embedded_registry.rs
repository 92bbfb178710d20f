//! `/kactor/v1/registry`: a read-only registry from which nodes pull what other nodes have.
//!
//! The `image` query parameter names the image. The request is forwarded to the hosts that may have it, one after the
//! other, and each decides what it shares. The first answer is streamed back.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http::header::{HOST, HeaderValue};
use http_body_util::Empty;
use kactor_api::Status;
use kactor_protocol::time::Deadline;
use kactor_runtime::http::connect_http1;

use crate::api_server::ApiServer;
use crate::cluster_handler::LayerRole;
use crate::http_request::HttpRequest;
use crate::image_sources::SharedKind;
use crate::proxy::{stream::duplex, stream_response};
use crate::reply::Reply;

const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a host is asked again that is looking for the same layer.
const UNDECIDED_INTERVAL: Duration = Duration::from_millis(25);
/// Shorter than the asking host waits.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
/// Holds the hash of a pull's credentials. It is not in the URL, which the audit log records.
const GRANT_HEADER: &str = "kactor-grant";

/// Serves the content with this digest, or else the image's manifest.
pub(crate) async fn serve(
    api_server: &ApiServer,
    request: &HttpRequest,
    kind: SharedKind,
    digest: Option<&str>,
) -> Result<Reply, Status> {
    let image = request.query.get_non_empty("image").unwrap_or_default();
    let asker = request.caller.user.name.strip_prefix("system:node:").unwrap_or_default();
    let layer = digest.filter(|_| kind == SharedKind::Layers);
    let record = async |layer, role| {
        let deadline = Deadline::after(api_server.env.monotonic(), RECORD_TIMEOUT);
        api_server.cluster_handler.add_layer_holder(layer, asker, role, deadline).await
    };
    let mut holders = match layer {
        Some(layer) if is_sha256(layer) => record(layer, LayerRole::Requester).await?,
        Some(_) => return Err(Status::path_not_found()),
        None => Vec::new(),
    };
    let sources = api_server.image_sources.load(&api_server.api, request.caller.trace).await;
    let query = form_urlencoded::Serializer::new(String::new())
        .append_pair("image", &image)
        .append_pair("kind", kind.name())
        .extend_pairs(digest.map(|it| ("digest", it)))
        .finish();
    let search = Deadline::after(api_server.env.monotonic(), SEARCH_TIMEOUT);
    let mut refusers = BTreeSet::new();
    'search: loop {
        let mut is_waiting = false;
        for host in sources.candidates(kind, &image, asker, holders.clone()) {
            if search.is_past(api_server.env.monotonic()) {
                break 'search;
            }
            if refusers.contains(&host) {
                continue;
            }
            match ask(api_server, request, &host, &query).await {
                Answer::Content(reply) => return Ok(reply),
                // Waiting only for earlier hosts cannot form a cycle.
                Answer::Undecided if holders.contains(&host) => is_waiting = true,
                Answer::Undecided => {}
                Answer::Nothing => _ = refusers.insert(host),
            }
        }
        let Some(layer) = layer.filter(|_| is_waiting) else { break };
        api_server.env.sleep(UNDECIDED_INTERVAL).await;
        holders = record(layer, LayerRole::Waiter).await?;
    }
    if let Some(layer) = layer {
        record(layer, LayerRole::Downloader).await?;
    }
    Err(Status::path_not_found())
}

fn is_sha256(digest: &str) -> bool {
    let hex = digest.strip_prefix("sha256:").unwrap_or_default();
    hex.len() == 64 && hex.bytes().all(|it| it.is_ascii_hexdigit())
}

enum Answer {
    Nothing,
    /// The host is looking for the same layer.
    Undecided,
    Content(Reply),
}

async fn ask(api_server: &ApiServer, request: &HttpRequest, host: &str, query: &str) -> Answer {
    let (env, cache) = (&api_server.env, &api_server.image_sources);
    if cache.is_silent(host, env.monotonic()) {
        return Answer::Nothing;
    }
    tokio::select! {
        biased;
        answer = forward(api_server, request, host, query) => answer.unwrap_or(Answer::Nothing),
        () = env.sleep(ANSWER_TIMEOUT) => {
            cache.mark_silent(host, env.monotonic());
            Answer::Nothing
        }
    }
}

async fn forward(
    api_server: &ApiServer,
    request: &HttpRequest,
    host: &str,
    query: &str,
) -> Option<Answer> {
    let connection = duplex(api_server.node_streams.open_kubelet(host.to_owned()).await.ok()?);
    let executor = request.connection.executor;
    // The asking host notices a broken transfer itself.
    let mut sender = connect_http1(&api_server.env, executor, connection, drop).await.ok()?;
    let mut forwarded = http::Request::new(Empty::<Bytes>::new());
    *forwarded.method_mut() = request.method.clone();
    *forwarded.uri_mut() = format!("/images?{query}").parse().ok()?;
    forwarded.headers_mut().insert(HOST, HeaderValue::from_static("kubelet"));
    if let Some(grant) = request.headers.get(GRANT_HEADER) {
        forwarded.headers_mut().insert(GRANT_HEADER, grant.clone());
    }
    let response = sender.send_request(forwarded).await.ok()?;
    match response.status() {
        StatusCode::OK => Some(Answer::Content(stream_response(response))),
        StatusCode::ACCEPTED => Some(Answer::Undecided),
        _ => None,
    }
}
