//! Counts the times that this host was without a quorum for long. This module does no IO.
//!
//! During an outage nodes cannot report and nothing is stored, so silence proves nothing. Timers that wait for a node
//! start again after an outage, and run on through anything shorter, such as an election or a stalled voter.

use std::time::Duration;

/// Kubernetes' controller manager keeps its leadership for as long. Most of a node's grace period is left after it.
const OUTAGE_MIN: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Outages {
    quorum_seen_at: Option<Duration>,
    pub n_ended: u64,
}

impl Outages {
    /// Returns whether this ends an outage. A pause of this process counts as one.
    pub(crate) fn record_quorum(&mut self, now: Duration) -> bool {
        let previous = self.quorum_seen_at.replace(now);
        let has_ended = previous.is_none_or(|it| now >= it + OUTAGE_MIN);
        self.n_ended += u64::from(has_ended);
        has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_start_and_a_long_gap_are_outages() {
        let mut outages = Outages::default();
        let ended = [3, 4, 13, 22, 32, 33].map(|it| outages.record_quorum(Duration::from_secs(it)));
        assert_eq!((ended, outages.n_ended), ([true, false, false, false, true, false], 2));
    }
}
