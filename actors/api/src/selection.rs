//! The objects that a list or watch selects, by labels, fields and name.
//!
//! Authorization used the URL's namespace and name, so selectors may only narrow that scope.

use std::sync::Arc;

use kactor_objects::fields::{FieldOperator, FieldRequirement, FieldSelector};
use kactor_objects::labels::Selector;
use kactor_objects::meta;
use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_store::{CompactedError, Store, StoredObject, Watch};
use serde::Deserialize;
use serde_json::Value;

use crate::field_mask::FieldMask::{self, All, Only};
use crate::request::Resource;

/// The key prefix of Pods.
pub(crate) const PODS_PREFIX: &str = "//pods/";

#[derive(Debug, Clone)]
pub(crate) struct Selection {
    /// The key prefix to scan.
    pub prefix: String,
    /// Set if only one object can match.
    pub key: Option<Key>,
    /// Set if only the Pods of one node can match, so that other changes can be skipped.
    pub node: Option<String>,
    labels: Selector,
    fields: FieldSelector,
}

impl Selection {
    pub fn new(
        kind: &Kind,
        resource: &Resource,
        labels: Option<&str>,
        fields: Option<&str>,
    ) -> Result<Self, Status> {
        let stored = kind.storage_info().ok_or_else(|| Status::method_not_allowed(kind, "list"))?;
        let labels = Selector::parse(labels.unwrap_or_default())
            .map_err(|error| Status::bad_request(error.to_string()))?;
        let fields = FieldSelector::parse(kind, fields.unwrap_or_default())?;
        let namespace = match resource.namespace.as_deref().unwrap_or_default() {
            "" => fields.required_value("metadata.namespace").unwrap_or_default(),
            _ if !kind.is_namespaced() => return Err(Status::path_not_found()),
            url_namespace => url_namespace,
        };
        let prefix = if kind.is_namespaced() && !namespace.is_empty() {
            Key::namespace_prefix(stored.group, stored.resource, namespace)
        } else {
            Key::resource_prefix(stored.group, stored.resource)
        };
        let namespace = if kind.is_namespaced() { namespace } else { "" };
        let is_single_scope = !kind.is_namespaced() || !namespace.is_empty();
        let key_of = |name| Key::new(stored.group, stored.resource, namespace, name);
        let key = match (resource.name.as_deref(), fields.required_value("metadata.name")) {
            (Some(name), _) if is_single_scope => Some(key_of(name).map_err(|error| {
                Status::bad_request(format!("invalid object name in the request: {error}"))
            })?),
            // If the name is not a valid key, the field selector filters out every object anyway.
            (None, Some(name)) if is_single_scope => key_of(name).ok(),
            _ => None,
        };
        let is_all_pods = prefix == PODS_PREFIX && key.is_none();
        let node =
            fields.required_value("spec.nodeName").filter(|it| is_all_pods && !it.is_empty());
        let node = node.map(str::to_owned);
        Ok(Self { prefix, key, node, labels, fields })
    }

    /// Whether every object under the prefix or at the key is selected, so that none needs parsing.
    pub fn selects_everything(&self) -> bool {
        let matches_key = |key: &Key, it: &FieldRequirement| {
            it.operator == FieldOperator::Equal
                && match it.label() {
                    "metadata.name" => it.value == key.name(),
                    "metadata.namespace" => it.value == key.namespace(),
                    _ => false,
                }
        };
        let fields = self.fields.requirements.iter();
        self.labels.is_everything()
            && fields
                .into_iter()
                .all(|it| self.key.as_ref().is_some_and(|key| matches_key(key, it)))
    }

    /// Whether the client specified any selector.
    pub fn has_selector(&self) -> bool {
        !self.labels.is_everything() || !self.fields.is_everything()
    }

    /// Starts a store watch for the changes that can match.
    pub fn watch(&self, store: &Store, after: Revision) -> Result<Watch, CompactedError> {
        match &self.node {
            Some(node) => store.watch_by_index(&self.prefix, node, after),
            None => store.watch(&self.prefix, after),
        }
    }

    pub fn matches_key(&self, key: &Key) -> bool {
        self.key.as_ref().is_none_or(|it| it == key)
    }

    /// Returns whether a stored Pod is selected, if its `spec.nodeName` alone decides that. The rest of the Pod is not
    /// parsed.
    pub fn match_by_node(&self, stored: &StoredObject) -> Option<bool> {
        let node = self.node.as_deref()?;
        let is_only_node = self.labels.is_everything() && self.fields.requirements.len() == 1;
        let is_on_node = pod_node_name(stored).as_deref() == Some(node);
        (is_only_node || !is_on_node).then_some(is_on_node)
    }

    /// Whether the body's labels fail the label selector.
    pub fn excludes_by_labels(&self, body: &[u8]) -> bool {
        const LABELS: FieldMask = Only(&[("metadata", Only(&[("labels", All)]))]);
        !self.labels.is_everything()
            && LABELS.read(body).is_ok_and(|it| !self.labels.matches(meta::labels(&it)))
    }

    pub fn matches(&self, object: &Value) -> bool {
        self.labels.matches(meta::labels(object)) && self.fields.matches(object)
    }
}

/// Returns a stored Pod's `spec.nodeName`. The store uses it to send each Pod change only to the watches for that node.
pub(crate) fn pod_node_name(pod: &StoredObject) -> Option<Arc<str>> {
    #[derive(Deserialize)]
    struct PartialPod {
        spec: PartialSpec,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct PartialSpec {
        node_name: Option<Arc<str>>,
    }
    let pod: PartialPod = serde_json::from_slice(&pod.value.body).ok()?;
    pod.spec.node_name.filter(|it| !it.is_empty())
}
