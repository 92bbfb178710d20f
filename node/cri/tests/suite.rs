//! Runs the shared runtime driver test suite against the CRI driver and a private containerd.

#![expect(clippy::unwrap_used, reason = "these are tests")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use containerd::{Containerd, PAUSE_IMAGE};
use kactor_cri::{CriConfig, CriDriver};
use kactor_driver_suite::{BUSYBOX_IMAGE, DriverFixture, find_leftovers};
use kactor_drivers::cgroups::Hierarchy;
use kactor_drivers::{CgroupLimits, Driver, ImageConfig, SandboxSpec};
use kactor_images::build::tarball_from_files;
use kactor_images::busybox;
use kactor_runtime::env::HostRuntime;

#[path = "suite/containerd.rs"]
mod containerd;

fn tarball(dir: &Path, name: &str, entrypoint: &[&str]) -> PathBuf {
    let entrypoint = entrypoint.iter().map(|it| (*it).to_owned()).collect();
    let config = ImageConfig { entrypoint, ..ImageConfig::default() };
    let path = dir.join("image.tar");
    tarball_from_files(&path, name, &busybox::entries(), &config).unwrap();
    path
}

fn unsupported_cases() -> BTreeMap<&'static str, &'static str> {
    let mut cases =
        BTreeMap::from([("image volume", "rejected with an error that names the field")]);
    if matches!(Hierarchy::detect().unwrap(), Some(Hierarchy::V1(_))) {
        cases
            .insert("cgroup is read-only", "containerd uses cgroup namespaces only with cgroup v2");
    }
    cases
}

#[test]
fn cri_driver_passes_driver_suite() {
    let Some(containerd) = Containerd::start_or_skip() else { return };
    let dir = tempfile::tempdir().unwrap();
    let node_id = format!("suite-cri-{}", std::process::id());
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let config = {
        let (node_id, state_dir) = (node_id.clone(), dir.path().join("cri"));
        let socket = containerd.socket();
        move || CriConfig {
            node_id: node_id.clone(),
            state_dir: state_dir.clone(),
            socket: socket.clone(),
        }
    };
    let report = runtime
        .block_on(async {
            let driver = CriDriver::start(config(), env.clone()).await.unwrap();
            for (name, entrypoint) in
                [(PAUSE_IMAGE, &["/bin/sleep", "2147483647"][..]), (BUSYBOX_IMAGE, &[][..])]
            {
                let imported = driver.import_images(&tarball(dir.path(), name, entrypoint)).await;
                assert_eq!(imported.unwrap()[0].tags, [name]);
            }
            let restart_env = env.clone();
            let restart: kactor_driver_suite::RestartFn = Box::new(move || {
                let started = CriDriver::start(config(), restart_env.clone());
                Box::pin(async { Arc::new(started.await.unwrap()) as Arc<dyn Driver> })
            });
            let fixture = DriverFixture {
                driver: Arc::new(driver.clone()),
                env: env.clone(),
                dir: dir.path().to_owned(),
                restart,
                leftovers: Box::new(find_leftovers),
                skipped: unsupported_cases(),
            };
            kactor_driver_suite::assert_work_goes_on_after_panics(&fixture, &["cri/relist"]).await;
            let report = kactor_driver_suite::run(&fixture).await;
            kactor_driver_suite::assert_sandbox_is_lost_when_pause_container_dies(&driver, kill)
                .await;
            assert_running_pod_can_be_resized(&driver).await;
            driver.remove_image(BUSYBOX_IMAGE).await.unwrap();
            assert!(driver.image(BUSYBOX_IMAGE).await.unwrap().is_none());
            driver.purge().await.unwrap();
            assert!(driver.list().await.unwrap().is_empty());
            report
        })
        .unwrap();
    eprintln!("{report}");
    assert_eq!(report.failure_count(), 0, "{report}");
    assert!(!dir.path().join("cri").exists(), "purge left the state directory");
    let remaining = find_leftovers(&node_id);
    assert!(remaining.is_empty(), "purge left {remaining:?}");
}

fn kill(pid: i32) {
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL).unwrap();
}

async fn assert_running_pod_can_be_resized(driver: &CriDriver) {
    let mut spec = SandboxSpec::new("resized-1", "default", "resized");
    spec.resources.cpu_shares = Some(512);
    driver.create_sandbox(&spec).await.unwrap();
    let limits = CgroupLimits { memory_limit_bytes: Some(64 << 20), ..CgroupLimits::default() };
    driver.resize_sandbox(&spec.id, &limits).await.unwrap();
    let listed = driver.sandbox(&spec.id).await.unwrap().spec.resources;
    assert_eq!(listed, CgroupLimits { cpu_shares: Some(512), ..limits });
    driver.remove_sandbox(&spec.id).await.unwrap();
}
