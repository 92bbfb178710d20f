//! Updates the Node conditions for pods that the node fails to run and for protections that are switched off.

use std::time::Duration;

use kactor_runtime::damage::REPAIR_REPORT_DURATION;
use kactor_runtime::prelude::*;

use super::AgentActor;

/// The network retries rules that the kernel rejected, so a gap is reported only once it has lasted this long.
const PROTECTION_GAP_DELAY: Duration = Duration::from_secs(5);

impl AgentActor {
    pub(super) fn check_problems(&mut self, ctx: &mut Context<Self>) {
        let (problems, now) = (&self.deps.pod_problems, self.deps.env.monotonic());
        problems.retain_pods(|uid| self.pods.contains_key(uid));
        let damage = &mut self.housekeeping.image_damage;
        let new_damage = self.deps.driver.take_image_damage().map(|it| (it, now));
        *damage = new_damage.or(damage.take()).filter(|it| now < it.1 + REPAIR_REPORT_DURATION);
        let damage = damage.as_ref().map(|it| format!("{}; check the disk", it.0));
        let pod_failures = problems
            .lasting_failures()
            .into_iter()
            .chain(damage)
            .reduce(|a, b| format!("{a}; {b}"));
        let mut gaps =
            self.deps.host_network.as_ref().map(|it| it.protection_gaps()).unwrap_or_default();
        gaps.extend(problems.protection_gap());
        gaps.extend(problems.unsafe_shims());
        gaps.sort();
        let since = &mut self.housekeeping.unprotected_since;
        *since = (!gaps.is_empty()).then(|| since.unwrap_or(now));
        if since.is_some_and(|it| now < it + PROTECTION_GAP_DELAY) {
            gaps.clear();
        }
        let state = &mut self.node_state;
        if (&pod_failures, &gaps) == (&state.pod_failures, &state.protection_gaps) {
            return;
        }
        for gap in gaps.iter().filter(|it| !state.protection_gaps.contains(it)) {
            tracing::warn!(
                detail = gap.message,
                "kactor does not provide a protection on this node"
            );
        }
        (state.pod_failures, state.protection_gaps) = (pod_failures, gaps);
        self.report_node_status(ctx);
    }
}
