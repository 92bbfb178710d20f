//! Opens connections to backends.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_runtime::env::Env;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::route_table::BackendProtocol;
use crate::sockets;
use crate::tls::BackendConnector;
use crate::write_batcher::WriteBatcher;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// One endpoint of a backend, and how to connect to it.
#[derive(Clone, Copy)]
pub(crate) struct UpstreamEndpoint<'a> {
    pub address: SocketAddr,
    pub protocol: BackendProtocol,
    pub tls: Option<&'a BackendConnector>,
    pub connect_timeout: Option<Duration>,
}

pub(crate) async fn connect(
    env: &Env,
    batcher: &WriteBatcher,
    endpoint: UpstreamEndpoint<'_>,
) -> io::Result<Box<dyn Stream>> {
    let connected = pin!(async {
        let stream = TcpStream::connect(endpoint.address).await?;
        sockets::configure(&stream)?;
        let stream = batcher.wrap(stream);
        let stream: Box<dyn Stream> = match endpoint.tls {
            Some(tls) => {
                Box::new(tls.connect(stream, endpoint.address.ip(), endpoint.protocol).await?)
            }
            None => Box::new(stream),
        };
        Ok(stream)
    });
    match select(connected, env.sleep(endpoint.connect_timeout.unwrap_or(CONNECT_TIMEOUT))).await {
        Either::Left((stream, _)) => stream,
        Either::Right(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}
