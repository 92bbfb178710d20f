//! A pod's status as JSON text. A node holds it for as long as the pod exists, and a parsed `Value` is three times as
//! large.

use bytes::Bytes;
use kactor_json::Value;
use kactor_pod::spec::Pod;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

/// Clones share the text.
#[derive(Debug, Clone, Default)]
pub struct StatusJson {
    /// Empty if the pod has no status.
    json: Bytes,
    summary: Summary,
}

/// The fields that are read too often to parse the text each time.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Summary {
    phase: Phase,
    start_time: Option<IgnoredAny>,
    observed_generation: i64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
enum Phase {
    #[default]
    Pending,
    Succeeded,
    Failed,
    #[serde(other)]
    Other,
}

impl PartialEq for StatusJson {
    fn eq(&self, other: &Self) -> bool {
        self.json == other.json
    }
}

impl StatusJson {
    pub fn new(status: &Value) -> Self {
        let json = status.to_vec();
        Self::from_json(json.into_boxed_slice().into())
    }

    /// Returns the status within a pod's JSON, without copying it.
    pub fn of_pod(pod: &Bytes) -> Self {
        #[derive(Deserialize)]
        struct PodObject<'a> {
            #[serde(borrow)]
            status: &'a RawValue,
        }
        match serde_json::from_slice::<PodObject<'_>>(pod) {
            Ok(it) => Self::from_json(pod.slice_ref(it.status.get().as_bytes())),
            Err(_) => Self::default(),
        }
    }

    pub fn from_json(json: Bytes) -> Self {
        Self { summary: serde_json::from_slice(&json).unwrap_or_default(), json }
    }

    pub fn is_pending(&self) -> bool {
        self.summary.phase == Phase::Pending
    }

    /// Whether a node has reported on the pod.
    pub fn has_start_time(&self) -> bool {
        self.summary.start_time.is_some()
    }

    /// Whether the status was computed from the pod's current generation.
    pub fn is_for_generation(&self, pod: &Pod) -> bool {
        u64::try_from(self.summary.observed_generation) == Ok(pod.metadata.generation)
    }

    /// Whether the phase is Succeeded or Failed.
    pub fn is_terminal(&self) -> bool {
        matches!(self.summary.phase, Phase::Succeeded | Phase::Failed)
    }

    /// Returns `Value::Null` if the pod has no status.
    pub fn to_value(&self) -> Value {
        kactor_json::parse(&self.json).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn extracts_status_of_pod() {
        for (pod, is_terminal) in [
            (json!({ "spec": { "status": 1 }, "status": { "phase": "Running" } }), false),
            (json!({ "status": { "phase": "Failed", "message": "\"ü\"" } }), true),
            (json!({ "status": { "phase": "Succeeded" } }), true),
            (json!({ "status": {} }), false),
            (json!({ "spec": {} }), false),
        ] {
            let bytes = Bytes::from(pod.to_string());
            for status in [StatusJson::of_pod(&bytes), StatusJson::new(&pod["status"])] {
                assert_eq!(status.to_value(), pod["status"]);
                assert_eq!(status.is_terminal(), is_terminal, "{pod}");
            }
        }
    }
}
