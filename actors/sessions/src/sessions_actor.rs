//! Opens sessions for nodes on other hosts, and closes unused ones.
//!
//! A session is a node's channel to one control host, which carries its API requests, watches and heartbeats.
//!
//! A worker repeats `OpenSession` periodically, and each reply confirms that its session is alive. A session is closed
//! when its host goes down, when the node's process restarts, or when `OpenSession` stops arriving because the node has
//! moved to another control host. Closing loses nothing: a node resumes its watches where they left off.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::node::{
    CallApi, Heartbeat, ObjectsChanged, OpenSession, OpenSessionError, SessionOpened,
    StartNodeWatch,
};
use kactor_protocol::node_calls::{BackupCall, PollIngress};
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{MessageOrigin, PeerDown};

use crate::session_actor::{SessionActor, SessionContext};

/// The actor's name on every control host.
pub const NAME: &str = "sessions";
/// Large enough for the burst of requests from a node's pods after a restart.
pub const SESSION_MAILBOX_CAPACITY: u32 = 1024;
/// Maximum number of sessions on one control host. A rejected node tries the next host.
pub const SESSIONS_LEN_MAX: usize = 8192;
/// A session is closed if its node sends no `OpenSession` for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

pub struct SessionsActor {
    system: ActorSystem,
    context: SessionContext,
    /// By node name.
    open: BTreeMap<String, SessionEntry>,
    /// Nodes whose old session is being stopped.
    closing: BTreeSet<String>,
    /// Hosts for which a `PeerDown` will be delivered.
    watched: BTreeSet<HostId>,
    n_opened: u64,
    n_closed_by_peer_down: u64,
}

struct SessionEntry {
    /// Identifies the run of the node's process that opened the session.
    incarnation: Incarnation,
    /// The incarnation of the session actor.
    session: Incarnation,
    /// Monotonic time of the last `OpenSession`.
    last_ping: Duration,
}

impl SessionsActor {
    pub fn new(system: ActorSystem, context: SessionContext) -> Self {
        Self {
            system,
            context,
            open: BTreeMap::new(),
            closing: BTreeSet::new(),
            watched: BTreeSet::new(),
            n_opened: 0,
            n_closed_by_peer_down: 0,
        }
    }

    /// Checks whether this host can serve the session, and returns the node's host.
    fn check_can_serve(
        &self,
        request: &OpenSession,
        origin: &MessageOrigin,
    ) -> Result<HostId, OpenSessionError> {
        let host = match origin {
            MessageOrigin::Peer { host, .. } => host.clone(),
            MessageOrigin::Local(_) => self.system.host().clone(),
        };
        // This host's own node gets its session at startup and needs no other.
        if host.as_str() != request.node || host == *self.system.host() {
            let (host, node) = (host.to_string(), request.node.clone());
            return Err(OpenSessionError::OtherNode { host, node });
        }
        let not_serving =
            |reason: &str| Err(OpenSessionError::NotServing { reason: reason.to_owned() });
        let store = self.context.api.store();
        let leadership = store.leadership().current();
        match leadership.leader {
            None => return not_serving("there is no known leader"),
            Some(leader)
                if leadership.local_epoch.is_none() && leader == store.status().replica =>
            {
                return not_serving("the host is the leader but has no quorum");
            }
            Some(_) => {}
        }
        if self.closing.contains(&request.node) {
            return not_serving("the node's previous session is still closing");
        }
        let is_new = !self.open.contains_key(&request.node);
        if is_new && self.open.len() + self.closing.len() >= SESSIONS_LEN_MAX {
            return Err(OpenSessionError::Full { limit: SESSIONS_LEN_MAX as u32 });
        }
        Ok(host)
    }

    /// Returns the session that is open for this run of the node's process, if any.
    fn existing_session(&mut self, request: &OpenSession) -> Option<SessionOpened> {
        let open = self.open.get_mut(&request.node)?;
        let session = self.system.find::<SessionActor>(&session_name(&request.node))?;
        let is_same = open.incarnation == request.incarnation
            && open.session == session.address().incarnation;
        if !is_same {
            return None;
        }
        open.last_ping = self.system.env().monotonic();
        Some(SessionOpened { session: open.session })
    }

    fn start(
        &mut self,
        host: &HostId,
        incarnation: Incarnation,
    ) -> Result<SessionOpened, OpenSessionError> {
        let not_serving = |reason: String| OpenSessionError::NotServing { reason };
        let self_ref = self.system.find::<SessionsActor>(NAME);
        let self_ref = self_ref.ok_or_else(|| not_serving("the host is stopping".to_owned()))?;
        if !self.watched.contains(host) {
            let watched = self.system.watch_peer(host.clone(), self_ref.recipient::<PeerDown>());
            watched.map_err(|it| not_serving(it.to_string()))?;
            self.watched.insert(host.clone());
        }
        let agent = ActorAddress {
            host: host.clone(),
            name: ActorName::new("agent").expect("the name is a constant"),
            incarnation: Incarnation::default(),
        };
        let agent_slot =
            Arc::new(OnceLock::from(self.system.remote_request_sender::<ObjectsChanged>(agent)));
        let (context, node) = (self.context.clone(), host.to_string());
        let child = ChildSpec::new(session_name(&node), Executor::Control)
            .with_parent(NAME)
            .with_mailbox_capacity(SESSION_MAILBOX_CAPACITY)
            .restart(SupervisionPolicy::NON_ESSENTIAL);
        let factory = move || SessionActor::new(context.clone(), node.clone(), agent_slot.clone());
        let session =
            self.system.start(child, factory).map_err(|it| not_serving(it.to_string()))?;
        session
            .accept_remote_asks::<CallApi>()
            .accept_remote_asks::<BackupCall>()
            .accept_remote_asks::<PollIngress>()
            .accept_remote_asks::<StartNodeWatch>()
            .accept_remote_tells::<Heartbeat>();
        let session = session.address().incarnation;
        let last_ping = self.system.env().monotonic();
        self.open.insert(host.to_string(), SessionEntry { incarnation, session, last_ping });
        self.n_opened += 1;
        Ok(SessionOpened { session })
    }

    /// Stops the node's session, then runs `then`.
    fn close(
        &mut self,
        node: &str,
        ctx: &mut Context<Self>,
        then: impl FnOnce(&mut Self) + 'static,
    ) {
        self.open.remove(node);
        self.closing.insert(node.to_owned());
        let (system, node) = (self.system.clone(), node.to_owned());
        let stopped = async move {
            if let Ok(name) = ActorName::new(session_name(&node)) {
                system.stop(&name).await;
            }
            node
        };
        ctx.spawn(stopped.into_actor(self).map(|node, actor, _| {
            actor.closing.remove(&node);
            then(actor);
        }));
    }

    fn sweep(&mut self, ctx: &mut Context<Self>) {
        let now = self.system.env().monotonic();
        let is_idle = |it: &SessionEntry| now.saturating_sub(it.last_ping) > IDLE_TIMEOUT;
        let idle: Vec<String> =
            self.open.iter().filter(|(_, it)| is_idle(it)).map(|(node, _)| node.clone()).collect();
        for node in idle {
            tracing::debug!(node, "closing a node's idle control plane session");
            self.close(&node, ctx, |_| {});
        }
    }
}

fn session_name(node: &str) -> String {
    format!("session/{node}")
}

impl Actor for SessionsActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.run_interval(SWEEP_INTERVAL, Self::sweep);
    }
}

impl Inspect for SessionsActor {
    const KIND: &'static str = "NodeSessions";

    fn state(&self) -> Value {
        json!({
            "open": self.open.keys().collect::<Vec<_>>(),
            "opened": self.n_opened,
            // Sessions closed because the node's host became unreachable.
            "lost": self.n_closed_by_peer_down,
        })
    }
}

impl Handler<Ask<OpenSession>> for SessionsActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<OpenSession>, ctx: &mut Context<Self>) {
        let (request, reply) = (ask.body, ask.reply);
        let host = match self.check_can_serve(&request, &ask.trace_context.from) {
            Ok(host) => host,
            Err(rejection) => return reply.reply(Err(rejection)),
        };
        let existing = self.existing_session(&request);
        // A follower that is cut off remembers its leader, but receives no changes and cannot forward heartbeats. An
        // existing session stays open, for a node that finds no better host.
        if self.context.has_quorum.get().is_some_and(|has_quorum| !has_quorum()) {
            let reason = "the host cannot reach a quorum".to_owned();
            return reply.reply(Err(OpenSessionError::NotServing { reason }));
        }
        if let Some(opened) = existing {
            return reply.reply(Ok(opened));
        }
        annotate(format!("{} incarnation {}", request.node, request.incarnation));
        self.close(&request.node, ctx, move |actor| {
            reply.reply(actor.start(&host, request.incarnation));
        });
    }
}

impl Handler<Tell<PeerDown>> for SessionsActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<PeerDown>, ctx: &mut Context<Self>) {
        let PeerDown { host, reason } = tell.body;
        annotate(format!("{host}: {reason}"));
        self.watched.remove(&host);
        if self.open.contains_key(host.as_str()) {
            self.n_closed_by_peer_down += 1;
            self.close(host.as_str(), ctx, |_| {});
        }
    }
}
