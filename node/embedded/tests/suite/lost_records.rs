//! Tests pods whose records are damaged or cannot be written.

use std::fs;

use futures::future::join_all;
use kactor_drivers::{CgroupLimits, Driver, SandboxSpec, SandboxState};
use kactor_embedded::protocol::ShimConfig;

use crate::node::with_node;

#[test]
fn pod_is_lost_without_the_record_of_its_user_ids() {
    with_node("lost-ids", async |node| {
        let mut spec = SandboxSpec::new("ids", "d", "p");
        spec.user_namespace = true;
        assert_eq!(node.driver.create_sandbox(&spec).await.unwrap().state, SandboxState::Ready);
        fs::write(node.dir.join("state/pods/ids/shim.json"), "").unwrap();
        assert_eq!(node.driver.sandbox(&spec.id).await.unwrap().state, SandboxState::Lost);
    });
}

#[test]
fn user_ids_of_a_pod_with_a_damaged_record_are_not_given_to_another() {
    with_node("kept-ids", async |node| {
        let mut records = Vec::new();
        for name in ["first", "second"] {
            let mut spec = SandboxSpec::new(name, "d", name);
            spec.user_namespace = true;
            node.driver.create_sandbox(&spec).await.unwrap();
            let path = node.dir.join("state/pods").join(name).join("shim.json");
            records.push(serde_json::from_slice::<ShimConfig>(&fs::read(&path).unwrap()).unwrap());
            fs::write(path, "").unwrap();
        }
        assert_ne!(records[0].userns_host_id_base, records[1].userns_host_id_base);
    });
}

#[test]
fn limits_that_cannot_be_recorded_are_taken_back() {
    with_node("unsaved-limits", async |node| {
        let mut spec = SandboxSpec::new("limits", "d", "p");
        spec.resources.pids_max = Some(100);
        node.driver.create_sandbox(&spec).await.unwrap();
        fs::create_dir(node.dir.join("state/pods/limits/sandbox.json.new")).unwrap();
        spec.resources.pids_max = Some(200);
        node.driver.resize_sandbox(&spec.id, &spec.resources).await.unwrap_err();
        let file = format!("kactor-{}/kubepods/besteffort/podlimits/pids.max", node.id);
        let read = |tree: &str| fs::read_to_string(format!("{tree}/{file}"));
        let limit = read("/sys/fs/cgroup/pids").or_else(|_| read("/sys/fs/cgroup")).unwrap();
        assert_eq!(limit.trim(), "100");
    });
}

#[test]
fn concurrent_resizes_never_damage_the_record() {
    with_node("concurrent-limits", async |node| {
        let id = &node.create_pod("limits").await;
        for _ in 0..5 {
            // The records differ in length, so a mixture of two is invalid.
            let resizes = [100, 1_000, 10_000, 100_000].map(|pids_max| async move {
                let limits = CgroupLimits { pids_max: Some(pids_max), ..CgroupLimits::default() };
                node.driver.resize_sandbox(id, &limits).await.unwrap();
                node.driver.sandbox(id).await.unwrap().state
            });
            assert_eq!(join_all(resizes).await, [SandboxState::Ready; 4]);
        }
    });
}

#[test]
fn purge_removes_mounts_whose_link_is_lost() {
    with_node("stray-mounts", async |node| {
        node.create_pod("a").await;
        fs::remove_file(node.dir.join("state/pods/a/mounts")).unwrap();
        node.driver.purge().await.unwrap();
        assert_eq!(fs::read_dir(node.dir.join("mounts")).unwrap().count(), 0);
    });
}
