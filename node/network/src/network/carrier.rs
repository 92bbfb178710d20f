//! Carries pods' packets between the TUN device and the pipes to other hosts.
//!
//! Each pair of hosts has one pipe, which the one with the lower key dials and keeps. A packet that finds none is dropped. It all
//! runs on the node's lane: on that of links a busy pod would delay raft.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use kactor_drivers::error::chain;
use kactor_quic::Ground;
use kactor_quic::pipes::{Knock, Pipe, PipeError, Pipes, PublicKey, SecretKey, WIDTH_MAX};
use kactor_runtime::env::{Env, Lane, TaskHandle};
use kactor_runtime::watch;
use nix::sys::socket::{setsockopt, sockopt::RcvBufForce};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

use super::telling::{Subject, Telling};
use super::{RETRY_MAX, RETRY_MIN};
use crate::cidr::Cidr;
use crate::encryption::PORT;
use crate::links::tun;
use crate::ways::encrypted::{Peer, Ways, ends};

const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
const HANDSHAKES_MAX: usize = 64;
/// Short at first: the other host may hear of our key a moment later than we of its.
const REDIAL_MIN: Duration = Duration::from_millis(50);
const REDIAL_MAX: Duration = Duration::from_secs(2);
/// Who dials has its pipe before the other end has judged it: one that is still open then was taken.
const TAKEN_AFTER: Duration = Duration::from_secs(1);
/// Then the lane's other tasks have their turn, those that send these packets among them.
const PACKETS_PER_TURN: usize = 64;
const SOCKET_BYTES: usize = 4 << 20;

/// What carrying is given.
pub(super) struct Orders {
    pub(super) env: Env,
    pub(super) device: String,
    pub(super) key: SecretKey,
    pub(super) ways: watch::Receiver<Ways>,
    pub(super) telling: Arc<Telling>,
}

/// For as long as the node's network lives.
pub(super) async fn keep(orders: Orders) {
    let mut retry = RETRY_MIN;
    loop {
        let Err(why) = carry(&orders).await;
        let text = format!("no pods of other nodes are reached: {why}");
        tracing::error!(text, "encrypted packets are not carried");
        orders.telling.note(Subject::Carrier, Some(text));
        orders.env.sleep(retry).await;
        retry = (retry * 2).min(RETRY_MAX);
    }
}

async fn carry(orders: &Orders) -> Result<Infallible, String> {
    let device = tun::open(&orders.device).map_err(|it| chain(&it))?;
    let failed = |it: io::Error| format!("the device {}: {it}", orders.device);
    // SAFETY: a `File` owns its descriptor, and nothing here puts another in its place.
    let device = unsafe { AsyncFd::register_with_interest(device, Interest::READABLE) };
    let device = device.map_err(|it| failed(it.into()))?;
    let pipes = listen(orders).map_err(|it| format!("port {PORT}/udp: {}", chain(&it)))?;
    orders.telling.note(Subject::Carrier, None);
    let shared = Arc::new(Shared {
        env: orders.env.clone(),
        key: orders.key.public(),
        telling: orders.telling.clone(),
        device,
        pipes,
    });
    let carrier = Carrier { shared, seats: Mutex::default() };
    tokio::select! { biased;
        () = carrier.follow(orders.ways.clone()) => Err("kactor is stopping".to_owned()),
        () = carrier.answer() => Err(format!("the socket of port {PORT}/udp failed")),
        Err(error) = carrier.send_out() => Err(failed(error)),
    }
}

fn listen(orders: &Orders) -> Result<Pipes, PipeError> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).map_err(PipeError::Socket)?;
    // Without it more is lost in bursts, which is all.
    let _ = setsockopt(&socket, RcvBufForce, &SOCKET_BYTES);
    let given = socket.try_clone().map_err(PipeError::Socket)?;
    let pipes = Pipes::new(Arc::new(NodeLane(orders.env.clone())), given, orders.key.clone())?;
    // After QUIC has forbidden it: routers may cut packets, as they may those of VXLAN. A narrow path is slow then, not dead.
    let omit = libc::IP_PMTUDISC_OMIT;
    let (value, len) = ((&raw const omit).cast(), size_of_val(&omit) as libc::socklen_t);
    // SAFETY: the socket is open, and the pointer and the length are those of `omit`.
    let done = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, value, len)
    };
    if done == 0 { Ok(pipes) } else { Err(PipeError::Socket(io::Error::last_os_error())) }
}

struct NodeLane(Env);

impl Ground for NodeLane {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(Lane::Node, task);
    }

    fn now(&self) -> Duration {
        self.0.monotonic()
    }

    fn sleep_until(&self, at: Duration) -> BoxFuture<'static, ()> {
        self.0.clock.sleep_until(at)
    }
}

/// What all peers have in common.
struct Shared {
    env: Env,
    key: PublicKey,
    telling: Arc<Telling>,
    device: AsyncFd<File>,
    pipes: Pipes,
}

struct Carrier {
    shared: Arc<Shared>,
    seats: Mutex<Seats>,
}

#[derive(Default)]
struct Seats {
    by_key: BTreeMap<PublicKey, Taken>,
    by_network: BTreeMap<Cidr, Arc<Seat>>,
    width: u16,
}

impl Carrier {
    fn seats(&self) -> MutexGuard<'_, Seats> {
        self.seats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn follow(&self, mut ways: watch::Receiver<Ways>) {
        loop {
            self.seat(&ways.borrow_and_update());
            if ways.changed().await.is_err() {
                return;
            }
        }
    }

    /// A peer of which anything changed loses its pipe.
    fn seat(&self, ways: &Ways) {
        let mut seats = self.seats();
        let is_as_wide = std::mem::replace(&mut seats.width, ways.width) == ways.width;
        seats.by_key.retain(|key, it| is_as_wide && ways.peers.get(key) == Some(&it.seat.peer));
        seats.by_network.clear();
        for (key, peer) in ways.peers.iter().filter(|it| *it.0 != self.shared.key) {
            let taken = seats.by_key.entry(*key).or_insert_with(|| {
                let seat = Arc::new(Seat {
                    shared: self.shared.clone(),
                    key: *key,
                    peer: peer.clone(),
                    own: ways.own.clone(),
                    pipe: Mutex::default(),
                    answered: Notify::new(),
                });
                Taken {
                    task: self.shared.env.spawn(Lane::Node, seat.clone().keep(ways.width)),
                    seat,
                }
            });
            let seat = taken.seat.clone();
            seats.by_network.extend(peer.networks.iter().map(|it| (*it, seat.clone())));
        }
    }

    async fn answer(&self) {
        let mut open = FuturesUnordered::new();
        loop {
            tokio::select! { biased;
                Some(()) = open.next() => {}
                knock = self.shared.pipes.knock(), if open.len() < HANDSHAKES_MAX => match knock {
                    Some(knock) => open.push(self.let_in(knock)),
                    None => return,
                },
            }
        }
    }

    /// Who dialled tells the operator what went wrong; here it may be any stranger.
    async fn let_in(&self, knock: Knock) {
        let width = self.seats().width;
        let Ok(pipe) = self.shared.in_time(knock.answer(width)).await else { return };
        let seats = self.seats();
        match seats.by_key.get(&pipe.key()).filter(|it| !it.seat.is_dialled()) {
            Some(Taken { seat, .. }) => {
                seat.put(Some(pipe));
                seat.answered.notify_one();
            }
            None => pipe.close("the other host knows no node with this host's key"),
        }
    }

    async fn send_out(&self) -> io::Result<Infallible> {
        let mut buffer = [0; WIDTH_MAX as usize];
        loop {
            for _ in 0..PACKETS_PER_TURN {
                // A device that was removed says so as an error.
                let either = Interest::READABLE | Interest::ERROR;
                let len =
                    self.shared.device.async_io(either, |mut it| it.read(&mut buffer)).await?;
                self.send(&buffer[..len]);
            }
            tokio::task::yield_now().await;
        }
    }

    fn send(&self, packet: &[u8]) -> Option<()> {
        let (_, to) = ends(packet)?;
        let seats = self.seats();
        let nearest = seats.by_network.range(..=Cidr::single(to)).next_back();
        let (_, seat) = nearest.filter(|it| it.0.contains(to))?;
        seat.pipe()?.send(Bytes::copy_from_slice(packet));
        Some(())
    }
}

impl Shared {
    async fn in_time(
        &self,
        handshake: impl Future<Output = Result<Pipe, PipeError>>,
    ) -> Result<Pipe, String> {
        tokio::select! { biased;
            done = handshake => done.map_err(|it| chain(&it)),
            () = self.env.sleep(HANDSHAKE_MAX) => {
                Err("no answer; does kactor run there, and do firewalls let that port through?".to_owned())
            }
        }
    }
}

/// One peer, and the pipe to it.
struct Seat {
    shared: Arc<Shared>,
    key: PublicKey,
    peer: Peer,
    own: Vec<Cidr>,
    pipe: Mutex<Option<Pipe>>,
    /// The peer has dialled.
    answered: Notify,
}

/// A seat with its task; both end with it.
struct Taken {
    seat: Arc<Seat>,
    task: TaskHandle,
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.task.abort();
        self.seat.put(None);
        self.seat.note(None);
    }
}

impl Seat {
    fn is_dialled(&self) -> bool {
        self.shared.key < self.key
    }

    fn pipe(&self) -> Option<Pipe> {
        self.pipe.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn put(&self, pipe: Option<Pipe>) {
        let mut held = self.pipe.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(old) = std::mem::replace(&mut *held, pipe) {
            old.close("the other host has let this connection go");
        }
    }

    fn note(&self, problem: Option<String>) {
        self.shared.telling.note(Subject::Peer(self.key), problem);
    }

    async fn keep(self: Arc<Self>, width: u16) {
        if self.is_dialled() {
            return self.keep_dialling(width).await;
        }
        loop {
            self.answered.notified().await;
            if let Some(pipe) = self.pipe() {
                let _ = self.take_in(&pipe).await; // The peer dials again.
            }
        }
    }

    async fn keep_dialling(&self, width: u16) {
        let (shared, mut pause) = (&*self.shared, REDIAL_MIN);
        for (node, host) in self.peer.nodes.iter().cycle() {
            let at = SocketAddr::from((*host, PORT));
            let why = match shared.in_time(shared.pipes.dial(at, self.key, width)).await {
                Err(why) => why,
                Ok(pipe) => {
                    self.put(Some(pipe.clone()));
                    let taken = async {
                        shared.env.sleep(TAKEN_AFTER).await;
                        pause = REDIAL_MIN;
                        self.note(None);
                        std::future::pending().await
                    };
                    tokio::select! { biased;
                        Err(lost) = self.take_in(&pipe) => chain(&lost),
                        why = taken => why,
                    }
                }
            };
            self.note(Some(format!("pods of {node} are not reached by {at}/udp: {why}")));
            shared.env.sleep(pause).await;
            pause = (pause * 2).min(REDIAL_MAX);
        }
    }

    async fn take_in(&self, pipe: &Pipe) -> Result<Infallible, PipeError> {
        loop {
            let packet = pipe.receive().await?;
            if self.peer.may_send(&packet, &self.own) {
                // What the kernel does not take is lost, as on a wire.
                let _ = self.shared.device.get_ref().write(&packet);
            }
        }
    }
}
