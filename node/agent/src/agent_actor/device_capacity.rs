//! Reports device plugin resources as part of the node's capacity.

use kactor_devices::DeviceCounts;
use kactor_runtime::prelude::*;
use kactor_runtime::watch;

use super::AgentActor;

impl AgentActor {
    /// Reports the current device counts and watches for changes.
    pub(super) fn watch_devices(&mut self, ctx: &mut Context<Self>) {
        let Some(devices) = &self.deps.devices else { return };
        let mut counts = devices.device_plugins.subscribe();
        self.node_state.devices = counts.borrow_and_update().clone();
        self.wait_for_device_change(counts, ctx);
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
