//! Checks for host access: namespaces, paths, ports, processes, and probes that target another host.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_objects::json;

use super::{Offenders, PodRef, SecurityViolation, format_containers, plural, quoted};

pub(super) fn check_host_namespaces(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    let shared: Vec<String> = ["hostNetwork", "hostPID", "hostIPC"]
        .into_iter()
        .filter(|it| json::is_true(pod.spec, it))
        .map(|it| format!("{it}=true"))
        .collect();
    (!shared.is_empty())
        .then(|| SecurityViolation { reason: "host namespaces", detail: shared.join(", ") })
}

pub(super) fn check_host_path_volumes(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    let volume_names: Vec<&str> = json::list(pod.spec, "volumes")
        .iter()
        .filter(|it| !json::get(it, "hostPath").is_null())
        .map(|it| json::text(it, "name"))
        .collect();
    let volumes = plural("volume", "volumes", volume_names.len());
    if volume_names.is_empty() {
        return None;
    }
    let detail = format!("{volumes} {}", quoted(&volume_names));
    Some(SecurityViolation { reason: "hostPath volumes", detail })
}

pub(super) fn check_host_ports(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    let host_ports = |container: &Value| -> Vec<i64> {
        let ports = json::list(container, "ports").iter();
        ports.filter_map(|it| json::integer(it, "hostPort")).filter(|it| *it != 0).collect()
    };
    let offenders = pod.containers_where(|it| !host_ports(it).is_empty());
    // Sorted as strings, like upstream.
    let used_ports: BTreeSet<String> =
        pod.containers().flat_map(host_ports).map(|it| it.to_string()).collect();
    if offenders.is_empty() {
        return None;
    }
    let detail = format!(
        "{} {} {} {}",
        format_containers(&offenders),
        plural("uses", "use", offenders.len()),
        plural("hostPort", "hostPorts", used_ports.len()),
        used_ports.into_iter().collect::<Vec<_>>().join(", "),
    );
    Some(SecurityViolation { reason: "hostPort", detail })
}

/// A probe or lifecycle hook with a `host` makes the kubelet connect to that host.
pub(super) fn check_probe_hosts(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    const HANDLER_PATHS: [&str; 5] = [
        "livenessProbe",
        "readinessProbe",
        "startupProbe",
        "lifecycle.postStart",
        "lifecycle.preStop",
    ];
    fn hosts(container: &Value) -> Vec<&str> {
        let handlers = HANDLER_PATHS.iter().map(|it| json::get(container, it));
        let hosts = handlers
            .flat_map(|it| ["httpGet.host", "tcpSocket.host"].map(|path| json::text(it, path)));
        hosts.filter(|it| !it.is_empty()).collect()
    }
    let offenders: BTreeSet<&str> =
        pod.containers_where(|it| !hosts(it).is_empty()).into_iter().collect();
    let target_hosts: BTreeSet<&str> = pod.containers().flat_map(hosts).collect();
    if offenders.is_empty() {
        return None;
    }
    let detail = format!(
        "{} {} {} {}",
        format_containers(&offenders.iter().copied().collect::<Vec<_>>()),
        plural("uses", "use", offenders.len()),
        plural("probe or lifecycle host", "probe or lifecycle hosts", target_hosts.len()),
        quoted(&target_hosts),
    );
    Some(SecurityViolation { reason: "probe or lifecycle host", detail })
}

/// Checks for Windows host processes.
pub(super) fn check_windows_host_process(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    let is_host_process =
        |it: &Value| json::is_true(it, "securityContext.windowsOptions.hostProcess");
    let requirement = "must not set securityContext.windowsOptions.hostProcess=true";
    Offenders::find(pod, is_host_process).violation("hostProcess", requirement)
}
