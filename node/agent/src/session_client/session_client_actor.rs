//! Maintains this node's session with a serving control host, and fails over to the next host.
//!
//! Every second this actor checks the session with its host, which also keeps the session alive. It fails over
//! immediately if that host is down, is unresponsive or has lost the session. If the host is only not serving (because
//! it has no leader), the actor fails over only when another host is serving: the watches remain valid, and a leader
//! election is no reason to move. The same applies to a host that accepts sessions but responds to requests only with
//! server errors.
//!
//! A session is a node's connection to one control host. It carries the node's API requests, watches and heartbeats.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use kactor_json::{Value, json};
use kactor_protocol::node::{OpenSession, OpenSessionError, SessionOpened};
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{PeerDown, report, watch};
use tokio::sync::Notify;

use crate::agent_actor::{AgentActor, SessionRenewed};
use crate::session_client::SessionHandle;

/// The name of the session client actor on every worker. `kactor inspect` calls this actor the node's uplink.
pub const NAME: &str = "uplink";
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long a control host may take to reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before all hosts are tried again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The current list of control hosts, which follows cluster membership.
pub type ControlHosts = watch::Receiver<Vec<HostId>>;

/// A request to this session failed.
#[derive(Debug, Clone)]
pub struct SessionFailed {
    pub host: HostId,
    pub session: Incarnation,
}

impl ActorMessage for SessionFailed {
    type Reply = ();
    const NAME: &'static str = "SessionFailed";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Coalesce;
}

/// A session is alive but returns only server errors.
#[derive(Debug, Clone)]
pub struct SessionUnhealthy {
    pub host: HostId,
    pub session: Incarnation,
}

impl ActorMessage for SessionUnhealthy {
    type Reply = ();
    const NAME: &'static str = "SessionUnhealthy";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Coalesce;
}

pub struct SessionClientActor {
    system: ActorSystem,
    /// Identifies the current run of this process.
    incarnation: Incarnation,
    hosts: ControlHosts,
    current: watch::Sender<Option<SessionHandle>>,
    /// The index at which the next search starts: after the host that failed.
    search_start: usize,
    /// Hosts for which a `PeerDown` will be delivered.
    watched: BTreeSet<HostId>,
    /// Triggers an immediate session check after a failure.
    recheck: Arc<Notify>,
    /// Whether the current host returns only server errors, which moves it to the end of the next search.
    is_unhealthy: bool,
    n_sessions: u64,
    last_error: Option<String>,
}

/// One host's reply to `OpenSession`.
enum OpenReply {
    Opened(SessionOpened),
    /// The host is up but cannot accept the node now.
    NotServing(String),
    Unavailable(String),
}

impl SessionClientActor {
    pub fn new(
        system: ActorSystem,
        incarnation: Incarnation,
        hosts: ControlHosts,
        current: watch::Sender<Option<SessionHandle>>,
    ) -> Self {
        // Nodes start at different hosts to spread the sessions.
        let search_start = system.host().as_str().bytes().map(usize::from).sum();
        Self {
            system,
            incarnation,
            hosts,
            current,
            search_start,
            watched: BTreeSet::new(),
            recheck: Arc::default(),
            is_unhealthy: false,
            n_sessions: 0,
            last_error: None,
        }
    }

    /// Returns the hosts in search order: the current one first if it is healthy, then the others.
    fn search_order(&self) -> Vec<HostId> {
        let mut hosts = self.hosts.borrow().clone();
        if !hosts.is_empty() {
            let start = self.search_start % hosts.len();
            hosts.rotate_left(start);
        }
        if let Some(current) = &*self.current.borrow() {
            // Keep the current host even if it was removed from the list, because its session still exists.
            hosts.retain(|it| *it != current.host);
            let index = if self.is_unhealthy { hosts.len() } else { 0 };
            hosts.insert(index, current.host.clone());
        }
        hosts
    }

    /// Requests a session from each host in search order, and uses the first one that grants it.
    fn check_session(&mut self, ctx: &mut Context<Self>) {
        let (system, incarnation, order) =
            (self.system.clone(), self.incarnation, self.search_order());
        let search = async move {
            let mut failures = Vec::new();
            for host in order {
                match open_session(&system, &host, incarnation).await {
                    OpenReply::Opened(opened) => return (failures, Some((host, opened))),
                    reply => failures.push((host, reply)),
                }
            }
            (failures, None)
        };
        ctx.spawn(search.into_actor(self).map(|(failures, granted), actor, ctx| {
            actor.apply_check_result(failures, granted);
            actor.schedule_check(ctx);
        }));
    }

    /// Waits until the next check is due or a failure is reported.
    fn schedule_check(&self, ctx: &mut Context<Self>) {
        let delay = if self.current.borrow().is_some() { PING_INTERVAL } else { RETRY_DELAY };
        let (env, recheck) = (self.system.env().clone(), self.recheck.clone());
        let wait = async move {
            tokio::select! {
                biased;
                () = recheck.notified() => {}
                () = env.sleep(delay) => {}
            }
        };
        ctx.spawn(wait.into_actor(self).map(|(), actor, ctx| actor.check_session(ctx)));
    }

    fn drop_session(&mut self) {
        self.current.send_replace(None);
        self.search_start = self.search_start.wrapping_add(1);
        self.recheck.notify_one();
    }

    fn apply_check_result(
        &mut self,
        failures: Vec<(HostId, OpenReply)>,
        granted: Option<(HostId, SessionOpened)>,
    ) {
        let previous = self.current.borrow().as_ref().map(|it| (it.host.clone(), it.session));
        for (host, reply) in failures {
            let (is_unavailable, reason) = match reply {
                OpenReply::Opened(_) => continue,
                OpenReply::NotServing(reason) => (false, reason),
                OpenReply::Unavailable(reason) => (true, reason),
            };
            self.last_error = Some(format!("{host}: {reason}"));
            report::error("failed to open a session", format_args!("{host}: {reason}"));
            if is_unavailable
                && previous.as_ref().is_some_and(|(current_host, _)| *current_host == host)
            {
                self.drop_session();
            }
        }
        self.is_unhealthy = false; // If no other host is serving, the current one is as good as any.
        let Some((host, opened)) = granted else {
            let cause = self.last_error.as_deref().unwrap_or("no control host is known");
            return report::attempt("failed to open a session", Some(cause));
        };
        report::success();
        if previous == Some((host.clone(), opened.session)) {
            return;
        }
        if !self.watched.contains(&host)
            && let Some(self_ref) = self.system.find::<Self>(NAME)
            // If watching the peer fails, the next check detects an unreachable host.
            && self.system.watch_peer(host.clone(), self_ref.recipient::<PeerDown>()).is_ok()
        {
            self.watched.insert(host.clone());
        }
        tracing::info!(%host, "the node opened a new session with a control host");
        self.n_sessions += 1;
        self.current.send_replace(Some(SessionHandle::new(
            &self.system,
            host.clone(),
            opened.session,
        )));
        // If the agent is not running yet, it will start its watches on startup.
        if let Some(agent) = self.system.find::<AgentActor>("agent") {
            let sent = agent.tell(SessionRenewed);
            self.system.env().spawn(Executor::Node, FutureExt::map(sent, drop));
        }
    }
}

async fn open_session(system: &ActorSystem, host: &HostId, incarnation: Incarnation) -> OpenReply {
    let sessions = ActorAddress {
        host: host.clone(),
        name: ActorName::new("sessions").expect("the name is a constant"),
        incarnation: Incarnation::default(),
    };
    let request = OpenSession { node: system.host().to_string(), incarnation };
    let sender = system.remote_request_sender::<OpenSession>(sessions);
    match sender.ask(request, system.deadline(REPLY_TIMEOUT)).await {
        Ok(Ok(opened)) => OpenReply::Opened(opened),
        Ok(Err(error @ OpenSessionError::OtherNode { .. })) => {
            OpenReply::Unavailable(error.to_string())
        }
        Ok(Err(error)) => OpenReply::NotServing(error.to_string()),
        Err(Rejection::Overloaded) => OpenReply::NotServing(Rejection::Overloaded.to_string()),
        Err(rejection) => OpenReply::Unavailable(rejection.to_string()),
    }
}

impl Actor for SessionClientActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.check_session(ctx);
    }
}

impl Inspect for SessionClientActor {
    const KIND: &'static str = "NodeUplink";

    fn state(&self) -> Value {
        json!({
            "session": self.current.borrow().as_ref().map(|it| it.host.to_string()),
            "control_hosts": self.hosts.borrow().iter().map(HostId::as_str).collect::<Vec<_>>(),
            "sessions_so_far": self.n_sessions,
            // The last error.
            "last_refusal": self.last_error,
        })
    }
}

impl Handler<Tell<SessionFailed>> for SessionClientActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<SessionFailed>, _: &mut Context<Self>) {
        let SessionFailed { host, session } = tell.body;
        let is_current = self
            .current
            .borrow()
            .as_ref()
            .is_some_and(|it| it.host == host && it.session == session);
        if is_current {
            self.recheck.notify_one();
        }
    }
}

impl Handler<Tell<SessionUnhealthy>> for SessionClientActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<SessionUnhealthy>, _: &mut Context<Self>) {
        let SessionUnhealthy { host, session } = tell.body;
        let is_current = self
            .current
            .borrow()
            .as_ref()
            .is_some_and(|it| it.host == host && it.session == session);
        if is_current {
            self.is_unhealthy = true;
            self.recheck.notify_one();
        }
    }
}

impl Handler<Tell<PeerDown>> for SessionClientActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<PeerDown>, _: &mut Context<Self>) {
        let host = tell.body.host;
        self.watched.remove(&host);
        let is_current = self.current.borrow().as_ref().is_some_and(|it| it.host == host);
        if is_current {
            self.drop_session();
        }
    }
}
