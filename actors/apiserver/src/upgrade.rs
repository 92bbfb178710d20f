//! Exec, attach and port-forward: performs the HTTP upgrade, then hands the connection to kactor-streams.
//!
//! Everything that can be rejected is checked before the 101: permission, pod, container and protocol. Errors of the
//! command itself are sent on the session's error stream. WebSockets upgrade with GET, which RBAC calls `get`. As in
//! Kubernetes since 1.35, they also require `create`, so that a user who can only read pods cannot run commands in
//! them.

use std::sync::Arc;

use http::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use kactor_api::{Resource, Status, StatusReason};
use kactor_json::{Value, json};
use kactor_protocol::ErrorChain;
use kactor_streams::handshake::{
    HttpUpgradeError, UpgradedSession, accept_upgrade, negotiate_command, negotiate_port_forward,
    requested_protocol,
};
use kactor_streams::{AttachRequest, ExecRequest, StdStreams, StreamError};
use tokio_util::compat::TokioAsyncReadCompatExt;

use crate::api_server::ApiServer;
use crate::http_request::{HttpRequest, method_not_allowed};
use crate::query::Query;
use crate::reply::{Reply, ReplyBody};
use crate::stream_target::{find_pod, stream_error_status};

pub(crate) async fn serve(
    api_server: &Arc<ApiServer>,
    http_request: HttpRequest,
    resource: Resource,
) -> Result<Reply, Status> {
    let verb = match http_request.method.as_str() {
        "GET" => "get",
        "POST" => "create",
        _ => return Err(method_not_allowed()),
    };
    let pod = find_pod(api_server, &http_request, verb, &resource).await?;
    if verb == "get" {
        api_server.authorize(&http_request, "create", &resource).await?;
    }
    let options = connect_options(&http_request.query);
    api_server
        .api
        .admit_connect(&http_request.caller, &resource, options, http_request.deadline)
        .await?;
    let transport = requested_protocol(&http_request.headers).map_err(handshake_error_status)?;
    let mut response = Response::new(ReplyBody::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    accept_upgrade(transport, &http_request.headers, response.headers_mut())
        .map_err(handshake_error_status)?;
    let session = match resource.subresource.as_deref() {
        Some("portforward") => {
            let ports = (&http_request.query, "ports");
            let session = negotiate_port_forward(
                transport,
                &http_request.headers,
                ports,
                response.headers_mut(),
            )
            .map_err(handshake_error_status)?;
            UpgradedSession::PortForward(session, pod.target()?)
        }
        subresource => {
            let streams = std_streams(&http_request.query)?;
            let target = pod.container_target(http_request.query.get("container"))?;
            let session = negotiate_command(
                transport,
                &http_request.headers,
                streams,
                response.headers_mut(),
            )
            .map_err(handshake_error_status)?;
            let opened = if subresource == Some("exec") {
                let command: Vec<String> =
                    http_request.query.all("command").map(str::to_owned).collect();
                if command.is_empty() {
                    return Err(Status::bad_request(
                        "you must specify at least 1 command for the container",
                    ));
                }
                api_server.node_streams.open_exec(ExecRequest { target, command, streams }).await
            } else {
                api_server.node_streams.open_attach(AttachRequest { target, streams }).await
            };
            UpgradedSession::Command(session, opened.map_err(open_error_status)?)
        }
    };
    spawn_session(api_server, http_request, session);
    Ok(response)
}

/// Spawns the session's task, which starts when hyper releases the connection after sending the 101.
pub(crate) fn spawn_session(
    api_server: &ApiServer,
    http_request: HttpRequest,
    session: UpgradedSession,
) {
    let (env, nodes) = (api_server.env.clone(), Arc::clone(&api_server.node_streams));
    let (audit_id, address) = (http_request.caller.audit_id, http_request.connection.address);
    let (upgrade, request_guards) =
        (hyper::upgrade::on(http_request.http), (http_request.audit, http_request.reservation));
    api_server.env.spawn(http_request.connection.executor, async move {
        let io = match upgrade.await {
            Ok(upgraded) => TokioIo::new(upgraded).compat(),
            Err(error) => {
                tracing::debug!(
                    %audit_id,
                    %address,
                    error = %ErrorChain(&error),
                    "the client disconnected before the upgrade"
                );
                return;
            }
        };
        let sleep = move |time| env.sleep(time);
        if let Err(error) = session.serve(io, &nodes, &sleep).await {
            tracing::debug!(%audit_id, %address, error = %ErrorChain(&error), "stream closed with an error");
        }
        drop(request_guards); // This records the end of the request in the audit log.
    });
}

/// Converts a node's error for exec or attach to a `Status`, with the wording that clients match on.
fn open_error_status(error: StreamError) -> Status {
    const PREFIX: &str = "unable to upgrade connection";
    match error {
        StreamError::Failed(message) => Status::internal(&format!("{PREFIX}: {message}")),
        StreamError::NotFound { .. } => {
            Status::new(StatusReason::NotFound, format!("{PREFIX}: pod does not exist"))
        }
        other => stream_error_status(other),
    }
}

pub(crate) fn handshake_error_status(error: HttpUpgradeError) -> Status {
    match error {
        HttpUpgradeError::BadRequest(message) => Status::bad_request(message),
        HttpUpgradeError::Forbidden(message) => Status::new(StatusReason::Forbidden, message),
    }
}

/// The options object that admission webhooks receive: the fields of `PodExecOptions` and similar kinds.
fn connect_options(query: &Query) -> Value {
    let mut options = json!({});
    for stream in ["stdin", "stdout", "stderr", "tty"] {
        if query.flag(stream) {
            options[stream] = json!(true);
        }
    }
    if let Some(container) = query.get("container") {
        options["container"] = json!(container);
    }
    let command: Vec<&str> = query.all("command").collect();
    if !command.is_empty() {
        options["command"] = json!(command);
    }
    let ports = query.all("ports").flat_map(|it| it.split(','));
    let ports: Vec<u16> = ports.filter_map(|it| it.parse().ok()).collect();
    if !ports.is_empty() {
        options["ports"] = json!(ports);
    }
    options
}

fn std_streams(query: &Query) -> Result<StdStreams, Status> {
    let streams = StdStreams {
        stdin: query.flag("stdin"),
        stdout: query.flag("stdout"),
        stderr: query.flag("stderr"),
        tty: query.flag("tty"),
    };
    // With a TTY, stderr is merged into stdout, so it does not count.
    if !streams.stdin && !streams.stdout && (!streams.stderr || streams.tty) {
        return Err(Status::bad_request("you must specify at least 1 of stdin, stdout, stderr"));
    }
    Ok(streams)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requires_at_least_one_effective_stream() {
        assert!(std_streams(&Query::parse("tty=1&stderr=1")).is_err());
        assert!(std_streams(&Query::parse("stdin=1&tty=1")).is_ok());
    }

    #[test]
    fn upgrade_errors_map_to_status() {
        assert_eq!(handshake_error_status(HttpUpgradeError::BadRequest("no".to_owned())).code, 400);
        assert_eq!(handshake_error_status(HttpUpgradeError::Forbidden("no".to_owned())).code, 403);
        let status =
            open_error_status(StreamError::Failed("container not found (\"app\")".to_owned()));
        let expected = "unable to upgrade connection: container not found (\"app\")";
        assert!(status.code == 500 && status.message.ends_with(expected), "{status:?}");
    }
}
