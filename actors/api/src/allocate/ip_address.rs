//! IPAddress objects, which show clients the cluster IPs that are allocated to Services.
//!
//! They are created and deleted in their Service's transaction, with the name and labels that Kubernetes' allocator
//! uses. A manually created IPAddress reserves its address. An IPAddress with finalizers is never removed.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kactor_json::{Value, json};
use kactor_model::well_known::IP_ADDRESS_MANAGED_BY_LABEL;
use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Key, Precondition, StoreValue, Write};
use kactor_store::StoredObject;

use super::ServiceAllocator;
use crate::representation::{storage_of, to_json_bytes};
use crate::service_range::family_of;

const IP_FAMILY_LABEL: &str = "ipaddress.kubernetes.io/ip-family";
const MANAGER: &str = "ipallocator.k8s.io";

/// Returns the IPAddress for this address, regardless of its creator.
pub(crate) fn find(allocator: &ServiceAllocator, address: IpAddr) -> Option<StoredObject> {
    allocator.store.get(&key(address)?)
}

/// Returns all IPAddresses, regardless of their creator.
pub(crate) fn list(allocator: &ServiceAllocator) -> Vec<Value> {
    let prefix = Key::resource_prefix("networking.k8s.io", "ipaddresses");
    let page = allocator.store.range(&prefix, None, usize::MAX, None);
    let stored = page.map(|it| it.items).unwrap_or_default().into_iter();
    stored.filter_map(|it| serde_json::from_slice(&it.value.body).ok()).collect()
}

/// Returns the writes that create IPAddresses for the Service's current IPs and delete those for its previous IPs.
pub(super) fn sync(
    allocator: &ServiceAllocator,
    service: &Value,
    previous: &BTreeSet<IpAddr>,
    current: &BTreeSet<IpAddr>,
) -> Result<Vec<Write>, Status> {
    let mut writes = Vec::new();
    for address in current.iter().filter(|it| find(allocator, **it).is_none()) {
        writes.extend(create(allocator, service, *address)?);
    }
    writes.extend(release(allocator, service, previous.difference(current)));
    Ok(writes)
}

/// Returns the writes that delete the Service's IPAddresses for these addresses.
pub(super) fn release<'a>(
    allocator: &ServiceAllocator,
    service: &Value,
    addresses: impl Iterator<Item = &'a IpAddr>,
) -> Vec<Write> {
    let remove = |stored: StoredObject| {
        let address = kactor_json::parse(&stored.value.body).ok()?;
        let is_owned = meta::label(&address, IP_ADDRESS_MANAGED_BY_LABEL) == Some(MANAGER)
            && json::get(&address, "spec.parentRef") == &parent_ref(service);
        let precondition = Precondition::UidAndRevision(stored.value.uid, stored.modified);
        (is_owned && meta::finalizers(&address).is_empty())
            .then_some(Write::Delete { key: stored.key, precondition })
    };
    addresses.filter_map(|it| find(allocator, *it)).filter_map(remove).collect()
}

/// For an IPAddress that was allocated for a Service, returns the Service's namespace and name, and the address.
pub(crate) fn service_ref(object: &Value) -> Option<(&str, &str, IpAddr)> {
    let parent = json::get(object, "spec.parentRef");
    let is_managed = meta::label(object, IP_ADDRESS_MANAGED_BY_LABEL) == Some(MANAGER)
        && json::text(parent, "resource") == "services";
    let address = meta::name(object).parse().ok()?;
    is_managed.then(|| (json::text(parent, "namespace"), json::text(parent, "name"), address))
}

/// Builds the IPAddress as a client would submit it.
pub(crate) fn build_object(service: &Value, address: IpAddr) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IPAddress",
        "metadata": {
            "name": address.to_string(),
            "labels": {IP_FAMILY_LABEL: family_of(address), IP_ADDRESS_MANAGED_BY_LABEL: MANAGER},
        },
        "spec": {"parentRef": parent_ref(service)},
    })
}

fn parent_ref(service: &Value) -> Value {
    let (namespace, name) = (meta::namespace(service), meta::name(service));
    json!({"resource": "services", "namespace": namespace, "name": name})
}

fn create(
    allocator: &ServiceAllocator,
    service: &Value,
    address: IpAddr,
) -> Result<Option<Write>, Status> {
    let mut object = build_object(service, address);
    let uid = Uid::from(allocator.env.random_uuid());
    meta::set_uid(&mut object, &uid);
    json::set(&mut object, "metadata.creationTimestamp", allocator.env.wall().rfc3339());
    let storage_version = storage_of(kind())?.version;
    let value = StoreValue { storage_version, flags: 0, uid, body: to_json_bytes(&object).into() };
    let precondition = Precondition::Absent;
    Ok(key(address).map(|key| Write::Put { key, precondition, value, expires_at: None }))
}

fn kind() -> &'static Kind {
    kactor_objects::registry()
        .by_api_version("networking.k8s.io/v1", "IPAddress")
        .expect("IPAddress is a built-in kind")
}

fn key(address: IpAddr) -> Option<Key> {
    Key::new("networking.k8s.io", "ipaddresses", "", &address.to_string()).ok()
}
