//! Changes the user, capabilities and keyring of the calling process, which must be single-threaded.

use std::ffi::CString;
use std::io;

use rustix::io::Errno;
use rustix::process::{DumpableBehavior, Gid, Uid, set_dumpable_behavior};
use rustix::thread::{self, CapabilitySet, CapabilitySets};

use super::error_context::with_context;
use crate::oci_spec::OciUser;

/// Everything for the possessor. The owner may view, read, link and search, which an exec needs to join by name.
const KEYRING_PERMISSIONS: u32 = 0x3f1b_0000;

/// Closes this process's entries in /proc to processes without CAP_SYS_PTRACE, until its execve.
pub fn forbid_inspection() -> io::Result<()> {
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Leaves kactor's session keyring for the one that belongs to `container`, or for a new anonymous one.
pub fn join_session_keyring(container: Option<&str>) -> io::Result<()> {
    let name = container.map(|it| CString::new(format!("_ses.{it}"))).transpose()?;
    let pointer = name.as_ref().map_or(std::ptr::null(), |it| it.as_ptr());
    // SAFETY: the name is null, or is NUL-terminated and outlives the call. The other arguments are integers.
    let result = unsafe {
        match libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, pointer) {
            id @ 0.. if name.is_some() => {
                libc::syscall(libc::SYS_keyctl, libc::KEYCTL_SETPERM, id, KEYRING_PERMISSIONS)
            }
            other => other,
        }
    };
    let error = io::Error::last_os_error();
    // The kernel has no keyrings, or a seccomp filter around kactor denies them to the container too.
    if result >= 0 || matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) {
        return Ok(());
    }
    Err(keyring_error(error))
}

/// The kernel reports the quota of keys with the text for a disk's quota.
fn keyring_error(error: io::Error) -> io::Error {
    let error = with_context("failed to create a session keyring")(error);
    if error.kind() != io::ErrorKind::QuotaExceeded {
        return error;
    }
    let remedy = "the user's quota of kernel keys is used up; raise it on the host, for example with `sudo sysctl -w \
                  kernel.keys.maxkeys=2000 kernel.keys.maxbytes=200000`";
    io::Error::new(error.kind(), format!("{error}; {remedy}"))
}

/// Reduces the bounding set and becomes `user`. The permitted set is kept for `set_capabilities`.
pub fn change_user(user: &OciUser, bounding: CapabilitySet) -> io::Result<()> {
    // The kernel reads this ID as "keep the current one", which is root's.
    if [user.uid, user.gid].iter().chain(&user.additional_gids).any(|it| *it == u32::MAX) {
        return Err(Errno::INVAL.into());
    }
    let all = (0..u64::BITS).map(|bit| CapabilitySet::from_bits_retain(1 << bit));
    for capability in all.filter(|it| !bounding.contains(*it)) {
        match thread::remove_capability_from_bounding_set(capability) {
            Err(Errno::INVAL) => break, // The kernel has no more.
            result => result?,
        }
    }
    let groups: Vec<Gid> = user.additional_gids.iter().map(|it| Gid::from_raw(*it)).collect();
    let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
    thread::set_keep_capabilities(true)?;
    thread::set_thread_groups(&groups)?;
    thread::set_thread_res_gid(gid, gid, gid)?;
    thread::set_thread_res_uid(uid, uid, uid)?;
    thread::set_keep_capabilities(false)?;
    forbid_inspection()
}

/// Also empties the inheritable set, and with it the ambient set.
pub fn set_capabilities(effective: CapabilitySet, permitted: CapabilitySet) -> io::Result<()> {
    let sets = CapabilitySets { effective, permitted, inheritable: CapabilitySet::empty() };
    Ok(thread::set_capabilities(None, sets)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_quota_of_keys_names_its_setting() {
        let names_setting =
            |it: Errno| keyring_error(it.into()).to_string().contains("kernel.keys.maxkeys");
        assert!(names_setting(Errno::DQUOT) && !names_setting(Errno::NOMEM));
    }
}
