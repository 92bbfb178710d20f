//! Connects a node to a control plane in the same process.

#![forbid(unsafe_code)]

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use kactor_agent::ports::{ControlPlaneClient, NoResponseError, SessionClient};
use kactor_agent::start::NodeActors;
use kactor_agent::streams_actor::{ControlRecipients, StreamRoutes};
use kactor_protocol::HostId;
use kactor_protocol::node::{ApiReply, CallApi, Heartbeat, StartNodeWatch, StartNodeWatchReply};
use kactor_protocol::node_calls::{BackupCall, BackupReply, NodeCallError};
use kactor_runtime::env::Executor;
use kactor_runtime::{ActorRef, ActorSystem, ChildSpec, Recipient, RequestSender, watch};
use kactor_sessions::session_actor::{AgentSlot, SessionActor, SessionContext};
use kactor_sessions::sessions_actor::SESSION_MAILBOX_CAPACITY;
use kactor_sessions::streams::{NodeRecipients, SessionStreams};
use kactor_sessions::streams_actor::{self as session_streams, StreamsActor};

/// The timeouts for the session's replies.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

const START_WATCH_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a request waits for the control plane to start.
const START_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The handles of this host's control plane that a local node connects to.
#[derive(Clone, Copy)]
pub struct LocalControlPlane<'a> {
    pub sessions: &'a SessionContext,
    pub streams: &'a SessionStreams,
}

/// A node on a control host whose session is not open yet.
pub struct UnconnectedNode<T> {
    session: Arc<LocalSession>,
    stream_routes: Arc<OnceLock<ControlRecipients>>,
    actors: NodeActors,
    output: T,
}

/// Opens a session with this host for a node, and connects the actors that `start` returns to it.
pub fn with_local_session<T>(
    system: &ActorSystem,
    node: &str,
    control: &LocalControlPlane<'_>,
    start: impl FnOnce(Arc<dyn SessionClient>, StreamRoutes) -> anyhow::Result<(NodeActors, T)>,
) -> anyhow::Result<T> {
    UnconnectedNode::start(system, start)?.connect(node, control)
}

impl<T> UnconnectedNode<T> {
    /// Starts the node with `start`. Its requests wait until [`Self::connect`].
    pub fn start(
        system: &ActorSystem,
        start: impl FnOnce(Arc<dyn SessionClient>, StreamRoutes) -> anyhow::Result<(NodeActors, T)>,
    ) -> anyhow::Result<Self> {
        let session =
            Arc::new(LocalSession { system: system.clone(), actor: watch::Sender::new(None) });
        let stream_routes = Arc::new(OnceLock::new());
        let routes = StreamRoutes { system: system.clone(), local: Some(stream_routes.clone()) };
        let (actors, output) = start(session.clone(), routes)?;
        Ok(Self { session, stream_routes, actors, output })
    }

    /// Opens the node's session.
    pub fn connect(self, node: &str, control: &LocalControlPlane<'_>) -> anyhow::Result<T> {
        let Self { session, stream_routes, actors, output } = self;
        let system = &session.system;
        let agent_slot: AgentSlot = Arc::new(OnceLock::from(actors.agent.request_sender()));
        let session_actor = {
            let (session_context, node) = (control.sessions.clone(), node.to_owned());
            let spec = ChildSpec::new(format!("session/{node}"), Executor::Control)
                .with_mailbox_capacity(SESSION_MAILBOX_CAPACITY);
            system.start(spec, move || {
                SessionActor::new(session_context.clone(), node.clone(), agent_slot.clone())
            })?
        };
        let streams_actor = system
            .find::<StreamsActor>(session_streams::NAME)
            .context("the streams actor is not running")?;
        stream_routes.get_or_init(|| ControlRecipients {
            data: streams_actor.recipient(),
            credit: streams_actor.recipient(),
            ended: streams_actor.recipient(),
        });
        let node_streams = &actors.streams;
        let node_recipients = NodeRecipients {
            open: node_streams.request_sender(),
            data: node_streams.recipient(),
            credit: node_streams.recipient(),
            resize: node_streams.recipient(),
            ended: node_streams.recipient(),
        };
        control.streams.register_local_node(node, node_recipients);
        session.actor.send_replace(Some(session_actor));
        Ok(output)
    }
}

/// The agent's side of a session with the control plane on the same host. Requests wait until that has started.
struct LocalSession {
    system: ActorSystem,
    actor: watch::Sender<Option<ActorRef<SessionActor>>>,
}

impl LocalSession {
    async fn actor(&self) -> Result<ActorRef<SessionActor>, NoResponseError> {
        let mut receiver = self.actor.subscribe();
        let is_starting = receiver.borrow().is_none();
        if is_starting {
            tokio::select! {
                biased;
                _ = receiver.changed() => {}
                () = self.system.env().sleep(START_RETRY_INTERVAL) => {}
            }
        }
        let actor = self.actor.borrow().clone();
        actor.ok_or_else(|| to_session_error("this host is waiting for a quorum"))
    }
}

#[async_trait::async_trait]
impl ControlPlaneClient for LocalSession {
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
        let sender: RequestSender<CallApi> = self.actor().await?.request_sender();
        let reply = sender.ask(call, self.system.deadline(CALL_TIMEOUT));
        reply.await.map_err(to_session_error)?.map_err(|it| to_session_error(it.reason))
    }
}

#[async_trait::async_trait]
impl SessionClient for LocalSession {
    async fn start_watch(
        &self,
        request: StartNodeWatch,
    ) -> Result<StartNodeWatchReply, NoResponseError> {
        let sender: RequestSender<StartNodeWatch> = self.actor().await?.request_sender();
        sender
            .ask(request, self.system.deadline(START_WATCH_TIMEOUT))
            .await
            .map_err(to_session_error)
    }

    async fn call_backups(&self, call: BackupCall) -> Result<BackupReply, NodeCallError> {
        let sender: RequestSender<BackupCall> = self.actor().await?.request_sender();
        sender.ask(call, self.system.deadline(CALL_TIMEOUT)).await.map_err(to_session_error)?
    }

    fn host(&self) -> Option<HostId> {
        None
    }

    async fn send_heartbeat(&self, heartbeat: Heartbeat) {
        let Ok(actor) = self.actor().await else { return };
        let recipient: Recipient<Heartbeat> = actor.recipient();
        let _ = recipient.tell(heartbeat).await; // A lost heartbeat is superseded by the next one.
    }
}

fn to_session_error(error: impl ToString) -> NoResponseError {
    NoResponseError { message: error.to_string() }
}
