//! What-if queries: predicts the effect of a change by simulating it on a private copy of the cluster.
//!
//! The simulation uses the real scheduler and controllers, but applies their plans only to the copy. The copy starts
//! from this host's cache, so any control host can serve a query. It is bounded in pods, rounds and time.

mod simulation;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kactor_api::Api;
use kactor_controllers::node_metrics::NodeLifecycleMetrics;
use kactor_controllers::queue_metrics::WorkQueueMetrics;
use kactor_protocol::store::Key;
use kactor_scheduler::metrics::SchedulerMetrics;
use kactor_scheduler::{Profile, SchedulerConfiguration};
use kactor_view::reflector::SharedCache;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::simulation::Simulation;

/// The time limit of a simulation. It is short, because a user is waiting and the simulation shares its executor with
/// other tasks.
const TIME_MAX: Duration = Duration::from_secs(5);
const ROUNDS_MAX: usize = 200;
const YIELD_DELAY: Duration = Duration::from_millis(1);

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum WhatIfQuery {
    /// Explain why the Pod with this key is not scheduled.
    Pending { pod: String },
    /// Create these objects, given as returned by a dry run.
    Create { objects: Vec<Value> },
    /// Cordon the node and evict its Pods.
    Drain { node: String },
    /// Set the image of the Deployment with this key: `IMAGE`, or `CONTAINER=IMAGE` if it has several containers.
    Rollout { deployment: String, image: String },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WhatIfResult {
    /// The actions taken, in order.
    pub steps: Vec<String>,
    /// The Pods that would be created, and their nodes.
    pub pods: Vec<PodPrediction>,
    /// The Pods that block a drain because they cannot be evicted.
    #[serde(rename = "held")]
    pub blocked: Vec<PodPrediction>,
    /// Why the simulation stopped early, if it did.
    #[serde(rename = "cut")]
    pub truncated: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodPrediction {
    /// `NAMESPACE/NAME`
    pub pod: String,
    pub node: Option<String>,
    /// Why the Pod is unschedulable or cannot be evicted.
    #[serde(rename = "why")]
    pub reason: Option<String>,
}

/// Serves what-if queries and metrics from a host's control plane. Clones share state.
#[derive(Clone, Default)]
pub struct ControlPlaneObserver {
    source: Arc<OnceLock<(SharedCache, Vec<Profile>)>>,
    /// Updated once the control plane has started.
    pub(crate) node_metrics: NodeLifecycleMetrics,
    pub(crate) queue_metrics: Arc<OnceLock<WorkQueueMetrics>>,
    pub(crate) scheduler_metrics: Arc<OnceLock<SchedulerMetrics>>,
}

impl ControlPlaneObserver {
    /// Attaches the cache and scheduler profiles. Extenders are left out, because calling them may have side effects.
    pub(crate) fn attach(&self, cache: &SharedCache, scheduler: &SchedulerConfiguration) {
        let _ = self.source.set((cache.clone(), scheduler.profiles.clone())); // The control plane starts only once.
    }

    /// The host's cache, once the control plane has started.
    pub fn cache(&self) -> Option<SharedCache> {
        self.source.get().map(|it| it.0.clone())
    }

    /// Renders the node, controller and scheduler metrics in the Prometheus text format.
    pub fn metrics(&self) -> String {
        let Some(cache) = self.cache().map(|it| it.snapshot()) else { return String::new() };
        let mut text = self.node_metrics.render(&cache);
        text.extend(self.queue_metrics.get().map(WorkQueueMetrics::render));
        text.extend(self.scheduler_metrics.get().map(|it| it.render(&cache)));
        text
    }

    /// Runs a what-if query without changing the cluster. The error message is shown to the user.
    pub async fn simulate(&self, api: &Api, query: WhatIfQuery) -> Result<WhatIfResult, String> {
        let source =
            self.source.get().ok_or("this host is still starting; try again in a moment")?;
        let (cache, profiles) = source;
        let (env, store) = (api.env().clone(), api.store().clone());
        let read = move |key: &Key| -> Option<Value> {
            let stored = store.get(key)?;
            serde_json::from_slice(&stored.value.body).ok()
        };
        let copy = (*cache.snapshot()).clone();
        let mut simulation = Simulation::new(copy, Box::new(read), env.wall(), profiles.clone());
        let deadline = env.monotonic() + TIME_MAX;
        simulation.start(query)?;
        for _ in 0..ROUNDS_MAX {
            if !simulation.run_round() {
                return Ok(simulation.into_result(None));
            }
            if env.monotonic() >= deadline {
                let reason =
                    format!("the simulation reached its limit of {} s", TIME_MAX.as_secs());
                return Ok(simulation.into_result(Some(reason)));
            }
            env.sleep(YIELD_DELAY).await;
        }
        Ok(simulation
            .into_result(Some(format!("the simulation reached its limit of {ROUNDS_MAX} rounds"))))
    }
}
