//! runc's command line, which the other OCI runtimes have adopted.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::Pid;
use rustix::termios::tcsetwinsize;
use serde_json::{Value, json};

use super::console::ConsoleSocket;
use super::standard_spec;
use crate::layout::{PodLayout, write_json};
use crate::shim::error_context::with_context;
use crate::shim::process;
use crate::shim::runtime::{Bundle, StartedProcess};
use crate::shim::stdio::{PipeEnds, ProcessStdio};
use crate::shim::subprocess::{self, STEP_TIMEOUT, read_tail};

const LOG_FILE: &str = "runtime.log";

pub struct RuntimeProgram {
    pub path: PathBuf,
    pub pod: PodLayout,
}

impl RuntimeProgram {
    /// A file for one command. The shim waits for one at a time.
    pub fn scratch_file(&self, name: &str) -> PathBuf {
        self.pod.run_dir.join(name)
    }

    /// Errors go to a log, because the command's standard streams become the container's.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = subprocess::command(&self.path);
        command.arg("--root").arg(self.pod.installed_runtime_state());
        command.arg("--log").arg(self.scratch_file(LOG_FILE)).args(["--log-format", "json"]);
        command.args(args);
        command
    }

    pub fn run(&self, command: Command) -> io::Result<()> {
        let log = self.scratch_file(LOG_FILE);
        let _ = fs::remove_file(&log);
        let result = subprocess::run(command, STEP_TIMEOUT).and_then(|status| {
            if status.success() {
                return Ok(());
            }
            let text = File::open(&log).and_then(|it| read_tail(&it)).unwrap_or_default();
            Err(io::Error::other(last_error(&text).unwrap_or_else(|| status.to_string())))
        });
        result.map_err(with_context(format_args!("the runtime {} failed", self.path.display())))
    }

    /// Writes a bundle, and returns the command for `launch`.
    pub fn create(&self, bundle_dir: &Path, spec: &Value) -> io::Result<Command> {
        fs::create_dir_all(bundle_dir)?;
        write_json(&bundle_dir.join("config.json"), spec)?;
        let mut command = self.command(&["create", "--bundle"]);
        command.arg(bundle_dir).current_dir(bundle_dir);
        Ok(command)
    }

    pub fn exec(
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
        write_json(&file, &process)?;
        let mut command = self.command(&["exec", "--detach", "--process"]);
        command.arg(&file).args(flags);
        let started =
            self.launch(command, bundle.spec.id(), Some(stdio), bundle.launch.oom_score_adj);
        let _ = fs::remove_file(file); // It holds the container's variables.
        started
    }

    /// Runs a `create` or an `exec`, and returns the process that it leaves behind.
    pub fn launch(
        &self,
        mut command: Command,
        id: &str,
        stdio: Option<ProcessStdio>,
        oom_score: Option<i32>,
    ) -> io::Result<StartedProcess> {
        let mut console = None;
        match stdio {
            Some(ProcessStdio::Pipes(ends)) => connect(&mut command, ends),
            Some(ProcessStdio::Terminal(size)) => {
                let (socket, _) = console.insert((ConsoleSocket::listen()?, size));
                command.arg("--console-socket").arg(socket.path());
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
        let _ = fs::remove_file(&pid_file);
        command.arg("--pid-file").arg(&pid_file).arg(id);
        self.run(command)?;
        let pid = process::own_child(read_pid(&pid_file)?)
            .map_err(with_context("the runtime's process is not a child of the shim"))?;
        let terminal = console.map(|(socket, size)| -> io::Result<_> {
            let master = socket.receive_master()?;
            tcsetwinsize(&master, size)?;
            Ok(master)
        });
        Ok(StartedProcess { pid, terminal: terminal.transpose()?, warnings: Vec::new() })
    }
}

pub fn connect(command: &mut Command, ends: PipeEnds) {
    command.stdin(ends.stdin.map_or_else(Stdio::null, Stdio::from));
    command.stdout(ends.stdout).stderr(ends.stderr);
}

pub fn read_pid(file: &Path) -> io::Result<i32> {
    let pid = fs::read_to_string(file).ok().and_then(|it| it.trim().parse().ok());
    pid.ok_or_else(|| io::Error::other("the runtime reported no process"))
}

/// Starts a command whose exit the shim's main loop reaps.
pub fn spawn(mut command: Command) -> io::Result<Pid> {
    command.spawn().map(|it| Pid::from_child(&it))
}

/// runsc does not end its entries with a newline.
fn last_error(log: &str) -> Option<String> {
    let entries = log.lines().flat_map(|line| {
        serde_json::Deserializer::from_str(line).into_iter::<Value>().map_while(Result::ok)
    });
    let last = entries.filter(|it| it["level"] == "error" || it["level"] == "fatal").last()?;
    last["msg"].as_str().map(|it| it.trim().to_owned())
}
