//! RBAC policy rules and the requests that they allow.
//!
//! Reference: Kubernetes pkg/apis/rbac/v1/evaluation_helpers.go.

use std::fmt;
use std::sync::Arc;

use kactor_json::Value;
use serde::{Deserialize, Serialize};

/// What a rule sees of a request for a resource.
#[derive(Debug, Clone, Copy)]
pub struct ResourceRequest<'a> {
    pub verb: &'a str,
    pub group: &'a str,
    pub resource: &'a str,
    pub subresource: Option<&'a str>,
    pub name: Option<&'a str>,
}

/// One rule of a Role or ClusterRole.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyRule {
    pub verbs: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    #[serde(rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
}

impl PolicyRule {
    /// Parses a role's rules. Malformed rules, which validation rejects anyway, are skipped.
    pub fn from_role(role: &Value) -> Vec<Arc<PolicyRule>> {
        let rules = role.get("rules").and_then(Value::as_array);
        rules
            .into_iter()
            .flatten()
            .filter_map(|it| PolicyRule::deserialize(it).ok())
            .map(Arc::new)
            .collect()
    }

    pub fn allows(&self, request: &ResourceRequest<'_>) -> bool {
        self.has_verb(request.verb)
            && self.has_name(request.name)
            && self.has_group(request.group)
            && self.has_resource(request)
    }

    pub fn allows_path(&self, verb: &str, path: &str) -> bool {
        self.has_verb(verb) && self.non_resource_urls.iter().any(|it| path_matches(it, path))
    }

    pub fn has_verb(&self, verb: &str) -> bool {
        list_allows(&self.verbs, verb)
    }

    pub fn has_group(&self, group: &str) -> bool {
        list_allows(&self.api_groups, group)
    }

    pub fn has_resource(&self, request: &ResourceRequest<'_>) -> bool {
        resource_matches(&self.resources, request.resource, request.subresource)
    }

    pub fn has_name(&self, name: Option<&str>) -> bool {
        self.resource_names.is_empty()
            || name.is_some_and(|name| self.resource_names.iter().any(|it| it == name))
    }
}

/// Formats a rule as in Kubernetes' error messages: `{APIGroups:[""], Resources:["pods"], Verbs:["get"]}`.
impl fmt::Display for PolicyRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = [
            ("APIGroups", &self.api_groups),
            ("Resources", &self.resources),
            ("ResourceNames", &self.resource_names),
            ("NonResourceURLs", &self.non_resource_urls),
            ("Verbs", &self.verbs),
        ];
        let formatted =
            fields.iter().filter(|(_, items)| !items.is_empty()).map(|(name, items)| {
                let quoted: Vec<String> = items.iter().map(|it| format!("{it:?}")).collect();
                format!("{name}:[{}]", quoted.join(" "))
            });
        write!(f, "{{{}}}", formatted.collect::<Vec<_>>().join(", "))
    }
}

fn list_allows(allowed: &[String], requested: &str) -> bool {
    allowed.iter().any(|it| it == "*" || it == requested)
}

fn resource_matches(allowed: &[String], resource: &str, subresource: Option<&str>) -> bool {
    allowed.iter().any(|it| {
        if it == "*" {
            return true;
        }
        match (it.split_once('/'), subresource) {
            // A signer name or a token audience is checked as a resource, and may contain a slash.
            (_, None) => it == resource,
            (Some((name, sub)), Some(requested)) => {
                (name == "*" || name == resource) && sub == requested
            }
            (None, Some(_)) => false,
        }
    })
}

pub fn path_matches(allowed: &str, path: &str) -> bool {
    match allowed.strip_suffix('*') {
        Some(prefix) => path.starts_with(prefix),
        None => allowed == path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(groups: &[&str], resources: &[&str], verbs: &[&str]) -> PolicyRule {
        let to_strings = |it: &[&str]| it.iter().map(|it| (*it).to_owned()).collect();
        PolicyRule {
            api_groups: to_strings(groups),
            resources: to_strings(resources),
            verbs: to_strings(verbs),
            ..PolicyRule::default()
        }
    }

    fn request<'a>(verb: &'a str, resource: &'a str, name: &'a str) -> ResourceRequest<'a> {
        let (resource, subresource) =
            resource.split_once('/').map_or((resource, None), |it| (it.0, Some(it.1)));
        let name = Some(name).filter(|it| !it.is_empty());
        ResourceRequest { verb, group: "", resource, subresource, name }
    }

    #[test]
    fn matches_lists_and_wildcards() {
        let mut named = rule(&[""], &["secrets"], &["get"]);
        named.resource_names = vec!["one".into()];
        for (rule, request, expected) in [
            (rule(&[""], &["pods"], &["get"]), request("get", "pods", "a"), true),
            (rule(&[""], &["pods"], &["get"]), request("list", "pods", ""), false),
            (rule(&["apps"], &["pods"], &["get"]), request("get", "pods", "a"), false),
            (rule(&["*"], &["*"], &["*"]), request("get", "pods/log", "a"), true),
            (rule(&[""], &["pods"], &["get"]), request("get", "pods/log", "a"), false),
            (rule(&[""], &["pods/log"], &["get"]), request("get", "pods/log", "a"), true),
            (rule(&[""], &["*/scale"], &["get"]), request("get", "pods/scale", "a"), true),
            (rule(&[""], &["pods/*"], &["get"]), request("get", "pods/log", "a"), false),
            (named.clone(), request("get", "secrets", "one"), true),
            (named.clone(), request("get", "secrets", "two"), false),
            (named, request("get", "secrets", ""), false),
        ] {
            assert_eq!(rule.allows(&request), expected, "{rule} {request:?}");
        }
    }

    #[test]
    fn resource_with_a_slash_matches_only_itself() {
        for (allowed, expected) in
            [("a.io/mesh", true), ("a.io", false), ("a.io/*", false), ("*/mesh", false)]
        {
            let is_allowed = resource_matches(&[allowed.to_owned()], "a.io/mesh", None);
            assert_eq!(is_allowed, expected, "{allowed}");
        }
    }

    #[test]
    fn paths_match_exactly_or_by_trailing_wildcard() {
        for (allowed, path, expected) in [
            ("*", "/healthz", true),
            ("/healthz", "/healthz", true),
            ("/healthz", "/healthz/ping", false),
            ("/healthz/*", "/healthz/ping", true),
            ("/api/*", "/apis", false),
        ] {
            assert_eq!(path_matches(allowed, path), expected, "{allowed} {path}");
        }
    }
}
