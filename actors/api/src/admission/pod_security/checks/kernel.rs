//! Checks for kernel access: `procMount` (which can unmask paths in /proc) and sysctls.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_objects::json;

use super::{PodRef, SecurityViolation, format_containers, quoted};

pub(super) fn check_proc_mount(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    fn non_default(container: &Value) -> Option<&str> {
        let mount = json::get(container, "securityContext.procMount").as_str()?;
        (mount != "Default").then_some(mount)
    }
    let offenders = pod.containers_where(|it| non_default(it).is_some());
    let mounts: BTreeSet<&str> = pod.containers().filter_map(non_default).collect();
    if offenders.is_empty() {
        return None;
    }
    let detail = format!(
        "{} must not set securityContext.procMount to {}",
        format_containers(&offenders),
        quoted(&mounts)
    );
    Some(SecurityViolation { reason: "procMount", detail })
}

pub(super) fn check_proc_mount_unless_user_namespace(
    pod: &PodRef<'_>,
) -> Option<SecurityViolation> {
    if pod.has_user_namespace() { None } else { check_proc_mount(pod) }
}

/// Namespaced sysctls. Each version of the Pod Security Standards also allows those of earlier versions.
const SAFE_SYSCTLS: [&str; 5] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_unprivileged_port_start",
];
const SAFE_SINCE_1_27: [&str; 1] = ["net.ipv4.ip_local_reserved_ports"];
const SAFE_SINCE_1_29: [&str; 4] = [
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
];
const SAFE_SINCE_1_32: [&str; 2] = ["net.ipv4.tcp_rmem", "net.ipv4.tcp_wmem"];

pub(super) fn check_sysctls(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    unsafe_sysctls(pod, &[&SAFE_SYSCTLS])
}

pub(super) fn check_sysctls_since_1_27(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    unsafe_sysctls(pod, &[&SAFE_SYSCTLS, &SAFE_SINCE_1_27])
}

pub(super) fn check_sysctls_since_1_29(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    unsafe_sysctls(pod, &[&SAFE_SYSCTLS, &SAFE_SINCE_1_27, &SAFE_SINCE_1_29])
}

pub(super) fn check_sysctls_since_1_32(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    unsafe_sysctls(pod, &[&SAFE_SYSCTLS, &SAFE_SINCE_1_27, &SAFE_SINCE_1_29, &SAFE_SINCE_1_32])
}

fn unsafe_sysctls(pod: &PodRef<'_>, safe: &[&[&str]]) -> Option<SecurityViolation> {
    let forbidden: Vec<&str> = json::list(pod.spec, "securityContext.sysctls")
        .iter()
        .map(|it| json::text(it, "name"))
        .filter(|name| !safe.iter().any(|it| it.contains(name)))
        .collect();
    (!forbidden.is_empty())
        .then(|| SecurityViolation { reason: "forbidden sysctls", detail: forbidden.join(", ") })
}
