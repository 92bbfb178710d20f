//! Runs container probes and HTTP lifecycle hooks: exec, HTTP GET, TCP and gRPC.
//!
//! Each call is one attempt within the probe's timeout, measured by `Env`'s clock; the agent counts successes and
//! failures. Semantics and messages follow Kubernetes' pkg/probe: exit code 0 and an open port are successes. See
//! `http_get.rs` for HTTP.

mod grpc;
mod http_get;
mod insecure_tls;

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_drivers::driver::{Driver, exec_sync};
use kactor_drivers::error::DriverError;
use kactor_drivers::spec::ContainerId;
use kactor_interfaces::{HttpHookError, Prober};
use kactor_pod::probes::ProbeOutcome;
use kactor_pod::spec::{Container, HttpGetAction, PortRef, Probe};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, dial};

use self::grpc::GrpcProbeError;
use self::http_get::HttpGetError;

/// Maximum number of characters of a command's output shown in an Event.
const OUTPUT_CHARS_MAX: usize = 1024;

/// Why a probe or a hook failed. The message and its causes appear in an Event.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("the probe has no handler")]
    NoHandler,
    #[error("the pod has no IP address yet")]
    NoAddress,
    #[error("the container has no port named {name}")]
    UnknownPort { name: String },
    #[error(transparent)]
    Exec(#[from] DriverError),
    /// The command failed and printed nothing.
    #[error("command terminated with exit code {code}")]
    ExitCode { code: i32 },
    /// The command failed and printed this.
    #[error("{output}")]
    CommandOutput { output: String },
    #[error("dial tcp {host}:{port}")]
    Connect { host: String, port: u16, source: io::Error },
    #[error(transparent)]
    Http(#[from] HttpGetError),
    #[error(transparent)]
    Grpc(#[from] GrpcProbeError),
}

/// Runs probes through the container runtime and the host's sockets.
pub struct HostProber {
    env: Env,
    runtime: Arc<dyn Driver>,
}

impl HostProber {
    pub fn new(env: Env, runtime: Arc<dyn Driver>) -> Self {
        Self { env, runtime }
    }

    async fn run(
        &self,
        id: &ContainerId,
        container: &Container,
        probe: &Probe,
        address: Option<&str>,
    ) -> Result<ProbeOutcome, ProbeError> {
        if let Some(exec) = &probe.exec {
            self.exec(id, exec.command.clone()).await?;
            return Ok(ProbeOutcome::Success);
        }
        if let Some(get) = &probe.http_get {
            return self.get(container, get, address, "probe").await.map(|it| http_outcome(&it));
        }
        if let Some(tcp) = &probe.tcp_socket {
            let port = port_number(container, &tcp.port)?;
            let host = target_host(&tcp.host, address)?;
            let connected = dial::connect((host.as_str(), port)).await;
            connected.map_err(|source| ProbeError::Connect { host, port, source })?;
            return Ok(ProbeOutcome::Success);
        }
        if let Some(grpc) = &probe.grpc {
            let host = target_host("", address)?;
            let service = grpc.service.as_deref().unwrap_or_default();
            grpc::check(&self.env, &host, grpc.port, service).await?;
            return Ok(ProbeOutcome::Success);
        }
        Err(ProbeError::NoHandler)
    }

    async fn get(
        &self,
        container: &Container,
        get: &HttpGetAction,
        address: Option<&str>,
        purpose: &str,
    ) -> Result<http_get::ProbeResponse, ProbeError> {
        let port = port_number(container, &get.port)?;
        Ok(http_get::send(&target_host(&get.host, address)?, port, get, purpose).await?)
    }

    async fn exec(&self, id: &ContainerId, command: Vec<String>) -> Result<(), ProbeError> {
        let result = exec_sync(&*self.runtime, id, command).await?;
        if result.code == 0 {
            return Ok(());
        }
        let output = [result.stdout, result.stderr].concat();
        let text: String =
            String::from_utf8_lossy(&output).chars().take(OUTPUT_CHARS_MAX).collect();
        let text = text.trim();
        Err(if text.is_empty() {
            ProbeError::ExitCode { code: result.code }
        } else {
            ProbeError::CommandOutput { output: text.to_owned() }
        })
    }
}

#[async_trait]
impl Prober for HostProber {
    async fn probe(
        &self,
        id: &ContainerId,
        container: &Container,
        probe: &Probe,
        address: Option<&str>,
    ) -> ProbeOutcome {
        let timeout = Duration::from_secs(probe.timeout_seconds.max(1));
        let run = self.run(id, container, probe, address);
        match with_timeout(&self.env, timeout, run).await {
            Some(Ok(outcome)) => outcome,
            Some(Err(error)) => ProbeOutcome::Failure(ErrorChain(&error).to_string()),
            None => ProbeOutcome::Failure(timeout_message(probe, timeout.as_secs())),
        }
    }

    async fn run_http_hook(
        &self,
        container: &Container,
        get: &HttpGetAction,
        address: Option<&str>,
    ) -> Result<(), HttpHookError> {
        // Any response counts as success for a hook.
        let response = self.get(container, get, address, "lifecycle").await;
        response.map(drop).map_err(|it| HttpHookError(it.into()))
    }
}

async fn with_timeout<T>(env: &Env, timeout: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! { biased;
        output = work => Some(output),
        () = env.sleep(timeout) => None,
    }
}

/// Returns the failure message of a probe that timed out. An exec command was killed when its future was dropped.
fn timeout_message(probe: &Probe, seconds: u64) -> String {
    match &probe.exec {
        Some(exec) => {
            format!("command timed out: {:?} timed out after {seconds}s", exec.command.join(" "))
        }
        None if probe.grpc.is_some() => {
            format!("timeout: health rpc did not complete within {seconds}s")
        }
        None => format!("probe timed out after {seconds} s"),
    }
}

fn target_host(configured: &str, address: Option<&str>) -> Result<String, ProbeError> {
    match address {
        _ if !configured.is_empty() => Ok(configured.to_owned()),
        Some(address) => Ok(address.to_owned()),
        None => Err(ProbeError::NoAddress),
    }
}

fn port_number(container: &Container, port: &PortRef) -> Result<u16, ProbeError> {
    match port {
        PortRef::Number(number) => Ok(*number),
        PortRef::Name(name) => {
            let named = container.ports.iter().find(|it| it.name.as_deref() == Some(name.as_str()));
            let parse_number = || name.parse().ok();
            named
                .map(|it| it.container_port)
                .or_else(parse_number)
                .ok_or_else(|| ProbeError::UnknownPort { name: name.clone() })
        }
    }
}

/// Converts an HTTP response to a probe result.
fn http_outcome(response: &http_get::ProbeResponse) -> ProbeOutcome {
    match response.status.as_u16() {
        200..300 => ProbeOutcome::Success,
        // A redirect to another host, or without a location.
        300..400 => ProbeOutcome::Warning(format!(
            "Probe terminated redirects, Response body: {}",
            response.body
        )),
        status => ProbeOutcome::Failure(format!("HTTP probe failed with statuscode: {status}")),
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn status_2xx_succeeds_and_3xx_warns() {
        let outcome = |status: u16| {
            let status = http::StatusCode::from_u16(status).unwrap();
            http_outcome(&http_get::ProbeResponse { status, body: "gone".to_owned() })
        };
        assert_eq!(outcome(204), ProbeOutcome::Success);
        let message = "Probe terminated redirects, Response body: gone";
        assert_eq!(outcome(302), ProbeOutcome::Warning(message.to_owned()));
        let message = "HTTP probe failed with statuscode: 503";
        assert_eq!(outcome(503), ProbeOutcome::Failure(message.to_owned()));
    }

    #[test]
    fn resolves_named_ports() {
        let container: Container = kactor_json::from_value(json!({
            "name": "web", "image": "web",
            "ports": [{"name": "http", "containerPort": 8080}],
        }))
        .unwrap();
        let named = |it: &str| port_number(&container, &PortRef::Name(it.to_owned()));
        assert_eq!(named("http").unwrap(), 8080);
        assert_eq!(named("81").unwrap(), 81);
        assert!(named("admin").is_err());
    }
}
