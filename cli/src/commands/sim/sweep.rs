//! Executes a sweep: many simulation runs, each in its own process, so that a run that panics or runs out of memory
//! does not affect the others.
//!
//! A run reports its outcome as one line of JSON. SIGINT and SIGTERM stop the sweep cleanly: runs in flight are killed,
//! and the completed ones are still reported.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use anyhow::Context;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use super::manifests::{STDIN, read_text};
use super::outcome::RunOutcome;
use crate::shell::shell_quote;
use crate::signals::StopSignals;

/// Maximum output read from a run; larger than any outcome.
const OUTPUT_BYTES_MAX: u64 = 4 << 20;

/// The parameters of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunSpec {
    /// The arguments for `kactor sim run`, without the seed.
    pub args: Vec<String>,
    pub seed: u64,
}

impl RunSpec {
    /// The command that reproduces this run.
    /// The command line that passes the run to a subcommand of `kactor sim`.
    pub fn command(&self, subcommand: &str) -> String {
        let args: Vec<String> = self.args.iter().map(|it| shell_quote(it)).collect();
        format!("kactor sim {subcommand} {} --seed {}", args.join(" "), self.seed)
    }
}

/// Why a sweep ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SweepOutcome {
    Completed,
    Interrupted,
}

/// Returns the number of parallel runs, by default the number of cores.
pub fn job_count(requested: Option<usize>) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    requested.unwrap_or(cores).max(1)
}

/// Executes all runs, `jobs` at a time, and calls `on_outcome` as each one finishes.
pub async fn sweep(
    runs: impl Iterator<Item = RunSpec>,
    jobs: usize,
    mut on_outcome: impl FnMut(RunOutcome),
) -> anyhow::Result<SweepOutcome> {
    let mut signals = StopSignals::install()?;
    let mut runs = runs.fuse();
    let mut in_flight = FuturesUnordered::new();
    loop {
        while in_flight.len() < jobs
            && let Some(run) = runs.next()
        {
            let child = spawn_run(&run)?;
            in_flight.push(wait_for_run(run, child));
        }
        tokio::select! {
            biased;
            () = signals.recv() => return Ok(SweepOutcome::Interrupted),
            finished = in_flight.next() => match finished {
                Some(outcome) => on_outcome(outcome?),
                None => return Ok(SweepOutcome::Completed),
            },
        }
    }
}

fn spawn_run(run: &RunSpec) -> anyhow::Result<Child> {
    let binary = std::env::current_exe().context("failed to locate the kactor binary")?;
    let mut command = std::process::Command::new(binary);
    command.args(["sim", "run", "--output", "json", "--seed", &run.seed.to_string()]);
    command.args(&run.args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    // Use a separate process group so that Ctrl-C does not reach the child; otherwise the interrupted run would count
    // as failed.
    command.process_group(0);
    let child = Command::from(command).kill_on_drop(true).spawn();
    child.context("failed to spawn a simulation process")
}

async fn wait_for_run(run: RunSpec, mut child: Child) -> anyhow::Result<RunOutcome> {
    if let Some(mut stdin) = child.stdin.take()
        && run.args.iter().any(|it| it == STDIN)
    {
        // A run reads all of it before it writes. If it ends early, its missing report says so.
        let _ = stdin.write_all(read_text(Path::new(STDIN)).unwrap_or_default().as_bytes()).await;
    }
    let mut output = String::new();
    if let Some(stdout) = child.stdout.take() {
        // Output that is not UTF-8 is treated as a missing report.
        let _ = stdout.take(OUTPUT_BYTES_MAX).read_to_string(&mut output).await;
    }
    let status = child.wait().await.context("failed to wait for a simulation process")?;
    Ok(parse_outcome(&run, &output, status))
}

fn parse_outcome(run: &RunSpec, output: &str, status: ExitStatus) -> RunOutcome {
    serde_json::from_str(output).unwrap_or_else(|_| RunOutcome {
        scenario: run.args.join(" "),
        seed: run.seed,
        failures: vec![format!("the process exited without a report ({status})")],
        replay_command: run.command("run"),
        ..RunOutcome::default()
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn killed_run_is_reported_with_replay_command() {
        let run = RunSpec { args: vec!["--scenario".into(), "clocks".into()], seed: 7 };
        let killed = parse_outcome(&run, "{\"scenario\":", ExitStatus::from_raw(9));
        assert!(!killed.passed());
        let output = killed.to_string();
        assert!(output.contains("without a report (signal: 9 (SIGKILL))"), "{output}");
        assert!(
            output.ends_with("  replay: kactor sim run --scenario clocks --seed 7\n"),
            "{output}"
        );
    }
}
