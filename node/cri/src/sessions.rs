//! Exec and attach. Interactive sessions use the streaming server; probes and hooks use `ExecSync`.

use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use kactor_drivers::{
    AttachSpec, ContainerId, ContainerState, DriverError, ExecExit, ExecSession, ExecSpec, Stdin,
    Terminal,
};
use kactor_plugins::GrpcCallError;

use crate::api;
use crate::config::RUNTIME_NAME;
use crate::driver::CriDriverInner;
use crate::orphans::ExecSyncGuard;
use crate::runtime::QUERY_TIMEOUT;
use crate::stream::{self, StreamOptions};

/// Effectively unlimited: the caller enforces the command's timeout.
const EXEC_SYNC_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Poll interval between the end of a container's output and its exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
const EXIT_POLLS_MAX: u32 = 300;

/// Distinguishes a command that could not be started from other runtime errors.
fn exec_error(context: String, reason: String) -> DriverError {
    let start_errors = ["unable to start container process", "failed to start exec"];
    match start_errors.iter().any(|it| reason.contains(it)) {
        true => DriverError::Start { what: context, reason },
        false => DriverError::Runtime { operation: context, reason },
    }
}

impl CriDriverInner {
    pub async fn exec(
        &self,
        id: &ContainerId,
        spec: &ExecSpec,
    ) -> Result<ExecSession, DriverError> {
        let context = format!("{} in {id}", spec.program()?);
        let (stdin, tty) = (spec.stdin != Stdin::Closed, spec.terminal == Terminal::Tty);
        let request = api::ExecRequest {
            container_id: self.require_running(id).await?.cri_id,
            cmd: spec.command.clone(),
            tty,
            stdin,
            stdout: true,
            stderr: !tty,
        };
        let response = self.runtime.call("Exec", &request, QUERY_TIMEOUT).await;
        let response: api::StreamingUrlResponse =
            response.map_err(|it| self.runtime.convert_error(context.clone(), it))?;
        let options = StreamOptions { stdin, terminal: spec.terminal, size: spec.size };
        let (mut session, result) = stream::open(&self.env, &response.url, &options).await?;
        session.exit = async move {
            match result.await {
                Ok(Ok(code)) => Ok(ExecExit { code }),
                Ok(Err(error)) => Err(exec_error(context, error.to_string())),
                Err(_) => Err(exec_error(context, "the session was interrupted".to_owned())),
            }
        }
        .boxed();
        Ok(session)
    }

    /// Runs a command to completion. Dropping the future kills the command.
    pub async fn exec_sync(
        self: &Arc<Self>,
        id: &ContainerId,
        spec: &ExecSpec,
    ) -> Result<ExecSession, DriverError> {
        let context = format!("{} in {id}", spec.program()?);
        if spec.stdin != Stdin::Closed || spec.terminal == Terminal::Tty {
            return Err(DriverError::Unsupported {
                driver: RUNTIME_NAME,
                field: "exec",
                reason: "a command that is killed with its session cannot have stdin or a TTY"
                    .to_owned(),
            });
        }
        let container = self.require_running(id).await?;
        let pod = self.pod(&id.sandbox).await?.spec;
        let cgroup = self.pod_cgroup(&pod);
        let cgroup = self.container_cgroup(&cgroup, &container.cri_id);
        let request =
            api::ExecSyncRequest { container_id: container.cri_id, cmd: spec.command.clone() };
        let call =
            self.runtime.call::<api::ExecSyncResponse>("ExecSync", &request, EXEC_SYNC_TIMEOUT);
        let response = ExecSyncGuard::new(self, cgroup, call.boxed()).wait().await;
        let response = response.map_err(|it| match it {
            GrpcCallError::Status { message, .. } => exec_error(context, message),
            other => self.runtime.convert_error(context, other),
        })?;
        let exit = Ok(ExecExit { code: response.exit_code });
        Ok(ExecSession {
            stdin: None,
            stdout: Some(Box::new(Cursor::new(response.stdout))),
            stderr: Some(Box::new(Cursor::new(response.stderr))),
            window: None,
            exit: futures::future::ready(exit).boxed(),
        })
    }

    pub async fn attach(
        self: &Arc<Self>,
        id: &ContainerId,
        spec: &AttachSpec,
    ) -> Result<ExecSession, DriverError> {
        let container = self.require_running(id).await?;
        let (stdin, terminal) = (spec.stdin != Stdin::Closed, container.spec.terminal);
        let tty = terminal == Terminal::Tty;
        let request = api::AttachRequest {
            container_id: container.cri_id.clone(),
            stdin,
            tty,
            stdout: true,
            stderr: !tty,
        };
        let response = self.runtime.call("Attach", &request, QUERY_TIMEOUT).await;
        let response: api::StreamingUrlResponse =
            response.map_err(|it| self.runtime.convert_error(format!("attaching to {id}"), it))?;
        let options = StreamOptions { stdin, terminal, size: None };
        let (mut session, result) = stream::open(&self.env, &response.url, &options).await?;
        let (inner, id) = (self.clone(), id.clone());
        session.exit = async move {
            let _ = result.await; // The exit code comes from the container status.
            inner.container_exit(id, &container.cri_id).await
        }
        .boxed();
        Ok(session)
    }

    async fn container_exit(&self, id: ContainerId, cri_id: &str) -> Result<ExecExit, DriverError> {
        for _ in 0..EXIT_POLLS_MAX {
            match self.state_of(cri_id).await? {
                Some(ContainerState::Exited { exit_code, .. }) => {
                    return Ok(ExecExit { code: exit_code });
                }
                Some(_) => self.env.sleep(EXIT_POLL_INTERVAL).await,
                None => return Err(DriverError::ContainerNotFound(id)),
            }
        }
        let reason =
            "the runtime closed the session, but the container is still running".to_owned();
        Err(DriverError::Runtime { operation: format!("attaching to {id}"), reason })
    }
}
