//! Corrects the containers that were started offline, before the host had an address.

use kactor_pod::spec::Pod;
use kactor_pod::state_machine::{AttemptState, KillRequest};

use super::PodActor;

impl PodActor {
    /// Once the host has an address, restarts the containers whose environment has 127.0.0.1 in its place.
    pub(super) fn replace_loopback_address(&mut self, pod: &Pod) {
        // A container that is starting may still get the old address.
        if !self.lacks_host_address
            || self.deps.addresses.is_loopback()
            || !self.observed.actions_in_flight.is_empty()
        {
            return;
        }
        self.lacks_host_address = false;
        let is_host_address = |path: &str| {
            path.starts_with("status.hostIP")
                || (pod.spec.host_network && path.starts_with("status.podIP"))
        };
        // An init container that exits with 0 on SIGTERM would count as complete.
        let sidecars = pod.spec.init_containers.iter().filter(|it| it.is_sidecar());
        for container in sidecars.chain(pod.spec.containers.iter()) {
            let mut fields =
                container.env.iter().filter_map(|it| it.value_from.as_ref()?.field_ref.as_ref());
            if fields.any(|it| is_host_address(&it.field_path))
                && let Some(state) = self.observed.containers.get_mut(&container.name)
                && matches!(state.attempt, AttemptState::Running { .. })
            {
                let reason = format!(
                    "Container {} started before the host had an address, will be restarted",
                    container.name
                );
                state.kill_request = Some(Box::new(KillRequest { reason, grace: None }));
            }
        }
    }
}
