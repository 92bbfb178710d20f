//! Checks the kernel: its version and its cgroups.

use std::path::Path;

use super::{CheckResult, CheckVerdict, NO_LIMITS, check_result, lacks_cgroups};

/// The minimum kernel version for every container runtime; the embedded runtime needs a newer one and checks that at
/// startup. This version is required for overlayfs in other mount namespaces, `pidfd_open` and the nftables set
/// features that kactor's rules use.
pub(super) const KERNEL_MIN: (u32, u32) = (5, 4);

pub(super) fn check_kernel(release: &str, required: (u32, u32)) -> CheckResult {
    match parse_version(release) {
        Some(it) if it >= required => check_result("kernel", CheckVerdict::Pass, release),
        Some(_) => {
            let (major, minor) = required;
            let message =
                format!("{release}, but {major}.{minor} or later is required: upgrade the kernel");
            check_result("kernel", CheckVerdict::Fail, message)
        }
        None => check_result(
            "kernel",
            CheckVerdict::Warn,
            format!("cannot parse the kernel version {release:?}"),
        ),
    }
}

pub(super) fn kernel_release() -> String {
    let release =
        nix::sys::utsname::uname().map(|release| release.release().to_string_lossy().into_owned());
    release.unwrap_or_default()
}

fn parse_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|it: char| !it.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Detects cgroups as the container runtime does: a unified hierarchy with the controllers (v2), or one hierarchy per
/// controller (v1).
pub(super) fn check_cgroups() -> CheckResult {
    const REQUIRED: [&str; 3] = ["cpu", "memory", "pids"];
    if lacks_cgroups() {
        return check_result("cgroups", CheckVerdict::Warn, NO_LIMITS);
    }
    let root = Path::new("/sys/fs/cgroup");
    let unified = std::fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
    let has = |name: &str| unified.split_whitespace().any(|it| it == name);
    let (version, missing): (&str, Vec<&str>) = match unified.is_empty() {
        false => ("v2", REQUIRED.into_iter().filter(|it| !has(it)).collect()),
        true => (
            "v1",
            REQUIRED.into_iter().filter(|it| !root.join(it).join("tasks").exists()).collect(),
        ),
    };
    if !missing.is_empty() {
        let list = missing.join(", ");
        let message = format!(
            "{version} without {list} under /sys/fs/cgroup: mount cgroup2 there, or enable the \
                 controllers on the kernel command line (cgroup_enable=memory)"
        );
        return check_result("cgroups", CheckVerdict::Fail, message);
    }
    let cgroup_dir = if version == "v2" { root.to_owned() } else { root.join("memory") };
    let is_writable = nix::unistd::access(&cgroup_dir, nix::unistd::AccessFlags::W_OK).is_ok();
    match is_writable || !nix::unistd::geteuid().is_root() {
        true => check_result(
            "cgroups",
            CheckVerdict::Pass,
            format!("{version} ({})", REQUIRED.join(", ")),
        ),
        false => check_result(
            "cgroups",
            CheckVerdict::Fail,
            format!(
                "{} is read-only: if kactor runs in a container, start the container with --privileged",
                cgroup_dir.display()
            ),
        ),
    }
}

/// With cgroup v2, device access is restricted by BPF programs, so no container starts if the kernel cannot load them.
pub(super) fn check_device_bpf_programs(
    is_v2: bool,
    is_root: bool,
    load: impl FnOnce() -> std::io::Result<()>,
) -> CheckResult {
    let check = "device programs";
    if !is_v2 {
        return check_result(
            check,
            CheckVerdict::Pass,
            "not needed with cgroup v1 or in a user namespace",
        );
    }
    if !is_root {
        return check_result(check, CheckVerdict::Warn, "this check requires root: run it as root");
    }
    match load() {
        Ok(()) => check_result(
            check,
            CheckVerdict::Pass,
            "the kernel supports cgroup device BPF programs",
        ),
        Err(error) => {
            let message = format!(
                "{error}, so containers cannot start: boot a kernel built with CONFIG_CGROUP_BPF; if \
                     kactor runs in a container, start the container with --privileged"
            );
            check_result(check, CheckVerdict::Fail, message)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_kernel_versions_numerically() {
        for (release, expected) in [
            ("6.1.0-18-amd64", Some((6, 1))),
            ("5.10.0", Some((5, 10))),
            ("4.19-x", Some((4, 19))),
            ("5.4+", Some((5, 4))),
            ("linux", None),
        ] {
            assert_eq!(parse_version(release), expected, "{release}");
        }
        let passes =
            |release, required| check_kernel(release, required).verdict == CheckVerdict::Pass;
        assert!(passes("5.10.0", KERNEL_MIN) && !passes("4.19.0", KERNEL_MIN));
        let embedded = kactor_embedded::LINUX_MIN;
        assert!(passes("5.12.0", embedded) && !passes("5.10.0", embedded));
    }

    #[test]
    fn device_program_check_depends_on_cgroup_version_and_root() {
        let rejected = || Err(std::io::ErrorKind::InvalidInput.into());
        for (is_v2, is_root, is_accepted, expected) in [
            (false, true, false, CheckVerdict::Pass),
            (true, false, false, CheckVerdict::Warn),
            (true, true, false, CheckVerdict::Fail),
            (true, true, true, CheckVerdict::Pass),
        ] {
            let result = check_device_bpf_programs(is_v2, is_root, || {
                if is_accepted { Ok(()) } else { rejected() }
            });
            assert_eq!(
                result.verdict, expected,
                "{is_v2} {is_root} {is_accepted}: {}",
                result.message
            );
        }
    }
}
