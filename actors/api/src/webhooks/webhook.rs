//! A parsed admission webhook: its endpoint, rules, selectors and policies.

use std::time::Duration;

use kactor_json::Value;
use kactor_objects::admission_cel::ParamsVariable;
use kactor_objects::labels::LabelSelector;
use kactor_objects::match_conditions::MatchConditions;
use kactor_objects::registry::Scope;
use kactor_objects::{json, meta};

use crate::egress::EgressTarget;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AdmissionPhase {
    Mutating,
    Validating,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailurePolicy {
    Fail,
    Ignore,
}

/// `matchPolicy`: whether rules also match other versions of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MatchPolicy {
    Exact,
    Equivalent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReinvocationPolicy {
    Never,
    IfNeeded,
}

#[derive(Debug)]
pub(super) struct AdmissionWebhook {
    pub configuration: String,
    pub name: String,
    pub phase: AdmissionPhase,
    pub rules: Vec<AdmissionRule>,
    pub match_policy: MatchPolicy,
    pub namespace_selector: LabelSelector,
    pub object_selector: LabelSelector,
    pub conditions: MatchConditions,
    pub failure_policy: FailurePolicy,
    pub reinvocation: ReinvocationPolicy,
    pub timeout: Duration,
    /// Whether the webhook has no side effects on a dry run.
    pub supports_dry_run: bool,
    /// The first supported entry of `admissionReviewVersions`.
    pub review_version: Option<&'static str>,
    pub target: Option<EgressTarget>,
    /// Whether the webhook comes from a file.
    pub is_static: bool,
}

impl AdmissionWebhook {
    pub fn parse(configuration: &str, phase: AdmissionPhase, webhook: &Value) -> Self {
        let text = |field| json::text(webhook, field);
        let selector =
            |field| LabelSelector::from_object(json::get(webhook, field)).unwrap_or_default();
        let versions = json::list(webhook, "admissionReviewVersions").iter();
        let mut supported = versions.filter_map(|it| match it.as_str() {
            Some("v1") => Some("v1"),
            Some("v1beta1") => Some("v1beta1"),
            _ => None,
        });
        let seconds = json::integer(webhook, "timeoutSeconds").unwrap_or(10).clamp(1, 30);
        Self {
            configuration: configuration.to_owned(),
            name: text("name").to_owned(),
            phase,
            rules: json::list(webhook, "rules").iter().map(AdmissionRule::parse).collect(),
            match_policy: match text("matchPolicy") {
                "Exact" => MatchPolicy::Exact,
                _ => MatchPolicy::Equivalent,
            },
            namespace_selector: selector("namespaceSelector"),
            object_selector: selector("objectSelector"),
            conditions: MatchConditions::parse(
                json::list(webhook, "matchConditions"),
                ParamsVariable::Undeclared,
            ),
            failure_policy: match text("failurePolicy") {
                "Ignore" => FailurePolicy::Ignore,
                _ => FailurePolicy::Fail,
            },
            reinvocation: match text("reinvocationPolicy") {
                "IfNeeded" => ReinvocationPolicy::IfNeeded,
                _ => ReinvocationPolicy::Never,
            },
            timeout: Duration::from_secs(seconds.unsigned_abs()),
            supports_dry_run: matches!(text("sideEffects"), "None" | "NoneOnDryRun"),
            review_version: supported.next(),
            target: EgressTarget::parse(json::get(webhook, "clientConfig")),
            is_static: false,
        }
    }

    /// Matches the object selector against the old or the new object.
    pub fn matches_object_selector(&self, object: Option<&Value>, old: Option<&Value>) -> bool {
        let matches_labels = |it: &Value| self.object_selector.matches(meta::labels(it));
        self.object_selector.is_everything()
            || object.is_some_and(matches_labels)
            || old.is_some_and(matches_labels)
    }
}

/// An entry of `rules`.
#[derive(Debug)]
pub(super) struct AdmissionRule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    resources: Vec<String>,
    scope: Option<Scope>,
}

/// The request attributes that rules match on. `subresource` is empty for the main resource.
#[derive(Debug, Clone, Copy)]
pub(super) struct RuleInput<'a> {
    pub operation: &'a str,
    pub group: &'a str,
    pub version: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub scope: Scope,
}

impl AdmissionRule {
    pub fn parse(rule: &Value) -> Self {
        let strings = |field| {
            let list = json::list(rule, field).iter();
            list.filter_map(Value::as_str).map(str::to_owned).collect()
        };
        Self {
            operations: strings("operations"),
            groups: strings("apiGroups"),
            versions: strings("apiVersions"),
            resources: strings("resources"),
            scope: match json::text(rule, "scope") {
                "Cluster" => Some(Scope::Cluster),
                "Namespaced" => Some(Scope::Namespaced),
                _ => None,
            },
        }
    }

    pub fn matches(&self, input: RuleInput<'_>) -> bool {
        let contains =
            |list: &[String], it: &str| list.iter().any(|name| name == "*" || name == it);
        contains(&self.operations, input.operation)
            && contains(&self.groups, input.group)
            && contains(&self.versions, input.version)
            && self.scope.is_none_or(|it| it == input.scope)
            && self
                .resources
                .iter()
                .any(|it| matches_resource(it, input.resource, input.subresource))
    }
}

/// `pods` matches only the resource, `pods/*` also its subresources, and `*/scale` that subresource of any resource.
fn matches_resource(pattern: &str, resource: &str, subresource: &str) -> bool {
    let (pattern_resource, pattern_subresource) = pattern.split_once('/').unwrap_or((pattern, ""));
    (pattern_resource == "*" || pattern_resource == resource)
        && (pattern_subresource == "*" || pattern_subresource == subresource)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn matches_wildcards_subresources_and_scope() {
        let status = ("apps", "v1", "deployments", "status", Scope::Namespaced);
        let pod = ("", "v1", "pods", "", Scope::Namespaced);
        let node = ("", "v1", "nodes", "", Scope::Cluster);
        for (groups, versions, resources, scope, subject, expected) in [
            ("", "v1", "pods", "*", pod, true),
            ("", "v2", "pods", "*", pod, false),
            ("apps", "*", "pods", "*", pod, false),
            ("*", "*", "*", "*", pod, true),
            ("*", "*", "*", "*", status, false),
            ("*", "*", "*/*", "*", status, true),
            ("apps", "v1", "deployments/*", "*", status, true),
            ("*", "*", "*/status", "*", status, true),
            ("*", "*", "*/scale", "*", status, false),
            ("*", "*", "*", "Cluster", pod, false),
            ("*", "*", "*", "Cluster", node, true),
            ("*", "*", "*", "Namespaced", node, false),
        ] {
            let rule = json!({
                "operations": ["CREATE", "UPDATE"],
                "apiGroups": [groups],
                "apiVersions": [versions],
                "resources": [resources],
                "scope": scope,
            });
            let rule = AdmissionRule::parse(&rule);
            let (group, version, resource, subresource, request_scope) = subject;
            let subject = RuleInput {
                operation: "CREATE",
                group,
                version,
                resource,
                subresource,
                scope: request_scope,
            };
            assert_eq!(rule.matches(subject), expected, "{rule:?} {subject:?}");
            assert!(!rule.matches(RuleInput { operation: "DELETE", ..subject }));
        }
    }
}
