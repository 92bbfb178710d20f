//! The rules of `resourceVersion`: a single counter that advances once per changed object and is never reused.
//!
//! Kubernetes relies on it for optimistic concurrency and for resuming watches, and reused revisions break clients
//! (etcd issues 13766 and 14890). Writing identical bytes consumes no revision; a deletion consumes one.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use kactor_protocol::ids::Revision;
use kactor_protocol::store::{Key, Write};
use kactor_state::{Change, Command};

use super::digest::DigestHasher;
use super::trim_history;
use crate::events::{AppliedEntry, ObservedChange, ObservedEvent, SimEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct RevisionsOracle {
    /// The change at each revision, as first applied by any host.
    changes: BTreeMap<Revision, (Key, u64, EventRef)>,
    /// The revision of each host's state.
    host_revisions: BTreeMap<Arc<str>, Revision>,
}

impl Oracle for RevisionsOracle {
    fn name(&self) -> &'static str {
        "resource-versions"
    }

    fn invariant(&self) -> &'static str {
        "Every change gets the next revision, no revision is used twice, and a no-op gets none."
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        match &observed.event {
            SimEvent::StateInstalled(state) => {
                self.host_revisions.insert(observed.host.clone(), state.revision);
                Ok(())
            }
            SimEvent::Restored(_) => {
                self.host_revisions.clear();
                Ok(())
            }
            SimEvent::EntryApplied(entry) => entry.changes.iter().try_for_each(|it| {
                self.check_step(it, observed)?;
                self.check_object(entry, it, observed)?;
                self.check_unique(it, observed)
            }),
            _ => Ok(()),
        }
    }
}

impl RevisionsOracle {
    fn check_step(
        &mut self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let revision = change.revision();
        let before = self.host_revisions.insert(observed.host.clone(), revision);
        match before {
            Some(before) if revision != before.next() => {
                let message = format!("on {} revision {revision} followed {before}", observed.host);
                Err(Violation::new(self, message).with_event(observed))
            }
            _ => Ok(()),
        }
    }

    fn check_object(
        &self,
        entry: &AppliedEntry,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let Change { revision, key, previous, current, .. } = &*change.change;
        let problem = match (previous, current) {
            (None, None) => Some(format!("{key} was removed at {revision} but did not exist")),
            (_, Some(new)) if new.modified != *revision => {
                Some(format!("{key} has revision {}, but changed at {revision}", new.modified))
            }
            (None, Some(new)) if new.created != *revision => {
                Some(format!("{key} was created at {revision} but reports {}", new.created))
            }
            (Some(old), Some(new)) if new.created != old.created => Some(format!(
                "{key} was created at {} but now reports {}",
                old.created, new.created
            )),
            (Some(old), _) if old.modified >= *revision => {
                Some(format!("{key} went from {} to {revision}", old.modified))
            }
            (Some(old), Some(new))
                if old.value == new.value
                    && old.expires_at == new.expires_at
                    && !touches(entry, key) =>
            {
                Some(format!("{key} consumed revision {revision} but did not change"))
            }
            _ => None,
        };
        problem.map_or(Ok(()), |message| Err(Violation::new(self, message).with_event(observed)))
    }

    fn check_unique(
        &mut self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let (revision, digest) = (change.revision(), digest(&change.change));
        if let Some((key, first, event_ref)) = self.changes.get(&revision) {
            if *first == digest {
                return Ok(());
            }
            let message = format!(
                "revision {revision} is a change of {key} on {}, but a different change of {} on {}",
                event_ref.host,
                change.key(),
                observed.host
            );
            return Err(Violation::new(self, message)
                .with_earlier(event_ref, format!("{key} at {revision}"))
                .with_event(observed));
        }
        self.changes.insert(revision, (change.key().clone(), digest, EventRef::of(observed)));
        trim_history(&mut self.changes);
        Ok(())
    }
}

/// Returns whether the entry has a `Write::Touch` for the key, which consumes a revision without changing the body.
fn touches(entry: &AppliedEntry, key: &Key) -> bool {
    let Some(Command::Transact { proposal, .. }) = &entry.command else { return false };
    proposal.writes.iter().any(|it| matches!(it, Write::Touch { key: touched } if touched == key))
}

fn digest(change: &Change) -> u64 {
    let mut hasher = DigestHasher::default();
    change.key.hash(&mut hasher);
    let value = change.current.as_ref().map(|it| (it.value.uid.as_str(), &it.value.body));
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::super::harness::{OracleHarness, key, put};
    use super::*;

    /// Applies two writes of key `a` on h1, then replays the second on `host` after altering it with `modify`.
    fn apply_modified(host: &str, modify: impl FnOnce(&mut Change)) -> Result<(), Violation> {
        let mut harness = OracleHarness::new(RevisionsOracle::default());
        let first = harness.apply_writes(vec![put(&key("a"), "u", "1")]);
        harness.emit("h1", first.clone())?;
        let second = harness.apply_writes(vec![put(&key("a"), "u", "2")]);
        harness.emit("h1", second.clone())?;
        let SimEvent::EntryApplied(entry) = second else { unreachable!() };
        let mut change = Change::clone(&entry.changes[0].change);
        modify(&mut change);
        let (index, checksum) = (entry.index, entry.checksum);
        let changes = vec![ObservedChange::new(Arc::new(change))];
        let entry = AppliedEntry { index, command: None, outcome: None, changes, checksum };
        if host != "h1" {
            harness.emit(host, first)?;
        }
        harness.emit(host, SimEvent::EntryApplied(Arc::new(entry)))
    }

    #[test]
    fn passes_for_equal_changes_and_touch() {
        apply_modified("h2", |_| {}).unwrap();
        let mut harness = OracleHarness::new(RevisionsOracle::default());
        let write = harness.apply_writes(vec![put(&key("a"), "u", "1")]);
        harness.emit("h1", write).unwrap();
        let touch = harness.apply_writes(vec![Write::Touch { key: key("a") }]);
        harness.emit("h1", touch).unwrap();
        harness.remove("h1", "a").unwrap();
    }

    #[test]
    fn detects_each_revision_rule_violation() {
        let violation_for =
            |host, modify: &dyn Fn(&mut Change)| apply_modified(host, modify).unwrap_err().message;
        assert_eq!(violation_for("h1", &|_| {}), "on h1 revision 2 followed 2");
        let gap = |it: &mut Change| it.revision = Revision(4);
        assert_eq!(violation_for("h2", &gap), "on h2 revision 4 followed 1");
        let different_body = |it: &mut Change| {
            let new = it.current.as_mut().unwrap();
            new.value.body = bytes::Bytes::from_static(b"3");
        };
        assert!(
            violation_for("h2", &different_body)
                .starts_with("revision 2 is a change of //configmaps/d/a on h1")
        );
        let same_body = |it: &mut Change| {
            it.current.as_mut().unwrap().value = it.previous.as_ref().unwrap().value.clone()
        };
        assert!(
            violation_for("h2", &same_body).ends_with("consumed revision 2 but did not change")
        );
        let no_object = |it: &mut Change| (it.previous, it.current) = (None, None);
        assert!(violation_for("h2", &no_object).ends_with("but did not exist"));
        let modified = |it: &mut Change| it.current.as_mut().unwrap().modified = Revision(1);
        assert!(violation_for("h2", &modified).ends_with("has revision 1, but changed at 2"));
        let created = |it: &mut Change| it.current.as_mut().unwrap().created = Revision(2);
        assert!(violation_for("h2", &created).ends_with("was created at 1 but now reports 2"));
        let without_previous = |it: &mut Change| it.previous = None;
        assert!(violation_for("h2", &without_previous).ends_with("was created at 2 but reports 1"));
        let not_increasing = |it: &mut Change| it.previous.as_mut().unwrap().modified = Revision(2);
        assert!(violation_for("h2", &not_increasing).ends_with("went from 2 to 2"));
    }
}
