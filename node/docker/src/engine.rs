//! The connection to dockerd: its socket, its properties, and the conversion of its errors to `DriverError`.

use std::path::{Path, PathBuf};

use bollard::errors::Error;
use bollard::models::SystemInfoCgroupDriverEnum;
use bollard::{API_DEFAULT_VERSION, Docker};
use kactor_drivers::DriverError;
use kactor_drivers::cgroups::CgroupDriver;
use kactor_drivers::features::{self, Features, LINUX_RECURSIVE_READ_ONLY};
use kactor_protocol::ErrorChain;

/// Docker's default socket.
pub const SOCKET: &str = "/var/run/docker.sock";
/// How long dockerd may take to start responding. Creating a container from a large image is slow.
const RESPONSE_TIMEOUT_S: u64 = 120;
/// The first API version with `ReadOnlyForceRecursive` (Docker 25). Earlier ones would ignore the field.
const API_RECURSIVE_READ_ONLY: (usize, usize) = (1, 44);

/// Returns the local Docker socket from `DOCKER_HOST` or the default. Remote endpoints are rejected, because pod
/// networks and volumes are set up on this host.
pub fn socket_path(docker_host: Option<&str>) -> Result<PathBuf, DriverError> {
    match docker_host.filter(|it| !it.is_empty()) {
        None => Ok(PathBuf::from(SOCKET)),
        Some(host) => match host.strip_prefix("unix://") {
            Some(path) if path.starts_with('/') => Ok(PathBuf::from(path)),
            _ => Err(DriverError::Invalid {
                field: "DOCKER_HOST",
                reason: format!(
                    "{host:?} is not a local Unix socket such as unix:///var/run/docker.sock; dockerd \
                         must run on this host, where pod networks and volumes are set up"
                ),
            }),
        },
    }
}

/// A client for one dockerd. Each request uses its own stream.
pub struct DockerEngine {
    pub docker: Docker,
    pub socket: PathBuf,
    pub version: String,
    pub cgroup_driver: CgroupDriver,
}

impl DockerEngine {
    /// Connects, negotiates the API version and checks that dockerd is usable.
    pub async fn connect(socket: &Path) -> Result<Self, DriverError> {
        let path = socket.display().to_string();
        let convert_error = |it| to_driver_error(socket, "querying dockerd's version", it);
        let docker = Docker::connect_with_unix(&path, RESPONSE_TIMEOUT_S, API_DEFAULT_VERSION);
        let docker =
            docker.map_err(convert_error)?.negotiate_version().await.map_err(convert_error)?;
        let info = docker.info().await.map_err(convert_error)?;
        let unusable = |reason: String| DriverError::Runtime {
            operation: format!("using dockerd at {path}"),
            reason: format!("{reason}; use --runtime embedded"),
        };
        if info.os_type.as_deref() != Some("linux") {
            return Err(unusable("dockerd does not run Linux containers".to_owned()));
        }
        let cgroup_driver = match info.cgroup_driver {
            Some(SystemInfoCgroupDriverEnum::CGROUPFS) => CgroupDriver::Cgroupfs,
            Some(SystemInfoCgroupDriverEnum::SYSTEMD) => CgroupDriver::Systemd,
            _ => return Err(unusable("dockerd has no cgroup driver (is it rootless?)".to_owned())),
        };
        let version = info.server_version.unwrap_or_else(|| "unknown".to_owned());
        Ok(Self { docker, socket: socket.to_owned(), version, cgroup_driver })
    }

    pub fn features(&self) -> Features {
        let api = self.docker.client_version();
        let recursive_read_only = (api.major_version, api.minor_version) >= API_RECURSIVE_READ_ONLY
            && features::kernel_version() >= LINUX_RECURSIVE_READ_ONLY;
        Features { recursive_read_only, user_namespaces: false, strict_groups: false }
    }

    pub fn convert_error(&self, context: impl Into<String>, error: Error) -> DriverError {
        to_driver_error(&self.socket, context, error)
    }

    pub fn unreachable_error(&self, reason: impl Into<String>) -> DriverError {
        unreachable_error(&self.socket, reason)
    }
}

fn unreachable_error(socket: &Path, reason: impl Into<String>) -> DriverError {
    DriverError::Unreachable {
        service: format!("dockerd at {}", socket.display()),
        reason: format!("{}; is it running? (`systemctl start docker`)", reason.into()),
    }
}

fn to_driver_error(socket: &Path, context: impl Into<String>, error: Error) -> DriverError {
    let context = context.into();
    match error {
        Error::DockerResponseServerError { message, .. }
        | Error::DockerStreamError { error: message } => {
            let is_disk_full = message.contains("no space left on device");
            match is_disk_full {
                true => DriverError::DiskFull { operation: format!("{context}: {message}") },
                false => {
                    DriverError::Runtime { operation: context, reason: message.trim().to_owned() }
                }
            }
        }
        Error::SocketNotFoundError(_) => unreachable_error(socket, "the socket does not exist"),
        Error::RequestTimeoutError => DriverError::Timeout {
            operation: format!("{context} (dockerd)"),
            limit_ms: RESPONSE_TIMEOUT_S * 1000,
        },
        Error::IOError { .. }
        | Error::HyperResponseError { .. }
        | Error::HyperLegacyError { .. } => {
            unreachable_error(socket, ErrorChain(&error).to_string())
        }
        other => {
            DriverError::Runtime { operation: context, reason: ErrorChain(&other).to_string() }
        }
    }
}

/// Returns the HTTP status of dockerd's response, if there was one.
pub fn status_code(error: &Error) -> Option<u16> {
    match error {
        Error::DockerResponseServerError { status_code, .. } => Some(*status_code),
        _ => None,
    }
}

/// Returns dockerd's error message.
pub fn error_message(error: &Error) -> String {
    match error {
        Error::DockerResponseServerError { message: error_message, .. }
        | Error::DockerStreamError { error: error_message } => error_message.trim().to_owned(),
        other => ErrorChain(other).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_local_unix_socket() {
        assert_eq!(socket_path(None).unwrap(), Path::new(SOCKET));
        assert_eq!(socket_path(Some("")).unwrap(), Path::new(SOCKET));
        assert_eq!(socket_path(Some("unix:///x/d.sock")).unwrap(), Path::new("/x/d.sock"));
        for bad in ["tcp://10.0.0.1:2375", "ssh://host", "unix://relative", "/plain"] {
            let error = socket_path(Some(bad)).unwrap_err().to_string();
            assert!(error.contains(bad) && error.contains("DOCKER_HOST"), "{error}");
        }
    }
}
