//! A random workload: applies commands as the state machine does and collects the rows for each
//! checkpoint.

use std::sync::Arc;

use bytes::Bytes;
use kactor_protocol::ids::{ReplicaId, TraceId, Uid};
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Timestamp;
use kactor_state::{ApplyResult, ClusterState, Command, VersionRecord};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::record::{LogIdRecord, MembershipRecord};
use crate::state_db::{CheckpointMeta, DirtyRows, STATE_DB_FORMAT, StateDb};

pub struct Workload {
    rng: StdRng,
    state: ClusterState,
    rows: DirtyRows,
    log: Vec<Command>,
}

impl Workload {
    pub fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            state: ClusterState::new(),
            rows: DirtyRows::new(),
            log: Vec::new(),
        }
    }

    pub fn use_cold_bodies(&mut self, store: &mut dyn StateDb) {
        let batches = std::iter::repeat_with(|| store.take_cold_bodies());
        let copies = batches.take_while(|it| !it.is_empty()).flatten();
        copies.for_each(|it| self.state.use_body_copy(it));
    }

    pub fn state(&self) -> &ClusterState {
        &self.state
    }

    /// All commands so far. Log entry `n` is at position `n - 1`.
    pub fn log(&self) -> &[Command] {
        &self.log
    }

    /// Every version that was ever created.
    pub fn all_versions(&self) -> Vec<VersionRecord> {
        let mut state = ClusterState::new();
        let results = (1..).zip(&self.log).map(|(index, it)| state.apply(index, it.clone()));
        let changes = results.flat_map(|it| it.changes);
        changes
            .map(|it| VersionRecord::new(it.key.clone(), it.revision, it.current.as_ref()))
            .collect()
    }

    /// Applies `n` random commands: mostly puts to a few keys, plus deletions and compactions.
    pub fn run(&mut self, n: usize) {
        for _ in 0..n {
            let command = self.random_command();
            self.apply(command);
        }
    }

    fn apply(&mut self, command: Command) {
        self.log.push(command.clone());
        let result = self.state.apply(self.log.len() as u64, command);
        self.collect_dirty_rows(&result);
    }

    /// Returns this workload as it was right after a checkpoint at `index`.
    pub fn resumed_at(&self, index: usize) -> Self {
        let mut resumed = Self::new(0);
        resumed.catch_up(self, index);
        resumed.rows.clear();
        resumed
    }

    /// Applies the log of `other` up to `index`.
    pub fn catch_up(&mut self, other: &Self, index: usize) {
        for command in &other.log[self.log.len()..index] {
            self.apply(command.clone());
        }
    }

    fn random_command(&mut self) -> Command {
        let now = Timestamp(1_000_000 + self.log.len() as u64 * 1000);
        let key = Key::new("", "pods", "d", &format!("p{}", self.rng.random_range(0..24))).unwrap();
        let write = match self.rng.random_range(0..20) {
            0 => {
                let revision = self.state.revision();
                return Command::Compact { now, revision };
            }
            1 => return Command::BeginLeaderEpoch { now, leader: ReplicaId(1) },
            2..5 => Write::Delete { key, precondition: Precondition::None },
            _ => {
                // Some values are larger than a page, which sled stores in files of their own.
                let len = if self.rng.random_range(0..12) == 0 { 90_000 } else { 700 };
                let byte = self.rng.random_range(b'a'..=b'z');
                let body = Bytes::from(vec![byte; self.rng.random_range(1..len)]);
                let value = StoreValue { storage_version: 1, flags: 0, uid: Uid::from("u"), body };
                let expires_at = (byte < b'h').then_some(now);
                Write::Put { key, precondition: Precondition::None, value, expires_at }
            }
        };
        let proposal = Propose {
            leader_epoch: None,
            guards: Vec::new(),
            writes: vec![write],
            trace: TraceId::NONE,
        };
        Command::Transact { now, proposal }
    }

    fn collect_dirty_rows(&mut self, result: &ApplyResult) {
        for change in result.changes.iter().map(Arc::as_ref) {
            let row =
                VersionRecord::new(change.key.clone(), change.revision, change.current.as_ref());
            self.rows.insert((change.key.clone(), change.revision), Some(row));
        }
        for row_id in &result.removed_versions {
            self.rows.insert(row_id.clone(), None);
        }
    }

    /// Takes the rows and metadata for a checkpoint of the current state.
    pub fn take_checkpoint(&mut self) -> (DirtyRows, CheckpointMeta) {
        (std::mem::take(&mut self.rows), self.meta())
    }

    pub fn meta(&self) -> CheckpointMeta {
        let id = LogIdRecord { term: 1, index: self.log.len() as u64 };
        CheckpointMeta {
            format: STATE_DB_FORMAT,
            last_applied: Some(id),
            membership_id: None,
            membership: MembershipRecord::default(),
            state: self.state.meta_record(),
        }
    }
}
