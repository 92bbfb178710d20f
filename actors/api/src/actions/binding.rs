//! `pods/NAME/binding`: puts the pod on a node, once, and touches the node's allocation key in the same transaction.
//!
//! Reference: Kubernetes pkg/registry/core/pod/storage (`BindingREST`). The binding's annotations and labels become the
//! pod's, and the zone and region of the node with them.

use kactor_objects::registry::Kind;
use kactor_objects::status::{GroupResource, Status};
use kactor_objects::{meta, tree};
use kactor_protocol::store::{Precondition, Write};
use kactor_store::Stored;
use serde_json::{Value, json};

use super::{acted, put_condition};
use crate::admission::label_by_node;
use crate::allocate::allocation_key;
use crate::api::Api;
use crate::commit::{Decide, Plan};
use crate::excerpt::Excerpt::{self, AllBut, Nothing, Only, Whole};
use crate::identity;
use crate::request::{Request, Response};
use crate::write::Writing;

/// All that a binding reads or changes of its pod. The rest is not parsed: that would be most of a binding's work.
const BOUND: Excerpt = Only(&[
    ("metadata", AllBut(&[("managedFields", Nothing), ("ownerReferences", Nothing)])),
    ("spec", Only(&[("nodeName", Whole), ("schedulingGates", Whole)])),
    ("status", Whole),
]);

/// A pod's way to its node.
struct Bind<'a> {
    writing: Writing<'a>,
    binding: &'a Value,
    node: &'a str,
}

impl Decide for Bind<'_> {
    type Done = ();

    async fn decide(&self) -> Result<(Plan, ()), Status> {
        let Writing { api, request, kind, .. } = self.writing;
        let current = api.current(request, kind)?;
        let body = api.plain(&current)?;
        let unreadable = |why| Status::internal(&format!("{} holds no object: {why}", current.key));
        let old = BOUND.read(&body).map_err(unreadable)?;
        let mut labelled = self.binding.clone();
        label_by_node(api, self.node, &mut labelled);
        let new = bound(kind, &current, old, &labelled, &api.env().wall().rfc3339())?;
        let new = BOUND.replace(&body, &new).map_err(unreadable)?;
        let uid = current.value.uid.clone();
        let precondition = Precondition::UidAndRevision(uid.clone(), current.modified);
        let mut writes = vec![self.writing.put_printed(&current.key, uid, new, precondition)?];
        writes.extend(allocation_key(self.node).map(|key| Write::Touch { key }));
        Ok((Plan { guards: request.options.guards.clone(), writes }, ()))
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
        let target = tree::text(binding, "target.kind");
        let node = tree::text(binding, "target.name");
        if node.is_empty() || !matches!(target, "" | "Node") {
            return Err(Status::bad_request("target.name: Required value: a binding names a Node"));
        }
        let bind = Bind { writing: Writing::new(self, request, kind, None), binding, node };
        let ((), fate) = self.commit(request, kind, &bind).await?;
        Ok(acted(fate.first_revision()))
    }
}

/// The pod with its node, or why it can't have it.
fn bound(
    kind: &Kind,
    current: &Stored,
    old: Value,
    binding: &Value,
    now: &str,
) -> Result<Value, Status> {
    let name = current.key.name();
    let of = GroupResource { group: kind.group, resource: "pods/binding" };
    let conflict = |why: String| Status::conflict(of, name, &why);
    let uid = meta::uid(binding);
    if !uid.is_empty() && uid != current.value.uid.as_str() {
        return Err(Status::uid_precondition(kind, name, uid, current.value.uid.as_str()));
    }
    let (wanted, found) =
        (tree::text(binding, "metadata.resourceVersion"), current.modified.to_string());
    if !wanted.is_empty() && wanted != found {
        return Err(Status::revision_precondition(kind, name, wanted, &found));
    }
    if meta::is_terminating(&old) {
        return Err(conflict(format!("pod {name} is being deleted, cannot be assigned to a host")));
    }
    let placed = tree::text(&old, "spec.nodeName");
    if !placed.is_empty() {
        return Err(conflict(format!("pod {name} is already assigned to node {placed:?}")));
    }
    if !tree::list(&old, "spec.schedulingGates").is_empty() {
        return Err(conflict(format!("pod {name} has non-empty .spec.schedulingGates")));
    }
    let generation = meta::generation(&old);
    let mut new = old;
    tree::put(&mut new, "spec.nodeName", tree::text(binding, "target.name"));
    for (key, value) in tree::entries(binding, "metadata.annotations") {
        meta::put_annotation(&mut new, key, value.as_str().unwrap_or_default());
    }
    for (key, value) in tree::entries(binding, "metadata.labels") {
        meta::put_label(&mut new, key, value.as_str().unwrap_or_default());
    }
    tree::remove(&mut new, "status.nominatedNodeName");
    let scheduled =
        json!({"type": "PodScheduled", "status": "True", "observedGeneration": generation});
    put_condition(&mut new, scheduled, now);
    tree::prune_nulls(&mut new);
    Ok(new)
}
