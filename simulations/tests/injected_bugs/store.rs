//! Bugs injected around the store: in the Raft log's reads and writes, the API's writes, and watch events.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_json::{Value, json};
use kactor_protocol::store::{Guard, Key, Precondition, ProposeError, Write};
use kactor_protocol::time::Deadline;
use kactor_simulations::SimHooks;
use kactor_store::{Command, CommandOutcome, Log, LogStatus, ReadError, Store, WatchItem};
use parking_lot::Mutex;

/// Longer than a leadership transfer takes.
const PROPOSAL_DELAY: Duration = Duration::from_secs(3);

/// A bug in how the Raft log handles reads and writes.
#[derive(Clone, Copy, PartialEq)]
pub enum LogBug {
    None,
    /// Reads are not confirmed by a quorum.
    StaleReads,
    /// Some writes are not committed, and return the result of the previous write.
    DropWrites,
    /// Proposals from leader-only actors are delayed, and their fencing token (the leader epoch) is removed.
    IgnoreLeaderEpoch,
}

/// A bug that alters the API's writes.
#[derive(Clone, Copy, PartialEq)]
pub enum WriteBug {
    None,
    /// Every pod is bound to the first worker.
    BindToOneNode,
    /// A running pod is moved to another node.
    Rebind,
    /// A ReplicaSet that is scaled down goes straight to zero replicas.
    ScaleToZero,
    /// A ReplicaSet that is scaled up gets twice the Deployment's replicas.
    ScaleToDouble,
    LoseFinalizers,
    /// The preconditions on PodDisruptionBudgets are dropped, so two evictions may count the same pods.
    DropPdbPreconditions,
    /// The deletion timestamp of terminating pods is cleared.
    UndeletePods,
    /// Terminating pods are removed immediately, even if they are still running.
    RemoveTerminatingPods,
    /// A Job counts an index twice.
    CountJobIndexTwice,
    /// EndpointSlices are never updated.
    StaleEndpointSlices,
    /// No ReplicaSet is ever removed.
    KeepDependents,
    /// A ReplicaSet with ready pods is removed.
    RemoveDependents,
    /// Each Job is created twice.
    DuplicateJobs,
    /// Quota usage is not updated.
    StaleQuotaUsage,
    /// A deleted PVC is removed immediately, even if it is in use.
    RemovePvcInUse,
    /// A Deployment is never scaled down.
    NeverScaleDown,
    /// Taints are backdated.
    BackdateTaints,
    /// Every node gets the first pod CIDR.
    SamePodCidr,
}

/// A bug in the delivery of watch events.
#[derive(Clone, Copy, PartialEq)]
pub enum WatchBug {
    None,
    DropEvents,
    DuplicateEvents,
}

pub struct StoreBugs {
    log_bug: LogBug,
    write_bug: WriteBug,
    watch_bug: WatchBug,
    n_changes: Mutex<u64>,
}

impl StoreBugs {
    fn new(log_bug: LogBug, write_bug: WriteBug, watch_bug: WatchBug) -> Self {
        Self { log_bug, write_bug, watch_bug, n_changes: Mutex::default() }
    }

    pub fn with_log_bug(log_bug: LogBug) -> Self {
        Self::new(log_bug, WriteBug::None, WatchBug::None)
    }

    pub fn with_write_bug(write_bug: WriteBug) -> Self {
        Self::new(LogBug::None, write_bug, WatchBug::None)
    }

    pub fn with_watch_bug(watch_bug: WatchBug) -> Self {
        Self::new(LogBug::None, WriteBug::None, watch_bug)
    }
}

impl SimHooks for StoreBugs {
    fn store(&self, _: &str, store: Store) -> Store {
        wrap_store(store, self.log_bug, WriteBug::None)
    }

    fn api_store(&self, _: &str, store: Store) -> Store {
        wrap_store(store, LogBug::None, self.write_bug)
    }

    fn map_watch_item(&self, item: WatchItem) -> Vec<WatchItem> {
        let mut n_changes = self.n_changes.lock();
        *n_changes += u64::from(matches!(item, WatchItem::Change(_)));
        match self.watch_bug {
            WatchBug::DropEvents if *n_changes % 7 == 5 => vec![],
            WatchBug::DuplicateEvents if *n_changes % 7 == 5 => vec![item.clone(), item],
            _ => vec![item],
        }
    }
}

fn wrap_store(store: Store, log_bug: LogBug, write_bug: WriteBug) -> Store {
    if log_bug == LogBug::None && write_bug == WriteBug::None {
        return store;
    }
    let (env, shared_state) = (store.env().clone(), store.shared_state().clone());
    let log = BuggyLog { store, log_bug, write_bug, last_write: Mutex::default() };
    Store::new(env, shared_state, Arc::new(log))
}

struct BuggyLog {
    store: Store,
    log_bug: LogBug,
    write_bug: WriteBug,
    /// The number of writes and the result of the last one.
    last_write: Mutex<(u64, Option<CommandOutcome>)>,
}

#[async_trait]
impl Log for BuggyLog {
    async fn submit(
        &self,
        mut command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError> {
        let is_from_leader = matches!(&command, Command::Transact { proposal, .. } if proposal.leader_epoch.is_some());
        if is_from_leader && self.log_bug == LogBug::IgnoreLeaderEpoch {
            self.store.env().sleep(PROPOSAL_DELAY).await;
        }
        if let Command::Transact { proposal, .. } = &mut command {
            if self.log_bug == LogBug::IgnoreLeaderEpoch {
                proposal.leader_epoch = None;
            }
            if self.write_bug == WriteBug::DropPdbPreconditions {
                let is_pdb_precondition = |it: &Guard| matches!(it, Guard::Revision { key, .. } if key.resource() == "poddisruptionbudgets");
                proposal.guards.retain(|it| !is_pdb_precondition(it));
            }
            for write in &mut proposal.writes {
                self.corrupt(write);
            }
            if self.write_bug == WriteBug::DuplicateJobs {
                let duplicates: Vec<Write> =
                    proposal.writes.iter().filter_map(duplicate_job).collect();
                proposal.writes.extend(duplicates);
            }
            if self.log_bug == LogBug::DropWrites {
                let mut last = self.last_write.lock();
                last.0 += 1;
                if let (nth, Some(outcome)) = &*last
                    && nth % 10 == 0
                {
                    return Ok(outcome.clone());
                }
            }
        }
        let outcome = self.store.submit(command, deadline).await?;
        if matches!(outcome, CommandOutcome::Committed(_)) {
            self.last_write.lock().1 = Some(outcome.clone());
        }
        Ok(outcome)
    }

    async fn read_index(&self, deadline: Deadline) -> Result<u64, ReadError> {
        if self.log_bug != LogBug::StaleReads {
            self.store.read_index(deadline).await?;
        }
        Ok(self.store.shared_state().read().applied_index())
    }

    fn status(&self) -> LogStatus {
        self.store.status()
    }
}

impl BuggyLog {
    fn corrupt(&self, write: &mut Write) {
        let replacement = self.as_delete(write).or_else(|| self.as_no_op(write));
        if let Some(replacement) = replacement {
            *write = replacement;
            return;
        }
        let Write::Put { key, value, precondition, .. } = write else { return };
        if self.write_bug == WriteBug::DropPdbPreconditions
            && key.resource() == "poddisruptionbudgets"
        {
            *precondition = Precondition::None;
        }
        let Ok(mut object) = kactor_json::parse(&value.body) else { return };
        let before = self.stored_object(key);
        let replicas = |it: &Value| it["spec"]["replicas"].as_i64();
        let replica_delta =
            replicas(&object).zip(replicas(&before)).map_or(0, |(new, old)| new - old);
        let is_set = |it: &Value| it.is_string();
        let n_succeeded = |it: &Value| it["status"]["succeeded"].as_i64().unwrap_or(0);
        match (self.write_bug, key.resource()) {
            (WriteBug::BindToOneNode, "pods") if is_set(&object["spec"]["nodeName"]) => {
                object["spec"]["nodeName"] = json!("w1");
            }
            (WriteBug::Rebind, "pods") if object["status"]["phase"] == "Running" => {
                object["spec"]["nodeName"] = json!("w2");
            }
            (WriteBug::ScaleToZero, "replicasets") if replica_delta < 0 => {
                object["spec"]["replicas"] = json!(0);
            }
            (WriteBug::ScaleToDouble, "replicasets") if replica_delta > 0 => {
                object["spec"]["replicas"] = json!(12);
            }
            (WriteBug::LoseFinalizers, "configmaps")
                if before["metadata"]["finalizers"].is_array() =>
            {
                object["metadata"]["finalizers"] = json!([]);
            }
            (WriteBug::UndeletePods, "pods")
                if is_set(&before["metadata"]["deletionTimestamp"]) =>
            {
                if let Some(metadata) = object["metadata"].as_object_mut() {
                    metadata.remove("deletionTimestamp");
                    metadata.remove("deletionGracePeriodSeconds");
                }
            }
            (WriteBug::CountJobIndexTwice, "jobs")
                if n_succeeded(&object) > n_succeeded(&before) =>
            {
                object["status"]["succeeded"] = json!(n_succeeded(&object) + 1);
            }
            (WriteBug::NeverScaleDown, "deployments") if replica_delta < 0 => {
                object["spec"]["replicas"] = before["spec"]["replicas"].clone();
            }
            (WriteBug::SamePodCidr, "nodes") if is_set(&object["spec"]["podCIDR"]) => {
                object["spec"]["podCIDR"] = json!("10.128.0.0/24");
                object["spec"]["podCIDRs"] = json!(["10.128.0.0/24"]);
            }
            (WriteBug::BackdateTaints, "nodes") => {
                let Some(taints) = object["spec"]["taints"].as_array_mut() else { return };
                for taint in taints {
                    taint["timeAdded"] = json!("2000-01-01T00:00:00Z");
                }
            }
            _ => return,
        }
        value.body = serde_json::to_vec(&object).unwrap().into();
    }

    fn stored_object(&self, key: &Key) -> Value {
        let stored = self.store.get(key);
        stored.and_then(|it| serde_json::from_slice(&it.value.body).ok()).unwrap_or_default()
    }

    /// Returns a delete that replaces `write`, if the bug applies.
    fn as_delete(&self, write: &Write) -> Option<Write> {
        let Write::Put { key, value, precondition, .. } = write else { return None };
        let resource = match self.write_bug {
            WriteBug::RemoveTerminatingPods => "pods",
            WriteBug::RemovePvcInUse => "persistentvolumeclaims",
            WriteBug::RemoveDependents => "replicasets",
            _ => return None,
        };
        let object: Value = serde_json::from_slice(&value.body).ok()?;
        let applies = match self.write_bug {
            WriteBug::RemoveDependents => object["status"]["readyReplicas"].is_i64(),
            _ => object["metadata"]["deletionTimestamp"].is_string(),
        };
        let (key, precondition) = (key.clone(), precondition.clone());
        (key.resource() == resource && applies).then_some(Write::Delete { key, precondition })
    }

    /// Returns a write of the unchanged object that replaces `write`, if the bug applies.
    fn as_no_op(&self, write: &Write) -> Option<Write> {
        let key = write.key();
        let is_lost = match (self.write_bug, write) {
            (WriteBug::StaleEndpointSlices, Write::Put { .. }) => {
                key.resource() == "endpointslices"
            }
            (WriteBug::KeepDependents, Write::Delete { .. }) => key.resource() == "replicasets",
            (WriteBug::StaleQuotaUsage, Write::Put { .. }) => {
                key.resource() == "resourcequotas"
                    && self.stored_object(key)["status"]["used"].is_object()
            }
            _ => false,
        };
        if !is_lost {
            return None;
        }
        let stored = self.store.get(key)?;
        let (key, value, expires_at) = (stored.key, stored.value, stored.expires_at);
        Some(Write::Put { key, precondition: Precondition::None, value, expires_at })
    }
}

/// Returns a write that creates the same Job under another name.
fn duplicate_job(write: &Write) -> Option<Write> {
    let Write::Put { key, precondition: Precondition::Absent, value, expires_at } = write else {
        return None;
    };
    if key.resource() != "jobs" {
        return None;
    }
    let name = format!("{}-duplicate", key.name());
    let mut object: Value = serde_json::from_slice(&value.body).ok()?;
    object["metadata"]["name"] = json!(name);
    object["metadata"]["uid"] = json!(name);
    let mut value = value.clone();
    value.uid = name.as_str().into();
    value.body = serde_json::to_vec(&object).ok()?.into();
    let key = Key::new(key.group(), key.resource(), key.namespace(), &name).ok()?;
    Some(Write::Put { key, precondition: Precondition::Absent, value, expires_at: *expires_at })
}
