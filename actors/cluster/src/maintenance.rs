//! Reads from the hosts' Nodes which of them are about to go down.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_json::Value;
use kactor_model::well_known::SHUTDOWN_NOT_READY_MESSAGE;
use kactor_protocol::store::Key;
use kactor_protocol::{HostId, Revision};
use kactor_store::Store;
use parking_lot::Mutex;

/// Ordered by how soon the host will be gone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Maintenance {
    #[default]
    InService,
    Cordoned,
    ShuttingDown,
}

impl Maintenance {
    fn of_node(node: &Value) -> Self {
        let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        if conditions.any(|it| it["type"] == "Ready" && it["message"] == SHUTDOWN_NOT_READY_MESSAGE)
        {
            Self::ShuttingDown
        } else if node["spec"]["unschedulable"] == true {
            Self::Cordoned
        } else {
            Self::InService
        }
    }
}

/// The last results, because the leader asks several times a second and Nodes seldom change. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct MaintenanceCache(Arc<Mutex<BTreeMap<HostId, (Revision, Maintenance)>>>);

impl MaintenanceCache {
    /// Forgets all other hosts.
    pub fn read<'a>(
        &self,
        store: &Store,
        hosts: impl Iterator<Item = &'a HostId>,
    ) -> BTreeMap<HostId, Maintenance> {
        let mut cache = self.0.lock();
        let read = |host: &HostId| {
            let stored = store.get(&Key::new("", "nodes", "", host.as_str()).ok()?)?;
            let state = match cache.get(host) {
                Some((revision, state)) if *revision == stored.modified => *state,
                _ => Maintenance::of_node(&serde_json::from_slice(&stored.value.body).ok()?),
            };
            Some((host.clone(), (stored.modified, state)))
        };
        let current: BTreeMap<_, _> = hosts.filter_map(read).collect();
        *cache = current;
        cache.iter().map(|(host, (_, state))| (host.clone(), *state)).collect()
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn shutdown_outranks_cordon() {
        for (is_cordoned, message, expected) in [
            (false, "kubelet is posting ready status", Maintenance::InService),
            (true, "kubelet is posting ready status", Maintenance::Cordoned),
            (true, SHUTDOWN_NOT_READY_MESSAGE, Maintenance::ShuttingDown),
        ] {
            let status = json!({ "conditions": [{ "type": "Ready", "message": message }] });
            let node = json!({ "spec": { "unschedulable": is_cordoned }, "status": status });
            assert_eq!(Maintenance::of_node(&node), expected);
        }
    }
}
