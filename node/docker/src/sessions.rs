//! Exec and attach sessions: maps one connection to dockerd onto stdin, stdout and stderr, with bounded buffers.
//!
//! Each session has two tasks: one demultiplexes the output, and one writes input and resizes. A resize is applied
//! before any later input, as on a real terminal. The output streams share one connection, so a caller that reads one
//! must read or drop the other.

use std::sync::Arc;
use std::time::Duration;

use bollard::exec::ResizeExecOptions;
use bollard::models::ExecConfig;
use bollard::query_parameters::{ResizeContainerTTYOptions, WaitContainerOptions};
use futures::{FutureExt, StreamExt};
use kactor_drivers::session_pipes::{WindowResizer, next_size, read_some, write_or_close};
use kactor_drivers::{
    AttachSpec, ContainerId, DriverError, ExecExit, ExecSession, ExecSpec, OnDrop, Stdin, Terminal,
    WindowSize,
};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::Executor;
use kactor_runtime::watch;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};

use crate::driver::DockerDriverInner;
use crate::engine::{error_message, status_code};
use crate::frames::{DockerFrameDecoder, DockerStream};
use crate::raw_streams::{self, DockerStreamError, UpgradedStream};

/// Size of each buffer between dockerd and a slow client.
const BUFFER_BYTES: usize = 64 * 1024;
/// Poll interval and poll limit while waiting for an exec to start.
const START_POLL_INTERVAL: Duration = Duration::from_millis(5);
const START_POLLS_MAX: u32 = 24_000;
/// Poll interval for an exec's exit while other processes keep its output open.
const EXIT_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum length of dockerd's error for an exec that failed to start.
const START_ERROR_BYTES_MAX: usize = 4096;

/// The exec or container that owns a terminal.
#[derive(Clone)]
enum TerminalOwner {
    Exec(String),
    Container(String),
}

impl DockerDriverInner {
    pub async fn exec(
        self: &Arc<Self>,
        id: &ContainerId,
        spec: &ExecSpec,
    ) -> Result<ExecSession, DriverError> {
        let program = spec.program()?;
        let docker_id = self.require_running(id).await?;
        let (stdin, tty) = (spec.stdin != Stdin::Closed, spec.terminal == Terminal::Tty);
        let config = ExecConfig {
            attach_stdin: Some(stdin),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            tty: Some(tty),
            cmd: Some(spec.command.clone()),
            ..ExecConfig::default()
        };
        let context = format!("{program} in {id}");
        let created = self.engine.docker.create_exec(&docker_id, config).await;
        let exec_id = created
            .map_err(|it| self.session_error(id, &context, status_code(&it), error_message(&it)))?
            .id;
        let guard =
            (spec.on_drop == OnDrop::Kill).then(|| ExecKillGuard::new(self, &exec_id, &docker_id));
        let start = json!({ "Detach": false, "Tty": tty });
        let path = format!("/exec/{exec_id}/start");
        let opened = raw_streams::upgrade(&self.engine, &self.env, &path, Some(start)).await;
        let mut stream = opened.map_err(|it| self.stream_error(id, &context, it))?;
        if let Err(code) = self.wait_for_exec_start(&exec_id).await? {
            let output = read_start_error(&mut stream, tty).await;
            let reason = if output.is_empty() { format!("exit code {code}") } else { output };
            return Err(DriverError::Start { what: context, reason });
        }
        if let Some(size) = spec.size {
            self.resize_terminal(&TerminalOwner::Exec(exec_id.clone()), size).await;
        }
        let (mut session, output_done) = self.start_session(
            stream,
            (stdin, spec.terminal),
            TerminalOwner::Exec(exec_id.clone()),
        );
        let inner = self.clone();
        session.exit = async move {
            let exit = inner.exec_exit(&exec_id, output_done).await;
            if exit.is_ok() {
                guard.into_iter().for_each(ExecKillGuard::disarm);
            }
            exit
        }
        .boxed();
        Ok(session)
    }

    pub async fn attach(
        self: &Arc<Self>,
        id: &ContainerId,
        spec: &AttachSpec,
    ) -> Result<ExecSession, DriverError> {
        let docker_id = self.require_running(id).await?;
        let status = self.require_container(id).await?.container_status();
        let terminal = status.map_or(Terminal::None, |it| it.spec.terminal);
        let stdin = spec.stdin != Stdin::Closed;
        let path = format!(
            "/containers/{docker_id}/attach?stream=1&stdout=1&stderr=1&stdin={}",
            u8::from(stdin)
        );
        let context = format!("attaching to {id}");
        let stream = raw_streams::upgrade(&self.engine, &self.env, &path, None).await;
        let stream = stream.map_err(|it| self.stream_error(id, &context, it))?;
        let target = TerminalOwner::Container(docker_id.clone());
        let (mut session, output_done) = self.start_session(stream, (stdin, terminal), target);
        let inner = self.clone();
        session.exit = async move { inner.container_exit(&docker_id, output_done).await }.boxed();
        Ok(session)
    }

    async fn require_running(&self, id: &ContainerId) -> Result<String, DriverError> {
        let container = self.require_container(id).await?;
        match container.is_running() {
            true => Ok(container.docker_id),
            false => Err(DriverError::WrongState {
                what: id.to_string(),
                state: "not running",
                wanted: "running",
            }),
        }
    }

    fn session_error(
        &self,
        id: &ContainerId,
        context: &str,
        code: Option<u16>,
        reason: String,
    ) -> DriverError {
        match code {
            Some(404) => DriverError::ContainerNotFound(id.clone()),
            // The container has exited in the meantime, or was paused.
            Some(409) => DriverError::WrongState {
                what: id.to_string(),
                state: "not running",
                wanted: "running",
            },
            Some(_) => DriverError::Runtime { operation: context.to_owned(), reason },
            None => self.engine.unreachable_error(reason),
        }
    }

    fn stream_error(
        &self,
        id: &ContainerId,
        context: &str,
        failure: DockerStreamError,
    ) -> DriverError {
        match failure {
            DockerStreamError::Status(code, reason) => {
                self.session_error(id, context, Some(code), reason)
            }
            DockerStreamError::Unreachable(error) => error,
        }
    }

    /// Waits for an exec to start. Returns `Err` with the exit code if the command could not be executed, which dockerd
    /// shows only by a missing PID.
    async fn wait_for_exec_start(&self, exec_id: &str) -> Result<Result<(), i64>, DriverError> {
        for _ in 0..START_POLLS_MAX {
            let it = self.engine.docker.inspect_exec(exec_id).await;
            let it = it.map_err(|it| self.engine.convert_error("inspecting an exec", it))?;
            let has_process = it.pid.unwrap_or_default() > 0;
            match it.exit_code {
                _ if has_process => return Ok(Ok(())),
                Some(code) if it.running != Some(true) => return Ok(Err(code)),
                _ => self.env.sleep(START_POLL_INTERVAL).await,
            }
        }
        let limit_ms = (START_POLL_INTERVAL * START_POLLS_MAX).as_millis() as u64;
        Err(DriverError::Timeout { operation: "starting an exec".to_owned(), limit_ms })
    }

    /// Kills an exec's process directly, since dockerd has no API for that. Waits for it to start first.
    async fn kill_exec(&self, exec_id: &str, docker_id: &str) -> Result<(), DriverError> {
        if self.wait_for_exec_start(exec_id).await?.is_err() {
            return Ok(()); // The process never started.
        }
        let it = self.engine.docker.inspect_exec(exec_id).await;
        let it = it.map_err(|it| self.engine.convert_error("inspecting an exec", it))?;
        let pid = it.pid.and_then(|it| i32::try_from(it).ok()).filter(|it| *it > 1);
        if let (Some(true), Some(pid)) = (it.running, pid)
            && belongs_to_container(pid, docker_id)
        {
            // runc gives the process its own session, so its process group contains everything that it started. The
            // process or the group may have exited by now.
            let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        Ok(())
    }

    async fn resize_terminal(&self, target: &TerminalOwner, size: WindowSize) {
        let (height, width) = (size.rows, size.columns);
        let result = match target {
            TerminalOwner::Exec(id) => {
                self.engine.docker.resize_exec(id, ResizeExecOptions { height, width }).await
            }
            TerminalOwner::Container(id) => {
                let options = ResizeContainerTTYOptions { h: height.into(), w: width.into() };
                self.engine.docker.resize_container_tty(id, options).await
            }
        };
        if let Err(error) = result {
            tracing::debug!("failed to resize a terminal: {error}"); // Usually the process has exited.
        }
    }

    /// Starts the session's tasks. Returns the session with a placeholder for its exit, and a receiver that becomes
    /// true at the end of its output.
    fn start_session(
        self: &Arc<Self>,
        stream: UpgradedStream,
        (wants_stdin, terminal): (bool, Terminal),
        target: TerminalOwner,
    ) -> (ExecSession, watch::Receiver<bool>) {
        let (from_docker, to_docker) = split(stream);
        let (finished, output_done) = watch::channel(false);
        let (stdout, stdout_writer) = duplex(BUFFER_BYTES);
        let (stderr, stderr_writer) = duplex(BUFFER_BYTES);
        let (is_tty, outputs) =
            (terminal == Terminal::Tty, [stdout_writer, stderr_writer].map(Some));
        self.env.spawn(Executor::Node, async move {
            copy_output(from_docker, is_tty, outputs).await;
            let _ = finished.send(true); // There may be no receiver.
        });
        let (stdin, stdin_reader) = duplex(BUFFER_BYTES);
        let (size, sizes) = watch::channel(None);
        let input = SessionInput {
            inner: self.clone(),
            target,
            reader: wants_stdin.then_some(stdin_reader),
            writer: to_docker,
            sizes: is_tty.then_some(sizes),
            output_done: output_done.clone(),
        };
        self.env.spawn(Executor::Node, input.run());
        let session = ExecSession {
            stdin: wants_stdin.then(|| Box::new(stdin) as _),
            stdout: Some(Box::new(stdout)),
            stderr: (!is_tty).then(|| Box::new(stderr) as _),
            window: is_tty.then(|| Box::new(WindowResizer { size }) as _),
            exit: futures::future::pending().boxed(),
        };
        (session, output_done)
    }

    /// Waits for the exec to exit, whether or not other processes keep its output open.
    async fn exec_exit(
        &self,
        exec_id: &str,
        mut output_done: watch::Receiver<bool>,
    ) -> Result<ExecExit, DriverError> {
        loop {
            let interval =
                if *output_done.borrow() { START_POLL_INTERVAL } else { EXIT_POLL_INTERVAL };
            tokio::select! {
                biased;
                () = wait_until_set(&mut output_done), if interval == EXIT_POLL_INTERVAL => {}
                () = self.env.sleep(interval) => {}
            }
            let it = self.engine.docker.inspect_exec(exec_id).await;
            let it = it.map_err(|it| self.engine.convert_error("inspecting an exec", it))?;
            if let (false, Some(code)) = (it.running == Some(true), it.exit_code) {
                return Ok(ExecExit { code: i32::try_from(code).unwrap_or(255) });
            }
        }
    }

    async fn container_exit(
        &self,
        docker_id: &str,
        mut output_done: watch::Receiver<bool>,
    ) -> Result<ExecExit, DriverError> {
        let condition = "not-running".to_owned();
        let options = Some(WaitContainerOptions { condition });
        let mut waiting = self.engine.docker.wait_container(docker_id, options);
        let code = match waiting.next().await {
            Some(Ok(it)) => it.status_code,
            Some(Err(bollard::errors::Error::DockerContainerWaitError { code, .. })) => code,
            Some(Err(error)) => {
                return Err(self.engine.convert_error("waiting for a container", error));
            }
            None => {
                return Err(self.engine.unreachable_error("the wait stream ended unexpectedly"));
            }
        };
        tokio::select! { // Let the remaining output be read first.
            biased;
            () = wait_until_set(&mut output_done) => {}
            () = self.env.sleep(EXIT_POLL_INTERVAL) => {}
        }
        Ok(ExecExit { code: i32::try_from(code).unwrap_or(255) })
    }
}

/// Checks that the PID still belongs to the container and has not been reused.
fn belongs_to_container(pid: i32, docker_id: &str) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|it| it.contains(docker_id))
}

/// Kills an exec's process when its session is abandoned, unless it has exited.
struct ExecKillGuard {
    inner: Arc<DockerDriverInner>,
    exec_id: String,
    docker_id: String,
    has_exited: bool,
}

impl ExecKillGuard {
    fn new(inner: &Arc<DockerDriverInner>, exec_id: &str, docker_id: &str) -> Self {
        let (exec_id, docker_id) = (exec_id.to_owned(), docker_id.to_owned());
        Self { inner: inner.clone(), exec_id, docker_id, has_exited: false }
    }

    fn disarm(mut self) {
        self.has_exited = true;
    }
}

impl Drop for ExecKillGuard {
    fn drop(&mut self) {
        if self.has_exited {
            return;
        }
        let (inner, exec_id) = (self.inner.clone(), std::mem::take(&mut self.exec_id));
        let docker_id = std::mem::take(&mut self.docker_id);
        self.inner.env.spawn(Executor::Node, async move {
            if let Err(error) = inner.kill_exec(&exec_id, &docker_id).await {
                tracing::warn!(error = %ErrorChain(&error), "failed to kill an abandoned exec process; it may still be running");
            }
        });
    }
}

/// Waits until the flag becomes true or its sender is dropped.
async fn wait_until_set(flag: &mut watch::Receiver<bool>) {
    let _ = flag.wait_for(|it| *it).await;
}

/// Reads the error message that dockerd writes in place of output.
async fn read_start_error(stream: &mut UpgradedStream, is_tty: bool) -> String {
    let (mut frames, mut output, mut buffer) =
        (DockerFrameDecoder::default(), Vec::new(), [0_u8; 1024]);
    while output.len() < START_ERROR_BYTES_MAX {
        let n = match stream.read(&mut buffer).await {
            Ok(n @ 1..) => n,
            _ => break,
        };
        if is_tty {
            output.extend_from_slice(&buffer[..n]);
            continue;
        }
        frames.push(&buffer[..n]);
        while let Ok(Some((_, bytes))) = frames.next_frame() {
            output.extend_from_slice(&bytes);
        }
    }
    String::from_utf8_lossy(&output).trim().to_owned()
}

/// Copies output until dockerd closes the stream. Continues if a reader is gone, so that the process does not block.
async fn copy_output(
    mut reader: ReadHalf<UpgradedStream>,
    is_tty: bool,
    mut outputs: [Option<DuplexStream>; 2],
) {
    let (mut frames, mut buffer) = (DockerFrameDecoder::default(), vec![0_u8; 16 * 1024]);
    loop {
        let n = match reader.read(&mut buffer).await {
            Ok(n @ 1..) => n,
            _ => return,
        };
        if is_tty {
            write_or_close(&mut outputs[0], &buffer[..n]).await;
            continue;
        }
        frames.push(&buffer[..n]);
        loop {
            match frames.next_frame() {
                Ok(Some((DockerStream::Stdout, bytes))) => {
                    write_or_close(&mut outputs[0], &bytes).await
                }
                Ok(Some((DockerStream::Stderr, bytes))) => {
                    write_or_close(&mut outputs[1], &bytes).await
                }
                Ok(None) => break,
                Err(reason) => {
                    tracing::warn!("closing a session after an invalid frame: {reason}");
                    return;
                }
            }
        }
    }
}

struct SessionInput {
    inner: Arc<DockerDriverInner>,
    target: TerminalOwner,
    reader: Option<DuplexStream>,
    writer: WriteHalf<UpgradedStream>,
    sizes: Option<watch::Receiver<Option<WindowSize>>>,
    output_done: watch::Receiver<bool>,
}

impl SessionInput {
    async fn run(mut self) {
        let mut buffer = vec![0_u8; 16 * 1024];
        while self.reader.is_some() || self.sizes.is_some() {
            let (reader, sizes) = (&mut self.reader, &mut self.sizes);
            tokio::select! {
                biased;
                () = wait_until_set(&mut self.output_done) => return,
                size = next_size(sizes) => match size {
                    Some(size) => self.inner.resize_terminal(&self.target, size).await,
                    None => self.sizes = None,
                },
                read = read_some(reader, &mut buffer) => {
                    let n = read.unwrap_or_default();
                    let result = match n {
                        0 => self.writer.shutdown().await,
                        n => self.writer.write_all(&buffer[..n]).await,
                    };
                    if n == 0 || result.is_err() {
                        self.reader = None;
                    }
                }
            }
        }
    }
}
