//! Tests of exclusive CPU assignment.

use kactor_json::{Value, json};
use proptest::prelude::*;

use super::*;

pub(crate) fn cpu_set(text: &str) -> CpuSet {
    text.parse().unwrap()
}

/// Two NUMA nodes with three cores of two threads each. The first core is reserved.
pub(crate) fn test_config(topology_policy: CpuTopologyPolicy) -> CpuManagerConfig {
    let cores = (0..6).map(|it| CpuSet::from_iter([it, it + 6])).collect();
    let topology = CpuTopology { cores, numa_nodes: vec![cpu_set("0-2,6-8"), cpu_set("3-5,9-11")] };
    CpuManagerConfig { topology, reserved: cpu_set("0,6"), is_static: true, topology_policy }
}

/// Builds a pod from entries such as `a=2`. Names that start with `i` are init containers, and with `s` sidecars.
fn pod(containers: &str) -> Pod {
    let (mut init, mut main) = (Vec::new(), Vec::new());
    for (name, cpu) in containers.split(' ').filter_map(|it| it.split_once('=')) {
        let mut it =
            json!({ "name": name, "resources": { "limits": { "cpu": cpu, "memory": "1Mi" } } });
        if name.starts_with('s') {
            it["restartPolicy"] = json!("Always");
        }
        if name.starts_with(['i', 's']) { init.push(it) } else { main.push(it) }
    }
    let pod = json!({ "metadata": {}, "spec": { "initContainers": init, "containers": main } });
    kactor_json::from_value(pod).unwrap()
}

fn format_assignment(topology_policy: CpuTopologyPolicy, containers: &str, free: &str) -> String {
    match test_config(topology_policy).assign(&pod(containers), &cpu_set(free)) {
        Ok(assignments) => assignments
            .iter()
            .map(|(name, it)| format!("{name}={it}"))
            .collect::<Vec<_>>()
            .join(" "),
        Err(rejection) => rejection.reason,
    }
}

const ALL_FREE: &str = "1-5,7-11";

#[test]
fn prefers_full_cores_on_one_numa_node() {
    for (containers, free, expected) in [
        ("a=2", ALL_FREE, "a=1,7"),
        ("a=3", ALL_FREE, "a=1-2,7"),
        ("a=1 b=1", ALL_FREE, "a=1 b=7"),
        ("a=1 b=2", ALL_FREE, "a=1 b=2,8"),
        ("a=6", ALL_FREE, "a=3-5,9-11"),
        ("a=8", ALL_FREE, "a=1,3-5,7,9-11"),
        ("a=2", "1-5,9-11", "a=3,9"), // The fuller NUMA node has only half cores left.
        ("a=1", "1-2,7", "a=2"),
        ("a=1500m b=1000m", ALL_FREE, "b=1"),
        ("i=4 a=2", ALL_FREE, "a=1,7 i=1-2,7-8"),
        ("i=1 a=3", ALL_FREE, "a=1-2,8 i=1"),
        ("i=2 s=1 a=2", "1-2,7", "a=2,7 i=1,7 s=1"),
        ("s=2 a=2", "1-2,7", "UnexpectedAdmissionError"),
    ] {
        assert_eq!(
            format_assignment(CpuTopologyPolicy::BestEffort, containers, free),
            expected,
            "containers {containers}, free CPUs {free}"
        );
    }
    let rejection = test_config(CpuTopologyPolicy::BestEffort)
        .assign(&pod("a=3"), &cpu_set("1,7"))
        .unwrap_err();
    assert!(rejection.message.contains("requested=3, available=2"), "{}", rejection.message);
}

#[test]
fn rejects_assignment_that_violates_topology_policy() {
    const REJECTED: &str = "TopologyAffinityError";
    for (containers, free, expected) in [
        ("a=2", "1,3", ["a=1,3", REJECTED, REJECTED]),
        ("a=2", "1,3-4", ["a=3-4"; 3]),
        ("a=7", ALL_FREE, ["a=1,3-5,9-11", "a=1,3-5,9-11", REJECTED]),
        ("a=2", "1", ["UnexpectedAdmissionError", REJECTED, REJECTED]),
        ("a=500m", "", [""; 3]),
    ] {
        let policies = [
            CpuTopologyPolicy::BestEffort,
            CpuTopologyPolicy::Restricted,
            CpuTopologyPolicy::SingleNumaNode,
        ];
        assert_eq!(
            policies.map(|it| format_assignment(it, containers, free)),
            expected,
            "containers {containers}, free CPUs {free}"
        );
    }
}

#[test]
fn assigns_only_to_guaranteed_pods_without_pod_level_resources() {
    let mut burstable = pod("a=2");
    burstable.spec.containers[0].resources.requests.insert("cpu", Value::from("1"));
    let mut pod_level = pod("a=2");
    pod_level.spec.resources = pod_level.spec.containers[0].resources.clone();
    for (it, expected) in [(pod("a=2"), Some(2)), (burstable, None), (pod_level, None)] {
        assert_eq!(exclusive_cpu_count(&it, &it.spec.containers[0]), expected);
    }
}

#[test]
fn rejects_cpu_resize_of_guaranteed_pod() {
    assert_eq!(check_cpu_resize(&pod("a=2000m"), &pod("a=2")), None);
    for (desired, current) in [("a=1", "a=2"), ("a=1", "a=500m"), ("a=1 b=2", "a=2 b=1")] {
        assert_eq!(check_cpu_resize(&pod(desired), &pod(current)).unwrap().reason, "Infeasible");
    }
}

#[test]
fn rejects_invalid_flags() {
    for (reserved, is_static, cause) in [
        ("0", true, None),
        ("", false, None),
        ("", true, Some("needs --reserved-cpus")),
        ("0,12-13", false, Some("has no CPU 12-13; it has 0-11")),
        ("0-11", true, Some("leave some for pods")),
    ] {
        let it = CpuManagerConfig {
            reserved: cpu_set(reserved),
            is_static,
            ..test_config(CpuTopologyPolicy::BestEffort)
        };
        match (it.validate().map_err(|it| it.to_string()), cause) {
            (Ok(()), None) => {}
            (Err(reason), Some(cause)) => assert!(reason.contains(cause), "{reason}"),
            (other, _) => panic!("{reserved}: {other:?}"),
        }
    }
}

proptest! {
    #[test]
    fn assigns_requested_cpus_whenever_enough_are_free(
        free in prop::collection::btree_set(0_u32..12, 0..12),
        requests in prop::collection::vec((0_usize..3, 1_usize..5), 1..5),
    ) {
        let entries = requests.iter().enumerate().map(|(at, (kind, n))| format!("{}{at}={n}", ["i", "s", "a"][*kind]));
        let pod = pod(&entries.collect::<Vec<_>>().join(" "));
        let free: CpuSet = free.into_iter().collect();
        let n_requested = usize::try_from(kactor_pod::requests::pod_requests(&pod).cpu_milli / 1000).unwrap();
        let exclusive = test_config(CpuTopologyPolicy::BestEffort).assign(&pod, &free);
        prop_assert_eq!(exclusive.is_ok(), n_requested <= free.len());
        if let Ok(exclusive) = exclusive {
            prop_assert_eq!(all_cpus(&exclusive).intersection(&free).len(), n_requested);
            let mut long_running_cpus = CpuSet::default();
            for it in pod.spec.all_containers() {
                prop_assert_eq!(Some(exclusive[&it.name].len()), exclusive_cpu_count(&pod, it));
                prop_assert!(!exclusive[&it.name].intersects(&long_running_cpus));
                if !is_regular_init(&pod, it) {
                    long_running_cpus = long_running_cpus.union(&exclusive[&it.name]);
                }
            }
        }
    }
}
