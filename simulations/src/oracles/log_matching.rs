//! Log matching and state machine safety (Raft §5.3, §5.4.3): all hosts have the same entry at each index, and apply
//! entries in order.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::digest::DigestHasher;
use super::trim_history;
use crate::events::{AppliedEntry, ObservedEvent, SimEvent};
use crate::oracle::{EventRef, Oracle, Violation};

/// Maximum length of an entry's description kept as evidence.
const DESCRIPTION_LEN_MAX: usize = 120;

#[derive(Default)]
pub struct LogMatchingOracle {
    entries: BTreeMap<u64, FirstApply>,
    last_applied: BTreeMap<Arc<str>, u64>,
}

/// The first observed application of an entry.
struct FirstApply {
    digest: u64,
    event_ref: EventRef,
    description: Box<str>,
}

impl Oracle for LogMatchingOracle {
    fn name(&self) -> &'static str {
        "log-matching"
    }

    fn invariant(&self) -> &'static str {
        "Every host applies the same log entries in the same order, with no duplicates or gaps."
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        match &observed.event {
            SimEvent::StateInstalled(state) => {
                self.last_applied.insert(observed.host.clone(), state.index);
                Ok(())
            }
            SimEvent::Restored(_) => {
                *self = Self::default();
                Ok(())
            }
            SimEvent::EntryApplied(entry) => {
                self.check_order(entry, observed)?;
                self.check_same(entry, observed)
            }
            _ => Ok(()),
        }
    }
}

impl LogMatchingOracle {
    fn check_order(
        &mut self,
        entry: &AppliedEntry,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        match self.last_applied.insert(observed.host.clone(), entry.index) {
            // The first entry has index 0, which an empty state also reports.
            Some(0) if entry.index == 0 => Ok(()),
            Some(last) if entry.index != last + 1 => {
                let message =
                    format!("{} applied entry {} after entry {last}", observed.host, entry.index);
                Err(Violation::new(self, message).with_event(observed))
            }
            _ => Ok(()),
        }
    }

    fn check_same(
        &mut self,
        entry: &AppliedEntry,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let digest = digest(entry);
        if let Some(first) = self.entries.get(&entry.index) {
            if first.digest == digest {
                return Ok(());
            }
            let (index, other) = (entry.index, &first.event_ref.host);
            let message = format!("entry {index} differs between {} and {other}", observed.host);
            return Err(Violation::new(self, message)
                .with_earlier(&first.event_ref, &*first.description)
                .with_event(observed));
        }
        let description: String = entry.to_string().chars().take(DESCRIPTION_LEN_MAX).collect();
        let first = FirstApply {
            digest,
            event_ref: EventRef::of(observed),
            description: description.into(),
        };
        self.entries.insert(entry.index, first);
        trim_history(&mut self.entries);
        Ok(())
    }
}

fn digest(entry: &AppliedEntry) -> u64 {
    let mut hasher = DigestHasher::default();
    let command = entry.command.as_ref();
    let bytes = command.map(|it| it.encode().expect("an applied command can be encoded"));
    bytes.as_deref().hash(&mut hasher);
    for it in &entry.changes {
        (it.revision(), it.key(), it.change.current.is_some()).hash(&mut hasher);
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::super::harness::{OracleHarness, key, put};
    use super::*;
    use crate::events::InstalledState;

    #[test]
    fn passes_for_equal_logs_and_after_snapshot() {
        let mut harness = OracleHarness::new(LogMatchingOracle::default());
        let entries: Vec<_> =
            ["1", "2", "3"].map(|it| harness.apply_writes(vec![put(&key("a"), "u", it)])).into();
        for entry in &entries {
            harness.emit("h1", entry.clone()).unwrap();
        }
        harness.emit("h2", harness.installed_at(2)).unwrap();
        harness.emit("h2", entries[2].clone()).unwrap();
    }

    #[test]
    fn accepts_first_entry_at_index_zero() {
        let mut harness = OracleHarness::new(LogMatchingOracle::default());
        let state = kactor_state::ClusterState::new();
        let installed = InstalledState::new(&state);
        harness.emit("h1", SimEvent::StateInstalled(Arc::new(installed))).unwrap();
        let first = SimEvent::EntryApplied(Arc::new(AppliedEntry::blank(&state)));
        harness.emit("h1", first).unwrap();
        let second = harness.apply_writes(vec![put(&key("a"), "u", "1")]);
        harness.emit("h1", second).unwrap();
    }

    #[test]
    fn detects_mismatch_gap_and_duplicate() {
        let mut harness = OracleHarness::new(LogMatchingOracle::default());
        let first = harness.apply_writes(vec![put(&key("a"), "u", "1")]);
        let second = harness.apply_writes(vec![put(&key("a"), "u", "2")]);
        let third = harness.apply_writes(vec![put(&key("a"), "u", "3")]);
        harness.emit("h1", first.clone()).unwrap();
        let violation = harness.emit("h1", third).unwrap_err();
        assert_eq!(violation.message, "h1 applied entry 3 after entry 1");
        harness.emit("h2", first.clone()).unwrap();
        harness.emit("h2", first).unwrap_err();
        harness.emit("h3", second).unwrap();
        let mut other = OracleHarness::new(LogMatchingOracle::default());
        other.apply_writes(vec![put(&key("a"), "u", "1")]);
        let other = other.apply_writes(vec![put(&key("b"), "u", "2")]);
        let violation = harness.emit("h4", other).unwrap_err();
        assert_eq!(violation.message, "entry 2 differs between h4 and h3");
        assert_eq!(violation.evidence.len(), 2);
    }
}
