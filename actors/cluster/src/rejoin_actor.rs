//! Runs the `rejoin` protocol on every control host. It polls the other control hosts for a later restore epoch,
//! requests a new replica if this host's disk was rolled back, and serves the same requests from others.
//!
//! It polls continuously, not only after a failure, because hosts that were not restored keep a quorum of their own.
//!
//! The restore epoch is a number that increases when the cluster is restored from a backup or recovered from a lost
//! quorum. A recovered host is one on which `kactor recover` has started a new cluster from the local data.

use std::sync::Arc;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::cluster::{
    Rejoin, RejoinAssignment, RejoinError, RejoinReply, ReplaceReplica,
};
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::time::Deadline;
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation, Timestamp};
use kactor_runtime::prelude::*;
use kactor_runtime::{MessageOrigin, report};

use crate::host::{HostRecord, control_peers};
use crate::hosts_actor::HostInfo;
use crate::join_policy::JoinRejection;
use crate::records::{ClusterRecords, RecordError};
use crate::rejoin::{
    RequesterState, ResponderState, accept_rejoin, accept_replacement, check_rejoin,
    check_replacement, is_later_cluster,
};

/// The actor's registry name.
pub const REJOIN: &str = "rejoin";
/// How often the other control hosts are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How often to check for new connections between polls.
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for confirming this host's own quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
/// Replaces `QUORUM_TIMEOUT` once this host knows of a recovered host. This host then gives up its store if it finds no
/// quorum, so a stall or an election must not be mistaken for a lost quorum. Writes are fenced meanwhile.
const FENCED_QUORUM_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum number of requests handled concurrently.
const IN_FLIGHT_MAX: usize = 16;

type AssignmentCallback = dyn Fn(&HostId, RejoinAssignment) + Send + Sync;
type RejoinFailureCallback = dyn Fn(Option<&str>) + Send + Sync;

/// The local host's state and callbacks.
#[derive(Clone)]
pub struct RejoinCallbacks {
    pub info: Arc<dyn Fn() -> HostInfo + Send + Sync>,
    /// Returns the control hosts that are currently connected. This comes from the transport, not the store: without a
    /// quorum the store may list no hosts, because Raft log entries are only applied once a leader reports them
    /// committed.
    pub connected_hosts: Arc<dyn Fn() -> Vec<HostId> + Send + Sync>,
    /// Returns this host's replica ID if the replica can no longer participate because its disk was rolled back.
    pub retired_replica: Arc<dyn Fn() -> Option<ReplicaId> + Send + Sync>,
    /// SHA-256 of the cluster's keys.
    pub keys_hash: [u8; 32],
    pub pod_cidr: String,
    pub service_cidr: String,
    /// Called with the responding host and the new assignment. This host then shuts down.
    pub on_assigned: Arc<AssignmentCallback>,
    /// Called after each poll with the reason, if any, why this host cannot join the restored or recovered cluster.
    pub on_failure: Arc<RejoinFailureCallback>,
}

pub struct RejoinActor {
    system: ActorSystem,
    records: ClusterRecords,
    hooks: RejoinCallbacks,
    /// The control hosts that were connected at the last check.
    connected_hosts: Vec<HostId>,
    n_in_flight: usize,
    n_readmitted: u64,
    last_rejection: Option<String>,
    /// Why this host cannot join the restored or recovered cluster.
    last_failure: Option<String>,
}

/// The result of polling the other control hosts.
enum PollOutcome {
    NoChange,
    Assigned(HostId, RejoinAssignment),
    Failed(String),
}

impl RejoinActor {
    pub fn new(system: ActorSystem, records: ClusterRecords, hooks: RejoinCallbacks) -> Self {
        let (last_rejection, last_failure) = (None, None);
        let (connected_hosts, n_in_flight, n_readmitted) = (Vec::new(), 0, 0);
        Self {
            system,
            records,
            hooks,
            connected_hosts,
            n_in_flight,
            n_readmitted,
            last_rejection,
            last_failure,
        }
    }

    fn poll_peers(&mut self, ctx: &mut Context<Self>) {
        let (system, records) = (self.system.clone(), self.records.clone());
        let (hooks, mut connected_hosts) = (self.hooks.clone(), self.connected_hosts.clone());
        let future = async move {
            let outcome =
                match poll_new_connections(&system, &records, &hooks, &mut connected_hosts).await {
                    Some(assigned) => assigned,
                    None => poll_once(&system, &records, &hooks).await,
                };
            (outcome, connected_hosts)
        };
        ctx.spawn(future.into_actor(self).map(|(outcome, connected_hosts), actor, ctx| {
            actor.connected_hosts = connected_hosts;
            let failure = match outcome {
                PollOutcome::NoChange => None,
                PollOutcome::Failed(reason) => Some(reason),
                PollOutcome::Assigned(host, assignment) => {
                    return (actor.hooks.on_assigned)(&host, assignment);
                }
            };
            (actor.hooks.on_failure)(failure.as_deref());
            report::attempt("failed to rejoin", failure.as_ref());
            actor.last_failure = failure;
            actor.poll_peers(ctx);
        }));
    }
}

/// Waits until the next poll is due, and meanwhile queries each host as soon as it connects.
///
/// The query claims that this host has a quorum, without checking, because this host may be about to win an election. A
/// recovered host rejects such a query with `StillHasQuorum`, which makes this host fence writes before it acknowledges
/// any. The next poll reports the real quorum state. Returns `Some` only if this host was assigned a new replica.
async fn poll_new_connections(
    system: &ActorSystem,
    records: &ClusterRecords,
    hooks: &RejoinCallbacks,
    connected_hosts: &mut Vec<HostId>,
) -> Option<PollOutcome> {
    let next_poll_at = system.env().monotonic() + POLL_INTERVAL;
    while system.env().monotonic() < next_poll_at {
        system.env().sleep(CONNECTION_CHECK_INTERVAL).await;
        let previously_connected = std::mem::replace(connected_hosts, (hooks.connected_hosts)());
        let newly_connected: Vec<HostId> = connected_hosts
            .iter()
            .filter(|it| !previously_connected.contains(it))
            .cloned()
            .collect();
        if newly_connected.is_empty() {
            continue;
        }
        if let assigned @ PollOutcome::Assigned(..) =
            request_rejoin(system, records, hooks, &newly_connected, None).await
        {
            return Some(assigned);
        }
    }
    None
}

async fn poll_once(
    system: &ActorSystem,
    records: &ClusterRecords,
    hooks: &RejoinCallbacks,
) -> PollOutcome {
    let others = (hooks.connected_hosts)();
    if others.is_empty() {
        return PollOutcome::NoChange;
    }
    let replaced = match (hooks.retired_replica)() {
        Some(replica) => request_replacement(system, records, hooks, (&others, replica)).await,
        None => PollOutcome::NoChange,
    };
    if let PollOutcome::Assigned(..) = replaced {
        return replaced;
    }
    // If the recovered host is the only connected one, there is no quorum to wait for.
    let may_lose_store = records.split_brain().is_fenced() && others.len() > 1;
    let timeout = if may_lose_store { FENCED_QUORUM_TIMEOUT } else { QUORUM_TIMEOUT };
    let has_quorum = records.split_brain().is_waiting_for_admin()
        || records.store().read_index(system.deadline(timeout)).await.is_ok();
    match request_rejoin(system, records, hooks, &others, Some(has_quorum)).await {
        PollOutcome::NoChange => replaced,
        outcome => outcome,
    }
}

/// Sends a request to another host's `rejoin` actor.
async fn send_request<M: ActorMessage>(
    system: &ActorSystem,
    host: &HostId,
    request: M,
) -> Result<M::Reply, Rejection> {
    let name = ActorName::new(REJOIN).expect("the actor name is valid");
    let address = ActorAddress { host: host.clone(), name, incarnation: Incarnation(0) };
    system.remote_request_sender::<M>(address).ask(request, system.deadline(REQUEST_TIMEOUT)).await
}

/// Requests a new replica to replace the one whose disk was rolled back.
async fn request_replacement(
    system: &ActorSystem,
    records: &ClusterRecords,
    hooks: &RejoinCallbacks,
    (others, replica): (&[HostId], ReplicaId),
) -> PollOutcome {
    let info = (hooks.info)();
    let request = ReplaceReplica {
        host: system.host().clone(),
        cluster: records.cluster().to_owned(),
        replica,
        address: info.address.to_string(),
        version: info.version,
        feature_level: info.feature_level,
        started_at: info.started_at,
    };
    let epoch = records.store().shared_state().read().restore_epoch();
    let requester = RequesterState {
        cluster: records.cluster(),
        restore_epoch: epoch,
        keys_hash: &hooks.keys_hash,
    };
    let mut failure = None;
    for host in others {
        let reason = match send_request(system, host, request.clone()).await {
            Ok(Ok(assignment)) => match accept_replacement(&assignment, requester) {
                Ok(()) => return PollOutcome::Assigned(host.clone(), assignment),
                Err(error) => error.to_string(),
            },
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        failure = Some(format!("{host}: {reason}"));
    }
    failure.map_or(PollOutcome::NoChange, PollOutcome::Failed)
}

/// Asks the other hosts whether they are in a later restore epoch. `has_quorum` is `None` if not known yet.
async fn request_rejoin(
    system: &ActorSystem,
    records: &ClusterRecords,
    hooks: &RejoinCallbacks,
    others: &[HostId],
    has_quorum: Option<bool>,
) -> PollOutcome {
    let epoch = records.store().shared_state().read().restore_epoch();
    let info = (hooks.info)();
    let request = Rejoin {
        host: system.host().clone(),
        cluster: records.cluster().to_owned(),
        epoch,
        has_quorum: has_quorum.unwrap_or(true),
        address: info.address.to_string(),
        version: info.version,
        feature_level: info.feature_level,
        started_at: info.started_at,
    };
    let mut failure = None;
    for host in others {
        // Unreachable hosts are handled elsewhere.
        let Ok(response) = send_request(system, host, request.clone()).await else { continue };
        let split_brain = records.split_brain();
        split_brain.record_response(host, &response, records.cluster(), has_quorum == Some(true));
        match response {
            Ok(RejoinReply::Join(assignment)) => {
                let requester = RequesterState {
                    cluster: records.cluster(),
                    restore_epoch: epoch,
                    keys_hash: &hooks.keys_hash,
                };
                match accept_rejoin(&assignment, requester) {
                    Ok(()) => return PollOutcome::Assigned(host.clone(), assignment),
                    Err(reason) => failure = Some(format!("{host}: {reason}")),
                }
            }
            Ok(RejoinReply::Stay) => {}
            Err(RejoinError::StillHasQuorum | RejoinError::EpochConflict { .. }) => {
                failure = split_brain.advice(system.host(), system.env().monotonic()).or(failure);
            }
            Err(error) => failure = Some(format!("{host}: {error}")),
        }
    }
    failure.map_or(PollOutcome::NoChange, PollOutcome::Failed)
}

fn unavailable(reason: impl ToString) -> RejoinError {
    RejoinError::Unavailable { reason: reason.to_string() }
}

async fn handle_rejoin(
    records: &ClusterRecords,
    hooks: &RejoinCallbacks,
    (from, request): (HostId, Rejoin),
    deadline: Deadline,
) -> Result<RejoinReply, RejoinError> {
    if !is_later_cluster(
        &request,
        records.cluster(),
        records.store().shared_state().read().restore_epoch(),
    ) {
        return Ok(RejoinReply::Stay);
    }
    // A host without a quorum must not admit others into its cluster.
    records.store().read_index(deadline).await.map_err(unavailable)?;
    let record = records.find_host(&from).map_err(unavailable)?;
    if record.as_ref().is_some_and(|it| !it.is_control()) {
        records.promoted_workers().record_request(&from, records.store().env().monotonic());
    }
    check_rejoin(&request, &from, responder_state(records, record.as_ref())?)?;
    let info = (request.address, request.version, request.feature_level, request.started_at);
    assign_replica(records, hooks, (&from, info), deadline).await.map(RejoinReply::Join)
}

async fn handle_replace(
    records: &ClusterRecords,
    hooks: &RejoinCallbacks,
    (from, request): (HostId, ReplaceReplica),
    deadline: Deadline,
) -> Result<RejoinAssignment, RejoinError> {
    records.store().read_index(deadline).await.map_err(unavailable)?;
    let record = records.find_host(&from).map_err(unavailable)?;
    check_replacement(&request, &from, responder_state(records, record.as_ref())?)?;
    let info = (request.address, request.version, request.feature_level, request.started_at);
    assign_replica(records, hooks, (&from, info), deadline).await
}

fn responder_state<'a>(
    records: &'a ClusterRecords,
    record: Option<&'a HostRecord>,
) -> Result<ResponderState<'a>, RejoinError> {
    let (epoch, level) = {
        let state = records.store().shared_state().read();
        (state.restore_epoch(), state.feature_level())
    };
    let origin = records.origin().map_err(unavailable)?.map(|it| it.kind);
    Ok(ResponderState {
        cluster: records.cluster(),
        restore_epoch: epoch,
        origin,
        feature_level: level,
        record,
    })
}

/// Assigns the host a new replica and returns what it needs to rejoin.
async fn assign_replica(
    records: &ClusterRecords,
    hooks: &RejoinCallbacks,
    (from, (address, version, level, started_at)): (&HostId, (String, String, u32, Timestamp)),
    deadline: Deadline,
) -> Result<RejoinAssignment, RejoinError> {
    let address = address
        .parse()
        .map_err(|_| RejoinError::Rejected { reason: format!("invalid address {address}") })?;
    let info = HostInfo { address, version, feature_level: level, started_at };
    let result = records.readmit(from, &info, deadline).await;
    let replica = result.map_err(|error| match error {
        RecordError::Invalid { .. } => RejoinError::Unknown,
        RecordError::Rejected(JoinRejection::TooOld { cluster, ours, .. }) => {
            RejoinError::TooOld { cluster, ours }
        }
        error => unavailable(error),
    })?;
    let epoch = records.store().shared_state().read().restore_epoch();
    Ok(RejoinAssignment {
        cluster: records.cluster().to_owned(),
        epoch,
        replica,
        peers: control_peers(&records.hosts(), records.cluster()),
        pod_cidr: hooks.pod_cidr.clone(),
        service_cidr: hooks.service_cidr.clone(),
        keys_hash: hooks.keys_hash,
    })
}

impl Actor for RejoinActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.poll_peers(ctx);
    }
}

impl RejoinActor {
    /// Handles a request concurrently with others. `get_assignment` extracts the assignment from the response.
    fn spawn_handler<M, T, F>(
        &mut self,
        ctx: &mut Context<Self>,
        ask: Ask<M>,
        get_assignment: AssignmentGetter<T>,
        handler: F,
    ) where
        M: ActorMessage<Reply = Result<T, RejoinError>>,
        F: AsyncFnOnce(ClusterRecords, RejoinCallbacks, (HostId, M), Deadline) -> M::Reply
            + 'static,
        T: 'static,
    {
        let Ask { body, trace_context, deadline, reply } = ask;
        let from = match &trace_context.from {
            MessageOrigin::Peer { host, .. } => host.clone(),
            MessageOrigin::Local(_) => self.system.host().clone(),
        };
        if self.n_in_flight == IN_FLIGHT_MAX {
            return reply.reply(Err(unavailable("too many concurrent rejoin requests")));
        }
        self.n_in_flight += 1;
        let (records, hooks) = (self.records.clone(), self.hooks.clone());
        let sender = from.clone();
        let future = trace_context
            .propagate(async move { handler(records, hooks, (from, body), deadline).await });
        ctx.spawn(future.into_actor(self).map(move |response, actor, _| {
            actor.n_in_flight -= 1;
            match response.as_ref().map(get_assignment) {
                Ok(Some(RejoinAssignment { replica, .. })) => {
                    tracing::info!(
                        host = %sender,
                        replica = replica.0,
                        "allowed a host to rejoin the cluster as a new Raft replica"
                    );
                    actor.n_readmitted += 1;
                }
                Ok(None) => {}
                Err(error) => actor.last_rejection = Some(format!("{sender}: {error}")),
            }
            reply.reply(response);
        }));
    }
}

/// Extracts the new assignment from a response, if it has one.
type AssignmentGetter<T> = fn(&T) -> Option<&RejoinAssignment>;

fn rejoin_assignment(reply: &RejoinReply) -> Option<&RejoinAssignment> {
    match reply {
        RejoinReply::Join(assignment) => Some(assignment),
        RejoinReply::Stay => None,
    }
}

impl Handler<Ask<Rejoin>> for RejoinActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<Rejoin>, ctx: &mut Context<Self>) {
        self.spawn_handler(
            ctx,
            ask,
            rejoin_assignment,
            async |records, hooks, request, deadline| {
                let from = request.0.clone();
                let reply = handle_rejoin(&records, &hooks, request, deadline).await;
                records.split_brain().record_request(
                    &from,
                    &reply,
                    records.store().env().monotonic(),
                );
                reply
            },
        );
    }
}

impl Handler<Ask<ReplaceReplica>> for RejoinActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ReplaceReplica>, ctx: &mut Context<Self>) {
        self.spawn_handler(
            ctx,
            ask,
            |assignment: &RejoinAssignment| Some(assignment),
            async |records, hooks, request, deadline| {
                handle_replace(&records, &hooks, request, deadline).await
            },
        );
    }
}

impl Inspect for RejoinActor {
    const KIND: &'static str = "Rejoin";

    fn state(&self) -> Value {
        json!({
            "epoch": self.records.store().shared_state().read().restore_epoch(),
            // How the current restore epoch started.
            "began": self.records.origin().ok().flatten(),
            // The number of hosts that were readmitted.
            "let_in": self.n_readmitted,
            "last_refusal": self.last_rejection,
            "last_failure": self.last_failure,
        })
    }
}
