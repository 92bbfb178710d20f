//! The sockets of `paths::tcp`: it connects to other hosts, and echoes what they send.
//!
//! The kernel picks the listeners' ports, so no firewall has a rule for them that it lacks for pods.

use std::ffi::OsString;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::os::fd::AsFd;
use std::task::Poll;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use kactor_runtime::env::Env;
use kactor_runtime::report;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::paths::PathKind;
use crate::paths::probe::{REDUCED_MTU, TCP_PRIORITY};
use crate::paths::tcp::TcpCheck;
use crate::routes::host_paths::PathPeers;

/// Several segments, so that segmentation offload is used.
const ECHO_BYTES: usize = 4096;
/// Fits every path that the UDP probes accept.
const SEGMENT_BYTES: u32 = REDUCED_MTU - 40;
const ATTEMPTS: u32 = 3;
/// Two of the slowest round trips that the UDP probes accept.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(2500);
const CHECKS_MAX: usize = 64;
/// Only other hosts' gateway addresses get the second half, so that a pod cannot make a path look broken.
const ECHOES_MAX: usize = 256;
const BACKLOG: u32 = 128;

/// How a connection leaves this host. The routes decide what is `None`.
#[derive(Debug, Clone, Copy)]
pub(super) struct TcpRoute {
    pub(super) source: Option<Ipv4Addr>,
    pub(super) device: Option<u32>,
}

pub(super) struct TcpOutcome {
    pub(super) check: TcpCheck,
    pub(super) has_passed: bool,
}

struct ProbeListener {
    socket: TcpListener,
    port: NonZeroU16,
    device: Option<u32>,
}

pub(super) struct TcpProbes {
    env: Env,
    /// One for each `PathKind`, which replies through that path's device, and a last one that follows the routes.
    listeners: Vec<ProbeListener>,
    checks: FuturesUnordered<BoxFuture<'static, TcpOutcome>>,
    echoes: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl TcpProbes {
    pub(super) fn listen(env: &Env, gateway: Ipv4Addr) -> io::Result<Self> {
        let mut listeners = Vec::new();
        for _ in 0..=PathKind::ALL.len() {
            let socket = TcpSocket::new_v4()?;
            socket.bind((gateway, 0).into())?;
            let port = NonZeroU16::new(socket.local_addr()?.port());
            let port = port.ok_or(io::ErrorKind::AddrNotAvailable)?;
            listeners.push(ProbeListener { socket: socket.listen(BACKLOG)?, port, device: None });
        }
        let (checks, echoes) = Default::default();
        Ok(Self { env: env.clone(), listeners, checks, echoes })
    }

    pub(super) fn ports(&self) -> Vec<u16> {
        self.listeners.iter().map(|it| it.port.get()).collect()
    }

    /// Returns the port of a listener that replies through `device`.
    pub(super) fn port_for(&mut self, path: PathKind, device: Option<u32>) -> NonZeroU16 {
        let Some(index) = device else { return self.listeners[PathKind::ALL.len()].port };
        let listener = &mut self.listeners[path as usize];
        if listener.device != device {
            match bind_to_device(&listener.socket, index) {
                Ok(()) => listener.device = device,
                Err(error) => report::error("failed to bind a TCP probe to its interface", &error),
            }
        }
        listener.port
    }

    pub(super) fn has_room(&self) -> bool {
        self.checks.len() < CHECKS_MAX
    }

    pub(super) fn start(&mut self, check: TcpCheck, route: TcpRoute) {
        let env = self.env.clone();
        self.checks.push(Box::pin(async move {
            let to = SocketAddr::from((check.peer, check.port.get()));
            for _ in 0..ATTEMPTS {
                // A refusal also waits for the timeout, because the peer may still be opening its firewall.
                tokio::select! { biased;
                    Ok(()) = connect(to, route) => return TcpOutcome { check, has_passed: true },
                    () = env.sleep(ATTEMPT_TIMEOUT) => {}
                }
            }
            TcpOutcome { check, has_passed: false }
        }));
    }

    /// Serves the other hosts' checks until one of this host's ends. Canceling it loses nothing.
    pub(super) async fn next(&mut self, peers: &PathPeers) -> TcpOutcome {
        loop {
            let accept = poll_fn(|context| {
                let mut polls = self.listeners.iter().map(|it| it.socket.poll_accept(context));
                polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
            });
            let accepted = tokio::select! { biased;
                Some(outcome) = self.checks.next() => return outcome,
                Some(()) = self.echoes.next() => continue,
                accepted = accept => accepted,
            };
            match accepted {
                Ok((stream, from)) => {
                    let is_peer = matches!(from.ip(), IpAddr::V4(it) if peers.contains_key(&it));
                    if self.echoes.len() < if is_peer { ECHOES_MAX } else { ECHOES_MAX / 2 } {
                        self.echoes.push(Box::pin(echo(self.env.clone(), stream)));
                    }
                }
                Err(error) => {
                    report::error("failed to accept a TCP probe", &error);
                    self.env.sleep(ATTEMPT_TIMEOUT / 10).await;
                }
            }
        }
    }
}

async fn connect(to: SocketAddr, route: TcpRoute) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    setsockopt(&socket, sockopt::TcpMaxSeg, &SEGMENT_BYTES)?;
    // Best effort: only a firewall that denies outgoing traffic needs it.
    let _ = setsockopt(&socket, sockopt::Priority, &TCP_PRIORITY.cast_signed());
    // A reset leaves no socket in TIME_WAIT, and frees the conntrack entries early.
    rustix::net::sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    if let Some(device) = route.device {
        bind_to_device(&socket, device)?;
    }
    if let Some(source) = route.source {
        socket.bind((source, 0).into())?;
    }
    let mut stream = socket.connect(to).await?;
    let mut buffer = vec![0; ECHO_BYTES];
    stream.write_all(&buffer).await?;
    stream.read_exact(&mut buffer).await.map(drop)
}

/// Only the client judges the connection, so errors are ignored.
async fn echo(env: Env, mut stream: TcpStream) {
    let serve = async {
        let mut buffer = vec![0; ECHO_BYTES];
        stream.read_exact(&mut buffer).await?;
        stream.write_all(&buffer).await?;
        stream.read_u8().await // Waits for the reset.
    };
    tokio::select! { biased;
        _ = serve => {}
        () = env.sleep(ATTEMPT_TIMEOUT) => {}
    }
}

fn bind_to_device(socket: &impl AsFd, index: u32) -> io::Result<()> {
    let name = rustix::net::netdevice::index_to_name(socket, index)?;
    Ok(setsockopt(socket, sockopt::BindToDevice, &OsString::from(name))?)
}
