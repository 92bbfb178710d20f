//! Runs backup hooks in the containers of this node.
//!
//! A pre hook may freeze an application, so its post hook is saved first, and stays saved until it has run or its pod
//! is gone.

use std::time::Duration;

use anyhow::Context;
use futures::future::join_all;
use kactor_drivers::driver::{Driver, exec_sync};
use kactor_drivers::{ContainerState, DriverError, SandboxId};
use kactor_protocol::ErrorChain;
use kactor_protocol::node_calls::{Hook, PodHooks};
use kactor_runtime::env::Env;
use kactor_text::format::error_chain;

use crate::service::VolumeBackups;
use crate::unfinished::{PendingHook, UnfinishedWork};

/// How much of a failed hook's standard error is reported.
const OUTPUT_CHARS_MAX: usize = 200;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum HookError {
    #[error("the pod is not running")]
    NoPod,
    /// A later attempt can succeed.
    #[error("{0}")]
    NotStarted(String),
    #[error("{0}")]
    Failed(String),
}

async fn run_hook(env: &Env, driver: &dyn Driver, hook: &Hook) -> Result<(), HookError> {
    if hook.command.is_empty() {
        return Err(HookError::Failed("the command is empty or longer than 8 KiB".to_owned()));
    }
    let sandbox = match driver.sandbox(&SandboxId(hook.pod_uid.clone())).await {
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
    let timeout = Duration::from_millis(hook.timeout_ms);
    let output = tokio::select! {
        biased;
        output = exec_sync(driver, &container.spec.id, hook.command.clone()) => output,
        () = env.sleep(timeout) => {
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

/// Returns the failures that `on-error: Continue` allows as warnings, or the first other one.
fn judge(
    phase: &str,
    hooks: &[Hook],
    results: &[Result<(), HookError>],
) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::new();
    for (hook, result) in hooks.iter().zip(results) {
        let Err(error) = result else { continue };
        let message = format!("the {phase}-backup hook of pod {} failed: {error}", hook.pod);
        anyhow::ensure!(hook.continue_on_error, message);
        warnings.push(message);
    }
    Ok(warnings)
}

impl VolumeBackups {
    /// The pods' hooks run at the same time, so that the longest timeout bounds them all.
    async fn run_hooks(&self, hooks: &[Hook]) -> Vec<Result<(), HookError>> {
        let mut runs = Vec::new();
        for hook in hooks {
            runs.push(run_hook(&self.env, self.driver.as_ref(), hook));
        }
        join_all(runs).await
    }

    /// The caller has locked the volume, and must call `run_post_hooks` whatever this returns.
    pub(super) async fn run_pre_hooks(
        &self,
        volume: &str,
        pods: &[PodHooks],
    ) -> anyhow::Result<Vec<String>> {
        let post: Vec<Hook> = pods.iter().filter_map(|it| it.post.clone()).collect();
        if !post.is_empty() {
            let add = |work: &mut UnfinishedWork| {
                for hook in &post {
                    work.post_hooks
                        .retain(|it| it.volume != volume || it.hook.pod_uid != hook.pod_uid);
                    work.post_hooks
                        .push(PendingHook { volume: volume.to_owned(), hook: hook.clone() });
                }
            };
            self.update_unfinished(&add).await.context("failed to save the post-backup hooks")?;
        }
        let pre: Vec<Hook> = pods.iter().filter_map(|it| it.pre.clone()).collect();
        judge("pre", &pre, &self.run_hooks(&pre).await)
    }

    /// Runs the saved post hooks of a volume that the caller has locked. Those that could not start stay saved.
    pub(super) async fn run_post_hooks(&self, volume: &str) -> anyhow::Result<Vec<String>> {
        let pending = self.unfinished.lock().await.post_hooks.clone();
        let hooks: Vec<Hook> =
            pending.into_iter().filter(|it| it.volume == volume).map(|it| it.hook).collect();
        if hooks.is_empty() {
            return Ok(Vec::new());
        }
        let results = self.run_hooks(&hooks).await;
        let remove_finished = |work: &mut UnfinishedWork| {
            for (hook, result) in hooks.iter().zip(&results) {
                if !matches!(result, Err(HookError::NotStarted(_))) {
                    work.post_hooks.retain(|it| it.volume != volume || it.hook != *hook);
                }
            }
        };
        if let Err(error) = self.update_unfinished(&remove_finished).await {
            tracing::warn!(error = %error_chain(&error), "post-backup hooks may run again after a restart");
        }
        judge("post", &hooks, &results)
    }

    /// Runs the post hooks that a restart or a stopped container has left. Returns whether none is left.
    pub(super) async fn retry_post_hooks(&self) -> bool {
        let pending = self.unfinished.lock().await.post_hooks.clone();
        for PendingHook { volume, .. } in pending {
            let Some(_guard) = self.try_lock_volume(&volume) else { continue };
            if let Err(error) = self.run_post_hooks(&volume).await {
                tracing::warn!(%volume, error = %error_chain(&error), "a delayed post-backup hook failed");
            }
        }
        !self.has_pending_hooks().await
    }

    pub(super) async fn has_pending_hooks(&self) -> bool {
        !self.unfinished.lock().await.post_hooks.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_continue_turns_a_failure_into_a_warning() {
        let hook = |pod: &str, continue_on_error| Hook {
            pod: pod.to_owned(),
            pod_uid: String::new(),
            container: String::new(),
            command: Vec::new(),
            timeout_ms: 1,
            continue_on_error,
        };
        let hooks = [hook("lenient", true), hook("strict", false)];
        let warnings = judge("pre", &hooks, &[Err(HookError::NoPod), Ok(())]).unwrap();
        assert_eq!(warnings, ["the pre-backup hook of pod lenient failed: the pod is not running"]);
        let error = judge("post", &hooks, &[Ok(()), Err(HookError::NoPod)]).unwrap_err();
        assert!(error.to_string().starts_with("the post-backup hook of pod strict failed"));
    }
}
