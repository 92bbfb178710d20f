//! Cleans up after pods that are no longer on this node.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join;
use kactor_protocol::ErrorChain;
use kactor_protocol::node::{NodeWatchChange, NodeWatchKind};
use kactor_runtime::prelude::*;

use super::AgentActor;
use super::notify_deleted::NotifyDeleted;
use crate::dependencies::AgentDependencies;
use crate::pod_actions::{ActionError, detach_and_remove_sandbox};
use crate::resources::devices::release_orphaned_devices;
use crate::volumes::csi_node_info;
use crate::volumes::setup::unmount_all;

/// Delay before retrying after the container runtime failed to list its sandboxes.
const SWEEP_RETRY_DELAY: Duration = Duration::from_secs(5);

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
        self.sweep_orphans(listed, ctx);
        self.detach_leaked_pods(ctx);
        self.start_static_pod_sync(ctx);
    }

    fn sweep_orphans(&mut self, listed: BTreeSet<String>, ctx: &mut Context<Self>) {
        let deps = self.deps.clone();
        let live: BTreeSet<String> =
            self.pods.keys().chain(self.pending_admission.pods.keys()).cloned().collect();
        let mut orphaned_volumes = csi_node_info::orphaned_pods(&deps.volume_context(), &live);
        // A crash can leave a deleted pod's volumes without a sandbox.
        let is_deleted = |uid: &String| !live.contains(uid) && !listed.contains(uid);
        orphaned_volumes.extend(deps.volumes.pods_with_dirs().into_iter().filter(is_deleted));
        let release_devices = release_orphaned_devices(&deps.device_context(), &live);
        let logs = deps.logs();
        let sweep = async move {
            // List the sandboxes concurrently with the log cleanup, not after it. A pod that arrives during the cleanup
            // is not in `live`, so its sandbox would be taken for an orphan.
            let known_pods = live.iter().cloned().chain(listed).collect();
            let (sandboxes, ()) =
                join(deps.driver.list(), logs.remove_all_except(known_pods)).await;
            let sandboxes = match sandboxes {
                Ok(sandboxes) => sandboxes,
                // Orphans may still be running, so they keep their volumes and devices.
                Err(error) => return Some(error),
            };
            // A terminated pod keeps its logs, but its sandbox is removed.
            for sandbox in sandboxes {
                let uid = sandbox.spec.id.0.clone();
                if !live.contains(&uid)
                    && let Err(error) = remove_orphan(&deps, &uid).await
                {
                    tracing::warn!(
                        uid,
                        error = %ErrorChain(&error),
                        "failed to remove orphaned pod; will retry on the next start"
                    );
                }
            }
            csi_node_info::unmount_orphans(&deps.volume_context(), orphaned_volumes).await;
            release_devices.await;
            None
        };
        ctx.spawn(sweep.into_actor(self).map(|list_error, _, ctx| {
            let Some(error) = list_error else { return };
            tracing::warn!(error = %ErrorChain(&error), "failed to look for orphaned pods; will retry");
            ctx.run_later(SWEEP_RETRY_DELAY, |actor, ctx| actor.retry_sweep(ctx));
        }));
    }

    /// Sweeps with the pods that the node has now. A relist that is in progress ends with a sweep of its own.
    fn retry_sweep(&mut self, ctx: &mut Context<Self>) {
        if self.watches.get(&NodeWatchKind::Pods).is_some_and(|it| it.is_complete()) {
            let listed = self.pod_objects.keys().cloned().collect();
            self.sweep_orphans(listed, ctx);
        }
    }
}

async fn remove_orphan(deps: &AgentDependencies, uid: &str) -> Result<(), ActionError> {
    detach_and_remove_sandbox(deps, uid).await?;
    Ok(unmount_all(&deps.volume_context(), uid).await?)
}
