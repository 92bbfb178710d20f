//! Mistakes around the store: what its log answers, what the API decides, what watchers hear.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use kactor_protocol::store::{Guard, Key, Precondition, ProposeError, Write};
use kactor_protocol::time::Deadline;
use kactor_simulations::Seams;
use kactor_store::{Command, Log, LogStatus, Outcome, ReadError, Store, WatchItem};
use serde_json::{Value, json};

/// Longer than a leader needs to hand over.
const LATE: Duration = Duration::from_secs(3);

/// What the log answers.
#[derive(Clone, Copy, PartialEq)]
pub enum Answer {
    Truly,
    /// A read is confirmed by nobody.
    StaleReads,
    /// Some writes are answered with what came of the one before.
    Unmade,
    /// What a leader's actor decided comes late, and the reign that it was decided in is forgotten.
    AnyReign,
}

/// What becomes of the API's decisions.
#[derive(Clone, Copy, PartialEq)]
pub enum Decide {
    Well,
    /// Every pod goes to the first worker.
    OneNode,
    /// A pod that runs is moved.
    Rebind,
    /// A ReplicaSet that shall shrink has no pods at once.
    ShrinkAtOnce,
    /// One that shall grow has all of them twice.
    GrowAtOnce,
    LoseFinalizers,
    /// Two evictions may count the same pods.
    AnyBudget,
    /// Pods that were told to end are not.
    Revive,
    /// They are gone at once, whether their nodes have ended them or not.
    ForgetEnding,
    /// A Job counts an index twice.
    CountTwice,
    /// A slice stays as it was made.
    KeepEndpoints,
    /// No ReplicaSet is ever removed.
    KeepDependents,
    /// One that has pods is removed.
    TakeDependents,
    /// Each Job is made twice.
    RunTwice,
    /// What is used of a quota is not written down.
    KeepUsed,
    /// A claim that is told to end is gone at once, whoever uses it.
    ForgetUse,
    /// A Deployment never gets fewer replicas.
    NeverShrink,
    /// Taints are older than they are.
    OldTaints,
    /// Every node gets the first range of addresses.
    OneRange,
}

/// What watchers hear.
#[derive(Clone, Copy, PartialEq)]
pub enum Hear {
    All,
    Less,
    Twice,
}

pub struct Sabotaged {
    answer: Answer,
    decide: Decide,
    hear: Hear,
    n_heard: Mutex<u64>,
}

impl Sabotaged {
    fn new(answer: Answer, decide: Decide, hear: Hear) -> Self {
        Self { answer, decide, hear, n_heard: Mutex::default() }
    }

    pub fn answering(answer: Answer) -> Self {
        Self::new(answer, Decide::Well, Hear::All)
    }

    pub fn deciding(decide: Decide) -> Self {
        Self::new(Answer::Truly, decide, Hear::All)
    }

    pub fn hearing(hear: Hear) -> Self {
        Self::new(Answer::Truly, Decide::Well, hear)
    }
}

impl Seams for Sabotaged {
    fn store(&self, _: &str, store: Store) -> Store {
        between(store, self.answer, Decide::Well)
    }

    fn decisions(&self, _: &str, store: Store) -> Store {
        between(store, Answer::Truly, self.decide)
    }

    fn watched(&self, item: WatchItem) -> Vec<WatchItem> {
        let mut n_heard = self.n_heard.lock().unwrap();
        *n_heard += u64::from(matches!(item, WatchItem::Change(_)));
        match self.hear {
            Hear::Less if *n_heard % 7 == 5 => vec![],
            Hear::Twice if *n_heard % 7 == 5 => vec![item.clone(), item],
            _ => vec![item],
        }
    }
}

fn between(store: Store, answer: Answer, decide: Decide) -> Store {
    if answer == Answer::Truly && decide == Decide::Well {
        return store;
    }
    let (env, table) = (store.env().clone(), store.table().clone());
    let log = Between { store, answer, decide, last: Mutex::default() };
    Store::new(env, table, Arc::new(log))
}

struct Between {
    store: Store,
    answer: Answer,
    decide: Decide,
    /// What came of the last write, and how many there were.
    last: Mutex<(u64, Option<Outcome>)>,
}

#[async_trait]
impl Log for Between {
    async fn submit(
        &self,
        mut command: Command,
        deadline: Deadline,
    ) -> Result<Outcome, ProposeError> {
        let is_leaders =
            matches!(&command, Command::Transact { propose, .. } if propose.reign.is_some());
        if is_leaders && self.answer == Answer::AnyReign {
            self.store.env().sleep(LATE).await;
        }
        if let Command::Transact { propose, .. } = &mut command {
            if self.answer == Answer::AnyReign {
                propose.reign = None;
            }
            if self.decide == Decide::AnyBudget {
                let guards_a_budget = |it: &Guard| matches!(it, Guard::Revision { key, .. } if key.resource() == "poddisruptionbudgets");
                propose.guards.retain(|it| !guards_a_budget(it));
            }
            for write in &mut propose.writes {
                self.spoil(write);
            }
            if self.decide == Decide::RunTwice {
                let twins: Vec<Write> = propose.writes.iter().filter_map(twin_of_job).collect();
                propose.writes.extend(twins);
            }
            if self.answer == Answer::Unmade {
                let mut last = self.last.lock().unwrap();
                last.0 += 1;
                if let (nth, Some(outcome)) = &*last
                    && nth % 10 == 0
                {
                    return Ok(outcome.clone());
                }
            }
        }
        let outcome = self.store.submit(command, deadline).await?;
        if matches!(outcome, Outcome::Committed(_)) {
            self.last.lock().unwrap().1 = Some(outcome.clone());
        }
        Ok(outcome)
    }

    async fn read_index(&self, deadline: Deadline) -> Result<u64, ReadError> {
        if self.answer != Answer::StaleReads {
            self.store.read_index(deadline).await?;
        }
        Ok(self.store.table().read().applied_index())
    }

    fn status(&self) -> LogStatus {
        self.store.status()
    }
}

impl Between {
    fn spoil(&self, write: &mut Write) {
        let instead = self.removal(write).or_else(|| self.nothing(write));
        if let Some(instead) = instead {
            *write = instead;
            return;
        }
        let Write::Put { key, value, precondition, .. } = write else { return };
        if self.decide == Decide::AnyBudget && key.resource() == "poddisruptionbudgets" {
            *precondition = Precondition::None;
        }
        let Ok(mut object) = serde_json::from_slice::<Value>(&value.body) else { return };
        let before = self.before(key);
        let replicas = |it: &Value| it["spec"]["replicas"].as_i64();
        let change = replicas(&object).zip(replicas(&before)).map_or(0, |(now, then)| now - then);
        let has = |it: &Value| it.is_string();
        let counted = |it: &Value| it["status"]["succeeded"].as_i64().unwrap_or(0);
        match (self.decide, key.resource()) {
            (Decide::OneNode, "pods") if has(&object["spec"]["nodeName"]) => {
                object["spec"]["nodeName"] = json!("w1");
            }
            (Decide::Rebind, "pods") if object["status"]["phase"] == "Running" => {
                object["spec"]["nodeName"] = json!("w2");
            }
            (Decide::ShrinkAtOnce, "replicasets") if change < 0 => {
                object["spec"]["replicas"] = json!(0);
            }
            (Decide::GrowAtOnce, "replicasets") if change > 0 => {
                object["spec"]["replicas"] = json!(12);
            }
            (Decide::LoseFinalizers, "configmaps")
                if before["metadata"]["finalizers"].is_array() =>
            {
                object["metadata"]["finalizers"] = json!([]);
            }
            (Decide::Revive, "pods") if has(&before["metadata"]["deletionTimestamp"]) => {
                if let Some(metadata) = object["metadata"].as_object_mut() {
                    metadata.remove("deletionTimestamp");
                    metadata.remove("deletionGracePeriodSeconds");
                }
            }
            (Decide::CountTwice, "jobs") if counted(&object) > counted(&before) => {
                object["status"]["succeeded"] = json!(counted(&object) + 1);
            }
            (Decide::NeverShrink, "deployments") if change < 0 => {
                object["spec"]["replicas"] = before["spec"]["replicas"].clone();
            }
            (Decide::OneRange, "nodes") if has(&object["spec"]["podCIDR"]) => {
                object["spec"]["podCIDR"] = json!("10.128.0.0/24");
                object["spec"]["podCIDRs"] = json!(["10.128.0.0/24"]);
            }
            (Decide::OldTaints, "nodes") => {
                let Some(taints) = object["spec"]["taints"].as_array_mut() else { return };
                for taint in taints {
                    taint["timeAdded"] = json!("2000-01-01T00:00:00Z");
                }
            }
            _ => return,
        }
        value.body = serde_json::to_vec(&object).unwrap().into();
    }

    fn before(&self, key: &Key) -> Value {
        let stored = self.store.get(key);
        stored.and_then(|it| serde_json::from_slice(&it.value.body).ok()).unwrap_or_default()
    }

    /// What removes the object that should only have been written.
    fn removal(&self, write: &Write) -> Option<Write> {
        let Write::Put { key, value, precondition, .. } = write else { return None };
        let wanted = match self.decide {
            Decide::ForgetEnding => "pods",
            Decide::ForgetUse => "persistentvolumeclaims",
            Decide::TakeDependents => "replicasets",
            _ => return None,
        };
        let object: Value = serde_json::from_slice(&value.body).ok()?;
        let is_due = match self.decide {
            Decide::TakeDependents => object["status"]["readyReplicas"].is_i64(),
            _ => object["metadata"]["deletionTimestamp"].is_string(),
        };
        let (key, precondition) = (key.clone(), precondition.clone());
        (key.resource() == wanted && is_due).then_some(Write::Delete { key, precondition })
    }

    /// What leaves the object as it is, where the write should have been made.
    fn nothing(&self, write: &Write) -> Option<Write> {
        let key = write.key();
        let is_lost = match (self.decide, write) {
            (Decide::KeepEndpoints, Write::Put { .. }) => key.resource() == "endpointslices",
            (Decide::KeepDependents, Write::Delete { .. }) => key.resource() == "replicasets",
            (Decide::KeepUsed, Write::Put { .. }) => {
                key.resource() == "resourcequotas" && self.before(key)["status"]["used"].is_object()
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

/// The same Job once more, under another name.
fn twin_of_job(write: &Write) -> Option<Write> {
    let Write::Put { key, precondition: Precondition::Absent, value, expires_at } = write else {
        return None;
    };
    if key.resource() != "jobs" {
        return None;
    }
    let name = format!("{}-again", key.name());
    let mut object: Value = serde_json::from_slice(&value.body).ok()?;
    object["metadata"]["name"] = json!(name);
    object["metadata"]["uid"] = json!(name);
    let mut value = value.clone();
    value.uid = name.as_str().into();
    value.body = serde_json::to_vec(&object).ok()?.into();
    let key = Key::new(key.group(), key.resource(), key.namespace(), &name).ok()?;
    Some(Write::Put { key, precondition: Precondition::Absent, value, expires_at: *expires_at })
}
