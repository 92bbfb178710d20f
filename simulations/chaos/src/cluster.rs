//! Reads and changes a run's cluster directly, past the proxy and its faults.

use std::time::Duration;

use anyhow::anyhow;
use kactor_api::{
    Api, Body, Caller, DeletionPropagation, Operation, Options, PatchType, Request, Resource, User,
};
use kactor_control::what_if::{Applier, ApplyQuery};
use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_model::well_known::LOAD_BALANCER_POOL_ANNOTATION;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::{Guard, Key, Propose, Write};
use kactor_protocol::{Deadline, TraceId};
use kactor_store::StoredObject;

/// In the subnet of the nodes, which `normalize` masks. Users' examples often have the documentation ranges.
const LOAD_BALANCER_POOL: &str = "198.18.0.16-198.18.0.254";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct Cluster(pub Api);

fn caller() -> Caller {
    Caller::internal(User::api_server(), "kactor-chaos", TraceId::NONE)
}

pub(crate) fn pod_resource(pod: &Value) -> Resource {
    Resource::new("", "v1", "pods").in_namespace(meta::namespace(pod)).named(meta::name(pod))
}

pub(crate) fn is_ready(pod: &Value) -> bool {
    let mut conditions = kactor_model::json::list(pod, "status.conditions").iter();
    conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
        && !meta::is_terminating(pod)
}

impl Cluster {
    pub fn now(&self) -> Duration {
        self.0.env().monotonic()
    }

    pub fn revision(&self) -> Revision {
        self.0.store().revision()
    }

    /// Returns the objects whose keys start with `prefix`, now or at an earlier revision.
    pub fn list(&self, prefix: &str, at: Option<Revision>) -> Vec<StoredObject> {
        self.0.store().range(prefix, None, usize::MAX, at).map(|it| it.items).unwrap_or_default()
    }

    pub fn parse(&self, stored: &StoredObject) -> Value {
        let plaintext = (stored.value.flags != 0).then(|| self.0.decrypt_stored(stored)).flatten();
        serde_json::from_slice(plaintext.as_ref().unwrap_or(&stored.value.body)).unwrap_or_default()
    }

    /// Returns the pods that were created after `revision`.
    pub fn pods_after(&self, revision: Revision) -> Vec<Value> {
        let pods = self.list("//pods/", None);
        pods.iter().filter(|it| it.created > revision).map(|it| self.parse(it)).collect()
    }

    /// Returns the path of a manifest's object.
    pub fn locate(&self, object: &Value) -> anyhow::Result<Resource> {
        let (api_version, kinds) = (meta::api_version(object), self.0.kinds());
        let kind = kinds.by_api_version(api_version, meta::kind(object));
        let kind = kind.ok_or_else(|| {
            anyhow!("unknown kind; add its CRD to the manifests, or raise --timeout")
        })?;
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let resource = Resource::new(group, version, kind.resource).named(meta::name(object));
        Ok(match meta::namespace(object) {
            _ if !kind.is_namespaced() => resource,
            "" => resource.in_namespace("default"),
            namespace => resource.in_namespace(namespace),
        })
    }

    /// Whether the kind and the namespace of a manifest's object exist.
    pub fn can_hold(&self, object: &Value) -> bool {
        let namespaces = Resource::new("", "v1", "namespaces");
        self.locate(object)
            .is_ok_and(|it| it.namespace.is_none_or(|it| self.exists(&namespaces, &it)))
    }

    /// Applies a manifest as `kubectl apply` does.
    pub async fn apply(&self, object: &Value) -> anyhow::Result<Resource> {
        let resource = self.locate(object)?;
        let query = ApplyQuery {
            objects: Vec::new(),
            namespace: "default".to_owned(),
            enforce_namespace: false,
            server_side: false,
        };
        let result = Applier::new(&self.0, &self.0, caller(), query).apply(object.clone()).await;
        result.error.map_or(Ok(resource), |it| Err(anyhow!(it)))
    }

    /// An object that does not exist, or that has another UID than required, is not an error.
    async fn send(
        &self,
        operation: Operation,
        resource: Resource,
        options: Options,
        body: Option<Value>,
    ) -> anyhow::Result<()> {
        let (body, deadline) = (body.map(Body::Json), Deadline::after(self.now(), REQUEST_TIMEOUT));
        let requires_uid = options.preconditions.uid.is_some();
        let request = Request { caller: caller(), resource, operation, options, body, deadline };
        match self.0.handle(request).await {
            Err(status) if status.code == 409 && requires_uid => Ok(()),
            Err(status) if status.code != 404 => Err(anyhow!(status.message)),
            _ => Ok(()),
        }
    }

    pub async fn delete(&self, resource: Resource) -> anyhow::Result<()> {
        // As kubectl does. By default, the API would orphan a Job's pods.
        let options =
            Options { propagation: Some(DeletionPropagation::Background), ..Options::default() };
        self.send(Operation::Delete, resource, options, None).await
    }

    /// Spares a replacement that has the same name.
    pub async fn delete_pod(&self, pod: &Value, grace: Option<i64>) -> anyhow::Result<()> {
        let mut options = Options { grace_period_seconds: grace, ..Options::default() };
        options.preconditions.uid = Some(meta::uid(pod).to_owned());
        self.send(Operation::Delete, pod_resource(pod), options, None).await
    }

    pub async fn patch(&self, resource: Resource, patch: Value) -> anyhow::Result<()> {
        let operation = Operation::Patch(PatchType::Strategic);
        self.send(operation, resource, Options::default(), Some(patch)).await
    }

    pub async fn set_node_ready(&self, name: &str, is_ready: bool) -> anyhow::Result<()> {
        let status = if is_ready { "True" } else { "False" };
        let now = self.0.env().wall().rfc3339();
        let condition = json!({"type": "Ready", "status": status, "lastTransitionTime": now});
        let patch = json!({"status": {"conditions": [condition]}});
        self.patch(Resource::new("", "v1", "nodes").named(name).subresource("status"), patch).await
    }

    pub fn exists(&self, resource: &Resource, name: &str) -> bool {
        let namespace = resource.namespace.as_deref().unwrap_or_default();
        let key = Key::new(&resource.group, &resource.resource, namespace, name);
        key.is_ok_and(|it| self.0.store().get(&it).is_some())
    }

    pub fn is_cordoned(&self, name: &str) -> bool {
        let node = Key::new("", "nodes", "", name).ok().and_then(|it| self.0.store().get(&it));
        node.is_some_and(|it| kactor_model::json::is_true(&self.parse(&it), "spec.unschedulable"))
    }

    pub async fn cordon(&self, name: &str, is_cordoned: bool) -> anyhow::Result<()> {
        let patch = json!({"spec": {"unschedulable": is_cordoned}});
        self.patch(Resource::new("", "v1", "nodes").named(name), patch).await
    }

    /// Without a pool, only the first LoadBalancer Service on a port gets an address, and a fault changes which that is.
    pub async fn add_load_balancer_pool(&self) -> anyhow::Result<()> {
        let patch = json!({"metadata": {"annotations": {LOAD_BALANCER_POOL_ANNOTATION: LOAD_BALANCER_POOL}}});
        self.patch(Resource::new("", "v1", "namespaces").named("kube-system"), patch).await
    }

    pub async fn skip_revisions(&self, count: u64) {
        let namespace = Resource::new("", "v1", "namespaces").named("default");
        for _ in 0..count {
            self.rewrite(&namespace).await;
        }
    }

    /// Stores an object again, as a storage migration does. Only its resourceVersion changes.
    pub async fn rewrite(&self, resource: &Resource) -> Option<()> {
        let namespace = resource.namespace.as_deref().unwrap_or_default();
        let name = resource.name.as_deref()?;
        let key = Key::new(&resource.group, &resource.resource, namespace, name).ok()?;
        // The store ignores a `Put` of the same bytes. Without the guard, `Touch` would create a missing key.
        let guards = vec![Guard::Present { key: key.clone() }];
        let write = Propose { guards, ..Propose::single_write(Write::Touch { key }) };
        let deadline = Deadline::after(self.now(), REQUEST_TIMEOUT);
        self.0.store().propose(write, deadline).await.ok().map(drop)
    }
}
