//! [`ApiServer`]: the state that all HTTP requests share. `pipeline.rs` drives a request, and passes this state to its
//! handler.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use futures::future::{Either, select};
use kactor_api::{ActivityRecord, Api, Attributes, RequestOutcome, Resource, Status};
use kactor_pki::{FrontProxy, Pki};
use kactor_protocol::ids::TraceId;
use kactor_protocol::time::{Deadline, Timestamp};
use kactor_runtime::env::Env;
use kactor_runtime::watch;
use kactor_streams::NodeStreams;

use crate::admin_backend::AdminBackend;
use crate::bulk_executors::BulkExecutors;
use crate::cluster_handler::{ClusterHandler, JoinRateLimiter};
use crate::discovery::DiscoveryHandler;
use crate::fairness::{ApiServerLimits, PriorityAndFairness, WorkEstimator};
use crate::health::{Health, HealthCheck};
use crate::http_request::HttpRequest;
use crate::image_sources::SourceCache;
use crate::in_flight::InFlight;
use crate::listener::Listener;
use crate::metrics::RequestMetrics;
use crate::ui::{UiTokens, WebUi};
use crate::user_limiter::PerUserLimiter;

/// The dependencies and settings of the [`ApiServer`].
#[derive(Clone)]
pub struct ApiServerConfig {
    pub api: Api,
    pub env: Env,
    pub node_streams: Arc<dyn NodeStreams>,
    pub admin_backend: Arc<dyn AdminBackend>,
    pub cluster_handler: Arc<dyn ClusterHandler>,
    pub health_checks: Vec<HealthCheck>,
    pub limits: ApiServerLimits,
    /// The `HOST:PORT` at which clients reach the API, as reported at `/api`.
    pub advertised_address: String,
}

/// The API server's HTTP layer. It authenticates, limits and routes requests, and passes them to [`Api`].
///
/// `user_limiter` limits each user's memory, watches and streams. `bulk_executors` are the threads for expensive
/// requests, such as large lists. `admin_backend` serves the `/kactor/v1` endpoints that the `kactor` commands call.
pub struct ApiServer {
    pub(crate) api: Api,
    pub(crate) env: Env,
    pub(crate) node_streams: Arc<dyn NodeStreams>,
    pub(crate) discovery: DiscoveryHandler,
    pub(crate) admin_backend: Arc<dyn AdminBackend>,
    pub(crate) cluster_handler: Arc<dyn ClusterHandler>,
    pub(crate) join_limiter: JoinRateLimiter,
    pub(crate) health: Health,
    pub(crate) in_flight: InFlight,
    pub(crate) fairness: PriorityAndFairness,
    pub(crate) work_estimator: WorkEstimator,
    pub(crate) user_limiter: Arc<PerUserLimiter>,
    pub(crate) bulk_executors: BulkExecutors,
    pub(crate) metrics: Arc<RequestMetrics>,
    pub(crate) image_sources: SourceCache,
    pub(crate) web_ui: OnceLock<Arc<dyn WebUi>>,
    pub(crate) ui_tokens: UiTokens,
    pub(crate) listener: OnceLock<Weak<Listener>>,
    pub(crate) flags: OnceLock<BTreeMap<String, String>>,
    pub(crate) started_at: Timestamp,
    front_proxy: watch::Sender<Option<Arc<FrontProxy>>>,
    next_trace_id: AtomicU64,
}

impl ApiServer {
    pub fn new(config: ApiServerConfig) -> Arc<Self> {
        Arc::new(Self {
            discovery: DiscoveryHandler::new(&config.api, config.advertised_address),
            fairness: PriorityAndFairness::new(&config.env, config.limits),
            work_estimator: WorkEstimator::default(),
            user_limiter: PerUserLimiter::new(&config.env, config.limits.user),
            bulk_executors: BulkExecutors::new(&config.env),
            next_trace_id: AtomicU64::new(config.env.random_u64()),
            flags: OnceLock::new(),
            started_at: config.env.wall(),
            api: config.api,
            env: config.env,
            node_streams: config.node_streams,
            admin_backend: config.admin_backend,
            cluster_handler: config.cluster_handler,
            join_limiter: JoinRateLimiter::default(),
            health: Health::new(config.health_checks),
            in_flight: InFlight::default(),
            metrics: Arc::default(),
            image_sources: SourceCache::default(),
            web_ui: OnceLock::new(),
            ui_tokens: UiTokens::default(),
            listener: OnceLock::new(),
            front_proxy: watch::Sender::new(None),
        })
    }

    /// Lets `/metrics` report the listener's connections. Later calls have no effect.
    pub fn set_listener(&self, listener: &Arc<Listener>) {
        let _ = self.listener.set(Arc::downgrade(listener));
    }

    /// Sets what `/flagz` shows, which must not include credentials. Later calls have no effect.
    pub fn set_flags(&self, flags: BTreeMap<String, String>) {
        let _ = self.flags.set(flags);
    }

    /// Sets the certificate by which aggregated API servers authenticate this server. The API must publish
    /// [`Pki::client_cas`].
    pub fn set_front_proxy_pki(&self, pki: &Pki) {
        self.front_proxy.send_replace(Some(pki.front_proxy().clone()));
    }

    /// Replaces `ApiServerConfig::advertised_address`, after the host's address has changed.
    pub fn advertise(&self, address: String) {
        self.discovery.advertise(address);
    }

    pub(crate) fn front_proxy(&self) -> Option<Arc<FrontProxy>> {
        self.front_proxy.borrow().clone()
    }

    /// Makes `/readyz` return 500. Requests are still served until the listener drains.
    pub fn drain(&self) {
        self.health.drain();
    }

    /// Trace IDs must be unique but not secret, so they need no system call for random bytes. An odd step from a random
    /// start visits every number once, and this step (2^64 divided by the golden ratio) spreads them evenly.
    pub(crate) fn next_trace_id(&self) -> TraceId {
        TraceId(self.next_trace_id.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed))
    }

    /// Authorizes `verb` on the resource. A denied `get` or `create`, as for a log or an exec, is recorded for `kactor
    /// why`, because these requests never reach [`Api`].
    pub(crate) async fn authorize(
        &self,
        request: &HttpRequest,
        verb: &str,
        resource: &Resource,
    ) -> Result<(), Status> {
        let attributes = Attributes::new(&request.caller.user, verb, resource);
        let result = self.api.check_access(&request.caller, attributes, request.deadline).await;
        let recorded_verb = ["get", "create"].into_iter().find(|it| *it == verb);
        if let (Err(status), Some(verb)) = (&result, recorded_verb)
            && status.code == 403
        {
            let (reason, message) = ("Forbidden".to_owned(), status.message.clone());
            self.api.config().activity.record(ActivityRecord {
                timestamp: self.env.wall(),
                trace: request.caller.trace,
                user: request.caller.user.name.clone(),
                is_impersonated: request.caller.impersonator.is_some(),
                manager: request.caller.field_manager_name(),
                verb,
                resource: resource.clone(),
                outcome: RequestOutcome::Rejected { code: 403, reason, message },
            });
        }
        result
    }

    /// Awaits `work`, or fails with a timeout at `deadline`.
    pub(crate) async fn with_deadline<T>(
        &self,
        deadline: Deadline,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let timeout = self.env.clock.sleep_until(deadline.at());
        match select(pin!(work), timeout).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => {
                Err(Status::timeout("request did not complete within the allotted timeout", 0))
            }
        }
    }
}
