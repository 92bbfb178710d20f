//! Durability of acknowledged writes, as in etcd's robustness tests.
//!
//! Three checks: some host must have applied each acknowledged write exactly as requested; a new leader must have all
//! acknowledged writes (leader completeness, Raft §5.4); and at the end, each key must hold its last acknowledged write
//! or a later one. Restoring a snapshot loses writes on purpose, so it resets the oracle.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_protocol::ids::{LeaderEpoch, Revision};
use kactor_protocol::store::{Key, Propose, Write, WriteEffect};
use kactor_state::{Change, StoredObject};

use super::trim_history;
use crate::events::{ClientOp, ClientResult, FinalState, ObservedEvent, SimEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct AcknowledgedWritesOracle {
    in_flight: BTreeMap<u64, Arc<Propose>>,
    /// The change made at each revision.
    changes: BTreeMap<Revision, Arc<Change>>,
    applied_revisions: BTreeMap<Arc<str>, Revision>,
    /// The term and epoch in which each host last led, unless it has restarted or installed a snapshot since.
    checked_epochs: BTreeMap<Arc<str>, (u64, LeaderEpoch)>,
    /// The last acknowledged write of each key.
    last_acked: BTreeMap<Key, AckedWrite>,
    /// The highest acknowledged revision.
    highest_acked: Option<(Revision, EventRef)>,
}

struct AckedWrite {
    revision: Revision,
    /// `None` for a deletion.
    body: Option<bytes::Bytes>,
    /// Also by an expiry, which no client acknowledges. `changes` is too short to tell at the end of a long run.
    is_deleted_later: bool,
    event_ref: EventRef,
}

impl Oracle for AcknowledgedWritesOracle {
    fn name(&self) -> &'static str {
        "acknowledged-writes-survive"
    }

    fn invariant(&self) -> &'static str {
        "An acknowledged write is never lost, despite crashes and leader changes."
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        match &observed.event {
            SimEvent::CallStarted { call, op: ClientOp::Propose(proposal), .. } => {
                self.in_flight.insert(*call, proposal.clone());
                trim_history(&mut self.in_flight);
            }
            SimEvent::CallReturned { call, result } => {
                let proposal = self.in_flight.remove(call);
                if let (Some(proposal), ClientResult::Committed(committed)) = (proposal, result) {
                    return self.on_acknowledged(&proposal, committed, observed);
                }
            }
            SimEvent::EntryApplied(entry) => {
                for it in &entry.changes {
                    self.applied_revisions.insert(observed.host.clone(), it.revision());
                    self.changes.entry(it.revision()).or_insert_with(|| it.change.clone());
                    if let Some(acked) = self.last_acked.get_mut(&it.change.key) {
                        acked.is_deleted_later |=
                            it.change.current.is_none() && acked.revision < it.revision();
                    }
                }
                trim_history(&mut self.changes);
            }
            SimEvent::StateInstalled(state) => {
                self.applied_revisions.insert(observed.host.clone(), state.revision);
                self.checked_epochs.remove(&observed.host);
            }
            SimEvent::Restored(_) => *self = Self::default(),
            SimEvent::BecameLeader { term, leader_epoch } => {
                // A late acknowledgment can renew the lease of a deposed leader, which then lacks its successor's
                // writes. No guarantee rests on the lease: a write needs a quorum and the current epoch (`fencing.rs`),
                // and a read needs answers to requests that were sent after it (`linearizable.rs`). So only this is
                // exempt: the same process resumes an epoch whose start was checked, with the state that it had.
                let current = (*term, *leader_epoch);
                if self.checked_epochs.insert(observed.host.clone(), current) != Some(current) {
                    return self.check_new_leader(observed);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_final(&mut self, final_state: &FinalState) -> Result<(), Violation> {
        if let Some((revision, event_ref)) = &self.highest_acked {
            let mut running_hosts = final_state.hosts.iter().filter(|it| it.1.is_up);
            if let Some((host, host_state)) = running_hosts.find(|it| it.1.revision < *revision) {
                let message = format!(
                    "the final revision of {host} is {}, but {revision} was acknowledged",
                    host_state.revision
                );
                return Err(Violation::new(self, message)
                    .with_earlier(event_ref, format!("acknowledged {revision}")));
            }
        }
        let objects: BTreeMap<&Key, &StoredObject> =
            final_state.objects.iter().map(|it| (&it.key, it)).collect();
        for (key, acked) in &self.last_acked {
            self.check_survived(key, acked, objects.get(key).copied())?;
        }
        Ok(())
    }
}

impl AcknowledgedWritesOracle {
    fn on_acknowledged(
        &mut self,
        proposal: &Propose,
        committed: &kactor_protocol::store::CommitResult,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        for (write, outcome) in proposal.writes.iter().zip(&committed.outcomes) {
            if outcome.effect == WriteEffect::Unchanged {
                continue;
            }
            let revision = outcome.revision;
            let change = self.changes.get(&revision);
            if change.is_none_or(|it| it.key != *write.key() || !matches_write(it, write)) {
                let effect = change.map_or("is unknown".into(), |it| format!("changed {}", it.key));
                let message = format!(
                    "the write of {} was acknowledged with revision {revision}, which {effect}",
                    write.key()
                );
                return Err(Violation::new(self, message).with_event(observed));
            }
            if self.highest_acked.as_ref().is_none_or(|it| it.0 < revision) {
                self.highest_acked = Some((revision, EventRef::of(observed)));
            }
            let last = self.last_acked.get(write.key());
            if last.is_none_or(|it| it.revision < revision) {
                let body = match write {
                    Write::Put { value, .. } => Some(value.body.clone()),
                    Write::Delete { .. } => None,
                    Write::Touch { .. } | Write::Add { .. } => continue,
                };
                let mut later = self.changes.range(revision.next()..).map(|it| it.1);
                let is_deleted_later =
                    later.any(|it| it.key == *write.key() && it.current.is_none());
                let event_ref = EventRef::of(observed);
                let acked = AckedWrite { revision, body, is_deleted_later, event_ref };
                self.last_acked.insert(write.key().clone(), acked);
            }
        }
        // The responding host may not have applied the write if that host is stalled. The leader's commit is
        // sufficient.
        Ok(())
    }

    fn check_new_leader(&self, observed: &ObservedEvent) -> Result<(), Violation> {
        let local_revision =
            self.applied_revisions.get(&observed.host).copied().unwrap_or_default();
        match &self.highest_acked {
            Some((revision, event_ref)) if *revision > local_revision => {
                let message = format!(
                    "{} became the leader at revision {local_revision}, but {revision} was already acknowledged",
                    observed.host
                );
                let evidence = format!("acknowledged revision {revision}");
                Err(Violation::new(self, message)
                    .with_earlier(event_ref, evidence)
                    .with_event(observed))
            }
            _ => Ok(()),
        }
    }

    fn check_survived(
        &self,
        key: &Key,
        acked: &AckedWrite,
        current: Option<&StoredObject>,
    ) -> Result<(), Violation> {
        let revision = acked.revision;
        let message = match current {
            Some(object) if object.modified > revision => return Ok(()),
            Some(object) if object.modified == revision => {
                if acked.body.as_ref() == Some(&object.value.body) {
                    return Ok(());
                }
                format!("the final value of {key} differs from the one acknowledged at {revision}")
            }
            Some(object) => {
                format!(
                    "the final revision of {key} is {}, but {revision} was acknowledged",
                    object.modified
                )
            }
            None if acked.body.is_none() || acked.is_deleted_later => return Ok(()),
            None => format!("{key} is missing at the end, but was never deleted"),
        };
        Err(Violation::new(self, message)
            .with_earlier(&acked.event_ref, format!("acknowledged {key} {revision}")))
    }
}

fn matches_write(change: &Change, write: &Write) -> bool {
    match (write, &change.current) {
        (Write::Put { value, .. }, Some(object)) => object.value == *value,
        (Write::Delete { .. }, None) => true,
        (Write::Touch { .. } | Write::Add { .. }, Some(_)) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::{OracleHarness, committed, key, put};
    use super::*;

    /// Performs a write through `host` that is applied and acknowledged there.
    fn write(
        harness: &mut OracleHarness<AcknowledgedWritesOracle>,
        host: &str,
        name: &str,
        body: &str,
    ) {
        let proposal = harness.proposal(vec![put(&key(name), "u", body)]);
        let call = harness.next_call();
        let op = ClientOp::Propose(proposal.clone());
        harness.emit(host, SimEvent::CallStarted { client: 1, call, op }).unwrap();
        harness.transact(host, &proposal).unwrap();
        let result = ClientResult::Committed(harness.committed());
        harness.emit(host, SimEvent::CallReturned { call, result }).unwrap();
    }

    fn two_writes() -> OracleHarness<AcknowledgedWritesOracle> {
        let mut harness = OracleHarness::new(AcknowledgedWritesOracle::default());
        write(&mut harness, "h1", "a", "1");
        write(&mut harness, "h1", "a", "2");
        harness
    }

    #[test]
    fn passes_when_writes_survive_or_are_superseded() {
        let mut harness = two_writes();
        let final_state = harness.final_state(&["h1"]);
        harness.oracle.check_final(&final_state).unwrap();
        harness.remove("h1", "a").unwrap();
        let final_state = harness.final_state(&["h1"]);
        harness.oracle.check_final(&final_state).unwrap();
    }

    #[test]
    fn deletion_is_remembered_after_the_history_has_dropped_it() {
        let mut harness = two_writes();
        harness.remove("h1", "a").unwrap();
        harness.oracle.changes.clear();
        let final_state = harness.final_state(&["h1"]);
        harness.oracle.check_final(&final_state).unwrap();
    }

    #[test]
    fn detects_lost_write_at_end_and_on_new_leader() {
        let mut harness = two_writes();
        let mut final_state = harness.final_state(&["h1"]);
        final_state.objects.clear();
        let violation = harness.oracle.check_final(&final_state).unwrap_err();
        assert!(violation.message.contains("is missing at the end"), "{violation}");
        final_state = harness.final_state(&["h1"]);
        final_state.objects[0].modified = Revision(1);
        harness.oracle.check_final(&final_state).unwrap_err();
        final_state = harness.final_state(&["h1", "h2"]);
        final_state.hosts.get_mut("h2").unwrap().revision = Revision(1);
        harness.oracle.check_final(&final_state).unwrap_err();
        let became_leader = SimEvent::BecameLeader { term: 2, leader_epoch: LeaderEpoch(2) };
        harness.emit("h1", became_leader.clone()).unwrap();
        let violation = harness.emit("h2", became_leader).unwrap_err();
        assert!(violation.message.contains("h2 became the leader at revision 0"), "{violation}");
    }

    #[test]
    fn only_a_resumed_epoch_may_lack_later_writes() {
        let leader = |epoch| SimEvent::BecameLeader { term: 1, leader_epoch: LeaderEpoch(epoch) };
        let mut harness = OracleHarness::new(AcknowledgedWritesOracle::default());
        harness.emit("h2", leader(1)).unwrap();
        write(&mut harness, "h1", "a", "1");
        harness.emit("h2", leader(1)).unwrap();
        harness.emit("h2", leader(2)).unwrap_err();
    }

    #[test]
    fn detects_acknowledgment_before_apply() {
        let mut harness = two_writes();
        let proposal = harness.proposal(vec![put(&key("b"), "u", "1")]);
        let op = ClientOp::Propose(proposal.clone());
        harness.emit("h2", SimEvent::CallStarted { client: 1, call: 90, op: op.clone() }).unwrap();
        let result = ClientResult::Committed(committed(&[3]));
        let violation =
            harness.emit("h2", SimEvent::CallReturned { call: 90, result }).unwrap_err();
        assert!(violation.message.contains("which is unknown"), "{violation}");
        harness.transact("h1", &proposal).unwrap();
        harness.emit("h2", SimEvent::CallStarted { client: 1, call: 91, op }).unwrap();
        let result = ClientResult::Committed(harness.committed());
        // The leader has the write and `h2` only forwarded it, but `h2` must not become the leader without it.
        harness.emit("h2", SimEvent::CallReturned { call: 91, result }).unwrap();
        harness
            .emit("h2", SimEvent::BecameLeader { term: 2, leader_epoch: LeaderEpoch(2) })
            .unwrap_err();
    }
}
