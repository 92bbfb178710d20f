//! Static pods: how they appear in the API server, and which objects to create or delete there.
//!
//! Upstream: kubelet pkg/kubelet/config and its mirror client, whose annotations are reused. Upstream, a static pod
//! runs from its manifest and the mirror pod only reflects it. Here, the node runs the mirror pod like any other pod.
//! `agent_actor/offline_start.rs` runs it before the API responds.

use std::collections::BTreeSet;

use kactor_interfaces::ManifestFiles;
use kactor_json::{Value, json};
use kactor_model::well_known::MIRROR_POD_ANNOTATION;
use kactor_pod::admission::placement::NODE_AFFINITY_REASON;
use kactor_pod::spec::Pod;
use kactor_pod::termination::{NODE_SHUTDOWN_REASON, TERMINATED_REASON};
use kactor_protocol::fnv;

const CONFIG_HASH_ANNOTATION: &str = "kubernetes.io/config.hash";
const CONFIG_SOURCE_ANNOTATION: &str = "kubernetes.io/config.source";
const CONFIG_SEEN_ANNOTATION: &str = "kubernetes.io/config.seen";
const FILE_SOURCE: &str = "file";
const TEMPORARY_REJECTIONS: [&str; 5] =
    [NODE_AFFINITY_REASON, "NodePorts", "OutOfcpu", "OutOfmemory", "OutOfpods"];

/// The agent's record of the static pods.
#[derive(Debug, Default)]
pub struct StaticPods {
    /// Whether the sync loop has started.
    pub is_started: bool,
    /// The errors of the last sync.
    pub errors: Vec<String>,
    pods: BTreeSet<StaticPodId>,
}

/// Namespace, name and hash.
type StaticPodId = (String, String, String);

impl StaticPods {
    /// Records the pods in the manifests. If a file is unreadable, it may define any known pod, so no pod is removed
    /// from the record.
    pub fn update(&mut self, files: &ManifestFiles, node: &str) {
        if files.errors.is_empty() {
            self.pods.clear();
        }
        self.pods.extend(files.pods.iter().map(|it| {
            let pod = mirror_pod(it, node);
            let (namespace, name) = key(&pod);
            (namespace, name, mirror_hash(&pod).as_str().unwrap_or_default().to_owned())
        }));
    }

    /// Whether a manifest defines this pod. The annotation alone proves nothing, because the file may be gone.
    pub fn contains(&self, pod: &Pod) -> bool {
        let meta = &pod.metadata;
        meta.annotations.get(MIRROR_POD_ANNOTATION).is_some_and(|hash| {
            self.pods.contains(&(meta.namespace.clone(), meta.name.clone(), hash.clone()))
        })
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum MirrorPodAction {
    Create(Value),
    Delete { namespace: String, name: String, uid: String },
}

/// Returns the actions that make this node's mirror pods match its manifests. `existing` may include other pods.
///
/// While any file is unreadable, no pod is deleted for being absent, because the file may be partly written. A changed
/// pod is deleted first and recreated once its name is free.
///
/// A pod that was rejected for the node's labels, ports or resources is recreated only once it `fits`, because it would
/// otherwise be rejected again.
pub(crate) fn plan_mirror_pod_actions(
    files: &ManifestFiles,
    node: &str,
    existing: &[Value],
    fits: impl Fn(&Value) -> bool,
) -> Vec<MirrorPodAction> {
    let fits_now = |pod: &Value| has_failed(pod, &TEMPORARY_REJECTIONS) && fits(pod);
    let is_mirror_pod = |it: &&Value| mirror_hash(it).is_string();
    let existing: Vec<&Value> = existing.iter().filter(is_mirror_pod).collect();
    let mut actions = Vec::new();
    let mut desired = BTreeSet::new();
    for pod in files.pods.iter().map(|it| mirror_pod(it, node)) {
        if !desired.insert(key(&pod)) {
            continue; // The manifest reader reports duplicates.
        }
        match existing.iter().find(|it| key(it) == key(&pod)) {
            None => actions.push(MirrorPodAction::Create(pod)),
            Some(it)
                if mirror_hash(it) == mirror_hash(&pod) && !is_shut_down(it) && !fits_now(it) => {}
            Some(it) => actions.extend(delete_action(it)),
        }
    }
    if files.errors.is_empty() {
        let absent = existing.iter().filter(|it| !desired.contains(&key(it)));
        actions.extend(absent.filter_map(|it| delete_action(it)));
    }
    actions
}

/// Returns the file and line of the manifest that an action creates a mirror pod for, as a prefix for errors.
pub(crate) fn error_prefix(files: &ManifestFiles, node: &str, action: &MirrorPodAction) -> String {
    let MirrorPodAction::Create(pod) = action else { return String::new() };
    let index = files.pods.iter().position(|it| key(&mirror_pod(it, node)) == key(pod));
    index.and_then(|it| files.error_prefixes.get(it)).cloned().unwrap_or_default()
}

/// Whether a node shutdown terminated or rejected the pod. Such a pod must be recreated here, because a failed pod
/// never runs again and no controller replaces a static pod.
fn is_shut_down(pod: &Value) -> bool {
    has_failed(pod, &[TERMINATED_REASON, NODE_SHUTDOWN_REASON])
}

fn has_failed(pod: &Value, reasons: &[&str]) -> bool {
    let status = &pod["status"];
    status["phase"] == "Failed" && reasons.contains(&string_field(status, "reason"))
}

/// Sets the owner reference and the `config.seen` annotation before creation.
pub fn set_owner_and_config_seen_annotation(
    pod: &mut Value,
    node: &str,
    node_uid: &str,
    now: &str,
) {
    pod["metadata"]["annotations"][CONFIG_SEEN_ANNOTATION] = json!(now);
    pod["metadata"]["ownerReferences"] = json!([
        { "apiVersion": "v1", "kind": "Node", "name": node, "uid": node_uid, "controller": true },
    ]);
}

/// Builds the mirror pod for a manifest.
pub(crate) fn mirror_pod(manifest: &Value, node: &str) -> Value {
    let mut pod = manifest.clone();
    let hash = hash(&format!("{node} {manifest}"));
    let meta = &manifest["metadata"];
    let namespace = string_field(meta, "namespace");
    let namespace = if namespace.is_empty() { "default" } else { namespace };
    let mut annotations = meta["annotations"].as_object().cloned().unwrap_or_default();
    for (name, value) in [
        (CONFIG_HASH_ANNOTATION, hash.as_str()),
        (MIRROR_POD_ANNOTATION, hash.as_str()),
        (CONFIG_SOURCE_ANNOTATION, FILE_SOURCE),
    ] {
        annotations.insert(name.to_owned(), json!(value));
    }
    pod["metadata"] = json!({
        "name": format!("{}-{}", string_field(meta, "name"), node.to_lowercase()),
        "namespace": namespace,
        "annotations": annotations,
    });
    if meta["labels"].is_object() {
        pod["metadata"]["labels"] = meta["labels"].clone();
    }
    if !manifest["spec"].is_object() {
        pod["spec"] = json!({}); // API validation reports what is missing.
    }
    // Tolerate all `NoExecute` taints, because the pod cannot run on another node.
    let mut tolerations = manifest["spec"]["tolerations"].as_array().cloned().unwrap_or_default();
    tolerations.push(json!({ "operator": "Exists", "effect": "NoExecute" }));
    pod["spec"]["tolerations"] = json!(tolerations);
    pod["spec"]["nodeName"] = json!(node);
    if let Some(fields) = pod.as_object_mut() {
        fields.remove("status");
    }
    pod
}

/// Returns `None` if the pod is already being deleted.
fn delete_action(pod: &Value) -> Option<MirrorPodAction> {
    let meta = &pod["metadata"];
    meta["deletionTimestamp"].is_null().then(|| MirrorPodAction::Delete {
        namespace: string_field(meta, "namespace").to_owned(),
        name: string_field(meta, "name").to_owned(),
        uid: string_field(meta, "uid").to_owned(),
    })
}

fn key(pod: &Value) -> (String, String) {
    let meta = &pod["metadata"];
    (string_field(meta, "namespace").to_owned(), string_field(meta, "name").to_owned())
}

fn mirror_hash(pod: &Value) -> &Value {
    &pod["metadata"]["annotations"][MIRROR_POD_ANNOTATION]
}

fn string_field<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

/// FNV-1a. It must be stable across releases, or an upgrade would restart every static pod.
fn hash(text: &str) -> String {
    format!("{:016x}", fnv::hash_64(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(files: &ManifestFiles, node: &str, existing: &[Value]) -> Vec<MirrorPodAction> {
        plan_mirror_pod_actions(files, node, existing, |_| false)
    }

    fn manifest(name: &str, image: &str) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": { "name": name, "labels": { "app": name } },
            "spec": { "containers": [{ "name": "a", "image": image }] },
            "status": {},
        })
    }

    fn files(pods: Vec<Value>) -> ManifestFiles {
        ManifestFiles { pods, ..ManifestFiles::default() }
    }

    #[test]
    fn error_prefix_names_the_manifest_of_the_pod() {
        let mut files = files(["a", "b"].map(|it| json!({ "metadata": { "name": it } })).into());
        files.error_prefixes = vec!["f: line 1: ".to_owned(), "f: line 9: ".to_owned()];
        let actions = plan(&files, "n1", &[]);
        assert_eq!(error_prefix(&files, "n1", &actions[1]), "f: line 9: ");
    }

    /// The mirror pod as stored after its creation.
    fn stored_mirror_pod(file: &Value) -> Value {
        let mut pod = mirror_pod(file, "N1");
        set_owner_and_config_seen_annotation(&mut pod, "N1", "node-uid", "2026-01-01T00:00:00Z");
        pod["metadata"]["uid"] = json!("u");
        pod
    }

    #[test]
    fn recreates_pod_terminated_by_node_shutdown() {
        let files = ManifestFiles { pods: vec![manifest("a", "i")], ..ManifestFiles::default() };
        for (reason, is_deleted) in
            [("Terminated", true), ("NodeShutdown", true), ("OutOfcpu", false)]
        {
            let mut existing = mirror_pod(&files.pods[0], "n");
            existing["status"] = json!({ "phase": "Failed", "reason": reason });
            let actions = plan(&files, "n", &[existing]);
            assert_eq!(
                matches!(actions[..], [MirrorPodAction::Delete { .. }]),
                is_deleted,
                "{reason}"
            );
        }
    }

    #[test]
    fn recreates_rejected_pod_once_it_fits() {
        let web = manifest("web", "x:1");
        for (reason, fits, is_deleted) in [
            ("NodeAffinity", true, true),
            ("NodeAffinity", false, false),
            ("NodePorts", true, true),
            ("NodePorts", false, false),
            ("OutOfcpu", true, true),
            ("AppArmor", true, false),
            ("", true, false),
        ] {
            let mut existing = stored_mirror_pod(&web);
            existing["status"] = json!({ "phase": "Failed", "reason": reason });
            let actions =
                plan_mirror_pod_actions(&files(vec![web.clone()]), "N1", &[existing], |_| fits);
            assert_eq!(
                matches!(actions[..], [MirrorPodAction::Delete { .. }]),
                is_deleted,
                "{reason} {fits}"
            );
        }
    }

    #[test]
    fn mirror_pod_matches_kubelet_format() {
        let pod = stored_mirror_pod(&manifest("web", "x:1"));
        let meta = &pod["metadata"];
        assert_eq!((&meta["name"], &meta["namespace"]), (&json!("web-n1"), &json!("default")));
        assert_eq!(meta["labels"], json!({ "app": "web" }));
        let annotations = &meta["annotations"];
        assert_eq!(annotations["kubernetes.io/config.source"], "file");
        assert_eq!(annotations["kubernetes.io/config.seen"], "2026-01-01T00:00:00Z");
        assert_eq!(
            annotations["kubernetes.io/config.mirror"],
            annotations["kubernetes.io/config.hash"]
        );
        assert_eq!(meta["ownerReferences"][0]["uid"], "node-uid");
        assert_eq!(pod["spec"]["nodeName"], "N1");
        assert_eq!(
            pod["spec"]["tolerations"],
            json!([{ "operator": "Exists", "effect": "NoExecute" }])
        );
        assert!(pod.get("status").is_none());
    }

    #[test]
    fn only_pods_in_manifests_are_static() {
        let web = manifest("web", "x:1");
        let parse = |it: &Value| kactor_pod::spec::parse(it.to_string().as_bytes()).unwrap();
        let static_pod = parse(&stored_mirror_pod(&web));
        let mut other = stored_mirror_pod(&web);
        other["metadata"]["name"] = json!("other");
        let unparsable = ManifestFiles {
            errors: vec!["web.yaml: invalid YAML".to_owned()],
            ..Default::default()
        };
        let mut static_pods = StaticPods::default();
        for (files, expected) in [
            (files(vec![]), false),
            (files(vec![web]), true),
            (unparsable, true),
            (files(vec![manifest("web", "x:2")]), false),
        ] {
            static_pods.update(&files, "N1");
            assert_eq!(static_pods.contains(&static_pod), expected, "{files:?}");
            assert!(!static_pods.contains(&parse(&other)), "not defined by a manifest");
        }
    }

    #[test]
    fn leaves_invalid_spec_to_api_validation() {
        for spec in [json!(null), json!("x"), json!([1])] {
            let pod = mirror_pod(&json!({ "metadata": { "name": "a" }, "spec": spec }), "n");
            assert_eq!(pod["spec"]["nodeName"], "n");
        }
    }

    #[test]
    fn syncs_changed_and_removed_manifests() {
        let (original, updated) = (manifest("web", "x:1"), manifest("web", "x:2"));
        let delete = || MirrorPodAction::Delete {
            namespace: "default".to_owned(),
            name: "web-n1".to_owned(),
            uid: "u".to_owned(),
        };
        let mut terminating = stored_mirror_pod(&original);
        terminating["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:30Z");
        let mut modified = stored_mirror_pod(&original);
        modified["metadata"]["annotations"][CONFIG_SOURCE_ANNOTATION] = json!(null);
        modified["metadata"]["annotations"][CONFIG_HASH_ANNOTATION] = json!("x");
        let regular_pod = json!({ "metadata": { "name": "web-n1", "namespace": "default" } });
        let unparsable = ManifestFiles {
            errors: vec!["web.yaml: invalid YAML".to_owned()],
            ..Default::default()
        };
        for (case, files, existing, expected) in [
            (
                "new manifest",
                files(vec![original.clone()]),
                vec![],
                vec![MirrorPodAction::Create(mirror_pod(&original, "N1"))],
            ),
            (
                "duplicate manifest",
                files(vec![original.clone(), updated.clone()]),
                vec![stored_mirror_pod(&original)],
                vec![],
            ),
            (
                "unchanged",
                files(vec![original.clone()]),
                vec![stored_mirror_pod(&original)],
                vec![],
            ),
            (
                "annotations modified by a client",
                files(vec![original.clone()]),
                vec![modified],
                vec![],
            ),
            (
                "changed",
                files(vec![updated.clone()]),
                vec![stored_mirror_pod(&original)],
                vec![delete()],
            ),
            (
                "old pod is still terminating",
                files(vec![updated]),
                vec![terminating.clone()],
                vec![],
            ),
            (
                "removed",
                files(vec![]),
                vec![stored_mirror_pod(&original), regular_pod],
                vec![delete()],
            ),
            ("removed and already terminating", files(vec![]), vec![terminating], vec![]),
            ("partly written manifest", unparsable, vec![stored_mirror_pod(&original)], vec![]),
        ] {
            assert_eq!(plan(&files, "N1", &existing), expected, "{case}");
        }
    }
}
