//! Which objects a list or watch selects: labels, fields, and a name.
//!
//! Rights were asked about the URL's namespace and name. Selectors only narrow what is there; they lead nowhere else.

use std::sync::Arc;

use kactor_objects::fields::{Comparison, FieldSelector, Term};
use kactor_objects::labels::Selector;
use kactor_objects::meta;
use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_store::{Compacted, Store, Stored, Watch};
use serde::Deserialize;
use serde_json::Value;

use crate::excerpt::Excerpt::{self, Only, Whole};
use crate::request::Resource;

/// What the keys of all Pods begin with.
pub(crate) const PODS_PREFIX: &str = "//pods/";

#[derive(Debug, Clone)]
pub(crate) struct Selection {
    /// What the keys begin with.
    pub prefix: String,
    /// The one object that can match.
    pub key: Option<Key>,
    /// The node whose Pods alone can match: changes of others need not be looked at.
    pub node: Option<String>,
    labels: Selector,
    fields: FieldSelector,
}

impl Selection {
    pub fn of(
        kind: &Kind,
        resource: &Resource,
        labels: Option<&str>,
        fields: Option<&str>,
    ) -> Result<Self, Status> {
        let stored = kind.stored().ok_or_else(|| Status::method_not_allowed(kind, "list"))?;
        let labels = Selector::parse(labels.unwrap_or_default())
            .map_err(|error| Status::bad_request(error.to_string()))?;
        let fields = FieldSelector::parse(kind, fields.unwrap_or_default())?;
        let namespace = match resource.namespace.as_deref().unwrap_or_default() {
            "" => fields.required("metadata.namespace").unwrap_or_default(),
            _ if !kind.is_namespaced() => return Err(Status::path_not_found()),
            of_url => of_url,
        };
        let prefix = if kind.is_namespaced() && !namespace.is_empty() {
            Key::namespace_prefix(stored.group, stored.resource, namespace)
        } else {
            Key::resource_prefix(stored.group, stored.resource)
        };
        let namespace = if kind.is_namespaced() { namespace } else { "" };
        let one_place = !kind.is_namespaced() || !namespace.is_empty();
        let key_of = |name| Key::new(stored.group, stored.resource, namespace, name);
        let key = match (resource.name.as_deref(), fields.required("metadata.name")) {
            (Some(name), _) if one_place => Some(key_of(name).map_err(|error| {
                Status::bad_request(format!("the request names no object: {error}"))
            })?),
            // No object has a name that no key can have, and each that is looked into says so.
            (None, Some(name)) if one_place => key_of(name).ok(),
            _ => None,
        };
        let is_all_pods = prefix == PODS_PREFIX && key.is_none();
        let node = fields.required("spec.nodeName").filter(|it| is_all_pods && !it.is_empty());
        let node = node.map(str::to_owned);
        Ok(Self { prefix, key, node, labels, fields })
    }

    /// Whether every object under the prefix (or the key) is selected without looking into it.
    pub fn is_everything(&self) -> bool {
        let says = |key: &Key, it: &Term| {
            it.comparison == Comparison::Equal
                && match it.label() {
                    "metadata.name" => it.value == key.name(),
                    "metadata.namespace" => it.value == key.namespace(),
                    _ => false,
                }
        };
        let fields = self.fields.terms.iter();
        self.labels.is_everything()
            && fields.into_iter().all(|it| self.key.as_ref().is_some_and(|key| says(key, it)))
    }

    /// Whether the client gave any selector.
    pub fn has_terms(&self) -> bool {
        !self.labels.is_everything() || !self.fields.is_everything()
    }

    /// The feed of what this selection may see.
    pub fn feed(&self, store: &Store, after: Revision) -> Result<Watch, Compacted> {
        match &self.node {
            Some(node) => store.watch_label(&self.prefix, node, after),
            None => store.watch(&self.prefix, after),
        }
    }

    pub fn has_key(&self, key: &Key) -> bool {
        self.key.as_ref().is_none_or(|it| it == key)
    }

    /// Whether the stored object is selected, where its node tells: that is found without parsing the rest.
    pub fn glance(&self, stored: &Stored) -> Option<bool> {
        let node = self.node.as_deref()?;
        let is_all = self.labels.is_everything() && self.fields.terms.len() == 1;
        let is_there = node_of(stored).as_deref() == Some(node);
        (is_all || !is_there).then_some(is_there)
    }

    /// Whether the labels in this body rule it out.
    pub fn refuses_labels_of(&self, body: &[u8]) -> bool {
        const LABELS: Excerpt = Only(&[("metadata", Only(&[("labels", Whole)]))]);
        !self.labels.is_everything()
            && LABELS.read(body).is_ok_and(|it| !self.labels.matches(meta::labels(&it)))
    }

    pub fn matches(&self, object: &Value) -> bool {
        self.labels.matches(meta::labels(object)) && self.fields.matches(object)
    }
}

/// The node of a stored Pod: what the store routes the changes of Pods by.
pub(crate) fn node_of(pod: &Stored) -> Option<Arc<str>> {
    #[derive(Deserialize)]
    struct Pod {
        spec: Spec,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Spec {
        node_name: Option<Arc<str>>,
    }
    let pod: Pod = serde_json::from_slice(&pod.value.body).ok()?;
    pod.spec.node_name.filter(|it| !it.is_empty())
}
