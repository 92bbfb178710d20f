//! Resolves the target of a stream (a container's process, its log, or a pod port) and opens it through the container
//! runtime.
//!
//! Used by `streams_actor` and by the kubelet API, which each transport the bytes themselves. As in CRI, an attempt is
//! one run of a container.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use kactor_drivers::DriverError;
use kactor_drivers::driver::Driver;
use kactor_drivers::session::{AttachSpec, ExecExit, ExecSession, ExecSpec, OnDrop};
use kactor_drivers::spec::{ContainerId, Stdin, Terminal};
use kactor_drivers::status::{ContainerState, ContainerStatus, SandboxState, SandboxStatus};
use kactor_interfaces::{Duplex, LogStream, PodDialError, PodDialer, PodStreams, StreamSource};
use kactor_pod::spec::Metadata;
use kactor_protocol::ErrorChain;
use kactor_protocol::node::{Channels, LogOptions, OpenStream, OpenStreamError, StreamPurpose};
use kactor_runtime::env::Env;

use crate::logs::pod_logs::PodLogs;
use crate::logs::reader::LogReader;

mod detach;

/// The dependencies for opening streams.
pub(crate) struct StreamOpener {
    pub env: Env,
    pub driver: Arc<dyn Driver>,
    pub logs: PodLogs,
    pub dialer: Arc<dyn PodDialer>,
}

#[async_trait]
impl PodStreams for StreamOpener {
    async fn open(&self, request: &OpenStream) -> Result<StreamSource, OpenStreamError> {
        open(self, request).await
    }
}

struct OpenLog {
    reader: LogReader,
    driver: Arc<dyn Driver>,
    /// The attempt that writes the log; `None` if only the log remains.
    writer: Option<ContainerId>,
}

#[async_trait]
impl LogStream for OpenLog {
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let (driver, writer) = (self.driver.clone(), self.writer.clone());
        let has_exited = move || -> BoxFuture<'static, bool> {
            let (driver, writer) = (driver.clone(), writer.clone());
            Box::pin(async move {
                let Some(writer) = writer else { return true };
                let Ok(sandbox) = driver.sandbox(&writer.sandbox).await else { return true };
                !sandbox.containers.iter().any(|it| *it.id() == writer && is_active(&it.state))
            })
        };
        self.reader.next(&has_exited).await
    }
}

fn is_active(state: &ContainerState) -> bool {
    matches!(state, ContainerState::Running { .. } | ContainerState::Created)
}

async fn open(ctx: &StreamOpener, request: &OpenStream) -> Result<StreamSource, OpenStreamError> {
    let sandbox = match (find_sandbox(ctx, request).await, &request.purpose) {
        (Err(OpenStreamError::NoPod { .. }), StreamPurpose::Logs { container, options })
            if request.uid.is_some() =>
        {
            return open_retained_logs(ctx, request, container, options);
        }
        (result, _) => result?,
    };
    match &request.purpose {
        StreamPurpose::Exec { container, command, channels } => {
            let id = running_attempt(&sandbox, container)?.id().clone();
            session_or_failure(ctx.driver.exec(&id, &exec_spec(command, *channels)).await)
        }
        StreamPurpose::Attach { container, channels } => {
            let attempt = running_attempt(&sandbox, container)?;
            let stdin = if channels.stdin { Stdin::Open } else { Stdin::Closed };
            let mut session = ctx.driver.attach(attempt.id(), &AttachSpec { stdin }).await;
            if channels.stdin && detach::ends_with_input(attempt.spec.stdin, channels.tty) {
                session = session.map(|it| detach::detach_after_input(&ctx.env, it));
            }
            session_or_failure(session.map(without_exit_code))
        }
        StreamPurpose::Dial { address } => connection_or_failure(ctx.dialer.dial(*address).await),
        StreamPurpose::Connect { port } => {
            connection_or_failure(ctx.dialer.connect(sandbox.netns.as_deref(), *port).await)
        }
        StreamPurpose::Logs { container, options } => {
            open_logs(ctx, &sandbox, request, (container, options))
        }
        StreamPurpose::Kubelet => {
            Err(OpenStreamError::Failed("the kubelet API is not a pod stream".to_owned()))
        }
    }
}

/// An attach succeeds however the container exits. kubectl takes an exit code for a failure to attach, and then prints
/// the output again from the log.
fn without_exit_code(session: ExecSession) -> ExecSession {
    ExecSession { exit: Box::pin(session.exit.map_ok(|_| ExecExit { code: 0 })), ..session }
}

fn connection_or_failure(
    dialed: Result<Box<dyn Duplex>, PodDialError>,
) -> Result<StreamSource, OpenStreamError> {
    dialed
        .map(StreamSource::Connection)
        .map_err(|it| OpenStreamError::Failed(ErrorChain(&it).to_string()))
}

/// Fails the HTTP upgrade only if the container is missing or not running. Any other failure is returned as a session
/// that exits with the error, which clients read from the error stream.
fn session_or_failure(
    opened: Result<ExecSession, DriverError>,
) -> Result<StreamSource, OpenStreamError> {
    match opened {
        Ok(session) => Ok(StreamSource::Session(session)),
        Err(
            error @ (DriverError::SandboxNotFound(_)
            | DriverError::ContainerNotFound(_)
            | DriverError::WrongState { .. }),
        ) => Err(OpenStreamError::Failed(error.to_string())),
        Err(error) => Ok(StreamSource::Session(ExecSession {
            stdin: None,
            stdout: None,
            stderr: None,
            window: None,
            exit: Box::pin(std::future::ready(Err(error))),
        })),
    }
}

fn exec_spec(command: &[String], channels: Channels) -> ExecSpec {
    ExecSpec {
        command: command.to_vec(),
        stdin: if channels.stdin { Stdin::Once } else { Stdin::Closed },
        terminal: if channels.tty { Terminal::Tty } else { Terminal::None },
        size: None,
        on_drop: OnDrop::Detach,
    }
}

async fn find_sandbox(
    ctx: &StreamOpener,
    request: &OpenStream,
) -> Result<SandboxStatus, OpenStreamError> {
    let no_pod = || OpenStreamError::NoPod {
        namespace: request.namespace.clone(),
        pod: request.pod.clone(),
    };
    let sandboxes = ctx
        .driver
        .list()
        .await
        .map_err(|it| OpenStreamError::Failed(ErrorChain(&it).to_string()))?;
    let matches_request = |it: &SandboxStatus| {
        let has_name = it.spec.namespace == request.namespace && it.spec.name == request.pod;
        has_name && request.uid.as_ref().is_none_or(|uid| uid.as_str() == it.spec.id.0)
    };
    sandboxes.into_iter().rev().find(matches_request).ok_or_else(no_pod)
}

/// Returns a container's attempts, oldest first.
fn container_attempts<'a>(sandbox: &'a SandboxStatus, container: &str) -> Vec<&'a ContainerStatus> {
    sandbox.containers.iter().filter(|it| it.id().name == container).collect()
}

/// Returns the running attempt. Clients recognize the kubelet's "container not found" message and retry.
fn running_attempt<'a>(
    sandbox: &'a SandboxStatus,
    container: &str,
) -> Result<&'a ContainerStatus, OpenStreamError> {
    let newest = container_attempts(sandbox, container).pop();
    match newest.map(|it| (&it.state, it)) {
        Some((ContainerState::Running { .. }, it)) => Ok(it),
        Some((ContainerState::Exited { exit_code, .. }, _)) => Err(OpenStreamError::Failed(
            format!("container not found ({container:?}): it exited with code {exit_code}"),
        )),
        _ => Err(OpenStreamError::Failed(format!("container not found ({container:?})"))),
    }
}

fn not_started(sandbox: &SandboxStatus, container: &str) -> OpenStreamError {
    OpenStreamError::NotStarted {
        pod: sandbox.spec.name.clone(),
        container: container.to_owned(),
        reason: "ContainerCreating".to_owned(),
    }
}

fn open_logs(
    ctx: &StreamOpener,
    sandbox: &SandboxStatus,
    request: &OpenStream,
    target: (&str, &LogOptions),
) -> Result<StreamSource, OpenStreamError> {
    let (container, options) = target;
    let mut attempts = container_attempts(sandbox, container);
    let is_next_created = attempts.last().is_some_and(|it| it.state == ContainerState::Created);
    attempts.retain(|it| it.state != ContainerState::Created); // A container that has not started has no output yet.
    let Some(newest) = attempts.pop() else {
        if request.uid.is_none() {
            return Err(not_started(sandbox, container));
        }
        // The container has not started yet, or is already being removed.
        return open_retained_logs(ctx, request, container, options);
    };
    // Sandbox removal deletes the attempts in any order, so a newer attempt may already be gone.
    if sandbox.state == SandboxState::Lost && request.uid.is_some() && !is_active(&newest.state) {
        let last_logged = ctx.logs.attempts(&pod_metadata(sandbox), container).pop();
        if last_logged.is_some_and(|it| it > newest.id().attempt) {
            return open_retained_logs(ctx, request, container, options);
        }
    }
    if !options.previous {
        return read_log(ctx, &newest.spec.log_path, options, Some(newest.id().clone()));
    }
    // Once the next attempt is being created, the newest attempt that has run counts as the previous attempt. Creation
    // begins by removing the older logs, before the runtime knows of the next attempt.
    let is_log_removed = |it: &&ContainerStatus| {
        !ctx.logs.attempts(&pod_metadata(sandbox), container).contains(&it.id().attempt)
    };
    if !is_active(&newest.state) && (is_next_created || attempts.last().is_some_and(is_log_removed))
    {
        return read_log(ctx, &newest.spec.log_path, options, None);
    }
    let previous = match attempts.pop() {
        Some(it) => Some(it.spec.log_path.clone()),
        // The previous attempt was lost with its sandbox in a reboot, but its log remains.
        None => previous_log_path(ctx, sandbox, newest.id()),
    };
    let (pod, container) = (sandbox.spec.name.clone(), container.to_owned());
    let previous = previous.ok_or(OpenStreamError::NoPrevious { pod, container })?;
    read_log(ctx, &previous, options, None)
}

fn pod_metadata(sandbox: &SandboxStatus) -> Metadata {
    Metadata {
        namespace: sandbox.spec.namespace.clone(),
        name: sandbox.spec.name.clone(),
        uid: sandbox.spec.id.0.clone(),
        ..Metadata::default()
    }
}

/// Returns the container's newest log file from before this attempt.
fn previous_log_path(
    ctx: &StreamOpener,
    sandbox: &SandboxStatus,
    attempt: &ContainerId,
) -> Option<PathBuf> {
    let logs = &ctx.logs;
    let pod = pod_metadata(sandbox);
    let previous_attempt =
        logs.attempts(&pod, &attempt.name).into_iter().rfind(|it| *it < attempt.attempt)?;
    Some(logs.file(&pod, &attempt.name, previous_attempt))
}

/// Opens the logs of a terminated pod, which must be identified by UID. Its sandbox is gone, but its logs remain until
/// the Pod is deleted.
fn open_retained_logs(
    ctx: &StreamOpener,
    request: &OpenStream,
    container: &str,
    options: &LogOptions,
) -> Result<StreamSource, OpenStreamError> {
    let logs = &ctx.logs;
    let pod = Metadata {
        namespace: request.namespace.clone(),
        name: request.pod.clone(),
        uid: request.uid.as_ref().map(|it| it.as_str().to_owned()).unwrap_or_default(),
        ..Metadata::default()
    };
    let mut attempts = logs.attempts(&pod, container);
    let newest = attempts.pop().ok_or_else(|| OpenStreamError::NotStarted {
        pod: request.pod.clone(),
        container: container.to_owned(),
        reason: "PodInitializing".to_owned(),
    })?;
    let attempt = if options.previous {
        let (pod, container) = (request.pod.clone(), container.to_owned());
        attempts.pop().ok_or(OpenStreamError::NoPrevious { pod, container })?
    } else {
        newest
    };
    read_log(ctx, &logs.file(&pod, container, attempt), options, None)
}

fn read_log(
    ctx: &StreamOpener,
    path: &Path,
    options: &LogOptions,
    writer: Option<ContainerId>,
) -> Result<StreamSource, OpenStreamError> {
    let reader = LogReader::new(ctx.env.clone(), path, options).map_err(|it| {
        OpenStreamError::Failed(format!("failed to read {}: {it}", path.display()))
    })?;
    Ok(StreamSource::Log(Box::new(OpenLog { reader, driver: ctx.driver.clone(), writer })))
}

#[cfg(test)]
mod tests;
