//! Handles requests on a replica that cannot catch up with the leader.
//!
//! A write succeeds once the leader has committed it, whether or not this replica has applied it. A consistent read is
//! never served from stale state: it is rejected promptly with the reason, and any other control host can serve it.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_store::{ReadError, TransferDirection};
use openraft::{RaftMetrics, ServerState};

use crate::raft_log::RaftLog;
use crate::raft_types::TypeConfig;

/// A healthy replica applies a committed entry within this time.
const EXPECTED_APPLY_DELAY: Duration = Duration::from_millis(250);

impl RaftLog {
    /// Returns why this replica is not accepting entries or is far behind, or `None` if it is healthy.
    pub(crate) fn stall_reason(&self) -> Option<String> {
        if let Some(reason) = self.rollback_detector.retirement_reason() {
            return Some(reason);
        }
        if let Some(failure) = self.progress.apply_failure() {
            return Some(format!(
                "its store stopped because it failed to apply entry {}",
                failure.index
            ));
        }
        if self.leader().is_some_and(|(id, _)| id == self.id) {
            return None;
        }
        if self.is_out_of_reserve() {
            return Some("its disk is almost full".to_owned());
        }
        let incoming = self
            .transfers
            .list()
            .into_iter()
            .find(|it| it.direction == TransferDirection::Incoming);
        incoming.map(|it| {
            format!("it fell behind and is receiving a snapshot ({} MiB so far)", it.bytes >> 20)
        })
    }

    /// Returns whether this replica has used the part of its reserve in which it still accepts all log entries.
    fn is_out_of_reserve(&self) -> bool {
        self.disk_space.free_bytes() < self.disk_space.floor_bytes()
            || self.writer.stats.is_full.load(Ordering::Relaxed)
    }

    /// Returns whether this replica still lacks a committed entry that it has waited for too long. This covers the
    /// causes that report no error, such as a disk that hangs. A control host asks for a read index every second.
    pub(crate) fn has_overdue_entry(&self) -> bool {
        self.shared_state.read().applied_index() < self.overdue_index.load(Ordering::Relaxed)
    }

    /// Waits until the leader's read index is applied.
    pub(crate) async fn wait_for_read_index(&self, index: u64) -> Result<(), ReadError> {
        let on_overdue = || {
            self.overdue_index.fetch_max(index, Ordering::Relaxed);
        };
        self.wait_unless_stalled(self.shared_state.wait_for_index(index), on_overdue).await
    }

    /// Waits for `applied`, but fails early if this replica is stalled. Calls `on_overdue` while it takes too long.
    pub(crate) async fn wait_unless_stalled(
        &self,
        applied: impl Future<Output = Result<(), ReadError>>,
        on_overdue: impl Fn(),
    ) -> Result<(), ReadError> {
        let mut applied = pin!(applied);
        loop {
            match select(applied.as_mut(), self.env.sleep(EXPECTED_APPLY_DELAY)).await {
                Either::Left((reached, _)) => return reached,
                Either::Right(_) => {
                    on_overdue();
                    if let Some(reason) = self.stall_reason() {
                        return Err(ReadError::Behind { reason });
                    }
                }
            }
        }
    }

    /// Describes the effect of an almost full disk on this replica. `metrics` must be current.
    pub(crate) fn disk_full_problem(
        &self,
        metrics: &RaftMetrics<TypeConfig>,
        (free_bytes, reserve_bytes): (u64, u64),
    ) -> String {
        let is_follower = metrics.state != ServerState::Leader && metrics.current_leader.is_some();
        let consequence = match is_follower {
            true if !self.is_out_of_reserve() => {
                "this host uses the reserve to keep up with the leader. Writes other than deletions are rejected \
                     unless a quorum of the control hosts has space"
            }
            true => {
                "this host accepts only the log entries that a quorum needs until space is freed. Writes are still \
                     forwarded to the leader, but once this host falls behind, local reads are stale and consistent \
                     reads are rejected; use another control host"
            }
            false => {
                "writes are rejected until space is freed, but reads, deletions and volume moves still work"
            }
        };
        format!(
            "the data directory's disk is almost full: {} MiB free, {} MiB reserved; {consequence}. \
             `kactor volume list` shows which claims use the space",
            free_bytes >> 20,
            reserve_bytes >> 20
        )
    }
}
