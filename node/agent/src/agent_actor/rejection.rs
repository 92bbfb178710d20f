//! Reports a pod that the node does not admit as Failed.

use kactor_pod::admission::rejection_event;
use kactor_pod::termination::TerminationReason;
use kactor_protocol::node::{ApiTarget, ApiVerb, NodeWatchChange};
use kactor_runtime::prelude::*;
use serde_json::{Value, json};

use super::{AgentActor, pod_trace_key};
use crate::status_json::StatusJson;

impl AgentActor {
    pub(super) fn reject_pod(
        &mut self,
        change: &NodeWatchChange,
        status: &StatusJson,
        rejection: &TerminationReason,
        ctx: &mut Context<Self>,
    ) {
        self.system.record_trace_event(
            pod_trace_key(change),
            format!("rejected by the node: {}: {}", rejection.reason, rejection.message),
        );
        if status.to_value()["phase"] == "Failed" {
            return;
        }
        let target = ApiTarget {
            resource: "pods".to_owned(),
            namespace: Some(change.namespace.clone()),
            ..self.node_target(Some("status"), Some(&change.name))
        };
        let object: Option<Value> =
            change.object.as_deref().and_then(|it| serde_json::from_slice(it).ok());
        let generation = object.as_ref().map_or(0, kactor_model::meta::generation);
        let body = json!({
            "metadata": { "uid": change.uid.as_str() },
            "status": {
                "phase": "Failed", "reason": rejection.reason, "message": rejection.message,
                "observedGeneration": generation,
                "startTime": self.deps.env.wall().to_string(),
            },
        });
        let status_patched = self.call_api(ApiVerb::StrategicPatch, target, &body);
        let env = &self.deps.env;
        let time_and_suffix = (env.wall(), env.random_u64());
        let event =
            rejection_event(change, rejection, &self.deps.config.node_name, time_and_suffix);
        let target = ApiTarget {
            resource: "events".to_owned(),
            namespace: Some(change.namespace.clone()),
            ..self.node_target(None, None)
        };
        let event_created = self.call_api(ApiVerb::Create, target, &event);
        ctx.spawn(
            async move { (status_patched.await, event_created.await) }
                .into_actor(self)
                .map(|_, _, _| ()),
        );
    }
}
