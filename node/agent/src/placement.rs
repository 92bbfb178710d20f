//! Whether a pod belongs on this node by the node's labels and taints: one that names its node has passed no scheduler. Pure.
//!
//! Upstream: kubelet lifecycle `generalFilter`, with its reasons and words.

use kactor_objects::labels::{Operator, Requirement, Selector};
use kactor_objects::{meta, tree};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::machine::Doom;
use crate::spec::Toleration;
use crate::static_pods::MIRROR;

/// The reason of a pod that the node's labels do not fit.
pub(crate) const NOT_SELECTED: &str = "NodeAffinity";
const REQUIRED: &str = "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution";

/// What of a Node decides which pods belong on it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Place {
    labels: Value,
    /// What `matchFields` may ask for, in the form of labels.
    fields: Value,
    /// Key and value of each `NoExecute` taint; the others are for the scheduler alone.
    taints: Vec<(String, String)>,
}

impl Place {
    pub fn of(node: &Value) -> Self {
        let taints = tree::list(node, "spec.taints").iter();
        let taints = taints.filter(|it| it["effect"] == "NoExecute");
        let text = |it: &Value, field: &str| tree::text(it, field).to_owned();
        Self {
            labels: node["metadata"]["labels"].clone(),
            fields: json!({ "metadata.name": meta::name(node) }),
            taints: taints.map(|it| (text(it, "key"), text(it, "value"))).collect(),
        }
    }

    /// Takes the pod, or says why not.
    pub fn admit(&self, pod: &Value) -> Result<(), Doom> {
        let (reason, why) = if !self.is_selected(pod) {
            (NOT_SELECTED, "node(s) didn't match Pod's node affinity/selector")
        } else if meta::annotation(pod, MIRROR).is_none() && !self.is_tolerated(pod) {
            ("TaintToleration", "node(s) had taints that the pod didn't tolerate")
        } else {
            return Ok(());
        };
        let message = format!("Pod was rejected: Predicate {reason} failed: {why}");
        Err(Doom { reason: reason.to_owned(), message })
    }

    fn is_selected(&self, pod: &Value) -> bool {
        let required = tree::at(pod, REQUIRED);
        let mut terms = tree::list(required, "nodeSelectorTerms").iter();
        Selector::from_map(&pod["spec"]["nodeSelector"]).matches(&self.labels)
            && (required.is_null() || terms.any(|it| self.meets(it)))
    }

    /// A term without requirements is met by no node.
    fn meets(&self, term: &Value) -> bool {
        let labels = tree::list(term, "matchExpressions");
        let fields = tree::list(term, "matchFields");
        !(labels.is_empty() && fields.is_empty())
            && labels.iter().all(|it| holds(it, &self.labels))
            && fields.iter().all(|it| holds(it, &self.fields))
    }

    fn is_tolerated(&self, pod: &Value) -> bool {
        let all = tree::list(pod, "spec.tolerations").iter();
        let all: Vec<Toleration> = all.filter_map(|it| Toleration::deserialize(it).ok()).collect();
        let mut taints = self.taints.iter();
        taints.all(|(key, value)| all.iter().any(|it| it.tolerates(key, value, "NoExecute")))
    }
}

/// Whether a scheduler has chosen the pod's node.
pub(crate) fn is_scheduled(pod: &Value) -> bool {
    let mut conditions = tree::list(pod, "status.conditions").iter();
    conditions.any(|it| it["type"] == "PodScheduled" && it["status"] == "True")
}

fn holds(requirement: &Value, labels: &Value) -> bool {
    let operator = match tree::text(requirement, "operator") {
        "In" => Operator::In,
        "NotIn" => Operator::NotIn,
        "Exists" => Operator::Exists,
        "DoesNotExist" => Operator::NotExists,
        "Gt" => Operator::GreaterThan,
        "Lt" => Operator::LessThan,
        _ => return false,
    };
    let values = tree::list(requirement, "values").iter().filter_map(Value::as_str);
    let values = values.map(str::to_owned).collect();
    Requirement::new(tree::text(requirement, "key"), operator, values).matches(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason(taints: Value, pod: Value) -> Option<String> {
        let labels = json!({"disk": "ssd", "cores": "8"});
        let node = json!({"metadata": {"name": "n", "labels": labels}, "spec": {"taints": taints}});
        Place::of(&node).admit(&pod).err().map(|it| it.reason)
    }

    #[test]
    fn the_selector_and_one_of_the_required_terms_must_fit() {
        let of = |key: &str, operator: &str, value: &str| json!({"key": key, "operator": operator, "values": [value]});
        let labels = |all: &[Value]| json!({ "matchExpressions": all });
        let name = |it: &str| json!({"matchFields": [of("metadata.name", "In", it)]});
        let (ssd, hdd) = (of("disk", "In", "ssd"), of("disk", "In", "hdd"));
        for (selector, terms, fits) in [
            (json!(null), None, true),
            (json!({"disk": "ssd"}), None, true),
            (json!({"disk": "ssd", "zone": "a"}), None, false),
            (json!({"disk": "hdd"}), Some(vec![name("n")]), false),
            (json!(null), Some(vec![name("other"), name("n")]), true),
            (json!(null), Some(vec![name("other")]), false),
            (json!(null), Some(vec![labels(&[ssd.clone(), hdd])]), false),
            (json!(null), Some(vec![labels(&[ssd, of("zone", "NotIn", "a")])]), true),
            (json!(null), Some(vec![labels(&[of("cores", "Gt", "7")])]), true),
            (json!(null), Some(vec![labels(&[of("cores", "Lt", "8")])]), false),
            (json!(null), Some(vec![labels(&[of("disk", "DoesNotExist", "")])]), false),
            (json!(null), Some(vec![json!({})]), false),
            (json!(null), Some(vec![]), false),
        ] {
            let required = terms.map(|it| json!({ "nodeSelectorTerms": it }));
            let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": required});
            let pod =
                json!({"spec": {"nodeSelector": selector, "affinity": {"nodeAffinity": affinity}}});
            let expected = (!fits).then(|| "NodeAffinity".to_owned());
            assert_eq!(reason(json!([]), pod.clone()), expected, "{pod}");
        }
    }

    #[test]
    fn only_taints_that_evict_count_and_none_for_static_pods() {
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
            assert_eq!(reason(taints(effect), pod.clone()), expected, "{effect} {pod}");
        }
        let mut fixed = json!({"metadata": {"annotations": {MIRROR: "1"}}, "spec": {}});
        assert_eq!(reason(taints("NoExecute"), fixed.clone()), None);
        fixed["spec"]["nodeSelector"] = json!({"disk": "hdd"});
        assert_eq!(reason(taints("NoExecute"), fixed).as_deref(), Some("NodeAffinity"));
    }
}
