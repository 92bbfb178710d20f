//! Measures the cost of recording object changes for `kactor history`: the same writes with and without history.
//!
//! A machine's speed drifts by more than that cost, so two hosts take turns in short rounds, in the order ABBA. A host
//! is suspended outside its rounds: work that it defers slows down its own next round, and never the other host. Rounds
//! of one process are not independent, so each new pair of hosts is one sample for the confidence interval.

use std::time::Instant;

use kactor_tests::harness::{ClientAccess, NodeRuntime, RestConnection, RestRequest, TestCluster};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::metric::{Goal, Metric, Unit};
use crate::{CONFIGMAPS, VALUE_BYTES, ready, scaled, setting, usage};

const VERBS: [&str; 2] = ["create", "update"];
const CLIENTS: usize = 64;
const WRITES_PER_ROUND: usize = 6 * CLIENTS;
const ROUNDS: usize = 12;
/// These are not timed. The work that they defer makes up for the work that the last round leaves undone.
const WARM_UP_ROUNDS: usize = 2;
/// With fewer samples, the approximation in `margin_of_error` is too low.
const PAIRS_MIN: usize = 5;

/// The mean cost of one write.
#[derive(Clone, Copy, Default)]
struct WriteCost {
    seconds: f64,
    cpu_seconds: f64,
}

pub async fn measure() -> Vec<Metric> {
    let mut samples = [Vec::new(), Vec::new()];
    for pair in 0..setting("KACTOR_BENCH_PAIRS", 10).max(PAIRS_MIN) {
        let is_swapped = pair % 2 == 1;
        let mut hosts =
            [MeasuredHost::start(is_swapped).await, MeasuredHost::start(!is_swapped).await];
        for (verb, samples) in VERBS.into_iter().zip(&mut samples) {
            let [first, second] = take_turns(&mut hosts, verb).await;
            samples.push(if is_swapped { [second, first] } else { [first, second] });
        }
        hosts.iter().for_each(MeasuredHost::check_history);
    }
    VERBS.into_iter().zip(&samples).flat_map(|(verb, samples)| summarize(verb, samples)).collect()
}

async fn take_turns(hosts: &mut [MeasuredHost; 2], verb: &str) -> [WriteCost; 2] {
    let (mut costs, n_rounds) = ([WriteCost::default(); 2], scaled(ROUNDS));
    for round in 0..WARM_UP_ROUNDS + n_rounds {
        for nth in [round % 2, 1 - round % 2] {
            let cost = hosts[nth].run_round(verb, round).await;
            if round >= WARM_UP_ROUNDS {
                costs[nth].seconds += cost.seconds / n_rounds as f64;
                costs[nth].cpu_seconds += cost.cpu_seconds / n_rounds as f64;
            }
        }
    }
    costs
}

struct MeasuredHost {
    cluster: TestCluster,
    connections: Vec<RestConnection>,
    has_history: bool,
}

impl MeasuredHost {
    /// Returns a suspended host.
    async fn start(has_history: bool) -> Self {
        let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
        let args: &[&str] = if has_history { &[] } else { &["--history-max-age", "0"] };
        ready::restart(&mut cluster, args).await;
        let (access, mut connections) = (ClientAccess::admin(&cluster), Vec::new());
        ready::wait_schedulable(&access, 0).await;
        for _ in 0..CLIENTS {
            connections.push(RestConnection::open(&access).await.unwrap());
        }
        let host = Self { cluster, connections, has_history };
        host.signal(Signal::SIGSTOP);
        host
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.cluster.pid().cast_signed()), signal).unwrap();
    }

    async fn run_round(&mut self, verb: &str, round: usize) -> WriteCost {
        let requests: Vec<RestRequest> = (0..WRITES_PER_ROUND)
            .map(|nth| build_request(verb, &format!("o{round}-{nth}")))
            .collect();
        let pids = [self.cluster.pid()];
        let (cpu, start) = (usage::cpu_time(&pids), Instant::now());
        self.signal(Signal::SIGCONT);
        let clients = self.connections.iter_mut().zip(requests.chunks(WRITES_PER_ROUND / CLIENTS));
        let clients = clients.map(|(connection, requests)| async move {
            for request in requests {
                let reply = connection.send(request).await.unwrap();
                assert!(reply.is_ok(), "{}", reply.text());
            }
        });
        futures::future::join_all(clients).await;
        self.signal(Signal::SIGSTOP);
        WriteCost {
            seconds: start.elapsed().as_secs_f64() / WRITES_PER_ROUND as f64,
            cpu_seconds: (usage::cpu_time(&pids) - cpu).as_secs_f64() / WRITES_PER_ROUND as f64,
        }
    }

    /// On a nearly full disk, a host records nothing, which would make history look free.
    fn check_history(&self) {
        self.signal(Signal::SIGCONT);
        let output = self.cluster.kactor(&["history", "configmap/default/o0-0", "--brief"]);
        assert_eq!(output.stdout.contains("updated by"), self.has_history, "{}", output.combined());
    }
}

fn build_request(verb: &str, name: &str) -> RestRequest {
    let object = |letter: &str| json!({"metadata": {"name": name}, "data": {"x": letter.repeat(VALUE_BYTES)}});
    match verb {
        "create" => RestRequest::post(CONFIGMAPS, &object("a")),
        _ => RestRequest::put(&format!("{CONFIGMAPS}/{name}"), &object("b")),
    }
}

/// Each sample has the cost without history, then the cost with it.
fn summarize(verb: &str, samples: &[[WriteCost; 2]]) -> Vec<Metric> {
    let mut metrics = Vec::new();
    for (nth, name) in ["history off", "history on"].into_iter().enumerate() {
        let rate = mean(samples.iter().map(|it| it[nth].seconds)).recip();
        let cpu = mean(samples.iter().map(|it| it[nth].cpu_seconds));
        metrics.extend([
            Metric::new(
                format!("{name}: ConfigMap {verb}s, {CLIENTS} clients"),
                rate,
                Unit::PerSecond,
            ),
            Metric::new(format!("{name}: CPU time per {verb}"), cpu, Unit::Seconds),
        ]);
    }
    let losses: Vec<f64> =
        samples.iter().map(|[off, on]| (1.0 - off.seconds / on.seconds) * 100.0).collect();
    let (loss, margin) = (mean(losses.iter().copied()), margin_of_error(&losses));
    let name = format!("history: loss of {verb} throughput");
    println!("  {name}: {loss:.1} ± {margin:.1} %; for each pair of hosts: {losses:.1?}");
    metrics.extend([
        Metric::new(&name, loss, Unit::Percent).goal(Goal::Value(5.0)),
        Metric::new(format!("{name}, 95 % margin of error"), margin, Unit::Percent),
    ]);
    metrics
}

fn mean(values: impl ExactSizeIterator<Item = f64>) -> f64 {
    let n = values.len() as f64;
    values.sum::<f64>() / n
}

/// Half the width of the 95 % confidence interval of the mean.
fn margin_of_error(values: &[f64]) -> f64 {
    let (center, degrees) = (mean(values.iter().copied()), (values.len() - 1) as f64);
    // Approximates the 97.5 % quantile of Student's t-distribution.
    let quantile = 1.96 + 2.4 / degrees + 3.3 / degrees.powi(2);
    quantile * (mean(values.iter().map(|it| (it - center).powi(2))) / degrees).sqrt()
}
