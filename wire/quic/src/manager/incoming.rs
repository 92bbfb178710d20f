//! Accepts incoming connections: limits concurrent handshakes, then authenticates and admits the peer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::HostId;
use kactor_protocol::message::Priority;
use quinn::Connection;
use quinn::crypto::rustls::HandshakeData;
use tokio::sync::Semaphore;

use super::{ConnectionManager, FirstStream, Inner, SUPERSEDED, Sighting, peer_identity};
use crate::connection::{CLOSE_REJECTED, CLOSE_SUPERSEDED, read_hello};
use crate::dial;
use crate::duplicate_hosts::DuplicateHost;
use crate::hello::Hello;
use crate::identity::CertifiedIdentity;
use crate::link_error::LinkErrorKind;
use crate::priority::from_alpn_protocol;

/// Limits on concurrent handshakes. Above the first limit, a client must validate its address (QUIC Retry); above the
/// second, it is ignored.
const HANDSHAKES_RETRY_THRESHOLD: usize = 32;
const HANDSHAKES_MAX: usize = 256;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

impl ConnectionManager {
    /// Returns the hosts that keep connecting although they are rejected, each with the hash of its key.
    pub fn rejected_hosts(&self) -> Vec<(HostId, [u8; 32])> {
        self.0.rejections.persistent(self.0.runtime.now())
    }

    /// Returns the hosts for which a second process with the same key keeps connecting.
    pub fn duplicate_hosts(&self) -> Vec<DuplicateHost> {
        self.0.host_processes.duplicates(self.0.runtime.now())
    }

    /// Returns the addresses whose handshakes keep failing because of a certificate. Nothing authenticates them.
    pub fn untrusted_addresses(&self) -> Vec<SocketAddr> {
        let failed = self.0.failed_handshakes.persistent(self.0.runtime.now());
        failed.into_iter().map(|it| it.0).collect()
    }

    pub(super) async fn accept(self) {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        while let Some(incoming) = self.0.endpoint.accept().await {
            let Ok(permit) = handshakes.clone().try_acquire_owned() else {
                incoming.ignore();
                continue;
            };
            let in_progress = HANDSHAKES_MAX - handshakes.available_permits();
            if in_progress > HANDSHAKES_RETRY_THRESHOLD && !incoming.remote_address_validated() {
                let _ = incoming.retry(); // Only fails if the address is already validated.
                continue;
            }
            let manager = self.clone();
            self.spawn(async move {
                let _permit = permit;
                let address = incoming.remote_address();
                let Ok(connecting) = incoming.accept() else { return };
                tokio::select! {
                    biased;
                    connected = connecting => match connected {
                        Ok(connection) => manager.admit_incoming(&connection),
                        Err(error) => {
                            tracing::debug!(%error, %address, "QUIC handshake failed");
                            if LinkErrorKind::of(&error) == LinkErrorKind::UntrustedCertificate {
                                manager.0.failed_handshakes.record(&address, (), manager.0.runtime.now());
                            }
                            if matches!(error, quinn::ConnectionError::ConnectionClosed(_)) {
                                manager.0.handler.on_sighting(address, Sighting::Stranger);
                            }
                        }
                    },
                    () = dial::sleep(&manager.0.runtime, HANDSHAKE_TIMEOUT) => {}
                }
            });
        }
    }

    /// Authenticates and admits an incoming connection.
    fn admit_incoming(&self, connection: &Connection) {
        self.0.failed_handshakes.remove(&connection.remote_address());
        let reject = |reason: &str| {
            tracing::warn!(address = %connection.remote_address(), reason, "rejected incoming peer connection");
            connection.close(CLOSE_REJECTED, reason.as_bytes());
        };
        let identity = match peer_identity(connection) {
            Ok(identity) if identity.host == self.0.local_host => {
                // Not worth a warning: this host has looked for another one at its own address.
                return connection
                    .close(CLOSE_REJECTED, b"the peer has the same name as this host");
            }
            Ok(identity) => identity,
            Err(error) => return reject(&error.to_string()),
        };
        let Some(priority) = negotiated_priority(connection) else {
            return reject("no ALPN protocol was negotiated");
        };
        match self.0.handler.admit(&identity) {
            Ok(()) => {
                self.0.rejections.remove(&identity.host);
                let (manager, connection) = (self.clone(), connection.clone());
                self.spawn(
                    async move { manager.adopt_incoming(connection, identity, priority).await },
                );
            }
            Err(reason) => {
                let (host, address) = (&identity.host, connection.remote_address());
                if self.0.rejections.record(host, identity.key_hash, self.0.runtime.now()) {
                    tracing::warn!(%address, %reason, "rejected incoming peer connection");
                } else {
                    tracing::debug!(%host, %reason, "rejected incoming peer connection; the peer's host record may not have arrived yet");
                }
                reason.close(connection);
            }
        }
    }

    /// Starts using an incoming connection. Nothing is sent until the `Hello` header of its first stream shows which
    /// process (boot ID) has dialed, and that it is more than a probe.
    async fn adopt_incoming(
        self,
        connection: Connection,
        identity: CertifiedIdentity,
        priority: Priority,
    ) {
        let dialer = identity.host.clone();
        let first = tokio::select! {
            biased;
            first = first_stream(&connection) => first,
            () = dial::sleep(&self.0.runtime, dial::STREAM_WAIT_TIMEOUT) => None,
        };
        let Some((stream, hello)) = first else {
            // The dialer has a preferred connection and is about to close this one, so anything sent on it would be
            // lost.
            return connection.close(CLOSE_SUPERSEDED, SUPERSEDED);
        };
        if self.admit_process(&connection, &identity, &hello).await
            && connection.close_reason().is_none()
        {
            self.0.handler.on_sighting(connection.remote_address(), Sighting::Incoming(&dialer));
            self.adopt(&connection, identity, priority, (dialer, Some((stream, hello))));
        }
    }

    /// Rejects a second process with the same host name while the first one still responds.
    pub(super) async fn admit_process(
        &self,
        connection: &Connection,
        identity: &CertifiedIdentity,
        hello: &Hello,
    ) -> bool {
        let Inner { host_processes, runtime, .. } = &*self.0;
        let admitted =
            host_processes.admit(&identity.host, hello.boot_id, connection, runtime).await;
        if let Err(error) = &admitted {
            let address = connection.remote_address();
            tracing::warn!(host = %identity.host, %address, "rejected a second process with the same host name");
            connection.close(CLOSE_REJECTED, error.to_string().as_bytes());
        }
        admitted.is_ok()
    }
}

async fn first_stream(connection: &Connection) -> Option<FirstStream> {
    let mut stream = connection.accept_uni().await.ok()?;
    let hello = read_hello(&mut stream).await?;
    Some((stream, hello))
}

fn negotiated_priority(connection: &Connection) -> Option<Priority> {
    let data = connection.handshake_data()?.downcast::<HandshakeData>().ok()?;
    from_alpn_protocol(data.protocol.as_ref()?)
}
