//! Stops one container: runs its preStop hook, sends the stop signal, and kills it at a deadline that can still be
//! moved earlier.
//!
//! Upstream: kubelet `killContainer`. There, a shorter grace period cancels the call and starts a new one. Here the
//! same stop continues, so the hook runs once and the signal is sent once.

use std::time::Duration;

use kactor_drivers::error::DriverError;
use kactor_drivers::freeze_gate::PodAccess;
use kactor_drivers::spec::{ContainerId, SandboxId};
use kactor_interfaces::RuntimeOperation;
use kactor_pod::action_outcome::ActionOutcome;
use kactor_pod::event::{normal, warning};
use kactor_pod::observe;
use kactor_pod::state_machine::{LifecycleStage, lifecycle_stage};
use kactor_protocol::ErrorChain;

use crate::action::{ActionEventSender, ActionTask, KILL_IMMEDIATELY, KillDeadline};
use crate::lifecycle::{LifecycleContext, hooks};

/// A container gets at least this long after the stop signal, however long its hook took (kubelet minimumGracePeriod).
const SIGNAL_GRACE_MIN: Duration = Duration::from_secs(2);

/// Runs the preStop hook, sends the stop signal, and kills the container at the deadline.
pub async fn stop_container(
    ctx: &LifecycleContext,
    task: &ActionTask,
    name: &str,
    kill_at: &KillDeadline,
    events: &mut ActionEventSender,
) -> ActionOutcome {
    let stop_failed = |message: String| ActionOutcome::ContainerStopFailed {
        container: name.to_owned(),
        message,
    };
    let id = match ctx.driver.sandbox(&SandboxId(task.pod.metadata.uid.clone())).await {
        Ok(sandbox) => observe::latest_attempt(&sandbox, name),
        Err(DriverError::SandboxNotFound(_)) => None,
        Err(error) => return stop_failed(ErrorChain(&error).to_string()),
    };
    let Some(id) = id else {
        return ActionOutcome::ContainerStopped { container: name.to_owned() };
    };
    // A freeze must not use up the hook's time.
    let _pass = match ctx.driver.freeze_gate() {
        Some(gate) => Some(gate.enter(&id.sandbox, PodAccess::Stop).await),
        None => None,
    };
    events.push(normal("Killing", killing_message(task, name)));
    if let Some(container) = task.pod.spec.find_container(name)
        && let Some(hook) = container.lifecycle.as_ref().and_then(|it| it.pre_stop.as_ref())
        && kill_at.get() != KILL_IMMEDIATELY
    {
        tokio::select! {
            biased;
            result = hooks::run(ctx, task, container, &id, hook) => {
                if let Err(error) = result {
                    // The hook's output may contain secrets, and more people can read Events than logs.
                    tracing::warn!(
                        container = %id,
                        confidential_error = %ErrorChain(&error),
                        "preStop hook failed"
                    );
                    events.push(warning("FailedPreStopHook", "PreStopHook failed".to_owned()));
                }
            }
            () = kill_at.expired(&ctx.env) => {}
        }
    }
    match signal_and_wait(ctx, &id, kill_at).await {
        Ok(()) | Err(DriverError::ContainerNotFound(_) | DriverError::SandboxNotFound(_)) => {
            ActionOutcome::ContainerStopped { container: name.to_owned() }
        }
        Err(error) => {
            let message = ErrorChain(&error).to_string();
            events.push(warning("FailedKillPod", message.clone()));
            stop_failed(message)
        }
    }
}

async fn signal_and_wait(
    ctx: &LifecycleContext,
    id: &ContainerId,
    kill_at: &KillDeadline,
) -> Result<(), DriverError> {
    let deadline = kill_at.get();
    let grace = match deadline == KILL_IMMEDIATELY {
        true => Duration::ZERO,
        false => deadline.saturating_sub(ctx.env.monotonic()).max(SIGNAL_GRACE_MIN),
    };
    let stop = |grace| {
        let call = ctx.driver.stop_container(id, grace);
        ctx.metrics.runtime.measure(&ctx.env, RuntimeOperation::StopContainer, call)
    };
    // The driver enforces the grace period that it was given; only an earlier deadline needs another call.
    tokio::select! {
        biased;
        result = stop(grace) => result,
        () = kill_at.expired_before(deadline, &ctx.env) => stop(Duration::ZERO).await,
    }
}

/// Returns the message of the `Killing` Event.
fn killing_message(task: &ActionTask, name: &str) -> String {
    let kill = task.observed.containers.get(name).and_then(|it| it.kill_request.as_ref());
    match kill {
        Some(kill) if lifecycle_stage(&task.pod, &task.observed) == LifecycleStage::Active => {
            kill.reason.clone()
        }
        _ => format!("Stopping container {name}"),
    }
}
