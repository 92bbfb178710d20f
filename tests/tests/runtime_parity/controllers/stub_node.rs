//! Plays the kubelets and a volume provisioner, in rounds.
//!
//! A round changes one pod or one volume, and the clusters settle before the next. So each state in the middle of a
//! rollout is determined too, and is compared.

use kactor_tests::harness::RestRequest;
use serde_json::{Value, json};

use super::kinds::Kind;
use super::mirror::{Objects, has_ended, is_deleting, items, label, name, text};
use super::operation::{PodChange, Target};
use super::requests::{MERGE_PATCH, STRATEGIC_PATCH, Write, patch};

pub const NODES: [&str; 3] = ["node-a", "node-b", "node-c"];
pub const CLASSES: [&str; 2] = ["at-once", "on-use"];
/// The label of a volume that names its seed's namespace.
pub const NAMESPACE_LABEL: &str = "example.test/namespace";
/// The version whose pods never become ready.
pub const UNREADY_VERSION: &str = "v3";
const PROVISIONER: &str = "example.test/stub";
/// The time of all that happens to a pod. The Job controller counts its backoff from it, so it never waits.
const LONG_AGO: &str = "2020-01-01T00:00:00Z";

/// Returns the requests that create the nodes and the storage classes.
pub fn registration() -> Vec<RestRequest> {
    let mut requests = Vec::new();
    for name in NODES {
        let node = json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
            "status": {
                "capacity": {"cpu": "4", "memory": "16Gi", "pods": "100000"},
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        });
        // This also removes the taint of a new node.
        let taint = json!({"key": "reserved", "effect": "NoSchedule"});
        let spec = json!({"spec": {"taints": (name == NODES[2]).then_some([taint])}});
        requests.push(RestRequest::post("/api/v1/nodes", &node));
        requests.push(patch(&format!("/api/v1/nodes/{name}"), MERGE_PATCH, &spec));
    }
    for (name, mode) in CLASSES.into_iter().zip(["Immediate", "WaitForFirstConsumer"]) {
        let class = json!({"metadata": {"name": name}, "provisioner": PROVISIONER, "volumeBindingMode": mode});
        requests.push(RestRequest::post("/apis/storage.k8s.io/v1/storageclasses", &class));
    }
    requests
}

/// Returns the writes of the next round, which are none if nothing is left to do.
pub fn next_round(namespace: &str, objects: &Objects) -> Vec<Write> {
    if let Some(write) = provision(namespace, objects) {
        return vec![write];
    }
    let mut bound = objects.pods().into_iter().filter(|it| !it["spec"]["nodeName"].is_null());
    let writes = bound.find_map(|pod| {
        if !is_deleting(pod) {
            return (pod["status"]["phase"] == "Pending").then(|| vec![start(namespace, pod)]);
        }
        if pod["metadata"]["deletionGracePeriodSeconds"] == 0 {
            return None;
        }
        // Only a Job's pod outlives its removal, so nobody else needs its last status.
        let last_status = (is_of_job(pod) && !has_ended(pod)).then(|| exit(namespace, pod, 143));
        Some(last_status.into_iter().chain([remove(namespace, pod)]).collect())
    });
    writes.unwrap_or_default()
}

/// Returns the writes for a change of a live pod.
pub fn change_pod(namespace: &str, pod: &Value, change: PodChange) -> Vec<Write> {
    let target = Target::new(Kind::Pod, name(pod));
    let unready = || report(namespace, pod, json!({"conditions": readiness("False")}));
    match change {
        PodChange::LoseReadiness | PodChange::Exit { .. }
            if pod["status"]["phase"] != "Running" =>
        {
            Vec::new()
        }
        PodChange::LoseReadiness => vec![unready()],
        PodChange::Exit { code } => vec![exit(namespace, pod, code)],
        PodChange::Delete => {
            let delete = Write::delete(namespace, &target, &json!({}));
            is_of_job(pod).then(unready).into_iter().chain([delete]).collect()
        }
        PodChange::ForceDelete => vec![remove(namespace, pod)],
        PodChange::Relabel => {
            vec![Write::patch(
                namespace,
                &target,
                &json!({"metadata": {"labels": {"app": "stray"}}}),
            )]
        }
    }
}

fn is_of_job(pod: &Value) -> bool {
    !label(pod, "job-name").is_empty()
}

fn start(namespace: &str, pod: &Value) -> Write {
    let is_ready = if label(pod, "version") == UNREADY_VERSION { "False" } else { "True" };
    // Pods must not share an address, or Endpoints would merge them.
    let uid = text(&pod["metadata"]["uid"]);
    let number = u32::from_str_radix(&uid[..6], 16).unwrap();
    let address = std::net::Ipv4Addr::from(0x0a00_0000 + number).to_string();
    let status = json!({"phase": "Running", "podIP": address, "conditions": readiness(is_ready)});
    report(namespace, pod, status)
}

fn exit(namespace: &str, pod: &Value, code: u8) -> Write {
    let state = json!({"terminated": {"exitCode": code, "finishedAt": LONG_AGO}});
    let status = json!({
        "phase": if code == 0 { "Succeeded" } else { "Failed" },
        "conditions": readiness("False"),
        "containerStatuses": [{"name": "main", "state": state}],
    });
    report(namespace, pod, status)
}

fn readiness(status: &str) -> Value {
    json!([{"type": "Ready", "status": status, "lastTransitionTime": LONG_AGO}])
}

fn report(namespace: &str, pod: &Value, status: Value) -> Write {
    let path = format!("{}/status", Kind::Pod.object_path(namespace, name(pod)));
    let request = patch(&path, STRATEGIC_PATCH, &json!({"status": status}));
    Write { target: Target::new(Kind::Pod, name(pod)), request }
}

fn remove(namespace: &str, pod: &Value) -> Write {
    let preconditions = json!({"uid": pod["metadata"]["uid"]});
    let options = json!({"gracePeriodSeconds": 0, "preconditions": preconditions});
    Write::delete(namespace, &Target::new(Kind::Pod, name(pod)), &options)
}

/// Deletes a released volume, or creates one that a claim waits for.
fn provision(namespace: &str, objects: &Objects) -> Option<Write> {
    let is_released = |it: &&Value| {
        it["status"]["phase"] == "Released"
            && it["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
            && !is_deleting(it)
    };
    if let Some(volume) = objects.of(Kind::PersistentVolume).find(is_released) {
        let target = Target::new(Kind::PersistentVolume, name(volume));
        return Some(Write::delete(namespace, &target, &json!({})));
    }
    objects.of(Kind::PersistentVolumeClaim).find_map(|claim| {
        let (metadata, spec) = (&claim["metadata"], &claim["spec"]);
        let target =
            Target::new(Kind::PersistentVolume, &format!("{namespace}-for-{}", name(claim)));
        let is_asked =
            metadata["annotations"]["volume.kubernetes.io/storage-provisioner"] == PROVISIONER;
        let reference =
            json!({"namespace": namespace, "name": name(claim), "uid": metadata["uid"]});
        let volume = json!({
            "metadata": {
                "labels": {NAMESPACE_LABEL: namespace},
                "annotations": {"pv.kubernetes.io/provisioned-by": PROVISIONER},
            },
            "spec": {
                "capacity": spec["resources"]["requests"],
                "accessModes": items(&spec["accessModes"]),
                "storageClassName": spec["storageClassName"],
                "persistentVolumeReclaimPolicy": "Delete",
                "claimRef": reference,
                "nfs": {"server": "nfs.test", "path": "/"},
            },
        });
        (is_asked && spec["volumeName"].is_null() && objects.get(&target).is_none())
            .then(|| Write::create(namespace, &target, volume))
    })
}
