//! A simulated kubectl user, who retries each request until it succeeds or is rejected.

use std::rc::Rc;
use std::time::Duration;

use futures::future::{LocalBoxFuture, join_all};
use http::Method;
use kactor_cluster::host::HostRole;
use kactor_json::{Value, json};
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;
use kactor_store::StoredObject;

use super::kinds::ScenarioKinds;
use super::manifests::Manifest;
use super::syntax::{ObjectTarget, UserAction};
use crate::cluster::{SimApiClient, SimCluster};
use crate::events::SimEvent;
use crate::faults::FaultInjectable;

/// How long a request is retried after transient errors.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const APPLY_PATCH: &str = "application/apply-patch+yaml";
const MERGE_PATCH: &str = "application/merge-patch+json";

/// A user action in progress, which runs concurrently with the rest of the scenario.
pub(super) type ActionFuture = LocalBoxFuture<'static, Result<(), String>>;

/// Why a single attempt to apply a manifest failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum KubectlApplyError {
    #[error("the CustomResourceDefinition {0} is not established; apply it before its objects")]
    CrdNotEstablished(String),
    #[error("{message}")]
    Rejected { code: u16, message: String },
    #[error("{0}")]
    NotSent(String),
}

#[derive(Clone)]
pub(super) struct SimKubectl {
    cluster: Rc<SimCluster>,
    kinds: Rc<ScenarioKinds>,
    client: SimApiClient,
}

impl SimKubectl {
    pub fn new(cluster: &Rc<SimCluster>, kinds: &ScenarioKinds) -> Self {
        let client = SimApiClient::new(cluster.world.host("kubectl").env().clone());
        Self { cluster: cluster.clone(), kinds: Rc::new(kinds.clone()), client }
    }

    /// Returns a future that performs the action.
    pub fn perform(&self, action: &UserAction) -> ActionFuture {
        let (kubectl, action) = (self.clone(), action.clone());
        Box::pin(async move {
            match &action {
                UserAction::Apply(_, objects) => kubectl.apply(objects).await,
                UserAction::Delete(target) => kubectl.delete(target).await,
                UserAction::Scale(target, n) => kubectl.scale(target, *n).await,
                UserAction::Restart(target) => kubectl.restart(target).await,
                UserAction::Drain(worker) => kubectl.drain(worker).await,
                UserAction::Join(host) => {
                    kubectl.cluster.join(host).await.map_err(|it| it.to_string())
                }
                UserAction::Remove(host) => kubectl.remove(host).await,
                UserAction::Promote(host) => kubectl
                    .cluster
                    .change_role(host, HostRole::Control)
                    .await
                    .map_err(|it| it.to_string()),
                UserAction::Demote(host) => kubectl
                    .cluster
                    .change_role(host, HostRole::Worker)
                    .await
                    .map_err(|it| it.to_string()),
                UserAction::Upgrade(host) => {
                    kubectl.cluster.upgrade(host).await;
                    Ok(())
                }
                UserAction::Write { n_objects, n_bytes } => {
                    kubectl.create_config_maps(*n_objects, *n_bytes).await
                }
            }
        })
    }

    /// Applies the objects in order with server-side apply.
    pub async fn apply(&self, manifests: &[Manifest]) -> Result<(), String> {
        for manifest in manifests {
            let (path, location) = (manifest.apply_path(&self.kinds)?, &manifest.location);
            let established = self.wait_for_crd(manifest, RETRY_TIMEOUT).await;
            established.map_err(|it| format!("{location}: {it}"))?;
            let applied = self.request(Method::PATCH, &path, (APPLY_PATCH, Some(&manifest.object)));
            applied.await.map_err(|it| format!("{location}: {it}"))?;
        }
        Ok(())
    }

    /// Applies one object without retrying.
    pub async fn apply_once(
        &self,
        manifest: &Manifest,
        crd_timeout: Duration,
    ) -> Result<(), KubectlApplyError> {
        let path = manifest.apply_path(&self.kinds).map_err(KubectlApplyError::NotSent)?;
        self.wait_for_crd(manifest, crd_timeout).await?;
        let host = self.cluster.most_up_to_date();
        let host =
            host.ok_or_else(|| KubectlApplyError::NotSent("no control host is up".to_owned()))?;
        let (target, body) = ((host.host().env(), host.api_server()), Some(&manifest.object));
        let response = self.client.request(target, Method::PATCH, &path, (APPLY_PATCH, body)).await;
        let response = response.map_err(|it| KubectlApplyError::NotSent(it.to_string()))?;
        let message = json::text(&response.body, "message").to_owned();
        match response.is_success() {
            true => Ok(()),
            false => Err(KubectlApplyError::Rejected { code: response.code, message }),
        }
    }

    /// Waits until the kind of a custom resource is served.
    async fn wait_for_crd(
        &self,
        manifest: &Manifest,
        timeout: Duration,
    ) -> Result<(), KubectlApplyError> {
        let Some(name) = self.kinds.of_object(&manifest.object).and_then(|it| it.crd) else {
            return Ok(());
        };
        let is_established = || {
            let crd = self.cluster.most_up_to_date().and_then(|it| {
                it.object("apiextensions.k8s.io", "customresourcedefinitions", "", &name)
            });
            let crd = crd.unwrap_or_default();
            let mut conditions = json::list(&crd, "status.conditions").iter();
            conditions.any(|it| it["type"] == "Established" && it["status"] == "True")
        };
        let waited =
            self.cluster.wait_within(timeout, "the CRD is established", is_established).await;
        waited.map_err(|_| KubectlApplyError::CrdNotEstablished(name))
    }

    /// Creates ConfigMaps whose names include the start time.
    async fn create_config_maps(&self, n_objects: u32, n_bytes: u32) -> Result<(), String> {
        let started_ms = self.cluster.world.now().as_millis();
        let text = "x".repeat(n_bytes as usize);
        for nth in 1..=n_objects {
            let object = json!({
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"name": format!("written-{started_ms}-{nth}")},
                "data": {"text": text},
            });
            self.apply(&[Manifest { location: format!("ConfigMap {nth}"), object }]).await?;
        }
        Ok(())
    }

    async fn delete(&self, target: &ObjectTarget) -> Result<(), String> {
        self.request(Method::DELETE, &self.path(target)?, ("application/json", None)).await
    }

    async fn scale(&self, target: &ObjectTarget, n: u32) -> Result<(), String> {
        // Only the scale subresource knows where a custom resource has its replicas.
        let is_custom = self.kinds.by_name(&target.kind)?.crd.is_some();
        let subresource = if is_custom { "/scale" } else { "" };
        let path = format!("{}{subresource}?fieldManager=scenario", self.path(target)?);
        let body = json!({"spec": {"replicas": n}});
        self.request(Method::PATCH, &path, (MERGE_PATCH, Some(&body))).await
    }

    /// Like `kubectl rollout restart`: annotates the template, so that all pods are replaced.
    async fn restart(&self, target: &ObjectTarget) -> Result<(), String> {
        let path = format!("{}?fieldManager=scenario", self.path(target)?);
        let restarted_at = self.cluster.world.now().as_millis().to_string();
        let metadata = json!({"annotations": {"kubectl.kubernetes.io/restartedAt": restarted_at}});
        let body = json!({"spec": {"template": {"metadata": metadata}}});
        self.request(Method::PATCH, &path, (MERGE_PATCH, Some(&body))).await
    }

    pub async fn cordon(&self, node: &str) -> Result<(), String> {
        let path = format!("/api/v1/nodes/{node}?fieldManager=scenario");
        let body = json!({"spec": {"unschedulable": true}});
        self.request(Method::PATCH, &path, (MERGE_PATCH, Some(&body))).await
    }

    /// Cordons the node and evicts all its pods concurrently, retrying while a PodDisruptionBudget blocks it.
    async fn drain(&self, node: &str) -> Result<(), String> {
        self.cordon(node).await?;
        let store = self.cluster.most_up_to_date().and_then(|it| it.store());
        let store = store.ok_or("no control host is ready")?;
        let pods = store.range("//pods/", None, usize::MAX, None).map_err(|it| it.to_string())?;
        let is_on_node = |it: &&StoredObject| {
            let pod: Value = serde_json::from_slice(&it.value.body).unwrap_or_default();
            pod["spec"]["nodeName"] == node && !meta::is_terminating(&pod)
        };
        let pods = pods.items.iter().filter(is_on_node).map(|it| self.evict(&it.key));
        join_all(pods).await.into_iter().collect()
    }

    /// Takes the steps of `kactor leave`.
    async fn remove(&self, host: &str) -> Result<(), String> {
        let has_node = self.cluster.node_names().iter().any(|it| it == host);
        if has_node && self.cluster.system_of(host).is_some() {
            self.drain(host).await?;
            let is_running =
                |pod: &Value| pod["spec"]["nodeName"] == host && meta::is_terminating(pod);
            let have_stopped = || {
                self.cluster
                    .leader()
                    .is_some_and(|it| !it.objects("", "pods").iter().any(is_running))
            };
            let description = format!("the pods of {host} have stopped");
            self.cluster
                .wait_until(&description, have_stopped)
                .await
                .map_err(|it| it.to_string())?;
        }
        self.cluster.remove(host).await.map_err(|it| it.to_string())?;
        if !has_node {
            return Ok(());
        }
        let path = format!("/api/v1/nodes/{host}");
        match self.request(Method::DELETE, &path, ("application/json", None)).await {
            Err(error) if error.contains(": 404 ") => Ok(()), // An earlier attempt has deleted it.
            other => other,
        }
    }

    async fn evict(&self, pod: &Key) -> Result<(), String> {
        self.cluster.record_event(SimEvent::EvictionRequested(pod.clone()));
        let (path, body) = eviction(pod.namespace(), pod.name());
        match self.request(Method::POST, &path, ("application/json", Some(&body))).await {
            Err(error) if error.contains(": 404 ") => Ok(()), // The pod is already gone.
            other => other,
        }
    }

    /// Asks for an eviction once. Returns whether the pod was evicted or is gone.
    pub async fn try_evict(&self, namespace: &str, name: &str) -> bool {
        let Some(host) = self.cluster.most_up_to_date() else { return false };
        let (target, (path, body)) =
            ((host.host().env(), host.api_server()), eviction(namespace, name));
        let response =
            self.client.request(target, Method::POST, &path, ("application/json", Some(&body)));
        response.await.is_ok_and(|it| it.is_success() || it.code == 404)
    }

    fn path(&self, target: &ObjectTarget) -> Result<String, String> {
        Ok(self.kinds.by_name(&target.kind)?.path(&target.namespace, &target.name))
    }

    /// Sends a request, retrying until it succeeds or is rejected.
    async fn request(
        &self,
        method: Method,
        path: &str,
        (content_type, body): (&str, Option<&Value>),
    ) -> Result<(), String> {
        let deadline = self.cluster.world.now() + RETRY_TIMEOUT;
        let mut last_error = "no control host is ready".to_owned();
        while self.cluster.world.now() < deadline {
            if let Some(host) = self.cluster.most_up_to_date().filter(|it| it.is_ready()) {
                let target = (host.host().env(), host.api_server());
                match self.client.request(target, method.clone(), path, (content_type, body)).await
                {
                    Ok(response) if response.is_success() => return Ok(()),
                    Ok(response) if response.code < 500 && !matches!(response.code, 409 | 429) => {
                        let message = response.body["message"].as_str().unwrap_or_default();
                        return Err(format!("{method} {path}: {} {message}", response.code));
                    }
                    Ok(response) => {
                        last_error = format!("{} {}", response.code, response.body["message"])
                    }
                    Err(error) => last_error = error.to_string(),
                }
            }
            self.cluster.world.sleep(RETRY_INTERVAL).await;
        }
        Err(format!("{method} {path} did not succeed within {RETRY_TIMEOUT:?}: {last_error}"))
    }
}

/// Returns the path and the body of the request that evicts a pod.
fn eviction(namespace: &str, name: &str) -> (String, Value) {
    let metadata = json!({"namespace": namespace, "name": name});
    let body = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata});
    (format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction"), body)
}
