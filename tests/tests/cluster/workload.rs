//! Clients that use a cluster during faults and record every request and answer. [`Workload::finish`] gives their
//! history to the checker.

mod clients;
mod encoding;
mod endpoint;
mod grants;
pub mod history_file;
mod mix;
mod recorder;
mod watchers;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use kactor_simulations::SimRng;
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{ClientAccess, RestRequest, TestHosts, wait_until};
use parking_lot::Mutex;
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use self::clients::{ClientControl, WorkloadClient};
use self::encoding::{CONFIG_MAPS, CollectionCodec};
use self::endpoint::HostEndpoint;
pub use self::endpoint::ServerAddress;
use self::grants::AccessWorkload;
pub use self::mix::OperationMix;
pub use self::recorder::FailedWrite;
use self::recorder::{CallRecorder, Recording};
use self::watchers::CollectionWatcher;
use crate::cluster::checker::history::{
    ApiAnswer, ApiOperation, ClientHistory, CollectionHistory, CollectionKind, FENCE_KEY,
    ReadVersion, ServerUnderTest, WriteVerb,
};
use crate::cluster::checker::{self, coverage};

/// The request timeout during faults. After it, the outcome of a write is unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const LIST_LATEST: ApiOperation =
    ApiOperation::List { version: ReadVersion::Latest, is_paged: false };

/// The cluster that a workload uses.
pub struct WorkloadTarget {
    /// Admin credentials that all servers accept.
    pub kubeconfig: PathBuf,
    pub servers: Vec<ServerAddress>,
    pub server: ServerUnderTest,
}

impl WorkloadTarget {
    pub fn kactor(hosts: &TestHosts, indexes: &[usize]) -> Self {
        let server = |index: &usize| {
            let host = &hosts.all()[*index];
            ServerAddress { address: host.server(), name: host.address().to_string() }
        };
        let servers = indexes.iter().map(server).collect();
        Self { kubeconfig: hosts.all()[0].kubeconfig(), servers, server: ServerUnderTest::Kactor }
    }
}

pub struct WorkloadOptions {
    pub mix: OperationMix,
    pub clients: usize,
    pub request_timeout: Duration,
    pub seed: u64,
}

/// A set of running clients.
pub struct Workload {
    runtime: Runtime,
    recorder: Arc<CallRecorder>,
    control: Arc<ClientControl>,
    clients: Vec<JoinHandle<()>>,
    host_watchers: Vec<JoinHandle<()>>,
    /// With its task that grants and revokes.
    access: Option<(Arc<AccessWorkload>, JoinHandle<()>)>,
}

/// A summary of a finished workload.
pub struct WorkloadSummary {
    pub acknowledged: usize,
    pub failed_writes: Vec<FailedWrite>,
    /// The longest time between two acknowledgments.
    pub longest_pause: Duration,
    pub history: ClientHistory,
}

impl fmt::Display for WorkloadSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, failed_writes, longest_pause, .. } = self;
        write!(f, "{acknowledged} writes acknowledged, {} failed, ", failed_writes.len())?;
        write!(f, "longest pause {} ms", longest_pause.as_millis())
    }
}

impl Workload {
    /// Starts `n` clients of [`OperationMix::UniqueValues`]. Each moves on to the next host when a request fails.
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
        clients: usize,
        request_timeout: Duration,
    ) -> Self {
        let mix = OperationMix::UniqueValues;
        let options = WorkloadOptions { mix, clients, request_timeout, seed: 1 };
        Self::start_with(&WorkloadTarget::kactor(hosts, indexes), &options)
    }

    pub fn start_with(target: &WorkloadTarget, options: &WorkloadOptions) -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let mut load = Self {
            runtime: builder.worker_threads(2).enable_all().build().unwrap(),
            recorder: Arc::new(new_recorder(target, options)),
            control: Arc::default(),
            clients: Vec::new(),
            host_watchers: Vec::new(),
            access: None,
        };
        if options.mix == OperationMix::Full {
            load.send_until_done(&encoding::create_counter_definition(), &[201, 409]);
            load.send_until_done(&grants::create_role(), &[201, 409]);
            let access = Arc::new(AccessWorkload::new(load.recorder.clone(), &target.kubeconfig));
            for host in 0..target.servers.len() {
                load.runtime.spawn(access.clone().probe_host(host));
            }
            load.access = Some((access.clone(), load.runtime.spawn(access.grant_and_revoke())));
        }
        for collection in 0..load.recorder.collections.len() {
            load.start_watchers(collection, options.mix);
        }
        for number in 0..options.clients {
            let client = WorkloadClient {
                recorder: load.recorder.clone(),
                control: load.control.clone(),
                mix: options.mix,
                rng: SimRng::new(options.seed, &format!("client {number}")),
            };
            load.clients.push(load.runtime.spawn(client.run(number)));
        }
        load
    }

    fn start_watchers(&mut self, collection: usize, mix: OperationMix) {
        let revision =
            wait_until("the first list", || match self.call(0, collection, LIST_LATEST) {
                ApiAnswer::List { revision, .. } => Ok(revision),
                other => Err(format!("{other:?}")),
            });
        let watcher =
            || CollectionWatcher { recorder: self.recorder.clone(), collection, revision };
        self.runtime.spawn(watcher().follow_all_changes());
        if mix == OperationMix::Full {
            for host in 0..self.recorder.hosts.len() {
                self.host_watchers.push(self.runtime.spawn(watcher().follow_host(host)));
            }
        }
    }

    fn call(&self, host: usize, collection: usize, operation: ApiOperation) -> ApiAnswer {
        self.runtime.block_on(self.recorder.call(host, collection, operation, None))
    }

    /// Sends a request that is not part of the history, to one host after the other, until it gets one of `codes`.
    #[track_caller]
    fn send_until_done(&self, request: &RestRequest, codes: &[u16]) {
        let mut hosts = self.recorder.hosts.iter().cycle();
        wait_until(&format!("{} {} succeeds", request.method, request.path), || {
            match self.runtime.block_on(hosts.next().unwrap().send(request, WAIT_TIMEOUT / 4)) {
                Ok((code, _)) if codes.contains(&code) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }

    /// Writes more than the 8 MiB after which kactor makes a checkpoint.
    pub fn write_large_objects(&self) {
        let body = json!({"metadata": {"name": "large"}, "data": {"text": "x".repeat(900_000)}});
        for _ in 0..10 {
            self.send_until_done(&RestRequest::post(CONFIG_MAPS, &body), &[201, 409]);
            self.send_until_done(
                &RestRequest::delete(&format!("{CONFIG_MAPS}/large")),
                &[200, 404],
            );
        }
    }

    /// Adds a line to the history that a report shows with the violations after it.
    pub fn note_fault(&self, text: String) {
        let now = self.recorder.now();
        println!("{now}: {text}");
        self.recorder.recording().history.faults.push((now, text));
    }

    /// Call after a host has stopped for good and before a new one starts at its address.
    pub fn note_replaced_host(&self, host: usize) {
        self.recorder.hosts[host].next_generation();
    }

    /// Changes the operations that the clients send to one host.
    pub fn set_host_mix(&self, host: usize, mix: OperationMix) {
        self.control.host_mixes.lock().insert(host, mix);
    }

    /// Returns how many responses the host has sent, including errors.
    pub fn responses_from(&self, host: usize) -> usize {
        self.recorder.hosts[host].responses()
    }

    pub fn revocations(&self) -> usize {
        self.recorder.recording().history.access.revocations.len()
    }

    /// Returns the number of writes acknowledged so far, and raises the load for a short time.
    pub fn acknowledged(&self) -> usize {
        *self.control.progress_checked_at.lock() = self.recorder.start.elapsed();
        self.recorder.recording().acknowledged_at.len()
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

    /// Reads every object through every host, so that a lost write shows up in the history.
    pub fn read_from_all_hosts(&self) -> Result<(), String> {
        for host in 0..self.recorder.hosts.len() {
            for collection in 0..self.recorder.collections.len() {
                let answer = self.call(host, collection, LIST_LATEST);
                if !answer.is_success() {
                    return Err(format!("a list on server {} got {answer:?}", host + 1));
                }
            }
        }
        Ok(())
    }

    /// Waits until every kind of operation has succeeded often enough for the check to mean something.
    #[track_caller]
    pub fn wait_for_coverage(&self) {
        wait_until("enough operations have succeeded", || {
            self.acknowledged();
            let shortfalls = coverage::shortfalls(&self.recorder.recording().history);
            if shortfalls.is_empty() { Ok(()) } else { Err(shortfalls.join("\n")) }
        });
    }

    /// Stops the clients and checks their history.
    #[track_caller]
    pub fn finish(mut self) -> WorkloadSummary {
        self.control.stop.store(true, Ordering::SeqCst);
        for client in std::mem::take(&mut self.clients) {
            self.runtime.block_on(client).unwrap();
        }
        if let Some((access, granting)) = self.access.take() {
            self.cancel(granting);
            wait_until("every host refuses revoked access", || access.check_all_refused());
        }
        for watcher in std::mem::take(&mut self.host_watchers) {
            self.cancel(watcher);
        }
        wait_until("every host responds at the end", || self.read_from_all_hosts());
        let is_complete = (0..self.recorder.collections.len()).all(|it| self.pass_fence(it));
        let (history, mut times, failed_writes) = {
            let recording = self.recorder.recording();
            let Recording { history, acknowledged_at, failed_writes, .. } = &*recording;
            (history.clone(), acknowledged_at.clone(), failed_writes.clone())
        };
        let violations = checker::check(&history);
        assert!(violations.count() == 0, "\n{}", violations.report(&history.faults));
        assert!(is_complete, "the watch did not deliver the last write");
        times.sort();
        let longest_pause = times.windows(2).map(|it| it[1].0 - it[0].0).max().unwrap_or(0);
        let longest_pause = Duration::from_micros(longest_pause);
        WorkloadSummary { acknowledged: times.len(), failed_writes, longest_pause, history }
    }

    /// Ends a task that runs forever, and passes on its panic if it had one.
    fn cancel(&self, task: JoinHandle<()>) {
        task.abort();
        assert!(self.runtime.block_on(task).is_err_and(|it| it.is_cancelled()), "a client failed");
    }

    /// Creates the fence object, and returns whether a watch delivers it in time.
    fn pass_fence(&self, collection: usize) -> bool {
        let write = WriteVerb::Create(1);
        let create = ApiOperation::Write { key: FENCE_KEY, write, is_dry_run: false };
        let mut hosts = (0..self.recorder.hosts.len()).cycle();
        wait_until("the last write succeeds", || {
            let answer = self.call(hosts.next().unwrap(), collection, create);
            if answer.is_definite() { Ok(()) } else { Err(format!("{answer:?}")) }
        });
        let is_watched = || {
            let recording = self.recorder.recording();
            let mut watches = recording.history.collections[collection].watches.iter().rev();
            watches.any(|it| it.changes().any(|it| it.2.key == FENCE_KEY))
        };
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        while !is_watched() && !timeout.is_expired() {
            timeout.pause();
        }
        is_watched()
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let path = history_file::save(&self.recorder.recording().history);
            eprintln!("the history is in {}", path.display());
        }
    }
}

fn new_recorder(target: &WorkloadTarget, options: &WorkloadOptions) -> CallRecorder {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let run = RUNS.fetch_add(1, Ordering::SeqCst);
    let kinds: &[CollectionKind] = match options.mix {
        OperationMix::Full => &[CollectionKind::ConfigMap, CollectionKind::Counter],
        _ => &[CollectionKind::ConfigMap],
    };
    let mut recording = Recording::default();
    recording.history.server = target.server;
    for &kind in kinds {
        let history = CollectionHistory { kind, calls: Vec::new(), watches: Vec::new() };
        recording.history.collections.push(history);
        recording.known.push(Default::default());
    }
    let admin = ClientAccess::from_kubeconfig(&target.kubeconfig).unwrap();
    let servers = target.servers.iter().cloned().enumerate();
    #[expect(clippy::disallowed_methods, reason = "clients run outside the cluster")]
    let start = Instant::now();
    CallRecorder {
        hosts: servers.map(|(index, it)| HostEndpoint::new(index, it, admin.clone())).collect(),
        collections: kinds.iter().map(|&kind| CollectionCodec { kind, run }).collect(),
        request_timeout: options.request_timeout,
        start,
        recording: Mutex::new(recording),
    }
}
