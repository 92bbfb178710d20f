//! Clients that write and read during faults, and the consistency checks on their history.
//!
//! Each key is one ConfigMap used as a register, and each value is written only once. A write is acknowledged, rejected
//! (a 4xx, so it did not happen) or of unknown outcome. One watcher follows all keys from the first revision and
//! resumes after each disconnect. At the end, each key's history must be linearizable, the watch must contain every
//! acknowledged write, and its revisions must only increase.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kactor_simulations::linearizability::{LinearizabilityResult, RegisterCall, RegisterOp, check};
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{TestHosts, is_full_run, wait_until};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, WatchEvent, WatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

const KEYS: usize = 4;
/// The request timeout during faults. After it, the outcome of a write is unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between two requests of a client. Without it, the clients would take all CPU time from the hosts.
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
/// The pause while the test waits for something else, such as an election or a certificate's renewal.
const BACKGROUND_REQUEST_INTERVAL: Duration = Duration::from_millis(400);
/// How long the clients keep the full rate after the test has checked their progress. Tests inject a fault right after
/// such a check, so the fault occurs under full load.
const FULL_RATE_TIME: Duration = Duration::from_millis(1500);

/// The history recorded by all clients.
struct History {
    start: Instant,
    request_timeout: Duration,
    next_value: AtomicU64,
    stop: AtomicBool,
    progress_checked_at: Mutex<Duration>,
    calls: Vec<Mutex<Vec<RegisterCall>>>,
    /// The acknowledged writes: revision to value.
    acknowledged: Mutex<BTreeMap<u64, u64>>,
    /// The watch events as (revision, value), in the order received.
    watched: Mutex<Vec<(u64, u64)>>,
    failed_writes: Mutex<Vec<FailedWrite>>,
}

/// A write of unknown outcome.
#[derive(Debug, Clone)]
pub struct FailedWrite {
    /// The HTTP status code, if there was a response.
    pub code: Option<u16>,
    pub duration: Duration,
    pub error: String,
}

/// A set of running clients.
pub struct Workload {
    runtime: Runtime,
    history: Arc<History>,
    tasks: Vec<JoinHandle<()>>,
    watcher: JoinHandle<()>,
    clients: Vec<Client>,
}

/// A summary of a finished workload.
pub struct WorkloadSummary {
    pub acknowledged: usize,
    pub failed_writes: Vec<FailedWrite>,
    /// The longest time between two acknowledgments.
    pub longest_pause: Duration,
}

impl fmt::Display for WorkloadSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, failed_writes, longest_pause } = self;
        let unknown = failed_writes.len();
        write!(f, "{acknowledged} writes acknowledged, {unknown} of unknown outcome, ")?;
        write!(f, "longest pause {} ms", longest_pause.as_millis())
    }
}

fn client(hosts: &TestHosts, index: usize, request_timeout: Duration) -> Client {
    let _ = rustls::crypto::ring::default_provider().install_default();
    // All hosts serve one cluster, so the first host's admin credentials work on each.
    let mut kubeconfig = Kubeconfig::read_from(hosts.all()[0].kubeconfig()).unwrap();
    let server = format!("https://{}", hosts.all()[index].server());
    for cluster in &mut kubeconfig.clusters {
        cluster.cluster.as_mut().unwrap().server = Some(server.clone());
    }
    let config = async {
        let options = KubeConfigOptions::default();
        Config::from_custom_kubeconfig(kubeconfig, &options).await.unwrap()
    };
    let mut config = futures::executor::block_on(config);
    config.connect_timeout = Some(request_timeout / 3);
    config.read_timeout = None; // Watches can be idle for a long time.
    // A patch that got a 504 may have been applied, and kube's retry would overwrite later writes.
    config.default_retry = false;
    Client::try_from(config).unwrap()
}

fn name(key: usize) -> String {
    format!("register-{key}")
}

fn value_of(it: &ConfigMap) -> u64 {
    it.data.as_ref().and_then(|it| it.get("value")?.parse().ok()).unwrap_or_default()
}

fn revision_of(it: &ConfigMap) -> u64 {
    it.metadata.resource_version.as_deref().and_then(|it| it.parse().ok()).unwrap_or_default()
}

impl Workload {
    /// Starts `n` clients. Each moves on to the next host when a request fails.
    pub fn start(hosts: &TestHosts, n: usize) -> Self {
        let indexes: Vec<usize> = (0..hosts.len()).collect();
        Self::start_on(hosts, &indexes, n)
    }

    /// Like `start`, using only these hosts.
    pub fn start_on(hosts: &TestHosts, indexes: &[usize], n: usize) -> Self {
        Self::start_with_timeout(hosts, indexes, n, REQUEST_TIMEOUT)
    }

    /// Like `start_on`, with another request timeout.
    pub fn start_with_timeout(
        hosts: &TestHosts,
        indexes: &[usize],
        n: usize,
        request_timeout: Duration,
    ) -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().build().unwrap();
        let entered = runtime.enter();
        let clients: Vec<Client> =
            indexes.iter().map(|it| client(hosts, *it, request_timeout)).collect();
        drop(entered);
        #[expect(clippy::disallowed_methods, reason = "clients run outside the cluster")]
        let start = Instant::now();
        let history = Arc::new(History {
            start,
            request_timeout,
            next_value: AtomicU64::new(1),
            stop: AtomicBool::new(false),
            progress_checked_at: Mutex::default(),
            calls: (0..KEYS).map(|_| Mutex::default()).collect(),
            acknowledged: Mutex::default(),
            watched: Mutex::default(),
            failed_writes: Mutex::default(),
        });
        let start_revision = runtime.block_on(create_registers(&clients[0]));
        let watcher = runtime.spawn(history.clone().watch(clients.clone(), start_revision));
        let tasks = (0..n).map(|it| runtime.spawn(history.clone().run_client(clients.clone(), it)));
        let tasks = tasks.collect();
        Self { runtime, history, tasks, watcher, clients }
    }

    /// Returns the number of writes acknowledged so far, and raises the load for `FULL_RATE_TIME`.
    pub fn acknowledged(&self) -> usize {
        *self.history.progress_checked_at.lock().unwrap() = self.history.now();
        self.history.acknowledged.lock().unwrap().len()
    }

    /// Waits until `more` additional writes are acknowledged.
    #[track_caller]
    pub fn wait_for_writes(&self, more: usize) {
        let initial = self.acknowledged();
        wait_until("writes make progress", || {
            let current = self.acknowledged();
            if current >= initial + more {
                Ok(())
            } else {
                Err(format!("{} of {more}", current - initial))
            }
        });
    }

    /// Stops the clients and verifies the history.
    #[track_caller]
    pub fn finish(self) -> WorkloadSummary {
        self.history.stop.store(true, Ordering::SeqCst);
        let Self { runtime, history, tasks, watcher, clients } = self;
        runtime.block_on(async {
            for task in tasks {
                task.await.unwrap();
            }
        });
        history.final_reads(&runtime, &clients);
        let newest = history.acknowledged.lock().unwrap().keys().next_back().copied().unwrap_or(0);
        wait_until("the watch reaches the newest write", || {
            let watched_revision = history.watched.lock().unwrap().last().map_or(0, |it| it.0);
            if watched_revision >= newest {
                Ok(())
            } else {
                Err(format!("{watched_revision} of {newest}"))
            }
        });
        watcher.abort();
        runtime.shutdown_timeout(Duration::from_secs(5));
        history.verify()
    }
}

/// Recreates the registers and returns the revision to start the watch from.
async fn create_registers(client: &Client) -> u64 {
    let timeout = PollTimeout::new(WAIT_TIMEOUT);
    loop {
        match try_create_registers(client).await {
            Ok(start_revision) => return start_revision,
            Err(error) => assert!(!timeout.is_expired(), "failed to create the registers: {error}"),
        }
        timeout.pause();
    }
}

async fn try_create_registers(client: &Client) -> Result<u64, String> {
    let api: Api<ConfigMap> = Api::default_namespaced(client.clone());
    for key in 0..KEYS {
        let _ = api.delete(&name(key), &DeleteParams::default()).await; // Left over from an earlier workload, if any.
    }
    let mut start_revision = u64::MAX;
    for key in 0..KEYS {
        let mut config_map = ConfigMap::default();
        config_map.metadata.name = Some(name(key));
        config_map.metadata.labels =
            Some(BTreeMap::from([("register".to_owned(), "yes".to_owned())]));
        let created = api.create(&PostParams::default(), &config_map).await;
        let config_map = created.map_err(|it| format!("{it:?}"))?;
        start_revision = start_revision.min(revision_of(&config_map) - 1);
    }
    Ok(start_revision)
}

/// Whether a call is relevant to the `failing` call: close in time, or with the same value.
fn is_related(it: &RegisterCall, failing: &RegisterCall) -> bool {
    const TIME_WINDOW: Duration = Duration::from_millis(50);
    let value = |it: &RegisterCall| match it.op {
        RegisterOp::Write(value) => Some(value),
        RegisterOp::Remove => None,
        RegisterOp::Read(value) => value,
    };
    let is_close = it.called_at < failing.called_at + TIME_WINDOW
        && it.returned_at.is_some_and(|it| it + TIME_WINDOW > failing.called_at);
    is_close || value(it) == value(failing)
}

/// Returns an equivalent history without writes of unknown outcome, each of which can double the checker's search.
///
/// Values are unique. So a write that nobody read may as well not have happened, and one that was read took effect
/// before the first such read returned.
fn resolve_unknown_writes(calls: &[RegisterCall]) -> Vec<RegisterCall> {
    let resolve = |call: &RegisterCall| match call.op {
        RegisterOp::Write(value) if call.returned_at.is_none() => {
            let reads = calls.iter().filter(|it| it.op == RegisterOp::Read(Some(value)));
            let first_read_at = reads.filter_map(|it| it.returned_at).min()?;
            let returned_at = Some(first_read_at.max(call.called_at));
            Some(RegisterCall { returned_at, ..call.clone() })
        }
        _ => Some(call.clone()),
    };
    calls.iter().filter_map(resolve).collect()
}

impl History {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    async fn run_client(self: Arc<Self>, clients: Vec<Client>, number: usize) {
        let mut host_index = number;
        let mut step = number;
        while !self.stop.load(Ordering::SeqCst) {
            step += 1;
            let key = step % KEYS;
            let api: Api<ConfigMap> =
                Api::default_namespaced(clients[host_index % clients.len()].clone());
            let succeeded = if step.is_multiple_of(3) {
                self.read(&api, key).await
            } else {
                self.write(&api, key).await
            };
            if !succeeded {
                host_index += 1;
            }
            tokio::time::sleep(self.request_interval()).await;
        }
    }

    fn request_interval(&self) -> Duration {
        let full_rate_until = *self.progress_checked_at.lock().unwrap() + FULL_RATE_TIME;
        if is_full_run() || self.now() < full_rate_until {
            REQUEST_INTERVAL
        } else {
            BACKGROUND_REQUEST_INTERVAL
        }
    }

    async fn write(&self, api: &Api<ConfigMap>, key: usize) -> bool {
        let value = self.next_value.fetch_add(1, Ordering::SeqCst);
        let body = Patch::Merge(json!({"data": {"value": value.to_string()}}));
        let (name, params) = (name(key), PatchParams::default());
        let called_at = self.now();
        let result =
            tokio::time::timeout(self.request_timeout, api.patch(&name, &params, &body)).await;
        let returned_at = match &result {
            Ok(Ok(written)) => {
                self.acknowledged.lock().unwrap().insert(revision_of(written), value);
                Some(self.now())
            }
            // The server rejected the write (or, for 429, never started it).
            Ok(Err(kube::Error::Api(it))) if (400..500).contains(&it.code) => return false,
            failure => {
                let code = match failure {
                    Ok(Err(kube::Error::Api(it))) => Some(it.code),
                    _ => None,
                };
                let (duration, error) = (self.now() - called_at, format!("{failure:?}"));
                self.failed_writes.lock().unwrap().push(FailedWrite { code, duration, error });
                None
            }
        };
        self.calls[key].lock().unwrap().push(RegisterCall {
            op: RegisterOp::Write(value),
            called_at,
            returned_at,
        });
        returned_at.is_some()
    }

    async fn read(&self, api: &Api<ConfigMap>, key: usize) -> bool {
        let name = name(key);
        let called_at = self.now();
        let Ok(Ok(config_map)) = tokio::time::timeout(self.request_timeout, api.get(&name)).await
        else {
            return false;
        };
        let value = Some(value_of(&config_map)).filter(|it| *it != 0);
        let call =
            RegisterCall { op: RegisterOp::Read(value), called_at, returned_at: Some(self.now()) };
        self.calls[key].lock().unwrap().push(call);
        true
    }

    /// Reads every register from every host, so that lost writes show up in the history.
    fn final_reads(&self, runtime: &Runtime, clients: &[Client]) {
        for client in clients {
            let api: Api<ConfigMap> = Api::default_namespaced(client.clone());
            for key in 0..KEYS {
                wait_until("every host responds at the end", || {
                    if runtime.block_on(self.read(&api, key)) { Ok(()) } else { Err(name(key)) }
                });
            }
        }
    }

    /// Watches forever, switching to the next host after a disconnect.
    async fn watch(self: Arc<Self>, clients: Vec<Client>, start_revision: u64) {
        let mut revision = start_revision;
        for host_index in 0.. {
            let api: Api<ConfigMap> =
                Api::default_namespaced(clients[host_index % clients.len()].clone());
            let params = WatchParams::default().labels("register=yes").timeout(20);
            let from = revision.to_string();
            let opened = api.watch(&params, &from);
            let Ok(Ok(stream)) = tokio::time::timeout(REQUEST_TIMEOUT, opened).await else {
                continue;
            };
            let mut stream = stream.boxed();
            // A frozen host neither sends nor closes; a healthy one sends an event or bookmark within this time.
            while let Ok(Some(Ok(event))) =
                tokio::time::timeout(Duration::from_secs(5), stream.next()).await
            {
                match event {
                    WatchEvent::Added(it) | WatchEvent::Modified(it) => {
                        revision = revision_of(&it);
                        self.watched.lock().unwrap().push((revision, value_of(&it)));
                    }
                    WatchEvent::Error(error) => {
                        assert_ne!(
                            error.code, 410,
                            "the watch got 410 Gone although nothing was compacted: {error}"
                        );
                        break;
                    }
                    _ => {}
                }
            }
        }
    }

    #[track_caller]
    fn verify(&self) -> WorkloadSummary {
        let acknowledged = self.acknowledged.lock().unwrap().clone();
        let watched = self.watched.lock().unwrap().clone();
        for pair in watched.windows(2) {
            assert!(pair[0].0 < pair[1].0, "the watch went backwards: {pair:?}");
        }
        let watched_values: BTreeMap<u64, u64> = watched.iter().copied().collect();
        let mut written = BTreeMap::new();
        for (revision, value) in watched.iter().filter(|it| it.1 != 0) {
            if let Some(before) = written.insert(*value, *revision) {
                panic!("the write of {value} took effect twice, at {before} and at {revision}");
            }
        }
        for (revision, value) in &acknowledged {
            assert_eq!(
                watched_values.get(revision),
                Some(value),
                "revision {revision} is not in the watch"
            );
        }
        let mut ack_times = Vec::new();
        for (key, calls) in self.calls.iter().enumerate() {
            let calls = calls.lock().unwrap();
            let writes = calls.iter().filter(|it| matches!(it.op, RegisterOp::Write(_)));
            ack_times.extend(writes.filter_map(|it| it.returned_at));
            let result = check(&resolve_unknown_writes(&calls));
            if let LinearizabilityResult::NotLinearizable { furthest_call: failing_call } = &result
            {
                let related = calls.iter().filter(|it| is_related(it, failing_call));
                let related: Vec<String> = related.map(|it| format!("{it:?}")).collect();
                panic!(
                    "register {key}: no linearization explains {failing_call:?} among\n{}",
                    related.join("\n")
                );
            }
            assert_eq!(
                result,
                LinearizabilityResult::Linearizable,
                "register {key} of {} calls",
                calls.len()
            );
        }
        ack_times.sort();
        let pauses = ack_times.windows(2).map(|it| it[1] - it[0]);
        let longest_pause = pauses.max().unwrap_or_default();
        let failed_writes = self.failed_writes.lock().unwrap().clone();
        WorkloadSummary { acknowledged: acknowledged.len(), failed_writes, longest_pause }
    }
}
