//! Starts the driver, and takes over the pods that an earlier process left.

use std::sync::Arc;
use std::time::Duration;

use kactor_drivers::{DriverError, DriverEventPublisher, SandboxState, SandboxStatus, features};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, TaskSpec};
use parking_lot::Mutex;

use super::image_eviction::ImageUses;
use super::{EmbeddedConfig, EmbeddedDriver, EmbeddedDriverInner, LINUX_MIN, run_dir};
use crate::cgroups::Hierarchy;
use crate::layout::{NodeLayout, read_json};
use crate::protocol::{SHIM_REVISION, ShimConfig};
use crate::runtime_handlers::RuntimeHandlers;
use crate::sealed_executable::SealedExecutable;

const TASK: TaskSpec =
    TaskSpec::new("failed-pulls", Executor::Node, "frees the layers of failed image pulls")
        .with_start_delay(FAILED_PULL_RETENTION);
/// The content that a failed pull downloaded is kept for at least this long and at most twice as long. Pods retry
/// within five minutes.
const FAILED_PULL_RETENTION: Duration = Duration::from_secs(15 * 60);

impl EmbeddedDriver {
    /// Starts the driver and watches the existing shims. Fails with an explanation if root, a recent kernel or cgroups
    /// are missing.
    pub fn start(config: EmbeddedConfig, env: Env) -> Result<Self, DriverError> {
        check_host()?;
        let io_error = |context: &str, it| DriverError::io(context.to_owned(), it);
        let hierarchy = Hierarchy::detect().map_err(|it| io_error("detecting cgroups", it))?;
        let hierarchy = hierarchy.ok_or_else(|| DriverError::Runtime {
            operation: "starting the embedded runtime".to_owned(),
            reason: "no cgroups are mounted at /sys/fs/cgroup: mount cgroup2 there".to_owned(),
        })?;
        let layout = NodeLayout {
            state_dir: config.state_dir,
            run_dir: config.run_dir,
            mounts_dir: config.mounts_dir,
        };
        for dir in [layout.pods(), layout.run_dir.join("pods")] {
            // Try twice: `kactor down --purge` for another node on this host may remove the shared parent directory
            // while it is still empty.
            run_dir::create_traversable(&dir)
                .or_else(|_| run_dir::create_traversable(&dir))
                .map_err(|it| io_error(&format!("creating {}", dir.display()), it))?;
        }
        let shim_executable =
            SealedExecutable::open(&config.shim.program, &layout.empty_layer_dir())
                .map_err(|it| io_error("opening the shim binary", it))?;
        let bounding_set = kactor_drivers::capabilities::bounding_set()
            .map_err(|it| io_error("reading the capability bounding set", it))?;
        let driver = Self {
            inner: Arc::new(EmbeddedDriverInner {
                node_id: config.node_id,
                layout,
                runtime_handlers: RuntimeHandlers::new(config.runtime_handlers),
                images: config.images,
                registries: config.registries,
                hierarchy,
                freeze_gate: kactor_drivers::FreezeGate::default(),
                shim: config.shim,
                shim_executable,
                launcher: Mutex::default(),
                bounding_set,
                env,
                events: DriverEventPublisher::default(),
                image_mount_lock: Mutex::default(),
                id_range_lock: Mutex::default(),
                resize_lock: Mutex::default(),
                unsaved_exits: Default::default(),
                image_uses: ImageUses::default(),
                unsafe_pods: Mutex::default(),
                apparmor_update: Default::default(),
                is_selinux_enforcing: kactor_drivers::features::is_selinux_enforcing(),
                start_problem: Mutex::default(),
            }),
        };
        driver.inner.remove_unrecorded_pods()?;
        for status in driver.inner.list()? {
            driver.adopt(status);
        }
        let weak = Arc::downgrade(&driver.inner);
        driver.inner.env.start_task_fn(TASK, async move || {
            let Some(inner) = weak.upgrade() else { return Ok(Next::Stop) };
            if inner.images.expire_failed_pulls() {
                Self { inner }.prune_images().await;
            }
            Ok(Next::After(FAILED_PULL_RETENTION))
        });
        Ok(driver)
    }

    fn adopt(&self, status: SandboxStatus) {
        // Earlier versions did not restrict this directory. It does not exist after a reboot.
        let pod = self.inner.layout.pod(&status.spec.id);
        if pod.run_dir.exists()
            && let Err(error) = run_dir::restrict(&pod)
        {
            tracing::warn!(error = %ErrorChain(&error), "failed to restrict a pod's run directory; other users of this host can access it");
        }
        if status.state == SandboxState::Ready {
            let shim: Option<ShimConfig> = read_json(&pod.shim_json());
            if shim.is_none_or(|it| it.revision < SHIM_REVISION) {
                let name = format!("{}/{}", status.spec.namespace, status.spec.name);
                self.inner.unsafe_pods.lock().insert(status.spec.id.clone(), name);
            }
            self.remove_exec_files(status.spec.id.clone());
            self.watch(status.spec.id);
        }
    }
}

fn check_host() -> Result<(), DriverError> {
    if !rustix::process::geteuid().is_root() {
        let reason =
            "the embedded runtime needs root: start kactor as root, or with --runtime hollow";
        return Err(DriverError::Runtime {
            operation: "starting the embedded runtime".to_owned(),
            reason: reason.to_owned(),
        });
    }
    if features::kernel_version() < LINUX_MIN {
        let (major, minor) = LINUX_MIN;
        let reason = format!(
            "the embedded runtime needs Linux {major}.{minor} or later; boot a newer kernel, or use --runtime cri or docker"
        );
        return Err(DriverError::Runtime {
            operation: "starting the embedded runtime".to_owned(),
            reason,
        });
    }
    Ok(())
}
