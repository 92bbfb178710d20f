//! The `audit.k8s.io/v1` Policy: which requests are logged, and in how much detail. The first matching rule applies.
//!
//! Reference: k8s.io/apiserver pkg/audit/policy and pkg/apis/audit/validation.

use kactor_json::Value;
use kactor_objects::field_error::{FieldError, FieldPath};
use kactor_objects::names;

use super::{AuditRecord, AuditStage, event};
use crate::config_file::{self, ConfigError, ConfigErrors, ConfigNode};
use crate::request::Resource;

/// How much of a request is logged. Each level includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AuditLevel {
    None,
    Metadata,
    Request,
    RequestResponse,
}

impl AuditLevel {
    const ALL: [Self; 4] = [Self::None, Self::Metadata, Self::Request, Self::RequestResponse];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "None",
            Self::Metadata => "Metadata",
            Self::Request => "Request",
            Self::RequestResponse => "RequestResponse",
        }
    }
}

/// The audit settings for one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RequestAuditConfig {
    pub level: AuditLevel,
    pub omits_managed_fields: bool,
}

#[derive(Debug)]
pub struct AuditPolicy {
    rules: Vec<AuditRule>,
    omit_stages: Vec<AuditStage>,
    omits_managed_fields: bool,
}

/// One rule of the policy. An empty list matches everything.
#[derive(Debug)]
struct AuditRule {
    level: AuditLevel,
    users: Vec<String>,
    groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<GroupResources>,
    namespaces: Vec<String>,
    non_resource_urls: Vec<String>,
    omit_stages: Vec<AuditStage>,
    omits_managed_fields: Option<bool>,
}

#[derive(Debug)]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    names: Vec<String>,
}

impl AuditPolicy {
    /// Parses a policy file.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let json = config_file::parse(text, "audit.k8s.io/v1", "Policy")?;
        let (root, mut errors) = (ConfigNode::root(&json), ConfigErrors::default());
        let fields = ["apiVersion", "kind", "metadata", "rules", "omitStages", "omitManagedFields"];
        root.check_fields(&fields, &mut errors);
        let rules = root.items("rules", &mut errors);
        if rules.is_empty() {
            let detail = "an audit policy needs at least one rule";
            errors.add(FieldError::required(FieldPath::new("rules"), detail));
        }
        let policy = Self {
            rules: rules.iter().map(|it| AuditRule::parse(it, &mut errors)).collect(),
            omit_stages: parse_stages(&root, &mut errors),
            omits_managed_fields: root.boolean("omitManagedFields", &mut errors).unwrap_or(false),
        };
        errors.finish(policy)
    }

    /// Returns the event to log for this stage, if any.
    pub fn event(&self, record: &AuditRecord<'_>) -> Option<Value> {
        self.evaluate(record).map(|config| event::build_event(record, config))
    }

    fn evaluate(&self, record: &AuditRecord<'_>) -> Option<RequestAuditConfig> {
        let rule = self.rules.iter().find(|it| it.matches(record))?;
        let omitted = self.omit_stages.contains(&record.stage)
            || rule.omit_stages.contains(&record.stage)
            || rule.level == AuditLevel::None;
        let omits_managed_fields = rule.omits_managed_fields.unwrap_or(self.omits_managed_fields);
        (!omitted).then_some(RequestAuditConfig { level: rule.level, omits_managed_fields })
    }
}

impl AuditRule {
    fn parse(node: &ConfigNode<'_>, errors: &mut ConfigErrors) -> Self {
        let fields = [
            "level",
            "users",
            "userGroups",
            "verbs",
            "resources",
            "namespaces",
            "nonResourceURLs",
            "omitStages",
            "omitManagedFields",
        ];
        node.check_fields(&fields, errors);
        let resources = node.items("resources", errors);
        let rule = Self {
            level: parse_level(node, errors),
            users: node.strings("users", errors),
            groups: node.strings("userGroups", errors),
            verbs: node.strings("verbs", errors),
            resources: resources.iter().map(|it| GroupResources::parse(it, errors)).collect(),
            namespaces: node.strings("namespaces", errors),
            non_resource_urls: node.strings("nonResourceURLs", errors),
            omit_stages: parse_stages(node, errors),
            omits_managed_fields: node.boolean("omitManagedFields", errors),
        };
        rule.check_urls(&node.path.child("nonResourceURLs"), errors);
        rule
    }

    fn check_urls(&self, path: &FieldPath, errors: &mut ConfigErrors) {
        for (index, url) in self.non_resource_urls.iter().enumerate().filter(|(_, it)| *it != "*") {
            let detail = match url.strip_suffix('*').unwrap_or(url) {
                it if !it.starts_with('/') => {
                    "non-resource URL rules must begin with a '/' character"
                }
                it if it.contains('*') => {
                    "non-resource URL wildcards '*' must be the final character of the rule"
                }
                _ => continue,
            };
            errors.add(FieldError::invalid(path.index(index), url.as_str(), detail));
        }
        let is_resource_rule = !self.resources.is_empty() || !self.namespaces.is_empty();
        if is_resource_rule && !self.non_resource_urls.is_empty() {
            let detail = "rules cannot apply to both regular resources and non-resource URLs";
            errors.add(FieldError::invalid(path.clone(), self.non_resource_urls.clone(), detail));
        }
    }

    /// Matches the authenticated user, not the impersonated one.
    fn matches(&self, record: &AuditRecord<'_>) -> bool {
        let caller = record.caller;
        let user = caller.impersonator.as_ref().unwrap_or(&caller.user);
        let list_matches =
            |list: &[String], it: &str| list.is_empty() || list.iter().any(|entry| entry == it);
        if !list_matches(&self.users, &user.name) || !list_matches(&self.verbs, record.verb) {
            return false;
        }
        if !self.groups.is_empty() && !self.groups.iter().any(|it| user.is_in_group(it)) {
            return false;
        }
        let is_resource_rule = !self.resources.is_empty() || !self.namespaces.is_empty();
        match record.resource {
            Some(it) if is_resource_rule => {
                list_matches(&self.namespaces, it.namespace.as_deref().unwrap_or_default())
                    && (self.resources.is_empty()
                        || self.resources.iter().any(|entry| entry.matches(it)))
            }
            None if !is_resource_rule && !self.non_resource_urls.is_empty() => {
                let uri = caller.origin.as_ref().map_or("", |it| it.uri.as_str());
                let path = uri.split('?').next().unwrap_or_default();
                self.non_resource_urls.iter().any(|it| match it.strip_suffix('*') {
                    Some(prefix) => path.starts_with(prefix),
                    None => path == it,
                })
            }
            _ => !is_resource_rule && self.non_resource_urls.is_empty(),
        }
    }
}

impl GroupResources {
    fn parse(node: &ConfigNode<'_>, errors: &mut ConfigErrors) -> Self {
        node.check_fields(&["group", "resources", "resourceNames"], errors);
        let parsed = Self {
            group: node.string("group", errors),
            resources: node.strings("resources", errors),
            names: node.strings("resourceNames", errors),
        };
        if !parsed.group.is_empty() {
            let problems = names::dns1123_subdomain(&parsed.group);
            let path = node.path.child("group");
            FieldError::each_invalid(&path, &parsed.group, problems)
                .into_iter()
                .for_each(|it| errors.add(it));
        }
        if !parsed.names.is_empty() && parsed.resources.is_empty() {
            let detail = "using resourceNames requires at least one resource";
            let path = node.path.child("resourceNames");
            errors.add(FieldError::invalid(path, parsed.names.clone(), detail));
        }
        parsed
    }

    /// Matches patterns such as `pods`, `pods/log`, `pods/*`, `*/scale` and `*`.
    fn matches(&self, requested: &Resource) -> bool {
        if self.group != requested.group {
            return false;
        }
        let name = requested.name.as_deref().unwrap_or_default();
        if !self.names.is_empty() && !self.names.iter().any(|it| it == name) {
            return false;
        }
        let requested_subresource = requested.subresource.as_deref();
        let is_match = |it: &String| match it.split_once('/') {
            None => it == "*" || (requested_subresource.is_none() && *it == requested.resource),
            Some(("*", subresource)) => requested_subresource == Some(subresource),
            Some((resource, "*")) => resource == requested.resource,
            Some((resource, subresource)) => {
                resource == requested.resource && requested_subresource == Some(subresource)
            }
        };
        self.resources.is_empty() || self.resources.iter().any(is_match)
    }
}

fn parse_level(rule: &ConfigNode<'_>, errors: &mut ConfigErrors) -> AuditLevel {
    let (name, path) = (rule.string("level", errors), rule.path.child("level"));
    if let Some(level) = AuditLevel::ALL.into_iter().find(|it| it.as_str() == name) {
        return level;
    }
    errors.add(match name.as_str() {
        "" => FieldError::required(path, ""),
        _ => FieldError::not_supported(path, name, &AuditLevel::ALL.map(AuditLevel::as_str)),
    });
    AuditLevel::None
}

fn parse_stages(node: &ConfigNode<'_>, errors: &mut ConfigErrors) -> Vec<AuditStage> {
    let mut stages = Vec::new();
    for (index, name) in node.strings("omitStages", errors).into_iter().enumerate() {
        match AuditStage::ALL.into_iter().find(|it| it.as_str() == name) {
            Some(stage) => stages.push(stage),
            None => {
                let path = node.path.child("omitStages").index(index);
                let supported = AuditStage::ALL.map(AuditStage::as_str);
                errors.add(FieldError::not_supported(path, name, &supported));
            }
        }
    }
    stages
}

#[cfg(test)]
mod tests;
