//! Limits the files that a process can read, for a kactor that cannot change its root directory. It needs Linux 5.13.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;

/// What glibc reads to resolve a name.
const RESOLVER_FILES: [&str; 4] =
    ["/etc/resolv.conf", "/etc/hosts", "/etc/nsswitch.conf", "/etc/gai.conf"];
const READ_FILE: u64 = 1 << 2;
const READ_DIR: u64 = 1 << 3;
const RULE_PATH_BENEATH: u32 = 1;

/// The kernel's `landlock_path_beneath_attr`.
#[repr(C, packed)]
struct PathBeneath {
    allowed_access: u64,
    parent_fd: RawFd,
}

/// Lets the calling thread and its future threads read only what name resolution needs, and no directory that contains
/// `secret`. `no_new_privs` must be set.
pub fn restrict_reading(secret: &Path) -> io::Result<()> {
    let secret = secret.ancestors().find_map(|it| it.canonicalize().ok()).unwrap_or_default();
    // A rule applies to an inode, and DHCP clients replace these files. So it names their directories.
    let readable = |file: PathBuf| {
        let dir = file.parent().filter(|it| !secret.starts_with(it)).map(Path::to_owned);
        dir.unwrap_or(file)
    };
    let files = RESOLVER_FILES.into_iter().filter_map(|it| Path::new(it).canonicalize().ok());
    let ruleset = create_ruleset()?;
    for file in files.filter_map(|it| File::open(readable(it)).ok()) {
        let rule = PathBeneath { allowed_access: READ_FILE, parent_fd: file.as_raw_fd() };
        let (call, fd) = (libc::SYS_landlock_add_rule, ruleset.as_raw_fd());
        // SAFETY: `rule` has the layout that this kind of rule needs, and outlives the call.
        Errno::result(unsafe { libc::syscall(call, fd, RULE_PATH_BENEATH, &raw const rule, 0) })?;
    }
    // SAFETY: the call takes no pointers.
    let result = unsafe { libc::syscall(libc::SYS_landlock_restrict_self, ruleset.as_raw_fd(), 0) };
    Errno::result(result)?;
    Ok(())
}

fn create_ruleset() -> io::Result<OwnedFd> {
    let (call, handled) = (libc::SYS_landlock_create_ruleset, READ_FILE | READ_DIR);
    // SAFETY: the first version of `landlock_ruleset_attr` is one u64, and `handled` outlives the call.
    let result = unsafe { libc::syscall(call, &raw const handled, size_of::<u64>(), 0) };
    let fd = RawFd::try_from(Errno::result(result)?).map_err(io::Error::other)?;
    // SAFETY: the kernel has just created this descriptor, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

#[cfg(test)]
mod tests {
    use std::net::ToSocketAddrs;

    use super::*;

    #[test]
    fn data_directory_is_unreadable_and_names_still_resolve() {
        if create_ruleset().is_err() {
            return kactor_skip::skip_for_kernel(kactor_skip::KernelFeature::Landlock);
        }
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("ca.key");
        std::fs::write(&key, "key").unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                nix::sys::prctl::set_no_new_privs().unwrap();
                restrict_reading(&dir.path().join("dataplane/proxy-root")).unwrap();
                assert_eq!(File::open(&key).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
                assert!(std::fs::read_dir(dir.path()).is_err());
                assert!(("localhost", 80).to_socket_addrs().unwrap().next().is_some());
            });
        });
    }
}
