//! Starting pods without a control plane: what the agent, its API client and the saver share.
//!
//! While the node is connected, `saver` writes its pods and what they need to one file. A node that cannot register
//! after a boot runs from that file (`agent_actor/offline_start.rs`), and is *offline* until it has registered.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_json::Value;
use kactor_protocol::node::{NodeWatchChange, NodeWatchKind};
use parking_lot::Mutex;

pub(crate) mod client;
pub(crate) mod rules;
pub(crate) mod saved_state;
pub(crate) mod saver;

/// The watches whose objects are saved.
const SAVED_WATCHES: [NodeWatchKind; 5] = [
    NodeWatchKind::Nodes,
    NodeWatchKind::Policies,
    NodeWatchKind::Services,
    NodeWatchKind::EndpointSlices,
    NodeWatchKind::Pods,
];

/// What an offline start needs from the host. The calls block.
pub trait OfflineHost: Send + Sync {
    fn read(&self) -> io::Result<Vec<u8>>;
    /// Replaces the saved state durably.
    fn write(&self, contents: &[u8]) -> io::Result<()>;
    fn remove(&self) -> io::Result<()>;
    /// Applies the API server's defaults to a pod and validates it.
    fn default_and_validate(&self, pod: &mut Value) -> Result<(), String>;
}

/// Which pods start without a control plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OfflineScope {
    /// No Secret, ConfigMap or token is saved.
    StaticPods,
    AllPods,
}

pub struct OfflineStart {
    pub(crate) host: Box<dyn OfflineHost>,
    pub(crate) scope: OfflineScope,
    /// The saved API objects by key, while the node is offline.
    objects: Mutex<Option<BTreeMap<String, Option<String>>>>,
    /// The UIDs of the pods that were started offline and are ready.
    pub(crate) ready_pods: Mutex<BTreeSet<String>>,
    is_host_removed: AtomicBool,
    watches: Mutex<WatchedObjects>,
}

#[derive(Default)]
struct WatchedObjects {
    objects: BTreeMap<(NodeWatchKind, String, String), NodeWatchChange>,
    complete: BTreeSet<NodeWatchKind>,
    /// Whether pods or NetworkPolicies changed. The other objects change too often to save each change.
    is_urgent: bool,
}

impl OfflineStart {
    pub fn new(host: Box<dyn OfflineHost>, scope: OfflineScope) -> Self {
        Self {
            host,
            scope,
            objects: Mutex::default(),
            ready_pods: Mutex::default(),
            is_host_removed: AtomicBool::new(false),
            watches: Mutex::default(),
        }
    }

    /// Records that the cluster has refused this host as a non-member, so the node will never register.
    pub fn set_host_removed(&self) {
        self.is_host_removed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_host_removed(&self) -> bool {
        self.is_host_removed.load(Ordering::Relaxed)
    }

    pub(crate) fn is_offline(&self) -> bool {
        self.objects.lock().is_some()
    }

    /// Goes offline with these API objects, or online with `None`.
    pub(crate) fn set_objects(&self, objects: Option<BTreeMap<String, Option<String>>>) {
        *self.objects.lock() = objects;
    }

    pub(crate) fn record_status(&self, uid: &str, status: &Value) {
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let mut ready_pods = self.ready_pods.lock();
        if conditions.any(|it| it["type"] == "Ready" && it["status"] == "True") {
            ready_pods.insert(uid.to_owned());
        } else {
            ready_pods.remove(uid);
        }
    }

    pub(crate) fn begin_relist(&self, kind: NodeWatchKind) {
        let mut watches = self.watches.lock();
        watches.complete.remove(&kind);
        watches.objects.retain(|key, _| key.0 != kind);
    }

    pub(crate) fn record_changes(
        &self,
        kind: NodeWatchKind,
        changes: &[NodeWatchChange],
        completes_list: bool,
    ) {
        let mut watches = self.watches.lock();
        for change in changes.iter().filter(|_| SAVED_WATCHES.contains(&kind)) {
            let key = (kind, change.namespace.clone(), change.name.clone());
            match change.object {
                Some(_) => watches.objects.insert(key, change.clone()),
                None => watches.objects.remove(&key),
            };
            watches.is_urgent |= matches!(kind, NodeWatchKind::Pods | NodeWatchKind::Policies);
        }
        if completes_list {
            watches.complete.insert(kind);
        }
    }

    /// Returns the watched objects if all lists are complete, and a save is either due or urgent.
    fn objects_to_save(&self, is_due: bool) -> Option<Vec<(NodeWatchKind, NodeWatchChange)>> {
        let mut watches = self.watches.lock();
        let is_complete = SAVED_WATCHES.iter().all(|it| watches.complete.contains(it));
        (is_complete && (std::mem::take(&mut watches.is_urgent) || is_due))
            .then(|| watches.objects.iter().map(|(key, it)| (key.0, it.clone())).collect())
    }
}
