//! Takes away everything that a process does not need to serve the sockets that it is given.
//!
//! The sandbox uses neither cgroups nor namespaces, so it is the same under systemd, in a container and on any cgroup
//! version.

use std::ffi::CStr;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use kactor_network::sandbox_users;
use nix::sys::prctl;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use nix::unistd::{self, Gid, Uid};
use rustix::io::Errno;
use rustix::thread::{self as capabilities, CapabilitySet, CapabilitySets};

mod landlock;
pub mod probe;
pub mod root;
mod syscalls;

/// The default of `--ingress-memory-limit`.
pub const PROXY_MEMORY_DEFAULT: u64 = 2 << 30;
pub const DNS_MEMORY_MAX: u64 = 2 << 30;
/// For all processes of a child's user together, so that they cannot use up the host's process IDs.
const THREADS_MAX: u64 = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChildRole {
    Proxy,
    Dns,
}

impl ChildRole {
    pub fn name(self) -> &'static str {
        match self {
            Self::Proxy => "proxy",
            Self::Dns => "dns",
        }
    }

    pub fn description(self) -> &'static str {
        match self {
            Self::Proxy => "the Ingress proxy",
            Self::Dns => "cluster DNS",
        }
    }

    pub fn load_failure_advice(self) -> &'static str {
        match self {
            Self::Proxy => {
                "undo the latest change to an Ingress or route, or raise --ingress-memory-limit"
            }
            Self::Dns => "undo the latest change to a Service or EndpointSlice",
        }
    }

    fn process_name(self) -> &'static CStr {
        match self {
            Self::Proxy => c"kactor-proxy",
            Self::Dns => c"kactor-dns",
        }
    }

    fn ids(self) -> [u32; 2] {
        match self {
            Self::Proxy => sandbox_users::PROXY,
            Self::Dns => sandbox_users::DNS,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    pub role: ChildRole,
    /// Becomes the root directory. `root::SandboxRoot` fills it.
    pub root: PathBuf,
    pub memory_bytes_max: u64,
}

impl Sandbox {
    /// Restricts this process, which must have one thread. After an error, the process must exit.
    pub fn enter(&self) -> anyhow::Result<()> {
        let threads = std::fs::read_dir("/proc/self/task").context("failed to list the threads")?;
        ensure!(threads.count() == 1, "the process has already started a thread");
        let _ = prctl::set_name(self.role.process_name());
        // Leave the terminal. This fails only for the probe, if a shell has started it.
        let _ = unistd::setsid();
        // The systemd unit exempts kactor from the OOM killer. Without root, a higher score cannot be lowered.
        let _ = std::fs::write("/proc/self/oom_score_adj", "0");
        limit(Resource::RLIMIT_DATA, self.memory_bytes_max).context("failed to limit memory")?;
        limit(Resource::RLIMIT_CORE, 0).context("failed to disable core dumps")?;
        prctl::set_no_new_privs().context("failed to set no_new_privs")?;
        if unistd::geteuid().is_root() {
            self.leave_root()?;
        } else if let Err(error) = landlock::restrict_reading(&self.root) {
            tracing::warn!(
                %error,
                "kactor is not running as root and cannot use Landlock, so {} can read the files of kactor's user",
                self.role.description()
            );
        }
        // This also empties the ambient set.
        let none = CapabilitySet::empty();
        let sets = CapabilitySets { effective: none, permitted: none, inheritable: none };
        capabilities::set_capabilities(None, sets).context("failed to drop the capabilities")?;
        // A change of user resets these two.
        prctl::set_dumpable(false).context("failed to forbid tracing")?;
        prctl::set_pdeathsig(Signal::SIGKILL).context("failed to set the parent death signal")?;
        syscalls::install_filter().context("failed to install the seccomp filter")
    }

    fn leave_root(&self) -> anyhow::Result<()> {
        let id = sandbox_users::first_usable(self.role.ids());
        unistd::chroot(&self.root).and_then(|()| unistd::chdir("/")).with_context(|| {
            format!("failed to chroot to {}, which needs CAP_SYS_CHROOT", self.root.display())
        })?;
        for number in 0..u64::BITS {
            let capability = CapabilitySet::from_bits_retain(1 << number);
            match capabilities::remove_capability_from_bounding_set(capability) {
                Err(Errno::INVAL) => break, // The kernel has no more capabilities.
                result => {
                    result.context("failed to empty the bounding set, which needs CAP_SETPCAP")?
                }
            }
        }
        let Some(id) = id else {
            tracing::warn!(
                "kactor's user namespace has no spare user ID, so {} keeps kactor's user",
                self.role.description()
            );
            return Ok(());
        };
        limit(Resource::RLIMIT_NPROC, THREADS_MAX).context("failed to limit the threads")?;
        let (uid, gid) = (Uid::from_raw(id), Gid::from_raw(id));
        unistd::setgroups(&[])
            .and_then(|()| unistd::setresgid(gid, gid, gid))
            .and_then(|()| unistd::setresuid(uid, uid, uid))
            .with_context(|| {
                format!("failed to become user {id}, which needs CAP_SETUID and CAP_SETGID")
            })
    }
}

/// Never raises the hard limit.
fn limit(resource: Resource, value: u64) -> nix::Result<()> {
    let value = value.min(getrlimit(resource)?.1);
    setrlimit(resource, value, value)
}

/// Closes all but the standard streams. Call it before the process opens anything.
pub fn close_inherited_descriptors() -> anyhow::Result<()> {
    let entries = std::fs::read_dir("/proc/self/fd").context("failed to list the open files")?;
    let numbers: Vec<i32> =
        entries.flatten().filter_map(|it| it.file_name().to_str()?.parse().ok()).collect();
    for number in numbers.into_iter().filter(|it| *it > libc::STDERR_FILENO) {
        // SAFETY: no value owns these descriptors. The directory's own is closed already, and nothing has reused it.
        unsafe { libc::close(number) };
    }
    Ok(())
}
