//! Requests and responses of kube-scheduler's extender API v1.
//!
//! This module does no IO. `scheduler/extender_calls.rs` tracks the pods that wait for a response, and
//! `extender_client.rs` sends the requests.

mod victims;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

pub use self::victims::PodsByNode;
use crate::plugin::{PendingPod, QueueingHint, SCORE_MAX};

/// The plugin name reported for nodes that an extender rejected.
pub(crate) const EXTENDER: &str = "Extender";
/// The scheduler does not know what an extender's decision depends on, so any cluster event may change that decision.
pub(crate) const HINTS: &[QueueingHint] = &[
    QueueingHint::NodeAdded,
    QueueingHint::NodeChanged,
    QueueingHint::PodLeft,
    QueueingHint::PodPlaced,
    QueueingHint::StorageChanged,
];
/// The highest score that an extender can give (MaxExtenderPriority).
const PRIORITY_MAX: i64 = 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extender {
    /// `urlPrefix`, without a trailing slash.
    pub url: String,
    /// The verbs (URL suffixes); an empty verb is not called.
    pub filter: String,
    pub prioritize: String,
    pub preempt: String,
    pub bind: String,
    pub weight: i64,
    pub timeout: Duration,
    #[doc(hidden)] // Read it with `is_node_cache_capable`.
    pub knows_nodes: bool,
    /// `ignorable`: pods are scheduled without the extender if it fails.
    pub is_ignorable: bool,
    /// `managedResources`: the extender is only called for pods that request one of these; empty means all pods.
    pub resources: Vec<String>,
    /// PEM CA certificates that verify the extender; empty means the host's trust store.
    pub ca_bundle: Vec<u8>,
}

impl Extender {
    pub fn is_interested(&self, pod: &PendingPod) -> bool {
        let requests = |it: &String| pod.spec.requests.get(it) > 0;
        self.resources.is_empty() || self.resources.iter().any(requests)
    }

    /// Whether the extender filters or prioritizes nodes.
    pub fn evaluates_nodes(&self) -> bool {
        !self.filter.is_empty() || !self.prioritize.is_empty()
    }

    /// Whether the extender needs complete Node objects.
    pub fn needs_node_objects(&self) -> bool {
        self.evaluates_nodes() && !self.is_node_cache_capable()
    }

    /// Builds the `ExtenderArgs` for these nodes. `node_objects` is used unless the extender is `nodeCacheCapable`.
    pub fn build_args(
        &self,
        pod: &Value,
        nodes: &[Arc<str>],
        node_objects: &BTreeMap<String, Value>,
    ) -> Value {
        if self.is_node_cache_capable() {
            let names: Vec<&str> = nodes.iter().map(|it| &**it).collect();
            return json!({"Pod": pod, "Nodes": null, "NodeNames": names});
        }
        let items: Vec<&Value> = nodes.iter().filter_map(|it| node_objects.get(&**it)).collect();
        json!({"Pod": pod, "Nodes": {"metadata": {}, "items": items}, "NodeNames": null})
    }

    /// `nodeCacheCapable`: the extender receives node names instead of Node objects.
    pub fn is_node_cache_capable(&self) -> bool {
        self.knows_nodes
    }
}

/// The combined filter and prioritize results of the extenders called so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExtenderResult {
    /// The nodes that no extender rejected.
    pub nodes: Vec<Arc<str>>,
    /// The rejected nodes, each with the reason.
    pub rejected: BTreeMap<Arc<str>, String>,
    /// Scores to add to the plugins' scores.
    pub scores: BTreeMap<Arc<str>, i64>,
}

impl ExtenderResult {
    pub fn new(nodes: Vec<Arc<str>>) -> Self {
        Self { nodes, ..Self::default() }
    }

    /// Applies a filter response.
    pub fn apply_filter_response(
        &mut self,
        extender: &Extender,
        response: &Value,
    ) -> Result<(), String> {
        check_response_error(response)?;
        let names: Vec<&str> =
            match (field(response, "NodeNames"), extender.is_node_cache_capable()) {
                (Value::Array(names), true) => names.iter().filter_map(Value::as_str).collect(),
                _ => node_names(field(field(response, "Nodes"), "items")),
            };
        if let Some(name) =
            names.iter().find(|it| self.nodes.iter().all(|candidate| &**candidate != **it))
        {
            return Err(format!(
                "extender {:?} claims a filtered node {name:?} which is not found in the input node list",
                extender.url
            ));
        }
        let (accepted, rejected): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.nodes).into_iter().partition(|it| names.contains(&&**it));
        self.nodes = accepted;
        let reasons = ["FailedAndUnresolvableNodes", "FailedNodes"].map(|it| field(response, it));
        for node in rejected {
            let reason = reasons.iter().find_map(|it| it.get(&*node)?.as_str());
            let reason = reason.filter(|it| !it.is_empty()).map(str::to_owned);
            let reason =
                reason.unwrap_or_else(|| format!("node(s) were filtered out by {}", extender.url));
            self.rejected.insert(node, reason);
        }
        Ok(())
    }

    /// Applies a prioritize response.
    pub fn apply_prioritize_response(
        &mut self,
        extender: &Extender,
        response: &Value,
    ) -> Result<(), String> {
        let Value::Array(host_scores) = response else {
            return Err("response is not a list of host scores".to_owned());
        };
        for it in host_scores {
            let name = field(it, "Host").as_str().unwrap_or_default();
            let Some(node) = self.nodes.iter().find(|it| &***it == name) else { continue };
            let score = field(it, "Score").as_i64().unwrap_or(0).saturating_mul(extender.weight);
            let sum = self.scores.entry(node.clone()).or_insert(0);
            *sum = sum.saturating_add(score.saturating_mul(SCORE_MAX / PRIORITY_MAX));
        }
        Ok(())
    }
}

/// Returns the response's `Error` field as an error, if it is set.
pub(crate) fn check_response_error(response: &Value) -> Result<(), String> {
    match field(response, "Error").as_str() {
        None | Some("") => Ok(()),
        Some(error) => Err(error.to_owned()),
    }
}

fn node_names(nodes: &Value) -> Vec<&str> {
    let nodes = nodes.as_array().into_iter().flatten();
    nodes.filter_map(|it| it["metadata"]["name"].as_str()).collect()
}

/// Looks up a field case-insensitively. Go's JSON decoder ignores case, so extenders use any spelling.
fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    static NULL: Value = Value::Null;
    let mut fields = object.as_object().into_iter().flatten();
    fields.find(|it| it.0.eq_ignore_ascii_case(name)).map_or(&NULL, |it| it.1)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn extender() -> Extender {
        Extender {
            url: "http://x".to_owned(),
            filter: "filter".to_owned(),
            prioritize: "prioritize".to_owned(),
            preempt: String::new(),
            bind: String::new(),
            weight: 2,
            timeout: Duration::from_secs(5),
            knows_nodes: true,
            is_ignorable: false,
            resources: Vec::new(),
            ca_bundle: Vec::new(),
        }
    }

    fn all_nodes() -> ExtenderResult {
        ExtenderResult::new(["a", "b", "c"].map(Arc::<str>::from).to_vec())
    }

    fn describe(result: &ExtenderResult) -> String {
        let rejected: Vec<String> =
            result.rejected.iter().map(|(node, error)| format!("{node}: {error}")).collect();
        format!("{}; {}", result.nodes.join(" "), rejected.join(", "))
    }

    #[test]
    fn args_have_node_names_or_objects() {
        let (pod, nodes) = (json!({"kind": "Pod"}), all_nodes().nodes);
        let node_objects = BTreeMap::from([("b".to_owned(), json!({"metadata": {"name": "b"}}))]);
        let by_name = extender();
        let args = by_name.build_args(&pod, &nodes, &node_objects);
        assert_eq!(args, json!({"Pod": pod, "Nodes": null, "NodeNames": ["a", "b", "c"]}));
        let by_object = Extender { knows_nodes: false, ..by_name };
        let args = by_object.build_args(&pod, &nodes[1..2], &node_objects);
        assert_eq!(args["Nodes"]["items"], json!([{"metadata": {"name": "b"}}]));
    }

    #[test]
    fn filter_response_rejects_nodes_with_reasons() {
        let by_object = Extender { knows_nodes: false, ..extender() };
        for (config, response, expected) in [
            (
                extender(),
                json!({"NodeNames": ["a"], "FailedNodes": {"b": "full", "c": "full"},
                    "FailedAndUnresolvableNodes": {"c": "old"}}),
                "a; b: full, c: old",
            ),
            (extender(), json!({"nodenames": ["c", "a", "b"]}), "a b c; "),
            (
                by_object,
                json!({"nodes": {"items": [{"metadata": {"name": "b"}}]}, "failedNodes": {"a": "x"}}),
                "b; a: x, c: node(s) were filtered out by http://x",
            ),
        ] {
            let mut result = all_nodes();
            result.apply_filter_response(&config, &response).unwrap();
            assert_eq!(describe(&result), expected, "{response}");
        }
        for (response, expected) in
            [(json!({"error": "no"}), "no"), (json!({"nodenames": ["z"]}), "filtered node \"z\"")]
        {
            let error = all_nodes().apply_filter_response(&extender(), &response).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn scores_are_weighted_and_summed() {
        let mut result = all_nodes();
        let response = json!([{"Host": "a", "Score": 3}, {"host": "z", "score": 9}]);
        result.apply_prioritize_response(&extender(), &response).unwrap();
        result.apply_prioritize_response(&extender(), &json!([{"host": "a", "score": 1}])).unwrap();
        assert_eq!(result.scores, BTreeMap::from([("a".into(), 80)]));
        assert!(result.apply_prioritize_response(&extender(), &json!({})).is_err());
    }
}
