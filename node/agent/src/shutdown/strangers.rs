//! Ends what runs of pods that the agent has not heard of yet: the machine shuts down soon after a start, or no API answers.
//!
//! Each run carries what its end needs in its annotations, as the kubelet's containers do. Only containers end: sandboxes and
//! volumes go with the machine, and what becomes of the pod is decided when the API's word on it is known.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kactor_drivers::spec::ContainerSpec;
use kactor_drivers::status::{ContainerState, SandboxStatus};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::effect::Effect;
use crate::machine::{Action, Observed};
use crate::perform::{Host, Task};
use crate::pressure::is_critical;
use crate::spec::{Container, Pod, PortRef, Scheme};
use crate::stop::{KillAt, stop};
use crate::told::Told;

/// Among a container's annotations: `Note` as JSON. Another form gets another name.
const NOTE: &str = "kactor.io/end.v1";
/// A longer hook is not noted: a container's annotations have 64 KiB in all.
const HOOK_BYTES_MAX: usize = 16 * 1024;

/// What an earlier version made has none: it is ordinary, and has all the time there is.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Note {
    grace_seconds: Option<u64>,
    is_critical: bool,
    /// Of a sidecar: its place among the init containers.
    #[serde(skip_serializing_if = "Option::is_none")]
    sidecar: Option<usize>,
    /// As the API has it, but with the address and the port's number in it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pre_stop: Option<Value>,
}

/// Writes into a run that is made how it is to end. `address` is where hooks find its pod.
pub(crate) fn note(pod: &Pod, container: &Container, address: &str, spec: &mut ContainerSpec) {
    let mut inits = pod.spec.init_containers.iter();
    let note = Note {
        grace_seconds: Some(pod.spec.termination_grace_period_seconds),
        is_critical: is_critical(pod),
        sidecar: inits.position(|it| it.is_sidecar() && it.name == container.name),
        pre_stop: hook(container, address).filter(|it| it.to_string().len() <= HOOK_BYTES_MAX),
    };
    let text = serde_json::to_string(&note).expect("numbers and JSON have a JSON form");
    spec.annotations.insert(NOTE.to_owned(), text);
}

fn hook(container: &Container, address: &str) -> Option<Value> {
    let hook = container.lifecycle.as_ref()?.pre_stop.as_ref()?;
    if let Some(it) = &hook.sleep {
        return Some(json!({ "sleep": { "seconds": it.seconds } }));
    }
    let Some(get) = &hook.http_get else {
        return Some(json!({ "exec": { "command": hook.exec.as_ref()?.command } }));
    };
    let port = match &get.port {
        PortRef::Number(it) => *it,
        PortRef::Name(name) => {
            let named = container.ports.iter().find(|it| it.name.as_ref() == Some(name));
            named.map(|it| it.container_port).or_else(|| name.parse().ok())?
        }
    };
    let headers = get.http_headers.iter().map(|it| json!({ "name": it.name, "value": it.value }));
    Some(json!({ "httpGet": {
        "host": if get.host.is_empty() { address } else { &get.host },
        "httpHeaders": headers.collect::<Vec<_>>(),
        "path": get.path,
        "port": port,
        "scheme": if get.scheme == Scheme::Https { "HTTPS" } else { "HTTP" },
    } }))
}

/// A pod of which something runs, as far as its containers tell.
#[derive(Debug)]
pub(super) struct Stranger {
    uid: String,
    /// `NAMESPACE/NAME`.
    pub name: String,
    pub is_critical: bool,
    grace: Duration,
    /// Containers with their hooks. Those of one turn end together: first the others, then each sidecar, the last one first.
    turns: Vec<Vec<(String, Option<Value>)>>,
}

/// Those that have no actor; `known` are the uids of the others.
pub(super) fn among(sandboxes: &[SandboxStatus], known: &BTreeSet<&str>) -> Vec<Stranger> {
    let unknown = sandboxes.iter().filter(|it| !known.contains(it.spec.id.0.as_str()));
    unknown.filter_map(stranger).collect()
}

fn stranger(sandbox: &SandboxStatus) -> Option<Stranger> {
    let noted = |spec: &ContainerSpec| -> Note {
        let text = spec.annotations.get(NOTE);
        text.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default()
    };
    let runs = sandbox.containers.iter();
    let runs = runs.filter(|it| matches!(it.state, ContainerState::Running { .. }));
    let mut runs: Vec<(&String, Note)> = runs.map(|it| (&it.id().name, noted(&it.spec))).collect();
    runs.sort_by_key(|(_, it)| it.sidecar.map(std::cmp::Reverse));
    let turns = runs
        .chunk_by(|a, b| a.1.sidecar == b.1.sidecar)
        .map(|turn| turn.iter().map(|(name, it)| ((*name).clone(), it.pre_stop.clone())).collect());
    let seconds = runs.iter().find_map(|(_, it)| it.grace_seconds);
    (!runs.is_empty()).then(|| Stranger {
        uid: sandbox.spec.id.0.clone(),
        name: format!("{}/{}", sandbox.spec.namespace, sandbox.spec.name),
        is_critical: runs.iter().any(|(_, it)| it.is_critical),
        grace: seconds.map_or(Duration::MAX, Duration::from_secs),
        turns: turns.collect(),
    })
}

impl Stranger {
    /// Ends its containers within `time`, or within its own grace period if that is shorter. Says whether all have ended.
    pub(super) async fn end(&self, host: &Host, time: Duration) -> bool {
        let grace = self.grace.min(time);
        let kill_at = KillAt::after(host.env.monotonic(), grace);
        let mut has_ended = true;
        for turn in &self.turns {
            let stops = turn.iter().map(|(name, hook)| {
                let action = Action::Stop { container: name.clone(), grace, why: String::new() };
                let (mut told, _) = Told::of(&action.subject()); // No object is known to tell of.
                let pod = Arc::new(self.pod_of(name, hook.as_ref()));
                let task = Task { pod, seen: Observed::default(), action, kill_at: None };
                let kill_at = kill_at.clone();
                async move { stop(host, &task, name, &kill_at, &mut told).await }
            });
            for effect in join_all(stops).await {
                if let Effect::ContainerStuck { container, message } = effect {
                    tracing::warn!(pod = self.name, container, message, "it could not be stopped");
                    has_ended = false;
                }
            }
        }
        has_ended
    }

    /// As much of the pod as the stop of one container looks at. A hook that cannot be read keeps no container from its signal.
    fn pod_of(&self, name: &str, hook: Option<&Value>) -> Pod {
        let with = |hook: Option<&Value>| {
            let container = json!({ "name": name, "lifecycle": { "preStop": hook } });
            let pod =
                json!({ "metadata": { "uid": self.uid }, "spec": { "containers": [container] } });
            serde_json::from_value(pod)
        };
        with(hook).or_else(|_| with(None)).expect("a container needs no more than a name")
    }
}

#[cfg(test)]
mod tests {
    use kactor_drivers::spec::{ContainerId, SandboxId, SandboxSpec};
    use kactor_drivers::status::{ContainerStatus, SandboxState};
    use kactor_protocol::time::Timestamp;

    use super::*;

    fn sandbox() -> SandboxStatus {
        let pod = crate::spec::parse(
            br#"{"metadata":{"uid":"u"},"spec":{"terminationGracePeriodSeconds":40,"priority":2000000000,
            "initContainers":[{"name":"s","restartPolicy":"Always"},
                {"name":"t","restartPolicy":"Always","lifecycle":{"preStop":{"exec":{"command":["quit"]}}}}],
            "containers":[{"name":"a","ports":[{"name":"web","containerPort":81}],
                "lifecycle":{"preStop":{"httpGet":{"path":"/bye","port":"web"}}}},{"name":"b"}]}}"#,
        )
        .unwrap();
        let run = |container: &Container| {
            let (sandbox, name) = (SandboxId("u".to_owned()), container.name.clone());
            let mut spec = ContainerSpec::new(ContainerId { sandbox, name, attempt: 0 }, "i", "/l");
            note(&pod, container, "10.0.0.9", &mut spec);
            ContainerStatus {
                spec,
                external_id: String::new(),
                image_id: String::new(),
                created: Timestamp(1),
                state: ContainerState::Running { started: Timestamp(1), pid: 1 },
                warnings: vec![],
                user: None,
            }
        };
        SandboxStatus {
            spec: SandboxSpec::new("u", "d", "p"),
            state: SandboxState::Ready,
            created: Timestamp(1),
            netns: None,
            addresses: vec![],
            containers: pod.spec.all_containers().map(run).collect(),
        }
    }

    #[test]
    fn the_first_version_is_written_and_read() {
        let sandbox = sandbox();
        let notes =
            sandbox.containers.iter().map(|it| it.spec.annotations["kactor.io/end.v1"].as_str());
        let golden = [
            r#"{"graceSeconds":40,"isCritical":true,"sidecar":0}"#,
            r#"{"graceSeconds":40,"isCritical":true,"sidecar":1,"preStop":{"exec":{"command":["quit"]}}}"#,
            r#"{"graceSeconds":40,"isCritical":true,"preStop":{"httpGet":{"host":"10.0.0.9","httpHeaders":[],"path":"/bye","port":81,"scheme":"HTTP"}}}"#,
            r#"{"graceSeconds":40,"isCritical":true}"#,
        ];
        assert_eq!(notes.collect::<Vec<_>>(), golden);
        let it = stranger(&sandbox).unwrap();
        let hook = |hook: Option<&Value>| {
            it.pod_of("a", hook).spec.containers[0].lifecycle.clone()?.pre_stop
        };
        assert_eq!(
            hook(it.turns[0][0].1.as_ref()).unwrap().http_get.unwrap().port,
            PortRef::Number(81)
        );
        assert_eq!(hook(Some(&json!({ "ofLaterReleases": {} }))), None);
    }

    #[test]
    fn what_runs_without_an_actor_ends_in_its_pods_order_and_time() {
        let mut unnoted = sandbox();
        unnoted.containers.iter_mut().for_each(|it| it.spec.annotations.clear());
        let mut idle = sandbox();
        idle.containers.iter_mut().for_each(|it| it.state = ContainerState::Created);
        for (sandbox, known, expected) in [
            (sandbox(), "other", Some(("ab t s", true, 40))),
            (unnoted, "other", Some(("stab", false, u64::MAX))),
            (sandbox(), "u", None),
            (idle, "other", None),
        ] {
            let got = among(&[sandbox], &[known].into()).pop().map(|it| {
                let names = it.turns.iter().map(|it| it.iter().map(|it| it.0.as_str()).collect());
                (names.collect::<Vec<String>>().join(" "), it.is_critical, it.grace.as_secs())
            });
            assert_eq!(got.as_ref().map(|it| (it.0.as_str(), it.1, it.2)), expected);
        }
    }
}
