//! The warnings and audit annotations that admission produces.
//!
//! A write is retried after a conflict (`commit.rs`). Each attempt starts with an empty output, and only that of the
//! final attempt is returned.

use std::collections::BTreeMap;

/// Maximum number of warnings kept, which is far more than a response can hold. The limit matters because deduplication
/// is quadratic and an object can produce a million warnings.
const WARNINGS_MAX: usize = 1000;

/// Warnings and audit annotations. They do not affect the result of the request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AdmissionOutput {
    /// Each becomes a `Warning: 299 - "…"` header.
    pub warnings: Vec<String>,
    /// Keyed as in Kubernetes: `pod-security.kubernetes.io/audit-violations`.
    pub annotations: BTreeMap<String, String>,
}

impl AdmissionOutput {
    pub fn warn(&mut self, text: impl Into<String>) {
        let text = text.into();
        let is_full = self.warnings.len() >= WARNINGS_MAX;
        if !text.is_empty() && !is_full && !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }

    /// Merges another output into this one.
    pub fn extend(&mut self, other: AdmissionOutput) {
        other.warnings.into_iter().for_each(|it| self.warn(it));
        self.annotations.extend(other.annotations);
    }
}

impl From<Vec<String>> for AdmissionOutput {
    fn from(warnings: Vec<String>) -> Self {
        Self { warnings, annotations: BTreeMap::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deduplicates_and_limits_warnings() {
        let mut output = AdmissionOutput::default();
        (0..3 * WARNINGS_MAX).for_each(|it| output.warn((it / 2).to_string()));
        assert_eq!(output.warnings.len(), WARNINGS_MAX);
        assert_eq!(output.warnings[..3], ["0", "1", "2"]);
    }
}
