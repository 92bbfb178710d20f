//! Topology-aware hints (`service.kubernetes.io/topology-mode: Auto`): each zone gets endpoints in proportion to its
//! share of the CPU.
//!
//! The preconditions and the overload limit are those of Kubernetes' staging/src/k8s.io/endpointslice/topologycache. If
//! they are not met, there are no hints and nodes use all endpoints. An endpoint serves its own zone unless that zone
//! has more than its share.

use std::collections::BTreeMap;

use kactor_cache::{ClusterCache, Condition, Node, Object, ObjectChange, Service};
use serde_json::{Value, json};

use super::desired::ZONE;

/// The deprecated annotation comes first and takes precedence.
const ANNOTATIONS: [&str; 2] =
    ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
/// Nodes with these labels are ignored, because few clients run there.
const EXCLUDED_NODE_LABELS: [&str; 2] =
    ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// The maximum load of an endpoint, as a percentage of an even share.
const LOAD_PERCENT_MAX: i128 = 120;

/// Whether the Service enables topology-aware hints, which override `trafficDistribution`.
pub(super) fn is_enabled(service: &Service) -> bool {
    let mode = ANNOTATIONS.iter().find_map(|it| service.meta.annotation(it));
    matches!(mode, Some("Auto" | "auto"))
}

/// Whether a node's zone or CPU weight changed. Heartbeats do not count.
pub(super) fn has_node_weight_changed(change: &ObjectChange) -> bool {
    fn weight_of(state: &Option<Object>) -> Option<(Option<&str>, i64)> {
        match state {
            Some(Object::Node(it)) => weight(it),
            _ => None,
        }
    }
    weight_of(&change.before) != weight_of(&change.after)
}

/// Assigns a zone hint to every ready endpoint, or returns why hints are disabled.
pub(super) fn assign_hints<'a>(
    cache: &ClusterCache,
    endpoints: impl Iterator<Item = &'a mut Value>,
) -> Result<(), String> {
    let ready: Vec<&mut Value> = endpoints.filter(|it| it["conditions"]["ready"] == true).collect();
    let endpoint_zones = ready.iter().map(|it| it["zone"].as_str().map(str::to_owned));
    let endpoint_zones: Vec<String> =
        endpoint_zones.collect::<Option<_>>().ok_or("an endpoint has no zone")?;
    let mut quota = zone_quotas(&cpu_by_zone(cache)?, &endpoint_zones)?;
    let stays = |zone: &String| {
        let remaining = quota.get_mut(zone.as_str()).filter(|it| **it > 0);
        remaining.map(|it| *it -= 1).is_some()
    };
    let keeps_own_zone: Vec<bool> = endpoint_zones.iter().map(stays).collect();
    let mut unfilled = quota.iter().flat_map(|(zone, n)| (0..*n).map(move |_| *zone));
    for ((endpoint, own_zone), stays) in ready.into_iter().zip(&endpoint_zones).zip(keeps_own_zone)
    {
        let zone = if stays {
            own_zone.as_str()
        } else {
            unfilled.next().expect("the zone quotas add up to the number of endpoints")
        };
        endpoint["hints"] = json!({"forZones": [{"name": zone}]});
    }
    Ok(())
}

/// The zone and CPU millicores of a ready, non-excluded node.
fn weight(node: &Node) -> Option<(Option<&str>, i64)> {
    let labels = &node.meta.labels;
    let is_counted = node.ready().is_some_and(Condition::is_true)
        && !EXCLUDED_NODE_LABELS.iter().any(|it| labels.contains_key(*it));
    let zone = labels.get(ZONE).map(String::as_str).filter(|it| !it.is_empty());
    is_counted.then(|| (zone, node.allocatable.get("cpu")))
}

fn cpu_by_zone(cache: &ClusterCache) -> Result<BTreeMap<&str, i128>, String> {
    let mut cpu_by_zone = BTreeMap::new();
    for node in cache.nodes().iter() {
        match weight(node) {
            None => {}
            Some((Some(zone), cpu)) if cpu > 0 => {
                *cpu_by_zone.entry(zone).or_default() += i128::from(cpu)
            }
            Some(_) => {
                return Err(format!(
                    "node {} has no label {ZONE} or no allocatable CPU",
                    node.name()
                ));
            }
        }
    }
    if cpu_by_zone.len() < 2 {
        return Err("the ready non-control-plane nodes are in fewer than two zones".into());
    }
    Ok(cpu_by_zone)
}

/// Computes the number of endpoints for each zone. `endpoint_zones` lists the endpoints' own zones.
fn zone_quotas<'a>(
    cpu_by_zone: &BTreeMap<&'a str, i128>,
    endpoint_zones: &[String],
) -> Result<BTreeMap<&'a str, i128>, String> {
    let total_cpu: i128 = cpu_by_zone.values().sum();
    let n_endpoints = i128::try_from(endpoint_zones.len()).expect("a length fits in i128");
    let minimum =
        |cpu: i128| ((cpu * n_endpoints * 100 - 1) / (total_cpu * LOAD_PERCENT_MAX) + 1).max(1);
    let mut quotas: BTreeMap<&str, i128> =
        cpu_by_zone.iter().map(|(zone, it)| (*zone, minimum(*it))).collect();
    let n_assigned: i128 = quotas.values().sum();
    if n_assigned > n_endpoints {
        let n_zones = quotas.len();
        return Err(format!(
            "{n_endpoints} ready endpoints are too few to balance traffic across {n_zones} zones"
        ));
    }
    let n_local = |zone: &str| endpoint_zones.iter().filter(|it| *it == zone).count();
    let n_local: BTreeMap<&str, usize> = cpu_by_zone.keys().map(|it| (*it, n_local(it))).collect();
    for _ in n_assigned..n_endpoints {
        let deficit = |zone: &str, n_assigned_to_zone: i128| {
            cpu_by_zone[zone] * n_endpoints - n_assigned_to_zone * total_cpu
        };
        let largest_deficit = quotas.iter_mut().max_by_key(|(zone, n_assigned_to_zone)| {
            (deficit(zone, **n_assigned_to_zone), n_local[**zone])
        });
        *largest_deficit.expect("there are at least two zones").1 += 1;
    }
    Ok(quotas)
}
