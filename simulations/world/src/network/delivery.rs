//! The network's task: delivers frames when they are due and sends replies back.
//!
//! Events due at the same time are processed in the order in which they were scheduled, so arrival order is
//! deterministic.

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kactor_protocol::frame::{Frame, FrameKind};
use kactor_runtime::env::BoxFuture;

use super::SimNetwork;
use super::state::{FrameDelivery, ReplyRoute};

type HandledAsk = (ReplyRoute, Option<Bytes>);

/// Runs until the task is aborted.
pub(super) async fn run_delivery(net: SimNetwork) {
    let mut replies: FuturesUnordered<BoxFuture<HandledAsk>> = FuturesUnordered::new();
    loop {
        let now = net.env.monotonic();
        while let Some(delivery) = net.modify(|it| it.take_due(now)) {
            replies.extend(deliver(delivery));
        }
        let next_at = net.lock().next_event_at();
        let next = async {
            match next_at {
                Some(at) => net.env.clock.sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            Some((reply, response)) = replies.next() => {
                // Without a reply, the sender waits until its connection breaks or its deadline passes.
                if let Some(response) = response {
                    net.modify(|it| it.send_reply(&reply, response));
                }
            }
            () = net.wakeup.notified() => {}
            () = next => {}
        }
    }
}

/// Puts the message into its mailbox. For an ask, returns a future for the reply.
fn deliver(delivery: FrameDelivery) -> Option<BoxFuture<HandledAsk>> {
    let FrameDelivery { system, peer, frame, reply } = delivery;
    debug_assert!(
        Frame::peek(&frame)
            .is_none_or(|it| { !matches!(it.kind, Some(FrameKind::Reply | FrameKind::Rejection)) })
    );
    let response = system.receive(&peer, frame);
    let reply = reply?;
    Some(Box::pin(async move { (reply, response.await) }))
}
