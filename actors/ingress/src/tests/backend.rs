//! An HTTP/1 backend that echoes each request. Request headers can override its behavior.
//!
//! By default it answers with its name, the request's head and the request's body. These headers change that:
//! - `x-reply`: a raw response in base64, to be sent instead.
//! - `x-then`: `close` closes the connection after the response, `drop-next` closes it once the next request has
//!   arrived, and `hang` never answers or finishes.

use std::io;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_runtime::env::Env;
use parking_lot::Mutex;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader,
};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::harness::{EXECUTOR, loopback};

/// A request or a response. Bytes that are not ASCII are read as Latin-1.
#[derive(Debug, Clone, Default)]
pub struct Message {
    pub first_line: String,
    /// The names are in lowercase.
    pub headers: Vec<(String, String)>,
    pub body: String,
}

fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

pub fn to_latin1(text: &str) -> Vec<u8> {
    text.chars().map(|it| u8::try_from(it).unwrap()).collect()
}

async fn read_line(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<String> {
    let mut line = Vec::new();
    match stream.read_until(b'\n', &mut line).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(latin1(line.trim_ascii_end())),
    }
}

impl Message {
    pub async fn read_head(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Self> {
        let mut message = Self { first_line: read_line(stream).await?, ..Self::default() };
        while let Some((name, value)) = read_line(stream).await?.split_once(':') {
            message.headers.push((name.to_lowercase(), value.trim_matches(' ').to_owned()));
        }
        Ok(message)
    }

    /// A response body with neither Content-Length nor chunked encoding is read until EOF.
    pub async fn read_body(&mut self, stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<()> {
        let mut body = Vec::new();
        if self.header("transfer-encoding").is_some() {
            while let length @ 1.. = usize::from_str_radix(&read_line(stream).await?, 16).unwrap() {
                let mut chunk = vec![0; length + 2];
                stream.read_exact(&mut chunk).await?;
                body.extend(&chunk[..length]);
            }
            while !read_line(stream).await?.is_empty() {}
        } else if let Some(length) = self.header("content-length") {
            body.resize(length.parse().unwrap(), 0);
            stream.read_exact(&mut body).await?;
        } else if self.first_line.starts_with("HTTP/") {
            stream.read_to_end(&mut body).await?;
        }
        self.body = latin1(&body);
        Ok(())
    }

    /// Skips interim responses.
    pub async fn read_response(
        stream: &mut (impl AsyncBufRead + Unpin),
        is_head: bool,
    ) -> io::Result<Self> {
        loop {
            let mut response = Self::read_head(stream).await?;
            match response.status() {
                100 | 102..200 => continue,
                101 | 204 | 304 => {}
                _ if is_head => {}
                _ => response.read_body(stream).await?,
            }
            return Ok(response);
        }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|it| it.0 == name).map(|it| it.1.as_str())
    }

    pub fn status(&self) -> u16 {
        self.first_line.split(' ').nth(1).unwrap().parse().unwrap()
    }

    /// The name of the backend that gave this response.
    pub fn backend(&self) -> &str {
        self.body.lines().next().unwrap_or_default()
    }

    /// Whether the body (by default, the echoed request) has this line.
    pub fn has_line(&self, line: &str) -> bool {
        self.body.lines().any(|it| it == line)
    }
}

/// Returns the header that makes the backend send this response.
pub fn reply(response: &str) -> String {
    format!("x-reply: {}", STANDARD.encode(to_latin1(response)))
}

#[derive(Clone)]
pub struct MockBackend {
    name: &'static str,
    pub port: u16,
    requests: Arc<Mutex<Vec<Message>>>,
    script: fn(&Message) -> Option<String>,
}

impl MockBackend {
    pub async fn start(env: &Env, name: &'static str) -> Self {
        Self::start_with(env, name, None, |_| None).await
    }

    /// `script` can return a raw HTTP response to send instead of the echo.
    pub async fn start_with(
        env: &Env,
        name: &'static str,
        tls: Option<TlsAcceptor>,
        script: fn(&Message) -> Option<String>,
    ) -> Self {
        let listener = TcpListener::bind(loopback(0)).await.unwrap();
        let backend = Self {
            name,
            port: listener.local_addr().unwrap().port(),
            requests: Arc::default(),
            script,
        };
        let (accepting, spawner) = (backend.clone(), env.clone());
        env.spawn(EXECUTOR, async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (backend, tls) = (accepting.clone(), tls.clone());
                spawner.spawn(EXECUTOR, async move {
                    let _ = match tls {
                        Some(tls) => async { backend.serve(tls.accept(stream).await?).await }.await,
                        None => backend.serve(stream).await,
                    };
                });
            }
        });
        backend
    }

    /// Returns the requests since the last call.
    pub fn take_requests(&self) -> Vec<Message> {
        std::mem::take(&mut self.requests.lock())
    }

    async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let mut request = Message::read_head(&mut stream).await?;
            request.read_body(&mut stream).await?;
            self.requests.lock().push(request.clone());
            let scripted =
                request.header("x-reply").map(|it| latin1(&STANDARD.decode(it).unwrap()));
            let response = scripted.or_else(|| (self.script)(&request));
            if response.is_some() || request.header("x-then") != Some("hang") {
                stream
                    .write_all(&to_latin1(
                        &response.unwrap_or_else(|| self.echo_response(&request)),
                    ))
                    .await?;
                stream.flush().await?;
            }
            match request.header("x-then") {
                Some("close") => return stream.shutdown().await,
                Some("drop-next" | "hang") => {
                    return Message::read_head(&mut stream).await.map(drop);
                }
                _ => {}
            }
        }
    }

    fn echo_response(&self, request: &Message) -> String {
        let headers: String =
            request.headers.iter().map(|(name, value)| format!("{name}: {value}\n")).collect();
        let body = format!("{}\n{}\n{headers}\n{}", self.name, request.first_line, request.body);
        format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.chars().count())
    }
}
