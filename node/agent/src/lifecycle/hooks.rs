//! Runs container lifecycle hooks.
//!
//! Upstream: kubelet `lifecycle/handlers.go`. A hook has no timeout of its own; the caller that stops the container
//! limits it.

use std::time::Duration;

use kactor_drivers::driver::exec_sync;
use kactor_drivers::error::DriverError;
use kactor_drivers::spec::ContainerId;
use kactor_drivers::status::{ContainerState, SandboxStatus};
use kactor_interfaces::HttpHookError;
use kactor_pod::spec::{Container, HookAction, Pod};
use kactor_pod::state_machine::{ObservedPod, ObservedSandbox};

use crate::action::ActionTask;
use crate::lifecycle::LifecycleContext;
use crate::node::host_addresses::HostAddresses;

/// How often to check whether a hook's container is still running.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Why a hook failed. The message may contain the hook's output, so it is only logged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HookError {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error("Exec lifecycle hook {command:?} exited with {code}: {stderr}")]
    Exec { command: Vec<String>, code: i32, stderr: String },
    #[error(transparent)]
    Http(HttpHookError),
    #[error("the hook has no supported handler")]
    NoHandler,
    #[error("the container exited before its postStart hook finished")]
    ContainerExited,
}

/// Returns the address at which probes and hooks reach the pod.
pub(crate) fn pod_address(
    host_addresses: &HostAddresses,
    pod: &Pod,
    observed: &ObservedPod,
) -> Option<String> {
    match &observed.sandbox {
        ObservedSandbox::Ready { addresses, .. } if !pod.spec.host_network => {
            addresses.first().cloned()
        }
        _ => host_addresses.get().into_iter().next(),
    }
}

/// Runs a postStart hook. It is canceled when its container exits, so that an HTTP handler that never responds does not
/// block the pod.
pub(crate) async fn post_start(
    ctx: &LifecycleContext,
    task: &ActionTask,
    container: &Container,
    id: &ContainerId,
    hook: &HookAction,
) -> Result<(), HookError> {
    tokio::select! { biased;
        result = run(ctx, task, container, id, hook) => result,
        () = wait_for_exit(ctx, id) => Err(HookError::ContainerExited),
    }
}

pub(crate) async fn run(
    ctx: &LifecycleContext,
    task: &ActionTask,
    container: &Container,
    id: &ContainerId,
    hook: &HookAction,
) -> Result<(), HookError> {
    if let Some(sleep) = &hook.sleep {
        ctx.env.sleep(Duration::from_secs(sleep.seconds)).await;
        return Ok(());
    }
    if let Some(get) = &hook.http_get {
        let address = pod_address(&ctx.addresses, &task.pod, &task.observed);
        return ctx
            .prober
            .run_http_hook(container, get, address.as_deref())
            .await
            .map_err(HookError::Http);
    }
    // The API accepts `tcpSocket` here for backward compatibility, but the kubelet does not support it.
    let Some(exec) = &hook.exec else { return Err(HookError::NoHandler) };
    match exec_sync(ctx.driver.as_ref(), id, exec.command.clone()).await {
        Ok(output) if output.code == 0 => Ok(()),
        Ok(output) => {
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            Err(HookError::Exec { command: exec.command.clone(), code: output.code, stderr })
        }
        Err(error) => Err(HookError::Driver(error)),
    }
}

/// Returns when this attempt of the container has exited.
async fn wait_for_exit(ctx: &LifecycleContext, id: &ContainerId) {
    loop {
        ctx.env.sleep(POLL_INTERVAL).await;
        match ctx.driver.sandbox(&id.sandbox).await {
            Ok(sandbox) if has_exited(&sandbox, id) => return,
            Err(DriverError::SandboxNotFound(_)) => return,
            _ => {} // A runtime error does not show whether the container has exited, so keep polling.
        }
    }
}

fn has_exited(sandbox: &SandboxStatus, id: &ContainerId) -> bool {
    let attempt = sandbox.containers.iter().find(|it| it.id() == id);
    attempt.is_none_or(|it| matches!(it.state, ContainerState::Exited { .. }))
}
