//! The verdict on a change with its reasons, as JSON and as text.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

/// The most lines in one section of the text. The JSON has all entries.
const SECTION_LINES_MAX: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum ChangeVerdict {
    NoWorse,
    Worse,
    /// Nothing worse was found, but not everything could be checked.
    Incomplete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Category {
    Data,
    Broken,
    Traffic,
    Availability,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Harm {
    /// Such as `deployment/default/web`.
    pub object: String,
    pub category: Category,
    pub message: String,
}

/// What the failure of one host would take down after the change, and would not have before.
#[derive(Debug, Default, Serialize)]
pub struct HostOutage {
    pub workloads: Vec<String>,
    /// The results of a simulation of that failure, if the caller ran one.
    pub simulated: Vec<String>,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ChangeReport {
    pub(super) harms: BTreeSet<Harm>,
    /// The names of the pods that are replaced or removed, by workload.
    pub(super) restarts: BTreeMap<String, Vec<String>>,
    pub host_outages: BTreeMap<String, HostOutage>,
    /// Consequences that do not make the verdict worse.
    pub(super) warnings: BTreeSet<String>,
    /// Why the verdict is incomplete.
    pub unverified: BTreeSet<String>,
    /// What a copy cannot tell about this change.
    pub cannot_know: Vec<String>,
}

impl ChangeReport {
    pub(super) fn harm(&mut self, category: Category, object: &str, message: String) {
        self.harms.insert(Harm { object: object.to_owned(), category, message });
    }

    pub(super) fn has_harm(&self, object: &str) -> bool {
        let first =
            Harm { object: object.to_owned(), category: Category::Data, message: String::new() };
        self.harms.range(first..).next().is_some_and(|it| it.object == object)
    }

    pub(super) fn warn(&mut self, object: &str, message: &str) {
        self.warnings.insert(format!("{object}: {message}"));
    }

    pub fn verdict(&self) -> ChangeVerdict {
        match (self.harms.is_empty(), self.unverified.is_empty()) {
            (false, _) => ChangeVerdict::Worse,
            (true, false) => ChangeVerdict::Incomplete,
            (true, true) => ChangeVerdict::NoWorse,
        }
    }

    /// Returns the text, which is not yet escaped for a terminal. The verdict is the last line.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let mut section = |title: &str, entries: Vec<String>| {
            lines.extend((!entries.is_empty()).then(|| format!("{title}:")));
            lines.extend(entries.iter().take(SECTION_LINES_MAX).map(|it| format!("  {it}")));
            if let Some(more @ 1..) = entries.len().checked_sub(SECTION_LINES_MAX) {
                lines.push(format!("  and {more} more; see -o json"));
            }
        };
        let restarts = self.restarts.iter();
        let restarts =
            restarts.map(|it| format!("{}: {}", it.0, kactor_why::object::join_truncated(it.1)));
        section("pods that would restart or stop", restarts.collect());
        for (category, title) in [
            (Category::Data, "data that would be lost"),
            (Category::Broken, "newly broken"),
            (Category::Traffic, "traffic that would fail"),
            (Category::Availability, "less available"),
        ] {
            let harms = self.harms.iter().filter(|it| it.category == category);
            section(title, harms.map(|it| format!("{}: {}", it.object, it.message)).collect());
        }
        for (host, outage) in &self.host_outages {
            let entries =
                if outage.simulated.is_empty() { &outage.workloads } else { &outage.simulated };
            section(&format!("the failure of host {host} would now take down"), entries.clone());
        }
        section("warnings", self.warnings.iter().cloned().collect());
        section("not verified", self.unverified.iter().cloned().collect());
        section("a copy cannot know", self.cannot_know.clone());
        lines.push(match self.verdict() {
            ChangeVerdict::NoWorse => "verdict: no worse, as far as the objects show".to_owned(),
            ChangeVerdict::Worse => "verdict: worse".to_owned(),
            ChangeVerdict::Incomplete => "verdict: incomplete; see \"not verified\"".to_owned(),
        });
        lines
    }
}
