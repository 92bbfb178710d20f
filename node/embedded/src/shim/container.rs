//! One container in the shim: starts it, copies its output to the log and to attached clients, and records its exit.
//!
//! Output is read only when every attached client can accept it. As in containerd, a stalled client stalls the
//! container's output, so no buffer is needed. Chunks are at most PIPE_BUF bytes, so a writable pipe accepts a whole
//! chunk.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;

use kactor_protocol::ErrorChain;
use libcontainer::container::builder::ContainerBuilder;
use libcontainer::error::LibcontainerError;
use libcontainer::oci_spec::runtime::Spec;
use libcontainer::syscall::syscall::SyscallType;
use rustix::io::{Errno, ioctl_fionbio};
use serde_json::Value;

use super::console::ConsoleSocket;
use super::error_capture;
use super::execute::CommandExecutor;
use super::log::{ContainerLogWriter, LineBuffer};
use super::mount_plan::{HOOK_FLAG, has_dev_volume, runtime_spec};
use super::poll::{PollEvent, PollSet, is_writable};
use super::stdio::{chown_terminal, host_uid, open_host_pty, owned_pipe};
use super::{now_ms, pipe, process};
use crate::cgroups::parse_keyed_value;
use crate::device_filter;
use crate::layout::{ContainerLayout, read_json, write_json, write_record};
use crate::protocol::{ContainerLaunchConfig, ProcessExit, ShimRecord, StdinMode, VERSION};

const CHUNK_BYTES: usize = 4096;
/// Limit on the output drained at exit, so that another process holding the pipe cannot block the shim.
const DRAIN_BYTES_MAX: usize = 1 << 20;

pub struct ShimContainer {
    name: String,
    layout: ContainerLayout,
    launch: ContainerLaunchConfig,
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
}

/// The descriptors sent to an attaching client.
pub struct AttachStreams {
    pub stdin: Option<OwnedFd>,
    pub stdout: OwnedFd,
    pub stderr: Option<OwnedFd>,
    pub terminal: bool,
}

/// The container process's ends of its standard streams.
struct ChildStdio {
    stdin: OwnedFd,
    stdout: OwnedFd,
    stderr: OwnedFd,
}

/// Failure to create or start a container.
#[derive(Debug, thiserror::Error)]
enum ContainerStartError {
    #[error("config.json is missing or malformed")]
    InvalidConfig,
    #[error("failed to reset the CPU affinity")]
    CpuAffinity(#[source] io::Error),
    #[error("libcontainer returned no PID")]
    NoPid,
    #[error(transparent)]
    Libcontainer(#[from] Box<LibcontainerError>),
    #[error(transparent)]
    DeviceFilter(#[from] device_filter::DeviceFilterError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ShimContainer {
    /// Starts the container. A failure is recorded as its exit.
    pub fn start(
        name: &str,
        layout: ContainerLayout,
        launch: ContainerLaunchConfig,
        console: Option<ConsoleSocket>,
        userns_host_id_base: Option<u32>,
    ) -> Result<Self, (String, Option<ProcessExit>)> {
        let log =
            ContainerLogWriter::open(&launch.log_path, launch.log_bytes_max, launch.log_files_max)
                .map_err(|it| (format!("opening {}: {it}", launch.log_path.display()), None))?;
        let mut container = Self {
            name: name.to_owned(),
            layout,
            launch,
            record: ShimRecord { version: VERSION, ..ShimRecord::default() },
            is_unsaved: false,
            log,
            streams: Vec::new(),
            stdin: None,
            attached: Vec::new(),
        };
        error_capture::clear();
        match container.run(console, userns_host_id_base) {
            Ok(()) => Ok(container),
            Err(error) => {
                let hook_error = fs::read_to_string(container.layout.mount_error()).ok();
                let reason = hook_error
                    .filter(|it| !it.is_empty())
                    .unwrap_or_else(|| error_capture::root_cause(ErrorChain(&error).to_string()));
                let exit =
                    ProcessExit { finished_ms: now_ms(), code: 128, ..ProcessExit::default() };
                (container.record.pid, container.record.started_ms) = (None, None);
                container.record.start_error = Some(reason.clone());
                container.record.exit = Some(exit.clone());
                container.save();
                Err((reason, Some(exit)))
            }
        }
    }

    fn run(
        &mut self,
        console: Option<ConsoleSocket>,
        userns_host_id_base: Option<u32>,
    ) -> Result<(), ContainerStartError> {
        let root = self.layout.libcontainer_state_dir();
        fs::create_dir_all(&root)?;
        let spec: Value =
            read_json(&self.layout.config_json()).ok_or(ContainerStartError::InvalidConfig)?;
        let uid = host_uid(&spec["process"], userns_host_id_base);
        let uses_host_pty = console.is_some() && has_dev_volume(&spec);
        let console = console.filter(|_| !uses_host_pty);
        let bundle = self.write_runtime_bundle(spec)?;
        if self.launch.has_cpuset {
            reset_cpu_affinity().map_err(ContainerStartError::CpuAffinity)?;
        }
        let mut builder = ContainerBuilder::new(self.name.clone(), SyscallType::default())
            .with_root_path(root)
            .map_err(Box::new)?
            .with_executor(
                CommandExecutor::new(&self.launch).with_controlling_terminal(uses_host_pty),
            );
        match &console {
            Some(console) => builder = builder.with_console_socket(Some(console.path())),
            None if uses_host_pty => {
                let (master, [stdin, stdout, stderr]) = open_host_pty(uid)?;
                self.register_pty_master(master)?;
                builder = builder.with_stdin(stdin).with_stdout(stdout).with_stderr(stderr);
            }
            None => {
                let stdio = self.open_stdio(uid)?;
                builder = builder
                    .with_stdin(stdio.stdin)
                    .with_stdout(stdio.stdout)
                    .with_stderr(stdio.stderr);
            }
        }
        let container = builder.as_init(bundle).with_systemd(false).with_detach(true).build();
        let mut container = container.map_err(Box::new)?;
        if let Some(console) = console {
            let master = console.receive_master()?;
            chown_terminal(&master, uid)?;
            self.register_pty_master(master)?;
        }
        let pid = container.pid().ok_or(ContainerStartError::NoPid)?.as_raw();
        self.adjust_oom_score(pid);
        if let Err(error) = self.enforce_device_rules() {
            self.kill_all(libc::SIGKILL); // The container's init process is still waiting to be started.
            return Err(error);
        }
        // Save first: after a power cut, a container without a record counts as never started, and would run again
        // regardless of its restart policy.
        self.record.pid = u32::try_from(pid).ok();
        self.record.started_ms = Some(now_ms());
        self.save();
        container.start().map_err(Box::new)?;
        Ok(())
    }

    fn write_runtime_bundle(&self, spec: Value) -> io::Result<PathBuf> {
        // The OCI hook that mounts the volumes is this executable, with another flag and directory in place of `--pod
        // DIR`.
        let mut args = process::command_prefix();
        args.extend([HOOK_FLAG.to_owned(), self.layout.dir.display().to_string()]);
        let bundle = self.layout.runtime_bundle();
        fs::create_dir_all(&bundle)?;
        write_json(&bundle.join("config.json"), &runtime_spec(spec, &args))?;
        Ok(bundle)
    }

    fn open_stdio(&mut self, uid: u32) -> io::Result<ChildStdio> {
        let stdin = match self.launch.stdin {
            StdinMode::Closed => OwnedFd::from(File::open("/dev/null")?),
            StdinMode::Open | StdinMode::Once => {
                let (reader, writer) = owned_pipe(uid)?;
                self.stdin = Some(writer);
                reader
            }
        };
        let (stdout_reader, stdout) = owned_pipe(uid)?;
        let (stderr_reader, stderr) = owned_pipe(uid)?;
        self.add_stream(stdout_reader, OutputKind::Stdout)?;
        self.add_stream(stderr_reader, OutputKind::Stderr)?;
        Ok(ChildStdio { stdin, stdout, stderr })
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

    /// Enforces the device rules, after the device nodes are created and before the command runs.
    fn enforce_device_rules(&self) -> Result<(), ContainerStartError> {
        let spec = Spec::load(self.layout.config_json());
        let spec = spec.map_err(|_| ContainerStartError::InvalidConfig)?;
        let resources = spec.linux().as_ref().and_then(|it| it.resources().as_ref());
        let rules = resources.and_then(|it| it.devices().as_deref());
        Ok(device_filter::enforce(&self.launch.cgroups, rules.unwrap_or_default())?)
    }

    /// Sets `oom_score_adj` on the container's process.
    fn adjust_oom_score(&mut self, pid: i32) {
        let Some(score) = self.launch.oom_score_adj else {
            return;
        };
        // When the pod reaches its memory limit, the kernel must kill a container and not the shim, which is in the
        // pod's cgroup too. If the host rejects this, it rejects the container's score as well.
        if score < 0 {
            let _ = fs::write("/proc/self/oom_score_adj", "-999");
        }
        if let Err(error) = set_oom_score(pid, score) {
            let warning = format!("failed to set oom_score_adj {score}: {error}");
            self.record.warnings.push(warning);
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn exit(&self) -> Option<&ProcessExit> {
        self.record.exit.as_ref()
    }

    pub fn has_pid(&self, pid: i32) -> bool {
        self.record.exit.is_none() && self.pid() == Some(pid)
    }

    /// Returns the PID of the running process, or `None` once it has been reaped and the PID may be reused.
    pub fn pid(&self) -> Option<i32> {
        match self.record.exit {
            None => self.record.pid.and_then(|it| i32::try_from(it).ok()),
            Some(_) => None,
        }
    }

    pub fn launch(&self) -> &ContainerLaunchConfig {
        &self.launch
    }

    pub fn layout(&self) -> &ContainerLayout {
        &self.layout
    }

    /// Sends the stop signal to the container's init process.
    pub fn stop(&self) {
        if let Some(pid) = self.pid() {
            // The PID is an unreaped child, so it cannot have been reused.
            let _ = process::kill(pid, self.launch.stop_signal);
        }
    }

    /// Signals every process in the container's cgroup.
    pub fn kill_all(&self, signal: i32) {
        for cgroup in &self.launch.cgroups {
            let text = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
            for pid in text.lines().filter_map(|it| it.parse::<i32>().ok()).filter(|it| *it > 1) {
                let _ = process::kill(pid, signal); // The process may have exited.
            }
        }
    }

    /// Handles the exit of the init process: drains the remaining output and records the exit.
    pub fn handle_exit(&mut self, mut exit: ProcessExit) -> ProcessExit {
        if self.launch.kill_all_on_exit {
            self.kill_all(libc::SIGKILL);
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
        let oom_kills = self.launch.oom_file.as_ref().and_then(|it| fs::read_to_string(it).ok());
        let oom_kills =
            oom_kills.and_then(|it| parse_keyed_value(&it, "oom_kill")).unwrap_or_default();
        exit.oom_killed = oom_kills > 0 && exit.code != 0;
        self.record.exit = Some(exit.clone());
        self.save();
        self.stdin = None;
        self.attached.clear(); // Closes their streams.
        exit
    }

    /// Writes the record. A full disk must not terminate the pod, so a failure is left to `retry_save`.
    fn save(&mut self) {
        self.is_unsaved = write_record(&self.layout.state_json(), &self.record).is_err();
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
            let client_end = attached.pipe_mut(stream.kind);
            // A write of at most PIPE_BUF bytes is atomic.
            let is_closed =
                client_end.as_ref().is_some_and(|it| rustix::io::write(it, &buffer[..n]).is_err());
            if is_closed {
                *client_end = None;
            }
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
        let terminal = self.launch.terminal;
        let stdin = match (wants_stdin || terminal, self.launch.stdin) {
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
    fn pipe_mut(&mut self, output: OutputKind) -> &mut Option<OwnedFd> {
        match output {
            OutputKind::Stdout => &mut self.stdout,
            OutputKind::Stderr => &mut self.stderr,
        }
    }
}

pub fn set_oom_score(pid: i32, score: i32) -> io::Result<()> {
    fs::write(format!("/proc/{pid}/oom_score_adj"), score.to_string())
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
