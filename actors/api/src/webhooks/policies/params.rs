//! `paramKind` and `paramRef`: resolves a binding's parameter objects from the local state.
//!
//! Reference, including the messages: Kubernetes apiserver pkg/admission/plugin/policy/generic.

use std::sync::Arc;

use kactor_json::Value;
use kactor_objects::labels::LabelSelector;
use kactor_objects::registry::{Kind, split_api_version};
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;
use kactor_store::CompactedError;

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

/// The reason why a binding has no parameters.
#[derive(Debug, thiserror::Error)]
pub(super) enum ParamError {
    #[error("failed to find resource referenced by paramKind: '{group}/{version}, Kind={kind}'")]
    UnknownKind { group: String, version: String, kind: String },
    #[error(
        "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources"
    )]
    NoNamespace,
    #[error("paramRef.namespace must not be provided for a cluster-scoped `paramKind`")]
    UnexpectedNamespace,
    #[error("no params found for policy binding with `Deny` parameterNotFoundAction")]
    NotFound,
    #[error(transparent)]
    Read(#[from] CompactedError),
    #[error(transparent)]
    Decode(#[from] Status),
}

impl ParamKind {
    pub fn parse(kind: &Value) -> Option<Self> {
        let text = |field| json::text(kind, field).to_owned();
        (!kind.is_null()).then(|| Self { api_version: text("apiVersion"), kind: text("kind") })
    }

    /// Looks up the kind on each use, because CRDs can be added and removed.
    pub fn resolve(&self, deps: &AdmissionDeps) -> Result<Arc<Kind>, ParamError> {
        let resolved = deps.kinds.current().by_api_version(&self.api_version, &self.kind).cloned();
        resolved.filter(|it| it.storage_info().is_some()).ok_or_else(|| {
            let (group, version) = split_api_version(&self.api_version);
            ParamError::UnknownKind {
                group: group.to_owned(),
                version: version.to_owned(),
                kind: self.kind.clone(),
            }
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
    ) -> Result<ParamObjects, ParamError> {
        let namespace = match (kind.is_namespaced(), self.namespace.as_str(), namespace) {
            (true, "", "") => return Err(ParamError::NoNamespace),
            (true, "", request_namespace) => request_namespace,
            (_, "", _) => "",
            (true, param_namespace, _) => param_namespace,
            (false, _, _) => return Err(ParamError::UnexpectedNamespace),
        };
        let objects = match &self.selector {
            Some(selector) => select(deps, kind, namespace, selector)?,
            None => self.get(deps, kind, namespace)?.into_iter().collect(),
        };
        if objects.is_empty() && self.not_found_action == NotFoundAction::Deny {
            return Err(ParamError::NotFound);
        }
        Ok(objects.into_iter().map(Some).collect())
    }

    fn get(
        &self,
        deps: &AdmissionDeps,
        kind: &Kind,
        namespace: &str,
    ) -> Result<Option<Arc<Value>>, ParamError> {
        let Some(storage) = kind.storage_info() else { return Ok(None) };
        let key = Key::new(storage.group, storage.resource, namespace, &self.name).ok();
        let stored = key.and_then(|it| deps.store.get(&it));
        stored.map(|it| deps.codec.decode_cached(kind, &it)).transpose().map_err(ParamError::Decode)
    }
}

fn select(
    deps: &AdmissionDeps,
    kind: &Kind,
    namespace: &str,
    selector: &LabelSelector,
) -> Result<Vec<Arc<Value>>, ParamError> {
    let Some(storage) = kind.storage_info() else { return Ok(Vec::new()) };
    let prefix = match namespace {
        "" => Key::resource_prefix(storage.group, storage.resource),
        namespace => Key::namespace_prefix(storage.group, storage.resource, namespace),
    };
    let (mut objects, mut after) = (Vec::new(), None::<Key>);
    loop {
        let page = deps.store.range(&prefix, after.as_ref(), PAGE_LEN, None)?;
        for stored in &page.items {
            let object = deps.codec.decode_cached(kind, stored)?;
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
