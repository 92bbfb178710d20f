//! `status` of a Pod object, from what its actor has seen.
//!
//! Pure, so that the table of reasons is a table. Upstream: kubelet `generateAPIPodStatus`, `getPhase`,
//! pkg/kubelet/status/generate.go. Conditions that others own (`PodScheduled`, readiness gates) are kept. A phase only
//! goes forward: what ended and waits for its next run counts as stopped, whatever it waits for.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use kactor_objects::quantity;
use kactor_protocol::time::Timestamp;
use serde_json::{Map, Value, json};

use crate::machine::rounds::{RESTARTING, could_restart, is_restarting};
use crate::machine::{
    ContainerSeen, Course, Doom, Ended, Observed, Progress, Run, Sandbox, Subject, awaits_hook,
    course, starts_again,
};
use crate::shutdown::TERMINATED;
use crate::spec::{Container, Pod, Resources};

mod mounts;
mod resources;

/// Most that all last words of a pod take together; each container has its share (kubelet MaxPodTerminationMessageLogLength).
const MESSAGES_BYTES_MAX: usize = 12 * 1024;

/// How the message of a pod begins that its node evicts so that others have room.
pub const MAKES_ROOM: &str = "The node was low on resource: ";

/// What the node adds to a pod's status beside what the pod's actor saw.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFacts {
    pub addresses: Vec<String>,
    /// `embedded`, `docker`, …: the prefix of container ids.
    pub driver: String,
}

/// The whole status, conditions merged over `previous` (the object's present status).
pub fn status(
    pod: &Pod,
    seen: &Observed,
    previous: &Value,
    host: &HostFacts,
    now: Timestamp,
) -> Value {
    let as_before = before_hooks(pod, seen);
    let seen: &Observed = &as_before;
    let mut out = previous.as_object().cloned().unwrap_or_default();
    let before = previous["phase"].as_str().unwrap_or_default();
    let phase = phase(pod, seen, before);
    out.insert("phase".to_owned(), json!(phase));
    // Reason and message belong to a phase. Who failed before its node began anew keeps them; others have none.
    let doom = seen.doomed.as_ref().filter(|_| phase == "Failed");
    if phase != "Failed" || phase != before || doom.is_some() {
        set_or_remove(&mut out, "reason", doom.map(|it| json!(it.reason)));
        set_or_remove(&mut out, "message", doom.map(|it| json!(it.message)));
    }
    if pod.metadata.generation > 0 {
        out.insert("observedGeneration".to_owned(), json!(pod.metadata.generation));
    }
    if let Some(started) = seen.started {
        out.entry("startTime").or_insert_with(|| json!(started.to_string()));
    }
    addresses(&mut out, pod, seen, host);
    let shown = Shown { pod, seen, host, previous };
    let spec = &pod.spec;
    for (key, containers) in [
        ("initContainerStatuses", &spec.init_containers),
        ("containerStatuses", &spec.containers),
        ("ephemeralContainerStatuses", &spec.ephemeral_containers),
    ] {
        if !containers.is_empty() || key == "containerStatuses" {
            let all = containers.iter().map(|it| shown.container(it)).collect();
            out.insert(key.to_owned(), Value::Array(all));
        }
    }
    if !spec.resources.is_empty() {
        out.insert("resources".to_owned(), resources::shown(&spec.resources));
        out.insert("allocatedResources".to_owned(), json!(spec.resources.requests));
    }
    out.insert("qosClass".to_owned(), json!(qos_class(pod)));
    let conditions = conditions(pod, seen, phase, previous, now);
    out.insert("conditions".to_owned(), Value::Array(conditions));
    Value::Object(out)
}

/// A container whose hook after the start has not ended shows as it was before that start: the kubelet's worker waits for
/// the hook.
fn before_hooks<'a>(pod: &Pod, seen: &'a Observed) -> Cow<'a, Observed> {
    let mut out = Cow::Borrowed(seen);
    for container in pod.spec.all_containers().filter(|it| awaits_hook(it, seen)) {
        if let Some(state) = out.to_mut().containers.get_mut(&container.name)
            && matches!(state.run, Run::Running { .. })
        {
            state.run = state.last.take().map_or(Run::NotStarted, Run::Ended);
        }
    }
    out
}

/// Whether a status was made of the pod as it is.
pub fn is_of(status: &Value, pod: &Pod) -> bool {
    status["observedGeneration"].as_u64().unwrap_or(0) == pod.metadata.generation
}

/// Takes over what the API has of why the pod is as it is: words of others differ from ours then, and are taken back.
pub fn take_over_why(published: &mut Value, theirs: &Value) {
    for key in ["reason", "message"] {
        if let Some(word) = theirs.get(key) {
            published[key] = word.clone();
        }
    }
}

fn set_or_remove(out: &mut Map<String, Value>, key: &str, value: Option<Value>) {
    match value {
        Some(value) => out.insert(key.to_owned(), value),
        None => out.remove(key),
    };
}

fn addresses(out: &mut Map<String, Value>, pod: &Pod, seen: &Observed, host: &HostFacts) {
    if let Some(first) = host.addresses.first() {
        out.insert("hostIP".to_owned(), json!(first));
        let all: Vec<Value> = host.addresses.iter().map(|it| json!({ "ip": it })).collect();
        out.insert("hostIPs".to_owned(), json!(all));
    }
    let mut own = match &seen.sandbox {
        Sandbox::Ready { .. } if pod.spec.host_network => host.addresses.clone(),
        Sandbox::Ready { addresses, .. } => addresses.clone(),
        _ => return, // An ended pod keeps the address it had, as in Kubernetes.
    };
    // The API takes one of each family; network plugins may give more.
    let mut families = BTreeSet::new();
    own.retain(|it| families.insert(it.contains(':')));
    if let Some(first) = own.first() {
        out.insert("podIP".to_owned(), json!(first));
        let all: Vec<Value> = own.iter().map(|it| json!({ "ip": it })).collect();
        out.insert("podIPs".to_owned(), json!(all));
    }
}

/// `status.phase`, which was `before`.
pub fn phase(pod: &Pod, seen: &Observed, before: &str) -> &'static str {
    match before {
        "Succeeded" => return "Succeeded",
        "Failed" => return "Failed",
        _ => {}
    }
    let has_run = before == "Running" || has_begun(pod, seen);
    let begun = if has_run { "Running" } else { "Pending" };
    // Whoever replaces an ended pod must not find it still at work.
    let runs = seen.containers.values().any(|it| matches!(it.run, Run::Running { .. }));
    if runs || has_claims(pod, seen) {
        return begun;
    }
    match course(pod, seen) {
        _ if seen.doomed.is_some() => "Failed",
        Course::Done { succeeded: true } => "Succeeded",
        Course::Done { succeeded: false } => "Failed",
        // A pod that is deleted ends before its object goes: who counts ends sees how (KEP-3329).
        Course::Ending => match all_succeeded(pod, seen) {
            Some(true) => "Succeeded",
            Some(false) => "Failed",
            // Nothing will run of it any more: a Job that replaces only what has ended waits for this word.
            None if is_gone(seen) => "Failed",
            None => begun,
        },
        Course::Alive => begun,
    }
}

/// Whether drivers may still have claims prepared for the pod: once it has ended, their devices are given to others.
fn has_claims(pod: &Pod, seen: &Observed) -> bool {
    let is_clear = seen.volumes == Progress::Absent && !seen.busy.contains(&Subject::Volumes);
    !pod.spec.resource_claims.is_empty() && !is_clear
}

/// Whether a pod that ends has no sandbox, and none in the making.
fn is_gone(seen: &Observed) -> bool {
    let at_rest = |it: &Subject| matches!(it, Subject::Volumes | Subject::Object);
    seen.sandbox == Sandbox::Absent && seen.busy.iter().all(at_rest)
}

/// Whether every container has run, the init containers to their end.
fn has_begun(pod: &Pod, seen: &Observed) -> bool {
    let run = |it: &Container| seen.containers.get(&it.name).map(|it| &it.run);
    let is_through = |it: &Container| match run(it) {
        Some(Run::Ended(end)) => end.exit_code == 0 || it.is_sidecar(),
        Some(Run::Running { .. }) => it.is_sidecar(),
        _ => false,
    };
    let has_run = |it: &Container| run(it).is_some_and(|it| *it != Run::NotStarted);
    pod.spec.init_containers.iter().all(is_through) && pod.spec.containers.iter().all(has_run)
}

/// `None` while some container has not ended.
fn all_succeeded(pod: &Pod, seen: &Observed) -> Option<bool> {
    pod.spec.containers.iter().try_fold(true, |all, it| match &seen.containers.get(&it.name)?.run {
        Run::Ended(end) => Some(all && end.exit_code == 0),
        _ => None,
    })
}

/// What the statuses of a pod's containers are made from.
struct Shown<'a> {
    pod: &'a Pod,
    seen: &'a Observed,
    host: &'a HostFacts,
    previous: &'a Value,
}

impl Shown<'_> {
    fn container(&self, container: &Container) -> Value {
        let absent = ContainerSeen::default();
        let it = self.seen.containers.get(&container.name).unwrap_or(&absent);
        let (state, last_state) = self.states(container, it);
        let is_ephemeral =
            self.pod.spec.ephemeral_containers.iter().any(|it| it.name == container.name);
        let mut out = json!({
            "name": container.name,
            "image": container.image,
            "imageID": it.image_id,
            "restartCount": it.restarts,
            "ready": !is_ephemeral && is_ready(self.pod, container, it),
            "state": state,
            "lastState": last_state,
            "resources": resources::actual(container, it, self.previous),
        });
        if !container.resources.requests.is_empty() {
            out["allocatedResources"] = json!(container.resources.requests);
        }
        if !container.volume_mounts.is_empty() {
            out["volumeMounts"] = mounts::shown(&container.volume_mounts, it).into();
        }
        if let Some(user) = &it.user {
            out["user"]["linux"] = json!({ "uid": user.uid, "gid": user.gid });
            if !user.groups.is_empty() {
                out["user"]["linux"]["supplementalGroups"] = json!(user.groups);
            }
        }
        if !is_ephemeral {
            out["started"] = json!(matches!(it.run, Run::Running { .. }) && it.startup_passed);
        }
        let id = match &it.run {
            Run::Running { id, .. } => Some(id),
            Run::Ended(end) => Some(&end.id),
            Run::NotStarted => it.last.as_ref().map(|it| &it.id),
        };
        if let Some(id) = id.filter(|it| !it.is_empty()) {
            out["containerID"] = json!(format!("{}://{id}", self.host.driver));
        }
        out
    }

    /// `state` and `lastState`.
    fn states(&self, container: &Container, it: &ContainerSeen) -> (Value, Value) {
        let last = it.last.as_ref().map_or_else(|| json!({}), |end| self.terminated(end));
        match &it.run {
            Run::Running { started, .. } => {
                (json!({ "running": { "startedAt": started.to_string() } }), last)
            }
            Run::Ended(end) => match self.waits_again(container, it, end) {
                Some(waiting) => (json!({ "waiting": waiting }), self.terminated(end)),
                None => (self.terminated(end), last),
            },
            Run::NotStarted => (json!({ "waiting": self.waits(container, it) }), last),
        }
    }

    /// What an ended container waits for before its next run; `None` if there is none or it comes at once.
    fn waits_again(&self, container: &Container, it: &ContainerSeen, end: &Ended) -> Option<Value> {
        let has_next = it.is_outdated || starts_again(self.pod, container, end);
        if course(self.pod, self.seen) != Course::Alive || !has_next {
            return None;
        }
        if let Some(waiting) = hindrance(container, it) {
            return Some(waiting);
        }
        if it.is_outdated {
            let message = "A restart rule has all containers of the pod begin anew";
            return Some(json!({ "reason": "RestartingAllContainers", "message": message }));
        }
        let meta = &self.pod.metadata;
        let message = format!(
            "back-off {} restarting failed container={} pod={}_{}({})",
            human(crate::machine::backoff(it.failures).as_secs()),
            container.name,
            meta.name,
            meta.namespace,
            meta.uid
        );
        (it.failures >= 2).then(|| json!({ "reason": "CrashLoopBackOff", "message": message }))
    }

    /// What a container waits for before its first run.
    fn waits(&self, container: &Container, it: &ContainerSeen) -> Value {
        if let Some(waiting) = hindrance(container, it) {
            return waiting;
        }
        // Where there is something to initialize, that is said to the end.
        let has_init = !self.pod.spec.init_containers.is_empty();
        let reason = if has_init { "PodInitializing" } else { "ContainerCreating" };
        match (&self.seen.volumes, &self.seen.sandbox) {
            (Progress::Failed { message, .. }, _) | (_, Sandbox::Failed { message, .. }) => {
                json!({ "reason": reason, "message": message })
            }
            _ => json!({ "reason": reason }),
        }
    }

    fn terminated(&self, end: &Ended) -> Value {
        let mut out = json!({
            "exitCode": end.exit_code,
            "reason": end.reason,
            "startedAt": end.started.to_string(),
            "finishedAt": end.finished.to_string(),
            "containerID": format!("{}://{}", self.host.driver, end.id),
        });
        if let Some(signal) = end.signal {
            out["signal"] = json!(signal);
        }
        let share = MESSAGES_BYTES_MAX / self.pod.spec.all_containers().count().max(1);
        let message = beginning(&end.message, share);
        if !message.is_empty() {
            out["message"] = json!(message);
        }
        json!({ "terminated": out })
    }
}

/// At most so many bytes, whole characters.
fn beginning(text: &str, bytes_max: usize) -> &str {
    let end = (0..=text.len().min(bytes_max)).rev().find(|it| text.is_char_boundary(*it));
    &text[..end.unwrap_or(0)]
}

/// Why the last attempt to make a container failed.
fn hindrance(container: &Container, it: &ContainerSeen) -> Option<Value> {
    if let Some(refused) = &it.refused {
        return Some(json!({ "reason": refused.reason, "message": refused.message }));
    }
    let Progress::Failed { message, attempts, .. } = &it.image else { return None };
    // The first failure names the cause, later ones that it is waited.
    Some(match (it.image_reason, *attempts) {
        (Some(reason), _) => json!({ "reason": reason, "message": message }),
        (None, ..=1) => json!({ "reason": "ErrImagePull", "message": message }),
        (None, _) => {
            let message =
                format!("Back-off pulling image \"{}\": ErrImagePull: {message}", container.image);
            json!({ "reason": "ImagePullBackOff", "message": message })
        }
    })
}

/// A plain init container counts as ready once it has succeeded.
fn is_ready(pod: &Pod, container: &Container, it: &ContainerSeen) -> bool {
    let is_init = pod.spec.init_containers.iter().any(|init| init.name == container.name);
    match &it.run {
        _ if it.is_outdated => false,
        Run::Running { .. } => it.ready && it.startup_passed,
        Run::Ended(end) => is_init && !container.is_sidecar() && end.exit_code == 0,
        Run::NotStarted => false,
    }
}

/// `10s`, `2m40s`, `5m0s`, as Go prints durations.
fn human(seconds: u64) -> String {
    if seconds < 60 { format!("{seconds}s") } else { format!("{}m{}s", seconds / 60, seconds % 60) }
}

/// `Guaranteed`, `Burstable` or `BestEffort` (component-helpers resource.ComputePodQOS), on cpu and memory.
pub fn qos_class(pod: &Pod) -> &'static str {
    const RESOURCES: [&str; 2] = ["cpu", "memory"];
    let spec = &pod.spec;
    let of_containers = spec.init_containers.iter().chain(&spec.containers).map(|it| &it.resources);
    let all: Vec<&Resources> = match spec.resources.is_empty() {
        true => of_containers.collect(),
        false => vec![&spec.resources],
    };
    let amount = |map: &BTreeMap<String, Value>, name: &str| {
        map.get(name).and_then(|it| quantity::of_json(it).ok()).filter(|it| !it.is_zero())
    };
    let counted = |map: &BTreeMap<String, Value>| {
        RESOURCES.iter().filter(|it| amount(map, it).is_some()).count()
    };
    if all.iter().all(|it| counted(&it.limits) + counted(&it.requests) == 0) {
        return "BestEffort";
    }
    let guaranteed = |it: &&Resources| {
        let (limits, requests) = (&it.limits, &it.requests);
        let is_met = |name: &&str| match requests.contains_key(*name) {
            true => amount(requests, name) == amount(limits, name),
            false => true, // The limit is its request.
        };
        counted(limits) == RESOURCES.len() && RESOURCES.iter().all(is_met)
    };
    if all.iter().all(guaranteed) { "Guaranteed" } else { "Burstable" }
}

fn conditions(
    pod: &Pod,
    seen: &Observed,
    phase: &str,
    previous: &Value,
    now: Timestamp,
) -> Vec<Value> {
    let old: &[Value] = previous["conditions"].as_array().map_or(&[], Vec::as_slice);
    let mut out: Vec<Value> = old.to_vec();
    if pod.pending.is_none() {
        out.retain(|it| it["type"] != RESIZE_PENDING);
    }
    if !is_resizing(seen) {
        out.retain(|it| it["type"] != RESIZE_IN_PROGRESS);
    }
    for verdict in verdicts(pod, seen, phase, old).into_iter().chain(restarting(pod, seen, phase)) {
        let at = out.iter().position(|it| it["type"] == verdict.kind);
        let before = at.map(|it| out[it].clone()).unwrap_or(Value::Null);
        let status = if verdict.holds { "True" } else { "False" };
        let changed = before["status"] != status;
        let since =
            if changed { json!(now.to_string()) } else { before["lastTransitionTime"].clone() };
        let mut condition =
            json!({ "type": verdict.kind, "status": status, "lastTransitionTime": since });
        condition["lastProbeTime"] = Value::Null;
        if pod.metadata.generation > 0 {
            condition["observedGeneration"] = json!(pod.metadata.generation);
        }
        if let Some((reason, message)) = verdict.why {
            condition["reason"] = json!(reason);
            if !message.is_empty() {
                condition["message"] = json!(message);
            }
        }
        match at {
            Some(at) => out[at] = condition,
            None => out.push(condition),
        }
    }
    // The scheduler's word holds for every later generation too, and only the node is there to say so.
    let scheduled = out.iter_mut().find(|it| it["type"] == "PodScheduled");
    if let Some(it) = scheduled.filter(|_| pod.metadata.generation > 0) {
        it["observedGeneration"] = json!(pod.metadata.generation);
    }
    out
}

const RESIZE_IN_PROGRESS: &str = "PodResizeInProgress";
const RESIZE_PENDING: &str = "PodResizePending";

fn is_resizing(seen: &Observed) -> bool {
    seen.containers.values().any(|it| it.resize.is_some())
}

struct Verdict {
    kind: &'static str,
    holds: bool,
    why: Option<(&'static str, String)>,
}

/// Only of a pod that has a rule for it.
fn restarting(pod: &Pod, seen: &Observed, phase: &str) -> Option<Verdict> {
    let holds = course(pod, seen) == Course::Alive && is_restarting(pod, seen);
    let (holds, why) = match phase {
        "Succeeded" => (false, Some(("PodCompleted", ""))),
        "Failed" => (false, Some(("PodFailed", ""))),
        _ if holds => (
            true,
            Some(("RestartAllContainersStarted", "container exited with restart policy rule")),
        ),
        _ => (false, None),
    };
    let why = why.map(|(reason, message)| (reason, message.to_owned()));
    could_restart(pod).then_some(Verdict { kind: RESTARTING, holds, why })
}

/// A restart of all containers takes that word not back.
fn stays_initialized(pod: &Pod, old: &[Value]) -> bool {
    could_restart(pod) && old.iter().any(|it| it["type"] == "Initialized" && it["status"] == "True")
}

fn verdicts(pod: &Pod, seen: &Observed, phase: &str, old: &[Value]) -> Vec<Verdict> {
    let is_over = phase == "Succeeded" || phase == "Failed";
    let over =
        || Some((if phase == "Succeeded" { "PodCompleted" } else { "PodFailed" }, String::new()));
    let run = |it: &&Container| seen.containers.get(&it.name);
    let uninitialized: Vec<&str> = pod
        .spec
        .init_containers
        .iter()
        .filter(|it| {
            run(it).is_none_or(|state| match &state.run {
                _ if state.is_outdated => true,
                Run::Ended(end) => it.is_sidecar() || end.exit_code != 0,
                Run::Running { .. } => !it.is_sidecar() || !state.startup_passed,
                Run::NotStarted => true,
            })
        })
        .map(|it| it.name.as_str())
        .collect();
    // From then on a sidecar that is started again takes nothing back.
    let has_main_begun =
        pod.spec.containers.iter().any(|it| {
            run(&it).is_some_and(|state| state.run != Run::NotStarted || state.restarts > 0)
        });
    let unready: Vec<&str> = pod
        .spec
        .containers
        .iter()
        .chain(pod.spec.init_containers.iter().filter(|it| it.is_sidecar()))
        .filter(|it| !run(it).is_some_and(|state| is_ready(pod, it, state)))
        .map(|it| it.name.as_str())
        .collect();
    let listed = |names: &[&str], what: &str| {
        format!("containers with {what} status: [{}]", names.join(" "))
    };
    let not_initialized =
        || Some(("ContainersNotInitialized", listed(&uninitialized, "incomplete")));
    let not_ready =
        || if is_over { over() } else { Some(("ContainersNotReady", listed(&unready, "unready"))) };
    let containers_ready = unready.is_empty() && !is_over;
    let gates_closed = gates_closed(pod, old);
    let ready = containers_ready && gates_closed.is_empty();
    let ready_why = if !containers_ready {
        not_ready()
    } else {
        (!ready).then(|| ("ReadinessGatesNotReady", gates_closed.join(", ")))
    };
    let sandboxed = matches!(seen.sandbox, Sandbox::Ready { .. });
    let initialized = uninitialized.is_empty()
        || has_main_begun
        || phase == "Succeeded"
        || stays_initialized(pod, old);
    let mut out = vec![
        Verdict { kind: "PodReadyToStartContainers", holds: sandboxed, why: None },
        Verdict {
            kind: "Initialized",
            holds: initialized,
            why: if phase == "Succeeded" {
                over()
            } else if initialized {
                None
            } else {
                not_initialized()
            },
        },
        Verdict { kind: "Ready", holds: ready, why: ready_why },
        Verdict {
            kind: "ContainersReady",
            holds: containers_ready,
            why: if containers_ready { None } else { not_ready() },
        },
    ];
    if is_resizing(seen) {
        let error = seen.containers.values().find_map(|it| it.resize_error.clone());
        let why = error.map(|it| ("Error", it));
        out.push(Verdict { kind: RESIZE_IN_PROGRESS, holds: true, why });
    }
    if let Some(it) = &pod.pending {
        let why = Some((it.reason, it.message.clone()));
        out.push(Verdict { kind: RESIZE_PENDING, holds: true, why });
    }
    // Who counts a pod's failures leaves out those that are not its own.
    let is_the_nodes = |it: &&Doom| it.message.starts_with(MAKES_ROOM) || it.reason == TERMINATED;
    if let Some(doom) = seen.doomed.as_ref().filter(is_the_nodes) {
        let why = Some(("TerminationByKubelet", doom.message.clone()));
        out.push(Verdict { kind: "DisruptionTarget", holds: true, why });
    }
    out
}

/// What keeps each readiness gate closed that is.
fn gates_closed(pod: &Pod, conditions: &[Value]) -> Vec<String> {
    let why = |gate: &str| match conditions.iter().find(|it| it["type"] == gate) {
        None => Some(format!(
            "corresponding condition of pod readiness gate \"{gate}\" does not exist."
        )),
        Some(it) if it["status"] == "True" => None,
        Some(it) => Some(format!(
            "the status of pod readiness gate \"{gate}\" is not \"True\", but {}",
            it["status"].as_str().unwrap_or_default()
        )),
    };
    pod.spec.readiness_gates.iter().filter_map(|it| why(&it.condition_type)).collect()
}

#[cfg(test)]
mod tests;
