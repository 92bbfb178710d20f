//! Decides whether a worker that control hosts refuse as a non-member was removed from the cluster.

use std::time::Duration;

/// When a majority must still refuse. A control host with an earlier version of kactor that was restored into an empty
/// data directory refuses every worker until it has loaded its store.
const CERTAIN_AFTER: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    /// Enough to delete the saved state, which a member saves again.
    Likely,
    /// Enough to kill pods.
    Certain,
}

#[derive(Default)]
pub(super) struct Refusals {
    /// Never reset: a refused connection looks live for a round trip after each dial, and once the node has registered,
    /// no pod is killed this way.
    first_majority_at: Option<Duration>,
}

impl Refusals {
    /// Takes how many of the control hosts refuse the worker now. A minority proves nothing, because it may have been
    /// down since before the worker joined.
    pub(super) fn observe(
        &mut self,
        n_refusals: usize,
        n_hosts: usize,
        now: Duration,
    ) -> Option<Removal> {
        if n_refusals <= n_hosts / 2 {
            return None;
        }
        let is_certain = now >= *self.first_majority_at.get_or_insert(now) + CERTAIN_AFTER;
        Some(if is_certain { Removal::Certain } else { Removal::Likely })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_majority_proves_a_removal() {
        let mut refusals = Refusals::default();
        for (seconds, n_refusals, n_hosts, expected) in [
            (0, 0, 0, None),
            (1, 1, 3, None),
            (100, 1, 3, None),
            (101, 1, 2, None),
            (102, 1, 1, Some(Removal::Likely)),
            (103, 0, 1, None),
            (116, 2, 3, Some(Removal::Likely)),
            (117, 2, 3, Some(Removal::Certain)),
            (118, 1, 3, None),
        ] {
            let removal = refusals.observe(n_refusals, n_hosts, Duration::from_secs(seconds));
            assert_eq!(removal, expected, "after {seconds} s");
        }
    }
}
