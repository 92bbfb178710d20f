//! The order in which pods are deleted on scale-down (ActivePodsWithRanks in Kubernetes' pkg/controller).
//!
//! The criteria are, in order: unscheduled; earlier phase; not ready; lower deletion cost; more related pods on the
//! same node; ready for a shorter time; more restarts; newer. Ages are compared on a log2 scale and then by UID, so
//! that pods of similar age are deleted in pseudo-random order.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_cache::{ClusterCache, Phase, Pod, ReplicaSet, Table};
use kactor_protocol::Timestamp;

/// `related_pods` is the number of related pods per node.
pub(crate) fn deletion_order<'a>(
    active: &'a [Arc<Pod>],
    related_pods: &BTreeMap<&str, usize>,
    now: Timestamp,
) -> Vec<&'a Arc<Pod>> {
    let mut order: Vec<&Arc<Pod>> = active.iter().collect();
    order.sort_by_cached_key(|it| {
        let (ready, created) = (age(it.ready_since(), now), age(Some(it.meta.created), now));
        (rank(it, related_pods), ready, Reverse(it.restarts), created, it.meta.uid.clone())
    });
    order
}

/// Lower ranks are deleted first.
fn rank(pod: &Pod, related_pods: &BTreeMap<&str, usize>) -> (bool, u8, bool, i64, Reverse<usize>) {
    let cost = pod
        .meta
        .annotation("controller.kubernetes.io/pod-deletion-cost")
        .and_then(|it| it.parse::<i32>().ok())
        .unwrap_or(0);
    let n_related = pod.node.as_deref().and_then(|it| related_pods.get(it)).copied().unwrap_or(0);
    let progress = match pod.phase {
        Phase::Pending => 0,
        Phase::Unknown => 1,
        _ => 2,
    };
    (pod.node.is_some(), progress, pod.is_ready(), i64::from(cost), Reverse(n_related))
}

/// Counts, per node, the active pods of this ReplicaSet and of its owner's other ReplicaSets.
pub(super) fn related_pods_per_node<'a>(
    replica_sets: &'a Table<ReplicaSet>,
    replica_set: &ReplicaSet,
    cache: &'a ClusterCache,
) -> BTreeMap<&'a str, usize> {
    let namespace = replica_set.meta.namespace();
    let related_sets: Vec<&Arc<ReplicaSet>> = match replica_set.meta.controller() {
        Some(owner) => replica_sets.owned_by(namespace, &owner.uid).collect(),
        None => replica_sets.get(&replica_set.meta.key).into_iter().collect(),
    };
    let mut related_pods = BTreeMap::new();
    for related in related_sets {
        let owned = cache.pods().owned_by(namespace, &related.meta.uid);
        for pod in owned.filter(|it| it.is_active()) {
            if let Some(node) = pod.node.as_deref() {
                *related_pods.entry(node).or_insert(0) += 1;
            }
        }
    }
    related_pods
}

/// The log2 of the age. A missing time counts as newest.
fn age(time: Option<Timestamp>, now: Timestamp) -> u32 {
    time.map_or(0, |it| now.since(it).as_secs().saturating_add(1).ilog2() + 1)
}
