//! Updates the Node conditions for pods that the node fails to run and for protections that are switched off.

use std::time::Duration;

use kactor_interfaces::{ProtectionGap, ProtectionGapKind};
use kactor_runtime::damage::REPAIR_REPORT_DURATION;
use kactor_runtime::prelude::*;

use super::AgentActor;

/// The network retries rules that the kernel rejected, so a gap is reported only once it has lasted this long.
const PROTECTION_GAP_DELAY: Duration = Duration::from_secs(5);
/// The user must act on each pod with an unsafe shim, so a node of the default size names all of them.
const UNSAFE_PODS_LISTED_MAX: usize = 110;

impl AgentActor {
    /// It is in the node's first status, because operators check `kactor status` right after an upgrade.
    pub(super) fn unsafe_shim_gap(&self) -> Option<ProtectionGap> {
        let mut names = self.deps.driver.pods_with_unsafe_shims();
        names.sort();
        if names.len() > UNSAFE_PODS_LISTED_MAX {
            let n_more = names.split_off(UNSAFE_PODS_LISTED_MAX).len();
            names.push(format!("and {n_more} more"));
        }
        (!names.is_empty()).then(|| ProtectionGap {
            kind: ProtectionGapKind::UnsafeShim,
            message: format!(
                "these pods still run with the unsafe shim of an earlier kactor version: {}; recreate them, or \
                 reboot the host",
                names.join(", ")
            ),
        })
    }

    fn selinux_gap(&self) -> Option<ProtectionGap> {
        self.deps.driver.bypasses_selinux().then(|| ProtectionGap {
            kind: ProtectionGapKind::SelinuxNotApplied,
            message: "SELinux is enforcing, but does not confine the pods of this runtime; `--runtime cri` can \
                label them"
                .to_owned(),
        })
    }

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
        let since = &mut self.housekeeping.unprotected_since;
        *since = (!gaps.is_empty()).then(|| since.unwrap_or(now));
        if since.is_some_and(|it| now < it + PROTECTION_GAP_DELAY) {
            gaps.clear();
        }
        gaps.extend(self.unsafe_shim_gap());
        gaps.extend(self.selinux_gap());
        gaps.sort();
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
