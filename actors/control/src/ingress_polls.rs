//! Handles the requests with which worker nodes poll for their ingress configuration. The requests arrive over each
//! node's connection to this control host.

use bytes::Bytes;
use kactor_ingress::{ConfigSnapshot, IngressWorkers, WorkerPoll, WorkerReply};
use kactor_protocol::node_calls::{NodeCallError, PollIngress};
use kactor_sessions::internal_calls::InternalCallFn;
use kactor_store::Store;

/// Far larger than any valid poll.
const POLL_BYTES_MAX: usize = 256 << 10;
/// A message between hosts has at most 8 MiB. Only the reply to an older worker, which takes no chunks, can be larger.
const REPLY_BYTES_MAX: usize = 7 << 20;

/// `workers` is `None` if this host's ingress controller is disabled.
pub fn handler(
    store: Store,
    workers: Option<IngressWorkers>,
) -> InternalCallFn<PollIngress, Bytes> {
    Box::new(move |node, call| {
        let (node, store, workers) = (node.to_owned(), store.clone(), workers.clone());
        Box::pin(async move { handle_poll(&store, workers.as_ref(), &node, &call.poll).await })
    })
}

async fn handle_poll(
    store: &Store,
    workers: Option<&IngressWorkers>,
    node: &str,
    poll: &[u8],
) -> Result<Bytes, NodeCallError> {
    if poll.len() > POLL_BYTES_MAX {
        return Err(NodeCallError::Failed("the ingress poll is too large".to_owned()));
    }
    let poll: WorkerPoll = serde_json::from_slice(poll)
        .map_err(|it| NodeCallError::Failed(format!("invalid ingress poll: {it}")))?;
    // Without a leader, this host's state may be older than what the worker has.
    if store.leadership().current().leader.is_none() {
        return Err(NodeCallError::Failed("no leader is known".to_owned()));
    }
    let reply: WorkerReply<ConfigSnapshot> = match workers {
        Some(workers) => workers.poll(node, poll).await,
        None => WorkerReply::Denied,
    };
    let body = serde_json::to_vec(&reply).map_err(|it| NodeCallError::Failed(it.to_string()))?;
    if body.len() > REPLY_BYTES_MAX {
        return Err(NodeCallError::TooLarge(format!(
            "the configuration has {} bytes, over the limit of {REPLY_BYTES_MAX} of that kactor version; \
                 upgrade the worker",
            body.len()
        )));
    }
    Ok(body.into())
}
