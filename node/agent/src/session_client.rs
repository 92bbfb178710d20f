//! A worker's client for the control plane. Requests go to the current session, whichever control host has it.
//!
//! `session_client_actor` chooses the host; this is the handle that the agent holds. A request that was certainly not
//! started (the host is unreachable, the session is gone, or its mailbox is full) is retried on the next session within
//! its deadline. A request with an unknown outcome is retried only if it is a read; for a write, the caller gets the
//! error, re-reads the state and decides again. A host that returns only server errors is reported to that actor, which
//! switches to another host if one is available.
//!
//! A session is a node's connection to one control host. It carries the node's API requests, watches and heartbeats.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kactor_interfaces::{ControlPlaneClient, NoResponseError, SessionClient};
use kactor_protocol::frame::Rejection;
use kactor_protocol::node::{
    ApiReply, ApiVerb, CallApi, Heartbeat, StartNodeWatch, StartNodeWatchReply,
};
use kactor_protocol::node_calls::{BackupCall, BackupReply, NodeCallError, PollIngress};
use kactor_protocol::{ActorAddress, ActorName, Deadline, HostId, Incarnation, v0_2};
use kactor_runtime::{ActorMessage, ActorRef, ActorSystem, Recipient, RequestSender, watch};

use crate::session_client::session_client_actor::{
    SessionClientActor, SessionFailed, SessionUnhealthy,
};

pub(crate) mod session_client_actor;

/// Deadline for one request, including retries on other hosts.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Per-host timeout for a request that can be retried on another host.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const WATCH_START_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of consecutive server errors after which a session counts as unhealthy.
const ERRORS_MAX: u32 = 8;
/// Delay before retrying after a session was overloaded or gone.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A handle to this node's session on a control host.
#[derive(Clone)]
pub struct SessionHandle {
    pub host: HostId,
    /// The incarnation of the session actor.
    pub session: Incarnation,
    call: RequestSender<CallApi>,
    backups: RequestSender<BackupCall>,
    poll_ingress: RequestSender<PollIngress>,
    start_watch: RequestSender<StartNodeWatch>,
    heartbeat: Recipient<Heartbeat>,
    /// Number of consecutive server errors.
    n_server_errors: Arc<AtomicU32>,
}

impl SessionHandle {
    pub fn new(system: &ActorSystem, host: HostId, session: Incarnation) -> Self {
        let name = ActorName::new(format!("session/{}", system.host()));
        let name = name.expect("a host name fits after the prefix");
        let address = ActorAddress { host: host.clone(), name, incarnation: session };
        Self {
            host,
            session,
            call: system.remote_request_sender(address.clone()),
            backups: system.remote_request_sender(address.clone()),
            poll_ingress: system.remote_request_sender(address.clone()),
            start_watch: system.remote_request_sender(address.clone()),
            heartbeat: system.remote_recipient(address),
            n_server_errors: Arc::default(),
        }
    }

    /// Records a response's status code and returns whether the error limit was reached.
    fn record_status(&self, code: u16) -> bool {
        if code < 500 {
            self.n_server_errors.store(0, Ordering::Relaxed);
            return false;
        }
        (self.n_server_errors.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(ERRORS_MAX)
    }
}

/// The agent's client for the current session.
#[derive(Clone)]
pub struct RemoteSessionClient {
    system: ActorSystem,
    current: watch::Receiver<Option<SessionHandle>>,
    failed: Recipient<SessionFailed>,
    unhealthy: Recipient<SessionUnhealthy>,
}

/// Whether and where a rejected request can be retried.
#[derive(Debug, PartialEq, Eq)]
enum RetryClass {
    /// The request was not started, and this session will not accept it.
    OtherSession,
    /// The request was not started, and the session may accept it later.
    Later,
    /// The request may have been executed, so it is retried only if it is idempotent.
    Unknown,
    /// A retry would fail in the same way.
    Never,
}

fn retry_class(rejection: &Rejection) -> RetryClass {
    match rejection {
        Rejection::Unreachable { .. } | Rejection::NoSuchActor { .. } => RetryClass::OtherSession,
        Rejection::Overloaded => RetryClass::Later,
        Rejection::Unsupported { .. }
        | Rejection::NotPermitted { .. }
        | Rejection::NotHandled { .. }
        | Rejection::Malformed { .. } => RetryClass::Never,
        _ => RetryClass::Unknown,
    }
}

fn no_response(cause: impl ToString) -> NoResponseError {
    NoResponseError { message: cause.to_string() }
}

impl RemoteSessionClient {
    pub fn new(
        system: ActorSystem,
        current: watch::Receiver<Option<SessionHandle>>,
        actor: &ActorRef<SessionClientActor>,
    ) -> Self {
        Self { system, current, failed: actor.recipient(), unhealthy: actor.recipient() }
    }

    /// Changes whenever a session ends or another one is opened.
    pub fn current(&self) -> watch::Receiver<Option<SessionHandle>> {
        self.current.clone()
    }

    /// Returns the current session, waiting for one if necessary.
    async fn wait_for_session(&self, deadline: Deadline) -> Result<SessionHandle, NoResponseError> {
        let mut receiver = self.current.clone();
        let connected = async move {
            match receiver.wait_for(Option::is_some).await {
                Ok(session) => session.clone(),
                Err(_) => None, // The host is stopping.
            }
        };
        let clock = &self.system.env().clock;
        tokio::select! {
            biased;
            session = connected => session.ok_or_else(|| no_response("this host is stopping")),
            () = clock.sleep_until(deadline.at()) => Err(no_response("no control host is reachable")),
        }
    }

    pub async fn poll_ingress(&self, poll: PollIngress) -> Result<Bytes, NodeCallError> {
        self.call_control_host(poll, |it| &it.poll_ingress).await
    }

    /// The API server does not handle these calls, so their replies do not indicate its health.
    async fn call_control_host<M, T>(
        &self,
        call: M,
        select_sender: fn(&SessionHandle) -> &RequestSender<M>,
    ) -> Result<T, NodeCallError>
    where
        M: v0_2::JsonCall<Output = T, Reply = Result<T, NodeCallError>> + Clone + Sync,
    {
        let policy = (false, self.system.deadline(CALL_TIMEOUT));
        if let Some((_, reply)) = self.ask(call.clone(), select_sender, policy).await? {
            return reply;
        }
        if let Some(output) = call.output_if_unknown() {
            return Ok(output);
        }
        let reply = self.ask(v0_2::call_to_api(&call)?, |it| &it.call, policy).await?;
        let (_, reply) = reply.ok_or(NodeCallError::NotServed)?;
        v0_2::reply_from_api(&call, reply.map_err(no_response)?)
    }

    /// Sends the request to successive sessions until one responds, as long as retrying is safe. Returns `None` if the
    /// host does not know the message, which is no reason to leave it.
    async fn ask<M: ActorMessage + Clone + Sync>(
        &self,
        body: M,
        select_sender: fn(&SessionHandle) -> &RequestSender<M>,
        (is_idempotent, deadline): (bool, Deadline),
    ) -> Result<Option<(SessionHandle, M::Reply)>, NoResponseError> {
        loop {
            let session = self.wait_for_session(deadline).await?;
            let attempt_deadline = if is_idempotent {
                deadline.min(self.system.deadline(READ_TIMEOUT))
            } else {
                deadline
            };
            let rejection = match select_sender(&session).ask(body.clone(), attempt_deadline).await
            {
                Ok(response) => return Ok(Some((session, response))),
                Err(Rejection::Unsupported { theirs, ours, .. }) if theirs == ours => {
                    return Ok(None);
                }
                Err(rejection) => rejection,
            };
            let class = retry_class(&rejection);
            if class != RetryClass::Later {
                let failed = SessionFailed { host: session.host, session: session.session };
                let _ = self.failed.tell(failed).await; // Fails only if the session client actor has stopped.
            }
            let is_expired = deadline.remaining(self.system.env().monotonic()).is_zero();
            let is_safe = match class {
                RetryClass::OtherSession | RetryClass::Later => true,
                RetryClass::Unknown => is_idempotent,
                RetryClass::Never => false,
            };
            if is_expired || !is_safe {
                return Err(no_response(rejection));
            }
            self.system.env().sleep(RETRY_DELAY).await;
        }
    }
}

#[async_trait]
impl ControlPlaneClient for RemoteSessionClient {
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
        let is_read = matches!(call.verb, ApiVerb::Get | ApiVerb::List);
        let policy = (is_read, self.system.deadline(CALL_TIMEOUT));
        let reply = self.ask(call, |it| &it.call, policy).await?;
        let (session, response) = reply.ok_or_else(|| no_response(NodeCallError::NotServed))?;
        let response: Result<ApiReply, _> = response;
        if let Ok(reply) = &response
            && session.record_status(reply.code)
        {
            let unhealthy = SessionUnhealthy { host: session.host, session: session.session };
            let _ = self.unhealthy.tell(unhealthy).await; // Fails only if the session client actor has stopped.
        }
        response.map_err(no_response)
    }
}

#[async_trait]
impl SessionClient for RemoteSessionClient {
    async fn start_watch(
        &self,
        request: StartNodeWatch,
    ) -> Result<StartNodeWatchReply, NoResponseError> {
        // Not retried on another host, because the agent restarts its watches for every new session.
        let deadline = self.system.deadline(WATCH_START_TIMEOUT);
        let session = self.wait_for_session(deadline).await?;
        session.start_watch.ask(request, deadline).await.map_err(no_response)
    }

    async fn call_backups(&self, call: BackupCall) -> Result<BackupReply, NodeCallError> {
        self.call_control_host(call, |it| &it.backups).await
    }

    fn host(&self) -> Option<HostId> {
        self.current.borrow().as_ref().map(|it| it.host.clone())
    }

    async fn send_heartbeat(&self, heartbeat: Heartbeat) {
        let session = self.current.borrow().clone();
        if let Some(session) = session {
            let _ = session.heartbeat.tell(heartbeat).await; // If the session is gone, the next one gets a heartbeat immediately.
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_elsewhere_only_if_request_was_not_started() {
        let (host, reason) = ("c1".to_owned(), "no response".to_owned());
        assert_eq!(retry_class(&Rejection::Unreachable { host, reason }), RetryClass::OtherSession);
        assert_eq!(
            retry_class(&Rejection::NoSuchActor { name: "session/n1".to_owned() }),
            RetryClass::OtherSession
        );
        assert_eq!(retry_class(&Rejection::Overloaded), RetryClass::Later);
        for rejection in
            [Rejection::DeadlineExceeded, Rejection::Stopped, Rejection::Failed, Rejection::Ignored]
        {
            assert_eq!(retry_class(&rejection), RetryClass::Unknown, "{rejection}");
        }
    }
}
