//! Keeps what load balancers need of this node: their addresses on its links, and the ports of their health checks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kactor_drivers::error::chain;
use kactor_runtime::env::{Lane, TaskHandle};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Notify;

use super::{Network, RETRY_MAX, RETRY_MIN};
use crate::balancers;
use crate::cidr::Family;
use crate::links::announced::{self, Held};

/// A link that goes down takes its addresses along, and nobody tells.
const LOOK_EVERY: Duration = Duration::from_secs(15);
/// The first word to the neighbours may be lost, or come before the last node's address is gone.
const TELL_AGAIN_AFTER: Duration = Duration::from_secs(1);
const CONNECTIONS_MAX: usize = 16;
const BACKLOG: u32 = 128;
const REQUEST_BYTES_MAX: usize = 8192;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Wakes the tasks below.
#[derive(Default)]
pub(super) struct Balancing {
    announce: Notify,
    health: Notify,
}

impl Balancing {
    pub(super) fn wake(&self) {
        self.announce.notify_one();
        self.health.notify_one();
    }
}

impl Network {
    pub(super) async fn keep_announced(self: Arc<Self>) {
        let mut held: Option<BTreeSet<IpAddr>> = None;
        let mut fresh: Vec<Held> = Vec::new();
        let mut retry = RETRY_MIN;
        let mut looked = self.env.monotonic();
        loop {
            let is_idle = held.as_ref().is_none_or(BTreeSet::is_empty);
            let pause = if fresh.is_empty() { LOOK_EVERY } else { TELL_AGAIN_AFTER };
            tokio::select! { biased;
                () = self.balancing.announce.notified() => {}
                () = self.env.sleep(pause), if !is_idle => {}
            }
            // A large cluster has news all the time: these must not put the look off.
            let is_due = !is_idle && self.env.monotonic().saturating_sub(looked) >= pause;
            let wanted = {
                let view = self.view();
                if !view.is_complete() || !view.has_all_nodes() {
                    continue; // What an earlier run announced may still be wanted.
                }
                balancers::announced_addresses(&view, &self.config.node_name)
            };
            if !is_due && held.as_ref() == Some(&wanted) {
                continue;
            }
            looked = self.env.monotonic();
            match announced::hold_addresses(&self.names, &wanted) {
                Ok(taken) => {
                    fresh.retain(|it| wanted.contains(&it.1));
                    for it in fresh.iter().chain(&taken) {
                        if let Err(error) = announced::tell(*it) {
                            let text = chain(&error);
                            tracing::warn!(text, "a load balancer may be found late");
                        }
                    }
                    (held, fresh, retry) = (Some(wanted), taken, RETRY_MIN);
                }
                Err(error) => {
                    let text = chain(&error);
                    tracing::warn!(text, "load balancers are not all announced by this host");
                    held = None;
                    self.env.sleep(retry).await;
                    retry = (retry * 2).min(RETRY_MAX);
                    self.balancing.announce.notify_one();
                }
            }
        }
    }

    pub(super) async fn keep_health_checks(self: Arc<Self>) {
        let mut open: BTreeMap<(Family, u16), TaskHandle> = BTreeMap::new();
        loop {
            self.balancing.health.notified().await;
            let ports: Vec<u16> = balancers::health_ports(&self.view()).into_keys().collect();
            let on_each =
                |family: &Family| ports.iter().map(|it| (*family, *it)).collect::<Vec<_>>();
            let wanted: BTreeSet<(Family, u16)> =
                self.families().iter().flat_map(on_each).collect();
            open.retain(|port, task| {
                let stays = wanted.contains(port);
                if !stays {
                    task.abort();
                }
                stays
            });
            for port in wanted {
                open.entry(port)
                    .or_insert_with(|| self.env.spawn(Lane::Node, self.clone().serve_health(port)));
            }
        }
    }

    async fn serve_health(self: Arc<Self>, port: (Family, u16)) {
        let mut retry = RETRY_MIN;
        let listener = loop {
            match listen(port) {
                Ok(it) => break it,
                Err(error) => {
                    tracing::warn!(port = port.1, family = %port.0, %error, "a service's health check cannot be answered");
                }
            }
            self.env.sleep(retry).await;
            retry = (retry * 2).min(RETRY_MAX);
        };
        let mut open = FuturesUnordered::new();
        loop {
            tokio::select! { biased;
                Some(()) = open.next() => {}
                accepted = listener.accept(), if open.len() < CONNECTIONS_MAX => match accepted {
                    Ok((stream, _)) => open.push(self.answer_within_time(stream, port)),
                    // Out of descriptors, most likely: others end in the meantime.
                    Err(_) => self.env.sleep(Duration::from_millis(100)).await,
                },
            }
        }
    }

    async fn answer_within_time(&self, stream: TcpStream, port: (Family, u16)) {
        tokio::select! { biased;
            // A client that is gone needs no answer.
            _ = self.answer_health(stream, port) => {}
            () = self.env.sleep(REQUEST_TIMEOUT) => {}
        }
    }

    /// Whatever is asked for, the answer is the same.
    async fn answer_health(
        &self,
        mut stream: TcpStream,
        port: (Family, u16),
    ) -> std::io::Result<()> {
        let mut request = Vec::new();
        let mut buffer = [0; 1024];
        while !request.windows(4).any(|it| it == b"\r\n\r\n") {
            let len = stream.read(&mut buffer).await?;
            if len == 0 || request.len() + len > REQUEST_BYTES_MAX {
                return Ok(());
            }
            request.extend_from_slice(&buffer[..len]);
        }
        let answer = balancers::health_of(&self.view(), &self.config.node_name, port);
        stream.write_all(answer.as_bytes()).await?;
        stream.shutdown().await
    }
}

/// On all addresses of the family and none of the other, which has a listener of its own.
fn listen((family, port): (Family, u16)) -> std::io::Result<TcpListener> {
    use nix::sys::socket::{setsockopt, sockopt::Ipv6V6Only};
    let socket = match family {
        Family::V4 => TcpSocket::new_v4()?,
        Family::V6 => {
            let socket = TcpSocket::new_v6()?;
            setsockopt(&socket, Ipv6V6Only, &true)?;
            socket
        }
    };
    socket.set_reuseaddr(true)?;
    socket.bind((family.everything().first_address(), port).into())?;
    socket.listen(BACKLOG)
}
