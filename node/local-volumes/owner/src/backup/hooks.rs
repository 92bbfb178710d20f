//! Runs backup hooks in the containers of this node.
//!
//! A pre hook may freeze an application, so its post hook is saved first, and stays saved until it has run or its pod
//! is gone.

use std::collections::BTreeSet;

use anyhow::Context;
use futures::future::join_all;
use kactor_protocol::node_calls::{Hook, PodHooks};
use kactor_text::format::error_chain;

use crate::owner::{Owner, Permit};
use crate::ports::HookError;
use crate::store::unfinished::{PendingHook, UnfinishedWork};
use crate::store::{Store, is_disk_full};

pub(super) const UNSAVED_WARNING: &str =
    "the data disk is full, so a restart of kactor during a backup skips its post hooks";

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

impl Owner {
    /// The pods' hooks run at the same time, so that the longest timeout bounds them all.
    async fn run_hooks(&self, hooks: &[Hook]) -> Vec<Result<(), HookError>> {
        join_all(hooks.iter().map(|it| self.host.setup.pods.run_hook(it))).await
    }

    /// `volume` stands for its group. The caller must call `run_post_hooks` whatever this returns.
    pub(crate) async fn run_pre_hooks(
        &self,
        permit: &Permit,
        volume: &str,
        pods: &[PodHooks],
    ) -> anyhow::Result<Vec<String>> {
        let pending = |hook| PendingHook { volume: volume.to_owned(), hook };
        let post: Vec<PendingHook> =
            pods.iter().filter_map(|it| it.post.clone()).map(pending).collect();
        let mut warnings = Vec::new();
        if !post.is_empty() {
            let add = move |work: &mut UnfinishedWork| {
                work.post_hooks
                    .retain(|old| post.iter().all(|it| it.hook.pod_uid != old.hook.pod_uid));
                work.post_hooks.extend(post);
            };
            let saved = self.on_disk(move |store| store.change_unfinished(add)).await;
            match saved {
                // They run from memory. Backups matter most now, because deleted data gets no place in the trash.
                Err(error) if is_disk_full(&error) => warnings.push(UNSAVED_WARNING.to_owned()),
                saved => saved.context("failed to save the post-backup hooks")?,
            }
        }
        let pre: Vec<Hook> = pods.iter().filter_map(|it| it.pre.clone()).collect();
        let results = permit.run(self.run_hooks(&pre)).await?;
        warnings.extend(judge("pre", &pre, &results)?);
        Ok(warnings)
    }

    /// Those that could not start stay saved.
    pub(super) async fn run_post_hooks(&self, volume: &str) -> anyhow::Result<Vec<String>> {
        let mut pending = self.on_disk(Store::unfinished).await?.post_hooks;
        pending.retain(|it| it.volume == volume);
        let hooks: Vec<Hook> = pending.iter().map(|it| it.hook.clone()).collect();
        let results = self.run_hooks(&hooks).await;
        let ran = pending
            .into_iter()
            .zip(&results)
            .filter(|it| !matches!(it.1, Err(HookError::NotStarted(_))));
        let ran: Vec<PendingHook> = ran.map(|it| it.0).collect();
        if !ran.is_empty() {
            let remove =
                move |work: &mut UnfinishedWork| work.post_hooks.retain(|it| !ran.contains(it));
            if let Err(error) = self.on_disk(move |store| store.change_unfinished(remove)).await {
                tracing::warn!(error = %error_chain(&error), "post-backup hooks may run again after a restart");
            }
        }
        judge("post", &hooks, &results)
    }

    /// Runs the post hooks that a restart or a stopped container has left. Returns whether none is left.
    pub(super) async fn retry_post_hooks(&self) -> anyhow::Result<bool> {
        let pending = self.on_disk(Store::unfinished).await?.post_hooks;
        for volume in BTreeSet::from_iter(pending.into_iter().map(|it| it.volume)) {
            if let Err(error) = self.run_post_hooks(&volume).await {
                tracing::warn!(%volume, error = %error_chain(&error), "a delayed post-backup hook failed");
            }
        }
        Ok(self.on_disk(Store::unfinished).await?.post_hooks.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::hook;

    #[test]
    fn only_continue_turns_a_failure_into_a_warning() {
        let hooks = [hook("lenient", true), hook("strict", false)];
        let warnings = judge("pre", &hooks, &[Err(HookError::NoPod), Ok(())]).unwrap();
        assert_eq!(warnings, ["the pre-backup hook of pod lenient failed: the pod is not running"]);
        let error = judge("post", &hooks, &[Ok(()), Err(HookError::NoPod)]).unwrap_err();
        assert!(error.to_string().starts_with("the post-backup hook of pod strict failed"));
    }
}
