//! The cluster DNS server. It serves the cluster zone from memory and forwards other queries (see `upstream`).
//!
//! One task serves UDP and one TCP. Forwarded queries run concurrently, even on one connection, and open connections
//! never block new ones, so an unresponsive upstream does not delay queries for cluster names. `respond` decides how to
//! handle a query and does no IO. The server never forwards to its own address, which prevents loops.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::abortable;
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, Record, RecordType};
use kactor_runtime::env::{Disk, Env};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use crate::atomic_file;
use crate::cache::NetworkCache;
use crate::dns::failed_lookups::FailedLookups;
use crate::dns::upstream::DnsUpstreams;
use crate::dns::zone::{DnsZone, ZoneLookup};
use crate::host_resolver::{self, HOST_FILE, HostNameservers, UPSTREAM_FILE};

mod cache;
pub mod failed_lookups;
pub mod forwarders;
pub mod source_objects;
pub mod standalone;
pub mod upstream;
pub mod zone;

/// The port that the server listens on; the Service rules DNAT port 53 to it. Listening on port 53 would prevent a DNS
/// server on the host or in a `hostNetwork` pod from binding `0.0.0.0:53`.
pub const LISTEN_PORT: u16 = 10253;
/// The port of the `kube-dns` Service and of upstream nameservers.
pub(crate) const DNS_PORT: u16 = 53;
/// Maximum number of open TCP connections. Accepting another connection closes the oldest.
const CONNECTIONS_MAX: usize = 256;
/// Maximum number of upstream servers per domain.
const SERVERS_MAX: usize = 8;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Larger UDP responses get fragmented and are lost on some paths (DNS flag day 2020).
const DATAGRAM_BYTES_MAX: u16 = 1232;
const NON_EDNS_BYTES_MAX: u16 = 512;
const RESOLV_CONF_BYTES_MAX: u64 = 1 << 20;

/// The DNS server's shared state.
#[derive(Clone)]
pub struct DnsServer {
    pub env: Env,
    pub zone: Arc<DnsZone>,
    pub cache: Arc<Mutex<NetworkCache>>,
    /// The host's resolvers, used when no forwarders are configured.
    pub resolvers: Arc<Mutex<Vec<SocketAddr>>>,
    /// The server's own address, which is never used as an upstream.
    pub own_address: SocketAddr,
    pub upstreams: Arc<DnsUpstreams>,
    pub failed_lookups: Arc<Mutex<FailedLookups>>,
}

#[derive(Debug, thiserror::Error)]
#[error("cluster DNS failed to listen on {address} (`ss -lntup sport = :{}` shows what uses the port)", address.port())]
pub struct DnsListenError {
    pub address: SocketAddr,
    pub source: io::Error,
}

/// Bound sockets, ready for `DnsServer::serve`.
pub struct DnsSockets {
    udp: UdpSocket,
    tcp: TcpListener,
}

/// Binds the UDP and TCP sockets. Call it on the executor that will serve them.
pub async fn listen(ip: Ipv4Addr, port: u16) -> Result<DnsSockets, DnsListenError> {
    let address = SocketAddr::new(IpAddr::V4(ip), port);
    let listen_error = |source| DnsListenError { address, source };
    let udp = UdpSocket::bind(address).await.map_err(listen_error)?;
    let tcp = TcpListener::bind(address).await.map_err(listen_error)?;
    Ok(DnsSockets { udp, tcp })
}

/// A missing file is empty.
pub(crate) fn read_resolv_conf(disk: &dyn Disk, path: &std::path::Path) -> String {
    let bytes = atomic_file::read(disk, path, RESOLV_CONF_BYTES_MAX);
    String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
}

/// Reads the resolv.conf that is in effect on the host.
pub(crate) fn read_host_resolv_conf(disk: &dyn Disk) -> String {
    let read = |path: &str| read_resolv_conf(disk, path.as_ref());
    host_resolver::select_file(&read(HOST_FILE), &read(UPSTREAM_FILE)).to_owned()
}

/// The transport of a query, which limits the response size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DnsTransport {
    Udp,
    Tcp,
}

/// How to handle a query.
#[derive(Debug, PartialEq)]
enum QueryAction {
    Reply(Vec<u8>),
    Forward(Box<Message>),
    /// The response so far ends in a CNAME whose target must be resolved upstream.
    FollowCname(Box<PendingCname>),
    /// The message is not a query.
    Ignore,
}

/// A response that still lacks the records of its CNAME target.
#[derive(Debug, PartialEq)]
struct PendingCname {
    request: Message,
    response: Message,
    target: Name,
}

impl DnsServer {
    /// Serves queries until the future is dropped.
    pub async fn serve(&self, sockets: &DnsSockets) {
        self.serve_until(sockets, std::future::pending()).await;
    }

    /// Serves until `stop` completes, then finishes the queries and connections that it has already received. Whatever
    /// arrives later stays in the sockets, for another process that shares them.
    pub async fn serve_until(&self, sockets: &DnsSockets, stop: impl Future<Output = ()>) {
        let stop = stop.shared();
        futures::join!(
            self.serve_udp(&sockets.udp, stop.clone()),
            self.serve_tcp(&sockets.tcp, stop)
        );
    }

    /// Reads the host's nameservers, which are used when no forwarders are configured, and returns them.
    pub(crate) fn reload_host_resolvers(&self) -> HostNameservers {
        self.use_resolv_conf(&read_host_resolv_conf(&*self.env.disk))
    }

    pub(crate) fn use_resolv_conf(&self, text: &str) -> HostNameservers {
        let interface_index = |name: &str| nix::net::if_::if_nametoindex(name).ok();
        let nameservers = host_resolver::nameservers(text, self.own_address, interface_index);
        let servers = &nameservers.usable;
        let mut current = self.resolvers.lock();
        // The file is empty for a moment while a program rewrites it in place.
        if !servers.is_empty() && *current != *servers {
            tracing::info!(?servers, "the host's DNS servers changed");
            current.clone_from(servers);
        }
        nameservers
    }

    async fn serve_udp(&self, socket: &UdpSocket, stop: impl Future<Output = ()>) {
        let (mut stop, mut is_stopping) = (pin!(stop), false);
        // `upstream` bounds the size of this set: a query over the in-flight limit fails before the next datagram is
        // read.
        let mut replies = FuturesUnordered::new();
        let mut buffer = vec![0; 4096];
        loop {
            let (len, client) = tokio::select! { biased;
                Some((reply, destination)) = replies.next() => {
                    let reply: Option<Vec<u8>> = reply;
                    if let Some(reply) = reply {
                        // Sending fails if the client is gone.
                        let _ = socket.send_to(&reply, destination).await;
                    }
                    continue;
                }
                () = &mut stop, if !is_stopping => {
                    is_stopping = true;
                    continue;
                }
                received = socket.recv_from(&mut buffer), if !is_stopping => match received {
                    Ok(it) => it,
                    Err(_) => {
                        // Usually the ICMP error of an earlier client's closed port. Sleep so that a persistent error
                        // does not spin.
                        self.env.sleep(Duration::from_millis(10)).await;
                        continue;
                    }
                },
                else => return,
            };
            let action = self.respond(&buffer[..len], DnsTransport::Udp);
            replies.push(
                self.perform(action, DnsTransport::Udp, client.ip()).map(move |it| (it, client)),
            );
        }
    }

    async fn serve_tcp(&self, listener: &TcpListener, stop: impl Future<Output = ()>) {
        let (mut stop, mut is_stopping) = (pin!(stop), false);
        let mut connections = FuturesUnordered::new();
        let mut abort_handles_by_age = BTreeMap::new();
        let mut n_accepted = 0_u64;
        loop {
            let accepted = tokio::select! { biased;
                Some(id) = connections.next() => {
                    abort_handles_by_age.remove(&id);
                    continue;
                }
                () = &mut stop, if !is_stopping => {
                    is_stopping = true;
                    continue;
                }
                accepted = listener.accept(), if !is_stopping => accepted,
                else => return,
            };
            let Ok((stream, client)) = accepted else {
                // Most likely out of file descriptors. Wait for other connections to close.
                self.env.sleep(Duration::from_millis(100)).await;
                continue;
            };
            n_accepted += 1;
            let (connection, abort_handle) = abortable(self.serve_connection(stream, client.ip()));
            connections.push(connection.map(move |_| n_accepted));
            abort_handles_by_age.insert(n_accepted, abort_handle);
            if abort_handles_by_age.len() > CONNECTIONS_MAX
                && let Some((_, oldest)) = abort_handles_by_age.pop_first()
            {
                oldest.abort();
            }
        }
    }

    /// Serves until the client closes, idles too long or sends a non-query. Responses may be sent out of order (RFC
    /// 7766).
    async fn serve_connection(&self, mut stream: TcpStream, client: IpAddr) {
        let (reader, mut writer) = stream.split();
        let requests = stream::unfold(reader, |mut reader| async move {
            let raw =
                with_timeout(&self.env, IDLE_TIMEOUT, read_framed(&mut reader)).await?.ok()?;
            Some((raw, reader))
        });
        let mut requests = pin!(requests.fuse());
        let mut replies = FuturesUnordered::new();
        loop {
            tokio::select! { biased;
                Some(reply) = replies.next() => {
                    let reply: Option<Vec<u8>> = reply;
                    let Some(reply) = reply else { return };
                    let written = with_timeout(&self.env, IDLE_TIMEOUT, write_framed(&mut writer, &reply));
                    let Some(Ok(())) = written.await else { return };
                }
                Some(raw) = requests.next() => {
                    let action = self.respond(&raw, DnsTransport::Tcp);
                    replies.push(self.perform(action, DnsTransport::Tcp, client));
                }
                else => return,
            }
        }
    }

    /// Performs the action and returns the encoded response, if any.
    async fn perform(
        &self,
        action: QueryAction,
        transport: DnsTransport,
        client: IpAddr,
    ) -> Option<Vec<u8>> {
        let is_alias = matches!(action, QueryAction::FollowCname(_));
        // Boxed so that queries for cluster names do not need memory for the large forwarding futures.
        let response = match action {
            QueryAction::Reply(bytes) => bytes,
            QueryAction::Forward(request) => self.forward(&request, transport).boxed().await,
            QueryAction::FollowCname(pending) => {
                self.follow_cname(*pending, transport).boxed().await
            }
            QueryAction::Ignore => return None,
        };
        self.failed_lookups.lock().observe(client, &response, is_alias, self.env.wall());
        Some(response)
    }

    fn cache(&self) -> MutexGuard<'_, NetworkCache> {
        self.cache.lock()
    }

    fn respond(&self, raw: &[u8], transport: DnsTransport) -> QueryAction {
        let Ok(request) = Message::from_vec(raw) else {
            let Some(id) = raw.first_chunk::<2>().filter(|_| raw.len() >= 12) else {
                return QueryAction::Ignore;
            };
            let id = u16::from_be_bytes(*id);
            let response = Message::error_msg(id, OpCode::Query, ResponseCode::FormErr);
            return response.to_vec().map_or(QueryAction::Ignore, QueryAction::Reply);
        };
        if request.metadata.message_type == MessageType::Response {
            return QueryAction::Ignore;
        }
        let mut response = empty_response(&request);
        let [query] = request.queries.as_slice() else {
            response.metadata.response_code = ResponseCode::FormErr;
            return QueryAction::Reply(encode_response(&request, response, transport));
        };
        if request.metadata.op_code != OpCode::Query {
            response.metadata.response_code = ResponseCode::NotImp;
            return QueryAction::Reply(encode_response(&request, response, transport));
        }
        let (lookup, is_synced) = {
            let cache = self.cache();
            (self.zone.lookup(&cache, query.name(), query.query_type()), cache.is_synced())
        };
        response.metadata.authoritative = true;
        match lookup {
            ZoneLookup::NotInZone => return QueryAction::Forward(Box::new(request)),
            ZoneLookup::Records { answers, additionals } => {
                response.answers = answers;
                response.additionals = additionals;
                rotate(&mut response.answers, self.env.random_u64());
            }
            ZoneLookup::Alias { answers, target } => {
                response.answers = answers;
                return QueryAction::FollowCname(Box::new(PendingCname {
                    request,
                    response,
                    target,
                }));
            }
            ZoneLookup::NoData => response.authorities = vec![self.zone.soa_record()],
            // The cache is not synced yet, and clients would cache an NXDOMAIN.
            ZoneLookup::NxDomain if !is_synced => return QueryAction::Reply(servfail(&request)),
            ZoneLookup::NxDomain => {
                response.metadata.response_code = ResponseCode::NXDomain;
                response.authorities = vec![self.zone.soa_record()];
            }
        }
        QueryAction::Reply(encode_response(&request, response, transport))
    }

    /// Forwards the request to the upstream servers for its name.
    async fn query_upstream(&self, request: &Message, transport: DnsTransport) -> Option<Message> {
        let servers: Vec<SocketAddr> = {
            let cache = self.cache();
            let configured = cache.forwarders().servers_for(request.queries.first()?.name());
            let host_resolvers = self.resolvers.lock();
            let candidates = configured.unwrap_or(host_resolvers.as_slice()).iter().copied();
            candidates.filter(|it| *it != self.own_address).take(SERVERS_MAX).collect()
        };
        self.upstreams.query(&self.env, &servers, request, transport).await
    }

    async fn forward(&self, request: &Message, transport: DnsTransport) -> Vec<u8> {
        let Some(upstream_response) = self.query_upstream(request, transport).await else {
            return servfail(request);
        };
        let mut response = empty_response(request);
        response.metadata.response_code = upstream_response.metadata.response_code;
        response.metadata.authentic_data = upstream_response.metadata.authentic_data;
        response.metadata.truncation = upstream_response.metadata.truncation;
        (response.answers, response.authorities) =
            (upstream_response.answers, upstream_response.authorities);
        response.additionals = upstream_response.additionals;
        encode_response(request, response, transport)
    }

    /// Appends the records of a CNAME's target to the response. If there are none, only the CNAME is returned. Returns
    /// SERVFAIL if the upstream query fails.
    async fn follow_cname(&self, pending: PendingCname, transport: DnsTransport) -> Vec<u8> {
        let PendingCname { request, mut response, target } = pending;
        let record_type = request.queries.first().map_or(RecordType::A, Query::query_type);
        let mut upstream_request = Message::query();
        upstream_request.metadata.recursion_desired = true;
        upstream_request.add_query(Query::query(target, record_type));
        upstream_request.edns = Some(default_edns());
        let upstream_response = self.query_upstream(&upstream_request, transport).await;
        match upstream_response.filter(|it| it.metadata.response_code != ResponseCode::ServFail) {
            Some(upstream_response) => {
                response.metadata.authoritative = false;
                // If the upstream response is truncated, the client retries over TCP, and so does this server.
                response.metadata.truncation = upstream_response.metadata.truncation;
                response.answers.extend(upstream_response.answers);
            }
            None => return servfail(&request),
        }
        encode_response(&request, response, transport)
    }
}

async fn with_timeout<T>(
    env: &Env,
    timeout: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! { biased;
        output = future => Some(output),
        () = env.sleep(timeout) => None,
    }
}

/// Rotates the addresses to spread load, since many clients use the first one. CNAMEs stay ahead of their targets.
fn rotate(answers: &mut [Record], random: u64) {
    let first =
        answers.iter().position(|it| matches!(it.record_type(), RecordType::A | RecordType::AAAA));
    let Some(addresses) = first.map(|it| &mut answers[it..]) else { return };
    let offset = usize::try_from(random >> 32).unwrap_or_default() % addresses.len();
    addresses.rotate_left(offset);
}

fn empty_response(request: &Message) -> Message {
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.queries = request.queries.clone();
    response.metadata.checking_disabled = request.metadata.checking_disabled;
    response.edns = edns_for(request);
    response
}

/// Returns the EDNS record to send, if the request has one.
fn edns_for(request: &Message) -> Option<Edns> {
    let mut edns = default_edns();
    edns.set_dnssec_ok(request.edns.as_ref()?.flags().dnssec_ok);
    Some(edns)
}

fn default_edns() -> Edns {
    let mut edns = Edns::new();
    edns.set_max_payload(DATAGRAM_BYTES_MAX);
    edns
}

/// Encodes the response, truncating it and setting TC if it is too large. Records that fit are kept because older musl
/// never retries over TCP.
fn encode_response(request: &Message, mut response: Message, transport: DnsTransport) -> Vec<u8> {
    let max_len = match (transport, &request.edns) {
        (DnsTransport::Tcp, _) => u16::MAX,
        (DnsTransport::Udp, Some(edns)) => {
            edns.max_payload().clamp(NON_EDNS_BYTES_MAX, DATAGRAM_BYTES_MAX)
        }
        (DnsTransport::Udp, None) => NON_EDNS_BYTES_MAX,
    };
    let encode_if_fits =
        |it: &Message| it.to_vec().ok().filter(|it| it.len() <= usize::from(max_len));
    if let Some(bytes) = encode_if_fits(&response) {
        return bytes;
    }
    // Additional records may be dropped without setting TC (RFC 2181, section 9).
    response.additionals.clear();
    if let Some(bytes) = encode_if_fits(&response) {
        return bytes;
    }
    let truncated = |len: usize| {
        let mut truncated = response.truncate();
        truncated.answers = response.answers[..len].to_vec();
        encode_if_fits(&truncated)
    };
    // A record takes at least 11 bytes, which bounds the number of records that can fit.
    let answer_counts: Vec<usize> =
        (1..=response.answers.len().min(usize::from(max_len) / 11)).collect();
    truncated(answer_counts.partition_point(|it| truncated(*it).is_some()))
        .unwrap_or_else(|| servfail(request))
}

/// Encodes a SERVFAIL response, which makes the client retry or use another server.
fn servfail(request: &Message) -> Vec<u8> {
    let mut response = empty_response(request);
    response.metadata.response_code = ResponseCode::ServFail;
    response.to_vec().unwrap_or_default()
}

async fn read_framed(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let len = stream.read_u16().await?;
    let mut out = vec![0; usize::from(len)];
    stream.read_exact(&mut out).await?;
    Ok(out)
}

async fn write_framed(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let len = u16::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidData)?;
    let framed = [&len.to_be_bytes()[..], message].concat();
    stream.write_all(&framed).await
}

#[cfg(test)]
mod tests;
