//! Service addresses and node ports: each is a key of its own, taken and given back with the Service.
//!
//! Two Services can't have one address because both would create the same key, and a transaction holds the Service
//! and its keys. There is no allocator to repair, and no bitmap to disagree with the objects. What is free is tried
//! at random on the local state; a lost race is decided again. `/kactor.internal/clusterips//10.96.0.10` and
//! `/kactor.internal/nodeports//30080` hold `{"service":"namespace/name"}` under the Service's uid.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kactor_objects::kinds::service::{is_checked, wants_cluster_ip, wants_node_ports};
use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_objects::{FieldError, Path, meta, tree};
use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Key, Precondition, Value as StoreValue, Write};
use serde_json::{Value, json};

use self::families::{ADDRESSES, FAMILIES};
use crate::api::Api;
use crate::delete::remove_owned;
use crate::service_range::{FamilyRange, family_of};

mod families;
pub(crate) mod ip_address;

/// The group of keys that the API keeps for itself; no kind has it.
pub const INTERNAL_GROUP: &str = "kactor.internal";
/// Random tries before every address is tried in order.
const TRIES: u32 = 32;

/// The key that every binding to the node and every end of a pod on it touches; the scheduler guards on its revision.
pub fn allocation_key(node: &str) -> Option<Key> {
    Key::new(INTERNAL_GROUP, "allocations", "", node).ok()
}

/// Fills in what the Service needs and gives the writes that take it, and give back what `old` no longer needs.
pub(crate) fn service(
    api: &Api,
    kind: &Kind,
    old: Option<&Value>,
    new: &mut Value,
) -> Result<Vec<Write>, Status> {
    let mut errors = families::settle(api.config().service_range, old, new);
    let held = old.map(|it| held_before(api, it)).unwrap_or_default();
    let named = tree::list(new, "spec.ports").iter();
    let mut taken: BTreeSet<Key> =
        named.filter_map(|it| port_key(tree::integer(it, "nodePort")?)).collect();
    if wants_cluster_ip(new) && errors.is_empty() {
        assign_addresses(api, kind, new, &held, &mut errors)?;
    }
    // A port that is asked for by number is not given to a field that takes any.
    let asks_for_health_port = is_checked(new) && health_key(new).is_some();
    if asks_for_health_port {
        assign_health_port(api, new, &held, &taken)?;
        taken.extend(health_key(new));
    }
    if wants_node_ports(new) {
        assign_ports(api, kind, new, &held, &mut taken, &mut errors)?;
    }
    if is_checked(new) && !asks_for_health_port {
        assign_health_port(api, new, &held, &taken)?;
    }
    if !errors.is_empty() {
        return Err(Status::invalid(kind, meta::name(new), &errors));
    }
    let wanted = held_by(new);
    let uid = Uid::from(meta::uid(new));
    let owner = json!({"service": meta::full_name(new)}).to_string();
    let put = |key: &Key| Write::Put {
        key: key.clone(),
        precondition: Precondition::Absent,
        value: StoreValue {
            storage_version: 1,
            flags: 0,
            uid: uid.clone(),
            body: owner.clone().into(),
        },
        expires_at: None,
    };
    let mut writes: Vec<Write> = wanted.difference(&held).map(put).collect();
    writes.extend(held.difference(&wanted).map(|key| remove_owned(key.clone(), uid.as_str())));
    let had = old.map(addresses).unwrap_or_default();
    writes.extend(ip_address::follow(api, new, &had, &addresses(new))?);
    Ok(writes)
}

/// Gives back everything that a deleted Service held.
pub(crate) fn release_service(api: &Api, old: &Value) -> Vec<Write> {
    let held = held_before(api, old).into_iter().map(|key| remove_owned(key, meta::uid(old)));
    held.chain(ip_address::release(api, old, addresses(old).iter())).collect()
}

/// The keys that a stored Service holds. Earlier releases stored a health check's port without taking it.
fn held_before(api: &Api, old: &Value) -> BTreeSet<Key> {
    let mut keys = held_by(old);
    if let Some(key) = health_key(old) {
        let ours = api.store().get(&key).is_some_and(|it| it.value.uid.as_str() == meta::uid(old));
        if !ours {
            keys.remove(&key);
        }
    }
    keys
}

/// The keys of what the Service names.
fn held_by(service: &Value) -> BTreeSet<Key> {
    let mut keys: BTreeSet<Key> = addresses(service).into_iter().filter_map(address_key).collect();
    for port in tree::list(service, "spec.ports") {
        let port = tree::integer(port, "nodePort").filter(|it| *it > 0);
        keys.extend(port.and_then(port_key));
    }
    keys.extend(health_key(service));
    keys
}

/// The cluster's addresses that the Service has.
pub(crate) fn addresses(service: &Value) -> BTreeSet<IpAddr> {
    let all = tree::list(service, "spec.clusterIPs").iter().filter_map(Value::as_str);
    let first = tree::text(service, "spec.clusterIP");
    all.chain([first]).filter_map(|it| it.parse().ok()).collect()
}

fn health_key(service: &Value) -> Option<Key> {
    tree::integer(service, "spec.healthCheckNodePort").filter(|it| *it > 0).and_then(port_key)
}

fn address_key(address: IpAddr) -> Option<Key> {
    Key::new(INTERNAL_GROUP, "clusterips", "", &address.to_string()).ok()
}

fn port_key(port: i64) -> Option<Key> {
    Key::new(INTERNAL_GROUP, "nodeports", "", &port.to_string()).ok()
}

/// One address for each of the Service's families: the one that it names, or any.
fn assign_addresses(
    api: &Api,
    kind: &Kind,
    new: &mut Value,
    held: &BTreeSet<Key>,
    errors: &mut Vec<FieldError>,
) -> Result<(), Status> {
    let ranges = api.config().service_range;
    let range_of = |family: &str| ranges.families().find(|it| it.family() == family);
    let free = |address: IpAddr| {
        address_key(address).is_some_and(|key| {
            let is_free =
                || api.store().get(&key).is_none() && ip_address::find(api, address).is_none();
            held.contains(&key) || is_free()
        })
    };
    let n_families = ranges.families().count();
    let named = tree::list(new, ADDRESSES).iter().filter_map(Value::as_str).take(n_families);
    let mut given: Vec<String> = named.map(str::to_owned).collect();
    for wanted in &given {
        let address = wanted.parse::<IpAddr>().ok();
        let why = match address.filter(|it| ranges.contains(*it)) {
            Some(it) if free(it) => continue,
            Some(_) => "provided IP is already allocated".to_owned(),
            None => {
                let range = address.and_then(|it| range_of(family_of(it)));
                let range = range.map_or(ranges.to_string(), |it| it.to_string());
                format!(
                    "the provided IP is not in the valid range. The range of valid IPs is {range}"
                )
            }
        };
        let detail = format!("failed to allocate IP {wanted}: {why}");
        errors.push(FieldError::invalid(Path::new(ADDRESSES), given.clone(), detail));
    }
    let open = tree::list(new, FAMILIES).iter().take(n_families).skip(given.len());
    for range in open.filter_map(|it| range_of(it.as_str()?)) {
        let address = candidates(api, range).find(|it| free(*it)).ok_or_else(|| {
            Status::internal(&format!(
                "failed to allocate a serviceIP for {}: range {range} is full",
                kind.kind
            ))
        })?;
        given.push(address.to_string());
    }
    if let Some(first) = given.first() {
        tree::put(new, "spec.clusterIP", first.as_str());
        tree::put(new, ADDRESSES, given);
    }
    Ok(())
}

/// Addresses that people choose lie in the lower band, which is drawn from only when the rest is taken.
fn candidates(api: &Api, range: FamilyRange) -> impl Iterator<Item = IpAddr> + '_ {
    let (band, size) = (u64::from(range.static_band()), range.size());
    let random = (0..TRIES).map(move |_| band + api.env().random_u64() % (size - band));
    random.chain(band..size).chain(1..band).map(move |it| range.nth(it))
}

/// The port on which every node says whether it has endpoints of the Service.
fn assign_health_port(
    api: &Api,
    new: &mut Value,
    held: &BTreeSet<Key>,
    taken: &BTreeSet<Key>,
) -> Result<(), Status> {
    let range = api.config().node_ports.clone();
    let (first, last) = (i64::from(*range.start()), i64::from(*range.end()));
    let free = |port: i64| {
        port_key(port).is_some_and(|key| {
            !taken.contains(&key) && (held.contains(&key) || api.store().get(&key).is_none())
        })
    };
    let wanted = tree::integer(new, "spec.healthCheckNodePort").unwrap_or(0);
    if wanted > 0 {
        let why = match (first..=last).contains(&wanted) {
            true if free(wanted) => return Ok(()),
            true => "provided port is already allocated".to_owned(),
            false => format!(
                "provided port is not in the valid range. The range of valid ports is {first}-{last}"
            ),
        };
        return Err(Status::internal(&format!(
            "failed to allocate requested HealthCheck NodePort {wanted}: {why}"
        )));
    }
    let span = (last - first + 1).unsigned_abs();
    let random = (0..TRIES).map(|_| first + (api.env().random_u64() % span) as i64);
    let found = random.chain(first..=last).find(|it| free(*it)).ok_or_else(|| {
        Status::internal("failed to allocate a HealthCheck NodePort 0: range is full")
    })?;
    tree::put(new, "spec.healthCheckNodePort", found);
    Ok(())
}

fn assign_ports(
    api: &Api,
    kind: &Kind,
    new: &mut Value,
    held: &BTreeSet<Key>,
    taken: &mut BTreeSet<Key>,
    errors: &mut Vec<FieldError>,
) -> Result<(), Status> {
    let is_new = held.is_empty();
    let range = api.config().node_ports.clone();
    let (first, last) = (i64::from(*range.start()), i64::from(*range.end()));
    let free = |port: i64| {
        port_key(port).is_some_and(|key| held.contains(&key) || api.store().get(&key).is_none())
    };
    let name = meta::name(new).to_owned();
    // Of a new Service, protocols with one port have one node port, as upstream.
    let mut given: BTreeMap<i64, i64> = BTreeMap::new();
    for port in tree::list(new, "spec.ports").iter().rev().filter(|_| is_new) {
        let node_port = tree::integer(port, "nodePort").filter(|it| *it > 0);
        given.extend(tree::integer(port, "port").zip(node_port));
    }
    for (index, port) in tree::each_mut(new, "spec.ports").enumerate() {
        let number = tree::integer(port, "port").unwrap_or(0);
        let path = Path::new("spec.ports").index(index).child("nodePort");
        match tree::integer(port, "nodePort").filter(|it| *it > 0) {
            Some(wanted) if !(first..=last).contains(&wanted) => {
                let detail = format!(
                    "provided port is not in the valid range. The range of valid ports is {first}-{last}"
                );
                errors.push(FieldError::invalid(path, wanted, detail));
            }
            Some(wanted) if !free(wanted) => {
                errors.push(FieldError::invalid(
                    path,
                    wanted,
                    "provided port is already allocated",
                ));
            }
            Some(_) => {}
            None if given.contains_key(&number) => tree::put(port, "nodePort", given[&number]),
            None => {
                let span = last - first + 1;
                let random = (0..TRIES)
                    .map(|_| first + (api.env().random_u64() % span.unsigned_abs()) as i64);
                let unused =
                    |it: &i64| free(*it) && port_key(*it).is_some_and(|key| !taken.contains(&key));
                let found = random.chain(first..=last).find(unused).ok_or_else(|| {
                    Status::internal(&format!(
                        "failed to allocate a nodePort for {} {name}: range is full",
                        kind.kind
                    ))
                })?;
                taken.extend(port_key(found));
                tree::put(port, "nodePort", found);
                if is_new {
                    given.insert(number, found);
                }
            }
        }
    }
    Ok(())
}
