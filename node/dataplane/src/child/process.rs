//! The parent's handle of one child process. Dropping it kills the process.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::TaskSpec;
use kactor_text::format::error_chain;
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

use super::log::{self, LogDestination};
use super::messages::{
    ChildArgs, ChildReply, ChildRequest, DrainTimes, SandboxResult, sanitize_message,
};
use crate::handover;
use crate::protocol::{ControlConnection, OWN_EXECUTABLE};

const LOG_RELAY: TaskSpec =
    TaskSpec::new("dataplane-child/log", Executor::Node, "copies a sandboxed process's log");
/// A child that takes longer to answer a ping is hung. A thread that is merely busy answers in between its tasks.
const PING_TIMEOUT_SECONDS: u32 = 10;
/// For starting, and for loading a configuration.
const WORK_TIMEOUT_SECONDS: u32 = 60;
const SANDBOX_RESULT_BYTES_MAX: u64 = 64 << 10;
/// How long a child that has closed its socket gets to exit, so that its own exit status is reported.
const EXIT_DELAY: Duration = Duration::from_millis(200);
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// The only variables that a child inherits.
const INHERITED_VARIABLES: [&str; 4] =
    ["KACTOR_LOG", "LD_LIBRARY_PATH", "SSL_CERT_DIR", "SSL_CERT_FILE"];

pub struct ChildProcess {
    env: Env,
    child: Child,
    connection: ControlConnection,
    ping_timeout_seconds: u32,
}

impl ChildProcess {
    /// Returns once the child is in its sandbox. The child dies with the calling thread.
    pub async fn start(env: &Env, args: &ChildArgs, log: LogDestination) -> anyhow::Result<Self> {
        let mut process = Self::spawn(env, args, log).context("failed to start the process")?;
        let received = process.connection.receive_at_most(SANDBOX_RESULT_BYTES_MAX);
        let result: anyhow::Result<SandboxResult> =
            within(env, WORK_TIMEOUT_SECONDS, received).await;
        match result {
            Ok(Ok(())) => Ok(process),
            Ok(Err(error)) => bail!("failed to set up its sandbox: {}", sanitize_message(&error)),
            Err(error) => Err(process.kill(error).await),
        }
    }

    fn spawn(env: &Env, args: &ChildArgs, log: LogDestination) -> io::Result<Self> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let connection = ControlConnection::new(UnixStream::from_std(ours)?);
        let inherited =
            INHERITED_VARIABLES.into_iter().filter_map(|it| Some((it, std::env::var_os(it)?)));
        let mut child = Command::new(OWN_EXECUTABLE)
            .args(args.to_command_line())
            .env_clear()
            .envs(inherited)
            // Otherwise mimalloc maps 1 GiB at once, all of which would count towards the memory limit.
            .env("MIMALLOC_ARENA_EAGER_COMMIT", "0")
            .current_dir("/")
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        if let Some(mut pipe) = child.stderr.take() {
            env.start_pump(LOG_RELAY, async move || log::relay(&mut pipe, log).await);
        }
        let ping_timeout_seconds = PING_TIMEOUT_SECONDS;
        #[cfg(debug_assertions)]
        let ping_timeout_seconds = crate::test_hooks::hang_seconds(args.sandbox.role.name())
            .unwrap_or(ping_timeout_seconds);
        Ok(Self { env: env.clone(), child, connection, ping_timeout_seconds })
    }

    pub async fn request(&mut self, request: &ChildRequest) -> anyhow::Result<ChildReply> {
        let is_ping = matches!(request, ChildRequest::Ping);
        let seconds = if is_ping { self.ping_timeout_seconds } else { WORK_TIMEOUT_SECONDS };
        let connection = &mut self.connection;
        let exchange = async {
            connection.send(request).await?;
            connection.receive_at_most::<ChildReply>(request.reply_bytes_max()).await
        };
        Ok(within(&self.env, seconds, exchange).await?.sanitize())
    }

    pub async fn send_sockets(&mut self, sockets: &[OwnedFd]) -> anyhow::Result<()> {
        let request = ChildRequest::ReceiveSockets;
        for batch in sockets.chunks(handover::SOCKETS_MAX) {
            self.request(&request).await?;
            let connection = &mut self.connection;
            let exchange = async {
                handover::send_sockets(connection, batch).await?;
                connection.receive_at_most::<ChildReply>(request.reply_bytes_max()).await
            };
            within(&self.env, PING_TIMEOUT_SECONDS, exchange).await?;
        }
        Ok(())
    }

    /// Completes when the child exits or sends something unrequested. Cancel safe.
    pub async fn closed(&mut self) {
        self.connection.closed().await;
    }

    /// Returns when the child has exited or should have.
    pub async fn drain(&mut self, times: DrainTimes) {
        let timeout = self.env.sleep(times.linger + times.grace + EXIT_DELAY);
        let drained = async {
            let _ = self.connection.send(&ChildRequest::Drain(times)).await; // It may have exited.
            let _ = self.child.wait().await;
        };
        tokio::select! {
            biased;
            () = drained => {}
            () = timeout => {}
        }
    }

    /// Ends a child that failed with `error`. Returns the best explanation, which is its exit status if it has one.
    pub async fn kill(mut self, error: anyhow::Error) -> anyhow::Error {
        let status = tokio::select! {
            biased;
            status = self.child.wait() => status.ok(),
            () = self.env.sleep(EXIT_DELAY) => None,
        };
        self.stop().await;
        // An error of the JSON parser can quote the child's text.
        anyhow!(status.map_or_else(|| sanitize_message(&error_chain(&error)), describe_exit))
    }

    /// Kills the child, and waits until it has released its sockets.
    pub async fn stop(mut self) {
        tokio::select! {
            biased;
            _ = self.child.kill() => {}
            () = self.env.sleep(KILL_TIMEOUT) => {}
        }
    }
}

fn describe_exit(status: ExitStatus) -> String {
    match status.signal() {
        Some(libc::SIGABRT) => "it aborted, which it does at its memory limit".to_owned(),
        Some(libc::SIGKILL) => "it was killed, possibly because memory ran out".to_owned(),
        _ => format!("it ended with {status}"),
    }
}

/// Counts single seconds, so that a pause of the whole machine is not blamed on the child.
async fn within<T>(
    env: &Env,
    seconds: u32,
    exchange: impl Future<Output = io::Result<T>>,
) -> anyhow::Result<T> {
    let timeout = async {
        for _ in 0..seconds {
            env.sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        biased;
        result = exchange => result.context("a request to it failed"),
        () = timeout => Err(anyhow!("it did not respond within {seconds} s")),
    }
}
