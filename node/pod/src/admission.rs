//! Kubelet admission: the node's final check of a pod after the scheduler's. This module performs no I/O.
//!
//! Upstream: the kubelet's lifecycle predicates. A rejected pod becomes `Failed` with reason `OutOfcpu`, `OutOfmemory`,
//! `OutOfpods`, `NodePorts`, `SysctlForbidden` or `PodOSNotSupported`, and its controller creates a replacement.

use kactor_json::Value;
use kactor_model::well_known::OS_LABEL;

use crate::requests::{ResourceAmounts, pod_requests};
use crate::spec::Pod;
use crate::termination::TerminationReason;

pub mod placement;
pub mod sysctls;

/// Whether the pod is in a terminal phase and no longer uses resources.
pub fn is_terminal(status: &Value) -> bool {
    matches!(status["phase"].as_str(), Some("Succeeded" | "Failed"))
}

/// Admits the pod or returns why it is rejected. `others` are the node's other pods.
pub fn admit(
    pod: &Pod,
    others: &[&Pod],
    allocatable: ResourceAmounts,
    unsafe_sysctls: &[sysctls::SysctlPattern],
) -> Result<(), TerminationReason> {
    admit_os(pod)?;
    sysctls::admit(pod, unsafe_sysctls)?;
    let used = others
        .iter()
        .map(|it| pod_requests(it))
        .fold(ResourceAmounts::default(), ResourceAmounts::plus);
    admit_resources(pod, used, allocatable)?;
    let mut used_ports = others.iter().flat_map(|it| host_ports(it));
    if used_ports.any(|it| host_ports(pod).any(|port| ports_conflict(port, it))) {
        let message = "Pod was rejected: Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";
        return Err(TerminationReason {
            reason: "NodePorts".to_owned(),
            message: message.to_owned(),
        });
    }
    Ok(())
}

/// Checks the pod's OS requirements, which the scheduler ignores.
fn admit_os(pod: &Pod) -> Result<(), TerminationReason> {
    let reject = |reason: &str, cause: String| {
        Err(TerminationReason {
            reason: reason.to_owned(),
            message: format!("Pod was rejected: {cause}"),
        })
    };
    if let Some(os) = pod.spec.os.as_ref().filter(|it| it.name != "linux") {
        let cause = format!("spec.os.name is {}, and this node runs linux", os.name);
        return reject("PodOSNotSupported", cause);
    }
    if pod.metadata.labels.get(OS_LABEL).is_some_and(|it| it != "linux") {
        let cause = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";
        return reject("PodOSSelectorNodeLabelDoesNotMatch", cause.to_owned());
    }
    Ok(())
}

/// A host port: address, protocol and port number.
type HostPort<'a> = (&'a str, &'a str, u16);

const ANY_ADDRESS: &str = "0.0.0.0";

/// Returns the host ports of the pod's containers and sidecars. With `hostNetwork`, every container port is a host
/// port.
fn host_ports(pod: &Pod) -> impl Iterator<Item = HostPort<'_>> {
    let sidecars = pod.spec.init_containers.iter().filter(|it| it.is_sidecar());
    let ports = sidecars.chain(&pod.spec.containers).flat_map(|it| &it.ports);
    ports.filter_map(move |it| {
        let host_network_port = pod.spec.host_network.then_some(it.container_port);
        let number = it.host_port.filter(|it| *it > 0).or(host_network_port)?;
        let address = it.host_ip.as_deref().filter(|it| !it.is_empty()).unwrap_or(ANY_ADDRESS);
        Some((address, it.protocol.as_str(), number))
    })
}

fn ports_conflict(a: HostPort<'_>, b: HostPort<'_>) -> bool {
    (a.1, a.2) == (b.1, b.2) && (a.0 == b.0 || a.0 == ANY_ADDRESS || b.0 == ANY_ADDRESS)
}

/// `others` is the sum of the requests of the node's other pods.
fn admit_resources(
    pod: &Pod,
    others: ResourceAmounts,
    allocatable: ResourceAmounts,
) -> Result<(), TerminationReason> {
    match insufficient_resource(pod, others, allocatable) {
        None => Ok(()),
        Some((name, reason)) => Err(TerminationReason {
            reason: format!("OutOf{name}"),
            message: format!("Pod was rejected: {reason}"),
        }),
    }
}

/// Returns the first resource that is insufficient for the pod, with a message.
pub fn insufficient_resource(
    pod: &Pod,
    others: ResourceAmounts,
    allocatable: ResourceAmounts,
) -> Option<(&'static str, String)> {
    let requests = pod_requests(pod);
    let checks = [
        ("cpu", requests.cpu_milli, others.cpu_milli, allocatable.cpu_milli),
        ("memory", requests.memory_bytes, others.memory_bytes, allocatable.memory_bytes),
        ("pods", 1, i64::from(others.pods), i64::from(allocatable.pods)),
    ];
    for (name, requested, used, capacity) in checks {
        if requested > 0 && requested > capacity.saturating_sub(used) {
            let message = format!(
                "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
            );
            return Some((name, message));
        }
    }
    None
}

/// The default for the maximum number of pods on a node (kubelet maxPods).
pub const DEFAULT_PODS_MAX: u32 = 110;

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(spec: &str) -> Pod {
        crate::spec::parse(format!(r#"{{"metadata":{{"uid":"u"}},"spec":{{{spec}}}}}"#).as_bytes())
            .unwrap()
    }

    fn container(name: &str, cpu: &str) -> String {
        format!(r#"{{"name":"{name}","resources":{{"requests":{{"cpu":"{cpu}"}}}}}}"#)
    }

    #[test]
    fn counts_init_container_peak_and_adds_sidecars() {
        let sidecar =
            r#"{"name":"s","restartPolicy":"Always","resources":{"limits":{"cpu":"100m"}}}"#;
        let (init, a, b) = (container("i", "1"), container("a", "300m"), container("b", "200m"));
        let spec = format!(r#""initContainers":[{sidecar},{init}],"containers":[{a},{b}]"#);
        assert_eq!(pod_requests(&pod(&spec)).cpu_milli, 1100);
        let spec = format!(r#""initContainers":[{sidecar}],"containers":[{a},{b}]"#);
        assert_eq!(pod_requests(&pod(&spec)).cpu_milli, 600);
    }

    #[test]
    fn prefers_pod_level_resources_and_adds_overhead() {
        let spec = |pod_resources: &str| {
            let containers = format!("[{}]", container("a", "300m"));
            format!(
                r#""containers":{containers},"overhead":{{"cpu":"50m"}},"resources":{pod_resources}"#
            )
        };
        for (pod_resources, expected) in [
            ("{}", 350),
            (r#"{"limits":{"cpu":"1"}}"#, 1050),
            (r#"{"limits":{"cpu":"1"},"requests":{"cpu":"500m"}}"#, 550),
        ] {
            assert_eq!(
                pod_requests(&pod(&spec(pod_resources))).cpu_milli,
                expected,
                "{pod_resources}"
            );
        }
    }

    #[test]
    fn rejects_other_os() {
        for (os, expected) in
            [("linux", None), ("windows", Some(("PodOSNotSupported", "spec.os.name is windows")))]
        {
            let pod = pod(&format!(r#""containers":[{{"name":"a"}}],"os":{{"name":"{os}"}}"#));
            let rejection =
                admit(&pod, &[], ResourceAmounts { pods: 1, ..ResourceAmounts::default() }, &[])
                    .err();
            assert_eq!(rejection.as_ref().map(|it| it.reason.as_str()), expected.map(|it| it.0));
            assert!(
                rejection
                    .zip(expected)
                    .is_none_or(|(rejection, it)| rejection.message.contains(it.1))
            );
        }
    }

    #[test]
    fn rejects_mismatched_os_label() {
        for (os, expected) in
            [("linux", None), ("windows", Some("PodOSSelectorNodeLabelDoesNotMatch"))]
        {
            let mut pod = pod(r#""containers":[{"name":"a"}]"#);
            pod.metadata.labels.insert("kubernetes.io/os".to_owned(), os.to_owned());
            assert_eq!(admit_os(&pod).err().map(|it| it.reason).as_deref(), expected);
        }
    }

    #[test]
    fn rejects_pod_with_insufficient_resources() {
        let allocatable = ResourceAmounts { cpu_milli: 1000, memory_bytes: 1 << 20, pods: 2 };
        let it = pod(&format!(r#""containers":[{}]"#, container("a", "600m")));
        let used = |cpu_milli, pods| ResourceAmounts { cpu_milli, memory_bytes: 0, pods };
        assert!(admit_resources(&it, used(400, 1), allocatable).is_ok());
        let rejection = admit_resources(&it, used(500, 1), allocatable).unwrap_err();
        assert_eq!(rejection.reason, "OutOfcpu");
        assert!(rejection.message.ends_with("cpu, requested: 600, used: 500, capacity: 1000"));
        assert_eq!(admit_resources(&it, used(0, 2), allocatable).unwrap_err().reason, "OutOfpods");
        // A pod without requests fits on a full node.
        let best_effort = pod(r#""containers":[{"name":"a"}]"#);
        assert!(admit_resources(&best_effort, used(9000, 1), allocatable).is_ok());
    }

    #[test]
    fn rejects_host_port_conflict() {
        let pod_with_port = |port: &str, extra_spec: &str| {
            pod(&format!(r#""containers":[{{"name":"a","ports":[{{{port}}}]}}]{extra_spec}"#))
        };
        let other = pod_with_port(r#""containerPort":80,"hostPort":8080,"hostIP":"192.0.2.1""#, "");
        let allocatable = ResourceAmounts { cpu_milli: 1000, memory_bytes: 1 << 20, pods: 9 };
        for (port, extra_spec, is_free) in [
            (r#""containerPort":1,"hostPort":8080"#, "", false),
            (r#""containerPort":1,"hostPort":8080,"hostIP":"192.0.2.1""#, "", false),
            (r#""containerPort":1,"hostPort":8080,"hostIP":"192.0.2.2""#, "", true),
            (r#""containerPort":1,"hostPort":8080,"protocol":"UDP""#, "", true),
            (r#""containerPort":8080"#, "", true),
            (r#""containerPort":8080"#, r#","hostNetwork":true"#, false),
        ] {
            let admitted = admit(&pod_with_port(port, extra_spec), &[&other], allocatable, &[]);
            let reason = admitted.err().map(|it| it.reason);
            assert_eq!(reason.as_deref(), (!is_free).then_some("NodePorts"), "{port}{extra_spec}");
        }
    }
}
