//! `matchConstraints` and `matchResources`: whether a policy or binding matches a request, and in which version.
//!
//! Reference: Kubernetes apiserver pkg/admission/plugin/policy/matching.

use std::sync::Arc;

use kactor_json::Value;
use kactor_objects::labels::LabelSelector;
use kactor_objects::registry::Kind;
use kactor_objects::{json, meta};

use super::super::webhook::{AdmissionRule, MatchPolicy};
use super::request::PolicyRequest;

pub(super) struct MatchResources {
    rules: Vec<NamedRule>,
    excluded: Vec<NamedRule>,
    match_policy: MatchPolicy,
    namespace_selector: LabelSelector,
    object_selector: LabelSelector,
}

struct NamedRule {
    rule: AdmissionRule,
    /// Empty matches all names.
    names: Vec<String>,
}

/// The version in which a request is evaluated.
#[derive(Clone)]
pub(super) enum MatchedVersion {
    /// The request's own version.
    Requested,
    /// An equivalent version that a rule matches.
    Equivalent(Arc<Kind>),
}

impl MatchedVersion {
    pub fn equivalent_kind(&self) -> Option<&Kind> {
        match self {
            Self::Requested => None,
            Self::Equivalent(kind) => Some(kind),
        }
    }
}

impl MatchResources {
    /// An absent value matches everything.
    pub fn parse(matches: &Value) -> Self {
        let rules = |field| json::list(matches, field).iter().map(NamedRule::parse).collect();
        let selector = |field| match json::get(matches, field) {
            Value::Null => LabelSelector::EVERYTHING,
            selector => LabelSelector::from_object(selector).unwrap_or_default(),
        };
        Self {
            rules: rules("resourceRules"),
            excluded: rules("excludeResourceRules"),
            match_policy: match json::text(matches, "matchPolicy") {
                "Exact" => MatchPolicy::Exact,
                _ => MatchPolicy::Equivalent,
            },
            namespace_selector: selector("namespaceSelector"),
            object_selector: selector("objectSelector"),
        }
    }

    /// Returns `None` if the request does not match.
    pub fn matched_version(&self, request: &PolicyRequest<'_>) -> Option<MatchedVersion> {
        if !request.attributes.is_in_selected_namespace(&self.namespace_selector, request.object)
            || !self.matches_object_selector(request)
            || self.match_rules(&self.excluded, request).is_some()
        {
            return None;
        }
        match self.rules.is_empty() {
            true => Some(MatchedVersion::Requested),
            false => self.match_rules(&self.rules, request),
        }
    }

    fn matches_object_selector(&self, request: &PolicyRequest<'_>) -> bool {
        let matches_labels = |it: &Value| self.object_selector.matches(meta::labels(it));
        self.object_selector.is_everything()
            || request.object.is_some_and(matches_labels)
            || request.old.is_some_and(matches_labels)
    }

    fn match_rules(
        &self,
        rules: &[NamedRule],
        request: &PolicyRequest<'_>,
    ) -> Option<MatchedVersion> {
        let covers = |kind: &Kind| {
            let input = request.attributes.rule_input(kind);
            let mut rules = rules.iter().filter(|it| it.matches_name(request.name));
            rules.any(|it| it.rule.matches(input))
        };
        if covers(request.attributes.kind) {
            return Some(MatchedVersion::Requested);
        }
        match self.match_policy {
            MatchPolicy::Exact => None,
            MatchPolicy::Equivalent => {
                let equivalent = request.other_versions.iter().find(|it| covers(it));
                equivalent.cloned().map(MatchedVersion::Equivalent)
            }
        }
    }
}

impl NamedRule {
    fn parse(rule: &Value) -> Self {
        let names = json::list(rule, "resourceNames").iter().filter_map(Value::as_str);
        Self { rule: AdmissionRule::parse(rule), names: names.map(str::to_owned).collect() }
    }

    fn matches_name(&self, name: &str) -> bool {
        self.names.is_empty() || self.names.iter().any(|it| it == name)
    }
}
