//! DaemonSet projection, and the tolerations that every daemon pod gets.

use std::sync::Arc;

use kactor_model::well_known;
use serde_json::{Value, json};

use crate::json;
use crate::meta::{Condition, Meta};
use crate::scheduling::PodSpec;
use crate::selector::Selector;
use crate::table::Projected;
use crate::workloads::{IntOrPercent, PodTemplate};

/// Taints that every daemon pod tolerates (Kubernetes: pkg/controller/daemon/util, AddOrUpdateDaemonPodTolerations).
const DEFAULT_TOLERATIONS: &[(&str, &str)] = &[
    (well_known::NOT_READY_TAINT, "NoExecute"),
    (well_known::UNREACHABLE_TAINT, "NoExecute"),
    (well_known::DISK_PRESSURE_TAINT, "NoSchedule"),
    (well_known::MEMORY_PRESSURE_TAINT, "NoSchedule"),
    (well_known::PID_PRESSURE_TAINT, "NoSchedule"),
    (well_known::UNSCHEDULABLE_TAINT, "NoSchedule"),
];
/// Only `hostNetwork` pods can run before the pod network is available.
const HOST_NETWORK_TOLERATION: (&str, &str) = (well_known::NETWORK_UNAVAILABLE_TAINT, "NoSchedule");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DaemonUpdate {
    OnDelete,
    RollingUpdate { max_surge: IntOrPercent, max_unavailable: IntOrPercent },
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DaemonSetStatus {
    pub observed_generation: i64,
    /// Number of nodes that should run a daemon pod.
    pub desired: i64,
    /// Number of nodes that should run a daemon pod and do.
    pub current: i64,
    /// Number of nodes that run a daemon pod but should not.
    pub misscheduled: i64,
    pub updated: i64,
    pub ready: i64,
    pub available: i64,
    pub unavailable: i64,
    pub collision_count: i64,
    pub conditions: Vec<Condition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DaemonSet {
    pub meta: Arc<Meta>,
    pub selector: Selector,
    pub template: PodTemplate,
    /// The scheduling constraints of the daemon pods, including the default tolerations.
    pub pod: PodSpec,
    /// The template's `nodeName`; empty means any node.
    pub node_name: String,
    pub update: DaemonUpdate,
    pub min_ready_seconds: i64,
    pub revision_history_limit: i64,
    pub status: DaemonSetStatus,
}

impl DaemonSet {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let template = PodTemplate::parse(json::find(body, "/spec/template"));
        let mut pod = template.to_value();
        add_tolerations(&mut pod);
        Self {
            selector: Selector::parse(json::find(body, "/spec/selector")),
            pod: PodSpec::parse(meta.namespace(), &template.labels, &pod),
            node_name: json::text(&pod, "/spec/nodeName").to_owned(),
            meta,
            template,
            update: parse_update_strategy(body),
            min_ready_seconds: json::int(body, "/spec/minReadySeconds").unwrap_or(0),
            revision_history_limit: json::int(body, "/spec/revisionHistoryLimit").unwrap_or(10),
            status: parse_status(body),
        }
    }
}

/// Adds the default DaemonSet tolerations to a pod.
pub fn add_tolerations(pod: &mut Value) {
    let Some(Value::Object(spec)) = pod.get_mut("spec") else { return };
    let is_on_host_network = spec.get("hostNetwork") == Some(&Value::Bool(true));
    let mut tolerations = match spec.remove("tolerations") {
        Some(Value::Array(existing)) => existing,
        _ => Vec::new(),
    };
    let host_network = is_on_host_network.then_some(HOST_NETWORK_TOLERATION);
    for (key, effect) in DEFAULT_TOLERATIONS.iter().copied().chain(host_network) {
        let toleration = json!({"key": key, "operator": "Exists", "effect": effect});
        // Replace a matching toleration that has `tolerationSeconds`: daemon pods are never evicted for these taints.
        let existing_index = tolerations.iter().position(|it| {
            ["key", "operator", "effect", "value"]
                .iter()
                .all(|field| it[*field] == toleration[*field])
        });
        match existing_index {
            Some(index) => tolerations[index] = toleration,
            None => tolerations.push(toleration),
        }
    }
    spec.insert("tolerations".to_owned(), Value::Array(tolerations));
}

fn parse_update_strategy(body: &Value) -> DaemonUpdate {
    if json::text(body, "/spec/updateStrategy/type") == "OnDelete" {
        return DaemonUpdate::OnDelete;
    }
    let parse_field = |pointer, default| {
        IntOrPercent::parse(json::find(body, pointer)).unwrap_or(IntOrPercent::Int(default))
    };
    DaemonUpdate::RollingUpdate {
        max_surge: parse_field("/spec/updateStrategy/rollingUpdate/maxSurge", 0),
        max_unavailable: parse_field("/spec/updateStrategy/rollingUpdate/maxUnavailable", 1),
    }
}

fn parse_status(body: &Value) -> DaemonSetStatus {
    let count = |pointer| json::int(body, pointer).unwrap_or(0);
    DaemonSetStatus {
        observed_generation: count("/status/observedGeneration"),
        desired: count("/status/desiredNumberScheduled"),
        current: count("/status/currentNumberScheduled"),
        misscheduled: count("/status/numberMisscheduled"),
        updated: count("/status/updatedNumberScheduled"),
        ready: count("/status/numberReady"),
        available: count("/status/numberAvailable"),
        unavailable: count("/status/numberUnavailable"),
        collision_count: count("/status/collisionCount"),
        conditions: Condition::parse_all(body, "/status/conditions"),
    }
}

impl Projected for DaemonSet {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_default_tolerations_and_keeps_existing_ones() {
        let with_seconds = json!({"key": "node.kubernetes.io/not-ready", "operator": "Exists",
            "effect": "NoExecute", "tolerationSeconds": 5});
        let user_defined = json!({"key": "dedicated", "operator": "Equal", "value": "db"});
        let mut pod = json!({"spec": {"tolerations": [with_seconds, user_defined]}});
        add_tolerations(&mut pod);
        let tolerations = json::list(&pod, "/spec/tolerations");
        assert_eq!(tolerations.len(), 7, "{tolerations:?}");
        assert!(tolerations[0].get("tolerationSeconds").is_none());
        assert_eq!(tolerations[1]["key"], "dedicated");

        let mut host_network_pod = json!({"spec": {"hostNetwork": true}});
        add_tolerations(&mut host_network_pod);
        let last = json::list(&host_network_pod, "/spec/tolerations").last().unwrap();
        assert_eq!(last["key"], "node.kubernetes.io/network-unavailable");
    }
}
