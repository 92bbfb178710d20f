//! The nodes' name server: passes each query, over UDP or TCP, to the machine's name servers.
//!
//! The pasta of Debian 12 and Ubuntu 24.04 forwards only UDP, which cannot carry a long answer to glibc. The machine's
//! servers are looked up for each query, so a cluster follows the machine to another network.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::report;
use kactor_runtime::task::TaskSpec;
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use super::own_names;
use crate::network::DNS_PORT;

const PUMP: TaskSpec = TaskSpec::new("local/dns", Executor::Http(0), "forwards DNS queries");
const QUERIES_MAX: usize = 256;
const CONNECTIONS_MAX: usize = 32;
/// As in glibc.
const SERVERS_MAX: usize = 3;
const HEADER_BYTES: usize = 12;
const QUERY_BYTES_MAX: usize = 4096;
const ANSWER_BYTES_MAX: usize = 65_535;
/// The next server is asked before the client's usual 5 s are over.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
const LAST_SERVER_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(30);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const SERVFAIL: u8 = 2;
const REFUSED: u8 = 5;

/// They belong to the switch.
pub struct DnsSockets {
    pub udp: std::net::UdpSocket,
    pub tcp: std::net::TcpListener,
}

pub fn start(env: &Env, sockets: DnsSockets) {
    let pump_env = env.clone();
    env.start_pump(PUMP, async move || {
        let Err(error) = serve(&pump_env, &sockets).await;
        report::result(Err(format!("failed to serve DNS: {error}")));
    });
}

async fn serve(env: &Env, sockets: &DnsSockets) -> io::Result<Infallible> {
    report::waits_for("a query");
    sockets.udp.set_nonblocking(true)?;
    sockets.tcp.set_nonblocking(true)?;
    let udp = UdpSocket::from_std(sockets.udp.try_clone()?)?;
    let tcp = TcpListener::from_std(sockets.tcp.try_clone()?)?;
    let (mut queries, mut connections) = (FuturesUnordered::new(), FuturesUnordered::new());
    let mut buffer = vec![0; QUERY_BYTES_MAX];
    loop {
        tokio::select! {
            biased;
            Some(()) = queries.next() => {}
            Some(()) = connections.next() => {}
            accepted = tcp.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((client, _)) => connections.push(forward_connection(env, client)),
                Err(error) => {
                    report::failure(format_args!("failed to accept a connection: {error}"));
                    env.sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
            received = udp.recv_from(&mut buffer), if queries.len() < QUERIES_MAX => {
                if let Ok((n_bytes @ HEADER_BYTES.., client)) = received {
                    queries.push(forward_query(env, &udp, client, buffer[..n_bytes].to_vec()));
                }
            }
        }
    }
}

async fn forward_query(env: &Env, socket: &UdpSocket, client: SocketAddr, query: Vec<u8>) {
    let answer = match own_names::answer(&query, own_names::machine_address) {
        Some(answer) => answer,
        None => resolve(env, &machine_servers(), query).await,
    };
    let _ = socket.send_to(&answer, client).await; // The client repeats a query whose answer is lost.
}

/// Returns the first useful answer, or else SERVFAIL, so that the client need not wait for its timeout.
async fn resolve(env: &Env, servers: &[SocketAddr], mut query: Vec<u8>) -> Vec<u8> {
    for (nth, server) in servers.iter().enumerate() {
        let is_last = nth + 1 == servers.len();
        let timeout = if is_last { LAST_SERVER_TIMEOUT } else { FAILOVER_TIMEOUT };
        if let Some(answer) = within(env, timeout, ask(*server, &query)).await
            && (is_last || ![SERVFAIL, REFUSED].contains(&(answer[3] & 0x0f)))
        {
            return answer;
        }
    }
    // The highest bits mark a response and offer recursion.
    (query[2], query[3]) = (query[2] | 0x80, 0x80 | SERVFAIL);
    query
}

/// Each query has its own socket, and so a random port.
async fn ask(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut answer = vec![0; ANSWER_BYTES_MAX];
    loop {
        let n_bytes = socket.recv(&mut answer).await?;
        if n_bytes >= HEADER_BYTES && answer[..2] == query[..2] {
            answer.truncate(n_bytes);
            return Ok(answer);
        }
    }
}

async fn forward_connection(env: &Env, mut client: TcpStream) {
    for server in machine_servers() {
        if let Some(mut server) = within(env, FAILOVER_TIMEOUT, TcpStream::connect(server)).await {
            let copy = tokio::io::copy_bidirectional(&mut client, &mut server);
            within(env, CONNECTION_TIME_MAX, copy).await;
            return;
        }
    }
}

async fn within<T>(
    env: &Env,
    timeout: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> Option<T> {
    tokio::select! {
        biased;
        result = work => result.ok(),
        () = env.sleep(timeout) => None,
    }
}

fn machine_servers() -> Vec<SocketAddr> {
    parse_servers(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
}

fn parse_servers(resolv_conf: &str) -> Vec<SocketAddr> {
    let server = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["nameserver", address, ..] => Some(SocketAddr::new(address.parse().ok()?, DNS_PORT)),
        _ => None,
    };
    let servers = Vec::from_iter(resolv_conf.lines().filter_map(server).take(SERVERS_MAX));
    // That default is resolv.conf's own.
    if servers.is_empty() { vec![(Ipv4Addr::LOCALHOST, DNS_PORT).into()] } else { servers }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_machines_name_servers() {
        for (text, servers) in [
            ("nameserver 127.0.0.53\nsearch lan\n", "[127.0.0.53:53]"),
            (
                "#nameserver 192.0.2.2\nnameserver ::1\nnameserver 192.0.2.1 # a\n",
                "[[::1]:53, 192.0.2.1:53]",
            ),
            ("", "[127.0.0.1:53]"),
        ] {
            assert_eq!(format!("{:?}", parse_servers(text)), servers);
        }
    }
}
