//! Runs one real container with the embedded runtime, for `kactor doctor` and for a node that starts.
//!
//! It has a mount and a PID namespace of its own and keeps its files in memory, so that nothing of it remains.

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_drivers::cgroups::{Hierarchy, instance_path};
use kactor_drivers::{
    CgroupLimits, ContainerId, ContainerSpec, ContainerState, Driver, ImageConfig, SandboxSpec,
};
use kactor_embedded::driver::start_check::COMMAND;
use kactor_embedded::{EmbeddedConfig, EmbeddedDriver, ShimProgram};
use kactor_images::{ImageStore, ImageStoreLimits, build};
use kactor_runtime::env::{Env, HostRuntime};
use nix::sched::{CloneFlags, unshare};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::process::{Signal, set_parent_process_death_signal};

const INSIDE_FLAG: &str = "--inside";
const DIR: &str = "/run";
const IMAGE: &str = "localhost/kactor/check:1";
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const POLLS_MAX: u32 = 6000;

/// Runs the check for a command that has no node. An ordinary user's container runs in a user namespace.
pub fn run() -> anyhow::Result<()> {
    let instance = format!("check-{:08x}", Env::host().random_u64() as u32);
    let output =
        Command::new("/proc/self/exe").args([COMMAND, &instance]).stdin(Stdio::null()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// The hidden command. It prints the cause of a failure.
pub fn main(args: &[String]) -> ExitCode {
    let result = match args {
        [instance] => run_in_namespaces(instance),
        [instance, flag] if flag == INSIDE_FLAG => run_inside(instance).map(|()| ExitCode::SUCCESS),
        _ => Err(anyhow::anyhow!("this command is internal to kactor")),
    };
    result.unwrap_or_else(|error| {
        eprintln!("{error:#}");
        ExitCode::FAILURE
    })
}

fn run_in_namespaces(instance: &str) -> anyhow::Result<ExitCode> {
    kactor_local::user_namespace::become_root()?;
    unshare(CloneFlags::CLONE_NEWPID).context("failed to create a namespace")?;
    let hierarchy = Hierarchy::detect()?;
    // In a container with cgroup v2, the first cgroup moves the container's processes, which the check cannot see from
    // its PID namespace. If this fails, the check fails too and says why.
    if let Some(hierarchy) = &hierarchy {
        let _ = hierarchy.create(&instance_path(instance), &CgroupLimits::default());
    }
    let status = Command::new("/proc/self/exe").args([COMMAND, instance, INSIDE_FLAG]).status()?;
    // The namespace has ended with all its processes, but a failed check may have left their cgroups.
    if let Some(hierarchy) = hierarchy {
        let _ = hierarchy.remove(&instance_path(instance));
    }
    ensure!(status.code().is_some(), "the check was killed ({status})");
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run_inside(instance: &str) -> anyhow::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    unshare(CloneFlags::CLONE_NEWNS).context("failed to create a namespace")?;
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)
        .and_then(|()| mount("proc", "/proc", "proc", MountFlags::empty(), None))
        .and_then(|()| mount("tmpfs", DIR, "tmpfs", MountFlags::empty(), c"mode=755"))
        .context("failed to mount a file system")?;
    let runtime = HostRuntime::start();
    runtime.block_on(run_container(runtime.env(), instance))?
}

async fn run_container(env: &Env, instance: &str) -> anyhow::Result<()> {
    let path = |name: &str| Path::new(DIR).join(name);
    let limits = ImageStoreLimits { free_bytes_min: 0, ..ImageStoreLimits::default() };
    let images = ImageStore::open(&path("images"), limits)?;
    std::fs::write(path("program"), kactor_demo::PROGRAM)?;
    let entries = build::binary_entries(&path("program"), "check")?;
    let entrypoint = vec!["/bin/check".to_owned(), "--help".to_owned()];
    build::image_from_files(
        &images,
        IMAGE,
        &entries,
        &ImageConfig { entrypoint, ..ImageConfig::default() },
    )?;
    let config = EmbeddedConfig {
        node_id: instance.to_owned(),
        state_dir: path("state"),
        run_dir: path("run"),
        mounts_dir: path("mounts"),
        runtime_handlers: Vec::new(),
        images: Arc::new(images),
        registries: Arc::default(),
        shim: ShimProgram::current_exe(),
    };
    let driver = EmbeddedDriver::start(config, env.clone())?;
    let sandbox = SandboxSpec::new("check", "kube-system", "check");
    let id = ContainerId { sandbox: sandbox.id.clone(), name: "check".to_owned(), attempt: 0 };
    let mut container = ContainerSpec::new(id.clone(), IMAGE, path("log"));
    container.security.without_apparmor = true; // Loading the profile would change the host.
    driver.create_sandbox(&sandbox).await?;
    driver.create_container(&container).await?;
    driver.start_container(&id).await?;
    for _ in 0..POLLS_MAX {
        match driver.sandbox(&sandbox.id).await?.containers.pop().map(|it| it.state) {
            Some(ContainerState::Exited { exit_code: 0, .. }) => return Ok(()),
            Some(ContainerState::Exited { exit_code, message, .. }) => {
                let log = std::fs::read_to_string(path("log")).unwrap_or_default();
                bail!("a test container exited with {exit_code}: {message}{}", log.trim());
            }
            _ => env.sleep(POLL_INTERVAL).await,
        }
    }
    bail!("a test container did not finish in time")
}
