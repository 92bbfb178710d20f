//! Sets up a new connection: reads the PROXY protocol header, then terminates TLS or passes it through.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use kactor_runtime::env::Env;
use proxy_header::{ParseConfig, ProxyHeader};
use rustls::pki_types::UnixTime;
use rustls::server::{Accepted, Acceptor};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::StartHandshake;

use crate::client_limiter::{ClientLimiter, ClientSlot};
use crate::config::gateways::TransportPort;
use crate::proxy::{ActiveConfig, EndpointRotation, PortTarget, TlsDecision};
use crate::route_table::{BackendProtocol, Entrypoint, is_in_networks};
use crate::sockets;
use crate::tls::TlsClientIdentity;
use crate::upstreams::{Stream, UpstreamEndpoint, connect};
use crate::write_batcher::WriteBatcher;

/// Maximum size of a PROXY protocol header or a ClientHello.
const PREAMBLE_BYTES_MAX: usize = 64 * 1024;

pub(super) enum EstablishedConnection {
    Http {
        stream: Box<dyn Stream>,
        unread: Bytes,
        address: IpAddr,
        entrypoint: Entrypoint,
        gateway_port: Option<u16>,
        server_name: String,
        destination: IpAddr,
        identity: Option<TlsClientIdentity>,
    },
    Passthrough {
        client: TcpStream,
        backend: Box<dyn Stream>,
        /// The route's object, whose namespace is charged for the connection.
        source: String,
    },
}

/// `entrypoint` is `None` for the socket of a Gateway's own port.
/// Also returns whether a PROXY protocol header says that the client connected to the HTTPS port.
pub(super) async fn establish(
    env: &Env,
    batcher: &WriteBatcher,
    config: &ActiveConfig,
    clients: &ClientLimiter,
    entrypoint: Option<Entrypoint>,
    mut stream: TcpStream,
    mut address: IpAddr,
) -> io::Result<(EstablishedConnection, ClientSlot, bool)> {
    let mut buffer = Vec::new();
    let mut is_https = false;
    if is_in_networks(address, &config.settings.proxy_protocol_peers)
        && let Some((source, port)) = read_proxy_header(&mut stream, &mut buffer).await?
    {
        (address, is_https) = (source, port == 443);
    }
    let slot = clients.admit(address, &config.settings);
    let slot = slot.ok_or_else(|| io::Error::other("the client has too many connections"))?;
    Ok((
        negotiate(env, batcher, config, entrypoint, (stream, buffer), address).await?,
        slot,
        is_https,
    ))
}

/// `buffer` holds the bytes that were already read from the stream.
async fn negotiate(
    env: &Env,
    batcher: &WriteBatcher,
    config: &ActiveConfig,
    entrypoint: Option<Entrypoint>,
    (mut stream, mut buffer): (TcpStream, Vec<u8>),
    address: IpAddr,
) -> io::Result<EstablishedConnection> {
    let local = stream.local_addr()?;
    let original = sockets::original_destination(&stream, local.ip()).unwrap_or(local);
    let destination = original.ip().to_canonical();
    let is_dedicated = config.is_dedicated(destination);
    let port = if is_dedicated { original.port() } else { local.port() };
    let target = config.port_target(destination, TransportPort::Tcp(port));
    let (entrypoint, routes, gateway_port) =
        match (target.filter(|_| is_dedicated || entrypoint.is_none()), entrypoint) {
            (Some(PortTarget::Routes(entrypoint, routes)), _) => {
                (*entrypoint, &**routes, Some(port))
            }
            (Some(PortTarget::Backends(backends)), _) => {
                return forward(
                    env,
                    batcher,
                    (stream, buffer),
                    &backends.source,
                    backends.choose(),
                )
                .await;
            }
            (None, Some(entrypoint)) if [local.port(), 80, 443].contains(&port) => {
                (entrypoint, config.routes_at(destination), None)
            }
            (None, _) => return Err(io::Error::other("no Gateway serves this address and port")),
        };
    if entrypoint == Entrypoint::Http {
        return Ok(EstablishedConnection::Http {
            stream: Box::new(batcher.wrap(stream)),
            unread: buffer.into(),
            address,
            entrypoint,
            gateway_port,
            server_name: String::new(),
            destination,
            identity: None,
        });
    }
    let hello = read_client_hello(&mut stream, &mut buffer).await?;
    let mut name = hello.client_hello().server_name().unwrap_or_default().to_ascii_lowercase();
    name.truncate(name.trim_end_matches('.').len());
    match routes.decide_tls(&name, destination) {
        TlsDecision::Terminate(tls, validator) => {
            let limited = match gateway_port {
                None => config.with_limited_certificates(tls, destination, &name),
                Some(_) => None,
            };
            let tls = limited.unwrap_or_else(|| tls.clone());
            let stream = batcher.wrap(stream);
            let stream = StartHandshake::from_parts(hello, stream).into_stream(tls).await?;
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let now = UnixTime::since_unix_epoch(Duration::from_millis(env.wall().0));
            let identity = validator.map(|it| it.identify(chain, now));
            Ok(EstablishedConnection::Http {
                stream: Box::new(stream),
                unread: Bytes::new(),
                address,
                entrypoint,
                gateway_port,
                server_name: name,
                destination,
                identity,
            })
        }
        TlsDecision::Passthrough(source, rotation) => {
            if gateway_port.is_some()
                && config.is_foreign_host(
                    (destination, &name),
                    source,
                    routes.passthrough_specificity(&name),
                )
            {
                return Err(io::Error::other("the server name belongs to another namespace"));
            }
            forward(env, batcher, (stream, buffer), source, rotation).await
        }
    }
}

/// Connects to the first endpoint that accepts, and sends it the bytes that were already read from the client.
async fn forward(
    env: &Env,
    batcher: &WriteBatcher,
    (stream, buffer): (TcpStream, Vec<u8>),
    source: &str,
    rotation: Option<EndpointRotation<'_>>,
) -> io::Result<EstablishedConnection> {
    let mut error = io::Error::other("the backend has no endpoints");
    let Some(rotation) = rotation else { return Err(error) };
    let mut index = rotation.first(None, || env.monotonic());
    for _ in 0..rotation.attempts_max() {
        let address = rotation.endpoints[index];
        let endpoint = UpstreamEndpoint {
            address,
            protocol: BackendProtocol::Http1,
            tls: None,
            connect_timeout: None,
        };
        match connect(env, batcher, endpoint).await {
            Ok(mut backend) => {
                backend.write_all(&buffer).await?;
                return Ok(EstablishedConnection::Passthrough {
                    client: stream,
                    backend,
                    source: source.to_owned(),
                });
            }
            Err(cause) => error = cause,
        }
        rotation.record_failure(address, env.monotonic());
        index = rotation.after(index);
    }
    Err(error)
}

async fn read_more(stream: &mut TcpStream, buffer: &mut Vec<u8>) -> io::Result<()> {
    if buffer.len() >= PREAMBLE_BYTES_MAX {
        return Err(io::Error::other("the PROXY protocol header or ClientHello is too large"));
    }
    buffer.reserve(2048);
    match stream.read_buf(buffer).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

/// Returns the client's address and the port that it connected to, or `None` for the peer's own health check. `buffer`
/// keeps what follows the header.
async fn read_proxy_header(
    stream: &mut TcpStream,
    buffer: &mut Vec<u8>,
) -> io::Result<Option<(IpAddr, u16)>> {
    loop {
        read_more(stream, buffer).await?;
        let config = ParseConfig { include_tlvs: false, ..ParseConfig::default() };
        match ProxyHeader::parse(buffer, config) {
            Ok((header, length)) => {
                let address = header
                    .proxied_address()
                    .map(|it| (it.source.ip().to_canonical(), it.destination.port()));
                buffer.drain(..length);
                return Ok(address);
            }
            Err(proxy_header::Error::BufferTooShort) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
    }
}

/// `buffer` keeps all bytes read, so that they can be forwarded to a TLS passthrough backend.
async fn read_client_hello(stream: &mut TcpStream, buffer: &mut Vec<u8>) -> io::Result<Accepted> {
    let (mut acceptor, mut n_consumed) = (Acceptor::default(), 0);
    loop {
        // rustls takes a few kilobytes at a time, and nothing once it has returned the ClientHello.
        while n_consumed < buffer.len() {
            n_consumed += acceptor.read_tls(&mut &buffer[n_consumed..])?;
        }
        if let Some(accepted) = acceptor.accept().map_err(|(error, _)| io::Error::other(error))? {
            return Ok(accepted);
        }
        read_more(stream, buffer).await?;
    }
}
