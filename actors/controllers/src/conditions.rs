//! Builds status conditions. Unset fields are omitted, and times are in whole seconds.

use kactor_cache::{Condition, Pod};
use kactor_protocol::Timestamp;
use serde_json::{Value, json};

/// The pod condition that marks a pod as being terminated by a disruption.
pub(crate) const DISRUPTION_TARGET: &str = "DisruptionTarget";

/// Kubernetes' `Time` has second precision. Truncating makes a written value equal to what is read back.
pub(crate) trait WholeSeconds {
    fn whole_seconds(self) -> Timestamp;
}

impl WholeSeconds for Timestamp {
    fn whole_seconds(self) -> Timestamp {
        Timestamp::from_seconds(self.seconds())
    }
}

pub(crate) fn condition_value(condition: &Condition) -> Value {
    let mut value = json!({"type": condition.kind, "status": condition.status});
    for (field, text) in [("reason", &condition.reason), ("message", &condition.message)] {
        if !text.is_empty() {
            value[field] = text.as_str().into();
        }
    }
    for (field, time) in [
        ("lastTransitionTime", condition.last_transition),
        ("lastUpdateTime", condition.last_update),
        ("lastHeartbeatTime", condition.last_heartbeat),
    ] {
        if let Some(time) = time {
            value[field] = time.to_string().into();
        }
    }
    if let Some(generation) = condition.observed_generation {
        value["observedGeneration"] = generation.into();
    }
    value
}

pub(crate) fn values(conditions: &[Condition]) -> Value {
    match conditions {
        [] => Value::Null,
        non_empty => non_empty.iter().map(condition_value).collect(),
    }
}

/// Sets the condition of this type. `lastTransitionTime` changes only when the status does.
pub(crate) fn set(
    conditions: &mut Vec<Condition>,
    kind: &str,
    (status, reason, message): (&str, &str, &str),
    now: Timestamp,
) {
    let unchanged = Condition::find(conditions, kind).filter(|it| it.status == status);
    let since = unchanged.and_then(|it| it.last_transition);
    let observed_generation = unchanged.and_then(|it| it.observed_generation);
    conditions.retain(|it| it.kind != kind);
    conditions.push(Condition {
        kind: kind.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition: since.or(Some(now.whole_seconds())),
        last_update: None,
        last_heartbeat: None,
        observed_generation,
    });
}

/// Like `set`, and records `generation` as the condition's `observedGeneration`.
pub(crate) fn set_observed(
    conditions: &mut Vec<Condition>,
    kind: &str,
    condition: (&str, &str, &str),
    generation: i64,
    now: Timestamp,
) {
    set(conditions, kind, condition, now);
    for it in conditions.iter_mut().filter(|it| it.kind == kind) {
        it.observed_generation = Some(generation);
    }
}

/// The pod's conditions with this one set, including its `observedGeneration`.
pub(crate) fn with_pod_condition(
    pod: &Pod,
    kind: &str,
    condition: (&str, &str, &str),
    now: Timestamp,
) -> Vec<Condition> {
    let mut conditions = pod.conditions.clone();
    set_observed(&mut conditions, kind, condition, pod.meta.generation, now);
    conditions
}

/// The pod's conditions with `DisruptionTarget` set, or `None` if it is already true.
pub(crate) fn with_disruption_target(
    pod: &Pod,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> Option<Vec<Condition>> {
    let is_set = pod.condition(DISRUPTION_TARGET).is_some_and(Condition::is_true);
    (!is_set).then(|| with_pod_condition(pod, DISRUPTION_TARGET, ("True", reason, message), now))
}

/// Removes the conditions from a status patch if they are unchanged. A merge patch replaces the whole list, and another
/// writer may have added to it.
pub(crate) fn omit_if_unchanged(
    mut status: Value,
    desired: &[Condition],
    current: &[Condition],
) -> Value {
    if desired == current
        && let Some(fields) = status.as_object_mut()
    {
        fields.remove("conditions");
    }
    status
}
