//! What a pod's status says of its containers, for an agent that begins anew. Pure.
//!
//! The driver's word comes first (`observe`). What ran in a sandbox that is gone, after a reboot, stands in the status
//! alone: how often a container was started, how it ended last, and that an ephemeral one has had its only run. Upstream:
//! kubelet `convertToAPIContainerStatuses`, which takes the same from the status before.

use std::collections::{BTreeMap, BTreeSet};

use kactor_protocol::time::Timestamp;
use serde_json::Value;

use crate::machine::rounds::{RESTARTING, could_restart};
use crate::machine::{ContainerSeen, Ended, Run, starts_again};
use crate::spec::{Container, Pod};

const LISTS: [&str; 3] =
    ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"];

/// What the pod's status has of each container, by name.
pub fn recall(pod: &Pod, status: &Value) -> BTreeMap<String, ContainerSeen> {
    let all: Vec<&Value> = LISTS.iter().filter_map(|it| status[it].as_array()).flatten().collect();
    let known = |name: &str| all.iter().find(|it| it["name"] == name);
    let recalled = |container: &Container| {
        let of = known(&container.name)?;
        let it = seen(of);
        let is_outdated = is_outdated(pod, container, &it.run, (status, of));
        Some((container.name.clone(), ContainerSeen { is_outdated, ..it }))
    };
    pod.spec.all_containers().filter_map(recalled).collect()
}

/// All were restarting, or it waited for a run that nothing else would give it.
fn is_outdated(
    pod: &Pod,
    container: &Container,
    run: &Run,
    (status, of): (&Value, &Value),
) -> bool {
    let is_ephemeral = pod.spec.ephemeral_containers.iter().any(|it| it.name == container.name);
    if is_ephemeral || !could_restart(pod) {
        return false;
    }
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    match run {
        Run::NotStarted => false,
        _ if conditions.any(|it| it["type"] == RESTARTING && it["status"] == "True") => true,
        Run::Ended(end) => of["state"]["waiting"].is_object() && !starts_again(pod, container, end),
        Run::Running { .. } => false,
    }
}

fn seen(of: &Value) -> ContainerSeen {
    let last = ended(&of["lastState"]["terminated"]);
    let (run, last) = match (ended(&of["state"]["terminated"]), running(of)) {
        (Some(end), _) => (Run::Ended(end), last),
        (None, Some(run)) => (run, last),
        // It waits for its next run: the last one is the newest.
        (None, None) => (last.map_or(Run::NotStarted, Run::Ended), None),
    };
    ContainerSeen {
        image_id: text(of, "imageID"),
        restarts: of["restartCount"].as_u64().and_then(|it| u32::try_from(it).ok()).unwrap_or(0),
        run,
        last,
        read_only_below: read_only_below(of),
        ..ContainerSeen::default()
    }
}

fn read_only_below(of: &Value) -> BTreeSet<String> {
    let mounts = of["volumeMounts"].as_array().into_iter().flatten();
    mounts
        .filter(|it| it["recursiveReadOnly"] == "Enabled")
        .map(|it| text(it, "mountPath"))
        .collect()
}

fn running(of: &Value) -> Option<Run> {
    let started = time(&of["state"]["running"], "startedAt")?;
    Some(Run::Running { id: id(of), started })
}

fn ended(terminated: &Value) -> Option<Ended> {
    Some(Ended {
        id: id(terminated),
        exit_code: i32::try_from(terminated["exitCode"].as_i64()?).ok()?,
        signal: terminated["signal"].as_i64().and_then(|it| i32::try_from(it).ok()),
        reason: text(terminated, "reason"),
        message: text(terminated, "message"),
        started: time(terminated, "startedAt").unwrap_or(Timestamp::EPOCH),
        finished: time(terminated, "finishedAt").unwrap_or(Timestamp::EPOCH),
    })
}

/// When the node took the pod on, if it did before.
pub fn taken_on(status: &Value) -> Option<Timestamp> {
    time(status, "startTime")
}

/// What a pod's status says of this run of a container.
pub fn reported<'a>(status: &'a Value, container: &str, id: &str) -> Option<&'a Value> {
    let all = ["initContainerStatuses", "containerStatuses"].into_iter();
    let mut all = all.filter_map(|it| status[it].as_array()).flatten();
    let found = all.find(|it| it["name"] == container)?;
    let of = found["containerID"].as_str()?.split_once("://")?.1;
    (of == id).then_some(found)
}

fn text(of: &Value, key: &str) -> String {
    of[key].as_str().unwrap_or_default().to_owned()
}

fn time(of: &Value, key: &str) -> Option<Timestamp> {
    of[key].as_str()?.parse().ok()
}

/// Without the driver's name before it.
fn id(of: &Value) -> String {
    let whole = of["containerID"].as_str().unwrap_or_default();
    whole.split_once("://").map_or(whole, |(_, id)| id).to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_tells_how_often_a_container_ran_and_how_it_ended() {
        let pod = crate::spec::parse(
            br#"{"metadata":{"uid":"u"},"spec":{"containers":[{"name":"up"},{"name":"waits"},{"name":"new"}],
            "ephemeralContainers":[{"name":"dbg"}]}}"#,
        )
        .unwrap();
        let ended = |id: &str| json!({ "terminated": { "exitCode": 3, "containerID": id, "message": "bye" } });
        let status = json!({
            "containerStatuses": [
                { "name": "up", "restartCount": 2, "containerID": "embedded://c2", "lastState": ended("embedded://c1"),
                  "volumeMounts": [{ "mountPath": "/a", "recursiveReadOnly": "Enabled" }, { "mountPath": "/b" }],
                  "state": { "running": { "startedAt": "1970-01-01T00:00:05Z" } } },
                { "name": "waits", "restartCount": 4, "lastState": ended("docker://c4"),
                  "state": { "waiting": { "reason": "CrashLoopBackOff" } } },
                { "name": "new", "restartCount": 0, "lastState": {}, "state": { "waiting": {} } },
                { "name": "stranger", "restartCount": 9 },
            ],
            "ephemeralContainerStatuses": [{ "name": "dbg", "state": ended("embedded://d") }],
        });
        let got = recall(&pod, &status);
        assert_eq!(got.len(), 4);
        assert_eq!(got["up"].run, Run::Running { id: "c2".to_owned(), started: Timestamp(5000) });
        assert_eq!(got["up"].last.as_ref().unwrap().id, "c1");
        assert_eq!(got["up"].read_only_below, BTreeSet::from(["/a".to_owned()]));
        let Run::Ended(end) = &got["waits"].run else { panic!("not ended") };
        assert_eq!((end.id.as_str(), end.message.as_str()), ("c4", "bye"));
        assert_eq!((got["waits"].restarts, &got["waits"].last), (4, &None));
        assert_eq!(got["new"].run, Run::NotStarted);
        assert!(matches!(got["dbg"].run, Run::Ended(_)), "it had its only run");
        assert!(recall(&pod, &Value::Null).is_empty());
        let accepted = json!({ "startTime": "1970-01-01T00:00:07Z" });
        assert_eq!(taken_on(&accepted), Some(Timestamp(7000)));
        assert_eq!(taken_on(&Value::Null), None);
    }
}
