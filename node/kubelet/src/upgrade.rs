//! `/exec`, `/attach` and `/portForward`. A request is either rejected before the 101 response, or its connection is
//! handed to kactor-streams.

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, Executor};
use kactor_streams::handshake::{
    HttpUpgradeError, UpgradedSession, accept_upgrade, negotiate_command, negotiate_port_forward,
    requested_protocol,
};
use kactor_streams::query::Query;
use kactor_streams::{AttachRequest, ExecRequest, NodeStreams, StdStreams};
use tokio_util::compat::TokioAsyncReadCompatExt;

use crate::error::KubeletApiError;
use crate::reply::{KubeletBody, KubeletResponse};
use crate::route::StreamTarget;

/// The kind of stream to open in a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpgradeTarget {
    Exec(StreamTarget),
    Attach(StreamTarget),
    PortForward(StreamTarget),
}

impl From<HttpUpgradeError> for KubeletApiError {
    fn from(error: HttpUpgradeError) -> Self {
        match error {
            HttpUpgradeError::BadRequest(message) => KubeletApiError::BadRequest(message),
            HttpUpgradeError::Forbidden(message) => KubeletApiError::Forbidden(message),
        }
    }
}

pub async fn serve(
    env: &Env,
    node_streams: &Arc<dyn NodeStreams>,
    request: Request<Incoming>,
    upgrade_target: UpgradeTarget,
) -> Result<KubeletResponse, KubeletApiError> {
    if !matches!(request.method().as_str(), "GET" | "POST") {
        return Err(KubeletApiError::MethodNotAllowed);
    }
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let headers = request.headers();
    let transport = requested_protocol(headers)?;
    let mut response = Response::new(KubeletBody::Bytes(Bytes::new()));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    accept_upgrade(transport, headers, response.headers_mut())?;
    let session = match upgrade_target {
        UpgradeTarget::PortForward(path_target) => {
            let session = negotiate_port_forward(
                transport,
                headers,
                (&query, "port"),
                response.headers_mut(),
            )?;
            UpgradedSession::PortForward(session, path_target.pod_target())
        }
        UpgradeTarget::Exec(path_target) => {
            let (streams, target) = (std_streams(&query)?, path_target.container_target());
            let session = negotiate_command(transport, headers, streams, response.headers_mut())?;
            let command: Vec<String> = query.all("command").map(str::to_owned).collect();
            if command.is_empty() {
                let message = "you must specify at least 1 command for the container";
                return Err(KubeletApiError::BadRequest(message.to_owned()));
            }
            let opened = node_streams.open_exec(ExecRequest { target, command, streams }).await?;
            UpgradedSession::Command(session, opened)
        }
        UpgradeTarget::Attach(path_target) => {
            let (streams, target) = (std_streams(&query)?, path_target.container_target());
            let session = negotiate_command(transport, headers, streams, response.headers_mut())?;
            UpgradedSession::Command(
                session,
                node_streams.open_attach(AttachRequest { target, streams }).await?,
            )
        }
    };
    spawn_session(env, Arc::clone(node_streams), request, session);
    Ok(response)
}

/// Spawns the task that takes over the connection once hyper has sent the 101 response.
fn spawn_session(
    env: &Env,
    node_streams: Arc<dyn NodeStreams>,
    request: Request<Incoming>,
    session: UpgradedSession,
) {
    let upgrade = hyper::upgrade::on(request);
    let sleep_env = env.clone();
    env.spawn(Executor::Node, async move {
        let io = match upgrade.await {
            Ok(upgraded) => TokioIo::new(upgraded).compat(),
            Err(error) => {
                tracing::debug!(error = %ErrorChain(&error), "kubelet API client disconnected before the upgrade");
                return;
            }
        };
        let sleep = move |duration| sleep_env.sleep(duration);
        if let Err(error) = session.serve(io, &node_streams, &sleep).await {
            tracing::debug!(error = %ErrorChain(&error), "kubelet API stream failed");
        }
    });
}

/// Parses the kubelet's parameter names (kubernetes pkg/apis/core: `ExecStdinParam` and so on). The API server's names
/// are accepted too, because some clients forward their query unchanged.
fn std_streams(query: &Query) -> Result<StdStreams, KubeletApiError> {
    let streams = StdStreams {
        stdin: query.flag("input") || query.flag("stdin"),
        stdout: query.flag("output") || query.flag("stdout"),
        stderr: query.flag("error") || query.flag("stderr"),
        tty: query.flag("tty"),
    };
    // With a terminal stderr is part of stdout, so it does not count.
    if !streams.stdin && !streams.stdout && (!streams.stderr || streams.tty) {
        let message = "you must specify at least 1 of stdin, stdout, stderr";
        return Err(KubeletApiError::BadRequest(message.to_owned()));
    }
    Ok(streams)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_kubelet_and_api_server_parameter_names() {
        let read = |query: &str| std_streams(&Query::parse(query));
        let both = StdStreams { stdin: true, stdout: true, stderr: false, tty: false };
        assert_eq!(read("input=1&output=1").unwrap(), both);
        assert_eq!(read("stdin=true&stdout=true").unwrap(), both);
        assert!(read("").is_err());
        assert!(read("error=1&tty=1").is_err());
    }
}
