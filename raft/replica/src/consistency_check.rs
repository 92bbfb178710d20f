//! The replica consistency check: the leader collects every replica's state checksums at one log index.
//!
//! The leader picks a future index, so that each replica can compute its checksums right after applying it, and writes
//! blank entries so that an idle cluster reaches it. There is one checksum per key range, which holds one resource. If
//! a range's checksum differs, its objects are compared to identify the first mismatch. This detects bugs and memory
//! corruption. Mismatches are never repaired automatically.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, join_all, select};
use kactor_protocol::HostId;
use kactor_protocol::frame::Rejection;
use kactor_protocol::ids::ReplicaId;
pub use kactor_protocol::raft::CompareError;
use kactor_protocol::raft::{
    ObjectChecksumEntry, RangeChecksumEntry, ReplicaChecksums, StateChecksums, StateComparison,
};
use kactor_protocol::time::Deadline;
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskError, TaskRef, TaskSpec};
use kactor_state::{ObjectChecksum, first_mismatch};
use kactor_store::MembershipControl;

use crate::raft_log::RaftLog;
use crate::transport::RaftPeer;

const TASK: TaskSpec =
    TaskSpec::new("raft/consistency", Executor::Raft, "compares the replicas, on the leader")
        .with_start_delay(CHECK_INTERVAL);
/// Interval between the leader's automatic checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// How long replicas may take to reach the index.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay before the blank entries are written, so that the checksum requests reach the replicas first.
const REQUEST_LEAD_TIME: Duration = Duration::from_millis(100);
/// The distance from the last log index to the index that each successive attempt compares. Under load, replicas pass a
/// nearby index before the request arrives.
const INDEX_OFFSETS: [u64; 4] = [1, 64, 1024, 16_384];

/// The result of a consistency check.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsistencyReport {
    /// The log index at which states were compared.
    pub index: u64,
    pub matching: Vec<ReplicaId>,
    /// Replicas that differ, each with a description.
    pub mismatched: Vec<(ReplicaId, String)>,
    /// Replicas that did not respond or had already passed the index.
    pub unknown: Vec<ReplicaId>,
    /// Each replica's checksums, the leader's first.
    pub replicas: Vec<ReplicaChecksums>,
}

impl From<ConsistencyReport> for StateComparison {
    fn from(it: ConsistencyReport) -> Self {
        Self { index: it.index, replicas: it.replicas }
    }
}

/// Runs the check periodically while this replica is the leader and has peers.
pub(crate) fn start_consistency_checks(log: Arc<RaftLog>) -> TaskRef {
    let mut has_failed = false;
    log.env.clone().start_task_fn(TASK, async move || {
        // Mismatches, and peers that are down, are reported through the log's status.
        let is_failure = log.peers().next().is_some()
            && matches!(log.check_consistency().await, Err(CompareError::Timeout))
            && do_all_peers_respond(&log);
        report::show("hasTimedOut", is_failure);
        // An error stands until the next check, which is too long for a single timeout.
        let had_failed = std::mem::replace(&mut has_failed, is_failure);
        if had_failed && is_failure {
            let error = TaskError::new("the comparison of the replicas keeps timing out");
            return Err(error.retry_after(CHECK_INTERVAL));
        }
        Ok(Next::After(CHECK_INTERVAL))
    })
}

fn do_all_peers_respond(log: &RaftLog) -> bool {
    let progress = log.state().progress;
    log.peers().all(|peer| {
        let silence = progress.get(&ReplicaId(peer.id)).and_then(|it| it.since_last_ack);
        silence.is_some_and(|it| it < REQUEST_TIMEOUT)
    })
}

/// The local and peer checksums at one log index.
struct CollectedChecksums {
    index: u64,
    ours: StateChecksums,
    theirs: Vec<(RaftPeer, Option<StateChecksums>)>,
}

impl RaftLog {
    /// Returns all other members.
    pub(crate) fn peers(&self) -> impl Iterator<Item = RaftPeer> {
        let hosts: Vec<(ReplicaId, HostId)> = self.state().hosts.into_iter().collect();
        let (cluster, local_id) = (self.cluster.clone(), self.id.0);
        hosts.into_iter().filter(move |(id, _)| id.0 != local_id).map(move |(id, host)| RaftPeer {
            id: id.0,
            host: host.to_string(),
            cluster: cluster.clone(),
            from: local_id,
        })
    }

    pub(crate) async fn check_consistency(&self) -> Result<ConsistencyReport, CompareError> {
        if self.shared_state.leadership().current().local_epoch.is_none() {
            return Err(CompareError::NotLeader);
        }
        let members = self.state().hosts;
        self.peer_problems.retain_members(|id| members.contains_key(&ReplicaId(id)));
        let checksums = self.collect_checksums(self.peers().collect(), None).await?;
        let mut report =
            ConsistencyReport { index: checksums.index, ..ConsistencyReport::default() };
        let StateChecksums::Ranges(ours) = checksums.ours else {
            return Err(CompareError::Timeout);
        };
        report.replicas.push(ReplicaChecksums {
            replica: self.id,
            host: self.host.clone(),
            ranges: Some(ours.clone()),
            difference: None,
        });
        for (peer, theirs) in checksums.theirs {
            let id = ReplicaId(peer.id);
            let ranges = match theirs {
                Some(StateChecksums::Ranges(theirs)) => Some(theirs),
                _ => None,
            };
            let mut difference = None;
            match &ranges {
                None => report.unknown.push(id),
                Some(theirs) => {
                    if let Some(range) = first_mismatched_range(&ours, theirs) {
                        difference = Some(self.describe_mismatch(&peer, range).await);
                    }
                    self.peer_problems.record_consistency_check(peer.id, difference.clone());
                    match &difference {
                        None => report.matching.push(id),
                        Some(text) => report.mismatched.push((id, text.clone())),
                    }
                }
            }
            report.replicas.push(ReplicaChecksums {
                replica: id,
                host: peer.host,
                ranges,
                difference,
            });
        }
        Ok(report)
    }

    /// Runs `check_consistency` on the current leader.
    pub(crate) async fn check_consistency_via_leader(
        &self,
        deadline: Deadline,
    ) -> Result<StateComparison, CompareError> {
        match self.leader() {
            Some((id, Some(host))) if id != self.id => {
                let unreachable =
                    |it: Rejection| CompareError::Unreachable { reason: it.to_string() };
                self.transport.compare_states(&host, deadline).await.map_err(unreachable)?
            }
            _ => self.check_consistency().await.map(Into::into),
        }
    }

    /// Describes a mismatch, naming the object if it still differs.
    async fn describe_mismatch(&self, peer: &RaftPeer, range: String) -> String {
        let subject =
            format!("the state of replica {} on {} differs from the leader's", peer.id, peer.host);
        let remedy = "one of the two states is wrong: save a snapshot, then on the affected host run `kactor down && \
             kactor recover --rebuild-store` and start kactor";
        let checksums = self.collect_checksums(vec![peer.clone()], Some(range.clone())).await;
        let object = checksums.ok().and_then(|checksums| {
            let theirs = checksums.theirs.into_iter().next()?.1?;
            match (checksums.ours, theirs) {
                (StateChecksums::Objects(ours), StateChecksums::Objects(theirs)) => {
                    first_mismatch(&to_object_checksums(ours), &to_object_checksums(theirs))
                }
                _ => None,
            }
        });
        match object {
            Some(it) => format!("{subject} in {}; {remedy}", it.key),
            None => format!("{subject} in {range}; {remedy}"),
        }
    }

    async fn collect_checksums(
        &self,
        peers: Vec<RaftPeer>,
        range: Option<String>,
    ) -> Result<CollectedChecksums, CompareError> {
        let mut last_result = Err(CompareError::Timeout);
        for offset in INDEX_OFFSETS {
            let index = self.state().last_index + offset;
            let ours = self.state_machine.checksum_requests.register(
                &self.shared_state,
                index,
                range.clone(),
            );
            let deadline = Deadline::after(self.env.monotonic(), REQUEST_TIMEOUT);
            let requests = peers.iter().map(|peer| {
                let request = self.transport.state_checksums(peer, index, range.clone(), deadline);
                async move { (peer.clone(), request.await.ok()) }
            });
            let reach_index = async {
                self.env.sleep(REQUEST_LEAD_TIME).await;
                // Advance an idle cluster to the index. A failure shows up as missing responses.
                for _ in
                    self.state().last_index..index.min(self.state().last_index + INDEX_OFFSETS[1])
                {
                    let _ = self.raft.write_blank().await;
                }
                ours.await
            };
            let both = futures::future::join(reach_index, join_all(requests));
            let timeout = self.env.clock.sleep_until(deadline.at());
            let Either::Left(((Ok(ours), theirs), _)) = select(std::pin::pin!(both), timeout).await
            else {
                return Err(CompareError::Timeout);
            };
            let is_past_index =
                |it: &StateChecksums| matches!(it, StateChecksums::AlreadyApplied { .. });
            let has_passed_index = is_past_index(&ours)
                || theirs.iter().any(|(_, it)| it.as_ref().is_some_and(is_past_index));
            last_result = Ok(CollectedChecksums { index, ours, theirs });
            if !has_passed_index {
                break;
            }
        }
        last_result
    }
}

/// Returns the first range whose checksums differ.
fn first_mismatched_range(
    ours: &[RangeChecksumEntry],
    theirs: &[RangeChecksumEntry],
) -> Option<String> {
    let is_in = |it: &&RangeChecksumEntry, list: &[RangeChecksumEntry]| list.contains(it);
    let only_ours = ours.iter().find(|it| !is_in(it, theirs));
    only_ours.or_else(|| theirs.iter().find(|it| !is_in(it, ours))).map(|it| it.range.clone())
}

fn to_object_checksums(checksums: Vec<ObjectChecksumEntry>) -> Vec<ObjectChecksum> {
    let convert = |it: ObjectChecksumEntry| ObjectChecksum {
        key: it.key,
        modified: it.modified,
        hash: it.hash,
    };
    checksums.into_iter().map(convert).collect()
}
