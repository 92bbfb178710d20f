//! `ClusterCache`: the cached objects of all kinds at one revision, cheap to snapshot and to update.
//!
//! Each kind has a `Table` (an indexed collection), which is behind its own `Arc` and is copied on write
//! (`Arc::make_mut`). Controllers read the cache without yielding to the executor, so usually no snapshot is alive at
//! the next change and the write happens in place. A snapshot held across a yield costs one copy of the pointers in the
//! tables that change, never a copy of an object. A persistent data structure would speed up that rare case at the
//! expense of every read and write.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use kactor_model::well_known::ZONE_LABEL;
use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Uid};
use serde_json::Value;

use self::side_tables::SideTables;
use crate::api_services::ApiService;
use crate::autoscalers::HorizontalPodAutoscaler;
use crate::certificate_requests::CertificateRequest;
use crate::controller_revisions::ControllerRevision;
use crate::cron_jobs::CronJob;
use crate::daemon_sets::DaemonSet;
use crate::definitions::{self, Definition};
use crate::devices::{DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice};
use crate::flow_schemas::FlowSchema;
use crate::jobs::Job;
use crate::kinds;
use crate::meta::{Meta, OwnerRef};
use crate::namespaces::{ConfigMap, Lease, Namespace};
use crate::network_policies::NetworkPolicy;
use crate::nodes::Node;
use crate::persistent_volume_claims::PersistentVolumeClaim;
use crate::persistent_volumes::PersistentVolume;
use crate::pod_changes::{PodChange, PodChangeLog};
use crate::pods::Pod;
use crate::policies::{ClusterRole, DisruptionBudget};
use crate::resource_quotas::ResourceQuota;
use crate::service_cidrs::ServiceCidr;
use crate::services::{EndpointSlice, Endpoints, Service};
use crate::stateful_sets::StatefulSet;
use crate::storage_classes::StorageClass;
use crate::storage_drivers::{CsiNode, StorageCapacity, StorageDriver, VolumeAttachment};
use crate::table::Table;
use crate::workloads::ReplicationController;
use crate::workloads::{Deployment, ReplicaSet};

mod side_tables;

/// The group of the store's records that are not API objects.
const INTERNAL_GROUP: &str = "kactor.internal";

/// Declares the released projections (the cached fields of a kind): table name, type, group and resource. The list
/// cannot grow, because scheduler plugins match `Object`; later kinds are in `side_tables`.
macro_rules! projections {
    ($($table:ident: $kind:ident = $group:literal / $resource:literal,)*) => {
        /// The projection of one object.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Object {
            $($kind(Arc<$kind>),)*
            /// Any other kind, such as Secret or ServiceAccount, with only its metadata.
            Other(Arc<Meta>),
        }

        impl Object {
            pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
                match (meta.key.group(), meta.key.resource()) {
                    $(($group, $resource) => Self::$kind(Arc::new($kind::parse(meta, body))),)*
                    _ => Self::Other(meta),
                }
            }

            /// Whether `parse` reads the body of the object with this key.
            pub fn has_projection(key: &Key) -> bool {
                matches!((key.group(), key.resource()), $(($group, $resource))|*)
            }

            pub fn meta(&self) -> &Arc<Meta> {
                match self {
                    $(Self::$kind(it) => &it.meta,)*
                    Self::Other(it) => it,
                }
            }
        }

        /// All projections at `revision()`.
        #[derive(Debug, Clone, Default)]
        pub struct ClusterCache {
            revision: Revision,
            graph: Arc<ObjectGraph>,
            pod_changes: Arc<PodChangeLog>,
            node_zones_revision: Revision,
            suspected_nodes: BTreeSet<String>,
            side_tables: SideTables,
            $($table: Arc<Table<$kind>>,)*
        }

        impl ClusterCache {
            $(pub fn $table(&self) -> &Table<$kind> {
                &self.$table
            })*

            fn insert_typed(&mut self, object: &Object) {
                match object {
                    $(Object::$kind(it) => {
                        Arc::make_mut(&mut self.$table).insert(it.clone());
                    })*
                    Object::Other(_) => {}
                }
            }

            fn remove_typed(&mut self, object: &Object) {
                match object {
                    $(Object::$kind(it) => {
                        Arc::make_mut(&mut self.$table).remove(&it.meta.key);
                    })*
                    Object::Other(_) => {}
                }
            }
        }
    };
}

projections! {
    namespaces: Namespace = "" / "namespaces",
    nodes: Node = "" / "nodes",
    pods: Pod = "" / "pods",
    services: Service = "" / "services",
    endpoints: Endpoints = "" / "endpoints",
    config_maps: ConfigMap = "" / "configmaps",
    deployments: Deployment = "apps" / "deployments",
    replica_sets: ReplicaSet = "apps" / "replicasets",
    stateful_sets: StatefulSet = "apps" / "statefulsets",
    daemon_sets: DaemonSet = "apps" / "daemonsets",
    controller_revisions: ControllerRevision = "apps" / "controllerrevisions",
    persistent_volume_claims: PersistentVolumeClaim = "" / "persistentvolumeclaims",
    persistent_volumes: PersistentVolume = "" / "persistentvolumes",
    storage_classes: StorageClass = "storage.k8s.io" / "storageclasses",
    storage_drivers: StorageDriver = "storage.k8s.io" / "csidrivers",
    storage_capacities: StorageCapacity = "storage.k8s.io" / "csistoragecapacities",
    csi_nodes: CsiNode = "storage.k8s.io" / "csinodes",
    volume_attachments: VolumeAttachment = "storage.k8s.io" / "volumeattachments",
    endpoint_slices: EndpointSlice = "discovery.k8s.io" / "endpointslices",
    leases: Lease = "coordination.k8s.io" / "leases",
    cluster_roles: ClusterRole = "rbac.authorization.k8s.io" / "clusterroles",
    disruption_budgets: DisruptionBudget = "policy" / "poddisruptionbudgets",
    definitions: Definition = "apiextensions.k8s.io" / "customresourcedefinitions",
    jobs: Job = "batch" / "jobs",
    cron_jobs: CronJob = "batch" / "cronjobs",
    replication_controllers: ReplicationController = "" / "replicationcontrollers",
    network_policies: NetworkPolicy = "networking.k8s.io" / "networkpolicies",
    resource_quotas: ResourceQuota = "" / "resourcequotas",
    autoscalers: HorizontalPodAutoscaler = "autoscaling" / "horizontalpodautoscalers",
    api_services: ApiService = "apiregistration.k8s.io" / "apiservices",
    certificate_requests: CertificateRequest = "certificates.k8s.io" / "certificatesigningrequests",
    resource_claims: ResourceClaim = "resource.k8s.io" / "resourceclaims",
    resource_claim_templates: ResourceClaimTemplate = "resource.k8s.io" / "resourceclaimtemplates",
    device_classes: DeviceClass = "resource.k8s.io" / "deviceclasses",
    resource_slices: ResourceSlice = "resource.k8s.io" / "resourceslices",
    flow_schemas: FlowSchema = "flowcontrol.apiserver.k8s.io" / "flowschemas",
    service_cidrs: ServiceCidr = "networking.k8s.io" / "servicecidrs",
}

impl Object {
    pub fn as_pod(&self) -> Option<&Arc<Pod>> {
        match self {
            Self::Pod(pod) => Some(pod),
            _ => None,
        }
    }
}

/// The state of one object before and after a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectChange {
    pub revision: Revision,
    pub key: Key,
    pub before: Option<Object>,
    pub after: Option<Object>,
}

impl ObjectChange {
    /// If a node became suspected or stopped being so, returns its name and whether it is suspected now.
    pub fn suspicion(&self) -> Option<(&str, bool)> {
        let is_suspected =
            |it: &Option<Object>| matches!(it, Some(Object::Node(it)) if it.is_suspected());
        let after = is_suspected(&self.after);
        (is_suspected(&self.before) != after).then(|| (self.key.name(), after))
    }

    /// Represents an existing object as newly created. Used to enqueue all objects when this host becomes the leader.
    pub fn added(object: Object) -> Self {
        let meta = object.meta();
        Self { revision: meta.revision, key: meta.key.clone(), before: None, after: Some(object) }
    }

    /// The new state or, for a deletion, the last one.
    pub fn object(&self) -> Option<&Object> {
        self.after.as_ref().or(self.before.as_ref())
    }

    /// The old and the new state, where they exist.
    pub fn states(&self) -> impl Iterator<Item = &Object> {
        self.before.iter().chain(&self.after)
    }
}

/// UIDs are random, so a search that compared their text would miss the processor's cache at every step.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct HashedUid {
    hash: u64,
    uid: Uid,
}

impl HashedUid {
    fn of(uid: &Uid) -> Self {
        Self { hash: crate::json::fingerprint(uid.0.as_bytes()), uid: uid.clone() }
    }
}

#[derive(Debug, Clone, Default)]
struct ObjectGraph {
    objects: BTreeMap<Key, Object>,
    by_uid: BTreeMap<HashedUid, Key>,
    dependents: BTreeMap<Uid, BTreeSet<Key>>,
    /// (group, kind) → (resource, version), for the non-built-in kinds seen so far.
    custom_resources: BTreeMap<(String, String), (String, String)>,
    /// The largest number of objects since the last repack.
    peak_len: usize,
}

impl ObjectGraph {
    fn insert(&mut self, object: Object) -> Option<Object> {
        let meta = object.meta().clone();
        let before = self.objects.insert(meta.key.clone(), object);
        if let Some(old) = before.as_ref().map(Object::meta) {
            if (&old.uid, &old.owners) == (&meta.uid, &meta.owners)
                && (&old.api_version, &old.kind) == (&meta.api_version, &meta.kind)
            {
                return before;
            }
            self.unindex(old);
        }
        for owner in &meta.owners {
            self.dependents.entry(owner.uid.clone()).or_default().insert(meta.key.clone());
        }
        // An internal record carries the UID of the object that it is kept for, such as a Service's address.
        if meta.key.group() != INTERNAL_GROUP {
            self.by_uid.insert(HashedUid::of(&meta.uid), meta.key.clone());
        }
        if !meta.kind.is_empty() && kinds::by_kind(meta.key.group(), &meta.kind).is_none() {
            let kind = (meta.key.group().to_owned(), meta.kind.clone());
            let version = kinds::version_of(&meta.api_version).to_owned();
            self.custom_resources.insert(kind, (meta.key.resource().to_owned(), version));
        }
        before
    }

    fn remove(&mut self, key: &Key) -> Option<Object> {
        self.peak_len = self.peak_len.max(self.objects.len());
        let object = self.objects.remove(key)?;
        self.unindex(object.meta());
        if self.objects.len() < self.peak_len / 2 {
            self.repack();
        }
        Some(object)
    }

    /// Rebuilds the maps after a mass deletion. Their remaining B-tree nodes were allocated one by one among the
    /// deleted objects, and each would keep an almost empty page resident.
    fn repack(&mut self) {
        self.peak_len = self.objects.len();
        self.objects = std::mem::take(&mut self.objects).into_iter().collect();
        self.by_uid = std::mem::take(&mut self.by_uid).into_iter().collect();
    }

    fn unindex(&mut self, meta: &Meta) {
        let key = &meta.key;
        for owner in &meta.owners {
            if let Some(keys) = self.dependents.get_mut(&owner.uid) {
                keys.remove(key);
                if keys.is_empty() {
                    self.dependents.remove(&owner.uid);
                }
            }
        }
        let uid = HashedUid::of(&meta.uid);
        if self.by_uid.get(&uid) == Some(key) {
            self.by_uid.remove(&uid);
        }
    }
}

/// The current stored value of a key.
#[derive(Debug, Clone, Copy)]
pub struct CurrentValue<'a> {
    pub uid: &'a Uid,
    pub modified: Revision,
    pub body: &'a Value,
}

impl ClusterCache {
    /// The cache includes all changes up to and including this revision.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Advances the revision without changing any object.
    pub fn advance(&mut self, revision: Revision) {
        assert!(revision >= self.revision, "the cache's revision must not decrease");
        self.revision = revision;
    }

    /// Applies one change. Changes must arrive in revision order.
    pub fn apply(
        &mut self,
        revision: Revision,
        key: &Key,
        current: Option<CurrentValue<'_>>,
    ) -> ObjectChange {
        self.advance(revision);
        let graph = Arc::make_mut(&mut self.graph);
        let (before, after) = match current {
            Some(it) => {
                let meta = Meta::parse(key.clone(), it.uid.clone(), it.modified, it.body);
                let mut object = Object::parse(Arc::new(meta), it.body);
                if let Object::Pod(pod) = &mut object {
                    Arc::make_mut(pod).share_spec(&self.pods);
                }
                (graph.insert(object.clone()), Some(object))
            }
            None => (graph.remove(key), None),
        };
        self.side_tables.apply(key, after.as_ref().zip(current.map(|it| it.body)));
        match (&before, &after) {
            (_, Some(object)) => self.insert_typed(object),
            (Some(object), None) => self.remove_typed(object),
            (None, None) => {}
        }
        let change = ObjectChange { revision, key: key.clone(), before, after };
        self.record_change(&change);
        change
    }

    fn record_change(&mut self, change: &ObjectChange) {
        fn zone_of(node: Option<&Object>) -> Option<&String> {
            node?.meta().labels.get(ZONE_LABEL)
        }
        let (revision, before) = (change.revision, change.before.as_ref());
        if let Some((node, is_suspected)) = change.suspicion() {
            match is_suspected {
                true => self.suspected_nodes.insert(node.to_owned()),
                false => self.suspected_nodes.remove(node),
            };
        }
        match change.object() {
            Some(Object::Pod(_)) => {
                let (key, previous_uid) =
                    (change.key.clone(), before.map(|it| it.meta().uid.clone()));
                let change = PodChange { revision, key, previous_uid };
                Arc::make_mut(&mut self.pod_changes).push(change, self.pods.len());
            }
            Some(Object::Node(_)) if zone_of(before) != zone_of(change.after.as_ref()) => {
                self.node_zones_revision = revision;
            }
            _ => {}
        }
    }

    /// All pod changes after `revision`, oldest first, or `None` if they are no longer known.
    pub fn pod_changes_after(
        &self,
        revision: Revision,
    ) -> Option<impl ExactSizeIterator<Item = &PodChange>> {
        self.pod_changes.after(revision).filter(|_| revision <= self.revision)
    }

    /// Must be called on a cache that was filled from a list, because it has not seen the deletions before the list.
    pub fn clear_pod_changes(&mut self) {
        self.pod_changes = Arc::new(PodChangeLog::starting_after(self.revision));
    }

    /// The names of the nodes for which [`Node::is_suspected`] is true.
    pub fn suspected_nodes(&self) -> &BTreeSet<String> {
        &self.suspected_nodes
    }

    /// The revision at which any node's zone label last changed.
    pub fn node_zones_revision(&self) -> Revision {
        self.node_zones_revision
    }

    /// The metadata of an object of any kind.
    pub fn meta(&self, key: &Key) -> Option<&Arc<Meta>> {
        self.graph.objects.get(key).map(Object::meta)
    }

    pub fn object(&self, key: &Key) -> Option<&Object> {
        self.graph.objects.get(key)
    }

    /// All objects, sorted by key.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.graph.objects.values()
    }

    /// The metadata of all objects in a namespace, sorted by key.
    pub fn contents<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<Meta>> {
        let range_from = move |text: &str| {
            self.graph.objects.range::<str, _>((Bound::Included(text), Bound::Unbounded))
        };
        // Visit one key per resource. `0` follows `/` in ASCII, so this seeks past the current resource's prefix.
        let resources = std::iter::successors(self.graph.objects.keys().next(), move |it| {
            let prefix = Key::resource_prefix(it.group(), it.resource());
            range_from(&format!("{}0", &prefix[..prefix.len() - 1])).next().map(|it| it.0)
        });
        resources.filter(move |_| !namespace.is_empty()).flat_map(move |it| {
            let prefix = Key::namespace_prefix(it.group(), it.resource(), namespace);
            range_from(&prefix)
                .take_while(move |it| it.0.as_str().starts_with(&prefix))
                .map(|it| it.1.meta())
        })
    }

    /// All objects of a resource, sorted by key.
    pub fn of_resource<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Meta>> {
        let prefix = Key::resource_prefix(group, resource);
        let from = (Bound::Included(prefix.as_str()), Bound::Unbounded);
        self.graph
            .objects
            .range::<str, _>(from)
            .map(|(_, it)| it.meta())
            .take_while(move |it| it.key.group() == group && it.key.resource() == resource)
    }

    /// The API object with this UID.
    pub fn by_uid(&self, uid: &Uid) -> Option<&Arc<Meta>> {
        self.meta(self.graph.by_uid.get(&HashedUid::of(uid))?)
    }

    /// All objects with an owner reference to `uid`, whether or not the owner exists.
    pub fn dependents(&self, uid: &Uid) -> impl Iterator<Item = &Arc<Meta>> {
        self.graph.dependents.get(uid).into_iter().flatten().filter_map(|it| self.meta(it))
    }

    /// Resolves an owner reference of an object in `namespace` to the owner's key and API version. Returns `None` if
    /// the kind is unknown, or if a cluster-scoped object references a namespaced kind.
    pub fn owner_key(&self, owner: &OwnerRef, namespace: &str) -> Option<(Key, String)> {
        let group = kinds::group_of(&owner.api_version);
        let (resource, version, namespaced) = match kinds::by_kind(group, &owner.kind) {
            Some(mapping) => (mapping.resource, mapping.version, mapping.namespaced),
            None => self
                .resolve_from_crd(group, &owner.kind)
                .or_else(|| self.resolve_from_objects(group, &owner.kind))?,
        };
        if namespaced && namespace.is_empty() {
            return None;
        }
        let namespace = if namespaced { namespace } else { "" };
        let key = Key::new(group, resource, namespace, &owner.name).ok()?;
        Some((key, version.to_owned()))
    }

    /// Returns (resource, version, is namespaced) of a kind defined by a CRD.
    fn resolve_from_crd(&self, group: &str, kind: &str) -> Option<(&str, &str, bool)> {
        let mut crds = self.definitions.iter();
        let it = crds.find(|it| it.group == group && it.accepted.kind == kind)?;
        Some((it.accepted.plural.as_str(), it.served.first()?.as_str(), it.is_namespaced))
    }

    /// Like `resolve_from_crd`, but derived from the objects seen so far.
    fn resolve_from_objects(&self, group: &str, kind: &str) -> Option<(&str, &str, bool)> {
        let resource = self.graph.custom_resources.get(&(group.to_owned(), kind.to_owned()))?;
        let is_namespaced = |it: &Arc<Meta>| !it.key.namespace().is_empty();
        let namespaced = self.of_resource(group, &resource.0).next().is_some_and(is_namespaced);
        Some((resource.0.as_str(), resource.1.as_str(), namespaced))
    }

    /// The API version to use in requests for this object.
    pub fn version_of(&self, key: &Key) -> String {
        if let Some(mapping) = kinds::by_resource(key.group(), key.resource()) {
            return mapping.version.to_owned();
        }
        // The storage version may not be served.
        let served = definitions::key_of(key.group(), key.resource())
            .and_then(|it| self.definitions.get(&it))
            .and_then(|it| it.served.first());
        if let Some(version) = served {
            return version.clone();
        }
        match self.meta(key) {
            Some(meta) if !meta.api_version.is_empty() => {
                kinds::version_of(&meta.api_version).to_owned()
            }
            _ => "v1".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests;
