//! The metrics.k8s.io API: resource usage of nodes and Pods, collected from the nodes on each request.
//!
//! As in metrics-server, a Pod is reported once all of its containers have metrics, and a node that does not respond is
//! omitted. Nothing is stored. The group is served only if a metrics source is configured, and a CRD or APIService for
//! the group replaces it (`kinds.rs`).

use std::sync::Arc;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_objects::fields::FieldSelector;
use kactor_objects::labels::LabelSelector;
use kactor_objects::quantity::{Format, Quantity};
use kactor_objects::registry::{Kind, Scope, Verb};
use kactor_objects::status::Status;
use kactor_objects::table::{self, ColumnDefinitions};
use kactor_protocol::store::Key;
use kactor_protocol::time::{Deadline, Timestamp};
use kactor_store::StoredObject;
use serde::Deserialize;

use crate::api::Api;
use crate::request::{ApiResponseBody, Operation, Request, Response, ResponseFormat};
use crate::resource_version::RequestedVersion;

pub(crate) mod source;

use source::{NodeUsage, UsageSample};

/// The timeout for collecting metrics from all nodes.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of objects read from the store at a time.
const PAGE_LEN: usize = 500;

const BASE_KIND: Kind =
    Kind { group: "metrics.k8s.io", verbs: &[Verb::Get, Verb::List], ..Kind::DEFAULT };

/// The kinds of the group, with the preferred version first. The two versions have the same fields.
pub(crate) fn metrics_kinds() -> Vec<Arc<Kind>> {
    let nodes = Kind { kind: "NodeMetrics", resource: "nodes", scope: Scope::Cluster, ..BASE_KIND };
    let pods = Kind { kind: "PodMetrics", resource: "pods", ..BASE_KIND };
    let mut kinds = Vec::new();
    for version in ["v1", "v1beta1"] {
        kinds.extend([&nodes, &pods].map(|it| Arc::new(Kind { version, ..it.clone() })));
    }
    kinds
}

/// The fields of a Node or Pod that are needed here.
#[derive(Debug, Deserialize)]
struct PartialObject {
    metadata: PartialMetadata,
    #[serde(default)]
    spec: PartialSpec,
}

#[derive(Debug, Deserialize)]
struct PartialMetadata {
    name: String,
    #[serde(default)]
    namespace: String,
    #[serde(default)]
    labels: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PartialSpec {
    node_name: Option<String>,
}

impl PartialObject {
    fn parse(stored: &StoredObject) -> Option<Self> {
        serde_json::from_slice(&stored.value.body).ok()
    }

    /// Returns the node that reports the usage: a Pod's node, or the Node itself.
    fn node(&self, kind: &Kind) -> Option<&str> {
        match kind.scope {
            Scope::Cluster => Some(&self.metadata.name),
            Scope::Namespaced => self.spec.node_name.as_deref(),
        }
    }

    fn metrics(&self, kind: &Kind, usage: &NodeUsage) -> Option<Value> {
        match kind.scope {
            Scope::Cluster => {
                let usage = usage.node?;
                let mut object = self.base_object(kind, usage.timestamp, usage.window);
                object["usage"] = resource_list(usage);
                Some(object)
            }
            Scope::Namespaced => self.pod_metrics(kind, usage),
        }
    }

    fn pod_metrics(&self, kind: &Kind, usage: &NodeUsage) -> Option<Value> {
        let PartialMetadata { name, namespace, .. } = &self.metadata;
        let first_key = (namespace.clone(), name.clone(), String::new());
        let containers = usage.containers.range(first_key..);
        let pod_containers = containers
            .take_while(|((pod_namespace, pod, _), _)| pod_namespace == namespace && pod == name);
        let mut samples = Vec::new();
        for ((_, _, container), usage) in pod_containers {
            samples.push((container, (*usage)?));
        }
        let oldest = samples.iter().map(|it| it.1).min_by_key(|it| it.timestamp)?;
        let mut object = self.base_object(kind, oldest.timestamp, oldest.window);
        let containers =
            samples.iter().map(|(name, it)| json!({"name": name, "usage": resource_list(*it)}));
        object["containers"] = containers.collect();
        Some(object)
    }

    fn base_object(&self, kind: &Kind, timestamp: Timestamp, window: Duration) -> Value {
        let timestamp = timestamp.to_string();
        let mut metadata = json!({"name": self.metadata.name, "creationTimestamp": timestamp});
        if !self.metadata.namespace.is_empty() {
            metadata["namespace"] = json!(self.metadata.namespace);
        }
        if !self.metadata.labels.is_null() {
            metadata["labels"] = self.metadata.labels.clone();
        }
        json!({
            "kind": kind.kind,
            "apiVersion": kind.api_version(),
            "metadata": metadata,
            "timestamp": timestamp,
            "window": format_go_duration(window),
        })
    }
}

fn resource_list(usage: UsageSample) -> Value {
    let cpu = format!("{}n", usage.cpu_nano_cores);
    let canonical = cpu.parse::<Quantity>().map(|it| it.to_string());
    let memory = i64::try_from(usage.memory_bytes).unwrap_or(i64::MAX);
    json!({
        "cpu": canonical.unwrap_or(cpu),
        "memory": Quantity::from_units(memory, Format::BinarySi).to_string(),
    })
}

/// Formats a duration as Go does: `15.02s`, `1m5s`.
fn format_go_duration(duration: Duration) -> String {
    let minutes = duration.as_secs() / 60;
    let seconds = (duration - Duration::from_secs(minutes * 60)).as_secs_f64();
    if minutes == 0 { format!("{seconds}s") } else { format!("{minutes}m{seconds}s") }
}

fn parse_label_selector(request: &Request) -> Result<LabelSelector, Status> {
    let labels = request.options.label_selector.as_deref().unwrap_or_default();
    LabelSelector::parse(labels).map_err(|it| Status::bad_request(it.to_string()))
}

impl Api {
    /// Handles a get or list of NodeMetrics or PodMetrics.
    pub(crate) async fn read_metrics(
        &self,
        request: &Request,
        kind: &Kind,
    ) -> Result<Response, Status> {
        let options = &request.options;
        let Some(source) = self.metrics_source() else {
            return Err(Status::method_not_allowed(kind, request.operation.verb()));
        };
        self.wait_for_version(
            RequestedVersion::parse(options.resource_version.as_deref())?,
            request.deadline,
        )
        .await?;
        let partials = self.selected_objects(request, kind)?;
        let nodes = partials.iter().filter_map(|it| it.node(kind)).map(str::to_owned).collect();
        let collect_deadline = Deadline::after(self.env().monotonic(), COLLECT_TIMEOUT);
        let usage = source.collect(nodes, request.deadline.earlier(collect_deadline)).await;
        let objects = partials.iter().filter_map(|it| it.metrics(kind, usage.get(it.node(kind)?)?));
        self.respond_with_objects(request, kind, objects.collect())
    }

    /// Builds the response for computed objects: the single object for a get, or those that match the selectors for a
    /// list.
    pub(crate) fn respond_with_objects(
        &self,
        request: &Request,
        kind: &Kind,
        mut objects: Vec<Value>,
    ) -> Result<Response, Status> {
        let options = &request.options;
        let fields = options.field_selector.as_deref().unwrap_or_default();
        let fields = FieldSelector::parse(kind, fields)?;
        let labels = parse_label_selector(request)?;
        objects.retain(|it| fields.matches(it) && labels.matches(&it["metadata"]["labels"]));
        let object = if request.operation == Operation::Get {
            let name = request.resource.name.as_deref().unwrap_or_default();
            let object = objects.pop().ok_or_else(|| Status::not_found(kind, name))?;
            ApiResponseBody::from(self.codec().encode_as(kind, &object, options.format))
        } else {
            ApiResponseBody::from_json(&self.computed_list(kind, objects, options.format))
        };
        Ok(Response::new(200, object))
    }

    /// Returns the Nodes or Pods whose metrics are requested.
    fn selected_objects(
        &self,
        request: &Request,
        kind: &Kind,
    ) -> Result<Vec<PartialObject>, Status> {
        let labels = parse_label_selector(request)?;
        let namespace = request.resource.namespace.as_deref().unwrap_or_default();
        if let Some(name) = request.resource.name.as_deref() {
            let key = Key::new("", kind.resource, namespace, name).ok();
            let stored = key.and_then(|it| self.store().get(&it));
            let partial = stored.as_ref().and_then(PartialObject::parse);
            return Ok(vec![partial.ok_or_else(|| Status::not_found(kind, name))?]);
        }
        let prefix = match namespace {
            "" => Key::resource_prefix("", kind.resource),
            namespace => Key::namespace_prefix("", kind.resource, namespace),
        };
        let (mut partials, mut after) = (Vec::new(), None);
        loop {
            // Pages need no common revision, because metrics are not a consistent snapshot anyway.
            let Ok(page) = self.store().range(&prefix, after.as_ref(), PAGE_LEN, None) else {
                return Ok(partials);
            };
            let parsed = page.items.iter().filter_map(PartialObject::parse);
            partials.extend(parsed.filter(|it| labels.matches(&it.metadata.labels)));
            after = page.items.last().map(|it| it.key.clone());
            if page.remaining == 0 || after.is_none() {
                return Ok(partials);
            }
        }
    }

    fn computed_list(&self, kind: &Kind, objects: Vec<Value>, format: ResponseFormat) -> Value {
        const META_API_VERSION: &str = "meta.k8s.io/v1";
        let (api_version, list_kind, items) = match format {
            ResponseFormat::Object | ResponseFormat::CompleteObject => {
                (kind.api_version(), kind.list_kind(), objects)
            }
            ResponseFormat::Metadata => {
                let items = objects
                    .iter()
                    .map(|it| table::partial_object_metadata(it, META_API_VERSION))
                    .collect();
                (META_API_VERSION.to_owned(), "PartialObjectMetadataList".to_owned(), items)
            }
            ResponseFormat::Table(include) => {
                let now = self.env().wall();
                let row = |it: &Value| table::row(kind, it, include, now);
                let rows = objects.iter().map(row).collect();
                return table::table(kind, json!({}), rows, ColumnDefinitions::Included);
            }
        };
        json!({"kind": list_kind, "apiVersion": api_version, "metadata": {}, "items": items})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_quantities_and_durations_like_kubernetes() {
        let usage = |cpu_nano_cores, memory_bytes| {
            let window = Duration::from_millis(15_020);
            resource_list(UsageSample {
                timestamp: Timestamp(0),
                window,
                cpu_nano_cores,
                memory_bytes,
            })
        };
        assert_eq!(usage(123_456_789, 3 << 20), json!({"cpu": "123456789n", "memory": "3Mi"}));
        assert_eq!(usage(500_000_000, 1500), json!({"cpu": "500m", "memory": "1500"}));
        for (ms, text) in [(15_020, "15.02s"), (20_000, "20s"), (65_000, "1m5s")] {
            assert_eq!(format_go_duration(Duration::from_millis(ms)), text);
        }
    }
}
