//! Runs the requests of the `rtnetlink` crate synchronously, without an async runtime.
//!
//! The kernel handles a routing request inside `sendto`, and produces each further part of a dump inside `recvfrom`. A
//! reply is therefore available immediately, and polling the request and the crate's connection alternately completes
//! the request. No executor is entered and nothing waits, so this works the same in a task, on a plain thread and
//! inside a pod's namespace.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use bytes::BufMut;
use futures::{Stream, TryStreamExt};
use netlink_sys::{AsyncSocket, Socket, SocketAddr, protocols::NETLINK_ROUTE};
use rtnetlink::packet_core::NetlinkBuffer;
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::proto::Connection;

/// A request takes three polling rounds: one to send it, one to read the replies, and one to return them.
const POLL_ROUNDS_MAX: usize = 8;

/// An rtnetlink connection to the network namespace in which it was opened.
pub(super) struct NetlinkConnection {
    /// `None` after a socket error, since the connection would send the failed request again.
    connection: Option<Connection<RouteNetlinkMessage, KernelSocket>>,
}

impl NetlinkConnection {
    /// Opens a socket in the calling thread's network namespace. The handle builds the requests for `execute` and
    /// `dump`.
    pub(super) fn open() -> io::Result<(Self, rtnetlink::Handle)> {
        // The socket joins no multicast group, so it receives no notifications.
        let (connection, handle, _notifications) =
            rtnetlink::from_socket(KernelSocket::new(NETLINK_ROUTE)?);
        Ok((Self { connection: Some(connection) }, handle))
    }

    /// Completes one request. If the kernel rejects it, the error has the kernel's errno.
    pub(super) fn execute<T>(
        &mut self,
        request: impl Future<Output = Result<T, rtnetlink::Error>>,
    ) -> io::Result<T> {
        let connection = self.connection.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        let mut request = pin!(request);
        let mut context = Context::from_waker(Waker::noop());
        for _ in 0..POLL_ROUNDS_MAX {
            if let Poll::Ready(result) = request.as_mut().poll(&mut context) {
                return result.map_err(|error| match error {
                    rtnetlink::Error::NetlinkError(rejection) => rejection.to_io(),
                    other => io::Error::other(other),
                });
            }
            if Pin::new(&mut *connection).poll(&mut context).is_ready() {
                // Do not poll the request again: it would treat the closed connection as success.
                let cause = connection.socket_mut().failure.take();
                self.connection = None;
                return Err(cause.unwrap_or_else(|| io::ErrorKind::NotConnected.into()));
            }
        }
        Err(invalid_reply())
    }

    /// Returns the reply to a request for one object.
    pub(super) fn get<T>(
        &mut self,
        replies: impl Stream<Item = Result<T, rtnetlink::Error>>,
    ) -> io::Result<T> {
        self.execute(pin!(replies).try_next())?.ok_or_else(invalid_reply)
    }

    /// Collects all entries of a dump, which must not have a filter.
    pub(super) fn dump<T>(
        &mut self,
        entries: impl Stream<Item = Result<T, rtnetlink::Error>>,
    ) -> io::Result<Vec<T>> {
        let n_before = self.n_received();
        let entries = self.execute(entries.try_collect::<Vec<T>>())?;
        // The `rtnetlink` crate skips messages that it cannot decode. Such an entry must not be mistaken for a missing
        // one.
        let n_expected = n_before + entries.len() + 1; // NLMSG_DONE
        if self.n_received() == n_expected { Ok(entries) } else { Err(invalid_reply()) }
    }

    /// Returns the number of messages that the kernel has sent on this connection.
    pub(super) fn n_received(&mut self) -> usize {
        self.connection.as_mut().map_or(0, |it| it.socket_mut().n_received.get())
    }
}

fn invalid_reply() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid netlink reply")
}

/// A non-blocking netlink socket that needs no reactor. It registers no waker, because `execute` polls it again anyway.
struct KernelSocket {
    socket: Socket,
    /// The number of messages received so far.
    n_received: Cell<usize>,
    /// The error that closed the connection, which the `rtnetlink` crate only logs.
    failure: RefCell<Option<io::Error>>,
}

impl KernelSocket {
    fn poll_result<T>(&self, result: io::Result<T>) -> Poll<io::Result<T>> {
        match result {
            Ok(value) => Poll::Ready(Ok(value)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
            Err(error) => {
                // Pass on only the error kind. On ENOBUFS, the `rtnetlink` crate would continue without the dropped
                // replies.
                let kind = error.kind();
                self.failure.replace(Some(error));
                Poll::Ready(Err(kind.into()))
            }
        }
    }
}

impl AsyncSocket for KernelSocket {
    fn socket_ref(&self) -> &Socket {
        &self.socket
    }

    fn socket_mut(&mut self) -> &mut Socket {
        &mut self.socket
    }

    fn new(protocol: isize) -> io::Result<Self> {
        let mut socket = Socket::new(protocol)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        socket.set_non_blocking(true)?;
        Ok(Self { socket, n_received: Cell::new(0), failure: RefCell::new(None) })
    }

    fn poll_send(&self, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_result(self.socket.send(bytes, 0))
    }

    fn poll_send_to(
        &self,
        _: &mut Context<'_>,
        bytes: &[u8],
        destination: &SocketAddr,
    ) -> Poll<io::Result<usize>> {
        self.poll_result(self.socket.send_to(bytes, destination, 0))
    }

    fn poll_recv<B: BufMut>(
        &self,
        context: &mut Context<'_>,
        buffer: &mut B,
    ) -> Poll<io::Result<()>> {
        self.poll_recv_from(context, buffer).map_ok(|_| ())
    }

    fn poll_recv_from<B: BufMut>(
        &self,
        context: &mut Context<'_>,
        buffer: &mut B,
    ) -> Poll<io::Result<SocketAddr>> {
        // The connection's buffer grows as needed, so no datagram is truncated.
        self.poll_recv_from_full(context).map_ok(|(datagram, from)| {
            buffer.put_slice(&datagram);
            from
        })
    }

    fn poll_recv_from_full(&self, _: &mut Context<'_>) -> Poll<io::Result<(Vec<u8>, SocketAddr)>> {
        let received = self.socket.recv_from_full();
        if let Ok((datagram, _)) = &received {
            self.n_received.set(self.n_received.get() + count_messages(datagram));
        }
        self.poll_result(received)
    }
}

fn count_messages(mut datagram: &[u8]) -> usize {
    let mut count = 0;
    while let Ok(message) = NetlinkBuffer::new_checked(datagram) {
        count += 1;
        let len = (message.length() as usize).next_multiple_of(4);
        datagram = datagram.get(len..).unwrap_or_default();
    }
    count
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;
    use crate::links::tests::in_test_namespace;

    #[test]
    fn rejection_has_errno_and_leaves_connection_usable() {
        in_test_namespace(&[], &[], || {
            let (mut connection, handle) = NetlinkConnection::open().unwrap();
            let missing = connection.execute(handle.link().del(1_000_000).execute());
            assert_eq!(missing.unwrap_err().raw_os_error(), Some(libc::ENODEV));
            let add = || handle.address().add(1, IpAddr::from([192, 0, 2, 1]), 32);
            connection.execute(add().execute()).unwrap();
            let duplicate = connection.execute(add().execute());
            assert_eq!(duplicate.unwrap_err().raw_os_error(), Some(libc::EEXIST));
            connection.execute(add().replace().execute()).unwrap();
        });
    }

    #[test]
    fn dump_of_many_datagrams_completes_inside_an_executor() {
        let addresses: Vec<Ipv4Addr> =
            (0..1000).map(|it| Ipv4Addr::from_bits(0xc612_0000 + it)).collect();
        in_test_namespace(&addresses, &[], || {
            let list = || {
                let (mut connection, handle) = NetlinkConnection::open().unwrap();
                let entries = connection.dump(handle.address().get().execute()).unwrap();
                entries.iter().filter(|it| it.header.prefix_len == 32).count()
            };
            assert_eq!(futures::executor::block_on(async { list() }), 1000);
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            assert_eq!(runtime.block_on(async { list() }), 1000);
        });
    }

    #[test]
    fn request_without_reply_fails_instead_of_hanging() {
        in_test_namespace(&[], &[], || {
            let (mut connection, _handle) = NetlinkConnection::open().unwrap();
            let result = connection.execute::<()>(std::future::pending());
            assert_eq!(result.unwrap_err().kind(), io::ErrorKind::InvalidData);
        });
    }
}
