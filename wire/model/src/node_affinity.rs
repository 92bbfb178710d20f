//! Matches nodes against node selector terms and a pod's required node affinity.

use kactor_json::Value;

use crate::json;
use crate::labels::{Labels, Requirement};
use crate::well_known::HOSTNAME_LABEL;

/// The only field that `matchFields` can select.
const NAME_FIELD: &str = "metadata.name";

/// A node selector term. All its label and `metadata.name` requirements must match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeTerm {
    pub weight: i64,
    labels: Vec<Requirement>,
    fields: Vec<Requirement>,
}

impl NodeTerm {
    pub fn parse(term: &Value, weight: i64) -> Self {
        Self {
            weight,
            labels: json::list(term, "matchExpressions")
                .iter()
                .map(Requirement::from_json)
                .collect(),
            fields: json::list(term, "matchFields").iter().map(Requirement::from_json).collect(),
        }
    }

    /// A term without requirements matches nothing.
    pub fn matches(&self, node_name: &str, labels: &Labels) -> bool {
        let is_empty = self.labels.is_empty() && self.fields.is_empty();
        !is_empty
            && self.labels.iter().all(|it| it.matches(labels))
            && self.fields.iter().all(|it| it.key() == NAME_FIELD && it.accepts(Some(node_name)))
    }

    /// Whether the term can distinguish nodes that differ only in their names.
    pub fn depends_on_node_name(&self) -> bool {
        !self.fields.is_empty() || self.labels.iter().any(|it| it.key() == HOSTNAME_LABEL)
    }

    /// The previous name of `depends_on_node_name`, kept because released scheduler plugins use it.
    #[deprecated(note = "renamed to `depends_on_node_name`")]
    pub fn reads_names(&self) -> bool {
        self.depends_on_node_name()
    }

    /// The single node that the term selects by name.
    pub fn named_node(&self) -> Option<&str> {
        self.fields.iter().filter(|it| it.key() == NAME_FIELD).find_map(Requirement::only_value)
    }
}

/// The terms of a JSON pod's required node affinity, or `None` if it has none.
pub fn required_terms(pod: &Value) -> Option<Vec<NodeTerm>> {
    let node_selector =
        json::get(pod, "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution");
    let terms = json::list(node_selector, "nodeSelectorTerms").iter();
    (!node_selector.is_null()).then(|| terms.map(|it| NodeTerm::parse(it, 0)).collect())
}

/// Whether a node has all labels in `node_selector` and matches one of the `required` terms, if there is such a list.
pub fn matches_node(
    node_selector: &Labels,
    required: Option<&[NodeTerm]>,
    node_name: &str,
    labels: &Labels,
) -> bool {
    node_selector.iter().all(|(key, value)| labels.get(key) == Some(value))
        && required.is_none_or(|terms| terms.iter().any(|it| it.matches(node_name, labels)))
}

/// Whether a node matches a JSON pod's `nodeSelector` and required node affinity.
pub fn pod_matches_node(pod: &Value, node_name: &str, labels: &Labels) -> bool {
    let node_selector = json::text_map(pod, "spec.nodeSelector");
    matches_node(&node_selector, required_terms(pod).as_deref(), node_name, labels)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn node_must_match_the_selector_and_one_term() {
        let labels = Labels::from([("zone".to_owned(), "a".to_owned())]);
        let is_in =
            |key: &str, value: &str| json!([{"key": key, "operator": "In", "values": [value]}]);
        for (zone, terms, expected) in [
            ("a", json!([{"matchExpressions": is_in("zone", "a")}]), true),
            ("b", json!([{"matchExpressions": is_in("zone", "a")}]), false),
            ("a", json!([{}, {"matchFields": is_in(NAME_FIELD, "n1")}]), true),
            ("a", json!([{"matchFields": is_in(NAME_FIELD, "n2")}]), false),
            ("a", json!([{}]), false),
            ("a", json!([]), false),
        ] {
            let required = json!({"nodeSelectorTerms": terms});
            let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": required});
            let spec =
                json!({"nodeSelector": {"zone": zone}, "affinity": {"nodeAffinity": affinity}});
            assert_eq!(pod_matches_node(&json!({"spec": spec}), "n1", &labels), expected, "{spec}");
        }
        assert!(pod_matches_node(&json!({"spec": {}}), "n1", &labels));
    }
}
