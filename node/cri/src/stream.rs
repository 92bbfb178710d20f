//! Exec and attach streams: one SPDY connection per session to the runtime's streaming server.
//!
//! One loop copies both directions, so a slow reader applies backpressure to the process. Dropping the session's exit
//! future cancels it: the connection closes and the process sees its pipes close.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::FutureExt;
use http::{Method, Request, StatusCode, Uri};
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use kactor_drivers::session_pipes::{WindowResizer, next_size, read_some, write_or_close};
use kactor_drivers::{DriverError, ExecSession, Terminal, WindowSize};
use kactor_runtime::env::{BoxFuture, Env, Executor};
use kactor_runtime::http::connect_http1;
use kactor_runtime::watch;
use kactor_streams::spdy::{Spdy, SpdyError, SpdyEvent, SpdyHeaders, SpdyStreamId};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

/// Buffer size between the runtime and a slow client.
const BUFFER_BYTES: usize = 64 * 1024;
const CHUNK_BYTES: usize = 16 * 1024;
/// Maximum size of the `Status` read from the error stream.
const STATUS_BYTES_MAX: usize = 64 * 1024;
/// How long stdin is held back after a resize, which uses a separate stream and is never acknowledged.
const STDIN_DELAY_AFTER_RESIZE: Duration = Duration::from_millis(100);

type UpgradedConnection = TokioIo<hyper::upgrade::Upgraded>;
/// The exit code of a session.
pub type StreamResult = Result<i32, SessionEndError>;

/// Why a session ended without an exit code.
#[derive(Debug, thiserror::Error)]
pub enum SessionEndError {
    #[error("the runtime closed the session without a status")]
    NoStatus,
    /// The runtime's `Status` reports a failure.
    #[error("{}", message.as_deref().unwrap_or("no error message"))]
    Failure { message: Option<String> },
}

pub struct StreamOptions {
    pub stdin: bool,
    pub terminal: Terminal,
    pub size: Option<WindowSize>,
}

/// Opens a session. Returns it with a placeholder exit future, and a receiver for its result.
pub async fn open(
    env: &Env,
    url: &str,
    options: &StreamOptions,
) -> Result<(ExecSession, oneshot::Receiver<StreamResult>), DriverError> {
    let stream = connect(env, url).await?;
    let is_tty = options.terminal == Terminal::Tty;
    let (stdin, stdin_reader) = duplex(BUFFER_BYTES);
    let (stdout, stdout_writer) = duplex(BUFFER_BYTES);
    let (stderr, stderr_writer) = duplex(BUFFER_BYTES);
    let (size, sizes) = watch::channel(None);
    let (result_tx, result_rx) = oneshot::channel();
    let pipes = SessionPipes {
        stdin: options.stdin.then_some(stdin_reader),
        stdout: Some(stdout_writer),
        stderr: (!is_tty).then_some(stderr_writer),
        sizes: is_tty.then_some(sizes),
    };
    env.spawn(Executor::Node, SpdySession::new(options).run(env.clone(), stream, pipes, result_tx));
    let session = ExecSession {
        stdin: options.stdin.then(|| Box::new(stdin) as _),
        stdout: Some(Box::new(stdout)),
        stderr: (!is_tty).then(|| Box::new(stderr) as _),
        window: is_tty.then(|| Box::new(WindowResizer { size }) as _),
        exit: futures::future::pending().boxed(),
    };
    Ok((session, result_rx))
}

/// Parses a streaming URL. Only loopback addresses are accepted, because only the token in the URL protects a stream.
fn parse_streaming_url(url: &str) -> Result<(SocketAddr, String), DriverError> {
    let invalid = |reason: &str| DriverError::Runtime {
        operation: "opening a session".to_owned(),
        reason: format!("unsupported streaming URL {url:?}: {reason}"),
    };
    let uri: Uri = url.parse().map_err(|_| invalid("not a valid URL"))?;
    if uri.scheme_str() != Some("http") {
        return Err(invalid("only HTTP is supported; set enable_tls_streaming = false"));
    }
    let ip = match uri.host().unwrap_or_default().trim_matches(['[', ']']) {
        "localhost" => Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
        host => host.parse().ok(),
    };
    let Some(ip) = ip.filter(IpAddr::is_loopback) else {
        return Err(invalid("not a loopback address; set stream_server_address = \"127.0.0.1\""));
    };
    let path = uri.path_and_query().map_or("/", |it| it.as_str()).to_owned();
    Ok((SocketAddr::new(ip, uri.port_u16().unwrap_or(80)), path))
}

async fn connect(env: &Env, url: &str) -> Result<UpgradedConnection, DriverError> {
    let (addr, path) = parse_streaming_url(url)?;
    let unreachable = |it: &dyn std::fmt::Display| DriverError::Unreachable {
        service: format!("the runtime's streaming server at {addr}"),
        reason: it.to_string(),
    };
    let socket = TcpStream::connect(addr).await.map_err(|it| unreachable(&it))?;
    let mut sender =
        connect_http1(env, Executor::Node, socket, drop).await.map_err(|it| unreachable(&it))?;
    let request = Request::builder()
        .method(Method::POST)
        .uri(path)
        .header("Host", addr.to_string())
        .header("Connection", "Upgrade")
        .header("Upgrade", "SPDY/3.1")
        .header("X-Stream-Protocol-Version", "v4.channel.k8s.io")
        .body(Full::new(Bytes::new()))
        .map_err(|it| unreachable(&it))?;
    let response = sender.send_request(request).await.map_err(|it| unreachable(&it))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(unreachable(&format!("unexpected response status {}", response.status())));
    }
    hyper::upgrade::on(response).await.map(TokioIo::new).map_err(|it| unreachable(&it))
}

/// The driver's ends of the session's pipes.
struct SessionPipes {
    stdin: Option<DuplexStream>,
    stdout: Option<DuplexStream>,
    stderr: Option<DuplexStream>,
    sizes: Option<watch::Receiver<Option<WindowSize>>>,
}

struct SpdySession {
    spdy: Spdy,
    error_stream: SpdyStreamId,
    stdin: Option<SpdyStreamId>,
    stdout: SpdyStreamId,
    stderr: Option<SpdyStreamId>,
    resize: Option<SpdyStreamId>,
    /// The `Status` received on the error stream.
    status_bytes: Vec<u8>,
}

impl SpdySession {
    fn new(options: &StreamOptions) -> Self {
        let is_tty = options.terminal == Terminal::Tty;
        let mut spdy = Spdy::client();
        let mut open = |kind: &str| spdy.open(&SpdyHeaders::new(&[("streamtype", kind)]));
        let error_stream = open("error");
        let stdin = if options.stdin { Some(open("stdin")) } else { None };
        let stdout = open("stdout");
        let stderr = if is_tty { None } else { Some(open("stderr")) };
        let resize = if is_tty { Some(open("resize")) } else { None };
        let mut session =
            Self { spdy, error_stream, stdin, stdout, stderr, resize, status_bytes: Vec::new() };
        if let Some(size) = options.size {
            session.set_size(size);
        }
        session
    }

    fn set_size(&mut self, size: WindowSize) {
        let text = format!("{{\"Width\":{},\"Height\":{}}}\n", size.columns, size.rows);
        if let Some(stream) = self.resize {
            self.spdy.send(stream, Bytes::from(text));
        }
    }

    /// Runs until the runtime closes the connection or the result receiver is dropped.
    async fn run(
        mut self,
        env: Env,
        stream: UpgradedConnection,
        mut pipes: SessionPipes,
        mut result_tx: oneshot::Sender<StreamResult>,
    ) {
        let (mut reader, mut writer) = split(stream);
        let (mut input, mut output) = (vec![0_u8; CHUNK_BYTES], vec![0_u8; CHUNK_BYTES]);
        let (mut unsent, mut resize_delay) = (Bytes::new(), None);
        loop {
            if unsent.is_empty() {
                unsent = self.spdy.take_output();
            }
            let accepts_input = unsent.is_empty() && resize_delay.is_none() && self.spdy.can_send();
            tokio::select! {
                biased;
                () = result_tx.closed() => return,
                written = writer.write(&unsent), if !unsent.is_empty() => match written {
                    Ok(n @ 1..) => unsent.advance(n),
                    _ => break,
                },
                size = next_size(&mut pipes.sizes) => match size {
                    Some(size) => {
                        self.set_size(size);
                        resize_delay = Some(env.sleep(STDIN_DELAY_AFTER_RESIZE));
                    }
                    None => pipes.sizes = None,
                },
                () = wait_for_delay(&mut resize_delay) => resize_delay = None,
                read = read_some(&mut pipes.stdin, &mut input), if accepts_input => {
                    let n = read.unwrap_or_default();
                    self.send_stdin(&input[..n]);
                    if n == 0 {
                        pipes.stdin = None;
                    }
                }
                read = reader.read(&mut output) => match read {
                    Ok(n @ 1..) => {
                        if let Err(error) = self.receive(&output[..n], &mut pipes).await {
                            tracing::warn!(%error, "closing exec session after a SPDY protocol error");
                            break;
                        }
                    }
                    _ => break,
                },
            }
        }
        drop(pipes); // Readers must see EOF before the exit is reported.
        let _ = result_tx.send(parse_exit_status(&self.status_bytes)); // The receiver may have been dropped.
    }

    /// Sends bytes on stdin. An empty slice closes it.
    fn send_stdin(&mut self, bytes: &[u8]) {
        match self.stdin {
            Some(stream) if bytes.is_empty() => self.spdy.finish(stream),
            Some(stream) => self.spdy.send(stream, Bytes::copy_from_slice(bytes)),
            None => {}
        }
    }

    async fn receive(&mut self, bytes: &[u8], pipes: &mut SessionPipes) -> Result<(), SpdyError> {
        self.spdy.receive(bytes)?;
        while let Some(event) = self.spdy.next_event() {
            match event {
                SpdyEvent::Data { stream, bytes } if stream == self.error_stream => {
                    let remaining = STATUS_BYTES_MAX - self.status_bytes.len();
                    self.status_bytes.extend_from_slice(&bytes[..bytes.len().min(remaining)]);
                }
                SpdyEvent::Data { stream, bytes } if stream == self.stdout => {
                    write_or_close(&mut pipes.stdout, &bytes).await;
                }
                SpdyEvent::Data { stream, bytes } if Some(stream) == self.stderr => {
                    write_or_close(&mut pipes.stderr, &bytes).await;
                }
                SpdyEvent::Finished { stream } if stream == self.stdout => pipes.stdout = None,
                SpdyEvent::Finished { stream } if Some(stream) == self.stderr => {
                    pipes.stderr = None
                }
                _ => {}
            }
        }
        Ok(())
    }
}

async fn wait_for_delay(resize_delay: &mut Option<BoxFuture<()>>) {
    match resize_delay {
        Some(delay) => delay.await,
        None => std::future::pending().await,
    }
}

/// Extracts the exit code from the error stream's `Status`.
fn parse_exit_status(status_bytes: &[u8]) -> StreamResult {
    let Ok(status) = serde_json::from_slice::<Value>(status_bytes) else {
        return Err(SessionEndError::NoStatus);
    };
    if status["status"] == "Success" {
        return Ok(0);
    }
    let mut causes = status["details"]["causes"].as_array().into_iter().flatten();
    let code = causes.find(|it| it["reason"] == "ExitCode").and_then(|it| it["message"].as_str());
    code.and_then(|it| it.parse().ok()).ok_or_else(|| SessionEndError::Failure {
        message: status["message"].as_str().map(str::to_owned),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_loopback_http_streaming_urls() {
        let (addr, path) = parse_streaming_url("http://127.0.0.1:44981/exec/kj8A").unwrap();
        assert_eq!((addr.to_string().as_str(), path.as_str()), ("127.0.0.1:44981", "/exec/kj8A"));
        assert_eq!(parse_streaming_url("http://[::1]:80/x").unwrap().0.to_string(), "[::1]:80");
        for (url, expected) in [
            ("http://10.0.0.1:1/exec/a", "loopback"),
            ("http://runtime.example/exec/a", "loopback"),
            ("https://127.0.0.1:1/exec/a", "only HTTP"),
            ("no url", "not a valid URL"),
        ] {
            let error = parse_streaming_url(url).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn parses_exit_code_or_error_from_status() {
        let exit_code_9 = r#"{"status":"Failure","message":"m","reason":"NonZeroExitCode",
            "details":{"causes":[{"reason":"ExitCode","message":"9"}]}}"#;
        for (status, expected) in [
            (r#"{"metadata":{},"status":"Success"}"#, Ok(0)),
            (exit_code_9, Ok(9)),
            (r#"{"status":"Failure","message":"no such file"}"#, Err("no such file")),
            ("", Err("the runtime closed the session without a status")),
        ] {
            assert_eq!(
                parse_exit_status(status.as_bytes()).map_err(|it| it.to_string()),
                expected.map_err(str::to_owned)
            );
        }
    }
}
