//! Reports device plugin resources as part of the node's capacity, and updates pods when device health changes.

use kactor_devices::DeviceCounts;
use kactor_runtime::prelude::*;
use kactor_runtime::watch;

use super::AgentActor;
use crate::pod_actor::SyncPod;

impl AgentActor {
    /// Reports the current device counts and watches for changes.
    pub(super) fn watch_devices(&mut self, ctx: &mut Context<Self>) {
        let Some(devices) = &self.deps.devices else { return };
        let mut counts = devices.device_plugins.subscribe();
        self.node_state.devices = counts.borrow_and_update().clone();
        let health = [devices.device_plugins.subscribe_health(), devices.claims.subscribe_health()];
        self.wait_for_device_change(counts, ctx);
        for changes in health {
            self.wait_for_health_change(changes, ctx);
        }
    }

    fn wait_for_health_change(
        &mut self,
        mut changes: watch::Receiver<()>,
        ctx: &mut Context<Self>,
    ) {
        let changed = async move {
            let changed = changes.changed().await;
            changed.map(|()| changes)
        };
        ctx.spawn(changed.into_actor(self).map(|changed, actor, ctx| {
            let Ok(mut changes) = changed else { return }; // The node is stopping.
            changes.mark_unchanged();
            actor.sync_pods_with_devices(ctx);
            actor.wait_for_health_change(changes, ctx);
        }));
    }

    fn sync_pods_with_devices(&mut self, ctx: &mut Context<Self>) {
        let Some(devices) = &self.deps.devices else { return };
        let mut uids = devices.device_plugins.pods();
        uids.extend(devices.claims.pods());
        for uid in uids {
            if let Some(actor) = self.pods.get(&uid).map(|it| it.actor.clone()) {
                actor.tell_from(self, ctx, SyncPod);
            }
        }
    }

    fn wait_for_device_change(
        &mut self,
        mut counts: watch::Receiver<DeviceCounts>,
        ctx: &mut Context<Self>,
    ) {
        let changed_counts = async move {
            let changed = counts.changed().await;
            changed.map(|()| counts)
        };
        ctx.spawn(changed_counts.into_actor(self).map(|changed_counts, actor, ctx| {
            let Ok(mut counts) = changed_counts else { return }; // The node is stopping.
            actor.node_state.devices = counts.borrow_and_update().clone();
            actor.report_node_status(ctx);
            actor.wait_for_device_change(counts, ctx);
        }));
    }
}
