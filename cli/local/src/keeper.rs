//! The keeper: the process of a running cluster that stays in the machine's namespaces.
//!
//! It owns the switch, carries the published ports and DNS, restarts pasta, serves the registry and limits the logs. Nodes do
//! not depend on it otherwise.

use std::fs::{self, File};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use kactor_runtime::env::HostRuntime;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::LocalCluster;
use crate::process::OwnedChild;
use crate::proxy::LoopbackProxy;
use crate::registry::Registry;
use crate::spec::{ClusterSpec, PublishedPort};
use crate::step::Step;
use crate::{network, process, requirements};

mod dns;
mod logs;
mod own_names;
mod ports;
mod proxy;
mod relay;
mod uplink;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
const UPLINK_POLLS_MAX: u32 = 15_000;

/// The fields are dropped in this order, so the lock shows that the ports may still be bound.
struct Keeper {
    pasta: uplink::Pasta,
    switch: OwnedChild,
    /// The switch exits when this closes, even if the keeper is killed.
    lifeline: Arc<UnixStream>,
    _ipv6_port: Option<OwnedFd>,
    _lock: File,
}

struct Listeners {
    published: Vec<(PublishedPort, TcpListener)>,
    registry_on_machine: Option<TcpListener>,
    registry_in_switch: TcpListener,
    dns: dns::DnsSockets,
    proxies: Vec<(LoopbackProxy, TcpListener)>,
}

/// Each executor is a thread, so only the published ports and DNS have their own: the registry's files must not delay them.
pub fn main(cluster: LocalCluster, skipped_ports: &[u16]) -> anyhow::Result<()> {
    let (mut keeper, listeners) = process::report_start(start(&cluster, skipped_ports))?;
    let (runtime, cluster) = (HostRuntime::start(), Arc::new(cluster));
    let env = runtime.env();
    ports::start(env, &keeper.lifeline, listeners.published, cluster.spec.ports.api);
    Registry::new(env, &cluster).start(listeners.registry_on_machine, listeners.registry_in_switch);
    dns::start(env, listeners.dns);
    listeners.proxies.into_iter().for_each(|(it, listener)| proxy::start(env, it, listener));
    logs::start_task(env, &cluster);
    uplink::start_task(env, cluster, keeper.pasta.clone());
    let result = runtime.block_on(wait_for_end(&mut keeper.switch));
    runtime.stop();
    *keeper.pasta.lock() = None;
    result?
}

/// The keeper ends on request, or with the switch.
async fn wait_for_end(switch: &mut OwnedChild) -> anyhow::Result<()> {
    let (mut terminate, mut exits) =
        (signal(SignalKind::terminate())?, signal(SignalKind::child())?);
    while switch.0.try_wait()?.is_none() {
        tokio::select! {
            biased;
            _ = terminate.recv() => return Ok(()),
            _ = exits.recv() => {}
        }
    }
    bail!(
        "the cluster's network has ended; stop the cluster with `kactor cluster stop`, and start it again"
    )
}

fn start(cluster: &LocalCluster, skipped_ports: &[u16]) -> anyhow::Result<(Keeper, Listeners)> {
    rustix::process::setsid()?;
    let lock = process::hold_lock(&cluster.keeper_lock())?;
    let mut published = cluster.spec.forwarded_ports();
    published.retain(|it| !skipped_ports.contains(&it.host));
    let published = published.into_iter().map(|it| Ok((it, bind(it.host)?)));
    let published = published.collect::<anyhow::Result<_>>()?;
    let registry_port = Some(cluster.spec.ports.registry).filter(|it| !skipped_ports.contains(it));
    let registry_on_machine = registry_port.map(bind).transpose()?;
    let ipv6_port = registry_port.map(reserve_for_ipv6).transpose()?.flatten();
    let (lifeline, switch_end) = UnixStream::pair()?;
    let mut command = Step::Switch.command(&cluster.dir);
    command.stdin(OwnedFd::from(switch_end));
    let switch = OwnedChild(process::start_in_background(&mut command, &cluster.keeper_log())?);
    let registry_in_switch = network::receive_socket(&lifeline)?.into();
    let udp = network::receive_socket(&lifeline)?.into();
    let dns = dns::DnsSockets { udp, tcp: network::receive_socket(&lifeline)?.into() };
    let with_listener = |proxy| Ok((proxy, network::receive_socket(&lifeline)?.into()));
    let proxies = LoopbackProxy::of_environment().into_iter().map(with_listener);
    let proxies = proxies.collect::<anyhow::Result<_>>()?;
    let mut pasta = uplink::spawn(cluster)?;
    wait_for_uplink(cluster, &switch, &mut pasta)?;
    let pasta = Arc::new(Some(pasta).into());
    let lifeline = Arc::new(lifeline);
    let keeper = Keeper { pasta, switch, lifeline, _ipv6_port: ipv6_port, _lock: lock };
    Ok((keeper, Listeners { published, registry_on_machine, registry_in_switch, dns, proxies }))
}

/// In the foreground, pasta does not say when it is ready.
fn wait_for_uplink(
    cluster: &LocalCluster,
    switch: &OwnedChild,
    pasta: &mut OwnedChild,
) -> anyhow::Result<()> {
    let routes = format!("/proc/{}/net/route", switch.0.id());
    for _ in 0..UPLINK_POLLS_MAX {
        if fs::read_to_string(&routes)?.contains(network::UPLINK) {
            return Ok(());
        }
        if let Some(status) = pasta.0.try_wait()? {
            let log = crate::readiness::last_lines(&cluster.keeper_log());
            bail!("pasta failed ({status}): {log}{}", requirements::pasta_advice());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    bail!("pasta has not set up the cluster's network")
}

/// Fails as the keeper would, if it cannot have this port now.
pub fn check_port(spec: &ClusterSpec, port: u16) -> anyhow::Result<()> {
    if port == spec.ports.registry {
        reserve_for_ipv6(port)?;
    }
    bind(port).map(drop)
}

fn bind(port: u16) -> anyhow::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|error| {
        let remedy = match error.kind() {
            std::io::ErrorKind::PermissionDenied => format!(
                "; `sudo sysctl -w net.ipv4.ip_unprivileged_port_start={port}` allows it for all users"
            ),
            _ => String::new(),
        };
        anyhow!("cannot publish port {port} on 127.0.0.1: {error}{remedy}")
    })
}

/// Clients try ::1 first for `localhost`, so another user who listened there would get the pushed images. The socket
/// does not listen, and they go on to IPv4. Returns `None` on a machine without IPv6.
fn reserve_for_ipv6(port: u16) -> anyhow::Result<Option<OwnedFd>> {
    let socket = socket_with(AddressFamily::INET6, SocketType::STREAM, SocketFlags::CLOEXEC, None);
    let address = SocketAddr::from((Ipv6Addr::LOCALHOST, port));
    match socket.and_then(|it| rustix::net::bind(&it, &address).map(|()| it)) {
        Err(rustix::io::Errno::ADDRINUSE) => bail!("another program uses {address}"),
        result => Ok(result.ok()),
    }
}
