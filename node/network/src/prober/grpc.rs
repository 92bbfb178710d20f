//! The gRPC health protocol: one call of `grpc.health.v1.Health/Check` over HTTP/2 in clear.
//!
//! Follows kubernetes pkg/probe/grpc and grpc's doc/health-checking.md. The two messages have one field each, so they are read and
//! written here; a library for gRPC would bring a compiler of its own for them.

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, Method};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http2;
use hyper_util::rt::TokioIo;
use kactor_runtime::env::{Env, Lane};
use tokio::net::TcpStream;

/// An answer has a few bytes; whoever sends more is no health service.
const ANSWER_BYTES_MAX: usize = 4 << 10;
const SERVING: u64 = 1;
const UNIMPLEMENTED: &str = "12";

/// hyper's own tasks of a connection, on the node's lane. They end with the connection.
#[derive(Clone)]
struct OnLane(Env);

impl<F> hyper::rt::Executor<F> for OnLane
where
    F: Future + Send + 'static,
{
    fn execute(&self, task: F) {
        self.0.spawn(Lane::Node, async move {
            task.await;
        });
    }
}

/// Whether the service says that it serves; else why not, in kubelet's words.
pub(super) async fn check(env: &Env, host: &str, port: u16, service: &str) -> Result<(), String> {
    let address =
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let unreached = |it: &dyn std::fmt::Display| {
        format!("error: failed to connect service at {address:?}: {it}")
    };
    let stream = TcpStream::connect((host, port)).await.map_err(|it| unreached(&it))?;
    let (mut sender, connection) = http2::handshake(OnLane(env.clone()), TokioIo::new(stream))
        .await
        .map_err(|it| unreached(&it))?;
    let connection = env.spawn(Lane::Node, async move {
        let _ = connection.await; // What went wrong is told to who waits for the answer.
    });
    let request = http::Request::builder()
        .method(Method::POST)
        .uri(format!("http://{address}/grpc.health.v1.Health/Check"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", "kube-probe/1.36")
        .body(Full::new(framed(service)));
    let failed = |it: &dyn std::fmt::Display| format!("error: health rpc probe failed: {it}");
    let request = request.map_err(|it| failed(&it))?;
    let said = async {
        let answer = sender.send_request(request).await.map_err(|it| failed(&it))?;
        let (head, body) = answer.into_parts();
        if !head.status.is_success() {
            return Err(failed(&format!("unexpected HTTP status {}", head.status)));
        }
        let body =
            Limited::new(body, ANSWER_BYTES_MAX).collect().await.map_err(|it| failed(&it))?;
        let trailers = body.trailers().cloned().unwrap_or(head.headers);
        refused(&trailers)?;
        match status(&body.to_bytes()) {
            Some(SERVING) => Ok(()),
            Some(other) => Err(format!("service unhealthy (responded with {:?})", name_of(other))),
            None => Err(failed(&"the answer is no HealthCheckResponse")),
        }
    };
    let said = said.await;
    connection.abort();
    said
}

fn refused(trailers: &HeaderMap) -> Result<(), String> {
    let text = |name: &str| trailers.get(name).map(|it| String::from_utf8_lossy(it.as_bytes()));
    let message = text("grpc-message").unwrap_or_default();
    match text("grpc-status").as_deref() {
        None | Some("0") => Ok(()),
        Some(UNIMPLEMENTED) => Err(format!(
            "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {message}"
        )),
        Some(code) => Err(format!(
            "error: health rpc probe failed: rpc error: code = {code} desc = {message}"
        )),
    }
}

fn name_of(status: u64) -> &'static str {
    match status {
        0 => "UNKNOWN",
        2 => "NOT_SERVING",
        3 => "SERVICE_UNKNOWN",
        _ => "a status that is not known",
    }
}

/// `HealthCheckRequest { service }`, uncompressed, behind its length.
fn framed(service: &str) -> Bytes {
    let mut message = BytesMut::new();
    if !service.is_empty() {
        message.put_u8(0x0A); // Field 1, a text.
        let mut left = service.len();
        while left >= 0x80 {
            message.put_u8((left & 0x7F) as u8 | 0x80);
            left >>= 7;
        }
        message.put_u8(left as u8);
        message.put_slice(service.as_bytes());
    }
    let mut frame = BytesMut::with_capacity(5 + message.len());
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    frame.put_slice(&message);
    frame.freeze()
}

/// `HealthCheckResponse.status`; 0 where it is left out, `None` where this is no such message.
fn status(frame: &[u8]) -> Option<u64> {
    let (head, message) = frame.split_first_chunk::<5>()?;
    let len = u32::from_be_bytes([head[1], head[2], head[3], head[4]]);
    if head[0] != 0 || usize::try_from(len).ok()? != message.len() {
        return None;
    }
    match message {
        [] => Some(0),
        [0x08, value @ 0..0x80] => Some(u64::from(*value)), // Field 1, a small number.
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use hyper::body::Incoming;
    use kactor_runtime::env::Machine;

    use super::*;

    /// `db` serves, `cache` does not, and others are not known.
    async fn health(
        request: http::Request<Incoming>,
    ) -> Result<http::Response<Full<Bytes>>, http::Error> {
        assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
        let asked = request.into_body().collect().await.unwrap().to_bytes();
        let (code, body): (&str, &[u8]) = match &asked[7..] {
            b"db" => ("0", &[0, 0, 0, 0, 2, 8, 1]),
            b"cache" => ("0", &[0, 0, 0, 0, 2, 8, 2]),
            _ => ("5", &[]),
        };
        http::Response::builder().header("grpc-status", code).body(Full::from(body))
    }

    #[test]
    fn a_server_is_asked_for_the_service_that_the_probe_names() {
        let machine = Machine::start();
        let env = machine.env().clone();
        let asked = machine.block_on(async move {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let (port, mut said) = (listener.local_addr().unwrap().port(), Vec::new());
            let server = hyper::server::conn::http2::Builder::new(OnLane(env.clone()));
            for service in ["db", "cache", "other"] {
                let serve = async {
                    let stream = TokioIo::new(listener.accept().await.unwrap().0);
                    let _ =
                        server.serve_connection(stream, hyper::service::service_fn(health)).await;
                    std::future::pending().await
                };
                said.push(tokio::select! {
                    biased;
                    it = check(&env, "127.0.0.1", port, service) => it,
                    it = serve => it,
                });
            }
            said
        });
        let said = asked.unwrap();
        assert_eq!(said[0], Ok(()));
        assert_eq!(said[1], Err("service unhealthy (responded with \"NOT_SERVING\")".to_owned()));
        assert!(said[2].as_ref().unwrap_err().contains("code = 5"), "{said:?}");
    }

    #[test]
    fn messages_are_those_of_the_health_protocol() {
        assert_eq!(&framed("")[..], [0, 0, 0, 0, 0]);
        assert_eq!(&framed("db")[..], [0, 0, 0, 0, 4, 0x0A, 2, b'd', b'b']);
        let long = framed(&"x".repeat(300));
        assert_eq!(&long[..8], [0, 0, 0, 1, 47, 0x0A, 0xAC, 2]);
        for (frame, wanted) in [
            (&[0, 0, 0, 0, 0][..], Some(0)),
            (&[0, 0, 0, 0, 2, 8, 1], Some(SERVING)),
            (&[0, 0, 0, 0, 2, 8, 2], Some(2)),
            (&[1, 0, 0, 0, 2, 8, 1], None),
            (&[0, 0, 0, 0, 3, 8, 1], None),
            (b"HTTP/", None),
            (b"", None),
        ] {
            assert_eq!(status(frame), wanted, "{frame:?}");
        }
    }

    #[test]
    fn refusals_are_told_as_the_kubelet_tells_them() {
        let mut trailers = HeaderMap::new();
        assert_eq!(refused(&trailers), Ok(()));
        trailers.insert("grpc-status", UNIMPLEMENTED.parse().unwrap());
        trailers.insert("grpc-message", "unknown service".parse().unwrap());
        let why = refused(&trailers).unwrap_err();
        assert!(why.contains("does not implement the grpc health protocol"), "{why}");
        trailers.insert("grpc-status", "5".parse().unwrap());
        assert!(refused(&trailers).unwrap_err().contains("code = 5 desc = unknown service"));
    }
}
