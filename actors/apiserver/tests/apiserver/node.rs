//! A fake node: `cat` echoes its input, `exit N` exits with N, and any other command prints its arguments.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::{SinkExt, StreamExt};
use kactor_protocol::time::Timestamp;
use kactor_runtime::env::{Env, Executor};
use kactor_streams::{
    AttachRequest, BoxFuture, ContainerOutput, ContainerSideStreams, ContainerStreams, DialRequest,
    ExecOutcome, ExecRequest, LogRequest, NodeStreams, PortConnection, PortForwardRequest,
    PortSideStreams, StreamError,
};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub struct FakeNode {
    pub env: Env,
    /// A server started by the test, reachable on port 443.
    pub server: Arc<Mutex<Option<SocketAddr>>>,
}

impl NodeStreams for FakeNode {
    fn open_exec(
        &self,
        request: ExecRequest,
    ) -> BoxFuture<'_, Result<ContainerStreams, StreamError>> {
        let (streams, container_side) = ContainerStreams::pair();
        self.env.spawn(Executor::Node, run_command(request.command, container_side));
        Box::pin(async { Ok(streams) })
    }

    fn open_attach(
        &self,
        _: AttachRequest,
    ) -> BoxFuture<'_, Result<ContainerStreams, StreamError>> {
        let (streams, container_side) = ContainerStreams::pair();
        self.env.spawn(Executor::Node, run_command(vec!["attached".to_owned()], container_side));
        Box::pin(async { Ok(streams) })
    }

    fn open_port_forward(
        &self,
        request: PortForwardRequest,
    ) -> BoxFuture<'_, Result<PortConnection, StreamError>> {
        let server = *self.server.lock();
        if let Some(server) = server.filter(|_| request.port == 443) {
            let (connection, port_side) = PortConnection::pair();
            self.env.spawn(Executor::Node, relay(server, port_side));
            return Box::pin(async { Ok(connection) });
        }
        if request.port != 80 {
            let error = StreamError::Failed("connection refused".to_owned());
            return Box::pin(async { Err(error) });
        }
        let (connection, port_side) = PortConnection::pair();
        self.env.spawn(Executor::Node, serve_http(port_side));
        Box::pin(async { Ok(connection) })
    }

    /// Pods listen on their IP addresses as well as on their loopback.
    fn open_dial(
        &self,
        request: DialRequest,
    ) -> BoxFuture<'_, Result<PortConnection, StreamError>> {
        assert!(!request.address.ip().is_loopback(), "{request:?}");
        self.open_port_forward(PortForwardRequest {
            target: request.target,
            port: request.address.port(),
        })
    }

    /// Reports half a CPU in use. For other paths it echoes the path and whether credentials were forwarded.
    fn open_kubelet(&self, node: String) -> BoxFuture<'_, Result<PortConnection, StreamError>> {
        let (connection, port_side) = PortConnection::pair();
        self.env.spawn(Executor::Node, serve_kubelet(node, self.env.wall(), port_side));
        Box::pin(async { Ok(connection) })
    }

    fn open_logs(
        &self,
        request: LogRequest,
    ) -> BoxFuture<'_, Result<mpsc::Receiver<Result<Bytes, StreamError>>, StreamError>> {
        if request.previous {
            let error =
                format!("previous terminated container {:?} not found", request.target.container);
            return Box::pin(async { Err(StreamError::BadRequest(error)) });
        }
        let (mut sender, receiver) = mpsc::channel(4);
        let n_lines = request.tail_lines.unwrap_or(3).min(3);
        self.env.spawn(Executor::Node, async move {
            for line in 3 - n_lines..3 {
                let _ = sender.send(Ok(Bytes::from(format!("line {line}\n")))).await;
            }
            if request.follow {
                std::future::pending::<()>().await;
            }
        });
        Box::pin(async { Ok(receiver) })
    }
}

async fn run_command(command: Vec<String>, mut container_side: ContainerSideStreams) {
    let args: Vec<&str> = command.iter().map(String::as_str).collect();
    let mut code = 0;
    match args.as_slice() {
        ["cat"] => {
            while let Some(bytes) = container_side.stdin.next().await {
                let _ = container_side.output.send(ContainerOutput::Stdout(bytes)).await;
            }
        }
        ["exit", n] => {
            code = n.parse().unwrap();
            let _ = container_side
                .output
                .send(ContainerOutput::Stderr(Bytes::from("about to fail\n")))
                .await;
        }
        args => {
            let line = format!("{}\n", args.join(" "));
            let _ = container_side.output.send(ContainerOutput::Stdout(Bytes::from(line))).await;
        }
    }
    drop(container_side.output);
    let _ = container_side.outcome.send(ExecOutcome::Exited(code));
}

/// Relays bytes until either side closes.
async fn relay(server: SocketAddr, port_side: PortSideStreams) {
    let PortSideStreams { mut from_client, mut to_client } = port_side;
    let (mut read, mut write) = TcpStream::connect(server).await.unwrap().into_split();
    let upstream = async {
        while let Some(bytes) = from_client.next().await {
            if write.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    let downstream = async {
        let mut buffer = vec![0; 16 << 10];
        while let Ok(n @ 1..) = read.read(&mut buffer).await {
            if to_client.send(Ok(Bytes::copy_from_slice(&buffer[..n]))).await.is_err() {
                return;
            }
        }
    };
    futures::future::select(pin!(upstream), pin!(downstream)).await;
}

/// The server on port 80: a greeting at `/`, a link at `/page`, a redirect at `/moved`, a truncated response at
/// `/truncated`, and an echo for anything else.
async fn serve_http(mut port_side: PortSideStreams) {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        match port_side.from_client.next().await {
            Some(bytes) => request.extend_from_slice(&bytes),
            None => return,
        }
    }
    let request = String::from_utf8(request).unwrap().to_ascii_lowercase();
    if request.starts_with("get /truncated ") {
        let partial = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n";
        let _ = port_side.to_client.send(Ok(partial.into())).await;
        return;
    }
    let (status, body) = match request.split(' ').nth(1) {
        Some("/") => ("200 OK", "hello"),
        Some("/page") => {
            ("200 OK\r\nContent-Type: text/html; charset=utf-8", r#"<a href="/next">next</a>"#)
        }
        Some("/moved") => ("302 Found\r\nLocation: /elsewhere", ""),
        _ => ("200 OK", request.as_str()),
    };
    let length = body.len();
    let response =
        format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}");
    let _ = port_side.to_client.send(Ok(response.into())).await;
}

async fn serve_kubelet(node: String, now: Timestamp, mut port_side: PortSideStreams) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        match port_side.from_client.next().await {
            Some(bytes) => head.extend_from_slice(&bytes),
            None => return,
        }
    }
    let head = String::from_utf8(head).unwrap();
    let path = head.split(' ').nth(1).unwrap();
    let has_authorization = head.to_ascii_lowercase().contains("authorization");
    let body = match path {
        "/metrics/resource" => {
            let (cpu_seconds, timestamp) = (now.0 as f64 / 2e3, now.0);
            format!(
                "node_cpu_usage_seconds_total {cpu_seconds} {timestamp}\nnode_memory_working_set_bytes 4096 {timestamp}\n"
            )
        }
        path => format!("{node} {path} authorization={has_authorization}"),
    };
    let length = body.len();
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}");
    let _ = port_side.to_client.send(Ok(response.into())).await;
}
