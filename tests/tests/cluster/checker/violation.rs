//! The guarantees that a history can violate, and the report that explains the first violation of each.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::history::RunTime;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Guarantee {
    UniqueRevisions,
    UniqueUids,
    OrderedWatches,
    CompleteWatches,
    ResumableWatches,
    SnapshotLists,
    LinearizableWrites,
    LinearizableReads,
    RequestedRevisions,
    MonotonicHosts,
    RequestedChanges,
    LastingRevocations,
}

impl Guarantee {
    fn statement(self) -> &'static str {
        match self {
            Self::UniqueRevisions => "a resourceVersion names one state",
            Self::UniqueUids => "a UID never returns",
            Self::OrderedWatches => "a watch delivers changes in order and once",
            Self::CompleteWatches => "a watch delivers every change",
            Self::ResumableWatches => "a watch resumes at a revision that is not compacted",
            Self::SnapshotLists => "a list is the state at its resourceVersion",
            Self::LinearizableWrites => "a write acts on the latest state",
            Self::LinearizableReads => "a read without a resourceVersion returns the latest state",
            Self::RequestedRevisions => "a read is as new as the resourceVersion that it asks for",
            Self::MonotonicHosts => "a host never goes back behind what it has served",
            Self::RequestedChanges => "each change comes from a request of its own",
            Self::LastingRevocations => "a host that has refused revoked access keeps refusing it",
        }
    }
}

struct GuaranteeViolations {
    count: usize,
    time: RunTime,
    evidence: Vec<String>,
}

/// Counts all violations, but keeps the evidence only for the first one of each guarantee.
#[derive(Default)]
pub struct Violations(BTreeMap<Guarantee, GuaranteeViolations>);

impl Violations {
    pub fn add(
        &mut self,
        guarantee: Guarantee,
        time: RunTime,
        evidence: impl FnOnce() -> Vec<String>,
    ) {
        let first = || GuaranteeViolations { count: 0, time, evidence: evidence() };
        self.0.entry(guarantee).or_insert_with(first).count += 1;
    }

    pub fn count(&self) -> usize {
        self.0.values().map(|it| it.count).sum()
    }

    pub fn guarantees(&self) -> Vec<Guarantee> {
        self.0.keys().copied().collect()
    }

    /// Explains the violations in the order of their times, because one often causes others.
    pub fn report(&self, faults: &[(RunTime, String)]) -> String {
        let mut violations: Vec<_> = self.0.iter().collect();
        violations.sort_by_key(|it| it.1.time);
        let mut text = String::new();
        for (guarantee, GuaranteeViolations { count, time, evidence }) in violations {
            writeln!(text, "violated {count} time(s): {}", guarantee.statement()).unwrap();
            evidence.iter().for_each(|it| writeln!(text, "  {it}").unwrap());
            if let Some((start, fault)) = faults.iter().rfind(|it| it.0 <= *time) {
                writeln!(text, "  last fault: {start}, {fault}").unwrap();
            }
        }
        text
    }
}
