//! The test fixture: an API on an in-memory store, with helpers that build requests.

use std::sync::Arc;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_objects::status::Status;
use kactor_protocol::ids::TraceId;
use kactor_protocol::time::Deadline;
use kactor_runtime::env::Env;
use kactor_store::Store;
use parking_lot::Mutex;

use crate::{
    ActivityRecord, ActivitySink, Api, ApiConfig, ApiOptions, Body, Caller, EncryptionKey,
    Endpoint, MockEgress, NullSink, Operation, Options, PatchType, Request, Resource, TokenKeys,
    User, WatchEvent, WatchRequest,
};

pub struct ApiFixture {
    pub api: Api,
    pub activity: Arc<ActivityLog>,
    pub egress: MockEgress,
}

/// Collects the activity records.
#[derive(Default)]
pub struct ActivityLog(pub Mutex<Vec<ActivityRecord>>);

impl ActivitySink for ActivityLog {
    fn record(&self, record: ActivityRecord) {
        self.0.lock().push(record);
    }
}

const SERVICE_CIDR: &str = "10.96.0.0/28";

impl ApiFixture {
    /// Returns a bootstrapped API with a `default` service account in the `default` namespace.
    pub async fn new() -> Self {
        Self::with_service_cidr(SERVICE_CIDR).await
    }

    /// Like `new`, with these Service CIDRs.
    pub async fn with_service_cidr(cidrs: &str) -> Self {
        let fixture = Self::empty_with_service_cidr(cidrs);
        fixture.api.bootstrap(fixture.deadline()).await.unwrap();
        fixture.create("serviceaccounts", json!({"metadata": {"name": "default"}})).await.unwrap();
        fixture
    }

    pub fn empty() -> Self {
        Self::empty_with_service_cidr(SERVICE_CIDR)
    }

    fn empty_with_service_cidr(cidrs: &str) -> Self {
        let env = Env::host();
        let activity = Arc::new(ActivityLog::default());
        let egress = MockEgress::default();
        let config = ApiConfig {
            service_range: cidrs.parse().unwrap(),
            node_ports: 30000..=30003,
            encryption_keys: vec![EncryptionKey::generate(&env, 1)],
            token_keys: vec![TokenKeys::generate().unwrap()],
            issuer: "https://kubernetes.default.svc.cluster.local".into(),
            audiences: vec!["https://kubernetes.default.svc.cluster.local".into()],
            endpoint: Endpoint { address: [192, 0, 2, 1].into(), port: 6443 },
            activity: activity.clone(),
            audit: Arc::new(NullSink),
            egress: Arc::new(egress.clone()),
        };
        let api = Api::new(Store::in_memory(env.clone()), env, config).unwrap();
        Self { api, activity, egress }
    }

    /// Restarts the API with these options, on the same store.
    pub fn with_options(self, options: ApiOptions) -> Self {
        let (store, env, config) =
            (self.api.store().clone(), self.api.env().clone(), self.api.config().clone());
        Self { api: Api::with_options(store, env, config, options).unwrap(), ..self }
    }

    pub fn deadline(&self) -> Deadline {
        Deadline::after(self.api.env().monotonic(), Duration::from_secs(20))
    }

    /// Waits until the condition holds.
    pub async fn wait_until(&self, condition: impl Fn() -> bool) {
        let (env, deadline) = (self.api.env(), self.deadline());
        while !condition() {
            assert!(!deadline.is_past(env.monotonic()), "timed out waiting for the condition");
            env.sleep(Duration::from_millis(5)).await;
        }
    }

    /// Parses a path such as `pods/web/status`. Namespaced kinds get the namespace `default`.
    pub fn resource(&self, path: &str) -> Resource {
        let mut segments = path.split('/');
        let mut resource = resource(segments.next().unwrap());
        resource.name = segments.next().map(str::to_owned);
        resource.subresource = segments.next().map(str::to_owned);
        resource
    }

    pub fn request(
        &self,
        user: &User,
        operation: Operation,
        resource: Resource,
        body: Option<Value>,
    ) -> Request {
        let mut caller = Caller::internal(user.clone(), "test/1.0", TraceId(7));
        caller.field_manager = None;
        Request {
            caller,
            resource,
            operation,
            options: Options::default(),
            body: body.map(Body::Json),
            deadline: self.deadline(),
        }
    }

    pub async fn send(&self, request: Request) -> Result<Value, Status> {
        self.api.handle(request).await.map(|it| it.object.to_json())
    }

    pub async fn send_as(
        &self,
        user: &User,
        operation: Operation,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, Status> {
        self.send(self.request(user, operation, self.resource(path), body)).await
    }

    pub async fn create(&self, path: &str, body: Value) -> Result<Value, Status> {
        self.send_as(&User::api_server(), Operation::Create, path, Some(body)).await
    }

    pub async fn get(&self, path: &str) -> Result<Value, Status> {
        self.send_as(&User::api_server(), Operation::Get, path, None).await
    }

    pub async fn update(&self, path: &str, body: Value) -> Result<Value, Status> {
        self.send_as(&User::api_server(), Operation::Update, path, Some(body)).await
    }

    pub async fn patch(
        &self,
        path: &str,
        patch_type: PatchType,
        body: Value,
    ) -> Result<Value, Status> {
        self.send_as(&User::api_server(), Operation::Patch(patch_type), path, Some(body)).await
    }

    pub async fn delete(&self, path: &str, options: Value) -> Result<Value, Status> {
        self.send_as(&User::api_server(), Operation::Delete, path, Some(options)).await
    }

    pub async fn list(
        &self,
        path: &str,
        set_options: impl FnOnce(&mut Options),
    ) -> Result<Value, Status> {
        let mut request =
            self.request(&User::api_server(), Operation::List, self.resource(path), None);
        set_options(&mut request.options);
        self.send(request).await
    }

    /// Creates the Node, and returns the owner reference that its mirror pods need.
    pub async fn register_node(&self, name: &str) -> Value {
        let node = self.create("nodes", json!({"metadata": {"name": name}})).await.unwrap();
        let uid = &node["metadata"]["uid"];
        json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid, "controller": true})
    }

    /// Grants the user these rules cluster-wide.
    pub async fn grant(&self, user: &str, rules: Value) {
        let name = format!("granted-{}", self.api.store().revision());
        let role = json!({"metadata": {"name": name}, "rules": rules});
        self.create("clusterroles", role).await.unwrap();
        let binding = json!({
            "metadata": {"name": name},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "name": user}],
        });
        self.create("clusterrolebindings", binding).await.unwrap();
    }

    pub fn watch_request(&self, path: &str) -> WatchRequest {
        WatchRequest {
            caller: Caller::internal(User::api_server(), "test/1.0", TraceId(7)),
            resource: self.resource(path),
            label_selector: None,
            field_selector: None,
            resource_version: None,
            version_match: None,
            initial_events: Default::default(),
            bookmarks: Default::default(),
            timeout_seconds: Some(3600),
            format: Default::default(),
            deadline: self.deadline(),
        }
    }
}

fn resource(name: &str) -> Resource {
    let (group, resource, namespaced) = match name {
        "controllerrevisions" | "deployments" | "replicasets" => ("apps", name, true),
        "jobs" => ("batch", name, true),
        "leases" => ("coordination.k8s.io", name, true),
        "roles" | "rolebindings" => ("rbac.authorization.k8s.io", name, true),
        "clusterroles" | "clusterrolebindings" => ("rbac.authorization.k8s.io", name, false),
        "selfsubjectaccessreviews" | "subjectaccessreviews" | "selfsubjectrulesreviews" => {
            ("authorization.k8s.io", name, false)
        }
        "poddisruptionbudgets" => ("policy", name, true),
        "mutatingwebhookconfigurations" | "validatingwebhookconfigurations" => {
            ("admissionregistration.k8s.io", name, false)
        }
        name if name.contains("admissionpolic") => ("admissionregistration.k8s.io", name, false),
        "certificatesigningrequests" => ("certificates.k8s.io", name, false),
        "ingresses" => ("networking.k8s.io", name, true),
        "ingressclasses" => ("networking.k8s.io", name, false),
        "ipaddresses" | "servicecidrs" => ("networking.k8s.io", name, false),
        "flowschemas" | "prioritylevelconfigurations" => {
            ("flowcontrol.apiserver.k8s.io", name, false)
        }
        "deviceclasses" => ("resource.k8s.io", name, false),
        "resourceclaims" => ("resource.k8s.io", name, true),
        "priorityclasses" => ("scheduling.k8s.io", name, false),
        "runtimeclasses" => ("node.k8s.io", name, false),
        "storageclasses" | "volumeattributesclasses" => ("storage.k8s.io", name, false),
        "tokenreviews" | "selfsubjectreviews" => ("authentication.k8s.io", name, false),
        "namespaces" | "nodes" => ("", name, false),
        "persistentvolumes" => ("", name, false),
        _ => ("", name, true),
    };
    let resource = Resource::new(group, "v1", resource);
    if namespaced { resource.in_namespace("default") } else { resource }
}

/// Returns the names of a list's items.
pub fn item_names(list: &Value) -> Vec<String> {
    let items = list["items"].as_array().expect("a list has items");
    items.iter().map(|it| it["metadata"]["name"].as_str().unwrap().to_owned()).collect()
}

pub fn config_map(name: &str) -> Value {
    json!({"metadata": {"name": name}, "data": {"k": "v"}})
}

pub fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": name}},
           "spec": {"containers": [{"name": "main", "image": "busybox"}]}})
}

pub fn deployment(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {
        "replicas": 2,
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}},
                     "spec": {"containers": [{"name": "main", "image": "busybox"}]}},
    }})
}

/// Formats an event as `ADDED a`, after checking its revision.
pub fn event_summary(event: &WatchEvent) -> String {
    let object = kactor_json::parse(&event.object).unwrap();
    let name = object["metadata"]["name"].as_str().unwrap_or("-");
    assert_eq!(
        object["metadata"]["resourceVersion"].as_str().unwrap_or_default(),
        event.revision.to_string(),
        "the object carries the event's revision"
    );
    format!("{} {name}", event.event_type.as_str())
}
