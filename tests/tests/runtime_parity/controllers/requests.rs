//! Turns an operation into the requests for one cluster.

use http::Method;
use kactor_tests::harness::RestRequest;
use serde_json::{Value, json};

use super::mirror::{Objects, has_ended, is_deleting, items, label};
use super::operation::{Operation, Target};
use super::stub_node;

pub struct Write {
    pub target: Target,
    pub request: RestRequest,
}

/// For `PlayNode`, these are the writes of one round.
pub fn writes(namespace: &str, objects: &Objects, operation: &Operation) -> Vec<Write> {
    match operation {
        Operation::Create(target, object) => vec![Write::create(namespace, target, object.clone())],
        Operation::Patch(target, patch) => vec![Write::patch(namespace, target, patch)],
        Operation::Delete(target, propagation) => {
            let options = json!({"propagationPolicy": format!("{propagation:?}")});
            vec![Write::delete(namespace, target, &options)]
        }
        Operation::AddOwner { dependent, owner, blocks_deletion } => {
            let (Some(object), Some(owning)) = (objects.get(dependent), objects.get(owner)) else {
                return Vec::new();
            };
            let mut references = items(&object["metadata"]["ownerReferences"]).to_vec();
            references.retain(|it| it["name"] != owner.name);
            references.push(json!({
                "apiVersion": owner.kind.api_version(),
                "kind": owner.kind.name(),
                "name": owner.name,
                "uid": owning["metadata"]["uid"],
                "blockOwnerDeletion": blocks_deletion,
            }));
            let patch = json!({"metadata": {"ownerReferences": references}});
            vec![Write::patch(namespace, dependent, &patch)]
        }
        Operation::ChangePod { app, nth, change } => {
            let mut pods = objects.pods();
            pods.retain(|it| label(it, "app") == app && !is_deleting(it) && !has_ended(it));
            let pod = pods.iter().cycle().nth(*nth);
            pod.map(|it| stub_node::change_pod(namespace, it, *change)).unwrap_or_default()
        }
        Operation::PlayNode { .. } => stub_node::next_round(namespace, objects),
    }
}

impl Write {
    pub fn create(namespace: &str, target: &Target, mut object: Value) -> Self {
        object["metadata"]["name"] = json!(target.name);
        // In a patch, null removes the key.
        if let Some(Value::Object(selector)) = object.pointer_mut("/spec/selector") {
            selector.retain(|_, it| !it.is_null());
        }
        let request = RestRequest::post(&target.kind.collection_path(namespace), &object);
        Self { target: target.clone(), request }
    }

    pub fn patch(namespace: &str, target: &Target, body: &Value) -> Self {
        let path = target.kind.object_path(namespace, &target.name);
        Self { target: target.clone(), request: patch(&path, MERGE_PATCH, body) }
    }

    pub fn delete(namespace: &str, target: &Target, options: &Value) -> Self {
        let path = target.kind.object_path(namespace, &target.name);
        let request = RestRequest::new(Method::DELETE, &path, options.to_string().into());
        Self { target: target.clone(), request }
    }
}

pub const MERGE_PATCH: &str = "application/merge-patch+json";
pub const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";

pub fn patch(path: &str, content_type: &'static str, body: &Value) -> RestRequest {
    RestRequest::new(Method::PATCH, path, body.to_string().into()).with_content_type(content_type)
}
