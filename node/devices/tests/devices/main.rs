//! Devices of a plugin and claims of a driver: for several pods, through faults, over a restart.

#![allow(clippy::unwrap_used, reason = "a test's failure is a panic")]

mod plugin;
mod pod_resources;

use std::path::{Path, PathBuf};
use std::time::Duration;

use kactor_devices::{Claim, Count, Devices, Need, Times};
use kactor_runtime::env::{Env, Machine};
use plugin::{DRIVER, GPU, GpuPlugin, start_driver};
use tokio::net::{UnixListener, UnixStream};

/// Long enough for a busy machine; a call that hangs costs this once.
const TIMES: Times =
    Times { call_max: Duration::from_secs(2), gone_after: Duration::from_secs(600) };

fn run<F: Future<Output = ()>>(test: impl FnOnce(Env, PathBuf) -> F) {
    let machine = Machine::start();
    let root = tempfile::tempdir().unwrap();
    machine.block_on(test(machine.env().clone(), root.path().to_owned())).unwrap();
    machine.stop();
}

fn start(env: &Env, root: &Path, times: Times) -> Devices {
    Devices::start(env, root, &root.join("own"), times).unwrap()
}

/// Waits until the node offers this.
async fn offers(devices: &Devices, capacity: u64, allocatable: u64) {
    let mut shown = devices.stock.shown();
    while shown.borrow_and_update().get(GPU) != Some(&Count { capacity, allocatable }) {
        shown.changed().await.unwrap();
    }
}

fn needs(count: usize) -> [Need; 1] {
    [Need {
        container: "main".to_owned(),
        makes_room: false,
        resources: [(GPU.to_owned(), count), ("by.hand/x".to_owned(), 7)].into(),
    }]
}

#[test]
fn a_node_offers_what_its_plugin_has_and_says() {
    run(|env, root| async move {
        let devices = start(&env, &root, TIMES);
        let plugin = GpuPlugin::start(&env, &root, "a b c").await;
        offers(&devices, 3, 3).await;
        plugin.falls_ill("b");
        offers(&devices, 3, 2).await;
        plugin.crash();
        offers(&devices, 3, 0).await;
        let why = devices.stock.allocate("p", &needs(1)).await.unwrap_err();
        assert!(why.starts_with("no healthy devices present"), "{why}");
        GpuPlugin::start(&env, &root, "a").await;
        offers(&devices, 1, 1).await;
    });
}

#[test]
fn a_plugin_that_does_not_come_back_leaves_nothing() {
    run(|env, root| async move {
        let devices = start(&env, &root, Times { gone_after: Duration::ZERO, ..TIMES });
        let plugin = GpuPlugin::start(&env, &root, "a").await;
        offers(&devices, 1, 1).await;
        plugin.crash();
        offers(&devices, 0, 0).await;
    });
}

#[test]
fn a_pod_keeps_its_devices_until_they_are_taken_back_also_over_a_restart() {
    run(|env, root| async move {
        let devices = start(&env, &root, TIMES);
        let plugin = GpuPlugin::start(&env, &root, "a b c").await;
        plugin.state().has_cdi = true;
        offers(&devices, 3, 3).await;
        for _ in 0..2 {
            devices.stock.allocate("p", &needs(2)).await.unwrap();
        }
        assert_eq!(plugin.state().calls, ["Allocate"]);
        let has = devices.stock.equip("p", "main").await.unwrap();
        assert_eq!(has.env["GPUS"], "b,c", "the plugin prefers the last ones");
        assert_eq!((has.devices[0].target.as_str(), has.devices.len()), ("/dev/b", 2));
        assert_eq!(has.cdi_devices, [format!("{GPU}=b"), format!("{GPU}=c")]);
        assert_eq!(plugin.state().calls, ["Allocate", "PreStartContainer"]);

        let why = devices.stock.allocate("q", &needs(2)).await.unwrap_err();
        assert!(why.ends_with("Requested: 2, Available: 1"), "{why}");

        // The next life of the node has its own folder for sockets; the ledger is the same.
        let next = Devices::start(&env, &root.join("next"), &root.join("own"), TIMES).unwrap();
        assert_eq!(next.stock.pods(), ["p".to_owned()].into());
        offers(&next, 0, 0).await;
        next.stock.allocate("p", &needs(2)).await.unwrap();
        assert_eq!(next.stock.equip("p", "main").await.unwrap().env["GPUS"], "b,c");

        devices.stock.let_go("p");
        devices.stock.allocate("q", &needs(3)).await.unwrap();
        devices.stock.take_back("p").await.unwrap();
        assert_eq!(devices.stock.pods(), ["q".to_owned()].into());
    });
}

#[test]
fn a_plugin_that_hangs_or_refuses_costs_a_pod_its_place_and_nobody_a_device() {
    run(|env, root| async move {
        let devices = start(&env, &root, TIMES);
        let plugin = GpuPlugin::start(&env, &root, "a").await;
        offers(&devices, 1, 1).await;
        plugin.state().hangs = true;
        let why = devices.stock.allocate("p", &needs(1)).await.unwrap_err();
        assert!(why.contains("did not answer within 2s"), "{why}");
        plugin.state().hangs = false;
        plugin.state().refuses = true;
        let why = devices.stock.allocate("p", &needs(1)).await.unwrap_err();
        assert_eq!(why, "rpc error: code = Internal desc = as it was told");
        plugin.state().refuses = false;
        assert!(devices.stock.pods().is_empty());
        devices.stock.allocate("q", &needs(1)).await.unwrap();
    });
}

#[test]
fn old_sockets_go_when_a_node_begins_but_not_those_of_another_that_lives() {
    run(|env, root| async move {
        let folder = root.join("device-plugins");
        std::fs::create_dir_all(&folder).unwrap();
        drop(UnixListener::bind(folder.join("kubelet.sock")).unwrap());
        drop(UnixListener::bind(folder.join("old.sock")).unwrap());
        let _first = start(&env, &root, TIMES);
        while UnixStream::connect(folder.join("kubelet.sock")).await.is_err() {
            env.sleep(Duration::from_millis(10)).await;
        }
        assert!(!folder.join("old.sock").exists());
        let _plugin = UnixListener::bind(folder.join("new.sock")).unwrap();
        let taken = kactor_plugins::listen_anew(&folder, "kubelet.sock").await.unwrap_err();
        assert_eq!(taken.kind(), std::io::ErrorKind::AddrInUse);
        assert!(folder.join("new.sock").exists());
    });
}

#[test]
fn a_claim_is_prepared_for_its_first_pod_and_taken_back_after_its_last() {
    run(|env, root| async move {
        let claim = Claim {
            alias: "gpu".to_owned(),
            namespace: "default".to_owned(),
            name: "c".to_owned(),
            uid: "u".to_owned(),
            drivers: [DRIVER.to_owned()].into(),
        };
        let claims = [claim];
        let claims_of = start(&env, &root, TIMES).claims;
        let why = claims_of.prepare("p", &claims).await.unwrap_err();
        assert_eq!(why, format!("DRA driver {DRIVER} is not registered"));
        assert!(claims_of.pods().is_empty());

        let driver = start_driver(&env, &root).await;
        driver.lock().unwrap().has_cdi = true;
        while claims_of.prepare("p", &claims).await.is_err() {
            env.sleep(Duration::from_millis(50)).await;
        }
        claims_of.prepare("q", &claims).await.unwrap();
        assert_eq!(driver.lock().unwrap().n_calls, 1);
        let all = [format!("{DRIVER}/x=u-one"), format!("{DRIVER}/x=u-two")];
        assert_eq!(claims_of.cdi_devices("q", "gpu", "").unwrap(), all);
        assert_eq!(claims_of.cdi_devices("q", "gpu", "two").unwrap(), all[1..]);
        assert!(claims_of.cdi_devices("q", "other", "").is_err());

        claims_of.take_back("p").await.unwrap();
        assert_eq!(driver.lock().unwrap().prepared, ["u"]);
        driver.lock().unwrap().refuses = true;
        let why = claims_of.take_back("q").await.unwrap_err();
        assert_eq!(why, "NodeUnprepareResources failed for ResourceClaim c: as it was told");
        driver.lock().unwrap().refuses = false;
        claims_of.take_back("q").await.unwrap();
        assert!(claims_of.pods().is_empty() && driver.lock().unwrap().prepared.is_empty());
    });
}
