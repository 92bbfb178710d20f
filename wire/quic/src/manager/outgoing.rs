//! Makes outgoing connections, and reports who answers at an address.

use std::net::SocketAddr;

use kactor_protocol::HostId;
use kactor_protocol::message::Priority;
use quinn::Connection;

use super::{ConnectionManager, DialError, Sighting, peer_identity};
use crate::connection::{CLOSE_REJECTED, CLOSE_SUPERSEDED};
use crate::identity::CertifiedIdentity;
use crate::settings::Listener;
use crate::{dial, settings};

impl ConnectionManager {
    /// Reports the host at this address as a [`Sighting`]. No stream is opened, so that host keeps its connections.
    pub async fn probe(&self, address: SocketAddr) {
        match self.handshake(Priority::Bulk, Listener::ControlHost, address).await {
            Ok((connection, _)) => connection.close(CLOSE_SUPERSEDED, b"only a probe"),
            Err(error) => tracing::debug!(%address, %error, "found no host"),
        }
    }

    pub(crate) async fn dial(
        &self,
        peer: &HostId,
        priority: Priority,
        address: SocketAddr,
    ) -> Result<(), DialError> {
        let is_worker = self.0.handler.is_worker(peer);
        let listener = if is_worker { Listener::Worker } else { Listener::ControlHost };
        let (connection, identity) = self.handshake(priority, listener, address).await?;
        if identity.host != *peer {
            connection.close(CLOSE_REJECTED, b"another host was expected at this address");
            return Err(DialError::OtherHost {
                address,
                actual: identity.host,
                expected: peer.clone(),
            });
        }
        if let Err(reason) = self.0.handler.admit(&identity) {
            reason.close(&connection);
            return Err(DialError::Rejected { reason });
        }
        self.adopt(&connection, identity, priority, (self.0.local_host.clone(), None));
        Ok(())
    }

    async fn handshake(
        &self,
        priority: Priority,
        listener: Listener,
        address: SocketAddr,
    ) -> Result<(Connection, CertifiedIdentity), DialError> {
        let config = self.0.client_configs.lock().get(priority, listener);
        let connecting = self.0.endpoint.connect_with(config, address, settings::SERVER_NAME)?;
        let connection = tokio::select! {
            biased;
            connected = connecting => connected?,
            () = dial::sleep(&self.0.runtime, dial::DIAL_TIMEOUT) => {
                return Err(DialError::Timeout { address });
            }
        };
        let identity = peer_identity(&connection)?;
        self.0.handler.on_sighting(address, Sighting::Answer(&identity));
        Ok((connection, identity))
    }
}
