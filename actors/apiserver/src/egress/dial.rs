//! Opens TCP connections to servers outside the pod network.

use std::io;
use std::net::{IpAddr, SocketAddr};

use kactor_runtime::env::dial::{connect, connect_any};
use tokio::net::{TcpStream, lookup_host};

/// A failed connection attempt, in the wording of Go's dialer.
#[derive(Debug, thiserror::Error)]
#[error("dial tcp {host}:{port}: {source}")]
pub(crate) struct DialError {
    host: String,
    port: u16,
    source: io::Error,
}

pub(crate) async fn dial(host: &str, port: u16) -> Result<TcpStream, DialError> {
    let dialed = connect((host, port)).await;
    dialed.map_err(|source| DialError { host: host.to_owned(), port, source })
}

/// Like [`dial`], but only to the addresses of `host` that are allowed. Returns `None` if there are none.
pub(crate) async fn dial_allowed(
    host: &str,
    port: u16,
    is_allowed: fn(IpAddr) -> bool,
) -> Result<Option<TcpStream>, DialError> {
    let failed = |source| DialError { host: host.to_owned(), port, source };
    let mut addresses: Vec<SocketAddr> = lookup_host((host, port)).await.map_err(failed)?.collect();
    addresses.retain(|it| is_allowed(it.ip()));
    if addresses.is_empty() {
        return Ok(None);
    }
    connect_any(addresses).await.map(Some).map_err(failed)
}
