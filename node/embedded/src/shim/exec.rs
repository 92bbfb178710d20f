//! One exec in the shim, from its setup to its exit.
//!
//! The client reads the command's output from the pipes themselves. The shim keeps their read ends too, and discards
//! the output once the client is gone. The command would otherwise get SIGPIPE when a laptop loses its connection, or
//! when kactor restarts.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;

use rustix::io::{Errno, ioctl_fionbio};

use super::child::Child;
use super::container::ShimContainer;
use super::poll::{PollEvent, PollSet};
use super::runtime::{OciRuntime, StartedProcess};
use super::stdio::{PipeEnds, ProcessStdio};
use super::task::Task;
use crate::protocol::{KillScope, ProcessExit, ShimReply};

pub struct ExecCommand {
    pub args: Vec<String>,
    pub has_stdin: bool,
    /// The size of the terminal in columns and rows, if the command gets one.
    pub terminal: Option<(u16, u16)>,
    /// Whether this is one of the node's own commands, a probe or a hook, which must not outlive its client.
    pub kill_on_disconnect: bool,
}

pub struct ShimExec {
    /// `None` once the client has disconnected.
    client_id: Option<u64>,
    kill_on_disconnect: bool,
    state: ExecState,
}

enum ExecState {
    Starting(Task<io::Result<StartedExec>>),
    Running { child: Child, output: Vec<OwnedFd> },
}

struct StartedExec {
    child: Child,
    /// The shim's copies of the read ends.
    output: Vec<OwnedFd>,
    streams: ExecStreams,
}

/// The reply to a successful exec, with the descriptors that accompany it.
pub struct ExecStreams {
    pub reply: ShimReply,
    pub descriptors: Vec<OwnedFd>,
}

impl ShimExec {
    pub fn start(
        client_id: u64,
        command: ExecCommand,
        container: &ShimContainer,
        init: Rc<Child>,
        runtime: Rc<dyn OciRuntime>,
    ) -> Self {
        let (files, kill_on_disconnect) = (container.files().clone(), command.kill_on_disconnect);
        let task = Task::new(async move {
            let mut bundle = files.read_bundle()?;
            let process = &mut bundle.spec.process;
            process.args = command.args;
            // `top`, `vi` and `clear` fail without TERM.
            if command.terminal.is_some() && !process.env.iter().any(|it| it.starts_with("TERM=")) {
                process.env.push("TERM=xterm".to_owned());
            }
            let (stdio, ends) = match command.terminal {
                Some((columns, rows)) => (ProcessStdio::terminal(columns, rows), None),
                None => {
                    let (stdio, ends) = ProcessStdio::pipes(bundle.host_uid(), command.has_stdin)?;
                    (stdio, Some(ends))
                }
            };
            StartedExec::new(runtime.exec(&bundle, &init, stdio).await?, ends)
        });
        Self { client_id: Some(client_id), kill_on_disconnect, state: ExecState::Starting(task) }
    }

    pub fn client_id(&self) -> Option<u64> {
        self.client_id
    }

    /// Whether a user has started it.
    pub fn is_session(&self) -> bool {
        !self.kill_on_disconnect
    }

    /// Continues the setup, and returns its result once. After an error the exec is over.
    pub fn advance(&mut self, runtime: &dyn OciRuntime) -> Option<io::Result<ExecStreams>> {
        let ExecState::Starting(task) = &mut self.state else { return None };
        Some(task.advance()?.map(|StartedExec { child, output, streams }| {
            self.state = ExecState::Running { child, output };
            self.kill_if_abandoned(runtime);
            streams
        }))
    }

    /// Returns whether the exec goes on without its client.
    pub fn disconnect(&mut self, runtime: &dyn OciRuntime) -> bool {
        self.client_id = None;
        self.kill_if_abandoned(runtime);
        // Without this, the probes of a container on a hung volume would pile up.
        !(matches!(self.state, ExecState::Starting(_)) && runtime.can_cancel_exec())
    }

    fn kill_if_abandoned(&self, runtime: &dyn OciRuntime) {
        if let ExecState::Running { child, .. } = &self.state
            && self.kill_on_disconnect
            && self.client_id.is_none()
        {
            let _ = runtime.signal(child, libc::SIGKILL, KillScope::All); // It may have exited.
        }
    }

    /// Returns the exit if the process has been reaped. The exec is then over.
    pub fn take_exit(&self, runtime: &dyn OciRuntime) -> Option<ProcessExit> {
        match &self.state {
            ExecState::Starting(_) => None,
            ExecState::Running { child, .. } => runtime.take_exit(child),
        }
    }

    pub fn add_to_poll_set<'a>(&'a self, id: u64, set: &mut PollSet<'a>) {
        match &self.state {
            ExecState::Starting(task) => task.add_to_poll_set(set),
            ExecState::Running { output, .. } if self.client_id.is_none() => {
                output
                    .iter()
                    .for_each(|it| set.add_readable(it.as_fd(), PollEvent::ExecOutput(id)));
            }
            ExecState::Running { .. } => {}
        }
    }

    /// Reads one chunk of each stream, and closes those that have ended.
    pub fn discard_output(&mut self) {
        let ExecState::Running { output, .. } = &mut self.state else { return };
        let mut buffer = [0_u8; 16 * 1024];
        output.retain(|it| {
            matches!(rustix::io::read(it, &mut buffer), Ok(1..) | Err(Errno::AGAIN | Errno::INTR))
        });
    }
}

impl StartedExec {
    /// The shim keeps no terminal: closing it sends SIGHUP, as when an SSH connection ends.
    fn new(started: StartedProcess, ends: Option<PipeEnds>) -> io::Result<Self> {
        let has_pipes = ends.is_some();
        let stdin = ends.as_ref().is_none_or(|it| it.stdin.is_some());
        let reply = ShimReply::Streams {
            stdin,
            stdout: has_pipes,
            stderr: has_pipes,
            terminal: !has_pipes,
        };
        let (mut descriptors, mut output) = (Vec::from_iter(started.terminal), Vec::new());
        if let Some(ends) = ends {
            descriptors.extend(ends.stdin);
            for reader in [ends.stdout, ends.stderr] {
                ioctl_fionbio(&reader, true)?;
                output.push(reader.try_clone()?);
                descriptors.push(reader);
            }
        }
        Ok(Self { child: started.child, output, streams: ExecStreams { reply, descriptors } })
    }
}
