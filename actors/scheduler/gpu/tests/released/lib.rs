//! A scheduler plugin of its own crate, as an example to copy: Pods get nodes with GPUs of their type, the fullest first.
//!
//! It knows no more than `kactor-scheduler` shows to everybody. The binary registers it; a profile has it once a
//! `KubeSchedulerConfiguration` enables `Gpu`.

use std::sync::Arc;

use kactor_scheduler::arguments::{self, Fault};
use kactor_scheduler::framework::{Hint, Prepared, SCORE_MAX, Scored, Seeker};
use kactor_scheduler::{Columns, Filter, Plugin, Score, Verdict};
use serde::Deserialize;
use serde_json::Value;

/// The arguments are the plugin itself.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Gpu {
    /// What device plugins call GPUs.
    resources: Vec<String>,
    /// The label by which a node says the type of its GPUs.
    node_label: String,
    /// The label by which a Pod says which type it wants; without it any will do.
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
    /// The GPUs that the Pod asks for: resource and count.
    fn wanted(&self, pod: &Seeker) -> Vec<(String, i64)> {
        let counted = self.resources.iter().map(|it| (it.clone(), pod.spec.requests.get(it)));
        counted.filter(|it| it.1 > 0).collect()
    }
}

impl Plugin for Gpu {
    fn name(&self) -> &'static str {
        "Gpu"
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, Fault> {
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
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns) -> Prepared<'a> {
        let wanted = self.wanted(pod);
        if wanted.is_empty() {
            return Prepared::Skip;
        }
        let (label, kind) = (self.node_label.clone(), pod.labels.get(&self.pod_label));
        // Neither a node's name nor who runs there matters: nodes that look alike are judged once.
        Prepared::Alike(Box::new(move |node| {
            if let Some(kind) = kind
                && nodes.labels[node].get(&label) != Some(kind)
            {
                return Verdict::refused(format!("node(s) had no GPU of type {kind}"));
            }
            let has_room = |(name, count): &(String, i64)| {
                nodes.allocatable[node].get(name) - nodes.requested[node].get(name) >= *count
            };
            Verdict::fits_if(wanted.iter().all(has_room), "node(s) had too few free GPUs")
        }))
    }

    fn hints(&self) -> &'static [Hint] {
        &[Hint::NodeAdded, Hint::NodeChanged, Hint::PodLeft]
    }
}

/// The fuller a node's GPUs are with the Pod, the better: whole nodes stay free for those who need many.
impl Score for Gpu {
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns, _: &'a [usize]) -> Scored<'a> {
        let wanted = self.wanted(pod);
        if wanted.is_empty() {
            return Scored::Skip;
        }
        Scored::Alike(Box::new(move |node| {
            let (mut taken, mut all) = (0_i64, 0_i64);
            for (name, count) in &wanted {
                taken += nodes.requested[node].get(name) + count;
                all += nodes.allocatable[node].get(name);
            }
            (taken * SCORE_MAX / all.max(1)).clamp(0, SCORE_MAX)
        }))
    }

    fn is_absolute(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests;
