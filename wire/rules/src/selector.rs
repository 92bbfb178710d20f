//! Label selectors, parsed once and matched often.
//!
//! An empty `LabelSelector` matches everything and a missing one matches nothing (apimachinery's
//! LabelSelectorAsSelector). For a Service's plain map, see `Selector::from_map`. A requirement with an unknown
//! operator matches nothing.

use kactor_json::Value;
use kactor_model::labels::LabelSet;
use kactor_model::{Labels, json};

pub use kactor_model::labels::Requirement;

/// A label selector. All requirements must match.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Selector {
    match_labels: Labels,
    requirements: Vec<Requirement>,
    matches_nothing: bool,
}

impl Selector {
    /// A selector that matches nothing.
    pub fn nothing() -> Self {
        Self { matches_nothing: true, ..Self::default() }
    }

    /// Parses `{matchLabels, matchExpressions}`. A missing selector matches nothing.
    pub fn parse(selector: Option<&serde_json::Value>) -> Self {
        selector.map_or_else(Self::nothing, |it| Self::from_json(&it.into()))
    }

    /// Like `parse`, whose argument type is part of the scheduler plugin API.
    pub fn from_json(selector: &Value) -> Self {
        if !selector.is_object() {
            return Self::nothing();
        }
        Self {
            match_labels: json::text_map(selector, "matchLabels"),
            requirements: json::list(selector, "matchExpressions")
                .iter()
                .map(Requirement::from_json)
                .collect(),
            matches_nothing: false,
        }
    }

    /// Converts the selector map of a Service or ReplicationController. An empty map matches nothing.
    pub fn from_map(match_labels: Labels) -> Self {
        let matches_nothing = match_labels.is_empty();
        Self { match_labels, requirements: Vec::new(), matches_nothing }
    }

    /// Adds equality requirements.
    pub fn and_equal(mut self, match_labels: &Labels) -> Self {
        self.match_labels
            .extend(match_labels.iter().map(|(key, value)| (key.clone(), value.clone())));
        self
    }

    /// Returns the conjunction of both selectors.
    pub fn and(mut self, other: &Selector) -> Self {
        let mut other_labels = other.match_labels.iter();
        let is_contradictory = other_labels
            .any(|(key, value)| self.match_labels.get(key).is_some_and(|it| it != value));
        self.matches_nothing |= other.matches_nothing || is_contradictory;
        self.requirements.extend(other.requirements.iter().cloned());
        self.and_equal(&other.match_labels)
    }

    pub fn matches(&self, labels: &Labels) -> bool {
        self.matches_set(labels)
    }

    /// Like `matches`, also for labels in JSON.
    pub fn matches_set(&self, labels: &impl LabelSet) -> bool {
        !self.matches_nothing
            && self
                .match_labels
                .iter()
                .all(|(key, value)| labels.label(key) == Some(value.as_str()))
            && self.requirements.iter().all(|it| it.matches(labels))
    }

    pub fn is_nothing(&self) -> bool {
        self.matches_nothing
    }

    /// Whether the selector is empty and so matches everything.
    pub fn is_everything(&self) -> bool {
        !self.matches_nothing && self.match_labels.is_empty() && self.requirements.is_empty()
    }

    /// The equality requirements, which can be looked up in a label index.
    pub fn equalities(&self) -> &Labels {
        &self.match_labels
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn matches(selector: Value, labels: &[(&str, &str)]) -> bool {
        let labels = labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        Selector::parse(Some(&selector)).matches(&labels)
    }

    #[test]
    fn empty_matches_all_and_missing_matches_none() {
        assert!(matches(json!({}), &[("a", "b")]));
        assert!(!Selector::parse(None).matches(&Labels::new()));
        assert!(!Selector::from_map(Labels::new()).matches(&Labels::new()));
    }

    #[test]
    fn conjunction_requires_both_selectors() {
        let select = |text: &str| Selector::parse(Some(&json!({"matchLabels": {"a": text}})));
        let labels = |text: &str| Labels::from([("a".to_owned(), text.to_owned())]);
        let exists = json!({"matchExpressions": [{"key": "b", "operator": "DoesNotExist"}]});
        let both = select("x").and(&Selector::parse(Some(&exists)));
        assert!(both.matches(&labels("x")) && !both.matches(&labels("y")));
        assert!(!select("x").and(&select("y")).matches(&labels("y")));
        assert!(!select("x").and(&Selector::nothing()).matches(&labels("x")));
    }

    #[test]
    fn expressions_follow_apimachinery() {
        let not_in =
            json!({"matchExpressions": [{"key": "a", "operator": "NotIn", "values": ["x"]}]});
        assert!(matches(not_in.clone(), &[]), "an absent label is not in the list");
        assert!(!matches(not_in, &[("a", "x")]));
        let gt = json!({"matchExpressions": [{"key": "n", "operator": "Gt", "values": ["3"]}]});
        assert!(matches(gt.clone(), &[("n", "4")]));
        assert!(!matches(gt.clone(), &[("n", "3")]));
        assert!(!matches(gt, &[("n", "many")]), "a non-numeric value never matches");
        let unknown = json!({"matchExpressions": [{"key": "a", "operator": "Near"}]});
        assert!(!matches(unknown, &[("a", "x")]));
    }
}
