//! Limits how often a controller rewrites an object that summarizes many pods.
//!
//! During a rollout such an object changes with every pod, and each write is large or notifies many watchers. The first
//! change is written at once; later ones are batched until the interval has passed.

use std::ops::Range;
use std::time::Duration;

use kactor_protocol::Timestamp;

use crate::controller::ReconcileContext;
use crate::plan::Plan;

/// Objects that summarize at most this many pods are written after every change.
pub(crate) const UNTHROTTLED_PODS_MAX: usize = 100;

#[derive(Debug, Default)]
pub(crate) struct WriteThrottle {
    /// The period during which writes are postponed. Its start is stored too, so that setting the clock back does not
    /// extend the pause.
    pause: Option<Range<Timestamp>>,
}

impl WriteThrottle {
    /// During a pause, returns a plan that only requeues the key. Returns `None` if the last write failed, because
    /// an empty plan would reset the key's retry backoff and discard the error.
    pub fn postponed_plan(&self, ctx: &ReconcileContext<'_>) -> Option<Plan> {
        let has_failed = ctx.observations.outcomes.iter().any(|it| it.result.is_err());
        let pause = self.pause.as_ref().filter(|it| it.contains(&ctx.now) && !has_failed)?;
        let mut plan = Plan::new();
        plan.requeue_at(pause.end);
        Some(plan)
    }

    /// Starts a pause if the plan writes an object that summarizes many pods.
    pub fn record(&mut self, plan: &Plan, n_pods: usize, now: Timestamp, interval: Duration) {
        if !plan.requests.is_empty() {
            self.pause = (n_pods > UNTHROTTLED_PODS_MAX).then(|| now..now.plus(interval));
        }
    }
}
