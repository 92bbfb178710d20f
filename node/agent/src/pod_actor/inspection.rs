//! What a pod's actor shows of itself to `kactor inspect`.

use std::collections::BTreeMap;

use kactor_runtime::prelude::*;
use serde_json::{Value, json};

use super::PodActor;
use crate::machine::{Run, Sandbox};

impl Inspect for PodActor {
    const KIND: &'static str = "Pod";

    fn state(&self) -> Value {
        let containers: BTreeMap<&String, Value> = self
            .seen
            .containers
            .iter()
            .map(|(name, it)| {
                let run = match &it.run {
                    Run::NotStarted => "not started",
                    Run::Running { .. } => "running",
                    Run::Ended(_) => "ended",
                };
                let refused = it.refused.as_ref().map(|it| it.reason);
                (name, json!({ "run": run, "refused": refused, "restarts": it.restarts, "ready": it.ready, "failures": it.failures }))
            })
            .collect();
        let sandbox = match &self.seen.sandbox {
            Sandbox::Absent => "absent".to_owned(),
            Sandbox::Ready { addresses, .. } => format!("ready {}", addresses.join(",")),
            Sandbox::Dead { .. } => "dead".to_owned(),
            Sandbox::Failed { message, .. } => format!("failed: {message}"),
        };
        let busy: Vec<String> = self.seen.busy.iter().map(|it| format!("{it:?}")).collect();
        json!({
            "uid": self.wanted.as_ref().map(|it| it.pod.metadata.uid.clone()),
            "phase": self.published["phase"],
            "volumes": format!("{:?}", self.seen.volumes),
            "sandbox": sandbox,
            "containers": containers,
            "round": self.seen.round,
            "busy": busy,
        })
    }
}
