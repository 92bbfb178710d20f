//! In-place resize: applies the current spec's limits to a running container, and to its pod's cgroup.
//!
//! Upstream: kubelet `doPodResizeAction`. A memory limit below the current usage would kill the container, so such a
//! resize is deferred.

use kactor_drivers::driver::Driver;
use kactor_drivers::error::DriverError;
use kactor_drivers::memory_controls::MemoryControls;
use kactor_drivers::spec::{CgroupLimits, SandboxId};
use kactor_drivers::status::{ContainerState, SandboxStatus};
use kactor_pod::action_outcome::ActionOutcome;
use kactor_pod::container_spec::{ContainerSpecError, resized_pod_resources, resized_resources};
use kactor_pod::memory_policy::{MemoryPolicy, NodeMemory, memory_request_bytes};
use kactor_pod::spec::Pod;
use kactor_protocol::ErrorChain;

/// Why a resize could not be applied.
#[derive(Debug, thiserror::Error)]
enum ResizeError {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(transparent)]
    Spec(#[from] ContainerSpecError),
    #[error("the pod has no container {0}")]
    NoContainer(String),
    #[error("container {0} is gone")]
    ContainerGone(String),
    #[error("attempting to set {scope} memory limit ({limit}) below current usage ({used})")]
    BelowUsage { scope: &'static str, limit: i64, used: u64 },
}

pub(crate) async fn resize_sandbox(driver: &dyn Driver, pod: &Pod) -> ActionOutcome {
    let resize = async {
        let sandbox = driver.sandbox(&SandboxId(pod.metadata.uid.clone())).await?;
        let limits = resized_pod_resources(pod, &sandbox.spec.resources);
        update_sandbox(driver, &sandbox, &limits).await.map(|()| limits)
    };
    match resize.await {
        Ok(limits) => ActionOutcome::SandboxResized { limits },
        Err(error) => {
            ActionOutcome::SandboxResizeFailed { message: ErrorChain(&error).to_string() }
        }
    }
}

async fn update_sandbox(
    driver: &dyn Driver,
    sandbox: &SandboxStatus,
    limits: &CgroupLimits,
) -> Result<(), ResizeError> {
    if let Some(limit) = limits.memory_limit_bytes
        && sandbox.spec.resources.memory_limit_bytes.is_none_or(|current| limit < current)
    {
        let mut used = 0_u64;
        for attempt in sandbox
            .containers
            .iter()
            .filter(|it| matches!(it.state, ContainerState::Running { .. }))
        {
            let stats = driver.stats(attempt.id()).await?;
            used = used.saturating_add(stats.memory_working_set_bytes);
        }
        if u64::try_from(limit).unwrap_or(0) < used {
            return Err(ResizeError::BelowUsage { scope: "pod", limit, used });
        }
    }
    Ok(driver.resize_sandbox(&sandbox.spec.id, limits).await?)
}

pub(crate) async fn resize_container(
    driver: &dyn Driver,
    pod: &Pod,
    name: &str,
    memory: (MemoryPolicy, NodeMemory),
) -> ActionOutcome {
    let container = name.to_owned();
    match update_container(driver, pod, name, memory).await {
        Ok(()) => ActionOutcome::Resized { container },
        Err(error) => {
            ActionOutcome::ResizeFailed { container, message: ErrorChain(&error).to_string() }
        }
    }
}

async fn update_container(
    driver: &dyn Driver,
    pod: &Pod,
    name: &str,
    (policy, node): (MemoryPolicy, NodeMemory),
) -> Result<(), ResizeError> {
    let container =
        pod.spec.find_container(name).ok_or_else(|| ResizeError::NoContainer(name.to_owned()))?;
    let sandbox = SandboxId(pod.metadata.uid.clone());
    let sandbox = driver.sandbox(&sandbox).await?;
    let attempt = sandbox.containers.iter().rev().find(|it| it.id().name == name);
    let attempt = attempt.ok_or_else(|| ResizeError::ContainerGone(name.to_owned()))?;
    let current = &attempt.spec.resources;
    let mut limits = resized_resources(pod, container, current)?;
    // Values from an earlier policy are cleared, because they would not fit the new size.
    let cleared = current.memory_controls.as_ref().map(|_| MemoryControls {
        request_bytes: memory_request_bytes(container),
        ..MemoryControls::default()
    });
    limits.memory_controls = policy.controls(pod, container, node).or(cleared).map(Box::new);
    if let Some(limit) = limits.memory_limit_bytes
        && limits.memory_limit_bytes != current.memory_limit_bytes
    {
        let stats = driver.stats(attempt.id()).await?;
        let used = stats.memory_working_set_bytes;
        if u64::try_from(limit).unwrap_or(0) < used {
            return Err(ResizeError::BelowUsage { scope: "container", limit, used });
        }
    }
    let pod_limits = resized_pod_resources(pod, &sandbox.spec.resources);
    // The pod's limits must stay above its containers', so raise them first and lower them last.
    let _ = update_sandbox(driver, &sandbox, &pod_limits).await;
    driver.resize_container(attempt.id(), &limits).await?;
    if let Err(error) = update_sandbox(driver, &sandbox, &pod_limits).await {
        tracing::debug!(
            error = %ErrorChain(&error),
            "deferring the pod cgroup resize until other containers have shrunk"
        );
    }
    Ok(())
}
