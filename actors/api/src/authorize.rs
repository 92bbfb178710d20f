//! Authorization: `system:masters`, then the node authorizer, then role-based access control; or, after `system:masters`,
//! what the operator lists (`chain.rs`).
//!
//! The first that allows decides; when none does, the request is refused with the text that Kubernetes prints. Both
//! authorizers read mirrors of the store that are drained before every answer (`kactor_store::Follower`), so a new
//! binding counts as soon as its write was answered.

use std::sync::{Mutex, PoisonError};

use kactor_objects::status::{GroupResource, Status};
use kactor_protocol::time::Deadline;
use kactor_store::{Follower, Step, Store};
use serde_json::Value;

use crate::api::Api;
use crate::request::{Caller, GROUP_MASTERS, User};

mod access_review;
pub mod attributes;
pub mod chain;
mod conditions;
mod config;
pub mod escalation;
mod impersonation;
pub mod node;
pub mod policy;
pub(crate) mod rights;
pub mod rule;
mod webhook;

use attributes::{Attributes, Decision, refusal};
use node::NodeGraph;
use policy::Policy;

/// The mirrors that the authorizers read.
pub(crate) struct Authorizers {
    policy: Mutex<(Follower, Policy)>,
    nodes: Mutex<NodeMirror>,
}

/// What rights of nodes follow from.
struct NodeMirror {
    pods: Follower,
    volumes: Follower,
    attachments: Follower,
    graph: NodeGraph,
}

impl Authorizers {
    pub fn new() -> Self {
        Self {
            policy: Mutex::new((Follower::new("/rbac.authorization.k8s.io/"), Policy::default())),
            nodes: Mutex::new(NodeMirror {
                pods: Follower::new("//pods/"),
                volumes: Follower::new("//persistentvolumes/"),
                attachments: Follower::new("/storage.k8s.io/volumeattachments/"),
                graph: NodeGraph::default(),
            }),
        }
    }

    /// Answers from the policy as it stands in the store now.
    pub fn with_policy<T>(&self, store: &Store, ask: impl FnOnce(&Policy) -> T) -> T {
        let mut guard = self.policy.lock().unwrap_or_else(PoisonError::into_inner);
        let (follower, policy) = &mut *guard;
        follower.drain(store, |step| match step {
            Step::Reset => *policy = Policy::default(),
            Step::Put(it) => {
                let object: Option<Value> = serde_json::from_slice(&it.value.body).ok();
                policy.set(it.key.resource(), it.key.namespace(), it.key.name(), object.as_ref());
            }
            Step::Gone(key) => policy.set(key.resource(), key.namespace(), key.name(), None),
        });
        ask(policy)
    }

    /// Answers from the pods as they are bound to nodes now, and from the volumes that they have.
    pub fn with_nodes<T>(&self, store: &Store, ask: impl FnOnce(&NodeGraph) -> T) -> T {
        let mut guard = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let NodeMirror { pods, volumes, attachments, graph } = &mut *guard;
        pods.drain(store, |step| match step {
            Step::Reset => graph.forget_pods(),
            Step::Put(it) => match node::NAMING.read(&it.value.body) {
                Ok(pod) => graph.set(it.key.namespace(), it.key.name(), Some(&pod)),
                Err(_) => graph.set(it.key.namespace(), it.key.name(), None),
            },
            Step::Gone(key) => graph.set(key.namespace(), key.name(), None),
        });
        volumes.drain(store, |step| match step {
            Step::Reset => graph.forget_volumes(),
            Step::Put(it) => {
                let volume: Option<Value> = serde_json::from_slice(&it.value.body).ok();
                graph.set_volume(it.key.name(), volume.as_ref());
            }
            Step::Gone(key) => graph.set_volume(key.name(), None),
        });
        attachments.drain(store, |step| match step {
            Step::Reset => graph.forget_attachments(),
            Step::Put(it) => {
                let attachment: Option<Value> = serde_json::from_slice(&it.value.body).ok();
                graph.set_attachment(it.key.name(), attachment.as_ref());
            }
            Step::Gone(key) => graph.set_attachment(key.name(), None),
        });
        ask(graph)
    }
}

impl Api {
    /// Whether the user may do it, and who says so.
    pub async fn decide(&self, attributes: &Attributes, deadline: Deadline) -> Decision {
        match self.authorization() {
            // Boxed, so that a request's future is no larger for what most clusters don't have.
            Some(chain) if !attributes.user.is_in(GROUP_MASTERS) => {
                Box::pin(chain.decide(self, attributes, deadline)).await
            }
            _ => self.authorize(attributes),
        }
    }

    /// The refusal of what [`Api::decide`] does not allow, as Kubernetes words it. The audit log is told what a chain said.
    pub async fn permit(
        &self,
        caller: &Caller,
        attributes: Attributes,
        deadline: Deadline,
    ) -> Result<(), Status> {
        let decision = self.decide(&attributes, deadline).await;
        let outcome = decision.permits(&attributes);
        if let Some(origin) = caller.origin.as_ref().filter(|_| self.authorization().is_some()) {
            origin.note(decision);
        }
        outcome
    }

    /// As [`Api::decide`]; `None` where a webhook would have to be asked.
    pub fn decide_at_once(&self, attributes: &Attributes) -> Option<Decision> {
        if attributes.user.is_in(GROUP_MASTERS) {
            return Some(Decision::Allow { reason: String::new() });
        }
        match self.authorization() {
            Some(chain) => chain.decide_at_once(self, attributes),
            None => {
                self.decide_by_node(attributes).or_else(|| Some(self.decide_by_rbac(attributes)))
            }
        }
    }

    /// As [`Api::decide`] for who can't wait, so not for requests: it fails where a webhook would have to be asked.
    pub fn authorize(&self, attributes: &Attributes) -> Decision {
        self.decide_at_once(attributes).unwrap_or_else(|| Decision::Fail {
            reason: String::new(),
            error: "an authorization webhook has a say in it, and was not asked".to_owned(),
            is_denied: true,
        })
    }

    /// The refusal of what [`Api::authorize`] does not allow; else what allowed it.
    pub fn require(&self, attributes: &Attributes) -> Result<String, Status> {
        let decision = self.authorize(attributes);
        decision.permits(attributes).map(|()| decision.reason().to_owned())
    }

    /// Checks that `user` may act as `wanted` and answers the user to act as: with the groups that Kubernetes adds.
    pub async fn act_as(
        &self,
        user: &User,
        wanted: &User,
        deadline: Deadline,
    ) -> Result<User, Status> {
        for target in impersonation::targets(wanted) {
            let question = Attributes::new(user, impersonation::VERB, &target);
            self.decide(&question, deadline).await.permits(&question)?;
        }
        Ok(impersonation::acting(wanted))
    }

    /// As [`Api::act_as`], by [`Api::authorize`].
    pub fn impersonate(&self, user: &User, wanted: &User) -> Result<User, Status> {
        for target in impersonation::targets(wanted) {
            self.require(&Attributes::new(user, impersonation::VERB, &target))?;
        }
        Ok(impersonation::acting(wanted))
    }

    /// `None`: it is no node that asks, or roles may say more.
    fn decide_by_node(&self, attributes: &Attributes) -> Option<Decision> {
        let (name, store) = (attributes.user.node_name()?, self.store());
        let decision = self.authorizers().with_nodes(store, |graph| graph.decide(name, attributes));
        if decision.is_allowed() || !decision.reason().is_empty() {
            return Some(decision);
        }
        // What remains of a node's rights is a role without a binding: system:node.
        let general =
            self.authorizers().with_policy(store, |it| node::decide_by_role(it, attributes));
        general.is_allowed().then_some(general)
    }

    fn decide_by_rbac(&self, attributes: &Attributes) -> Decision {
        self.authorizers().with_policy(self.store(), |policy| policy.decide(attributes))
    }
}

impl Decision {
    /// What is answered to a request that this does not allow. After a failure it is not known to be forbidden.
    pub(crate) fn permits(&self, attributes: &Attributes) -> Result<(), Status> {
        match self {
            Self::Allow { .. } => Ok(()),
            Self::Refuse { reason } | Self::Deny { reason } => Err(refused(attributes, reason)),
            Self::Fail { error, .. } => Err(Status::internal(error)),
        }
    }
}

fn refused(attributes: &Attributes, reason: &str) -> Status {
    let text = refusal(attributes, reason);
    match attributes.resource() {
        Some(it) => {
            let of = GroupResource { group: &it.group, resource: &it.resource };
            Status::forbidden(of, it.name.as_deref().unwrap_or_default(), &text)
        }
        None => Status::forbidden(GroupResource { group: "", resource: "" }, "", &text),
    }
}
