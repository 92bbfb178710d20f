//! Checks a pod against the node's labels and taints, because a pod that sets `nodeName` bypasses the scheduler.
//!
//! Upstream: the kubelet's lifecycle `generalFilter`, whose reasons and messages are reused.

use kactor_json::Value;
use kactor_model::node_affinity::pod_matches_node;
use kactor_model::well_known::MIRROR_POD_ANNOTATION;
use kactor_model::{Labels, Taint, TaintEffect, Toleration, json, meta};

use crate::termination::TerminationReason;

/// The rejection reason for a pod that does not match the node's labels.
pub const NODE_AFFINITY_REASON: &str = "NodeAffinity";

/// The parts of a Node that constrain which pods can run on it.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeConstraints {
    name: String,
    labels: Labels,
    /// The `NoExecute` taints. Only the scheduler enforces the other effects.
    taints: Vec<Taint>,
}

impl NodeConstraints {
    pub fn from_node(node: &Value) -> Self {
        let taints = json::list(node, "spec.taints").iter().filter_map(Taint::parse);
        Self {
            name: meta::name(node).to_owned(),
            labels: json::text_map(node, "metadata.labels"),
            taints: taints.filter(|it| it.effect == TaintEffect::NoExecute).collect(),
        }
    }

    /// Admits the pod or returns why it is rejected.
    pub fn admit(&self, pod: &Value) -> Result<(), TerminationReason> {
        let (reason, cause) = if !pod_matches_node(pod, &self.name, &self.labels) {
            (NODE_AFFINITY_REASON, "node(s) didn't match Pod's node affinity/selector")
        } else if meta::annotation(pod, MIRROR_POD_ANNOTATION).is_none()
            && !self.tolerates_taints(pod)
        {
            ("TaintToleration", "node(s) had taints that the pod didn't tolerate")
        } else {
            return Ok(());
        };
        let message = format!("Pod was rejected: Predicate {reason} failed: {cause}");
        Err(TerminationReason { reason: reason.to_owned(), message })
    }

    fn tolerates_taints(&self, pod: &Value) -> bool {
        let tolerations: Vec<Toleration> =
            json::list(pod, "spec.tolerations").iter().map(Toleration::parse).collect();
        self.taints.iter().all(|taint| tolerations.iter().any(|it| it.tolerates(taint)))
    }
}

/// Whether a scheduler has chosen the pod's node.
pub fn is_scheduled(pod: &Value) -> bool {
    let mut conditions = json::list(pod, "status.conditions").iter();
    conditions.any(|it| it["type"] == "PodScheduled" && it["status"] == "True")
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    fn rejection_reason(taints: Value, pod: Value) -> Option<String> {
        let labels = json!({"disk": "ssd", "cores": "8"});
        let node = json!({"metadata": {"name": "n", "labels": labels}, "spec": {"taints": taints}});
        NodeConstraints::from_node(&node).admit(&pod).err().map(|it| it.reason)
    }

    #[test]
    fn requires_node_selector_and_one_affinity_term() {
        let requirement = |key: &str, operator: &str, value: &str| json!({"key": key, "operator": operator, "values": [value]});
        let label_term = |requirements: &[Value]| json!({ "matchExpressions": requirements });
        let name_term = |it: &str| json!({"matchFields": [requirement("metadata.name", "In", it)]});
        let (ssd, hdd) = (requirement("disk", "In", "ssd"), requirement("disk", "In", "hdd"));
        for (selector, terms, fits) in [
            (json!(null), None, true),
            (json!({"disk": "ssd"}), None, true),
            (json!({"disk": "ssd", "zone": "a"}), None, false),
            (json!({"disk": "hdd"}), Some(vec![name_term("n")]), false),
            (json!(null), Some(vec![name_term("other"), name_term("n")]), true),
            (json!(null), Some(vec![name_term("other")]), false),
            (json!(null), Some(vec![label_term(&[ssd.clone(), hdd])]), false),
            (json!(null), Some(vec![label_term(&[ssd, requirement("zone", "NotIn", "a")])]), true),
            (json!(null), Some(vec![label_term(&[requirement("cores", "Gt", "7")])]), true),
            (json!(null), Some(vec![label_term(&[requirement("cores", "Lt", "8")])]), false),
            (
                json!(null),
                Some(vec![label_term(&[requirement("disk", "DoesNotExist", "")])]),
                false,
            ),
            (json!(null), Some(vec![json!({})]), false),
            (json!(null), Some(vec![]), false),
        ] {
            let required = terms.map(|it| json!({ "nodeSelectorTerms": it }));
            let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": required});
            let pod =
                json!({"spec": {"nodeSelector": selector, "affinity": {"nodeAffinity": affinity}}});
            let expected = (!fits).then(|| "NodeAffinity".to_owned());
            assert_eq!(rejection_reason(json!([]), pod.clone()), expected, "{pod}");
        }
    }

    #[test]
    fn enforces_only_no_execute_taints_and_exempts_static_pods() {
        let taints = |effect: &str| json!([{"key": "repair", "value": "disk", "effect": effect}]);
        for (effect, toleration, fits) in [
            ("NoSchedule", json!({"key": "other"}), true),
            ("NoExecute", json!({"key": "other", "operator": "Exists"}), false),
            ("NoExecute", json!({"operator": "Exists"}), true),
            ("NoExecute", json!({"operator": "Exists", "effect": "NoSchedule"}), false),
            ("NoExecute", json!({"key": "repair", "value": "fan"}), false),
            ("NoExecute", json!({"key": "repair", "value": "disk", "tolerationSeconds": 0}), true),
        ] {
            let pod = json!({"spec": {"tolerations": [toleration]}});
            let expected = (!fits).then(|| "TaintToleration".to_owned());
            assert_eq!(rejection_reason(taints(effect), pod.clone()), expected, "{effect} {pod}");
        }
        let mut static_pod =
            json!({"metadata": {"annotations": {MIRROR_POD_ANNOTATION: "1"}}, "spec": {}});
        assert_eq!(rejection_reason(taints("NoExecute"), static_pod.clone()), None);
        static_pod["spec"]["nodeSelector"] = json!({"disk": "hdd"});
        assert_eq!(
            rejection_reason(taints("NoExecute"), static_pod).as_deref(),
            Some("NodeAffinity")
        );
    }
}
