//! The NodeVolumeLimits plugin: enforces each CSI driver's limit of volumes per node, and its
//! `preventPodSchedulingIfMissing`.
//!
//! Follows Kubernetes' framework/plugins/nodevolumelimits. An unbound PVC counts as one volume of its class's
//! provisioner.

use std::collections::{BTreeMap, BTreeSet};

use kactor_protocol::store::Key;

use crate::plugin::{
    Filter, PendingPod, PerNodeFilter, Plugin, PreFilterResult, QueueingHint, Verdict,
};
use crate::state::node_cache::NodeInfoCache;

const TOO_MANY: &str = "node(s) exceed max volume count";

pub struct NodeVolumeLimits;

impl Plugin for NodeVolumeLimits {
    fn name(&self) -> &'static str {
        "NodeVolumeLimits"
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }
}

/// Unique volume IDs per driver, because several pods may share a volume.
type VolumesByDriver<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Adds the volumes of a pod's PVCs.
fn add_volumes<'a>(
    out: &mut VolumesByDriver<'a>,
    pod: &Key,
    claims: impl Iterator<Item = &'a str>,
    nodes: &'a NodeInfoCache,
) {
    for claim in claims {
        let key = Key::new("", "persistentvolumeclaims", pod.namespace(), claim).ok();
        let Some(claim) = key.and_then(|it| nodes.storage.claim(&it)) else { continue };
        let volume = claim.volume.as_deref().and_then(|it| nodes.storage.volume(it));
        let (driver, volume) = match volume.map(|it| it.csi_source()) {
            Some(Some(it)) => (it.driver.as_str(), it.handle.as_str()),
            Some(None) => continue,
            None => match nodes.storage.class(claim.class()) {
                Some(class) => (class.provisioner.as_str(), claim.meta.uid.as_str()),
                None => continue,
            },
        };
        out.entry(driver).or_default().insert(volume);
    }
}

impl Filter for NodeVolumeLimits {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        let mut requested = VolumesByDriver::new();
        add_volumes(
            &mut requested,
            &pod.key,
            pod.spec.claims.iter().map(|it| it.name.as_str()),
            nodes,
        );
        if requested.is_empty() {
            return PreFilterResult::Skip;
        }
        PerNodeFilter(Box::new(move |node| {
            let is_missing =
                |driver: &&str| nodes.storage.is_driver_missing(driver, nodes.name(node));
            if let Some(driver) = requested.keys().copied().find(is_missing) {
                return Verdict::rejected(format!(
                    "{driver} CSI driver is not installed on the node"
                ));
            }
            let Some(limits) = nodes.storage.limits(nodes.name(node)) else { return Verdict::Fits };
            if !requested.keys().any(|it| limits.contains_key(*it)) {
                return Verdict::Fits;
            }
            let mut on_node = VolumesByDriver::new();
            for other in nodes.pods[node].values() {
                let claims = other.spec.claims.iter().map(|it| it.name.as_str());
                add_volumes(&mut on_node, &other.key, claims, nodes);
            }
            // Volumes of deleted pods count until they are detached.
            for it in nodes.storage.attached(nodes.name(node)).filter_map(|it| it.csi_source()) {
                on_node.entry(it.driver.as_str()).or_default().insert(it.handle.as_str());
            }
            let fits = requested.iter().all(|(driver, volumes)| {
                let on_node = on_node.entry(driver).or_default();
                let n_new = volumes.difference(on_node).count();
                let count = i64::try_from(on_node.len() + n_new).unwrap_or(i64::MAX);
                n_new == 0 || limits.get(*driver).is_none_or(|limit| count <= *limit)
            });
            Verdict::fits_if(fits, TOO_MANY)
        }))
    }

    fn hints(&self) -> &'static [QueueingHint] {
        &[QueueingHint::NodeAdded, QueueingHint::PodLeft, QueueingHint::StorageChanged]
    }
}
