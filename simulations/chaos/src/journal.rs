//! What the proxy and the run know about the operator's activity: its writes, its faults, and what it may still do.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_api::Resource;
use kactor_protocol::ids::Revision;
use serde::{Deserialize, Serialize};

use crate::fault::{Fault, FaultChooser, FaultKind};
use crate::settle::RecentWrites;

const EVENT_FAULTS: [FaultKind; 3] =
    [FaultKind::SlowWatch, FaultKind::ExpiredWatch, FaultKind::ClosedWatch];
const UNDELAYED_CONFLICTS_MAX: u32 = 3;
const STORY_LINES_MAX: usize = 2000;
const WARNINGS_MAX: usize = 5;
/// The lines that a short story keeps around each fault, and at the end.
const LINES_BEFORE: usize = 1;
const LINES_AFTER: usize = 3;
/// It also keeps this many of the last writes to the object of the first finding.
const LINES_ABOUT_OBJECT: usize = 4;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum StoryLine {
    Step(String),
    Fault(String),
    Activity(String),
}

pub(crate) struct OpenWatch {
    /// The resource, namespace and selectors. Watches that agree in these are equal.
    pub scope: String,
    /// How many watches were opened before it.
    number: u64,
}

pub(crate) struct Journal {
    pub faults: FaultChooser,
    pub story: Vec<StoryLine>,
    /// The IDs of the objects that are compared.
    pub written: BTreeSet<String>,
    /// Whether the server has accepted a write of the operator.
    pub has_written: bool,
    pub warnings: BTreeSet<String>,
    /// Since the step last made progress.
    pub recent_writes: RecentWrites,
    pub leases: Vec<Resource>,
    /// When the operator's current process sent its first and its last request.
    pub requested: Option<(Duration, Duration)>,
    pub has_watched: bool,
    pub last_fault_at: Duration,
    /// Until then, the proxy holds back events.
    pub delayed_until: Duration,
    /// The targets that failed with or after a fault and have not been retried, and when that was.
    pub retries: BTreeMap<String, Duration>,
    /// The store's revision before the step.
    pub step_revision: Revision,
    /// The scopes whose watch a fault has ended or refused in this step, and that have no new one yet.
    pub broken_watches: BTreeSet<String>,
    /// By target, the Conflicts of this step that may be due to a stale cache.
    stale_conflicts: BTreeMap<String, u32>,
    n_watches: u64,
    /// For each scope that had events in this step, its fault and `n_watches` at the first event.
    watch_faults: BTreeMap<String, (Option<FaultKind>, u64)>,
    /// By scope, the oldest revision from which a watch can start.
    pub oldest_revisions: BTreeMap<String, u64>,
}

impl Journal {
    pub fn new(planned: Vec<Fault>) -> Self {
        Self {
            faults: FaultChooser::new(planned),
            story: Vec::new(),
            written: BTreeSet::new(),
            has_written: false,
            warnings: BTreeSet::new(),
            recent_writes: RecentWrites::default(),
            leases: Vec::new(),
            requested: None,
            has_watched: false,
            last_fault_at: Duration::ZERO,
            delayed_until: Duration::ZERO,
            retries: BTreeMap::new(),
            step_revision: Revision::ZERO,
            broken_watches: BTreeSet::new(),
            stale_conflicts: BTreeMap::new(),
            n_watches: 0,
            watch_faults: BTreeMap::new(),
            oldest_revisions: BTreeMap::new(),
        }
    }

    pub fn begin_step(&mut self, title: String, revision: Revision) {
        self.faults.begin_step();
        self.story.push(StoryLine::Step(title));
        self.watch_faults.clear();
        self.stale_conflicts.clear();
        self.broken_watches.clear();
        self.step_revision = revision;
    }

    pub fn note(&mut self, activity: String) {
        if self.story.len() < STORY_LINES_MAX {
            self.story.push(StoryLine::Activity(activity));
        }
    }

    pub fn warn(&mut self, warning: String) {
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.insert(warning);
        }
    }

    pub fn note_deletion(&mut self, id: &str) {
        if !self.written.contains(id) {
            self.warn(format!(
                "the operator deleted {id}, which it does not touch in that step without faults"
            ));
        }
    }

    pub fn record(&mut self, fault: Fault, now: Duration) {
        self.last_fault_at = now;
        self.story.push(StoryLine::Fault(fault.describe()));
        self.faults.injected.push(fault);
    }

    /// Chooses and records a fault that is certain to take effect.
    pub fn inject(
        &mut self,
        target: &str,
        kinds: &[FaultKind],
        now: Duration,
    ) -> Option<FaultKind> {
        let fault = self.faults.choose(target, kinds)?;
        let kind = fault.kind;
        self.record(fault, now);
        Some(kind)
    }

    pub fn open_watch(&mut self, scope: String) -> OpenWatch {
        self.n_watches += 1;
        OpenWatch { scope, number: self.n_watches - 1 }
    }

    /// An error of the server may follow from a fault, as when a client library repeats a create that has timed out.
    pub fn note_failed_write(&mut self, target: String, now: Duration) {
        if self.faults.injected.last().is_some_and(|it| it.step == self.faults.targets.len()) {
            self.retries.insert(target, now);
        }
    }

    /// Counts a Conflict. Returns whether its response should wait for the operator's cache.
    pub fn count_conflict(&mut self, target: &str, now: Duration) -> bool {
        if now >= self.delayed_until && self.broken_watches.is_empty() {
            return false;
        }
        let count = self.stale_conflicts.entry(target.to_owned()).or_default();
        *count += 1;
        *count > UNDELAYED_CONFLICTS_MAX
    }

    /// The fault of a watch lasts until the client has a working one again.
    pub fn confirm_watch(&mut self, watch: &OpenWatch, now: Duration) {
        if self.broken_watches.remove(&watch.scope) {
            self.last_fault_at = now;
        }
    }

    /// Returns the fault for a watch's next events. How events are joined into chunks depends on timing, so there is
    /// one choice in each step. It applies to all equal watches, whichever of them has the event first.
    pub fn event_fault(
        &mut self,
        watch: &OpenWatch,
        revision: Revision,
        now: Duration,
    ) -> Option<FaultKind> {
        if !self.watch_faults.contains_key(&watch.scope) {
            let kind = self.inject(&format!("events of {}", watch.scope), &EVENT_FAULTS, now);
            self.watch_faults.insert(watch.scope.clone(), (kind, self.n_watches));
            if kind.is_some_and(|it| it != FaultKind::SlowWatch) {
                self.broken_watches.insert(watch.scope.clone());
            }
            if kind == Some(FaultKind::ExpiredWatch) {
                self.oldest_revisions.insert(watch.scope.clone(), revision.0);
            }
        }
        let (kind, n_opened_before) = *self.watch_faults.get(&watch.scope)?;
        // A later watch replaces one that has ended, and must work.
        kind.filter(|it| *it == FaultKind::SlowWatch || watch.number < n_opened_before)
    }
}

/// Keeps the steps, the faults, and the activity near a fault, at the end or about `object`.
pub(crate) fn shorten(story: &[StoryLine], object: &str) -> Vec<String> {
    let needle = format!("{object}: ");
    let is_about =
        |index: &usize| matches!(&story[*index], StoryLine::Activity(it) if it.contains(&needle));
    let about: Vec<usize> =
        (0..story.len()).rev().filter(is_about).take(LINES_ABOUT_OBJECT).collect();
    let mut lines: Vec<String> = Vec::new();
    for (index, line) in story.iter().enumerate() {
        let near = story.iter().take(index + LINES_BEFORE + 1);
        let is_kept = index + LINES_AFTER >= story.len()
            || about.contains(&index)
            || near.skip(index.saturating_sub(LINES_AFTER)).any(is_fault);
        let line = match line {
            StoryLine::Step(text) => text.clone(),
            StoryLine::Fault(text) => format!("  FAULT {text}"),
            StoryLine::Activity(text) if is_kept => format!("  {text}"),
            StoryLine::Activity(_) if lines.last().is_some_and(|it| it == "  …") => continue,
            StoryLine::Activity(_) => "  …".to_owned(),
        };
        lines.push(line);
    }
    lines
}

fn is_fault(line: &StoryLine) -> bool {
    matches!(line, StoryLine::Fault(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_of_one_resource_get_the_same_faults_in_any_order() {
        for kind in EVENT_FAULTS {
            for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
                let target = "events of pods".to_owned();
                let mut journal = Journal::new(vec![Fault { step: 1, kind, target, nth: 1 }]);
                journal.begin_step(String::new(), Revision::ZERO);
                let watches =
                    ["pods", "pods", "pods with a=b"].map(|it| journal.open_watch(it.to_owned()));
                let mut found = [None; 3];
                for index in order {
                    found[index] =
                        journal.event_fault(&watches[index], Revision(7), Duration::ZERO);
                }
                assert_eq!(found, [Some(kind), Some(kind), None], "{order:?}");
                let resumed = journal.open_watch("pods".to_owned());
                assert_eq!(journal.broken_watches.is_empty(), kind == FaultKind::SlowWatch);
                journal.confirm_watch(&resumed, Duration::ZERO);
                assert!(journal.broken_watches.is_empty());
                let fault = journal.event_fault(&resumed, Revision(8), Duration::ZERO);
                assert_eq!(fault.is_some(), kind == FaultKind::SlowWatch);
                assert_eq!(journal.faults.injected.len(), 1);
            }
        }
    }

    #[test]
    fn only_repeated_conflicts_with_a_stale_cache_are_delayed() {
        let mut journal = Journal::new(Vec::new());
        journal.delayed_until = Duration::from_secs(1);
        let conflicts = [("a", 0), ("a", 0), ("a", 0), ("b", 0), ("a", 0), ("a", 1)];
        let delayed = conflicts.map(|it| journal.count_conflict(it.0, Duration::from_secs(it.1)));
        assert_eq!(delayed, [false, false, false, false, true, false]);
        journal.broken_watches.insert("pods".to_owned());
        assert!(journal.count_conflict("a", Duration::from_secs(2)));
    }

    #[test]
    fn retry_of_a_failed_write_is_awaited_only_after_a_fault() {
        let mut journal = Journal::new(Vec::new());
        journal.begin_step(String::new(), Revision::ZERO);
        journal.note_failed_write("before".to_owned(), Duration::ZERO);
        journal.record(
            Fault { step: 1, kind: FaultKind::Timeout, target: "a".to_owned(), nth: 1 },
            Duration::ZERO,
        );
        journal.note_failed_write("after".to_owned(), Duration::ZERO);
        assert_eq!(journal.retries.keys().collect::<Vec<_>>(), ["after"]);
    }
}
