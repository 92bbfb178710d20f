//! Filters and scores that read the Node: its name, schedulability, taints, labels and ports.

use std::sync::Arc;

use kactor_view::scheduling::NodeTerm;
use kactor_view::{Labels, PodSpec, Taint, TaintEffect};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::arguments::{self, Fault};
use crate::columns::Columns;
use crate::framework::{
    Filter, Hint, Most, Plugin, Prepared, Score, Scored, Seeker, Verdict, normalise_by_largest,
};

const UNSCHEDULABLE_TAINT: &str = "node.kubernetes.io/unschedulable";

/// `spec.unschedulable`, unless the Pod tolerates the taint that says the same.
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
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns) -> Prepared<'a> {
        let taint = Taint {
            key: UNSCHEDULABLE_TAINT.to_owned(),
            value: String::new(),
            effect: TaintEffect::NoSchedule,
            added: None,
        };
        if pod.spec.tolerates(&taint) {
            return Prepared::Skip;
        }
        Prepared::Alike(Box::new(|node| {
            Verdict::fits_if(!nodes.is_unschedulable[node], "node(s) were unschedulable")
        }))
    }

    fn hints(&self) -> &'static [Hint] {
        &[Hint::NodeAdded, Hint::NodeChanged]
    }
}

/// What a Pod needs of a node's agent and not every version has: while hosts are upgraded, it goes to those that are.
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
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns) -> Prepared<'a> {
        if pod.spec.features.is_empty() {
            return Prepared::Skip;
        }
        Prepared::Alike(Box::new(|node| {
            let is_declared = |wanted: &&str| nodes.features[node].iter().any(|it| it == wanted);
            let fits = pod.spec.features.iter().all(is_declared);
            Verdict::fits_if(fits, "node(s) didn't match Pod's required features")
        }))
    }

    fn hints(&self) -> &'static [Hint] {
        &[Hint::NodeAdded, Hint::NodeChanged]
    }
}

/// Taints: `NoSchedule` and `NoExecute` refuse, `PreferNoSchedule` counts against.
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

/// The first taint that keeps the Pod away.
pub(crate) fn untolerated<'a>(spec: &PodSpec, taints: &'a [Taint]) -> Option<&'a Taint> {
    taints
        .iter()
        .filter(|it| it.effect != TaintEffect::PreferNoSchedule)
        .find(|it| !spec.tolerates(it))
}

impl Filter for TaintToleration {
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns) -> Prepared<'a> {
        Prepared::Alike(Box::new(|node| {
            // Which one is not told: who may read a Pod need not be allowed to read Nodes.
            let fits = untolerated(&pod.spec, &nodes.taints[node]).is_none();
            Verdict::fits_if(fits, "node(s) had untolerated taint(s)")
        }))
    }

    fn hints(&self) -> &'static [Hint] {
        &[Hint::NodeAdded, Hint::NodeChanged]
    }
}

impl Score for TaintToleration {
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns, _: &'a [usize]) -> Scored<'a> {
        Scored::Alike(Box::new(|node| {
            let disliked = nodes.taints[node]
                .iter()
                .filter(|it| it.effect == TaintEffect::PreferNoSchedule && !pod.spec.tolerates(it));
            i64::try_from(disliked.count()).unwrap_or(i64::MAX)
        }))
    }

    fn normalise(&self, scores: &mut [i64]) {
        normalise_by_largest(scores, Most::Worst);
    }
}

/// `nodeSelector` and node affinity.
#[derive(Default)]
pub struct NodeAffinity {
    /// What every Pod has beside its own, as the spec of a Pod that has nothing else.
    added: Option<Arc<PodSpec>>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct AffinityArgs {
    added_affinity: Option<Added>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
struct Added {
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
    operator: Operator,
    #[serde(default)]
    values: Vec<String>,
}

#[derive(Deserialize, Serialize)]
enum Operator {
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

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, Fault> {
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
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns) -> Prepared<'a> {
        let added = self.added.clone().filter(|it| it.demands_affinity);
        if pod.spec.node_selector.is_empty() && !pod.spec.demands_affinity && added.is_none() {
            return Prepared::Skip;
        }
        let reads_names =
            pod.spec.reads_names() || added.as_ref().is_some_and(|it| it.reads_names());
        let ask = Box::new(move |node: usize| {
            let accepts = |it: &PodSpec| it.accepts_node(nodes.name(node), &nodes.labels[node]);
            if added.as_ref().is_some_and(|it| !accepts(it)) {
                return Verdict::refused("node(s) didn't match scheduler-enforced node affinity");
            }
            let reason = "node(s) didn't match Pod's node affinity/selector";
            Verdict::fits_if(accepts(&pod.spec), reason)
        });
        if reads_names { Prepared::Ask(ask) } else { Prepared::Alike(ask) }
    }

    fn hints(&self) -> &'static [Hint] {
        &[Hint::NodeAdded, Hint::NodeChanged]
    }
}

impl Score for NodeAffinity {
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns, _: &'a [usize]) -> Scored<'a> {
        let added = self.added.as_ref().map(|it| it.preferred_nodes.clone()).unwrap_or_default();
        if pod.spec.preferred_nodes.is_empty() && added.is_empty() {
            return Scored::Skip;
        }
        let reads_names = pod.spec.preferred_nodes.iter().chain(&added).any(NodeTerm::reads_names);
        let ask = Box::new(move |node: usize| {
            let all = pod.spec.preferred_nodes.iter().chain(&added);
            let met = all.filter(|it| it.matches(nodes.name(node), &nodes.labels[node]));
            met.map(|it| it.weight).sum::<i64>()
        });
        if reads_names { Scored::Ask(ask) } else { Scored::Alike(ask) }
    }

    fn normalise(&self, scores: &mut [i64]) {
        normalise_by_largest(scores, Most::Best);
    }
}

/// Host ports: two Pods cannot have the same one on a node. (NodeName is decided before the queue: such a Pod is bound.)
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
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns) -> Prepared<'a> {
        if pod.spec.host_ports.is_empty() {
            return Prepared::Skip;
        }
        Prepared::Ask(Box::new(|node| {
            let mut taken = nodes.pods[node].values().flat_map(|it| &it.spec.host_ports);
            let conflicts =
                taken.any(|it| pod.spec.host_ports.iter().any(|mine| mine.conflicts(it)));
            let reason = "node(s) didn't have free ports for the requested pod ports";
            Verdict::fits_if(!conflicts, reason)
        }))
    }

    fn hints(&self) -> &'static [Hint] {
        &[Hint::NodeAdded, Hint::PodLeft]
    }
}
