//! `kactor sim soak`: runs one seed after another until interrupted, then prints a summary.

use std::fmt;
use std::process::ExitCode;
use std::time::Duration;

use kactor_client::blocking::block_on;
use kactor_runtime::env::Env;

use super::outcome::RunOutcome;
use super::sweep::{RunSpec, job_count, sweep};
use crate::progress::Progress;

/// Maximum number of failed runs whose commands are listed in the summary.
const REPLAY_COMMANDS_MAX: usize = 20;

/// Totals over all runs so far.
#[derive(Debug, Default)]
struct SoakStats {
    n_runs: u64,
    n_failed: u64,
    replay_commands: Vec<String>,
    simulated_seconds: f64,
    /// The sum of the runs' wall times, each on its own core.
    core_seconds: f64,
    n_events: u64,
    n_messages: u64,
}

/// `command_lines` holds the arguments of each scenario, without the seed.
pub fn soak(
    command_lines: &[Vec<String>],
    first_seed: u64,
    n_jobs: Option<usize>,
) -> anyhow::Result<ExitCode> {
    let env = Env::host();
    let started_at = env.monotonic();
    let mut progress = Progress::new(&env);
    let runs = (first_seed..=u64::MAX)
        .flat_map(|seed| command_lines.iter().map(move |it| RunSpec { args: it.clone(), seed }));
    let mut stats = SoakStats::default();
    let report = |outcome: RunOutcome| {
        if !outcome.passed() {
            print!("{outcome}");
        }
        stats.record(&outcome);
        let (n_runs, n_failed) = (stats.n_runs, stats.n_failed);
        progress.show(&format!("{n_runs} runs, {n_failed} failed; seed {}", outcome.seed));
    };
    block_on(sweep(runs, job_count(n_jobs), report))?;
    drop(progress);
    print!("{}", SoakSummary { stats: &stats, elapsed: env.monotonic() - started_at });
    Ok(if stats.n_failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

impl SoakStats {
    fn record(&mut self, outcome: &RunOutcome) {
        self.n_runs += 1;
        if !outcome.passed() {
            self.n_failed += 1;
            if self.replay_commands.len() < REPLAY_COMMANDS_MAX {
                self.replay_commands.push(outcome.replay_command.clone());
            }
        }
        if let Some(metrics) = &outcome.metrics {
            self.simulated_seconds += metrics.simulated_seconds;
            self.core_seconds += metrics.wall_seconds;
            self.n_events += metrics.events;
            self.n_messages += metrics.messages;
        }
    }
}

struct SoakSummary<'a> {
    stats: &'a SoakStats,
    elapsed: Duration,
}

impl fmt::Display for SoakSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SoakStats {
            n_runs, n_failed, replay_commands, simulated_seconds, core_seconds, ..
        } = self.stats;
        let (wall, core) = (self.elapsed.as_secs_f64().max(0.001), core_seconds.max(0.001));
        let (events, messages) = (self.stats.n_events as f64, self.stats.n_messages as f64);
        let per_hour = *n_runs as f64 * 3600.0 / wall;
        writeln!(f, "runs       {n_runs} in {wall:.0} s ({per_hour:.0} an hour)")?;
        writeln!(
            f,
            "simulated  {:.1} h, {:.0}x real time ({:.0}x per core)",
            simulated_seconds / 3600.0,
            simulated_seconds / wall,
            simulated_seconds / core
        )?;
        writeln!(
            f,
            "each core  {:.0} events and {:.0} messages a second",
            events / core,
            messages / core
        )?;
        replay_commands.iter().try_for_each(|it| writeln!(f, "failed     {it}"))?;
        if replay_commands.len() as u64 != *n_failed {
            writeln!(f, "failed     and {} more", n_failed - replay_commands.len() as u64)?;
        }
        writeln!(f, "{} passed, {n_failed} failed", n_runs - n_failed)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::outcome::RunMetrics;
    use super::*;

    fn outcome(seed: u64, failures: &[&str]) -> RunOutcome {
        RunOutcome {
            scenario: "clocks".to_owned(),
            seed,
            failures: failures.iter().map(|it| (*it).to_owned()).collect(),
            replay_command: format!("kactor sim run --scenario clocks --seed {seed}"),
            metrics: Some(RunMetrics {
                simulated_seconds: 1800.0,
                wall_seconds: 10.0,
                messages: 5000,
                faults: 1,
                events: 20_000,
                oracles: BTreeMap::new(),
                trace_hash: String::new(),
            }),
            ..RunOutcome::default()
        }
    }

    #[test]
    fn summary_shows_rates_and_failed_commands() {
        let mut stats = SoakStats::default();
        stats.record(&outcome(1, &[]));
        stats.record(&outcome(2, &["an invariant was violated"]));
        let output = SoakSummary { stats: &stats, elapsed: Duration::from_secs(10) }.to_string();
        assert_eq!(
            output,
            "\
runs       2 in 10 s (720 an hour)
simulated  1.0 h, 360x real time (180x per core)
each core  2000 events and 500 messages a second
failed     kactor sim run --scenario clocks --seed 2
1 passed, 1 failed
"
        );
    }
}
