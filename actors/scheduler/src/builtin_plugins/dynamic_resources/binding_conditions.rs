//! Binding conditions: a pod is bound only after the drivers report that its allocated devices are ready.

use std::time::Duration;

use kactor_cache::{ResourceClaim, json};
use kactor_protocol::Timestamp;
use serde_json::Value;

/// The state of a claim's binding conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BindingState {
    Ready,
    /// `time_left` is `None` if the time of the allocation or the current time is unknown.
    Pending {
        time_left: Option<Duration>,
    },
    /// A failure condition is true, or the timeout has passed.
    Failed,
}

impl BindingState {
    pub(super) fn of(claim: &ResourceClaim, timeout: Duration, now: Option<Timestamp>) -> Self {
        let mut is_ready = true;
        for result in claim.allocation_results() {
            let required = json::list(result, "/bindingConditions");
            if required.is_empty() {
                continue;
            }
            let conditions = conditions_of(claim, result);
            let is_true = |kind: &Value| {
                conditions.iter().any(|it| it["type"] == *kind && it["status"] == "True")
            };
            if json::list(result, "/bindingFailureConditions").iter().any(is_true) {
                return Self::Failed;
            }
            is_ready &= required.iter().all(is_true);
        }
        if is_ready {
            return Self::Ready;
        }
        let deadline =
            json::time(&claim.allocation, "/allocationTimestamp").map(|it| it.plus(timeout));
        match deadline.zip(now) {
            Some((deadline, now)) if deadline <= now => Self::Failed,
            Some((deadline, now)) => Self::Pending { time_left: Some(deadline.since(now)) },
            None => Self::Pending { time_left: None },
        }
    }
}

/// The conditions that the driver reports for an allocated device, or for this share of it.
fn conditions_of<'a>(claim: &'a ResourceClaim, result: &Value) -> &'a [Value] {
    let status = claim.device_statuses().iter().find(|status| {
        ["driver", "pool", "device", "shareID"].iter().all(|it| status[*it] == result[*it])
    });
    status.map(|it| json::list(it, "/conditions")).unwrap_or_default()
}
