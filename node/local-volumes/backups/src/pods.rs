//! Finds the pods of this node that have a volume mounted, and runs backup hooks in their containers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_drivers::driver::{Driver, exec_sync};
use kactor_drivers::{ContainerState, DriverError, MountSource, SandboxId};
use kactor_mounts::kubelet_mounts::pods_with_local_volume;
use kactor_protocol::ErrorChain;
use kactor_protocol::node_calls::Hook;
use kactor_runtime::env::{Env, Executor};
use kactor_volume_owner::ports::{HookError, PodRuntime};

/// How much of a failed hook's standard error is reported.
const OUTPUT_CHARS_MAX: usize = 200;

pub struct HostPods {
    pub env: Env,
    pub driver: Arc<dyn Driver>,
    pub kubelet_dir: PathBuf,
}

#[async_trait]
impl PodRuntime for HostPods {
    async fn users(&self, volume: &str, dir: &Path) -> anyhow::Result<Vec<String>> {
        let (kubelet_dir, name, path) =
            (self.kubelet_dir.clone(), volume.to_owned(), dir.to_owned());
        let find = async move { pods_with_local_volume(&kubelet_dir, &name, &path) };
        let mut users = self.env.run_on(Executor::Blocking, find).await;
        // An imported hostPath volume is not mounted in the kubelet directory.
        for pod in self.driver.list().await? {
            let running = pod
                .containers
                .iter()
                .filter(|it| matches!(it.state, ContainerState::Running { .. }));
            let mut mounts = running.flat_map(|it| &it.spec.mounts);
            if mounts
                .any(|it| matches!(&it.source, MountSource::Host(path) if path.starts_with(dir)))
            {
                users.push(pod.spec.id.0.clone());
            }
        }
        Ok(users)
    }

    async fn running_containers(&self, pod_uid: &str) -> anyhow::Result<Vec<String>> {
        let sandbox = match self.driver.sandbox(&SandboxId(pod_uid.to_owned())).await {
            Err(DriverError::SandboxNotFound(_)) => return Ok(Vec::new()),
            sandbox => sandbox?,
        };
        let running = sandbox.containers.iter().filter_map(|it| match it.state {
            ContainerState::Running { pid, .. } => Some(format!("{}/{pid}", it.spec.id)),
            _ => None,
        });
        Ok(running.collect())
    }

    async fn run_hook(&self, hook: &Hook) -> Result<(), HookError> {
        run_hook(&self.env, self.driver.as_ref(), hook).await
    }
}

async fn run_hook(env: &Env, driver: &dyn Driver, hook: &Hook) -> Result<(), HookError> {
    if hook.command.is_empty() {
        return Err(HookError::Failed("the command is empty or longer than 8 KiB".to_owned()));
    }
    let (timeout, id) = (Duration::from_millis(hook.timeout_ms), SandboxId(hook.pod_uid.clone()));
    let deadline = env.monotonic() + timeout;
    let sandbox = tokio::select! {
        biased;
        sandbox = driver.sandbox(&id) => sandbox,
        () = env.clock.sleep_until(deadline) => {
            return Err(HookError::NotStarted("the container runtime does not respond".to_owned()));
        }
    };
    let sandbox = match sandbox {
        Ok(sandbox) => sandbox,
        Err(DriverError::SandboxNotFound(_)) => return Err(HookError::NoPod),
        Err(error) => return Err(HookError::NotStarted(ErrorChain(&error).to_string())),
    };
    let name = &hook.container;
    let container = sandbox.containers.iter().rfind(|it| it.spec.id.name == *name);
    let container =
        container.ok_or_else(|| HookError::Failed(format!("it has no container {name:?}")))?;
    if !matches!(container.state, ContainerState::Running { .. }) {
        return Err(HookError::NotStarted(format!("container {name:?} is not running")));
    }
    let output = tokio::select! {
        biased;
        output = exec_sync(driver, &container.spec.id, hook.command.clone()) => output,
        () = env.clock.sleep_until(deadline) => {
            return Err(HookError::Failed(format!("timed out after {timeout:?}")));
        }
    };
    match output {
        Ok(output) if output.code == 0 => Ok(()),
        Ok(output) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let stderr: String = stderr.trim().chars().take(OUTPUT_CHARS_MAX).collect();
            Err(HookError::Failed(format!("exit code {}: {stderr}", output.code)))
        }
        Err(error @ DriverError::Start { .. }) => {
            Err(HookError::Failed(ErrorChain(&error).to_string()))
        }
        Err(error) => Err(HookError::NotStarted(ErrorChain(&error).to_string())),
    }
}
