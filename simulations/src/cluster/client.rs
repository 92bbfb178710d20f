//! An in-process API client: sends HTTP over an in-memory stream to one control host's API server.
//!
//! Like any HTTP client, it gets either a response or an error. After an error, the request may or may not have taken
//! effect.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use kactor_apiserver::tls::ClientIdentity;
use kactor_apiserver::{ApiServer, ConnectionInfo, serve_stream};
use kactor_json::Value;
use kactor_pki::CertificateSubject;
use kactor_protocol::Timestamp;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::http::connect_http1;

/// The buffer size of each direction of a connection.
const STREAM_BYTES: usize = 256 << 10;
/// The request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// An API client that runs on its own simulated host.
#[derive(Clone)]
pub struct SimApiClient {
    env: Env,
    user: SimUser,
}

/// The subject of a client's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimUser {
    Admin,
    /// A user who has only the permissions that RBAC grants.
    Named(&'static str),
}

/// An API response.
#[derive(Debug, Clone, PartialEq)]
pub struct SimApiResponse {
    pub code: u16,
    pub body: Value,
}

impl SimApiResponse {
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.code)
    }
}

/// The request got no response. It may have taken effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SimClientError {
    #[error("the host is down; the request was not sent")]
    HostDown,
    #[error("the connection broke before the response: {0}")]
    ConnectionBroken(String),
    #[error("no response within {REQUEST_TIMEOUT:?}")]
    Timeout,
}

impl SimApiClient {
    /// `env` belongs to the host that the client runs on. The client is the administrator.
    pub fn new(env: Env) -> Self {
        Self { env, user: SimUser::Admin }
    }

    pub fn as_user(&self, user: SimUser) -> Self {
        Self { env: self.env.clone(), user }
    }

    /// Sends a request to a control host. `body` is JSON; for a patch, the content type selects the patch type.
    ///
    /// # Errors
    /// Fails if there is no response.
    pub async fn request(
        &self,
        target: (&Env, Option<Arc<ApiServer>>),
        method: Method,
        path: &str,
        (content_type, body): (&str, Option<&Value>),
    ) -> Result<SimApiResponse, SimClientError> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(http::header::HOST, "kubernetes")
            .header(http::header::CONTENT_TYPE, content_type)
            .header(http::header::ACCEPT, "application/json")
            .header(http::header::USER_AGENT, "simulation")
            .body(Full::new(body.map_or_else(Bytes::new, |it| Bytes::from(it.to_string()))))
            .map_err(|it| SimClientError::ConnectionBroken(it.to_string()))?;
        let (code, body) = self.send(target, request).await?;
        let body = serde_json::from_slice(&body)
            .unwrap_or_else(|_| Value::String(String::from_utf8_lossy(&body).into_owned().into()));
        Ok(SimApiResponse { code, body })
    }

    /// Returns the status code and the body.
    pub(super) async fn send(
        &self,
        target: (&Env, Option<Arc<ApiServer>>),
        request: Request<Full<Bytes>>,
    ) -> Result<(u16, Bytes), SimClientError> {
        let (host_env, Some(api_server)) = target else { return Err(SimClientError::HostDown) };
        let (client_stream, server_stream) = tokio::io::duplex(STREAM_BYTES);
        let connection = Arc::new(ConnectionInfo {
            peer: ClientIdentity::Verified {
                chain: Vec::new(),
                subject: match self.user {
                    SimUser::Admin => CertificateSubject::admin(),
                    SimUser::Named(name) => {
                        CertificateSubject { user: name.to_owned(), groups: Vec::new() }
                    }
                },
                credential_id: "simulated".to_owned(),
                key_hash: [0; 32],
                not_after: Timestamp(u64::MAX),
            },
            address: SocketAddr::from(([198, 18, 255, 1], 40000)),
            executor: Executor::Http(0),
        });
        let server_env = host_env.clone();
        host_env.spawn(Executor::Http(0), async move {
            serve_stream(&server_env, server_stream, connection, api_server).await;
        });
        let request_future = send_request(&self.env, client_stream, request);
        tokio::select! {
            biased;
            response = request_future => response.map_err(|it| SimClientError::ConnectionBroken(it.to_string())),
            () = self.env.sleep(REQUEST_TIMEOUT) => Err(SimClientError::Timeout),
        }
    }
}

async fn send_request(
    env: &Env,
    stream: tokio::io::DuplexStream,
    request: Request<Full<Bytes>>,
) -> Result<(u16, Bytes), hyper::Error> {
    let mut sender = connect_http1(env, Executor::Http(0), stream, drop).await?;
    let response = sender.send_request(request).await?;
    let code = response.status().as_u16();
    Ok((code, response.into_body().collect().await?.to_bytes()))
}
