//! The store actor. It handles proposals from other hosts, is supervised and inspectable, and is the last actor to
//! stop.
//!
//! Local code uses the `Store` handle, which reaches the log without a mailbox. The actor adds a registry name, state
//! for `inspect`, the leader's maintenance task, and an orderly shutdown. After a panic it restarts with the same
//! replica; only a host shutdown stops the replica.
//!
//! It runs on the Raft executor, so that a forwarded request does not wait behind controllers or wake another thread.

use std::sync::Arc;

use kactor_protocol::raft::{BatchReply, CompareStates, ProposeBatch, ReadIndex};
use kactor_protocol::store::{Propose, ProposeError};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::work::ActorWork;
use kactor_runtime::{ActorStartError, LocalTaskSet, MessageOrigin};
use kactor_store::CompactionPolicy;
use tokio::sync::Semaphore;

use crate::replica::Replica;
use crate::report::build_report;

/// The actor's registry name.
pub const STORE: &str = "store";
/// Maximum number of in-flight requests from other hosts. Further ones are rejected as overloaded.
const IN_FLIGHT_MAX: usize = 1024;
/// The same limit for the proposals in all batches.
const BATCHED_IN_FLIGHT_MAX: usize = 1024;

pub struct StoreActor {
    replica: Arc<Replica>,
    requests: LocalTaskSet,
    batched_proposals: Arc<Semaphore>,
    shutdown: ShutdownState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShutdownState {
    NotStarted,
    InProgress,
    Finished,
}

impl StoreActor {
    pub fn new(replica: Arc<Replica>) -> Self {
        Self {
            replica,
            requests: LocalTaskSet::default(),
            batched_proposals: Arc::new(Semaphore::new(BATCHED_IN_FLIGHT_MAX)),
            shutdown: ShutdownState::NotStarted,
        }
    }

    fn record_sender(&self, origin: &MessageOrigin) {
        if let MessageOrigin::Peer { host, .. } = origin {
            let log = self.replica.log();
            log.forwarding_hosts.awaiting_commits.record(host.as_str(), log.env.monotonic());
        }
    }
}

/// Starts the actor under supervision and exposes it to other control hosts. It stops last and shuts the replica down.
pub fn start(
    system: &ActorSystem,
    replica: &Arc<Replica>,
) -> Result<ActorRef<StoreActor>, ActorStartError> {
    let replica = replica.clone();
    let child = ChildSpec::new(STORE, Executor::Raft).stop_order(StopOrder::Last);
    let actor = system.start(child, move || StoreActor::new(replica.clone()))?;
    actor
        .accept_remote_asks::<Propose>()
        .accept_remote_asks::<ProposeBatch>()
        .accept_remote_asks::<ReadIndex>()
        .accept_remote_asks::<CompareStates>();
    Ok(actor)
}

impl Actor for StoreActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let replica = self.replica.clone();
        let work = async move { replica.run_maintenance(CompactionPolicy::default()).await };
        ctx.spawn(work.into_actor(self));
        ctx.spawn(self.requests.driver().into_actor(self));
    }

    /// Keeps running until Raft has stopped, so that waiting for this actor also waits for Raft.
    fn stopping(&mut self, ctx: &mut Context<Self>) -> Running {
        match self.shutdown {
            ShutdownState::Finished => return Running::Stop,
            ShutdownState::InProgress => {}
            ShutdownState::NotStarted => {
                self.shutdown = ShutdownState::InProgress;
                let replica = self.replica.clone();
                let stop_replica = async move { replica.shutdown().await };
                ctx.spawn(stop_replica.into_actor(self).map(|(), actor, ctx| {
                    actor.shutdown = ShutdownState::Finished;
                    ctx.stop();
                }));
            }
        }
        Running::Continue
    }
}

impl Inspect for StoreActor {
    const KIND: &'static str = "Store";
    const REPORTS_WORK: bool = true;

    fn work(&self) -> ActorWork {
        let log = &self.replica.log;
        let syncs = log.writer.stats.recent_syncs(log.env.monotonic());
        ActorWork { disk_syncs: Some(syncs), ..ActorWork::default() }
    }

    fn state(&self) -> kactor_json::Value {
        kactor_json::json!(build_report(self.replica.store()))
    }
}

impl Handler<Ask<Propose>> for StoreActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<Propose>, _: &mut Context<Self>) {
        let Ask { body, trace_context, deadline, reply } = ask;
        annotate(format!("{} writes", body.writes.len()));
        if self.requests.n_running() == IN_FLIGHT_MAX {
            return reply.reply(Err(ProposeError::Overloaded));
        }
        self.record_sender(&trace_context.from);
        // A forwarded proposal is never forwarded again: a follower returns `NotLeader`.
        let is_forwarded = matches!(trace_context.from, MessageOrigin::Peer { .. });
        let replica = self.replica.clone();
        let proposed = trace_context.propagate(async move {
            match is_forwarded {
                true => replica.propose_locally(body, deadline).await,
                false => replica.store().propose(body, deadline).await,
            }
        });
        self.requests.spawn(async move { reply.reply(proposed.await) });
    }
}

impl Handler<Ask<ProposeBatch>> for StoreActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ProposeBatch>, _: &mut Context<Self>) {
        let Ask { body, trace_context, deadline, reply } = ask;
        let n_proposals = body.proposals.len();
        annotate(format!("{n_proposals} transactions"));
        let n_permits = u32::try_from(n_proposals).unwrap_or(u32::MAX);
        let permits = self.batched_proposals.clone().try_acquire_many_owned(n_permits);
        if permits.is_err() || self.requests.n_running() == IN_FLIGHT_MAX {
            let results = vec![Err(ProposeError::Overloaded); n_proposals];
            return reply.reply(BatchReply { results, committed: None });
        }
        let log = self.replica.log().clone();
        if let MessageOrigin::Peer { host, .. } = &trace_context.from {
            log.forwarding_hosts.awaiting_entries.record(host.as_str(), log.env.monotonic());
        }
        self.requests.spawn(trace_context.propagate(async move {
            reply.reply(log.append_batch(body, deadline).await);
            drop(permits);
        }));
    }
}

impl Handler<Ask<ReadIndex>> for StoreActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ReadIndex>, _: &mut Context<Self>) {
        let Ask { trace_context, reply, .. } = ask;
        if self.requests.n_running() == IN_FLIGHT_MAX {
            return reply.reject(Rejection::Overloaded);
        }
        self.record_sender(&trace_context.from);
        let replica = self.replica.clone();
        let confirmed =
            trace_context.propagate(async move { replica.log().read_index_locally().await });
        self.requests.spawn(async move { reply.reply(confirmed.await) });
    }
}

impl Handler<Ask<CompareStates>> for StoreActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<CompareStates>, _: &mut Context<Self>) {
        let Ask { trace_context, reply, .. } = ask;
        if self.requests.n_running() == IN_FLIGHT_MAX {
            return reply.reject(Rejection::Overloaded);
        }
        let replica = self.replica.clone();
        let compared = trace_context
            .propagate(async move { replica.check_consistency().await.map(Into::into) });
        self.requests.spawn(async move { reply.reply(compared.await) });
    }
}
