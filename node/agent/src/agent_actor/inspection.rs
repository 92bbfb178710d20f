//! The agent's state as shown by `kactor inspect`.

use std::collections::BTreeMap;

use kactor_json::{Value, json};
use kactor_runtime::prelude::*;

use super::AgentActor;

impl Inspect for AgentActor {
    const KIND: &'static str = "NodeAgent";

    fn state(&self) -> Value {
        let watches: BTreeMap<String, Value> = self
            .watches
            .iter()
            .map(|(watch_kind, it)| {
                let state = json!({ "revision": it.position().map(|it| it.revision.0), "complete": it.is_complete() });
                (format!("{watch_kind:?}"), state)
            })
            .collect();
        let mut state = json!({
            "node": self.deps.config.node_name,
            // The control host that the node is connected to.
            "session": self.session.host().map(|it| it.to_string()),
            // The container runtime.
            "driver": self.deps.driver.name(),
            "registered": self.registered,
            // Why the Node could not be registered.
            "unregistered": self.registration_error,
            "not_ready": self.node_state.not_ready_reason.as_ref().map(|it| it.message()),
            "pods": self.pods.values().map(|it| it.full_name()).collect::<Vec<_>>(),
            // Pods that wait for an older pod with the same name to be removed.
            "waiting_for_their_name": self.waiting_for_name.len(),
            // The state of each watch.
            "feeds": watches,
        });
        if self.deps.kubelet_config.static_cpu_policy().is_some() {
            let assignments = self.deps.cpu_manager.assignments().into_iter();
            let by_pod_name = assignments
                .filter_map(|(uid, cpus)| Some((self.pods.get(&uid)?.full_name(), json!(cpus))));
            // The exclusive CPUs of each pod.
            state["own_cpus"] = by_pod_name.collect();
        }
        state
    }
}
