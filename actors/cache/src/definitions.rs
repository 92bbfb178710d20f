//! CustomResourceDefinition (CRD) projection: requested and accepted names, and served versions.

use std::sync::Arc;

use kactor_protocol::store::Key;
use serde_json::Value;

use crate::json;
use crate::meta::{Condition, Meta};
use crate::table::Projected;

/// The cached fields of a CRD.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Definition {
    pub meta: Arc<Meta>,
    pub group: String,
    pub is_namespaced: bool,
    /// The served versions. The storage version is first, because a request in it needs no conversion webhook.
    pub served: Vec<String>,
    pub names: CrdNames,
    /// `status.acceptedNames`: the names that do not conflict with another CRD.
    pub accepted: CrdNames,
    pub conditions: Vec<Condition>,
}

/// The names of a custom resource (`spec.names` or `status.acceptedNames`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CrdNames {
    pub plural: String,
    pub singular: String,
    pub kind: String,
    pub list_kind: String,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
}

impl CrdNames {
    fn parse(names: Option<&Value>) -> Self {
        let names = names.unwrap_or(&Value::Null);
        let text = |pointer| json::text(names, pointer).to_owned();
        Self {
            plural: text("/plural"),
            singular: text("/singular"),
            kind: text("/kind"),
            list_kind: text("/listKind"),
            short_names: json::texts(names, "/shortNames"),
            categories: json::texts(names, "/categories"),
        }
    }
}

impl Definition {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let versions = json::list(body, "/spec/versions").iter();
        Self {
            meta,
            group: json::text(body, "/spec/group").to_owned(),
            is_namespaced: json::text(body, "/spec/scope") != "Cluster",
            served: versions
                .clone()
                .filter(|it| json::is_true(it, "/storage"))
                .chain(versions.filter(|it| !json::is_true(it, "/storage")))
                .filter(|it| json::is_true(it, "/served"))
                .map(|it| json::text(it, "/name").to_owned())
                .collect(),
            names: CrdNames::parse(json::find(body, "/spec/names")),
            accepted: CrdNames::parse(json::find(body, "/status/acceptedNames")),
            conditions: Condition::parse_all(body, "/status/conditions"),
        }
    }
}

impl Projected for Definition {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

/// Returns the key that the CRD of this resource would have.
pub fn key_of(group: &str, resource: &str) -> Option<Key> {
    let name = format!("{resource}.{group}");
    Key::new("apiextensions.k8s.io", "customresourcedefinitions", "", &name).ok()
}
