//! `up --listen IP:0`: chooses a port that is free for both TCP (the API) and UDP (connections between hosts).
//!
//! The port must be known before anything starts, because the lock file and the join request contain it.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use anyhow::Context;
use tokio::net::TcpSocket;

/// How many ephemeral TCP ports are tried until one is also free for UDP.
const ATTEMPTS_MAX: usize = 20;

/// Keeps the kernel from assigning the TCP port to another socket as an ephemeral port. The API can still bind it,
/// because this socket has SO_REUSEADDR and does not listen.
pub struct PortReservation {
    pub address: SocketAddr,
    _socket: TcpSocket,
}

/// Reserves a port on the IP of `listen`. The port of the previous start is preferred, so that existing kubeconfigs
/// keep working and other hosts find this one.
pub fn reserve(listen: SocketAddr, previous_port: Option<u16>) -> anyhow::Result<PortReservation> {
    let mut result = try_reserve(SocketAddr::new(listen.ip(), previous_port.unwrap_or(0)));
    for _ in 0..ATTEMPTS_MAX {
        result = result.or_else(|_| try_reserve(SocketAddr::new(listen.ip(), 0)));
    }
    result.with_context(|| {
        format!(
            "cannot listen on a free port of {}; choose another address with --listen",
            listen.ip()
        )
    })
}

fn try_reserve(address: SocketAddr) -> io::Result<PortReservation> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    let address = socket.local_addr()?;
    UdpSocket::bind(address)?;
    Ok(PortReservation { address, _socket: socket })
}
