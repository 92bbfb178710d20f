//! Reads a pod's current state from the container runtime: its sandbox, its IP addresses, and the termination messages
//! of exited containers.

use kactor_drivers::error::DriverError;
use kactor_drivers::spec::SandboxId;
use kactor_drivers::status::{ContainerState, ContainerStatus, SandboxState, SandboxStatus};
use kactor_pod::observe::{self, TERMINATION_MESSAGE_BYTES_MAX};
use kactor_pod::spec::{Container, Pod};
use kactor_pod::state_machine::{ActionTarget, AttemptState, ObservedPod, ObservedSandbox};
use kactor_protocol::ErrorChain;

use crate::dependencies::AgentDependencies;
use crate::logs::pod_logs::link_name;
use crate::pod_actions::{attach_network, termination_log_path};

/// A pod's state as read from the container runtime.
pub struct PodRuntimeStatus {
    pub sandbox: Option<SandboxStatus>,
    /// The addresses of a recovered sandbox whose addresses were not known yet.
    pub addresses: Option<Vec<String>>,
    /// Why a recovered sandbox without containers could not be attached to the network. The earlier run may never have
    /// attached it, so it is not ready for containers.
    pub attach_error: Option<String>,
    /// Why a recovered sandbox with containers could not be attached. They keep running.
    pub reattach_error: Option<String>,
    /// Termination messages of the containers that exited since the previous read.
    pub termination_messages: Vec<(String, String)>,
}

/// Reads the pod's state. `observed` is the result of earlier reads.
pub async fn read_runtime_status(
    deps: &AgentDependencies,
    pod: &Pod,
    observed: &ObservedPod,
) -> Result<PodRuntimeStatus, DriverError> {
    let sandbox = match deps.driver.sandbox(&SandboxId(pod.metadata.uid.clone())).await {
        Ok(it) => Some(it),
        Err(DriverError::SandboxNotFound(_)) => None,
        Err(error) => return Err(error),
    };
    // A sandbox that is being removed may look lost too.
    if matches!(observed.sandbox, ObservedSandbox::Ready { .. })
        && !observed.actions_in_flight.contains(&ActionTarget::Sandbox)
        && sandbox.as_ref().is_some_and(|it| it.state == SandboxState::Lost)
    {
        tracing::warn!(
            namespace = %pod.metadata.namespace,
            pod = %pod.metadata.name,
            "the pod's sandbox has died or has a damaged record; stopping its containers"
        );
    }
    let (mut addresses, mut attach_error, mut reattach_error) = (None, None, None);
    if let Some(it) = sandbox.as_ref().filter(|it| needs_network_attach(pod, observed, it)) {
        let is_unused = observed.sandbox == ObservedSandbox::Absent && it.containers.is_empty();
        match attach_network(deps, pod, it).await {
            Ok(recovered) => addresses = Some(recovered),
            Err(error) if is_unused => attach_error = Some(ErrorChain(&error).to_string()),
            Err(error) => {
                let error = ErrorChain(&error);
                reattach_error =
                    Some(format!("it runs, but NetworkPolicies may not isolate it: {error}"));
            }
        }
    }
    let mut termination_messages = Vec::new();
    for container in pod.spec.all_containers() {
        let current = sandbox.as_ref().and_then(|it| observe::latest_attempt(it, &container.name));
        let containers = sandbox.iter().flat_map(|it| &it.containers);
        let status = containers.into_iter().find(|it| Some(it.id()) == current.as_ref());
        let previous_attempt = observed.containers.get(&container.name).map(|it| &it.attempt);
        let known_exit_id = match previous_attempt {
            Some(AttemptState::Terminated(terminated)) => Some(terminated.id.as_str()),
            _ => None,
        };
        if let Some(status) = status {
            link_new_log(deps, pod, status, previous_attempt).await;
        }
        if let Some(status) =
            status.filter(|it| Some(observe::short_id(it).as_str()) != known_exit_id)
        {
            let message = read_termination_message(deps, pod, container, status).await;
            termination_messages.extend(message.map(|it| (container.name.clone(), it)));
        }
    }
    Ok(PodRuntimeStatus { sandbox, addresses, attach_error, reattach_error, termination_messages })
}

/// Creates the log symlink when an attempt is first observed rather than when it starts, so that containers started
/// before a kactor restart get one too.
async fn link_new_log(
    deps: &AgentDependencies,
    pod: &Pod,
    status: &ContainerStatus,
    previous_attempt: Option<&AttemptState>,
) {
    let id = observe::short_id(status);
    let is_known = match previous_attempt {
        Some(AttemptState::Running { id: known_id, .. }) => *known_id == id,
        Some(AttemptState::Terminated(terminated)) => terminated.id == id,
        Some(AttemptState::NotStarted) | None => false,
    };
    // A container whose record is damaged has no log path.
    let has_log = !status.spec.log_path.as_os_str().is_empty();
    if !is_known && has_log && status.state != ContainerState::Created {
        let name = link_name(&pod.metadata, &status.id().name, &id);
        deps.volumes.link_log(status.spec.log_path.clone(), name).await;
    }
}

/// Whether this is a sandbox from before an agent restart whose addresses are unknown. A new sandbox is attached by the
/// action that creates it.
fn needs_network_attach(pod: &Pod, observed: &ObservedPod, sandbox: &SandboxStatus) -> bool {
    let is_unknown = match &observed.sandbox {
        ObservedSandbox::Ready { addresses, .. } => addresses.is_empty(),
        ObservedSandbox::Absent => !observed.actions_in_flight.contains(&ActionTarget::Sandbox),
        ObservedSandbox::Dead { .. } | ObservedSandbox::Failed { .. } => false,
    };
    is_unknown && !pod.spec.host_network && sandbox.state == SandboxState::Ready
}

async fn read_termination_message(
    deps: &AgentDependencies,
    pod: &Pod,
    container: &Container,
    status: &ContainerStatus,
) -> Option<String> {
    let ContainerState::Exited { exit_code, .. } = &status.state else { return None };
    let name = termination_log_path(&container.name);
    let file =
        deps.volumes.read_file(&pod.metadata.uid, &name, TERMINATION_MESSAGE_BYTES_MAX).await;
    let policy = container.termination_message_policy;
    let tail = match observe::falls_back_to_log(policy, *exit_code, &file) {
        true => deps.logs().termination_tail(&status.spec.log_path).await,
        false => Vec::new(),
    };
    let message = observe::termination_message(&file, &tail);
    (!message.is_empty()).then_some(message)
}
