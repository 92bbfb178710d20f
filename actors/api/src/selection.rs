//! The objects that a list or watch selects, by labels, fields and name.
//!
//! Authorization used the URL's namespace and name, so selectors may only narrow that scope.

use std::borrow::Cow;

use bytes::Bytes;
use kactor_json::{FieldMask, Value};
use kactor_objects::fields::{FieldOperator, FieldRequirement, FieldSelector};
use kactor_objects::labels::LabelSelector;
use kactor_objects::meta;
use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_store::{CompactedError, ScanPage, Store, StoredObject, Watch};

use crate::body_layout::{BodyLayout, PODS_PREFIX};
use crate::request::Resource;

/// How much `Selection::visit` reads under the store's lock. Printing it takes less than 0.1 ms.
const VISITED_BYTES_MAX: usize = 96 << 10;

#[derive(Debug, Clone)]
pub(crate) struct Selection {
    /// The key prefix to scan.
    pub prefix: String,
    /// Set if only one object can match.
    pub key: Option<Key>,
    /// Set if only the Pods of one node can match, so that the index of Pods by node applies.
    node: Option<String>,
    labels: LabelSelector,
    fields: FieldSelector,
    /// The parts of an object that `fields` reads.
    field_mask: FieldMask,
}

/// A `ScanPage` with only the body and the revision of each object.
pub(crate) struct BodyPage {
    pub bodies: Vec<(Bytes, Revision)>,
    pub resume_after: Option<Key>,
}

impl Selection {
    pub fn new(
        kind: &Kind,
        resource: &Resource,
        labels: Option<&str>,
        fields: Option<&str>,
    ) -> Result<Self, Status> {
        let stored = kind.storage_info().ok_or_else(|| Status::method_not_allowed(kind, "list"))?;
        let labels = LabelSelector::parse(labels.unwrap_or_default())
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
        let paths = fields.requirements.iter().flat_map(|it| paths_of(kind, it.label()));
        let field_mask = FieldMask::only(&Vec::from_iter(paths));
        Ok(Self { prefix, key, node, labels, fields, field_mask })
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

    /// Returns one page of the objects under the prefix that can match.
    pub fn scan(
        &self,
        store: &Store,
        after: Option<&Key>,
        limit: usize,
        revision: Revision,
    ) -> Result<ScanPage, CompactedError> {
        match &self.node {
            Some(node) => store.scan_by_index(&self.prefix, node, after, limit, revision),
            None => store.scan(&self.prefix, after, limit, revision),
        }
    }

    /// Returns one page of all bodies under the prefix, or `None` if `scan` must be used to report an error. Each
    /// costs one cache miss, where `scan` has one for every reference count of the object.
    pub fn scan_bodies(
        &self,
        store: &Store,
        after: Option<&Key>,
        limit: usize,
        revision: Revision,
    ) -> Option<BodyPage> {
        let state = store.shared_state().read();
        if revision < state.compacted() {
            return None;
        }
        let mut objects = state.objects_at(&self.prefix, after, revision);
        let mut bodies = Vec::with_capacity(limit);
        let mut last = None;
        for object in objects.by_ref().take(limit) {
            object.verify_body().ok()?;
            bodies.push((object.value.body.clone(), object.modified));
            last = Some(object);
        }
        let resume_after = last.filter(|_| objects.next().is_some()).map(|it| it.key.clone());
        Some(BodyPage { bodies, resume_after })
    }

    /// Calls `visit` with a few of the next objects, which returns how many of them it has handled. This holds the
    /// store's lock instead of cloning them, so `visit` must be quick. Returns the key to continue after, or `None` if
    /// `scan` must be used for the next object.
    pub fn visit(
        &self,
        store: &Store,
        after: Option<&Key>,
        limit: usize,
        revision: Revision,
        visit: impl FnOnce(&[Cow<'_, StoredObject>]) -> usize,
    ) -> Option<Option<Key>> {
        let state = store.shared_state().read();
        if revision < state.compacted() {
            return None;
        }
        let (mut objects, mut n_bytes) =
            (state.objects_at(&self.prefix, after, revision).peekable(), 0);
        let mut fits = |it: &Cow<'_, StoredObject>| {
            n_bytes += it.value.body.len();
            // Reading a mapped body can wait for the disk.
            n_bytes <= VISITED_BYTES_MAX && !it.is_mapped()
        };
        let page = Vec::from_iter(std::iter::from_fn(|| objects.next_if(&mut fits)).take(limit));
        let n_visited = visit(&page);
        let last = page[..n_visited].last()?;
        Some((n_visited < page.len() || objects.peek().is_some()).then(|| last.key.clone()))
    }

    /// Returns the total body size of the current page that `scan` would return, and the key to continue after.
    pub fn page_bytes(
        &self,
        store: &Store,
        after: Option<&Key>,
        limit: usize,
    ) -> (usize, Option<Key>) {
        if self.node.is_some() {
            // If the revision was just compacted, a newer one is readable.
            loop {
                let Ok(page) = self.scan(store, after, limit, store.revision()) else { continue };
                return (page.items.iter().map(|it| it.value.body.len()).sum(), page.resume_after);
            }
        }
        // `scan` clones each object, which costs several cache misses.
        let (state, mut n_bytes) = (store.shared_state().read(), 0);
        let objects = state.objects_at(&self.prefix, after, state.revision());
        let last = objects.inspect(|it| n_bytes += it.value.body.len()).nth(limit - 1);
        (n_bytes, last.map(|it| it.key.clone()))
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

    /// Like `matches`, but reads only the selected fields from `body`, the object's `ObjectCodec::verbatim_body`.
    /// Returns `None` if the body is malformed.
    pub fn matches_body(&self, stored: &StoredObject, body: &[u8]) -> Option<bool> {
        if self.selects_everything() {
            return Some(true);
        }
        let layout = BodyLayout::of(stored, body)?;
        if self.node.is_some() && self.node.as_deref() != layout.node_name.as_deref() {
            return Some(false);
        }
        for requirement in self.labels.requirements() {
            if !requirement.accepts(layout.label(body, requirement.key())?.as_deref()) {
                return Some(false);
            }
        }
        let has_other_fields = self.fields.requirements.len() > usize::from(self.node.is_some());
        Some(
            !has_other_fields
                || self.fields.matches(&self.field_mask.read_at(&mut layout.cursor(body))?),
        )
    }

    pub fn matches(&self, object: &Value) -> bool {
        self.labels.matches(meta::labels(object)) && self.fields.matches(object)
    }
}

/// Returns the paths that a field selector's label reads. For a label that all kinds share, the path is the label
/// itself.
fn paths_of(kind: &Kind, label: &'static str) -> Vec<&'static str> {
    let field = kind.selectable_fields.iter().find(|it| it.label == label);
    field.map_or_else(|| vec![label], |it| it.paths.to_vec())
}
