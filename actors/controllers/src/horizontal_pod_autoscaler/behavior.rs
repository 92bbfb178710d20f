//! HPA scaling behavior: stabilization windows, policies and replica limits.
//!
//! Without `spec.behavior`, Kubernetes uses legacy rules: it scales up to at most double the replicas or four, and down
//! to the highest recommendation of the last five minutes.

use std::time::Duration;

use kactor_cache::{HorizontalPodAutoscaler, json, quantity};
use kactor_protocol::Timestamp;
use serde_json::Value;

use super::replicas::Tolerance;

/// --horizontal-pod-autoscaler-downscale-stabilization
const DOWNSCALE_STABILIZATION_WINDOW: Duration = Duration::from_secs(5 * 60);
/// --horizontal-pod-autoscaler-tolerance
const TOLERANCE: f64 = 0.1;
/// The longest stabilization window that a behavior can have.
const HISTORY_RETENTION: Duration = Duration::from_secs(60 * 60);

/// A condition's reason and message.
pub(super) type ConditionReason = (&'static str, &'static str);

const READY_FOR_NEW_SCALE: ConditionReason =
    ("ReadyForNewScale", "recommended size matches current size");
const SCALE_UP_STABILIZED: ConditionReason = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const SCALE_DOWN_STABILIZED: ConditionReason = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
const DESIRED_WITHIN_RANGE: ConditionReason =
    ("DesiredWithinRange", "the desired count is within the acceptable range");
const TOO_MANY_REPLICAS: ConditionReason =
    ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW_REPLICAS: ConditionReason =
    ("TooFewReplicas", "the desired replica count is less than the minimum replica count");
const SCALE_UP_LIMIT: ConditionReason =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const SCALE_DOWN_LIMIT: ConditionReason = (
    "ScaleDownLimit",
    "the desired replica count is decreasing faster than the maximum scale rate",
);

/// Recent recommendations and scale events. If it is lost, scaling may happen sooner, as after a restart of
/// kube-controller-manager.
#[derive(Debug, Default)]
pub(super) struct ScaleHistory {
    recommendations: Vec<(Timestamp, i64)>,
    /// Replica changes; negative for scale-downs.
    changes: Vec<(Timestamp, i64)>,
}

/// The replica count after stabilization and limits, with the resulting condition reasons.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NormalizedReplicas {
    pub replicas: i64,
    pub able_to_scale: ConditionReason,
    /// The status of the ScalingLimited condition: `True` or `False`.
    pub is_limited: &'static str,
    pub limit_reason: ConditionReason,
}

impl ScaleHistory {
    /// Records the initial replica count as the first recommendation.
    pub fn record_initial(&mut self, current: i64, now: Timestamp) {
        if self.recommendations.is_empty() {
            self.recommendations.push((now, current));
        }
    }

    pub fn record_scale_event(&mut self, delta: i64, now: Timestamp) {
        self.changes.push((now, delta));
    }

    /// Applies stabilization and limits to the desired replica count.
    pub fn normalize(
        &mut self,
        hpa: &HorizontalPodAutoscaler,
        current: i64,
        desired: i64,
        now: Timestamp,
    ) -> NormalizedReplicas {
        let oldest = now.minus(HISTORY_RETENTION);
        self.recommendations.retain(|it| it.0 >= oldest);
        self.changes.retain(|it| it.0 >= oldest);
        let (stable, stabilization_reason, (replicas, limit_reason)) = if hpa.behavior.is_null() {
            let recent = self
                .recommendations
                .iter()
                .filter(|it| it.0 >= now.minus(DOWNSCALE_STABILIZATION_WINDOW));
            let stable = recent.map(|it| it.1).fold(desired, i64::max);
            (stable, SCALE_DOWN_STABILIZED, apply_legacy_limits(hpa, current, stable))
        } else {
            let up = ScalingRules::parse(&hpa.behavior, "/scaleUp", Duration::ZERO);
            let down =
                ScalingRules::parse(&hpa.behavior, "/scaleDown", DOWNSCALE_STABILIZATION_WINDOW);
            let stable = self.stabilize(current, desired, (up.window, down.window), now);
            let stabilization_reason =
                if desired >= current { SCALE_UP_STABILIZED } else { SCALE_DOWN_STABILIZED };
            let bounded = if stable > current {
                limit_scale_up(hpa, stable, up.max_replicas(&self.changes, current, now))
            } else if stable < current {
                limit_scale_down(hpa, stable, down.min_replicas(&self.changes, current, now))
            } else {
                (stable, DESIRED_WITHIN_RANGE)
            };
            (stable, stabilization_reason, bounded)
        };
        self.recommendations.push((now, desired));
        NormalizedReplicas {
            replicas,
            able_to_scale: if stable == desired {
                READY_FOR_NEW_SCALE
            } else {
                stabilization_reason
            },
            is_limited: if replicas == stable { "False" } else { "True" },
            limit_reason,
        }
    }

    /// The count closest to the current one that the recommendations in both windows allow.
    fn stabilize(
        &self,
        current: i64,
        desired: i64,
        windows: (Duration, Duration),
        now: Timestamp,
    ) -> i64 {
        let recommendations_within = |window| {
            let since = now.minus(window);
            self.recommendations.iter().filter(move |it| it.0 > since).map(|it| it.1)
        };
        let lowest = recommendations_within(windows.0).fold(desired, i64::min);
        let highest = recommendations_within(windows.1).fold(desired, i64::max);
        current.max(lowest).min(highest)
    }
}

fn apply_legacy_limits(
    hpa: &HorizontalPodAutoscaler,
    current: i64,
    desired: i64,
) -> (i64, ConditionReason) {
    let scale_up_limit = current.saturating_mul(2).max(4);
    let (max, limit_reason) = if hpa.max_replicas > scale_up_limit {
        (scale_up_limit, SCALE_UP_LIMIT)
    } else {
        (hpa.max_replicas, TOO_MANY_REPLICAS)
    };
    if desired < hpa.min_replicas {
        (hpa.min_replicas, TOO_FEW_REPLICAS)
    } else if desired > max {
        (max, limit_reason)
    } else {
        (desired, DESIRED_WITHIN_RANGE)
    }
}

fn limit_scale_up(
    hpa: &HorizontalPodAutoscaler,
    desired: i64,
    highest: i64,
) -> (i64, ConditionReason) {
    let (max, limit_reason) = if hpa.max_replicas > highest {
        (highest, SCALE_UP_LIMIT)
    } else {
        (hpa.max_replicas, TOO_MANY_REPLICAS)
    };
    if desired > max { (max, limit_reason) } else { (desired, DESIRED_WITHIN_RANGE) }
}

fn limit_scale_down(
    hpa: &HorizontalPodAutoscaler,
    desired: i64,
    lowest: i64,
) -> (i64, ConditionReason) {
    let (min, limit_reason) = if hpa.min_replicas < lowest {
        (lowest, SCALE_DOWN_LIMIT)
    } else {
        (hpa.min_replicas, TOO_FEW_REPLICAS)
    };
    if desired < min { (min, limit_reason) } else { (desired, DESIRED_WITHIN_RANGE) }
}

/// `spec.behavior.scaleUp` or `scaleDown`.
struct ScalingRules {
    window: Duration,
    select_policy: String,
    policies: Vec<ScalingPolicy>,
}

struct ScalingPolicy {
    is_percent: bool,
    value: i64,
    period: Duration,
}

impl ScalingRules {
    fn parse(behavior: &Value, direction: &str, window: Duration) -> Self {
        let seconds = |value: &Value, pointer: &str| {
            json::int(value, pointer).and_then(|it| u64::try_from(it).ok()).map(Duration::from_secs)
        };
        let pointer = |field: &str| format!("{direction}/{field}");
        let policy = |it: &Value| ScalingPolicy {
            is_percent: json::text(it, "/type") == "Percent",
            value: json::int(it, "/value").unwrap_or(0),
            period: seconds(it, "/periodSeconds").unwrap_or_default(),
        };
        Self {
            window: seconds(behavior, &pointer("stabilizationWindowSeconds")).unwrap_or(window),
            select_policy: json::text(behavior, &pointer("selectPolicy")).to_owned(),
            policies: json::list(behavior, &pointer("policies")).iter().map(policy).collect(),
        }
    }

    /// The highest replica count that the policies allow.
    fn max_replicas(&self, changes: &[(Timestamp, i64)], current: i64, now: Timestamp) -> i64 {
        let permitted = self.policies.iter().map(|it| {
            let start = it.period_start_replicas(changes, current, now);
            match it.is_percent {
                true => (start as f64 * (1.0 + it.value as f64 / 100.0)).ceil() as i64,
                false => start.saturating_add(it.value),
            }
        });
        let selected = match self.select_policy.as_str() {
            "Disabled" => None,
            "Min" => permitted.min(),
            _ => permitted.max(),
        };
        selected.unwrap_or(current).max(current)
    }

    /// The lowest replica count that the policies allow.
    fn min_replicas(&self, changes: &[(Timestamp, i64)], current: i64, now: Timestamp) -> i64 {
        let permitted = self.policies.iter().map(|it| {
            let start = it.period_start_replicas(changes, current, now);
            match it.is_percent {
                true => (start as f64 * (1.0 - it.value as f64 / 100.0)) as i64,
                false => start.saturating_sub(it.value),
            }
        });
        let selected = match self.select_policy.as_str() {
            "Disabled" => None,
            "Min" => permitted.max(),
            _ => permitted.min(),
        };
        selected.unwrap_or(current).min(current)
    }
}

impl ScalingPolicy {
    /// The replica count at the start of the policy's period.
    fn period_start_replicas(
        &self,
        changes: &[(Timestamp, i64)],
        current: i64,
        now: Timestamp,
    ) -> i64 {
        let since = now.minus(self.period);
        current - changes.iter().filter(|it| it.0 > since).map(|it| it.1).sum::<i64>()
    }
}

pub(super) fn tolerance(behavior: &Value) -> Tolerance {
    const MILLION: i128 = 1_000_000;
    let parse = |pointer: &str| {
        let millionths = quantity::parse(json::opt_text(behavior, pointer)?, MILLION)?;
        Some(millionths as f64 / MILLION as f64)
    };
    Tolerance {
        down: parse("/scaleDown/tolerance").unwrap_or(TOLERANCE),
        up: parse("/scaleUp/tolerance").unwrap_or(TOLERANCE),
    }
}
