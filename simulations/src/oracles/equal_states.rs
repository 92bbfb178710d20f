//! Hosts have equal states at equal log indexes. The checksum of all live objects is compared after each applied entry,
//! and whenever a host loads its state from disk or from a snapshot.
//!
//! Log matching shows that hosts applied the same entries. This oracle shows that the results are the same too,
//! including after loading from disk or a snapshot. It uses the store's own order-independent checksum, so it detects
//! an object that changed without a write.

use std::collections::BTreeMap;

use kactor_state::RangeChecksum;

use super::trim_history;
use crate::events::{FinalState, ObservedEvent, SimEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct EqualStatesOracle {
    checksums: BTreeMap<u64, (RangeChecksum, EventRef)>,
}

impl Oracle for EqualStatesOracle {
    fn name(&self) -> &'static str {
        "equal-states"
    }

    fn invariant(&self) -> &'static str {
        "Hosts that applied the log up to the same entry hold the same objects."
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        let (index, checksum) = match &observed.event {
            SimEvent::EntryApplied(entry) => (entry.index, entry.checksum),
            SimEvent::StateInstalled(state) if state.index > 0 => (state.index, state.checksum),
            SimEvent::Restored(_) => {
                *self = Self::default();
                return Ok(());
            }
            _ => return Ok(()),
        };
        let Some((first, event_ref)) = self.checksums.get(&index) else {
            self.checksums.insert(index, (checksum, EventRef::of(observed)));
            trim_history(&mut self.checksums);
            return Ok(());
        };
        if *first == checksum {
            return Ok(());
        }
        let message = format!(
            "after entry {index} {} holds {} objects with checksum {:016x}, {} held {} with {:016x}",
            observed.host,
            checksum.n_objects,
            checksum.hash_sum,
            event_ref.host,
            first.n_objects,
            first.hash_sum
        );
        Err(Violation::new(self, message)
            .with_earlier(event_ref, format!("had applied entry {index}"))
            .with_event(observed))
    }

    fn check_final(&mut self, final_state: &FinalState) -> Result<(), Violation> {
        let running_hosts: Vec<_> = final_state.hosts.iter().filter(|it| it.1.is_up).collect();
        for pair in running_hosts.windows(2) {
            let ((one, first), (other, second)) = (pair[0], pair[1]);
            let mismatched = first.checksums.keys().chain(second.checksums.keys());
            let mismatched =
                mismatched.filter(|it| first.checksums.get(*it) != second.checksums.get(*it)).min();
            if let Some(range) = mismatched.filter(|_| first.applied_index == second.applied_index)
            {
                let message = format!("at the end {one} and {other} differ in {range}");
                return Err(Violation::new(self, message));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::harness::{OracleHarness, key, put};
    use super::*;

    #[test]
    fn passes_for_equal_histories() {
        let mut harness = OracleHarness::new(EqualStatesOracle::default());
        let entry = harness.apply_writes(vec![put(&key("a"), "u", "1")]);
        harness.emit("h1", entry.clone()).unwrap();
        harness.emit("h2", entry).unwrap();
        harness.emit("h3", harness.installed_at(1)).unwrap();
        let final_state = harness.final_state(&["h1", "h2"]);
        harness.oracle.check_final(&final_state).unwrap();
    }

    #[test]
    fn detects_divergence_in_entries_snapshots_and_final_state() {
        let mut harness = OracleHarness::new(EqualStatesOracle::default());
        let entry = harness.apply_writes(vec![put(&key("a"), "u", "1")]);
        harness.emit("h1", entry).unwrap();
        let mut other = OracleHarness::new(EqualStatesOracle::default());
        let changed = other.apply_writes(vec![put(&key("a"), "u", "2")]);
        let violation = harness.emit("h2", changed).unwrap_err();
        assert!(violation.message.starts_with("after entry 1 h2 holds 1 objects"), "{violation}");
        harness.emit("h3", other.installed_at(1)).unwrap_err();
        let mut final_state = harness.final_state(&["h1", "h2"]);
        final_state.hosts.get_mut("h2").unwrap().checksums.clear();
        let violation = harness.oracle.check_final(&final_state).unwrap_err();
        assert_eq!(violation.message, "at the end h1 and h2 differ in //configmaps/");
    }
}
