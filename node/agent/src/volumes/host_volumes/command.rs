//! Runs a host command for a volume, with a timeout.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_runtime::env::{Env, ProcessOutput, ProcessSpec};

const OUTPUT_BYTES_MAX: usize = 4096;

/// A command that ran and did not succeed.
#[derive(Debug, thiserror::Error)]
#[error("{}: {output}", self.status())]
pub struct CommandFailure {
    code: Option<i32>,
    /// Stdout, then stderr.
    pub output: String,
}

impl CommandFailure {
    pub fn status(&self) -> String {
        self.code.map_or("killed by a signal".to_owned(), |code| format!("exit status {code}"))
    }
}

impl From<&ProcessOutput> for CommandFailure {
    fn from(it: &ProcessOutput) -> Self {
        let bytes = [it.stdout.as_slice(), it.stderr.as_slice()].concat();
        Self { code: it.code, output: String::from_utf8_lossy(&bytes).trim().to_owned() }
    }
}

/// Runs a command. On timeout or cancellation, it is killed with all its children.
pub async fn run(
    env: &Env,
    program: &str,
    args: Vec<String>,
    timeout: Duration,
) -> io::Result<ProcessOutput> {
    let command = ProcessSpec { program: PathBuf::from(program), args, env: Vec::new(), dir: None };
    let running = env.processes.run(&command, Vec::new(), OUTPUT_BYTES_MAX);
    match select(running, env.sleep(timeout)).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => Err(io::Error::other(format!("{program} timed out after {timeout:?}"))),
    }
}
