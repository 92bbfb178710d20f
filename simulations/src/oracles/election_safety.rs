//! Election safety (Raft §5.2): one leader per term, one host per leader epoch, and leader epochs only increase.
//!
//! Two hosts may both believe that they are the leader while the older lease is still running. Fencing makes that
//! harmless (`fencing.rs`), so this oracle does not check real-time exclusivity.
//!
//! The leader epoch is a fencing token in the state machine, which each new leader increments with its first command.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_protocol::ids::LeaderEpoch;
use kactor_state::CommandOutcome;

use super::trim_history;
use crate::events::{ObservedEvent, SimEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct ElectionSafetyOracle {
    leaders_by_term: BTreeMap<u64, EventRef>,
    leaders_by_epoch: BTreeMap<LeaderEpoch, EventRef>,
    /// The leader epoch in each host's state.
    state_epochs: BTreeMap<Arc<str>, LeaderEpoch>,
}

impl Oracle for ElectionSafetyOracle {
    fn name(&self) -> &'static str {
        "one-leader-per-term"
    }

    fn invariant(&self) -> &'static str {
        "A term has at most one leader, a leader epoch belongs to one host, and leader epochs only increase."
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        match &observed.event {
            SimEvent::BecameLeader { term, leader_epoch: epoch } => {
                self.on_became_leader(*term, *epoch, observed)
            }
            SimEvent::StateInstalled(state) => {
                self.state_epochs.insert(observed.host.clone(), state.leader_epoch);
                Ok(())
            }
            // A restore starts a new log with new terms.
            SimEvent::Restored(_) => {
                *self = Self::default();
                Ok(())
            }
            SimEvent::EntryApplied(entry) => match &entry.outcome {
                Some(CommandOutcome::LeaderEpochStarted(epoch)) => {
                    self.on_epoch_started(*epoch, observed)
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}

impl ElectionSafetyOracle {
    fn on_became_leader(
        &mut self,
        term: u64,
        epoch: LeaderEpoch,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        if let Some(other) = self.leaders_by_term.get(&term).filter(|it| it.host != observed.host) {
            let message =
                format!("{} and {} are both leaders in term {term}", other.host, observed.host);
            return Err(Violation::new(self, message)
                .with_earlier(other, format!("was the leader in term {term}"))
                .with_event(observed));
        }
        if let Some(other) = self.leaders_by_epoch.get(&epoch).filter(|it| it.host != observed.host)
        {
            let message =
                format!("{} and {} both have leader epoch {epoch}", other.host, observed.host);
            return Err(Violation::new(self, message)
                .with_earlier(other, format!("had leader epoch {epoch}"))
                .with_event(observed));
        }
        let last = self.leaders_by_epoch.last_key_value();
        if let Some((newest, event_ref)) =
            last.filter(|it| *it.0 > epoch && it.1.host == observed.host)
        {
            let message =
                format!("{} went back from leader epoch {newest} to {epoch}", observed.host);
            return Err(Violation::new(self, message)
                .with_earlier(event_ref, format!("had leader epoch {newest}"))
                .with_event(observed));
        }
        self.leaders_by_term.entry(term).or_insert_with(|| EventRef::of(observed));
        self.leaders_by_epoch.entry(epoch).or_insert_with(|| EventRef::of(observed));
        trim_history(&mut self.leaders_by_term);
        trim_history(&mut self.leaders_by_epoch);
        Ok(())
    }

    fn on_epoch_started(
        &mut self,
        epoch: LeaderEpoch,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let before = self.state_epochs.insert(observed.host.clone(), epoch).unwrap_or_default();
        if epoch.0 == before.0 + 1 {
            return Ok(());
        }
        let message =
            format!("in the state of {}, leader epoch {epoch} followed {before}", observed.host);
        Err(Violation::new(self, message).with_event(observed))
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;

    fn run(leaders: &[(&str, u64, u64)]) -> Result<(), Violation> {
        let mut harness = OracleHarness::new(ElectionSafetyOracle::default());
        leaders.iter().try_for_each(|(host, term, epoch)| {
            harness.emit(
                host,
                SimEvent::BecameLeader { term: *term, leader_epoch: LeaderEpoch(*epoch) },
            )
        })
    }

    #[test]
    fn passes_for_successive_and_returning_leaders() {
        run(&[("h1", 1, 1), ("h2", 2, 2), ("h2", 2, 2), ("h1", 5, 3)]).unwrap();
        // The old leader still reports leadership after the new one has started.
        run(&[("h1", 1, 1), ("h2", 2, 2), ("h1", 1, 1), ("h3", 7, 4)]).unwrap();
    }

    #[test]
    fn detects_two_leaders_shared_epoch_and_epoch_regression() {
        let message = |leaders: &[_]| run(leaders).unwrap_err().message;
        assert_eq!(message(&[("h1", 1, 1), ("h2", 1, 2)]), "h1 and h2 are both leaders in term 1");
        assert_eq!(message(&[("h1", 1, 1), ("h2", 2, 1)]), "h1 and h2 both have leader epoch 1");
        assert_eq!(message(&[("h1", 1, 3), ("h1", 2, 2)]), "h1 went back from leader epoch 3 to 2");
    }

    #[test]
    fn detects_skipped_leader_epoch() {
        let mut harness = OracleHarness::new(ElectionSafetyOracle::default());
        harness.begin_leader_epoch("h1", 1).unwrap();
        harness.begin_leader_epoch("h1", 2).unwrap();
        let violation = harness.begin_leader_epoch("h2", 1).unwrap_err();
        assert!(violation.message.contains("leader epoch 3 followed 0"), "{violation}");
    }
}
