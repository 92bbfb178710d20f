//! Kubernetes' own scheduler workloads on the whole control plane: `cargo bench -p kactor-tests --bench scheduler_perf -- PATTERN`.
//!
//! Pods per second from the first stored Pod to the last durable binding, beside what Kubernetes' CI demands of its
//! scheduler. Pods come through the API while others are bound, as they do there. Asserts nothing: a timing says more about
//! the machine than about a change. Where `KUBERNETES` names the folder of Kubernetes' programs, each workload runs on those, too.
//! Run it on a real disk (`--dir`), and on two cores with `taskset -c 0,1`.

#![expect(clippy::unwrap_used, reason = "a bench stops at the first surprise")]

#[path = "scheduler_perf/bound.rs"]
mod bound;
#[path = "scheduler_perf/clients.rs"]
mod clients;
#[path = "scheduler_perf/config.rs"]
mod config;
#[path = "scheduler_perf/plane.rs"]
mod plane;
#[path = "scheduler_perf/run.rs"]
mod run;
#[path = "scheduler_perf/spent.rs"]
mod spent;
#[path = "scheduler_perf/subject.rs"]
mod subject;
#[path = "scheduler_perf/template.rs"]
mod template;

use std::path::{Path, PathBuf};

use kactor_runtime::env::Machine;
use kactor_tests::harness::kubernetes;

use crate::config::Workload;
use crate::run::{Measured, Since};
use crate::subject::{Subject, Whose};

/// As the binary has it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "scheduler_perf [PATTERN] [--stored] [--shrink N] [--dir FOLDER] [--list]
  PATTERN     workloads whose name contains it; without a / only those with a threshold (SchedulingBasic)
  --stored    kactor's clock begins when all Pods are stored, and it sees none before
  --shrink N  divides the numbers of nodes and Pods by N
  --dir       where the data directories are made (the folder for temporary files)
  --list      names the workloads and runs none";

struct Args {
    pattern: String,
    since: Since,
    shrink: u64,
    dir: PathBuf,
    only_lists: bool,
}

impl Args {
    fn parse() -> Option<Self> {
        let mut parsed = Self {
            pattern: "SchedulingBasic".to_owned(),
            since: Since::FirstCreate,
            shrink: 1,
            dir: std::env::temp_dir(),
            only_lists: false,
        };
        let mut args = std::env::args().skip(1);
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--bench" => {} // cargo says it to every bench
                "--stored" => parsed.since = Since::AllStored,
                "--shrink" => parsed.shrink = args.next()?.parse().ok().filter(|it| *it > 0)?,
                "--dir" => parsed.dir = args.next()?.into(),
                "--list" => parsed.only_lists = true,
                it if it.starts_with('-') => return None,
                _ => parsed.pattern = arg,
            }
        }
        Some(parsed)
    }

    fn wants(&self, workload: &Workload) -> bool {
        let is_measured = workload.threshold.is_some() || self.pattern.contains('/');
        is_measured && workload.name.contains(&self.pattern)
    }
}

fn main() {
    let Some(args) = Args::parse() else {
        println!("{USAGE}");
        return;
    };
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("benches/scheduler_perf/workloads");
    let workloads = config::read(&root, args.shrink).unwrap();
    let mut rows = Vec::new();
    for workload in &workloads {
        if args.only_lists {
            println!("{}", workload.name);
        } else if args.wants(workload) {
            let own = measure(workload, Whose::Own, &args);
            let peer = kubernetes::folder().map(|_| measure(workload, Whose::Peer, &args));
            rows.push(Row { workload, own, peer: peer.flatten() });
        }
    }
    if !args.only_lists {
        print(&rows);
    }
}

struct Row<'a> {
    workload: &'a Workload,
    own: Option<Measured>,
    peer: Option<Measured>,
}

/// Tells where the time went, or why there is no figure, as soon as it is known.
fn measure(workload: &Workload, whose: Whose, args: &Args) -> Option<Measured> {
    println!("{} on {whose}", workload.name);
    let unsupported = workload.unsupported();
    if !unsupported.is_empty() {
        println!("    not run, it needs {}", unsupported.join(", "));
        return None;
    }
    let machine = Machine::start();
    let ran = machine.block_on(async {
        run::run(Subject::start(machine.env(), whose, &args.dir).await?, workload, args.since).await
    });
    machine.stop();
    let measured = ran.unwrap().inspect_err(|error| println!("    {error:#}")).ok()?;
    measured.spent.iter().for_each(|line| println!("    {line}"));
    Some(measured)
}

fn print(rows: &[Row<'_>]) {
    let width = rows.iter().map(|it| it.workload.name.len()).max().unwrap_or(0).max(8);
    println!(
        "\n{:<width$}  {:>6}  {:>6}  {:>8}  {:>9}  {:>6}  {:>14}",
        "workload", "nodes", "pods", "pods/s", "threshold", "times", "kube-scheduler"
    );
    for Row { workload, own, peer } in rows {
        let name = &workload.name;
        let Some(Measured { n_nodes, n_pods, per_second, .. }) = own else {
            println!("{name:<width$}  no figure, see above");
            continue;
        };
        let threshold = workload.threshold.map_or("-".to_owned(), |it| format!("{it:.0}"));
        let times =
            workload.threshold.map_or("-".to_owned(), |it| format!("{:.1}", per_second / it));
        let peer = peer.as_ref().map_or("-".to_owned(), |it| format!("{:.0}", it.per_second));
        println!(
            "{name:<width$}  {n_nodes:>6}  {n_pods:>6}  {per_second:>8.0}  {threshold:>9}  {times:>6}  {peer:>14}"
        );
    }
}
