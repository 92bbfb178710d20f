//! Runs the shared runtime driver test suite against the embedded runtime, with a busybox-static image.

#![allow(clippy::unwrap_used, reason = "test helpers may panic too")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kactor_driver_suite::{BUSYBOX_IMAGE, DriverFixture};
use kactor_drivers::driver::exec_sync;
use kactor_drivers::topology::CpuTopology;
use kactor_drivers::{ContainerId, ContainerSpec, Driver, ImageConfig, SandboxSpec};
use kactor_embedded::{EmbeddedConfig, EmbeddedDriver, ShimProgram};
use kactor_images::build::image_from_files;
use kactor_images::busybox::{self, BUSYBOX};
use kactor_images::{ImageStore, ImageStoreLimits};
use kactor_runtime::env::{Env, HostRuntime};
use rustix::process::{Pid, Signal, kill_process};

#[path = "suite/cgroup_mounts.rs"]
mod cgroup_mounts;
#[path = "suite/late_setup.rs"]
mod late_setup;
#[path = "suite/lost_records.rs"]
mod lost_records;
#[path = "suite/node.rs"]
mod node;
#[path = "suite/pod_limits.rs"]
mod pod_limits;
#[path = "suite/sessions.rs"]
mod sessions;
#[path = "suite/shim_processes.rs"]
mod shim_processes;

/// Returns why this host cannot run the suite, if it cannot.
fn skip_reason() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("requires root".to_owned());
    }
    if !Path::new(BUSYBOX).exists() {
        return Some(format!("requires {BUSYBOX}: apt-get install busybox-static"));
    }
    if !Path::new("/sys/fs/cgroup").exists() {
        return Some("requires cgroups".to_owned());
    }
    None
}

fn busybox_image(store: &ImageStore) {
    image_from_files(store, BUSYBOX_IMAGE, &busybox::entries(), &ImageConfig::default())
        .expect("the busybox image builds");
}

/// Returns everything on this host that has the pod's UID in its name.
fn leftovers(uid: &str, dirs: &[PathBuf]) -> Vec<String> {
    let mut remaining = kactor_driver_suite::find_leftovers(uid);
    let pod_dirs = dirs.iter().map(|it| it.join(uid)).filter(|it| it.exists());
    remaining.extend(pod_dirs.map(|it| it.display().to_string()));
    remaining
}

fn pid_of_shim(node_id: &str, uid: &str) -> Option<i32> {
    let file = format!("kactor-{node_id}/shims/pod{uid}/cgroup.procs");
    let trees = ["/sys/fs/cgroup/pids", "/sys/fs/cgroup"];
    let pids = trees.iter().find_map(|it| std::fs::read_to_string(Path::new(it).join(&file)).ok());
    let name =
        |pid: &&str| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    pids?.lines().find(|it| name(it) == "kactor-shim\n")?.parse().ok()
}

/// Returns a shim's private memory, which is reported because there is one shim per pod.
fn private_kb_of_shim(node_id: &str) -> Option<u64> {
    let pid = pid_of_shim(node_id, "memory")?;
    let rollup = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let private = rollup.lines().filter(|it| it.starts_with("Private_"));
    Some(private.filter_map(|it| it.split_whitespace().nth(1)?.parse::<u64>().ok()).sum())
}

/// At shutdown, the service manager sends SIGTERM to all remaining processes, including shims.
async fn assert_sigterm_stops_containers_gracefully(
    driver: &dyn Driver,
    env: &Env,
    node_id: &str,
    dir: &Path,
) {
    let log = dir.join("sigterm.log");
    let wait_for_log = async |text: &str| {
        for _ in 0..3000 {
            if std::fs::read_to_string(&log).unwrap_or_default().contains(text) {
                return;
            }
            env.sleep(Duration::from_millis(20)).await;
        }
        panic!("the container did not log {text:?} within a minute");
    };
    let sandbox = SandboxSpec::new("sigterm", "d", "p");
    driver.create_sandbox(&sandbox).await.unwrap();
    let id = ContainerId { sandbox: sandbox.id.clone(), name: "main".to_owned(), attempt: 0 };
    let mut spec = ContainerSpec::new(id.clone(), BUSYBOX_IMAGE, &log);
    let script = "trap 'echo bye; exit 0' TERM; echo ready; while :; do sleep 0.1; done";
    spec.command = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
    driver.create_container(&spec).await.unwrap();
    driver.start_container(&id).await.unwrap();
    wait_for_log("ready").await;
    let shim = pid_of_shim(node_id, "sigterm").expect("the pod has a shim");
    kill_process(Pid::from_raw(shim).unwrap(), Signal::TERM).unwrap();
    wait_for_log("bye").await;
}

/// An administrator may pin kactor, and with it the shims, to the reserved CPUs. That must not restrict a container's
/// cpuset.
async fn assert_cpuset_ignores_shim_affinity(driver: &dyn Driver, node_id: &str, dir: &Path) {
    let all_cpus = CpuTopology::detect().unwrap().all_cpus();
    let sandbox = SandboxSpec::new("affinity", "d", "p");
    driver.create_sandbox(&sandbox).await.unwrap();
    let (shim, first_cpu) =
        (pid_of_shim(node_id, "affinity").unwrap(), all_cpus.iter().next().unwrap());
    let mut taskset = std::process::Command::new("taskset");
    assert!(
        taskset
            .args(["-pc", &first_cpu.to_string(), &shim.to_string()])
            .output()
            .unwrap()
            .status
            .success()
    );
    let id = ContainerId { sandbox: sandbox.id.clone(), name: "main".to_owned(), attempt: 0 };
    let mut spec = ContainerSpec::new(id.clone(), BUSYBOX_IMAGE, dir.join("affinity.log"));
    spec.command = ["/bin/sh", "-c", "exec sleep 100000"].map(str::to_owned).to_vec();
    spec.cpus = Some(all_cpus.clone());
    driver.create_container(&spec).await.unwrap();
    driver.start_container(&id).await.unwrap();
    let script = "sed -n 's/^Cpus_allowed_list:[^0-9]*//p' /proc/1/status /proc/self/status";
    let output =
        exec_sync(driver, &id, ["/bin/sh", "-c", script].map(str::to_owned).to_vec()).await;
    assert_eq!(
        String::from_utf8(output.unwrap().stdout).unwrap(),
        format!("{all_cpus}\n{all_cpus}\n")
    );
}

#[test]
fn embedded_driver_passes_suite() {
    if let Some(reason) = skip_reason() {
        return kactor_skip::skip(&reason);
    }
    let dir = tempfile::tempdir().unwrap();
    let node_id = format!("suite-{}", std::process::id());
    let run_dir = PathBuf::from(format!("/run/kactor-{node_id}"));
    let state_dir = dir.path().join("node");
    let images = Arc::new(
        ImageStore::open(&dir.path().join("images"), ImageStoreLimits::default()).unwrap(),
    );
    busybox_image(&images);
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let new_driver = {
        let (env, images, state_dir, run_dir, node_id) =
            (env.clone(), images, state_dir.clone(), run_dir.clone(), node_id.clone());
        move || {
            let shim = ShimProgram {
                program: PathBuf::from(env!("CARGO_BIN_EXE_kactor-shim")),
                args: Vec::new(),
            };
            let config = EmbeddedConfig {
                node_id: node_id.clone(),
                state_dir: state_dir.clone(),
                run_dir: run_dir.clone(),
                mounts_dir: run_dir.join("mounts"),
                runtime_handlers: Vec::new(),
                images: images.clone(),
                registries: Arc::default(),
                shim,
            };
            Arc::new(EmbeddedDriver::start(config, env.clone()).unwrap()) as Arc<dyn Driver>
        }
    };
    let (report, shim_memory) = runtime
        .block_on(async {
            let driver = new_driver();
            let pod_dirs = [state_dir.join("pods"), run_dir.join("pods")];
            let fixture = DriverFixture {
                driver: driver.clone(),
                env: env.clone(),
                dir: dir.path().to_owned(),
                restart: Box::new(move || {
                    let driver = new_driver();
                    Box::pin(async { driver })
                }),
                leftovers: Box::new(move |uid| leftovers(uid, &pod_dirs)),
                skipped: BTreeMap::new(),
            };
            kactor_driver_suite::assert_work_goes_on_after_panics(&fixture, &["shim"]).await;
            let report = kactor_driver_suite::run(&fixture).await;
            // Start two shims, because a page of the executable counts as private while only one process maps it.
            for uid in ["memory", "memory-2"] {
                driver.create_sandbox(&SandboxSpec::new(uid, "d", "p")).await.unwrap();
            }
            let shim_memory = private_kb_of_shim(&node_id);
            assert_sigterm_stops_containers_gracefully(driver.as_ref(), &env, &node_id, dir.path())
                .await;
            assert_cpuset_ignores_shim_affinity(&*driver, &node_id, dir.path()).await;
            driver.purge().await.unwrap();
            (report, shim_memory)
        })
        .unwrap();
    eprintln!("{report}");
    eprintln!(
        "a shim's private memory: {} kB",
        shim_memory.expect("the shim's memory was measured")
    );
    assert_eq!(report.failure_count(), 0, "{report}");
    assert!(!run_dir.exists(), "purge left {}", run_dir.display());
    let remaining = leftovers(&node_id, &[]);
    assert!(remaining.is_empty(), "purge left {remaining:?}");
}
