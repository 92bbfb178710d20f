//! Whether this node takes a pod: the last word, after the scheduler's. Pure.
//!
//! Upstream: kubelet lifecycle predicates. A pod that is refused is `Failed` with reason `OutOfcpu`, `OutOfmemory`,
//! `OutOfpods`, `NodePorts`, `SysctlForbidden`, `PodOSNotSupported` or `AppArmor`; its owner makes another one.

use std::collections::BTreeMap;

use kactor_objects::quantity::{self, Quantity};
use kactor_protocol::node::ObjectChange;
use kactor_protocol::time::Timestamp;
use serde_json::{Value, json};

use crate::container_spec::annotated_apparmor;
use crate::machine::Doom;
use crate::node_object::PODS_MAX;
use crate::spec::{Container, Pod, Resources};
use crate::sysctls;

/// What a pod takes of its node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Taken {
    pub cpu_milli: i64,
    pub memory_bytes: i64,
    pub pods: u32,
}

impl Taken {
    pub fn plus(self, other: Taken) -> Taken {
        Taken {
            cpu_milli: self.cpu_milli.saturating_add(other.cpu_milli),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            pods: self.pods + other.pods,
        }
    }
}

/// The sum of the containers and sidecars, or the largest init container with the sidecars before it. What the pod says as a
/// whole wins; what its runtime class takes comes on top.
pub fn taken(pod: &Pod) -> Taken {
    let mut sidecars = Taken::default();
    let mut init_peak = Taken::default();
    for container in &pod.spec.init_containers {
        let it = of_container(container);
        if container.is_sidecar() {
            sidecars = sidecars.plus(it);
        }
        let at_once = if container.is_sidecar() { sidecars } else { sidecars.plus(it) };
        init_peak.cpu_milli = init_peak.cpu_milli.max(at_once.cpu_milli);
        init_peak.memory_bytes = init_peak.memory_bytes.max(at_once.memory_bytes);
    }
    let main = pod.spec.containers.iter().map(of_container).fold(sidecars, Taken::plus);
    let (own, overhead) = (&pod.spec.resources, &pod.spec.overhead);
    let cpu = asked(own, "cpu").map(|it| it.milli_value());
    let memory = asked(own, "memory").map(|it| it.value());
    let more = |name: &str| amount(overhead, name).unwrap_or(Quantity::ZERO);
    Taken {
        cpu_milli: cpu.unwrap_or(main.cpu_milli.max(init_peak.cpu_milli))
            + more("cpu").milli_value(),
        memory_bytes: memory.unwrap_or(main.memory_bytes.max(init_peak.memory_bytes))
            + more("memory").value(),
        pods: 1,
    }
}

fn amount(map: &BTreeMap<String, Value>, name: &str) -> Option<Quantity> {
    map.get(name).and_then(|it| quantity::of_json(it).ok())
}

/// A limit without a request requests as much.
fn asked(resources: &Resources, name: &str) -> Option<Quantity> {
    amount(&resources.requests, name).or_else(|| amount(&resources.limits, name))
}

fn of_container(container: &Container) -> Taken {
    let of = |name: &str| asked(&container.resources, name);
    Taken {
        cpu_milli: of("cpu").map_or(0, |it| it.milli_value()),
        memory_bytes: of("memory").map_or(0, |it| it.value()),
        pods: 0,
    }
}

/// Whether a pod's status says that it takes nothing any more.
pub fn has_ended(status: &Value) -> bool {
    matches!(status["phase"].as_str(), Some("Succeeded" | "Failed"))
}

/// Takes the pod, or says why not. `others` are the node's other pods.
pub fn admit(pod: &Pod, others: &[&Pod], allocatable: Taken) -> Result<(), Doom> {
    admit_system(pod)?;
    sysctls::admit(pod)?;
    let sum = others.iter().map(|it| taken(it)).fold(Taken::default(), Taken::plus);
    admit_amounts(pod, sum, allocatable)?;
    let mut ports = others.iter().flat_map(|it| host_ports(it));
    if ports.any(|it| host_ports(pod).any(|mine| conflict(mine, it))) {
        let message = "Pod was rejected: Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";
        return Err(Doom { reason: "NodePorts".to_owned(), message: message.to_owned() });
    }
    Ok(())
}

/// What the pod asks of the node's operating system. The scheduler looks at none of it.
fn admit_system(pod: &Pod) -> Result<(), Doom> {
    let refused = |reason: &str, why: String| {
        Err(Doom { reason: reason.to_owned(), message: format!("Pod was rejected: {why}") })
    };
    if let Some(os) = pod.spec.os.as_ref().filter(|it| it.name != "linux") {
        let why = format!("spec.os.name is {}, and this node runs linux", os.name);
        return refused("PodOSNotSupported", why);
    }
    if pod.metadata.labels.get("kubernetes.io/os").is_some_and(|it| it != "linux") {
        let why = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";
        return refused("PodOSSelectorNodeLabelDoesNotMatch", why.to_owned());
    }
    let mut profiles = pod.spec.all_containers().filter_map(|it| annotated_apparmor(pod, it));
    match profiles.find(|(_, profile)| *profile != "unconfined") {
        Some((key, profile)) => refused(
            "AppArmor",
            format!(
                "annotation {key} is {profile:?}, and this node honours no profile but \"unconfined\""
            ),
        ),
        None => Ok(()),
    }
}

/// A port of the node: its address, protocol and number.
type HostPort<'a> = (&'a str, &'a str, u16);

const ANY_ADDRESS: &str = "0.0.0.0";

/// Ports of the node that the pod's containers and sidecars take. On the node's own network these are all that they name.
fn host_ports(pod: &Pod) -> impl Iterator<Item = HostPort<'_>> {
    let sidecars = pod.spec.init_containers.iter().filter(|it| it.is_sidecar());
    let ports = sidecars.chain(&pod.spec.containers).flat_map(|it| &it.ports);
    ports.filter_map(move |it| {
        let implied = pod.spec.host_network.then_some(it.container_port);
        let number = it.host_port.filter(|it| *it > 0).or(implied)?;
        let address = it.host_ip.as_deref().filter(|it| !it.is_empty()).unwrap_or(ANY_ADDRESS);
        Some((address, it.protocol.as_str(), number))
    })
}

fn conflict(a: HostPort<'_>, b: HostPort<'_>) -> bool {
    (a.1, a.2) == (b.1, b.2) && (a.0 == b.0 || a.0 == ANY_ADDRESS || b.0 == ANY_ADDRESS)
}

/// `others` is what the node's other pods take.
fn admit_amounts(pod: &Pod, others: Taken, allocatable: Taken) -> Result<(), Doom> {
    match shortage(pod, others, allocatable) {
        None => Ok(()),
        Some((name, why)) => Err(Doom {
            reason: format!("OutOf{name}"),
            message: format!("Pod was rejected: {why}"),
        }),
    }
}

/// What there is too little of for the pod, and a sentence that says so.
pub fn shortage(pod: &Pod, others: Taken, allocatable: Taken) -> Option<(&'static str, String)> {
    let it = taken(pod);
    let rows = [
        ("cpu", it.cpu_milli, others.cpu_milli, allocatable.cpu_milli),
        ("memory", it.memory_bytes, others.memory_bytes, allocatable.memory_bytes),
        ("pods", 1, i64::from(others.pods), i64::from(allocatable.pods.min(PODS_MAX))),
    ];
    for (name, requested, used, capacity) in rows {
        if requested > 0 && requested > capacity.saturating_sub(used) {
            let message = format!(
                "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
            );
            return Some((name, message));
        }
    }
    None
}

/// What people are told of a pod that its node does not take; `said` is when, and a number of its own.
pub fn refusal_event(pod: &ObjectChange, doom: &Doom, node: &str, said: (Timestamp, u64)) -> Value {
    let at = said.0.to_string();
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {
            "namespace": pod.namespace,
            "name": format!("{}.{:016x}", pod.name, said.1),
        },
        "involvedObject": {
            "apiVersion": "v1", "kind": "Pod", "namespace": pod.namespace,
            "name": pod.name, "uid": pod.uid.as_str(),
        },
        "reason": doom.reason, "message": doom.message, "type": "Warning", "count": 1,
        "firstTimestamp": at, "lastTimestamp": at,
        "source": { "component": "kubelet", "host": node },
        "reportingComponent": "kubelet", "reportingInstance": node,
    })
}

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
    fn init_containers_count_by_their_peak_and_sidecars_with_the_rest() {
        let sidecar =
            r#"{"name":"s","restartPolicy":"Always","resources":{"limits":{"cpu":"100m"}}}"#;
        let (init, a, b) = (container("i", "1"), container("a", "300m"), container("b", "200m"));
        let spec = format!(r#""initContainers":[{sidecar},{init}],"containers":[{a},{b}]"#);
        assert_eq!(taken(&pod(&spec)).cpu_milli, 1100);
        let spec = format!(r#""initContainers":[{sidecar}],"containers":[{a},{b}]"#);
        assert_eq!(taken(&pod(&spec)).cpu_milli, 600);
    }

    #[test]
    fn what_a_pod_says_as_a_whole_wins_and_its_runtime_class_comes_on_top() {
        let spec = |own: &str| {
            let containers = format!("[{}]", container("a", "300m"));
            format!(r#""containers":{containers},"overhead":{{"cpu":"50m"}},"resources":{own}"#)
        };
        for (own, expected) in [
            ("{}", 350),
            (r#"{"limits":{"cpu":"1"}}"#, 1050),
            (r#"{"limits":{"cpu":"1"},"requests":{"cpu":"500m"}}"#, 550),
        ] {
            assert_eq!(taken(&pod(&spec(own))).cpu_milli, expected, "{own}");
        }
    }

    #[test]
    fn another_system_and_a_profile_in_an_annotation_are_refused_by_name() {
        const KEY: &str = "container.apparmor.security.beta.kubernetes.io/a";
        for (os, profile, expected) in [
            ("linux", "", None),
            ("linux", "unconfined", None),
            ("windows", "", Some(("PodOSNotSupported", "spec.os.name is windows"))),
            ("linux", "localhost/strict", Some(("AppArmor", KEY))),
            ("linux", "runtime/default", Some(("AppArmor", KEY))),
        ] {
            let mut pod = pod(&format!(r#""containers":[{{"name":"a"}}],"os":{{"name":"{os}"}}"#));
            pod.metadata.annotations.insert(KEY.to_owned(), profile.to_owned());
            let doom = admit(&pod, &[], Taken { pods: 1, ..Taken::default() }).err();
            assert_eq!(doom.as_ref().map(|it| it.reason.as_str()), expected.map(|it| it.0));
            assert!(doom.zip(expected).is_none_or(|(doom, it)| doom.message.contains(it.1)));
        }
    }

    #[test]
    fn a_label_that_names_another_system_is_refused() {
        for (os, expected) in
            [("linux", None), ("windows", Some("PodOSSelectorNodeLabelDoesNotMatch"))]
        {
            let mut pod = pod(r#""containers":[{"name":"a"}]"#);
            pod.metadata.labels.insert("kubernetes.io/os".to_owned(), os.to_owned());
            assert_eq!(admit_system(&pod).err().map(|it| it.reason).as_deref(), expected);
        }
    }

    #[test]
    fn what_does_not_fit_is_refused_by_name() {
        let allocatable = Taken { cpu_milli: 1000, memory_bytes: 1 << 20, pods: 2 };
        let it = pod(&format!(r#""containers":[{}]"#, container("a", "600m")));
        let used = |cpu_milli, pods| Taken { cpu_milli, memory_bytes: 0, pods };
        assert!(admit_amounts(&it, used(400, 1), allocatable).is_ok());
        let doom = admit_amounts(&it, used(500, 1), allocatable).unwrap_err();
        assert_eq!(doom.reason, "OutOfcpu");
        assert!(doom.message.ends_with("cpu, requested: 600, used: 500, capacity: 1000"));
        assert_eq!(admit_amounts(&it, used(0, 2), allocatable).unwrap_err().reason, "OutOfpods");
        // A pod that asks for nothing fits a full node.
        let nothing = pod(r#""containers":[{"name":"a"}]"#);
        assert!(admit_amounts(&nothing, used(9000, 1), allocatable).is_ok());
    }

    #[test]
    fn a_port_of_the_node_is_for_one_pod() {
        let with = |port: &str, more: &str| {
            pod(&format!(r#""containers":[{{"name":"a","ports":[{{{port}}}]}}]{more}"#))
        };
        let other = with(r#""containerPort":80,"hostPort":8080,"hostIP":"192.0.2.1""#, "");
        let allocatable = Taken { cpu_milli: 1000, memory_bytes: 1 << 20, pods: 9 };
        for (port, more, is_free) in [
            (r#""containerPort":1,"hostPort":8080"#, "", false),
            (r#""containerPort":1,"hostPort":8080,"hostIP":"192.0.2.1""#, "", false),
            (r#""containerPort":1,"hostPort":8080,"hostIP":"192.0.2.2""#, "", true),
            (r#""containerPort":1,"hostPort":8080,"protocol":"UDP""#, "", true),
            (r#""containerPort":8080"#, "", true),
            (r#""containerPort":8080"#, r#","hostNetwork":true"#, false),
        ] {
            let admitted = admit(&with(port, more), &[&other], allocatable);
            let reason = admitted.err().map(|it| it.reason);
            assert_eq!(reason.as_deref(), (!is_free).then_some("NodePorts"), "{port}{more}");
        }
    }
}
