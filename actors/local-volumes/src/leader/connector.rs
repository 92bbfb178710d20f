//! Carries the leader's requests to the actor `volumes` of a host.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_protocol::frame::Rejection;
use kactor_protocol::volumes::{
    OperationId, OperationStatus, PollVolumeOperation, REPLY_WAIT_MAX, StartVolumeOperation,
    VOLUMES_ACTOR, VolumeError,
};
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation};
use kactor_runtime::retry::RetryPolicy;
use kactor_runtime::{ActorMessage, ActorSystem};
use kactor_store::{LEVEL_0_4, Store};
use kactor_streams::NodeStreams;
use kactor_volume_model::requests::{HostReply, HostRequest, KubeletRequest};
use kactor_volume_model::transfer::TransferStep;
use parking_lot::Mutex;

const TRIES_MAX: u32 = 5;
/// The time limit of each try grows, so that a slow link is not taken for a lost request for long.
const TRY_TIMEOUT: RetryPolicy = RetryPolicy::from_secs(2 * REPLY_WAIT_MAX.as_secs(), 120);
/// For the steps that carry megabytes.
const DATA_TRY_TIMEOUT: RetryPolicy = RetryPolicy::from_secs(60, 240);
const RETRY_PAUSE: RetryPolicy =
    RetryPolicy { first_delay: Duration::from_millis(100), delay_max: Duration::from_secs(1) };
const MESSAGE_CHARS_MAX: usize = 500;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    /// The request has certainly not been carried out.
    #[error("cannot reach host {host}: {cause}")]
    NotDelivered { host: String, cause: String },
    #[error("cannot reach host {host}: {cause}")]
    NoResponse { host: String, cause: String },
    #[error("host {host} runs a version of kactor that cannot copy volumes; upgrade it first")]
    Unsupported { host: String },
    #[error("host {host}: {message}")]
    Failed { host: String, message: String },
    #[error("invalid reply of {host}: {cause}")]
    InvalidReply { host: String, cause: String },
}

impl HostError {
    pub(super) fn is_unreachable(&self) -> bool {
        matches!(self, Self::NotDelivered { .. } | Self::NoResponse { .. })
    }

    pub(super) fn no_response(host: &str, cause: impl ToString) -> Self {
        Self::NoResponse { host: host.to_owned(), cause: cause.to_string() }
    }

    pub(super) fn invalid_reply(host: &str, cause: impl ToString) -> Self {
        Self::InvalidReply { host: host.to_owned(), cause: cause.to_string() }
    }

    fn not_delivered(host: &str, cause: impl ToString) -> Self {
        Self::NotDelivered { host: host.to_owned(), cause: cause.to_string() }
    }

    fn failed(host: &str, message: &str) -> Self {
        let message = message.trim().chars().take(MESSAGE_CHARS_MAX).collect();
        Self::Failed { host: host.to_owned(), message }
    }
}

#[async_trait]
pub trait HostConnector: Send + Sync {
    /// Returns when the operation has ended. The caller limits the time.
    async fn call(&self, host: &str, request: &HostRequest) -> Result<HostReply, HostError>;
}

/// Starts an operation with a message, and polls it.
pub struct MessageConnector {
    system: ActorSystem,
    /// The next ID of each slot that has no operation. A slot whose operation has an unknown result is not used again.
    free_slots: Mutex<Vec<OperationId>>,
}

impl MessageConnector {
    pub fn new(system: ActorSystem) -> Self {
        Self { system, free_slots: Mutex::default() }
    }

    /// Repeats a message until the host replies, or is known to be down.
    async fn ask<M: ActorMessage + Clone>(
        &self,
        address: &ActorAddress,
        message: M,
        timeouts: RetryPolicy,
    ) -> Result<M::Reply, HostError> {
        let host = address.host.as_str();
        let sender = self.system.remote_request_sender::<M>(address.clone());
        let mut n_tries = 0;
        loop {
            n_tries += 1;
            let deadline = self.system.deadline(timeouts.delay(n_tries, None));
            let rejection = match sender.ask(message.clone(), deadline).await {
                Ok(reply) => return Ok(reply),
                Err(rejection) => rejection,
            };
            let has_no_receiver = matches!(
                rejection,
                Rejection::Unreachable { .. }
                    | Rejection::Unsupported { .. }
                    | Rejection::NoSuchActor { .. }
                    | Rejection::NotHandled { .. }
            );
            if has_no_receiver && n_tries == 1 {
                return Err(HostError::not_delivered(host, rejection));
            }
            if has_no_receiver || n_tries == TRIES_MAX {
                return Err(HostError::no_response(host, rejection));
            }
            self.system.env().sleep(RETRY_PAUSE.delay(n_tries, None)).await;
        }
    }
}

fn try_timeouts(request: &HostRequest) -> RetryPolicy {
    match request {
        HostRequest::Transfer { request, .. }
            if matches!(request.step, TransferStep::Read | TransferStep::Write) =>
        {
            DATA_TRY_TIMEOUT
        }
        _ => TRY_TIMEOUT,
    }
}

#[async_trait]
impl HostConnector for MessageConnector {
    async fn call(&self, host: &str, request: &HostRequest) -> Result<HostReply, HostError> {
        let address = ActorAddress {
            host: HostId::new(host).map_err(|it| HostError::not_delivered(host, it))?,
            name: ActorName::new(VOLUMES_ACTOR).expect("the name is a constant"),
            incarnation: Incarnation::default(),
        };
        let free = self.free_slots.lock().pop();
        let id = free
            .unwrap_or_else(|| OperationId { slot: self.system.env().random_u64(), sequence: 0 });
        let timeouts = try_timeouts(request);
        let start = StartVolumeOperation { id, operation: request.to_message() };
        let mut reply = self.ask(&address, start, timeouts).await?;
        let result = loop {
            match reply {
                Ok(OperationStatus::Running) => {}
                Ok(OperationStatus::Done(output)) => break Ok(output),
                Err(error) => break Err(error),
            }
            let poll = self.ask(&address, PollVolumeOperation { id }, timeouts).await;
            reply = poll.map_err(|error| match error {
                HostError::NotDelivered { host, cause } => HostError::NoResponse { host, cause },
                other => other,
            })?;
        };
        self.free_slots.lock().push(OperationId { sequence: id.sequence + 1, ..id });
        match result {
            Ok(output) => {
                HostReply::from_message(output).map_err(|it| HostError::invalid_reply(host, it))
            }
            Err(error @ VolumeError::UnknownOperation) => Err(HostError::no_response(host, error)),
            Err(error) => Err(HostError::failed(host, &error.to_string())),
        }
    }
}

/// Sends messages, and uses the kubelet API for the nodes that cannot take them: hosts of 0.3, and hollow nodes, which
/// have no actor `volumes`.
pub struct ClusterConnector {
    messages: MessageConnector,
    store: Store,
    nodes: Arc<dyn NodeStreams>,
}

impl ClusterConnector {
    pub fn new(system: ActorSystem, store: Store, nodes: Arc<dyn NodeStreams>) -> Self {
        Self { messages: MessageConnector::new(system), store, nodes }
    }

    async fn post(&self, host: &str, request: &HostRequest) -> Result<HostReply, HostError> {
        let Some(KubeletRequest { operation, body, data }) = request.to_kubelet() else {
            return Err(HostError::not_delivered(host, "it is not connected"));
        };
        let body = [body.to_string().as_bytes(), b"\n", &data].concat();
        let (env, path) = (self.messages.system.env(), format!("/volumes/{operation}"));
        let post = kactor_apiserver::post_to_kubelet(env, &*self.nodes, host, &path, body.into());
        let (code, body) = post.await.map_err(|it| HostError::no_response(host, it))?;
        match code {
            200 => {
                request.parse_kubelet_reply(body).map_err(|it| HostError::invalid_reply(host, it))
            }
            404 | 405 => Err(HostError::Unsupported { host: host.to_owned() }),
            _ => Err(HostError::failed(host, &String::from_utf8_lossy(&body))),
        }
    }
}

#[async_trait]
impl HostConnector for ClusterConnector {
    async fn call(&self, host: &str, request: &HostRequest) -> Result<HostReply, HostError> {
        // Asking first would send a host of 0.3 all data of a move twice.
        if self.store.feature_level() < LEVEL_0_4 {
            return self.post(host, request).await;
        }
        match self.messages.call(host, request).await {
            Err(HostError::NotDelivered { .. }) => self.post(host, request).await,
            result => result,
        }
    }
}
