//! Creates a pod's namespaces and pins them as bind mounts, so that they exist without any container.
//!
//! A short-lived child creates them and waits while the shim bind-mounts its `/proc/<pid>/ns` files under `run/ns`. The
//! shim itself stays in the host's namespaces. The network namespace starts empty, and the caller configures it. A
//! shared PID namespace needs a process: the pause process is its PID 1, reaps orphans, and dies with the shim.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::error_context::with_context;
use crate::layout::PodLayout;
use crate::protocol::{IDS_PER_POD, NamespaceOwner, PidScope, ShimConfig};

/// Mount options of the /dev/shm that a pod's containers share. The size is Docker's default.
const SHM_OPTIONS: &std::ffi::CStr = c"size=64m,mode=1777";

/// Creates and pins the pod's namespaces. Returns the PID of the pause process, if there is one.
pub fn pin(layout: &PodLayout, config: &ShimConfig) -> io::Result<Option<i32>> {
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
    match config.pid {
        PidScope::Pod => {
            let pause_pid = start_pause().map_err(with_context("starting the pause process"))?;
            bind(&PathBuf::from(format!("/proc/{pause_pid}/ns/pid")), &layout.namespace("pid"))?;
            Ok(Some(pause_pid))
        }
        PidScope::Container | PidScope::Host => Ok(None),
    }
}

fn create_and_pin(layout: &PodLayout, config: &ShimConfig, kinds: &[&str]) -> io::Result<()> {
    let (mut status_reader, status_writer) = io::pipe()?;
    let (done_reader, done_writer) = io::pipe()?;
    // SAFETY: this process is single-threaded, so the child may run any code.
    let child = unsafe { libc::fork() };
    if child < 0 {
        return Err(with_context("forking to create the namespaces")(io::Error::last_os_error()));
    }
    if child == 0 {
        drop((status_reader, done_writer));
        let outcome = unshare_namespaces(layout, config, kinds);
        // Report "ok" or the error to the parent.
        let status = outcome.err().map(|it| it.to_string()).unwrap_or_else(|| "ok".to_owned());
        let _ = io::Write::write_all(&mut { status_writer }, status.as_bytes());
        let _ = { done_reader }.read(&mut [0]); // Returns when the parent has pinned the namespaces, or died.
        // SAFETY: exits the child without running the parent's destructors.
        unsafe { libc::_exit(0) }
    }
    drop((status_writer, done_reader));
    let mut status = [0_u8; 1024];
    let n = status_reader.read(&mut status)?;
    let result = match &status[..n] {
        b"ok" => write_id_maps(child, config, kinds).and_then(|()| {
            kinds.iter().try_for_each(|kind| {
                bind(&PathBuf::from(format!("/proc/{child}/ns/{kind}")), &layout.namespace(kind))
            })
        }),
        message => Err(io::Error::other(String::from_utf8_lossy(message).into_owned())),
    };
    drop(done_writer);
    // SAFETY: waits for our own child, and a null status pointer is allowed.
    unsafe { libc::waitpid(child, std::ptr::null_mut(), 0) };
    result
}

/// Writes the child's UID and GID maps, if it has just created a user namespace.
fn write_id_maps(child: i32, config: &ShimConfig, kinds: &[&str]) -> io::Result<()> {
    let Some(id_base) = config.userns_host_id_base.filter(|_| kinds.contains(&"user")) else {
        return Ok(());
    };
    for map in ["uid_map", "gid_map"] {
        fs::write(format!("/proc/{child}/{map}"), format!("0 {id_base} {IDS_PER_POD}\n"))
            .map_err(with_context(format_args!("writing the pod's {map}")))?;
    }
    Ok(())
}

/// Joins the pod's user namespace as its root. The process must be single-threaded.
pub(super) fn join_user_namespace(namespace: &Path) -> io::Result<()> {
    let namespace = File::open(namespace)?;
    // SAFETY: the descriptor is open. The calls take integers and affect only this process.
    let succeeded = unsafe {
        libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWUSER) == 0
            && libc::setresgid(0, 0, 0) == 0
            && libc::setresuid(0, 0, 0) == 0
    };
    if succeeded { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Creates and configures the namespaces. Runs in the child.
fn unshare_namespaces(layout: &PodLayout, config: &ShimConfig, kinds: &[&str]) -> io::Result<()> {
    let creates_user_namespace = kinds.contains(&"user");
    if config.userns_host_id_base.is_some() && !creates_user_namespace {
        join_user_namespace(&layout.namespace("user"))
            .map_err(with_context("joining the pod's user namespace"))?;
    }
    let flags = kinds.iter().map(|it| match *it {
        "user" => libc::CLONE_NEWUSER,
        "net" => libc::CLONE_NEWNET,
        "uts" => libc::CLONE_NEWUTS,
        _ => libc::CLONE_NEWIPC,
    });
    // SAFETY: `unshare` takes only flags and affects only this process.
    if unsafe { libc::unshare(flags.fold(0, |combined, it| combined | it)) } != 0 {
        return Err(
            with_context("creating namespaces (requires root)")(io::Error::last_os_error()),
        );
    }
    if creates_user_namespace {
        return Ok(());
    }
    if kinds.contains(&"uts") {
        let name = config.hostname.as_bytes();
        // SAFETY: `name` is valid for the given length.
        if unsafe { libc::sethostname(name.as_ptr().cast(), name.len()) } != 0 {
            return Err(with_context("setting the hostname")(io::Error::last_os_error()));
        }
    }
    for (name, value) in &config.sysctls {
        let file = Path::new("/proc/sys").join(name.replace('.', "/"));
        fs::write(&file, value).map_err(with_context(format_args!("setting sysctl {name}")))?;
    }
    Ok(())
}

fn bind(source: &Path, target: &Path) -> io::Result<()> {
    File::create(target).map_err(with_context(format_args!("creating {}", target.display())))?;
    mount(source, target, None, libc::MS_BIND, None)
        .map_err(with_context(format_args!("pinning {}", source.display())))
}

fn mount_shm(target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    let flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    mount(Path::new("shm"), target, Some(c"tmpfs"), flags, Some(SHM_OPTIONS))
        .map_err(with_context("mounting the pod's /dev/shm"))
}

pub(super) fn mount(
    source: &Path,
    target: &Path,
    kind: Option<&std::ffi::CStr>,
    flags: libc::c_ulong,
    options: Option<&std::ffi::CStr>,
) -> io::Result<()> {
    let source = CString::new(source.as_os_str().as_bytes())?;
    let target = CString::new(target.as_os_str().as_bytes())?;
    let kind = kind.map_or(std::ptr::null(), |it| it.as_ptr());
    let options = options.map_or(std::ptr::null(), |it| it.as_ptr().cast());
    // SAFETY: all strings are NUL-terminated or null where mount(2) allows it, and outlive the call.
    match unsafe { libc::mount(source.as_ptr(), target.as_ptr(), kind, flags, options) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Forks a child that is PID 1 of a new PID namespace.
fn start_pause() -> io::Result<i32> {
    let flags = (libc::CLONE_NEWPID | libc::SIGCHLD) as libc::c_ulong;
    // SAFETY: `clone` without a stack or shared memory is a fork, and this process is single-threaded.
    let pid = unsafe { libc::syscall(libc::SYS_clone, flags, 0, 0, 0, 0) };
    match pid {
        0 => run_pause(),
        1.. => Ok(i32::try_from(pid).expect("pids fit in 22 bits")),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Reaps orphans until the shim dies.
fn run_pause() -> ! {
    // SAFETY: these calls are async-signal-safe and take integers, NUL-terminated names and valid locals. The closed
    // descriptors are copies of the shim's, which this process never uses.
    unsafe {
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL, 0, 0, 0);
        libc::prctl(libc::PR_SET_NAME, c"kactor-pause".as_ptr(), 0, 0, 0);
        libc::syscall(libc::SYS_close_range, 3, u32::MAX, 0);
        let mut sigchld_set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut sigchld_set);
        libc::sigaddset(&raw mut sigchld_set, libc::SIGCHLD);
        loop {
            while libc::waitpid(-1, std::ptr::null_mut(), libc::WNOHANG) > 0 {}
            libc::sigwaitinfo(&raw const sigchld_set, std::ptr::null_mut());
        }
    }
}
