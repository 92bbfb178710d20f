//! Tests that need cgroup v2 or AppArmor, under each runtime. They are skipped if the kernel lacks the feature.

use std::path::Path;
use std::process::Command;

use kactor_tests::harness::skip::{KernelFeature, skip_for_kernel};
use kactor_tests::harness::{NodeRuntime, process};

use super::node::{RuntimeNode, pod};

fn check_oom_kills_all_processes(runtime: NodeRuntime) {
    if !Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        return skip_for_kernel(KernelFeature::CgroupV2);
    }
    let Some(node) = RuntimeNode::start(runtime) else { return };
    // The script waits until dockerd has configured the cgroup and containerd has subscribed to its OOM events.
    let script = "until grep -q 1 /sys/fs/cgroup/memory.oom.group; do sleep 0.1; done; sleep 1; \
        dd if=/dev/zero of=/dev/null bs=100M count=1; echo survived";
    node.create(&[pod("oom", script, "{resources: {limits: {memory: 48Mi}}}")]);
    let status = &node.wait_until_settled()["oom"];
    assert_eq!(
        status["containerStatuses"][0]["state"]["terminated"]["reason"], "OOMKilled",
        "{status}"
    );
    assert!(!node.logs("oom").contains("survived"));
}

#[test]
fn oom_kills_the_whole_container_embedded() {
    check_oom_kills_all_processes(NodeRuntime::Embedded);
}

#[test]
fn oom_kills_the_whole_container_cri() {
    check_oom_kills_all_processes(NodeRuntime::Cri);
}

#[test]
fn oom_kills_the_whole_container_docker() {
    check_oom_kills_all_processes(NodeRuntime::Docker);
}

/// A profile that is loaded for as long as this value lives.
struct LoadedProfile(String);

impl LoadedProfile {
    fn load(name: &str) -> Self {
        let rules = "file, capability, network, unix, signal, deny /denied w,";
        let text = format!("profile {name} flags=(attach_disconnected) {{ {rules} }}\n");
        let loaded = process::run(Command::new("apparmor_parser").args(["-r", "-K"]), &text);
        assert!(loaded.is_ok(), "{}", loaded.combined());
        Self(text)
    }
}

impl Drop for LoadedProfile {
    fn drop(&mut self) {
        process::run(Command::new("apparmor_parser").args(["-R", "-K"]), &self.0);
    }
}

fn check_profiles_are_applied(runtime: NodeRuntime, default_profile: &str) {
    let enabled = std::fs::read_to_string("/sys/module/apparmor/parameters/enabled");
    if !enabled.is_ok_and(|it| it.starts_with('Y')) {
        return skip_for_kernel(KernelFeature::AppArmor);
    }
    let Some(node) = RuntimeNode::start(runtime) else { return };
    let profile_name = format!("kactor-test-{runtime:?}-{}", std::process::id());
    let _loaded = LoadedProfile::load(&profile_name);
    let script = "cat /proc/self/attr/current; touch /denied 2>&- && echo wrote; \
        mount -t tmpfs t /tmp 2>&- && echo mounted; true";
    let pod_with = |name: &str, field: &str| {
        pod(
            name,
            script,
            &format!("{{securityContext: {{capabilities: {{add: [SYS_ADMIN]}}, {field}}}}}"),
        )
    };
    let localhost_profile =
        |name: &str| format!("appArmorProfile: {{type: Localhost, localhostProfile: {name}}}");
    node.create(&[
        pod_with("unnamed", "runAsUser: 0"),
        pod_with("default", "appArmorProfile: {type: RuntimeDefault}"),
        pod_with("unconfined", "appArmorProfile: {type: Unconfined}"),
        pod_with("local", &localhost_profile(&profile_name)),
        pod_with("absent", &localhost_profile("kactor-test-absent")),
        pod(
            "tool",
            "exec sleep 100000",
            "{longRunning: true, securityContext: {allowPrivilegeEscalation: false}}",
        ),
    ]);
    node.create(&[pod(
        "nested",
        "unshare -U echo unshared",
        "{securityContext: {seccompProfile: {type: Unconfined}}}",
    )]);
    let pods = node.wait_until_settled();
    // Debian 13's containerd and Docker are older than their own fix for this.
    if runtime == NodeRuntime::Embedded {
        assert_eq!(node.logs("nested"), "unshared\n");
    }
    let confined = format!("{default_profile} (enforce)\n");
    assert_eq!(node.logs("unnamed"), format!("{confined}wrote\n"));
    assert_eq!(node.logs("default"), format!("{confined}wrote\n"));
    assert_eq!(node.logs("local"), format!("{profile_name} (enforce)\n"));
    let unconfined = node.logs("unconfined");
    assert!(
        unconfined.ends_with("wrote\nmounted\n") && unconfined.contains("unconfined"),
        "{unconfined}"
    );
    assert_ne!(pods["absent"]["phase"], "Succeeded");
    assert_eq!(
        node.kubectl.ok(&["exec", "tool", "--", "cat", "/proc/self/attr/current"]),
        confined
    );
}

#[test]
fn apparmor_profiles_are_applied_embedded() {
    check_profiles_are_applied(NodeRuntime::Embedded, "kactor-default");
}

#[test]
fn apparmor_profiles_are_applied_cri() {
    check_profiles_are_applied(NodeRuntime::Cri, "cri-containerd.apparmor.d");
}

#[test]
fn apparmor_profiles_are_applied_docker() {
    check_profiles_are_applied(NodeRuntime::Docker, "docker-default");
}
