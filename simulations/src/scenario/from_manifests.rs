//! Builds a scenario from plain manifests, with default hosts, faults and expectations.
//!
//! The defaults test what every production workload should survive: the loss of one host at a time.

use std::collections::BTreeSet;

use kactor_json::{Value, json};
use kactor_objects::references::controller_of;
use kactor_objects::{json, meta};

use super::kinds::ScenarioKinds;
use super::manifests::{self, Manifest};
use super::syntax::Expectation;
use super::workloads::{Workload, fitting_workers, scale_to_minimum, workers_needed, workloads};
use super::{Scenario, ScenarioError, parse_hosts};

const DEFAULT_CONTROL_HOSTS: usize = 3;
/// The first fault leaves time for slow probes. Each outage is long enough for the node to become unreachable.
const WORKER_FAULTS: [&str; 3] =
    ["at 3m crash w1 for 1m", "at 6m crash w2 for 1m", "at 9m crash w3 for 1m"];
const LEADER_FAULT: &str = "at 2m crash leader for 30s";
/// Kubernetes' default for `progressDeadlineSeconds`.
const AVAILABLE_WITHIN: std::time::Duration = std::time::Duration::from_secs(600);
/// The kinds that other objects need when they are created. Files in a directory come in no useful order.
const APPLIED_FIRST: [&str; 5] =
    ["Namespace", "CustomResourceDefinition", "PriorityClass", "RuntimeClass", "ServiceAccount"];

/// Whether the text holds Kubernetes objects. A scenario never has the keys `apiVersion` and `kind`.
pub fn is_manifest_text(text: &str) -> bool {
    match kactor_api::yaml::parse_documents(text) {
        Ok(documents) => {
            documents.iter().any(|it| !it["apiVersion"].is_null() || !it["kind"].is_null())
        }
        // This only decides which parser reports the syntax error.
        Err(_) => {
            text.lines().any(|it| it.starts_with("apiVersion:")) || text.contains("\"apiVersion\":")
        }
    }
}

impl Scenario {
    /// Builds a scenario from manifests, given as (file name, text).
    ///
    /// # Errors
    /// The message names the file and the object.
    pub fn from_manifests(
        name: &str,
        files: &[(String, String)],
        hosts: Option<&str>,
        has_default_faults: bool,
    ) -> Result<Self, ScenarioError> {
        let error = |message: String| ScenarioError { file: name.to_owned(), message };
        let mut objects = Vec::new();
        for (file, text) in files {
            objects.extend(manifests::parse_file(file, text).map_err(error)?);
        }
        let kinds = ScenarioKinds::from_objects(objects.iter().map(|it| &it.object));
        let (skipped, mut objects): (Vec<_>, Vec<_>) =
            objects.into_iter().partition(|it| kinds.lacks_definition(&it.object));
        if objects.is_empty() {
            let except = if skipped.is_empty() {
                ""
            } else {
                ", except custom resources without their CRDs"
            };
            return Err(error(format!("no Kubernetes objects in {name}{except}")));
        }
        // No program would answer them, so they would reject the pods that the run is about.
        let has_webhooks =
            objects.extract_if(.., |it| is_webhook_configuration(&it.object)).count() > 0;
        remove_exported_state(&mut objects);
        scale_to_minimum(&mut objects);
        objects.iter_mut().for_each(|it| allow_pulls(&mut it.object));
        objects.extend(missing_namespaces(&objects));
        objects.sort_by_key(|it| {
            let rank = APPLIED_FIRST.iter().position(|kind| *kind == meta::kind(&it.object));
            rank.unwrap_or(APPLIED_FIRST.len())
        });
        let workloads = workloads(&objects);
        let default_hosts = format!("{DEFAULT_CONTROL_HOSTS}+{}", workers_needed(&workloads));
        let hosts = hosts.unwrap_or(&default_hosts);
        let (n_control, n_workers) = parse_hosts(hosts).map_err(error)?;
        let n_nodes = if n_workers == 0 { n_control } else { n_workers };
        let faults = [LEADER_FAULT].into_iter().chain(WORKER_FAULTS.into_iter().take(n_workers));
        let faults: Vec<&str> = faults.filter(|_| has_default_faults).collect();
        let text = json!({"hosts": hosts, "faults": faults}).to_string();
        let scenario = Self {
            kinds,
            skipped,
            has_skipped_webhooks: has_webhooks,
            workers: fitting_workers(&workloads, n_nodes),
            // Random faults can stop all replicas at once, and so does the loss of the only worker.
            expectations: expectations(&workloads, has_default_faults && n_nodes > 1),
            objects,
            is_from_manifests: true,
            ..Self::parse(name, &text, &|_| Ok(String::new()))?
        };
        scenario.check_kinds().map_err(error)?;
        Ok(scenario)
    }
}

fn is_webhook_configuration(object: &Value) -> bool {
    meta::api_version(object) == "admissionregistration.k8s.io/v1"
        && meta::kind(object).ends_with("WebhookConfiguration")
}

/// An image that must not be pulled is imported on the real nodes. A simulated node gets it only by a pull.
fn allow_pulls(object: &mut Value) {
    for spec in ["spec", "spec.template.spec", "spec.jobTemplate.spec.template.spec"] {
        for list in ["initContainers", "containers"] {
            for container in json::each_mut(object, &format!("{spec}.{list}")) {
                if container["imagePullPolicy"] == "Never" {
                    container["imagePullPolicy"] = "IfNotPresent".into();
                }
            }
        }
    }
}

/// Removes what ties the output of `kubectl get` to its cluster. A controller creates its dependents again.
fn remove_exported_state(manifests: &mut Vec<Manifest>) {
    let built_in = manifests.iter().map(|it| &it.object).filter(|it| {
        ["v1", "apps/v1", "batch/v1"].contains(&meta::api_version(it)) && !meta::uid(it).is_empty()
    });
    let controllers: BTreeSet<String> = built_in.map(|it| meta::uid(it).to_owned()).collect();
    manifests.retain(|it| controller_of(&it.object).is_none_or(|it| !controllers.contains(it.uid)));
    for Manifest { object, .. } in
        manifests.iter_mut().filter(|it| !meta::uid(&it.object).is_empty())
    {
        let uid = meta::uid(object).to_owned();
        let mut paths = vec![
            "metadata.uid",
            "metadata.resourceVersion",
            "metadata.ownerReferences",
            "metadata.managedFields",
        ];
        if meta::kind(object) == "Service" && object["spec"]["clusterIP"] != "None" {
            paths.extend(["spec.clusterIP", "spec.clusterIPs"]);
        }
        if meta::kind(object) == "Job" && object["spec"]["manualSelector"] != true {
            paths.push("spec.selector");
            if let Some(Value::Object(labels)) =
                json::find_mut(object, "spec.template.metadata.labels")
            {
                labels.retain(|_, value| value.as_str() != Some(&uid));
            }
        }
        for path in paths {
            json::remove(object, path);
        }
    }
}

/// Manifests often rely on `helm install --create-namespace`, or on a namespace that already exists.
fn missing_namespaces(manifests: &[Manifest]) -> Vec<Manifest> {
    let mut known = vec!["", "default", "kube-system", "kube-public", "kube-node-lease"];
    let namespaces = manifests.iter().filter(|it| meta::kind(&it.object) == "Namespace");
    known.extend(namespaces.map(|it| meta::name(&it.object)));
    let mut missing = Vec::new();
    for Manifest { location, object } in manifests {
        let name = meta::namespace(object);
        if !known.contains(&name) {
            known.push(name);
            missing.push(Manifest {
                location: format!("{location}: its namespace"),
                object: json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}),
            });
        }
    }
    missing
}

fn expectations(workloads: &[Workload<'_>], expects_no_outage: bool) -> Vec<Expectation> {
    let mut expectations = Vec::new();
    for it in
        workloads.iter().filter(|it| meta::api_version(it.object) == "apps/v1" && !it.is_paused())
    {
        if it.target.kind == "deployment" {
            let (target, condition) = (it.target.clone(), "Available".to_owned());
            expectations.push(Expectation::Condition {
                target,
                condition,
                within: AVAILABLE_WITHIN,
            });
        }
        if expects_no_outage && it.replicas > 1 {
            expectations.push(Expectation::MinReady { n: 1, target: it.target.clone() });
        }
    }
    expectations
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: shop}, spec: {replicas: 2}}
---
apiVersion: apps/v1
kind: DeploymentList
items:
- {metadata: {name: scaled}, spec: {replicas: 2}}
- {metadata: {name: paused}, spec: {replicas: 2, paused: true}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: a}
spec: {scaleTargetRef: {kind: Deployment, name: scaled}}
";

    #[test]
    fn defaults_follow_the_objects_and_the_hosts() {
        let files = [("a.yaml".to_owned(), FILE.to_owned())];
        let all = [
            "deployment/shop/web is Available within 10m",
            "never fewer than 1 ready of deployment/shop/web",
            "deployment/scaled is Available within 10m",
        ];
        for (hosts, has_faults, n_faults, expected) in [
            (None, true, 4, all.to_vec()),
            (Some("1+1"), true, 2, vec![all[0], all[2]]),
            (None, false, 0, vec![all[0], all[2]]),
        ] {
            let scenario = Scenario::from_manifests("a", &files, hosts, has_faults).unwrap();
            let actual: Vec<_> = scenario.expectations.iter().map(ToString::to_string).collect();
            assert_eq!(actual, expected);
            assert_eq!(scenario.faults.faults.len(), n_faults);
            assert_eq!(meta::name(&scenario.objects[0].object), "shop");
        }
    }

    #[test]
    fn skips_only_custom_resources_of_unknown_groups() {
        for (api_version, n_skipped) in [
            ("monitoring.coreos.com/v1", Some(1)),
            ("networking.k8s.io/v1beta1", None),
            ("extensions/v1beta1", None),
        ] {
            let text = format!(
                "{FILE}---\n{{apiVersion: {api_version}, kind: Ingress, metadata: {{name: a}}}}"
            );
            let scenario =
                Scenario::from_manifests("a", &[("a.yaml".to_owned(), text)], None, true);
            assert_eq!(scenario.ok().map(|it| it.skipped.len()), n_skipped, "{api_version}");
        }
    }

    #[test]
    fn tells_manifests_from_scenarios() {
        for text in [FILE, "{\"kind\": \"List\"}", "apiVersion: v1\ndata: {", "{\"apiVersion\": 1"]
        {
            assert!(is_manifest_text(text), "{text}");
        }
        for (name, text) in super::super::BUILT_IN {
            assert!(!is_manifest_text(text), "{name}");
        }
    }

    #[test]
    fn exported_workload_is_replicated_by_its_autoscaler() {
        let text = FILE
            .replace("scaled}, spec: {replicas: 2}", "scaled, uid: a}, spec: {}")
            .replace("{scaleTargetRef", "{minReplicas: 3, scaleTargetRef");
        let scenario =
            Scenario::from_manifests("a", &[("a.yaml".to_owned(), text)], None, true).unwrap();
        let last = scenario.expectations.last().unwrap().to_string();
        assert_eq!(last, "never fewer than 1 ready of deployment/scaled");
        assert!(scenario.objects.iter().all(|it| meta::uid(&it.object).is_empty()));
    }

    #[test]
    fn exported_job_loses_its_pod_and_its_generated_selector() {
        let text = "
apiVersion: batch/v1
kind: Job
metadata: {name: a, uid: u}
spec: {selector: {matchLabels: {controller-uid: u}}, template: {metadata: {labels: {controller-uid: u, a: b}}}}
---
apiVersion: v1
kind: Pod
metadata: {name: b, ownerReferences: [{apiVersion: batch/v1, kind: Job, name: a, uid: u, controller: true}]}
";
        let mut objects = manifests::parse_file("a.yaml", text).unwrap();
        remove_exported_state(&mut objects);
        let specs: Vec<_> = objects.iter().map(|it| &it.object["spec"]).collect();
        assert_eq!(specs, [&json!({"template": {"metadata": {"labels": {"a": "b"}}}})]);
    }
}
