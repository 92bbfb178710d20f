//! Volume tests against a driver that enforces the specification's call order: with several pods, with faults, and
//! across a restart.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod driver;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use driver::{FakeCsiDriver, InjectedFault, NAME};
use kactor_csi::{
    CsiError, CsiManager, CsiMountRequest, CsiNodeState, UsageCounts, recorded_mounts,
};
use kactor_plugins::{GrpcCallError, GrpcCode};
use kactor_runtime::env::{Env, HostRuntime};
use tokio::net::UnixListener;

/// The timeout for CSI calls, long enough for a busy host.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// For the test that waits for a hung call to time out.
const SHORT_CALL_TIMEOUT: Duration = Duration::from_secs(2);
const UNIQUE_VOLUME_NAME: &str = "kubernetes.io/csi/test.csi.example^vol-1";

fn mount(pod: &str) -> CsiMountRequest {
    CsiMountRequest {
        driver: NAME.to_owned(),
        handle: "vol-1".to_owned(),
        pod_uid: pod.to_owned(),
        name: "pv-1".to_owned(),
        access_mode: "ReadWriteOnce".to_owned(),
        ..CsiMountRequest::default()
    }
}

fn state_path(root: &Path) -> PathBuf {
    root.join("state/csi.json")
}

fn start(env: &Env, root: &Path) -> Arc<CsiManager> {
    CsiManager::start(env, root, &state_path(root), CALL_TIMEOUT).unwrap()
}

/// Waits until the node state satisfies the predicate.
async fn wait_for_state(
    manager: &CsiManager,
    predicate: impl Fn(&CsiNodeState) -> bool,
) -> CsiNodeState {
    let mut updates = manager.subscribe();
    loop {
        let state = updates.borrow_and_update().clone();
        if predicate(&state) {
            return state;
        }
        updates.changed().await.unwrap();
    }
}

async fn with_driver(env: &Env, root: &Path) -> (FakeCsiDriver, Arc<CsiManager>) {
    let driver = FakeCsiDriver::start(env, root);
    let manager = start(env, root);
    wait_for_state(&manager, |it| !it.drivers.is_empty()).await;
    (driver, manager)
}

fn run<F: Future<Output = ()>>(test: impl FnOnce(Env, PathBuf) -> F) {
    let runtime = HostRuntime::start();
    let root = tempfile::tempdir().unwrap();
    runtime.block_on(test(runtime.env().clone(), root.path().to_owned())).unwrap();
    runtime.stop();
}

#[test]
fn registers_driver_and_unregisters_with_its_socket() {
    run(|env, root| async move {
        let (driver, manager) = with_driver(&env, &root).await;
        let info = wait_for_state(&manager, |_| true).await.drivers.remove(0);
        assert_eq!((info.name.as_str(), info.node_id.as_str()), (NAME, "node-7"));
        assert_eq!(info.volumes_max, Some(3));
        assert_eq!(info.topology["zone.example"], "a");
        assert!(
            info.capabilities.stage_unstage
                && info.capabilities.expand_volume
                && !info.capabilities.volume_mount_group
        );
        assert_eq!(driver.state().is_registered, Some(true));
        env.panic_actors("csi/drivers").await;
        fs::remove_file(&driver.registration_socket).unwrap();
        wait_for_state(&manager, |it| it.drivers.is_empty()).await;
        let error = manager.publish(&mount("a")).await.unwrap_err();
        assert!(matches!(&error, CsiError::DriverNotRegistered(name) if name == NAME), "{error}");
        assert!(manager.pods().is_empty());
    });
}

#[test]
fn stages_for_first_pod_and_unstages_after_last() {
    run(|env, root| async move {
        let (driver, manager) = with_driver(&env, &root).await;
        for pod in ["a", "b", "b"] {
            let path = manager.publish(&mount(pod)).await.unwrap().target_path;
            assert_eq!(path, root.join(format!("pods/{pod}/volumes/kubernetes.io~csi/pv-1/mount")));
            let data = std::fs::read_to_string(path.with_file_name("vol_data.json")).unwrap();
            assert!(data.contains(r#""specVolID":"pv-1""#), "{data}");
            assert!(path.is_dir());
        }
        assert_eq!(driver.calls(), ["stage", "publish a", "publish b", "publish b"]);
        assert!(manager.expand(&mount("a"), 9, BTreeMap::new()).await.unwrap());
        assert_eq!(
            wait_for_state(&manager, |_| true).await.in_use.into_iter().collect::<Vec<_>>(),
            [UNIQUE_VOLUME_NAME]
        );
        for pod in ["a", "a", "b"] {
            manager.unpublish(pod).await.unwrap();
            assert!(!root.join("pods").join(pod).exists());
        }
        let republish_error = manager
            .publish(&CsiMountRequest { is_republish: true, ..mount("b") })
            .await
            .unwrap_err();
        assert!(matches!(republish_error, CsiError::Unpublished), "{republish_error}");
        assert_eq!(driver.calls(), ["expand", "unpublish a", "unpublish b", "unstage"]);
        assert!(driver.state().is_empty());
        assert!(wait_for_state(&manager, |_| true).await.in_use.is_empty());
    });
}

#[test]
fn reports_volume_in_use_before_mount() {
    run(|env, root| async move {
        let manager = start(&env, &root);
        manager.mark_in_use(&mount("a"));
        assert!(wait_for_state(&manager, |_| true).await.in_use.contains(UNIQUE_VOLUME_NAME));
        assert!(manager.pods().contains("a"));
        manager.unpublish("a").await.unwrap();
        assert!(
            wait_for_state(&manager, |_| true).await.in_use.is_empty() && manager.pods().is_empty()
        );
    });
}

#[test]
fn passes_fs_group_only_to_driver_that_supports_mount_groups() {
    for (is_supported, group, sent) in
        [(true, Some(2000), "2000"), (true, None, ""), (false, Some(2000), "")]
    {
        run(|env, root| async move {
            let driver = FakeCsiDriver::start(&env, &root);
            driver.state().supports_mount_group = is_supported;
            let manager = start(&env, &root);
            wait_for_state(&manager, |it| !it.drivers.is_empty()).await;
            let request = CsiMountRequest { fs_group: group, ..mount("a") };
            let published = manager.publish(&request).await.unwrap();
            assert_eq!(driver.state().mount_groups, [sent, sent], "stage and publish");
            // If this is set, the node agent leaves the files' ownership alone, also after a restart.
            let has_fs_group = !sent.is_empty();
            assert_eq!(published.has_fs_group, has_fs_group);
            let restarted = start(&env, &root);
            assert_eq!(restarted.find_published(&request).unwrap().has_fs_group, has_fs_group);
        });
    }
}

#[test]
fn does_not_stage_ephemeral_volume() {
    run(|env, root| async move {
        let (driver, manager) = with_driver(&env, &root).await;
        manager.publish(&CsiMountRequest { is_ephemeral: true, ..mount("a") }).await.unwrap();
        manager.unpublish("a").await.unwrap();
        assert_eq!(driver.calls(), ["publish a", "unpublish a"]);
    });
}

#[test]
fn publishes_block_device_as_file_and_removes_it() {
    run(|env, root| async move {
        let (driver, manager) = with_driver(&env, &root).await;
        let path = manager
            .publish(&CsiMountRequest { is_block: true, ..mount("a") })
            .await
            .unwrap()
            .target_path;
        assert_eq!(path, root.join("plugins/kubernetes.io/csi/volumeDevices/publish/pv-1/a"));
        assert!(path.is_file());
        manager.unpublish("a").await.unwrap();
        assert_eq!(driver.calls(), ["stage", "publish a", "unpublish a", "unstage"]);
        assert!(driver.state().is_empty() && !root.join("plugins/kubernetes.io").exists());
    });
}

#[test]
fn undoes_uncertain_calls_but_not_final_errors() {
    for (fault, stays_recorded) in [
        (InjectedFault::FailBefore(GrpcCode::INVALID_ARGUMENT), false),
        (InjectedFault::FailBefore(GrpcCode::ABORTED), true),
        (InjectedFault::FailAfter(GrpcCode::UNAVAILABLE), true),
    ] {
        run(move |env, root| async move {
            let (driver, manager) = with_driver(&env, &root).await;
            driver.state().fault = Some(fault);
            manager.publish(&mount("a")).await.unwrap_err();
            let in_use = wait_for_state(&manager, |_| true).await.in_use;
            assert_eq!(!in_use.is_empty(), stays_recorded, "staging: {fault:?}");
            manager.publish(&mount("a")).await.unwrap();
            assert_eq!(driver.calls(), ["stage", "stage", "publish a"]);

            driver.state().fault = Some(fault);
            manager.publish(&mount("b")).await.unwrap_err();
            assert_eq!(manager.pods().contains("b"), stays_recorded, "publishing: {fault:?}");
            for pod in ["a", "b"] {
                manager.unpublish(pod).await.unwrap();
            }
            assert!(driver.state().is_empty(), "{fault:?}");
        });
    }
}

/// Repeats a call that must succeed, because a busy host can exceed `SHORT_CALL_TIMEOUT`.
async fn retry_on_timeout<T>(call: impl AsyncFn() -> Result<T, CsiError>) -> T {
    for _ in 0..30 {
        match call().await {
            Err(CsiError::Call(GrpcCallError::Timeout { .. })) => {}
            result => return result.unwrap(),
        }
    }
    panic!("every attempt timed out");
}

#[test]
fn recovers_after_driver_hang_or_crash() {
    run(|env, root| async move {
        let driver = FakeCsiDriver::start(&env, &root);
        let manager =
            CsiManager::start(&env, &root, &state_path(&root), SHORT_CALL_TIMEOUT).unwrap();
        wait_for_state(&manager, |it| !it.drivers.is_empty()).await;
        retry_on_timeout(async || manager.publish(&mount("a")).await).await;
        let moved_socket = driver.endpoint.with_extension("moved");
        fs::rename(&driver.endpoint, &moved_socket).unwrap();
        let error = manager.unpublish("a").await.unwrap_err();
        assert!(matches!(error, CsiError::Call(GrpcCallError::Unreachable { .. })), "{error}");

        let hung_listener = UnixListener::bind(&driver.endpoint).unwrap();
        let error = manager.publish(&mount("b")).await.unwrap_err();
        assert!(matches!(error, CsiError::Call(GrpcCallError::Timeout { .. })), "{error}");
        assert_eq!(manager.pods().into_iter().collect::<Vec<_>>(), ["a", "b"]);
        drop(hung_listener);

        fs::rename(&moved_socket, &driver.endpoint).unwrap();
        for pod in ["b", "a"] {
            retry_on_timeout(async || manager.unpublish(pod).await).await;
        }
        let mut calls = driver.calls();
        calls.dedup(); // A retried call is recorded twice.
        assert_eq!(
            calls,
            ["stage", "publish a", "unpublish b", "unpublish a", "unstage"],
            "the call that hung may have taken effect"
        );
    });
}

#[test]
fn mount_state_survives_restart() {
    let root = tempfile::tempdir().unwrap();
    let first = HostRuntime::start();
    let (env, path) = (first.env().clone(), root.path().to_owned());
    let first_run = async move {
        let (_driver, manager) = with_driver(&env, &path).await;
        manager.publish(&mount("a")).await.unwrap().target_path
    };
    let target = first.block_on(first_run).unwrap();
    first.stop();
    assert_eq!(recorded_mounts(&state_path(root.path())).unwrap()[0], target);

    let second = HostRuntime::start();
    let (env, path) = (second.env().clone(), root.path().to_owned());
    let second_run = async move {
        // No driver is registered yet, and none is called.
        let manager = start(&env, &path);
        assert_eq!(manager.find_published(&mount("a")).unwrap().target_path, target);
        assert!(manager.find_published(&mount("b")).is_none());
        assert!(wait_for_state(&manager, |_| true).await.in_use.contains(UNIQUE_VOLUME_NAME));
        assert_eq!(manager.pods().into_iter().collect::<Vec<_>>(), ["a"]);
    };
    second.block_on(second_run).unwrap();
    second.stop();
}

#[test]
fn reports_usage_while_driver_responds_and_pod_exists() {
    run(|env, root| async move {
        let (driver, manager) = with_driver(&env, &root).await;
        for pod in ["a", "b"] {
            manager.publish(&mount(pod)).await.unwrap();
        }
        let wait_for_usage = async |used: Option<u64>| {
            driver.state().used_bytes = used.map(|it| it.try_into().unwrap());
            let expected = used.map(|used| UsageCounts { total: 100, used, available: 100 - used });
            for _ in 0..6000 {
                manager.measure(&mount("a"), "data", Some("claim"));
                manager.measure(&mount("b"), "shared", Some("claim"));
                if manager.usage_of("a").first().and_then(|it| it.usage.bytes) == expected {
                    return;
                }
                env.sleep(Duration::from_millis(10)).await;
            }
            panic!("the usage is still {:?}", manager.usage_of("a"));
        };
        for used in [Some(30), None, Some(70)] {
            wait_for_usage(used).await;
        }
        manager.unpublish("a").await.unwrap();
        assert!(manager.usage_of("a").is_empty());
        let remaining = manager.usage_of("b").remove(0);
        assert_eq!(
            (remaining.name.as_str(), remaining.claim.as_deref()),
            ("shared", Some("claim"))
        );
        assert_eq!(
            (remaining.usage.bytes.map(|it| it.used), remaining.usage.inodes),
            (Some(70), None)
        );
    });
}

#[test]
fn stages_again_after_an_unstage_that_was_not_recorded() {
    for is_write_lost in [true, false] {
        run(move |env, root| async move {
            let (driver, mut manager) = with_driver(&env, &root).await;
            manager.publish(&mount("a")).await.unwrap();
            if is_write_lost {
                let outdated = fs::read(state_path(&root)).unwrap();
                manager.unpublish("a").await.unwrap();
                fs::write(state_path(&root), outdated).unwrap();
                manager = start(&env, &root);
                wait_for_state(&manager, |it| !it.drivers.is_empty()).await;
            } else {
                // The driver unstages the volume, but the call fails.
                driver.state().unstage_fault =
                    Some(InjectedFault::FailAfter(GrpcCode::UNAVAILABLE));
                manager.unpublish("a").await.unwrap();
            }
            assert!(driver.state().is_empty());
            manager.publish(&mount("b")).await.unwrap();
        });
    }
}

#[test]
fn failed_unstage_is_retried_after_a_panic() {
    run(|env, root| async move {
        let (driver, manager) = with_driver(&env, &root).await;
        manager.publish(&mount("a")).await.unwrap();
        driver.state().unstage_fault = Some(InjectedFault::FailBefore(GrpcCode::UNAVAILABLE));
        manager.unpublish("a").await.unwrap();
        env.panic_actors("csi/unstage").await;
        wait_for_state(&manager, |it| it.in_use.is_empty()).await;
        assert_eq!(driver.calls(), ["stage", "publish a", "unpublish a", "unstage", "unstage"]);
    });
}

#[test]
fn volume_has_one_selinux_label_at_a_time() {
    run(|env, root| async move {
        let (driver, manager) = with_driver(&env, &root).await;
        let labeled = |pod: &str, label: &str| CsiMountRequest {
            selinux_label: Some(label.to_owned()),
            ..mount(pod)
        };
        manager.publish(&labeled("a", "s0:c1,c2")).await.unwrap();
        manager.publish(&labeled("b", "s0:c1,c2")).await.unwrap();
        manager.publish(&CsiMountRequest { is_republish: true, ..mount("b") }).await.unwrap();
        assert_eq!(std::mem::take(&mut driver.state().mount_flags), [r#"context="s0:c1,c2""#; 4]);
        for request in [labeled("c", "s1"), mount("c")] {
            let error = manager.publish(&request).await.unwrap_err();
            assert!(matches!(error, CsiError::SelinuxConflict), "{error}");
        }
        for pod in ["a", "b"] {
            manager.unpublish(pod).await.unwrap();
        }
        manager.publish(&labeled("c", "s1")).await.unwrap();
        assert_eq!(driver.state().mount_flags, [r#"context="s1""#; 2]);
    });
}
