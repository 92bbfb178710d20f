//! The Pod Security Standards as a table: what each rule forbids, at which level, and since which version.
//!
//! A rule is a pure function from a pod or a template to a violation, with upstream's wording. To add a rule, write a
//! function in its group's file and add an entry here. Reference: k8s.io/pod-security-admission policy/ of 1.36.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_objects::json;

use super::policy::{LevelVersion, PolicyVersion, SecurityLevel};

mod host;
mod kernel;
mod privileges;
mod profiles;
mod user;
mod volumes;

/// The metadata and spec of a pod or a pod template.
#[derive(Debug, Clone, Copy)]
pub(super) struct PodRef<'a> {
    pub metadata: &'a Value,
    pub spec: &'a Value,
}

/// A violation of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SecurityViolation {
    pub reason: &'static str,
    /// The offending containers, fields and values. Printed in parentheses after the reason.
    pub detail: String,
}

type Rule = fn(&PodRef<'_>) -> Option<SecurityViolation>;

/// A check with its rule for each policy version.
struct SecurityCheck {
    id: &'static str,
    level: SecurityLevel,
    /// Pairs of the first minor version and the rule that applies from then on, oldest first.
    versioned_rules: &'static [(u32, Rule)],
    /// The less strict baseline check that this one overrides.
    overrides: Option<&'static str>,
}

impl SecurityCheck {
    fn rule_for(&self, version: PolicyVersion) -> Option<Rule> {
        let applies = |(minor, _): &&(u32, Rule)| PolicyVersion::Minor(*minor) <= version;
        self.versioned_rules.iter().rev().find(applies).map(|(_, rule)| *rule)
    }
}

const fn baseline(id: &'static str, versioned_rules: &'static [(u32, Rule)]) -> SecurityCheck {
    SecurityCheck { id, level: SecurityLevel::Baseline, versioned_rules, overrides: None }
}

const fn restricted(
    id: &'static str,
    versioned_rules: &'static [(u32, Rule)],
    overrides: Option<&'static str>,
) -> SecurityCheck {
    SecurityCheck { id, level: SecurityLevel::Restricted, versioned_rules, overrides }
}

/// All checks, in reporting order: by level, then by ID.
static CHECKS: &[SecurityCheck] = &[
    baseline("appArmorProfile", &[(0, profiles::check_app_armor)]),
    baseline("capabilities_baseline", &[(0, privileges::check_added_capabilities)]),
    baseline("hostNamespaces", &[(0, host::check_host_namespaces)]),
    baseline("hostPathVolumes", &[(0, host::check_host_path_volumes)]),
    baseline("hostPorts", &[(0, host::check_host_ports)]),
    baseline("hostProbesAndHostLifecycle", &[(34, host::check_probe_hosts)]),
    baseline("privileged", &[(0, privileges::check_privileged)]),
    baseline(
        "procMount",
        &[(0, kernel::check_proc_mount), (35, kernel::check_proc_mount_unless_user_namespace)],
    ),
    baseline(
        "seLinuxOptions",
        &[(0, profiles::check_selinux), (31, profiles::check_selinux_since_1_31)],
    ),
    baseline(
        "seccompProfile_baseline",
        &[(0, profiles::check_seccomp_annotations), (19, profiles::check_seccomp)],
    ),
    baseline(
        "sysctls",
        &[
            (0, kernel::check_sysctls),
            (27, kernel::check_sysctls_since_1_27),
            (29, kernel::check_sysctls_since_1_29),
            (32, kernel::check_sysctls_since_1_32),
        ],
    ),
    baseline("windowsHostProcess", &[(0, host::check_windows_host_process)]),
    restricted(
        "allowPrivilegeEscalation",
        &[
            (8, privileges::check_privilege_escalation),
            (25, privileges::check_privilege_escalation_on_linux),
        ],
        None,
    ),
    restricted(
        "capabilities_restricted",
        &[
            (22, privileges::check_restricted_capabilities),
            (25, privileges::check_restricted_capabilities_on_linux),
        ],
        Some("capabilities_baseline"),
    ),
    restricted("procMount_restricted", &[(35, kernel::check_proc_mount)], Some("procMount")),
    restricted("restrictedVolumes", &[(0, volumes::check_volume_types)], Some("hostPathVolumes")),
    restricted(
        "runAsNonRoot",
        &[
            (0, user::check_run_as_non_root),
            (35, user::check_run_as_non_root_unless_user_namespace),
        ],
        None,
    ),
    restricted(
        "runAsUser",
        &[(23, user::check_run_as_user), (35, user::check_run_as_user_unless_user_namespace)],
        None,
    ),
    restricted(
        "seccompProfile_restricted",
        &[(19, profiles::check_seccomp_required), (25, profiles::check_seccomp_required_on_linux)],
        Some("seccompProfile_baseline"),
    ),
];

/// Returns all of the pod's violations of a level at a version.
pub(super) fn evaluate(policy: LevelVersion, pod: &PodRef<'_>) -> Vec<SecurityViolation> {
    let active: Vec<(&SecurityCheck, Rule)> = CHECKS
        .iter()
        .filter(|it| it.level <= policy.level)
        .filter_map(|it| it.rule_for(policy.version).map(|rule| (it, rule)))
        .collect();
    let overridden: Vec<&str> = active.iter().filter_map(|(it, _)| it.overrides).collect();
    active
        .iter()
        .filter(|(it, _)| !overridden.contains(&it.id))
        .filter_map(|(_, rule)| rule(pod))
        .collect()
}

/// Formats violations with their details: `host namespaces (hostNetwork=true), privileged (…)`.
pub(super) fn format_details(violations: &[SecurityViolation]) -> String {
    let format_violation = |it: &SecurityViolation| match it.detail.as_str() {
        "" => it.reason.to_owned(),
        detail => format!("{} ({detail})", it.reason),
    };
    violations.iter().map(format_violation).collect::<Vec<_>>().join(", ")
}

/// Formats only the reasons of violations: `host namespaces, privileged`.
pub(super) fn format_reasons(violations: &[SecurityViolation]) -> String {
    violations.iter().map(|it| it.reason).collect::<Vec<_>>().join(", ")
}

impl<'a> PodRef<'a> {
    /// Returns init containers, containers and ephemeral containers, in that order.
    fn containers(&self) -> impl Iterator<Item = &'a Value> + use<'a> {
        let spec = self.spec;
        ["initContainers", "containers", "ephemeralContainers"]
            .into_iter()
            .flat_map(move |list| json::list(spec, list))
    }

    /// Returns the names of the containers that match the predicate.
    fn containers_where(&self, predicate: impl Fn(&Value) -> bool) -> Vec<&'a str> {
        self.containers().filter(|it| predicate(it)).map(|it| json::text(it, "name")).collect()
    }

    /// Whether this is a Windows pod, in which validation rejects Linux-only fields.
    fn is_windows(&self) -> bool {
        json::text(self.spec, "os.name") == "windows"
    }

    /// Whether the pod has its own user namespace, in which root is unprivileged on the host.
    fn has_user_namespace(&self) -> bool {
        json::get(self.spec, "hostUsers") == &Value::Bool(false)
    }
}

/// The pod and containers that set a forbidden value.
#[derive(Default)]
struct Offenders<'a> {
    /// Set if the pod-level security context is an offender.
    pod: Option<&'static str>,
    containers: Vec<&'a str>,
}

impl<'a> Offenders<'a> {
    /// Applies the predicate to the pod spec and to each container.
    fn find(pod: &PodRef<'a>, predicate: impl Fn(&Value) -> bool) -> Self {
        Self {
            pod: predicate(pod.spec).then_some("pod"),
            containers: pod.containers_where(predicate),
        }
    }

    /// Describes the offenders: `pod`, `containers "a", "b"`.
    fn descriptions(&self) -> Vec<String> {
        let containers = (!self.containers.is_empty()).then(|| format_containers(&self.containers));
        self.pod.map(str::to_owned).into_iter().chain(containers).collect()
    }

    /// Returns a violation with the detail `pod and container "a" …`, if there are any offenders.
    fn violation(&self, reason: &'static str, requirement: &str) -> Option<SecurityViolation> {
        let offenders = self.descriptions();
        let detail = format!("{} {requirement}", offenders.join(" and "));
        (!offenders.is_empty()).then_some(SecurityViolation { reason, detail })
    }
}

/// Formats container names: `container "a"` or `containers "a", "b"`.
fn format_containers(names: &[&str]) -> String {
    format!("{} {}", plural("container", "containers", names.len()), quoted(names))
}

fn plural(one: &'static str, many: &'static str, n: usize) -> &'static str {
    if n == 1 { one } else { many }
}

/// Quotes the items and joins them: `"a", "b"`.
fn quoted<T: AsRef<str>>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|it| format!("\"{}\"", it.as_ref())).collect();
    items.join(", ")
}

/// Returns the strings that `extract` finds in the pod spec and its containers, sorted and deduplicated.
fn collect_values<'a>(
    pod: &PodRef<'a>,
    extract: impl Fn(&'a Value) -> Vec<&'a str>,
) -> BTreeSet<&'a str> {
    std::iter::once(pod.spec).chain(pod.containers()).flat_map(extract).collect()
}

#[cfg(test)]
mod tests;
