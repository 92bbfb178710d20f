//! The real network for the host monitor: the packet counters of the QUIC connections, and TCP probes.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;

use kactor_control::{HostNetwork, LinkActivity, ProbeOutcome};
use kactor_protocol::HostId;
use kactor_runtime::env::BoxFuture;
use kactor_transport::HostTransport;
use tokio::net::TcpStream;

use crate::node::kubelet::KUBELET_PORT;

pub(super) struct RealHostNetwork(pub Arc<HostTransport>);

impl HostNetwork for RealHostNetwork {
    fn activity(&self) -> BTreeMap<HostId, LinkActivity> {
        let mut activity = BTreeMap::new();
        for link in self.0.status() {
            let Some(source) = link.address.filter(|_| link.is_live) else { continue };
            let entry = activity.entry(link.host).or_insert(LinkActivity { n_received: 0, source });
            entry.n_received += link.received_datagrams;
        }
        activity
    }

    /// A kernel drops SYNs once clients have filled the accept queue of a paused kactor, so a second port is tried too.
    fn probe(&self, _: &HostId, address: SocketAddr) -> BoxFuture<ProbeOutcome> {
        Box::pin(async move {
            tokio::select! {
                biased;
                outcome = connect(address) => outcome,
                ProbeOutcome::Answered = connect(SocketAddr::new(address.ip(), KUBELET_PORT)) => ProbeOutcome::Answered,
            }
        })
    }
}

/// Never completes if the host is unreachable.
pub(super) async fn connect(address: SocketAddr) -> ProbeOutcome {
    match TcpStream::connect(address).await.map_err(|it| it.kind()) {
        Ok(_) | Err(ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset) => {
            ProbeOutcome::Answered
        }
        Err(ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::TimedOut) => {
            std::future::pending().await
        }
        Err(_) => ProbeOutcome::NotSent,
    }
}
