//! Checks for privileged containers, capabilities and privilege escalation.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_objects::json;

use super::{PodRef, SecurityViolation, format_containers, quoted};

/// The capabilities that container runtimes grant by default.
const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

pub(super) fn check_privileged(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    let offenders = pod.containers_where(|it| json::is_true(it, "securityContext.privileged"));
    if offenders.is_empty() {
        return None;
    }
    let detail =
        format!("{} must not set securityContext.privileged=true", format_containers(&offenders));
    Some(SecurityViolation { reason: "privileged", detail })
}

pub(super) fn check_added_capabilities(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    let detail = disallowed_additions(pod, &DEFAULT_CAPABILITIES)?;
    Some(SecurityViolation { reason: "non-default capabilities", detail })
}

/// Containers must drop `ALL` and may add only `NET_BIND_SERVICE`.
pub(super) fn check_restricted_capabilities(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    let not_dropping = pod.containers_where(|it| !capabilities(it, "drop").any(|it| it == "ALL"));
    let drop_detail = (!not_dropping.is_empty()).then(|| {
        format!(
            "{} must set securityContext.capabilities.drop=[\"ALL\"]",
            format_containers(&not_dropping)
        )
    });
    let add_detail = disallowed_additions(pod, &["NET_BIND_SERVICE"]);
    let details: Vec<String> = drop_detail.into_iter().chain(add_detail).collect();
    (!details.is_empty()).then(|| SecurityViolation {
        reason: "unrestricted capabilities",
        detail: details.join("; "),
    })
}

pub(super) fn check_restricted_capabilities_on_linux(
    pod: &PodRef<'_>,
) -> Option<SecurityViolation> {
    if pod.is_windows() { None } else { check_restricted_capabilities(pod) }
}

pub(super) fn check_privilege_escalation(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    const FIELD: &str = "securityContext.allowPrivilegeEscalation";
    let offenders = pod.containers_where(|it| json::get(it, FIELD) != &Value::Bool(false));
    if offenders.is_empty() {
        return None;
    }
    let detail = format!("{} must set {FIELD}=false", format_containers(&offenders));
    Some(SecurityViolation { reason: "allowPrivilegeEscalation != false", detail })
}

pub(super) fn check_privilege_escalation_on_linux(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    if pod.is_windows() { None } else { check_privilege_escalation(pod) }
}

fn capabilities<'a>(container: &'a Value, list: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let capabilities = json::get(container, "securityContext.capabilities");
    json::list(capabilities, list).iter().filter_map(Value::as_str)
}

fn disallowed_additions(pod: &PodRef<'_>, permitted: &[&str]) -> Option<String> {
    let adds_disallowed = |it: &Value| capabilities(it, "add").any(|it| !permitted.contains(&it));
    let offenders = pod.containers_where(adds_disallowed);
    let added = pod.containers().flat_map(|it| capabilities(it, "add"));
    let added: BTreeSet<&str> = added.filter(|it| !permitted.contains(it)).collect();
    (!offenders.is_empty()).then(|| {
        format!(
            "{} must not include {} in securityContext.capabilities.add",
            format_containers(&offenders),
            quoted(&added)
        )
    })
}
