//! Egress: the API's only way to call external servers, such as admission webhooks.
//!
//! The API is configured with an implementation of [`Egress`]. The implementation in kactor-apiserver uses the network,
//! and [`MockEgress`] returns canned responses for simulations and tests. An implementation transports JSON without
//! interpreting it.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::{Either, select};
use kactor_json::Value;
use kactor_objects::json;
use kactor_protocol::time::Deadline;
use kactor_protocol::work::RequestStage;
use kactor_runtime::env::{BoxFuture, Env};
use kactor_runtime::work::enter_stage;
use parking_lot::Mutex;

use crate::request::User;
use crate::webhook_client::endpoint::WebhookEndpoint;

/// Maximum size of a response. It allows for a patch that contains an object of the maximum size twice, in base64.
pub const RESPONSE_BYTES_MAX: usize = 8 << 20;

pub trait Egress: Send + Sync {
    /// Posts a JSON body and returns the body of a 200 response. The caller drops the future at the deadline.
    fn call(
        &self,
        target: EgressTarget,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<Result<Bytes, EgressError>>;

    /// Sends a GET and returns the body of a 200 response. The caller drops the future at the deadline.
    fn fetch(
        &self,
        target: EgressTarget,
        deadline: Deadline,
    ) -> BoxFuture<Result<Bytes, EgressError>>;

    /// Sends a request to an extension API server on behalf of a user. The caller drops the future at the deadline.
    fn forward(
        &self,
        server: ExtensionServer,
        request: ExtensionRequest,
        deadline: Deadline,
    ) -> BoxFuture<Result<EgressResponse, EgressError>>;

    /// Posts a JSON body to a server from one of the administrator's configuration files, with the credentials
    /// configured there. The caller drops the future on timeout.
    fn post(
        &self,
        target: Arc<WebhookEndpoint>,
        _body: Bytes,
    ) -> BoxFuture<Result<EgressResponse, SendError>> {
        Box::pin(std::future::ready(Err(SendError::Unreachable(format!(
            "no egress is available for {}",
            target.url
        )))))
    }
}

/// An [`Egress`] with the clock that enforces the deadlines of its calls.
#[derive(Clone)]
pub(crate) struct EgressContext {
    pub env: Env,
    pub egress: Arc<dyn Egress>,
}

/// A call to an external server that produced no usable response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    #[error(transparent)]
    Egress(#[from] EgressError),
    /// Go's wording, which clients match on.
    #[error("context deadline exceeded")]
    DeadlineExceeded,
}

impl EgressContext {
    /// Like [`Egress::call`], but fails at the deadline.
    pub async fn call(
        &self,
        target: EgressTarget,
        body: Bytes,
        deadline: Deadline,
    ) -> Result<Bytes, CallError> {
        self.with_deadline(self.egress.call(target, body, deadline), deadline).await
    }

    /// Like [`Egress::fetch`], but fails at the deadline.
    pub async fn fetch(
        &self,
        target: EgressTarget,
        deadline: Deadline,
    ) -> Result<Bytes, CallError> {
        self.with_deadline(self.egress.fetch(target, deadline), deadline).await
    }

    /// Like [`Egress::forward`], but fails at the deadline.
    pub async fn forward(
        &self,
        server: &ExtensionServer,
        request: ExtensionRequest,
        deadline: Deadline,
    ) -> Result<EgressResponse, CallError> {
        let _stage = enter_stage(RequestStage::AggregatedApi, &server.host());
        self.with_deadline(self.egress.forward(server.clone(), request, deadline), deadline).await
    }

    async fn with_deadline<T>(
        &self,
        call: BoxFuture<Result<T, EgressError>>,
        deadline: Deadline,
    ) -> Result<T, CallError> {
        match select(call, self.env.clock.sleep_until(deadline.at())).await {
            Either::Left((response, _)) => Ok(response?),
            Either::Right(_) => Err(CallError::DeadlineExceeded),
        }
    }
}

/// A POST that got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// Nothing was sent.
    #[error("{0}")]
    Unreachable(String),
    /// The server may have received the request.
    #[error("{0}")]
    Interrupted(String),
}

/// The address and CA bundle of an extension API server, from its APIService.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExtensionServer {
    pub namespace: String,
    pub name: String,
    pub port: u16,
    /// PEM certificates. If empty, the host's trust store is used.
    pub ca_bundle: Vec<u8>,
    /// Whether the server's certificate is not verified.
    pub skip_tls_verify: bool,
}

impl ExtensionServer {
    /// Returns the DNS name that the server's certificate must be valid for.
    pub fn host(&self) -> String {
        format!("{}.{}.svc", self.name, self.namespace)
    }

    /// Returns the base URL, such as `https://metrics-server.kube-system.svc:443`.
    pub fn url(&self) -> String {
        format!("https://{}:{}", self.host(), self.port)
    }
}

/// A request to an extension API server.
#[derive(Debug, Clone)]
pub struct ExtensionRequest {
    pub method: &'static str,
    /// Path and query.
    pub target: String,
    pub user: User,
    pub content_type: String,
    pub body: Bytes,
}

/// The response of an external server.
#[derive(Debug, Clone)]
pub struct EgressResponse {
    pub code: u16,
    pub body: Bytes,
}

/// A webhook's `clientConfig`: its address and CA bundle.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EgressTarget {
    pub address: EgressAddress,
    /// PEM certificates. If empty, the host's trust store is used.
    pub ca_bundle: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum EgressAddress {
    /// `path` starts with a slash.
    Service {
        namespace: String,
        name: String,
        port: u16,
        path: String,
    },
    Url(String),
    /// A URL without TLS. Only the administrator's configuration files can specify one, never an API object.
    PlainHttp(String),
}

/// A failed call, with a human-readable cause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct EgressError(pub String);

impl EgressTarget {
    /// Parses a stored `clientConfig`. Returns `None` if it has no URL and no valid service.
    pub fn parse(client_config: &Value) -> Option<Self> {
        let ca_bundle = STANDARD.decode(json::text(client_config, "caBundle")).unwrap_or_default();
        let url = json::text(client_config, "url");
        if !url.is_empty() {
            return Some(Self { address: EgressAddress::Url(url.to_owned()), ca_bundle });
        }
        let service = client_config.get("service").filter(|it| it.is_object())?;
        let port = json::integer(service, "port").unwrap_or(443);
        let address = EgressAddress::Service {
            namespace: json::text(service, "namespace").to_owned(),
            name: json::text(service, "name").to_owned(),
            port: u16::try_from(port).ok()?,
            path: format!("/{}", json::text(service, "path").trim_start_matches('/')),
        };
        Some(Self { address, ca_bundle })
    }

    /// Returns the URL for error messages and [`MockEgress`]: `https://hook.default.svc:443/check`.
    pub fn url(&self) -> String {
        match &self.address {
            EgressAddress::Url(url) | EgressAddress::PlainHttp(url) => url.clone(),
            EgressAddress::Service { namespace, name, port, path } => {
                format!("https://{name}.{namespace}.svc:{port}{path}")
            }
        }
    }
}

/// A mock server's request handler. Returning `None` makes the call hang.
pub type MockHandler = Arc<dyn Fn(&Value) -> Option<Result<Value, EgressError>> + Send + Sync>;

/// Mock external servers, by URL. Calls to any other URL fail.
#[derive(Clone, Default)]
pub struct MockEgress {
    handlers: Arc<Mutex<BTreeMap<String, MockHandler>>>,
}

impl MockEgress {
    /// Registers the handler for `url`.
    pub fn register(&self, url: &str, handler: MockHandler) {
        let mut handlers = self.handlers.lock();
        handlers.insert(url.to_owned(), handler);
    }

    fn find(&self, url: &str) -> Option<MockHandler> {
        self.handlers.lock().get(url).cloned()
    }
}

impl Egress for MockEgress {
    fn call(
        &self,
        target: EgressTarget,
        body: Bytes,
        _: Deadline,
    ) -> BoxFuture<Result<Bytes, EgressError>> {
        let handler = self.find(&target.url());
        Box::pin(async move {
            let handler = handler.ok_or_else(|| EgressError("no such host".to_owned()))?;
            let request = kactor_json::parse(&body)
                .map_err(|error| EgressError(format!("the request is not valid JSON: {error}")))?;
            match handler(&request) {
                Some(response) => response.map(|it| Bytes::from(it.to_string())),
                None => std::future::pending().await,
            }
        })
    }

    /// Calls the handler with `null`.
    fn fetch(
        &self,
        target: EgressTarget,
        deadline: Deadline,
    ) -> BoxFuture<Result<Bytes, EgressError>> {
        self.call(target, Bytes::from_static(b"null"), deadline)
    }

    /// Each path has its own handler. A returned `Status` sets the response code.
    fn forward(
        &self,
        server: ExtensionServer,
        request: ExtensionRequest,
        _: Deadline,
    ) -> BoxFuture<Result<EgressResponse, EgressError>> {
        let path = request.target.split('?').next().unwrap_or_default();
        let handler = self.find(&format!("{}{path}", server.url()));
        Box::pin(async move {
            let handler = handler.ok_or_else(|| EgressError("no such host".to_owned()))?;
            let body = kactor_json::parse(&request.body).unwrap_or_default();
            let Some(response) = handler(&body) else { return std::future::pending().await };
            Ok(to_response(&response?))
        })
    }

    /// A returned `Status` sets the response code.
    fn post(
        &self,
        target: Arc<WebhookEndpoint>,
        body: Bytes,
    ) -> BoxFuture<Result<EgressResponse, SendError>> {
        let handler = self.find(&target.url);
        Box::pin(async move {
            let handler =
                handler.ok_or_else(|| SendError::Unreachable("no such host".to_owned()))?;
            let body = kactor_json::parse(&body).unwrap_or_default();
            let Some(response) = handler(&body) else { return std::future::pending().await };
            Ok(to_response(&response.map_err(|it| SendError::Unreachable(it.0))?))
        })
    }
}

fn to_response(response: &Value) -> EgressResponse {
    let code = response["code"].as_u64().filter(|_| response["kind"] == "Status");
    let code = code.and_then(|it| u16::try_from(it).ok()).unwrap_or(200);
    EgressResponse { code, body: Bytes::from(response.to_string()) }
}
