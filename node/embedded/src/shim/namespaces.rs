//! Creates a pod's namespaces and pins them as bind mounts, so that they exist without any container.
//!
//! A short-lived child creates them and waits while the shim bind-mounts its `/proc/<pid>/ns` files under `run/ns`. The
//! shim itself stays in the host's namespaces. The network namespace starts empty, and the caller configures it. A
//! PID namespace needs a process, which is the pod's `pause`.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, unshare};
use rustix::mount::{MountFlags, mount, mount_bind};
use rustix::process::{Gid, Pid, Uid, WaitOptions, waitpid};
use rustix::thread::{
    LinkNameSpaceType, move_into_link_name_space, set_thread_res_gid, set_thread_res_uid,
};

use super::child::Child;
use super::error_context::with_context;
use super::sysctls::{self, SysctlStage};
use super::{pause, process};
use crate::layout::PodLayout;
use crate::protocol::{IDS_PER_POD, NamespaceOwner, PidScope, ShimConfig};

/// Mount options of the /dev/shm that a pod's containers share. The size is Docker's default.
const SHM_OPTIONS: &std::ffi::CStr = c"size=64m,mode=1777";

/// Creates and pins the pod's namespaces. Returns the pause process.
pub fn pin(layout: &PodLayout, config: &ShimConfig) -> io::Result<Child> {
    let mut kinds: Vec<&str> = Vec::new();
    if config.network == NamespaceOwner::Pod {
        kinds.extend(["net", "uts"]);
    }
    if config.ipc == NamespaceOwner::Pod {
        kinds.push("ipc");
        mount_shm(&layout.shm())?;
    }
    fs::create_dir_all(layout.run_dir.join("ns"))
        .map_err(with_context("creating the namespace directory"))?;
    if config.userns_host_id_base.is_some() {
        // Create the user namespace first, because it owns the others.
        create_and_pin(layout, config, &["user"])?;
    }
    if !kinds.is_empty() {
        create_and_pin(layout, config, &kinds)?;
    }
    if config.network == NamespaceOwner::Pod {
        let result = crate::named_netns::create(layout);
        result.map_err(with_context("adding the network namespace to /run/netns"))?;
    }
    let pause =
        pause::start(layout, config, &kinds).map_err(with_context("starting the pause process"))?;
    if config.pid == PidScope::Pod {
        bind(&PathBuf::from(format!("/proc/{pause}/ns/pid")), &layout.namespace("pid"))?;
    }
    Ok(Child::new(pause))
}

/// Writes the sysctls that wait for the pod's network.
pub fn write_network_sysctls(layout: &PodLayout, config: &ShimConfig) -> io::Result<()> {
    if config.network != NamespaceOwner::Pod || config.sysctls.is_empty() {
        return Ok(());
    }
    let write = || {
        move_into_link_name_space(File::open(layout.namespace("net"))?.as_fd(), None)?;
        if config.userns_host_id_base.is_some() {
            join_user_namespace(&File::open(layout.namespace("user"))?)?;
        }
        sysctls::write(config, SysctlStage::AfterNetwork)
    };
    run_in_child(write, |_| Ok(()))
}

fn create_and_pin(layout: &PodLayout, config: &ShimConfig, kinds: &[&str]) -> io::Result<()> {
    let pin = |child| {
        write_id_maps(child, config, kinds)?;
        kinds.iter().try_for_each(|kind| {
            bind(&PathBuf::from(format!("/proc/{child}/ns/{kind}")), &layout.namespace(kind))
        })
    };
    run_in_child(|| unshare_namespaces(layout, config, kinds), pin)
}

/// Runs `work` in a child, and then `inspect` while the child still exists. Blocks, so `work` must touch no volume.
fn run_in_child(
    work: impl FnOnce() -> io::Result<()>,
    inspect: impl FnOnce(Pid) -> io::Result<()>,
) -> io::Result<()> {
    let (mut status_reader, status_writer) = io::pipe()?;
    let (done_reader, done_writer) = io::pipe()?;
    let Some(child) = process::fork().map_err(with_context("forking to set up the namespaces"))?
    else {
        drop((status_reader, done_writer));
        // Report "ok" or the error to the parent.
        let status = work().err().map(|it| it.to_string()).unwrap_or_else(|| "ok".to_owned());
        let _ = io::Write::write_all(&mut { status_writer }, status.as_bytes());
        let _ = { done_reader }.read(&mut [0]); // Returns when the parent is done, or has died.
        process::exit(0)
    };
    drop((status_writer, done_reader));
    let mut status = [0_u8; 1024];
    let n = status_reader.read(&mut status)?;
    let result = match &status[..n] {
        b"ok" => inspect(child),
        message => Err(io::Error::other(String::from_utf8_lossy(message).into_owned())),
    };
    drop(done_writer);
    let _ = waitpid(Some(child), WaitOptions::empty());
    result
}

/// Writes the child's UID and GID maps, if it has just created a user namespace.
fn write_id_maps(child: Pid, config: &ShimConfig, kinds: &[&str]) -> io::Result<()> {
    let Some(id_base) = config.userns_host_id_base.filter(|_| kinds.contains(&"user")) else {
        return Ok(());
    };
    for map in ["uid_map", "gid_map"] {
        fs::write(format!("/proc/{child}/{map}"), format!("0 {id_base} {IDS_PER_POD}\n"))
            .map_err(with_context(format_args!("writing the pod's {map}")))?;
    }
    Ok(())
}

/// Joins the pod's user namespace as its root. The process must be single-threaded, because only the
/// calling thread changes its IDs.
pub(super) fn join_user_namespace(namespace: &File) -> io::Result<()> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::User))?;
    set_thread_res_gid(Gid::ROOT, Gid::ROOT, Gid::ROOT)?;
    Ok(set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT)?)
}

/// Creates and configures the namespaces. Runs in the child.
fn unshare_namespaces(layout: &PodLayout, config: &ShimConfig, kinds: &[&str]) -> io::Result<()> {
    let creates_user_namespace = kinds.contains(&"user");
    if config.userns_host_id_base.is_some() && !creates_user_namespace {
        join_user_namespace(&File::open(layout.namespace("user"))?)
            .map_err(with_context("joining the pod's user namespace"))?;
    }
    let flags = kinds.iter().map(|it| match *it {
        "user" => CloneFlags::CLONE_NEWUSER,
        "net" => CloneFlags::CLONE_NEWNET,
        "uts" => CloneFlags::CLONE_NEWUTS,
        _ => CloneFlags::CLONE_NEWIPC,
    });
    unshare(flags.collect()).map_err(with_context("creating namespaces (requires root)"))?;
    if creates_user_namespace {
        return Ok(());
    }
    if kinds.contains(&"uts") {
        rustix::system::sethostname(config.hostname.as_bytes())
            .map_err(with_context("setting the hostname"))?;
    }
    sysctls::write(config, SysctlStage::BeforeNetwork)
}

fn bind(source: &Path, target: &Path) -> io::Result<()> {
    File::create(target).map_err(with_context(format_args!("creating {}", target.display())))?;
    mount_bind(source, target).map_err(with_context(format_args!("pinning {}", source.display())))
}

fn mount_shm(target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount(c"shm", target, c"tmpfs", flags, SHM_OPTIONS)
        .map_err(with_context("mounting the pod's /dev/shm"))
}
