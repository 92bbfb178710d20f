//! Handles the requests with which worker nodes poll for their ingress configuration. The requests arrive over each
//! node's connection to this control host.

use kactor_api::Status;
use kactor_client::admin_api::INGRESS_POLL_RESOURCE;
use kactor_ingress::{ConfigSnapshot, IngressWorkers, WorkerPoll, WorkerReply};
use kactor_protocol::node::{ApiReply, CallApi};
use kactor_sessions::call::to_api_reply;
use kactor_sessions::internal_calls::InternalCallFn;
use kactor_store::Store;

/// Far larger than any valid poll.
const POLL_BYTES_MAX: usize = 256 << 10;
/// A message between hosts has at most 8 MiB. Only the reply to an older worker, which takes no chunks, can be larger.
const REPLY_BYTES_MAX: usize = 7 << 20;

/// `workers` is `None` if this host's ingress controller is disabled.
pub(super) fn handler(store: Store, workers: Option<IngressWorkers>) -> InternalCallFn {
    Box::new(move |node, call| {
        let (node, store, workers) = (node.to_owned(), store.clone(), workers.clone());
        Box::pin(async move {
            match handle_poll(&store, workers.as_ref(), &node, &call).await {
                Ok(body) => ApiReply { code: 200, body: body.into() },
                Err(status) => to_api_reply(Err(status)),
            }
        })
    })
}

async fn handle_poll(
    store: &Store,
    workers: Option<&IngressWorkers>,
    node: &str,
    call: &CallApi,
) -> Result<Vec<u8>, Status> {
    if call.target.resource != INGRESS_POLL_RESOURCE {
        return Err(Status::path_not_found());
    }
    if call.body.len() > POLL_BYTES_MAX {
        return Err(Status::bad_request("the ingress poll is too large"));
    }
    let poll: WorkerPoll = serde_json::from_slice(&call.body)
        .map_err(|it| Status::bad_request(format!("invalid ingress poll: {it}")))?;
    // Without a leader, this host's state may be older than what the worker has.
    if store.leadership().current().leader.is_none() {
        return Err(Status::internal("no leader is known"));
    }
    let reply: WorkerReply<ConfigSnapshot> = match workers {
        Some(workers) => workers.poll(node, poll).await,
        None => WorkerReply::Denied,
    };
    let body = serde_json::to_vec(&reply).map_err(|it| Status::internal(&it.to_string()))?;
    if body.len() > REPLY_BYTES_MAX {
        return Err(Status::new(
            kactor_api::StatusReason::RequestEntityTooLarge,
            format!(
                "the configuration has {} bytes, over the limit of {REPLY_BYTES_MAX} of that kactor version; \
                 upgrade the worker",
                body.len()
            ),
        ));
    }
    Ok(body)
}
