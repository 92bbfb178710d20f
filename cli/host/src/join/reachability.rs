//! What a joining host finds out about its way to the control hosts. The join itself proves only TCP, and hosts then
//! connect over UDP.
//!
//! The probe is a QUIC packet of a version that does not exist. Every QUIC server answers it with the versions that it
//! has (RFC 8999), so it needs no certificate, and works with every release.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::bail;
use kactor_cluster::host::HostRole;
use kactor_cluster::join::JoinReply;
use kactor_runtime::env::Env;
use kactor_transport::ProvedAddress;
use tokio::net::UdpSocket;

use super::JoinOptions;
use crate::network::address_problems;

const PROBES_MAX: u32 = 8;
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The size of QUIC's first packet. A path that drops it carries no connection.
const PROBE_BYTES: usize = 1200;
const LONG_HEADER: u8 = 0xc0;
/// Versions of this pattern are reserved (RFC 9000, section 15).
const UNKNOWN_VERSION: [u8; 4] = [0x1a, 0x2a, 0x3a, 0x4a];
const CONNECTION_ID: &[u8] = b"\x08kactor-j";

fn probe_packet() -> Vec<u8> {
    let mut packet = [&[LONG_HEADER][..], &UNKNOWN_VERSION, CONNECTION_ID, CONNECTION_ID].concat();
    packet.resize(PROBE_BYTES, 0);
    packet
}

/// A version negotiation packet has the version 0, and repeats the probe's connection IDs.
fn is_answer(packet: &[u8]) -> bool {
    packet
        .get(1..)
        .and_then(|it| it.strip_prefix(&[0; 4]))
        .is_some_and(|it| it.starts_with(CONNECTION_ID))
}

/// Sends probes from the port that this host's connections will use, because a firewall that keeps no state passes
/// answers only to the ports that it lists.
struct Prober {
    /// Not connected, because a host with several addresses may answer from another one.
    socket: UdpSocket,
    /// False while another process has that port, such as the service that the join will replace.
    has_own_port: bool,
}

impl Prober {
    async fn open(listen: SocketAddr, target: SocketAddr) -> Option<Self> {
        let ip: IpAddr = match (listen, target) {
            _ if listen.is_ipv4() == target.is_ipv4() => listen.ip(),
            (_, SocketAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
            (_, SocketAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        };
        match UdpSocket::bind((ip, listen.port())).await {
            Ok(socket) => Some(Self { socket, has_own_port: true }),
            Err(_) => {
                Some(Self { socket: UdpSocket::bind((ip, 0)).await.ok()?, has_own_port: false })
            }
        }
    }
}

async fn any_answers(env: &Env, socket: &UdpSocket, addresses: &[SocketAddr]) -> bool {
    let send = async {
        for _ in 0..PROBES_MAX {
            for address in addresses {
                let _ = socket.send_to(&probe_packet(), address).await; // An error is a lost probe.
            }
            env.sleep(PROBE_INTERVAL).await;
        }
    };
    let receive = async {
        let mut buffer = [0; 128];
        while let Ok((len, _)) = socket.recv_from(&mut buffer).await {
            if is_answer(&buffer[..len]) {
                return true;
            }
        }
        false
    };
    tokio::select! {
        biased;
        has_answered = receive => has_answered,
        () = send => false,
    }
}

/// Fails unless UDP reaches the address of `--join` or a control host's recorded one. The first may be a proxy for TCP.
pub(super) async fn check_udp(
    env: &Env,
    listen: SocketAddr,
    joined_at: SocketAddr,
    control_hosts: &[SocketAddr],
) -> anyhow::Result<()> {
    let others = control_hosts.iter().copied().filter(|it| *it != joined_at);
    let others = others.filter(|it| !address_problems::is_this_machine(*it, joined_at));
    let (same_family, other_family): (Vec<SocketAddr>, Vec<SocketAddr>) =
        std::iter::once(joined_at)
            .chain(others)
            .partition(|it| it.is_ipv4() == joined_at.is_ipv4());
    for addresses in [same_family, other_family] {
        let Some(first) = addresses.first() else { continue };
        let Some(prober) = Prober::open(listen, *first).await else { continue };
        // Without its port the host cannot start, and whoever frees the port checks again.
        if !prober.has_own_port || any_answers(env, &prober.socket, &addresses).await {
            return Ok(());
        }
    }
    let port = joined_at.port();
    let problem = format!(
        "{joined_at} answers over TCP but not over UDP, which hosts use to connect to each other; allow {port}/udp \
         in every firewall between them, and forward it wherever {port}/tcp is forwarded"
    );
    if control_hosts.is_empty() {
        // An older control host does not say where the others are, and one of them may answer.
        tracing::warn!("{problem}");
        return Ok(());
    }
    bail!("{problem}. This host has not joined; run the same command again afterward")
}

/// Returns the address of `--join` if it leads to a control host that the cluster records at another one.
pub(super) async fn address_to_keep(
    env: &Env,
    joined_at: SocketAddr,
    options: &JoinOptions,
    reply: &JoinReply,
) -> Option<ProvedAddress> {
    if joined_at.ip().is_loopback() || reply.hosts.iter().any(|it| it.address == joined_at) {
        return None;
    }
    let others = reply.hosts.iter().filter(|it| it.host.as_str() != options.node);
    let mut candidates = others.filter(|it| {
        it.role == HostRole::Control
            && reply.handled_by.as_ref().is_none_or(|host| *host == it.host)
    });
    let (Some(control_host), None) = (candidates.next(), candidates.next()) else { return None };
    let prober = Prober::open(options.listen, joined_at).await?;
    if !any_answers(env, &prober.socket, &[joined_at]).await {
        return None;
    }
    let (host, recorded) = (control_host.host.clone(), control_host.address);
    let proved = ProvedAddress { host, address: joined_at, recorded };
    if let Some(problem) = address_problems::describe_unusable_record(env, &proved).await {
        tracing::warn!("{problem}");
    }
    Some(proved)
}
