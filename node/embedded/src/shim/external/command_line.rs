//! runc's command line, which the other OCI runtimes have adopted.

use std::cell::Cell;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::Pid;
use rustix::termios::tcsetwinsize;
use serde_json::{Value, json};

use super::console::ConsoleSocket;
use super::scratch_file::ScratchFile;
use super::standard_spec;
use crate::layout::{PodLayout, write_json};
use crate::shim::child::Child;
use crate::shim::error_context::with_context;
use crate::shim::process;
use crate::shim::runtime::{Bundle, StartedProcess};
use crate::shim::stdio::{PipeEnds, ProcessStdio};
use crate::shim::subprocess::{self, STEP_TIMEOUT, read_tail};

/// The log of the commands that the shim does not wait for.
const BACKGROUND_LOG_FILE: &str = "runtime.log";

pub struct RuntimeProgram {
    path: PathBuf,
    pub pod: PodLayout,
    n_scratch_files: Cell<u64>,
}

/// A command with a log of its own. Errors go there, because the command's standard streams become the container's.
pub struct LoggedCommand {
    pub command: Command,
    log: ScratchFile,
}

/// The process that a `create` or an `exec` has left behind.
pub struct LaunchedProcess {
    pub pid: Pid,
    pub terminal: Option<OwnedFd>,
}

impl LaunchedProcess {
    pub fn adopt(self) -> io::Result<StartedProcess> {
        let child = Child::adopt(self.pid.as_raw_pid())
            .map_err(with_context("the runtime's process is not a child of the shim"))?;
        Ok(StartedProcess { child, terminal: self.terminal, warnings: Vec::new() })
    }
}

impl RuntimeProgram {
    pub fn new(path: PathBuf, pod: PodLayout) -> Self {
        Self { path, pod, n_scratch_files: Cell::new(0) }
    }

    pub fn scratch_file(&self, name: &str) -> ScratchFile {
        self.n_scratch_files.update(|it| it + 1);
        ScratchFile::new(&self.pod.run_dir, self.n_scratch_files.get(), name)
    }

    /// Returns a command for `run` or `launch`.
    pub fn command(&self, args: &[&str]) -> LoggedCommand {
        let log = self.scratch_file("log");
        LoggedCommand { command: self.command_with_log(log.path(), args), log }
    }

    pub fn background_command(&self, args: &[&str]) -> Command {
        let log = self.pod.run_dir.join(BACKGROUND_LOG_FILE);
        let _ = fs::remove_file(&log); // It would grow with each command.
        self.command_with_log(&log, args)
    }

    fn command_with_log(&self, log: &Path, args: &[&str]) -> Command {
        let mut command = subprocess::command(&self.path);
        command.arg("--root").arg(self.pod.installed_runtime_state());
        command.arg("--log").arg(log).args(["--log-format", "json"]);
        command.args(args);
        command
    }

    pub async fn run(&self, LoggedCommand { command, log }: LoggedCommand) -> io::Result<()> {
        let result = subprocess::run(command, STEP_TIMEOUT).await.and_then(|status| {
            if status.success() {
                return Ok(());
            }
            let text = File::open(log.path()).and_then(|it| read_tail(&it)).unwrap_or_default();
            Err(io::Error::other(last_error(&text).unwrap_or_else(|| status.to_string())))
        });
        result.map_err(with_context(format_args!("the runtime {} failed", self.path.display())))
    }

    /// Writes a bundle, and returns the command for `launch`.
    pub fn create(&self, bundle_dir: &Path, spec: &Value) -> io::Result<LoggedCommand> {
        fs::create_dir_all(bundle_dir)?;
        write_json(&bundle_dir.join("config.json"), spec)?;
        let mut create = self.command(&["create", "--bundle"]);
        create.command.arg(bundle_dir).current_dir(bundle_dir);
        Ok(create)
    }

    pub async fn exec(
        &self,
        bundle: &Bundle<'_>,
        stdio: ProcessStdio,
        flags: &[String],
    ) -> io::Result<StartedProcess> {
        let mut process = standard_spec::process(bundle);
        process["terminal"] = json!(matches!(stdio, ProcessStdio::Terminal(_)));
        if let ProcessStdio::Terminal(size) = &stdio {
            process["consoleSize"] = json!({ "height": size.ws_row, "width": size.ws_col });
        }
        let file = self.scratch_file("exec.json");
        write_json(file.path(), &process)?;
        let mut exec = self.command(&["exec", "--detach", "--process"]);
        exec.command.arg(file.path()).args(flags);
        self.launch(exec, bundle.spec.id(), Some(stdio), bundle.launch.oom_score_adj).await?.adopt()
    }

    /// Runs a `create` or an `exec`.
    pub async fn launch(
        &self,
        mut logged: LoggedCommand,
        id: &str,
        stdio: Option<ProcessStdio>,
        oom_score: Option<i32>,
    ) -> io::Result<LaunchedProcess> {
        let command = &mut logged.command;
        let mut console = None;
        match stdio {
            Some(ProcessStdio::Pipes(ends)) => connect(command, ends),
            Some(ProcessStdio::Terminal(size)) => {
                let socket = ConsoleSocket::listen(self.scratch_file("console"))?;
                command.arg("--console-socket").arg(socket.path());
                console = Some((socket, size));
            }
            None => {}
        }
        // The process inherits the score. In the spec, a score that the host rejects would fail the start.
        let set_score = move || {
            let _ = oom_score.map(process::set_oom_score);
            Ok(())
        };
        // SAFETY: the shim is single-threaded, so the child may run any code.
        unsafe { command.pre_exec(set_score) };
        let pid_file = self.scratch_file("process.pid");
        command.arg("--pid-file").arg(pid_file.path()).arg(id);
        self.run(logged).await?;
        let pid = read_pid(pid_file.path())?;
        let terminal = console.map(|(socket, size)| -> io::Result<_> {
            let master = socket.receive_master()?;
            tcsetwinsize(&master, size)?;
            Ok(master)
        });
        Ok(LaunchedProcess { pid, terminal: terminal.transpose()? })
    }
}

pub fn connect(command: &mut Command, ends: PipeEnds) {
    command.stdin(ends.stdin.map_or_else(Stdio::null, Stdio::from));
    command.stdout(ends.stdout).stderr(ends.stderr);
}

pub fn read_pid(file: &Path) -> io::Result<Pid> {
    let pid = fs::read_to_string(file).ok().and_then(|it| it.trim().parse().ok());
    let pid = pid.filter(|it| *it > 0).and_then(Pid::from_raw);
    pid.ok_or_else(|| io::Error::other("the runtime reported no process"))
}

/// runsc does not end its entries with a newline.
fn last_error(log: &str) -> Option<String> {
    let entries = log.lines().flat_map(|line| {
        serde_json::Deserializer::from_str(line).into_iter::<Value>().map_while(Result::ok)
    });
    let last = entries.filter(|it| it["level"] == "error" || it["level"] == "fatal").last()?;
    last["msg"].as_str().map(|it| it.trim().to_owned())
}
