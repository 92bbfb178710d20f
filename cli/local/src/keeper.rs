//! The keeper: the process of a running cluster that stays in the machine's namespaces.
//!
//! It owns the switch, restarts pasta, serves the registry and limits the logs. Nodes do not depend on it otherwise.

use std::convert::Infallible;
use std::fs::{self, File};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_client::blocking::block_on;
use kactor_runtime::env::Env;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::LocalCluster;
use crate::registry::Registry;
use crate::step::Step;
use crate::{network, process};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
const UPLINK_POLLS_MAX: u32 = 6000;
const RESTART_DELAY: Duration = Duration::from_secs(1);
const LOG_BYTES_MAX: u64 = 16 << 20;
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// A child that is killed on drop.
struct OwnedChild(Child);

impl Drop for OwnedChild {
    fn drop(&mut self) {
        let _ = self.0.kill(); // It may have exited.
        let _ = self.0.wait();
    }
}

/// The fields are dropped in this order, so the lock shows that the ports may still be bound.
struct Keeper {
    uplink: OwnedChild,
    switch: OwnedChild,
    /// The switch exits when this closes, even if the keeper is killed.
    _lifeline: UnixStream,
    _ipv6_port: Option<OwnedFd>,
    _lock: File,
}

pub fn main(cluster: &LocalCluster) -> anyhow::Result<()> {
    let (mut keeper, owner, nodes) = process::report_start(start(cluster))?;
    block_on(async {
        let env = Env::host();
        let registry = Registry::new(&env, cluster);
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            biased;
            _ = terminate.recv() => Ok(()),
            result = supervise(&env, cluster, &mut keeper) => result,
            result = registry.serve(owner, nodes) => result,
            never = limit_logs(&env, cluster) => match never {},
        }
    })
}

/// Also returns the registry's sockets on the machine and in the switch.
fn start(cluster: &LocalCluster) -> anyhow::Result<(Keeper, TcpListener, TcpListener)> {
    rustix::process::setsid()?;
    let lock = process::hold_lock(&cluster.keeper_lock())?;
    // pasta would run without a port that it cannot bind.
    cluster.spec.forwarded_ports().iter().try_for_each(|it| bind(it.host).map(drop))?;
    let owner = bind(cluster.spec.ports.registry)?;
    let ipv6_port = reserve_for_ipv6(cluster.spec.ports.registry)?;
    let (lifeline, switch_end) = UnixStream::pair()?;
    let mut command = Step::Switch.command(&cluster.dir);
    command.stdin(OwnedFd::from(switch_end));
    let switch = OwnedChild(process::start_in_background(&mut command, &cluster.keeper_log())?);
    let nodes = network::receive_listener(&lifeline)?;
    let uplink = start_uplink(cluster)?;
    let mut keeper =
        Keeper { uplink, switch, _lifeline: lifeline, _ipv6_port: ipv6_port, _lock: lock };
    let routes = format!("/proc/{}/net/route", keeper.switch.0.id());
    for _ in 0..UPLINK_POLLS_MAX {
        if fs::read_to_string(&routes)?.contains(network::UPLINK) {
            return Ok((keeper, owner, nodes));
        }
        if let Some(status) = keeper.uplink.0.try_wait()? {
            let log = crate::readiness::last_lines(&cluster.keeper_log());
            bail!("pasta failed ({status}): {log}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    bail!("pasta has not set up the cluster's network")
}

fn bind(port: u16) -> anyhow::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .with_context(|| format!("cannot publish port {port} on 127.0.0.1"))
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

fn start_uplink(cluster: &LocalCluster) -> anyhow::Result<OwnedChild> {
    let mut command = Step::Uplink.command(&cluster.dir);
    Ok(OwnedChild(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn()?))
}

async fn supervise(env: &Env, cluster: &LocalCluster, keeper: &mut Keeper) -> anyhow::Result<()> {
    let mut exits = signal(SignalKind::child())?;
    loop {
        ensure!(keeper.switch.0.try_wait()?.is_none(), "the switch has ended");
        if let Some(status) = keeper.uplink.0.try_wait()? {
            eprintln!("pasta has ended ({status}); starting it again");
            env.sleep(RESTART_DELAY).await;
            keeper.uplink = start_uplink(cluster)?;
        }
        exits.recv().await;
    }
}

async fn limit_logs(env: &Env, cluster: &LocalCluster) -> Infallible {
    loop {
        for log in cluster.nodes().map(|it| it.log()).chain([cluster.keeper_log()]) {
            let _ = rotate(&log); // A node that has never run has no log.
        }
        env.sleep(LOG_CHECK_INTERVAL).await;
    }
}

/// Copies and truncates, because the writer keeps the file open.
fn rotate(log: &Path) -> std::io::Result<()> {
    if log.metadata()?.len() > LOG_BYTES_MAX {
        let _ = fs::copy(log, log.with_extension("log.1")); // On a full disk, truncating matters more.
        File::create(log)?;
    }
    Ok(())
}
