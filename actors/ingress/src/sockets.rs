//! This host's addresses, and the socket options of every proxy connection: `TCP_NODELAY` and keepalive.
//!
//! A tunnel or a response can be idle for hours, so only TCP keepalive can detect a dead peer.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;

use nix::sys::socket::{SockaddrStorage, getsockopt, setsockopt, sockopt};

const PROBE_AFTER_SECONDS: u32 = 60;
const PROBE_EVERY_SECONDS: u32 = 15;
const PROBES_MAX: u32 = 4;

/// Returns the addresses of all interfaces, including pod bridges.
pub fn local_addresses() -> BTreeSet<IpAddr> {
    let addresses = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|it| it.address);
    let ip = |it: SockaddrStorage| match it.as_sockaddr_in() {
        Some(it) => Some(IpAddr::from(it.ip())),
        None => it.as_sockaddr_in6().map(|it| IpAddr::from(it.ip())),
    };
    addresses.filter_map(ip).collect()
}

pub(crate) fn configure(socket: &impl AsFd) -> std::io::Result<()> {
    setsockopt(socket, sockopt::TcpNoDelay, &true)?;
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &PROBE_AFTER_SECONDS)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &PROBE_EVERY_SECONDS)?;
    setsockopt(socket, sockopt::TcpKeepCount, &PROBES_MAX)?;
    Ok(())
}

/// Returns the address that the peer connected to, if this host's connection tracking knows the connection.
pub(crate) fn original_destination(socket: &impl AsFd, local: IpAddr) -> Option<SocketAddr> {
    Some(match local {
        IpAddr::V4(_) => {
            let it = getsockopt(socket, sockopt::OriginalDst).ok()?;
            SocketAddr::from((it.sin_addr.s_addr.to_ne_bytes(), u16::from_be(it.sin_port)))
        }
        IpAddr::V6(_) => {
            let it = getsockopt(socket, sockopt::Ip6tOriginalDst).ok()?;
            SocketAddr::from((it.sin6_addr.s6_addr, u16::from_be(it.sin6_port)))
        }
    })
}
