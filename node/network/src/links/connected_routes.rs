//! Notices when an interface joins an IPv4 network, as it does when it comes up again. The kernel removes all routes
//! of an interface that goes down, and restores only those to the networks that it is connected to.

use std::io;

use netlink_sys::protocols::NETLINK_ROUTE;
use netlink_sys::{Socket, SocketAddr};
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::route::{RouteHeader, RouteProtocol};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Bound to the network namespace in which it was opened.
pub struct ConnectedRouteMonitor(AsyncFd<Socket>);

impl ConnectedRouteMonitor {
    pub fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind(&SocketAddr::new(0, libc::RTMGRP_IPV4_ROUTE as u32))?;
        socket.set_non_blocking(true)?;
        // SAFETY: a `Socket` owns its descriptor, and nothing here replaces it.
        Ok(Self(unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?))
    }

    /// Waits until a connected route has been added, or may have been.
    pub async fn added(&self) -> io::Result<()> {
        loop {
            match self.0.async_io(Interest::READABLE, Socket::recv_from_full).await {
                Ok((message, _)) if !is_new_connected_route(&message) => {}
                // ENOBUFS means that notifications were lost.
                Err(error) if error.raw_os_error() != Some(libc::ENOBUFS) => return Err(error),
                _ => return Ok(()),
            }
        }
    }
}

fn is_new_connected_route(message: &[u8]) -> bool {
    matches!(
        NetlinkMessage::deserialize(message).map(|it| it.payload),
        Ok(NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewRoute(route)))
            // DHCP clients such as dhcpcd add the route themselves.
            if matches!(route.header.protocol, RouteProtocol::Kernel | RouteProtocol::Dhcp)
                && route.header.table == RouteHeader::RT_TABLE_MAIN
    )
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use rtnetlink::{LinkBridge, LinkUnspec};

    use super::*;
    use crate::links::route_socket::{KernelRoute, RouteSocket};
    use crate::links::tests::in_test_namespace;

    /// The kernel queues a notification before it acknowledges the request.
    fn count_queued(monitor: &ConnectedRouteMonitor) -> usize {
        let messages = std::iter::from_fn(|| monitor.0.get_ref().recv_from_full().ok());
        messages.filter(|it| is_new_connected_route(&it.0)).count()
    }

    #[test]
    fn notices_an_interface_that_comes_up_again_but_not_our_own_routes() {
        in_test_namespace(&[], &[], || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
            runtime.unwrap().block_on(async {
                let mut netlink = RouteSocket::open().unwrap();
                netlink.create_link(LinkBridge::new("eth0").build(), String::new()).unwrap();
                let link = netlink.require_index("eth0").unwrap();
                netlink.set_link_up(link, "eth0").unwrap();
                netlink.add_address(link, Ipv4Addr::new(192, 0, 2, 1), 24).unwrap();
                let monitor = ConnectedRouteMonitor::open().unwrap();
                let route = KernelRoute::new("10.244.1.0/24".parse().unwrap(), None, None);
                netlink.add_route(link, &route).unwrap();
                let down = LinkUnspec::new_with_index(link).down().build();
                netlink.change_link(down.clone(), String::new()).unwrap();
                assert_eq!(count_queued(&monitor), 0);
                netlink.set_link_up(link, "eth0").unwrap();
                assert_eq!(count_queued(&monitor), 1);
                netlink.change_link(down, String::new()).unwrap();
                netlink.set_link_up(link, "eth0").unwrap();
                monitor.added().await.unwrap();
            });
        });
    }
}
