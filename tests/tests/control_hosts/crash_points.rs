//! Crash-point tests: however kactor is interrupted, it recovers with every acknowledged write.
//!
//! Each operation that writes (`crash_points/operations.rs`) is repeated many times. kactor is killed before its first
//! change to the data directory, then before the second, and so on; then the same is done with a full disk instead of a
//! kill. After each fault it is restarted and checked.
//!
//! By default, it tries one kill and one full disk per operation, chosen from a fixed seed. The environment variable
//! `KACTOR_SWEEP` selects others:
//!
//! ```text
//! KACTOR_SWEEP=full cargo test -p kactor-tests -- crash_points::recovers --nocapture    all crash points
//! KACTOR_SWEEP=every:10 …    every tenth crash point
//! KACTOR_SWEEP=seed:7 …      one kill and one full disk per operation, from another seed
//! ```
//!
//! `KACTOR_SWEEP_PART=2/5` runs the second of five shards of those. `KACTOR_SWEEP_DEEDS` is a filter on operation
//! names, such as `join,restore`. `KACTOR_SWEEP_JOBS=4` sets the parallelism. Each shard of an operation prints its
//! counts when it finishes, and the last line has the totals.
//!
//! Equivalent crash points are only tried once: a kill before a sync leaves the same state as a kill after it, and
//! overwriting allocated bytes succeeds on a full disk. To save time in a full run, a single host is not killed.
//! Instead it runs once, its data directory is copied at each crash point, and every copy must recover. In a
//! multi-host cluster the other hosts have state too, so the host is really killed each time.

mod acknowledged;
mod host;
mod lagging_host;
mod operations;
mod regressions;
mod rotation;

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;

use kactor_simulations::SimRng;
use kactor_tests::harness::intercept::{FileOperation, InterceptAction, InterceptHook};
use kactor_tests::harness::{quick_or_all, repetitions, skip};
use parking_lot::Mutex;

use acknowledged::AcknowledgedWrites;
use operations::{CrashOperation, OPERATIONS, OperationFactory};

/// The seed that selects the default crash points.
const DEFAULT_SEED: u64 = 1;
/// The number of operations that run in parallel, each with its own hosts.
const JOBS: usize = 2;
/// The parallelism of a full run. It is higher because a starting host mostly waits.
const JOBS_FULL_RUN: usize = 4;
/// Each operation is split into this many shards, so that the longest one does not run alone at the end.
const SHARDS_PER_OPERATION: usize = 4;
/// Maximum number of data directory copies that exist at a time.
const COPIES_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CrashPointFault {
    Killed,
    DiskFull,
}

/// One of `count` equal shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Shard {
    /// Zero-based.
    index: usize,
    count: usize,
}

impl Shard {
    fn from_env() -> Self {
        let Ok(text) = std::env::var("KACTOR_SWEEP_PART") else {
            return Self { index: 0, count: 1 };
        };
        let parsed = text.split_once('/').and_then(|(number, count)| {
            let (number, count): (usize, usize) = (number.parse().ok()?, count.parse().ok()?);
            (1..=count).contains(&number).then(|| Self { index: number - 1, count })
        });
        parsed.unwrap_or_else(|| {
            panic!("invalid KACTOR_SWEEP_PART {text:?}: expected K/N, such as 2/5")
        })
    }

    fn subshard(self, index: usize, count: usize) -> Self {
        Self { index: self.index * count + index, count: self.count * count }
    }

    fn select(self, crash_points: Vec<u64>) -> Vec<u64> {
        crash_points.into_iter().skip(self.index).step_by(self.count).collect()
    }
}

impl std::fmt::Display for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.index + 1, self.count)
    }
}

/// Which crash points to try.
#[derive(Debug, Clone, Copy)]
enum Selection {
    Every(u64),
    Random { seed: u64 },
}

impl Selection {
    fn from_env() -> Self {
        let text = std::env::var("KACTOR_SWEEP").unwrap_or_default();
        let number =
            |it: &str| it.parse().expect("N in KACTOR_SWEEP=every:N or seed:N is a number");
        match text.split_once(':') {
            None if text == "full" => Self::Every(1),
            Some(("every", n)) => Self::Every(number(n)),
            Some(("seed", seed)) => Self::Random { seed: number(seed) },
            None if text.is_empty() => Self::Random { seed: DEFAULT_SEED },
            _ => panic!("invalid KACTOR_SWEEP {text:?}: expected full, every:N or seed:N"),
        }
    }

    fn is_systematic(self) -> bool {
        matches!(self, Self::Every(_))
    }

    /// Selects the crash points of an operation. Among equivalent ones it uses the last, by which time the most writes
    /// have been acknowledged.
    fn crash_points(
        self,
        operation: &str,
        fault: CrashPointFault,
        changes: &[FileOperation],
    ) -> Vec<u64> {
        let last = changes.last().map(|it| it.sequence);
        let is_candidate = |it: &&FileOperation| match fault {
            CrashPointFault::Killed => it.changes_state() || Some(it.sequence) == last,
            CrashPointFault::DiskFull => it.allocates_space,
        };
        let candidates: Vec<u64> =
            changes.iter().filter(is_candidate).map(|it| it.sequence).collect();
        match self {
            Self::Every(n) => candidates.into_iter().step_by(n.max(1) as usize).collect(),
            Self::Random { seed } => {
                let rng = SimRng::new(seed, &format!("{operation} {fault:?}"));
                let n = if fault == CrashPointFault::Killed { repetitions(1, 2) } else { 1 };
                let draw = |_| candidates.get(rng.below(candidates.len() as u64) as usize).copied();
                (0..n).filter_map(draw).collect()
            }
        }
    }
}

/// The results for one operation.
#[derive(Default)]
struct CrashReport {
    n_changes: usize,
    n_tried: BTreeMap<CrashPointFault, u64>,
    /// The number of kills that were simulated by a copy.
    n_copies: u64,
    /// The crash points from which kactor did not recover, grouped by normalized error.
    failures: BTreeMap<String, Vec<String>>,
}

impl CrashReport {
    fn record_failure(&mut self, crash_point: &str, error: &str) {
        // Mask numbers and temporary paths, so that the same failure at another entry or directory is grouped.
        let mut normalized = String::new();
        for word in error.split_whitespace() {
            let is_variable = word.contains("/tmp") || word.chars().any(|it| it.is_ascii_digit());
            normalized.push_str(if is_variable { "…" } else { word });
            normalized.push(' ');
        }
        let crash_points = self.failures.entry(normalized).or_default();
        crash_points.push(if crash_points.is_empty() {
            format!("{crash_point}: {error}")
        } else {
            crash_point.to_owned()
        });
    }

    fn add(&mut self, other: Self) {
        self.n_changes = self.n_changes.max(other.n_changes);
        for (fault, n) in other.n_tried {
            *self.n_tried.entry(fault).or_default() += n;
        }
        self.n_copies += other.n_copies;
        for (error, crash_points) in other.failures {
            self.failures.entry(error).or_default().extend(crash_points);
        }
    }
}

/// Converts a panic into an error.
fn catch_panic<T>(work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        Err(match panic.downcast::<String>() {
            Ok(text) => *text,
            Err(other) => other.downcast_ref::<&str>().map_or("a panic", |it| it).to_string(),
        })
    })
}

/// Runs the operation once, injects the fault before the change with number `crash_point`, and returns that change and
/// the result.
fn attempt(
    operation: &mut dyn CrashOperation,
    fault: CrashPointFault,
    crash_point: u64,
) -> (Option<FileOperation>, Result<(), String>) {
    let faulted_change = Arc::new(Mutex::new(None));
    let result = catch_panic(|| {
        operation.reset().map_err(|error| format!("setup failed: {error}"))?;
        let (faulted_change, fill_disk) = (faulted_change.clone(), operation.host().disk_filler());
        let is_armed = Arc::new(Mutex::new(true));
        let is_hook_armed = is_armed.clone();
        let hook: InterceptHook = Box::new(move |change| {
            let is_armed = is_hook_armed.lock();
            if change.sequence != crash_point || !*is_armed {
                return InterceptAction::Continue;
            }
            *faulted_change.lock() = Some(change.clone());
            match fault {
                CrashPointFault::Killed => InterceptAction::Kill,
                CrashPointFault::DiskFull => {
                    fill_disk();
                    InterceptAction::Continue
                }
            }
        });
        let outcome = operation.run(hook);
        // The host keeps writing, so it can reach the crash point just as the operation ends. Taking the lock waits
        // for a running `fill_disk`; otherwise the disk would fill up after `resume` has freed it.
        *is_armed.lock() = false;
        outcome?;
        operation.host().resume()?;
        operation.check()
    });
    let change = faulted_change.lock().clone();
    (change, result)
}

/// A copy of the state that a kill before `change` would have left.
struct CrashCopy {
    change: FileOperation,
    dir: PathBuf,
    writes: AcknowledgedWrites,
}

/// Runs the operation once and copies the data directory at each of these crash points that it reaches.
fn collect_copies(
    operation: &mut dyn CrashOperation,
    crash_points: &[u64],
) -> Result<Vec<CrashCopy>, String> {
    operation.reset()?;
    let copies_dir = operation.host().cluster.dir().join("copies");
    let acknowledged =
        operation.single_host_writes().ok_or("other hosts are involved")?.snapshot_fn();
    let copy =
        operation.host().data_dir_copier(acknowledged).ok_or("the host has no separate disk")?;
    let copies = Arc::new(Mutex::new(Vec::new()));
    let hook: InterceptHook = {
        let (copies, crash_points) = (copies.clone(), crash_points.to_vec());
        Box::new(move |change| {
            if crash_points.contains(&change.sequence) {
                let dir = copies_dir.join(change.sequence.to_string());
                let writes = copy(&dir);
                copies.lock().push(CrashCopy { change: change.clone(), dir, writes });
            }
            InterceptAction::Continue
        })
    };
    let _interceptor = operation.run(hook)?;
    operation.host().cluster.kill_if_started();
    let copies = std::mem::take(&mut *copies.lock());
    Ok(copies)
}

/// Checks that copies of a single host recover as after a kill. Returns the crash points that no run reached.
fn try_copies(
    operation: &mut dyn CrashOperation,
    crash_points: &[u64],
    report: &mut CrashReport,
) -> Vec<u64> {
    let mut unreached = Vec::new();
    for chunk in crash_points.chunks(COPIES_MAX) {
        let copies =
            catch_panic(|| collect_copies(&mut *operation, chunk)).unwrap_or_else(|error| {
                report.record_failure("while copying the data directory", &error);
                Vec::new()
            });
        unreached
            .extend(chunk.iter().filter(|nth| copies.iter().all(|it| it.change.sequence != **nth)));
        for CrashCopy { change, dir, writes } in copies {
            let result = catch_panic(|| {
                operation.host().restore_copy(&dir);
                *operation.single_host_writes().expect("the operation has a single host") = writes;
                operation.check()
            });
            *report.n_tried.entry(CrashPointFault::Killed).or_default() += 1;
            report.n_copies += 1;
            if let Err(error) = result {
                report.record_failure(
                    &format!("a copy at {}, before {change}", change.sequence),
                    &error,
                );
            }
        }
    }
    unreached
}

/// Runs the operation without a fault and returns the file operations that it performed.
fn dry_run(operation: &mut dyn CrashOperation) -> Result<Vec<FileOperation>, String> {
    operation.reset()?;
    let recorded = Arc::new(Mutex::new(Vec::new()));
    let hook: InterceptHook = {
        let recorded = recorded.clone();
        Box::new(move |change| {
            recorded.lock().push(change.clone());
            InterceptAction::Continue
        })
    };
    operation.run(hook)?;
    let changes = recorded.lock().clone();
    operation.check()?;
    Ok(changes)
}

fn test_crash_points(
    name: &str,
    factory: OperationFactory,
    selection: Selection,
    shard: Shard,
) -> CrashReport {
    let mut report = CrashReport::default();
    let setup = catch_unwind(AssertUnwindSafe(|| {
        let mut operation = factory();
        let changes = dry_run(&mut *operation);
        (operation, changes)
    }));
    let Ok((mut operation, changes)) = setup else {
        report.record_failure("during setup", "the operation panicked; its output is above");
        return report;
    };
    let changes = changes.unwrap_or_else(|error| {
        report.record_failure("without a fault", &error);
        Vec::new()
    });
    report.n_changes = changes.len();
    for fault in [CrashPointFault::Killed, CrashPointFault::DiskFull] {
        if fault == CrashPointFault::DiskFull && !operation.host().has_own_disk() {
            skip::skip("mounting a separate disk needs root");
            continue;
        }
        let mut crash_points = shard.select(selection.crash_points(name, fault, &changes));
        let can_use_copies =
            operation.host().has_own_disk() && operation.single_host_writes().is_some();
        if fault == CrashPointFault::Killed && selection.is_systematic() && can_use_copies {
            crash_points = try_copies(&mut *operation, &crash_points, &mut report);
        }
        for crash_point in crash_points {
            let (change, result) = attempt(&mut *operation, fault, crash_point);
            *report.n_tried.entry(fault).or_default() += 1;
            let position =
                change.map_or("after its last change".to_owned(), |it| format!("before {it}"));
            if let Err(error) = result {
                report.record_failure(&format!("{fault:?} at {crash_point}, {position}"), &error);
            }
        }
    }
    report
}

fn format_report(name: &str, report: &CrashReport) -> String {
    let n = |fault| report.n_tried.get(&fault).copied().unwrap_or(0);
    let n_failures: usize = report.failures.values().map(Vec::len).sum();
    let mut out = format!(
        "{name}: {} changes; killed at {} ({} of them as copies), disk filled at {}; {n_failures} failed \
             to recover\n",
        report.n_changes,
        n(CrashPointFault::Killed),
        report.n_copies,
        n(CrashPointFault::DiskFull),
    );
    for crash_points in report.failures.values() {
        out.push_str(&format!("  {} times: {}\n", crash_points.len(), crash_points[0]));
        let others: Vec<&str> = crash_points.iter().skip(1).take(5).map(String::as_str).collect();
        if !others.is_empty() {
            out.push_str(&format!("    also {}\n", others.join("; ")));
        }
    }
    out
}

#[test]
fn recovers_acknowledged_writes_from_every_crash_point() {
    let (selection, shard) = (Selection::from_env(), Shard::from_env());
    println!("crash point selection: {selection:?}, shard {shard}");
    let operation_names = std::env::var("KACTOR_SWEEP_DEEDS")
        .unwrap_or_else(|_| quick_or_all("first-start,restore", "").to_owned());
    let is_selected =
        |name: &str| operation_names.is_empty() || operation_names.split(',').any(|it| it == name);
    let n_subshards = if selection.is_systematic() { SHARDS_PER_OPERATION } else { 1 };
    let mut queue = VecDeque::new();
    for operation in OPERATIONS.iter().filter(|it| is_selected(it.0)) {
        queue.extend((0..n_subshards).map(|nth| (operation, shard.subshard(nth, n_subshards))));
    }
    assert!(!queue.is_empty(), "KACTOR_SWEEP_DEEDS={operation_names:?} names no operation");
    let jobs = if selection.is_systematic() { JOBS_FULL_RUN } else { JOBS };
    let jobs = std::env::var("KACTOR_SWEEP_JOBS").map_or(jobs, |it| it.parse().unwrap());
    let (queue, reports) = (Mutex::new(queue), Mutex::new(BTreeMap::<&str, CrashReport>::new()));
    // A skip is reported under the name of its thread.
    let test_name = std::thread::current().name().unwrap().to_owned();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            let job =
                std::thread::Builder::new().name(test_name.clone()).spawn_scoped(scope, || {
                    loop {
                        let next = queue.lock().pop_front();
                        let Some(((name, factory), shard)) = next else { return };
                        let report = test_crash_points(name, *factory, selection, shard);
                        println!("{}", format_report(&format!("{name}, shard {shard}"), &report));
                        let mut reports = reports.lock();
                        reports.entry(*name).or_default().add(report);
                    }
                });
            job.unwrap();
        }
    });
    let (mut total, mut failures) = (CrashReport::default(), String::new());
    for (name, report) in reports.into_inner() {
        if !report.failures.is_empty() {
            failures.push_str(&format_report(name, &report));
        }
        let n_changes = total.n_changes + report.n_changes;
        total.add(report);
        total.n_changes = n_changes;
    }
    println!("{}", format_report("all operations", &total));
    assert!(failures.is_empty(), "{selection:?}, shard {shard}\n{failures}");
}

#[test]
fn shards_cover_every_crash_point_once() {
    let crash_points: Vec<u64> = (1..=23).collect();
    let shards = (0..3).flat_map(|nth| {
        (0..4).map(move |subshard| Shard { index: nth, count: 3 }.subshard(subshard, 4))
    });
    let mut selected: Vec<u64> = shards.flat_map(|it| it.select(crash_points.clone())).collect();
    selected.sort_unstable();
    assert_eq!(selected, crash_points);
}
