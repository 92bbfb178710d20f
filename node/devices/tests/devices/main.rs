//! Tests of device plugins and DRA drivers, with several pods, failures and restarts.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod plugin;
mod pod_resources;

use std::path::{Path, PathBuf};
use std::time::Duration;

use kactor_devices::messages::ReportedDeviceHealth;
use kactor_devices::{
    AllocatedClaim, ContainerDeviceRequest, DeviceCount, HealthStatus, NodeDevices, PluginTimeouts,
};
use kactor_runtime::env::{Env, HostRuntime};
use plugin::{DRIVER, GPU, GpuPlugin, start_driver};
use tokio::net::{UnixListener, UnixStream};

/// Timeouts that are long enough for a busy host. Tests that wait for a timeout use shorter ones.
const TIMEOUTS: PluginTimeouts = PluginTimeouts {
    call_timeout: Duration::from_secs(60),
    stop_grace_period: Duration::from_secs(600),
};

fn run<F: Future<Output = ()>>(test: impl FnOnce(Env, PathBuf) -> F) {
    let runtime = HostRuntime::start();
    let root = tempfile::tempdir().unwrap();
    runtime.block_on(test(runtime.env().clone(), root.path().to_owned())).unwrap();
    runtime.stop();
}

fn start(env: &Env, root: &Path, timeouts: PluginTimeouts) -> NodeDevices {
    NodeDevices::start(env, root, &root.join("state"), timeouts).unwrap()
}

/// Waits until the node advertises these counts.
async fn wait_for_counts(devices: &NodeDevices, capacity: u64, allocatable: u64) {
    let mut counts = devices.device_plugins.subscribe();
    while counts.borrow_and_update().get(GPU) != Some(&DeviceCount { capacity, allocatable }) {
        counts.changed().await.unwrap();
    }
}

fn requests(count: usize) -> [ContainerDeviceRequest; 1] {
    [ContainerDeviceRequest {
        container: "main".to_owned(),
        is_reusable: false,
        resources: [(GPU.to_owned(), count), ("no-plugin.example/x".to_owned(), 7)].into(),
    }]
}

/// Allocates one device. Retries after a timeout, because a busy host can exceed a short one.
async fn allocate_retrying(devices: &NodeDevices, pod: &str) -> Result<(), String> {
    for _ in 0..30 {
        match devices.device_plugins.allocate(pod, &requests(1)).await {
            Ok(_) => return Ok(()),
            Err(error) if error.to_string().contains("timed out") => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    panic!("every allocation for pod {pod} timed out");
}

#[test]
fn advertises_plugin_devices_and_health() {
    run(|env, root| async move {
        let devices = start(&env, &root, TIMEOUTS);
        let plugin = GpuPlugin::start(&env, &root, "a b c").await;
        wait_for_counts(&devices, 3, 3).await;
        plugin.mark_unhealthy("b");
        wait_for_counts(&devices, 3, 2).await;
        plugin.crash();
        wait_for_counts(&devices, 3, 0).await;
        let error =
            devices.device_plugins.allocate("p", &requests(1)).await.unwrap_err().to_string();
        assert!(error.starts_with("no healthy devices present"), "{error}");
        GpuPlugin::start(&env, &root, "a").await;
        wait_for_counts(&devices, 1, 1).await;
    });
}

#[test]
fn plugins_are_watched_and_registered_after_panics() {
    run(|env, root| async move {
        let devices = start(&env, &root, TIMEOUTS);
        let plugin = GpuPlugin::start(&env, &root, "a b").await;
        wait_for_counts(&devices, 2, 2).await;
        env.panic_actors("device-plugin").await;
        plugin.mark_unhealthy("b");
        wait_for_counts(&devices, 2, 1).await;
        // As after a restart of the kubelet, a plugin registers again because its socket is removed.
        env.panic_actors("device-plugins").await;
        GpuPlugin::start(&env, &root, "a b c").await;
        wait_for_counts(&devices, 3, 3).await;
        devices.device_plugins.allocate("p", &requests(3)).await.unwrap();
    });
}

#[test]
fn capacity_drops_to_zero_after_grace_period() {
    run(|env, root| async move {
        let devices =
            start(&env, &root, PluginTimeouts { stop_grace_period: Duration::ZERO, ..TIMEOUTS });
        let plugin = GpuPlugin::start(&env, &root, "a").await;
        wait_for_counts(&devices, 1, 1).await;
        plugin.crash();
        wait_for_counts(&devices, 0, 0).await;
    });
}

#[test]
fn allocation_survives_restart_until_released() {
    run(|env, root| async move {
        let devices = start(&env, &root, TIMEOUTS);
        let plugin = GpuPlugin::start(&env, &root, "a b c").await;
        plugin.state().has_cdi = true;
        wait_for_counts(&devices, 3, 3).await;
        for _ in 0..2 {
            devices.device_plugins.allocate("p", &requests(2)).await.unwrap();
        }
        assert_eq!(plugin.state().calls, ["Allocate"]);
        let options = devices.device_plugins.run_options("p", "main").await.unwrap();
        assert_eq!(options.env["GPUS"], "b,c", "the plugin prefers the last ones");
        assert_eq!((options.devices[0].target.as_str(), options.devices.len()), ("/dev/b", 2));
        assert_eq!(options.cdi_devices, [format!("{GPU}=b"), format!("{GPU}=c")]);
        assert_eq!(plugin.state().calls, ["Allocate", "PreStartContainer"]);

        let error =
            devices.device_plugins.allocate("q", &requests(2)).await.unwrap_err().to_string();
        assert!(error.ends_with("Requested: 2, Available: 1"), "{error}");

        // The restarted node uses another socket directory but the same checkpoint.
        let restarted =
            NodeDevices::start(&env, &root.join("next"), &root.join("state"), TIMEOUTS).unwrap();
        assert_eq!(restarted.device_plugins.pods(), ["p".to_owned()].into());
        wait_for_counts(&restarted, 0, 0).await;
        restarted.device_plugins.allocate("p", &requests(2)).await.unwrap();
        assert_eq!(
            restarted.device_plugins.run_options("p", "main").await.unwrap().env["GPUS"],
            "b,c"
        );

        devices.device_plugins.mark_terminated("p");
        devices.device_plugins.allocate("q", &requests(3)).await.unwrap();
        devices.device_plugins.release("p").await.unwrap();
        assert_eq!(devices.device_plugins.pods(), ["q".to_owned()].into());
    });
}

#[test]
fn hung_or_failing_plugin_rejects_pod_without_leaking_devices() {
    run(|env, root| async move {
        let devices =
            start(&env, &root, PluginTimeouts { call_timeout: Duration::from_secs(2), ..TIMEOUTS });
        let plugin = GpuPlugin::start(&env, &root, "a").await;
        wait_for_counts(&devices, 1, 1).await;
        plugin.state().hangs = true;
        let error =
            devices.device_plugins.allocate("p", &requests(1)).await.unwrap_err().to_string();
        assert!(error.contains("timed out after 2s"), "{error}");
        plugin.state().hangs = false;
        plugin.state().fails = true;
        let error = allocate_retrying(&devices, "p").await.unwrap_err();
        assert_eq!(error, "rpc error: code = Internal desc = injected failure");
        plugin.state().fails = false;
        assert!(devices.device_plugins.pods().is_empty());
        allocate_retrying(&devices, "q").await.unwrap();
    });
}

#[test]
fn startup_removes_stale_sockets_unless_another_node_is_listening() {
    run(|env, root| async move {
        let dir = root.join("device-plugins");
        std::fs::create_dir_all(&dir).unwrap();
        drop(UnixListener::bind(dir.join("kubelet.sock")).unwrap());
        drop(UnixListener::bind(dir.join("old.sock")).unwrap());
        let _first = start(&env, &root, TIMEOUTS);
        while UnixStream::connect(dir.join("kubelet.sock")).await.is_err() {
            env.sleep(Duration::from_millis(10)).await;
        }
        assert!(!dir.join("old.sock").exists());
        let _plugin = UnixListener::bind(dir.join("new.sock")).unwrap();
        let error = kactor_plugins::clear_sockets_and_bind(&dir, "kubelet.sock").await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::AddrInUse);
        assert!(dir.join("new.sock").exists());
    });
}

#[test]
fn claim_is_prepared_for_first_pod_and_unprepared_after_last() {
    run(|env, root| async move {
        let claim = AllocatedClaim {
            pod_claim_name: "gpu".to_owned(),
            namespace: "default".to_owned(),
            name: "c".to_owned(),
            uid: "u".to_owned(),
            drivers: [DRIVER.to_owned()].into(),
        };
        let claims = [claim];
        let manager = start(&env, &root, TIMEOUTS).claims;
        let error = manager.prepare("p", &claims).await.unwrap_err().to_string();
        assert_eq!(error, format!("DRA driver {DRIVER} is not registered"));
        assert!(manager.pods().is_empty());

        let driver = start_driver(&env, &root).await;
        driver.lock().has_cdi = true;
        while manager.prepare("p", &claims).await.is_err() {
            env.sleep(Duration::from_millis(50)).await;
        }
        manager.prepare("q", &claims).await.unwrap();
        assert_eq!(driver.lock().call_count, 1);
        let cdi_devices = [format!("{DRIVER}/x=u-one"), format!("{DRIVER}/x=u-two")];
        assert_eq!(manager.cdi_devices("q", "gpu", "").unwrap(), cdi_devices);
        assert_eq!(manager.cdi_devices("q", "gpu", "two").unwrap(), cdi_devices[1..]);
        assert!(manager.cdi_devices("q", "other", "").is_err());

        manager.release("p").await.unwrap();
        assert_eq!(driver.lock().prepared, ["u"]);
        driver.lock().fails = true;
        let error = manager.release("q").await.unwrap_err().to_string();
        assert_eq!(error, "NodeUnprepareResources failed for ResourceClaim c: injected failure");
        driver.lock().fails = false;
        manager.release("q").await.unwrap();
        assert!(manager.pods().is_empty() && driver.lock().prepared.is_empty());
    });
}

#[test]
fn remedy_for_a_damaged_file_covers_pods_that_start_before_their_plugin() {
    run(|env, root| async move {
        let state_dir = root.join("state");
        std::fs::create_dir(&state_dir).unwrap();
        std::fs::write(state_dir.join("devices.json"), "").unwrap();
        let error = NodeDevices::start(&env, &root, &state_dir, TIMEOUTS).err().unwrap();
        assert!(error.to_string().contains("delete the pods that use"), "{error}");
    });
}

#[test]
fn reports_health_of_allocated_plugin_devices() {
    run(|env, root| async move {
        let devices = start(&env, &root, TIMEOUTS);
        let plugin = GpuPlugin::start(&env, &root, "a").await;
        wait_for_counts(&devices, 1, 1).await;
        let manager = &devices.device_plugins;
        manager.allocate("p", &requests(1)).await.unwrap();
        let health = || manager.device_health("p", "main")[GPU]["a"].status;
        assert_eq!(health(), HealthStatus::Healthy);
        let mut changes = manager.subscribe_health();
        plugin.mark_unhealthy("a");
        changes.changed().await.unwrap();
        assert_eq!(health(), HealthStatus::Unhealthy);
        plugin.crash();
        while health() != HealthStatus::Unknown {
            changes.changed().await.unwrap();
        }
    });
}

#[test]
fn driver_health_is_unknown_after_its_timeout_or_a_disconnect() {
    run(|env, root| async move {
        let claims = [AllocatedClaim {
            pod_claim_name: "gpu".to_owned(),
            uid: "u".to_owned(),
            drivers: [DRIVER.to_owned()].into(),
            ..AllocatedClaim::default()
        }];
        let manager = start(&env, &root, TIMEOUTS).claims;
        let driver = start_driver(&env, &root).await;
        while manager.prepare("p", &claims).await.is_err() {
            env.sleep(Duration::from_millis(50)).await;
        }
        let id = format!("{DRIVER}/pool/one");
        let wait_for = async |expected: HealthStatus| {
            let mut changes = manager.subscribe_health();
            while manager.device_health("p", "gpu", "one")[&id].status != expected {
                changes.changed().await.unwrap();
            }
        };
        driver.lock().report_health(ReportedDeviceHealth::UNHEALTHY, "hot", 600);
        wait_for(HealthStatus::Unhealthy).await;
        assert_eq!(manager.device_health("p", "gpu", "")[&id].message, "hot");
        driver.lock().report_health(ReportedDeviceHealth::UNHEALTHY, "hot", 1);
        wait_for(HealthStatus::Unknown).await;
        driver.lock().report_health(ReportedDeviceHealth::HEALTHY, "", 600);
        wait_for(HealthStatus::Healthy).await;
        env.panic_actors("dra/health").await;
        driver.lock().report_health(ReportedDeviceHealth::UNHEALTHY, "hot", 600);
        wait_for(HealthStatus::Unhealthy).await;
        env.panic_actors("dra/drivers").await;
        driver.lock().report_health(ReportedDeviceHealth::HEALTHY, "", 600);
        wait_for(HealthStatus::Healthy).await;
        driver.lock().health_watchers.clear();
        wait_for(HealthStatus::Unknown).await;
    });
}
