//! Sysctl admission: a pod may set only sysctls that affect nothing outside the pod.
//!
//! Upstream: the kubelet's sysctl allowlist, `SafeSysctlAllowlist`, whose messages are reused.

use crate::container_spec::sysctl_name;
use crate::spec::Pod;
use crate::termination::TerminationReason;

/// The allowed sysctls. All are namespaced, and none can consume significant node resources.
const SAFE_SYSCTLS: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// Rejects a pod whose sysctls would affect the host.
pub fn admit(pod: &Pod) -> Result<(), TerminationReason> {
    let mut requested = pod.spec.security_context.sysctls.iter();
    let Some(reason) = requested.find_map(|it| forbidden_reason(pod, &sysctl_name(&it.name)))
    else {
        return Ok(());
    };
    let message = format!("Pod was rejected: forbidden sysctl: {reason}");
    Err(TerminationReason { reason: "SysctlForbidden".to_owned(), message })
}

fn forbidden_reason(pod: &Pod, name: &str) -> Option<String> {
    if !SAFE_SYSCTLS.contains(&name) {
        return Some(format!("\"{name}\" not allowlisted"));
    }
    let (uses_host_namespace, namespace) = match name.starts_with("net.") {
        true => (pod.spec.host_network, "Net"),
        false => (pod.spec.host_ipc, "IPC"),
    };
    uses_host_namespace.then(|| format!("\"{name}\" not allowed with host {namespace} enabled"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_unsafe_sysctls_with_upstream_message() {
        let port = "net.ipv4.ip_unprivileged_port_start";
        for (name, extra_spec, expected) in [
            (port, "", None),
            ("net/ipv4/tcp_syncookies", "", None),
            ("kernel.shm_rmid_forced", r#","hostNetwork":true"#, None),
            ("kernel.msgmax", "", Some("\"kernel.msgmax\" not allowlisted")),
            (
                port,
                r#","hostNetwork":true"#,
                Some("\"net.ipv4.ip_unprivileged_port_start\" not allowed with host Net enabled"),
            ),
            (
                "kernel.shm_rmid_forced",
                r#","hostIPC":true"#,
                Some("\"kernel.shm_rmid_forced\" not allowed with host IPC enabled"),
            ),
        ] {
            let json = format!(
                r#"{{"metadata":{{"uid":"u"}},"spec":{{"containers":[{{"name":"a"}}],"securityContext":{{"sysctls":[{{"name":"{name}","value":"1"}}]}}{extra_spec}}}}}"#
            );
            let rejection = admit(&crate::spec::parse(json.as_bytes()).unwrap()).err();
            assert!(rejection.iter().all(|it| it.reason == "SysctlForbidden"));
            let expected = expected.map(|it| format!("Pod was rejected: forbidden sysctl: {it}"));
            assert_eq!(rejection.map(|it| it.message), expected);
        }
    }
}
