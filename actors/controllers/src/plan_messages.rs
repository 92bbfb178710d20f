//! The messages between a controller and its request actor: plans to send, and their results.
//!
//! A plan is the list of API requests that one reconcile returned. The request actor sends them for the controller.

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use kactor_api::Api;
use kactor_cache::leader::{BatchItem, LeaderRequest};
use kactor_cache::reflector::SharedCache;
use kactor_protocol::store::Key;
use kactor_protocol::work::StageWait;
use kactor_protocol::{LeaderEpoch, TraceId};
use kactor_runtime::work::for_queue_item;

use crate::api_client::{ControllerClient, PlanResults};
use crate::certificate_requests::SignFn;
use crate::plan::Plan;

/// One reconcile that has requests to send.
pub(crate) struct PlannedReconcile {
    pub key: Key,
    pub plan: Plan,
    pub started_at: Duration,
    /// The number of leadership changes that the controller's actor had seen when it made the plan. The results are
    /// ignored after another change.
    pub generation: u64,
}

/// Tells the request actor to send a plan's API requests.
pub(crate) struct SendPlan {
    pub reconcile: PlannedReconcile,
    pub actor: &'static str,
    pub service_account: &'static str,
    pub leader_epoch: Option<LeaderEpoch>,
    pub api: Api,
    pub cache: SharedCache,
    pub sign: Option<SignFn>,
}

/// All requests of a plan have completed, and the cache includes their writes.
pub(crate) struct PlanFinished {
    pub reconcile: PlannedReconcile,
    pub results: PlanResults,
    pub slow_wait: Option<StageWait>,
}

impl LeaderRequest for SendPlan {
    type Outcome = PlanFinished;

    fn send(self, trace: TraceId) -> LocalBoxFuture<'static, PlanFinished> {
        let Self { reconcile, actor, service_account, leader_epoch, api, cache, sign } = self;
        let client = ControllerClient { api, name: service_account, leader_epoch, trace, sign };
        Box::pin(async move {
            // Take a new snapshot per request. Holding one across the requests would make every change copy the cache.
            let (results, slow_wait) = {
                let requests =
                    pin!(client.send(&reconcile.plan, |it| cache.snapshot().version_of(it)));
                for_queue_item(actor, reconcile.key.clone(), requests).await
            };
            if let Some(revision) = results.revision {
                cache.wait_for_revision(revision).await;
            }
            PlanFinished { reconcile, results, slow_wait }
        })
    }
}

impl BatchItem for SendPlan {
    const MESSAGE_NAME: &'static str = "SendPlans";

    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} requests for {}", self.reconcile.plan.requests.len(), self.reconcile.key)
    }
}

impl BatchItem for PlanFinished {
    const MESSAGE_NAME: &'static str = "PlansFinished";

    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcomes = &self.results.outcomes;
        let n_failed = outcomes.iter().filter(|it| it.1.result.is_err()).count();
        let n_succeeded = outcomes.len() - n_failed;
        write!(f, "{n_succeeded} succeeded and {n_failed} failed for {}", self.reconcile.key)
    }
}
