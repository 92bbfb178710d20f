//! Removes the records of workers whose machines are gone, which frees their names and addresses and invalidates their
//! keys.
//!
//! Autoscalers and cloud controllers delete a machine's Node and nothing else. A worker has departed if its Node does
//! not exist and it is not connected. A worker that runs creates its Node again at once, through any control host, so
//! the absence must last for a grace period, and the removal commits only while the Node is still absent. Control hosts
//! are never removed here, because they hold votes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::store::{Guard, Key, KeyError, Precondition, Write};
use kactor_protocol::time::Deadline;
use kactor_protocol::{ErrorChain, HostId, Revision};
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec, Value, json};
use kactor_store::{Watch, WatchItem};
use tokio::sync::Mutex;

use super::{ClusterRecords, RecordError};
use crate::host::{HostRecord, Hosts, KeyHash};
use crate::join_policy::JoiningHost;

/// The least backoff is below `CHECK_INTERVAL`, or the watch would not be read while a removal fails.
const TASK: TaskSpec =
    TaskSpec::new("departed-workers", Executor::Control, "removes workers whose Node was deleted")
        .with_backoff(Duration::ZERO, CHECK_INTERVAL);
/// How long a worker without a Node has to show that it runs.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
/// How long a join waits for a dead worker's connection to time out. The joining host waits ten seconds for a response.
const JOIN_WAIT_MAX: Duration = Duration::from_secs(7);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a worker that never registered a Node may stay away. Its operator may be fixing its container runtime.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);
/// How many abandoned records one join removes. More than one, so that their number shrinks.
const ABANDONED_PER_JOIN: usize = 4;

/// Tells whether a host has a connection to this one.
pub type IsConnectedFn = Arc<dyn Fn(&HostId) -> bool + Send + Sync>;

/// Finds and removes departed workers.
#[derive(Clone)]
pub struct DepartedWorkers {
    records: ClusterRecords,
    is_connected: IsConnectedFn,
    grace_period: Duration,
}

/// A worker whose Node was deleted.
struct Suspect {
    key_hash: KeyHash,
    /// When its Node was deleted, or it was last connected or reserved, in monotonic time.
    last_seen: Duration,
    /// Why the last removal failed, while it is being retried.
    error: Option<String>,
}

fn node_key(host: &HostId) -> Result<Key, KeyError> {
    Key::new("", "nodes", "", host.as_str())
}

/// A host that joins again keeps its record, and `decide_join` handles expired reservations.
fn is_in_the_way(joining: &JoiningHost, host: &HostId, record: &HostRecord) -> bool {
    (*host == joining.host || joining.has_address_of(record))
        && record.key_hash != joining.key_hash
        && !record.is_pending
}

impl ClusterRecords {
    /// A worker that has just joined does not count, because its name is reserved until it has started.
    fn is_worker_without_node(&self, host: &HostId, record: &HostRecord) -> bool {
        !self.is_reserved(record) && self.lacks_worker_node(host, record)
    }

    fn is_reserved(&self, record: &HostRecord) -> bool {
        record.is_pending && !record.is_reservation_expired(self.store.env().wall())
    }

    fn lacks_worker_node(&self, host: &HostId, record: &HostRecord) -> bool {
        !record.is_control()
            && node_key(host).is_ok_and(|it| self.store.get(&it).is_none())
            && !self.unreadable_hosts().contains_key(host)
    }

    /// Returns the hosts that remain if [`DepartedWorkers::make_room`] succeeds.
    pub(super) fn hosts_after_making_room(&self, joining: &JoiningHost) -> Hosts {
        let mut hosts = Hosts::clone(&self.hosts());
        hosts.retain(|host, it| {
            !is_in_the_way(joining, host, it) || !self.is_worker_without_node(host, it)
        });
        hosts
    }
}

impl DepartedWorkers {
    pub fn new(records: ClusterRecords, is_connected: IsConnectedFn) -> Self {
        Self { records, is_connected, grace_period: GRACE_PERIOD }
    }

    /// Watches for deleted Nodes. It runs on every control host, so that a change of leader loses no deletion.
    pub fn start(self) {
        let position = self.records.store().revision();
        let deletions = Arc::new(Mutex::new(Deletions { position, suspects: BTreeMap::new() }));
        self.records.store().env().clone().start_task(TASK, move || DepartureWatch {
            workers: self.clone(),
            watch: None,
            deletions: deletions.clone(),
        });
    }

    /// Drops the suspects that are back or removed. On the leader, removes those whose grace period is over.
    ///
    /// A worker can create its Node and die before its first announcement. It stays a suspect until its reservation
    /// ends, because no second deletion will come. It cannot go earlier: the Node may have been its predecessor's.
    async fn check(&self, suspects: &mut BTreeMap<HostId, Suspect>) {
        let (store, hosts) = (self.records.store(), self.records.hosts());
        suspects.retain(|host, suspect| {
            let record = hosts.get(host).filter(|it| it.key_hash == suspect.key_hash);
            record.is_some_and(|it| self.records.lacks_worker_node(host, it))
        });
        for (host, suspect) in suspects {
            let now = store.env().monotonic();
            let is_reserved = hosts.get(host).is_some_and(|it| self.records.is_reserved(it));
            if is_reserved || (self.is_connected)(host) {
                (suspect.last_seen, suspect.error) = (now, None);
            } else if store.leadership().current().local_epoch.is_none() {
                suspect.error = None;
            } else if now >= suspect.last_seen + self.grace_period {
                let error = self.remove(host, suspect.key_hash).await.err();
                suspect.error =
                    error.map(|it| format!("failed to remove worker {host}: {}", ErrorChain(&it)));
                suspect.last_seen = now; // Retry after another grace period.
            }
        }
    }

    /// Removes the departed workers that hold a joining host's name or address, and waits for that if necessary. The
    /// join itself reports whatever is still in its way.
    pub async fn make_room(&self, joining: &JoiningHost, token_id: &str, deadline: Deadline) {
        let (store, env) = (self.records.store(), self.records.store().env());
        let started = env.monotonic();
        if store.read_index(deadline).await.is_err() {
            return;
        }
        let token = self.records.token(token_id);
        if !token.is_some_and(|it| it.admits(&joining.secret_hash, env.wall())) {
            return;
        }
        let mut blockers = self.find(|host, it| is_in_the_way(joining, host, it));
        let grace_end = env.monotonic() + self.grace_period;
        while !blockers.is_empty() && env.monotonic() < started + JOIN_WAIT_MAX {
            env.sleep(CHECK_INTERVAL).await;
            for (host, key_hash) in &blockers {
                if env.monotonic() >= grace_end && !(self.is_connected)(host) {
                    self.try_remove(host, *key_hash).await;
                }
            }
            blockers.retain(|(host, key_hash)| {
                let record = self.records.host(host).filter(|it| it.key_hash == *key_hash);
                record.is_some_and(|it| self.records.is_worker_without_node(host, &it))
            });
        }
    }

    /// Removes a few workers that joined long ago and never registered a Node. Called after each join, because only
    /// joins add records.
    pub async fn remove_abandoned(&self) {
        let now = self.records.store().env().wall();
        let abandoned = self.find(|host, it| {
            now.since(it.started_at) >= ABANDONED_AFTER && !(self.is_connected)(host)
        });
        for (host, key_hash) in abandoned.into_iter().take(ABANDONED_PER_JOIN) {
            self.try_remove(&host, key_hash).await;
        }
    }

    /// Returns the matching workers that have no Node.
    fn find(&self, matches: impl Fn(&HostId, &HostRecord) -> bool) -> Vec<(HostId, KeyHash)> {
        let mut found = Vec::new();
        for (host, record) in self.records.hosts().iter() {
            if matches(host, record) && self.records.is_worker_without_node(host, record) {
                found.push((host.clone(), record.key_hash));
            }
        }
        found
    }

    /// Returns whether it removed the worker.
    async fn try_remove(&self, host: &HostId, key_hash: KeyHash) -> bool {
        match self.remove(host, key_hash).await {
            Ok(is_removed) => is_removed,
            Err(error) => {
                tracing::warn!(%host, error = %ErrorChain(&error), "failed to remove a departed worker");
                report::error("failed to remove a departed worker", ErrorChain(&error));
                false
            }
        }
    }

    async fn remove(&self, host: &HostId, key_hash: KeyHash) -> Result<bool, RecordError> {
        let (records, key) = (&self.records, HostRecord::key(host)?);
        let deadline = Deadline::after(records.store().env().monotonic(), WRITE_TIMEOUT);
        let Some(existing) = records.find::<HostRecord>(&key)?.filter(|it| {
            it.record.key_hash == key_hash && self.records.is_worker_without_node(host, &it.record)
        }) else {
            return Ok(false);
        };
        records.record_removal(host, deadline).await?;
        let precondition = Precondition::UidAndRevision(existing.uid, existing.revision);
        let guards = vec![Guard::Absent { key: node_key(host)? }];
        let writes = vec![Write::Delete { key, precondition }];
        let is_removed = records.try_commit(guards, writes, deadline).await?.is_some();
        if is_removed {
            tracing::info!(%host, "removed a worker that has no Node and is not connected");
        }
        Ok(is_removed)
    }
}

struct DepartureWatch {
    workers: DepartedWorkers,
    watch: Option<Watch>,
    deletions: Arc<Mutex<Deletions>>,
}

/// Outlives a panic, because no second deletion of a Node will come.
struct Deletions {
    position: Revision,
    suspects: BTreeMap<HostId, Suspect>,
}

impl Task for DepartureWatch {
    async fn activate(&mut self) -> TaskResult {
        let store = self.workers.records.store();
        let mut deletions = self.deletions.lock().await;
        if self.watch.is_none() {
            let position = deletions.position.min(store.revision());
            self.watch = store.watch(&Key::resource_prefix("", "nodes"), position).ok();
            // A deletion that is lost here takes effect when a join needs the name or address.
            deletions.position = if self.watch.is_some() { position } else { store.revision() };
        }
        self.workers.check(&mut deletions.suspects).await;
        let errors: Vec<String> =
            deletions.suspects.values().filter_map(|it| it.error.clone()).collect();
        if !errors.is_empty() {
            return Err(TaskError::several(errors).retry_after(CHECK_INTERVAL));
        }
        let is_idle = self.watch.is_some() && deletions.suspects.is_empty();
        Ok(if is_idle { Next::OnChange } else { Next::After(CHECK_INTERVAL) })
    }

    async fn changed(&mut self) {
        let records = &self.workers.records;
        let env = records.store().env();
        let mut deletions = self.deletions.lock().await;
        while let Some(watch) = &mut self.watch {
            match watch.next().await {
                Ok(WatchItem::Change(change)) => {
                    deletions.position = change.revision;
                    if change.current.is_none()
                        && let Ok(host) = HostId::new(change.key.name())
                        && let Some(record) = records.host(&host)
                    {
                        let (key_hash, last_seen) = (record.key_hash, env.monotonic());
                        deletions
                            .suspects
                            .insert(host, Suspect { key_hash, last_seen, error: None });
                        // With earlier suspects, the timer is already running.
                        if deletions.suspects.len() == 1 {
                            return;
                        }
                    }
                }
                Ok(WatchItem::Progress(revision)) => deletions.position = revision,
                Err(_) => self.watch = None,
            }
        }
        env.sleep(CHECK_INTERVAL).await;
    }

    fn state(&self) -> Value {
        let n_suspects = self.deletions.try_lock().ok().map(|it| it.suspects.len());
        json!({ "suspects": n_suspects })
    }
}

#[cfg(test)]
mod tests {
    use kactor_runtime::env::Env;
    use kactor_store::Store;

    use super::*;
    use crate::host::FIRST_REPLICA;
    use crate::token::{RECENT_HOSTS_MAX, Token, TokenRole};

    /// A cluster in which only the host `live` is connected.
    struct Cluster {
        records: ClusterRecords,
        departed: DepartedWorkers,
        token: Token,
    }

    fn deadline(records: &ClusterRecords) -> Deadline {
        Deadline::after(records.store().env().monotonic(), Duration::from_secs(30))
    }

    fn host(name: &str) -> HostId {
        HostId::new(name).unwrap()
    }

    impl Cluster {
        async fn new() -> Self {
            let records = ClusterRecords::new(Store::in_memory(Env::host()), "c".to_owned());
            let spec = (TokenRole::Worker, Duration::ZERO, 0);
            let token = records.create_token(KeyHash::of(b"ca"), spec, deadline(&records)).await;
            let departed = DepartedWorkers {
                records: records.clone(),
                is_connected: Arc::new(|it: &HostId| it.as_str() == "live"),
                grace_period: Duration::ZERO,
            };
            Self { records, departed, token: token.unwrap() }
        }

        fn joining(&self, name: &str, key: &str, port: u16) -> JoiningHost {
            JoiningHost {
                host: host(name),
                key_hash: KeyHash::of(key.as_bytes()),
                secret_hash: self.token.secret_hash(),
                address: ([192, 0, 2, 1], port).into(),
                version: "0.1.0".into(),
                feature_level: 100,
                worker_unsupported: None,
            }
        }

        /// Joins and starts a worker. Returns whether the join was accepted.
        async fn join(&self, name: &str, key: &str, port: u16) -> bool {
            let joining = self.joining(name, key, port);
            let (records, id) = (&self.records, self.token.id.as_str());
            self.departed.make_room(&joining, id, deadline(records)).await;
            let voters = [FIRST_REPLICA].into();
            if records.join(&joining, id, &voters, deadline(records)).await.is_err() {
                return false;
            }
            self.update(name, |it| it.is_pending = false).await;
            true
        }

        async fn update(&self, name: &str, change: fn(&mut HostRecord)) {
            let deadline = deadline(&self.records);
            self.records.update_host(&host(name), change, None, deadline).await.unwrap();
        }

        async fn create_node(&self, name: &str) {
            let write = self.records.put(node_key(&host(name)).unwrap(), None, &name);
            let deadline = deadline(&self.records);
            self.records.commit(None, Vec::new(), vec![write], deadline).await.unwrap();
        }

        fn names(&self) -> Vec<String> {
            self.records.hosts().keys().map(ToString::to_string).collect()
        }
    }

    #[tokio::test]
    async fn join_takes_the_name_or_address_only_of_a_worker_without_a_node() {
        let cluster = Cluster::new().await;
        for (name, port) in [("a", 1), ("b", 2), ("registered", 3)] {
            assert!(cluster.join(name, name, port).await);
        }
        cluster.create_node("registered").await;
        assert!(cluster.join("a", "new a", 4).await);
        assert!(cluster.join("c", "c", 2).await);
        assert!(!cluster.join("registered", "other", 5).await);
        assert!(!cluster.join("d", "d", 3).await);
        assert_eq!(cluster.names(), ["a", "c", "registered"]);
        assert_eq!(cluster.records.host(&host("a")).unwrap().key_hash, KeyHash::of(b"new a"));
    }

    #[tokio::test]
    async fn preview_expects_the_removal_but_removes_nothing() {
        let cluster = Cluster::new().await;
        assert!(cluster.join("gone", "gone", 1).await);
        assert!(cluster.join("registered", "registered", 2).await);
        cluster.create_node("registered").await;
        let (records, id) = (&cluster.records, cluster.token.id.as_str());
        let voters = [FIRST_REPLICA].into();
        for (name, is_accepted) in [("gone", true), ("registered", false)] {
            let joining = cluster.joining(name, "new", 3);
            let role = records.preview_join(&joining, id, &voters, deadline(records)).await;
            assert_eq!(role.is_ok(), is_accepted, "{name}");
        }
        assert_eq!(cluster.names(), ["gone", "registered"]);
    }

    #[tokio::test]
    async fn connected_registered_recent_and_control_hosts_are_not_abandoned() {
        let cluster = Cluster::new().await;
        for (name, port) in [("gone", 1), ("live", 2), ("registered", 3), ("control", 4)] {
            assert!(cluster.join(name, name, port).await);
            cluster.update(name, |it| it.started_at = kactor_protocol::Timestamp(0)).await;
        }
        assert!(cluster.join("recent", "recent", 5).await);
        cluster.create_node("registered").await;
        cluster.update("control", |it| it.role = crate::host::HostRole::Control).await;
        cluster.departed.remove_abandoned().await;
        assert_eq!(cluster.names(), ["control", "live", "recent", "registered"]);
    }

    #[tokio::test]
    async fn worker_whose_node_is_deleted_during_its_reservation_is_removed_afterwards() {
        let cluster = Cluster::new().await;
        let mut suspects = BTreeMap::new();
        for (name, port) in [("announced", 1), ("expired", 2), ("registered", 3)] {
            assert!(cluster.join(name, name, port).await);
            cluster.update(name, |it| it.is_pending = true).await;
            let key_hash = KeyHash::of(name.as_bytes());
            suspects
                .insert(host(name), Suspect { key_hash, last_seen: Duration::ZERO, error: None });
        }
        cluster.departed.check(&mut suspects).await;
        assert_eq!(cluster.names(), ["announced", "expired", "registered"]);

        cluster.create_node("registered").await;
        cluster.update("announced", |it| it.is_pending = false).await;
        for name in ["expired", "registered"] {
            cluster.update(name, |it| it.joined_at = kactor_protocol::Timestamp(0)).await;
        }
        cluster.departed.check(&mut suspects).await;
        assert_eq!(cluster.names(), ["registered"]);
        cluster.departed.check(&mut suspects).await;
        assert!(suspects.is_empty());
    }

    #[tokio::test]
    async fn records_stay_bounded_while_workers_are_replaced() {
        let cluster = Cluster::new().await;
        for index in 0..1100 {
            let name = format!("w{index}");
            assert!(cluster.join(&name, &name, 1).await, "{name}");
            assert!(cluster.departed.try_remove(&host(&name), KeyHash::of(name.as_bytes())).await);
        }
        assert!(cluster.names().is_empty());
        let used_by = cluster.records.token(&cluster.token.id).unwrap().used_by;
        assert_eq!((used_by.len(), used_by.last()), (RECENT_HOSTS_MAX, Some(&host("w1099"))));
    }
}
