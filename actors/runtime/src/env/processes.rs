//! Starts child processes on a real host. A detached process is double-forked into its own session, so init reaps it
//! rather than kactor. A process whose output is captured gets its own process group, so it can be killed with its
//! children.
//!
//! The process that serves DNS and ingress traffic is detached so that it survives a crash or upgrade of kactor. std's
//! `Command` does the first fork and the exec (and reports a failed exec); its `pre_exec` hook does the second fork and
//! sends the grandchild's PID back through a pipe.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use nix::fcntl::OFlag;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{ForkResult, Pid, fork, getpid, setsid, write};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::ChildStdin;

use super::{BoxFuture, NOTIFY_SOCKET_VARIABLE, ProcessOutput, ProcessSpec, Processes};

pub(crate) struct HostProcesses;

impl Processes for HostProcesses {
    fn id(&self) -> u32 {
        std::process::id()
    }

    fn spawn_detached(&self, command: &ProcessSpec) -> io::Result<u32> {
        let (pid_reader, pid_writer) = nix::unistd::pipe2(OFlag::O_CLOEXEC)?;
        let mut builder = std::process::Command::new(&command.program);
        builder.env_remove(NOTIFY_SOCKET_VARIABLE);
        builder.args(&command.args).envs(command.env.iter().map(|(name, value)| (name, value)));
        builder.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        if let Some(dir) = &command.dir {
            builder.current_dir(dir);
        }
        // SAFETY: `daemonize` makes only async-signal-safe calls and does not allocate.
        unsafe { builder.pre_exec(move || daemonize(&pid_writer)) };
        let mut intermediate = builder.spawn().map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", command.program.display()))
        })?;
        intermediate.wait()?; // The intermediate process exits right after the second fork.
        drop(builder); // Closes `pid_writer`. Otherwise a failed fork would block the read below forever.
        let mut id = [0; 4];
        File::from(pid_reader).read_exact(&mut id)?;
        Ok(u32::from_ne_bytes(id))
    }

    fn run(
        &self,
        command: &ProcessSpec,
        input: Vec<u8>,
        output_bytes_max: usize,
    ) -> BoxFuture<io::Result<ProcessOutput>> {
        let command = command.clone();
        // Spawn inside the future: a child belongs to the event loop that polls it.
        Box::pin(run(command, input, output_bytes_max))
    }
}

async fn run(
    command: ProcessSpec,
    input: Vec<u8>,
    output_bytes_max: usize,
) -> io::Result<ProcessOutput> {
    let mut builder = tokio::process::Command::new(&command.program);
    builder.env_remove(NOTIFY_SOCKET_VARIABLE);
    builder.args(&command.args).envs(command.env.iter().map(|(name, value)| (name, value)));
    builder.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    builder.process_group(0);
    if let Some(dir) = &command.dir {
        builder.current_dir(dir);
    }
    let mut child = builder.spawn().map_err(|error| {
        io::Error::new(error.kind(), format!("{}: {error}", command.program.display()))
    })?;
    let mut group = ProcessGroupGuard(child.id().and_then(|it| i32::try_from(it).ok()));
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let ((), stdout, stderr, status) = futures::join!(
        write_stdin(stdin, input),
        read_capped(stdout, output_bytes_max),
        read_capped(stderr, output_bytes_max),
        child.wait(),
    );
    let status = status?;
    group.0 = None;
    Ok(ProcessOutput { code: status.code(), stdout: stdout?, stderr: stderr? })
}

/// Write errors are ignored: a process is free not to read all of its input.
async fn write_stdin(stdin: Option<ChildStdin>, input: Vec<u8>) {
    if let Some(mut stdin) = stdin {
        let _ = stdin.write_all(&input).await;
    }
}

/// Reads to EOF even past the limit; otherwise a process with a lot of output would block forever.
async fn read_capped(
    stream: Option<impl AsyncRead + Unpin>,
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let Some(mut stream) = stream else { return Ok(Vec::new()) };
    let (mut out, mut chunk) = (Vec::new(), vec![0; 8192]);
    loop {
        let len = stream.read(&mut chunk).await?;
        if len == 0 {
            return Ok(out);
        }
        let n_to_keep = len.min(bytes_max - out.len());
        out.extend_from_slice(&chunk[..n_to_keep]);
    }
}

/// Kills a process group on drop, unless its leader has already exited.
struct ProcessGroupGuard(Option<i32>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(id) = self.0 {
            let _ = killpg(Pid::from_raw(id), Signal::SIGKILL); // The group may already be gone.
        }
    }
}

/// Runs in the forked child: creates a new session and forks again. Only the grandchild continues to exec.
fn daemonize(pid_writer: &OwnedFd) -> io::Result<()> {
    setsid()?;
    // SAFETY: the process has one thread here (it is a fork), and both sides call async-signal-safe functions only.
    if let ForkResult::Parent { .. } = unsafe { fork() }? {
        // SAFETY: exits this process without running the destructors of the state inherited from its parent.
        unsafe { libc::_exit(0) }
    }
    write(pid_writer, &getpid().as_raw().to_ne_bytes())?; // A write of so few bytes to a pipe is atomic.
    Ok(())
}
