//! The HTTPS client that instant-acme uses. It keeps one connection, and bounds the time and size of each response.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use http::header::{HOST, RETRY_AFTER};
use http::uri::Authority;
use http::{HeaderValue, Method, Request, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::SendRequest;
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use kactor_protocol::{ErrorChain, Timestamp};
use kactor_runtime::env::{BoxFuture, Env, Executor};
use kactor_runtime::http::connect_http1;
use parking_lot::Mutex;

use crate::tls::AcmeConnector;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// A request that got no complete response.
#[derive(Debug, thiserror::Error)]
#[error("the CA cannot be reached: {0}")]
pub(super) struct TransportError(String);

impl TransportError {
    fn new(error: &dyn Error) -> Self {
        Self(ErrorChain(error).to_string())
    }
}

/// The status code and `Retry-After` of the CA's response, which instant-acme's errors omit.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ResponseHead {
    pub code: u16,
    pub retry_after: Option<Timestamp>,
}

type Connection = SendRequest<Full<Bytes>>;

/// Clones share the connection. Requests must not overlap, because only the last response is remembered.
#[derive(Clone)]
pub(super) struct Transport {
    env: Env,
    connector: AcmeConnector,
    idle: Arc<Mutex<Option<(Authority, Connection)>>>,
    last_response: Arc<Mutex<ResponseHead>>,
}

pub(super) fn parse_retry_after(text: &str, now: Timestamp) -> Option<Timestamp> {
    if let Ok(seconds) = text.parse::<u32>() {
        return Some(now.plus(Duration::from_secs(seconds.into())));
    }
    let since_epoch = httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(Timestamp::EPOCH.plus(since_epoch))
}

fn has_invalid_nonce_url(body: &[u8]) -> bool {
    let directory: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    directory["newNonce"].as_str().is_some_and(|it| it.parse::<Uri>().is_err())
}

impl Transport {
    pub fn new(env: &Env, connector: AcmeConnector) -> Self {
        Self { env: env.clone(), connector, idle: Arc::default(), last_response: Arc::default() }
    }

    pub fn last_response(&self) -> ResponseHead {
        *self.last_response.lock()
    }

    async fn connect(&self, authority: &Authority) -> Result<Connection, TransportError> {
        let host = authority.host().trim_matches(['[', ']']);
        let stream = self.connector.connect(host, authority.port_u16().unwrap_or(443)).await;
        let stream = stream.map_err(|it| TransportError(format!("{authority}: {it}")))?;
        let connection = connect_http1(&self.env, Executor::Control, stream, drop).await;
        connection.map_err(|it| TransportError::new(&it))
    }

    async fn send(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Result<BytesResponse, TransportError> {
        let (mut head, body) = request.into_parts();
        let body = body.collect().await.map(|it| it.to_bytes()).unwrap_or_default();
        let invalid_url = || TransportError("it names a URL that is not https".to_owned());
        let url = std::mem::take(&mut head.uri);
        let authority = url.authority().filter(|_| url.scheme_str() == Some("https"));
        let authority = authority.ok_or_else(invalid_url)?.clone();
        let host = HeaderValue::from_str(authority.as_str()).map_err(|_| invalid_url())?;
        head.headers.insert(HOST, host);
        head.uri = url.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        let mut idle = self.idle.lock().take().filter(|it| it.0 == authority);
        loop {
            let is_reused = idle.is_some();
            let mut connection = match idle.take() {
                Some(it) => it.1,
                None => self.connect(&authority).await?,
            };
            let request = Request::from_parts(head.clone(), Full::new(body.clone()));
            let response = match connection.ready().await {
                Ok(()) => connection.send_request(request).await,
                Err(error) => Err(error),
            };
            let (mut parts, content) = match response {
                Ok(response) => response.into_parts(),
                // The server had closed the connection. The nonce keeps a request from taking effect twice.
                Err(_) if is_reused => continue,
                Err(error) => return Err(TransportError::new(&error)),
            };
            let content = read_body(content, RESPONSE_BYTES_MAX).await.map_err(TransportError)?;
            let retry_after = parts.headers.get(RETRY_AFTER).and_then(|it| it.to_str().ok());
            let retry_after = retry_after.and_then(|it| parse_retry_after(it, self.env.wall()));
            // instant-acme panics on a huge Retry-After, and on an invalid URL for nonces.
            if retry_after.is_none() {
                parts.headers.remove(RETRY_AFTER);
            }
            if head.method == Method::GET && has_invalid_nonce_url(&content) {
                return Err(invalid_url());
            }
            *self.last_response.lock() = ResponseHead { code: parts.status.as_u16(), retry_after };
            *self.idle.lock() = Some((authority, connection));
            return Ok(BytesResponse { parts, body: Box::new(content) });
        }
    }
}

/// The error is a message.
pub(super) async fn read_body(body: hyper::body::Incoming, limit: usize) -> Result<Bytes, String> {
    match Limited::new(body, limit).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) => Err(format!("failed to read the response: {error}")),
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<Result<BytesResponse, instant_acme::Error>> {
        let transport = self.clone();
        Box::pin(async move {
            *transport.last_response.lock() = ResponseHead::default();
            let result = tokio::select! {
                biased;
                result = transport.send(request) => result,
                () = transport.env.sleep(REQUEST_TIMEOUT) => Err(TransportError("timed out".to_owned())),
            };
            result.map_err(|it| instant_acme::Error::Other(Box::new(it)))
        })
    }
}
