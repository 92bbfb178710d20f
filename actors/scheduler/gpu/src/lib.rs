//! An example of a scheduler plugin in its own crate. It places pods on nodes with the requested GPU type, and prefers
//! the fullest node.
//!
//! It uses only `kactor_scheduler::plugin`. The binary registers it, and a profile uses it if the
//! `KubeSchedulerConfiguration` enables `Gpu`.

#![forbid(unsafe_code)]

use std::sync::Arc;

use kactor_scheduler::plugin::{
    ConfigFieldError, Filter, NodeInfoCache, PendingPod, PerClassFilter, PerClassScore, Plugin,
    PreFilterResult, PreScoreResult, QueueingHint, SCORE_MAX, Score, Verdict, arguments,
};
use serde::Deserialize;
use serde_json::Value;

/// The plugin, which is deserialized directly from its arguments.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Gpu {
    /// The extended resource names of GPUs.
    resources: Vec<String>,
    /// The node label with the GPU type.
    node_label: String,
    /// The pod label that selects a GPU type. A pod without it accepts any type.
    pod_label: String,
}

impl Default for Gpu {
    fn default() -> Self {
        Self {
            resources: ["nvidia.com/gpu", "amd.com/gpu"].map(str::to_owned).to_vec(),
            node_label: "nvidia.com/gpu.product".to_owned(),
            pod_label: "gpu-type".to_owned(),
        }
    }
}

impl Gpu {
    /// The pod's GPU requests, as resource name and count.
    fn gpu_requests(&self, pod: &PendingPod) -> Vec<(String, i64)> {
        let requests = self.resources.iter().map(|it| (it.clone(), pod.spec.requests.get(it)));
        requests.filter(|it| it.1 > 0).collect()
    }
}

impl Plugin for Gpu {
    fn name(&self) -> &'static str {
        "Gpu"
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, ConfigFieldError> {
        Ok(Arc::new(arguments::read::<Self>(args)?))
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }

    fn score(&self) -> Option<&dyn Score> {
        Some(self)
    }
}

impl Filter for Gpu {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        let requests = self.gpu_requests(pod);
        if requests.is_empty() {
            return PreFilterResult::Skip;
        }
        let (label, gpu_type) = (self.node_label.clone(), pod.labels.get(&self.pod_label));
        // The result depends neither on the node's name nor on which pods run there, so equivalent nodes are evaluated
        // once.
        PerClassFilter(Box::new(move |node| {
            if let Some(gpu_type) = gpu_type
                && nodes.labels[node].get(&label) != Some(gpu_type)
            {
                return Verdict::rejected(format!("node(s) had no GPU of type {gpu_type}"));
            }
            let has_capacity = |(name, count): &(String, i64)| {
                nodes.allocatable[node].get(name) - nodes.requested[node].get(name) >= *count
            };
            Verdict::fits_if(requests.iter().all(has_capacity), "node(s) had too few free GPUs")
        }))
    }

    /// The events that requeue a rejected pod. `PodLeft` means that a pod released resources on a node.
    fn hints(&self) -> &'static [QueueingHint] {
        &[QueueingHint::NodeAdded, QueueingHint::NodeChanged, QueueingHint::PodLeft]
    }
}

/// Prefers nodes with higher GPU utilization, so that whole nodes stay free for pods that need many GPUs.
impl Score for Gpu {
    fn prepare<'a>(
        &self,
        pod: &'a PendingPod,
        nodes: &'a NodeInfoCache,
        _: &'a [usize],
    ) -> PreScoreResult<'a> {
        let requests = self.gpu_requests(pod);
        if requests.is_empty() {
            return PreScoreResult::Skip;
        }
        PerClassScore(Box::new(move |node| {
            let (mut used, mut total) = (0_i64, 0_i64);
            for (name, count) in &requests {
                used += nodes.requested[node].get(name) + count;
                total += nodes.allocatable[node].get(name);
            }
            (used * SCORE_MAX / total.max(1)).clamp(0, SCORE_MAX)
        }))
    }

    /// A node's score is not normalized against the scores of other nodes.
    fn is_absolute(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests;
