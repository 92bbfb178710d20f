//! The command line of `kactor sim`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use kactor_simulations::scenario::finding::parse_code;
use kactor_simulations::timeline::EventKind;
use kactor_simulations::{WorkerSpec, parse_duration};
use kactor_why::Code;

use super::OutputFormat;

#[derive(Debug, Clone, Subcommand)]
pub enum SimCommand {
    /// Run a scenario, from a file or built in, or test plain manifests. Exits with 1 if an invariant is violated.
    #[command(
        after_help = "Examples:\n  kactor sim run scenario.yaml\n  kactor sim run manifests/\n  helm template chart/ | kactor sim run - --max-outage 30s --junit sim.xml\n  kactor sim run --scenario leader-lost --seed 7 --trace trace.txt\n  kactor sim run --scenario all --seeds 1..100\n  kactor sim run --scenario rolling-update --hosts 3+10\n  kactor sim run --from-snapshot cluster.snapshot"
    )]
    Run(SimRunArgs),
    /// Open the REPL on a simulated cluster, just before its first violation, and move through virtual time.
    #[command(
        after_help = "Examples:\n  kactor sim debug scenario.yaml --seed 7\n  echo 'why deployment/web' | kactor sim debug --scenario three-hosts --seed 7"
    )]
    Debug(SimDebugArgs),
    /// Show a run's trace as a timeline of hosts, leaders, faults, messages and violated invariants.
    #[command(
        after_help = "Examples:\n  kactor sim run --scenario leader-lost --seed 7 --trace trace.txt\n  kactor sim show trace.txt\n  kactor sim show trace.txt --from 40s --until 41s --host c2 --only messages\n  kactor sim show trace.txt --html trace.html"
    )]
    Show(SimShowArgs),
    /// Repeat scenarios with new random seeds until interrupted, and report the failures. Exits with 1 if any failed.
    #[command(
        after_help = "Examples:\n  kactor sim soak                                      all scenarios, on all cores; Ctrl-C stops it\n  kactor sim soak --scenario partition --from 1000 --jobs 2"
    )]
    Soak(SimSoakArgs),
    /// Shrink a failure: find the fewest faults and changes that still violate the same invariant, and write them as a
    /// new scenario.
    #[command(
        after_help = "Example: kactor sim shrink --scenario leader-lost --chaos all --seed 7 --out small.yaml"
    )]
    Shrink(SimShrinkArgs),
    /// List the built-in scenarios.
    #[command(after_help = "Example: kactor sim list")]
    List,
}

/// Selects and configures the scenario to simulate.
#[derive(Debug, Clone, Args)]
pub struct ScenarioArgs {
    /// A scenario file with manifests, faults and expectations. Or files and directories of plain manifests, which are
    /// tested against the loss and the drain of each host and the rollout of each workload. `-` is standard input.
    #[arg(value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// The name of a built-in scenario, or `all`.
    #[arg(long, value_name = "NAME|all")]
    pub scenario: Option<String>,
    /// Override the scenario's number of control hosts and workers.
    #[arg(long, value_name = "3+10")]
    pub hosts: Option<String>,
    /// Describe the workers, such as 'cpu: 8, memory: 32Gi, zones: [a, b], labels: {disk: ssd}'. For plain manifests,
    /// the default is three zones and enough room.
    #[arg(long, value_name = "KEY: VALUE, …")]
    pub workers: Option<WorkerSpec>,
    /// Inject random faults: all, lossy (an unreliable network), crashes, disks, clocks, containers, or lasting (faults
    /// that do not end).
    #[arg(long, value_name = "KIND")]
    pub chaos: Option<String>,
    /// Minimum simulated duration.
    #[arg(long = "lasts", value_name = "TIME")]
    pub min_duration: Option<String>,
    /// Minimum simulated duration, in hours.
    #[arg(long, value_name = "N", conflicts_with = "min_duration")]
    pub hours: Option<u32>,
    /// Replace Raft with a simplified in-memory log that only orders writes; about four times as fast.
    #[arg(long)]
    pub model_log: bool,
}

#[derive(Debug, Clone, Args)]
pub struct SimRunArgs {
    #[command(flatten)]
    pub scenario_args: ScenarioArgs,
    /// Instead of running a scenario, fail each host of this snapshot's cluster in turn, and report what would be
    /// unavailable, for how long and why. --lasts sets the time per host (default: 15m).
    #[arg(long, value_name = "FILE", conflicts_with_all = ["files", "scenario", "hosts", "workers", "chaos", "hours", "model_log", "seeds", "trace", "jobs", "accept", "junit"])]
    pub from_snapshot: Option<PathBuf>,
    /// Decrypt the snapshot with a private key in this file, as written by age-keygen.
    #[arg(long, value_name = "FILE", requires = "from_snapshot")]
    pub age_identity: Option<PathBuf>,
    /// For plain manifests or a snapshot: exit with 1 if an outage is longer than this. With manifests, also if a drain
    /// or a rollout is blocked, or if a Service selects no pod.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "chaos")]
    pub max_outage: Option<std::time::Duration>,
    /// Accept the findings with this code, so that they do not fail the run.
    #[arg(long, value_name = "CODE", value_delimiter = ',', value_parser = parse_code)]
    pub accept: Vec<Code>,
    /// Also write the results to a file as JUnit XML.
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// The seed for every random choice in the run.
    #[arg(long, default_value = "1")]
    pub seed: u64,
    /// Run a range of seeds in parallel processes.
    #[arg(long, value_name = "A..B", conflicts_with = "seed")]
    pub seeds: Option<SeedRange>,
    /// Write every event to a file.
    #[arg(long, value_name = "FILE")]
    pub trace: Option<PathBuf>,
    /// Number of parallel runs. Default: the number of cores.
    #[arg(long, value_name = "N")]
    pub jobs: Option<usize>,
    /// With json, prints one line per run.
    #[arg(short, long, value_enum, default_value = "text")]
    pub output: OutputFormat,
}

#[derive(Debug, Clone, Args)]
pub struct SimDebugArgs {
    #[command(flatten)]
    pub scenario_args: ScenarioArgs,
    /// The seed of the run.
    #[arg(long, default_value = "1")]
    pub seed: u64,
}

#[derive(Debug, Clone, Args)]
pub struct SimSoakArgs {
    #[command(flatten)]
    pub scenario_args: ScenarioArgs,
    /// The first seed.
    #[arg(long, value_name = "SEED", default_value = "1")]
    pub from: u64,
    /// Number of parallel runs. Default: the number of cores.
    #[arg(long, value_name = "N")]
    pub jobs: Option<usize>,
}

#[derive(Debug, Clone, Args)]
pub struct SimShowArgs {
    /// A trace written by `kactor sim run --trace`.
    pub file: PathBuf,
    /// Start at this simulated time, such as 90s, 1m or 41.25s.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub from: Option<std::time::Duration>,
    /// Stop at this simulated time.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub until: Option<std::time::Duration>,
    /// Show only events on this host, including the messages it sent and received.
    #[arg(long, value_name = "NAME")]
    pub host: Option<String>,
    /// Show only messages of actors whose names contain this text.
    #[arg(long, value_name = "NAME")]
    pub actor: Option<String>,
    /// Show only events of these kinds: violations, faults, changes, hosts, leaders, connections, messages, store,
    /// pods, other, disks, tasks.
    #[arg(long, value_name = "KIND,…", value_delimiter = ',')]
    pub only: Vec<EventKind>,
    /// Write an HTML page instead, with an arrow for each message.
    #[arg(long, value_name = "OUT.html")]
    pub html: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub struct SimShrinkArgs {
    #[command(flatten)]
    pub scenario_args: ScenarioArgs,
    /// The seed that fails.
    #[arg(long)]
    pub seed: u64,
    /// The file to write the shrunk scenario to.
    #[arg(long, value_name = "FILE", default_value = "small.yaml")]
    pub out: PathBuf,
}

/// An inclusive range of seeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeedRange {
    pub first: u64,
    pub last: u64,
}

impl std::str::FromStr for SeedRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bounds = text.split_once("..").and_then(|(first, last)| {
            Some((first.parse().ok()?, last.trim_start_matches('=').parse().ok()?))
        });
        match bounds {
            Some((first, last)) if first <= last => Ok(Self { first, last }),
            _ => Err(format!("invalid seed range {text:?}: expected a range such as 1..100")),
        }
    }
}
