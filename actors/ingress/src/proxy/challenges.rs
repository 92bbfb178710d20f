//! Answers ACME challenges. No route gets these requests, so no redirect or access rule applies to them.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};

use super::active_config::ActiveConfig;
use super::request::ProxyRequest;
use super::response::{ProxyResponse, ResponseBody};
use crate::route_table::ACME_PATH;

/// Returns `None` for any other token, which may be that of another ACME client, such as cert-manager.
pub(super) fn find_answer(config: &ActiveConfig, request: &ProxyRequest) -> Option<Bytes> {
    if config.acme_challenges.is_empty() {
        return None;
    }
    let token = request.uri.path().strip_prefix(ACME_PATH)?;
    let (host, gateway) = (request.host(), config.gateway_at(request.client.destination));
    let answer = config.acme_challenges.iter().find_map(|it| it.answer(&host, token, gateway))?;
    Some(Bytes::copy_from_slice(answer.as_bytes()))
}

pub(super) fn response(answer: Bytes) -> ProxyResponse {
    let mut response = Response::new(ResponseBody::fixed(answer));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}
