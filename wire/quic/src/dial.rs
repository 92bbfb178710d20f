//! Keeps a connection to a peer established, redialing with exponential backoff.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::HostId;
use kactor_protocol::message::Priority;
use quinn::Runtime;
use tokio::sync::watch;

use crate::manager::ConnectionManager;

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Timeout of one dial attempt. It is short so that a healed partition is noticed quickly: within one attempt QUIC
/// retransmits less and less often.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the peer to open its first stream on an incoming or superseded connection. It also limits how long an
/// incoming stream waits for the sender's previous stream to finish.
pub(crate) const STREAM_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The host with the larger name delays its first dial by this much, so that usually only one connection is made.
const FIRST_DIAL_DELAY: Duration = Duration::from_millis(100);

/// The desired and current state that a dialer task watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DialState {
    /// The address to dial, or `None` to stay idle.
    pub address: Option<SocketAddr>,
    pub is_live: bool,
    /// Incremented when the live connection must be replaced by one with new credentials.
    pub renewal: u64,
}

/// Runs until the peer is removed.
pub(crate) async fn maintain_connection(
    connections: ConnectionManager,
    peer: HostId,
    priority: Priority,
    mut dial_state: watch::Receiver<DialState>,
) {
    let mut backoff = BACKOFF_MIN;
    // Not the current value: the credentials may have been renewed before this task first runs.
    let mut completed_renewal = 0;
    if connections.local_host() > &peer {
        sleep(connections.runtime(), FIRST_DIAL_DELAY).await;
    }
    loop {
        let state = *dial_state.borrow_and_update();
        let address =
            state.address.filter(|_| !state.is_live || state.renewal != completed_renewal);
        let Some(address) = address else {
            backoff = BACKOFF_MIN;
            if dial_state.changed().await.is_err() {
                return;
            }
            continue;
        };
        let is_renewal = state.is_live;
        match connections.dial(&peer, priority, address).await {
            Ok(()) => completed_renewal = state.renewal,
            Err(error) => connections.record_error(&peer, priority, &error),
        }
        if is_renewal && completed_renewal == state.renewal {
            continue;
        }
        // Back off even after a success, so that a connection that closes immediately is not redialed in a tight loop.
        tokio::select! {
            biased;
            () = sleep(connections.runtime(), backoff) => {}
            changed = dial_state.wait_for(|it| it.address != state.address) => {
                if changed.is_err() {
                    return;
                }
                backoff = BACKOFF_MIN;
            }
        }
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

/// Sleeps on quinn's runtime, whose clock all connections use.
pub(crate) async fn sleep(runtime: &Arc<dyn Runtime>, duration: Duration) {
    let mut timer: Pin<Box<dyn quinn::AsyncTimer>> = runtime.new_timer(runtime.now() + duration);
    std::future::poll_fn(|context| timer.as_mut().poll(context)).await;
}
