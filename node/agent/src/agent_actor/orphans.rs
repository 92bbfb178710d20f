//! Cleans up after pods that are no longer on this node.
//!
//! A sweep compares what the host holds with the pods that have an actor. It repeats until nothing is left, because
//! after a reboot the CSI, DRA and CNI plugins that it needs start later than the node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use kactor_drivers::status::SandboxStatus;
use kactor_protocol::ErrorChain;
use kactor_protocol::node::{NodeWatchChange, NodeWatchKind};
use kactor_runtime::prelude::*;

use super::AgentActor;
use super::notify_deleted::NotifyDeleted;
use crate::dependencies::AgentDependencies;
use crate::pod_actions::{ActionError, detach_and_remove_sandbox, release_resources};
use crate::status_json::StatusJson;

const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(15);
/// Pods are removed side by side, so that one driver that hangs does not hold up the others' pods.
const CONCURRENT_REMOVALS_MAX: usize = 16;

/// What the host still holds for a pod, besides its volumes and devices.
#[derive(Debug, Clone, Copy, Default)]
struct Orphan {
    has_sandbox: bool,
    is_attached: bool,
}

/// The failures of the last sweep, by pod UID. The empty UID stands for the list of sandboxes.
type SweepErrors = BTreeMap<String, String>;

impl AgentActor {
    /// Removes sandboxes that have no pod actor: their pods were deleted or terminated while the agent was down.
    /// `listed` holds the UIDs of the pods that the control plane lists for this node.
    pub(super) fn remove_orphans(&mut self, listed: BTreeSet<String>, ctx: &mut Context<Self>) {
        self.pod_objects.retain(|uid, _| listed.contains(uid));
        self.waiting_for_name.retain(|_, it| listed.contains(it.uid.as_str()));
        for (uid, entry) in &self.pods {
            if !listed.contains(uid) {
                let change = NodeWatchChange {
                    namespace: entry.pod.metadata.namespace.clone(),
                    name: entry.pod.metadata.name.clone(),
                    uid: uid.as_str().into(),
                    revision: Default::default(),
                    object: None,
                };
                ctx.notify_deleted(change);
            }
        }
        let (logs, mut known) = (self.deps.logs(), listed);
        known.extend(self.pods.keys().chain(self.pending_admission.pods.keys()).cloned());
        ctx.spawn(async move { logs.remove_all_except(known).await }.into_actor(self));
        self.sweep_orphans(ctx);
        self.start_static_pod_sync(ctx);
    }

    /// Replaces the sweep that is running or waits for its retry.
    pub(super) fn sweep_orphans(&mut self, ctx: &mut Context<Self>) {
        if let Some(earlier) = self.housekeeping.sweep.take() {
            ctx.cancel_future(earlier);
        }
        self.sweep(SweepErrors::new(), RETRY_DELAY_MIN, ctx);
    }

    fn sweep(&mut self, logged: SweepErrors, delay: Duration, ctx: &mut Context<Self>) {
        // A relist that is in progress ends with a sweep of its own.
        if !self.watches.get(&NodeWatchKind::Pods).is_some_and(|it| it.is_complete()) {
            return;
        }
        let driver = self.deps.driver.clone();
        let list = async move { driver.list().await }.into_actor(self);
        self.housekeeping.sweep = Some(ctx.spawn(list.map(move |sandboxes, actor, ctx| {
            // The orphans are chosen after the list has arrived, so that no pod that came meanwhile is among them.
            let orphans = sandboxes.map(|it| actor.find_orphans(&it));
            let deps = actor.deps.clone();
            let removal = async move {
                match orphans {
                    Ok(orphans) => remove_all(&deps, orphans).await,
                    // Orphans may still be running, so they keep their volumes and devices.
                    Err(error) => [(String::new(), ErrorChain(&error).to_string())].into(),
                }
            };
            let removal = removal.into_actor(actor).map(move |errors, actor, ctx| {
                actor.finish_sweep(errors, &logged, delay, ctx);
            });
            actor.housekeeping.sweep = Some(ctx.spawn(removal));
        })));
    }

    fn finish_sweep(
        &mut self,
        errors: SweepErrors,
        logged: &SweepErrors,
        delay: Duration,
        ctx: &mut Context<Self>,
    ) {
        for (uid, error) in errors.iter().filter(|(uid, it)| logged.get(*uid) != Some(*it)) {
            tracing::warn!(uid, error, "failed to clean up after a pod that is gone; will retry");
        }
        let next_delay = (delay * 2).min(RETRY_DELAY_MAX);
        self.housekeeping.sweep = (!errors.is_empty())
            .then(|| ctx.run_later(delay, move |actor, ctx| actor.sweep(errors, next_delay, ctx)));
    }

    fn find_orphans(&self, sandboxes: &[SandboxStatus]) -> BTreeMap<String, Orphan> {
        let deps = &self.deps;
        let mut uids = deps.volumes.pods_with_dirs();
        uids.retain(|uid| {
            self.pod_objects.get(uid).is_none_or(|it| StatusJson::of_pod(&it.json).is_terminal())
        });
        uids.extend(deps.volumes.csi().map(|it| it.pods()).unwrap_or_default());
        uids.extend(deps.volumes.iscsi_pods());
        if let Some(devices) = &deps.devices {
            uids.extend(devices.device_plugins.pods());
            uids.extend(devices.claims.pods());
        }
        let mut orphans: BTreeMap<String, Orphan> =
            uids.into_iter().map(|it| (it, Orphan::default())).collect();
        for sandbox in sandboxes {
            orphans.entry(sandbox.spec.id.0.clone()).or_default().has_sandbox = true;
        }
        for uid in deps.pod_network.attached_pods() {
            orphans.entry(uid).or_default().is_attached = true;
        }
        let waiting = &self.pending_admission.pods;
        orphans.retain(|uid, _| !self.pods.contains_key(uid) && !waiting.contains_key(uid));
        orphans
    }
}

async fn remove_all(deps: &AgentDependencies, orphans: BTreeMap<String, Orphan>) -> SweepErrors {
    let mut removals = stream::iter(orphans)
        .map(|(uid, orphan)| async move { (remove_orphan(deps, &uid, orphan).await, uid) })
        .buffer_unordered(CONCURRENT_REMOVALS_MAX);
    let mut errors = SweepErrors::new();
    while let Some((result, uid)) = removals.next().await {
        errors.extend(result.err().map(|it| (uid, ErrorChain(&it).to_string())));
    }
    errors
}

/// A terminated pod keeps only its logs. A sandbox that cannot be removed may still run, so it keeps its volumes.
async fn remove_orphan(
    deps: &AgentDependencies,
    uid: &str,
    orphan: Orphan,
) -> Result<(), ActionError> {
    if orphan.has_sandbox {
        detach_and_remove_sandbox(deps, uid).await?;
    }
    let released = release_resources(deps, uid).await;
    if orphan.is_attached && !orphan.has_sandbox {
        deps.pod_network.detach(uid).await?;
    }
    released
}
