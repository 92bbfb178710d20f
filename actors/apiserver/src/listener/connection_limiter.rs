//! Connection limits of a listener: a total limit, and half of it per client address.
//!
//! At either limit, the connection that has been idle longest is closed (evicted), so silent clients never lock others
//! out. If an address at its limit has no idle connection, its new connection gets a 429. If the listener is full and
//! has no idle connection, the new connection waits.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{Either, select};
use kactor_runtime::env::Env;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::activity::ConnectionActivity;

/// How long a connection has to send its request before a connection from another address may evict it.
const EVICTION_AGE_MIN: Duration = Duration::from_secs(1);
const EVICTION_RETRY: Duration = Duration::from_millis(250);
/// Maximum connections per address that are being sent a 429; further ones are closed immediately.
const REJECTING_MAX: usize = 16;

pub(super) struct ConnectionLimiter {
    env: Env,
    sockets: Arc<Semaphore>,
    per_address_max: usize,
    table: Mutex<ConnectionTable>,
}

#[derive(Default)]
struct ConnectionTable {
    by_address: BTreeMap<IpAddr, AddressConnections>,
    next_id: u64,
}

#[derive(Default)]
struct AddressConnections {
    served: BTreeMap<u64, Arc<ConnectionActivity>>,
    rejecting: BTreeMap<u64, Arc<ConnectionActivity>>,
}

/// Evicts the connection that has been idle longest, if it was already idle at `cutoff`.
fn evict_idle<'a>(
    connections: impl Iterator<Item = &'a Arc<ConnectionActivity>>,
    cutoff: Duration,
) -> bool {
    let idle = connections.filter_map(|it| Some((it.idle_since()?, it)));
    let oldest = idle.filter(|(since, _)| *since <= cutoff).min_by_key(|(since, _)| *since);
    oldest.inspect(|(_, it)| it.evict()).is_some()
}

impl ConnectionLimiter {
    pub fn new(env: &Env, connections_max: usize) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            sockets: Arc::new(Semaphore::new(connections_max)),
            per_address_max: connections_max.div_ceil(2),
            table: Mutex::default(),
        })
    }

    fn table(&self) -> MutexGuard<'_, ConnectionTable> {
        self.table.lock()
    }

    /// Returns `None` if the connection should be closed without a response.
    pub async fn acquire_slot(
        self: &Arc<Self>,
        address: IpAddr,
        activity: Arc<ConnectionActivity>,
    ) -> Option<ConnectionSlot> {
        let permit = self.acquire_permit().await?;
        let address = address.to_canonical();
        let mut table = self.table();
        table.next_id += 1;
        let id = table.next_id;
        let connections = table.by_address.entry(address).or_default();
        let is_served = connections.served.len() < self.per_address_max
            || evict_idle(connections.served.values(), Duration::MAX);
        if is_served {
            connections.served.insert(id, Arc::clone(&activity));
        } else if connections.rejecting.len() < REJECTING_MAX {
            connections.rejecting.insert(id, Arc::clone(&activity));
        } else {
            return None;
        }
        Some(ConnectionSlot {
            limiter: Arc::clone(self),
            address,
            id,
            is_served,
            activity,
            _permit: permit,
        })
    }

    async fn acquire_permit(&self) -> Option<OwnedSemaphorePermit> {
        loop {
            if self.sockets.available_permits() == 0 {
                let cutoff = self.env.monotonic().saturating_sub(EVICTION_AGE_MIN);
                let table = self.table();
                let by_address = table.by_address.values();
                evict_idle(
                    by_address.flat_map(|it| it.served.values().chain(it.rejecting.values())),
                    cutoff,
                );
            }
            let acquire = pin!(Arc::clone(&self.sockets).acquire_owned());
            if let Either::Left((permit, _)) = select(acquire, self.env.sleep(EVICTION_RETRY)).await
            {
                return permit.ok();
            }
        }
    }
}

/// Counts a connection against the limits until it is dropped.
pub(super) struct ConnectionSlot {
    limiter: Arc<ConnectionLimiter>,
    address: IpAddr,
    id: u64,
    is_served: bool,
    activity: Arc<ConnectionActivity>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionSlot {
    pub fn activity(&self) -> Arc<ConnectionActivity> {
        Arc::clone(&self.activity)
    }

    /// Returns the per-address limit if this connection exceeds it.
    pub fn exceeded_limit(&self) -> Option<usize> {
        (!self.is_served).then_some(self.limiter.per_address_max)
    }

    pub fn attach(self, socket: TcpStream) -> CountedSocket {
        CountedSocket { socket, _slot: self }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut table = self.limiter.table();
        let Some(connections) = table.by_address.get_mut(&self.address) else { return };
        connections.served.remove(&self.id);
        connections.rejecting.remove(&self.id);
        if connections.served.is_empty() && connections.rejecting.is_empty() {
            table.by_address.remove(&self.address);
        }
    }
}

/// A socket that owns its slot, so that it is still counted after an HTTP upgrade (WebSocket or SPDY).
pub(super) struct CountedSocket {
    socket: TcpStream,
    _slot: ConnectionSlot,
}

impl AsyncRead for CountedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for CountedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
