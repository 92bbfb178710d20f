//! An HPA's status, conditions and Events, in Kubernetes' wording.

use kactor_cache::{Condition, json};
use serde_json::{Value, json};

use super::behavior::ScaleHistory;
use super::{
    ABLE_TO_SCALE, HpaSync, MetricsResult, PendingRescale, SCALED_TO_ZERO, SCALING_ACTIVE,
    SyncProgress,
};
use crate::conditions::{self, WholeSeconds};
use crate::merge_patch::merge;
use crate::plan::{EventSeverity, PlannedRequestOutcome};

impl HpaSync<'_> {
    pub(super) fn report_invalid_selector(&mut self, cause: &str) -> MetricsResult {
        if cause.is_empty() {
            let missing = "the HPA target's scale is missing a selector";
            return self.report_inactive(
                "SelectorRequired",
                "InvalidSelector",
                "selector is required",
                missing,
            );
        }
        let cause = format!(
            "couldn't convert selector into a corresponding internal selector object: {cause}"
        );
        self.report_inactive("InvalidSelector", "InvalidSelector", &cause, &cause)
    }

    /// Reports that the target's pods cannot be determined.
    pub(super) fn report_inactive(
        &mut self,
        event: &'static str,
        reason: &str,
        cause: &str,
        condition_message: &str,
    ) -> MetricsResult {
        self.warn(event, cause);
        self.set_condition(SCALING_ACTIVE, "False", (reason, condition_message));
        MetricsResult::Failed { message: cause.to_owned(), metrics: Vec::new() }
    }

    pub(super) fn report_failed_get_scale(&mut self, cause: &str) -> SyncProgress {
        self.warn("FailedGetScale", cause);
        let message =
            format!("the HPA controller was unable to get the target's current scale: {cause}");
        self.set_condition(ABLE_TO_SCALE, "False", ("FailedGetScale", &message));
        let conditions = json!({"conditions": conditions::values(&self.conditions)});
        self.write_status(conditions);
        SyncProgress::Done
    }

    /// Reports the outcome of a scale update.
    pub(super) fn report_rescale(
        &mut self,
        rescale: PendingRescale,
        outcome: &PlannedRequestOutcome,
        history: &mut ScaleHistory,
    ) {
        let PendingRescale { from, to, metrics, conditions } = rescale;
        self.conditions = conditions;
        if let Err(failure) = &outcome.result {
            let cause = &failure.message;
            let message =
                format!("the HPA controller was unable to update the target scale: {cause}");
            self.set_condition(ABLE_TO_SCALE, "False", ("FailedUpdateScale", &message));
            return self.report(from, self.previous_desired(), metrics);
        }
        let message = format!("the HPA controller was able to update the target scale to {to}");
        self.set_condition(ABLE_TO_SCALE, "True", ("SucceededRescale", &message));
        self.set_scaled_to_zero(to == 0);
        history.record_scale_event(to - from, self.ctx.now);
        let mut status = self.status(from, to, metrics);
        status["lastScaleTime"] = self.ctx.now.to_string().into();
        self.write_status(status);
    }

    pub(super) fn previous_desired(&self) -> i64 {
        json::int(&self.hpa.status, "/desiredReplicas").unwrap_or(0)
    }

    pub(super) fn report(&mut self, current: i64, desired: i64, metrics: Vec<Value>) {
        let status = self.status(current, desired, metrics);
        self.write_status(status);
    }

    fn status(&self, current: i64, desired: i64, metrics: Vec<Value>) -> Value {
        let metrics = if metrics.is_empty() { Value::Null } else { metrics.into() };
        json!({
            "observedGeneration": self.observed_generation(),
            "currentReplicas": current,
            "desiredReplicas": desired,
            "currentMetrics": metrics,
            "conditions": conditions::values(&self.conditions),
        })
    }

    /// An HPA of an earlier release has no generation until its spec changes.
    fn observed_generation(&self) -> Option<i64> {
        Some(self.hpa.meta.generation).filter(|it| *it > 0)
    }

    pub(super) fn set_scaled_to_zero(&mut self, is_zero: bool) {
        let (status, reason, message) = match is_zero {
            true => ("True", "ScaledToZero", "the HPA controller scaled the workload to zero"),
            false => (
                "False",
                "NotScaledToZero",
                "the HPA controller did not scale the workload to zero",
            ),
        };
        self.set_condition(SCALED_TO_ZERO, status, (reason, message));
    }

    /// Patches the status if it changed.
    fn write_status(&mut self, status: Value) {
        let mut merged = self.hpa.status.clone();
        merge(&mut merged, &status);
        if merged != self.hpa.status {
            self.plan.patch_status(&self.hpa.meta, status);
        }
    }

    pub(super) fn warn(&mut self, reason: &'static str, cause: &str) {
        self.plan.record_event(self.ctx.key, EventSeverity::Warning, reason, cause);
    }

    pub(super) fn set_condition(
        &mut self,
        kind: &str,
        status: &str,
        (reason, message): (&str, &str),
    ) {
        let position = self.conditions.iter().position(|it| it.kind == kind);
        let unchanged =
            position.map(|index| &self.conditions[index]).filter(|it| it.status == status);
        let since = unchanged.and_then(|it| it.last_transition);
        let condition = Condition {
            kind: kind.to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message: message.to_owned(),
            last_transition: Some(since.unwrap_or(self.ctx.now.whole_seconds())),
            last_update: None,
            last_heartbeat: None,
            observed_generation: self.observed_generation(),
        };
        match position {
            Some(index) => self.conditions[index] = condition,
            None => self.conditions.push(condition),
        }
    }
}
