//! Runs the cluster DNS server in the dataplane process, from the moment that it has a zone.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use kactor_network::dns::LISTEN_PORT;
use kactor_network::dns::source_objects::{ZoneSnapshot, ZoneUpdate};
use kactor_network::dns::standalone::{SharedDnsSockets, StandaloneDns};
use kactor_runtime::env::{Env, Executor};
use nix::sys::socket::{SockType, getsockopt, sockopt};
use tokio::sync::oneshot;

use crate::format::error_chain;

pub struct DnsService {
    env: Env,
    dns: Option<StandaloneDns>,
    sockets: Option<SharedDnsSockets>,
    task: Option<ServerTask>,
    /// Why the zone is not being served.
    error: Option<String>,
}

struct ServerTask {
    /// Dropping this makes the server stop accepting.
    _stop: oneshot::Sender<()>,
    finished: oneshot::Receiver<()>,
}

impl DnsService {
    pub fn new(env: &Env) -> Self {
        Self { env: env.clone(), dns: None, sockets: None, task: None, error: None }
    }

    /// Takes the DNS sockets of the dataplane process that this one replaces, and returns its other sockets.
    pub fn adopt_sockets(&mut self, sockets: Vec<OwnedFd>) -> Vec<TcpListener> {
        let is_udp = |it: &OwnedFd| getsockopt(it, sockopt::SockType) == Ok(SockType::Datagram);
        let (udp, tcp): (Vec<_>, Vec<_>) = sockets.into_iter().partition(is_udp);
        let mut listeners: Vec<TcpListener> = tcp.into_iter().map(TcpListener::from).collect();
        if let Some(udp) = udp.into_iter().map(UdpSocket::from).next()
            && let Some(address) = udp.local_addr().ok().filter(|it| it.port() == LISTEN_PORT)
            && let Some(index) =
                listeners.iter().position(|it| it.local_addr().ok() == Some(address))
        {
            self.sockets = Some(SharedDnsSockets { udp, tcp: listeners.swap_remove(index) });
        }
        listeners
    }

    pub fn export_sockets(&self) -> io::Result<Vec<OwnedFd>> {
        let sockets = self.sockets.as_ref().map(SharedDnsSockets::try_clone).transpose()?;
        Ok(sockets.map_or_else(Vec::new, |it| vec![it.udp.into(), it.tcp.into()]))
    }

    pub fn zone(&self) -> Option<&ZoneSnapshot> {
        self.dns.as_ref().map(StandaloneDns::zone)
    }

    pub fn error(&self) -> Option<String> {
        self.error.clone()
    }

    pub fn apply(&mut self, update: ZoneUpdate) {
        match (update, &mut self.dns) {
            (ZoneUpdate::Changes(changes), Some(dns)) => dns.apply_changes(changes),
            (ZoneUpdate::Changes(_), None) => {}
            (ZoneUpdate::Replace(zone), Some(dns)) if dns.zone().settings == zone.settings => {
                dns.replace(zone);
            }
            (ZoneUpdate::Replace(zone), _) => match StandaloneDns::new(&self.env, zone) {
                Ok(dns) => {
                    (self.dns, self.task) = (Some(dns), None);
                    self.maintain();
                }
                Err(error) => self.set_error(Some(error_chain(&error.into()))),
            },
        }
    }

    /// Starts the server if it is not running, and reloads the host's `resolv.conf`. Call it periodically.
    pub fn maintain(&mut self) {
        let Some(dns) = &self.dns else { return };
        dns.reload_resolv_conf();
        if self.task.is_none() {
            let error = self.start().err().map(|it| error_chain(&it));
            self.set_error(error);
        }
    }

    fn set_error(&mut self, error: Option<String>) {
        if let Some(error) = error.as_ref().filter(|it| Some(*it) != self.error.as_ref()) {
            tracing::error!(error, "failed to start cluster DNS; will retry");
        }
        self.error = error;
    }

    fn start(&mut self) -> anyhow::Result<()> {
        let Some(dns) = &self.dns else { return Ok(()) };
        let address = dns.listen_address();
        let is_usable =
            |it: &SharedDnsSockets| it.udp.local_addr().ok() == Some(SocketAddr::V4(address));
        let sockets = match self.sockets.take().filter(is_usable) {
            Some(sockets) => sockets,
            None => SharedDnsSockets::bind(address)?,
        };
        let (server, sockets) = (dns.server().clone(), self.sockets.insert(sockets).try_clone()?);
        let ((stop, stopped), (finish, finished)) = (oneshot::channel(), oneshot::channel());
        let serve = async move {
            server.serve_until(&sockets.register()?, stopped.map(drop)).await;
            io::Result::Ok(())
        };
        self.env.spawn(Executor::Node, async move {
            match AssertUnwindSafe(serve).catch_unwind().await {
                Ok(Ok(())) => {
                    let _ = finish.send(()); // Nothing waits for a server that was replaced.
                    return;
                }
                Ok(Err(error)) => tracing::error!(%error, "failed to register the DNS sockets"),
                Err(_) => tracing::error!("the DNS server panicked"),
            }
            // Exit so that `kactor up` restarts this process. Otherwise the sockets would stay open but unserved.
            std::process::exit(1);
        });
        self.task = Some(ServerTask { _stop: stop, finished });
        tracing::info!(%address, "cluster DNS is listening");
        Ok(())
    }

    /// Stops accepting. The future completes when all received queries have been answered.
    pub fn shut_down(&mut self) -> impl Future<Output = ()> + use<> {
        (self.dns, self.sockets) = (None, None);
        let finished = self.task.take().map(|it| it.finished);
        async move {
            if let Some(finished) = finished {
                let _ = finished.await;
            }
        }
    }
}
