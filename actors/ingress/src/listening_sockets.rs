//! The proxy's listening sockets. Binding them needs privileges and serving them does not, so one process can bind
//! them and pass them to another.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, getsockname, getsockopt,
    setsockopt, sockopt,
};
use serde::{Deserialize, Serialize};

/// Identifies a listening socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ListenAddress {
    Tcp(SocketAddr),
    Udp(SocketAddr),
}

impl ListenAddress {
    pub fn address(self) -> SocketAddr {
        match self {
            Self::Tcp(address) | Self::Udp(address) => address,
        }
    }

    fn of(socket: &OwnedFd) -> Option<Self> {
        let name: SockaddrStorage = getsockname(socket.as_raw_fd()).ok()?;
        let address = match name.as_sockaddr_in() {
            Some(it) => SocketAddr::from((it.ip(), it.port())),
            None => name.as_sockaddr_in6().map(|it| SocketAddr::from((it.ip(), it.port())))?,
        };
        match getsockopt(socket, sockopt::SockType).ok()? {
            SockType::Stream => Some(Self::Tcp(address)),
            SockType::Datagram => Some(Self::Udp(address)),
            _ => None,
        }
    }

    /// An IPv6 socket accepts only IPv6, so that IPv4 clients keep their plain addresses.
    fn bind(self, host_addresses: &[IpAddr]) -> nix::Result<OwnedFd> {
        let (address, is_tcp) = (self.address(), matches!(self, Self::Tcp(_)));
        let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let kind = if is_tcp { SockType::Stream } else { SockType::Datagram };
        let fd = socket::socket(family, kind, SockFlag::SOCK_CLOEXEC, None)?;
        // For UDP, this option would let two servers share the port.
        setsockopt(&fd, sockopt::ReuseAddr, &is_tcp)?;
        if address.is_ipv6() {
            setsockopt(&fd, sockopt::Ipv6V6Only, &true)?;
        }
        if !host_addresses.contains(&address.ip()) {
            setsockopt(&fd, sockopt::IpFreebind, &true)?;
        }
        socket::bind(fd.as_raw_fd(), &SockaddrStorage::from(address))?;
        if is_tcp {
            socket::listen(&fd, Backlog::MAXCONN)?;
        }
        Ok(fd)
    }
}

/// The `errno` for each address that could not be bound.
pub type BindErrors = Vec<(ListenAddress, i32)>;

#[derive(Debug, Default)]
pub struct ListeningSockets {
    sockets: BTreeMap<ListenAddress, OwnedFd>,
    errors: BindErrors,
}

impl ListeningSockets {
    /// Takes sockets that another process has bound, and that process's failures.
    pub fn new(sockets: Vec<OwnedFd>, errors: BindErrors) -> Self {
        let identify = |it: OwnedFd| ListenAddress::of(&it).map(|address| (address, it));
        Self { sockets: sockets.into_iter().filter_map(identify).collect(), errors }
    }

    /// Closes the sockets that are not wanted and binds the missing ones. Returns whether anything changed.
    /// Only `host_addresses` must exist: the host has a load balancer's address only while it announces it.
    pub fn bind(&mut self, wanted: &BTreeSet<ListenAddress>, host_addresses: &[IpAddr]) -> bool {
        let n_before = self.sockets.len();
        self.sockets.retain(|it, _| wanted.contains(it));
        let n_kept = self.sockets.len();
        let previous_errors = std::mem::take(&mut self.errors);
        let missing: Vec<_> = wanted.iter().filter(|it| !self.sockets.contains_key(*it)).collect();
        for address in missing {
            match address.bind(host_addresses) {
                Ok(socket) => self.sockets.extend([(*address, socket)]),
                Err(errno) => self.errors.push((*address, errno as i32)),
            }
        }
        n_kept != n_before || n_kept != self.sockets.len() || self.errors != previous_errors
    }

    pub fn errors(&self) -> &BindErrors {
        &self.errors
    }

    /// Returns a new descriptor of the socket, or the error with which binding it failed.
    pub fn get(&self, address: ListenAddress) -> io::Result<OwnedFd> {
        if let Some(socket) = self.sockets.get(&address) {
            return socket.try_clone();
        }
        let errno = self.errors.iter().find(|it| it.0 == address).map(|it| it.1);
        Err(io::Error::from_raw_os_error(errno.unwrap_or(Errno::EBADF as i32)))
    }

    /// Returns a new descriptor of each socket, for another process.
    pub fn export(&self) -> io::Result<Vec<OwnedFd>> {
        self.sockets.values().map(OwnedFd::try_clone).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn binds_an_address_that_the_host_does_not_announce_yet() {
        let mut sockets = ListeningSockets::default();
        sockets.bind(&[ListenAddress::Udp("192.0.2.64:0".parse().unwrap())].into(), &[]);
        assert_eq!(sockets.export().unwrap().len(), 1, "{:?}", sockets.errors());
    }

    #[test]
    fn receiver_gets_the_sockets_and_the_failures() {
        let (tcp, udp) = (TcpListener::bind("127.0.0.1:0"), UdpSocket::bind("127.0.0.1:0"));
        let (tcp, udp) = (tcp.unwrap(), udp.unwrap());
        let in_use = ListenAddress::Tcp(tcp.local_addr().unwrap());
        let adopted = ListenAddress::Udp(udp.local_addr().unwrap());
        let mut bound = ListeningSockets::new(vec![udp.into()], Vec::new());
        assert!(bound.bind(&[in_use, adopted].into(), &[]));
        assert!(!bound.bind(&[in_use, adopted].into(), &[]), "the same failure is not a change");

        let received = ListeningSockets::new(bound.export().unwrap(), bound.errors().clone());
        assert_eq!(ListenAddress::of(&received.get(adopted).unwrap()), Some(adopted));
        assert_eq!(received.get(in_use).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert!(bound.bind(&BTreeSet::new(), &[]));
        assert!(bound.export().unwrap().is_empty());
    }
}
