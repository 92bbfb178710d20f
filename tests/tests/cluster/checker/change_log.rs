//! The changes of a collection in the order of their revisions, merged from all watches.
//!
//! Position 0 is the empty collection, and position N is the state after the Nth change. Building the log also checks
//! that a revision names one state, that a UID never returns, and that no observed version is missing.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{ApiOperation, ChangeType, CollectionHistory, KEYS, ObjectState, RunTime};
use super::violation::{Guarantee, Violations};

pub struct LoggedChange {
    pub change: ChangeType,
    pub object: ObjectState,
    /// When a watch first delivered it.
    pub time: RunTime,
    state_after: [Option<ObjectState>; KEYS],
}

pub struct ChangeLog(Vec<LoggedChange>);

impl ChangeLog {
    pub fn build(history: &CollectionHistory, violations: &mut Violations) -> Self {
        let mut log = Self(Vec::new());
        let mut uids = BTreeSet::new();
        let mut state: [Option<ObjectState>; KEYS] = [None; KEYS];
        for (time, change, object) in merge_watches(history, violations).into_values() {
            let old = state[object.key];
            let follows = match change {
                ChangeType::Added => old.is_none(),
                ChangeType::Modified => old.is_some_and(|it| it.uid == object.uid),
                ChangeType::Deleted => {
                    old.is_some_and(|it| object == ObjectState { revision: object.revision, ..it })
                }
            };
            state[object.key] = (change != ChangeType::Deleted).then_some(object);
            log.0.push(LoggedChange { change, object, time, state_after: state });
            if !follows {
                violations.add(Guarantee::CompleteWatches, time, || {
                    let problem = "the last change does not follow from the one before".to_owned();
                    [log.describe_up_to(log.end(), Some(object.key)), vec![problem]].concat()
                });
            }
            if change == ChangeType::Added && !uids.insert(object.uid) {
                let evidence = || log.describe_up_to(log.end(), Some(object.key));
                violations.add(Guarantee::UniqueUids, time, evidence);
            }
        }
        log.check_answers(history, violations);
        log
    }

    fn check_answers(&self, history: &CollectionHistory, violations: &mut Violations) {
        // A dry run returns a state that was never stored.
        let is_stored = |it| !matches!(it, ApiOperation::Write { is_dry_run: true, .. });
        for call in history.calls.iter().filter(|it| is_stored(it.operation)) {
            for object in call.answer.objects() {
                let position = self.position_at(object.revision);
                let logged = self.change(position);
                match logged.filter(|it| it.object.revision == object.revision) {
                    Some(it) if it.object == *object && it.change != ChangeType::Deleted => {}
                    Some(_) => violations.add(Guarantee::UniqueRevisions, call.returned, || {
                        vec![call.to_string(), self.describe(position)]
                    }),
                    None => violations.add(Guarantee::CompleteWatches, call.returned, || {
                        vec![call.to_string(), format!("no watch delivered {object}")]
                    }),
                }
            }
        }
    }

    /// Returns the last position.
    pub fn end(&self) -> usize {
        self.0.len()
    }

    /// Returns the change that leads to `position`.
    pub fn change(&self, position: usize) -> Option<&LoggedChange> {
        self.0.get(position.checked_sub(1)?)
    }

    pub fn position_at(&self, revision: u64) -> usize {
        self.0.partition_point(|it| it.object.revision <= revision)
    }

    pub fn object(&self, position: usize, key: usize) -> Option<ObjectState> {
        self.change(position)?.state_after[key]
    }

    pub fn objects(&self, position: usize) -> Vec<ObjectState> {
        (0..KEYS).filter_map(|key| self.object(position, key)).collect()
    }

    pub fn describe(&self, position: usize) -> String {
        self.change(position).map_or("change: none yet".to_owned(), |it| {
            format!("change: {:?} {}, watched at {}", it.change, it.object, it.time)
        })
    }

    /// Describes the last few changes up to `position`, of one object or of all.
    pub fn describe_up_to(&self, position: usize, key: Option<usize>) -> Vec<String> {
        const CHANGES_SHOWN: usize = 4;
        let is_shown = |it: &usize| key.is_none_or(|key| self.0[it - 1].object.key == key);
        let positions: Vec<_> = (1..=position).rev().filter(is_shown).take(CHANGES_SHOWN).collect();
        positions.into_iter().rev().map(|it| self.describe(it)).collect()
    }
}

fn merge_watches(
    history: &CollectionHistory,
    violations: &mut Violations,
) -> BTreeMap<u64, (RunTime, ChangeType, ObjectState)> {
    let mut changes = BTreeMap::new();
    for watch in &history.watches {
        for (time, change, object) in watch.changes() {
            let first = changes.entry(object.revision).or_insert((time, change, object));
            if (first.1, first.2) == (change, object) {
                first.0 = first.0.min(time);
                continue;
            }
            violations.add(Guarantee::UniqueRevisions, time, || {
                vec![
                    format!("{}, a watch delivered {:?} {}", first.0, first.1, first.2),
                    format!("{time}, {watch} delivered {change:?} {object}"),
                ]
            });
        }
    }
    changes
}
