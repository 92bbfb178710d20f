//! Pods that a node has from files beside it: how the API shows them, and what is to be made and removed there. Pure.
//!
//! Upstream: kubelet pkg/kubelet/config and its mirror client, with their annotations. There the API has a picture of a pod that
//! runs without it; here that object is the pod.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::placement::{NOT_SELECTED, Place};
use crate::ports::ManifestFiles;
use crate::shutdown::{NOT_ADMITTED, TERMINATED};
use crate::spec::Pod;

/// Says that a node has the pod from elsewhere. The API takes it from nodes alone; the other annotations anybody may change.
pub const MIRROR: &str = "kubernetes.io/config.mirror";
const HASH: &str = "kubernetes.io/config.hash";
const SOURCE: &str = "kubernetes.io/config.source";
const SEEN: &str = "kubernetes.io/config.seen";
const FILE: &str = "file";

/// What a node's shell remembers of them.
#[derive(Debug, Default)]
pub struct Followed {
    /// Whether the files are looked at regularly.
    pub has_begun: bool,
    /// What was wrong with them last.
    pub complaints: Vec<String>,
    pods: BTreeSet<Identity>,
}

/// Namespace, name and hash.
type Identity = (String, String, String);

impl Followed {
    /// Takes in what stands in the files; one that can't be read may hold any pod that was known.
    pub fn take(&mut self, files: &ManifestFiles, node: &str) {
        if files.complaints.is_empty() {
            self.pods.clear();
        }
        self.pods.extend(files.pods.iter().map(|it| {
            let pod = mirror(it, node);
            let (namespace, name) = key(&pod);
            (namespace, name, hash_of(&pod).as_str().unwrap_or_default().to_owned())
        }));
    }

    /// Whether a file holds the pod. Its annotation alone proves nothing: the file may be gone.
    pub fn has(&self, pod: &Pod) -> bool {
        let meta = &pod.metadata;
        meta.annotations.get(MIRROR).is_some_and(|hash| {
            self.pods.contains(&(meta.namespace.clone(), meta.name.clone(), hash.clone()))
        })
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    Create(Value),
    Delete { namespace: String, name: String, uid: String },
}

/// What brings the API's pods of this node in line with its files. `present` may hold pods of other origin.
///
/// While a file can't be read, nothing is removed for being absent: it may be half saved. A changed pod is removed first, and made
/// anew when its name is free.
pub fn steps(files: &ManifestFiles, node: &str, present: &[Value]) -> Vec<Step> {
    steps_at(files, node, present, None)
}

/// As `steps`; and a pod that the node's labels did not fit is made anew when they do, and no sooner: it would be refused again.
pub(crate) fn steps_at(
    files: &ManifestFiles,
    node: &str,
    present: &[Value],
    place: Option<&Place>,
) -> Vec<Step> {
    let fits_now = |pod: &Value| {
        has_failed(pod, &[NOT_SELECTED]) && place.is_some_and(|it| it.admit(pod).is_ok())
    };
    let is_ours = |it: &&Value| hash_of(it).is_string();
    let present: Vec<&Value> = present.iter().filter(is_ours).collect();
    let mut out = Vec::new();
    let mut wanted = BTreeSet::new();
    for pod in files.pods.iter().map(|it| mirror(it, node)) {
        if !wanted.insert(key(&pod)) {
            continue; // Whoever reads the files says so.
        }
        match present.iter().find(|it| key(it) == key(&pod)) {
            None => out.push(Step::Create(pod)),
            Some(it) if hash_of(it) == hash_of(&pod) && !is_shut_down(it) && !fits_now(it) => {}
            Some(it) => out.extend(removal(it)),
        }
    }
    if files.complaints.is_empty() {
        let absent = present.iter().filter(|it| !wanted.contains(&key(it)));
        out.extend(absent.filter_map(|it| removal(it)));
    }
    out
}

/// A pod that has failed never runs again, and no controller replaces this one after a reboot.
fn is_shut_down(pod: &Value) -> bool {
    has_failed(pod, &[TERMINATED, NOT_ADMITTED])
}

fn has_failed(pod: &Value, reasons: &[&str]) -> bool {
    let status = &pod["status"];
    status["phase"] == "Failed" && reasons.contains(&text(status, "reason"))
}

/// Says whose the pod is and since when, as it is created.
pub fn sign(pod: &mut Value, node: &str, node_uid: &str, now: &str) {
    pod["metadata"]["annotations"][SEEN] = json!(now);
    pod["metadata"]["ownerReferences"] = json!([
        { "apiVersion": "v1", "kind": "Node", "name": node, "uid": node_uid, "controller": true },
    ]);
}

/// A file's pod as the API has it.
fn mirror(of: &Value, node: &str) -> Value {
    let mut pod = of.clone();
    let hash = hash(&format!("{node} {of}"));
    let meta = &of["metadata"];
    let namespace = text(meta, "namespace");
    let namespace = if namespace.is_empty() { "default" } else { namespace };
    let mut annotations = meta["annotations"].as_object().cloned().unwrap_or_default();
    for (name, value) in [(HASH, hash.as_str()), (MIRROR, hash.as_str()), (SOURCE, FILE)] {
        annotations.insert(name.to_owned(), json!(value));
    }
    pod["metadata"] = json!({
        "name": format!("{}-{}", text(meta, "name"), node.to_lowercase()),
        "namespace": namespace,
        "annotations": annotations,
    });
    if meta["labels"].is_object() {
        pod["metadata"]["labels"] = meta["labels"].clone();
    }
    if !of["spec"].is_object() {
        pod["spec"] = json!({}); // The API says what lacks.
    }
    // Whatever becomes of the node, nobody could run the pod elsewhere.
    let mut tolerations = of["spec"]["tolerations"].as_array().cloned().unwrap_or_default();
    tolerations.push(json!({ "operator": "Exists", "effect": "NoExecute" }));
    pod["spec"]["tolerations"] = json!(tolerations);
    pod["spec"]["nodeName"] = json!(node);
    if let Some(fields) = pod.as_object_mut() {
        fields.remove("status");
    }
    pod
}

/// `None` for a pod that is on its way out.
fn removal(pod: &Value) -> Option<Step> {
    let meta = &pod["metadata"];
    meta["deletionTimestamp"].is_null().then(|| Step::Delete {
        namespace: text(meta, "namespace").to_owned(),
        name: text(meta, "name").to_owned(),
        uid: text(meta, "uid").to_owned(),
    })
}

fn key(pod: &Value) -> (String, String) {
    let meta = &pod["metadata"];
    (text(meta, "namespace").to_owned(), text(meta, "name").to_owned())
}

fn hash_of(pod: &Value) -> &Value {
    &pod["metadata"]["annotations"][MIRROR]
}

fn text<'a>(of: &'a Value, field: &str) -> &'a str {
    of[field].as_str().unwrap_or_default()
}

/// FNV-1a: the same in each release, or an upgrade would start every pod anew.
fn hash(text: &str) -> String {
    let begin = 0xcbf2_9ce4_8422_2325_u64;
    let add = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    format!("{:016x}", text.bytes().fold(begin, add))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str, image: &str) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": { "name": name, "labels": { "app": name } },
            "spec": { "containers": [{ "name": "a", "image": image }] },
            "status": {},
        })
    }

    fn files(pods: Vec<Value>) -> ManifestFiles {
        ManifestFiles { pods, complaints: Vec::new() }
    }

    /// As the API has it after its creation.
    fn made(file: &Value) -> Value {
        let mut pod = mirror(file, "N1");
        sign(&mut pod, "N1", "node-uid", "2026-01-01T00:00:00Z");
        pod["metadata"]["uid"] = json!("u");
        pod
    }

    #[test]
    fn a_pod_that_a_shutdown_ended_begins_anew() {
        let files = ManifestFiles { pods: vec![file("a", "i")], ..ManifestFiles::default() };
        for (reason, goes) in [("Terminated", true), ("NodeShutdown", true), ("OutOfcpu", false)] {
            let mut present = mirror(&files.pods[0], "n");
            present["status"] = json!({ "phase": "Failed", "reason": reason });
            let steps = steps(&files, "n", &[present]);
            assert_eq!(matches!(steps[..], [Step::Delete { .. }]), goes, "{reason}");
        }
    }

    #[test]
    fn a_pod_that_the_labels_did_not_fit_begins_anew_when_they_do() {
        let mut web = file("web", "x:1");
        web["spec"]["nodeSelector"] = json!({"disk": "ssd"});
        for (reason, disk, goes) in [
            ("NodeAffinity", Some("ssd"), true),
            ("NodeAffinity", Some("hdd"), false),
            ("NodeAffinity", None, false),
            ("OutOfcpu", Some("ssd"), false),
        ] {
            let place = disk.map(|it| Place::of(&json!({"metadata": {"labels": {"disk": it}}})));
            let mut present = made(&web);
            present["status"] = json!({ "phase": "Failed", "reason": reason });
            let steps = steps_at(&files(vec![web.clone()]), "N1", &[present], place.as_ref());
            assert_eq!(matches!(steps[..], [Step::Delete { .. }]), goes, "{reason} {disk:?}");
        }
    }

    #[test]
    fn a_files_pod_is_shown_as_a_kubelet_shows_it() {
        let pod = made(&file("web", "x:1"));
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
    fn only_what_stands_in_a_file_is_a_static_pod() {
        let web = file("web", "x:1");
        let parse = |it: &Value| crate::spec::parse(it.to_string().as_bytes()).unwrap();
        let ours = parse(&made(&web));
        let mut other = made(&web);
        other["metadata"]["name"] = json!("mine");
        let half_saved = ManifestFiles {
            complaints: vec!["web.yaml: no YAML".to_owned()],
            ..Default::default()
        };
        let mut followed = Followed::default();
        for (files, expected) in [
            (files(vec![]), false),
            (files(vec![web]), true),
            (half_saved, true),
            (files(vec![file("web", "x:2")]), false),
        ] {
            followed.take(&files, "N1");
            assert_eq!(followed.has(&ours), expected, "{files:?}");
            assert!(!followed.has(&parse(&other)), "somebody's own");
        }
    }

    #[test]
    fn a_file_whose_spec_is_none_is_left_to_the_api() {
        for spec in [json!(null), json!("x"), json!([1])] {
            let pod = mirror(&json!({ "metadata": { "name": "a" }, "spec": spec }), "n");
            assert_eq!(pod["spec"]["nodeName"], "n");
        }
    }

    #[test]
    fn changed_and_removed_files_are_followed() {
        let (one, other) = (file("web", "x:1"), file("web", "x:2"));
        let gone = || Step::Delete {
            namespace: "default".to_owned(),
            name: "web-n1".to_owned(),
            uid: "u".to_owned(),
        };
        let mut ends = made(&one);
        ends["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:30Z");
        let mut touched = made(&one);
        touched["metadata"]["annotations"][SOURCE] = json!(null);
        touched["metadata"]["annotations"][HASH] = json!("x");
        let foreign = json!({ "metadata": { "name": "web-n1", "namespace": "default" } });
        let half_saved = ManifestFiles {
            complaints: vec!["web.yaml: no YAML".to_owned()],
            ..Default::default()
        };
        for (what, files, present, expected) in [
            ("made", files(vec![one.clone()]), vec![], vec![Step::Create(mirror(&one, "N1"))]),
            ("twice", files(vec![one.clone(), other.clone()]), vec![made(&one)], vec![]),
            ("as it is", files(vec![one.clone()]), vec![made(&one)], vec![]),
            ("touched by others", files(vec![one.clone()]), vec![touched], vec![]),
            ("changed", files(vec![other.clone()]), vec![made(&one)], vec![gone()]),
            ("still ends", files(vec![other]), vec![ends.clone()], vec![]),
            ("removed", files(vec![]), vec![made(&one), foreign], vec![gone()]),
            ("removed before", files(vec![]), vec![ends], vec![]),
            ("half saved", half_saved, vec![made(&one)], vec![]),
        ] {
            assert_eq!(steps(&files, "N1", &present), expected, "{what}");
        }
    }
}
