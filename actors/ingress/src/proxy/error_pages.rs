//! Replaces error responses with the pages of an Ingress's `default-backend` (`custom-http-errors`).
//!
//! As in ingress-nginx, that backend gets a request for `/` whose headers describe the error, and the client gets its
//! response, including the status. Errors of the proxy and of the route's backend are treated alike.

use std::sync::Arc;
use std::time::Duration;

use http::header::{ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, RANGE, WWW_AUTHENTICATE};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version};

use super::attempts::{Attempts, BackendResponse, OutboundHead};
use super::balancer::{BackendState, Destination};
use super::headers;
use super::request::ProxyRequest;
use super::response::{ProxyResponse, ResponseBody, status_response};
use super::rotation::RotationState;
use crate::proxy_error::{FailureCause, ProxyError};
use crate::request_body::RequestBody;
use crate::route_table::ErrorPages;
use crate::upstreams::Upstreams;

const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

static CODE: HeaderName = HeaderName::from_static("x-code");
static FORMAT: HeaderName = HeaderName::from_static("x-format");
static ORIGINAL_URI: HeaderName = HeaderName::from_static("x-original-uri");

/// The request for an error page. It is prepared in advance, because forwarding consumes the client's headers.
pub(super) struct ErrorPageRequest<'a> {
    pages: &'a ErrorPages,
    head: Box<OutboundHead>,
}

impl<'a> ErrorPageRequest<'a> {
    /// Also adds the error's headers to `request` itself, if that goes to the default backend.
    pub fn prepare(pages: &'a ErrorPages, request: &mut ProxyRequest) -> Self {
        let mut headers = request.headers.clone();
        // The request has no body, and a partial or cached response is not an error page.
        for name in [AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, RANGE] {
            headers.remove(name);
        }
        headers::remove_where(&mut headers, |it| it.starts_with("if-"));
        describe_request(&mut headers, request.target().as_str());
        if pages.replaces_backend {
            let target = request.target();
            describe_request(&mut request.headers, target.as_str());
            request.headers.insert(&CODE, StatusCode::SERVICE_UNAVAILABLE.as_u16().into());
            pages.backend.request_headers.apply(&mut request.headers);
        }
        let target = request.uri.query().and_then(|it| format!("/?{it}").parse().ok());
        let head = OutboundHead {
            method: if request.method == Method::HEAD { Method::HEAD } else { Method::GET },
            target: target.unwrap_or_else(|| PathAndQuery::from_static("/")),
            raw_target: None,
            host: request.host_header.clone(),
            headers,
            upgrade: None,
        };
        Self { pages, head: Box::new(head) }
    }

    /// Returns the response for the client. Without a page, an intercepted error gets the proxy's own text.
    pub async fn intercept(
        self,
        mut original: ProxyResponse,
        upstreams: &Arc<Upstreams>,
        source: &str,
    ) -> ProxyResponse {
        let (Self { pages, mut head }, status) = (self, original.status());
        if !pages.codes.contains(&status) {
            return original;
        }
        let failure = original.body_mut().failure.take();
        let challenges: Vec<HeaderValue> =
            original.headers().get_all(WWW_AUTHENTICATE).iter().cloned().collect();
        drop(original);
        head.headers.insert(&CODE, status.as_u16().into());
        let rotation = RotationState::starting_at(upstreams.env.random_u64());
        let state = BackendState { rotation, tls: None, cookie_values: Vec::new() };
        let destination = Destination::new(&pages.backend, &state);
        let attempts = Attempts::with_timeout(upstreams, source, destination, PAGE_TIMEOUT);
        let reply = attempts.send(head, RequestBody::empty()).await.ok();
        let mut page = match reply.filter(|it| !it.response.status().is_informational()) {
            Some(BackendResponse { mut response, timer, .. }) => {
                headers::clean_response(response.headers_mut());
                *response.version_mut() = Version::HTTP_11;
                response.map(|it| ResponseBody::from_backend(it, timer))
            }
            None => status_response(ProxyError::with_status(status, FailureCause::NoEndpoints)),
        };
        // The cause is that of the original error. A backend's own error has none.
        page.body_mut().failure = failure;
        // Without the challenge, a browser would not ask for the password.
        for challenge in challenges {
            page.headers_mut().append(WWW_AUTHENTICATE, challenge);
        }
        page
    }
}

/// Sets the headers that depend on the request, in place of any that the client sent.
fn describe_request(headers: &mut HeaderMap, target: &str) {
    let format = headers.get(ACCEPT).cloned();
    for (name, value) in [(&FORMAT, format), (&ORIGINAL_URI, HeaderValue::from_str(target).ok())] {
        match value {
            Some(value) => headers.insert(name, value),
            None => headers.remove(name),
        };
    }
}
