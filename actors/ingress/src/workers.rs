//! Lets worker nodes serve Ingresses. A worker long-polls its current control host for the Ingress proxy's
//! configuration, and reports its listeners in the same request.
//!
//! The configuration contains private keys, so only a worker whose Node has `INGRESS_NODE_LABEL` gets it. The
//! NodeRestriction admission plugin keeps a node from setting that label on itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::reflector::SharedCache;
use kactor_cache::{ClusterCache, Node};
use kactor_model::well_known::INGRESS_NODE_LABEL;
use kactor_protocol::store::Key;
use kactor_runtime::env::Env;
use kactor_runtime::watch;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use self::older::MissingFeatures;
use self::transfer::UpdateSender;
pub use self::transfer::{TransferError, TransferProgress, UpdateChunk, UpdateReceiver};
use crate::config::ConfigSnapshot;
use crate::failure_events::HostFailures;
use crate::failure_log::{FAILURES_MAX, RouteFailure};
use crate::listeners::ListenerStatus;
use crate::port_conflicts::virtual_ips;
use crate::routes::IngressPorts;

mod older;
mod transfer;

/// How long a poll waits for a change.
pub const WORKER_POLL_TIMEOUT: Duration = Duration::from_secs(4);
/// A worker that has not polled for this long has stopped, or uses another control host.
const WORKER_TIMEOUT: Duration = Duration::from_secs(15);
/// A worker that stays at an old version for this long is a problem.
pub const WORKER_LAG_MAX: Duration = Duration::from_secs(30);
/// Starts the entry of `ListenerStatus::errors` with which a worker of any version says that it cannot follow.
pub const WORKER_CONFIG_ERROR: &str = "cannot load the current ingress configuration";
const ERRORS_MAX: usize = 8;
const ERROR_CHARS_MAX: usize = 500;

/// A worker's request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WorkerPoll {
    /// The version of the configuration that the worker has, or 0.
    pub version: u64,
    pub report: WorkerReport,
    /// Set by a worker that understands `WorkerReply::Update`. An older control host ignores it. A worker without it
    /// gets only the fields that it knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transfer: Option<TransferProgress>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WorkerReport {
    /// `None` if the worker was started with its ingress disabled.
    pub ports: Option<IngressPorts>,
    /// The worker's own addresses, which must not be used as backends.
    pub local_addresses: BTreeSet<IpAddr>,
    pub listeners: ListenerStatus,
}

/// The reply to a `WorkerPoll`. `C` is a `ConfigSnapshot` or its JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum WorkerReply<C> {
    /// The worker must not serve Ingresses, and must delete the configuration that it has.
    Denied,
    Unchanged,
    /// `proxy` is `None` while there is no Ingress or Gateway.
    Config {
        version: u64,
        proxy: Option<C>,
    },
    Update(UpdateChunk),
}

#[derive(Default)]
struct WorkerEntry {
    report: WorkerReport,
    /// Not part of the stored report, because each change of that report causes a reconcile.
    failures: Vec<RouteFailure>,
    polled_at: Duration,
    /// Random, so that versions from different control hosts differ. It is 0 until a configuration is published.
    version: u64,
    proxy: Option<ConfigSnapshot>,
    /// The version in the last poll.
    reported_version: u64,
    /// Since when the worker has been at `reported_version` although there is a newer one.
    behind_since: Option<Duration>,
    updates: UpdateSender,
    /// What the configuration that an older worker last got does not have.
    missing: MissingFeatures,
}

impl WorkerEntry {
    fn record_poll(&mut self, version: u64, now: Duration) {
        let since = self.behind_since.filter(|_| self.reported_version == version);
        let is_behind = self.version != 0 && self.version != version;
        self.behind_since = is_behind.then(|| since.unwrap_or(now));
        (self.polled_at, self.reported_version) = (now, version);
    }

    /// Says why the worker serves outdated rules, if it does.
    fn lag_cause(&self, now: Duration) -> Option<String> {
        let errors = &self.report.listeners.errors;
        let error = errors.iter().find(|it| it.starts_with(WORKER_CONFIG_ERROR));
        let is_late = self.behind_since.is_some_and(|it| now >= it + WORKER_LAG_MAX);
        let late = is_late.then(|| "does not receive the current ingress configuration".to_owned());
        error.map(|it| it.replace(char::is_control, " ")).or(late)
    }
}

/// The workers that poll this control host.
#[derive(Clone)]
pub struct IngressWorkers {
    env: Env,
    cache: SharedCache,
    /// Receivers are woken when a configuration changes.
    entries: watch::Sender<BTreeMap<String, WorkerEntry>>,
    report_changed: Arc<Notify>,
}

pub(crate) fn find_node<'a>(cache: &'a ClusterCache, name: &str) -> Option<&'a Node> {
    cache.nodes().get(&Key::new("", "nodes", "", name).ok()?).map(|it| &**it)
}

/// A kubelet's Node may have the label for another Ingress controller, but runs no proxy of ours.
pub(crate) fn is_ingress_host(node: &Node) -> bool {
    node.is_kactor_host() && node.meta.labels.contains_key(INGRESS_NODE_LABEL)
}

impl IngressWorkers {
    pub(crate) fn new(env: &Env, cache: &SharedCache) -> Self {
        let (entries, report_changed) = (watch::Sender::default(), Arc::default());
        Self { env: env.clone(), cache: cache.clone(), entries, report_changed }
    }

    fn is_allowed(&self, node: &str) -> bool {
        find_node(&self.cache.snapshot(), node).is_some_and(is_ingress_host)
    }

    /// Replies as soon as the worker's configuration differs from the one that it has. The caller must have
    /// authenticated `node`.
    pub async fn poll(&self, node: &str, poll: WorkerPoll) -> WorkerReply<ConfigSnapshot> {
        let WorkerPoll { version, mut report, transfer } = poll;
        // A cache that is still loading would deny every worker.
        if self.cache.snapshot().nodes().iter().next().is_none() {
            self.env.sleep(WORKER_POLL_TIMEOUT).await;
            return WorkerReply::Unchanged;
        }
        if !self.is_allowed(node) {
            return WorkerReply::Denied;
        }
        let errors = report.listeners.errors.iter().take(ERRORS_MAX);
        report.listeners.errors =
            errors.map(|it| it.chars().take(ERROR_CHARS_MAX).collect()).collect();
        self.record(node, version, report);
        if transfer.is_some() {
            self.set_missing(node, MissingFeatures::new());
        }
        let resume = |it: &mut WorkerEntry| it.updates.resume(version, transfer?);
        if let Some(chunk) = self.with_entry(node, resume) {
            return WorkerReply::Update(chunk);
        }
        let mut entries = self.entries.subscribe();
        let changed = async {
            let is_newer = |it: &WorkerEntry| it.version != 0 && it.version != version;
            let entries = entries.wait_for(|it| it.get(node).is_some_and(is_newer)).await;
            let entries = entries.expect("`self` has the sender");
            WorkerReply::Config {
                version: entries[node].version,
                proxy: entries[node].proxy.clone(),
            }
        };
        let reply = tokio::select! {
            biased;
            reply = changed => reply,
            () = self.env.sleep(WORKER_POLL_TIMEOUT) => WorkerReply::Unchanged,
        };
        // The label may have been removed during the wait.
        if !self.is_allowed(node) {
            return WorkerReply::Denied;
        }
        match reply {
            WorkerReply::Config { version, proxy: Some(proxy) } if transfer.is_some() => {
                let chunk = self.with_entry(node, |it| it.updates.start(version, proxy));
                chunk.map_or(WorkerReply::Unchanged, WorkerReply::Update)
            }
            WorkerReply::Config { version, proxy } if transfer.is_none() => {
                let mut config = proxy.as_ref().map(ConfigSnapshot::to_config);
                let virtual_ips = virtual_ips(&self.cache.snapshot());
                let missing = config.as_mut().map(|it| older::convert(it, &virtual_ips));
                self.set_missing(node, missing.unwrap_or_default());
                WorkerReply::Config { version, proxy: config.map(ConfigSnapshot::from) }
            }
            reply => reply,
        }
    }

    fn set_missing(&self, node: &str, missing: MissingFeatures) {
        self.entries.send_if_modified(|entries| {
            if let Some(entry) = entries.get_mut(node).filter(|it| it.missing != missing) {
                entry.missing = missing;
                self.report_changed.notify_one();
            }
            false
        });
    }

    fn with_entry(
        &self,
        node: &str,
        next_chunk: impl FnOnce(&mut WorkerEntry) -> Option<UpdateChunk>,
    ) -> Option<UpdateChunk> {
        let mut chunk = None;
        self.entries.send_if_modified(|entries| {
            chunk = entries.get_mut(node).and_then(next_chunk);
            false
        });
        chunk
    }

    fn record(&self, node: &str, version: u64, mut report: WorkerReport) {
        let mut failures = std::mem::take(&mut report.listeners.failures);
        failures.truncate(FAILURES_MAX);
        let polled_at = self.env.monotonic();
        self.entries.send_if_modified(|entries| {
            if entries.get(node).is_none_or(|it| it.report != report) {
                self.report_changed.notify_one();
            }
            let entry = entries.entry(node.to_owned()).or_default();
            (entry.report, entry.failures) = (report, failures);
            entry.record_poll(version, polled_at);
            false
        });
    }

    /// Completes when a worker has started to poll or has changed its report. Cancel safe.
    pub(crate) async fn changed(&self) {
        self.report_changed.notified().await;
    }

    /// Returns the latest report of each worker that still polls, and forgets the other workers.
    pub(crate) fn reports(&self) -> BTreeMap<String, WorkerReport> {
        let now = self.env.monotonic();
        self.entries.send_if_modified(|entries| {
            entries.retain(|node, it| now < it.polled_at + WORKER_TIMEOUT && self.is_allowed(node));
            false
        });
        self.entries.borrow().iter().map(|(node, it)| (node.clone(), it.report.clone())).collect()
    }

    /// Returns a message for each worker that serves outdated or incomplete rules.
    pub(crate) fn problems(&self) -> Vec<String> {
        let now = self.env.monotonic();
        let problem = |(node, entry): (&String, &WorkerEntry)| {
            let Some(cause) = entry.lag_cause(now) else {
                let missing = Vec::from_iter(entry.missing.iter().copied()).join("; ");
                return (!missing.is_empty()).then(|| {
                    format!("worker {node} runs an older version, and until it is upgraded its ingress lacks: {missing}")
                });
            };
            Some(format!(
                "worker {node} serves outdated ingress rules, access rules included, or none after a rollback: it \
                 {cause}; run `kactor status` there, or remove its label {INGRESS_NODE_LABEL}"
            ))
        };
        self.entries.borrow().iter().filter_map(problem).collect()
    }

    /// Returns the failures of each worker that still polls.
    pub(crate) fn failures(&self) -> HostFailures {
        let (now, entries) = (self.env.monotonic(), self.entries.borrow());
        let polling = entries.iter().filter(|it| now < it.1.polled_at + WORKER_TIMEOUT);
        polling.map(|(node, it)| (node.clone(), it.failures.clone())).collect()
    }

    pub(crate) fn publish(&self, node: &str, proxy: Option<ConfigSnapshot>) {
        self.entries.send_if_modified(|entries| {
            let Some(entry) = entries.get_mut(node) else { return false };
            let is_changed = entry.version == 0 || entry.proxy != proxy;
            if is_changed {
                (entry.version, entry.proxy) = (self.env.random_u64().max(1), proxy);
            }
            is_changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_is_a_problem_while_it_is_stuck_or_reports_an_error() {
        let mut entry = WorkerEntry::default();
        for (seconds, published, reported, is_problem) in [
            (0, 0, 7, false),
            (40, 0, 7, false),
            (50, 1, 7, false),
            (79, 2, 7, false),
            (80, 3, 7, true),
            (81, 4, 3, false),
            (120, 5, 4, false),
            (160, 5, 5, false),
        ] {
            let now = Duration::from_secs(seconds);
            entry.version = published;
            entry.record_poll(reported, now);
            assert_eq!(entry.lag_cause(now).is_some(), is_problem, "second {seconds}");
        }
        entry.report.listeners.errors =
            vec!["port 80 is in use".to_owned(), format!("{WORKER_CONFIG_ERROR}: a\nb")];
        assert_eq!(entry.lag_cause(entry.polled_at), Some(format!("{WORKER_CONFIG_ERROR}: a b")));
    }

    #[test]
    fn messages_keep_their_format() {
        let poll = r#"{"version":7,"report":{"ports":{"http":80,"https":443},"localAddresses":["192.0.2.1"],"listeners":{"open":["Http"],"errors":["a"]}}}"#;
        let parsed: WorkerPoll = serde_json::from_str(poll).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), poll);
        let replies = r#"["denied","unchanged",{"config":{"version":7,"proxy":null}}]"#;
        let parsed: Vec<WorkerReply<ConfigSnapshot>> = serde_json::from_str(replies).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), replies);
    }
}
