//! Optional driver features on this host, which a node reports in `runtimeHandlers` and `features`.

use std::sync::OnceLock;

use crate::error::DriverError;
use crate::spec::ContainerSpec;

/// The first Linux version with `mount_setattr`, which makes a mount tree recursively read-only.
pub const LINUX_RECURSIVE_READ_ONLY: (u32, u32) = (5, 12);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Features {
    /// Whether `Mount::recursive_read_only` is supported.
    pub recursive_read_only: bool,
    /// Whether `SandboxSpec::user_namespace` is supported.
    pub user_namespaces: bool,
    /// Whether `Security::without_image_groups` (`supplementalGroupsPolicy: Strict`) is supported.
    pub strict_groups: bool,
}

impl Features {
    /// Rejects recursive read-only mounts if they are unsupported. `requirement` names what is missing.
    pub fn check_mounts(
        self,
        driver: &'static str,
        spec: &ContainerSpec,
        requirement: &str,
    ) -> Result<(), DriverError> {
        match wants_recursive_read_only(spec) && !self.recursive_read_only {
            false => Ok(()),
            true => Err(DriverError::Unsupported {
                driver,
                field: "volumeMounts[].recursiveReadOnly",
                reason: format!("it requires {requirement}"),
            }),
        }
    }
}

pub fn wants_recursive_read_only(spec: &ContainerSpec) -> bool {
    spec.mounts.iter().any(|it| it.recursive_read_only)
}

/// Whether the kernel runs AppArmor and its control files are mounted, which is what the kubelet checks.
pub fn has_apparmor() -> bool {
    let enabled = std::fs::read("/sys/module/apparmor/parameters/enabled");
    std::path::Path::new("/sys/kernel/security/apparmor").exists()
        && enabled.is_ok_and(|it| it.starts_with(b"Y"))
}

pub fn is_selinux_enforcing() -> bool {
    std::fs::read("/sys/fs/selinux/enforce").is_ok_and(|it| it.starts_with(b"1"))
}

/// Whether this process is root of a user namespace at most, as in a system container or without root.
pub fn is_in_user_namespace() -> bool {
    static RESULT: OnceLock<bool> = OnceLock::new();
    let read = || std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    *RESULT.get_or_init(|| is_user_namespace(&read()))
}

/// The initial namespace maps every ID to itself. A kernel without user namespaces has no map.
fn is_user_namespace(uid_map: &str) -> bool {
    !uid_map.is_empty() && !uid_map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// Returns the kernel's major and minor version, or zeros if unknown.
pub fn kernel_version() -> (u32, u32) {
    parse_kernel_version(&std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default())
}

fn parse_kernel_version(release: &str) -> (u32, u32) {
    let mut numbers = release.split(|it: char| !it.is_ascii_digit()).map(|it| it.parse().ok());
    let mut next = || numbers.next().flatten().unwrap_or(0);
    (next(), next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_user_namespace() {
        for (uid_map, expected) in [
            ("         0          0 4294967295\n", false),
            ("", false),
            ("0 1000 1\n1 100000 65536\n", true),
            ("0 0 65536\n", true),
        ] {
            assert_eq!(is_user_namespace(uid_map), expected, "{uid_map}");
        }
    }

    #[test]
    fn compares_kernel_releases_numerically() {
        for (release, supported) in [
            ("5.12.0-1-amd64\n", true),
            ("6.1-rc2", true),
            ("5.4.270", false),
            ("4.18.0-553.el8", false),
            ("", false),
        ] {
            assert_eq!(
                parse_kernel_version(release) >= LINUX_RECURSIVE_READ_ONLY,
                supported,
                "{release}"
            );
        }
    }
}
