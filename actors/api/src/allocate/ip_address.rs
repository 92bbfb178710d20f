//! IPAddresses of Services: what clients see of the addresses that are given out.
//!
//! They are written and removed in their Service's transaction, with the name and labels that Kubernetes' allocator gives
//! them. One that somebody made by hand keeps its address from Services. Invariant: what has finalizers is not removed.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_objects::{meta, tree};
use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Key, Precondition, Value as StoreValue, Write};
use kactor_store::Stored;
use serde_json::{Value, json};

use crate::api::Api;
use crate::representation::{print, stored_row};
use crate::service_range::family_of;

const FAMILY: &str = "ipaddress.kubernetes.io/ip-family";
const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
const MANAGER: &str = "ipallocator.k8s.io";

/// The IPAddress of that name, whoever made it.
pub(crate) fn find(api: &Api, address: IpAddr) -> Option<Stored> {
    api.store().get(&key(address)?)
}

/// Those that are here, whoever made them.
pub(crate) fn all(api: &Api) -> Vec<Value> {
    let prefix = Key::resource_prefix("networking.k8s.io", "ipaddresses");
    let page = api.store().range(&prefix, None, usize::MAX, None);
    let all = page.map(|it| it.items).unwrap_or_default().into_iter();
    all.filter_map(|it| serde_json::from_slice(&it.value.body).ok()).collect()
}

/// The writes that leave the Service an IPAddress for each address that it has, and none for one that it had.
pub(super) fn follow(
    api: &Api,
    service: &Value,
    had: &BTreeSet<IpAddr>,
    has: &BTreeSet<IpAddr>,
) -> Result<Vec<Write>, Status> {
    let mut writes = Vec::new();
    for address in has.iter().filter(|it| find(api, **it).is_none()) {
        writes.extend(create(api, service, *address)?);
    }
    writes.extend(release(api, service, had.difference(has)));
    Ok(writes)
}

/// The writes that remove the Service's IPAddresses of these addresses.
pub(super) fn release<'a>(
    api: &Api,
    service: &Value,
    addresses: impl Iterator<Item = &'a IpAddr>,
) -> Vec<Write> {
    let remove = |stored: Stored| {
        let address: Value = serde_json::from_slice(&stored.value.body).ok()?;
        let is_its = meta::label(&address, MANAGED_BY) == Some(MANAGER)
            && tree::at(&address, "spec.parentRef") == &parent(service);
        let precondition = Precondition::UidAndRevision(stored.value.uid, stored.modified);
        (is_its && meta::finalizers(&address).is_empty())
            .then_some(Write::Delete { key: stored.key, precondition })
    };
    addresses.filter_map(|it| find(api, *it)).filter_map(remove).collect()
}

/// Of an IPAddress that came with a Service: that one's namespace and name, and the address.
pub(crate) fn place(object: &Value) -> Option<(&str, &str, IpAddr)> {
    let parent = tree::at(object, "spec.parentRef");
    let came_along = meta::label(object, MANAGED_BY) == Some(MANAGER)
        && tree::text(parent, "resource") == "services";
    let address = meta::name(object).parse().ok()?;
    came_along.then(|| (tree::text(parent, "namespace"), tree::text(parent, "name"), address))
}

/// The IPAddress as a client would write it.
pub(crate) fn object(service: &Value, address: IpAddr) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IPAddress",
        "metadata": {
            "name": address.to_string(),
            "labels": {FAMILY: family_of(address), MANAGED_BY: MANAGER},
        },
        "spec": {"parentRef": parent(service)},
    })
}

fn parent(service: &Value) -> Value {
    let (namespace, name) = (meta::namespace(service), meta::name(service));
    json!({"resource": "services", "namespace": namespace, "name": name})
}

fn create(api: &Api, service: &Value, address: IpAddr) -> Result<Option<Write>, Status> {
    let mut object = object(service, address);
    let uid = Uid::from(api.env().random_uuid());
    meta::put_uid(&mut object, &uid);
    tree::put(&mut object, "metadata.creationTimestamp", api.env().wall().rfc3339());
    let storage_version = stored_row(kind())?.version;
    let value = StoreValue { storage_version, flags: 0, uid, body: print(&object).into() };
    let precondition = Precondition::Absent;
    Ok(key(address).map(|key| Write::Put { key, precondition, value, expires_at: None }))
}

fn kind() -> &'static Kind {
    kactor_objects::registry()
        .by_api_version("networking.k8s.io/v1", "IPAddress")
        .expect("it is a built-in kind")
}

fn key(address: IpAddr) -> Option<Key> {
    Key::new("networking.k8s.io", "ipaddresses", "", &address.to_string()).ok()
}
