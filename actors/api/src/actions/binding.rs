//! `pods/NAME/binding`: assigns the pod to a node.
//!
//! The same transaction bumps the revision of the node's allocation key (an internal store key, one per node), so that
//! a concurrent binding fails with a conflict if it did not count this pod. The binding's annotations and labels,
//! and the node's zone and region labels, are copied to the pod. Reference: Kubernetes pkg/registry/core/pod/storage
//! (`BindingREST`).

use kactor_objects::registry::Kind;
use kactor_objects::status::{GroupResource, Status};
use kactor_objects::{json, meta};
use kactor_protocol::store::{Precondition, Write};
use kactor_store::StoredObject;
use serde_json::{Value, json};

use super::{action_response, set_pod_condition};
use crate::admission::{check_binding, copy_topology_labels};
use crate::api::Api;
use crate::commit::{Transaction, WritePlan};
use crate::field_mask::FieldMask::{self, All, AllBut, Nothing, Only};
use crate::identity;
use crate::internal_keys::allocation_key;
use crate::request::{Request, Response};
use crate::write::WriteContext;

/// The pod fields that a binding reads or changes. The rest is not parsed, because parsing would dominate the cost.
const BINDING_FIELDS: FieldMask = Only(&[
    ("metadata", AllBut(&[("managedFields", Nothing), ("ownerReferences", Nothing)])),
    ("spec", Only(&[("nodeName", All), ("schedulingGates", All)])),
    ("status", All),
]);

/// The transaction that binds a pod to a node.
struct BindTransaction<'a> {
    context: WriteContext<'a>,
    binding: &'a Value,
    node: &'a str,
}

impl Transaction for BindTransaction<'_> {
    type Output = ();

    async fn plan(&self) -> Result<(WritePlan, ()), Status> {
        let WriteContext { api, request, kind, .. } = self.context;
        let current = api.stored_object(request, kind)?;
        let body = api.codec().plaintext(&current)?;
        let decode_error = |cause| {
            Status::internal(&format!("failed to decode stored object {}: {cause}", current.key))
        };
        let old = BINDING_FIELDS.read(&body).map_err(decode_error)?;
        let mut labeled_binding = self.binding.clone();
        copy_topology_labels(&api.admission_deps().store, self.node, &mut labeled_binding);
        let new =
            apply_binding(kind, &current, old, &labeled_binding, &api.env().wall().rfc3339())?;
        let new = BINDING_FIELDS.replace(&body, &new).map_err(decode_error)?;
        let uid = current.value.uid.clone();
        let precondition = Precondition::UidAndRevision(uid.clone(), current.modified);
        let mut writes = vec![self.context.put_encoded(&current.key, uid, new, precondition)?];
        writes.extend(allocation_key(self.node).map(|key| Write::Touch { key }));
        Ok((WritePlan { guards: request.options.guards.clone(), writes }, ()))
    }
}

impl Api {
    pub(crate) async fn bind_pod(
        &self,
        request: &Request,
        kind: &Kind,
        binding: &Value,
    ) -> Result<Response, Status> {
        identity::check_action(&request.resource, binding)?;
        check_binding(request)?;
        let target = json::text(binding, "target.kind");
        let node = json::text(binding, "target.name");
        if node.is_empty() || !matches!(target, "" | "Node") {
            return Err(Status::bad_request(
                "target.name: Required value: the binding target must be a Node",
            ));
        }
        let bind = BindTransaction {
            context: WriteContext::new(self, request, kind, None),
            binding,
            node,
        };
        let ((), outcome) = self.commit(request, kind, &bind).await?;
        Ok(action_response(outcome.first_revision()))
    }
}

/// Returns the pod with its node assigned, or an error if it cannot be bound.
fn apply_binding(
    kind: &Kind,
    current: &StoredObject,
    old: Value,
    binding: &Value,
    now: &str,
) -> Result<Value, Status> {
    let name = current.key.name();
    let resource = GroupResource { group: kind.group, resource: "pods/binding" };
    let conflict = |cause: String| Status::conflict(resource, name, &cause);
    let uid = meta::uid(binding);
    if !uid.is_empty() && uid != current.value.uid.as_str() {
        return Err(Status::uid_precondition(kind, name, uid, current.value.uid.as_str()));
    }
    let (expected_version, current_version) =
        (json::text(binding, "metadata.resourceVersion"), current.modified.to_string());
    if !expected_version.is_empty() && expected_version != current_version {
        return Err(Status::resource_version_precondition(
            kind,
            name,
            expected_version,
            &current_version,
        ));
    }
    if meta::is_terminating(&old) {
        return Err(conflict(format!("pod {name} is being deleted, cannot be assigned to a host")));
    }
    let assigned_node = json::text(&old, "spec.nodeName");
    if !assigned_node.is_empty() {
        return Err(conflict(format!("pod {name} is already assigned to node {assigned_node:?}")));
    }
    if !json::list(&old, "spec.schedulingGates").is_empty() {
        return Err(conflict(format!("pod {name} has non-empty .spec.schedulingGates")));
    }
    let generation = meta::generation(&old);
    let mut new = old;
    json::set(&mut new, "spec.nodeName", json::text(binding, "target.name"));
    for (key, value) in json::entries(binding, "metadata.annotations") {
        meta::set_annotation(&mut new, key, value.as_str().unwrap_or_default());
    }
    for (key, value) in json::entries(binding, "metadata.labels") {
        meta::set_label(&mut new, key, value.as_str().unwrap_or_default());
    }
    json::remove(&mut new, "status.nominatedNodeName");
    let scheduled =
        json!({"type": "PodScheduled", "status": "True", "observedGeneration": generation});
    set_pod_condition(&mut new, scheduled, now);
    json::prune_nulls(&mut new);
    Ok(new)
}
