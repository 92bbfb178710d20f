//! The actor that receives Raft RPCs from other replicas, passes them to openraft, and replies.
//!
//! It makes no decisions: it validates the RPC header, converts messages to openraft's types, and handles requests
//! concurrently, so that heartbeats never wait behind entries or a snapshot. It runs on the Raft executor.
//!
//! Three messages are not part of standard Raft. `AnnounceBoot` detects a disk rollback at process start,
//! `AgreeOnRejected` exchanges the log entries that an administrator has marked to be skipped, and `CompareState`
//! requests state checksums.

use std::sync::Arc;

use kactor_protocol::ids::ReplicaId;
use kactor_protocol::raft::{
    AgreeOnRejected, AnnounceBoot, AppendEntries, CompareState, InstallSnapshot, RaftHeader,
    RaftRejection, RaftVote, RequestVote, TransferLeader,
};
use kactor_protocol::v0_2;
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{ActorStartError, LocalTaskSet, MessageOrigin};

use crate::replica::Replica;
use crate::rpc_handler::RpcHandler;

/// The actor's registry name.
pub const RAFT: &str = "raft";
/// Mailbox capacity: a few messages per peer.
const MAILBOX_LEN_MAX: u32 = 256;
/// Maximum number of requests handled concurrently.
const IN_FLIGHT_MAX: usize = 256;

pub struct RaftActor {
    handler: Arc<RpcHandler>,
    requests: LocalTaskSet,
    n_rejected: u64,
}

/// Starts the actor under supervision and exposes it to other hosts. The actor system must stop it before the replica
/// shuts down.
pub fn start(
    system: &ActorSystem,
    replica: &Arc<Replica>,
) -> Result<ActorRef<RaftActor>, ActorStartError> {
    let handler = replica.rpc_handler();
    let child = ChildSpec::new(RAFT, Executor::Raft)
        .with_mailbox_capacity(MAILBOX_LEN_MAX)
        .stop_order(StopOrder::Last);
    let actor = system.start(child, move || RaftActor {
        handler: handler.clone(),
        requests: LocalTaskSet::default(),
        n_rejected: 0,
    })?;
    actor
        .accept_remote_asks::<AnnounceBoot>()
        .accept_remote_asks::<v0_2::ConfirmBoot>()
        .accept_remote_asks::<AgreeOnRejected>()
        .accept_remote_asks::<AppendEntries>()
        .accept_remote_asks::<RequestVote>()
        .accept_remote_asks::<InstallSnapshot>()
        .accept_remote_asks::<CompareState>()
        .accept_remote_asks::<TransferLeader>();
    Ok(actor)
}

impl Actor for RaftActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.spawn(self.requests.driver().into_actor(self));
    }
}

impl Inspect for RaftActor {
    const KIND: &'static str = "Raft";

    fn state(&self) -> kactor_json::Value {
        kactor_json::json!({
            "in_flight": self.requests.n_running(),
            "refused": self.n_rejected,
            "raft": self.handler.report(),
        })
    }
}

impl RaftActor {
    /// Handles a request concurrently with others. Requests start in order, which pipelined appends rely on.
    fn spawn_request<M, F>(&mut self, ask: Ask<M>, work: F)
    where
        M: ActorMessage,
        F: AsyncFnOnce(Arc<RpcHandler>, M) -> M::Reply + 'static,
    {
        let Ask { body, trace_context, reply, .. } = ask;
        if self.requests.n_running() == IN_FLIGHT_MAX {
            return reply.reject(Rejection::Overloaded);
        }
        let handler = self.handler.clone();
        let task = trace_context.propagate(async move { work(handler, body).await });
        self.requests.spawn(async move { reply.reply(task.await) });
    }

    /// Like `spawn_request`, but first waits until the sender has checked that this replica did not start from a
    /// rolled-back disk (see `rollback_detector.rs`). Until then the sender must not count any response from this
    /// replica.
    fn spawn_request_when_confirmed<M, T, F>(&mut self, (ask, sender): (Ask<M>, ReplicaId), work: F)
    where
        M: ActorMessage<Reply = Result<T, RaftRejection>>,
        F: AsyncFnOnce(Arc<RpcHandler>, M) -> M::Reply + 'static,
    {
        let origin = ask.trace_context.from.clone();
        self.spawn_request(ask, async move |handler, body| {
            handler.ensure_confirmed(sender, &origin).await?;
            work(handler, body).await
        });
    }

    fn check_header(
        &mut self,
        header: &RaftHeader,
        vote: Option<RaftVote>,
        origin: &MessageOrigin,
    ) -> Result<(), RaftRejection> {
        self.handler.check_header(header, vote, origin).inspect_err(|_| self.n_rejected += 1)
    }
}

impl Handler<Ask<AnnounceBoot>> for RaftActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<AnnounceBoot>, _: &mut Context<Self>) {
        annotate(format!("boot {} of {}", ask.body.boot.number, ask.body.header.from.0));
        let from = ask.trace_context.from.clone();
        match self.check_header(&ask.body.header, None, &from) {
            Ok(()) => {
                self.spawn_request(ask, async move |it, body| it.confirm_boot(body, &from).await);
            }
            Err(rejection) => ask.reply.reply(Err(rejection)),
        }
    }
}

impl Handler<Ask<v0_2::ConfirmBoot>> for RaftActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<v0_2::ConfirmBoot>, _: &mut Context<Self>) {
        let from = ask.trace_context.from.clone();
        match self.check_header(&ask.body.0.header, None, &from) {
            Ok(()) => self.spawn_request(ask, async move |it, body| {
                it.confirm_boot(body.0, &from).await.map(v0_2::ConfirmBootReply::from)
            }),
            Err(rejection) => ask.reply.reply(Err(rejection)),
        }
    }
}

impl Handler<Ask<AgreeOnRejected>> for RaftActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<AgreeOnRejected>, _: &mut Context<Self>) {
        match self.check_header(&ask.body.header, None, &ask.trace_context.from) {
            Ok(()) => self.spawn_request(ask, async |it, body| it.agree_on_rejected(body).await),
            Err(rejection) => ask.reply.reply(Err(rejection)),
        }
    }
}

impl Handler<Ask<AppendEntries>> for RaftActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<AppendEntries>, _: &mut Context<Self>) {
        annotate(format!("{} entries from {}", ask.body.entries.len(), ask.body.header.from.0));
        match self.check_header(&ask.body.header, Some(ask.body.vote), &ask.trace_context.from) {
            Ok(()) => {
                let sender = ask.body.header.from;
                self.spawn_request_when_confirmed((ask, sender), async |it, body| {
                    it.append(body).await
                });
            }
            Err(rejection) => ask.reply.reply(Err(rejection)),
        }
    }
}

impl Handler<Ask<RequestVote>> for RaftActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<RequestVote>, _: &mut Context<Self>) {
        let RequestVote { header, kind, vote, .. } = &ask.body;
        annotate(format!("{kind:?} vote of term {} for {}", vote.term, header.from.0));
        match self.check_header(&ask.body.header, Some(ask.body.vote), &ask.trace_context.from) {
            Ok(()) => {
                let sender = ask.body.header.from;
                self.spawn_request_when_confirmed((ask, sender), async |it, body| {
                    it.vote(body).await
                });
            }
            Err(rejection) => ask.reply.reply(Err(rejection)),
        }
    }
}

impl Handler<Ask<InstallSnapshot>> for RaftActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<InstallSnapshot>, _: &mut Context<Self>) {
        let InstallSnapshot { header, offset, chunk, .. } = &ask.body;
        annotate(format!("{} bytes at {offset} from {}", chunk.len(), header.from.0));
        match self.check_header(&ask.body.header, Some(ask.body.vote), &ask.trace_context.from) {
            Ok(()) => {
                let sender = ask.body.header.from;
                let host = match &ask.trace_context.from {
                    MessageOrigin::Peer { host, .. } => host.to_string(),
                    MessageOrigin::Local(_) => String::new(),
                };
                self.spawn_request_when_confirmed((ask, sender), async move |it, body| {
                    it.install_snapshot_chunk(body, &host).await
                });
            }
            Err(rejection) => ask.reply.reply(Err(rejection)),
        }
    }
}

impl Handler<Ask<CompareState>> for RaftActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<CompareState>, _: &mut Context<Self>) {
        match self.check_header(&ask.body.header, None, &ask.trace_context.from) {
            Ok(()) => self.spawn_request(ask, async |it, body| it.state_checksums(body).await),
            Err(rejection) => ask.reply.reply(Err(rejection)),
        }
    }
}

impl Handler<Ask<TransferLeader>> for RaftActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<TransferLeader>, _: &mut Context<Self>) {
        annotate(format!(
            "{} transfers leadership to {}",
            ask.body.header.from.0, ask.body.successor.0
        ));
        match self.check_header(&ask.body.header, Some(ask.body.vote), &ask.trace_context.from) {
            Ok(()) => {
                let sender = ask.body.header.from;
                self.spawn_request_when_confirmed((ask, sender), async |it, body| {
                    it.transfer_leader(body).await
                });
            }
            Err(rejection) => ask.reply.reply(Err(rejection)),
        }
    }
}
