//! Hand-made events for the oracles' own tests: a state that commands are applied to, and an oracle that is shown it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::ids::{ReplicaId, Revision, Uid};
use kactor_protocol::store::{
    Changed, Committed, Key, Precondition, Propose, Value, Write, WriteOutcome,
};
use kactor_protocol::time::Timestamp;
use kactor_state::{ClusterState, Command, Outcome, Stored};
use serde_json::json;

use crate::events::{AppliedEntry, HostPicture, InstalledState, Picture, Seen, SimEvent};
use crate::oracle::{Broken, Oracle};

pub struct Bench<O> {
    pub oracle: O,
    pub at: Duration,
    state: ClusterState,
    /// The state after each entry.
    past: Vec<InstalledState>,
    outcome: Option<Outcome>,
    n_calls: u64,
}

impl<O: Oracle> Bench<O> {
    pub fn new(oracle: O) -> Self {
        let (state, past) = (ClusterState::new(), Vec::new());
        Self { oracle, at: Duration::ZERO, state, past, outcome: None, n_calls: 0 }
    }

    /// Shows the oracle an event, a millisecond after the last one.
    pub fn note(&mut self, host: &str, event: SimEvent) -> Result<(), Broken> {
        self.at += Duration::from_millis(1);
        self.oracle.see(&Seen::new(self.at, host, event))
    }

    pub fn next_call(&mut self) -> u64 {
        self.n_calls += 1;
        self.n_calls
    }

    pub fn propose(&self, writes: Vec<Write>) -> Arc<Propose> {
        let mut propose = Propose::one(writes[0].clone());
        propose.writes = writes;
        Arc::new(propose)
    }

    /// The event of the next entry being applied.
    pub fn apply(&mut self, command: Command) -> SimEvent {
        let applied = self.state.apply(self.state.applied_index() + 1, command.clone());
        self.outcome = Some(applied.outcome.clone());
        self.past.push(InstalledState::of(&self.state));
        SimEvent::Applied(Arc::new(AppliedEntry::new(&command, &applied, &self.state)))
    }

    pub fn entry(&mut self, writes: Vec<Write>) -> SimEvent {
        let propose = Propose::clone(&self.propose(writes));
        self.apply(Command::Transact { now: Timestamp(0), propose })
    }

    pub fn transact(&mut self, host: &str, propose: &Propose) -> Result<(), Broken> {
        let event = self.apply(Command::Transact { now: Timestamp(0), propose: propose.clone() });
        self.note(host, event)
    }

    /// What the last transaction's proposer is told.
    pub fn committed(&self) -> Committed {
        match &self.outcome {
            Some(Outcome::Committed(it)) => it.clone(),
            other => panic!("{other:?}"),
        }
    }

    /// What is there is saved and restored on this host.
    pub fn restore(&mut self, host: &str) -> Result<(), Broken> {
        self.apply(Command::BeginEpoch { now: Timestamp(0) });
        self.note(host, SimEvent::Restored(Arc::new(self.state.clone())))?;
        self.note(host, self.installed_at(self.past.len()))
    }

    pub fn begin_reign(&mut self, host: &str, leader: u64) -> Result<(), Broken> {
        let event =
            self.apply(Command::BeginReign { now: Timestamp(0), leader: ReplicaId(leader) });
        self.note(host, event)
    }

    pub fn installed_at(&self, index: usize) -> SimEvent {
        SimEvent::Installed(Arc::new(self.past[index - 1].clone()))
    }

    /// Writes an object of Kubernetes; its uid is its name unless it says another.
    pub fn put(&mut self, key: &str, mut body: serde_json::Value) -> Result<(), Broken> {
        let key = Key::parse(key).unwrap();
        if body["metadata"].is_null() {
            body["metadata"] = json!({});
        }
        let meta = body["metadata"].as_object_mut().unwrap();
        meta.insert("name".into(), key.name().into());
        meta.insert("namespace".into(), key.namespace().into());
        let uid = meta.entry("uid").or_insert_with(|| key.name().into()).clone();
        let write = put(&key, uid.as_str().unwrap(), &body.to_string());
        let event = self.entry(vec![write]);
        self.note("h1", event)
    }

    pub fn delete(&mut self, key: &str) -> Result<(), Broken> {
        let key = Key::parse(key).unwrap();
        let event = self.entry(vec![Write::Delete { key, precondition: Precondition::None }]);
        self.note("h1", event)
    }

    pub fn remove(&mut self, host: &str, name: &str) -> Result<(), Broken> {
        let write = Write::Delete { key: key(name), precondition: Precondition::None };
        let event = self.entry(vec![write]);
        self.note(host, event)
    }

    pub fn stored(&self, key: &Key, uid: &str, body: &str) -> Stored {
        let Write::Put { value, .. } = put(key, uid, body) else { unreachable!() };
        let (created, modified) = (Revision(1), Revision(1));
        Stored { key: key.clone(), value, created, modified, expires_at: None }
    }

    /// The end, with these hosts equal and up.
    pub fn picture(&self, hosts: &[&str]) -> Picture {
        let host = HostPicture {
            is_up: true,
            index: self.state.applied_index(),
            revision: self.state.revision(),
            sums: self.state.checksums().clone(),
        };
        Picture {
            at: self.at,
            hosts: hosts.iter().map(|it| ((*it).into(), host.clone())).collect(),
            objects: self.state.range("", None, usize::MAX, None).unwrap().items,
            ..Picture::default()
        }
    }
}

pub fn key(name: &str) -> Key {
    Key::new("", "configmaps", "d", name).unwrap()
}

pub fn put(key: &Key, uid: &str, body: &str) -> Write {
    let body = Bytes::copy_from_slice(body.as_bytes());
    let value = Value { storage_version: 1, flags: 0, uid: Uid::from(uid), body };
    Write::Put { key: key.clone(), precondition: Precondition::None, value, expires_at: None }
}

/// The acknowledgement of writes that took these revisions.
pub fn committed(revisions: &[u64]) -> Committed {
    let outcome = |it: &u64| WriteOutcome { revision: Revision(*it), changed: Changed::Yes };
    Committed {
        revision: Revision(revisions.last().copied().unwrap_or(0)),
        outcomes: revisions.iter().map(outcome).collect(),
    }
}
