//! The score of the VolumeBinding plugin: how much of a node's storage the pod's unbound PVCs would use.
//!
//! Existing PVs are scored by their size. Only a pod that gets none is scored by the capacity that drivers report.

use std::collections::BTreeMap;

use kactor_cache::PersistentVolumeClaim;

use super::{ClaimBinding, VolumeBinding, collect_claims, find_bindings};
use crate::builtin_plugins::resources::scoring::interpolate;
use crate::plugin::{PendingPod, PerNodeScore, PreScoreResult, Score};
use crate::state::node_cache::NodeInfoCache;

/// The bytes of one StorageClass on one node.
#[derive(Default)]
struct ClassUsage {
    requested: i128,
    capacity: i128,
}

impl ClassUsage {
    fn percent(&self) -> i64 {
        let percent = (self.requested * 100).checked_div(self.capacity).unwrap_or(100);
        i64::try_from(percent.min(100)).unwrap_or(100)
    }
}

impl Score for VolumeBinding {
    fn is_absolute(&self) -> bool {
        true
    }

    fn prepare<'a>(
        &self,
        pod: &'a PendingPod,
        nodes: &'a NodeInfoCache,
        _: &'a [usize],
    ) -> PreScoreResult<'a> {
        let Ok(claims) = collect_claims(pod, nodes) else { return PreScoreResult::Skip };
        if claims.unbound.is_empty() {
            return PreScoreResult::Skip;
        }
        let points = self.points.clone();
        PerNodeScore(Box::new(move |node| {
            let bindings = find_bindings(&claims, nodes, node).unwrap_or_default();
            let classes = usage_by_class(&bindings, nodes, node);
            let sum: i64 = classes.values().map(|it| interpolate(&points, it.percent())).sum();
            let n_classes = i64::try_from(classes.len()).unwrap_or(1).max(1);
            (2 * sum + n_classes) / (2 * n_classes) // round to nearest
        }))
    }
}

fn usage_by_class<'a>(
    bindings: &[(&'a PersistentVolumeClaim, ClaimBinding<'a>)],
    nodes: &NodeInfoCache,
    node: usize,
) -> BTreeMap<&'a str, ClassUsage> {
    let has_static = bindings.iter().any(|it| matches!(it.1, ClaimBinding::Static(_)));
    let mut classes: BTreeMap<&str, ClassUsage> = BTreeMap::new();
    for &(claim, ref binding) in bindings {
        let bytes = match binding {
            ClaimBinding::Static(volume) => Some(volume.capacity_bytes),
            ClaimBinding::Provision if has_static => None,
            ClaimBinding::Provision => nodes.storage.class(claim.class()).and_then(|class| {
                nodes.storage.capacities.free_bytes(claim, class, &nodes.labels[node])
            }),
        };
        let Some(bytes) = bytes.map(i128::from) else { continue };
        let usage = classes.entry(claim.class()).or_default();
        usage.requested += i128::from(claim.requested_bytes);
        // Each PV adds its own space, but provisioned volumes share one pool.
        usage.capacity = if has_static { usage.capacity + bytes } else { bytes };
    }
    classes
}
