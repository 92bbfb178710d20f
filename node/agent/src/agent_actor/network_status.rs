//! Tracks the readiness of the pod network and releases leaked pod networks.

use std::collections::BTreeSet;

use kactor_protocol::ErrorChain;
use kactor_runtime::prelude::*;

use super::AgentActor;
use crate::dependencies::AgentDependencies;
use crate::node::node_object::NotReady;

impl AgentActor {
    pub(super) fn set_up_network(&mut self, pod_cidr: &str) {
        self.housekeeping.network_setup = Some(self.network.configure(pod_cidr));
        self.node_state.not_ready_reason = self.not_ready_reason();
        self.node_state.network_problem =
            self.deps.host_network.as_ref().and_then(|it| it.problem());
    }

    /// Rechecks readiness, because CNI plugins and their configuration can appear or disappear at any time.
    pub(super) fn check_network(&mut self, ctx: &mut Context<Self>) {
        let reason = self.not_ready_reason();
        let problem = self.deps.host_network.as_ref().and_then(|it| it.problem());
        if reason != self.node_state.not_ready_reason || problem != self.node_state.network_problem
        {
            self.node_state.not_ready_reason = reason;
            self.node_state.network_problem = problem;
            self.report_node_status(ctx);
        }
    }

    /// Whether the network has been set up, and so knows which pods are attached.
    pub(super) fn is_network_set_up(&self) -> bool {
        matches!(self.housekeeping.network_setup, Some(Ok(())))
    }

    /// Detaches those of the pods with these UIDs that have no actor and do not wait for admission.
    pub(super) fn detach_unless_live(&mut self, mut leaked: Vec<String>, ctx: &mut Context<Self>) {
        let live: BTreeSet<String> =
            self.pods.keys().chain(self.pending_admission.pods.keys()).cloned().collect();
        leaked.retain(|it| !live.contains(it));
        if !leaked.is_empty() {
            let deps = self.deps.clone();
            ctx.spawn(async move { detach_leaked(&deps, leaked).await }.into_actor(self));
        }
    }

    fn not_ready_reason(&self) -> Option<NotReady> {
        let cause = match &self.housekeeping.network_setup {
            _ if self.housekeeping.shutdown.is_some() => {
                Some(crate::shutdown::periods::SHUTDOWN_NOT_READY_MESSAGE.to_owned())
            }
            None => return self.node_state.not_ready_reason.clone(),
            Some(Err(error)) => Some(ErrorChain(error).to_string()),
            Some(Ok(())) => {
                self.deps.driver.not_ready_reason().or(self.deps.pod_network.not_ready_reason())
            }
        };
        cause.map(NotReady::Because)
    }
}

async fn detach_leaked(deps: &AgentDependencies, leaked: Vec<String>) {
    for uid in leaked {
        if let Err(error) = deps.pod_network.detach(&uid).await {
            tracing::warn!(
                uid,
                error = %ErrorChain(&error),
                "failed to tear down the network of a deleted pod; will retry once the node has its pods"
            );
        }
    }
}
