//! What a standby has promised about one volume, and what a failover could lose. Pure.

use std::time::Duration;

use kactor_volume_model::standby::LEASE;

/// How long the source's guard may take to notice that a lease has ended.
const GUARD_DELAY: Duration = Duration::from_secs(1);
/// For a guard that is starved, and for clocks that run at different rates.
const TAKEOVER_MARGIN: Duration = Duration::from_secs(4);

/// Times are on the standby's monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Promise {
    /// The end of the last lease, and so of the source's writes.
    writes_until: Duration,
    /// No later than the instant of the copy. `None` after a restart.
    copied_at: Option<Duration>,
}

impl Promise {
    /// An earlier process may have granted a lease just before it ended.
    pub fn new(now: Duration) -> Self {
        Self { writes_until: now + LEASE + GUARD_DELAY, copied_at: None }
    }

    pub fn renewed(self, now: Duration) -> Self {
        Self { writes_until: self.writes_until.max(now + LEASE + GUARD_DELAY), ..self }
    }

    /// The copy only ever gets newer, although its confirmations can overtake each other.
    pub fn confirmed(self, copied_at: Option<Duration>) -> Self {
        Self { copied_at: self.copied_at.max(copied_at), ..self }
    }

    pub fn without_copy(self) -> Self {
        Self { copied_at: None, ..self }
    }

    pub fn loss(self) -> Option<Duration> {
        self.copied_at.map(|it| self.writes_until.saturating_sub(it))
    }

    pub fn is_in_time(self, max_loss: Option<Duration>) -> bool {
        self.loss().zip(max_loss).is_some_and(|(loss, max)| loss <= max)
    }

    pub fn has_run_out(self, now: Duration) -> bool {
        now >= self.writes_until + TAKEOVER_MARGIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_counts_to_the_end_of_the_last_lease() {
        let at = Duration::from_secs;
        let started = Promise::new(at(100));
        assert_eq!((started.has_run_out(at(129)), started.has_run_out(at(130))), (false, true));
        assert!(!started.is_in_time(Some(at(3600))));
        let copied = started.confirmed(Some(at(110))).confirmed(Some(at(105))).confirmed(None);
        assert!(copied.renewed(at(144)).is_in_time(Some(at(60))));
        assert!(!copied.renewed(at(145)).is_in_time(Some(at(60))));
        assert_eq!(copied.renewed(at(144)).renewed(at(120)).loss(), Some(at(60)));
    }
}
