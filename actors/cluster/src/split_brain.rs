//! Tracks a split brain: two clusters with the same keys, each with a quorum, whose control hosts can reach each other.
//!
//! It arises when `kactor recover` starts a new cluster on one host and the hosts that were presumed dead come back
//! together, or when two hosts are restored in the same second. Both sides may hold acknowledged writes, so neither
//! store is replaced automatically. One side rejects writes until an administrator chooses which to keep: the side with
//! the older restore epoch (a number that increases with each restore or recovery) or, for equal epochs, the greater
//! cluster ID.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kactor_protocol::HostId;
use kactor_protocol::cluster::{RejoinError, RejoinReply};
use parking_lot::{Mutex, MutexGuard};

/// The other side polls every few seconds; after this long without a request it is considered gone.
const FORGET_AFTER: Duration = Duration::from_secs(15);

/// What this host knows about a split brain. Clones share the state.
#[derive(Clone, Default)]
pub struct SplitBrain {
    state: Arc<Mutex<SplitBrainState>>,
    /// Set while this host's replica must reject writes.
    write_fence: Arc<AtomicBool>,
}

#[derive(Default)]
struct SplitBrainState {
    /// Hosts of the side that takes precedence, and whether this side had a quorum when it learned of them. Losing the
    /// connection does not remove an entry, because the other side keeps accepting writes.
    fenced_by: BTreeMap<HostId, bool>,
    /// Hosts of the other side that poll this host: the time of their last request, and whether it was a repeat.
    requesters: BTreeMap<HostId, (Duration, bool)>,
}

impl SplitBrain {
    pub fn new(write_fence: Arc<AtomicBool>) -> Self {
        Self { state: Arc::default(), write_fence }
    }

    fn state(&self) -> MutexGuard<'_, SplitBrainState> {
        self.state.lock()
    }

    pub fn is_fenced(&self) -> bool {
        self.write_fence.load(Ordering::Acquire)
    }

    /// Whether this side is waiting for an administrator to choose a cluster. If so, it must not join the other side
    /// just because one of its hosts is stopped.
    pub(crate) fn is_waiting_for_admin(&self) -> bool {
        self.state().fenced_by.values().any(|had_quorum| *had_quorum)
    }

    /// Records `host`'s response to this host's `Rejoin` request.
    pub(crate) fn record_response(
        &self,
        host: &HostId,
        response: &Result<RejoinReply, RejoinError>,
        own_cluster: &str,
        has_quorum: bool,
    ) {
        let must_fence = match response {
            Err(RejoinError::StillHasQuorum) => true,
            Err(RejoinError::EpochConflict { cluster, .. }) => own_cluster > cluster.as_str(),
            Ok(RejoinReply::Stay) => false,
            // These responses do not show that the other side is gone.
            Ok(RejoinReply::Join(_)) | Err(_) => return,
        };
        let mut state = self.state();
        if must_fence {
            *state.fenced_by.entry(host.clone()).or_default() |= has_quorum;
        } else {
            state.fenced_by.remove(host);
        }
        self.write_fence.store(!state.fenced_by.is_empty(), Ordering::Release);
    }

    /// Records this host's response to a `Rejoin` request from `host`.
    pub(crate) fn record_request(
        &self,
        host: &HostId,
        response: &Result<RejoinReply, RejoinError>,
        now: Duration,
    ) {
        let requesters = &mut self.state().requesters;
        requesters
            .retain(|_, (last_request_at, _)| now.saturating_sub(*last_request_at) < FORGET_AFTER);
        let is_repeated = requesters.remove(host).is_some();
        if matches!(response, Err(RejoinError::StillHasQuorum | RejoinError::EpochConflict { .. }))
        {
            requesters.insert(host.clone(), (now, is_repeated));
        }
    }

    /// Returns instructions for the administrator, identical on both sides, or `None` if there is no split brain.
    pub fn advice(&self, local_host: &HostId, now: Duration) -> Option<String> {
        let state = self.state();
        if let Some(serving) = state.fenced_by.keys().next() {
            return Some(format_advice(serving, local_host));
        }
        // A host's first request claims a quorum before it has checked (see `rejoin_actor`), so only a repeated request
        // counts.
        let (fenced, _) = state.requesters.iter().find(|(_, (last_request_at, is_repeated))| {
            *is_repeated && now.saturating_sub(*last_request_at) < FORGET_AFTER
        })?;
        Some(format_advice(local_host, fenced))
    }
}

fn format_advice(serving: &HostId, fenced: &HostId) -> String {
    format!(
        "split brain: {serving} and {fenced} are in two clusters with the same keys, because a host was \
             recovered as if the quorum were lost, or two hosts were restored at once. The cluster of {fenced} \
             rejects writes until you choose. To keep the cluster of {serving}, run `kactor down && kactor \
             recover --keep-this-cluster` on {serving}; to keep that of {fenced}, run the same on {fenced}. \
             Then start kactor there: the other hosts move their stores aside and rejoin"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str) -> HostId {
        HostId::new(name).unwrap()
    }

    #[test]
    fn older_side_is_fenced_until_other_side_is_gone() {
        let (split, other) = (SplitBrain::default(), host("a"));
        let unavailable = Err(RejoinError::Unavailable { reason: String::new() });
        for (response, has_quorum, is_fenced, is_waiting) in [
            (Ok(RejoinReply::Stay), true, false, false),
            (Err(RejoinError::StillHasQuorum), false, true, false),
            (Err(RejoinError::StillHasQuorum), true, true, true),
            (Err(RejoinError::StillHasQuorum), false, true, true),
            (unavailable, true, true, true),
            (Ok(RejoinReply::Stay), true, false, false),
        ] {
            split.record_response(&other, &response, "old", has_quorum);
            assert_eq!((split.is_fenced(), split.is_waiting_for_admin()), (is_fenced, is_waiting));
        }
    }

    #[test]
    fn exactly_one_of_two_clusters_with_equal_epochs_is_fenced() {
        let is_fenced = |own: &str, other: &str| {
            let split = SplitBrain::default();
            let response = Err(RejoinError::EpochConflict { cluster: other.to_owned(), epoch: 7 });
            split.record_response(&host("a"), &response, own, true);
            split.is_fenced()
        };
        assert_ne!(is_fenced("x", "y"), is_fenced("y", "x"));
    }

    #[test]
    fn both_sides_give_same_advice_while_connected() {
        let (serving, fenced) = (SplitBrain::default(), SplitBrain::default());
        let (a, b, secs) = (host("a"), host("b"), Duration::from_secs);
        let response = Err(RejoinError::StillHasQuorum);
        fenced.record_response(&a, &response, "old", true);
        serving.record_request(&b, &response, secs(0));
        assert_eq!(serving.advice(&a, secs(1)), None, "b may have no quorum");
        serving.record_request(&b, &response, secs(3));
        assert!(serving.advice(&a, secs(4)).is_some() && !serving.is_fenced());
        assert_eq!(serving.advice(&a, secs(4)), fenced.advice(&b, secs(4)));
        assert_eq!(serving.advice(&a, secs(60)), None);
    }
}
