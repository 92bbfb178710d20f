//! The test cluster: an API server, an in-memory store and the cache, with helpers that poll them.

use std::sync::Arc;
use std::time::Duration;

use kactor_api::{
    Api, Body, Caller, Operation, Options, PatchType, Request, Resource, Status, User,
};
use kactor_cache::reflector::SharedCache;
use kactor_controllers::certificate_requests::{SignFn, SigningRequest};
use kactor_controllers::cluster_dns::ClusterDnsController;
use kactor_controllers::start::{self, ControllersConfig};
use kactor_protocol::inspection::{InspectionQuery, InspectionReply};
use kactor_protocol::{ActorName, Deadline, HostId, Incarnation, TraceId};
use kactor_runtime::env::HostRuntime;
use kactor_runtime::{ActorSystem, LocalDelivery};
use kactor_store::{InMemoryLog, Store};
use serde_json::{Value, json};

/// Far longer than any test needs; reaching it fails the test.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct ControllerFixture {
    pub(crate) system: ActorSystem,
    pub(crate) api: Api,
    pub(crate) cache: SharedCache,
    pub(crate) log: Arc<InMemoryLog>,
}

pub(crate) fn block_on<F: Future>(test: impl FnOnce(ControllerFixture) -> F) -> F::Output {
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let config = kactor_test_support::api::config();
    let host_id = HostId::new("n1").unwrap();
    let system = ActorSystem::new(env.clone(), host_id, Incarnation(1), LocalDelivery::Serialized);
    let log = Arc::new(InMemoryLog::new(env.clone()));
    let store = Store::new(env.clone(), log.shared_state().clone(), log.clone());
    let api = Api::new(store, env, config).unwrap();
    runtime
        .block_on(async move {
            let deadline = Deadline::after(api.env().monotonic(), TIMEOUT);
            api.bootstrap(deadline).await.unwrap();
            let cache = start::start_cache(&system, &api);
            test(ControllerFixture { system, api, cache, log }).await
        })
        .unwrap()
}

impl ControllerFixture {
    pub(crate) fn start_all(&self) {
        self.start_with_signer(Arc::new(|signing_request: &SigningRequest| {
            Ok(format!("for {}", signing_request.signer))
        }));
    }

    pub(crate) fn start_with_signer(&self, sign: SignFn) {
        let config = ControllersConfig {
            pod_cidr: kactor_controllers::node_ipam::CidrRange::parse("10.244.0.0/16"),
            pod_cidr6: None,
            node_prefix_len: 24,
            root_ca: "PEM".into(),
            liveness: None,
            node_grace_period: kactor_controllers::node_lifecycle::GRACE_PERIOD,
            cluster_dns: Some(ClusterDnsController { address: [10, 96, 0, 10].into() }),
            before_reconcile: None,
            sign: Some(sign),
            host_time_zone: kactor_controllers::cronjob::HostTimeZone::default(),
        };
        start::start_all(&self.system, &self.api, &self.cache, &config).unwrap();
    }

    pub(crate) async fn request(
        &self,
        operation: Operation,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, Status> {
        let request = Request {
            caller: Caller::internal(User::api_server(), "test/1.0", TraceId(7)),
            resource: resource(path),
            operation,
            options: Options::default(),
            body: body.map(|it| Body::Json(it.into())),
            deadline: Deadline::after(self.api.env().monotonic(), TIMEOUT),
        };
        self.api.handle(request).await.map(|it| it.object.to_json().to_serde())
    }

    pub(crate) async fn create(&self, path: &str, body: Value) {
        self.request(Operation::Create, path, Some(body)).await.unwrap();
    }

    /// Polls the path until the result satisfies the condition.
    pub(crate) async fn wait_until(
        &self,
        path: &str,
        condition: impl Fn(&Result<Value, Status>) -> bool,
    ) -> Value {
        let deadline = self.api.env().monotonic() + TIMEOUT;
        loop {
            let name = path.split('/').nth(2);
            let operation = if name.is_some() { Operation::Get } else { Operation::List };
            let read = self.request(operation, path, None).await;
            if condition(&read) {
                return read.unwrap_or_default();
            }
            if self.api.env().monotonic() > deadline {
                let controller_state = self.state("controller/deployment").await;
                panic!("timed out waiting for {path}; last read: {read:#?}\n{controller_state:#}");
            }
            self.api.env().sleep(Duration::from_millis(5)).await;
        }
    }

    /// Polls the actor until it reports a state that satisfies the condition.
    pub(crate) async fn wait_for_state(
        &self,
        actor: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        let deadline = self.api.env().monotonic() + TIMEOUT;
        loop {
            let state = self.state(actor).await;
            if !state.is_null() && condition(&state) {
                return state;
            }
            assert!(
                self.api.env().monotonic() <= deadline,
                "timed out waiting for {actor}; last state: {state:#}"
            );
            self.api.env().sleep(Duration::from_millis(5)).await;
        }
    }

    /// The actor's state, or null if the actor did not report one in time.
    async fn state(&self, actor: &str) -> Value {
        let actor = ActorName::new(actor).unwrap();
        match self.system.query(InspectionQuery::Inspect { actor }).await {
            InspectionReply::Inspect { report } => {
                let state = report.state.map(|it| serde_json::from_str(&it).unwrap());
                state.unwrap_or_default()
            }
            other => panic!("{other:?}"),
        }
    }

    /// Simulates the node reporting the pod as running and ready.
    pub(crate) async fn make_ready(&self, name: &str) {
        let status = json!({"status": {"phase": "Running", "podIP": "10.244.0.9",
            "podIPs": [{"ip": "10.244.0.9"}],
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}});
        let path = format!("pods/default/{name}/status");
        self.request(Operation::Patch(PatchType::Merge), &path, Some(status)).await.unwrap();
    }
}

/// Parses a path such as `pods/default`, `pods/default/web`, `pods/default/web/status` or `nodes//a`.
fn resource(path: &str) -> Resource {
    let mut parts = path.split('/');
    let name = parts.next().unwrap();
    let group = match name {
        "deployments" | "replicasets" => "apps",
        "endpointslices" => "discovery.k8s.io",
        "jobs" => "batch",
        "resourceclaims" | "resourceslices" => "resource.k8s.io",
        "certificatesigningrequests" => "certificates.k8s.io",
        _ => "",
    };
    let mut resource = Resource::new(group, "v1", name);
    resource.namespace = parts.next().filter(|it| !it.is_empty()).map(str::to_owned);
    resource.name = parts.next().map(str::to_owned);
    resource.subresource = parts.next().map(str::to_owned);
    resource
}

pub(crate) fn items(read: &Result<Value, Status>) -> Vec<Value> {
    let list = read.as_ref().map(|it| it["items"].clone()).unwrap_or_default();
    list.as_array().cloned().unwrap_or_default()
}

pub(crate) fn deployment(replicas: u32, image: &str) -> Value {
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "default"},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "main", "image": image}]},
            },
        },
    })
}
