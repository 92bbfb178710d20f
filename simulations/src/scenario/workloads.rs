//! Reads the workloads from plain manifests, and derives the workers that they need.

use kactor_json::Value;
use kactor_model::pod_resources::{ResourceQuantities, aggregate, containers};
use kactor_model::resources::Resources;
use kactor_objects::labels::LabelSelector;
use kactor_objects::{json, meta};

use super::manifests::Manifest;
use super::syntax::ObjectTarget;
use crate::cluster::WorkerSpec;

const WORKERS_MIN: i64 = 3;
const WORKERS_MAX: i64 = 10;
/// A pod that does not fit on a large server more likely has a wrong unit, such as `cpu: 500` for `500m`.
const CPUS_MAX: i64 = 96;
const MEMORY_GIB_MAX: i64 = 384;
const DEFAULT_PODS: i64 = 110;
/// What a node keeps from its pods, rounded up.
const RESERVED_MEMORY_BYTES: i64 = 128 << 20;

/// An object that has pods, or a pod.
pub(super) struct Workload<'a> {
    pub target: ObjectTarget,
    pub object: &'a Value,
    pub template: &'a Value,
    /// With an autoscaler, its minimum.
    pub replicas: i64,
}

impl Workload<'_> {
    /// Whether a controller keeps its pods running.
    pub fn is_long_running(&self) -> bool {
        !matches!(meta::kind(self.object), "Pod" | "Job" | "CronJob")
    }

    pub fn is_paused(&self) -> bool {
        self.object["spec"]["paused"] == true
    }

    pub fn is_selected_by(&self, namespace: &str, selector: &LabelSelector) -> bool {
        self.target.namespace == namespace && selector.matches(meta::labels(self.template))
    }

    fn is_daemon_set(&self) -> bool {
        meta::kind(self.object) == "DaemonSet"
    }

    /// Whether no two of its pods can share a node, or a zone.
    fn is_exclusive(&self) -> bool {
        let spec = &self.template["spec"];
        let path = "affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution";
        let mut terms = json::list(spec, path).iter();
        let mut ports = containers(spec).flat_map(|it| json::list(it.1, "ports"));
        ports.any(|it| spec["hostNetwork"] == true || it["hostPort"].as_i64().unwrap_or(0) > 0)
            || terms.any(|it| {
                let selector = LabelSelector::from_object(&it["labelSelector"]);
                selector.is_ok_and(|it| it.matches(meta::labels(self.template)))
            })
    }

    /// A request defaults to the limit.
    fn requests(&self) -> Resources {
        let requests_of = |it: &Value| {
            let mut requests = Resources::from_json(&it["resources"]["limits"]);
            requests.override_with(&Resources::from_json(&it["resources"]["requests"]));
            requests
        };
        let spec = &self.template["spec"];
        let mut requests = aggregate(containers(spec).map(|(role, it)| (role, requests_of(it))));
        requests.override_with(&requests_of(spec));
        requests.set("pods", 1);
        requests
    }
}

/// Returns each object once. Its last definition is the one in effect.
pub(super) fn effective_objects(manifests: &[Manifest]) -> Vec<(ObjectTarget, &Value)> {
    let mut objects: Vec<(ObjectTarget, &Value)> = Vec::new();
    for Manifest { object, .. } in manifests {
        let target = ObjectTarget::of(object);
        objects.retain(|it| it.0 != target || it.1["apiVersion"] != object["apiVersion"]);
        objects.push((target, object));
    }
    objects
}

pub(super) fn workloads(manifests: &[Manifest]) -> Vec<Workload<'_>> {
    let mut workloads = Vec::new();
    for (target, object) in effective_objects(manifests) {
        let (template, count) = match (meta::api_version(object), meta::kind(object)) {
            ("v1", "Pod") => (object, "spec.replicas"),
            ("apps/v1", "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet")
            | ("v1", "ReplicationController") => (&object["spec"]["template"], "spec.replicas"),
            ("batch/v1", "Job") => (&object["spec"]["template"], "spec.parallelism"),
            ("batch/v1", "CronJob") => (
                json::get(object, "spec.jobTemplate.spec.template"),
                "spec.jobTemplate.spec.parallelism",
            ),
            _ => continue,
        };
        let replicas = match json::integer(object, count).unwrap_or(1) {
            ..=0 => 0, // An autoscaler leaves a workload alone that is scaled to zero.
            replicas => autoscaled_min(manifests, &target).unwrap_or(replicas),
        };
        workloads.push(Workload { target, object, template, replicas });
    }
    workloads
}

/// Gives each autoscaled workload the replicas that it has when it is idle. A simulated autoscaler gets no metrics, so
/// it would never scale down.
pub(super) fn scale_to_minimum(manifests: &mut [Manifest]) {
    let scalable = workloads(manifests).into_iter().filter(|it| {
        it.is_long_running()
            && !it.is_daemon_set()
            && autoscaled_min(manifests, &it.target).is_some()
    });
    let minimums: Vec<(ObjectTarget, i64)> = scalable.map(|it| (it.target, it.replicas)).collect();
    for Manifest { object, .. } in manifests {
        let target = ObjectTarget::of(object);
        if let Some((_, replicas)) = minimums.iter().find(|it| it.0 == target) {
            json::set(object, "spec.replicas", *replicas);
        }
    }
}

fn autoscaled_min(manifests: &[Manifest], target: &ObjectTarget) -> Option<i64> {
    let autoscalers = manifests.iter().map(|it| &it.object).filter(|it| {
        meta::kind(it) == "HorizontalPodAutoscaler"
            && ObjectTarget::of(it).namespace == target.namespace
            && json::text(it, "spec.scaleTargetRef.kind").eq_ignore_ascii_case(&target.kind)
            && json::text(it, "spec.scaleTargetRef.name") == target.name
    });
    autoscalers.map(|it| it["spec"]["minReplicas"].as_i64().unwrap_or(1)).min()
}

/// Returns the number of workers that gives each pod a place.
pub(super) fn workers_needed(workloads: &[Workload<'_>]) -> usize {
    let exclusive = workloads.iter().filter(|it| it.is_exclusive()).map(|it| it.replicas);
    exclusive.max().unwrap_or(0).clamp(WORKERS_MIN, WORKERS_MAX) as usize
}

/// Returns workers so large that all pods fit on one worker fewer, with room for a rollout.
pub(super) fn fitting_workers(workloads: &[Workload<'_>], n_workers: usize) -> WorkerSpec {
    let requests: Vec<Resources> = workloads.iter().map(Workload::requests).collect();
    let needed = |resource: &str| {
        let (mut daemons, mut total, mut largest) = (0.0, 0.0, 0.0_f64);
        for (workload, requests) in workloads.iter().zip(&requests) {
            let amount = requests.get(resource) as f64;
            match workload.is_daemon_set() {
                true => daemons += amount,
                false => total += amount * workload.replicas as f64,
            }
            largest = largest.max(amount);
        }
        // By default, a rollout adds a quarter of the pods. Room for the largest pod makes up for uneven packing.
        daemons + total * 1.25 / n_workers.saturating_sub(1).max(1) as f64 + largest
    };
    let round =
        |amount: f64, min: u32, max: i64| (amount.ceil() as i64).clamp(min.into(), max) as u32;
    let memory_gib = (needed("memory") + RESERVED_MEMORY_BYTES as f64) / f64::from(1 << 30);
    let pods = round(needed("pods"), 0, WorkerSpec::PODS_MAX.into());
    let zones = ('a'..='z').take(workers_needed(workloads)).map(|it| format!("zone-{it}"));
    WorkerSpec {
        cpu: Some(round(needed("cpu") / 1000.0, WorkerSpec::DEFAULT_CPUS, CPUS_MAX)),
        memory: Some(format!(
            "{}Gi",
            round(memory_gib, WorkerSpec::DEFAULT_MEMORY_GIB, MEMORY_GIB_MAX)
        )),
        pods: (i64::from(pods) > DEFAULT_PODS).then_some(pods),
        zones: Some(zones.collect()),
        ..WorkerSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use super::super::manifests::parse_file;
    use super::*;

    #[test]
    fn workers_fit_the_manifests() {
        for (replicas, container, expected) in [
            (2, "{}", "3 {cpu: 4, memory: 8Gi, zones: [zone-a, zone-b, zone-c]}"),
            (2, "{resources: {limits: {memory: 12Gi}}}", "3 {cpu: 4, memory: 28Gi,"),
            (8, "{resources: {requests: {cpu: 1}, limits: {cpu: 9}}}", "3 {cpu: 6, memory: 8Gi,"),
            (1, "{resources: {requests: {cpu: 500}}}", "3 {cpu: 96,"),
            (300, "{}", "3 {cpu: 4, memory: 8Gi, pods: 189,"),
            (5, "{ports: [{hostPort: 80}]}", "5 {cpu: 4,"),
        ] {
            let spec = format!(
                "{{replicas: {replicas}, template: {{spec: {{containers: [{container}]}}}}}}"
            );
            let text = format!(
                "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: a}}, spec: {spec}}}"
            );
            let manifests = parse_file("a.yaml", &text).unwrap();
            let workloads = workloads(&manifests);
            let n_workers = workers_needed(&workloads);
            let actual = format!("{n_workers} {}", fitting_workers(&workloads, n_workers));
            assert!(actual.starts_with(expected), "{actual}");
        }
    }
}
