//! The cached fields and kinds that do not fit the released scheduler plugin API.
//!
//! Plugins build the released projections with literals and match `Object` exhaustively, so neither can grow. An
//! `ObjectChange` therefore does not carry this data: look it up by the change's key. The cache may be newer than the
//! change, and no longer has the state before it.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_protocol::Revision;
use kactor_protocol::store::Key;
use serde_json::Value;

use super::{ClusterCache, Object};
use crate::device_taint_rules::DeviceTaintRule;
use crate::extended_requests::PodExtendedResources;
use crate::meta::Meta;
use crate::nodes::{Node, NodeBoot};
use crate::pods::Pod;
use crate::storage_migrations::StorageVersionMigration;
use crate::table::{Projected, Table};
use crate::trust_bundles::TrustBundle;
use crate::{json, quantity, watches};

/// One field of a released projection, for the objects in which it is set.
type FieldTable<V> = Arc<BTreeMap<Key, V>>;

#[derive(Debug, Clone, Default)]
pub(super) struct SideTables {
    claim_conditions: FieldTable<Arc<[Value]>>,
    clone_sources: FieldTable<Key>,
    service_conditions: FieldTable<Arc<[Value]>>,
    extended_resources: FieldTable<Arc<PodExtendedResources>>,
    shared_counters: FieldTable<Arc<[Value]>>,
    required_drivers: FieldTable<bool>,
    installed_drivers: FieldTable<Arc<[String]>>,
    total_capacities: FieldTable<i64>,
    boots: FieldTable<NodeBoot>,
    device_taint_rules: Arc<Table<DeviceTaintRule>>,
    storage_migrations: Arc<Table<StorageVersionMigration>>,
    trust_bundles: Arc<Table<TrustBundle>>,
}

impl SideTables {
    /// `current` is the object's projection and its body, or `None` for a deletion.
    pub(super) fn apply(&mut self, key: &Key, current: Option<(&Object, &Value)>) {
        match (key.group(), key.resource()) {
            watches::PODS => {
                let parsed = current.and_then(|(object, body)| {
                    PodExtendedResources::parse(body, &object.as_pod()?.spec.requests)
                });
                set_field(&mut self.extended_resources, key, parsed.map(Arc::new));
            }
            watches::NODES => {
                let boot = current.and_then(|(object, body)| {
                    NodeBoot::next(self.boots.get(key), object.meta().revision, body)
                });
                set_field(&mut self.boots, key, boot);
            }
            watches::PVCS => {
                let conditions =
                    current.and_then(|it| shared(json::list(it.1, "/status/conditions")));
                set_field(&mut self.claim_conditions, key, conditions);
                let source = current.and_then(|it| clone_source(key, it.1));
                set_field(&mut self.clone_sources, key, source);
            }
            watches::SERVICES => {
                let conditions =
                    current.and_then(|it| shared(json::list(it.1, "/status/conditions")));
                set_field(&mut self.service_conditions, key, conditions);
            }
            watches::RESOURCE_SLICES => {
                let counters =
                    current.and_then(|it| shared(json::list(it.1, "/spec/sharedCounters")));
                set_field(&mut self.shared_counters, key, counters);
            }
            watches::CSI_DRIVERS => {
                let is_required = current
                    .is_some_and(|it| json::is_true(it.1, "/spec/preventPodSchedulingIfMissing"));
                set_field(&mut self.required_drivers, key, is_required.then_some(true));
            }
            watches::CSI_NODES => {
                let names = current.and_then(|it| driver_names(it.1));
                set_field(&mut self.installed_drivers, key, names);
            }
            watches::CSI_STORAGE_CAPACITIES => {
                let bytes = current.and_then(|it| total_capacity(it.1));
                set_field(&mut self.total_capacities, key, bytes);
            }
            watches::DEVICE_TAINT_RULES => {
                set_object(&mut self.device_taint_rules, key, current, DeviceTaintRule::parse);
            }
            watches::STORAGE_MIGRATIONS => {
                set_object(
                    &mut self.storage_migrations,
                    key,
                    current,
                    StorageVersionMigration::parse,
                );
            }
            watches::TRUST_BUNDLES => {
                set_object(&mut self.trust_bundles, key, current, TrustBundle::parse);
            }
            _ => {}
        }
    }
}

fn shared(list: &[Value]) -> Option<Arc<[Value]>> {
    (!list.is_empty()).then(|| Arc::from(list))
}

/// The PVC in the `dataSource` of a PVC that has no volume yet. It is always in the same namespace.
fn clone_source(key: &Key, claim: &Value) -> Option<Key> {
    let is_pending_clone = json::text(claim, "/spec/dataSource/kind") == "PersistentVolumeClaim"
        && json::text(claim, "/spec/dataSource/apiGroup").is_empty()
        && json::text(claim, "/spec/volumeName").is_empty();
    let name = is_pending_clone.then(|| json::text(claim, "/spec/dataSource/name"))?;
    Key::new("", key.resource(), key.namespace(), name).ok()
}

fn driver_names(csi_node: &Value) -> Option<Arc<[String]>> {
    let drivers = json::list(csi_node, "/spec/drivers");
    let names = drivers.iter().map(|it| json::text(it, "/name").to_owned());
    (!drivers.is_empty()).then(|| names.collect())
}

fn total_capacity(capacity: &Value) -> Option<i64> {
    json::find(capacity, "/maximumVolumeSize")?;
    quantity::parse(json::find(capacity, "/capacity")?.as_str()?, 1)
}

fn set_field<V: Clone>(table: &mut FieldTable<V>, key: &Key, value: Option<V>) {
    if let Some(value) = value {
        Arc::make_mut(table).insert(key.clone(), value);
    } else if table.contains_key(key) {
        Arc::make_mut(table).remove(key);
    }
}

fn set_object<T: Projected + Clone>(
    table: &mut Arc<Table<T>>,
    key: &Key,
    current: Option<(&Object, &Value)>,
    parse: fn(Arc<Meta>, &Value) -> T,
) {
    let table = Arc::make_mut(table);
    match current {
        Some((object, body)) => table.insert(Arc::new(parse(object.meta().clone(), body))),
        None => table.remove(key),
    };
}

impl ClusterCache {
    /// Whether `apply` reads more than the metadata of the object with this key.
    pub fn reads_body(key: &Key) -> bool {
        Object::has_projection(key)
            || matches!(
                (key.group(), key.resource()),
                watches::DEVICE_TAINT_RULES | watches::STORAGE_MIGRATIONS | watches::TRUST_BUNDLES
            )
    }

    /// The `status.conditions` of a PVC.
    pub fn claim_conditions(&self, claim: &Key) -> &[Value] {
        self.side_tables.claim_conditions.get(claim).map(|it| &**it).unwrap_or_default()
    }

    /// The `status.conditions` of a Service.
    pub fn service_conditions(&self, service: &Key) -> &[Value] {
        self.side_tables.service_conditions.get(service).map(|it| &**it).unwrap_or_default()
    }

    /// `None` if the pod has no extended resources.
    pub fn extended_resources(&self, pod: &Key) -> Option<&Arc<PodExtendedResources>> {
        self.side_tables.extended_resources.get(pod)
    }

    /// The `spec.sharedCounters` of a ResourceSlice: the counter sets that the pool's devices consume from.
    pub fn shared_counters(&self, slice: &Key) -> Option<&Arc<[Value]>> {
        self.side_tables.shared_counters.get(slice)
    }

    /// The PVC that an unbound PVC is to be cloned from.
    pub fn clone_source(&self, claim: &Key) -> Option<&Key> {
        self.side_tables.clone_sources.get(claim)
    }

    /// The unbound PVCs that are to be cloned from this one.
    pub fn clones_of(&self, source: &Key) -> Vec<Key> {
        let clones = self.side_tables.clone_sources.iter();
        clones.filter(|it| it.1 == source).map(|it| it.0.clone()).collect()
    }

    /// The `spec.preventPodSchedulingIfMissing` of a CSIDriver.
    pub fn is_driver_required(&self, driver: &Key) -> bool {
        self.side_tables.required_drivers.contains_key(driver)
    }

    /// The names of a CSINode's drivers; `None` if it has none.
    pub fn installed_drivers(&self, csi_node: &Key) -> Option<&Arc<[String]>> {
        self.side_tables.installed_drivers.get(csi_node)
    }

    /// The `capacity` of a CSIStorageCapacity in bytes, if its projection holds `maximumVolumeSize` instead.
    pub fn total_capacity(&self, capacity: &Key) -> Option<i64> {
        self.side_tables.total_capacities.get(capacity).copied()
    }

    /// The pods whose status still says that they are ready, although their host has booted since it was written.
    /// Empty unless this cache has seen the Node's boot ID change.
    pub fn pods_ready_before_boot<'a>(
        &'a self,
        node: &'a Node,
    ) -> impl Iterator<Item = &'a Arc<Pod>> {
        let boot = self.side_tables.boots.get(&node.meta.key).filter(|_| node.is_kactor_host());
        let stale_through: Option<Revision> = boot.and_then(|it| it.previous_boot_through);
        stale_through.into_iter().flat_map(move |revision| {
            let pods = self.pods().on_node(node.name());
            pods.filter(move |it| it.is_ready() && it.meta.revision <= revision)
        })
    }

    pub fn device_taint_rules(&self) -> &Table<DeviceTaintRule> {
        &self.side_tables.device_taint_rules
    }

    pub fn storage_migrations(&self) -> &Table<StorageVersionMigration> {
        &self.side_tables.storage_migrations
    }

    pub fn trust_bundles(&self) -> &Table<TrustBundle> {
        &self.side_tables.trust_bundles
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{self, key_of};

    fn n_entries(cache: &ClusterCache) -> usize {
        let tables = &cache.side_tables;
        tables.claim_conditions.len()
            + tables.clone_sources.len()
            + tables.extended_resources.len()
            + tables.shared_counters.len()
            + tables.required_drivers.len()
            + tables.installed_drivers.len()
            + tables.total_capacities.len()
            + tables.device_taint_rules.len()
            + tables.trust_bundles.len()
    }

    #[test]
    fn entries_exist_only_while_their_object_has_the_data() {
        let gpu = r#"[{"name":"c","resources":{"requests":{"x.y/gpu":"1"}}}]"#;
        let gpu = format!(".spec.containers={gpu}");
        for (name, fields, n_without_fields) in [
            ("pod/p", gpu.as_str(), 0),
            ("pod/p", r#".status.extendedResourceClaimStatus={"resourceClaimName":"c"}"#, 0),
            ("pvc/c", r#".status.conditions=[{"type":"Unused"}]"#, 0),
            ("devices/s", r#".spec={"sharedCounters":[{"name":"set"}]}"#, 0),
            ("csidriver/x.io", ".spec.preventPodSchedulingIfMissing=true", 0),
            ("csinode/a", "volume-limit=x.io:1", 0),
            ("capacity/k", "size=9Gi .maximumVolumeSize=1Gi", 0),
            ("taintrule/r", "", 1),
            ("ctb/b", "", 1),
        ] {
            let line = format!("{name} {fields}");
            let mut fixture = fixture::parse(&line);
            assert_eq!(n_entries(fixture.cache()), 1, "{line}");
            assert!(ClusterCache::reads_body(&key_of(name)), "{line}");
            fixture.apply_line(name);
            assert_eq!(n_entries(fixture.cache()), n_without_fields, "{line}");
            fixture.apply_line(&line);
            fixture.delete(&key_of(name));
            assert_eq!(n_entries(fixture.cache()), 0, "{line}");
        }
    }
}
