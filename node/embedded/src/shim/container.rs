//! One container in the shim: starts it, copies its output to the log and to attached clients, and records its exit.
//!
//! Output is read only when every attached client can accept it. As in containerd, a stalled client stalls the
//! container's output, so no buffer is needed. Chunks are at most PIPE_BUF bytes, so a writable pipe accepts a whole
//! chunk. When the container exits, each client's pipe grows to take the rest, because the pod and its shim may be
//! removed before a slow client has read it.

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;

use rustix::io::{Errno, ioctl_fionbio};
use rustix::pipe::{fcntl_getpipe_size, fcntl_setpipe_size};
use rustix::process::Pid;

use super::child::Child;
use super::error_context::with_context;
use super::log::{ContainerLogWriter, LineBuffer};
use super::poll::{PollEvent, PollSet, is_writable};
use super::runtime::{ContainerFiles, OciRuntime};
use super::stdio::ProcessStdio;
use super::{pipe, process};
use crate::cgroups::parse_keyed_value;
use crate::layout::{ContainerLayout, read_json, write_record};
use crate::protocol::{KillScope, ProcessExit, ShimRecord, StdinMode, VERSION};

const CHUNK_BYTES: usize = 4096;
/// Limit on the output drained at exit, so that another process holding the pipe cannot block the shim.
const DRAIN_BYTES_MAX: usize = 1 << 20;

pub struct ShimContainer {
    name: String,
    files: ContainerFiles,
    /// The shim's child that exits with the container, until that exit is recorded.
    child: Option<Rc<Child>>,
    record: ShimRecord,
    /// The last attempt to write `record` failed.
    is_unsaved: bool,
    log: ContainerLogWriter,
    streams: Vec<OutputStream>,
    /// The write end of the container's stdin, or the PTY master.
    stdin: Option<OwnedFd>,
    attached: Vec<AttachedClient>,
}

struct OutputStream {
    reader: OwnedFd,
    kind: OutputKind,
    line: LineBuffer,
    /// The attached client whose pipe is full.
    blocked_on: Option<u64>,
    is_eof: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OutputKind {
    Stdout,
    Stderr,
}

impl OutputKind {
    fn name(self) -> &'static str {
        match self {
            OutputKind::Stdout => "stdout",
            OutputKind::Stderr => "stderr",
        }
    }
}

struct AttachedClient {
    client_id: u64,
    stdout: Option<OwnedFd>,
    stderr: Option<OwnedFd>,
    has_lost_output: bool,
}

pub struct StartFailure {
    pub reason: String,
    /// `None` if nothing was recorded, so that the start can be repeated.
    pub exit: Option<ProcessExit>,
}

/// The descriptors sent to an attaching client.
pub struct AttachStreams {
    pub stdin: Option<OwnedFd>,
    pub stdout: OwnedFd,
    pub stderr: Option<OwnedFd>,
    pub terminal: bool,
}

impl ShimContainer {
    /// Starts the container. A failure is recorded as its exit.
    pub async fn start(
        name: &str,
        files: ContainerFiles,
        runtime: &dyn OciRuntime,
    ) -> Result<Self, StartFailure> {
        let launch = &files.launch;
        let log =
            ContainerLogWriter::open(&launch.log_path, launch.log_bytes_max, launch.log_files_max);
        let log = log.map_err(|it| StartFailure {
            reason: format!("opening {}: {it}", launch.log_path.display()),
            exit: None,
        })?;
        let mut container = Self {
            name: name.to_owned(),
            files,
            child: None,
            record: ShimRecord { version: VERSION, ..ShimRecord::default() },
            is_unsaved: false,
            log,
            streams: Vec::new(),
            stdin: None,
            attached: Vec::new(),
        };
        match container.run(runtime).await {
            Ok(()) => Ok(container),
            Err(error) => {
                container.signal_cgroup(libc::SIGKILL);
                delete(&container.files, runtime).await;
                let reason = error.to_string();
                let exit = ProcessExit {
                    finished_ms: process::now_ms(),
                    code: 128,
                    ..ProcessExit::default()
                };
                (container.record.pid, container.record.started_ms) = (None, None);
                container.record.start_error = Some(reason.clone());
                container.record.exit = Some(exit.clone());
                container.save();
                Err(StartFailure { reason, exit: Some(exit) })
            }
        }
    }

    async fn run(&mut self, runtime: &dyn OciRuntime) -> io::Result<()> {
        let files = self.files.clone();
        let (bundle, launch) = (files.read_bundle()?, &files.launch);
        if launch.has_cpuset {
            reset_cpu_affinity().map_err(with_context("failed to reset the CPU affinity"))?;
        }
        let stdio = self.open_stdio(bundle.host_uid())?;
        // Save first: after a power cut, a container without a record counts as never started, and would run again
        // regardless of its restart policy.
        let mut save_start = |pid: Pid, warnings: &[String]| {
            self.record.pid = u32::try_from(pid.as_raw_pid()).ok();
            self.record.started_ms = Some(process::now_ms());
            self.record.warnings = warnings.to_vec();
            self.save();
        };
        let started = runtime.start(&bundle, stdio, &mut save_start).await?;
        self.child = Some(Rc::new(started.child));
        if self.record.warnings != started.warnings {
            self.record.warnings = started.warnings;
            self.save();
        }
        started.terminal.map_or(Ok(()), |it| self.register_pty_master(it))
    }

    fn open_stdio(&mut self, uid: u32) -> io::Result<ProcessStdio> {
        if self.files.launch.terminal {
            return Ok(ProcessStdio::terminal(0, 0));
        }
        let (stdio, ends) = ProcessStdio::pipes(uid, self.files.launch.stdin != StdinMode::Closed)?;
        self.stdin = ends.stdin;
        self.add_stream(ends.stdout, OutputKind::Stdout)?;
        self.add_stream(ends.stderr, OutputKind::Stderr)?;
        Ok(stdio)
    }

    fn register_pty_master(&mut self, master: OwnedFd) -> io::Result<()> {
        self.stdin = Some(master.try_clone()?);
        self.add_stream(master, OutputKind::Stdout)
    }

    fn add_stream(&mut self, reader: OwnedFd, output: OutputKind) -> io::Result<()> {
        ioctl_fionbio(&reader, true)?;
        let line = LineBuffer::default();
        self.streams.push(OutputStream {
            reader,
            kind: output,
            line,
            blocked_on: None,
            is_eof: false,
        });
        Ok(())
    }

    pub fn exit(&self) -> Option<&ProcessExit> {
        self.record.exit.as_ref()
    }

    /// Returns `None` once the container has exited.
    pub fn init(&self) -> Option<&Rc<Child>> {
        self.child.as_ref()
    }

    pub fn files(&self) -> &ContainerFiles {
        &self.files
    }

    pub fn n_attached(&self) -> usize {
        self.attached.len()
    }

    /// Sends the stop signal to the container's init process.
    pub fn stop(&self, runtime: &dyn OciRuntime) {
        let _ = self.signal(runtime, self.files.launch.stop_signal, KillScope::InitProcess);
    }

    pub fn signal(
        &self,
        runtime: &dyn OciRuntime,
        signal: i32,
        scope: KillScope,
    ) -> io::Result<()> {
        if scope == KillScope::All {
            self.signal_cgroup(signal);
        }
        self.child.as_ref().map_or(Ok(()), |it| runtime.signal(it, signal, scope))
    }

    fn signal_cgroup(&self, signal: i32) {
        for cgroup in &self.files.launch.cgroups {
            let text = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
            for pid in text.lines().filter_map(|it| it.parse::<i32>().ok()).filter(|it| *it > 1) {
                let _ = process::kill(pid, signal); // The process may have exited.
            }
        }
    }

    /// Handles the exit of the init process: drains the remaining output and records the exit. Returns the attached
    /// clients that did not get all of the output.
    pub fn handle_exit(&mut self, mut exit: ProcessExit) -> Vec<u64> {
        self.child = None;
        if self.files.launch.kill_all_on_exit {
            self.signal_cgroup(libc::SIGKILL);
        }
        for index in 0..self.streams.len() {
            let mut n_bytes = 0;
            while n_bytes < DRAIN_BYTES_MAX {
                match self.read(index) {
                    Some(n) => n_bytes += n,
                    None => break,
                }
            }
        }
        let oom_kills =
            self.files.launch.oom_file.as_ref().and_then(|it| fs::read_to_string(it).ok());
        let oom_kills =
            oom_kills.and_then(|it| parse_keyed_value(&it, "oom_kill")).unwrap_or_default();
        exit.oom_killed = oom_kills > 0 && exit.code != 0;
        self.record.exit = Some(exit);
        self.save();
        self.stdin = None;
        // This closes their streams.
        self.attached.drain(..).filter(|it| it.has_lost_output).map(|it| it.client_id).collect()
    }

    /// Writes the record. A full disk must not terminate the pod, so a failure is left to `retry_save`.
    fn save(&mut self) {
        self.is_unsaved = write_record(&self.files.layout.state_json(), &self.record).is_err();
    }

    /// Retries a failed save, and returns whether the record is still unsaved.
    pub fn retry_save(&mut self) -> bool {
        if self.is_unsaved {
            self.save();
        }
        self.is_unsaved
    }

    pub fn add_to_poll_set<'a>(&'a self, set: &mut PollSet<'a>) {
        for (index, stream) in self.streams.iter().enumerate().filter(|(_, it)| !it.is_eof) {
            let blocking_pipe = stream.blocked_on.and_then(|it| self.client_pipe(it, stream.kind));
            match blocking_pipe {
                Some(client_end) => set.add_writable(
                    client_end.as_fd(),
                    PollEvent::ClientWritable(self.name.clone(), index),
                ),
                None => {
                    set.add_readable(
                        stream.reader.as_fd(),
                        PollEvent::Output(self.name.clone(), index),
                    );
                }
            }
        }
    }

    fn client_pipe(&self, client: u64, output: OutputKind) -> Option<&OwnedFd> {
        let attached = self.attached.iter().find(|it| it.client_id == client)?;
        match output {
            OutputKind::Stdout => attached.stdout.as_ref(),
            OutputKind::Stderr => attached.stderr.as_ref(),
        }
    }

    pub fn unblock(&mut self, index: usize) {
        if let Some(stream) = self.streams.get_mut(index) {
            stream.blocked_on = None;
        }
    }

    /// Copies one chunk, if all attached clients can accept it.
    pub fn handle_output(&mut self, index: usize) {
        let Some(stream) = self.streams.get_mut(index) else {
            return;
        };
        let output = stream.kind;
        for attached in &mut self.attached {
            let client_end = attached.pipe_mut(output);
            match client_end.as_ref().map(|it| is_writable(it.as_fd())) {
                Some(Some(false)) => {
                    stream.blocked_on = Some(attached.client_id);
                    return;
                }
                Some(None) => *client_end = None, // The client closed its end.
                Some(Some(true)) | None => {}
            }
        }
        self.read(index);
    }

    /// Copies one chunk to the log and the attached clients. Returns `None` if no data is available.
    fn read(&mut self, index: usize) -> Option<usize> {
        let stream = &mut self.streams[index];
        if stream.is_eof {
            return None;
        }
        let mut buffer = [0_u8; CHUNK_BYTES];
        let n = match rustix::io::read(&stream.reader, &mut buffer) {
            Ok(n) => n,
            Err(Errno::AGAIN) => return None,
            Err(Errno::INTR) => return Some(0),
            Err(_) => 0, // EIO means that the last process has closed the terminal.
        };
        let name = stream.kind.name();
        if n == 0 {
            self.log.finish(name, &mut stream.line);
            stream.is_eof = true;
            return None;
        }
        self.log.append(name, &mut stream.line, &buffer[..n]);
        for attached in &mut self.attached {
            attached.write(stream.kind, &buffer[..n]);
        }
        Some(n)
    }

    pub fn drop_closed_streams(&mut self) {
        self.streams.retain(|it| !it.is_eof);
    }

    pub fn rotate_log(&mut self) -> io::Result<()> {
        self.log.rotate()
    }

    /// Creates output pipes for a client. The client gets the container's stdin pipe itself, so its writes block when
    /// the container does not read.
    pub fn attach(&mut self, client: u64, wants_stdin: bool) -> io::Result<AttachStreams> {
        let terminal = self.files.launch.terminal;
        let stdin = match (wants_stdin || terminal, self.files.launch.stdin) {
            (false, _) => None,
            (true, StdinMode::Once) if !terminal => self.stdin.take(),
            (true, _) => self.stdin.as_ref().map(OwnedFd::try_clone).transpose()?,
        };
        let (stdout, stdout_writer) = pipe()?;
        ioctl_fionbio(&stdout_writer, true)?;
        let (stderr, stderr_writer) = match terminal {
            true => (None, None),
            false => {
                let (reader, writer) = pipe()?;
                ioctl_fionbio(&writer, true)?;
                (Some(reader), Some(writer))
            }
        };
        self.attached.push(AttachedClient {
            client_id: client,
            stdout: Some(stdout_writer),
            stderr: stderr_writer,
            has_lost_output: false,
        });
        Ok(AttachStreams { stdin, stdout, stderr, terminal })
    }

    pub fn detach(&mut self, client: u64) {
        self.attached.retain(|it| it.client_id != client);
        for stream in &mut self.streams {
            if stream.blocked_on == Some(client) {
                stream.blocked_on = None;
            }
        }
    }
}

impl AttachedClient {
    /// A write of at most PIPE_BUF bytes is atomic. The pipe can be full only while an exit drains the output.
    fn write(&mut self, output: OutputKind, chunk: &[u8]) {
        let Some(pipe) = self.pipe_mut(output) else { return };
        let written = match rustix::io::write(&*pipe, chunk) {
            Err(Errno::AGAIN) => fcntl_getpipe_size(&*pipe)
                .and_then(|size| fcntl_setpipe_size(&*pipe, size * 2))
                .and_then(|_| rustix::io::write(&*pipe, chunk)),
            result => result,
        };
        if let Err(error) = written {
            *self.pipe_mut(output) = None;
            self.has_lost_output |= error != Errno::PIPE;
        }
    }

    fn pipe_mut(&mut self, output: OutputKind) -> &mut Option<OwnedFd> {
        match output {
            OutputKind::Stdout => &mut self.stdout,
            OutputKind::Stderr => &mut self.stderr,
        }
    }
}

/// Releases what the runtime holds for a container that has exited or failed to start.
pub async fn delete(files: &ContainerFiles, runtime: &dyn OciRuntime) {
    if let Ok(bundle) = files.read_bundle() {
        runtime.delete(&bundle).await;
    }
}

/// Reads the record of a container that was started before, if any.
pub fn read_existing_record(layout: &ContainerLayout) -> Option<ShimRecord> {
    read_json(&layout.state_json())
}

/// Resets the CPU affinity. kactor may be pinned to the reserved CPUs; children inherit that, and since Linux 6.2 it
/// also applies within their cpusets.
fn reset_cpu_affinity() -> io::Result<()> {
    // One bit for each CPU of the largest kernel configuration. rustix's `CpuSet` holds only 1,024.
    let all_cpus = [u64::MAX; 128];
    // SAFETY: the kernel reads the given number of bytes from the mask, which outlives the call.
    match unsafe {
        libc::syscall(libc::SYS_sched_setaffinity, 0, size_of_val(&all_cpus), all_cpus.as_ptr())
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
