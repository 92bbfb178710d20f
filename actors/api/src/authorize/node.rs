//! The Node authorizer: a node may read only what its own pods need.
//!
//! `NodeGraph` tracks the Secrets, ConfigMaps, PVCs, volumes and service accounts that each node's pods reference.
//! `node/rules.rs` authorizes requests from it. Reference: Kubernetes plugin/pkg/auth/authorizer/node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use kactor_json::{FieldMask, IncrementalReader, Value};
use kactor_objects::json;
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;

mod rules;

/// The pod fields that the graph reads. A volume's fields are listed separately, because the token volumes of replicas
/// differ only in their names.
const POD_REFERENCE_FIELDS: &[&str] = &[
    "metadata.name",
    "spec.containers",
    "spec.ephemeralContainers",
    "spec.imagePullSecrets",
    "spec.initContainers",
    "spec.nodeName",
    "spec.resourceClaims",
    "spec.serviceAccountName",
    "spec.volumes.azureFile",
    "spec.volumes.cephfs",
    "spec.volumes.cinder",
    "spec.volumes.configMap",
    "spec.volumes.csi",
    "spec.volumes.ephemeral",
    "spec.volumes.flexVolume",
    "spec.volumes.iscsi",
    "spec.volumes.name",
    "spec.volumes.persistentVolumeClaim",
    "spec.volumes.projected",
    "spec.volumes.rbd",
    "spec.volumes.scaleIO",
    "spec.volumes.secret",
    "spec.volumes.storageos",
    "status.extendedResourceClaimStatus",
    "status.resourceClaimStatuses",
];
/// The fields that the graph parses from a VolumeAttachment, a ResourceSlice or a PodCertificateRequest.
pub(super) static NODE_NAME_FIELD: LazyLock<FieldMask> =
    LazyLock::new(|| FieldMask::only(&["spec.nodeName"]));
/// In-tree volume types whose `secretRef` the node reads.
const VOLUME_TYPES_WITH_SECRET_REF: [&str; 7] =
    ["cephfs", "cinder", "flexVolume", "iscsi", "rbd", "scaleIO", "storageos"];

/// A pod's namespace and name, shared by both maps of pods.
type PodKey = Arc<(Box<str>, Box<str>)>;

/// The pods on each node and the objects that they reference.
#[derive(Debug, Clone, Default)]
pub struct NodeGraph {
    /// Pod → node.
    pod_nodes: BTreeMap<PodKey, Box<str>>,
    /// Node → pod → referenced objects, sorted.
    nodes: BTreeMap<String, BTreeMap<PodKey, Box<[PodReference]>>>,
    /// PersistentVolumes by name.
    volumes: BTreeMap<String, VolumeRefs>,
    /// VolumeAttachment → node.
    attachments: BTreeMap<String, String>,
    /// ResourceSlice → node.
    slices: BTreeMap<String, String>,
    /// PodCertificateRequest (namespace, name) → node.
    certificate_requests: BTreeMap<(String, String), String>,
}

/// The claim, node and Secrets of a PersistentVolume.
#[derive(Debug, Clone)]
struct VolumeRefs {
    /// The namespace and name of the bound PVC.
    claim: (String, String),
    /// The node of a local PV; empty for other volumes.
    node: String,
    /// The namespace and name of each Secret that the node passes to the volume's driver.
    secrets: BTreeSet<(String, String)>,
}

/// The CSI Secret references that nodes need. The others are for the driver's controller.
const NODE_SECRET_REFS: [&str; 3] =
    ["nodeStageSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"];

/// An object that a pod references in its own namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PodReference {
    Secret(String),
    ConfigMap(String),
    Pvc(String),
    ServiceAccount(String),
    ResourceClaim(String),
}

impl NodeGraph {
    /// Updates a pod; `None` removes it.
    pub fn set_pod(&mut self, namespace: &str, name: &str, pod: Option<&Value>) {
        let key: PodKey = Arc::new((namespace.into(), name.into()));
        if let Some(node) = self.pod_nodes.remove(&key)
            && let Some(pods) = self.nodes.get_mut(&*node)
        {
            pods.remove(&key);
            if pods.is_empty() {
                self.nodes.remove(&*node);
            }
        }
        let node = pod
            .and_then(|it| it.pointer("/spec/nodeName"))
            .and_then(Value::as_str)
            .unwrap_or_default();
        let (Some(pod), false) = (pod, node.is_empty()) else {
            return;
        };
        let references: Box<[PodReference]> = pod_references(pod).into_iter().collect();
        self.pod_nodes.insert(key.clone(), node.into());
        self.nodes.entry(node.to_owned()).or_default().insert(key, references);
    }

    pub fn clear_pods(&mut self) {
        self.pod_nodes.clear();
        self.nodes.clear();
    }

    /// Updates a PersistentVolume; `None` removes it.
    pub fn set_volume(&mut self, name: &str, volume: Option<&Value>) {
        let Some(volume) = volume else {
            self.volumes.remove(name);
            return;
        };
        let claim = |field: &str| {
            let text = volume.pointer("/spec/claimRef").and_then(|it| it[field].as_str());
            text.unwrap_or_default().to_owned()
        };
        let labels = volume.pointer("/metadata/labels");
        let node = labels.and_then(|it| it[LOCAL_PV_NODE_LABEL].as_str()).unwrap_or_default();
        let secrets = NODE_SECRET_REFS.iter().filter_map(|it| {
            let reference = volume.pointer("/spec/csi")?.get(*it)?;
            let text = |field: &str| reference.get(field)?.as_str().map(str::to_owned);
            Some((text("namespace")?, text("name")?))
        });
        let in_tree = VOLUME_TYPES_WITH_SECRET_REF.iter().filter_map(|source| {
            let reference = volume.get("spec")?.get(*source)?.get("secretRef")?;
            let namespace = reference["namespace"].as_str().filter(|it| !it.is_empty());
            let namespace = namespace.map_or_else(|| claim("namespace"), str::to_owned);
            Some((namespace, reference["name"].as_str()?.to_owned()))
        });
        let refs = VolumeRefs {
            claim: (claim("namespace"), claim("name")),
            node: node.to_owned(),
            secrets: secrets.chain(in_tree).collect(),
        };
        self.volumes.insert(name.to_owned(), refs);
    }

    pub fn clear_volumes(&mut self) {
        self.volumes.clear();
    }

    /// Updates a VolumeAttachment; `None` removes it.
    pub fn set_attachment(&mut self, name: &str, attachment: Option<&Value>) {
        let node = attachment.and_then(|it| it.pointer("/spec/nodeName")?.as_str());
        match node {
            Some(node) => self.attachments.insert(name.to_owned(), node.to_owned()),
            None => self.attachments.remove(name),
        };
    }

    pub fn clear_attachments(&mut self) {
        self.attachments.clear();
    }

    /// Updates a ResourceSlice; `None` removes it.
    pub fn set_slice(&mut self, name: &str, slice: Option<&Value>) {
        match slice.and_then(|it| it.pointer("/spec/nodeName")?.as_str()) {
            Some(node) => self.slices.insert(name.to_owned(), node.to_owned()),
            None => self.slices.remove(name),
        };
    }

    pub fn clear_slices(&mut self) {
        self.slices.clear();
    }

    /// Updates a PodCertificateRequest; `None` removes it.
    pub fn set_certificate_request(
        &mut self,
        namespace: &str,
        name: &str,
        request: Option<&Value>,
    ) {
        let key = (namespace.to_owned(), name.to_owned());
        match request.and_then(|it| it.pointer("/spec/nodeName")?.as_str()) {
            Some(node) => self.certificate_requests.insert(key, node.to_owned()),
            None => self.certificate_requests.remove(&key),
        };
    }

    pub fn clear_certificate_requests(&mut self) {
        self.certificate_requests.clear();
    }

    /// Whether the pod is on the node.
    pub fn has_pod(&self, node: &str, namespace: &str, name: &str) -> bool {
        let key: (Box<str>, Box<str>) = (namespace.into(), name.into());
        self.pod_nodes.get(&key).is_some_and(|it| **it == *node)
    }

    /// Whether a pod on the node references the object.
    fn has_reference(&self, node: &str, namespace: &str, reference: &PodReference) -> bool {
        let pods = self.nodes.get(node).into_iter().flatten();
        pods.filter(|(key, _)| *key.0 == *namespace)
            .any(|(_, names)| names.binary_search(reference).is_ok())
    }

    /// Whether a PersistentVolume used by a pod on the node references the Secret.
    fn has_secret(&self, node: &str, namespace: &str, name: &str) -> bool {
        let secret = (namespace.to_owned(), name.to_owned());
        let mut volumes = self.volumes.values().filter(|it| it.secrets.contains(&secret));
        volumes
            .any(|it| self.has_reference(node, &it.claim.0, &PodReference::Pvc(it.claim.1.clone())))
    }

    /// Whether the volume is bound to a PVC of a pod on the node.
    fn has_volume(&self, node: &str, name: &str) -> bool {
        self.volumes.get(name).is_some_and(|it| {
            let (namespace, claim) = &it.claim;
            self.has_reference(node, namespace, &PodReference::Pvc(claim.clone()))
        })
    }

    /// Whether the volume is a local PV that kactor provisioned on the node.
    fn has_local_volume(&self, node: &str, name: &str) -> bool {
        self.volumes.get(name).is_some_and(|it| it.node == node)
    }
}

/// Returns a reader for the argument of `NodeGraph::set_pod`. It parses only once what consecutive pods have in common.
pub(super) fn pod_reader() -> IncrementalReader {
    IncrementalReader::new(FieldMask::only(POD_REFERENCE_FIELDS))
}

/// Returns all objects in the pod's namespace that it references. Each field must be in `POD_REFERENCE_FIELDS`.
pub(crate) fn pod_references(pod: &Value) -> BTreeSet<PodReference> {
    let mut references = BTreeSet::new();
    let Some(spec) = pod.get("spec") else {
        return references;
    };
    let text = |object: &Value, path: &str| json::get(object, path).as_str().map(str::to_owned);
    references.extend(text(spec, "serviceAccountName").map(PodReference::ServiceAccount));
    // The status names the ResourceClaims that were generated from templates.
    let generated = json::list(pod, "status.resourceClaimStatuses");
    let extended = json::get(pod, "status.extendedResourceClaimStatus");
    for claim in json::list(spec, "resourceClaims").iter().chain(generated).chain([extended]) {
        references.extend(text(claim, "resourceClaimName").map(PodReference::ResourceClaim));
    }
    references.extend(
        json::list(spec, "imagePullSecrets")
            .iter()
            .filter_map(|it| text(it, "name"))
            .map(PodReference::Secret),
    );
    for volume in json::list(spec, "volumes") {
        references.extend(text(volume, "secret.secretName").map(PodReference::Secret));
        references.extend(text(volume, "configMap.name").map(PodReference::ConfigMap));
        references.extend(text(volume, "csi.nodePublishSecretRef.name").map(PodReference::Secret));
        references.extend(text(volume, "persistentVolumeClaim.claimName").map(PodReference::Pvc));
        references.extend(text(volume, "azureFile.secretName").map(PodReference::Secret));
        for source in VOLUME_TYPES_WITH_SECRET_REF {
            references.extend(
                text(json::get(volume, source), "secretRef.name").map(PodReference::Secret),
            );
        }
        if volume.get("ephemeral").is_some() {
            let name = |it: &Value, path: &str| text(it, path).unwrap_or_default();
            let claim = format!("{}-{}", name(pod, "metadata.name"), name(volume, "name"));
            references.insert(PodReference::Pvc(claim));
        }
        for source in json::list(volume, "projected.sources") {
            references.extend(text(source, "secret.name").map(PodReference::Secret));
            references.extend(text(source, "configMap.name").map(PodReference::ConfigMap));
        }
    }
    for field in ["containers", "initContainers", "ephemeralContainers"] {
        for container in json::list(spec, field) {
            for source in json::list(container, "envFrom") {
                references.extend(text(source, "secretRef.name").map(PodReference::Secret));
                references.extend(text(source, "configMapRef.name").map(PodReference::ConfigMap));
            }
            for variable in json::list(container, "env") {
                references.extend(
                    text(variable, "valueFrom.secretKeyRef.name").map(PodReference::Secret),
                );
                references.extend(
                    text(variable, "valueFrom.configMapKeyRef.name").map(PodReference::ConfigMap),
                );
            }
        }
    }
    references
}

#[cfg(test)]
mod tests {
    use kactor_json::{JsonCursor, json};

    use super::*;
    use crate::authorize::attributes::Attributes;
    use crate::request::{Resource, User};

    #[test]
    fn pod_reader_keeps_every_reference_and_none_of_the_previous_pod() {
        let secret = json!({"secretRef": {"name": "s"}});
        let claim = json!({"resourceClaimName": "c"});
        let volumes = [
            json!({"secret": {"secretName": "s"}}),
            json!({"azureFile": {"secretName": "s"}}),
            json!({"configMap": {"name": "c"}}),
            json!({"csi": {"nodePublishSecretRef": {"name": "s"}}}),
            json!({"persistentVolumeClaim": {"claimName": "c"}}),
            json!({"ephemeral": {}, "name": "v"}),
            json!({"projected": {"sources": [{"secret": {"name": "s"}}]}}),
        ];
        let in_tree = VOLUME_TYPES_WITH_SECRET_REF.map(|it| json!({it: secret}));
        let volumes = volumes.into_iter().chain(in_tree).map(|it| ("spec.volumes", json!([it])));
        let mut reader = pod_reader();
        for (path, value) in volumes.chain([
            ("spec.serviceAccountName", json!("robot")),
            ("spec.containers", json!([{"envFrom": [secret]}])),
            ("spec.initContainers", json!([{"envFrom": [secret]}])),
            ("spec.ephemeralContainers", json!([{"envFrom": [secret]}])),
            ("spec.resourceClaims", json!([claim])),
            ("status.resourceClaimStatuses", json!([claim])),
            ("status.extendedResourceClaimStatus", claim),
            ("spec.imagePullSecrets", json!([{"name": "s"}])),
        ]) {
            let mut pod = json!({"metadata": {"name": "web"}, "spec": {"nodeName": "n1"}});
            json::set(&mut pod, path, value);
            assert_eq!(pod_references(&pod).len(), 1, "{pod}");
            assert_eq!(reader.read(JsonCursor::new(pod.to_string().as_bytes())), Some(&pod));
        }
    }

    #[test]
    fn pod_reader_keeps_every_reference_of_the_full_sample() {
        // Distinct names, so that one reference cannot stand in for another.
        let sample = include_str!("../../../../wire/objects/testdata/core.v1.Pod.json");
        let parts = sample.split_inclusive("ameValue").enumerate();
        let text: String =
            parts.map(|(nth, part)| part.replace("ameValue", &format!("ame{nth}"))).collect();
        let pod: Value = text.parse().unwrap();
        let mut reader = pod_reader();
        let selected = reader.read(JsonCursor::new(pod.to_string().as_bytes())).unwrap();
        assert_eq!(pod_references(selected), pod_references(&pod));
        assert!(pod_references(&pod).len() > 25);
    }

    fn graph() -> NodeGraph {
        let mut graph = NodeGraph::default();
        let pod = json!({"spec": {
            "nodeName": "n1", "serviceAccountName": "robot",
            "volumes": [{"secret": {"secretName": "vol"}},
                        {"projected": {"sources": [{"configMap": {"name": "kube-root-ca.crt"}}]}}],
            "initContainers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "env"}}}]}],
        }});
        graph.set_pod("a", "web", Some(&pod));
        graph
    }

    fn is_allowed(graph: &NodeGraph, node: &str, verb: &str, resource: &str, name: &str) -> bool {
        let (resource, subresource) = match resource.split_once('/') {
            Some((it, subresource)) => (it, Some(subresource.to_owned())),
            None => (resource, None),
        };
        let mut target = Resource::new("", "v1", resource).in_namespace("a").named(name);
        target.subresource = subresource;
        graph.authorize(node, &Attributes::new(&User::node(node), verb, &target)).is_allowed()
    }

    #[test]
    fn node_reads_only_objects_referenced_by_its_pods() {
        let graph = graph();
        for (node, verb, resource, name, expected) in [
            ("n1", "get", "secrets", "vol", true),
            ("n1", "get", "secrets", "env", true),
            ("n1", "get", "secrets", "other", false),
            ("n1", "update", "secrets", "vol", false),
            ("n2", "get", "secrets", "vol", false),
            ("n1", "watch", "configmaps", "kube-root-ca.crt", true),
            ("n1", "create", "serviceaccounts/token", "robot", true),
            ("n1", "create", "serviceaccounts/token", "admin", false),
            ("n1", "get", "pods", "web", true),
            ("n2", "get", "pods", "web", false),
            ("n1", "get", "nodes", "n1", true),
            ("n1", "patch", "nodes/status", "n1", true),
            ("n1", "get", "nodes", "n2", false),
        ] {
            assert_eq!(
                is_allowed(&graph, node, verb, resource, name),
                expected,
                "{node} {verb} {resource} {name}"
            );
        }
    }

    #[test]
    fn node_reads_pod_volumes_and_patches_its_local_volumes() {
        let mut graph = NodeGraph::default();
        let pod = json!({"metadata": {"name": "db-0"}, "spec": {"nodeName": "n1", "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "scratch", "ephemeral": {}},
        ]}});
        graph.set_pod("a", "db-0", Some(&pod));
        for (name, claim, node) in [
            ("used", "data", "n2"),
            ("ephemeral", "db-0-scratch", "n2"),
            ("local", "deleted", "n1"),
            ("unrelated", "other", "n2"),
        ] {
            let volume = json!({
                "metadata": {"labels": {LOCAL_PV_NODE_LABEL: node}},
                "spec": {"claimRef": {"namespace": "a", "name": claim}},
            });
            graph.set_volume(name, Some(&volume));
        }
        for (verb, name, expected) in [
            ("get", "used", true),
            ("patch", "used", false),
            ("get", "ephemeral", true),
            ("get", "local", true),
            ("patch", "local", true),
            ("delete", "local", false),
            ("get", "unrelated", false),
            ("patch", "unrelated", false),
            ("list", "", false),
        ] {
            assert_eq!(
                is_allowed(&graph, "n1", verb, "persistentvolumes", name),
                expected,
                "{verb} {name}"
            );
        }
        assert!(is_allowed(&graph, "n1", "get", "persistentvolumeclaims", "db-0-scratch"));
        graph.set_volume("local", None);
        assert!(!is_allowed(&graph, "n1", "patch", "persistentvolumes", "local"));
    }

    #[test]
    fn node_reads_chap_secrets_of_its_pods() {
        let mut graph = NodeGraph::default();
        let pod = json!({"spec": {"nodeName": "n1", "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "inline", "iscsi": {"secretRef": {"name": "inline"}}},
        ]}});
        graph.set_pod("a", "web", Some(&pod));
        let claim = json!({"namespace": "a", "name": "data"});
        let volume = json!({"spec": {"claimRef": claim, "iscsi": {"secretRef": {"name": "chap"}}}});
        graph.set_volume("v", Some(&volume));
        for name in ["inline", "chap"] {
            assert!(is_allowed(&graph, "n1", "get", "secrets", name), "{name}");
            assert!(!is_allowed(&graph, "n2", "get", "secrets", name), "{name}");
        }
    }

    #[test]
    fn node_reads_csi_node_secrets_of_its_pods() {
        let mut graph = NodeGraph::default();
        let pod = json!({"spec": {"nodeName": "n1", "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "inline", "csi": {"driver": "x", "nodePublishSecretRef": {"name": "inline"}}},
        ]}});
        graph.set_pod("a", "web", Some(&pod));
        let secret = |name: &str| json!({"namespace": "a", "name": name});
        let volume = json!({"spec": {"claimRef": {"namespace": "a", "name": "data"}, "csi": {
            "nodeStageSecretRef": secret("stage"),
            "controllerPublishSecretRef": secret("attach"),
        }}});
        graph.set_volume("v", Some(&volume));
        for (node, name, expected) in [
            ("n1", "inline", true),
            ("n1", "stage", true),
            ("n1", "attach", false),
            ("n2", "stage", false),
        ] {
            assert_eq!(is_allowed(&graph, node, "get", "secrets", name), expected, "{node} {name}");
        }
        assert!(!is_allowed(&graph, "n1", "delete", "secrets", "stage"));
    }

    #[test]
    fn node_reads_resource_claims_of_its_pods() {
        let mut graph = NodeGraph::default();
        let named = json!([{"name": "x", "resourceClaimName": "named"}]);
        let generated = json!([{"name": "y", "resourceClaimName": "generated"}]);
        let pod = json!({
            "spec": {"nodeName": "n1", "resourceClaims": named},
            "status": {"resourceClaimStatuses": generated},
        });
        graph.set_pod("a", "web", Some(&pod));
        let claims = Resource::new("resource.k8s.io", "v1", "resourceclaims").in_namespace("a");
        for (node, name, expected) in [
            ("n1", "named", true),
            ("n1", "generated", true),
            ("n1", "other", false),
            ("n2", "named", false),
        ] {
            let attributes = Attributes::new(&User::node(node), "get", &claims.clone().named(name));
            assert_eq!(graph.authorize(node, &attributes).is_allowed(), expected, "{node} {name}");
        }
    }

    #[test]
    fn deleting_pod_revokes_access() {
        let mut graph = graph();
        graph.set_pod("a", "web", None);
        assert!(!is_allowed(&graph, "n1", "get", "secrets", "vol"));
        assert!(graph.nodes.is_empty() && graph.pod_nodes.is_empty());
    }

    #[test]
    fn listing_pods_requires_node_name_selector() {
        let graph = graph();
        let pods = Resource::new("", "v1", "pods");
        let list = |selector| {
            let attributes =
                Attributes::new(&User::node("n1"), "list", &pods).with_selected_name(selector);
            graph.authorize("n1", &attributes).is_allowed()
        };
        assert!(list(Some("spec.nodeName=n1")));
        assert!(!list(Some("spec.nodeName=n2")));
        assert!(!list(None));
    }
}
