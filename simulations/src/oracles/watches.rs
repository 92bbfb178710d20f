//! Watches deliver every matching change exactly once and in order, or close with an error that requires a relist.
//!
//! Each delivery is compared with the change as first applied by any host. A watcher keeps its ID when it reconnects to
//! any host and resumes from a revision. It relists only after `Compacted` or `Restored`, and then resumes from the
//! list's revision. No watch may continue across a restore, because the watcher would never learn what the restore
//! discarded.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_state::Change;
use kactor_store::{WatchClosed, WatchItem};

use super::HISTORY_MAX;
use crate::events::{FinalState, ObservedEvent, SimEvent};
use crate::oracle::{EventRef, Oracle, Violation};

#[derive(Default)]
pub struct WatchesOracle {
    changes: BTreeMap<Revision, (Arc<Change>, EventRef)>,
    /// Changes up to this revision have been discarded.
    discarded_revision: Revision,
    watchers: BTreeMap<u64, WatcherState>,
    /// The revision right after the last snapshot restore. Each restore starts a new "restore epoch".
    restore_epoch_start: Option<(Revision, EventRef)>,
}

struct WatcherState {
    host: Arc<str>,
    prefix: Arc<str>,
    /// The last revision delivered.
    delivered: Revision,
    is_open: bool,
    /// The watch was closed with an error that requires a relist.
    must_relist: bool,
}

impl Oracle for WatchesOracle {
    fn name(&self) -> &'static str {
        "complete-watches"
    }

    fn invariant(&self) -> &'static str {
        "A watcher receives every matching change once and in order, including across reconnects, or is \
             required to relist."
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        match &observed.event {
            SimEvent::EntryApplied(entry) => {
                for it in &entry.changes {
                    let change = || (it.change.clone(), EventRef::of(observed));
                    self.changes.entry(it.revision()).or_insert_with(change);
                }
                while self.changes.len() > HISTORY_MAX {
                    self.discarded_revision =
                        self.changes.pop_first().map_or(self.discarded_revision, |it| it.0);
                }
                Ok(())
            }
            SimEvent::Restored(state) => {
                self.restore_epoch_start = Some((state.revision(), EventRef::of(observed)));
                Ok(())
            }
            SimEvent::HostCrashed => {
                let on_host = self.watchers.values_mut().filter(|it| it.host == observed.host);
                on_host.for_each(|it| it.is_open = false);
                Ok(())
            }
            SimEvent::WatchStarted { watcher, prefix, after } => {
                self.on_watch_started(*watcher, prefix, *after, observed)
            }
            SimEvent::WatchItemReceived { watcher, item } => self.on_item(*watcher, item, observed),
            SimEvent::WatchEnded { watcher, reason } => {
                if let Some(it) = self.watchers.get_mut(watcher) {
                    it.is_open = false;
                    it.must_relist =
                        matches!(reason, WatchClosed::Compacted | WatchClosed::Restored);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn check_final(&mut self, final_state: &FinalState) -> Result<(), Violation> {
        let mut open = self.watchers.iter().filter(|it| it.1.is_open);
        open.try_for_each(|(id, it)| {
            let Some(host) = final_state.hosts.get(&it.host).filter(|it| it.is_up) else {
                return Ok(());
            };
            self.check_no_missed_change(*id, it, host.revision.next(), None)
        })
    }
}

impl WatchesOracle {
    fn on_watch_started(
        &mut self,
        id: u64,
        prefix: &Arc<str>,
        after: Revision,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let before = self.watchers.get(&id);
        if let Some(it) = before.filter(|it| it.must_relist && it.prefix == *prefix) {
            // A relist returns a newer revision than the one that was rejected.
            if after <= it.delivered {
                let message =
                    format!("watcher {id} resumed after {after} although it had to relist");
                return Err(Violation::new(self, message).with_event(observed));
            }
        }
        let watcher = WatcherState {
            host: observed.host.clone(),
            prefix: prefix.clone(),
            delivered: after,
            is_open: true,
            must_relist: false,
        };
        self.watchers.insert(id, watcher);
        Ok(())
    }

    fn on_item(
        &mut self,
        id: u64,
        item: &WatchItem,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let Some(watcher) = self.watchers.get(&id) else { return Ok(()) };
        let revision = match item {
            WatchItem::Change(change) => {
                self.check_change(id, watcher, change, observed)?;
                self.check_no_missed_change(id, watcher, change.revision, Some(observed))?;
                change.revision
            }
            WatchItem::Progress(revision) => {
                self.check_revision_increases(id, watcher, *revision, observed)?;
                self.check_no_missed_change(id, watcher, revision.next(), Some(observed))?;
                *revision
            }
        };
        if let Some((first_revision, event_ref)) = self.restore_epoch_start.as_ref() {
            let crosses_restore = watcher.delivered < *first_revision
                && revision >= *first_revision
                && watcher.delivered > Revision::ZERO;
            if crosses_restore {
                let message =
                    format!("watcher {id} continued across a restore instead of relisting");
                let evidence = format!("a restore epoch started at revision {first_revision}");
                return Err(Violation::new(self, message)
                    .with_earlier(event_ref, evidence)
                    .with_event(observed));
            }
        }
        if let Some(it) = self.watchers.get_mut(&id) {
            it.delivered = revision;
        }
        Ok(())
    }

    fn check_revision_increases(
        &self,
        id: u64,
        watcher: &WatcherState,
        revision: Revision,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        if revision > watcher.delivered {
            return Ok(());
        }
        let message = format!("watcher {id} was at {} and received {revision}", watcher.delivered);
        Err(Violation::new(self, message).with_event(observed))
    }

    fn check_change(
        &self,
        id: u64,
        watcher: &WatcherState,
        change: &Change,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        self.check_revision_increases(id, watcher, change.revision, observed)?;
        let fail = |message: String| Err(Violation::new(self, message).with_event(observed));
        if !matches_prefix(&watcher.prefix, &change.key) {
            let message = format!("watcher {id} of {:?} received {}", watcher.prefix, change.key);
            return fail(message);
        }
        let revision = change.revision;
        match self.changes.get(&revision) {
            // The previous value is not compared, since it may have been compacted.
            Some((applied, _))
                if applied.key == change.key && applied.current == change.current =>
            {
                Ok(())
            }
            None if revision <= self.discarded_revision => Ok(()),
            None => {
                fail(format!("watcher {id} received revision {revision}, which was never applied"))
            }
            Some(_) => fail(format!("watcher {id} received a different change at {revision}")),
        }
    }

    /// Checks that there is no matching change between the last delivered revision and `until`.
    fn check_no_missed_change(
        &self,
        id: u64,
        watcher: &WatcherState,
        until: Revision,
        observed: Option<&ObservedEvent>,
    ) -> Result<(), Violation> {
        let from = watcher.delivered.next().max(self.discarded_revision.next());
        if from >= until {
            return Ok(());
        }
        let mut between = self.changes.range(from..until);
        let missed = between.find(|it| matches_prefix(&watcher.prefix, &it.1.0.key));
        let Some((revision, (change, event_ref))) = missed else { return Ok(()) };
        let message = format!("watcher {id} never received {} at {revision}", change.key);
        let violation = Violation::new(self, message)
            .with_earlier(event_ref, format!("{} at {revision}", change.key));
        Err(match observed {
            Some(observed) => violation.with_event(observed),
            None => violation,
        })
    }
}

fn matches_prefix(prefix: &str, key: &Key) -> bool {
    key.as_str().starts_with(prefix)
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    /// Writes a ConfigMap at revisions 1, 2 and 4 and a pod at 3, then starts watcher 7 on ConfigMaps from the
    /// beginning.
    fn harness() -> OracleHarness<WatchesOracle> {
        let mut harness = OracleHarness::new(WatchesOracle::default());
        for (key, n) in [("//configmaps/d/a", 1), ("//configmaps/d/a", 2), ("//pods/d/p", 3)] {
            harness.put(key, json!({"n": n})).unwrap();
        }
        harness.put("//configmaps/d/a", json!({"n": 4})).unwrap();
        watch(&mut harness, 0).unwrap();
        harness
    }

    fn watch(harness: &mut OracleHarness<WatchesOracle>, after: u64) -> Result<(), Violation> {
        let (prefix, after) = ("//configmaps/".into(), Revision(after));
        harness.emit("h1", SimEvent::WatchStarted { watcher: 7, prefix, after })
    }

    fn deliver(harness: &mut OracleHarness<WatchesOracle>, revision: u64) -> Result<(), Violation> {
        let item = WatchItem::Change(harness.oracle.changes[&Revision(revision)].0.clone());
        harness.emit("h1", SimEvent::WatchItemReceived { watcher: 7, item })
    }

    fn progress(
        harness: &mut OracleHarness<WatchesOracle>,
        revision: u64,
    ) -> Result<(), Violation> {
        let item = WatchItem::Progress(Revision(revision));
        harness.emit("h1", SimEvent::WatchItemReceived { watcher: 7, item })
    }

    fn deliver_all(revisions: &[u64]) -> Result<OracleHarness<WatchesOracle>, Violation> {
        let mut harness = harness();
        revisions.iter().try_for_each(|it| deliver(&mut harness, *it))?;
        Ok(harness)
    }

    #[test]
    fn passes_for_ordered_changes_across_reconnect() {
        let mut harness = deliver_all(&[1, 2]).unwrap();
        progress(&mut harness, 3).unwrap();
        harness.emit("h1", SimEvent::WatchEnded { watcher: 7, reason: WatchClosed::Slow }).unwrap();
        watch(&mut harness, 2).unwrap();
        deliver(&mut harness, 4).unwrap();
        let final_state = harness.final_state(&["h1"]);
        harness.oracle.check_final(&final_state).unwrap();
    }

    #[test]
    fn detects_missing_duplicate_reordered_and_unrelated_changes() {
        let violation_message =
            |revisions: &[u64]| deliver_all(revisions).map(|_| ()).unwrap_err().message;
        assert_eq!(violation_message(&[1, 4]), "watcher 7 never received //configmaps/d/a at 2");
        assert_eq!(violation_message(&[1, 1]), "watcher 7 was at 1 and received 1");
        assert_eq!(violation_message(&[1, 2, 4, 2]), "watcher 7 was at 4 and received 2");
        assert_eq!(
            violation_message(&[1, 2, 3]),
            "watcher 7 of \"//configmaps/\" received //pods/d/p"
        );
        let mut harness = deliver_all(&[1]).unwrap();
        progress(&mut harness, 3).unwrap_err();
        let mut harness = deliver_all(&[1, 2]).unwrap();
        let mut change = Change::clone(&harness.oracle.changes[&Revision(4)].0);
        change.current = None;
        let item = WatchItem::Change(Arc::new(change));
        harness.emit("h1", SimEvent::WatchItemReceived { watcher: 7, item }).unwrap_err();
    }

    #[test]
    fn detects_missed_last_change_at_end() {
        let mut harness = deliver_all(&[1, 2]).unwrap();
        let final_state = harness.final_state(&["h1"]);
        let violation = harness.oracle.check_final(&final_state).unwrap_err();
        assert_eq!(violation.message, "watcher 7 never received //configmaps/d/a at 4");
        harness.emit("h1", SimEvent::HostCrashed).unwrap();
        harness.oracle.check_final(&final_state).unwrap();
    }

    #[test]
    fn detects_skipped_relist_and_watch_across_restore() {
        let mut harness = deliver_all(&[1, 2, 4]).unwrap();
        harness
            .emit("h1", SimEvent::WatchEnded { watcher: 7, reason: WatchClosed::Compacted })
            .unwrap();
        watch(&mut harness, 4).unwrap_err();
        let mut harness = deliver_all(&[1, 2, 4]).unwrap();
        harness.restore("h1").unwrap();
        harness.put("//configmaps/d/a", json!({"n": 5})).unwrap();
        let newest = harness.oracle.changes.last_key_value().unwrap().0.0;
        let violation = deliver(&mut harness, newest).unwrap_err();
        assert!(violation.message.contains("continued across a restore"), "{violation}");
        watch(&mut harness, newest - 1).unwrap();
        deliver(&mut harness, newest).unwrap();
    }
}
