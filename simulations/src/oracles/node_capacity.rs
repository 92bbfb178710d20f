//! Nodes are never overcommitted: when a pod is bound, the requests of all pods on the node fit its allocatable
//! resources.
//!
//! Checked when an unbound pod gets a node, as the scheduler guarantees (NodeResourcesFit). Recent changes that the
//! scheduler could not have seen are tolerated: a node that shrank counts with its largest recent size, and a pod
//! created with a node (a static or daemon pod) counts only once it is old enough. Finished and deleted pods use
//! nothing. Requests are computed as in Kubernetes: the larger of (the sum of containers and sidecars) and (each init
//! container plus the sidecars before it), plus the pod overhead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_json::Value;
use kactor_objects::{json, quantity};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use super::{DECISION_LAG_MAX, new_changes};
use crate::events::{ObservedChange, ObservedEvent};
use crate::oracle::{EventRef, Oracle, Violation};

/// Amounts in milli-units, by resource name.
pub(super) type ResourceAmounts = BTreeMap<String, i64>;

#[derive(Default)]
pub struct NodeCapacityOracle {
    last_revision: Revision,
    nodes: BTreeMap<Arc<str>, NodeReservations>,
    /// The node on which each pod is counted.
    node_by_pod: BTreeMap<Key, Arc<str>>,
}

#[derive(Default)]
struct NodeReservations {
    /// The node's recent allocatable resources, each with its start time.
    allocatable_history: Vec<(Duration, ResourceAmounts)>,
    pods: BTreeMap<Key, PodUsage>,
}

struct PodUsage {
    amounts: ResourceAmounts,
    event_ref: EventRef,
    is_scheduled: bool,
}

impl Oracle for NodeCapacityOracle {
    fn name(&self) -> &'static str {
        "no-overcommitted-node"
    }

    fn invariant(&self) -> &'static str {
        "A pod is bound to a node only if the requests of all its pods fit the node's allocatable resources."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed) {
            if change.is_resource("", "nodes") {
                self.on_node_changed(change, observed);
            } else if change.is_resource("", "pods") {
                self.on_pod_changed(change, observed)?;
            }
        }
        self.last_revision = last_revision;
        Ok(())
    }
}

impl NodeCapacityOracle {
    fn on_node_changed(&mut self, change: &ObservedChange, observed: &ObservedEvent) {
        let history =
            &mut self.nodes.entry(change.key().name().into()).or_default().allocatable_history;
        // Drop the values that were replaced too long ago for the scheduler to still act on them.
        while history.len() > 1 && history[1].0 + DECISION_LAG_MAX < observed.at {
            history.remove(0);
        }
        let allocatable = parse_amounts(json::get(change.after(), "status.allocatable"));
        if history.last().is_none_or(|it| it.1 != allocatable) && !change.after().is_null() {
            history.push((observed.at, allocatable));
        }
    }

    fn on_pod_changed(
        &mut self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let pod = change.after();
        let node = json::text(pod, "spec.nodeName");
        let phase = json::text(pod, "status.phase");
        let key = change.key();
        let uses_node = !node.is_empty() && !matches!(phase, "Succeeded" | "Failed");
        if let Some(previous_node) = self.node_by_pod.get(key)
            && let Some(node_usage) = self.nodes.get_mut(previous_node)
        {
            match node_usage.pods.get_mut(key) {
                Some(pod_usage) if uses_node && **previous_node == *node => {
                    pod_usage.amounts = pod_requests(pod);
                    return Ok(());
                }
                _ => drop(node_usage.pods.remove(key)),
            }
        }
        if !uses_node {
            self.node_by_pod.remove(key);
            return Ok(());
        }
        let was_unbound =
            change.before().is_object() && json::text(change.before(), "spec.nodeName").is_empty();
        let (amounts, event_ref) = (pod_requests(pod), EventRef::of(observed));
        let pod_usage = PodUsage { amounts, event_ref, is_scheduled: was_unbound };
        self.nodes.entry(node.into()).or_default().pods.insert(key.clone(), pod_usage);
        self.node_by_pod.insert(key.clone(), node.into());
        match was_unbound {
            true => self.check(node, change, observed),
            false => Ok(()),
        }
    }

    fn check(
        &self,
        node: &str,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let Some(NodeReservations { allocatable_history: sizes, pods }) = self.nodes.get(node)
        else {
            return Ok(());
        };
        if sizes.is_empty() {
            return Ok(());
        }
        let is_counted =
            |it: &&PodUsage| it.is_scheduled || it.event_ref.at + DECISION_LAG_MAX < observed.at;
        let mut totals = ResourceAmounts::new();
        let counted: Vec<&PodUsage> = pods.values().filter(is_counted).collect();
        counted.iter().for_each(|it| add_amounts(&mut totals, &it.amounts));
        totals.insert("pods".into(), 1000 * counted.len() as i64);
        let allocatable = |resource: &str| {
            let amount_of = |it: &(Duration, ResourceAmounts)| it.1.get(resource).copied();
            sizes.iter().filter_map(amount_of).max().unwrap_or(0)
        };
        let requested = pod_requests(change.after());
        let is_relevant =
            |it: &str| it == "pods" || requested.get(it).is_some_and(|requested| *requested > 0);
        let exceeded =
            totals.iter().find(|(it, amount)| is_relevant(it) && **amount > allocatable(it));
        let Some((resource, amount)) = exceeded else { return Ok(()) };
        let message = format!(
            "after binding {}, the pods on {node} request {resource}={}, but only {} is allocatable",
            change.key().name(),
            format_milli(*amount),
            format_milli(allocatable(resource))
        );
        let others = counted.iter().map(|it| &it.event_ref).filter(|it| it.at < observed.at);
        let mut violation = Violation::new(self, message);
        if let Some(event_ref) = others.max_by_key(|it| it.at) {
            violation =
                violation.with_earlier(event_ref, format!("another pod was bound to {node}"));
        }
        Err(violation.with_event(observed))
    }
}

/// Returns a pod's effective requests.
pub(super) fn pod_requests(pod: &Value) -> ResourceAmounts {
    let requests_of = |it: &Value| parse_amounts(json::get(it, "resources.requests"));
    let mut sum = ResourceAmounts::new();
    json::list(pod, "spec.containers")
        .iter()
        .for_each(|it| add_amounts(&mut sum, &requests_of(it)));
    let mut sidecars = ResourceAmounts::new();
    let mut peak = ResourceAmounts::new();
    for it in json::list(pod, "spec.initContainers") {
        let mut init_step_total = sidecars.clone();
        add_amounts(&mut init_step_total, &requests_of(it));
        if json::text(it, "restartPolicy") == "Always" {
            sidecars = init_step_total.clone();
        }
        for (resource, amount) in init_step_total {
            let peak_amount = peak.entry(resource).or_default();
            *peak_amount = amount.max(*peak_amount);
        }
    }
    add_amounts(&mut sum, &sidecars);
    for (resource, amount) in peak {
        let peak_amount = sum.entry(resource).or_default();
        *peak_amount = amount.max(*peak_amount);
    }
    add_amounts(&mut sum, &parse_amounts(json::get(pod, "spec.overhead")));
    sum
}

pub(super) fn parse_amounts(map: &Value) -> ResourceAmounts {
    let parse = |value| quantity::from_json(value).map_or(0, |it| it.milli_value());
    json::entries(map, "").map(|(name, value)| (name.to_owned(), parse(value))).collect()
}

pub(super) fn add_amounts(sum: &mut ResourceAmounts, more: &ResourceAmounts) {
    for (resource, amount) in more {
        *sum.entry(resource.clone()).or_default() += amount;
    }
}

fn format_milli(amount: i64) -> String {
    match amount % 1000 {
        0 => (amount / 1000).to_string(),
        _ => format!("{amount}m"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    fn node(cpu: &str) -> Value {
        json!({"status": {"allocatable": {"cpu": cpu, "memory": "1Gi", "pods": "3"}}})
    }

    fn pod(cpu: &str, node: &str, phase: &str) -> Value {
        let container = json!({"resources": {"requests": {"cpu": cpu}}});
        json!({"spec": {"nodeName": node, "containers": [container]}, "status": {"phase": phase}})
    }

    /// Binds pods one by one to a node with two cores.
    fn bind(cpus: &[&str]) -> Result<OracleHarness<NodeCapacityOracle>, Violation> {
        let mut harness = OracleHarness::new(NodeCapacityOracle::default());
        harness.put("//nodes//n1", node("2")).unwrap();
        for (nth, cpu) in cpus.iter().enumerate() {
            bind_one(&mut harness, nth, cpu)?;
        }
        Ok(harness)
    }

    fn bind_one(
        harness: &mut OracleHarness<NodeCapacityOracle>,
        nth: usize,
        cpu: &str,
    ) -> Result<(), Violation> {
        let key = format!("//pods/d/p{nth}");
        harness.put(&key, pod(cpu, "", "Pending"))?;
        harness.put(&key, pod(cpu, "n1", "Pending"))
    }

    #[test]
    fn passes_when_pods_fit_and_finished_pods_are_ignored() {
        let mut harness = bind(&["1", "1"]).unwrap();
        harness.put("//pods/d/p0", pod("1", "n1", "Succeeded")).unwrap();
        bind_one(&mut harness, 2, "500m").unwrap();
        harness.delete("//pods/d/p1").unwrap();
        bind_one(&mut harness, 3, "1500m").unwrap();
    }

    #[test]
    fn detects_overcommit_by_request_or_pod_count() {
        let violation = bind(&["1", "1", "1m"]).err().unwrap();
        assert_eq!(
            violation.message,
            "after binding p2, the pods on n1 request cpu=2001m, but only 2 is allocatable"
        );
        let violation = bind(&["0", "0", "0", "0"]).err().unwrap();
        assert_eq!(
            violation.message,
            "after binding p3, the pods on n1 request pods=4, but only 3 is allocatable"
        );
    }

    #[test]
    fn tolerates_changes_the_scheduler_could_not_see() {
        let mut harness = bind(&["1"]).unwrap();
        harness.put("//nodes//n1", node("1")).unwrap();
        bind_one(&mut harness, 1, "1").unwrap(); // Scheduled when the node was larger.
        let mut harness = bind(&["1"]).unwrap();
        harness.put("//pods/d/daemon", pod("1", "n1", "Pending")).unwrap();
        bind_one(&mut harness, 1, "1").unwrap();
        harness.delete("//pods/d/p1").unwrap();
        harness.now += DECISION_LAG_MAX;
        bind_one(&mut harness, 2, "1").unwrap_err();
    }

    #[test]
    fn requests_include_init_containers_and_sidecars() {
        let container = |cpu: &str, restart: &str| json!({"restartPolicy": restart, "resources": {"requests": {"cpu": cpu}}});
        let pod = json!({"spec": {
            "initContainers": [container("1", "Always"), container("3", "")],
            "containers": [container("2", "")],
            "overhead": {"cpu": "100m"},
        }});
        assert_eq!(pod_requests(&pod), ResourceAmounts::from([("cpu".to_owned(), 4100)]));
    }
}
