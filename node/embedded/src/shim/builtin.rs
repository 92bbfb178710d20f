//! kactor's own OCI runtime. This file is the shim's side; `steps` is the side of the new process.

use std::io;
use std::os::fd::AsFd;

use async_trait::async_trait;

use super::child::Child;
use super::error_context::with_context;
use super::runtime::{BeforeCommand, Bundle, OciRuntime, StartedProcess};
use super::stdio::ProcessStdio;
use super::subprocess::STEP_TIMEOUT;
use super::{cgroup, process};
use crate::protocol::KillScope;
use channel::{SetupChannel, SetupMessage};

mod channel;
mod command;
mod confinement;
mod devices;
mod home;
mod hooks;
mod mount_options;
mod pid_namespace;
mod rootfs;
mod steps;
mod streams;

pub struct BuiltinRuntime;

#[async_trait(?Send)]
impl OciRuntime for BuiltinRuntime {
    async fn start(
        &self,
        bundle: &Bundle<'_>,
        stdio: ProcessStdio,
        before_command: &mut BeforeCommand<'_>,
    ) -> io::Result<StartedProcess> {
        let cgroups = cgroup::create(&bundle.spec.linux)?;
        let (child, mut channel) =
            fork(stdio, |channel, streams| steps::start(bundle, &cgroups, channel, streams))?;
        let mut started = follow_setup(bundle, &mut channel, child).await?;
        let pid = started.child.pid();
        before_command(pid, &started.warnings);
        channel.resume(pid)?;
        channel.wait_until_closed().await;
        let result = hooks::run(&bundle.spec.hooks.poststart, bundle, "running", Some(pid)).await;
        started.warnings.extend(result.err().map(|it| it.to_string()));
        Ok(started)
    }

    async fn exec(
        &self,
        bundle: &Bundle<'_>,
        init: &Child,
        stdio: ProcessStdio,
    ) -> io::Result<StartedProcess> {
        // The new process finds the container's namespaces by this PID, which another process can get once it is reaped.
        let require_init = || match init.is_reaped() {
            true => Err(io::Error::other("the container has exited")),
            false => Ok(()),
        };
        require_init()?;
        let (child, mut channel) =
            fork(stdio, |channel, streams| steps::exec(bundle, init.pid(), channel, streams))?;
        let started = follow_setup(bundle, &mut channel, child).await?;
        require_init()?;
        channel.resume(started.child.pid())?;
        Ok(started)
    }

    /// No command runs before `resume`, which is the last step.
    fn can_cancel_exec(&self) -> bool {
        true
    }

    async fn delete(&self, bundle: &Bundle<'_>) {
        // The OCI runtime spec ignores their failure.
        let _ = hooks::run(&bundle.spec.hooks.poststop, bundle, "stopped", None).await;
    }
}

/// Forks a process that runs `steps` and then its command.
fn fork(
    stdio: ProcessStdio,
    steps: impl FnOnce(&SetupChannel, streams::PendingStreams) -> io::Result<command::ReadyCommand>,
) -> io::Result<(Child, SetupChannel)> {
    let (ours, theirs) = SetupChannel::pair()?;
    let Some(pid) = process::fork().map_err(with_context("failed to fork"))? else {
        let prepared = streams::PendingStreams::install(stdio).and_then(|streams| {
            process::close_descriptors_except(theirs.as_fd())?;
            steps(&theirs, streams)
        });
        match prepared {
            Ok(command) => command.execute(),
            Err(error) => theirs.fail(&error),
        }
    };
    Ok((Child::new(pid), ours))
}

/// Returns when the process waits to run its command.
async fn follow_setup(
    bundle: &Bundle<'_>,
    channel: &mut SetupChannel,
    child: Child,
) -> io::Result<StartedProcess> {
    let mut started = StartedProcess { child, terminal: None, warnings: Vec::new() };
    loop {
        match channel.receive().await? {
            SetupMessage::Forked { pid, is_ready } => {
                let parent = std::mem::replace(&mut started.child, Child::adopt(pid)?);
                let _ = parent.signal(libc::SIGKILL, KillScope::InitProcess); // It exits anyway.
                parent.wait(STEP_TIMEOUT).await?;
                if is_ready {
                    return Ok(started);
                }
                channel.resume(started.child.pid())?;
            }
            SetupMessage::Mounted => {
                for list in [&bundle.spec.hooks.prestart, &bundle.spec.hooks.create_runtime] {
                    hooks::run(list, bundle, "creating", Some(started.child.pid())).await?;
                }
                channel.resume(started.child.pid())?;
            }
            SetupMessage::Terminal => started.terminal = channel.take_descriptor(),
            SetupMessage::Warning(text) => started.warnings = vec![text],
            SetupMessage::Failed(reason) => return Err(io::Error::other(reason)),
            SetupMessage::Ready => return Ok(started),
        }
    }
}
