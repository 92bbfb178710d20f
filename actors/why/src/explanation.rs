//! The complete answer of `kactor why`, and its text form.

use serde::Serialize;

use crate::cluster::Cluster;
use crate::finding::{Finding, QuoteSource};
use crate::foreign_text::finish;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
pub struct Explanation {
    #[serde(flatten)]
    pub finding: Finding,
    /// What may be intended, and so does not change the verdict.
    pub notes: Vec<Finding>,
    /// The object's recent warnings that the cause does not already state.
    pub warnings: Vec<String>,
    /// The reads that failed, each with its error. The cause may lie in one of those objects.
    pub unreadable: Vec<String>,
    /// Whether the object has ended, so that no wait can make it healthy.
    #[serde(skip)]
    pub is_final: bool,
}

impl Explanation {
    pub(crate) fn new(
        cluster: Cluster<'_>,
        mut finding: Finding,
        mut notes: Vec<Finding>,
        mut warnings: Vec<String>,
    ) -> Self {
        let mut unreadable = cluster.into_failed_reads();
        notes.iter_mut().chain([&mut finding]).for_each(Finding::finish);
        warnings.iter_mut().chain(&mut unreadable).for_each(finish);
        Self { finding, notes, warnings, unreadable, is_final: false }
    }

    /// Returns the lines to print. They contain text from objects, which the caller must escape.
    pub fn lines(&self) -> Vec<String> {
        let Finding { fix, chain, evidence, output, ruled_out, .. } = &self.finding;
        let mut lines = vec![self.finding.summary()];
        lines.extend(fix.iter().map(|it| format!("Fix: {it}")));
        let mut details = Vec::new();
        if self.finding.is_problem() || self.finding.is_note() {
            details.push(self.finding.headline());
        }
        if chain.len() > 1 {
            for (index, link) in chain.iter().enumerate() {
                let arrow = if index == 0 { "  " } else { "→ " };
                details.push(format!("{arrow}{}: {}", link.object, link.state));
            }
        }
        let log = output.iter().filter(|it| it.source == QuoteSource::Log);
        details.extend(log.skip(1).map(|it| format!("Output: \"{}\"", it.text)));
        details.extend(
            (!ruled_out.is_empty()).then(|| format!("Ruled out: {}.", ruled_out.join(", "))),
        );
        details.extend(evidence.iter().cloned());
        for note in self.notes.iter().filter(|it| !it.accepted) {
            details.extend([note.headline(), format!("  {}", note.summary())]);
            details.extend(note.fix.iter().map(|it| format!("  If that is not intended: {it}")));
        }
        details.extend(self.warnings.iter().map(|it| format!("Recent warning: {it}")));
        details.extend(self.unreadable.iter().map(|it| format!("Not checked: {it}")));
        if !details.is_empty() {
            lines.push(String::new());
        }
        lines.extend(details);
        lines
    }
}
