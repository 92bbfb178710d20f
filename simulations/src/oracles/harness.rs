//! A harness for the oracles' unit tests: applies commands to a state and passes the resulting events to an oracle.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_json::json;
use kactor_protocol::ids::{ReplicaId, Revision, Uid};
use kactor_protocol::store::{
    CommitResult, Key, Precondition, Propose, StoreValue, StoreWriteOutcome, Write, WriteEffect,
};
use kactor_protocol::time::Timestamp;
use kactor_state::{ClusterState, Command, CommandOutcome, StoredObject};

use crate::events::{
    AppliedEntry, FinalHostState, FinalState, InstalledState, ObservedEvent, SimEvent,
};
use crate::oracle::{Oracle, Violation};

pub struct OracleHarness<O> {
    pub oracle: O,
    pub now: Duration,
    state: ClusterState,
    /// The state after each entry.
    history: Vec<InstalledState>,
    outcome: Option<CommandOutcome>,
    n_calls: u64,
}

impl<O: Oracle> OracleHarness<O> {
    pub fn new(oracle: O) -> Self {
        let (state, history) = (ClusterState::new(), Vec::new());
        Self { oracle, now: Duration::ZERO, state, history, outcome: None, n_calls: 0 }
    }

    /// Passes an event to the oracle, one millisecond after the previous event.
    pub fn emit(&mut self, host: &str, event: SimEvent) -> Result<(), Violation> {
        self.now += Duration::from_millis(1);
        self.oracle.on_event(&ObservedEvent::new(self.now, host, event))
    }

    pub fn next_call(&mut self) -> u64 {
        self.n_calls += 1;
        self.n_calls
    }

    pub fn proposal(&self, writes: Vec<Write>) -> Arc<Propose> {
        let mut proposal = Propose::single_write(writes[0].clone());
        proposal.writes = writes;
        Arc::new(proposal)
    }

    /// Applies the next entry and returns its event.
    pub fn apply(&mut self, command: Command) -> SimEvent {
        let result = self.state.apply(self.state.applied_index() + 1, command.clone());
        self.outcome = Some(result.outcome.clone());
        self.history.push(InstalledState::new(&self.state));
        SimEvent::EntryApplied(Arc::new(AppliedEntry::new(&command, &result, &self.state)))
    }

    pub fn apply_writes(&mut self, writes: Vec<Write>) -> SimEvent {
        let proposal = Propose::clone(&self.proposal(writes));
        self.apply(Command::Transact { now: Timestamp(0), proposal })
    }

    pub fn transact(&mut self, host: &str, proposal: &Propose) -> Result<(), Violation> {
        let event = self.apply(Command::Transact { now: Timestamp(0), proposal: proposal.clone() });
        self.emit(host, event)
    }

    /// Returns the result of the last transaction.
    pub fn committed(&self) -> CommitResult {
        match &self.outcome {
            Some(CommandOutcome::Committed(it)) => it.clone(),
            other => panic!("{other:?}"),
        }
    }

    /// Simulates saving the current state and restoring it on `host`.
    pub fn restore(&mut self, host: &str) -> Result<(), Violation> {
        self.apply(Command::BeginRestoreEpoch { now: Timestamp(0) });
        self.emit(host, SimEvent::Restored(Arc::new(self.state.clone())))?;
        self.emit(host, self.installed_at(self.history.len()))
    }

    pub fn begin_leader_epoch(&mut self, host: &str, leader: u64) -> Result<(), Violation> {
        let event =
            self.apply(Command::BeginLeaderEpoch { now: Timestamp(0), leader: ReplicaId(leader) });
        self.emit(host, event)
    }

    pub fn installed_at(&self, index: usize) -> SimEvent {
        SimEvent::StateInstalled(Arc::new(self.history[index - 1].clone()))
    }

    /// Writes a Kubernetes object. Its UID defaults to its name.
    pub fn put(&mut self, key: &str, mut body: kactor_json::Value) -> Result<(), Violation> {
        let key = Key::parse(key).unwrap();
        if body["metadata"].is_null() {
            body["metadata"] = json!({});
        }
        let meta = body["metadata"].as_object_mut().unwrap();
        meta.insert("name", key.name().into());
        meta.insert("namespace", key.namespace().into());
        let uid = meta.get_or_insert("uid", key.name().into()).clone();
        let write = put(&key, uid.as_str().unwrap(), &body.to_string());
        let event = self.apply_writes(vec![write]);
        self.emit("h1", event)
    }

    pub fn delete(&mut self, key: &str) -> Result<(), Violation> {
        let key = Key::parse(key).unwrap();
        let event =
            self.apply_writes(vec![Write::Delete { key, precondition: Precondition::None }]);
        self.emit("h1", event)
    }

    pub fn remove(&mut self, host: &str, name: &str) -> Result<(), Violation> {
        let write = Write::Delete { key: key(name), precondition: Precondition::None };
        let event = self.apply_writes(vec![write]);
        self.emit(host, event)
    }

    pub fn stored(&self, key: &Key, uid: &str, body: &str) -> StoredObject {
        let Write::Put { value, .. } = put(key, uid, body) else { unreachable!() };
        let (created, modified) = (Revision(1), Revision(1));
        StoredObject {
            key: key.clone(),
            value,
            created,
            modified,
            expires_at: None,
            derived: Default::default(),
        }
    }

    /// Builds a final state in which these hosts are up and identical.
    pub fn final_state(&self, hosts: &[&str]) -> FinalState {
        let host = FinalHostState {
            is_up: true,
            applied_index: self.state.applied_index(),
            revision: self.state.revision(),
            checksums: self.state.checksums().clone(),
        };
        FinalState {
            at: self.now,
            hosts: hosts.iter().map(|it| ((*it).into(), host.clone())).collect(),
            objects: self.state.range("", None, usize::MAX, None).unwrap().items,
            ..FinalState::default()
        }
    }
}

pub fn key(name: &str) -> Key {
    Key::new("", "configmaps", "d", name).unwrap()
}

pub fn put(key: &Key, uid: &str, body: &str) -> Write {
    let body = Bytes::copy_from_slice(body.as_bytes());
    let value = StoreValue { storage_version: 1, flags: 0, uid: Uid::from(uid), body };
    Write::Put { key: key.clone(), precondition: Precondition::None, value, expires_at: None }
}

/// Builds the acknowledgment of writes at these revisions.
pub fn committed(revisions: &[u64]) -> CommitResult {
    let outcome =
        |it: &u64| StoreWriteOutcome { revision: Revision(*it), effect: WriteEffect::Changed };
    CommitResult {
        revision: Revision(revisions.last().copied().unwrap_or(0)),
        outcomes: revisions.iter().map(outcome).collect(),
    }
}
