//! The networks of a host: its API socket, the cluster's address ranges, and the pod network.

use std::net::{SocketAddr, TcpListener};

use kactor_apiserver::ListenError;
use nix::sys::socket::{self, Backlog};

pub(crate) mod address_problems;
pub mod attached;
pub mod chosen_parts;
pub(crate) mod encryption_follower;
pub mod free_port;
pub(crate) mod ingress_addresses;
pub mod nat;
pub mod node_address;
pub mod node_ip;
pub mod pod_encryption;
pub mod pod_network;

/// Binds the API's port. Clients wait in the listen backlog until it is served.
pub(crate) fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let bound = listen(address);
    Ok(bound.map_err(|source| ListenError::Bind { address, source })?)
}

/// Listens with the largest backlog. The standard library's 128 soon fills up while kactor is paused, not least with
/// the probes of the control hosts. The kernel then drops SYNs, and the host looks as if it had lost power.
pub(crate) fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    socket::listen(&listener, Backlog::MAXCONN)?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::time::Duration;

    #[test]
    fn the_kernel_answers_many_probes_while_nothing_accepts() {
        let listener = super::bind(([127, 0, 0, 1], 0).into()).unwrap();
        for _ in 0..200 {
            TcpStream::connect_timeout(&listener.local_addr().unwrap(), Duration::from_secs(10))
                .unwrap();
        }
    }
}
