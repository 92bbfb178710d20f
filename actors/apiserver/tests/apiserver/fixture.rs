//! The test fixture: an API server with an in-memory store, on a free port.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kactor_api::{Api, ApiConfig, ApiOptions, Status, StatusReason};
use kactor_apiserver::{
    AdminBackend, ApiServer, ApiServerConfig, ApiServerLimits, ClusterHandler, ClusterRequest,
    ConnectionTimeouts, EgressClient, HostMembership, KubeletScraper, Listener, kubeconfig, tls,
};
use kactor_json::{Value, json};
use kactor_pki::{CertificateSubject, Pki, ServingNames};
use kactor_protocol::inspection::{InspectionQuery, InspectionReply};
use kactor_protocol::time::{Deadline, Timestamp};
use kactor_runtime::env::{Clock, Env, HostRuntime};
use kactor_store::Store;
use kactor_streams::BoxFuture;
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::audit::AuditRecorder;
use crate::node::FakeNode;

pub const CONNECTIONS_MAX: usize = 64;

pub struct TestServer {
    pub address: SocketAddr,
    pub pki: Pki,
    pub serving: Arc<tls::ServingCertificate>,
    pub names: ServingNames,
    pub api_server: Arc<ApiServer>,
    pub api: Api,
    /// The membership that the cluster reports for every host.
    pub membership: Arc<Mutex<HostMembership>>,
    /// The address of the server behind port 443 of every pod.
    pub pod_server: Arc<Mutex<Option<SocketAddr>>>,
    /// The audit log.
    pub audit: Arc<AuditRecorder>,
    pub listener: Arc<Listener>,
    pub clock: Arc<AdjustableClock>,
    pub runtime: HostRuntime,
    pub dir: TempDir,
}

/// The server's clock. Tests set long timeouts, which cannot expire by accident, and advance this to trigger them.
pub struct AdjustableClock {
    host: Arc<dyn Clock>,
    offset: Mutex<Duration>,
}

impl AdjustableClock {
    /// Moves the monotonic time forward. Sleeps that have already started do not end earlier.
    pub fn advance(&self, duration: Duration) {
        *self.offset.lock() += duration;
    }
}

impl Clock for AdjustableClock {
    fn wall(&self) -> Timestamp {
        self.host.wall()
    }

    fn monotonic(&self) -> Duration {
        self.host.monotonic() + *self.offset.lock()
    }

    fn sleep_until(&self, at: Duration) -> kactor_runtime::env::BoxFuture<()> {
        let offset = *self.offset.lock();
        self.host.sleep_until(at.saturating_sub(offset))
    }
}

struct FakeAdminBackend;

impl AdminBackend for FakeAdminBackend {
    fn inspect(&self, query: InspectionQuery) -> BoxFuture<'_, InspectionReply> {
        Box::pin(async move { InspectionReply::NotFound { what: format!("{query:?}") } })
    }

    fn status(&self) -> BoxFuture<'_, Value> {
        Box::pin(async { json!({"ready": true}) })
    }

    fn snapshot(&self) -> BoxFuture<'_, Result<kactor_apiserver::ByteStream, Status>> {
        let chunks = ["whole ", "cluster"].map(|it| bytes::Bytes::from_static(it.as_bytes()));
        Box::pin(async {
            Ok(Box::pin(futures::stream::iter(chunks)) as kactor_apiserver::ByteStream)
        })
    }

    fn images(
        &self,
        _: kactor_apiserver::ImageRequest,
    ) -> kactor_streams::BoxFuture<'_, Result<Value, Status>> {
        Box::pin(std::future::ready(Err(Status::bad_request("no node runs on this host"))))
    }
}

/// Lets any client join that sends "valid-token", and echoes cluster requests.
struct FakeCluster(Arc<Mutex<HostMembership>>);

impl ClusterHandler for FakeCluster {
    fn ca_pem(&self) -> String {
        "CERTIFICATE".to_owned()
    }

    fn membership(&self, _: &str, _: &[u8; 32]) -> HostMembership {
        self.0.lock().clone()
    }

    fn has_valid_token(&self, body: &[u8]) -> bool {
        body == b"valid-token"
    }

    fn join(
        &self,
        body: bytes::Bytes,
        _: IpAddr,
        _: Deadline,
    ) -> BoxFuture<'_, Result<Value, Status>> {
        Box::pin(async move {
            match &*body {
                b"valid-token" => Ok(json!({"welcome": true})),
                _ => Err(Status::new(StatusReason::Forbidden, "the token is not known")),
            }
        })
    }

    fn handle_request(
        &self,
        request: ClusterRequest,
        _: Deadline,
    ) -> BoxFuture<'_, Result<Value, Status>> {
        Box::pin(async move { Ok(json!({"done": request})) })
    }
}

pub fn new_runtime() -> HostRuntime {
    HostRuntime::with_http_executors(2)
}

impl TestServer {
    pub fn new() -> Self {
        Self::with_limits(ApiServerLimits::default())
    }

    pub fn with_limits(limits: ApiServerLimits) -> Self {
        Self::with_timeouts(limits, ConnectionTimeouts::default())
    }

    pub fn with_timeouts(limits: ApiServerLimits, timeouts: ConnectionTimeouts) -> Self {
        Self::start(new_runtime(), limits, timeouts, ApiOptions::default())
    }

    pub fn start(
        runtime: HostRuntime,
        limits: ApiServerLimits,
        timeouts: ConnectionTimeouts,
        options: ApiOptions,
    ) -> Self {
        let host_clock = runtime.env().clock.clone();
        let clock = Arc::new(AdjustableClock { host: host_clock, offset: Mutex::default() });
        let env = Env { clock: clock.clone(), ..runtime.env().clone() };
        let dir = tempfile::tempdir().unwrap();
        let pki_dir = dir.path().join("pki");
        let pki = runtime.block_on(kactor_apiserver::open_pki(&env, &pki_dir)).unwrap().unwrap();
        let local = IpAddr::from([127, 0, 0, 1]);
        let egress = EgressClient::new(&env);
        let audit = Arc::new(AuditRecorder::default());
        let config = ApiConfig {
            token_keys: vec![pki.token_key_pkcs8()],
            audit: audit.clone(),
            egress: Arc::new(egress.clone()),
            ..kactor_test_support::api::config()
        };
        let pod_server = Arc::new(Mutex::new(None));
        let node_streams = Arc::new(FakeNode { env: env.clone(), server: pod_server.clone() });
        let options = ApiOptions {
            metrics_source: Some(Arc::new(KubeletScraper::new(&node_streams, env.clone()))),
            client_cas: Some(pki.client_cas()),
            ..options
        };
        let api =
            Api::with_options(Store::in_memory(env.clone()), env.clone(), config, options).unwrap();
        let membership = Arc::new(Mutex::new(HostMembership::Member));
        let api_server = ApiServer::new(ApiServerConfig {
            api: api.clone(),
            env: env.clone(),
            node_streams,
            admin_backend: Arc::new(FakeAdminBackend),
            cluster_handler: Arc::new(FakeCluster(membership.clone())),
            health_checks: Vec::new(),
            limits,
            advertised_address: "127.0.0.1:6443".to_owned(),
        });
        egress.set_api_server(&api_server);
        api_server.set_front_proxy_pki(&pki);
        let deadline = Deadline::after(env.monotonic(), Duration::from_secs(20));
        runtime.block_on(api.bootstrap(deadline)).unwrap().unwrap();
        let names = ServingNames {
            host: "test".to_owned(),
            cluster_domain: "cluster.local".to_owned(),
            addresses: vec![local],
        };
        let serving = pki.issue_serving(env.wall(), &names).unwrap();
        let serving = Arc::new(tls::ServingCertificate::new(&serving).unwrap());
        let tls = tls::server_with_rotation(&serving, pki.ca_pem()).unwrap();
        let listener = Listener::start(
            &env,
            SocketAddr::from((local, 0)),
            tls,
            api_server.clone(),
            (CONNECTIONS_MAX, timeouts),
        )
        .unwrap();
        let listener = Arc::new(listener);
        api_server.set_listener(&listener);
        let address = listener.address();
        Self {
            address,
            pki,
            serving,
            names,
            api_server,
            api,
            membership,
            pod_server,
            audit,
            listener,
            clock,
            runtime,
            dir,
        }
    }

    /// Writes a kubeconfig for this subject and returns its path.
    pub fn kubeconfig(&self, subject: &CertificateSubject) -> PathBuf {
        let client = self.pki.issue_client(self.runtime.env().wall(), subject).unwrap();
        let server = format!("https://{}", self.address);
        let config = kubeconfig::build("test", &server, self.pki.ca_pem(), &client);
        let path = self.dir.path().join(format!("{}.kubeconfig", subject.user));
        std::fs::write(&path, kubeconfig::to_yaml(&config)).unwrap();
        path
    }
}
