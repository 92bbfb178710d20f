//! A driver with its own copy of the shim binary, for tests that replace the binary or kill processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use kactor_driver_suite::BUSYBOX_IMAGE;
use kactor_drivers::driver::exec_sync;
use kactor_drivers::{
    ContainerId, ContainerSpec, Driver, Mount, MountSource, Propagation, SandboxId, SandboxSpec,
};
use kactor_embedded::layout::NodeLayout;
use kactor_embedded::{EmbeddedConfig, EmbeddedDriver, ShimProgram, purge_node};
use kactor_images::{ImageStore, ImageStoreLimits};
use kactor_runtime::env::{Env, HostRuntime};

pub struct TestNode {
    pub id: String,
    pub dir: PathBuf,
    pub binary: PathBuf,
    pub driver: EmbeddedDriver,
    pub env: Env,
}

pub fn with_node(name: &str, test: impl AsyncFnOnce(&TestNode)) {
    with_prepared_node(name, |_| {}, test);
}

/// Runs `test` on a new node. `prepare` gets the run directory before the driver starts.
pub fn with_prepared_node(name: &str, prepare: fn(&Path), test: impl AsyncFnOnce(&TestNode)) {
    if let Some(reason) = crate::skip_reason() {
        return kactor_skip::skip(&reason);
    }
    let temp = tempfile::tempdir().unwrap();
    let (id, dir) = (format!("{name}-{}", std::process::id()), temp.path().to_owned());
    let binary = dir.join("bin: a,b/shim"); // Contains overlayfs option separators.
    // If this process wrote the file, another test's child could inherit the descriptor and cause ETXTBSY.
    run(Command::new("install").args(["-D", env!("CARGO_BIN_EXE_kactor-shim")]).arg(&binary));
    fs::create_dir(dir.join("run")).unwrap();
    prepare(&dir.join("run"));
    let images = ImageStore::open(&dir.join("images"), ImageStoreLimits::default()).unwrap();
    crate::busybox_image(&images);
    let config = EmbeddedConfig {
        node_id: id.clone(),
        state_dir: dir.join("state"),
        run_dir: dir.join("run"),
        mounts_dir: dir.join("mounts"),
        runtime_handlers: Vec::new(),
        images: Arc::new(images),
        registries: Arc::default(),
        shim: ShimProgram { program: binary.clone(), args: Vec::new() },
    };
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let driver = EmbeddedDriver::start(config, env.clone()).unwrap();
    runtime.block_on(test(&TestNode { id, dir, binary, driver, env })).unwrap();
}

impl TestNode {
    pub async fn create_pod(&self, uid: &str) -> SandboxId {
        self.driver.create_sandbox(&SandboxSpec::new(uid, "d", "p")).await.unwrap().spec.id
    }

    pub fn container(&self, pod: &SandboxId) -> ContainerSpec {
        let id = ContainerId { sandbox: pod.clone(), name: "main".to_owned(), attempt: 0 };
        let mut spec = ContainerSpec::new(id, BUSYBOX_IMAGE, self.dir.join(format!("{pod}.log")));
        spec.command = shell("exec sleep 100000");
        spec
    }

    pub async fn start(&self, spec: &ContainerSpec) {
        self.driver.create_container(spec).await.unwrap();
        self.driver.start_container(&spec.id).await.unwrap();
    }

    /// Returns the output of a script that is executed in a container.
    pub async fn exec(&self, id: &ContainerId, script: &str) -> String {
        let output = exec_sync(&self.driver, id, shell(script)).await.unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    pub async fn start_and_exec(&self, spec: &ContainerSpec, script: &str) -> String {
        self.start(spec).await;
        self.exec(&spec.id, script).await
    }

    /// Returns the processes whose command line has `flag` followed by a path of this node.
    pub fn processes(&self, flag: &str) -> Vec<i32> {
        let pattern = format!("{flag}\0{}/", self.dir.display());
        let entries = fs::read_dir("/proc").unwrap().flatten();
        let matching = entries.filter(|it| {
            fs::read_to_string(it.path().join("cmdline")).is_ok_and(|it| it.contains(&pattern))
        });
        matching.filter_map(|it| it.file_name().to_str()?.parse().ok()).collect()
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        let [state_dir, run_dir, mounts_dir] =
            ["state", "run", "mounts"].map(|it| self.dir.join(it));
        let purged = purge_node(&self.id, &NodeLayout { state_dir, run_dir, mounts_dir });
        assert!(purged.is_ok() || std::thread::panicking(), "{purged:?}");
    }
}

pub fn shell(script: &str) -> Vec<String> {
    ["/bin/sh", "-c", script].map(str::to_owned).to_vec()
}

pub fn host_mount(source: &Path, target: &str) -> Mount {
    Mount {
        source: MountSource::Host(source.to_owned()),
        target: target.to_owned(),
        read_only: false,
        propagation: Propagation::Private,
        no_exec: false,
        recursive_read_only: false,
    }
}

#[track_caller]
pub fn wait_for_log(spec: &ContainerSpec, text: &str) {
    let has_text = || fs::read_to_string(&spec.log_path).is_ok_and(|it| it.contains(text));
    wait_until(&format!("the log of {} has {text:?}", spec.id), has_text);
}

#[track_caller]
pub fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

#[track_caller]
pub fn wait_until(what: &str, condition: impl Fn() -> bool) {
    for _ in 0..3000 {
        if condition() {
            return;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    panic!("timed out waiting until {what}");
}
