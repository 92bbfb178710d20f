//! The programs in the demo pods: an HTTP server that responds with its pod's name, and a client for `kubectl exec`.
//!
//! Both are hidden kactor commands, so the demo image needs nothing else. The server is PID 1 of its container, which
//! ignores SIGTERM by default, so it installs a handler and exits immediately on that signal.

use std::convert::Infallible;
use std::io::Write;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use futures::StreamExt;
use http_body_util::{BodyExt, Empty, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kactor_host::blocking::block_on;
use kactor_host::host_facts;
use tokio::net::{TcpListener, TcpStream};

use crate::flags::{DemoClientArgs, DemoServerArgs};
use crate::signals::StopSignals;

/// Maximum number of concurrent connections; others wait in the listen backlog.
const CONNECTIONS_MAX: usize = 64;
/// Maximum lifetime of a connection, so that no client can hold a slot forever.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: usize = 1 << 20;

pub fn serve(args: &DemoServerArgs) -> anyhow::Result<ExitCode> {
    let name = std::env::var("POD_NAME").unwrap_or_else(|_| host_facts::hostname());
    block_on(async {
        let mut signals = StopSignals::install()?;
        let address = SocketAddr::from(([0, 0, 0, 0], args.port));
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("failed to listen on {address}"))?;
        log_line(&format!("{name} is listening on {}", listener.local_addr()?));
        tokio::select! {
            biased;
            () = signals.recv() => log_line(&format!("{name} received a stop signal")),
            () = accept(&listener, &name) => {}
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn accept(listener: &TcpListener, name: &str) {
    let incoming =
        futures::stream::unfold(listener, |it| async move { Some((it.accept().await, it)) });
    incoming
        .for_each_concurrent(CONNECTIONS_MAX, |accepted| async move {
            let Ok((stream, peer)) = accepted else { return };
            let service = hyper::service::service_fn(|request| respond(request, name, peer));
            let connection = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service);
            // Errors and timeouts affect only that client.
            let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
        })
        .await;
}

async fn respond(
    request: http::Request<Incoming>,
    name: &str,
    peer: SocketAddr,
) -> Result<http::Response<Full<Bytes>>, Infallible> {
    let is_probe = request.uri().path() == "/healthz";
    if !is_probe {
        log_line(&format!("{} {} from {}", request.method(), request.uri().path(), peer.ip()));
    }
    let text = if is_probe { "ok\n".to_owned() } else { format!("hello from {name}\n") };
    Ok(http::Response::new(Full::new(text.into())))
}

fn log_line(line: &str) {
    // Ignore errors: stdout may have no reader.
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Sends the requests, each on a new connection so that different replicas can respond.
pub fn run_client(args: &DemoClientArgs) -> anyhow::Result<ExitCode> {
    let target = HttpTarget::parse(&args.url)?;
    block_on(async {
        for _ in 0..args.times {
            let response = tokio::time::timeout(REQUEST_TIMEOUT, target.get());
            let response = response.await.with_context(|| {
                format!("{} did not respond within {} s", args.url, REQUEST_TIMEOUT.as_secs())
            })?;
            print!("{}", response.with_context(|| format!("request to {} failed", args.url))?);
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// `http://host[:port][/path]`.
#[derive(Debug, PartialEq, Eq)]
struct HttpTarget {
    host: String,
    port: u16,
    path: String,
}

impl HttpTarget {
    fn parse(url: &str) -> anyhow::Result<Self> {
        let uri: http::Uri = url.parse().with_context(|| format!("invalid URL {url:?}"))?;
        let host = uri.host().filter(|_| uri.scheme_str() == Some("http"));
        let Some(host) = host else {
            bail!("invalid URL {url:?}: expected http://host[:port][/path]");
        };
        Ok(Self {
            host: host.to_owned(),
            port: uri.port_u16().unwrap_or(80),
            path: uri.path_and_query().map_or("/", |it| it.as_str()).to_owned(),
        })
    }

    async fn get(&self) -> anyhow::Result<String> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let request = http::Request::get(&self.path)
            .header(http::header::HOST, &self.host)
            .body(Empty::<Bytes>::new())?;
        let result = async {
            let response = sender.send_request(request).await?;
            let code = response.status();
            let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
            let body =
                body.map_err(|it| anyhow::anyhow!("failed to read the response: {it}"))?.to_bytes();
            let text = String::from_utf8_lossy(&body).into_owned();
            match code.is_success() {
                true => Ok(text),
                false => bail!("the server returned status {code}: {text}"),
            }
        };
        tokio::select! {
            biased;
            result = result => result,
            closed = connection => {
                closed?;
                bail!("the connection was closed before a response arrived")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_http_urls_with_host() {
        let parse = |url: &str| HttpTarget::parse(url).map(|it| (it.host, it.port, it.path));
        assert_eq!(parse("http://hello").unwrap(), ("hello".to_owned(), 80, "/".to_owned()));
        let full = parse("http://10.0.0.1:8080/a?b").unwrap();
        assert_eq!(full, ("10.0.0.1".to_owned(), 8080, "/a?b".to_owned()));
        for url in ["hello", "https://hello", "http://", "/a"] {
            assert!(parse(url).is_err(), "{url}");
        }
    }

    #[test]
    fn client_receives_server_name() {
        let body = block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            let port = listener.local_addr()?.port();
            let target = HttpTarget::parse(&format!("http://127.0.0.1:{port}"))?;
            tokio::select! {
                biased;
                body = target.get() => body,
                () = accept(&listener, "hello-a") => bail!("the server exited"),
            }
        });
        assert_eq!(body.unwrap(), "hello from hello-a\n");
    }
}
