//! Validation that every driver runs on a spec before it creates anything: names, size limits and non-namespaced
//! sysctls.

use std::collections::BTreeMap;
use std::path::Path;

use crate::error::DriverError;
use crate::image::ImageConfig;
use crate::spec::{
    ContainerId, ContainerSpec, IpcMode, Mount, NetworkMode, SandboxId, SandboxSpec, Security,
};

/// Maximum total size of annotations and other data that is only stored.
const ANNOTATIONS_BYTES_MAX: usize = 64 * 1024;

/// Validates a sandbox's hostname, sysctls and annotations. A sysctl that is not namespaced to the pod would affect the
/// host.
pub fn validate_sandbox(driver: &'static str, spec: &SandboxSpec) -> Result<(), DriverError> {
    validate_ids(&spec.id, None)?;
    let is_hostname_char = |it: u8| it.is_ascii_alphanumeric() || it == b'-' || it == b'.';
    let name = &spec.hostname;
    if name.is_empty() || name.len() > 64 || !name.bytes().all(is_hostname_char) {
        let reason = format!("{name:?} is not a valid hostname of at most 64 bytes");
        return Err(DriverError::Invalid { field: "spec.hostname", reason });
    }
    for name in spec.sysctls.keys() {
        let is_namespaced = name.starts_with("net.") && spec.network == NetworkMode::Pod
            || (name.starts_with("kernel.shm")
                || name.starts_with("kernel.msg")
                || name == "kernel.sem"
                || name.starts_with("fs.mqueue."))
                && spec.ipc == IpcMode::Pod;
        if !is_namespaced || name.contains('/') || name.contains("..") {
            let reason = format!("{name} is not namespaced and would affect the host");
            return Err(DriverError::Unsupported {
                driver,
                field: "securityContext.sysctls",
                reason,
            });
        }
    }
    validate_annotations(&spec.annotations)
}

/// Validates a container's names, log path, environment and annotations.
pub fn validate_container(spec: &ContainerSpec) -> Result<(), DriverError> {
    validate_ids(&spec.id.sandbox, Some(&spec.id))?;
    if !spec.log_path.is_absolute() {
        let reason = format!("{} is not absolute", spec.log_path.display());
        return Err(DriverError::Invalid { field: "log_path", reason });
    }
    if let Some((name, _)) = spec.env.iter().find(|(_, value)| value.contains('\0')) {
        let reason =
            format!("the value of {name:?} contains a NUL byte; mount binary data as a file");
        return Err(DriverError::Invalid { field: "containers[].env", reason });
    }
    validate_annotations(&spec.annotations)
}

/// Checks that the container or its image specifies a command.
pub fn validate_command(spec: &ContainerSpec, image: &ImageConfig) -> Result<(), DriverError> {
    let sources = [&spec.command, &spec.args, &image.entrypoint, &image.cmd];
    match sources.iter().all(|it| it.is_empty()) {
        true => Err(DriverError::Invalid {
            field: "containers[].command",
            reason: "neither the container nor its image specifies a command".to_owned(),
        }),
        false => Ok(()),
    }
}

/// Enforces the kubelet's rule for `runAsNonRoot`: the user must be a UID from 1 to 2147483647, set by the pod or else
/// by the image.
///
/// A user name is not enough, because the image decides which UID it maps to.
pub fn validate_run_as_non_root(security: &Security, image_user: &str) -> Result<(), DriverError> {
    if !security.run_as_non_root {
        return Ok(());
    }
    let user = image_user.split(':').next().filter(|it| !it.is_empty()).unwrap_or("0");
    let reason = match (security.run_as_user, user.parse::<i64>()) {
        (Some(0), _) => "container's runAsUser breaks non-root policy".to_owned(),
        (Some(_), _) | (None, Ok(1..=0x7fff_ffff)) => return Ok(()),
        (None, Ok(0)) => "container has runAsNonRoot and image will run as root".to_owned(),
        (None, Ok(uid)) => format!(
            "container has runAsNonRoot and image has an invalid user id ({uid}); set runAsUser"
        ),
        (None, Err(_)) => format!(
            "container has runAsNonRoot and image has non-numeric user ({}), cannot verify user is non-root; set runAsUser",
            user.escape_debug()
        ),
    };
    Err(DriverError::Invalid { field: "securityContext.runAsNonRoot", reason })
}

/// Checks the total size of the annotations.
pub fn validate_annotations(annotations: &BTreeMap<String, String>) -> Result<(), DriverError> {
    let n_bytes: usize = annotations.iter().map(|(key, value)| key.len() + value.len()).sum();
    match n_bytes > ANNOTATIONS_BYTES_MAX {
        true => Err(DriverError::Invalid {
            field: "annotations",
            reason: format!("size is {n_bytes} bytes; the limit is {ANNOTATIONS_BYTES_MAX}"),
        }),
        false => Ok(()),
    }
}

/// Rejects IDs that are not safe to use as a single directory name.
pub fn validate_ids(
    sandbox: &SandboxId,
    container: Option<&ContainerId>,
) -> Result<(), DriverError> {
    if !is_safe_name(&sandbox.0, 128) {
        let reason = format!("{:?} is not a valid UID", sandbox.0);
        return Err(DriverError::Invalid { field: "metadata.uid", reason });
    }
    match container {
        Some(it) if !is_safe_name(&it.name, 63) || it.name.contains('.') => {
            let reason = format!("{:?} is not a valid DNS label", it.name);
            Err(DriverError::Invalid { field: "containers[].name", reason })
        }
        _ => Ok(()),
    }
}

fn is_safe_name(text: &str, bytes_max: usize) -> bool {
    !text.is_empty()
        && text.len() <= bytes_max
        && !text.starts_with('.')
        && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it))
}

pub fn validate_mount_target(mount: &Mount) -> Result<(), DriverError> {
    let target = Path::new(&mount.target);
    if !target.is_absolute() || target.components().any(|it| it.as_os_str() == "..") {
        let reason = format!("{:?} must be an absolute path without ..", mount.target);
        return Err(DriverError::Invalid { field: "volumeMounts[].mountPath", reason });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_names_that_are_paths() {
        let pod = |text: &str| SandboxId(text.to_owned());
        for invalid in ["", ".", "..", "a/b", "../x", ".hidden", "a\0b", &"x".repeat(200)] {
            assert!(validate_ids(&pod(invalid), None).is_err(), "{invalid:?}");
        }
        let id = |name: &str| ContainerId { sandbox: pod("u"), name: name.to_owned(), attempt: 0 };
        for invalid in ["", "a.b", "a/b", "..", &"x".repeat(64)] {
            assert!(validate_ids(&pod("u-1"), Some(&id(invalid))).is_err(), "{invalid:?}");
        }
        assert!(validate_ids(&pod("0c9b-1"), Some(&id("web-1"))).is_ok());
    }

    #[test]
    fn run_as_non_root_requires_uid_in_kubernetes_range() {
        for (run_as_user, image_user, expected_error) in [
            (None, "1", None),
            (None, "2147483647:0", None),
            (Some(7), "root", None),
            (Some(0), "7", Some("breaks non-root policy")),
            (None, "", Some("will run as root")),
            (None, ":7", Some("will run as root")),
            (None, "+0", Some("will run as root")),
            (None, "web", Some("non-numeric user (web)")),
            (None, "-1", Some("invalid user id")),
            (None, "2147483648", Some("invalid user id")),
            (None, "4294967295", Some("invalid user id")),
            (None, "4294967296", Some("invalid user id")),
        ] {
            let security = Security { run_as_user, run_as_non_root: true, ..Security::default() };
            let error =
                validate_run_as_non_root(&security, image_user).err().map(|it| it.to_string());
            assert_eq!(error.is_some(), expected_error.is_some(), "{image_user}: {error:?}");
            assert!(error.unwrap_or_default().contains(expected_error.unwrap_or_default()));
        }
        assert!(validate_run_as_non_root(&Security::default(), "").is_ok());
    }

    #[test]
    fn rejects_host_level_sysctls() {
        let mut spec = SandboxSpec::new("u", "n", "p");
        spec.sysctls.insert("net.ipv4.ip_forward".to_owned(), "1".to_owned());
        assert!(validate_sandbox("test", &spec).is_ok());
        spec.network = NetworkMode::Host;
        assert!(validate_sandbox("test", &spec).is_err());
        let mut spec = SandboxSpec::new("u", "n", "p");
        spec.sysctls.insert("vm.swappiness".to_owned(), "1".to_owned());
        assert!(validate_sandbox("test", &spec).is_err());
    }
}
