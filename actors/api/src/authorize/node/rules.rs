//! The requests that the Node authorizer allows. It never denies, so RBAC may still allow others.
//!
//! The rules are Kubernetes' (node_authorizer.go and `NodeRules`), with one addition: a node may read and patch the
//! local PVs that kactor provisioned on it. NodeRestriction checks the objects of the writes that are allowed here.

use super::{NodeGraph, PodReference};
use crate::authorize::attributes::Attributes;
use crate::authorize::decision::AuthorizationDecision;

const READ_VERBS: &[&str] = &["get", "list", "watch"];

/// The group, resource and verbs that every node is allowed. Editing the ClusterRole `system:node` does not change
/// them.
const STATIC_RULES: &[(&str, &str, &[&str])] = &[
    ("", "endpoints", &["get"]),
    ("", "events", &["create", "update", "patch"]),
    ("", "services", READ_VERBS),
    ("authentication.k8s.io", "tokenreviews", &["create"]),
    ("authorization.k8s.io", "localsubjectaccessreviews", &["create"]),
    ("authorization.k8s.io", "subjectaccessreviews", &["create"]),
    ("certificates.k8s.io", "certificatesigningrequests", &["create", "get", "list", "watch"]),
    ("certificates.k8s.io", "clustertrustbundles", READ_VERBS),
    ("events.k8s.io", "events", &["create", "update", "patch"]),
    ("node.k8s.io", "runtimeclasses", READ_VERBS),
    ("storage.k8s.io", "csidrivers", READ_VERBS),
];

type RuleResult = Result<(), NotAllowed>;

/// The reason for not allowing a request.
#[derive(Debug, thiserror::Error)]
enum NotAllowed {
    /// No rule covers the request, for which Kubernetes gives no reason.
    #[error("")]
    Unlisted,
    #[error("can only get/update/patch this type")]
    StatusVerb,
    #[error("No Object name found")]
    NoName,
    #[error("can only get individual resources of this type")]
    NotGet,
    #[error("cannot get subresource")]
    GetSubresource,
    #[error("can only read resources of this type")]
    NotRead,
    #[error("cannot read subresource")]
    ReadSubresource,
    #[error("can only read namespaced object of this type")]
    NoNamespace,
    #[error("can only create tokens for individual service accounts")]
    ServiceAccountVerb,
    #[error("can only create token subresource of serviceaccount")]
    ServiceAccountSubresource,
    #[error("can only list/watch pods with spec.nodeName field selector")]
    PodSelector,
    #[error("can only get, create, update, patch, or delete a node lease")]
    LeaseVerb,
    #[error("can only access leases in the \"kube-node-lease\" system namespace")]
    LeaseNamespace,
    #[error("can only access node lease with the same name as the requesting node")]
    LeaseName,
    #[error("can only get, create, update, patch, or delete a CSINode")]
    CsiNodeVerb,
    #[error("cannot authorize CSINode subresources")]
    CsiNodeSubresource,
    #[error("can only access CSINode with the same name as the requesting node")]
    CsiNodeName,
    #[error("cannot authorize ResourceSlice subresources")]
    SliceSubresource,
    #[error("can only list/watch/deletecollection resourceslices with nodeName field selector")]
    SliceSelector,
    #[error("nodes may not access the status subresource of PodCertificateRequests")]
    CertificateSubresource,
    #[error("can only list/watch podcertificaterequests with nodeName field selector")]
    CertificateSelector,
    #[error("no relationship found between node '{node}' and this object")]
    Unrelated { node: String },
    #[error("node '{node}' cannot read all nodes, only its own Node object")]
    AllNodes { node: String },
    #[error("node '{node}' cannot read '{name}', only its own Node object")]
    OtherNode { node: String, name: String },
}

/// A resource request. Missing parts are empty strings.
struct NodeRequest<'a> {
    node: &'a str,
    verb: &'a str,
    subresource: &'a str,
    namespace: &'a str,
    name: &'a str,
    /// Whether the request's field selector requires `spec.nodeName` to be this node.
    selects_node: bool,
}

fn require(condition: bool, reason: NotAllowed) -> RuleResult {
    if condition { Ok(()) } else { Err(reason) }
}

impl NodeGraph {
    pub fn authorize(&self, node: &str, attributes: &Attributes) -> AuthorizationDecision {
        let result = attributes.resource().map_or(Err(NotAllowed::Unlisted), |it| {
            let request = NodeRequest {
                node,
                verb: &attributes.verb,
                subresource: it.subresource.as_deref().unwrap_or_default(),
                namespace: it.namespace.as_deref().unwrap_or_default(),
                name: it.name.as_deref().unwrap_or_default(),
                selects_node: attributes.required_field_value("spec.nodeName") == Some(node),
            };
            self.evaluate(&it.group, &it.resource, &request)
        });
        match result {
            Ok(()) => AuthorizationDecision::Allow { reason: String::new() },
            Err(reason) => AuthorizationDecision::NoOpinion { reason: reason.to_string() },
        }
    }

    fn evaluate(&self, group: &str, resource: &str, request: &NodeRequest<'_>) -> RuleResult {
        let NodeRequest { node, verb, subresource, namespace, name, .. } = *request;
        let is_referenced = |kind: fn(String) -> PodReference| {
            self.has_reference(node, namespace, &kind(name.to_owned()))
        };
        match (group, resource) {
            ("", "secrets") => request.authorize_read(
                is_referenced(PodReference::Secret) || self.has_secret(node, namespace, name),
            ),
            ("", "configmaps") => request.authorize_read(is_referenced(PodReference::ConfigMap)),
            ("", "persistentvolumeclaims") if subresource == "status" => {
                require(matches!(verb, "update" | "patch"), NotAllowed::StatusVerb)?;
                request.require_relationship(is_referenced(PodReference::Pvc))
            }
            ("", "persistentvolumeclaims") => {
                request.authorize_get(is_referenced(PodReference::Pvc))
            }
            ("", "persistentvolumes") => match (verb, subresource) {
                ("get" | "patch", "") if self.has_local_volume(node, name) => Ok(()),
                _ => request.authorize_get(self.has_volume(node, name)),
            },
            ("", "serviceaccounts") => {
                request.authorize_service_account(is_referenced(PodReference::ServiceAccount))
            }
            ("", "nodes") => request.authorize_node(),
            ("", "pods") => request.authorize_pod(self.has_pod(node, namespace, name)),
            ("certificates.k8s.io", "podcertificaterequests") => {
                let owner = self.certificate_requests.get(&(namespace.to_owned(), name.to_owned()));
                request.authorize_pod_certificate(owner.is_some_and(|it| it == node))
            }
            ("coordination.k8s.io", "leases") => request.authorize_lease(),
            ("resource.k8s.io", "resourceclaims") => {
                request.authorize_get(is_referenced(PodReference::ResourceClaim))
            }
            ("resource.k8s.io", "resourceslices") => {
                request.authorize_resource_slice(self.slices.get(name).is_some_and(|it| it == node))
            }
            ("storage.k8s.io", "csinodes") => request.authorize_csi_node(),
            ("storage.k8s.io", "volumeattachments") => {
                request.authorize_get(self.attachments.get(name).is_some_and(|it| it == node))
            }
            _ => {
                let mut rules = STATIC_RULES.iter();
                let is_listed =
                    rules.any(|it| (it.0, it.1) == (group, resource) && it.2.contains(&verb));
                require(is_listed && subresource.is_empty(), NotAllowed::Unlisted)
            }
        }
    }
}

impl NodeRequest<'_> {
    fn require_relationship(&self, is_related: bool) -> RuleResult {
        require(!self.name.is_empty(), NotAllowed::NoName)?;
        match is_related {
            true => Ok(()),
            false => Err(NotAllowed::Unrelated { node: self.node.to_owned() }),
        }
    }

    fn authorize_get(&self, is_related: bool) -> RuleResult {
        require(self.verb == "get", NotAllowed::NotGet)?;
        require(self.subresource.is_empty(), NotAllowed::GetSubresource)?;
        self.require_relationship(is_related)
    }

    fn authorize_read(&self, is_related: bool) -> RuleResult {
        require(READ_VERBS.contains(&self.verb), NotAllowed::NotRead)?;
        require(self.subresource.is_empty(), NotAllowed::ReadSubresource)?;
        require(!self.namespace.is_empty(), NotAllowed::NoNamespace)?;
        self.require_relationship(is_related)
    }

    fn authorize_service_account(&self, is_related: bool) -> RuleResult {
        if self.verb == "get" && self.subresource.is_empty() {
            return self.authorize_read(is_related);
        }
        let is_named_create = self.verb == "create" && !self.name.is_empty();
        require(is_named_create, NotAllowed::ServiceAccountVerb)?;
        require(self.subresource == "token", NotAllowed::ServiceAccountSubresource)?;
        self.require_relationship(is_related)
    }

    fn authorize_node(&self) -> RuleResult {
        let Self { node, name, .. } = *self;
        match (self.subresource, self.verb) {
            ("", "create") | ("" | "status", "update" | "patch") => Ok(()),
            ("", "get" | "list" | "watch") => match name {
                _ if name == node => Ok(()),
                "" => Err(NotAllowed::AllNodes { node: node.to_owned() }),
                _ => Err(NotAllowed::OtherNode { node: node.to_owned(), name: name.to_owned() }),
            },
            _ => Err(NotAllowed::Unlisted),
        }
    }

    fn authorize_pod(&self, is_related: bool) -> RuleResult {
        match (self.subresource, self.verb) {
            ("", "list" | "watch") if self.selects_node => Ok(()),
            ("", "list" | "watch") if self.name.is_empty() => Err(NotAllowed::PodSelector),
            ("", "get" | "list" | "watch") => self.require_relationship(is_related),
            ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => {
                Ok(())
            }
            _ => Err(NotAllowed::Unlisted),
        }
    }

    /// Whether the object has the node's name. A create has no name in its URL, so admission checks it instead.
    fn is_named_after_node(&self) -> bool {
        self.verb == "create" || self.name == self.node
    }

    fn is_single_object_verb(&self) -> bool {
        matches!(self.verb, "get" | "create" | "update" | "patch" | "delete")
    }

    fn authorize_lease(&self) -> RuleResult {
        require(self.is_single_object_verb(), NotAllowed::LeaseVerb)?;
        require(self.namespace == "kube-node-lease", NotAllowed::LeaseNamespace)?;
        require(self.is_named_after_node(), NotAllowed::LeaseName)
    }

    fn authorize_csi_node(&self) -> RuleResult {
        require(self.is_single_object_verb(), NotAllowed::CsiNodeVerb)?;
        require(self.subresource.is_empty(), NotAllowed::CsiNodeSubresource)?;
        require(self.is_named_after_node(), NotAllowed::CsiNodeName)
    }

    fn authorize_pod_certificate(&self, is_related: bool) -> RuleResult {
        require(self.subresource.is_empty(), NotAllowed::CertificateSubresource)?;
        match self.verb {
            "create" => Ok(()),
            "get" => self.require_relationship(is_related),
            "list" | "watch" => require(self.selects_node, NotAllowed::CertificateSelector),
            _ => Err(NotAllowed::Unlisted),
        }
    }

    fn authorize_resource_slice(&self, is_related: bool) -> RuleResult {
        require(self.subresource.is_empty(), NotAllowed::SliceSubresource)?;
        match self.verb {
            "create" => Ok(()),
            "get" | "update" | "patch" | "delete" => self.require_relationship(is_related),
            "list" | "watch" | "deletecollection" => {
                require(self.selects_node, NotAllowed::SliceSelector)
            }
            _ => Err(NotAllowed::Unlisted),
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::request::{Resource, User};

    /// Authorizes a request by node `n1`, written as `verb resource[.group][/subresource] [name] [field selector]`. `-`
    /// means no name.
    fn is_allowed(graph: &NodeGraph, request: &str) -> bool {
        let words: Vec<&str> = request.split(' ').collect();
        let (resource, subresource) = words[1].split_once('/').unwrap_or((words[1], ""));
        let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
        let mut target = Resource::new(group, "v1", resource).in_namespace("a");
        target.subresource = Some(subresource.to_owned()).filter(|it| !it.is_empty());
        target.name = words.get(2).filter(|it| **it != "-").map(|it| (*it).to_owned());
        let attributes = Attributes::new(&User::node("n1"), words[0], &target);
        graph.authorize("n1", &attributes.with_field_selector(words.get(3).copied())).is_allowed()
    }

    #[test]
    fn node_has_exactly_kubelet_permissions() {
        let mut graph = NodeGraph::default();
        for (name, node) in [("own", "n1"), ("other", "n2")] {
            let object = json!({"spec": {"nodeName": node}});
            graph.set_pod("a", name, Some(&object));
            graph.set_attachment(name, Some(&object));
            graph.set_slice(name, Some(&object));
        }
        for request in [
            "get nodes n1",
            "create nodes",
            "patch nodes/status n1",
            "get pods own",
            "watch pods - spec.nodeName=n1",
            "update pods/status own",
            "create pods/eviction own",
            "get volumeattachments.storage.k8s.io own",
            "patch csinodes.storage.k8s.io n1",
            "create resourceslices.resource.k8s.io",
            "update resourceslices.resource.k8s.io own",
            "deletecollection resourceslices.resource.k8s.io - spec.nodeName=n1",
            "list services",
            "create events.events.k8s.io",
        ] {
            assert!(is_allowed(&graph, request), "{request}");
        }
        for request in [
            "create nodes/proxy n1",
            "get nodes/proxy n1",
            "get nodes/log n1",
            "get nodes/status n1",
            "delete nodes n1",
            "get nodes n2",
            "get pods other",
            "get pods other spec.nodeName=n1",
            "list pods - a=b\\,spec.nodeName=n1",
            "get pods/log own",
            "get pods/exec own",
            "get pods/proxy own",
            "get pods/status own",
            "create pods/binding own",
            "patch pods own",
            "get volumeattachments.storage.k8s.io other",
            "get volumeattachments.storage.k8s.io absent",
            "get csinodes.storage.k8s.io n2",
            "get resourceslices.resource.k8s.io other",
            "deletecollection resourceslices.resource.k8s.io",
            "get leases.coordination.k8s.io n1",
            "get services/proxy web",
            "list endpoints",
        ] {
            assert!(!is_allowed(&graph, request), "{request}");
        }
    }
}
