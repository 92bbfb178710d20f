//! Computes a Pod's `status` from its observed state.
//!
//! This is a pure function, so the reasons can be tested as a table. Upstream: kubelet `generateAPIPodStatus`,
//! `getPhase`, pkg/kubelet/status/generate.go. Conditions that other components own (`PodScheduled`, readiness gates)
//! are preserved. The phase only moves forward: a container that has exited and waits to restart counts as having run,
//! whatever it is waiting for.

use std::borrow::Cow;
use std::collections::BTreeSet;

use kactor_json::{Map, Value, json};
use kactor_protocol::time::Timestamp;

use crate::event::format_go_duration;
use crate::requests::qos_class;
use crate::shutdown::is_stopping_until_boot;
use crate::spec::{Container, Pod};
use crate::state_machine::resize::is_sandbox_outdated;
use crate::state_machine::restart_all::{
    RESTARTING_CONDITION, has_restart_all_rule, is_restarting,
};
use crate::state_machine::{
    ActionTarget, AttemptState, ContainerTermination, LifecycleStage, ObservedContainer,
    ObservedPod, ObservedSandbox, SetupState, is_awaiting_post_start, lifecycle_stage,
    restart_backoff, should_restart,
};
use crate::termination::{TERMINATED_REASON, TerminationReason};

pub mod conditions;
mod mounts;
pub mod patch;
pub mod recovery;
mod resources;

/// Maximum total size of a pod's termination messages, divided equally among its containers (kubelet
/// MaxPodTerminationMessageLogLength).
const MESSAGES_BYTES_MAX: usize = 12 * 1024;

/// The prefix of the message of a pod evicted for node pressure.
pub const NODE_PRESSURE_PREFIX: &str = "The node was low on resource: ";

/// The node's addresses and runtime name, which appear in a pod's status.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StatusHostInfo {
    pub addresses: Vec<String>,
    /// The scheme of container IDs: `embedded`, `docker`, ….
    pub runtime_name: String,
}

/// Computes the full status, merging the conditions into `previous`, the object's current status.
pub fn generate_pod_status(
    pod: &Pod,
    observed: &ObservedPod,
    previous: &Value,
    host: &StatusHostInfo,
    now: Timestamp,
) -> Value {
    let mut visible = hide_pending_post_start(pod, observed);
    // Services must stop sending requests while the preStop hooks run, as they do for a deleted pod.
    if observed.is_withdrawn || is_stopping_until_boot(pod, observed) {
        visible.to_mut().containers.values_mut().for_each(|it| it.ready = false);
    }
    let observed: &ObservedPod = &visible;
    let mut status = previous.as_object().cloned().unwrap_or_default();
    let previous_phase = previous["phase"].as_str().unwrap_or_default();
    let phase = phase(pod, observed, previous_phase);
    status.insert("phase", json!(phase));
    // The reason and message explain a Failed phase. A pod that failed before an agent restart keeps them; other pods
    // have none.
    let termination = observed.termination.as_ref().filter(|_| phase == "Failed");
    if phase != "Failed" || phase != previous_phase || termination.is_some() {
        set_or_remove(&mut status, "reason", termination.map(|it| json!(it.reason)));
        set_or_remove(&mut status, "message", termination.map(|it| json!(it.message)));
    }
    if pod.metadata.generation > 0 {
        status.insert("observedGeneration", json!(pod.metadata.generation));
    }
    if let Some(started) = observed.started {
        status.get_or_insert("startTime", json!(started.to_string()));
    }
    set_addresses(&mut status, pod, observed, host);
    let builder = ContainerStatusBuilder { pod, observed, host, previous };
    let spec = &pod.spec;
    for (key, containers) in [
        ("initContainerStatuses", &spec.init_containers),
        ("containerStatuses", &spec.containers),
        ("ephemeralContainerStatuses", &spec.ephemeral_containers),
    ] {
        if !containers.is_empty() || key == "containerStatuses" {
            let statuses = containers.iter().map(|it| builder.container_status(it)).collect();
            status.insert(key.to_owned(), Value::Array(statuses));
        }
    }
    if !spec.resources.is_empty() {
        // The status shows the applied resources, so it keeps the old values until a resize is done.
        if !is_sandbox_outdated(pod, observed) || !status.contains_key("resources") {
            status.insert("resources".to_owned(), resources::to_json(&spec.resources));
        }
        status.insert("allocatedResources", json!(spec.resources.requests));
    }
    status.insert("qosClass", json!(qos_class(pod).as_str()));
    let conditions = conditions(pod, observed, phase, previous, now);
    status.insert("conditions", Value::Array(conditions));
    Value::Object(status)
}

/// Shows a container whose postStart hook is still running as it was before the start, because the kubelet's pod worker
/// blocks on the hook.
fn hide_pending_post_start<'a>(pod: &Pod, observed: &'a ObservedPod) -> Cow<'a, ObservedPod> {
    let mut visible = Cow::Borrowed(observed);
    for container in pod.spec.all_containers().filter(|it| is_awaiting_post_start(it, observed)) {
        if let Some(state) = visible.to_mut().containers.get_mut(&container.name)
            && matches!(state.attempt, AttemptState::Running { .. })
        {
            state.attempt = state
                .last_termination
                .take()
                .map_or(AttemptState::NotStarted, |it| AttemptState::Terminated(*it));
            // The exit that is shown instead must not end the pod.
            state.needs_replacement = state.attempt != AttemptState::NotStarted;
        }
    }
    visible
}

/// Copies the `reason` and `message` that the API server holds into `published`, the status that the node last wrote.
/// Values that other clients wrote then differ from the next computed status, so they are overwritten.
pub fn adopt_reason_and_message(published: &mut Value, from_api: &Value) {
    for key in ["reason", "message"] {
        if let Some(value) = from_api.get(key) {
            published[key] = value.clone();
        }
    }
}

fn set_or_remove(status: &mut Map, key: &str, value: Option<Value>) {
    match value {
        Some(value) => status.insert(key.to_owned(), value),
        None => status.remove(key),
    };
}

fn set_addresses(status: &mut Map, pod: &Pod, observed: &ObservedPod, host: &StatusHostInfo) {
    if let Some(primary) = host.addresses.first() {
        status.insert("hostIP", json!(primary));
        let entries: Vec<Value> = host.addresses.iter().map(|it| json!({ "ip": it })).collect();
        status.insert("hostIPs", json!(entries));
    }
    let mut pod_ips = match &observed.sandbox {
        ObservedSandbox::Ready { .. } if pod.spec.host_network => host.addresses.clone(),
        ObservedSandbox::Ready { addresses, .. } => addresses.clone(),
        _ => return, // As in Kubernetes, a terminated pod keeps its last address.
    };
    // The API accepts one address per family, but CNI plugins may return more.
    let mut families = BTreeSet::new();
    pod_ips.retain(|it| families.insert(it.contains(':')));
    if let Some(primary) = pod_ips.first() {
        status.insert("podIP", json!(primary));
        let entries: Vec<Value> = pod_ips.iter().map(|it| json!({ "ip": it })).collect();
        status.insert("podIPs", json!(entries));
    }
}

/// Computes `status.phase`.
pub fn phase(pod: &Pod, observed: &ObservedPod, previous_phase: &str) -> &'static str {
    match previous_phase {
        "Succeeded" => return "Succeeded",
        "Failed" => return "Failed",
        _ => {}
    }
    let has_run = previous_phase == "Running" || has_started(pod, observed);
    let active_phase = if has_run { "Running" } else { "Pending" };
    // Do not report a terminal phase while anything still runs, or a replacement could overlap with this pod.
    let is_any_running =
        observed.containers.values().any(|it| matches!(it.attempt, AttemptState::Running { .. }));
    if is_any_running || has_prepared_claims(pod, observed) {
        return active_phase;
    }
    match lifecycle_stage(pod, observed) {
        _ if observed.termination.is_some() => "Failed",
        LifecycleStage::Finished { succeeded: true } => "Succeeded",
        LifecycleStage::Finished { succeeded: false } => "Failed",
        // A deleted pod reaches a terminal phase before its object is removed, so that controllers can count the result
        // (KEP-3329).
        LifecycleStage::Terminating => match all_succeeded(pod, observed) {
            Some(true) => "Succeeded",
            Some(false) => "Failed",
            // No container will ever run again. A Job that replaces only terminated pods waits for this phase.
            None if has_no_sandbox(observed) => "Failed",
            None => active_phase,
        },
        LifecycleStage::Active => active_phase,
    }
}

/// Whether ResourceClaims may still be prepared for the pod. The pod must not become terminal until they are
/// unprepared, because the devices of a terminal pod can be allocated to other pods.
fn has_prepared_claims(pod: &Pod, observed: &ObservedPod) -> bool {
    let is_unmounted = observed.volumes == SetupState::Absent
        && !observed.actions_in_flight.contains(&ActionTarget::Volumes);
    pod.has_resource_claims() && !is_unmounted
}

/// Whether a terminating pod has no sandbox, and none is being created.
fn has_no_sandbox(observed: &ObservedPod) -> bool {
    let is_cleanup = |it: &ActionTarget| matches!(it, ActionTarget::Volumes | ActionTarget::Object);
    observed.sandbox == ObservedSandbox::Absent && observed.actions_in_flight.iter().all(is_cleanup)
}

/// Whether every container has started and the init containers have completed.
fn has_started(pod: &Pod, observed: &ObservedPod) -> bool {
    let attempt_of = |it: &Container| observed.containers.get(&it.name).map(|it| &it.attempt);
    let is_done = |it: &Container| match attempt_of(it) {
        Some(AttemptState::Terminated(terminated)) => terminated.exit_code == 0 || it.is_sidecar(),
        Some(AttemptState::Running { .. }) => it.is_sidecar(),
        _ => false,
    };
    let has_run = |it: &Container| attempt_of(it).is_some_and(|it| *it != AttemptState::NotStarted);
    pod.spec.init_containers.iter().all(is_done) && pod.spec.containers.iter().all(has_run)
}

/// Returns `None` while any container has not terminated.
fn all_succeeded(pod: &Pod, observed: &ObservedPod) -> Option<bool> {
    pod.spec.containers.iter().try_fold(true, |succeeded, it| {
        match &observed.containers.get(&it.name)?.attempt {
            AttemptState::Terminated(terminated) => Some(succeeded && terminated.exit_code == 0),
            _ => None,
        }
    })
}

/// Builds the statuses of a pod's containers.
struct ContainerStatusBuilder<'a> {
    pod: &'a Pod,
    observed: &'a ObservedPod,
    host: &'a StatusHostInfo,
    previous: &'a Value,
}

impl ContainerStatusBuilder<'_> {
    fn container_status(&self, container: &Container) -> Value {
        let default_state = ObservedContainer::default();
        let it = self.observed.containers.get(&container.name).unwrap_or(&default_state);
        let (state, last_state) = self.states(container, it);
        let is_ephemeral =
            self.pod.spec.ephemeral_containers.iter().any(|it| it.name == container.name);
        // `image` and `imageID` describe the same attempt.
        let image = Some(&it.attempt_image).filter(|it| !it.is_empty()).unwrap_or(&container.image);
        let mut status = json!({
            "name": container.name,
            "image": image,
            "imageID": it.image_id.as_str(),
            "restartCount": it.restarts,
            "ready": !is_ephemeral && is_ready(self.pod, container, it),
            "state": state,
            "lastState": last_state,
            "resources": resources::applied_resources(container, it, self.previous),
        });
        if !container.resources.requests.is_empty() {
            status["allocatedResources"] = json!(container.resources.requests);
        }
        if !container.volume_mounts.is_empty() {
            status["volumeMounts"] = mounts::mount_statuses(&container.volume_mounts, it).into();
        }
        if let Some(user) = &it.user {
            status["user"]["linux"] = json!({ "uid": user.uid, "gid": user.gid });
            if !user.groups.is_empty() {
                status["user"]["linux"]["supplementalGroups"] = json!(user.groups);
            }
        }
        if !is_ephemeral {
            status["started"] =
                json!(matches!(it.attempt, AttemptState::Running { .. }) && it.startup_passed);
        }
        let id = match &it.attempt {
            AttemptState::Running { id, .. } => Some(id),
            AttemptState::Terminated(terminated) => Some(&terminated.id),
            AttemptState::NotStarted => it.last_termination.as_ref().map(|it| &it.id),
        };
        if let Some(id) = id.filter(|it| !it.is_empty()) {
            status["containerID"] = json!(format!("{}://{id}", self.host.runtime_name));
        }
        status
    }

    /// Returns the container's `state` and `lastState`.
    fn states(&self, container: &Container, it: &ObservedContainer) -> (Value, Value) {
        let last_state = it
            .last_termination
            .as_ref()
            .map_or_else(|| json!({}), |terminated| self.terminated_state(terminated));
        match &it.attempt {
            AttemptState::Running { started, .. } => {
                (json!({ "running": { "startedAt": started.to_string() } }), last_state)
            }
            AttemptState::Terminated(terminated) => {
                match self.restart_waiting_state(container, it, terminated) {
                    Some(waiting) => {
                        (json!({ "waiting": waiting }), self.terminated_state(terminated))
                    }
                    None => (self.terminated_state(terminated), last_state),
                }
            }
            AttemptState::NotStarted => {
                (json!({ "waiting": self.initial_waiting_state(container, it) }), last_state)
            }
        }
    }

    /// Returns the waiting state of a terminated container that will restart; `None` if it will not, or restarts
    /// immediately.
    fn restart_waiting_state(
        &self,
        container: &Container,
        it: &ObservedContainer,
        terminated: &ContainerTermination,
    ) -> Option<Value> {
        let will_restart = it.is_outdated || should_restart(self.pod, container, terminated);
        if lifecycle_stage(self.pod, self.observed) != LifecycleStage::Active {
            return None;
        }
        if !will_restart {
            // Clients, and this node after a restart, would take a terminated state for the final one.
            return it.needs_replacement.then(|| json!({ "reason": "ContainerCreating" }));
        }
        if let Some(waiting) = failure_waiting_state(container, it) {
            return Some(waiting);
        }
        if it.is_outdated {
            let message = "A restart rule triggered a restart of all containers";
            return Some(json!({ "reason": "RestartingAllContainers", "message": message }));
        }
        let meta = &self.pod.metadata;
        let message = format!(
            "back-off {} restarting failed container={} pod={}_{}({})",
            format_go_duration(restart_backoff(self.observed, it.consecutive_exits)),
            container.name,
            meta.name,
            meta.namespace,
            meta.uid
        );
        (it.consecutive_exits >= 2)
            .then(|| json!({ "reason": "CrashLoopBackOff", "message": message }))
    }

    /// Returns the waiting state of a container that has not started yet.
    fn initial_waiting_state(&self, container: &Container, it: &ObservedContainer) -> Value {
        if let Some(waiting) = failure_waiting_state(container, it) {
            return waiting;
        }
        // A pod with init containers reports PodInitializing until the container starts.
        let has_init = !self.pod.spec.init_containers.is_empty();
        let reason = if has_init { "PodInitializing" } else { "ContainerCreating" };
        match (&self.observed.volumes, &self.observed.sandbox) {
            (SetupState::Failed { message, attempts: 1.., .. }, _)
            | (_, ObservedSandbox::Failed { message, .. }) => {
                json!({ "reason": reason, "message": message })
            }
            _ => json!({ "reason": reason }),
        }
    }

    fn terminated_state(&self, termination: &ContainerTermination) -> Value {
        let mut state = json!({
            "exitCode": termination.exit_code,
            "reason": termination.reason,
            "startedAt": termination.started.to_string(),
            "finishedAt": termination.finished.to_string(),
            "containerID": format!("{}://{}", self.host.runtime_name, termination.id),
        });
        if let Some(signal) = termination.signal {
            state["signal"] = json!(signal);
        }
        let message_bytes_max = MESSAGES_BYTES_MAX / self.pod.spec.all_containers().count().max(1);
        let message = truncate(&termination.message, message_bytes_max);
        if !message.is_empty() {
            state["message"] = json!(message);
        }
        json!({ "terminated": state })
    }
}

/// Truncates to at most `bytes_max` bytes at a character boundary.
fn truncate(text: &str, bytes_max: usize) -> &str {
    let boundary = (0..=text.len().min(bytes_max)).rev().find(|it| text.is_char_boundary(*it));
    &text[..boundary.unwrap_or(0)]
}

/// Returns the waiting state for the last failed pull or create.
fn failure_waiting_state(container: &Container, it: &ObservedContainer) -> Option<Value> {
    if let Some(failure) = &it.create_failure {
        return Some(json!({ "reason": failure.reason, "message": failure.message }));
    }
    let SetupState::Failed { message, attempts, .. } = &it.image else { return None };
    // The first failure reports the cause, and later ones the backoff.
    Some(match (it.image_failure_reason, *attempts) {
        (Some(reason), _) => json!({ "reason": reason, "message": message }),
        (None, ..=1) => json!({ "reason": "ErrImagePull", "message": message }),
        (None, _) => {
            let message =
                format!("Back-off pulling image \"{}\": ErrImagePull: {message}", container.image);
            json!({ "reason": "ImagePullBackOff", "message": message })
        }
    })
}

/// A regular init container counts as ready once it has succeeded.
fn is_ready(pod: &Pod, container: &Container, it: &ObservedContainer) -> bool {
    let is_init = !container.is_sidecar()
        && pod.spec.init_containers.iter().any(|init| init.name == container.name);
    match &it.attempt {
        _ if it.is_outdated => false,
        AttemptState::Running { .. } => !is_init && it.ready && it.startup_passed,
        AttemptState::Terminated(terminated) => is_init && terminated.exit_code == 0,
        AttemptState::NotStarted => false,
    }
}

fn conditions(
    pod: &Pod,
    observed: &ObservedPod,
    phase: &str,
    previous: &Value,
    now: Timestamp,
) -> Vec<Value> {
    let previous_conditions: &[Value] =
        previous["conditions"].as_array().map_or(&[], Vec::as_slice);
    let mut merged: Vec<Value> = previous_conditions.to_vec();
    if pod.pending_resize.is_none() {
        merged.retain(|it| it["type"] != RESIZE_PENDING);
    }
    if !is_resizing(pod, observed) {
        merged.retain(|it| it["type"] != RESIZE_IN_PROGRESS);
    }
    for update in condition_updates(pod, observed, phase, previous_conditions)
        .into_iter()
        .chain(restarting_condition(pod, observed, phase))
    {
        let index = merged.iter().position(|it| it["type"] == update.kind);
        let existing = index.map(|it| merged[it].clone()).unwrap_or(Value::Null);
        let status = if update.is_true { "True" } else { "False" };
        let changed = existing["status"] != status;
        let transition_time =
            if changed { json!(now.to_string()) } else { existing["lastTransitionTime"].clone() };
        let mut condition =
            json!({ "type": update.kind, "status": status, "lastTransitionTime": transition_time });
        if pod.metadata.generation > 0 {
            condition["observedGeneration"] = json!(pod.metadata.generation);
        }
        if let Some((reason, message)) = update.reason_and_message {
            condition["reason"] = json!(reason);
            if !message.is_empty() {
                condition["message"] = json!(message);
            }
        }
        match index {
            Some(index) => merged[index] = condition,
            None => merged.push(condition),
        }
    }
    // `PodScheduled` stays true for every later generation. The scheduler no longer writes it, so the node updates its
    // `observedGeneration`.
    let scheduled = merged.iter_mut().find(|it| it["type"] == "PodScheduled");
    if let Some(it) = scheduled.filter(|_| pod.metadata.generation > 0) {
        it["observedGeneration"] = json!(pod.metadata.generation);
    }
    merged
}

const RESIZE_IN_PROGRESS: &str = "PodResizeInProgress";
const RESIZE_PENDING: &str = "PodResizePending";

fn is_resizing(pod: &Pod, observed: &ObservedPod) -> bool {
    observed.containers.values().any(|it| it.needed_resize.is_some())
        || is_sandbox_outdated(pod, observed)
}

struct ConditionUpdate {
    kind: &'static str,
    is_true: bool,
    reason_and_message: Option<(&'static str, String)>,
}

/// Returns the `AllContainersRestarting` condition for a pod that has a `RestartAllContainers` restart rule.
fn restarting_condition(pod: &Pod, observed: &ObservedPod, phase: &str) -> Option<ConditionUpdate> {
    let is_true =
        lifecycle_stage(pod, observed) == LifecycleStage::Active && is_restarting(pod, observed);
    let (is_true, reason_and_message) = match phase {
        "Succeeded" => (false, Some(("PodCompleted", ""))),
        "Failed" => (false, Some(("PodFailed", ""))),
        _ if is_true => (
            true,
            Some(("RestartAllContainersStarted", "container exited with restart policy rule")),
        ),
        _ => (false, None),
    };
    let reason_and_message =
        reason_and_message.map(|(reason, message)| (reason, message.to_owned()));
    has_restart_all_rule(pod).then_some(ConditionUpdate {
        kind: RESTARTING_CONDITION,
        is_true,
        reason_and_message,
    })
}

/// A restart of all containers does not reset `Initialized`.
fn stays_initialized(pod: &Pod, previous_conditions: &[Value]) -> bool {
    has_restart_all_rule(pod)
        && previous_conditions
            .iter()
            .any(|it| it["type"] == "Initialized" && it["status"] == "True")
}

fn condition_updates(
    pod: &Pod,
    observed: &ObservedPod,
    phase: &str,
    previous_conditions: &[Value],
) -> Vec<ConditionUpdate> {
    let is_terminal = phase == "Succeeded" || phase == "Failed";
    let terminal_reason =
        || Some((if phase == "Succeeded" { "PodCompleted" } else { "PodFailed" }, String::new()));
    let state_of = |it: &&Container| observed.containers.get(&it.name);
    let uninitialized: Vec<&str> = pod
        .spec
        .init_containers
        .iter()
        .filter(|it| {
            state_of(it).is_none_or(|state| match &state.attempt {
                _ if state.is_outdated => true,
                AttemptState::Terminated(terminated) => {
                    it.is_sidecar() || terminated.exit_code != 0
                }
                AttemptState::Running { .. } => !it.is_sidecar() || !state.startup_passed,
                AttemptState::NotStarted => true,
            })
        })
        .map(|it| it.name.as_str())
        .collect();
    // Once a regular container has started, a sidecar restart does not reset `Initialized`.
    let has_main_started = pod.spec.containers.iter().any(|it| {
        state_of(&it)
            .is_some_and(|state| state.attempt != AttemptState::NotStarted || state.restarts > 0)
    });
    let unready: Vec<&str> = pod
        .spec
        .init_containers
        .iter()
        .filter(|it| it.is_sidecar())
        .chain(&pod.spec.containers)
        .filter(|it| !state_of(it).is_some_and(|state| is_ready(pod, it, state)))
        .map(|it| it.name.as_str())
        .collect();
    let format_message = |names: &[&str], adjective: &str| {
        format!("containers with {adjective} status: [{}]", names.join(" "))
    };
    let not_initialized =
        || Some(("ContainersNotInitialized", format_message(&uninitialized, "incomplete")));
    let not_ready = || {
        if is_terminal {
            terminal_reason()
        } else {
            Some(("ContainersNotReady", format_message(&unready, "unready")))
        }
    };
    let containers_ready = unready.is_empty() && !is_terminal;
    let gate_messages = unsatisfied_gates(pod, previous_conditions);
    let ready = containers_ready && gate_messages.is_empty();
    let ready_reason = if !containers_ready {
        not_ready()
    } else {
        (!ready).then(|| ("ReadinessGatesNotReady", gate_messages.join(", ")))
    };
    let has_sandbox = matches!(observed.sandbox, ObservedSandbox::Ready { .. });
    let initialized = uninitialized.is_empty()
        || has_main_started
        || phase == "Succeeded"
        || stays_initialized(pod, previous_conditions);
    let mut updates = vec![
        ConditionUpdate {
            kind: "PodReadyToStartContainers",
            is_true: has_sandbox,
            reason_and_message: None,
        },
        ConditionUpdate {
            kind: "Initialized",
            is_true: initialized,
            reason_and_message: if phase == "Succeeded" {
                terminal_reason()
            } else if initialized {
                None
            } else {
                not_initialized()
            },
        },
        ConditionUpdate { kind: "Ready", is_true: ready, reason_and_message: ready_reason },
        ConditionUpdate {
            kind: "ContainersReady",
            is_true: containers_ready,
            reason_and_message: if containers_ready { None } else { not_ready() },
        },
    ];
    if is_resizing(pod, observed) {
        let error = observed.containers.values().find_map(|it| it.resize_error.clone());
        let reason =
            error.or_else(|| observed.sandbox_limits.error.clone()).map(|it| ("Error", it));
        updates.push(ConditionUpdate {
            kind: RESIZE_IN_PROGRESS,
            is_true: true,
            reason_and_message: reason,
        });
    }
    if let Some(it) = &pod.pending_resize {
        let reason = Some((it.reason, it.message.clone()));
        updates.push(ConditionUpdate {
            kind: RESIZE_PENDING,
            is_true: true,
            reason_and_message: reason,
        });
    }
    // The `DisruptionTarget` condition lets pod failure policies ignore failures that the node caused.
    let is_caused_by_node = |it: &&TerminationReason| {
        it.message.starts_with(NODE_PRESSURE_PREFIX) || it.reason == TERMINATED_REASON
    };
    if let Some(termination) = observed.termination.as_ref().filter(is_caused_by_node) {
        let reason = Some(("TerminationByKubelet", termination.message.clone()));
        updates.push(ConditionUpdate {
            kind: "DisruptionTarget",
            is_true: true,
            reason_and_message: reason,
        });
    }
    updates
}

/// Returns a message for each readiness gate that is not satisfied.
fn unsatisfied_gates(pod: &Pod, conditions: &[Value]) -> Vec<String> {
    let reason = |gate: &str| match conditions.iter().find(|it| it["type"] == gate) {
        None => Some(format!(
            "corresponding condition of pod readiness gate \"{gate}\" does not exist."
        )),
        Some(it) if it["status"] == "True" => None,
        Some(it) => Some(format!(
            "the status of pod readiness gate \"{gate}\" is not \"True\", but {}",
            it["status"].as_str().unwrap_or_default()
        )),
    };
    pod.spec.readiness_gates.iter().filter_map(|it| reason(&it.condition_type)).collect()
}

#[cfg(test)]
mod tests;
