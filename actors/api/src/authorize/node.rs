//! The node authorizer: a node's agent may read what its own pods need, and nothing of others.
//!
//! `NodeGraph` is fed the pods and knows, for each node, which Secrets, ConfigMaps, claims and service accounts its pods
//! name; it is fed the volumes and knows which of them those claims have, and which are folders of the node. Rights that need no pod are the rules of the role `system:node`, which has no binding. Reference:
//! Kubernetes plugin/pkg/auth/authorizer/node. Invariant: secrets and configmaps are answered by the graph alone.

use std::collections::{BTreeMap, BTreeSet};

use kactor_objects::tree;
use kactor_protocol::node::FOLDER_NODE_LABEL;
use serde_json::Value;

use super::attributes::{Attributes, Decision};
use super::policy::{Policy, RoleRef};
use crate::excerpt::Excerpt::{self, AllBut, Nothing, Only, Whole};
use crate::request::Resource;

/// What the graph reads of a pod, at each change of each.
pub(super) const NAMING: Excerpt = Only(&[
    ("metadata", Only(&[("name", Whole)])),
    ("spec", AllBut(&[("affinity", Nothing), ("tolerations", Nothing)])),
    ("status", Only(&[("resourceClaimStatuses", Whole)])),
]);

/// Which pods are on which node, and what they name.
#[derive(Debug, Clone, Default)]
pub struct NodeGraph {
    /// Pod (namespace, name) → node.
    placed: BTreeMap<(String, String), String>,
    /// Node → pod (namespace, name) → what it names.
    nodes: BTreeMap<String, BTreeMap<(String, String), BTreeSet<Named>>>,
    /// By name.
    volumes: BTreeMap<String, Volume>,
    /// VolumeAttachment → node.
    attachments: BTreeMap<String, String>,
}

/// Whose a PersistentVolume is.
#[derive(Debug, Clone)]
struct Volume {
    /// (namespace, name)
    claim: (String, String),
    /// The node that it is a folder of, if one.
    node: String,
    /// (namespace, name) of those that its driver is told on a node.
    secrets: BTreeSet<(String, String)>,
}

/// Which Secrets of a driver's volume are for nodes. The others are for its controller.
const SECRETS_OF_NODES: [&str; 3] =
    ["nodeStageSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"];

/// Something that a pod names in its own namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Named {
    Secret(String),
    ConfigMap(String),
    Claim(String),
    ServiceAccount(String),
    ResourceClaim(String),
}

impl NodeGraph {
    /// Takes in a pod; `None` is its deletion.
    pub fn set(&mut self, namespace: &str, name: &str, pod: Option<&Value>) {
        let key = (namespace.to_owned(), name.to_owned());
        if let Some(node) = self.placed.remove(&key)
            && let Some(pods) = self.nodes.get_mut(&node)
        {
            pods.remove(&key);
            if pods.is_empty() {
                self.nodes.remove(&node);
            }
        }
        let node = pod
            .and_then(|it| it.pointer("/spec/nodeName"))
            .and_then(Value::as_str)
            .unwrap_or_default();
        let (Some(pod), false) = (pod, node.is_empty()) else {
            return;
        };
        self.placed.insert(key.clone(), node.to_owned());
        self.nodes.entry(node.to_owned()).or_default().insert(key, named_by(pod));
    }

    pub fn forget_pods(&mut self) {
        self.placed.clear();
        self.nodes.clear();
    }

    /// Takes in a PersistentVolume; `None` is its deletion.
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
        let node = labels.and_then(|it| it[FOLDER_NODE_LABEL].as_str()).unwrap_or_default();
        let secrets = SECRETS_OF_NODES.iter().filter_map(|it| {
            let named = volume.pointer("/spec/csi")?.get(*it)?;
            let text = |field: &str| named.get(field)?.as_str().map(str::to_owned);
            Some((text("namespace")?, text("name")?))
        });
        let chap = volume.pointer("/spec/iscsi/secretRef").and_then(|named| {
            let namespace = named["namespace"].as_str().filter(|it| !it.is_empty());
            let namespace = namespace.map_or_else(|| claim("namespace"), str::to_owned);
            Some((namespace, named["name"].as_str()?.to_owned()))
        });
        let known = Volume {
            claim: (claim("namespace"), claim("name")),
            node: node.to_owned(),
            secrets: secrets.chain(chap).collect(),
        };
        self.volumes.insert(name.to_owned(), known);
    }

    pub fn forget_volumes(&mut self) {
        self.volumes.clear();
    }

    /// Takes in a VolumeAttachment; `None` is its deletion.
    pub fn set_attachment(&mut self, name: &str, attachment: Option<&Value>) {
        let node = attachment.and_then(|it| it.pointer("/spec/nodeName")?.as_str());
        match node {
            Some(node) => self.attachments.insert(name.to_owned(), node.to_owned()),
            None => self.attachments.remove(name),
        };
    }

    pub fn forget_attachments(&mut self) {
        self.attachments.clear();
    }

    /// Whether the pod is on the node.
    pub fn has_pod(&self, node: &str, namespace: &str, name: &str) -> bool {
        self.placed.get(&(namespace.to_owned(), name.to_owned())).is_some_and(|it| it == node)
    }

    /// A refusal without a reason leaves the question to the role; one with a reason is final.
    pub fn decide(&self, node: &str, attributes: &Attributes) -> Decision {
        let Some(it) = attributes.resource() else {
            return Decision::Refuse { reason: String::new() };
        };
        let namespace = it.namespace.as_deref().unwrap_or_default();
        let name = it.name.as_deref().unwrap_or_default();
        let reads = matches!(attributes.verb.as_str(), "get" | "list" | "watch");
        match (it.group.as_str(), it.resource.as_str(), it.subresource.as_deref()) {
            ("", "secrets", None) if reads && self.has_secret(node, namespace, name) => {
                Decision::Allow { reason: String::new() }
            }
            ("", "secrets", None) => {
                self.decide_named(node, namespace, Named::Secret(name.to_owned()), reads)
            }
            ("", "configmaps", None) => {
                self.decide_named(node, namespace, Named::ConfigMap(name.to_owned()), reads)
            }
            ("", "persistentvolumeclaims", None) => self.decide_named(
                node,
                namespace,
                Named::Claim(name.to_owned()),
                attributes.verb == "get",
            ),
            // Of a file system that has grown; admission looks at what is changed.
            ("", "persistentvolumeclaims", Some("status")) => self.decide_named(
                node,
                namespace,
                Named::Claim(name.to_owned()),
                matches!(attributes.verb.as_str(), "patch" | "update"),
            ),
            ("", "persistentvolumes", None) => {
                self.decide_volume(node, attributes.verb.as_str(), name)
            }
            ("", "serviceaccounts", Some("token")) => {
                let wanted = Named::ServiceAccount(name.to_owned());
                self.decide_named(node, namespace, wanted, attributes.verb == "create")
            }
            ("", "serviceaccounts", None) => self.decide_named(
                node,
                namespace,
                Named::ServiceAccount(name.to_owned()),
                attributes.verb == "get",
            ),
            ("resource.k8s.io", "resourceclaims", None) => self.decide_named(
                node,
                namespace,
                Named::ResourceClaim(name.to_owned()),
                attributes.verb == "get",
            ),
            // Nodes wait for those that are not there yet.
            ("storage.k8s.io", "volumeattachments", _)
                if self.attachments.get(name).is_some_and(|it| it != node) =>
            {
                let reason = format!("no relationship found between node '{node}' and this object");
                Decision::Refuse { reason }
            }
            ("storage.k8s.io", "csinodes", _) if !name.is_empty() && name != node => {
                let reason = "can only access CSINode with the same name as the requesting node";
                Decision::Refuse { reason: reason.to_owned() }
            }
            ("", "pods", _) if reads => self.decide_pods(node, attributes, namespace, name),
            ("", "nodes", _) => decide_node(node, attributes, name),
            ("coordination.k8s.io", "leases", None) => decide_lease(node, &attributes.verb, it),
            _ => Decision::Refuse { reason: String::new() },
        }
    }

    fn decide_named(
        &self,
        node: &str,
        namespace: &str,
        wanted: Named,
        verb_fits: bool,
    ) -> Decision {
        if verb_fits && self.has_named(node, namespace, &wanted) {
            return Decision::Allow { reason: String::new() };
        }
        let reason = if verb_fits {
            format!("no relationship found between node '{node}' and this object")
        } else {
            "node agents may only read this by its name".to_owned()
        };
        Decision::Refuse { reason }
    }

    /// Whether a pod of the node names it.
    fn has_named(&self, node: &str, namespace: &str, wanted: &Named) -> bool {
        let pods = self.nodes.get(node).into_iter().flatten();
        pods.filter(|((ns, _), _)| ns == namespace).any(|(_, names)| names.contains(wanted))
    }

    /// Whether a volume that a pod of the node has names the Secret.
    fn has_secret(&self, node: &str, namespace: &str, name: &str) -> bool {
        let wanted = (namespace.to_owned(), name.to_owned());
        let mut volumes = self.volumes.values().filter(|it| it.secrets.contains(&wanted));
        volumes.any(|it| self.has_named(node, &it.claim.0, &Named::Claim(it.claim.1.clone())))
    }

    /// A node reads the volumes that its pods have. Of its own folders it may also say that their data is gone: admission
    /// looks at what is changed.
    fn decide_volume(&self, node: &str, verb: &str, name: &str) -> Decision {
        let volume = self.volumes.get(name);
        let is_folder = volume.is_some_and(|it| it.node == node);
        let is_used = volume.is_some_and(|it| {
            let (namespace, claim) = &it.claim;
            self.has_named(node, namespace, &Named::Claim(claim.clone()))
        });
        let reason = match verb {
            "get" if is_folder || is_used => return Decision::Allow { reason: String::new() },
            "patch" if is_folder => return Decision::Allow { reason: String::new() },
            "get" | "patch" => {
                format!("no relationship found between node '{node}' and this object")
            }
            _ => "node agents may only read this by its name".to_owned(),
        };
        Decision::Refuse { reason }
    }

    fn decide_pods(
        &self,
        node: &str,
        attributes: &Attributes,
        namespace: &str,
        name: &str,
    ) -> Decision {
        let own = if name.is_empty() {
            attributes.required("spec.nodeName") == Some(node)
        } else {
            self.has_pod(node, namespace, name)
                || attributes.required("spec.nodeName") == Some(node)
        };
        if own {
            return Decision::Allow { reason: String::new() };
        }
        let reason = if name.is_empty() {
            "can only list/watch pods with spec.nodeName field selector".to_owned()
        } else {
            format!("no relationship found between node '{node}' and this object")
        };
        Decision::Refuse { reason }
    }
}

fn decide_node(node: &str, attributes: &Attributes, name: &str) -> Decision {
    let refuse = |reason: &str| Decision::Refuse { reason: reason.to_owned() };
    match attributes.verb.as_str() {
        // A create has no name yet in the question; admission compares it.
        "create" if name.is_empty() || name == node => Decision::Allow { reason: String::new() },
        "get" | "update" | "patch" | "list" | "watch" if name == node => {
            Decision::Allow { reason: String::new() }
        }
        "get" | "list" | "watch" => refuse("node agents may only read their own Node object"),
        _ => refuse("node agents may only change their own Node object"),
    }
}

fn decide_lease(node: &str, verb: &str, lease: &Resource) -> Decision {
    let own_namespace = lease.namespace.as_deref() == Some("kube-node-lease");
    let own_name = lease.name.as_deref().unwrap_or_default() == node;
    let allowed = match verb {
        "create" => own_namespace,
        "get" | "update" | "patch" | "delete" => own_namespace && own_name,
        _ => false,
    };
    if allowed {
        return Decision::Allow { reason: String::new() };
    }
    Decision::Refuse {
        reason: "can only access the node lease of the same name in kube-node-lease".to_owned(),
    }
}

/// What the role `system:node` grants, minus what the graph answers.
pub(crate) fn decide_by_role(policy: &Policy, attributes: &Attributes) -> Decision {
    let refuse = Decision::Refuse { reason: String::new() };
    let Some(it) = attributes.resource() else {
        return refuse;
    };
    let sub = it.subresource.as_deref();
    let by_graph = match it.group.as_str() {
        "" => {
            matches!(
                (it.resource.as_str(), sub),
                (
                    "secrets"
                        | "configmaps"
                        | "persistentvolumeclaims"
                        | "persistentvolumes"
                        | "serviceaccounts"
                        | "nodes",
                    _
                )
            ) || (it.resource == "pods"
                && matches!(attributes.verb.as_str(), "get" | "list" | "watch"))
        }
        "coordination.k8s.io" => true,
        "resource.k8s.io" => it.resource == "resourceclaims",
        _ => false,
    };
    if by_graph {
        return refuse;
    }
    if policy.allows(&RoleRef::ClusterRole("system:node".to_owned()), attributes) {
        return Decision::Allow { reason: String::new() };
    }
    refuse
}

/// Everything in its own namespace that the pod names.
pub(crate) fn named_by(pod: &Value) -> BTreeSet<Named> {
    let mut out = BTreeSet::new();
    let Some(spec) = pod.get("spec") else {
        return out;
    };
    let text = |at: &Value, path: &str| tree::at(at, path).as_str().map(str::to_owned);
    out.extend(text(spec, "serviceAccountName").map(Named::ServiceAccount));
    // Those that are made of a template are named in the status.
    let made = tree::list(pod, "status.resourceClaimStatuses");
    for claim in tree::list(spec, "resourceClaims").iter().chain(made) {
        out.extend(text(claim, "resourceClaimName").map(Named::ResourceClaim));
    }
    out.extend(
        tree::list(spec, "imagePullSecrets")
            .iter()
            .filter_map(|it| text(it, "name"))
            .map(Named::Secret),
    );
    for volume in tree::list(spec, "volumes") {
        out.extend(text(volume, "secret.secretName").map(Named::Secret));
        out.extend(text(volume, "configMap.name").map(Named::ConfigMap));
        out.extend(text(volume, "csi.nodePublishSecretRef.name").map(Named::Secret));
        out.extend(text(volume, "persistentVolumeClaim.claimName").map(Named::Claim));
        out.extend(text(volume, "iscsi.secretRef.name").map(Named::Secret));
        if volume.get("ephemeral").is_some() {
            let name = |it: &Value, path: &str| text(it, path).unwrap_or_default();
            let claim = format!("{}-{}", name(pod, "metadata.name"), name(volume, "name"));
            out.insert(Named::Claim(claim));
        }
        for source in tree::list(volume, "projected.sources") {
            out.extend(text(source, "secret.name").map(Named::Secret));
            out.extend(text(source, "configMap.name").map(Named::ConfigMap));
        }
    }
    for field in ["containers", "initContainers", "ephemeralContainers"] {
        for container in tree::list(spec, field) {
            for source in tree::list(container, "envFrom") {
                out.extend(text(source, "secretRef.name").map(Named::Secret));
                out.extend(text(source, "configMapRef.name").map(Named::ConfigMap));
            }
            for variable in tree::list(container, "env") {
                out.extend(text(variable, "valueFrom.secretKeyRef.name").map(Named::Secret));
                out.extend(text(variable, "valueFrom.configMapKeyRef.name").map(Named::ConfigMap));
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::request::User;

    fn graph() -> NodeGraph {
        let mut graph = NodeGraph::default();
        let pod = json!({"spec": {
            "nodeName": "n1", "serviceAccountName": "robot",
            "volumes": [{"secret": {"secretName": "vol"}},
                        {"projected": {"sources": [{"configMap": {"name": "kube-root-ca.crt"}}]}}],
            "initContainers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "env"}}}]}],
        }});
        graph.set("a", "web", Some(&pod));
        graph
    }

    fn ask(graph: &NodeGraph, node: &str, verb: &str, resource: &str, name: &str) -> bool {
        let (resource, sub) = match resource.split_once('/') {
            Some((it, sub)) => (it, Some(sub.to_owned())),
            None => (resource, None),
        };
        let mut target = Resource::new("", "v1", resource).in_namespace("a").named(name);
        target.subresource = sub;
        graph.decide(node, &Attributes::new(&User::node(node), verb, &target)).is_allowed()
    }

    #[test]
    fn a_node_reads_only_what_its_own_pods_name() {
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
                ask(&graph, node, verb, resource, name),
                expected,
                "{node} {verb} {resource} {name}"
            );
        }
    }

    #[test]
    fn a_node_reads_the_volumes_of_its_pods_and_frees_those_that_are_its_folders() {
        let mut graph = NodeGraph::default();
        let pod = json!({"metadata": {"name": "db-0"}, "spec": {"nodeName": "n1", "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "scratch", "ephemeral": {}},
        ]}});
        graph.set("a", "db-0", Some(&pod));
        for (name, claim, node) in [
            ("used", "data", "n2"),
            ("own", "db-0-scratch", "n2"),
            ("folder", "gone", "n1"),
            ("strange", "other", "n2"),
        ] {
            let volume = json!({
                "metadata": {"labels": {FOLDER_NODE_LABEL: node}},
                "spec": {"claimRef": {"namespace": "a", "name": claim}},
            });
            graph.set_volume(name, Some(&volume));
        }
        for (verb, name, expected) in [
            ("get", "used", true),
            ("patch", "used", false),
            ("get", "own", true),
            ("get", "folder", true),
            ("patch", "folder", true),
            ("delete", "folder", false),
            ("get", "strange", false),
            ("patch", "strange", false),
            ("list", "", false),
        ] {
            assert_eq!(
                ask(&graph, "n1", verb, "persistentvolumes", name),
                expected,
                "{verb} {name}"
            );
        }
        assert!(ask(&graph, "n1", "get", "persistentvolumeclaims", "db-0-scratch"));
        graph.set_volume("folder", None);
        assert!(!ask(&graph, "n1", "patch", "persistentvolumes", "folder"));
    }

    #[test]
    fn a_node_reads_the_chap_secrets_of_its_pods_disks() {
        let mut graph = NodeGraph::default();
        let pod = json!({"spec": {"nodeName": "n1", "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "own", "iscsi": {"secretRef": {"name": "own"}}},
        ]}});
        graph.set("a", "web", Some(&pod));
        let claim = json!({"namespace": "a", "name": "data"});
        let volume = json!({"spec": {"claimRef": claim, "iscsi": {"secretRef": {"name": "chap"}}}});
        graph.set_volume("v", Some(&volume));
        for name in ["own", "chap"] {
            assert!(ask(&graph, "n1", "get", "secrets", name), "{name}");
            assert!(!ask(&graph, "n2", "get", "secrets", name), "{name}");
        }
    }

    #[test]
    fn a_node_reads_the_secrets_that_drivers_are_told_for_its_pods() {
        let mut graph = NodeGraph::default();
        let pod = json!({"spec": {"nodeName": "n1", "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "own", "csi": {"driver": "x", "nodePublishSecretRef": {"name": "own"}}},
        ]}});
        graph.set("a", "web", Some(&pod));
        let secret = |name: &str| json!({"namespace": "a", "name": name});
        let volume = json!({"spec": {"claimRef": {"namespace": "a", "name": "data"}, "csi": {
            "nodeStageSecretRef": secret("stage"),
            "controllerPublishSecretRef": secret("attach"),
        }}});
        graph.set_volume("v", Some(&volume));
        for (node, name, expected) in [
            ("n1", "own", true),
            ("n1", "stage", true),
            ("n1", "attach", false),
            ("n2", "stage", false),
        ] {
            assert_eq!(ask(&graph, node, "get", "secrets", name), expected, "{node} {name}");
        }
        assert!(!ask(&graph, "n1", "delete", "secrets", "stage"));
    }

    #[test]
    fn a_node_reads_the_device_claims_of_its_own_pods() {
        let mut graph = NodeGraph::default();
        let named = json!([{"name": "x", "resourceClaimName": "named"}]);
        let made = json!([{"name": "y", "resourceClaimName": "made"}]);
        let pod = json!({
            "spec": {"nodeName": "n1", "resourceClaims": named},
            "status": {"resourceClaimStatuses": made},
        });
        graph.set("a", "web", Some(&pod));
        let claims = Resource::new("resource.k8s.io", "v1", "resourceclaims").in_namespace("a");
        for (node, name, expected) in [
            ("n1", "named", true),
            ("n1", "made", true),
            ("n1", "other", false),
            ("n2", "named", false),
        ] {
            let ask = Attributes::new(&User::node(node), "get", &claims.clone().named(name));
            assert_eq!(graph.decide(node, &ask).is_allowed(), expected, "{node} {name}");
        }
    }

    #[test]
    fn what_a_driver_says_of_a_node_is_not_for_others() {
        let mut graph = NodeGraph::default();
        graph.set_attachment("a", Some(&json!({"spec": {"nodeName": "n1"}})));
        for (node, resource, name, is_refused) in [
            ("n1", "volumeattachments", "a", false),
            ("n2", "volumeattachments", "a", true),
            ("n2", "volumeattachments", "awaited", false),
            ("n1", "csinodes", "n1", false),
            ("n2", "csinodes", "n1", true),
        ] {
            let target = Resource::new("storage.k8s.io", "v1", resource).named(name);
            // Without a reason the role decides, which allows it.
            let decided = graph.decide(node, &Attributes::new(&User::node(node), "get", &target));
            let is_final = matches!(&decided, Decision::Refuse { reason } if !reason.is_empty());
            assert_eq!(is_final, is_refused, "{node} {resource} {name}");
        }
    }

    #[test]
    fn a_deleted_pod_takes_the_rights_with_it() {
        let mut graph = graph();
        graph.set("a", "web", None);
        assert!(!ask(&graph, "n1", "get", "secrets", "vol"));
        assert!(graph.nodes.is_empty() && graph.placed.is_empty());
    }

    #[test]
    fn pods_are_listed_by_node_only() {
        let graph = graph();
        let pods = Resource::new("", "v1", "pods");
        let list = |selector| {
            let ask = Attributes::new(&User::node("n1"), "list", &pods).selecting(selector);
            graph.decide("n1", &ask).is_allowed()
        };
        assert!(list(Some("spec.nodeName=n1")));
        assert!(!list(Some("spec.nodeName=n2")));
        assert!(!list(None));
    }
}
