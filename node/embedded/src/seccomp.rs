//! Compiles seccomp profiles to BPF filters.
//!
//! The filters are generated here, because libseccomp is a C library. The shim builds
//! `RuntimeDefault` from the process's capabilities. The agent builds a `Localhost` profile, so that errors in it are
//! reported before anything starts.

use std::io;

pub use program::{SockFilter, with_exceptions};

mod allow_list;
mod default_profile;
mod localhost_profile;
mod program;
mod syscalls;

pub use allow_list::{AllowedCall, MaskedArgument, allow_list};
pub use default_profile::{default_profile, default_profile_json};
pub use localhost_profile::{SeccompProfileError, read_profile, read_profile_json};

/// Returns whether a filter lets this process make a system call.
pub fn allows(filter: &[SockFilter], number: u32, arguments: [u64; 6]) -> bool {
    let native = syscalls::architectures()[0].audit_arch;
    [program::ALLOW, libc::SECCOMP_RET_LOG]
        .contains(&program::evaluate(filter, native, number, arguments))
}

/// Installs a filter for this process and its descendants. Requires no_new_privs or CAP_SYS_ADMIN.
pub fn install(instructions: &[SockFilter]) -> io::Result<()> {
    let mut filter: Vec<libc::sock_filter> = instructions
        .iter()
        .map(|it| libc::sock_filter { code: it.0, jt: it.1, jf: it.2, k: it.3 })
        .collect();
    let len = u16::try_from(filter.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let program = libc::sock_fprog { len, filter: filter.as_mut_ptr() };
    // SAFETY: `program` points to `len` valid instructions, which the kernel copies and verifies.
    let result = unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program)
    };
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
