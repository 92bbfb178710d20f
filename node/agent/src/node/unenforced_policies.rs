//! Reports the NetworkPolicies that kactor does not enforce on this node, with an Event on each policy and a trace
//! event for `kactor why`.

use std::collections::BTreeSet;
use std::sync::Arc;

use kactor_interfaces::{ControlPlaneClient, PolicyName, UnenforcedPolicies};
use kactor_json::json;
use kactor_protocol::ErrorChain;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskResult, TaskSpec};
use kactor_runtime::{ActorSystem, report, watch};

use crate::node::object_event::build_event;

const TASK: TaskSpec = TaskSpec::new(
    "policy-events",
    Executor::Node,
    "records Events for NetworkPolicies that are not enforced",
);

/// Reports each policy once per reason.
pub fn start_reporter(
    node: String,
    control_plane: Arc<dyn ControlPlaneClient>,
    system: &ActorSystem,
    updates: watch::Receiver<Option<UnenforcedPolicies>>,
) {
    let reporter =
        PolicyReporter { node, control_plane, system: system.clone(), updates, reported: None };
    system.env().start_task(TASK, move || reporter.clone());
}

#[derive(Clone)]
struct PolicyReporter {
    node: String,
    control_plane: Arc<dyn ControlPlaneClient>,
    system: ActorSystem,
    updates: watch::Receiver<Option<UnenforcedPolicies>>,
    reported: Option<UnenforcedPolicies>,
}

impl Task for PolicyReporter {
    async fn activate(&mut self) -> TaskResult {
        let Self { node, control_plane, system, updates, reported } = self;
        let current = updates.borrow_and_update().clone();
        let is_delegated = current.as_ref().is_some_and(|it| it.is_delegated);
        for (policy, reason) in unreported(reported.as_ref(), current.as_ref()) {
            let (type_and_reason, message) = match is_delegated {
                true => (("Normal", "EnforcedByPlugin"), format!("on node {node}, {reason}")),
                false => (
                    ("Warning", "NotEnforced"),
                    format!("node {node} does not enforce this policy: {reason}"),
                ),
            };
            let key =
                format!("/networking.k8s.io/networkpolicies/{}/{}", policy.namespace, policy.name);
            system.record_trace_event(key, message.clone());
            let involved_object = json!({
                "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
                "namespace": policy.namespace, "name": policy.name, "uid": policy.uid,
            });
            let event = build_event(system.env(), node, involved_object, type_and_reason, &message);
            let target = ApiTarget {
                group: String::new(),
                version: "v1".to_owned(),
                resource: "events".to_owned(),
                subresource: None,
                namespace: Some(policy.namespace.clone()),
                name: None,
            };
            let body = event.to_string().into();
            let call = CallApi { verb: ApiVerb::Create, target, options: vec![], body };
            if let Err(error) = control_plane.call(call).await {
                tracing::debug!(
                    error = %ErrorChain(&error),
                    "failed to record the event for an unenforced NetworkPolicy"
                );
                report::error("failed to write an Event", ErrorChain(&error));
            }
        }
        report::show("policies", current.as_ref().map_or(0, |it| it.policies.len()));
        *reported = current;
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        self.updates.next_change().await;
    }
}

/// Returns the policies that have not been reported yet, with the reason.
fn unreported<'a>(
    reported: Option<&UnenforcedPolicies>,
    current: Option<&'a UnenforcedPolicies>,
) -> Vec<(&'a PolicyName, &'a str)> {
    let Some(current) = current else { return Vec::new() };
    let empty = BTreeSet::new();
    let reported =
        reported.filter(|it| it.message == current.message).map_or(&empty, |it| &it.policies);
    current
        .policies
        .iter()
        .filter(|it| !reported.contains(*it))
        .map(|it| (it, current.message.as_str()))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use kactor_interfaces::NoResponseError;
    use kactor_protocol::node::ApiReply;
    use kactor_protocol::{HostId, Incarnation};
    use kactor_runtime::LocalDelivery;
    use kactor_runtime::env::HostRuntime;

    use super::*;

    struct RecordingClient(mpsc::SyncSender<String>);

    #[async_trait::async_trait]
    impl ControlPlaneClient for RecordingClient {
        async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
            let _ = self.0.try_send(String::from_utf8_lossy(&call.body).into_owned());
            Ok(ApiReply { code: 201, body: bytes::Bytes::new() })
        }
    }

    fn unenforced(reason: &str, names: &[&str]) -> UnenforcedPolicies {
        let name = |it: &&str| PolicyName {
            namespace: "default".to_owned(),
            name: (*it).to_owned(),
            uid: format!("uid-{it}"),
        };
        UnenforcedPolicies {
            message: reason.to_owned(),
            is_delegated: false,
            policies: names.iter().map(name).collect(),
        }
    }

    #[test]
    fn policy_is_reported_after_a_panic() {
        let (runtime, host) = (HostRuntime::start(), HostId::new("n").unwrap());
        let env = runtime.env();
        let system = ActorSystem::new(env.clone(), host, Incarnation(1), LocalDelivery::ByValue);
        let (sender, events) = mpsc::sync_channel(8);
        let updates = watch::Sender::<Option<UnenforcedPolicies>>::default();
        env.task_supervisor.arm_panic("policy-events");
        start_reporter(
            "n".to_owned(),
            Arc::new(RecordingClient(sender)),
            &system,
            updates.subscribe(),
        );
        for name in ["a", "b"] {
            updates.send_replace(Some(unenforced("no table", &[name])));
            let event = events.recv_timeout(Duration::from_secs(120)).unwrap();
            assert!(event.contains(&format!("uid-{name}")), "{event}");
        }
        assert!(!env.task_supervisor.disarm_panic("policy-events"));
    }

    #[test]
    fn reports_each_policy_once_per_reason() {
        let first = unenforced("no table", &["a"]);
        for (reported, current, expected) in [
            (None, Some(unenforced("no table", &["a", "b"])), vec!["a", "b"]),
            (Some(&first), Some(unenforced("no table", &["a", "b"])), vec!["b"]),
            (Some(&first), Some(unenforced("no memory", &["a"])), vec!["a"]),
            (Some(&first), None, vec![]),
        ] {
            let pending = unreported(reported, current.as_ref());
            assert_eq!(pending.iter().map(|it| it.0.name.as_str()).collect::<Vec<_>>(), expected);
        }
    }
}
