//! Keeps workloads from getting a new revision.
//!
//! A controller finds a workload's current revision by comparing pod templates, not hashes. So a template in a
//! ReplicaSet or a ControllerRevision must get the same defaults, and lose the same fields, as its owner's did.

use kactor_json::{Value, json};
use kactor_objects::{json, registry, writes};

use crate::inventory::Inventory;

/// The resources that hold a copy of their owner's template, with its path.
const COPIES: [(&str, &str); 2] =
    [("replicasets", "spec.template"), ("controllerrevisions", "data.spec.template")];
const OWNER_KINDS: [&str; 3] = ["DaemonSet", "Deployment", "StatefulSet"];
/// The directive that makes a ControllerRevision's data replace the whole template.
const PATCH_DIRECTIVE: &str = "$patch";

pub(super) fn align_with_owners(inventory: &mut Inventory) {
    for (resource, path) in COPIES {
        for id in inventory.ids("apps", resource) {
            let Some(mut object) = inventory.get(&id) else { continue };
            // Operators use ControllerRevisions for data of their own.
            let has_built_in_owner =
                json::list(&object, "metadata.ownerReferences").iter().all(|it| {
                    it["apiVersion"] == "apps/v1" && OWNER_KINDS.contains(&json::text(it, "kind"))
                });
            let Some(Value::Object(fields)) = json::find_mut(&mut object, path) else { continue };
            let directive = fields.remove(PATCH_DIRECTIVE);
            let template = Value::Object(fields.clone());
            let normalized = normalize(&template);
            // Kubernetes compares a DaemonSet's revisions as bytes, so keep them if kactor sees no difference.
            if !has_built_in_owner || comparable(&template) == comparable(&normalized) {
                continue;
            }
            *fields = normalized.as_object().cloned().unwrap_or_default();
            fields.extend(directive.map(|it| (PATCH_DIRECTIVE, it)));
            inventory.update(&id, &object);
        }
    }
}

/// Returns the template as `versions` leaves it in a workload.
fn normalize(template: &Value) -> Value {
    let mut workload = json!({"spec": {"template": template}});
    if let Some(kind) = registry().by_resource("apps", "v1", "deployments") {
        if let Some(schema) = kind.schema() {
            kactor_schema::check_fields(schema, &mut workload);
        }
        writes::normalize(kind, &mut workload);
    }
    json::get(&workload, "spec.template").clone()
}

/// Returns what the controllers compare (`kactor_cache::PodTemplate`).
pub(super) fn comparable(template: &Value) -> Value {
    let mut template = template.clone();
    let schema = kactor_schema::Schema::of("", "v1", "PodTemplate");
    if let Some(fields) = schema.and_then(|it| it.at("template")) {
        kactor_schema::drop_zeros(fields, &mut template);
    }
    json::remove(&mut template, "metadata.creationTimestamp");
    template
}
