//! Restricts a process: its AppArmor profile, working directory, user, capabilities and seccomp filter.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use kactor_images::rooted_dir::RootedDir;
use rustix::fs::{PROC_SUPER_MAGIC, fstatfs};
use rustix::thread::CapabilitySet;

use crate::oci_spec::OciProcess;
use crate::protocol::SeccompMode;
use crate::seccomp::{self, SockFilter};
use crate::shim::credentials::{change_user, set_capabilities};
use crate::shim::error_context::with_context;
use crate::shim::runtime::Bundle;

/// The system calls between `Confinement::apply` and the execve, with the first two arguments where they are fixed.
const REMAINING_CALLS: [(libc::c_long, [u64; 2]); 12] = [
    (libc::SYS_capset, [0, 0]),
    (libc::SYS_clone, [(libc::CLONE_PARENT | libc::SIGCHLD) as u64, 0]),
    (libc::SYS_exit_group, [0, 0]),
    (libc::SYS_faccessat2, [0, 0]),
    (libc::SYS_ioctl, [0, libc::TIOCSCTTY as _]),
    (libc::SYS_madvise, [0, 0]),
    (libc::SYS_mmap, [0, 0]),
    (libc::SYS_newfstatat, [0, 0]),
    (libc::SYS_prctl, [libc::PR_SET_PDEATHSIG as u64, libc::SIGKILL as u64]),
    (libc::SYS_read, [3, 0]),
    (libc::SYS_setsid, [0, 0]),
    (libc::SYS_write, [3, 0]),
];

pub struct Confinement {
    capabilities: CapabilitySet,
    filter: Option<PendingFilter>,
}

/// A seccomp filter that is not installed yet.
pub struct PendingFilter {
    instructions: Vec<SockFilter>,
    /// The container's capabilities and, without no_new_privs, CAP_SYS_ADMIN, which the installation then needs.
    capabilities: CapabilitySet,
}

impl Confinement {
    pub fn new(bundle: &Bundle<'_>) -> io::Result<Self> {
        let process = &bundle.spec.process;
        let names = &process.capabilities.bounding;
        let parse = |name: &String| {
            let capability = name.strip_prefix("CAP_").and_then(CapabilitySet::from_name);
            capability.ok_or_else(|| io::Error::other(format!("unknown capability {name:?}")))
        };
        let capabilities = names.iter().map(parse).collect::<io::Result<CapabilitySet>>()?;
        let instructions = match bundle.launch.seccomp {
            SeccompMode::Unconfined => None,
            SeccompMode::Localhost => Some(bundle.launch.seccomp_filter.clone()),
            SeccompMode::Default => Some(seccomp::default_profile(names)),
        };
        let needed = match process.no_new_privileges {
            true => capabilities,
            false => capabilities | CapabilitySet::SYS_ADMIN,
        };
        let filter =
            instructions.map(|instructions| PendingFilter { instructions, capabilities: needed });
        Ok(Self { capabilities, filter })
    }

    /// A filter that would deny the remaining steps is installed with exceptions for them, and returned. It must be
    /// installed again just before the execve, which drops CAP_SYS_ADMIN because the bounding set lacks it.
    pub fn apply(self, process: &OciProcess) -> io::Result<Option<PendingFilter>> {
        let root = RootedDir::open(Path::new("/"))?;
        let enter_working_dir = move || -> io::Result<()> {
            Ok(rustix::process::fchdir(root.open_dir(&process.cwd)?)?)
        };
        let entered = enter_working_dir();
        if process.no_new_privileges {
            rustix::thread::set_no_new_privs(true)?;
        }
        change_user(&process.user, self.capabilities)
            .map_err(with_context("failed to change the user"))?;
        let permitted = self.filter.as_ref().map_or(self.capabilities, |it| it.capabilities);
        set_capabilities(self.capabilities, permitted)
            .map_err(with_context("failed to set the capabilities"))?;
        // On NFS with root squashing, only the container's user may be able to enter it.
        let context = format!("failed to enter the working directory {:?}", process.cwd);
        entered.or_else(move |_| enter_working_dir()).map_err(with_context(context))?;
        let Some(filter) = self.filter else { return Ok(None) };
        if allows_remaining_steps(&filter.instructions) {
            filter.install()?;
            return set_capabilities(self.capabilities, self.capabilities).map(|()| None);
        }
        let instructions = with_remaining_steps(&filter.instructions);
        PendingFilter { instructions, capabilities: permitted }.install()?;
        set_capabilities(self.capabilities, permitted).map(|()| Some(filter))
    }
}

impl PendingFilter {
    pub fn install(&self) -> io::Result<()> {
        let context = with_context("failed to install the seccomp filter");
        set_capabilities(self.capabilities, self.capabilities)?;
        seccomp::install(&self.instructions).map_err(context)
    }
}

fn allows_remaining_steps(filter: &[SockFilter]) -> bool {
    REMAINING_CALLS.iter().all(|(number, [first, second])| {
        seccomp::allows(filter, *number as u32, [*first, *second, 0, 0, 0, 0])
    })
}

fn with_remaining_steps(filter: &[SockFilter]) -> Vec<SockFilter> {
    let numbers = REMAINING_CALLS.iter().map(|it| it.0).chain([libc::SYS_seccomp]);
    seccomp::with_exceptions(filter, &Vec::from_iter(numbers.map(|it| it as u32)))
}

/// Asks the kernel to apply the profile at the execve. Call this while /proc is still the host's.
pub fn request_apparmor_profile(process: &OciProcess) -> io::Result<()> {
    let Some(profile) = &process.apparmor_profile else { return Ok(()) };
    let request = || {
        let mut file = File::options().write(true).open("/proc/thread-self/attr/apparmor/exec")?;
        if fstatfs(&file)?.f_type != PROC_SUPER_MAGIC {
            return Err(io::Error::other("/proc is not a procfs"));
        }
        file.write_all(format!("exec {profile}").as_bytes())
    };
    request().map_err(with_context(format_args!("failed to apply the AppArmor profile {profile}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_strict_filter_gets_exceptions_for_the_remaining_steps_only() {
        assert!(allows_remaining_steps(&seccomp::default_profile(&Default::default())));
        let execve = seccomp::AllowedCall { name: "execve", arguments: Vec::new() };
        let strict = seccomp::allow_list(&[execve]);
        let early = with_remaining_steps(&strict);
        assert!(!allows_remaining_steps(&strict) && allows_remaining_steps(&early));
        let is_allowed = [libc::SYS_execve, libc::SYS_mount]
            .map(|it| seccomp::allows(&early, it as u32, [0; 6]));
        assert_eq!(is_allowed, [true, false]);
    }
}
