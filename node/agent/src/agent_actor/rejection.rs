//! Sets a pod's phase to Failed when the node's admission checks reject it.

use kactor_json::{Value, json};
use kactor_pod::termination::TerminationReason;
use kactor_protocol::node::{ApiTarget, ApiVerb, NodeWatchChange};
use kactor_runtime::prelude::*;

use super::{AgentActor, RETRY_DELAY, pod_trace_key};
use crate::node::object_event::build_event;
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
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "namespace": change.namespace, "name": change.name, "uid": change.uid.as_str(),
        });
        let (env, node) = (&self.deps.env, &self.deps.config.node_name);
        let event = build_event(env, node, pod, ("Warning", &rejection.reason), &rejection.message);
        let target = ApiTarget {
            resource: "events".to_owned(),
            namespace: Some(change.namespace.clone()),
            ..self.node_target(None, None)
        };
        let event_created = self.call_api(ApiVerb::Create, target, &event);
        let write = async move {
            let must_retry = !status_patched.await.is_ok_and(|it| it.code != 429 && it.code < 500);
            if !must_retry {
                let _ = event_created.await; // Events are best effort.
            }
            must_retry
        };
        let (change, status, rejection) = (change.clone(), status.clone(), rejection.clone());
        ctx.spawn(write.into_actor(self).map(|must_retry, _, ctx| {
            if !must_retry {
                return;
            }
            ctx.run_later(RETRY_DELAY, move |actor, ctx| {
                // Retry only if the pod is unchanged. A changed pod has already gone through admission again.
                let uid = change.uid.as_str();
                if actor.pod_objects.get(uid).map(|it| &it.json) == change.object.as_ref()
                    && !actor.pods.contains_key(uid)
                {
                    actor.reject_pod(&change, &status, &rejection, ctx);
                }
            });
        }));
    }
}
