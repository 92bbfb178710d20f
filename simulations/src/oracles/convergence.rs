//! Liveness: after all faults have ended, the cluster converges to the desired state within the run's time limit.
//!
//! Checked on the final state. Exempt are paused Deployments, StatefulSets with manual or partitioned updates, pods
//! that fit on no node, and anything on hosts that are down. `scheduling` decides whether a pod fits.

use std::collections::BTreeMap;
use std::ops::Bound;

use kactor_api::parse_without_managed_fields;
use kactor_json::Value;
use kactor_objects::{json, meta, references};
use kactor_protocol::store::Key;
use kactor_store::StoredObject;

use crate::events::{FinalState, ObservedEvent};
use crate::oracle::{Oracle, Violation};

mod scheduling;

pub struct ConvergenceOracle;

/// The final state with parsed objects.
struct ParsedCluster<'a> {
    final_state: &'a FinalState,
    /// Indexed by key string.
    objects: BTreeMap<&'a str, (&'a Key, Value)>,
}

impl Oracle for ConvergenceOracle {
    fn name(&self) -> &'static str {
        "convergence"
    }

    fn invariant(&self) -> &'static str {
        "After all faults have ended, the cluster converges to the desired state within the run's time limit."
    }

    fn on_event(&mut self, _: &ObservedEvent) -> Result<(), Violation> {
        Ok(())
    }

    fn check_final(&mut self, final_state: &FinalState) -> Result<(), Violation> {
        let objects = final_state.objects.iter();
        let objects = objects.map(|it| (it.key.as_str(), (&it.key, parse_relevant(it))));
        let cluster = ParsedCluster { final_state, objects: objects.collect() };
        let problem = cluster
            .check_hosts()
            .or_else(|| cluster.check_nodes())
            .or_else(|| cluster.check_terminating());
        let problem =
            problem.or_else(|| cluster.check_pods()).or_else(|| cluster.check_workloads());
        problem.map_or(Ok(()), |message| Err(Violation::new(self, message)))
    }
}

/// Parses an object and drops the fields that are not checked, to save memory with tens of thousands of objects.
fn parse_relevant(stored: &StoredObject) -> Value {
    let is_inspected =
        matches!(stored.key.resource(), "nodes" | "pods" | "deployments" | "statefulsets");
    let is_storage = matches!(
        stored.key.resource(),
        "persistentvolumeclaims"
            | "persistentvolumes"
            | "storageclasses"
            | "csidrivers"
            | "csinodes"
    );
    // Other objects matter only while they are terminating, and a run polls this oracle every second.
    if !is_inspected && !is_storage && !may_be_terminating(stored) {
        return Value::Null;
    }
    let mut object = parse_without_managed_fields(&stored.value.body).unwrap_or_default();
    if is_storage {
        return object;
    }
    let is_scheduled = !json::text(&object, "spec.nodeName").is_empty();
    let has_claim = json::list(&object, "spec.volumes")
        .iter()
        .any(|it| !json::get(it, "persistentVolumeClaim").is_null());
    let mut drop_fields = |pointer: &str, names: &[&str]| {
        if let Some(it) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
            it.retain(|name, _| !names.contains(&name.as_str()));
        }
    };
    if !is_inspected {
        drop_fields("", &["data", "spec", "status", "endpoints", "rules"]);
    }
    drop_fields("/metadata", &["annotations"]);
    drop_fields("/spec", &["template"]);
    if is_scheduled {
        drop_fields("/metadata", &["labels"]);
        drop_fields("/spec", &["tolerations"]);
    }
    if is_scheduled && !has_claim {
        drop_fields("/spec", &["volumes"]);
    }
    drop_fields("/status", &["containerStatuses", "images"]);
    object
}

fn may_be_terminating(stored: &StoredObject) -> bool {
    let mut rest = &stored.value.body[..];
    // `str::contains` is slow in dev builds, where rustc reuses an unoptimized monomorphization from another crate.
    while let [first, ref tail @ ..] = *rest {
        if first == b'd' && rest.starts_with(b"deletionTimestamp") {
            return true;
        }
        rest = tail;
    }
    false
}

impl ParsedCluster<'_> {
    fn list<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
    ) -> impl Iterator<Item = (&'a Key, &'a Value)> {
        let prefix = Key::resource_prefix(group, resource);
        let from = (Bound::Included(prefix.as_str()), Bound::Unbounded);
        let all = self.objects.range::<str, _>(from).map(|(_, (key, value))| (*key, value));
        all.take_while(move |it| it.0.as_str().starts_with(&prefix))
    }

    fn check_hosts(&self) -> Option<String> {
        let running_hosts: Vec<_> = self.final_state.hosts.iter().filter(|it| it.1.is_up).collect();
        let (host, newest) = running_hosts.iter().max_by_key(|it| it.1.applied_index)?;
        running_hosts.iter().find_map(|(other, it)| {
            let (index, highest_index) = (it.applied_index, newest.applied_index);
            if index < highest_index {
                return Some(format!("{other} is at entry {index}, {host} at {highest_index}"));
            }
            (it.checksums != newest.checksums)
                .then(|| format!("{host} and {other} hold different objects"))
        })
    }

    fn check_nodes(&self) -> Option<String> {
        let has_node_object = |node: &str| self.list("", "nodes").any(|it| it.0.name() == node);
        if let Some(node) = self.final_state.nodes_up.iter().find(|it| !has_node_object(it)) {
            return Some(format!("node {node} is up but has no Node object"));
        }
        self.list("", "nodes").find_map(|(key, node)| {
            let name = key.name();
            match (self.final_state.nodes_up.contains(name), has_condition(node, "Ready")) {
                (true, false) => Some(format!("node {name} is up but not Ready")),
                (false, true) => Some(format!("node {name} is down but still Ready")),
                _ => None,
            }
        })
    }

    /// Finds objects stuck in termination, except pods on nodes that are down.
    fn check_terminating(&self) -> Option<String> {
        self.objects.values().find_map(|(key, object)| {
            let node = json::text(object, "spec.nodeName");
            let is_on_down_node = key.resource() == "pods" && !node.is_empty() && !self.is_up(node);
            let has_client_finalizer = meta::finalizers(object)
                .iter()
                .any(|it| it.starts_with(crate::events::CLIENT_FINALIZER_PREFIX));
            let is_stuck =
                meta::is_terminating(object) && !is_on_down_node && !has_client_finalizer;
            is_stuck.then(|| format!("{key} is stuck terminating"))
        })
    }

    fn is_up(&self, node: &str) -> bool {
        self.final_state.nodes_up.contains(node)
    }

    fn check_pods(&self) -> Option<String> {
        self.list("", "pods").find_map(|(key, pod)| {
            let node = json::text(pod, "spec.nodeName");
            let phase = json::text(pod, "status.phase");
            if self.final_state.expected_pending.contains(key) {
                return None;
            }
            if node.is_empty() && phase == "Pending" {
                let node_name = self.node_that_fits(pod)?;
                return Some(format!("{key} is unscheduled although it fits on {node_name}"));
            }
            (self.is_up(node) && phase == "Pending")
                .then(|| format!("{key} is bound to {node} but still Pending"))
        })
    }

    /// Checks Deployments and StatefulSets.
    fn check_workloads(&self) -> Option<String> {
        let mut all = self.list("apps", "deployments").chain(self.list("apps", "statefulsets"));
        all.find_map(|(key, workload)| {
            let count = |path: &str| json::integer(workload, path).unwrap_or(0);
            let desired = json::integer(workload, "spec.replicas").unwrap_or(1);
            // Skip workloads whose pods are updated manually.
            let is_manual = json::is_true(workload, "spec.paused")
                || json::text(workload, "spec.updateStrategy.type") == "OnDelete"
                || count("spec.updateStrategy.rollingUpdate.partition") > 0;
            let is_blocked = key.resource() == "statefulsets" && self.has_lost_pod(workload);
            if is_manual || is_blocked || self.has_waiting_pods(key.namespace()) {
                return None;
            }
            if count("status.observedGeneration") != meta::generation(workload) {
                return Some(format!(
                    "the controller has not observed the latest generation of {key}"
                ));
            }
            let names = ["replicas", "updatedReplicas", "readyReplicas", "availableReplicas"];
            let name = names.iter().find(|it| count(&format!("status.{it}")) != desired)?;
            let actual = count(&format!("status.{name}"));
            Some(format!("{key} wants {desired} replicas, but {name} is {actual}"))
        })
    }

    /// Only its node can confirm that a pod has ended, and until then a StatefulSet may not replace it.
    fn has_lost_pod(&self, workload: &Value) -> bool {
        self.list("", "pods").any(|(_, pod)| {
            references::is_controlled_by(pod, meta::uid(workload))
                && meta::is_terminating(pod)
                && !self.is_up(json::text(pod, "spec.nodeName"))
        })
    }

    /// Returns whether the namespace has pods that are unscheduled or expected to stay Pending.
    fn has_waiting_pods(&self, namespace: &str) -> bool {
        self.list("", "pods").any(|(key, pod)| {
            let is_expected = self.final_state.expected_pending.contains(key);
            key.namespace() == namespace
                && (is_expected || json::text(pod, "spec.nodeName").is_empty())
        })
    }
}

fn has_condition(object: &Value, condition: &str) -> bool {
    let mut conditions = json::list(object, "status.conditions").iter();
    conditions.any(|it| json::text(it, "type") == condition && json::text(it, "status") == "True")
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    /// Checks a final state with one node and one fully available Deployment, after applying `modify`.
    fn check(modify: impl FnOnce(&mut BTreeMap<&'static str, Value>)) -> Result<(), Violation> {
        let container = json!({"resources": {"requests": {"cpu": "1"}}});
        let mut objects = BTreeMap::from([
            (
                "//nodes//n1",
                json!({"status": {
                    "allocatable": {"cpu": "2", "pods": "10"},
                    "conditions": [{"type": "Ready", "status": "True"}],
                }}),
            ),
            (
                "//pods/d/p",
                json!({
                    "spec": {"nodeName": "n1", "containers": [container]},
                    "status": {"phase": "Running"},
                }),
            ),
            (
                "/apps/deployments/d/web",
                json!({
                    "metadata": {"generation": 3},
                    "spec": {"replicas": 1},
                    "status": {
                        "observedGeneration": 3, "replicas": 1, "updatedReplicas": 1,
                        "readyReplicas": 1, "availableReplicas": 1,
                    },
                }),
            ),
        ]);
        modify(&mut objects);
        let mut harness = OracleHarness::new(ConvergenceOracle);
        objects.into_iter().for_each(|(key, body)| harness.put(key, body).unwrap());
        let mut final_state = harness.final_state(&["h1", "h2"]);
        final_state.nodes_up.insert("n1".into());
        harness.oracle.check_final(&final_state)
    }

    #[test]
    fn passes_for_converged_cluster_and_unschedulable_pod() {
        check(|_| {}).unwrap();
        check(|objects| {
            let mut pod = objects["//pods/d/p"].clone();
            pod["spec"]["nodeName"] = "".into();
            pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "2".into();
            pod["status"]["phase"] = "Pending".into();
            objects.insert("//pods/d/q", pod);
            objects.get_mut("/apps/deployments/d/web").unwrap()["spec"]["replicas"] = 2.into();
        })
        .unwrap();
    }

    #[test]
    fn detects_each_kind_of_unconverged_state() {
        let violation_message = |key: &'static str, path: &str, value: Value| {
            check(|objects| json::set(objects.get_mut(key).unwrap(), path, value))
                .unwrap_err()
                .message
        };
        let web = "/apps/deployments/d/web";
        let message = violation_message(web, "status.readyReplicas", 0.into());
        assert_eq!(message, "/apps/deployments/d/web wants 1 replicas, but readyReplicas is 0");
        let message = check(|objects| {
            let mut set = objects["/apps/deployments/d/web"].clone();
            json::set(&mut set, "status.updatedReplicas", 0);
            objects.insert("/apps/statefulsets/d/db", set);
        });
        let message = message.unwrap_err().message;
        assert_eq!(message, "/apps/statefulsets/d/db wants 1 replicas, but updatedReplicas is 0");
        assert!(
            violation_message(web, "metadata.generation", 4.into())
                .starts_with("the controller has not")
        );
        assert_eq!(
            violation_message("//nodes//n1", "status.conditions", json!([])),
            "node n1 is up but not Ready"
        );
        let pod = "//pods/d/p";
        assert!(
            violation_message(pod, "status.phase", "Pending".into()).ends_with("still Pending")
        );
        let message =
            violation_message(pod, "metadata.deletionTimestamp", "2026-01-01T00:00:00Z".into());
        assert_eq!(message, "//pods/d/p is stuck terminating");
    }

    #[test]
    fn detects_unscheduled_pod_that_fits() {
        let result = check(|objects| {
            let pod = objects.get_mut("//pods/d/p").unwrap();
            json::set(pod, "spec.nodeName", "");
            json::set(pod, "status.phase", "Pending");
        });
        let message = result.unwrap_err().message;
        assert_eq!(message, "//pods/d/p is unscheduled although it fits on n1");
    }

    #[test]
    fn blames_the_scheduler_only_if_every_constraint_is_met() {
        let (pod, other, node) = ("//pods/d/q", "//pods/d/p", "//nodes//n1");
        let (claim, volume) = ("//persistentvolumeclaims/d/data", "//persistentvolumes//v");
        let in_zone = |zone: &str| json!([{"matchExpressions": [{"key": "zone", "operator": "In", "values": [zone]}]}]);
        let terms = "spec.nodeAffinity.required.nodeSelectorTerms";
        let taint = |key: &str| json!([{"key": key, "effect": "NoSchedule"}]);
        let port = |port: u16| json!([{"ports": [{"hostPort": port}]}]);
        let repel = |app: &str| json!([{"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": app}}}]);
        let anti_affinity =
            "spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution";
        for (key, path, value, fits) in [
            (volume, terms, in_zone("a"), true),
            (volume, terms, in_zone("b"), false),
            (volume, "metadata.labels", json!({"topology.kubernetes.io/zone": "b"}), false),
            (claim, "status.phase", json!("Pending"), false),
            (claim, "spec.accessModes", json!(["ReadWriteOncePod"]), false),
            (pod, "spec.nodeSelector", json!({"zone": "a"}), true),
            (pod, "spec.nodeSelector", json!({"zone": "b"}), false),
            (pod, "spec.schedulerName", json!("mine"), false),
            (pod, "spec.resourceClaims", json!([{"name": "gpu"}]), false),
            (pod, "spec.resources.requests", json!({"cpu": "2"}), false),
            (node, "spec.taints", taint("tolerated"), true),
            (node, "spec.taints", taint("other"), false),
            (other, "spec.containers", port(81), true),
            (other, "spec.containers", port(80), false),
            (other, anti_affinity, repel("x"), true),
            (other, anti_affinity, repel("q"), false),
        ] {
            let case = format!("{key} {path} {value}");
            let result = check(|objects| {
                let volumes = json!([{"persistentVolumeClaim": {"claimName": "data"}}]);
                json::set(objects.get_mut(other).unwrap(), "spec.volumes", volumes.clone());
                json::set(objects.get_mut(node).unwrap(), "metadata.labels", json!({"zone": "a"}));
                let (containers, tolerations) =
                    (port(80), json!([{"key": "tolerated", "operator": "Exists"}]));
                let spec = json!({"containers": containers, "volumes": volumes, "tolerations": tolerations});
                let (metadata, status) =
                    (json!({"labels": {"app": "q"}}), json!({"phase": "Pending"}));
                objects.insert(pod, json!({"metadata": metadata, "spec": spec, "status": status}));
                objects.insert(
                    claim,
                    json!({"spec": {"volumeName": "v"}, "status": {"phase": "Bound"}}),
                );
                objects.insert(volume, json!({}));
                json::set(objects.get_mut(key).unwrap(), path, value);
            });
            assert_eq!(result.is_err_and(|it| it.message.contains("fits on n1")), fits, "{case}");
        }
    }
}
