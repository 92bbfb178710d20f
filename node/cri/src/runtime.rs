//! The gRPC client for a CRI runtime, and the mapping of its errors to `DriverError`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kactor_drivers::DriverError;
use kactor_plugins::{GrpcCallError, GrpcCode, PluginClient};
use kactor_runtime::env::Env;
use prost::Message;
use serde_json::Value;

use crate::api::{StatusRequest, StatusResponse, VersionResponse};

/// containerd's default endpoint.
pub const ENDPOINT: &str = "unix:///run/containerd/containerd.sock";
/// Timeout for calls that the runtime serves mostly from memory.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for calls that start or stop processes.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(240);

/// Parses an endpoint. Only local Unix sockets are accepted, because pod networks and volumes are set up on this host.
pub fn socket_path(endpoint: &str) -> Result<PathBuf, DriverError> {
    match endpoint.strip_prefix("unix://") {
        Some(path) if path.starts_with('/') => Ok(PathBuf::from(path)),
        _ => Err(DriverError::Invalid {
            field: "--cri-endpoint",
            reason: format!(
                "{endpoint:?} is not a local Unix socket; expected an endpoint such as {ENDPOINT}"
            ),
        }),
    }
}

/// The runtime implementation. Runtimes differ in details that CRI leaves unspecified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CriImplementation {
    Containerd,
    CriO,
    Other,
}

impl CriImplementation {
    fn from_name(name: &str) -> Self {
        match name {
            "containerd" => CriImplementation::Containerd,
            "cri-o" => CriImplementation::CriO,
            _ => CriImplementation::Other,
        }
    }

    /// Returns the scheme of this runtime's container IDs, as in `containerd://ID`.
    pub fn scheme(self) -> &'static str {
        match self {
            CriImplementation::Containerd => "containerd",
            CriImplementation::CriO => "cri-o",
            CriImplementation::Other => "cri",
        }
    }
}

/// A connected CRI runtime.
pub struct CriRuntime {
    client: PluginClient,
    pub kind: CriImplementation,
    pub version: String,
}

impl CriRuntime {
    /// Connects and requests the runtime's version.
    pub async fn connect(socket: &Path, env: &Env) -> Result<Self, DriverError> {
        let client = PluginClient::new(env.clone(), socket);
        let response = client.call("/runtime.v1.RuntimeService/Version", &(), QUERY_TIMEOUT).await;
        let response: VersionResponse = response.map_err(|error| match error {
            GrpcCallError::Status { code: GrpcCode::UNIMPLEMENTED, .. } => DriverError::Runtime {
                operation: format!("using the runtime at {}", socket.display()),
                reason: "CRI v1 is not supported; use containerd 1.6 or later and check that its `cri` plugin is \
                     not disabled in /etc/containerd/config.toml".to_owned(),
            },
            other => to_driver_error(socket, "requesting the runtime version", other),
        })?;
        let kind = CriImplementation::from_name(&response.runtime_name);
        Ok(Self { client, kind, version: response.runtime_version })
    }

    pub fn socket(&self) -> &Path {
        self.client.socket()
    }

    /// Calls a method of `RuntimeService`.
    pub async fn call<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<A, GrpcCallError> {
        let method = format!("/runtime.v1.RuntimeService/{method}");
        self.client.call(&method, request, timeout).await
    }

    /// Calls a method of `ImageService`.
    pub async fn call_images<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<A, GrpcCallError> {
        let method = format!("/runtime.v1.ImageService/{method}");
        self.client.call(&method, request, timeout).await
    }

    pub fn convert_error(&self, context: impl Into<String>, error: GrpcCallError) -> DriverError {
        to_driver_error(self.socket(), context, error)
    }

    /// The runtime's status and its configuration.
    pub async fn status(&self) -> Result<(StatusResponse, Value), DriverError> {
        let status = self.call("Status", &StatusRequest { verbose: true }, QUERY_TIMEOUT).await;
        let status: StatusResponse =
            status.map_err(|it| self.convert_error("requesting the runtime status", it))?;
        let config = parse_info(status.info.get("config"));
        Ok((status, config))
    }
}

/// Parses a runtime-specific JSON entry of a verbose `info` map; null if it is missing or invalid.
pub fn parse_info(info: Option<&String>) -> Value {
    info.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default()
}

/// Treats `NOT_FOUND` as success, for idempotent stop and remove calls.
pub fn ignore_not_found(result: Result<(), GrpcCallError>) -> Result<(), GrpcCallError> {
    match result {
        Err(error) if error.has_code(GrpcCode::NOT_FOUND) => Ok(()),
        other => other,
    }
}

fn to_driver_error(socket: &Path, context: impl Into<String>, error: GrpcCallError) -> DriverError {
    let context = context.into();
    let runtime_name = || format!("the runtime at {}", socket.display());
    match error {
        GrpcCallError::Status { message, .. } if message.contains("no space left on device") => {
            DriverError::DiskFull { operation: format!("{context}: {message}") }
        }
        GrpcCallError::Status { message, .. } => {
            DriverError::Runtime { operation: context, reason: message }
        }
        GrpcCallError::Timeout { timeout, .. } => DriverError::Timeout {
            operation: format!("{context} ({})", runtime_name()),
            limit_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
        },
        GrpcCallError::Unreachable { reason, .. } => DriverError::Unreachable {
            service: runtime_name(),
            reason: format!("{reason}; is it running? (`systemctl start containerd`)"),
        },
        GrpcCallError::Transport { reason, .. } => {
            DriverError::Unreachable { service: runtime_name(), reason }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_local_unix_socket_endpoints() {
        let default = Path::new("/run/containerd/containerd.sock");
        assert_eq!(socket_path(ENDPOINT).unwrap(), default);
        for bad in ["", "tcp://10.0.0.1:1", "unix://relative", "/plain"] {
            let error = socket_path(bad).unwrap_err().to_string();
            assert!(error.contains(&format!("{bad:?}")), "{error}");
        }
    }

    #[test]
    fn maps_call_errors_to_actionable_driver_errors() {
        let socket = PathBuf::from("/c.sock");
        let rejected = |message: &str| GrpcCallError::Status {
            code: GrpcCode::UNKNOWN,
            message: message.to_owned(),
        };
        let unreachable =
            GrpcCallError::Unreachable { socket: socket.clone(), reason: "gone".to_owned() };
        for (error, expected) in [
            (rejected("invalid config"), "creating a pod: invalid config"),
            (rejected("write: no space left on device"), "the disk is full: creating a pod"),
            (unreachable, "the runtime at /c.sock is not responding: gone; is it running?"),
        ] {
            let message = to_driver_error(&socket, "creating a pod", error).to_string();
            assert!(message.starts_with(expected), "{message}");
        }
    }
}
