//! The UDP socket under quinn. quinn sends at most ten datagrams per system call, so this collects all that one of its
//! tasks has to send, and passes the kernel up to 64 KB at once (GSO). Nothing is held back after that task's turn.

use std::future::poll_fn;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, UdpPoller};
use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::settings::{QUEUE_BYTES, TURN_BYTES, turn_cost};

/// The kernel doubles both. The second limits what the tunnel can queue on the host's link, ahead of Raft's packets.
const RECEIVE_BUFFER_BYTES: usize = 2 << 20;
const SEND_BUFFER_BYTES: usize = 512 << 10;
/// With all headers, this stays below the 64 KiB that a link passes without splitting.
const BATCH_BYTES_MAX: usize = 65_400;
/// With GRO, a message has up to 64 KiB.
const MESSAGES_PER_READ: usize = 8;
const _: () = assert!(TURN_BYTES + (MESSAGES_PER_READ << 16) < QUEUE_BYTES);
/// After this many datagrams, quinn's task yields although it has more. Only speed depends on the number.
const QUINN_DATAGRAMS_PER_POLL: usize = 20;
const POLLS_PER_TURN_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct BatchSocket {
    io: AsyncFd<UdpSocket>,
    udp: UdpSocketState,
    /// 1 if the kernel has no GSO.
    segments_max: usize,
    outgoing: Mutex<Outgoing>,
    turn_bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct Outgoing {
    batch: Batch,
    /// The datagrams of the current poll, while `collect_sends` runs.
    n_collected: Option<usize>,
    fragmentation: Option<Ipv4PathMtuDiscovery>,
}

/// A datagram's source and destination.
type Addresses = (Option<IpAddr>, SocketAddr);

/// Datagrams with the same addresses and size. The last may be shorter.
#[derive(Debug, Default)]
struct Batch {
    /// `None` if the batch is empty.
    addresses: Option<Addresses>,
    segment_bytes: usize,
    contents: Vec<u8>,
}

impl Batch {
    fn can_append(&self, addresses: Addresses, len: usize, segments_max: usize) -> bool {
        self.addresses == Some(addresses)
            && len <= self.segment_bytes
            // A virtual router drops a batch as a whole, and QUIC notices a smaller MTU only if short packets survive.
            && (len == self.segment_bytes || self.contents.len() > self.segment_bytes)
            && self.contents.len().is_multiple_of(self.segment_bytes)
            && self.contents.len() + len <= BATCH_BYTES_MAX.min(segments_max * self.segment_bytes)
    }
}

impl BatchSocket {
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        let udp = UdpSocketState::new((&socket).into())?;
        // Best effort: smaller buffers only drop more packets in bursts.
        let _ = sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER_BYTES);
        let _ = sockopt::set_socket_send_buffer_size_force(&socket, SEND_BUFFER_BYTES);
        // SAFETY: a socket owns its descriptor, and nothing here replaces it.
        let io = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?;
        let segments_max = udp.max_gso_segments();
        Ok(Self {
            io,
            udp,
            segments_max,
            outgoing: Mutex::default(),
            turn_bytes: AtomicUsize::new(0),
        })
    }

    /// Polls one of quinn's tasks until it has nothing more to send.
    fn collect_sends(&self, mut poll: impl FnMut() -> Poll<()>) -> Poll<()> {
        let mut result = Poll::Pending;
        for _ in 0..POLLS_PER_TURN_MAX {
            self.outgoing.lock().n_collected = Some(0);
            result = poll();
            let n_collected = self.outgoing.lock().n_collected.take().unwrap_or(0);
            if result.is_ready() || n_collected < QUINN_DATAGRAMS_PER_POLL {
                break;
            }
        }
        self.flush(&mut self.outgoing.lock());
        result
    }

    /// What the kernel does not take is lost, as on any link. Waiting would let one peer delay all others.
    fn flush(&self, outgoing: &mut Outgoing) {
        let Outgoing { batch, fragmentation, .. } = outgoing;
        let Some((src_ip, destination)) = batch.addresses.take() else { return };
        let socket = self.io.get_ref();
        if let Some(mode) = fragmentation_for(batch.segment_bytes)
            && fragmentation.replace(mode) != Some(mode)
        {
            let _ = sockopt::set_ip_mtu_discover(socket, mode);
        }
        let segment_size = Some(batch.segment_bytes);
        let send = |contents: &[u8]| {
            // No ECN: the pods would not see a router's marks, so it has to drop instead.
            let transmit = Transmit { destination, ecn: None, contents, segment_size, src_ip };
            self.udp.try_send(socket.into(), &transmit)
        };
        // The kernel rejects a batch if it needs fragments, and on some links.
        if let Err(error) = send(&batch.contents)
            && matches!(error.raw_os_error(), Some(libc::EIO | libc::EINVAL | libc::EMSGSIZE))
            && batch.contents.len() > batch.segment_bytes
        {
            for datagram in batch.contents.chunks(batch.segment_bytes) {
                let _ = send(datagram);
            }
        }
        batch.contents.clear();
    }
}

/// Finding the MTU requires that large datagrams are never fragmented. But QUIC cannot go below 1,200 bytes, so those
/// may be, and a path with an even smaller MTU is slow instead of broken. The smallest fit any path.
fn fragmentation_for(datagram_bytes: usize) -> Option<Ipv4PathMtuDiscovery> {
    match datagram_bytes {
        0..=548 => None,
        549..=1200 => Some(Ipv4PathMtuDiscovery::OMIT),
        _ => Some(Ipv4PathMtuDiscovery::PROBE),
    }
}

impl AsyncUdpSocket for BatchSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let outgoing = &mut *self.outgoing.lock();
        let addresses = (transmit.src_ip, transmit.destination);
        for datagram in transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX)) {
            if !outgoing.batch.can_append(addresses, datagram.len(), self.segments_max) {
                self.flush(outgoing);
                outgoing.batch.addresses = Some(addresses);
                outgoing.batch.segment_bytes = datagram.len();
            }
            outgoing.batch.contents.extend_from_slice(datagram);
            outgoing.n_collected = outgoing.n_collected.map(|it| it + 1);
        }
        if outgoing.n_collected.is_none() {
            self.flush(outgoing);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let turn_bytes = self.turn_bytes.swap(0, Ordering::Relaxed);
            let mut readiness = ready!(self.io.poll_read_ready(context))?;
            if turn_bytes >= TURN_BYTES {
                // Unlike a plain wake-up, this lets the event loop look at the device first.
                ready!(pin!(tokio::task::yield_now()).poll(context));
            }
            match self.udp.recv(self.io.get_ref().into(), &mut buffers[..MESSAGES_PER_READ], meta) {
                Ok(n_messages) => {
                    if n_messages < MESSAGES_PER_READ {
                        readiness.clear_ready();
                    }
                    let cost: usize = meta[..n_messages].iter().map(|it| turn_cost(it.len)).sum();
                    self.turn_bytes.store(turn_bytes + cost, Ordering::Relaxed);
                    return Poll::Ready(Ok(n_messages));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => readiness.clear_ready(),
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.segments_max
    }

    fn max_receive_segments(&self) -> usize {
        self.udp.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.udp.may_fragment()
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Tells the socket when a turn of one of quinn's tasks begins and ends.
#[derive(Debug)]
pub(crate) struct BatchRuntime {
    pub(crate) inner: Arc<dyn Runtime>,
    pub(crate) socket: Arc<BatchSocket>,
}

impl Runtime for BatchRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        self.inner.new_timer(deadline)
    }

    fn spawn(&self, mut driver: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let socket = self.socket.clone();
        let task = poll_fn(move |context| socket.collect_sends(|| driver.as_mut().poll(context)));
        // With tokio's budget, a connection would take fewer packets per turn than arrive, from an unbounded queue.
        self.inner.spawn(Box::pin(tokio::task::coop::unconstrained(task)));
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.inner.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        self.inner.now()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_holds_only_what_the_kernel_can_split_again() {
        let to = |port: u16| (None, SocketAddr::from(([127, 0, 0, 1], port)));
        for (held, port, len, segments_max, expected) in [
            (1400, 1, 1400, 64, true),
            (2800, 1, 10, 64, true),
            (1400, 1, 10, 64, false),
            (1400, 2, 1400, 64, false),
            (2800, 1, 1401, 64, false),
            (1410, 1, 10, 64, false),
            (1400, 1, 1400, 1, false),
            (45 * 1400, 1, 1400, 64, true),
            (46 * 1400, 1, 1400, 64, false),
        ] {
            let batch =
                Batch { addresses: Some(to(1)), segment_bytes: 1400, contents: vec![0; held] };
            assert_eq!(batch.can_append(to(port), len, segments_max), expected, "{held} + {len}");
        }
    }
}
