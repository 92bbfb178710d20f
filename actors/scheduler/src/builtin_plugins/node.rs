//! Plugins based on a node's properties: schedulability, declared features, taints, labels and host ports.

use std::sync::Arc;

use kactor_cache::scheduling::NodeTerm;
use kactor_cache::{Labels, PodSpec, Taint, TaintEffect};
use kactor_model::well_known::UNSCHEDULABLE_TAINT;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::plugin::arguments::{self, ConfigFieldError};
use crate::plugin::{
    Filter, HighestScore, PendingPod, PerClassFilter, PerClassScore, PerNodeFilter, PerNodeScore,
    Plugin, PreFilterResult, PreScoreResult, QueueingHint, Score, Verdict, normalize_by_max,
};
use crate::state::node_cache::NodeInfoCache;

/// Rejects cordoned nodes (`spec.unschedulable`), unless the pod tolerates the corresponding taint.
pub struct NodeUnschedulable;

impl Plugin for NodeUnschedulable {
    fn name(&self) -> &'static str {
        "NodeUnschedulable"
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }
}

impl Filter for NodeUnschedulable {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        let taint = Taint {
            key: UNSCHEDULABLE_TAINT.to_owned(),
            value: String::new(),
            effect: TaintEffect::NoSchedule,
            added: None,
        };
        if pod.spec.tolerates(&taint) {
            return PreFilterResult::Skip;
        }
        PerClassFilter(Box::new(|node| {
            Verdict::fits_if(!nodes.is_unschedulable[node], "node(s) were unschedulable")
        }))
    }

    fn hints(&self) -> &'static [QueueingHint] {
        &[QueueingHint::NodeAdded, QueueingHint::NodeChanged]
    }
}

/// Rejects nodes that do not declare a feature that the pod needs, such as nodes that are not upgraded yet.
pub struct NodeDeclaredFeatures;

impl Plugin for NodeDeclaredFeatures {
    fn name(&self) -> &'static str {
        "NodeDeclaredFeatures"
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }
}

impl Filter for NodeDeclaredFeatures {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        if pod.spec.features.is_empty() {
            return PreFilterResult::Skip;
        }
        PerClassFilter(Box::new(|node| {
            let is_declared =
                |required: &&str| nodes.features[node].iter().any(|it| it == required);
            let fits = pod.spec.features.iter().all(is_declared);
            Verdict::fits_if(fits, "node(s) didn't match Pod's required features")
        }))
    }

    fn hints(&self) -> &'static [QueueingHint] {
        &[QueueingHint::NodeAdded, QueueingHint::NodeChanged]
    }
}

/// Filters by `NoSchedule` and `NoExecute` taints, and scores by `PreferNoSchedule` taints.
pub struct TaintToleration;

impl Plugin for TaintToleration {
    fn name(&self) -> &'static str {
        "TaintToleration"
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }

    fn score(&self) -> Option<&dyn Score> {
        Some(self)
    }
}

/// Returns the first `NoSchedule` or `NoExecute` taint that the pod does not tolerate.
pub(crate) fn find_untolerated_taint<'a>(spec: &PodSpec, taints: &'a [Taint]) -> Option<&'a Taint> {
    taints
        .iter()
        .filter(|it| it.effect != TaintEffect::PreferNoSchedule)
        .find(|it| !spec.tolerates(it))
}

impl Filter for TaintToleration {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        PerClassFilter(Box::new(|node| {
            // Do not name the taint: a user who can read the pod may not be allowed to read Nodes.
            let fits = find_untolerated_taint(&pod.spec, &nodes.taints[node]).is_none();
            Verdict::fits_if(fits, "node(s) had untolerated taint(s)")
        }))
    }

    fn hints(&self) -> &'static [QueueingHint] {
        &[QueueingHint::NodeAdded, QueueingHint::NodeChanged]
    }
}

impl Score for TaintToleration {
    fn prepare<'a>(
        &self,
        pod: &'a PendingPod,
        nodes: &'a NodeInfoCache,
        _: &'a [usize],
    ) -> PreScoreResult<'a> {
        PerClassScore(Box::new(|node| {
            let intolerable = nodes.taints[node]
                .iter()
                .filter(|it| it.effect == TaintEffect::PreferNoSchedule && !pod.spec.tolerates(it));
            i64::try_from(intolerable.count()).unwrap_or(i64::MAX)
        }))
    }

    fn normalise(&self, scores: &mut [i64]) {
        normalize_by_max(scores, HighestScore::Worst);
    }
}

/// `nodeSelector` and node affinity.
#[derive(Default)]
pub struct NodeAffinity {
    /// The profile's `addedAffinity`, stored as an otherwise empty pod spec.
    added: Option<Arc<PodSpec>>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct AffinityArgs {
    added_affinity: Option<AddedAffinity>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
struct AddedAffinity {
    #[serde(
        rename = "requiredDuringSchedulingIgnoredDuringExecution",
        skip_serializing_if = "Option::is_none"
    )]
    required: Option<AddedTerms>,
    #[serde(rename = "preferredDuringSchedulingIgnoredDuringExecution")]
    preferred: Vec<AddedPreference>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct AddedTerms {
    node_selector_terms: Vec<AddedTerm>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct AddedPreference {
    weight: i64,
    preference: AddedTerm,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct AddedTerm {
    match_expressions: Vec<AddedRequirement>,
    match_fields: Vec<AddedRequirement>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct AddedRequirement {
    key: String,
    operator: NodeSelectorOperator,
    #[serde(default)]
    values: Vec<String>,
}

#[derive(Deserialize, Serialize)]
enum NodeSelectorOperator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
    Gt,
    Lt,
}

impl Plugin for NodeAffinity {
    fn name(&self) -> &'static str {
        "NodeAffinity"
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, ConfigFieldError> {
        let args: AffinityArgs = arguments::read(args)?;
        let added = args.added_affinity.map(|it| {
            let pod = json!({"spec": {"affinity": {"nodeAffinity": it}}});
            Arc::new(PodSpec::parse("", &Labels::new(), &pod))
        });
        Ok(Arc::new(Self { added }))
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }

    fn score(&self) -> Option<&dyn Score> {
        Some(self)
    }
}

impl Filter for NodeAffinity {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        let added = self.added.clone().filter(|it| it.has_required_node_affinity());
        if pod.spec.node_selector.is_empty()
            && !pod.spec.has_required_node_affinity()
            && added.is_none()
        {
            return PreFilterResult::Skip;
        }
        let depends_on_node_name = pod.spec.depends_on_node_name()
            || added.as_ref().is_some_and(|it| it.depends_on_node_name());
        let filter = Box::new(move |node: usize| {
            let accepts = |it: &PodSpec| it.accepts_node(nodes.name(node), &nodes.labels[node]);
            if added.as_ref().is_some_and(|it| !accepts(it)) {
                return Verdict::rejected("node(s) didn't match scheduler-enforced node affinity");
            }
            let reason = "node(s) didn't match Pod's node affinity/selector";
            Verdict::fits_if(accepts(&pod.spec), reason)
        });
        if depends_on_node_name { PerNodeFilter(filter) } else { PerClassFilter(filter) }
    }

    fn hints(&self) -> &'static [QueueingHint] {
        &[QueueingHint::NodeAdded, QueueingHint::NodeChanged]
    }
}

impl Score for NodeAffinity {
    fn prepare<'a>(
        &self,
        pod: &'a PendingPod,
        nodes: &'a NodeInfoCache,
        _: &'a [usize],
    ) -> PreScoreResult<'a> {
        let added = self.added.as_ref().map(|it| it.preferred_nodes.clone()).unwrap_or_default();
        if pod.spec.preferred_nodes.is_empty() && added.is_empty() {
            return PreScoreResult::Skip;
        }
        let depends_on_node_name =
            pod.spec.preferred_nodes.iter().chain(&added).any(NodeTerm::depends_on_node_name);
        let score = Box::new(move |node: usize| {
            let terms = pod.spec.preferred_nodes.iter().chain(&added);
            let matching = terms.filter(|it| it.matches(nodes.name(node), &nodes.labels[node]));
            matching.map(|it| it.weight).sum::<i64>()
        });
        if depends_on_node_name { PerNodeScore(score) } else { PerClassScore(score) }
    }

    fn normalise(&self, scores: &mut [i64]) {
        normalize_by_max(scores, HighestScore::Best);
    }
}

/// Rejects nodes with a conflicting host port. (There is no NodeName plugin: a pod with `nodeName` is already bound and
/// is never queued.)
pub struct NodePorts;

impl Plugin for NodePorts {
    fn name(&self) -> &'static str {
        "NodePorts"
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }
}

impl Filter for NodePorts {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        if pod.spec.host_ports.is_empty() {
            return PreFilterResult::Skip;
        }
        PerNodeFilter(Box::new(|node| {
            let mut used_ports = nodes.pods[node].values().flat_map(|it| &it.spec.host_ports);
            let conflicts = used_ports
                .any(|it| pod.spec.host_ports.iter().any(|requested| requested.conflicts(it)));
            let reason = "node(s) didn't have free ports for the requested pod ports";
            Verdict::fits_if(!conflicts, reason)
        }))
    }

    fn hints(&self) -> &'static [QueueingHint] {
        &[QueueingHint::NodeAdded, QueueingHint::PodLeft]
    }
}
