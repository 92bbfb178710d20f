//! Builds status conditions. `lastTransitionTime` only changes when the status does. Performs no I/O.

use kactor_json::{Value, json};
use kactor_model::json;
use kactor_protocol::Timestamp;

/// The desired content of one condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredCondition {
    pub kind: &'static str,
    pub is_true: bool,
    pub reason: &'static str,
    pub message: String,
}

impl DesiredCondition {
    /// A `True` condition, which needs no message.
    pub fn satisfied(kind: &'static str, reason: &'static str) -> Self {
        Self { kind, is_true: true, reason, message: String::new() }
    }

    /// Returns `failure` if there is one, or else a `True` condition whose reason is its type.
    pub fn from_failure(kind: &'static str, failure: Option<&Self>) -> Self {
        failure.cloned().unwrap_or_else(|| Self::satisfied(kind, kind))
    }

    pub fn unsatisfied(
        kind: &'static str,
        reason: &'static str,
        message: impl Into<String>,
    ) -> Self {
        Self { kind, is_true: false, reason, message: message.into() }
    }
}

/// Builds the condition list for an object at `generation`. `current` is the existing list.
pub fn conditions(
    current: &[Value],
    desired: &[DesiredCondition],
    generation: i64,
    now: Timestamp,
) -> Vec<Value> {
    let condition = |it: &DesiredCondition| {
        let status = if it.is_true { "True" } else { "False" };
        let previous = current.iter().find(|previous| {
            json::text(previous, "/type") == it.kind && json::text(previous, "/status") == status
        });
        let transition_time = previous.and_then(|it| json::opt_text(it, "/lastTransitionTime"));
        json!({
            "type": it.kind,
            "status": status,
            "reason": it.reason,
            "message": it.message,
            "observedGeneration": generation,
            "lastTransitionTime": transition_time.map_or_else(|| now.rfc3339(), str::to_owned),
        })
    };
    desired.iter().map(condition).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_transition_time_only_when_status_changes() {
        let (early, late) = (Timestamp::from_seconds(1), Timestamp::from_seconds(2));
        let first =
            conditions(&[], &[DesiredCondition::satisfied("Accepted", "Accepted")], 1, early);
        let same = conditions(&first, &[DesiredCondition::satisfied("Accepted", "Other")], 2, late);
        assert_eq!(same[0]["lastTransitionTime"], "1970-01-01T00:00:01Z");
        assert_eq!(
            (&same[0]["reason"], &same[0]["observedGeneration"]),
            (&json!("Other"), &json!(2))
        );
        let changed = conditions(
            &same,
            &[DesiredCondition::unsatisfied("Accepted", "Invalid", "x")],
            2,
            late,
        );
        assert_eq!(changed[0]["lastTransitionTime"], "1970-01-01T00:00:02Z");
        assert_eq!(changed[0]["status"], "False");
    }
}
