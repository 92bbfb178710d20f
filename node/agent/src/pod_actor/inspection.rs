//! The pod actor's state as shown by `kactor inspect`.

use std::collections::BTreeMap;

use kactor_json::{Value, json};
use kactor_pod::state_machine::{AttemptState, ObservedSandbox};
use kactor_runtime::prelude::*;

use super::PodActor;

impl Inspect for PodActor {
    const KIND: &'static str = "Pod";

    fn state(&self) -> Value {
        let containers: BTreeMap<&String, Value> = self
            .observed
            .containers
            .iter()
            .map(|(name, it)| {
                let attempt_state = match &it.attempt {
                    AttemptState::NotStarted => "not started",
                    AttemptState::Running { .. } => "running",
                    AttemptState::Terminated(_) => "ended",
                };
                let create_failure_reason = it.create_failure.as_ref().map(|it| it.reason);
                // `run` is the state of the latest attempt, `refused` is why the container could not be created, and
                // `failures` counts consecutive exits.
                (name, json!({ "run": attempt_state, "refused": create_failure_reason, "restarts": it.restarts, "ready": it.ready, "failures": it.consecutive_exits }))
            })
            .collect();
        let sandbox = match &self.observed.sandbox {
            ObservedSandbox::Absent => "absent".to_owned(),
            ObservedSandbox::Ready { addresses, .. } => format!("ready {}", addresses.join(",")),
            ObservedSandbox::Dead { .. } => "dead".to_owned(),
            ObservedSandbox::Failed { message, .. } => format!("failed: {message}"),
        };
        let actions_in_flight: Vec<String> =
            self.observed.actions_in_flight.iter().map(|it| format!("{it:?}")).collect();
        json!({
            "uid": self.desired.as_ref().map(|it| it.pod.metadata.uid.clone()),
            "phase": self.published_status.to_value()["phase"],
            "volumes": format!("{:?}", self.observed.volumes),
            "sandbox": sandbox,
            "containers": containers,
            // Increases each time a `RestartAllContainers` rule restarts the containers.
            "round": self.observed.restart_generation,
            "busy": actions_in_flight,
        })
    }
}
