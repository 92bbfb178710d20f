//! Handles a kubelet API request: authenticates, authorizes, routes, responds and counts it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kactor_interfaces::{DiskUsageScope, Duplex, KubeletBackends, KubeletConnector};
use kactor_protocol::{ErrorChain, Timestamp};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::Rejection;
use kactor_streams::query::Query;
use kactor_streams::zpages::ComponentInfo;
use kactor_streams::{ContainerTarget, NodeStreams, PodTarget};

use crate::auth::{KubeletAuth, KubeletAuthError, KubeletPeer};
use crate::disk_usage::{DiskUsageByPod, DiskUsageCache};
use crate::error::KubeletApiError;
use crate::host_stats::HostStatsSource;
use crate::image_requests::{self, ImageRequestFn};
use crate::local_streams::LocalStreams;
use crate::metrics::{self, ProbeMetric};
use crate::node_logs::journal::Journal;
use crate::reply::{self, KubeletResponse};
use crate::request_metrics::KubeletRequestMetrics;
use crate::route::{KubeletEndpoint, StreamTarget, required_permission, route};
use crate::sample::StatsSampler;
use crate::upgrade::UpgradeTarget;
use crate::{configz, listeners, logs, node_logs, pods, shared_images, summary, volumes};

/// Buffer size of a control plane connection, per direction.
const CONNECTION_BUFFER_BYTES: usize = 64 * 1024;

/// Returns the JSON of this node's pods, or an error if the agent does not reply in time.
pub type PodLister =
    Arc<dyn Fn() -> BoxFuture<'static, Result<Vec<Bytes>, PodListError>> + Send + Sync>;

/// Why the node agent cannot list the node's pods.
#[derive(Debug, thiserror::Error)]
pub enum PodListError {
    #[error("the node agent is starting")]
    Starting,
    #[error("the node agent is not responding: {0}")]
    NoReply(#[source] Rejection),
}

/// Renders metrics of other components of the host, in the Prometheus text format.
pub type HostMetricsFn = Box<dyn Fn() -> BoxFuture<'static, String> + Send + Sync>;

/// The dependencies of the kubelet API.
pub struct KubeletDeps {
    pub backends: KubeletBackends,

    pub stats: Arc<dyn HostStatsSource>,
    pub pods: PodLister,
    pub listen: SocketAddr,
    /// The version reported in the Node's status.
    pub version: String,
}

/// The kubelet API. Cheap to clone.
#[derive(Clone)]
pub struct Kubelet {
    shared: Arc<KubeletState>,
}

struct KubeletState {
    backends: KubeletBackends,
    pods: PodLister,
    listen: SocketAddr,
    version: String,
    stats: Arc<dyn HostStatsSource>,
    auth: KubeletAuth,
    sampler: StatsSampler,
    /// For `/stats/summary`.
    disk_usage: Arc<DiskUsageCache>,
    /// For `/metrics`, which has only PVCs.
    claim_usage: Arc<DiskUsageCache>,
    streams: Arc<dyn NodeStreams>,
    /// `None` unless node log queries are enabled.
    journal: Option<Journal>,
    requests: KubeletRequestMetrics,
    host_metrics: OnceLock<HostMetricsFn>,
    image_requests: OnceLock<ImageRequestFn>,
    flags: OnceLock<BTreeMap<String, String>>,
    started_at: Timestamp,
}

impl StreamTarget {
    pub(crate) fn pod_target(&self) -> PodTarget {
        PodTarget {
            node: String::new(), // The request is always for this node.
            namespace: self.namespace.clone(),
            pod: self.pod.clone(),
            uid: self.uid.clone(),
        }
    }

    pub(crate) fn container_target(&self) -> ContainerTarget {
        ContainerTarget { pod: self.pod_target(), container: self.container.clone() }
    }
}

impl Kubelet {
    pub fn new(deps: KubeletDeps) -> Self {
        let KubeletDeps { backends, stats, pods, listen, version } = deps;
        let node = backends.node_name.clone();
        let usage_cache =
            |scope| DiskUsageCache::new(backends.env.clone(), backends.disk_usage.clone(), scope);
        let shared = KubeletState {
            disk_usage: usage_cache(DiskUsageScope::All),
            claim_usage: usage_cache(DiskUsageScope::Claims),
            auth: KubeletAuth::new(backends.env.clone(), node, backends.control_plane.clone()),
            sampler: StatsSampler::new(backends.clone(), stats.clone()),
            streams: Arc::new(LocalStreams {
                env: backends.env.clone(),
                streams: backends.streams.clone(),
            }),
            journal: backends.settings.is_system_log_query_enabled.then(Journal::default),
            requests: KubeletRequestMetrics::default(),
            host_metrics: OnceLock::new(),
            image_requests: OnceLock::new(),
            flags: OnceLock::new(),
            started_at: backends.env.wall(),
            backends,
            pods,
            listen,
            version,
            stats,
        };
        Self { shared: Arc::new(shared) }
    }

    /// Adds these metrics to `/metrics`, for a host that has no API server to serve them. Later calls have no effect.
    pub fn set_host_metrics(&self, render: HostMetricsFn) {
        let _ = self.shared.host_metrics.set(render);
    }

    /// Lets control hosts import images into this node. Later calls have no effect.
    pub fn set_image_requests(&self, handler: ImageRequestFn) {
        let _ = self.shared.image_requests.set(handler);
    }

    /// Sets what `/flagz` shows, which must not include credentials. Later calls have no effect.
    pub fn set_flags(&self, flags: BTreeMap<String, String>) {
        let _ = self.shared.flags.set(flags);
    }

    /// Handles one request. It never fails: errors become responses.
    pub async fn handle(
        &self,
        request: Request<Incoming>,
        client: &KubeletPeer,
    ) -> KubeletResponse {
        let endpoint = route(request.uri().path());
        let method = request.method().clone();
        let work = self.authorize_and_serve(request, client, endpoint.clone());
        let reply = match AssertUnwindSafe(work).catch_unwind().await {
            Ok(reply) => reply,
            Err(_) => {
                tracing::error!(?endpoint, "kubelet API handler panicked");
                let message = "the kubelet API handler panicked; see the node's log for the path";
                reply::text(StatusCode::INTERNAL_SERVER_ERROR, message)
            }
        };
        self.shared.requests.record(method.as_str(), &endpoint, reply.status().as_u16());
        reply
    }

    async fn authorize_and_serve(
        &self,
        request: Request<Incoming>,
        client: &KubeletPeer,
        endpoint: KubeletEndpoint,
    ) -> KubeletResponse {
        let permission = required_permission(request.method(), request.uri().path());
        if let Err(denied) =
            self.shared.auth.authorize(client, request.headers(), &permission).await
        {
            tracing::debug!(?endpoint, ?denied, "kubelet API request denied");
            let code = match &denied {
                KubeletAuthError::Unauthorized(_) => StatusCode::UNAUTHORIZED,
                KubeletAuthError::Forbidden { .. } => StatusCode::FORBIDDEN,
                KubeletAuthError::ReviewFailed(_) => StatusCode::SERVICE_UNAVAILABLE,
            };
            return reply::text(code, denied.to_string());
        }
        match self.serve(request, client, endpoint).await {
            Ok(reply) => reply,
            Err(error) => reply::text(error.code(), error.to_string()),
        }
    }

    async fn serve(
        &self,
        request: Request<Incoming>,
        client: &KubeletPeer,
        endpoint: KubeletEndpoint,
    ) -> Result<KubeletResponse, KubeletApiError> {
        let upgrade_target = match endpoint {
            KubeletEndpoint::Exec(target) => UpgradeTarget::Exec(target),
            KubeletEndpoint::Attach(target) => UpgradeTarget::Attach(target),
            KubeletEndpoint::PortForward(target) => UpgradeTarget::PortForward(target),
            KubeletEndpoint::Volumes(operation) => {
                return crate::volume_requests::serve(&self.shared.backends, operation, request)
                    .await;
            }
            KubeletEndpoint::ImageRequests => {
                return image_requests::serve(self.shared.image_requests.get(), client, request)
                    .await;
            }
            other => return self.serve_get(&request, &other).await,
        };
        let state = &*self.shared;
        crate::upgrade::serve(&state.backends.env, &state.streams, request, upgrade_target).await
    }

    async fn serve_get(
        &self,
        request: &Request<Incoming>,
        endpoint: &KubeletEndpoint,
    ) -> Result<KubeletResponse, KubeletApiError> {
        let not_found = || KubeletApiError::NotFound("404 page not found".to_owned());
        if *endpoint == KubeletEndpoint::Unknown {
            return Err(not_found());
        }
        if !matches!(request.method().as_str(), "GET" | "HEAD") {
            return Err(KubeletApiError::MethodNotAllowed);
        }
        let state = &*self.shared;
        Ok(match endpoint {
            KubeletEndpoint::Healthz => reply::text(StatusCode::OK, "ok"),
            KubeletEndpoint::Pods => reply::json_bytes(pods::list(
                &(state.pods)().await.map_err(|it| KubeletApiError::Failed(it.to_string()))?,
            )),
            KubeletEndpoint::RunningPods => reply::json(&pods::running(&self.sandboxes().await?)),
            KubeletEndpoint::Metrics => {
                let host_page = match state.host_metrics.get() {
                    Some(render) => render().await,
                    None => String::new(),
                };
                let (node, process) = (&state.backends.node_name, state.stats.process());
                let sandboxes = self.sandboxes().await?;
                let uids = sandboxes.iter().map(|it| it.spec.id.0.clone()).collect();
                let measured = self.measure(&state.claim_usage, uids).await;
                let volume_usage = sandboxes.iter().flat_map(|pod| {
                    let uid = &pod.spec.id.0;
                    let reported = state.backends.volume_stats.usage_of(uid);
                    let all = volumes::merge(reported, measured.get(uid).map(Arc::as_ref));
                    all.into_iter().map(|usage| (pod.spec.namespace.as_str(), usage))
                });
                let page = state.requests.page(node, &state.version, &process, &sandboxes);
                let terminations = metrics::render_termination_metrics(
                    &state.backends.termination_counts.snapshot(),
                );
                let page = page + &state.backends.pod_metrics.render();
                reply::metrics(
                    page + &terminations + &volumes::render_metrics(volume_usage) + &host_page,
                )
            }
            KubeletEndpoint::CadvisorMetrics => {
                reply::metrics(metrics::render_cadvisor_metrics(&*state.sampler.sample().await))
            }
            KubeletEndpoint::ResourceMetrics => {
                reply::metrics(metrics::render_resource_metrics(&*state.sampler.sample().await))
            }
            KubeletEndpoint::ProbeMetrics => {
                reply::metrics(metrics::render_probe_metrics(&self.probe_metrics().await?))
            }
            KubeletEndpoint::SliMetrics => {
                let is_agent_responding = (state.pods)().await.is_ok();
                reply::metrics(metrics::render_health_metrics(is_agent_responding))
            }
            KubeletEndpoint::SharedImage => {
                let query = Query::parse(request.uri().query().unwrap_or_default());
                shared_images::serve(&state.backends, &query, request.headers()).await?
            }
            KubeletEndpoint::Listeners(uid) => listeners::serve(&state.backends, uid).await?,
            KubeletEndpoint::Facts(StreamTarget { namespace, pod, uid, .. }) => {
                let facts = state.backends.facts.facts(namespace, pod, uid).await;
                reply::json_bytes(serde_json::to_vec(&facts).expect("facts serialize").into())
            }
            KubeletEndpoint::CrashLogs => {
                let query = Query::parse(request.uri().query().unwrap_or_default());
                let parameter = |name| query.get(name).map(|it| it.to_string());
                let logs = state.backends.facts.crash_logs(&kactor_interfaces::CrashLogQuery {
                    namespace: parameter("namespace").unwrap_or_default(),
                    name: parameter("name"),
                    label_selector: parameter("labelSelector").unwrap_or_default(),
                });
                reply::json_bytes(serde_json::to_vec(&logs).expect("logs serialize").into())
            }
            KubeletEndpoint::StatsSummary => {
                let sample = state.sampler.sample().await;
                let query = Query::parse(request.uri().query().unwrap_or_default());
                let uids = sample.pods.iter().map(|it| it.uid.clone()).collect();
                let disk_usage = match query.flag("only_cpu_and_memory") {
                    true => DiskUsageByPod::new(),
                    false => self.measure(&state.disk_usage, uids).await,
                };
                reply::json(&summary::summary(&state.backends.node_name, &sample, &disk_usage))
            }
            KubeletEndpoint::Configz => {
                let dns = state.backends.pod_network.cluster_dns().map(|it| it.to_string());
                reply::json(&configz::configz(
                    state.listen,
                    dns.as_deref(),
                    &state.backends.settings,
                ))
            }
            KubeletEndpoint::ZPage(page) => {
                let component = ComponentInfo {
                    name: "kubelet",
                    start_time: state.started_at.rfc3339(),
                    uptime: state.backends.env.wall().since(state.started_at),
                    version: &state.version,
                    paths: &["/configz", "/flagz", "/healthz", "/metrics", "/statusz"],
                    flags: state.flags.get(),
                };
                reply::zpage(page.respond(&component, request.headers()))
            }
            KubeletEndpoint::ContainerLogs(target) => {
                let query = Query::parse(request.uri().query().unwrap_or_default());
                let now = state.backends.env.wall();
                logs::serve(state.streams.as_ref(), target.clone(), &query, now).await?
            }
            KubeletEndpoint::NodeLogs(path) => {
                let query = Query::parse(request.uri().query().unwrap_or_default());
                let dir = state.backends.host_log_dir.clone();
                let dir = dir.unwrap_or_else(|| node_logs::DEFAULT_LOG_DIR.into());
                // A hollow node, whose driver is ephemeral, does not serve the host's log files.
                let root = (!state.backends.driver.is_ephemeral()).then_some(dir);
                let journal = state.journal.as_ref();
                node_logs::serve(&state.backends.env, root, journal, path, &query).await?
            }
            KubeletEndpoint::Exec(_)
            | KubeletEndpoint::Attach(_)
            | KubeletEndpoint::PortForward(_)
            | KubeletEndpoint::Volumes(_)
            | KubeletEndpoint::ImageRequests
            | KubeletEndpoint::Unknown => return Err(not_found()),
        })
    }

    async fn measure(&self, cache: &Arc<DiskUsageCache>, uids: Vec<String>) -> DiskUsageByPod {
        // Simulated pods use no disk.
        if self.shared.backends.driver.is_ephemeral() {
            return DiskUsageByPod::new();
        }
        cache.get(uids, async { (self.shared.pods)().await.unwrap_or_default() }).await
    }

    async fn sandboxes(&self) -> Result<Vec<kactor_drivers::SandboxStatus>, KubeletApiError> {
        let result = self.shared.backends.driver.list().await;
        result.map_err(|it| {
            KubeletApiError::Failed(format!("failed to list pods: {}", ErrorChain(&it)))
        })
    }

    async fn probe_metrics(&self) -> Result<Vec<ProbeMetric>, KubeletApiError> {
        let sandboxes = self.sandboxes().await?;
        let find = |uid: &kactor_drivers::SandboxId| sandboxes.iter().find(|it| it.spec.id == *uid);
        let counts = self.shared.backends.probe_counts.snapshot(|uid| find(uid).is_some());
        let entries = counts.into_iter().filter_map(|(uid, container, kind, count)| {
            let spec = &find(&uid)?.spec;
            let (namespace, pod) = (spec.namespace.clone(), spec.name.clone());
            Some(ProbeMetric { namespace, pod, uid: uid.0, container, kind, count })
        });
        Ok(entries.collect())
    }
}

/// Timeout for reading a request's headers.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(30);

impl KubeletConnector for Kubelet {
    fn connect(&self) -> Box<dyn Duplex> {
        let (server, client) = tokio::io::duplex(CONNECTION_BUFFER_BYTES);
        let (kubelet, env) = (self.clone(), self.shared.backends.env.clone());
        env.spawn(Executor::Node, async move {
            let service = hyper::service::service_fn(move |request| {
                let kubelet = kubelet.clone();
                async move {
                    let reply = kubelet.handle(request, &KubeletPeer::ControlPlane).await;
                    Ok::<_, std::convert::Infallible>(reply.map(reply::KubeletBody::into_body))
                }
            });
            let served = hyper::server::conn::http1::Builder::new()
                .timer(hyper_util::rt::TokioTimer::new())
                .header_read_timeout(HEADER_READ_TIMEOUT)
                .serve_connection(TokioIo::new(server), service)
                .with_upgrades();
            if let Err(error) = served.await {
                tracing::debug!(error = %ErrorChain(&error), "control plane connection to the kubelet API failed");
            }
        });
        Box::new(client)
    }
}
