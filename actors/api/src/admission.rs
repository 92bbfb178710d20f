//! Built-in admission: what the API adds to an object, demands of its surroundings, or forbids to its author.
//!
//! Runs between preparation and checks, on the local state, and may add guards and writes to the transaction: the
//! namespace must still be the one that was looked at, a Service takes its address with it. Pure changes of an object are
//! kactor-objects' `admission`; what needs the store or the caller is here: a file below `admission/` and a row in
//! `PLUGINS`.

use std::sync::OnceLock;

use kactor_objects::registry::{Kind, Subresource};
use kactor_objects::status::{Cause, GroupResource, Status};
use kactor_objects::{meta, tree};
use kactor_protocol::store::{Guard, Key, Write};
use kactor_store::Stored;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::allocate::{self, allocation_key};
use crate::api::Api;
use crate::authorize::rights::Rights;
use crate::request::Request;
use crate::told::Told;

mod amounts;
mod certificate_approval;
mod certificate_signing;
mod certificate_subject_restriction;
mod claim_resize;
mod claim_status;
mod classes;
mod default_ingress_class;
mod default_storage_class;
mod default_toleration_seconds;
mod device_admin_access;
mod limit_ranger;
mod node_restriction;
mod node_taint;
mod pod_resize;
mod pod_security;
mod pods;
mod policy_params;
mod priority;
mod resource_quota;
mod runtime_class;
mod storage_in_use_protection;
mod tls_secret;
mod token_audience;
mod token_secret;
mod topology;

pub(crate) use node_restriction::check_token_request;
pub(crate) use topology::label_by_node;

/// One rule of the house. Most look at one kind and let all others pass.
pub(crate) trait Plugin: Sync {
    /// Changes an object before it is checked.
    fn mutate(&self, _: &Admission<'_>, _new: &mut Value) -> Result<(), Status> {
        Ok(())
    }

    /// Looks at an object that is complete and valid; `None` is a deletion.
    fn validate(
        &self,
        _: &Admission<'_>,
        _new: Option<&Value>,
        _: &mut Told,
    ) -> Result<(), Status> {
        Ok(())
    }
}

/// In upstream's order.
static PLUGINS: &[&dyn Plugin] = &[
    &limit_ranger::LimitRanger,
    &pods::PodSurroundings,
    &node_restriction::NodeRestriction,
    &node_taint::TaintNodesByCondition,
    &pod_security::PodSecurity,
    &priority::Priority,
    &default_toleration_seconds::DefaultTolerationSeconds,
    &default_storage_class::DefaultStorageClass,
    &storage_in_use_protection::StorageObjectInUseProtection,
    &claim_resize::PersistentVolumeClaimResize,
    &runtime_class::RuntimeClass,
    &certificate_approval::CertificateApproval,
    &certificate_signing::CertificateSigning,
    &certificate_subject_restriction::CertificateSubjectRestriction,
    &default_ingress_class::DefaultIngressClass,
    &topology::PodTopology,
    &pod_resize::PodResizeValidator,
    &tls_secret::TlsSecret,
    &token_secret::TokenSecret,
    &policy_params::PolicyParams,
    &device_admin_access::DeviceAdminAccess,
    &claim_status::ClaimStatus,
    &resource_quota::ResourceQuota,
];

/// One write, as admission sees it.
pub(crate) struct Admission<'a> {
    pub api: &'a Api,
    pub request: &'a Request,
    pub kind: &'a Kind,
    pub sub: Option<&'static Subresource>,
    /// `None`: a create.
    pub old: Option<&'a Value>,
    /// In names of what is added: the same however often the write is decided.
    pub letters: &'a OnceLock<String>,
    /// Only `validate` may ask for rights: it alone is done anew when a webhook has answered.
    pub rights: &'a Rights,
}

impl Admission<'_> {
    /// Changes the object, and refuses it where there is no place for it.
    pub fn mutate(&self, object: &mut Value) -> Result<(), Status> {
        if self.old.is_none() {
            self.check_namespace(object)?;
        }
        PLUGINS.iter().try_for_each(|it| it.mutate(self, object))
    }

    /// Refuses what its author may not do, or what has no place there. `object` is complete and valid.
    pub fn validate(&self, object: &Value, told: &mut Told) -> Result<(), Status> {
        PLUGINS.iter().try_for_each(|it| it.validate(self, Some(object), told))
    }

    /// Refuses a deletion that its author may not do.
    pub fn delete(&self) -> Result<(), Status> {
        PLUGINS.iter().try_for_each(|it| it.validate(self, None, &mut Told::default()))
    }

    /// What a create relied on.
    pub fn guards(&self, object: &Value) -> Result<Vec<Guard>, Status> {
        let mut guards = self.request.options.guards.clone();
        if self.kind.is_namespaced() {
            let namespace = self.check_namespace(object)?;
            guards
                .extend(namespace.map(|it| Guard::Revision { key: it.key, revision: it.modified }));
        }
        Ok(guards)
    }

    /// Completes what is given out by the API, and the writes beside the object's own.
    pub fn allocate(&self, object: &mut Value) -> Result<Vec<Write>, Status> {
        let mut writes = self.allocate_places(object)?;
        writes.extend(resource_quota::account(self, Some(object))?);
        Ok(writes)
    }

    /// What a removed object gives back to the quotas of its namespace.
    pub fn give_back(&self) -> Result<Vec<Write>, Status> {
        resource_quota::account(self, None)
    }

    fn allocate_places(&self, object: &mut Value) -> Result<Vec<Write>, Status> {
        if self.is("", "Service") && self.sub.is_none() {
            return allocate::service(self.api, self.kind, self.old, object);
        }
        if self.is("", "Pod") {
            let changes = self.old.is_some_and(holds_node) != holds_node(object);
            return Ok(if changes { touch(object) } else { Vec::new() });
        }
        Ok(Vec::new())
    }

    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.kind.group == group && self.kind.kind == kind
    }

    pub fn forbid(&self, name: &str, why: &str) -> Status {
        Status::forbidden(self.kind, name, why)
    }

    /// The namespace exists and is not being removed.
    fn check_namespace(&self, object: &Value) -> Result<Option<Stored>, Status> {
        if !self.kind.is_namespaced() {
            return Ok(None);
        }
        let name = self.request.resource.namespace.as_deref().unwrap_or_default();
        let not_found =
            || Status::not_found(GroupResource { group: "", resource: "namespaces" }, name);
        let key = Key::new("", "namespaces", "", name).map_err(|_| not_found())?;
        let stored = self.api.store().get(&key).ok_or_else(not_found)?;
        let namespace: Seen = serde_json::from_slice(&stored.value.body).unwrap_or_default();
        if namespace.metadata.deletion_timestamp.is_some()
            || namespace.status.and_then(|it| it.phase).as_deref() == Some("Terminating")
        {
            let why = format!(
                "unable to create new content in namespace {name} because it is being terminated"
            );
            return Err(self.forbid(meta::name(object), &why).with_causes(vec![Cause {
                reason: "NamespaceTerminating".to_owned(),
                message: format!("namespace {name} is being terminated"),
                field: "metadata.namespace".to_owned(),
            }]));
        }
        Ok(Some(stored))
    }
}

/// What is looked at of a namespace with every object that is made in it: its whole tree would be built for nothing.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Seen {
    metadata: SeenMetadata,
    status: Option<SeenStatus>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SeenMetadata {
    deletion_timestamp: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct SeenStatus {
    phase: Option<String>,
}

/// The writes that give back what a removed object held.
pub(crate) fn release(api: &Api, kind: &Kind, old: &Value) -> Vec<Write> {
    match (kind.group, kind.kind) {
        ("", "Service") => allocate::release_service(api, old),
        ("", "Pod") if holds_node(old) => touch(old),
        _ => Vec::new(),
    }
}

/// On a node and not yet ended: it counts against what the node may give.
fn holds_node(pod: &Value) -> bool {
    !tree::text(pod, "spec.nodeName").is_empty()
        && !matches!(tree::text(pod, "status.phase"), "Succeeded" | "Failed")
}

fn touch(pod: &Value) -> Vec<Write> {
    allocation_key(tree::text(pod, "spec.nodeName"))
        .map(|key| Write::Touch { key })
        .into_iter()
        .collect()
}
