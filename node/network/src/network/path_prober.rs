//! Sends and answers the probes of `paths`, hands its choices to the task that writes the routes, and reports them.
//! It starts when the cluster gets a second host.

use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};

use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec, Value, json};
use kactor_runtime::{report, watch};
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrIn, sendmsg, setsockopt, sockopt};
use parking_lot::Mutex;
use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};
use tokio::net::UdpSocket;

use super::NodeNetwork;
use super::encryption_status::ProblemSource;
use super::problems::NetworkComponent;
use super::tcp_probes::{TcpProbes, TcpRoute};
use crate::links::remote::TunnelEndpoint;
use crate::paths::probe::{HEADER_BYTES, PACKET_BYTES_MAX, PORT, Probe, TcpOffer};
use crate::paths::report::PathReport;
use crate::paths::results::ResultPublisher;
use crate::paths::tcp::TcpSource;
use crate::paths::{PathHealth, PathKind, PathSelector};
use crate::routes::host_paths::{PathDevice, PathPeer, PathPeers, SkippedHost};

const TASK: TaskSpec = TaskSpec::new(
    "network/paths",
    Executor::Node,
    "tests and chooses the paths to other hosts' pods",
);
/// Room for the answers to all probes of one tick.
const SOCKET_BUFFER_BYTES: usize = 1 << 20;

/// The paths that the kernel has been set up for.
#[derive(Default, PartialEq, Eq)]
pub(super) struct ProbeTargets {
    pub(super) peers: PathPeers,
    pub(super) skipped: Vec<SkippedHost>,
    pub(super) vxlan: Option<PathDevice>,
    pub(super) tunnel: Option<PathDevice>,
}

/// How a probe leaves this host.
struct ProbeRoute {
    mtu: u32,
    /// `None` on the path in use. There the routes decide, as they do for pods, an administrator's included.
    device: Option<u32>,
}

impl ProbeTargets {
    /// Returns `None` unless the path is open.
    fn route(&self, peer: &PathPeer, path: PathKind) -> Option<ProbeRoute> {
        let device = match path {
            PathKind::Direct => peer.link,
            PathKind::Vxlan => self.vxlan,
            PathKind::Tunnel => self.tunnel,
        };
        let PathDevice { index, mtu } = device.filter(|_| peer.options.is_open(path))?;
        Some(ProbeRoute { mtu, device: (path != peer.options.installed.path).then_some(index) })
    }

    fn n_remote_hosts(&self) -> usize {
        self.peers.len() + self.skipped.iter().filter(|it| !it.is_local).count()
    }
}

pub(super) struct PathProberInput {
    targets: watch::Sender<Arc<ProbeTargets>>,
    start: Once,
    wants_gateway_source: AtomicBool,
    /// The prober's listeners, which the host's firewall must admit.
    tcp_ports: Mutex<Vec<u16>>,
}

impl Default for PathProberInput {
    fn default() -> Self {
        Self {
            targets: watch::Sender::default(),
            start: Once::new(),
            wants_gateway_source: AtomicBool::new(false),
            tcp_ports: Mutex::default(),
        }
    }
}

impl PathProberInput {
    pub(super) fn set_wants_gateway_source(&self, wants: bool) {
        self.wants_gateway_source.store(wants, Ordering::Relaxed);
    }

    pub(super) fn tcp_ports(&self) -> Vec<u16> {
        self.tcp_ports.lock().clone()
    }
}

impl NodeNetwork {
    /// Skipped hosts count, because two hosts with one address skip each other until they have published a key.
    pub(super) fn has_remote_hosts(&self) -> bool {
        self.path_prober.targets.borrow().n_remote_hosts() > 0
    }

    pub(super) fn set_probe_targets(&self, endpoint: &TunnelEndpoint, targets: ProbeTargets) {
        if **self.path_prober.targets.borrow() == targets {
            return;
        }
        let is_needed = !targets.peers.is_empty() || !targets.skipped.is_empty();
        self.path_prober.targets.send_replace(Arc::new(targets));
        let Some(network) = self.this.upgrade().filter(|_| is_needed) else { return };
        let TunnelEndpoint { gateway, pod_cidr, .. } = *endpoint;
        self.path_prober.start.call_once(|| {
            self.env.start_task(TASK, move || PathProber {
                updates: network.path_prober.targets.subscribe(),
                network: network.clone(),
                gateway,
                targets: Arc::default(),
                selector: PathSelector::default(),
                socket: None,
                tcp: None,
                publisher: ResultPublisher::new(pod_cidr, network.env.monotonic()),
                report: PathReport::default(),
            });
        });
    }
}

struct PathProber {
    network: Arc<NodeNetwork>,
    gateway: Ipv4Addr,
    updates: watch::Receiver<Arc<ProbeTargets>>,
    targets: Arc<ProbeTargets>,
    selector: PathSelector,
    socket: Option<UdpSocket>,
    /// Set together with `socket`.
    tcp: Option<TcpProbes>,
    publisher: ResultPublisher,
    report: PathReport,
}

impl Task for PathProber {
    async fn activate(&mut self) -> TaskResult {
        let targets = Arc::clone(&*self.updates.borrow_and_update());
        if !Arc::ptr_eq(&targets, &self.targets) {
            self.selector.set_peers(targets.peers.iter().map(|(peer, it)| (*peer, &it.options)));
            self.targets = targets;
        }
        if self.targets.peers.is_empty() {
            (self.socket, self.tcp) = (None, None);
        } else if self.socket.is_none() {
            let what = format!("failed to listen for TCP path probes on {}", self.gateway);
            let tcp = TcpProbes::listen(&self.network.env, self.gateway)
                .map_err(TaskError::context(&what))?;
            let what = format!("failed to listen for path probes on {}:{PORT}/udp", self.gateway);
            self.socket = Some(listen(self.gateway).map_err(TaskError::context(&what))?);
            *self.network.path_prober.tcp_ports.lock() = tcp.ports();
            self.network.wake_routes.notify_one();
            self.tcp = Some(tcp);
        }
        let env = &self.network.env;
        let now = env.monotonic();
        let mut random = || {
            let mut bytes = [0; 8];
            env.entropy.fill(&mut bytes);
            u64::from_be_bytes(bytes)
        };
        for (peer, probe, size) in self.selector.tick(now, &mut random) {
            self.send(SocketAddrV4::new(peer, PORT), probe, size.packet_bytes());
        }
        self.publish_choices();
        self.publish_report();
        let deadline = self.selector.deadline().into_iter().chain(self.publisher.deadline()).min();
        Ok(deadline.map_or(Next::OnChange, |it| Next::After(it.saturating_sub(now))))
    }

    /// A datagram causes no activation, whose cost grows with the cluster.
    async fn changed(&mut self) {
        let mut buffer = [0; PACKET_BYTES_MAX];
        while let (Some(socket), Some(tcp)) = (&self.socket, &mut self.tcp) {
            let received = tokio::select! { biased;
                () = self.updates.next_change() => return,
                received = socket.recv_from(&mut buffer) => received,
                outcome = tcp.next(&self.targets.peers) => {
                    if self.selector.finish_tcp_check(outcome.check, outcome.has_passed) {
                        return;
                    }
                    continue;
                }
            };
            if let Err(error) = &received {
                report::error("failed to receive a probe", error);
            }
            if let Ok((len, SocketAddr::V4(from))) = received
                && let Some(probe) = Probe::decode(&buffer[..len])
            {
                match self.selector.receive(self.network.env.monotonic(), *from.ip(), probe) {
                    Some(answer) => {
                        let tcp = self.tcp_offer(*from.ip(), answer.path);
                        self.send(from, Probe { tcp, ..answer }, len + HEADER_BYTES);
                    }
                    None => self.start_tcp_checks(*from.ip()),
                }
            }
            tokio::task::yield_now().await;
        }
        self.updates.next_change().await;
    }

    fn state(&self) -> Value {
        let rows = self.report.rows.iter().map(|it| {
            json!({"host": it.node.as_str(), "path": it.path.as_str(), "state": it.health.name()})
        });
        let rows: Value = rows.collect();
        json!({"summary": self.report.summary(), "total": self.targets.n_remote_hosts(), "paths": rows})
    }
}

impl PathProber {
    /// A probe that cannot be sent counts as lost, as a pod's packet would be.
    fn send(&self, to: SocketAddrV4, probe: Probe, packet_bytes: usize) {
        let (Some(socket), Some(peer)) = (&self.socket, self.targets.peers.get(to.ip())) else {
            return;
        };
        let Some(ProbeRoute { mtu, device }) = self.targets.route(peer, probe.path) else { return };
        let source = libc::in_addr { s_addr: u32::from_ne_bytes(self.gateway.octets()) };
        let route = libc::in_pktinfo {
            ipi_ifindex: device.unwrap_or(0) as libc::c_int,
            ipi_spec_dst: source,
            ipi_addr: source,
        };
        let probe = Probe { wants_relay: probe.wants_relay && peer.relays_on_request, ..probe };
        let payload = probe.encode(packet_bytes.min(mtu as usize));
        let sent = sendmsg(
            socket.as_raw_fd(),
            &[IoSlice::new(&payload)],
            &[ControlMessage::Ipv4PacketInfo(&route)],
            MsgFlags::MSG_DONTWAIT,
            Some(&SockaddrIn::from(to)),
        );
        if let Err(error) = sent {
            report::error("failed to send a probe", format_args!("{}: {error}", peer.node));
        }
    }

    fn tcp_offer(&mut self, peer: Ipv4Addr, path: PathKind) -> Option<TcpOffer> {
        let route = self.targets.route(self.targets.peers.get(&peer)?, path)?;
        let port = self.tcp.as_mut()?.port_for(path, route.device);
        let wants_gateway_source =
            self.network.path_prober.wants_gateway_source.load(Ordering::Relaxed);
        Some(TcpOffer { wants_gateway_source, ..self.selector.tcp_offer(peer, path, port) })
    }

    fn start_tcp_checks(&mut self, address: Ipv4Addr) {
        let tcp = self.tcp.as_mut().filter(|it| it.has_room());
        let (Some(tcp), Some(peer)) = (tcp, self.targets.peers.get(&address)) else { return };
        for check in self.selector.start_tcp_checks(self.network.env.monotonic(), address) {
            let device = self.targets.route(peer, check.path).and_then(|it| it.device);
            let source = match check.source {
                TcpSource::Gateway => Some(self.gateway),
                // As for the host's programs, the kernel chooses, unless the route names the gateway.
                TcpSource::Host => peer
                    .link_address
                    .filter(|_| device.is_some() || peer.options.installed.uses_gateway_source),
            };
            tcp.start(check, TcpRoute { source, device });
        }
    }

    fn publish_choices(&self) {
        let choices = || self.selector.results().map(|it| (it.0, it.1));
        let mut cache = self.network.cache();
        if !choices().eq(cache.path_choices.iter().map(|it| (*it.0, *it.1))) {
            cache.path_choices = choices().collect();
            self.network.wake_routes.notify_one();
        }
    }

    fn publish_report(&mut self) {
        let (network, reporter) = (&self.network, &self.network.encryption_reporter);
        let (now, mut silent) = (network.env.monotonic(), reporter.silent_peers.lock());
        let peers = self.selector.silent_peers().filter_map(|it| self.targets.peers.get(&it));
        if silent.set(now, peers.map(|it| it.node.as_str())) {
            reporter.wake.notify_one();
        }
        let results = self.selector.results().zip(self.targets.peers.values());
        let results = results.map(|((_, choice, health), peer)| {
            let may_be_off = health == PathHealth::Silent && !silent.is_running(now, &peer.node);
            (peer, choice, if may_be_off { PathHealth::Testing } else { health })
        });
        let results: Vec<_> = results.collect();
        drop(silent);
        let skipped = &self.targets.skipped;
        let healths = results.iter().map(|(peer, _, health)| (peer.pod_cidr, *health));
        let local = skipped.iter().filter(|it| it.is_local).map(|it| it.pod_cidr);
        if let Some(results) = self.publisher.update(now, healths, local) {
            reporter.set_results(results);
        }
        self.report = PathReport::new(results.into_iter(), skipped, &reporter.connections.lock());
        let problem = self.report.problem(&network.config.node_name);
        network.problems.set(NetworkComponent::Paths, problem.clone());
        reporter.set_problem(ProblemSource::Paths, problem);
        reporter.set_fallbacks(self.report.fallbacks());
    }
}

fn listen(gateway: Ipv4Addr) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind((gateway, PORT))?;
    socket.set_nonblocking(true)?;
    // Best effort. Probes to a dead neighbor occupy the send buffer until ARP gives up.
    let _ = setsockopt(&socket, sockopt::RcvBufForce, &SOCKET_BUFFER_BYTES);
    let _ = setsockopt(&socket, sockopt::SndBufForce, &SOCKET_BUFFER_BYTES);
    // Forbids fragments and ignores the route's MTU, so that a reduced MTU can grow again.
    set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?;
    UdpSocket::from_std(socket)
}
