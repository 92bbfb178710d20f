//! Built-in admission plugins.
//!
//! Admission runs against the local state, in the order that `admit.rs` describes. It may add preconditions and writes
//! to the transaction: for example, the namespace must be unchanged, and a Service's IP is allocated together with the
//! Service. Pure mutations are in the `admission` module of kactor-objects. A plugin that needs the store or the caller
//! has a file under `admission/` and an entry in `PLUGINS`.

use kactor_json::Value;
use kactor_objects::json;
use kactor_objects::registry::{Kind, Verb};
use kactor_objects::status::{GroupResource, Status, StatusCause};
use kactor_protocol::store::{Guard, Key, Write};
use kactor_store::StoredObject;

use crate::admission_output::AdmissionOutput;
use crate::allocate;
use crate::body_layout::BodyLayout;
use crate::internal_keys::allocation_key;
use crate::kinds;

mod always_pull_images;
mod certificate_approval;
mod certificate_signing;
mod certificate_subject_restriction;
mod classes;
mod default_ingress_class;
mod default_storage_class;
pub(crate) mod default_toleration_seconds;
mod deny_external_ips;
pub(crate) mod deps;
mod device_admin_access;
mod flow_schema_status;
mod host_identity;
mod limit_ranger;
mod local_volume_state;
mod mountable_secrets;
mod node_pod_certificates;
mod node_restriction;
mod node_taint;
mod owner_references;
pub(crate) mod plugin;
mod pod_certificate_signing;
mod pod_node_selector;
mod pod_resize;
mod pod_security;
mod policy_params;
mod priority;
mod pvc_resize;
mod resource_claim_status;
mod resource_list;
mod resource_quota;
mod runtime_class;
mod service_account;
pub(crate) mod settings;
mod storage_in_use_protection;
mod tls_secret;
mod token_audience;
mod token_secret;
mod topology;
mod trial_mark;
mod trust_bundle_attest;
mod undeletable;

use deps::AdmissionDeps;
pub(crate) use node_restriction::{check_binding, check_token_request};
use plugin::{AdmissionContext, AdmissionPlugin};

pub(crate) use topology::copy_topology_labels;
pub use trial_mark::trial_reason;

/// The plugins, in the same order as in kube-apiserver, with the name that `AdmissionSettings::disable` takes, if any.
static PLUGINS: &[(&str, &dyn AdmissionPlugin)] = &[
    ("", &undeletable::SystemObjectProtection),
    ("LimitRanger", &limit_ranger::LimitRanger),
    ("ServiceAccount", &service_account::ServiceAccountAdmission),
    ("ServiceAccount", &mountable_secrets::MountableSecrets),
    ("NodeRestriction", &node_restriction::NodeRestriction),
    ("", &host_identity::HostIdentity),
    ("", &trial_mark::TrialMark),
    ("TaintNodesByCondition", &node_taint::TaintNodesByCondition),
    ("", &always_pull_images::AlwaysPullImages),
    ("PodSecurity", &pod_security::PodSecurity),
    ("", &pod_node_selector::PodNodeSelector),
    ("Priority", &priority::PriorityAdmission),
    ("DefaultTolerationSeconds", &default_toleration_seconds::DefaultTolerationSeconds),
    ("DefaultStorageClass", &default_storage_class::DefaultStorageClass),
    ("StorageObjectInUseProtection", &storage_in_use_protection::StorageObjectInUseProtection),
    ("", &owner_references::OwnerReferencesPermissionEnforcement),
    ("", &local_volume_state::LocalVolumeState),
    ("PersistentVolumeClaimResize", &pvc_resize::PersistentVolumeClaimResize),
    ("RuntimeClass", &runtime_class::RuntimeClass),
    ("CertificateApproval", &certificate_approval::CertificateApproval),
    ("CertificateSigning", &certificate_signing::CertificateSigning),
    ("", &pod_certificate_signing::PodCertificateSigning),
    ("ClusterTrustBundleAttest", &trust_bundle_attest::ClusterTrustBundleAttest),
    (
        "CertificateSubjectRestriction",
        &certificate_subject_restriction::CertificateSubjectRestriction,
    ),
    ("DefaultIngressClass", &default_ingress_class::DefaultIngressClass),
    ("", &deny_external_ips::DenyServiceExternalIps),
    ("", &topology::PodTopology),
    ("PodResizeValidator", &pod_resize::PodResizeValidator),
    ("", &tls_secret::TlsSecret),
    ("", &token_secret::TokenSecret),
    ("", &flow_schema_status::FlowSchemaStatus),
    ("", &policy_params::PolicyParams),
    ("", &device_admin_access::DeviceAdminAccess),
    ("", &resource_claim_status::ResourceClaimStatus),
    ("ResourceQuota", &resource_quota::ResourceQuotaAdmission),
];

impl AdmissionContext<'_> {
    fn plugins(&self) -> impl Iterator<Item = &'static dyn AdmissionPlugin> {
        let settings = &*self.deps.settings;
        PLUGINS.iter().filter(move |it| !settings.is_disabled(it.0)).map(|it| it.1)
    }

    /// Waits briefly for objects that a new object needs and that a controller is about to create.
    pub async fn wait_for_dependencies(&self, object: &Value) {
        if self.is_kind("", "Pod") && !self.deps.settings.is_disabled("ServiceAccount") {
            service_account::wait_for_default_service_account(self.deps, self.request, object)
                .await;
        }
    }

    /// Runs the mutating plugins. Rejects a create if the namespace is missing or terminating.
    pub fn mutate(&self, object: &mut Value) -> Result<(), Status> {
        if self.old.is_none() {
            self.check_namespace(object)?;
        }
        self.plugins().try_for_each(|it| it.mutate(self, object))
    }

    /// Runs the plugins that add to a prepared object.
    pub fn complete(&self, object: &mut Value) -> Result<(), Status> {
        self.plugins().try_for_each(|it| it.complete(self, object))
    }

    /// Runs the validating plugins. `object` has already passed schema validation.
    pub fn validate(&self, object: &Value, output: &mut AdmissionOutput) -> Result<(), Status> {
        self.plugins().try_for_each(|it| it.validate(self, Some(object), output))
    }

    /// Runs the validating plugins for a deletion.
    pub fn validate_delete(&self) -> Result<(), Status> {
        self.plugins().try_for_each(|it| it.validate(self, None, &mut AdmissionOutput::default()))
    }

    /// Returns the preconditions on other objects that a create depends on, such as an unchanged namespace.
    pub fn guards(&self, object: &Value) -> Result<Vec<Guard>, Status> {
        let mut guards = self.request.options.guards.clone();
        if self.kind.is_namespaced() {
            let namespace = self.check_namespace(object)?;
            guards
                .extend(namespace.map(|it| Guard::Revision { key: it.key, revision: it.modified }));
        }
        if self.kind.custom.is_some() {
            guards.extend(self.crd_guard()?);
        }
        Ok(guards)
    }

    /// Requires that the CRD still allows creates. An object that is stored after the CRD's cleanup would be invisible,
    /// and would return with the next CRD of that name.
    fn crd_guard(&self) -> Result<Option<Guard>, Status> {
        let Kind { group, version, resource, .. } = self.kind;
        // Read the CRD before the kinds, so that the guard fails if it changes in between.
        let crd = kinds::crd_key(group, resource).and_then(|it| self.deps.store.get(&it));
        let served = self.deps.kinds.current();
        // The CRD may have been replaced since the request was routed. No path could name an object of the old scope.
        let kind = served
            .by_resource(group, version, resource)
            .filter(|it| it.is_namespaced() == self.kind.is_namespaced())
            .ok_or_else(Status::path_not_found)?;
        if !kind.allows(Verb::Create) {
            return Err(kinds::not_allowed(kind, Verb::Create));
        }
        Ok(crd.map(|it| Guard::Revision { key: it.key, revision: it.modified }))
    }

    /// Allocates IPs and ports, charges quotas, and returns the additional writes for the transaction.
    pub fn allocate(&self, object: &mut Value) -> Result<Vec<Write>, Status> {
        let mut writes = self.allocate_resources(object)?;
        writes.extend(resource_quota::update_usage(self, Some(object))?);
        Ok(writes)
    }

    /// Returns the writes that release a deleted object's quota usage.
    pub fn release_quota(&self) -> Result<Vec<Write>, Status> {
        resource_quota::update_usage(self, None)
    }

    fn allocate_resources(&self, object: &mut Value) -> Result<Vec<Write>, Status> {
        if self.is_kind("", "Service") && self.subresource.is_none() {
            return allocate::allocate_service(&self.deps.allocator, self.kind, self.old, object);
        }
        if self.is_kind("", "Pod") {
            let is_new_on_node = occupies_node(object) && !self.old.is_some_and(occupies_node);
            return Ok(if is_new_on_node { touch_allocation_key(object) } else { Vec::new() });
        }
        Ok(Vec::new())
    }

    /// Checks that the namespace exists and is not terminating.
    fn check_namespace(&self, object: &Value) -> Result<Option<StoredObject>, Status> {
        if !self.kind.is_namespaced() || self.deps.settings.is_disabled("NamespaceLifecycle") {
            return Ok(None);
        }
        let name = self.request.resource.namespace.as_deref().unwrap_or_default();
        let not_found =
            || Status::not_found(GroupResource { group: "", resource: "namespaces" }, name);
        let key = Key::new("", "namespaces", "", name).map_err(|_| not_found())?;
        let stored = self.deps.store.get(&key).ok_or_else(not_found)?;
        if is_terminating(&stored) {
            let message = format!(
                "unable to create new content in namespace {name} because it is being terminated"
            );
            return Err(self.forbid_object(object, &message).with_causes(vec![StatusCause {
                reason: "NamespaceTerminating".to_owned(),
                message: format!("namespace {name} is being terminated"),
                field: "metadata.namespace".to_owned(),
            }]));
        }
        Ok(Some(stored))
    }
}

/// Reads the two fields without parsing the Namespace, because every create of a namespaced object calls this.
fn is_terminating(namespace: &StoredObject) -> bool {
    let body = &namespace.value.body;
    BodyLayout::of(namespace, body).is_some_and(|layout| {
        layout.field(body, "metadata", "deletionTimestamp").is_some_and(|it| it != b"null")
            || layout.field(body, "status", "phase").is_some_and(|it| it == b"\"Terminating\"")
    })
}

/// Returns the writes that release a deleted object's allocations.
pub(crate) fn release_allocations(deps: &AdmissionDeps, kind: &Kind, old: &Value) -> Vec<Write> {
    match (kind.group, kind.kind) {
        ("", "Service") => allocate::release_service(&deps.allocator, old),
        _ => Vec::new(),
    }
}

/// Whether the pod is assigned to a node and not terminated, and so counts against the node's allocatable resources.
fn occupies_node(pod: &Value) -> bool {
    !json::text(pod, "spec.nodeName").is_empty()
        && !matches!(json::text(pod, "status.phase"), "Succeeded" | "Failed")
}

/// Bumps the revision of the internal store key of the pod's node. The scheduler makes its bindings conditional on that
/// revision, so a binding that did not count this pod conflicts. A pod that leaves does not bump it: that cannot
/// overcommit the node, and a stream of deletions would starve the node's bindings.
fn touch_allocation_key(pod: &Value) -> Vec<Write> {
    allocation_key(json::text(pod, "spec.nodeName"))
        .map(|key| Write::Touch { key })
        .into_iter()
        .collect()
}
