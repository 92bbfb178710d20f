//! Publishes the node's CSI drivers and the volumes that must not be detached from it, in its CSINode, labels and
//! status.
//!
//! Upstream: pkg/volume/csi/nodeinfomanager, and the kubelet's `volumesInUse`.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_csi::{CsiDriverInfo, CsiNodeState};
use kactor_json::{Value, json};
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_runtime::{report, watch};

use crate::api::{ApiCallError, get_object};
use crate::volumes::VolumeContext;

const TASK: TaskSpec =
    TaskSpec::new("csi/node-info", Executor::Node, "publishes the node's CSI drivers and volumes")
        .quiet();
/// Resync interval, in case another client changed the published values.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);

/// A JSON map from driver name to node ID. Attachers and drivers read it in addition to the CSINode.
const NODE_ID_ANNOTATION: &str = "csi.volume.kubernetes.io/nodeid";

pub(crate) fn start_publisher(ctx: VolumeContext, updates: watch::Receiver<CsiNodeState>) {
    let env = ctx.env.clone();
    env.start_task(TASK, move || CsiInfoPublisher { ctx: ctx.clone(), updates: updates.clone() });
}

struct CsiInfoPublisher {
    ctx: VolumeContext,
    updates: watch::Receiver<CsiNodeState>,
}

impl Task for CsiInfoPublisher {
    async fn activate(&mut self) -> TaskResult {
        let state = self.updates.borrow_and_update().clone();
        report::show("drivers", state.drivers.len());
        report::show("volumesInUse", state.in_use.len());
        let published = publish(&self.ctx, &state).await;
        published.map_err(TaskError::context("failed to publish the node's CSI information"))?;
        Ok(Next::After(RESYNC_INTERVAL))
    }

    async fn changed(&mut self) {
        self.updates.next_change().await;
    }
}

/// Why the node's CSI information is not published yet.
#[derive(Debug, thiserror::Error)]
enum PublishError {
    #[error(transparent)]
    Api(#[from] ApiCallError),
    #[error("the CSINode is still owned by the previous Node object")]
    StaleOwner,
}

async fn publish(ctx: &VolumeContext, state: &CsiNodeState) -> Result<(), PublishError> {
    let name = &ctx.config.node_name;
    let node =
        get_object(ctx.control_plane.as_ref(), cluster_scoped_target("", "nodes", name)).await?;
    let node = node.ok_or(ApiCallError::NodeNotRegistered)?;
    if let Some(status) = volumes_in_use_patch(&node, state) {
        let status_target = ApiTarget {
            subresource: Some("status".to_owned()),
            ..cluster_scoped_target("", "nodes", name)
        };
        send(ctx, ApiVerb::MergePatch, status_target, &json!({ "status": status })).await?;
    }
    let (drivers, labels) = driver_entries_and_labels(&node, &state.drivers);
    let mut metadata = Value::Null;
    if !labels.is_null() {
        metadata["labels"] = labels;
    }
    if let Some(node_ids) = node_id_change(&node, &drivers) {
        metadata["annotations"] = json!({ NODE_ID_ANNOTATION: node_ids });
    }
    if !metadata.is_null() {
        let patch = json!({ "metadata": metadata });
        send(ctx, ApiVerb::MergePatch, cluster_scoped_target("", "nodes", name), &patch).await?;
    }
    let csi_node = cluster_scoped_target("storage.k8s.io", "csinodes", name);
    let Some(existing) = get_object(ctx.control_plane.as_ref(), csi_node.clone()).await? else {
        let collection = ApiTarget { name: None, ..csi_node };
        return Ok(send(ctx, ApiVerb::Create, collection, &new_csi_node(&node, &drivers)).await?);
    };
    for drivers in driver_list_updates(&existing["spec"]["drivers"], drivers) {
        let uid = &existing["metadata"]["uid"];
        let patch = json!({ "metadata": { "uid": uid }, "spec": { "drivers": drivers } });
        send(ctx, ApiVerb::MergePatch, csi_node.clone(), &patch).await?;
    }
    match has_stale_owner(&existing, &node) {
        true => Err(PublishError::StaleOwner),
        false => Ok(()),
    }
}

/// The new value of the node ID annotation, if it has to change. Null removes it.
fn node_id_change(node: &Value, drivers: &[Value]) -> Option<Value> {
    let ids = drivers.iter().filter_map(|it| Some((it["name"].as_str()?, it["nodeID"].as_str()?)));
    let ids: BTreeMap<&str, &str> = ids.collect();
    let desired = if ids.is_empty() { Value::Null } else { json!(ids).to_string().into() };
    (node["metadata"]["annotations"][NODE_ID_ANNOTATION] != desired).then_some(desired)
}

/// Whether the CSINode is owned by a deleted Node of the same name, so that the garbage collector is about to remove
/// it.
fn has_stale_owner(csi_node: &Value, node: &Value) -> bool {
    let owners = csi_node["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    let mut nodes = owners.filter(|it| it["kind"] == "Node").peekable();
    nodes.peek().is_some() && nodes.all(|it| it["uid"] != node["metadata"]["uid"])
}

async fn send(
    ctx: &VolumeContext,
    verb: ApiVerb,
    target: ApiTarget,
    body: &Value,
) -> Result<(), ApiCallError> {
    let call = CallApi { verb, target, options: vec![], body: body.to_string().into() };
    let reply = ctx.control_plane.call(call).await?;
    match reply.code {
        200..300 => Ok(()),
        code => Err(ApiCallError::rejected(code, &reply.body)),
    }
}

fn cluster_scoped_target(group: &str, resource: &str, name: &str) -> ApiTarget {
    ApiTarget {
        group: group.to_owned(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        subresource: None,
        namespace: None,
        name: Some(name.to_owned()),
    }
}

/// Returns the `volumesInUse` status patch, if one is needed.
fn volumes_in_use_patch(node: &Value, state: &CsiNodeState) -> Option<Value> {
    let existing = node["status"]["volumesInUse"].as_array().into_iter().flatten();
    if existing.filter_map(Value::as_str).eq(state.in_use.iter().map(String::as_str)) {
        return None;
    }
    let list = if state.in_use.is_empty() { Value::Null } else { json!(state.in_use) };
    Some(json!({ "volumesInUse": list }))
}

/// Returns the CSINode driver entries and the topology labels that the node still lacks. A driver whose topology
/// conflicts with a label is omitted, because its volumes would be placed in the wrong topology.
fn driver_entries_and_labels(node: &Value, drivers: &[CsiDriverInfo]) -> (Vec<Value>, Value) {
    let (mut entries, mut labels) = (Vec::new(), Value::Null);
    for driver in drivers {
        let label_value = |key: &str| {
            let label = &node["metadata"]["labels"][key];
            if label.is_null() { labels[key].as_str() } else { label.as_str() }
        };
        let conflict = driver
            .topology
            .iter()
            .find(|(key, value)| label_value(key).is_some_and(|it| it != value.as_str()));
        if let Some((key, value)) = conflict {
            let driver = &driver.name;
            tracing::warn!(
                driver,
                "detected topology value collision: driver reported {key:?}:{value:?} but the node has another label"
            );
            continue;
        }
        for (key, value) in &driver.topology {
            if node["metadata"]["labels"][key].is_null() {
                labels[key] = json!(value);
            }
        }
        let mut entry = json!({ "name": driver.name, "nodeID": driver.node_id });
        if !driver.topology.is_empty() {
            entry["topologyKeys"] = driver.topology.keys().cloned().collect();
        }
        if let Some(count) = driver.volumes_max {
            entry["allocatable"] = json!({ "count": count });
        }
        entries.push(entry);
    }
    (entries, labels)
}

fn new_csi_node(node: &Value, drivers: &[Value]) -> Value {
    let meta = &node["metadata"];
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "CSINode",
        "metadata": {
            "name": meta["name"],
            "ownerReferences": [
                { "apiVersion": "v1", "kind": "Node", "name": meta["name"], "uid": meta["uid"] },
            ],
        },
        "spec": { "drivers": drivers },
    })
}

/// Returns the driver lists to write in sequence. An entry is immutable, so a driver whose node ID or topology keys
/// changed must be removed first.
fn driver_list_updates(existing: &Value, desired: Vec<Value>) -> Vec<Vec<Value>> {
    let empty = Vec::new();
    let existing = existing.as_array().unwrap_or(&empty);
    if *existing == desired {
        return Vec::new();
    }
    let has_changed = |it: &&Value| {
        let previous = existing.iter().find(|existing| existing["name"] == it["name"]);
        previous.is_some_and(|previous| {
            ["nodeID", "topologyKeys"].iter().any(|field| previous[*field] != it[*field])
        })
    };
    let unchanged: Vec<Value> = desired.iter().filter(|it| !has_changed(it)).cloned().collect();
    if unchanged.len() == desired.len() { vec![desired] } else { vec![unchanged, desired] }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn driver_info(name: &str, zone: &str) -> CsiDriverInfo {
        CsiDriverInfo {
            name: name.to_owned(),
            node_id: "i-1".to_owned(),
            volumes_max: Some(9),
            topology: [("zone".to_owned(), zone.to_owned())].into(),
            capabilities: Default::default(),
        }
    }

    #[test]
    fn adds_topology_labels_and_omits_conflicting_drivers() {
        let entry = |name: &str| {
            json!({"name": name, "nodeID": "i-1", "topologyKeys": ["zone"],
                "allocatable": {"count": 9}})
        };
        let drivers = [driver_info("a", "1"), driver_info("b", "2")];
        for (labels, expected, new_labels) in [
            (json!({}), vec![entry("a")], json!({"zone": "1"})),
            (json!({"zone": "2"}), vec![entry("b")], Value::Null),
            (json!({"zone": "3"}), vec![], Value::Null),
        ] {
            let node = json!({"metadata": {"labels": labels}});
            assert_eq!(
                driver_entries_and_labels(&node, &drivers),
                (expected, new_labels),
                "{node}"
            );
        }
    }

    #[test]
    fn removes_driver_before_changing_its_node_id() {
        let entry = |name: &str, id: &str| json!({"name": name, "nodeID": id});
        let (a, b, other) = (entry("a", "1"), entry("b", "1"), entry("b", "2"));
        let existing = json!([a, b]);
        for (desired, expected) in [
            (vec![a.clone(), b.clone()], vec![]),
            (vec![a.clone()], vec![vec![a.clone()]]),
            (vec![a.clone(), other.clone()], vec![vec![a.clone()], vec![a.clone(), other]]),
        ] {
            assert_eq!(driver_list_updates(&existing, desired), expected);
        }
        assert_eq!(driver_list_updates(&Value::Null, vec![a.clone()]), [vec![a]]);
    }

    #[test]
    fn detects_csi_node_owned_by_previous_node() {
        let node = |uid: &str| json!({"metadata": {"name": "n", "uid": uid}});
        let csi_node = new_csi_node(&node("old"), &[]);
        assert!(has_stale_owner(&csi_node, &node("new")));
        assert!(!has_stale_owner(&csi_node, &node("old")));
        assert!(
            !has_stale_owner(&json!({"metadata": {}}), &node("new")),
            "a CSINode without an owner is not stale"
        );
    }

    #[test]
    fn patches_volumes_in_use_only_on_change() {
        let state = |names: &[&str]| CsiNodeState {
            in_use: names.iter().map(|it| (*it).to_owned()).collect(),
            ..CsiNodeState::default()
        };
        let node = json!({"status": {"volumesInUse": ["a"]}});
        assert_eq!(volumes_in_use_patch(&node, &state(&["a"])), None);
        assert_eq!(
            volumes_in_use_patch(&node, &state(&["a", "b"])),
            Some(json!({"volumesInUse": ["a", "b"]}))
        );
        assert_eq!(volumes_in_use_patch(&node, &state(&[])), Some(json!({"volumesInUse": null})));
        assert_eq!(volumes_in_use_patch(&json!({}), &state(&[])), None);
    }

    #[test]
    fn node_id_annotation_follows_drivers() {
        let drivers = [json!({"name": "a", "nodeID": "1"}), json!({"name": "b", "nodeID": "2"})];
        let both = r#"{"a":"1","b":"2"}"#;
        let annotated = json!({"metadata": {"annotations": {NODE_ID_ANNOTATION: both}}});
        assert_eq!(node_id_change(&json!({}), &drivers), Some(json!(both)));
        assert_eq!(node_id_change(&annotated, &drivers), None);
        assert_eq!(node_id_change(&annotated, &drivers[1..]), Some(json!(r#"{"b":"2"}"#)));
        assert_eq!(node_id_change(&annotated, &[]), Some(Value::Null));
        assert_eq!(node_id_change(&json!({}), &[]), None);
    }
}
