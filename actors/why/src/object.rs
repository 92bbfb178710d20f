//! References to objects, and the ways in which an explanation names an object.

use std::fmt;

use kactor_json::{Value, json};
use kactor_model::{json, meta};
/// Returns the names of the pod's claims, including those of its generic ephemeral volumes.
pub use kactor_volume_model::records::claims_of as claim_names;

/// The identity of an object. The namespace is empty for cluster-scoped objects, and the group for the core API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectRef {
    pub group: String,
    pub resource: String,
    pub namespace: String,
    pub name: String,
}

impl ObjectRef {
    /// Parses a store key, such as `/apps/deployments/default/web`. Missing parts are empty.
    pub fn from_key(key: &str) -> Self {
        let mut parts = key.splitn(5, '/').skip(1);
        let mut next = || parts.next().unwrap_or_default().to_owned();
        Self { group: next(), resource: next(), namespace: next(), name: next() }
    }

    /// Refers to an object of a built-in kind.
    pub(crate) fn of(object: &Value) -> Self {
        let (namespace, name) = (meta::namespace(object), meta::name(object));
        Self::from_key(&format!("/{}/{}/{namespace}/{name}", group_of(object), plural_of(object)))
    }

    pub(crate) fn is_config(&self) -> bool {
        ["configmaps", "secrets"].contains(&self.resource.as_str())
    }
}

impl fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.resource)?;
        if !self.group.is_empty() {
            write!(f, ".{}", self.group)?;
        }
        if !self.namespace.is_empty() {
            write!(f, "/{}", self.namespace)?;
        }
        write!(f, "/{}", self.name)
    }
}

/// Whether the API group comes from a CRD or an aggregated API, and not from Kubernetes.
pub(crate) fn is_custom_group(group: &str) -> bool {
    group.contains('.') && !group.ends_with(".k8s.io")
}

/// The API group of an object or an owner reference. It is empty for the core API.
pub(crate) fn group_of(object: &Value) -> &str {
    meta::api_version(object).split_once('/').map_or("", |it| it.0)
}

/// Names an object in a sentence: `Pod web`.
pub fn title(object: &Value) -> String {
    format!("{} {}", meta::kind(object), meta::name(object))
}

/// Names an object in the chain of objects that leads to a root cause: `pod/default/web`.
pub fn path(object: &Value) -> String {
    format!("{}/{}", meta::kind(object).to_lowercase(), meta::full_name(object))
}

/// Returns `NAME -n NAMESPACE` for a suggested kubectl command.
pub(crate) fn kubectl_name(object: &Value) -> String {
    let name = shell_word(meta::name(object));
    match meta::namespace(object) {
        "" => name,
        namespace => format!("{name} -n {}", shell_word(namespace)),
    }
}

/// Quotes a word for a POSIX shell. The names of some kinds, such as Roles, may contain almost any character.
pub(crate) fn shell_word(word: &str) -> String {
    match word.chars().all(|it| it.is_ascii_alphanumeric() || "-._:/".contains(it)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// Returns the object's condition of this type if it has this status.
pub fn condition<'a>(object: &'a Value, name: &str, status: &str) -> Option<&'a Value> {
    let conditions = json::list(object, "status.conditions");
    conditions.iter().find(|it| it["type"] == name && it["status"] == status)
}

/// Returns the `message` of a condition, Event or container state without a trailing period. Falls back to `reason`.
pub fn message(value: &Value) -> &str {
    let text = json::opt_text(value, "message").or_else(|| json::opt_text(value, "reason"));
    text.unwrap_or("no reason is given").trim().trim_end_matches('.')
}

/// Lists at most five names.
pub fn join_truncated<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    const LISTED_MAX: usize = 5;
    let names: Vec<T> = names.into_iter().collect();
    let listed: Vec<&str> = names.iter().take(LISTED_MAX).map(AsRef::as_ref).collect();
    match names.len().saturating_sub(LISTED_MAX) {
        0 => listed.join(", "),
        more => format!("{} and {more} more", listed.join(", ")),
    }
}

/// The reference to the custom resource that owns the object, and whose operator therefore maintains it.
pub(crate) fn operator_of(object: &Value) -> Option<&Value> {
    json::list(object, "metadata.ownerReferences").iter().find(|it| is_custom_group(group_of(it)))
}

/// Returns the queue of an add-on, such as Kueue, that decides when a Job or pod may start.
pub(crate) fn queue_of(object: &Value) -> Option<&str> {
    json::entries(object, "metadata.labels").find(|it| it.0.ends_with("/queue-name"))?.1.as_str()
}

/// Stands for an object that was not read or does not exist.
pub(crate) fn stub(api_version: &str, kind: &str, namespace: &str, name: &str) -> Value {
    let metadata = json!({ "namespace": namespace, "name": name });
    json!({ "apiVersion": api_version, "kind": kind, "metadata": metadata })
}

/// The resource of an object of a built-in kind.
pub(crate) fn plural_of(object: &Value) -> String {
    format!("{}s", meta::kind(object).to_lowercase()).replace("cys", "cies").replace("sss", "sses")
}

pub(crate) fn named<'a>(objects: &'a [Value], name: &str) -> Option<&'a Value> {
    objects.iter().find(|it| meta::name(it) == name)
}

pub(crate) fn list_names<'a>(objects: impl IntoIterator<Item = &'a Value>) -> String {
    join_truncated(objects.into_iter().map(meta::name))
}

pub(crate) fn count(object: &Value, path: &str) -> i64 {
    json::integer(object, path).unwrap_or_default()
}
