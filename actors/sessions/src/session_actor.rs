//! The session of one node on a control host: it executes the node's requests, serves its watches, and records its
//! heartbeats.
//!
//! `call.rs` builds the API requests, and `node_watch.rs` builds the batches of watch events. A node's identity is its
//! host's certificate, so messages from any other host are rejected, whatever they claim. Requests run concurrently.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kactor_api::Api;
use kactor_json::{Value, json};
use kactor_protocol::node::{
    ApiReply, CallApi, Heartbeat, NodeWatchKind, ObjectsChanged, StartNodeWatch,
    StartNodeWatchReply,
};
use kactor_protocol::node_calls::{BackupCall, NodeCallError, PollIngress};
use kactor_protocol::time::Timestamp;
use kactor_protocol::v0_2;
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{LocalTaskSet, MessageOrigin};

use crate::call;
use crate::heartbeats::HeartbeatTracker;
use crate::internal_calls::{InternalCallFn, InternalCallSlot, InternalCalls};
use crate::node_cache::NodeCache;
use crate::node_watch::{NodeWatchTask, restore_epoch};
use crate::object_format::ObjectFormat;
use crate::policy_watch::PolicyPublisher;
use crate::write_limiter::{HostWriteLimits, NodeWriteLimiters};

/// Timeout for a node's request.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The recipient of a node's watch batches, set once the node's agent has started.
pub type AgentSlot = Arc<OnceLock<RequestSender<ObjectsChanged>>>;

/// Tells whether this control host can reach a quorum. The host sets it once its components have started.
pub type QuorumSlot = Arc<OnceLock<Box<dyn Fn() -> bool + Send + Sync>>>;

/// What all sessions of a control host share.
#[derive(Clone)]
pub struct SessionContext {
    pub api: Api,
    pub heartbeats: HeartbeatTracker,
    pub node_cache: NodeCache,
    pub policies: PolicyPublisher,
    pub internal_calls: InternalCallSlot,
    pub has_quorum: QuorumSlot,
    pub write_limits: HostWriteLimits,
}

pub struct SessionActor {
    context: SessionContext,
    node: String,
    agent: AgentSlot,
    write_limiters: NodeWriteLimiters,
    watches: BTreeMap<NodeWatchKind, SpawnHandle>,
    last_heartbeat: Option<Timestamp>,
    calls: LocalTaskSet,
    call_stats: Rc<RefCell<CallStats>>,
}

/// The API requests that have finished.
#[derive(Default)]
struct CallStats {
    n_calls: u64,
    n_rejected: u64,
    last_rejection: Option<String>,
}

impl CallStats {
    fn record(&mut self, reply: &ApiReply, description: &str) {
        self.n_calls += 1;
        if reply.code >= 400 {
            self.n_rejected += 1;
            self.last_rejection = Some(format!("{description}: {}", reply.code));
        }
    }
}

impl SessionActor {
    pub fn new(context: SessionContext, node: String, agent: AgentSlot) -> Self {
        Self {
            write_limiters: NodeWriteLimiters::new(&context.write_limits),
            context,
            node,
            agent,
            watches: BTreeMap::new(),
            last_heartbeat: None,
            calls: LocalTaskSet::default(),
            call_stats: Rc::default(),
        }
    }

    /// Whether a message comes from the node itself. Actors on this host are trusted; another host may act only for its
    /// own node.
    fn is_from_node(&self, trace_context: &TraceContext) -> bool {
        match &trace_context.from {
            MessageOrigin::Local(_) => true,
            MessageOrigin::Peer { host, .. } => host.as_str() == self.node,
        }
    }

    fn not_permitted(&self, message: &str) -> Rejection {
        let permitted = format!("only the host of node {}", self.node);
        Rejection::NotPermitted { message: message.to_owned(), permitted }
    }
}

impl Actor for SessionActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.spawn(self.calls.driver().into_actor(self));
    }
}

impl Inspect for SessionActor {
    const KIND: &'static str = "NodeSession";

    fn state(&self) -> Value {
        let stats = self.call_stats.borrow();
        json!({
            "node": self.node,
            "connected": self.agent.get().is_some(),
            // The open watches.
            "feeds": self.watches.keys().map(|it| format!("{it:?}")).collect::<Vec<_>>(),
            "last_heartbeat": self.last_heartbeat.map(|it| it.to_string()),
            "calls": stats.n_calls,
            // The number of rejected calls, and the last rejection.
            "refused": stats.n_rejected,
            "last_refusal": stats.last_rejection,
        })
    }
}

impl Handler<Ask<CallApi>> for SessionActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<CallApi>, _: &mut Context<Self>) {
        if !self.is_from_node(&ask.trace_context) {
            return ask.reply.reject(self.not_permitted(CallApi::NAME));
        }
        let target = &ask.body.target;
        let name = target.name.as_deref().unwrap_or_default();
        let subresource =
            target.subresource.as_deref().map(|it| format!("/{it}")).unwrap_or_default();
        let description = format!("{:?} {} {name}{subresource}", ask.body.verb, target.resource);
        annotate(&description);
        if let Some(call) = v0_2::call_from_api(&ask.body) {
            let reply = |it| ask.reply.reply(Ok(v0_2::reply_to_api::<BackupCall>(it)));
            return self.spawn_internal_call(|it| &it.backups, call, reply);
        }
        if let Some(call) = v0_2::call_from_api(&ask.body) {
            let reply = |it| ask.reply.reply(Ok(v0_2::reply_to_api::<PollIngress>(it)));
            return self.spawn_internal_call(|it| &it.ingress_polls, call, reply);
        }
        let reply_by = ask.deadline.min(self.call_deadline());
        let limiter = self.write_limiters.for_call(&ask.body);
        let request = call::to_api_request(&self.node, ask.body, ask.trace_context.trace, reply_by);
        let request = Box::new(request);
        let api = self.context.api.clone();
        let env = api.env().clone();
        let handled =
            ask.trace_context.propagate(async move { call::handle(&api, request, limiter).await });
        let (responder, stats) = (ask.reply, self.call_stats.clone());
        self.calls.spawn(async move {
            let reply = env.run_on(Executor::Api, handled).await;
            stats.borrow_mut().record(&reply, &description);
            responder.reply(Ok(reply));
        });
    }
}

impl Handler<Ask<BackupCall>> for SessionActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<BackupCall>, _: &mut Context<Self>) {
        if !self.is_from_node(&ask.trace_context) {
            return ask.reply.reject(self.not_permitted(BackupCall::NAME));
        }
        self.spawn_internal_call(|it| &it.backups, Ok(ask.body), |it| ask.reply.reply(it));
    }
}

impl Handler<Ask<PollIngress>> for SessionActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<PollIngress>, _: &mut Context<Self>) {
        if !self.is_from_node(&ask.trace_context) {
            return ask.reply.reject(self.not_permitted(PollIngress::NAME));
        }
        self.spawn_internal_call(|it| &it.ingress_polls, Ok(ask.body), |it| ask.reply.reply(it));
    }
}

impl SessionActor {
    /// `call` is an error if it could not be parsed.
    fn spawn_internal_call<C, T: Send + 'static>(
        &mut self,
        select_handler: fn(&InternalCalls) -> &InternalCallFn<C, T>,
        call: Result<C, NodeCallError>,
        reply: impl FnOnce(Result<T, NodeCallError>) + 'static,
    ) {
        let work = match (self.context.internal_calls.get(), call) {
            (Some(handlers), Ok(call)) => select_handler(handlers)(&self.node, call),
            (None, _) => return reply(Err(NodeCallError::NotServed)),
            (_, Err(error)) => return reply(Err(error)),
        };
        let env = self.context.api.env().clone();
        self.calls.spawn(async move { reply(env.run_on(Executor::Api, work).await) });
    }

    fn call_deadline(&self) -> kactor_protocol::time::Deadline {
        kactor_protocol::time::Deadline::after(self.context.api.env().monotonic(), CALL_TIMEOUT)
    }
}

impl Handler<Ask<StartNodeWatch>> for SessionActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<StartNodeWatch>, ctx: &mut Context<Self>) {
        if !self.is_from_node(&ask.trace_context) {
            return ask.reply.reject(self.not_permitted(StartNodeWatch::NAME));
        }
        let StartNodeWatch { watch: watch_kind, resume } = ask.body;
        annotate(format!("{watch_kind:?} from {resume:?}"));
        let Some(agent) = self.agent.get().cloned() else {
            return ask.reply.reply(StartNodeWatchReply::Unavailable {
                reason: "the node's agent has not started yet".to_owned(),
            });
        };
        let current_epoch = restore_epoch(&self.context.api);
        let position = resume.filter(|it| it.restore_epoch == current_epoch);
        let (api, node) = (self.context.api.clone(), self.node.clone());
        let task = match watch_kind {
            NodeWatchKind::Nodes => {
                let node_cache = self.context.node_cache.clone();
                ctx.spawn(
                    node_cache
                        .serve_watch(api.env().clone(), node, position, agent)
                        .into_actor(self),
                )
            }
            NodeWatchKind::Policies => {
                let policies = self.context.policies.clone();
                ctx.spawn(policies.serve_watch(api, node, position, agent).into_actor(self))
            }
            _ => {
                let is_local = matches!(ask.trace_context.from, MessageOrigin::Local(_));
                let format = ObjectFormat::for_watch(watch_kind, is_local);
                let task = NodeWatchTask { api, node, watch_kind, position, format, sink: agent };
                ctx.spawn(task.run().into_actor(self))
            }
        };
        // A node that restarts a watch has lost the previous one, so cancel the previous task.
        if let Some(previous) = self.watches.insert(watch_kind, task) {
            ctx.cancel_future(previous);
        }
        let resumes = position.is_some() && watch_kind != NodeWatchKind::Policies;
        ask.reply.reply(if resumes {
            StartNodeWatchReply::Resumed
        } else {
            StartNodeWatchReply::Relist
        });
    }
}

impl Handler<Tell<Heartbeat>> for SessionActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Heartbeat>, _: &mut Context<Self>) {
        if !self.is_from_node(&tell.trace_context) {
            return;
        }
        self.last_heartbeat = Some(tell.body.at);
        // Use this host's clock, because the node's may be wrong.
        self.context.heartbeats.record(&self.node, self.context.api.env().monotonic());
    }
}
