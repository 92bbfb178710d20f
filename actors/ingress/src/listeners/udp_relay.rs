//! Relays the datagrams of one UDP socket to a UDPRoute's backends.
//!
//! Each client address and port has a session with its own socket to one endpoint, so that replies find their way back.
//! A datagram that cannot be sent at once is dropped.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket as StdSocket};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use kactor_runtime::env::{Env, Executor};
use kactor_runtime::report;
use kactor_runtime::task::TaskSpec;
use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    self, AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType,
    SockaddrStorage, setsockopt, sockopt,
};
use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::Notify;

use crate::client::SharedTime;
use crate::config::gateways::TransportPort;
use crate::proxy::{IngressProxy, PortTarget};

const SESSIONS_PER_SOCKET_MAX: usize = 4_096;
/// Divided equally among the UDP ports, so that the clients of one port cannot displace those of another.
const SESSIONS_MAX: usize = 8_192;
/// How many sessions are compared to find one to replace.
const EVICTION_SAMPLE: usize = 16;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const DATAGRAM_BYTES_MAX: usize = 65_535;
const CONTROL_BYTES_MAX: usize = 128;
const RECEIVE_BACKOFF: Duration = Duration::from_millis(100);
const EXECUTOR: Executor = Executor::Http(0);

/// The client's address, and the address that it sent to.
type Flow = (SocketAddr, IpAddr);

/// Serves a socket until it is dropped.
pub(crate) struct UdpRelay {
    stopped: Arc<Notify>,
}

impl UdpRelay {
    pub fn serve(env: &Env, socket: StdSocket, proxy: &Arc<IngressProxy>) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let address = socket.local_addr()?;
        match address {
            SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
            SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        }
        let stopped = Arc::new(Notify::new());
        let (task_env, proxy, task_stopped) = (env.clone(), proxy.clone(), stopped.clone());
        // The socket must be registered on the executor that polls it.
        let relay = LazyCell::new(move || {
            let socket = UdpSocket::from_std(socket)?;
            io::Result::Ok(Arc::new(Relay {
                env: task_env,
                proxy,
                socket,
                local: address.ip(),
                port: TransportPort::Udp(address.port()),
                sessions: Mutex::default(),
                buffer: Mutex::new(vec![0; DATAGRAM_BYTES_MAX]),
            }))
        });
        let spec = TaskSpec::new("ingress/udp", EXECUTOR, "relays datagrams").instance(address);
        env.start_pump(spec, async move || relay_until(&relay, &task_stopped).await);
        Ok(Self { stopped })
    }
}

async fn relay_until(relay: &io::Result<Arc<Relay>>, stopped: &Notify) {
    let relay = match relay {
        Ok(relay) => relay,
        Err(error) => {
            report::result(Err(format!("failed to register the listening socket: {error}")));
            return stopped.notified().await;
        }
    };
    tokio::select! {
        biased;
        () = stopped.notified() => {}
        () = relay.relay_requests() => {}
    }
    relay.sessions.lock().values().for_each(|it| it.closed.notify_one());
}

impl Drop for UdpRelay {
    fn drop(&mut self) {
        self.stopped.notify_one();
    }
}

struct Relay {
    env: Env,
    proxy: Arc<IngressProxy>,
    socket: UdpSocket,
    local: IpAddr,
    port: TransportPort,
    sessions: Mutex<BTreeMap<Flow, Arc<Session>>>,
    /// All tasks of a relay run on one thread, so they share one buffer without waiting.
    buffer: Mutex<Vec<u8>>,
}

struct Session {
    socket: UdpSocket,
    endpoint: SocketAddr,
    /// When the client last sent a datagram, or the backend did.
    last_used: SharedTime,
    closed: Notify,
}

impl Relay {
    async fn relay_requests(self: &Arc<Self>) {
        report::waits_for("a datagram");
        let mut control = vec![0; CONTROL_BYTES_MAX];
        loop {
            let relayed = self.socket.async_io(Interest::READABLE, || {
                let mut buffer = self.buffer.lock();
                if let Some((flow, length)) = receive(&self.socket, &mut buffer, &mut control)? {
                    self.send_to_backend(flow, &buffer[..length]);
                    report::success();
                }
                Ok(())
            });
            if let Err(error) = relayed.await {
                tracing::debug!(port = %self.port, %error, "failed to receive a datagram");
                report::error("failed to receive a datagram", error);
                self.env.sleep(RECEIVE_BACKOFF).await;
            }
        }
    }

    fn send_to_backend(self: &Arc<Self>, flow: Flow, datagram: &[u8]) {
        let config = self.proxy.config();
        let Some(PortTarget::Backends(backends)) = config.port_target(flow.1, self.port) else {
            return;
        };
        let mut sessions = self.sessions.lock();
        // The endpoint's address may belong to another pod by now.
        if sessions.get(&flow).is_some_and(|it| !backends.has_endpoint(it.endpoint)) {
            close(&mut sessions, flow);
        }
        if !sessions.contains_key(&flow) {
            let Some(rotation) = backends.choose() else { return };
            let endpoint = rotation.endpoints[rotation.first(None, || self.env.monotonic())];
            let limit = (SESSIONS_MAX / config.n_udp_sockets(self.local).max(1))
                .clamp(1, SESSIONS_PER_SOCKET_MAX);
            while sessions.len() >= limit {
                evict(&mut sessions, flow);
            }
            let session = match Session::open(endpoint) {
                Ok(session) => Arc::new(session),
                Err(error) => {
                    report::error("failed to open a UDP session", &error);
                    return tracing::debug!(%endpoint, %error, "failed to open a UDP session");
                }
            };
            sessions.insert(flow, session.clone());
            report::show("sessionsAtLastOpen", sessions.len());
            self.env.spawn(EXECUTOR, self.clone().relay_replies(flow, session));
        }
        let Some(session) = sessions.get(&flow) else { return };
        session.last_used.set(self.env.monotonic());
        let sent = socket::send(session.socket.as_raw_fd(), datagram, MsgFlags::empty());
        if sent == Err(nix::errno::Errno::ECONNREFUSED) {
            backends.record_failure(session.endpoint, self.env.monotonic());
            close(&mut sessions, flow); // The client's next datagram tries another endpoint.
        }
    }

    async fn relay_replies(self: Arc<Self>, flow: Flow, session: Arc<Session>) {
        let relay_one = || -> io::Result<()> {
            let mut buffer = self.buffer.lock();
            let length = socket::recv(session.socket.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
            // A backend that keeps sending must not keep the session of a route that is gone.
            match self.proxy.config().port_target(flow.1, self.port) {
                Some(PortTarget::Backends(it)) if it.has_endpoint(session.endpoint) => {}
                _ => return Err(io::ErrorKind::NotConnected.into()),
            }
            session.last_used.set(self.env.monotonic());
            let _ = reply(&self.socket, flow, &buffer[..length]); // UDP may lose datagrams.
            Ok(())
        };
        let replies = async {
            while session.socket.async_io(Interest::READABLE, &relay_one).await.is_ok() {}
        };
        let idle = async {
            while session.last_used.get() + IDLE_TIMEOUT > self.env.monotonic() {
                self.env.clock.sleep_until(session.last_used.get() + IDLE_TIMEOUT).await;
            }
        };
        tokio::select! {
            biased;
            () = session.closed.notified() => {}
            () = idle => {}
            () = replies => {}
        }
        let mut sessions = self.sessions.lock();
        if sessions.get(&flow).is_some_and(|it| Arc::ptr_eq(it, &session)) {
            sessions.remove(&flow);
        }
    }
}

impl Session {
    fn open(endpoint: SocketAddr) -> io::Result<Self> {
        let family = if endpoint.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket = StdSocket::from(socket::socket(family, SockType::Datagram, flags, None)?);
        socket.connect(endpoint)?;
        let socket = UdpSocket::from_std(socket)?;
        Ok(Self { socket, endpoint, last_used: SharedTime::default(), closed: Notify::new() })
    }
}

fn close(sessions: &mut BTreeMap<Flow, Arc<Session>>, flow: Flow) {
    if let Some(session) = sessions.remove(&flow) {
        session.closed.notify_one();
    }
}

/// Closes the least recently used of the sessions next to `flow`. They are sorted by client address, so a client that
/// opens many sessions mostly replaces its own.
fn evict(sessions: &mut BTreeMap<Flow, Arc<Session>>, flow: Flow) {
    let before = sessions.range(..flow).rev().take(EVICTION_SAMPLE / 2);
    let nearby = before.chain(sessions.range(flow..).take(EVICTION_SAMPLE / 2));
    let victim = nearby.min_by_key(|(other, it)| (other.0.ip() != flow.0.ip(), it.last_used.get()));
    if let Some(victim) = victim.map(|it| *it.0) {
        close(sessions, victim);
    }
}

/// Returns `None` for a datagram that is not for one of the host's own addresses, such as a broadcast.
fn receive(
    socket: &UdpSocket,
    buffer: &mut [u8],
    control: &mut [u8],
) -> io::Result<Option<(Flow, usize)>> {
    let mut slices = [IoSliceMut::new(buffer)];
    let message = socket::recvmsg::<SockaddrStorage>(
        socket.as_raw_fd(),
        &mut slices,
        Some(control),
        MsgFlags::empty(),
    )?;
    let destination = message.cmsgs()?.find_map(|it| match it {
        ControlMessageOwned::Ipv4PacketInfo(it) => (it.ipi_addr.s_addr == it.ipi_spec_dst.s_addr)
            .then(|| IpAddr::from(it.ipi_addr.s_addr.to_ne_bytes())),
        ControlMessageOwned::Ipv6PacketInfo(it) => Some(IpAddr::from(it.ipi6_addr.s6_addr)),
        _ => None,
    });
    let client = message.address.and_then(|it| match it.as_sockaddr_in() {
        Some(it) => Some(SocketAddr::from((it.ip(), it.port()))),
        None => it.as_sockaddr_in6().map(|it| SocketAddr::V6((*it).into())),
    });
    let flow = client.zip(destination.filter(|it| !it.is_multicast()));
    Ok(flow.map(|it| (it, message.bytes)))
}

/// Sends from the address that the client used, which a socket that is bound to all addresses would not do by itself.
fn reply(socket: &UdpSocket, (client, source): Flow, datagram: &[u8]) -> nix::Result<usize> {
    let send = |control: ControlMessage<'_>| {
        let (slices, client) = ([IoSlice::new(datagram)], SockaddrStorage::from(client));
        socket::sendmsg(socket.as_raw_fd(), &slices, &[control], MsgFlags::empty(), Some(&client))
    };
    match source {
        IpAddr::V4(source) => {
            let address = in_addr { s_addr: u32::from_ne_bytes(source.octets()) };
            let info = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: address, ipi_addr: address };
            send(ControlMessage::Ipv4PacketInfo(&info))
        }
        IpAddr::V6(source) => {
            let ipi6_addr = in6_addr { s6_addr: source.octets() };
            send(ControlMessage::Ipv6PacketInfo(&in6_pktinfo { ipi6_addr, ipi6_ifindex: 0 }))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn new_session_replaces_the_idlest_one_of_its_own_client() {
        let server = StdSocket::bind("127.0.0.1:0").unwrap();
        let flow = |client: u8, port: u16| -> Flow {
            (SocketAddr::from(([192, 0, 2, client], port)), IpAddr::from([127, 0, 0, 1]))
        };
        let mut sessions = BTreeMap::new();
        for (flow, seconds) in [(flow(1, 1), 1), (flow(2, 1), 3), (flow(2, 2), 2)] {
            let session = Session::open(server.local_addr().unwrap()).unwrap();
            session.last_used.set(Duration::from_secs(seconds));
            sessions.insert(flow, Arc::new(session));
        }
        evict(&mut sessions, flow(2, 3));
        assert_eq!(sessions.keys().copied().collect::<Vec<_>>(), [flow(1, 1), flow(2, 1)]);
        evict(&mut sessions, flow(3, 1));
        assert_eq!(sessions.keys().copied().collect::<Vec<_>>(), [flow(2, 1)]);
    }
}
