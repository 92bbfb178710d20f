//! The state of one client connection, which the listener and the proxy share.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use http::HeaderValue;
use kactor_runtime::env::Clock;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OwnedSemaphorePermit;

use crate::client_limiter::ClientSlot;
use crate::failure_log::FailureLog;
use crate::request_line::RequestLineScanner;
use crate::route_table::Entrypoint;
use crate::tls::TlsClientIdentity;

pub(crate) struct ClientConnection {
    /// The peer's address, or the one in its PROXY protocol header.
    pub address: IpAddr,
    pub address_text: HeaderValue,
    pub local_port: u16,
    /// Set if the client connected to a Gateway's port other than the HTTP and HTTPS ports.
    pub gateway_port: Option<u16>,
    /// The SNI name in lowercase, or empty.
    pub server_name: String,
    /// The address that the client used, before any DNAT on this host.
    pub destination: IpAddr,
    pub entrypoint: Entrypoint,
    /// The PROXY protocol header names port 443, so a load balancer may have terminated TLS.
    pub is_https_at_balancer: bool,
    /// The index of the HTTP executor that serves the connection.
    pub executor: u8,
    /// Set if the TLS handshake asked for a client certificate.
    pub identity: Option<TlsClientIdentity>,
    pub clock: Arc<dyn Clock>,
    /// How long the proxy waits for this client.
    pub timeout: Duration,
    pub activity: Activity,
    pub scanner: Mutex<RequestLineScanner>,
    /// The listener is draining, so the next HTTP/1 response closes the connection.
    pub is_closing: Arc<AtomicBool>,
    /// This connection's share of the listener's limit. Tunnels hold it too, because they outlive their HTTP
    /// connection.
    pub _permit: OwnedSemaphorePermit,
    pub slot: ClientSlot,
    pub failures: Arc<FailureLog>,
}

impl ClientConnection {
    pub fn scanner(&self) -> MutexGuard<'_, RequestLineScanner> {
        self.scanner.lock()
    }

    /// Completes once the connection has spent `limit` waiting only for the client. This covers an idle connection,
    /// headers that arrive slowly, and a response that is not read.
    pub async fn wait_until_idle(&self, limit: Duration) {
        loop {
            let now = self.clock.monotonic();
            let deadline = match self.activity.n_busy.load(Ordering::Relaxed) {
                0 => self.activity.last.get() + limit,
                _ => now + limit,
            };
            if deadline <= now {
                return;
            }
            self.clock.sleep_until(deadline).await;
        }
    }
}

pub(crate) fn address_text(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_string()).expect("addresses are ASCII")
}

/// A reading of the monotonic clock that can be shared.
#[derive(Default)]
pub(crate) struct SharedTime(AtomicU64);

impl SharedTime {
    pub fn get(&self) -> Duration {
        Duration::from_micros(self.0.load(Ordering::Relaxed))
    }

    pub fn set(&self, time: Duration) {
        self.0.store(time.as_micros() as u64, Ordering::Relaxed);
    }
}

#[derive(Default)]
pub(crate) struct Activity {
    /// The requests that are waiting for the proxy or a backend.
    pub n_busy: AtomicU32,
    /// When a response last made progress.
    pub last: SharedTime,
}
