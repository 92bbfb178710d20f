//! Runs the cluster DNS server in its child process, from the moment that it has sockets and a zone.

use std::io;
use std::os::fd::OwnedFd;
use std::panic::AssertUnwindSafe;

use anyhow::Context;
use futures::FutureExt;
use kactor_network::dns::source_objects::{ZoneSnapshot, ZoneUpdate};
use kactor_network::dns::standalone::{SharedDnsSockets, StandaloneDns};
use kactor_runtime::env::{Env, Executor};
use kactor_text::format::error_chain;
use tokio::sync::oneshot;

pub struct DnsChild {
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

impl DnsChild {
    pub fn new(env: &Env) -> Self {
        Self { env: env.clone(), dns: None, sockets: None, task: None, error: None }
    }

    /// Takes the UDP and the TCP socket, in this order. The next complete zone is served on them.
    pub fn set_sockets(&mut self, sockets: Vec<OwnedFd>) {
        let pair = <[OwnedFd; 2]>::try_from(sockets).ok();
        self.sockets = pair.map(|[udp, tcp]| SharedDnsSockets { udp: udp.into(), tcp: tcp.into() });
        self.dns = None;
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
            (ZoneUpdate::Replace(zone), _) => {
                self.error = self.start(zone).err().map(|it| error_chain(&it));
                if let Some(error) = &self.error {
                    tracing::error!(error, "failed to start cluster DNS");
                }
            }
        }
    }

    pub fn reload_resolv_conf(&self) {
        if let Some(dns) = &self.dns {
            dns.reload_resolv_conf();
        }
    }

    fn start(&mut self, zone: ZoneSnapshot) -> anyhow::Result<()> {
        let sockets = self.sockets.as_ref().context("cluster DNS has no sockets")?.try_clone()?;
        let dns = self.dns.insert(StandaloneDns::new(&self.env, zone)?);
        let (server, address) = (dns.server().clone(), dns.listen_address());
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
            // Exit so that the parent restarts this process. Otherwise the sockets would stay open but unserved.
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
