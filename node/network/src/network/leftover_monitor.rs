//! Reports what another Kubernetes left on this host in the Node's conditions, and so in `kactor status`.

use std::time::Duration;

use kactor_runtime::report;
use kactor_runtime::task::TaskError;

use super::NodeNetwork;
use super::problems::NetworkComponent;
use crate::leftovers::{ChosenParts, Leftovers};

/// The least time between two scans of processes and iptables-legacy on a clean host. Reading them is slow.
const FULL_SCAN_INTERVAL: Duration = Duration::from_secs(60);

impl NodeNetwork {
    /// Says which other programs run on purpose. Call it before the network starts.
    pub fn set_chosen_parts(&self, chosen: ChosenParts) {
        *self.chosen_parts.lock() = chosen;
    }
}

#[derive(Default)]
pub(super) struct LeftoverMonitor {
    is_reported: bool,
    has_failed: bool,
    /// Whether a full scan has run since nftables last changed.
    is_scanned: bool,
    full_scan_due: Duration,
}

impl LeftoverMonitor {
    /// Scans the host at the start, after its nftables have changed, and while a problem is reported or the scan
    /// fails. An idle host without leftovers is never scanned again.
    pub(super) async fn check(
        &mut self,
        network: &NodeNetwork,
        have_rules_changed: bool,
    ) -> Result<(), TaskError> {
        let now = network.env.monotonic();
        self.is_scanned &= !have_rules_changed;
        let is_full_scan = self.is_reported || (!self.is_scanned && now >= self.full_scan_due);
        if !is_full_scan && !have_rules_changed && !self.has_failed {
            return Ok(());
        }
        let chosen = *network.chosen_parts.lock();
        let found = Leftovers::find_in_kernel(chosen);
        self.has_failed = found.is_err();
        let mut found =
            found.map_err(TaskError::context("failed to look for another Kubernetes"))?;
        if is_full_scan || found.is_harmful() {
            self.is_scanned = true;
            self.full_scan_due = now + FULL_SCAN_INTERVAL;
            found.add_legacy_rules(&network.env, chosen).await;
            found.add_processes(chosen);
        }
        let problem = found.describe().filter(|_| found.is_harmful());
        self.is_reported = problem.is_some();
        if network.problems.set(NetworkComponent::Leftovers, problem.clone())
            && let Some(problem) = problem
        {
            report::warn("another Kubernetes disturbs the pod network", problem);
        }
        Ok(())
    }
}
