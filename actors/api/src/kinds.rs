//! The kinds that are currently served: the built-in ones and those of established CRDs.
//!
//! CRDs are cached like the RBAC policy (`authorize.rs`), so a committed change applies to the next request. Only a
//! changed CRD is parsed again. Parsing compiles its validation rules, which is slow, so only requests for custom
//! resources wait for it.
//!
//! A sandbox (`Api::sandbox`) is an API over a private copy of the store, for what-if queries. It has its own cache.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kactor_json::Value;
use kactor_objects::custom::NameTable;
use kactor_objects::registry::{Kind, Registry, Verb, registry};
use kactor_objects::status::Status;
use kactor_objects::{custom, json, meta};
use kactor_protocol::store::Key;
use kactor_store::{MirrorEvent, MirrorWatch, StoredObject};
use parking_lot::Mutex;

use crate::api_services::{ApiServiceCache, ApiServices};
use crate::internal_keys::INTERNAL_GROUP;
use crate::store_reader::StoreReader;

/// The key prefix of CRDs.
pub(crate) const CRD_PREFIX: &str = "/apiextensions.k8s.io/customresourcedefinitions/";
/// The verbs that are allowed while a CRD is terminating: all except create.
const TERMINATING_VERBS: &[Verb] = &[
    Verb::Delete,
    Verb::DeleteCollection,
    Verb::Get,
    Verb::List,
    Verb::Patch,
    Verb::Update,
    Verb::Watch,
];

/// A cache of the served kinds.
pub(crate) struct KindCache {
    store: StoreReader,
    /// For a sandbox, the real cluster's kinds at the time of the copy.
    original: Option<Arc<KindSnapshot>>,
    inner: Mutex<KindCacheState>,
}

struct KindCacheState {
    mirror: MirrorWatch,
    /// The CRDs by name.
    crds: BTreeMap<String, Arc<CachedCrd>>,
    /// See `add_fallback_kinds`.
    fallback_kinds: Vec<Arc<Kind>>,
    api_services: ApiServiceCache,
    /// The APIServices that the snapshot was built with.
    aggregated: Arc<ApiServices>,
    /// `None` after a change, until the snapshot is rebuilt.
    snapshot: Option<Arc<KindSnapshot>>,
}

/// A stored CRD. It is parsed lazily on first use, outside the cache's lock.
struct CachedCrd {
    name: String,
    body: Bytes,
    name_table: NameTable,
    kinds: OnceLock<Vec<Arc<Kind>>>,
    unserved_kinds: OnceLock<Vec<Arc<Kind>>>,
}

impl CachedCrd {
    fn new(stored: &StoredObject, name_table: NameTable) -> Self {
        let (name, body) = (stored.key.name().to_owned(), stored.value.body.clone());
        Self { name, body, name_table, kinds: OnceLock::new(), unserved_kinds: OnceLock::new() }
    }

    fn kinds(&self) -> &[Arc<Kind>] {
        self.kinds.get_or_init(|| parse_crd_kinds(&self.name, &self.parse(), self.name_table))
    }

    fn unserved_kinds(&self) -> &[Arc<Kind>] {
        self.unserved_kinds.get_or_init(|| {
            let mut crd = self.parse();
            for version in json::each_mut(&mut crd, "spec.versions") {
                version["served"] = Value::Bool(!json::is_true(version, "served"));
            }
            parse_crd_kinds(&self.name, &crd, self.name_table)
        })
    }

    fn parse(&self) -> Value {
        kactor_json::parse(&self.body).unwrap_or_default()
    }
}

/// The state at one point in time. The registry is built on first use.
struct KindSnapshot {
    /// Sorted by name.
    crds: Vec<Arc<CachedCrd>>,
    fallback_kinds: Vec<Arc<Kind>>,
    aggregated: Arc<ApiServices>,
    registry: OnceLock<Arc<Registry>>,
}

impl KindSnapshot {
    /// Returns the built-in kinds, custom resources and needed fallback kinds, excluding aggregated APIs.
    fn registry(&self) -> &Arc<Registry> {
        self.registry.get_or_init(|| {
            let custom_kinds: Vec<&Arc<Kind>> =
                self.crds.iter().flat_map(|it| it.kinds()).collect();
            let needed = self.fallback_kinds.iter().filter(|it| {
                let is_defined = custom_kinds.iter().any(|other| other.group == it.group);
                let is_preferred = |version: &str| {
                    let kinds = self.fallback_kinds.iter().filter(|other| other.group == it.group);
                    let mut preferred = kinds.take_while(|other| other.version != it.version);
                    preferred.any(|other| other.version == version)
                };
                !is_defined
                    && self.aggregated.in_group(it.group).all(|api| is_preferred(&api.version))
            });
            let local = custom_kinds.iter().copied();
            let local = local.filter(|it| self.aggregated.find(it.group, it.version).is_none());
            Arc::new(registry().with_custom_resources(local.chain(needed).cloned()))
        })
    }
}

impl KindCache {
    pub fn new(store: StoreReader) -> Self {
        let mirror = MirrorWatch::new(CRD_PREFIX);
        let state = KindCacheState {
            mirror,
            crds: BTreeMap::new(),
            fallback_kinds: Vec::new(),
            api_services: ApiServiceCache::new(),
            aggregated: Arc::default(),
            snapshot: None,
        };
        Self { store, original: None, inner: Mutex::new(state) }
    }

    /// Returns the cache for a sandbox, whose `store` is a copy of this cache's store.
    pub fn for_sandbox(&self, store: StoreReader) -> Self {
        Self { original: Some(self.snapshot()), ..Self::new(store) }
    }

    /// A sandbox shares the cluster's unchanged CRDs, and interns the names of other CRDs in a separate table, so that
    /// they cannot fill the real cluster's table.
    fn cached_crd(&self, stored: &StoredObject) -> Arc<CachedCrd> {
        let Some(original) = &self.original else {
            return Arc::new(CachedCrd::new(stored, NameTable::Cluster));
        };
        let index = original.crds.binary_search_by(|it| it.name.as_str().cmp(stored.key.name()));
        match index.map(|it| &original.crds[it]) {
            Ok(crd) if crd.body == stored.value.body => crd.clone(),
            _ => Arc::new(CachedCrd::new(stored, NameTable::Sandbox)),
        }
    }

    /// Adds kinds that are served until a CRD or an APIService provides their group. `kinds` has the preferred version
    /// first. A version stays while all APIServices are for preferred ones, since it then hides none of them.
    pub fn add_fallback_kinds(&self, kinds: Vec<Arc<Kind>>) {
        let mut inner = self.inner.lock();
        inner.fallback_kinds.extend(kinds);
        inner.snapshot = None;
    }

    /// Returns the currently served kinds.
    pub fn current(&self) -> Arc<Registry> {
        self.snapshot().registry().clone()
    }

    /// Returns the versions of a custom resource that are not served. Admission rules can still name them.
    pub fn unserved_versions(&self, kind: &Kind) -> Vec<Arc<Kind>> {
        if kind.custom.is_none() {
            return Vec::new();
        }
        let (snapshot, name) = (self.snapshot(), format!("{}.{}", kind.resource, kind.group));
        let index = snapshot.crds.binary_search_by(|it| it.name.cmp(&name));
        index.map(|it| snapshot.crds[it].unserved_kinds().to_vec()).unwrap_or_default()
    }

    fn snapshot(&self) -> Arc<KindSnapshot> {
        let mut guard = self.inner.lock();
        let KindCacheState {
            mirror,
            crds: crds_by_name,
            fallback_kinds,
            api_services,
            aggregated,
            snapshot,
        } = &mut *guard;
        let latest = api_services.current(&self.store);
        if !Arc::ptr_eq(latest, aggregated) {
            if !latest.has_same_versions(aggregated) {
                *snapshot = None;
            }
            *aggregated = latest.clone();
        }
        self.store.drain(mirror, |event| {
            *snapshot = None;
            match event {
                MirrorEvent::Reset => crds_by_name.clear(),
                MirrorEvent::Put(it) => {
                    crds_by_name.insert(it.key.name().to_owned(), self.cached_crd(it));
                }
                MirrorEvent::Delete(key) => {
                    crds_by_name.remove(key.name());
                }
            }
        });
        let build = || {
            Arc::new(KindSnapshot {
                crds: crds_by_name.values().cloned().collect(),
                fallback_kinds: fallback_kinds.clone(),
                aggregated: aggregated.clone(),
                registry: OnceLock::new(),
            })
        };
        snapshot.get_or_insert_with(build).clone()
    }

    /// Returns the current APIServices.
    pub fn api_services(&self) -> Arc<ApiServices> {
        let mut inner = self.inner.lock();
        inner.api_services.current(&self.store).clone()
    }
}

/// Returns the key of a custom resource's CRD.
pub(crate) fn crd_key(group: &str, resource: &str) -> Option<Key> {
    let name = format!("{resource}.{group}");
    Key::new("apiextensions.k8s.io", "customresourcedefinitions", "", &name).ok()
}

/// Returns the kinds of a stored CRD, or none if it is not established.
fn parse_crd_kinds(name: &str, crd: &Value, name_table: NameTable) -> Vec<Arc<Kind>> {
    let has_condition = |condition: &str| {
        let mut conditions = json::list(crd, "status.conditions").iter();
        conditions.any(|it| it["type"] == condition && it["status"] == "True")
    };
    if !has_condition("Established") {
        return Vec::new();
    }
    let mut kinds = custom::kinds_from_crd_in(crd, name_table).unwrap_or_else(|error| {
        tracing::warn!(name, error = error.to_string(), "failed to serve CRD");
        Vec::new()
    });
    kinds.retain(is_unreserved);
    if has_condition("Terminating") || meta::is_terminating(crd) {
        kinds.iter_mut().for_each(|it| it.verbs = TERMINATING_VERBS);
    }
    kinds.into_iter().map(Arc::new).collect()
}

/// A CRD may not shadow a built-in kind or the internal group, because their objects would share keys.
fn is_unreserved(kind: &Kind) -> bool {
    let is_taken = |it: &Arc<Kind>| {
        it.group == kind.group && (it.version == kind.version || it.resource == kind.resource)
    };
    kind.group != INTERNAL_GROUP && !registry().iter().any(is_taken)
}

/// Returns the 405 for a verb that the kind does not support.
pub(crate) fn not_allowed(kind: &Kind, verb: Verb) -> Status {
    let mut status = Status::method_not_allowed(kind, verb.as_str());
    if kind.custom.is_some() && verb == Verb::Create {
        status.message =
            "create not allowed while custom resource definition is terminating".to_owned();
    }
    status
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kactor_protocol::ids::Uid;
    use kactor_protocol::store::{Precondition, Propose, StoreValue, Write};
    use kactor_protocol::time::Deadline;
    use kactor_runtime::env::Env;
    use kactor_store::Store;

    use super::*;

    async fn put_crd(env: &Env, store: &Store, plural: &str) {
        let schema = kactor_json::json!({"openAPIV3Schema": {"type": "object"}});
        let crd = kactor_json::json!({
            "spec": {
                "group": "example.com",
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
            },
            "status": {
                "acceptedNames": {"plural": plural, "kind": plural.to_uppercase()},
                "conditions": [{"type": "Established", "status": "True"}],
            },
        });
        let name = format!("{plural}.example.com");
        let key = Key::new("apiextensions.k8s.io", "customresourcedefinitions", "", &name).unwrap();
        let body = Bytes::from(crd.to_string());
        let value = StoreValue { storage_version: 1, flags: 0, uid: Uid::from("d"), body };
        let write = Write::Put { key, precondition: Precondition::None, value, expires_at: None };
        let deadline = Deadline::after(env.monotonic(), Duration::from_secs(20));
        store.propose(Propose::single_write(write), deadline).await.unwrap();
    }

    #[tokio::test]
    async fn sandbox_shares_cluster_crds_and_interns_its_own_separately() {
        let env = Env::host();
        let store = Store::in_memory(env.clone());
        let cluster = KindCache::new(StoreReader::new(store.clone()));
        put_crd(&env, &store, "widgets").await;
        let copy = store.detached_copy();
        let sandbox = cluster.for_sandbox(StoreReader::new(copy.clone()));
        put_crd(&env, &copy, "gadgets").await;
        put_crd(&env, &store, "gadgets").await;

        let name = |cache: &KindCache, plural: &str| {
            cache.current().by_group_resource("example.com", plural).unwrap().resource
        };
        assert!(std::ptr::eq(name(&sandbox, "widgets"), name(&cluster, "widgets")));
        assert!(!std::ptr::eq(name(&sandbox, "gadgets"), name(&cluster, "gadgets")));
    }

    #[tokio::test]
    async fn parses_crd_once_outside_lock() {
        let env = Env::host();
        let store = Store::in_memory(env.clone());
        let kinds = KindCache::new(StoreReader::new(store.clone()));
        put_crd(&env, &store, "widgets").await;

        let snapshot = kinds.snapshot();
        assert!(snapshot.crds[0].kinds.get().is_none(), "the CRD is not parsed under the lock");
        let registry = kinds.current();
        assert!(snapshot.crds[0].kinds.get().is_some());
        assert!(Arc::ptr_eq(&registry, &kinds.current()));
    }
}
