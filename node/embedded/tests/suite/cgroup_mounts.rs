//! Tests pods on a host that has a cgroup hierarchy mounted twice.

use std::path::Path;
use std::process::Command;

use kactor_drivers::{Driver, Mount, MountSource, Propagation};

use crate::node::{run, with_node};

const IN_NAMESPACE: &str = "SUITE_IN_MOUNT_NAMESPACE";

/// Runs the current test again in a new process, because the driver reads the mount table of the main thread.
fn rerun_with_duplicate_mount(hierarchy: &str) {
    let script =
        format!("mount --bind {hierarchy} {hierarchy}; mount --make-rshared /; exec \"$@\"");
    let output = Command::new("unshare")
        .args(["--mount", "--propagation=private", "sh", "-ec", &script, "sh"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .env(IN_NAMESPACE, "1")
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(text.contains(" 1 passed"), "{text}");
}

#[test]
fn bidirectional_volume_leaks_no_cgroup_mounts() {
    if let Some(reason) = crate::skip_reason() {
        return kactor_skip::skip(&reason);
    }
    let is_v1 = Path::new("/sys/fs/cgroup/pids/tasks").exists();
    let hierarchy = if is_v1 { "/sys/fs/cgroup/pids" } else { "/sys/fs/cgroup" };
    if std::env::var_os(IN_NAMESPACE).is_none() {
        return rerun_with_duplicate_mount(hierarchy);
    }
    with_node("twice", async |node| {
        let cgroup_mounts = || kactor_drivers::cgroups::mount_points().unwrap();
        let before = cgroup_mounts();
        let pod = node.create_pod("a").await;
        let volume = node.dir.join("volume");
        std::fs::create_dir(&volume).unwrap();
        let mut spec = node.container(&pod);
        spec.security.privileged = true;
        spec.resources.pids_max = Some(77);
        spec.mounts.push(Mount {
            source: MountSource::Host(volume),
            target: "/volume".to_owned(),
            read_only: false,
            propagation: Propagation::Bidirectional,
            no_exec: false,
            recursive_read_only: false,
        });
        let cgroup = format!("{hierarchy}/kactor-{}/kubepods/besteffort/poda", node.id);
        let own_cgroup =
            if is_v1 { hierarchy } else { "/sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup)" };
        let script = format!("cd {own_cgroup} && mkdir child && cat pids.max");
        assert_eq!(node.start_and_exec(&spec, &script).await, "77\n");
        assert_eq!(cgroup_mounts(), before);

        // Simulate the mount that containers leaked under an earlier release.
        run(Command::new("mount").args(["--bind", &cgroup, &cgroup]));
        node.driver.remove_sandbox(&pod).await.unwrap();
        assert_eq!(cgroup_mounts(), before);
    });
}
