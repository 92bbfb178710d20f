//! A model of a replicated log without a consensus protocol: one command order shared by all replicas, with the failure
//! modes of a real log.
//!
//! Used for long runs of the layers above the log. The model chooses the leader, commits when a quorum is mutually
//! reachable, and lets followers apply later. When a leader fails, its uncommitted entries are randomly committed or
//! dropped. Nothing is stored on disk: a replica keeps its state machine in memory across crashes. The model returns
//! the same errors as `raft/replica`: `NotLeader`, `NoQuorum`, and `Timeout` for an unknown outcome.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::HostId;
use kactor_protocol::ids::{LeaderEpoch, ReplicaId};
use kactor_runtime::env::{Env, Executor};
use kactor_state::{ClusterState, Command, CommandOutcome, FEATURE_LEVEL_MAX};
use kactor_store::{ApplyObserver, LeadershipState, SharedState};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use crate::duration_range::DurationRange;
use crate::rng::SimRng;

mod membership;
mod replica;

pub use replica::ModelReplica;

/// How often connectivity is checked.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of committed entries retained. Replicas further behind get a snapshot.
const ENTRIES_MAX: usize = 4096;
/// A replica at least this many entries behind may randomly get a snapshot anyway.
const SNAPSHOT_LAG_MIN: u64 = 64;
/// A random snapshot is sent only if there are at most this many objects per missing entry, since a real log never
/// sends a large snapshot for a few entries.
const OBJECTS_PER_ENTRY: u64 = 16;

/// The model's latencies and timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ModelTimings {
    /// One-way latency between hosts.
    pub network_latency: DurationRange,
    /// Time for a quorum to sync an entry, excluding network latency.
    pub sync_time: DurationRange,
    /// Time for a follower to apply a committed entry.
    pub apply_delay: DurationRange,
    /// A leader's actors stop after this long without a quorum.
    pub lease_duration: Duration,
    /// Time from the loss of a leader until the next election.
    pub election_delay: DurationRange,
}

impl Default for ModelTimings {
    fn default() -> Self {
        let ms = |min, max| {
            DurationRange::between(Duration::from_millis(min), Duration::from_millis(max))
        };
        Self {
            network_latency: ms(0, 1),
            sync_time: ms(1, 3),
            apply_delay: ms(0, 10),
            lease_duration: Duration::from_millis(500),
            election_delay: ms(750, 1500),
        }
    }
}

/// Returns whether messages from the first host currently reach the second.
pub type ReachabilityFn = Arc<dyn Fn(&HostId, &HostId) -> bool + Send + Sync>;

/// The model log. Clones share the same state.
#[derive(Clone)]
pub struct ModelLog {
    env: Env,
    model: Arc<Mutex<ModelState>>,
    wakeup: Arc<Notify>,
}

struct ModelState {
    rng: SimRng,
    timings: ModelTimings,
    is_reachable: ReachabilityFn,
    /// The state after all entries that are no longer retained.
    base: ClusterState,
    /// The committed entries after `base`. `None` is a membership change.
    entries: VecDeque<Option<Command>>,
    pending: VecDeque<PendingEntry>,
    term: u64,
    leader: Option<ModelLeader>,
    /// The earliest time of the next election.
    election_at: Option<Duration>,
    replicas: BTreeMap<ReplicaId, ModelReplicaState>,
    voters: BTreeSet<ReplicaId>,
    next_tick: Duration,
    n_boots: u64,
}

struct ModelLeader {
    id: ReplicaId,
    /// Identifies the leader's process. A restarted process is no longer the leader.
    boot_id: u64,
    leader_epoch: Option<LeaderEpoch>,
    /// When the leader lost contact with a quorum.
    no_quorum_since: Option<Duration>,
}

/// An entry that the leader has appended but not committed.
struct PendingEntry {
    payload: ModelPayload,
    commit_at: Duration,
    /// Another voter has the entry, so it may be committed without this leader.
    is_replicated: bool,
    reply: Option<oneshot::Sender<CommandOutcome>>,
}

enum ModelPayload {
    Command(Command),
    SetVoters(BTreeSet<ReplicaId>),
    AddLearner(ReplicaId, HostId),
    Remove(ReplicaId),
}

struct ModelReplicaState {
    host: HostId,
    /// Set while the replica's process is running.
    running: Option<RunningReplica>,
    /// The state that the replica's last process left behind.
    saved_state: ClusterState,
    applied_index: u64,
}

struct RunningReplica {
    env: Env,
    shared_state: Arc<SharedState>,
    boot_id: u64,
    /// Scheduled applies, as (time, index).
    scheduled_applies: VecDeque<(Duration, u64)>,
    /// The leader known to this replica, and the time of the last contact with it.
    leader: Option<ReplicaId>,
    leader_contact_at: Duration,
}

impl ModelLog {
    /// `simulator_env` survives host crashes. `voters` is the initial membership; a voter takes part whenever it is
    /// running.
    pub fn new(
        simulator_env: &Env,
        rng: SimRng,
        timings: ModelTimings,
        (voters, is_reachable): (BTreeMap<ReplicaId, HostId>, ReachabilityFn),
    ) -> Self {
        let replicas =
            voters.iter().map(|(id, host)| (*id, ModelReplicaState::new(host.clone()))).collect();
        let model = ModelState {
            rng,
            timings,
            is_reachable,
            base: ClusterState::new(),
            entries: VecDeque::new(),
            pending: VecDeque::new(),
            term: 0,
            leader: None,
            election_at: None,
            replicas,
            voters: voters.into_keys().collect(),
            next_tick: Duration::ZERO,
            n_boots: 0,
        };
        let model = Arc::new(Mutex::new(model));
        let log = Self { env: simulator_env.clone(), model, wakeup: Arc::default() };
        simulator_env.spawn(Executor::Raft, log.clone().run());
        log
    }

    /// Starts a replica's process from its previously saved state. An unknown replica becomes a learner.
    pub fn start(
        &self,
        (id, host): (ReplicaId, &HostId),
        env: &Env,
        observer: Option<Arc<dyn ApplyObserver>>,
    ) -> ModelReplica {
        let now = self.env.monotonic();
        let mut model = self.lock();
        model.n_boots += 1;
        let boot_id = model.n_boots;
        model.stop(id);
        let replica =
            model.replicas.entry(id).or_insert_with(|| ModelReplicaState::new(host.clone()));
        let shared_state =
            SharedState::with_observer(std::mem::take(&mut replica.saved_state), observer);
        let running = RunningReplica {
            env: env.clone(),
            shared_state: shared_state.clone(),
            boot_id,
            scheduled_applies: VecDeque::new(),
            leader: None,
            leader_contact_at: now,
        };
        replica.running = Some(running);
        drop(model);
        ModelReplica::new(self.clone(), (id, boot_id), env.clone(), shared_state)
    }

    /// Stops a replica's process.
    pub fn stop(&self, id: ReplicaId) {
        self.lock().stop(id);
    }

    fn lock(&self) -> MutexGuard<'_, ModelState> {
        self.model.lock()
    }

    async fn run(self) {
        loop {
            let now = self.env.monotonic();
            let next = {
                let mut model = self.lock();
                model.step(now);
                model.next_wakeup()
            };
            tokio::select! {
                biased;
                () = self.wakeup.notified() => {}
                () = self.env.clock.sleep_until(next) => {}
            }
        }
    }
}

impl ModelReplicaState {
    fn new(host: HostId) -> Self {
        Self { host, running: None, saved_state: ClusterState::new(), applied_index: 0 }
    }
}

impl ModelState {
    fn last_index(&self) -> u64 {
        self.base.applied_index() + self.entries.len() as u64
    }

    fn stop(&mut self, id: ReplicaId) {
        let Some(replica) = self.replicas.get_mut(&id) else { return };
        if let Some(running) = replica.running.take() {
            replica.saved_state = running.shared_state.read().clone();
        }
    }

    /// Returns the leader, if its process is still running.
    fn live_leader(&self) -> Option<ReplicaId> {
        let leader = self.leader.as_ref()?;
        let running = self.replicas.get(&leader.id)?.running.as_ref()?;
        (running.boot_id == leader.boot_id).then_some(leader.id)
    }

    /// Returns the leader, if it has a quorum.
    fn leader_with_quorum(&self) -> Option<ReplicaId> {
        self.live_leader().filter(|it| self.has_quorum(*it))
    }

    fn next_wakeup(&self) -> Duration {
        let commits = self.pending.front().map(|it| it.commit_at);
        let running_replicas = self.replicas.values().filter_map(|it| it.running.as_ref());
        let applies = running_replicas.filter_map(|it| it.scheduled_applies.front()).map(|it| it.0);
        // An entry that cannot be committed now is checked again at the next tick.
        let commits = commits.filter(|_| self.leader_with_quorum().is_some());
        applies.chain(commits).chain([self.next_tick]).min().unwrap_or(self.next_tick)
    }

    fn step(&mut self, now: Duration) {
        if now >= self.next_tick {
            self.next_tick = now + TICK_INTERVAL;
            self.tick(now);
        }
        self.commit_due(now);
        self.apply_due(now);
    }

    // Connectivity.

    fn is_up(&self, id: ReplicaId) -> bool {
        self.replicas.get(&id).is_some_and(|it| it.running.is_some())
    }

    fn can_reach(&self, from: ReplicaId, to: ReplicaId) -> bool {
        let host = |id| self.replicas.get(&id).map(|it: &ModelReplicaState| &it.host);
        from == to
            || host(from).zip(host(to)).is_some_and(|(from, to)| (self.is_reachable)(from, to))
    }

    fn are_connected(&self, one: ReplicaId, other: ReplicaId) -> bool {
        self.is_up(one)
            && self.is_up(other)
            && self.can_reach(one, other)
            && self.can_reach(other, one)
    }

    fn has_quorum(&self, id: ReplicaId) -> bool {
        let n_connected = self.voters.iter().filter(|it| self.are_connected(id, **it)).count();
        n_connected * 2 > self.voters.len()
    }

    // Leadership.

    fn tick(&mut self, now: Duration) {
        self.check_leader(now);
        if self.leader.is_none() && self.election_at.is_none_or(|at| now >= at) {
            self.elect(now);
        }
        let leader = self.live_leader();
        let ids: Vec<ReplicaId> = self.replicas.keys().copied().collect();
        for id in ids {
            let is_connected = leader.is_some_and(|it| self.are_connected(it, id));
            let last_index = self.last_index();
            let election_timeout = self.timings.election_delay.max;
            let arrives_at = now + self.timings.network_latency.sample(&self.rng);
            let Some(running) = self.replicas.get_mut(&id).and_then(|it| it.running.as_mut())
            else {
                continue;
            };
            if is_connected {
                (running.leader, running.leader_contact_at) = (leader, now);
                let scheduled_index = running.scheduled_applies.back().map(|it| it.1);
                let scheduled_index =
                    scheduled_index.unwrap_or_else(|| running.shared_state.read().applied_index());
                if scheduled_index < last_index {
                    running.scheduled_applies.push_back((arrives_at, last_index));
                }
            } else if now.saturating_sub(running.leader_contact_at) > election_timeout {
                running.leader = None;
            }
            if leader != Some(id) {
                running
                    .shared_state
                    .set_leadership(LeadershipState { leader: running.leader, local_epoch: None });
            }
        }
        self.publish_leadership();
    }

    /// A leader without a quorum stops acting, and is replaced after the election timeout.
    fn check_leader(&mut self, now: Duration) {
        let has_quorum = self.leader_with_quorum().is_some();
        let Some(no_quorum_since) = self.leader.as_ref().map(|it| it.no_quorum_since) else {
            return;
        };
        let delay = self.timings.election_delay.sample(&self.rng);
        let Some(leader) = &mut self.leader else { return };
        match (has_quorum, no_quorum_since) {
            (true, _) => {
                leader.no_quorum_since = None;
                self.election_at = None;
            }
            (false, None) => {
                leader.no_quorum_since = Some(now);
                self.election_at = Some(now + delay);
            }
            (false, Some(_)) if self.election_at.is_some_and(|at| now >= at) => self.elect(now),
            (false, Some(_)) => {}
        }
    }

    fn elect(&mut self, now: Duration) {
        let is_electable = |id: &&ReplicaId| self.is_up(**id) && self.has_quorum(**id);
        let candidates: Vec<ReplicaId> = self.voters.iter().filter(is_electable).copied().collect();
        if candidates.is_empty() {
            return;
        }
        let nth = self.rng.below(candidates.len() as u64);
        let winner = candidates[usize::try_from(nth).unwrap_or(0)];
        // The new leader has a random prefix of the old leader's replicated entries.
        let n_replicated = self.pending.iter().take_while(|it| it.is_replicated).count() as u64;
        let n_surviving = usize::try_from(self.rng.below(n_replicated + 1)).unwrap_or(0);
        self.pending.truncate(n_surviving);
        for it in &mut self.pending {
            it.reply = None; // The old leader's clients get no response.
            it.commit_at = now;
        }
        self.become_leader(winner, now);
    }

    fn become_leader(&mut self, id: ReplicaId, now: Duration) {
        self.term += 1;
        self.election_at = None;
        self.replay(id, self.last_index());
        let Some(running) = self.replicas.get_mut(&id).and_then(|it| it.running.as_mut()) else {
            return;
        };
        self.leader = Some(ModelLeader {
            id,
            boot_id: running.boot_id,
            leader_epoch: None,
            no_quorum_since: None,
        });
        running.scheduled_applies.clear();
        (running.leader, running.leader_contact_at) = (Some(id), now);
        let (wall, level) = (running.env.wall(), running.shared_state.read().feature_level());
        if level == 0 {
            let set_level = Command::SetFeatureLevel { now: wall, level: FEATURE_LEVEL_MAX };
            self.append(ModelPayload::Command(set_level), now, None);
        }
        self.append(
            ModelPayload::Command(Command::BeginLeaderEpoch { now: wall, leader: id }),
            now,
            None,
        );
    }

    /// Publishes the leadership state to the leader's `SharedState`.
    fn publish_leadership(&self) {
        let Some(leader) = self.leader.as_ref().filter(|_| self.live_leader().is_some()) else {
            return;
        };
        let Some(running) = self.replicas.get(&leader.id).and_then(|it| it.running.as_ref()) else {
            return;
        };
        let no_quorum_for = leader.no_quorum_since.map(|it| self.next_tick.saturating_sub(it));
        let own_epoch = leader
            .leader_epoch
            .filter(|_| no_quorum_for.is_none_or(|it| it < self.timings.lease_duration));
        running
            .shared_state
            .set_leadership(LeadershipState { leader: Some(leader.id), local_epoch: own_epoch });
    }

    // Entries.

    /// Appends an entry on the leader.
    fn append(
        &mut self,
        payload: ModelPayload,
        now: Duration,
        reply: Option<oneshot::Sender<CommandOutcome>>,
    ) {
        let Some(id) = self.leader.as_ref().map(|it| it.id) else { return };
        let round_trip = self.timings.network_latency.sample(&self.rng)
            + self.timings.network_latency.sample(&self.rng);
        let synced_at = now + self.timings.sync_time.sample(&self.rng) + round_trip;
        let commit_at = self.pending.back().map_or(synced_at, |it| it.commit_at.max(synced_at));
        let is_replicated = self.voters.iter().any(|it| *it != id && self.are_connected(id, *it));
        self.pending.push_back(PendingEntry { payload, commit_at, is_replicated, reply });
    }

    fn commit_due(&mut self, now: Duration) {
        while self.pending.front().is_some_and(|it| it.commit_at <= now)
            && let Some(id) = self.leader_with_quorum()
            && let Some(pending) = self.pending.pop_front()
        {
            self.commit(id, pending, now);
        }
    }

    fn commit(&mut self, leader: ReplicaId, pending: PendingEntry, now: Duration) {
        let command = match pending.payload {
            ModelPayload::Command(command) => Some(command),
            ModelPayload::SetVoters(voters) => {
                self.voters = voters;
                None
            }
            ModelPayload::AddLearner(id, host) => {
                self.replicas.entry(id).or_insert_with(|| ModelReplicaState::new(host));
                None
            }
            ModelPayload::Remove(id) => {
                self.replicas.remove(&id);
                None
            }
        };
        self.entries.push_back(command);
        let index = self.last_index();
        let outcome = self.apply_next(leader, index);
        if let Some(CommandOutcome::LeaderEpochStarted(leader_epoch)) = outcome
            && let Some(it) = &mut self.leader
        {
            it.leader_epoch = Some(leader_epoch);
            self.publish_leadership();
        }
        // A membership change has no outcome, so send a placeholder to signal completion.
        if let Some(reply) = pending.reply {
            let _ = reply.send(outcome.unwrap_or(CommandOutcome::FeatureLevel(0)));
        }
        self.replicate(leader, index, now);
        self.compact_entries(leader);
    }

    /// Schedules the followers to apply the entry, each after its own delay.
    fn replicate(&mut self, leader: ReplicaId, index: u64, now: Duration) {
        let ids: Vec<ReplicaId> =
            self.replicas.keys().copied().filter(|it| *it != leader).collect();
        for id in ids {
            if !self.are_connected(leader, id) {
                continue;
            }
            let delay = self.timings.network_latency.sample(&self.rng)
                + self.timings.apply_delay.sample(&self.rng);
            let Some(running) = self.replicas.get_mut(&id).and_then(|it| it.running.as_mut())
            else {
                continue;
            };
            let at =
                running.scheduled_applies.back().map_or(now + delay, |it| it.0.max(now + delay));
            running.scheduled_applies.push_back((at, index));
        }
    }

    fn apply_due(&mut self, now: Duration) {
        let ids: Vec<ReplicaId> = self.replicas.keys().copied().collect();
        for id in ids {
            let mut target = None;
            let Some(running) = self.replicas.get_mut(&id).and_then(|it| it.running.as_mut())
            else {
                continue;
            };
            while running.scheduled_applies.front().is_some_and(|it| it.0 <= now) {
                target = running.scheduled_applies.pop_front().map(|it| it.1);
            }
            if let Some(target) = target {
                self.replay(id, target.min(self.last_index()));
            }
        }
    }

    /// Advances a running replica to `target`. Uses a snapshot if the entries are gone, or at random.
    fn replay(&mut self, id: ReplicaId, target: u64) {
        let Some(running) = self.replicas.get(&id).and_then(|it| it.running.as_ref()) else {
            return;
        };
        let shared_state = running.shared_state.clone();
        let (applied, n_objects) = {
            let state = shared_state.read();
            (state.applied_index(), state.n_objects())
        };
        let snapshot_threshold = SNAPSHOT_LAG_MIN.max(n_objects / OBJECTS_PER_ENTRY);
        let use_snapshot =
            target.saturating_sub(applied) >= snapshot_threshold && self.rng.percent_chance(20);
        if applied < self.base.applied_index() {
            shared_state.install(self.base.clone());
        } else if use_snapshot && let Some(state) = self.leader_state(target) {
            shared_state.install(state);
        }
        let from = shared_state.read().applied_index();
        for index in from + 1..=target {
            self.apply_next(id, index);
        }
        if let Some(replica) = self.replicas.get_mut(&id) {
            replica.applied_index = replica.applied_index.max(target);
        }
    }

    /// Returns the leader's state, if it is not past `target`.
    fn leader_state(&self, target: u64) -> Option<ClusterState> {
        let leader = self.leader.as_ref()?.id;
        let state = self.replicas.get(&leader)?.running.as_ref()?.shared_state.read();
        (state.applied_index() <= target).then(|| state.clone())
    }

    fn apply_next(&mut self, id: ReplicaId, index: u64) -> Option<CommandOutcome> {
        let nth = usize::try_from(index - self.base.applied_index() - 1).ok()?;
        let command = self.entries.get(nth)?.clone();
        let replica = self.replicas.get_mut(&id)?;
        replica.applied_index = replica.applied_index.max(index);
        let shared_state = &replica.running.as_ref()?.shared_state;
        match command {
            Some(command) => Some(shared_state.apply(index, command).outcome),
            None => {
                shared_state.skip(index);
                None
            }
        }
    }

    fn compact_entries(&mut self, leader: ReplicaId) {
        if self.entries.len() <= ENTRIES_MAX {
            return;
        }
        if let Some(running) = self.replicas.get(&leader).and_then(|it| it.running.as_ref()) {
            self.base = running.shared_state.read().clone();
            self.entries.clear();
        }
    }
}
