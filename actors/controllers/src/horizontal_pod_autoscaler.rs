//! HorizontalPodAutoscaler (HPA) controller: scales any resource with a `scale` subresource according to its metrics.
//!
//! Follows Kubernetes' pkg/controller/podautoscaler. Every 15 s it queries the scale and the metrics (`sources.rs`),
//! computes a recommendation per metric (`metrics.rs`, `replicas.rs`), takes the largest, applies the scaling behavior
//! (`behavior.rs`) and updates the scale. The next reconcile reports the result in the status (`status.rs`). A
//! reconcile does no I/O: it returns a `Plan` of API requests and queries, and a later reconcile gets their results.
//!
//! A target without replicas is scaled up only if the condition `ScaledToZero` says that the HPA scaled it down.
//! Otherwise a user did, which pauses autoscaling.

mod behavior;
mod metrics;
mod replicas;
mod sources;
mod status;

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{
    ClusterCache, Condition, HorizontalPodAutoscaler, Object, ObjectChange, Pod, json, kinds,
};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::controller::{Controller, ReconcileContext};
use crate::plan::{EventSeverity, ObjectEvent, Plan, PlanOperation, RequestVerb};
use crate::query::PlanQuery;
use behavior::ScaleHistory;
use metrics::{MetricError, MetricEvaluator};
use replicas::ReplicaCalculator;

/// --horizontal-pod-autoscaler-sync-period
const SYNC_PERIOD: Duration = Duration::from_secs(15);

const ABLE_TO_SCALE: &str = "AbleToScale";
const SCALING_ACTIVE: &str = "ScalingActive";
const SCALING_LIMITED: &str = "ScalingLimited";
const SCALED_TO_ZERO: &str = "ScaledToZero";

pub struct HpaController;

/// The in-memory state of one HPA.
#[derive(Debug, Default)]
pub struct HpaState {
    history: ScaleHistory,
    /// The time of the next sync, unless the spec changes first.
    next_sync: Option<Timestamp>,
    generation: i64,
    /// The scale update that the previous reconcile requested.
    rescale: Option<PendingRescale>,
}

/// The values to report in the status if a scale update succeeds.
#[derive(Debug)]
struct PendingRescale {
    from: i64,
    to: i64,
    metrics: Vec<Value>,
    conditions: Vec<Condition>,
}

impl Controller for HpaController {
    const NAME: &'static str = "horizontal-pod-autoscaler";
    const WATCHES: Watches = Watches::Only(&[watches::HPAS]);
    type KeyState = HpaState;

    fn affected_keys(&self, change: &ObjectChange, _: &ClusterCache) -> Vec<Key> {
        match change.object() {
            Some(Object::HorizontalPodAutoscaler(it)) => vec![it.meta.key.clone()],
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, state: &mut HpaState) -> Plan {
        let Some(hpa) = ctx.cache.autoscalers().get(ctx.key).map(|it| &**it) else {
            return Plan::new();
        };
        let conditions = Condition::parse_all(&hpa.status, "/conditions");
        let mut sync = HpaSync { ctx, hpa, conditions, plan: Plan::new() };
        let outcome = ctx.observations.outcomes.iter().find(|it| it.verb == RequestVerb::Update);
        if let (Some(rescale), Some(outcome)) = (state.rescale.take(), outcome) {
            sync.report_rescale(rescale, outcome, &mut state.history);
            return sync.finish(state);
        }
        let is_same_generation = state.generation == hpa.meta.generation;
        if let Some(next) = state.next_sync.filter(|it| is_same_generation && *it > ctx.now) {
            sync.plan.requeue_at(next);
            return sync.plan;
        }
        match sync.step(state) {
            SyncProgress::Pending => sync.plan,
            SyncProgress::Done => sync.finish(state),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SyncProgress {
    /// Waiting for query results or for the outcome of a write.
    Pending,
    Done,
}

/// One sync of an HPA.
struct HpaSync<'a> {
    ctx: &'a ReconcileContext<'a>,
    hpa: &'a HorizontalPodAutoscaler,
    conditions: Vec<Condition>,
    plan: Plan,
}

/// A desired replica count.
struct Recommendation {
    replicas: i64,
    /// The metric with the largest recommendation, or the reason to report in the Event.
    reason: String,
    /// `status.currentMetrics`.
    metrics: Vec<Value>,
}

/// The combined result of all metrics.
enum MetricsResult {
    Recommended(Recommendation),
    Failed {
        message: String,
        metrics: Vec<Value>,
    },
    /// These queries must be run first.
    NeedsQueries(BTreeSet<PlanQuery>),
}

impl<'a> HpaSync<'a> {
    fn step(&mut self, state: &mut HpaState) -> SyncProgress {
        let (ctx, hpa) = (self.ctx, self.hpa);
        let target = ctx.cache.owner_key(&hpa.target, hpa.meta.namespace());
        let Some((key, version)) = target else {
            let group = kinds::group_of(&hpa.target.api_version);
            let kind = &hpa.target.kind;
            return self.report_failed_get_scale(&format!(
                "no matches for kind {kind:?} in group {group:?}"
            ));
        };
        let query = PlanQuery::scale(&key, &version);
        let scale = match ctx.observations.query_results.get(&query) {
            None => return self.query([query]),
            Some(Err(failure)) => return self.report_failed_get_scale(&failure.message),
            Some(Ok(scale)) => scale,
        };
        let message = "the HPA controller was able to get the target's current scale";
        self.set_condition(ABLE_TO_SCALE, "True", ("SucceededGetScale", message));
        let current_replicas = json::int(scale, "/spec/replicas").unwrap_or(0);
        state.history.record_initial(current_replicas, ctx.now);
        let was_scaled_to_zero = self.was_scaled_to_zero(current_replicas);
        if was_scaled_to_zero {
            self.set_scaled_to_zero(current_replicas == 0);
        }
        let recommendation = match self.enforce_limits(current_replicas, was_scaled_to_zero) {
            Some(recommendation) => recommendation,
            None => match self.query_metrics(scale, current_replicas) {
                MetricsResult::Recommended(recommendation) => self.normalize_recommendation(
                    recommendation,
                    current_replicas,
                    &mut state.history,
                ),
                MetricsResult::Failed { message, metrics } => {
                    self.warn("FailedComputeMetricsReplicas", &message);
                    self.report(current_replicas, self.previous_desired(), metrics);
                    return SyncProgress::Done;
                }
                MetricsResult::NeedsQueries(mut queries) => {
                    queries.insert(query);
                    return self.query(queries);
                }
            },
        };
        if recommendation.replicas == current_replicas {
            self.report(current_replicas, current_replicas, recommendation.metrics);
            return SyncProgress::Done;
        }
        if recommendation.replicas == 0 {
            self.set_scaled_to_zero(true);
            if !was_scaled_to_zero {
                // Store the condition first. If it were lost after the scale update, the target would stay paused.
                self.report(current_replicas, 0, recommendation.metrics);
                self.plan.requeue_at(ctx.now);
                return SyncProgress::Pending;
            }
        }
        state.rescale = Some(self.rescale(key, scale, current_replicas, recommendation));
        SyncProgress::Pending
    }

    /// Whether an empty target is the HPA's doing. A leader that runs kactor 0.1 scales to zero without the condition,
    /// and writes conditions without a generation. It never pauses an HPA whose minimum is zero.
    fn was_scaled_to_zero(&self, current_replicas: i64) -> bool {
        let is_from_old_leader = Condition::find(&self.conditions, SCALING_ACTIVE)
            .is_some_and(|it| it.observed_generation.is_none() && it.reason != "ScalingDisabled");
        (is_from_old_leader && self.hpa.min_replicas == 0 && current_replicas == 0)
            || Condition::find(&self.conditions, SCALED_TO_ZERO).is_some_and(Condition::is_true)
    }

    /// Handles the cases that need no metrics: a paused target, or a count outside the min and max.
    fn enforce_limits(
        &mut self,
        current_replicas: i64,
        was_scaled_to_zero: bool,
    ) -> Option<Recommendation> {
        let (min, max) = (self.hpa.min_replicas, self.hpa.max_replicas);
        let recommend = |replicas, reason: &str| Recommendation {
            replicas,
            reason: reason.to_owned(),
            metrics: Vec::new(),
        };
        if current_replicas == 0 && !was_scaled_to_zero {
            let message = "scaling is disabled since the replica count of the target is zero";
            self.set_condition(SCALING_ACTIVE, "False", ("ScalingDisabled", message));
            Some(recommend(0, ""))
        } else if current_replicas > max {
            Some(recommend(max, "Current number of replicas above Spec.MaxReplicas"))
        } else if current_replicas < min {
            Some(recommend(min, "Current number of replicas below Spec.MinReplicas"))
        } else {
            None
        }
    }

    fn query_metrics(&mut self, scale: &Value, current_replicas: i64) -> MetricsResult {
        let selector = json::text(scale, "/status/selector");
        let pods = match sources::parse_selector(selector) {
            Ok(pods) => pods,
            Err(message) => return self.report_invalid_selector(&message),
        };
        let (ctx, hpa) = (self.ctx, self.hpa);
        let calculator = ReplicaCalculator {
            pods: ctx.cache.pods().selected(hpa.meta.namespace(), &pods),
            spec_replicas: current_replicas,
            status_replicas: json::int(scale, "/status/replicas").unwrap_or(0),
            tolerance: behavior::tolerance(&hpa.behavior),
            now: ctx.now,
        };
        let namespace = hpa.meta.namespace();
        let evaluator = MetricEvaluator {
            observations: ctx.observations,
            cache: ctx.cache,
            namespace,
            selector,
            calculator,
        };
        let queries: BTreeSet<PlanQuery> =
            hpa.metrics.iter().filter_map(|it| evaluator.query(it)).collect();
        if queries.iter().any(|it| !ctx.observations.query_results.contains_key(it)) {
            return MetricsResult::NeedsQueries(queries);
        }
        self.evaluate_metrics(&evaluator, current_replicas)
    }

    /// Applies stabilization and scaling policies to the recommendation.
    fn normalize_recommendation(
        &mut self,
        recommendation: Recommendation,
        current_replicas: i64,
        history: &mut ScaleHistory,
    ) -> Recommendation {
        let normalized =
            history.normalize(self.hpa, current_replicas, recommendation.replicas, self.ctx.now);
        self.set_condition(ABLE_TO_SCALE, "True", normalized.able_to_scale);
        self.set_condition(SCALING_LIMITED, normalized.is_limited, normalized.limit_reason);
        let reason = match recommendation.replicas.cmp(&current_replicas) {
            Ordering::Greater => format!("{} above target", recommendation.reason),
            Ordering::Less => "All metrics below target".to_owned(),
            Ordering::Equal => String::new(), // an earlier recommendation may still apply
        };
        Recommendation { replicas: normalized.replicas, reason, ..recommendation }
    }

    /// Plans the scale update. The next reconcile reports its outcome.
    fn rescale(
        &mut self,
        target: Key,
        scale: &Value,
        current_replicas: i64,
        recommendation: Recommendation,
    ) -> PendingRescale {
        let mut body = scale.clone();
        body["spec"]["replicas"] = recommendation.replicas.into();
        let message =
            format!("New size: {}; reason: {}", recommendation.replicas, recommendation.reason);
        let object = &self.hpa.meta.key;
        let failed = format!("{message}; error");
        self.plan
            .add(target, PlanOperation::Update { subresource: "scale", body })
            .on_failure(ObjectEvent::new(object, EventSeverity::Warning, "FailedRescale", failed))
            .on_success(ObjectEvent::new(
                object,
                EventSeverity::Normal,
                "SuccessfulRescale",
                message,
            ));
        self.plan.requeue_at(self.ctx.now);
        let conditions = std::mem::take(&mut self.conditions);
        PendingRescale {
            from: current_replicas,
            to: recommendation.replicas,
            metrics: recommendation.metrics,
            conditions,
        }
    }

    /// Returns the largest recommendation. An invalid metric blocks scaling down, but not scaling up.
    fn evaluate_metrics(
        &mut self,
        evaluator: &MetricEvaluator<'_>,
        current_replicas: i64,
    ) -> MetricsResult {
        let hpa_names = self.hpas_selecting(&evaluator.calculator.pods);
        if hpa_names.len() > 1 {
            let (selector, hpa_names) = (evaluator.selector, hpa_names.join(" "));
            let message = format!(
                "pods by selector {selector} are controlled by multiple HPAs: [{hpa_names}]"
            );
            return self.report_inactive(
                "AmbiguousSelector",
                "AmbiguousSelector",
                &message,
                &message,
            );
        }
        let hpa = self.hpa;
        let mut recommendation =
            Recommendation { replicas: 0, reason: String::new(), metrics: Vec::new() };
        let mut errors: Vec<MetricError> = Vec::new();
        for metric in &hpa.metrics {
            match evaluator.evaluate(metric) {
                Ok(evaluated) => {
                    recommendation.metrics.push(evaluated.status);
                    if recommendation.replicas == 0 || evaluated.replicas > recommendation.replicas
                    {
                        (recommendation.replicas, recommendation.reason) =
                            (evaluated.replicas, evaluated.name);
                    }
                }
                Err(error) => {
                    recommendation.metrics.push(json!({"type": ""}));
                    self.warn(error.reason, &error.message);
                    errors.push(error);
                }
            }
        }
        let (n_errors, n_metrics) = (errors.len(), hpa.metrics.len());
        if let Some(first) = errors.first()
            && (n_errors == n_metrics || recommendation.replicas < current_replicas)
        {
            let condition_message =
                format!("the HPA was unable to compute the replica count: {}", first.message);
            self.set_condition(SCALING_ACTIVE, "False", (first.reason, &condition_message));
            let message = format!(
                "invalid metrics ({n_errors} invalid out of {n_metrics}), first error is: {}",
                first.summary
            );
            return MetricsResult::Failed { message, metrics: recommendation.metrics };
        }
        let condition_message = format!(
            "the HPA was able to successfully calculate a replica count from {}",
            recommendation.reason
        );
        self.set_condition(SCALING_ACTIVE, "True", ("ValidMetricFound", &condition_message));
        MetricsResult::Recommended(recommendation)
    }

    /// The HPAs whose targets select any of these pods. Only built-in target kinds are considered, because the cache
    /// has only their selectors.
    fn hpas_selecting(&self, pods: &[&Arc<Pod>]) -> Vec<String> {
        let (cache, namespace) = (self.ctx.cache, self.hpa.meta.namespace());
        let selects = |hpa: &HorizontalPodAutoscaler| {
            let target = cache.owner_key(&hpa.target, namespace);
            let target = target.and_then(|it| cache.object(&it.0));
            let selector = match target {
                Some(Object::Deployment(it)) => &it.selector,
                Some(Object::ReplicaSet(it)) => &it.selector,
                Some(Object::ReplicationController(it)) => &it.selector,
                Some(Object::StatefulSet(it)) => &it.selector,
                _ => return false,
            };
            pods.iter().any(|it| selector.matches(&it.meta.labels))
        };
        let hpas = cache.autoscalers().in_namespace(namespace).filter(|it| selects(it));
        hpas.map(|it| format!("{namespace}/{}", it.meta.name())).collect()
    }

    fn query(&mut self, queries: impl IntoIterator<Item = PlanQuery>) -> SyncProgress {
        self.plan.query(self.ctx.key, queries);
        SyncProgress::Pending
    }

    /// Requeues for the next sync.
    fn finish(mut self, state: &mut HpaState) -> Plan {
        let next = self.ctx.now.plus(SYNC_PERIOD);
        (state.next_sync, state.generation) = (Some(next), self.hpa.meta.generation);
        self.plan.requeue_at(next);
        self.plan
    }
}

#[cfg(test)]
mod tests;
