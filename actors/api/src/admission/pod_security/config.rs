//! Parses a PodSecurityConfiguration: the policy of namespaces without labels, and what is exempt from all policies.
//!
//! Reference: k8s.io/pod-security-admission admission/api.

use std::collections::BTreeSet;

use kactor_objects::{FieldError, names};

use super::policy::{self, LevelVersion, PodSecurityPolicy};
use crate::config_file::{ConfigErrors, ConfigNode};

/// All versions have the same fields.
const API_VERSIONS: [&str; 3] = [
    "pod-security.admission.config.k8s.io/v1",
    "pod-security.admission.config.k8s.io/v1beta1",
    "pod-security.admission.config.k8s.io/v1alpha1",
];
const KIND: &str = "PodSecurityConfiguration";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PodSecurityConfig {
    pub(super) defaults: PodSecurityPolicy,
    pub(super) exempt_namespaces: BTreeSet<String>,
    pub(super) exempt_users: BTreeSet<String>,
    pub(super) exempt_runtime_classes: BTreeSet<String>,
}

impl PodSecurityConfig {
    pub fn parse(node: &ConfigNode<'_>, errors: &mut ConfigErrors) -> Self {
        node.check_fields(&["apiVersion", "kind", "defaults", "exemptions"], errors);
        for (field, supported) in
            [("apiVersion", API_VERSIONS.as_slice()), ("kind", [KIND].as_slice())]
        {
            let actual = node.string(field, errors);
            if !supported.contains(&actual.as_str()) {
                errors.add(FieldError::not_supported(node.path.child(field), actual, supported));
            }
        }
        let (defaults, exemptions) = (node.child("defaults"), node.child("exemptions"));
        let fields =
            ["enforce", "enforce-version", "audit", "audit-version", "warn", "warn-version"];
        defaults.check_fields(&fields, errors);
        exemptions.check_fields(&["usernames", "namespaces", "runtimeClasses"], errors);
        let check_user = |name: &str| {
            Vec::from_iter(name.is_empty().then(|| "username must not be empty".to_owned()))
        };
        Self {
            defaults: PodSecurityPolicy {
                enforce: parse_mode(&defaults, "enforce", errors),
                audit: parse_mode(&defaults, "audit", errors),
                warn: parse_mode(&defaults, "warn", errors),
            },
            exempt_namespaces: parse_names(&exemptions, "namespaces", names::dns1123_label, errors),
            exempt_users: parse_names(&exemptions, "usernames", check_user, errors),
            exempt_runtime_classes: parse_names(
                &exemptions,
                "runtimeClasses",
                names::dns1123_subdomain,
                errors,
            ),
        }
    }

    /// Returns `None` for the default configuration.
    pub fn describe(&self) -> Option<String> {
        let PodSecurityPolicy { enforce, audit, warn } = self.defaults;
        let mut parts = vec![format!("PodSecurity enforce={enforce} audit={audit} warn={warn}")];
        for (field, names) in [
            ("namespaces", &self.exempt_namespaces),
            ("usernames", &self.exempt_users),
            ("runtimeClasses", &self.exempt_runtime_classes),
        ] {
            parts.extend(names.iter().map(|it| format!("exempt-{field}={it}")));
        }
        (*self != Self::default()).then(|| parts.join(" "))
    }
}

fn parse_mode(defaults: &ConfigNode<'_>, mode: &str, errors: &mut ConfigErrors) -> LevelVersion {
    let mut parsed = LevelVersion::default();
    let version_field = format!("{mode}-version");
    let (level, version) = (defaults.string(mode, errors), defaults.string(&version_field, errors));
    match policy::parse_level(&level) {
        Some(it) => parsed.level = it,
        None if level.is_empty() => {}
        None => {
            errors.add(FieldError::invalid(defaults.path.child(mode), level, policy::INVALID_LEVEL))
        }
    }
    match policy::parse_version(&version) {
        Some(it) => parsed.version = it,
        None if version.is_empty() => {}
        None => {
            let path = defaults.path.child(&version_field);
            errors.add(FieldError::invalid(path, version, policy::INVALID_VERSION));
        }
    }
    parsed
}

fn parse_names(
    exemptions: &ConfigNode<'_>,
    field: &str,
    check: fn(&str) -> Vec<String>,
    errors: &mut ConfigErrors,
) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (index, name) in exemptions.strings(field, errors).into_iter().enumerate() {
        let (path, problems) = (exemptions.path.child(field).index(index), check(&name));
        if !problems.is_empty() {
            errors.add(FieldError::invalid(path, name, problems.join(", ")));
        } else if let Some(duplicate) = names.replace(name) {
            errors.add(FieldError::duplicate(path, duplicate));
        }
    }
    names
}
