//! Recovers container state from a pod's status after an agent restart.
//!
//! The runtime's state takes precedence (see `observe`). After a reboot the sandbox is gone, and only the status
//! records each container's restart count, its last termination, and that an ephemeral container has already run.
//! Upstream: the kubelet's `convertToAPIContainerStatuses`, which reads the same information from the old status.

use std::collections::BTreeSet;

use kactor_drivers::interned::Interned;
use kactor_json::Value;
use kactor_protocol::time::Timestamp;

use crate::container_map::ContainerMap;
use crate::spec::{Container, Pod};
use crate::state_machine::restart_all::{RESTARTING_CONDITION, has_restart_all_rule};
use crate::state_machine::{
    AttemptState, ContainerTermination, ObservedContainer, ObservedPod, needs_replacement,
    should_restart,
};

const CONTAINER_STATUS_FIELDS: [&str; 3] =
    ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"];

/// Returns the state of each container in the pod's status, by name.
pub fn recover_containers(pod: &Pod, status: &Value) -> ContainerMap<ObservedContainer> {
    let statuses: Vec<&Value> =
        CONTAINER_STATUS_FIELDS.iter().filter_map(|it| status[it].as_array()).flatten().collect();
    let find_status = |name: &str| statuses.iter().find(|it| it["name"] == name);
    let recover = |container: &Container| {
        let container_status = find_status(&container.name)?;
        let it = parse_container_status(container_status);
        let is_outdated = is_outdated(pod, container, &it.attempt, (status, container_status));
        let needs_replacement =
            !is_outdated && was_being_replaced(pod, container, &it, container_status);
        Some((container.name.clone(), ObservedContainer { is_outdated, needs_replacement, ..it }))
    };
    pod.spec.all_containers().filter_map(recover).collect()
}

/// Whether the container was running another image than its spec's, or was waiting for a restart that its restart policy
/// does not call for.
fn was_being_replaced(
    pod: &Pod,
    container: &Container,
    recovered: &ObservedContainer,
    container_status: &Value,
) -> bool {
    pod.spec.containers.iter().any(|it| it.name == container.name)
        && match &recovered.attempt {
            AttemptState::NotStarted => false,
            AttemptState::Running { .. } => {
                // A pod whose spec has never changed has no other image, whatever name the runtime reports.
                pod.metadata.generation != 1
                    && is_other_image(&recovered.attempt_image, &container.image)
            }
            AttemptState::Terminated(terminated) => {
                container_status["state"]["waiting"].is_object()
                    && !should_restart(pod, container, terminated)
            }
        }
}

/// kactor reports an image as the spec names it. A kubelet, whose Node a kactor host can take over, reports the
/// runtime's name: Docker Hub and `latest` are spelled out, and an image with a digest may have only an ID or a tag.
fn is_other_image(reported: &str, wanted: &str) -> bool {
    fn shorten(image: &str) -> &str {
        let image = image.strip_prefix("docker.io/").unwrap_or(image);
        let image = image.strip_prefix("library/").unwrap_or(image);
        image.strip_suffix(":latest").unwrap_or(image)
    }
    let wanted_tag = wanted.split_once('@').map_or(wanted, |it| it.0);
    !reported.is_empty()
        && !reported.starts_with("sha256:")
        && ![wanted, wanted_tag].map(shorten).contains(&shorten(reported))
}

/// Whether the container's latest attempt predates a restart of all containers. That is the case if all containers were
/// restarting, or if this container was waiting for a restart that only `RestartAllContainers` can have caused.
fn is_outdated(
    pod: &Pod,
    container: &Container,
    attempt: &AttemptState,
    (status, container_status): (&Value, &Value),
) -> bool {
    let is_ephemeral = pod.spec.ephemeral_containers.iter().any(|it| it.name == container.name);
    if is_ephemeral || !has_restart_all_rule(pod) {
        return false;
    }
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    match attempt {
        AttemptState::NotStarted => false,
        _ if conditions.any(|it| it["type"] == RESTARTING_CONDITION && it["status"] == "True") => {
            true
        }
        AttemptState::Terminated(terminated) => {
            container_status["state"]["waiting"].is_object()
                && !should_restart(pod, container, terminated)
        }
        AttemptState::Running { .. } => false,
    }
}

fn parse_container_status(container_status: &Value) -> ObservedContainer {
    let last = parse_terminated(&container_status["lastState"]["terminated"]);
    let (attempt, last) = match (
        parse_terminated(&container_status["state"]["terminated"]),
        parse_running(container_status),
    ) {
        (Some(terminated), _) => (AttemptState::Terminated(terminated), last),
        (None, Some(attempt)) => (attempt, last),
        // The container is waiting to restart, so `lastState` is its latest attempt.
        (None, None) => (last.map_or(AttemptState::NotStarted, AttemptState::Terminated), None),
    };
    let has_attempt = attempt != AttemptState::NotStarted;
    ObservedContainer {
        attempt_image: if has_attempt {
            string_field(container_status, "image")
        } else {
            String::new()
        },
        image_id: Interned::new(string_field(container_status, "imageID")),
        restarts: container_status["restartCount"]
            .as_u64()
            .and_then(|it| u32::try_from(it).ok())
            .unwrap_or(0),
        attempt,
        last_termination: last.map(Box::new),
        recursive_read_only_mounts: recursive_read_only_paths(container_status),
        ..ObservedContainer::default()
    }
}

fn recursive_read_only_paths(container_status: &Value) -> BTreeSet<String> {
    let mounts = container_status["volumeMounts"].as_array().into_iter().flatten();
    mounts
        .filter(|it| it["recursiveReadOnly"] == "Enabled")
        .map(|it| string_field(it, "mountPath"))
        .collect()
}

fn parse_running(container_status: &Value) -> Option<AttemptState> {
    let started = timestamp_field(&container_status["state"]["running"], "startedAt")?;
    Some(AttemptState::Running { id: container_id(container_status), started })
}

fn parse_terminated(terminated: &Value) -> Option<ContainerTermination> {
    Some(ContainerTermination {
        id: container_id(terminated),
        exit_code: i32::try_from(terminated["exitCode"].as_i64()?).ok()?,
        signal: terminated["signal"].as_i64().and_then(|it| i32::try_from(it).ok()),
        reason: string_field(terminated, "reason"),
        message: string_field(terminated, "message"),
        started: timestamp_field(terminated, "startedAt").unwrap_or(Timestamp::EPOCH),
        finished: timestamp_field(terminated, "finishedAt").unwrap_or(Timestamp::EPOCH),
    })
}

/// Returns the time at which the node admitted the pod, if it has.
pub fn start_time(status: &Value) -> Option<Timestamp> {
    timestamp_field(status, "startTime")
}

/// Returns the container status for this attempt, if the pod's status has it.
pub fn reported_status<'a>(status: &'a Value, container: &str, id: &str) -> Option<&'a Value> {
    let statuses = ["initContainerStatuses", "containerStatuses"].into_iter();
    let mut statuses = statuses.filter_map(|it| status[it].as_array()).flatten();
    let container_status = statuses.find(|it| it["name"] == container)?;
    let reported_id = container_status["containerID"].as_str()?.split_once("://")?.1;
    (reported_id == id).then_some(container_status)
}

/// Whether `status` reports the exit of every container that will not restart. Until it does, the exit is recorded only
/// in the sandbox.
pub fn reports_all_final_exits(pod: &Pod, observed: &ObservedPod, status: &Value) -> bool {
    let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
    containers.filter(|it| !it.is_sidecar()).all(|container| {
        match observed.containers.get(&container.name).map(|it| &it.attempt) {
            _ if needs_replacement(observed, &container.name) => true,
            Some(AttemptState::Terminated(exit)) if !should_restart(pod, container, exit) => {
                let statuses =
                    CONTAINER_STATUS_FIELDS.iter().filter_map(|it| status[it].as_array()).flatten();
                let mut matching = statuses.filter(|it| it["name"] == container.name);
                matching.any(|it| it["state"]["terminated"].is_object())
            }
            _ => true,
        }
    })
}

fn string_field(object: &Value, key: &str) -> String {
    object[key].as_str().unwrap_or_default().to_owned()
}

fn timestamp_field(object: &Value, key: &str) -> Option<Timestamp> {
    object[key].as_str()?.parse().ok()
}

/// Returns the container ID without its scheme.
fn container_id(object: &Value) -> String {
    let with_scheme = object["containerID"].as_str().unwrap_or_default();
    with_scheme.split_once("://").map_or(with_scheme, |(_, container_id)| container_id).to_owned()
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn recovers_a_replacement_in_progress() {
        let pod = crate::spec::parse(
            br#"{"metadata":{"uid":"u"},"spec":{"restartPolicy":"Never","containers":[{"name":"a","image":"new"}]}}"#,
        )
        .unwrap();
        let running = json!({ "running": { "startedAt": "1970-01-01T00:00:05Z" } });
        let killed = json!({ "terminated": { "exitCode": 137 } });
        for (image, state, last_state, expected) in [
            ("new", running.clone(), json!({}), false),
            ("old", running, json!({}), true),
            ("old", json!({ "waiting": {} }), killed.clone(), true),
            ("old", json!({ "waiting": {} }), json!({}), false),
            ("old", killed, json!({}), false),
        ] {
            let it =
                json!({ "name": "a", "image": image, "state": state, "lastState": last_state });
            let recovered = recover_containers(&pod, &json!({ "containerStatuses": [it] }));
            assert_eq!(recovered["a"].needs_replacement, expected, "{it}");
        }
    }

    #[test]
    fn a_kubelets_name_for_the_image_is_no_replacement() {
        for (generation, wanted, reported, expected) in [
            (0, "busybox", "docker.io/library/busybox:latest", false),
            (2, "team/app:1", "docker.io/team/app:1", false),
            (2, "app:1@sha256:aa", "docker.io/library/app:1", false),
            (2, "app@sha256:aa", "sha256:bb", false),
            (1, "app:1", "docker.io/library/app:stable", false),
            (2, "app:2", "docker.io/library/app:1", true),
            (2, "app@sha256:aa", "app@sha256:bb", true),
        ] {
            let spec =
                json!({"restartPolicy": "Never", "containers": [{"name": "a", "image": wanted}]});
            let pod = json!({"metadata": {"uid": "u", "generation": generation}, "spec": spec});
            let pod = crate::spec::parse(pod.to_string().as_bytes()).unwrap();
            let state = json!({"running": {"startedAt": "1970-01-01T00:00:05Z"}});
            let it = json!({"name": "a", "image": reported, "state": state});
            let recovered = recover_containers(&pod, &json!({"containerStatuses": [it]}));
            assert_eq!(recovered["a"].needs_replacement, expected, "{wanted} {reported}");
        }
    }

    #[test]
    fn recovers_restart_count_and_last_state() {
        let pod = crate::spec::parse(
            br#"{"metadata":{"uid":"u"},"spec":{"containers":[{"name":"running"},{"name":"backing-off"},{"name":"new"}],
            "ephemeralContainers":[{"name":"dbg"}]}}"#,
        )
        .unwrap();
        let terminated_state = |id: &str| json!({ "terminated": { "exitCode": 3, "containerID": id, "message": "bye" } });
        let status = json!({
            "containerStatuses": [
                { "name": "running", "restartCount": 2, "containerID": "embedded://c2", "lastState": terminated_state("embedded://c1"),
                  "volumeMounts": [{ "mountPath": "/a", "recursiveReadOnly": "Enabled" }, { "mountPath": "/b" }],
                  "state": { "running": { "startedAt": "1970-01-01T00:00:05Z" } } },
                { "name": "backing-off", "restartCount": 4, "lastState": terminated_state("docker://c4"),
                  "state": { "waiting": { "reason": "CrashLoopBackOff" } } },
                { "name": "new", "restartCount": 0, "lastState": {}, "state": { "waiting": {} } },
                { "name": "not-in-spec", "restartCount": 9 },
            ],
            "ephemeralContainerStatuses": [{ "name": "dbg", "state": terminated_state("embedded://d") }],
        });
        let recovered = recover_containers(&pod, &status);
        assert_eq!(recovered.len(), 4);
        assert_eq!(
            recovered["running"].attempt,
            AttemptState::Running { id: "c2".to_owned(), started: Timestamp(5000) }
        );
        assert_eq!(recovered["running"].last_termination.as_ref().unwrap().id, "c1");
        assert_eq!(
            recovered["running"].recursive_read_only_mounts,
            BTreeSet::from(["/a".to_owned()])
        );
        let AttemptState::Terminated(terminated) = &recovered["backing-off"].attempt else {
            panic!("not terminated")
        };
        assert_eq!((terminated.id.as_str(), terminated.message.as_str()), ("c4", "bye"));
        assert_eq!(
            (recovered["backing-off"].restarts, &recovered["backing-off"].last_termination),
            (4, &None)
        );
        assert_eq!(recovered["new"].attempt, AttemptState::NotStarted);
        assert!(
            matches!(recovered["dbg"].attempt, AttemptState::Terminated(_)),
            "an ephemeral container runs only once"
        );
        assert!(recover_containers(&pod, &Value::Null).is_empty());
        let accepted = json!({ "startTime": "1970-01-01T00:00:07Z" });
        assert_eq!(start_time(&accepted), Some(Timestamp(7000)));
        assert_eq!(start_time(&Value::Null), None);
    }
}
