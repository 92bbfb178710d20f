//! The limits of a whole pod, which hold for its containers and not for its shim.

use std::fs;
use std::time::Duration;

use kactor_drivers::cgroups::{Hierarchy, pod_path};
use kactor_drivers::{CgroupLimits, ContainerState, Driver, ExitReason, SandboxSpec};
use rustix::process::{Pid, Signal, kill_process};

use crate::node::{shell, wait_until, with_node};

#[test]
fn a_pod_at_its_limits_keeps_its_shim() {
    with_node("full", async |node| {
        let mut pod = SandboxSpec::new("a", "d", "p");
        (pod.resources.memory_limit_bytes, pod.resources.pids_max) = (Some(32 << 20), Some(20));
        node.driver.create_sandbox(&pod).await.unwrap();
        let shim = crate::pid_of_shim(&node.id, "a").expect("the shim has a cgroup of its own");
        let cgroup = pod_path(&node.id, pod.qos, &pod.id);
        let members = Hierarchy::detect().unwrap().unwrap().pids(&cgroup);
        let name = |pid: &i32| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap();
        assert_eq!(Vec::from_iter(members.iter().map(name)), ["pause\n"]);

        let mut spec = node.container(&pod.id);
        let forks = "for i in $(seq 50); do sleep 1000 >/dev/null 2>&1 & done";
        let output = node.start_and_exec(&spec, forks).await;
        assert!(output.contains("can't fork"), "{output}");
        node.driver.remove_container(&spec.id).await.unwrap();

        spec.id.attempt = 1;
        spec.command = shell("exec dd if=/dev/zero of=/dev/null bs=100M count=1");
        node.start(&spec).await;
        let reason = loop {
            match node.driver.sandbox(&pod.id).await.unwrap().containers[0].state {
                ContainerState::Exited { reason, .. } => break reason,
                _ => node.env.sleep(Duration::from_millis(20)).await,
            }
        };
        assert_eq!(reason, ExitReason::OomKilled);
        assert_eq!(crate::pid_of_shim(&node.id, "a"), Some(shim));
    });
}

#[test]
fn an_exited_container_does_not_keep_the_pod_from_shrinking() {
    with_node("shrink", async |node| {
        let quota = |it| CgroupLimits { cpu_quota_us: Some(it), ..CgroupLimits::default() };
        let pod = SandboxSpec { resources: quota(100_000), ..SandboxSpec::new("a", "d", "p") };
        node.driver.create_sandbox(&pod).await.unwrap();
        let mut spec = node.container(&pod.id);
        spec.resources = quota(100_000);
        node.start(&spec).await;
        node.driver.stop_container(&spec.id, Duration::ZERO).await.unwrap();
        node.driver.resize_sandbox(&pod.id, &quota(50_000)).await.unwrap();
    });
}

/// kactor 0.3 removes a pod by emptying and removing its cgroup, and then waits for the shim.
#[test]
fn a_shim_ends_with_its_pods_cgroup() {
    with_node("rollback", async |node| {
        let pod = SandboxSpec::new("a", "d", "p");
        node.driver.create_sandbox(&pod).await.unwrap();
        let hierarchy = Hierarchy::detect().unwrap().unwrap();
        let cgroup = pod_path(&node.id, pod.qos, &pod.id);
        for pid in hierarchy.pids(&cgroup) {
            kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
        }
        wait_until("the cgroup is removed", || hierarchy.remove(&cgroup).is_ok());
        wait_until("the shim has exited", || node.processes("--pod").is_empty());
    });
}
