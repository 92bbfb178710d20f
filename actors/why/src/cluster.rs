//! Reads objects, lists and Events through an `ApiReader`, and remembers the reads that failed.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::code::{self, Confidence};
use crate::finding::{Finding, HealthVerdict};
use crate::foreign_text::{mark, mark_value, unmark};
use crate::object::{path, plural_of, title};

/// The error of a read that was not sent.
pub(crate) const LIMIT_REACHED: &str = "the limit of reads was reached";
/// The most objects that are read from one list.
pub(crate) const LIST_ITEMS_MAX: usize = 500;
const FAILED_READS_MAX: usize = 5;
const NOTES_MAX: usize = 5;
const NODES_MAX: usize = 16;

/// Sends GET requests to the Kubernetes API with the user's credentials.
#[async_trait::async_trait]
pub trait ApiReader: Sync {
    /// Returns the response body, or `None` for status 404.
    async fn get(&self, path: &str) -> Result<Option<Value>, ApiReadError>;

    /// Like `get`, for a body that is text, such as a log. Invalid UTF-8 is replaced.
    async fn get_text(&self, _path: &str) -> Result<Option<String>, ApiReadError> {
        Ok(None)
    }

    /// Whether the cluster is a fork. No program runs there, so no evidence is read, or reported as not checked.
    fn is_simulated(&self) -> bool {
        false
    }

    /// The current time. Without it, an Event that is no longer refreshed is taken to be current.
    fn now(&self) -> Option<Timestamp> {
        None
    }
}

/// A request that failed or was forbidden. The message names the request.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ApiReadError {
    pub message: String,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ApiResourceType<'a> {
    pub api_version: &'a str,
    pub plural: &'a str,
}

impl ApiResourceType<'static> {
    pub const API_SERVICES: Self = Self::new("apiregistration.k8s.io/v1", "apiservices");
    pub const CLAIMS: Self = Self::new("v1", "persistentvolumeclaims");
    pub const ENDPOINT_SLICES: Self = Self::new("discovery.k8s.io/v1", "endpointslices");
    pub const EVENTS: Self = Self::new("v1", "events");
    pub const INGRESS_CLASSES: Self = Self::new("networking.k8s.io/v1", "ingressclasses");
    pub const INGRESSES: Self = Self::new("networking.k8s.io/v1", "ingresses");
    pub const JOBS: Self = Self::new("batch/v1", "jobs");
    pub const NAMESPACES: Self = Self::new("v1", "namespaces");
    pub const NETWORK_POLICIES: Self = Self::new("networking.k8s.io/v1", "networkpolicies");
    pub const NODES: Self = Self::new("v1", "nodes");
    pub const PODS: Self = Self::new("v1", "pods");
    pub const SERVICES: Self = Self::new("v1", "services");
    pub const STATEFUL_SETS: Self = Self::new("apps/v1", "statefulsets");
    pub const STORAGE_CLASSES: Self = Self::new("storage.k8s.io/v1", "storageclasses");
    pub const VOLUMES: Self = Self::new("v1", "persistentvolumes");
}

impl<'a> ApiResourceType<'a> {
    pub const fn new(api_version: &'a str, plural: &'a str) -> Self {
        Self { api_version, plural }
    }

    pub fn path(self, namespace: &str) -> String {
        let root = if self.api_version.contains('/') { "/apis" } else { "/api" };
        let (version, plural) = (self.api_version, encode(self.plural));
        match namespace {
            "" => format!("{root}/{version}/{plural}"),
            _ => format!("{root}/{version}/namespaces/{}/{plural}", encode(namespace)),
        }
    }
}

/// Percent-encodes a path segment or a query value.
pub(crate) fn encode(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'*');
    utf8_percent_encode(&unmark(text), ESCAPED).to_string()
}

/// The items of a built-in kind's list state neither their kind nor their version, so this adds both.
pub(crate) fn take_items(list: &mut Value, api_version: &str) -> Vec<Value> {
    let kind = meta::kind(list).strip_suffix("List").unwrap_or_default().to_owned();
    let items = list.get_mut("items").and_then(Value::as_array_mut);
    let mut items = items.map(std::mem::take).unwrap_or_default();
    for item in &mut items {
        json::default_if_empty(item, "kind", kind.as_str());
        json::default_if_empty(item, "apiVersion", api_version);
    }
    items
}

pub(crate) enum Lookup {
    Found(Value),
    Missing,
    Unreadable,
}

impl Lookup {
    pub fn found(self) -> Option<Value> {
        match self {
            Self::Found(object) => Some(object),
            Self::Missing | Self::Unreadable => None,
        }
    }

    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Missing)
    }
}

pub(crate) struct Cluster<'a> {
    pub reader: &'a dyn ApiReader,
    failed_reads: Mutex<Vec<String>>,
    /// The first evidence that exists, but was refused or skipped.
    gap: Mutex<Option<String>>,
    notes: Mutex<Vec<Finding>>,
}

impl<'a> Cluster<'a> {
    pub fn new(reader: &'a dyn ApiReader) -> Self {
        let (failed_reads, gap, notes) = Default::default();
        Self { reader, failed_reads, gap, notes }
    }

    /// Keeps a note about an object beside the answer, so that the rules can go on looking for harm.
    pub fn add_note(&self, object: &Value, note: Finding) {
        debug_assert!(note.is_note(), "{note:?}");
        let is_linked = note.chain.first().is_some_and(|it| it.object == path(object));
        let note = if is_linked { note } else { note.with_link(object, "has a note") };
        let mut notes = self.notes.lock();
        if notes.len() < NOTES_MAX && !notes.iter().any(|it| it.code == note.code) {
            notes.push(note);
        }
    }

    pub fn take_notes(&self) -> Vec<Finding> {
        std::mem::take(&mut self.notes.lock())
    }

    pub fn into_failed_reads(self) -> Vec<String> {
        self.failed_reads.into_inner()
    }

    /// Lists something under "Not checked".
    pub fn add_failed_read(&self, message: String) {
        let (message, mut failed) = (mark(&message), self.failed_reads.lock());
        if failed.len() < FAILED_READS_MAX && !failed.contains(&message) {
            failed.push(message);
        }
    }

    /// Notes evidence that exists, but was refused or skipped.
    pub fn add_gap(&self, subject: &str) {
        self.gap.lock().get_or_insert_with(|| subject.to_owned());
    }

    /// Turns `Healthy` into `Unknown` if there is a gap. Only a final answer is changed, so that the rules above a ready
    /// pod still go on to their other checks.
    pub fn qualify(&self, object: &Value, mut finding: Finding) -> Finding {
        let gap = self.gap.lock().clone();
        let Some(gap) = gap.filter(|_| finding.verdict == HealthVerdict::Healthy) else {
            return finding;
        };
        let kind = meta::kind(object);
        let is_ready = ["Pod", "Deployment", "Service"].contains(&kind) || kind.ends_with("Set");
        let state = if is_ready { "is ready" } else { "shows no problem" };
        let cause = format!("{} {state}, but this was not checked: {gap}.", title(object));
        finding.evidence.insert(0, std::mem::replace(&mut finding.cause, cause));
        let (verdict, confidence) = (HealthVerdict::Unknown, Confidence::Likely);
        Finding { verdict, confidence, code: code::UNREADABLE, ..finding }
    }

    pub async fn read(&self, path: &str) -> Lookup {
        match self.reader.get(path).await {
            Ok(Some(object)) => Lookup::Found(mark_value(object)),
            Ok(None) => Lookup::Missing,
            Err(ApiReadError { message }) => {
                self.add_failed_read(message);
                Lookup::Unreadable
            }
        }
    }

    pub async fn get(&self, resource: ApiResourceType<'_>, namespace: &str, name: &str) -> Lookup {
        if name.is_empty() {
            return Lookup::Missing; // The request would return the whole list.
        }
        self.read(&format!("{}/{}", resource.path(namespace), encode(name))).await
    }

    /// For a rule that treats a missing and an unreadable object alike.
    pub async fn find(
        &self,
        resource: ApiResourceType<'_>,
        namespace: &str,
        name: &str,
    ) -> Option<Value> {
        self.get(resource, namespace, name).await.found()
    }

    /// Reads the object that an `object::stub` stands for.
    pub async fn resolve(&self, stub: &Value) -> Lookup {
        let plural = plural_of(stub);
        let resource = ApiResourceType::new(meta::api_version(stub), &plural);
        self.get(resource, meta::namespace(stub), meta::name(stub)).await
    }

    /// Returns some of the nodes of these pods, if the user may read them.
    pub async fn nodes_of(&self, pods: &[Value]) -> Vec<Value> {
        let names: BTreeSet<&str> = pods.iter().map(|it| json::text(it, "spec.nodeName")).collect();
        let mut nodes = Vec::new();
        for name in names.into_iter().take(NODES_MAX) {
            nodes.extend(self.get_if_readable("nodes", name).await);
        }
        nodes
    }

    /// Reads a cluster-scoped object of the core group, and reports no failure: most users may not read it.
    pub async fn get_if_readable(&self, plural: &str, name: &str) -> Option<Value> {
        if name.is_empty() {
            return None;
        }
        self.reader.get(&format!("/api/v1/{plural}/{}", encode(name))).await.ok()?.map(mark_value)
    }

    /// Returns the PersistentVolume of a claim in the pod's namespace, if the user may read both.
    pub async fn volume_of(&self, pod: &Value, claim: &str) -> Option<Value> {
        let claim = self.find(ApiResourceType::CLAIMS, meta::namespace(pod), claim).await?;
        self.get_if_readable("persistentvolumes", json::text(&claim, "spec.volumeName")).await
    }

    /// Returns `None` if the list cannot be read.
    pub async fn list(&self, resource: ApiResourceType<'_>, namespace: &str) -> Option<Vec<Value>> {
        self.query(resource, namespace, "").await
    }

    /// For a rule that treats an unreadable list as empty.
    pub async fn all(&self, resource: ApiResourceType<'_>, namespace: &str) -> Vec<Value> {
        self.list(resource, namespace).await.unwrap_or_default()
    }

    /// Returns the Services in the object's namespace.
    pub async fn services_near(&self, object: &Value) -> Vec<Value> {
        self.all(ApiResourceType::SERVICES, meta::namespace(object)).await
    }

    /// Returns the objects of this name in all namespaces.
    pub async fn namesakes(&self, resource: ApiResourceType<'_>, name: &str) -> Vec<Value> {
        let query = format!("&fieldSelector=metadata.name%3D{}", encode(name));
        self.query(resource, "", &query).await.unwrap_or_default()
    }

    /// Returns the Deployments, StatefulSets and DaemonSets.
    pub async fn workloads(&self, namespace: &str) -> Option<Vec<Value>> {
        let mut workloads = Vec::new();
        for plural in ["deployments", "statefulsets", "daemonsets"] {
            workloads.extend(self.list(ApiResourceType::new("apps/v1", plural), namespace).await?);
        }
        Some(workloads)
    }

    pub async fn select(
        &self,
        resource: ApiResourceType<'_>,
        namespace: &str,
        selector: &LabelSelector,
    ) -> Option<Vec<Value>> {
        if matches!(selector, LabelSelector::Nothing) {
            return Some(Vec::new());
        }
        let query = format!("&labelSelector={}", encode(&selector.to_string()));
        self.query(resource, namespace, &query).await
    }

    async fn query(
        &self,
        resource: ApiResourceType<'_>,
        namespace: &str,
        query: &str,
    ) -> Option<Vec<Value>> {
        let path = format!("{}?limit={LIST_ITEMS_MAX}{query}", resource.path(namespace));
        Some(take_items(&mut self.read(&path).await.found()?, resource.api_version))
    }

    /// Returns the API versions of a group, the preferred one first. `None` if discovery cannot be read.
    pub async fn api_versions(&self, group: &str) -> Option<Vec<String>> {
        if group.is_empty() {
            return Some(vec!["v1".to_owned()]);
        }
        match self.read(&format!("/apis/{}", encode(group))).await {
            Lookup::Found(discovery) => {
                let preferred = json::text(&discovery, "preferredVersion.groupVersion");
                let versions = json::list(&discovery, "versions").iter();
                let mut versions: Vec<&str> =
                    versions.map(|it| json::text(it, "groupVersion")).collect();
                versions.sort_by_key(|it| *it != preferred);
                Some(versions.into_iter().map(str::to_owned).collect())
            }
            Lookup::Missing => Some(Vec::new()),
            Lookup::Unreadable => None,
        }
    }

    /// Lists a resource in the first version of its group that has it.
    pub async fn list_in_group(&self, group: &str, plural: &str, namespace: &str) -> Vec<Value> {
        for version in self.api_versions(group).await.unwrap_or_default() {
            if let Some(objects) =
                self.list(ApiResourceType::new(&version, plural), namespace).await
            {
                return objects;
            }
        }
        Vec::new()
    }

    /// Returns the object's Events, the newest first.
    pub async fn events(&self, object: &Value) -> Vec<Value> {
        let name = meta::name(object).replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
        let selector = format!("involvedObject.name={name}");
        let namespace = json::opt_text(object, "metadata.namespace").unwrap_or("default");
        let mut events = self.events_of_kind(meta::kind(object), namespace, &selector).await;
        // Drop the Events of an earlier object with this name. A node uses its name as the UID in its Events.
        let matching_uids = ["", meta::uid(object), meta::name(object)];
        let is_stub = meta::uid(object).is_empty();
        events
            .retain(|it| is_stub || matching_uids.contains(&json::text(it, "involvedObject.uid")));
        events.sort_by_key(|it| {
            let times = ["series.lastObservedTime", "lastTimestamp", "eventTime"];
            let time = times.into_iter().find_map(|field| json::time(it, field));
            std::cmp::Reverse((time, meta::resource_version(it)))
        });
        events
    }

    /// Returns the Events about objects of one kind that match a field selector, such as `type=Warning`.
    pub async fn events_of_kind(&self, kind: &str, namespace: &str, selector: &str) -> Vec<Value> {
        let selector = format!("involvedObject.kind={kind},{selector}");
        let query = format!("&fieldSelector={}", encode(&selector));
        self.query(ApiResourceType::EVENTS, namespace, &query).await.unwrap_or_default()
    }

    /// Returns the object's newest Event that has one of these reasons.
    pub async fn last_event(&self, object: &Value, reasons: &[&str]) -> Option<Value> {
        self.events(object).await.into_iter().find(|it| reasons.contains(&json::text(it, "reason")))
    }

    pub async fn last_warning(&self, object: &Value) -> Option<Value> {
        self.events(object).await.into_iter().find(|it| it["type"] == "Warning")
    }
}
