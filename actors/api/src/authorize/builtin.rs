//! The Node and RBAC authorizers, and their object caches. A `MirrorWatch` is a store watch that keeps a cache up to
//! date, like an informer.

use kactor_json::{IncrementalReader, Value};
use kactor_rules::rbac::RbacPolicy;
use kactor_store::{MirrorEvent, MirrorWatch};
use parking_lot::Mutex;

use super::attributes::Attributes;
use super::decision::AuthorizationDecision;
use super::node::{self, NodeGraph};
use super::rbac;
use crate::body_layout::BodyLayout;
use crate::store_reader::StoreReader;

/// The Node and RBAC authorizers.
pub(crate) struct BuiltinAuthorizers {
    store: StoreReader,
    policy: Mutex<(MirrorWatch, RbacPolicy)>,
    nodes: Mutex<NodeGraphCache>,
}

/// The objects that determine the permissions of nodes.
struct NodeGraphCache {
    pods: MirrorWatch,
    volumes: MirrorWatch,
    attachments: MirrorWatch,
    slices: MirrorWatch,
    certificates: MirrorWatch,
    graph: NodeGraph,
    pod_reader: IncrementalReader,
}

impl BuiltinAuthorizers {
    pub fn new(store: StoreReader) -> Self {
        Self {
            store,
            policy: Mutex::new((
                MirrorWatch::new("/rbac.authorization.k8s.io/"),
                RbacPolicy::default(),
            )),
            nodes: Mutex::new(NodeGraphCache {
                pods: MirrorWatch::new("//pods/"),
                volumes: MirrorWatch::new("//persistentvolumes/"),
                attachments: MirrorWatch::new("/storage.k8s.io/volumeattachments/"),
                slices: MirrorWatch::new("/resource.k8s.io/resourceslices/"),
                certificates: MirrorWatch::new("/certificates.k8s.io/podcertificaterequests/"),
                graph: NodeGraph::default(),
                pod_reader: node::pod_reader(),
            }),
        }
    }

    /// Runs `query` on the current RBAC policy.
    pub fn with_policy<T>(&self, query: impl FnOnce(&RbacPolicy) -> T) -> T {
        let mut guard = self.policy.lock();
        let (mirror, policy) = &mut *guard;
        self.store.drain(mirror, |event| match event {
            MirrorEvent::Reset => *policy = RbacPolicy::default(),
            MirrorEvent::Put(it) => {
                let object: Option<Value> = serde_json::from_slice(&it.value.body).ok();
                policy.set(it.key.resource(), it.key.namespace(), it.key.name(), object.as_ref());
            }
            MirrorEvent::Delete(key) => {
                policy.set(key.resource(), key.namespace(), key.name(), None)
            }
        });
        query(policy)
    }

    /// Runs `query` on the current graph of nodes, pods and volumes.
    pub fn with_nodes<T>(&self, query: impl FnOnce(&NodeGraph) -> T) -> T {
        let mut guard = self.nodes.lock();
        let NodeGraphCache { pods, volumes, attachments, slices, certificates, graph, pod_reader } =
            &mut *guard;
        self.store.drain(pods, |event| match event {
            MirrorEvent::Reset => graph.clear_pods(),
            MirrorEvent::Put(it) => {
                let body = &it.value.body;
                let bound = BodyLayout::of(it, body).filter(|layout| layout.node_name.is_some());
                let pod = bound.and_then(|layout| pod_reader.read(layout.cursor(body)));
                graph.set_pod(it.key.namespace(), it.key.name(), pod);
            }
            MirrorEvent::Delete(key) => graph.set_pod(key.namespace(), key.name(), None),
        });
        self.store.drain(volumes, |event| match event {
            MirrorEvent::Reset => graph.clear_volumes(),
            MirrorEvent::Put(it) => {
                let volume: Option<Value> = serde_json::from_slice(&it.value.body).ok();
                graph.set_volume(it.key.name(), volume.as_ref());
            }
            MirrorEvent::Delete(key) => graph.set_volume(key.name(), None),
        });
        self.store.drain(attachments, |event| match event {
            MirrorEvent::Reset => graph.clear_attachments(),
            MirrorEvent::Put(it) => {
                let attachment = node::NODE_NAME_FIELD.read(&it.value.body).ok();
                graph.set_attachment(it.key.name(), attachment.as_ref());
            }
            MirrorEvent::Delete(key) => graph.set_attachment(key.name(), None),
        });
        self.store.drain(slices, |event| match event {
            MirrorEvent::Reset => graph.clear_slices(),
            MirrorEvent::Put(it) => {
                graph.set_slice(
                    it.key.name(),
                    node::NODE_NAME_FIELD.read(&it.value.body).ok().as_ref(),
                );
            }
            MirrorEvent::Delete(key) => graph.set_slice(key.name(), None),
        });
        self.store.drain(certificates, |event| match event {
            MirrorEvent::Reset => graph.clear_certificate_requests(),
            MirrorEvent::Put(it) => {
                let request = node::NODE_NAME_FIELD.read(&it.value.body).ok();
                graph.set_certificate_request(it.key.namespace(), it.key.name(), request.as_ref());
            }
            MirrorEvent::Delete(key) => {
                graph.set_certificate_request(key.namespace(), key.name(), None)
            }
        });
        query(graph)
    }

    /// Returns `None` if the user is not a node.
    pub fn authorize_by_node(&self, attributes: &Attributes) -> Option<AuthorizationDecision> {
        let name = attributes.user.node_name()?;
        Some(self.with_nodes(|graph| graph.authorize(name, attributes)))
    }

    pub fn authorize_by_node_and_rbac(&self, attributes: &Attributes) -> AuthorizationDecision {
        let node_reason = match self.authorize_by_node(attributes) {
            Some(AuthorizationDecision::NoOpinion { reason }) => reason,
            Some(decision) => return decision,
            None => String::new(),
        };
        match self.authorize_by_rbac(attributes) {
            AuthorizationDecision::NoOpinion { reason } if !node_reason.is_empty() => {
                AuthorizationDecision::NoOpinion {
                    reason: format!("{node_reason}\n{reason}").trim_end().to_owned(),
                }
            }
            decision => decision,
        }
    }

    pub fn authorize_by_rbac(&self, attributes: &Attributes) -> AuthorizationDecision {
        self.with_policy(|policy| rbac::authorize(policy, attributes))
    }
}
