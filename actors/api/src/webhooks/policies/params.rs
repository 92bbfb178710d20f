//! `paramKind` and `paramRef`: resolves a binding's parameter objects from the local state.
//!
//! Reference, including the messages: Kubernetes apiserver pkg/admission/plugin/policy/generic.

use std::sync::Arc;

use kactor_json::Value;
use kactor_objects::labels::LabelSelector;
use kactor_objects::registry::{Kind, split_api_version};
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;

use crate::admission::deps::AdmissionDeps;

/// Number of objects read from the store at a time.
const PAGE_LEN: usize = 500;

pub(super) struct ParamKind {
    api_version: String,
    kind: String,
}

pub(super) struct ParamRef {
    namespace: String,
    name: String,
    /// An alternative to `name`.
    selector: Option<LabelSelector>,
    not_found_action: NotFoundAction,
}

/// `parameterNotFoundAction`
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NotFoundAction {
    Allow,
    Deny,
}

/// The parameter objects, or a single `None` if the policy takes no parameters.
pub(super) type ParamObjects = Vec<Option<Arc<Value>>>;

impl ParamKind {
    pub fn parse(kind: &Value) -> Option<Self> {
        let text = |field| json::text(kind, field).to_owned();
        (!kind.is_null()).then(|| Self { api_version: text("apiVersion"), kind: text("kind") })
    }

    /// Looks up the kind on each use, because CRDs can be added and removed.
    pub fn resolve(&self, deps: &AdmissionDeps) -> Result<Arc<Kind>, String> {
        let resolved = deps.kinds.current().by_api_version(&self.api_version, &self.kind).cloned();
        resolved.filter(|it| it.storage_info().is_some()).ok_or_else(|| {
            let ((group, version), kind) = (split_api_version(&self.api_version), &self.kind);
            format!(
                "failed to find resource referenced by paramKind: '{group}/{version}, Kind={kind}'"
            )
        })
    }
}

impl ParamRef {
    pub fn parse(reference: &Value) -> Option<Self> {
        if reference.is_null() {
            return None;
        }
        let text = |field| json::text(reference, field).to_owned();
        let selector = match json::get(reference, "selector") {
            Value::Null => None,
            selector => Some(LabelSelector::from_object(selector).unwrap_or_default()),
        };
        let not_found_action = match json::text(reference, "parameterNotFoundAction") {
            "Allow" => NotFoundAction::Allow,
            _ => NotFoundAction::Deny,
        };
        Some(Self { namespace: text("namespace"), name: text("name"), selector, not_found_action })
    }

    /// Returns the parameter objects. Finding none is an error unless `parameterNotFoundAction` is `Allow`. `namespace`
    /// is the request's namespace.
    pub fn find(
        &self,
        deps: &AdmissionDeps,
        kind: &Kind,
        namespace: &str,
    ) -> Result<ParamObjects, String> {
        let namespace = match (kind.is_namespaced(), self.namespace.as_str(), namespace) {
            (true, "", "") => {
                return Err("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources".to_owned());
            }
            (true, "", request_namespace) => request_namespace,
            (_, "", _) => "",
            (true, param_namespace, _) => param_namespace,
            (false, _, _) => {
                return Err(
                    "paramRef.namespace must not be provided for a cluster-scoped `paramKind`"
                        .to_owned(),
                );
            }
        };
        let objects = match &self.selector {
            Some(selector) => select(deps, kind, namespace, selector)?,
            None => self.get(deps, kind, namespace)?.into_iter().collect(),
        };
        if objects.is_empty() && self.not_found_action == NotFoundAction::Deny {
            return Err(
                "no params found for policy binding with `Deny` parameterNotFoundAction".to_owned()
            );
        }
        Ok(objects.into_iter().map(Some).collect())
    }

    fn get(
        &self,
        deps: &AdmissionDeps,
        kind: &Kind,
        namespace: &str,
    ) -> Result<Option<Arc<Value>>, String> {
        let Some(storage) = kind.storage_info() else { return Ok(None) };
        let key = Key::new(storage.group, storage.resource, namespace, &self.name).ok();
        let stored = key.and_then(|it| deps.store.get(&it));
        stored.map(|it| deps.codec.decode_cached(kind, &it)).transpose().map_err(|it| it.message)
    }
}

fn select(
    deps: &AdmissionDeps,
    kind: &Kind,
    namespace: &str,
    selector: &LabelSelector,
) -> Result<Vec<Arc<Value>>, String> {
    let Some(storage) = kind.storage_info() else { return Ok(Vec::new()) };
    let prefix = match namespace {
        "" => Key::resource_prefix(storage.group, storage.resource),
        namespace => Key::namespace_prefix(storage.group, storage.resource, namespace),
    };
    let (mut objects, mut after) = (Vec::new(), None::<Key>);
    loop {
        let page = deps.store.range(&prefix, after.as_ref(), PAGE_LEN, None);
        let page = page.map_err(|it| it.to_string())?;
        for stored in &page.items {
            let object = deps.codec.decode_cached(kind, stored).map_err(|it| it.message)?;
            if selector.matches(meta::labels(&object)) {
                objects.push(object);
            }
        }
        after = page.items.last().map(|it| it.key.clone());
        if page.remaining == 0 || after.is_none() {
            return Ok(objects);
        }
    }
}
