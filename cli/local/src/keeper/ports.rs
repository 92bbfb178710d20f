//! The published ports: accepts their connections on the machine, and connects each to the nodes' network.
//!
//! The switch's firewall chooses the node, so the keeper need not know which ones are on.

use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use kactor_runtime::env::{Env, Executor, open_files};
use kactor_runtime::report;
use kactor_runtime::task::TaskSpec;
use rustix::process::{Resource, getrlimit};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;

use super::relay::{self, Relay};
use crate::network;
use crate::spec::PublishedPort;

const EXECUTOR: Executor = Executor::Http(0);
const PUMP: TaskSpec = TaskSpec::new("local/ports", EXECUTOR, "carries a published port");
const API_CONNECTIONS_MAX: usize = 1024;
/// For all other ports together.
const CONNECTIONS_MAX: usize = 7 * API_CONNECTIONS_MAX;
/// Two sockets, and a pipe for each direction.
const FILES_PER_CONNECTION: u64 = 6;
const BACKLOG: i32 = 4096;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

struct Port {
    env: Env,
    number: u16,
    listener: std::net::TcpListener,
    switch: Arc<UnixStream>,
    slots: Arc<Semaphore>,
    relay: Arc<Relay>,
}

pub fn start(
    env: &Env,
    switch: &Arc<UnixStream>,
    listeners: Vec<(PublishedPort, std::net::TcpListener)>,
    api_port: u16,
) {
    open_files::connections_max(); // Raises RLIMIT_NOFILE as a side effect.
    let [api_slots, other_slots] = connection_limits(getrlimit(Resource::Nofile).current)
        .map(|it| Arc::new(Semaphore::new(it)));
    let relay = Arc::new(Relay::new(env));
    for (PublishedPort { host: number, .. }, listener) in listeners {
        let slots = if number == api_port { api_slots.clone() } else { other_slots.clone() };
        let (switch, relay) = (switch.clone(), relay.clone());
        let port = Port { env: env.clone(), number, listener, switch, slots, relay };
        env.start_pump(PUMP.instance(number), async move || {
            let Err(error) = port.accept().await;
            report::result(Err(format!("failed to publish port {number}: {error}")));
        });
    }
}

/// Returns the limits of the API and of the other ports. They are separate, so that a load test cannot lock kubectl out.
fn connection_limits(open_files: Option<u64>) -> [usize; 2] {
    // The registry needs the last quarter.
    let fitting = open_files.unwrap_or(u64::MAX) / 4 * 3 / FILES_PER_CONNECTION;
    let fitting = usize::try_from(fitting).unwrap_or(usize::MAX);
    let api = (fitting / 4).min(API_CONNECTIONS_MAX);
    [api, (fitting - api).min(CONNECTIONS_MAX)]
}

impl Port {
    async fn accept(&self) -> io::Result<Infallible> {
        report::waits_for("a connection");
        rustix::net::listen(&self.listener, BACKLOG)?;
        self.listener.set_nonblocking(true)?;
        self.switch.set_nonblocking(true)?;
        let listener = TcpListener::from_std(self.listener.try_clone()?)?;
        let switch = tokio::net::UnixStream::from_std(self.switch.try_clone()?)?;
        loop {
            if let Err(error) = self.accept_one(&listener, &switch).await {
                report::failure(format_args!("failed to accept a connection: {error}"));
                self.env.sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }

    async fn accept_one(
        &self,
        listener: &TcpListener,
        switch: &tokio::net::UnixStream,
    ) -> io::Result<()> {
        let (client, _) = listener.accept().await?;
        let Ok(slot) = self.slots.clone().try_acquire_owned() else {
            report::failure("refused a connection, because too many are open");
            relay::reset_on_close(&client);
            return Ok(());
        };
        let socket =
            switch.async_io(Interest::READABLE, || network::receive_socket(switch)).await?;
        let (relay, number) = (self.relay.clone(), self.number);
        self.env.spawn(EXECUTOR, async move {
            match connect(socket, number).await {
                Ok(node) => relay.run(client, node).await,
                Err(_) => relay::reset_on_close(&client),
            }
            drop(slot);
        });
        Ok(())
    }
}

/// `socket` belongs to the switch, so this is not the machine's loopback.
async fn connect(socket: OwnedFd, port: u16) -> io::Result<TcpStream> {
    TcpSocket::from_std_stream(socket.into()).connect((Ipv4Addr::LOCALHOST, port).into()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_fit_into_the_open_files() {
        for (open_files, limits) in [
            (Some(1024), [32, 96]),
            (Some(4096), [128, 384]),
            (Some(65_536), [1024, 7168]),
            (None, [1024, 7168]),
        ] {
            assert_eq!(connection_limits(open_files), limits);
        }
    }
}
