//! Pods nominated to a node while their preemption victims terminate. Pods of equal or lower priority cannot take that
//! capacity.
//!
//! The scheduler's own nominations apply immediately. They are overridden when the cache shows a change of
//! `status.nominatedNodeName`.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_cache::{Object, ObjectChange, Pod};
use kactor_protocol::store::Key;

use crate::state::node_cache::{PlacedPod, to_placed_pod};

#[derive(Debug, Default)]
pub struct NominatedPods {
    by_node: BTreeMap<Arc<str>, BTreeMap<Key, PlacedPod>>,
    node_of: BTreeMap<Key, Arc<str>>,
}

impl NominatedPods {
    pub fn is_empty(&self) -> bool {
        self.node_of.is_empty()
    }

    pub fn node_of(&self, pod: &Key) -> Option<&Arc<str>> {
        self.node_of.get(pod)
    }

    pub fn on(&self, node: &str) -> impl Iterator<Item = &PlacedPod> {
        self.by_node.get(node).into_iter().flat_map(BTreeMap::values)
    }

    pub fn put(&mut self, pod: &Pod, node: &Arc<str>) {
        let key = pod.meta.key.clone();
        self.remove(&key);
        self.by_node.entry(node.clone()).or_default().insert(key.clone(), to_placed_pod(pod));
        self.node_of.insert(key, node.clone());
    }

    pub fn remove(&mut self, pod: &Key) {
        let Some(node) = self.node_of.remove(pod) else { return };
        if let Some(pods) = self.by_node.get_mut(&node) {
            pods.remove(pod);
            if pods.is_empty() {
                self.by_node.remove(&node);
            }
        }
    }

    pub fn apply(&mut self, change: &ObjectChange) {
        let nominated_node = |it: &Option<Object>| it.as_ref()?.as_pod()?.nominated.clone();
        match change.after.as_ref().and_then(Object::as_pod) {
            Some(pod) if pod.node.is_none() && pod.is_active() => {
                if nominated_node(&change.before) == pod.nominated {
                    return;
                }
                match &pod.nominated {
                    Some(node) => self.put(pod, node),
                    None => self.remove(&change.key),
                }
            }
            _ => self.remove(&change.key),
        }
    }
}
