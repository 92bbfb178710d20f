//! The default plugins. The trivial ones are defined here.

pub(crate) mod affinity;
pub(crate) mod dynamic_resources;
pub(crate) mod images;
pub(crate) mod node;
pub(crate) mod preemption;
pub(crate) mod resources;
pub(crate) mod spread;
pub(crate) mod volume_limits;
pub(crate) mod volumes;

use std::cmp::Ordering;

use serde_json::{Value, json};

use crate::plugin::{Bind, PendingPod, Plugin, QueueSort};

/// Sorts by priority (highest first), then by creation time.
pub struct PrioritySort;

impl Plugin for PrioritySort {
    fn name(&self) -> &'static str {
        "PrioritySort"
    }

    fn queue_sort(&self) -> Option<&dyn QueueSort> {
        Some(self)
    }
}

impl QueueSort for PrioritySort {
    fn has_fixed_order(&self) -> bool {
        true
    }

    fn compare(&self, a: &PendingPod, b: &PendingPod) -> Ordering {
        b.spec
            .priority
            .cmp(&a.spec.priority)
            .then_with(|| a.created.cmp(&b.created))
            .then_with(|| a.key.cmp(&b.key))
    }
}

/// Binds through the `pods/binding` subresource.
pub struct DefaultBinder;

impl Plugin for DefaultBinder {
    fn name(&self) -> &'static str {
        "DefaultBinder"
    }

    fn bind(&self) -> Option<&dyn Bind> {
        Some(self)
    }
}

impl Bind for DefaultBinder {
    fn bind(&self, pod: &PendingPod, node: &str) -> Option<Value> {
        Some(json!({
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {
                "name": pod.key.name(),
                "namespace": pod.key.namespace(),
                "uid": pod.uid,
            },
            "target": {"apiVersion": "v1", "kind": "Node", "name": node},
        }))
    }
}
