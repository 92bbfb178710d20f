//! Leader fencing: a leader-only actor's write is applied only in the leader epoch in which it was proposed. The leader
//! epoch is a fencing token in the state machine, which each new leader increments with its first command.
//!
//! There are two checks. In the log, a transaction that carries a leader epoch changes nothing in another epoch. At the
//! client, a write that was proposed with an epoch and acknowledged took effect within that epoch, which also catches a
//! layer that drops the epoch.
//!
//! The oracle's name is part of the simulator's output and cannot change. "Reign" in it means leader epoch.

use std::collections::BTreeMap;

use kactor_protocol::ids::{LeaderEpoch, Revision};
use kactor_protocol::store::{CommitResult, WriteEffect};
use kactor_state::{Command, CommandOutcome};

use super::trim_history;
use crate::events::{AppliedEntry, ClientOp, ClientResult, ObservedEvent, SimEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct FencingOracle {
    index: u64,
    revision: Revision,
    epoch: LeaderEpoch,
    /// Leader epochs, by the revision after which they started.
    epoch_starts: BTreeMap<Revision, (LeaderEpoch, EventRef)>,
    /// In-flight calls that carry a leader epoch.
    in_flight: BTreeMap<u64, LeaderEpoch>,
}

impl Oracle for FencingOracle {
    fn name(&self) -> &'static str {
        // In this released name, a "reign" is a leader epoch.
        "deposed-reign-changes-nothing"
    }

    fn invariant(&self) -> &'static str {
        "A leader's proposals have no effect once another leader epoch has started."
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        match &observed.event {
            SimEvent::CallStarted { call, op: ClientOp::Propose(proposal), .. } => {
                if let Some(epoch) = proposal.leader_epoch {
                    self.in_flight.insert(*call, epoch);
                    trim_history(&mut self.in_flight);
                }
                Ok(())
            }
            SimEvent::CallReturned { call, result } => {
                match (self.in_flight.remove(call), result) {
                    (Some(epoch), ClientResult::Committed(committed)) => {
                        self.on_acknowledged(epoch, committed, observed)
                    }
                    _ => Ok(()),
                }
            }
            SimEvent::Restored(_) => {
                *self = Self::default();
                Ok(())
            }
            SimEvent::EntryApplied(entry) if entry.index > self.index => {
                self.on_applied(entry, observed)
            }
            SimEvent::StateInstalled(state) if state.index > self.index => {
                (self.index, self.revision) = (state.index, state.revision);
                self.start_epoch(state.leader_epoch, observed);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl FencingOracle {
    fn start_epoch(&mut self, epoch: LeaderEpoch, observed: &ObservedEvent) {
        if epoch != self.epoch {
            self.epoch = epoch;
            self.epoch_starts.insert(self.revision, (epoch, EventRef::of(observed)));
            trim_history(&mut self.epoch_starts);
        }
    }

    fn on_applied(
        &mut self,
        entry: &AppliedEntry,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        self.index = entry.index;
        if let Some(last) = entry.changes.last() {
            self.revision = last.revision();
        }
        match (&entry.command, &entry.outcome) {
            (_, Some(CommandOutcome::LeaderEpochStarted(epoch))) => {
                self.start_epoch(*epoch, observed)
            }
            (Some(Command::Transact { proposal, .. }), _) if !entry.changes.is_empty() => {
                if let Some(epoch) = proposal.leader_epoch.filter(|it| *it != self.epoch) {
                    return self.violation(epoch, self.epoch, observed);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn on_acknowledged(
        &self,
        epoch: LeaderEpoch,
        committed: &CommitResult,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let changed = committed.outcomes.iter().filter(|it| it.effect == WriteEffect::Changed);
        let Some(revision) = changed.map(|it| it.revision).min() else { return Ok(()) };
        match self.epoch_starts.range(..revision).next_back() {
            Some((_, (actual, _))) if *actual != epoch => self.violation(epoch, *actual, observed),
            _ => Ok(()),
        }
    }

    fn violation(
        &self,
        epoch: LeaderEpoch,
        actual: LeaderEpoch,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let message =
            format!("a write of leader epoch {epoch} took effect in leader epoch {actual}");
        let mut violation = Violation::new(self, message);
        if let Some((_, event_ref)) = self.epoch_starts.values().rev().find(|it| it.0 == actual) {
            violation = violation.with_earlier(event_ref, format!("leader epoch {actual} started"));
        }
        Err(violation.with_event(observed))
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::{OracleHarness, key, put};
    use super::*;
    use kactor_protocol::store::Propose;
    use std::sync::Arc;

    fn proposal_in_epoch(harness: &OracleHarness<FencingOracle>, epoch: u64) -> Propose {
        let mut proposal = Propose::clone(&harness.proposal(vec![put(&key("a"), "u", "1")]));
        proposal.leader_epoch = Some(LeaderEpoch(epoch));
        proposal
    }

    #[test]
    fn passes_when_stale_epoch_is_rejected() {
        let mut harness = OracleHarness::new(FencingOracle::default());
        harness.begin_leader_epoch("h1", 1).unwrap();
        let first = proposal_in_epoch(&harness, 1);
        harness.transact("h1", &first).unwrap();
        harness.begin_leader_epoch("h1", 2).unwrap();
        harness.transact("h1", &first).unwrap(); // The state machine rejects the stale proposal, so nothing changes.
    }

    #[test]
    fn detects_stale_epoch_write_in_log() {
        let mut harness = OracleHarness::new(FencingOracle::default());
        harness.begin_leader_epoch("h1", 1).unwrap();
        harness.begin_leader_epoch("h1", 2).unwrap();
        let event = {
            let mut other_harness = OracleHarness::new(FencingOracle::default());
            (0..2).for_each(|_| other_harness.begin_leader_epoch("h1", 1).unwrap());
            other_harness.apply(Command::Transact {
                now: kactor_protocol::Timestamp(0),
                proposal: proposal_in_epoch(&harness, 2),
            })
        };
        let SimEvent::EntryApplied(entry) = event else { unreachable!() };
        let mut entry = Arc::into_inner(entry).unwrap();
        let Some(Command::Transact { proposal, .. }) = &mut entry.command else { unreachable!() };
        proposal.leader_epoch = Some(LeaderEpoch(1));
        let violation = harness.emit("h1", SimEvent::EntryApplied(Arc::new(entry))).unwrap_err();
        assert_eq!(violation.message, "a write of leader epoch 1 took effect in leader epoch 2");
    }

    #[test]
    fn detects_dropped_epoch_from_client_result() {
        let mut harness = OracleHarness::new(FencingOracle::default());
        harness.begin_leader_epoch("h1", 1).unwrap();
        harness.begin_leader_epoch("h1", 2).unwrap();
        for (epoch, is_valid) in [(2, true), (1, false)] {
            let proposal = proposal_in_epoch(&harness, epoch);
            let op = ClientOp::Propose(Arc::new(proposal.clone()));
            harness.emit("h1", SimEvent::CallStarted { client: 1, call: epoch, op }).unwrap();
            let without_epoch = harness.proposal(vec![put(&key(&format!("a{epoch}")), "u", "1")]);
            harness.transact("h1", &without_epoch).unwrap();
            let result = ClientResult::Committed(harness.committed());
            let result_of_check =
                harness.emit("h1", SimEvent::CallReturned { call: epoch, result });
            assert_eq!(result_of_check.is_ok(), is_valid, "{result_of_check:?}");
        }
    }
}
