//! kactor's own OCI runtime. This file is the shim's side; `steps` is the side of the new process.

use std::io;
use std::os::fd::AsFd;

use rustix::process::{Pid, WaitOptions, waitpid};

use super::error_context::with_context;
use super::runtime::{Bundle, OciRuntime, StartedProcess};
use super::stdio::ProcessStdio;
use super::{cgroup, process};
use channel::{SetupChannel, SetupMessage};

mod channel;
mod command;
mod confinement;
mod devices;
mod hooks;
mod mount_options;
mod pid_namespace;
mod rootfs;
mod steps;
mod streams;

pub struct BuiltinRuntime;

impl OciRuntime for BuiltinRuntime {
    fn start(
        &mut self,
        bundle: &Bundle<'_>,
        stdio: ProcessStdio,
        before_command: &mut dyn FnMut(&StartedProcess),
    ) -> io::Result<StartedProcess> {
        let cgroups = cgroup::create(&bundle.spec.linux)?;
        let (mut started, channel) = spawn(bundle, stdio, |channel, streams| {
            steps::start(bundle, &cgroups, channel, streams)
        })?;
        before_command(&started);
        channel.resume(started.pid)?;
        channel.wait_until_closed();
        let poststart = &bundle.spec.hooks.poststart;
        let result = hooks::run(poststart, bundle, "running", Some(started.pid));
        started.warnings.extend(result.err().map(|it| it.to_string()));
        Ok(started)
    }

    fn exec(
        &mut self,
        bundle: &Bundle<'_>,
        init: Pid,
        stdio: ProcessStdio,
    ) -> io::Result<StartedProcess> {
        let (started, channel) =
            spawn(bundle, stdio, |channel, streams| steps::exec(bundle, init, channel, streams))?;
        channel.resume(started.pid)?;
        Ok(started)
    }

    fn delete(&mut self, bundle: &Bundle<'_>) {
        // The OCI runtime spec ignores their failure.
        let _ = hooks::run(&bundle.spec.hooks.poststop, bundle, "stopped", None);
    }
}

/// Forks a process that runs `steps`, and returns when it waits to run its command.
fn spawn(
    bundle: &Bundle<'_>,
    stdio: ProcessStdio,
    steps: impl FnOnce(&SetupChannel, streams::PendingStreams) -> io::Result<command::ReadyCommand>,
) -> io::Result<(StartedProcess, SetupChannel)> {
    let (mut ours, theirs) = SetupChannel::pair()?;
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
    drop((theirs, stdio));
    let mut started = StartedProcess { pid, terminal: None, warnings: Vec::new() };
    match follow_setup(bundle, &mut ours, &mut started) {
        Ok(()) => Ok((started, ours)),
        Err(error) => {
            let _ = process::kill(started.pid.as_raw_pid(), libc::SIGKILL);
            Err(error)
        }
    }
}

fn follow_setup(
    bundle: &Bundle<'_>,
    channel: &mut SetupChannel,
    started: &mut StartedProcess,
) -> io::Result<()> {
    loop {
        match channel.receive()? {
            SetupMessage::Forked { pid, is_ready } => {
                let parent = std::mem::replace(&mut started.pid, process::own_child(pid)?);
                let _ = process::kill(parent.as_raw_pid(), libc::SIGKILL);
                waitpid(Some(parent), WaitOptions::empty())?;
                if is_ready {
                    return Ok(());
                }
                channel.resume(started.pid)?;
            }
            SetupMessage::Mounted => {
                for list in [&bundle.spec.hooks.prestart, &bundle.spec.hooks.create_runtime] {
                    hooks::run(list, bundle, "creating", Some(started.pid))?;
                }
                channel.resume(started.pid)?;
            }
            SetupMessage::Terminal => started.terminal = channel.take_descriptor(),
            SetupMessage::Warning(text) => started.warnings = vec![text],
            SetupMessage::Failed(reason) => return Err(io::Error::other(reason)),
            SetupMessage::Ready => return Ok(()),
        }
    }
}
