//! gRPC probes: one call of `grpc.health.v1.Health/Check` over plaintext HTTP/2.
//!
//! Follows Kubernetes' pkg/probe/grpc and gRPC's doc/health-checking.md. The two messages have one field each, so they
//! are encoded by hand, which avoids a protobuf compiler.

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, Method};
use http_body_util::{BodyExt, Full, Limited};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::http::connect_http2;
use tokio::net::TcpStream;

/// Maximum response size. A valid response is only a few bytes.
const RESPONSE_BYTES_MAX: usize = 4 << 10;
const SERVING: u64 = 1;
const UNIMPLEMENTED: &str = "12";

/// Succeeds if the service reports SERVING. Errors use the kubelet's wording.
pub(super) async fn check(env: &Env, host: &str, port: u16, service: &str) -> Result<(), String> {
    let address =
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let connect_failed = |it: &dyn std::fmt::Display| {
        format!("error: failed to connect service at {address:?}: {it}")
    };
    let stream = TcpStream::connect((host, port)).await.map_err(|it| connect_failed(&it))?;
    let (mut sender, connection) = connect_http2(env, Executor::Node, stream)
        .await
        .map_err(|it| connect_failed(&ErrorChain(&it)))?;
    let request = http::Request::builder()
        .method(Method::POST)
        .uri(format!("http://{address}/grpc.health.v1.Health/Check"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", "kube-probe/1.36")
        .body(Full::new(encode_request(service)));
    let probe_error = |it: &dyn std::fmt::Display| format!("error: health rpc probe failed: {it}");
    let request = request.map_err(|it| probe_error(&it))?;
    let result = async {
        let response =
            sender.send_request(request).await.map_err(|it| probe_error(&ErrorChain(&it)))?;
        let (parts, body) = response.into_parts();
        if !parts.status.is_success() {
            return Err(probe_error(&format!("unexpected HTTP status {}", parts.status)));
        }
        let body = Limited::new(body, RESPONSE_BYTES_MAX)
            .collect()
            .await
            .map_err(|it| probe_error(&ErrorChain(&*it)))?;
        let trailers = body.trailers().cloned().unwrap_or(parts.headers);
        check_grpc_status(&trailers)?;
        match decode_status(&body.to_bytes()) {
            Some(SERVING) => Ok(()),
            Some(other) => {
                Err(format!("service unhealthy (responded with {:?})", status_name(other)))
            }
            None => Err(probe_error(&"the response is not a HealthCheckResponse")),
        }
    };
    let result = result.await;
    connection.abort();
    result
}

fn check_grpc_status(trailers: &HeaderMap) -> Result<(), String> {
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

fn status_name(status: u64) -> &'static str {
    match status {
        0 => "UNKNOWN",
        2 => "NOT_SERVING",
        3 => "SERVICE_UNKNOWN",
        _ => "unrecognized status",
    }
}

/// Encodes `HealthCheckRequest { service }` as an uncompressed, length-prefixed gRPC message.
fn encode_request(service: &str) -> Bytes {
    let mut message = BytesMut::new();
    if !service.is_empty() {
        message.put_u8(0x0A); // Field 1, length-delimited.
        let mut remaining = service.len();
        while remaining >= 0x80 {
            message.put_u8((remaining & 0x7F) as u8 | 0x80);
            remaining >>= 7;
        }
        message.put_u8(remaining as u8);
        message.put_slice(service.as_bytes());
    }
    let mut frame = BytesMut::with_capacity(5 + message.len());
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    frame.put_slice(&message);
    frame.freeze()
}

/// Decodes `HealthCheckResponse.status`, which defaults to 0. Returns `None` if the message is invalid.
fn decode_status(frame: &[u8]) -> Option<u64> {
    let (prefix, message) = frame.split_first_chunk::<5>()?;
    let len = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]);
    if prefix[0] != 0 || usize::try_from(len).ok()? != message.len() {
        return None;
    }
    match message {
        [] => Some(0),
        [0x08, value @ 0..0x80] => Some(u64::from(*value)), // Field 1, a one-byte varint.
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use hyper::body::Incoming;
    use hyper_util::rt::TokioIo;
    use kactor_runtime::env::HostRuntime;
    use kactor_runtime::http::HyperExecutor;

    use super::*;

    /// A health service in which `db` is serving, `cache` is not, and all others are unknown.
    async fn health(
        request: http::Request<Incoming>,
    ) -> Result<http::Response<Full<Bytes>>, http::Error> {
        assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
        let message = request.into_body().collect().await.unwrap().to_bytes();
        let (code, body): (&str, &[u8]) = match &message[7..] {
            b"db" => ("0", &[0, 0, 0, 0, 2, 8, 1]),
            b"cache" => ("0", &[0, 0, 0, 0, 2, 8, 2]),
            _ => ("5", &[]),
        };
        http::Response::builder().header("grpc-status", code).body(Full::from(body))
    }

    #[test]
    fn checks_service_named_by_probe() {
        let runtime = HostRuntime::start();
        let env = runtime.env().clone();
        let outcome = runtime.block_on(async move {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let (port, mut results) = (listener.local_addr().unwrap().port(), Vec::new());
            let server =
                hyper::server::conn::http2::Builder::new(HyperExecutor::new(&env, Executor::Node));
            for service in ["db", "cache", "other"] {
                let serve = async {
                    let stream = TokioIo::new(listener.accept().await.unwrap().0);
                    let _ =
                        server.serve_connection(stream, hyper::service::service_fn(health)).await;
                    std::future::pending().await
                };
                results.push(tokio::select! {
                    biased;
                    it = check(&env, "127.0.0.1", port, service) => it,
                    it = serve => it,
                });
            }
            results
        });
        let results = outcome.unwrap();
        assert_eq!(results[0], Ok(()));
        assert_eq!(
            results[1],
            Err("service unhealthy (responded with \"NOT_SERVING\")".to_owned())
        );
        assert!(results[2].as_ref().unwrap_err().contains("code = 5"), "{results:?}");
    }

    #[test]
    fn encodes_and_decodes_health_messages() {
        assert_eq!(&encode_request("")[..], [0, 0, 0, 0, 0]);
        assert_eq!(&encode_request("db")[..], [0, 0, 0, 0, 4, 0x0A, 2, b'd', b'b']);
        let long = encode_request(&"x".repeat(300));
        assert_eq!(&long[..8], [0, 0, 0, 1, 47, 0x0A, 0xAC, 2]);
        for (frame, expected) in [
            (&[0, 0, 0, 0, 0][..], Some(0)),
            (&[0, 0, 0, 0, 2, 8, 1], Some(SERVING)),
            (&[0, 0, 0, 0, 2, 8, 2], Some(2)),
            (&[1, 0, 0, 0, 2, 8, 1], None),
            (&[0, 0, 0, 0, 3, 8, 1], None),
            (b"HTTP/", None),
            (b"", None),
        ] {
            assert_eq!(decode_status(frame), expected, "{frame:?}");
        }
    }

    #[test]
    fn grpc_errors_use_kubelet_wording() {
        let mut trailers = HeaderMap::new();
        assert_eq!(check_grpc_status(&trailers), Ok(()));
        trailers.insert("grpc-status", UNIMPLEMENTED.parse().unwrap());
        trailers.insert("grpc-message", "unknown service".parse().unwrap());
        let error = check_grpc_status(&trailers).unwrap_err();
        assert!(error.contains("does not implement the grpc health protocol"), "{error}");
        trailers.insert("grpc-status", "5".parse().unwrap());
        assert!(
            check_grpc_status(&trailers).unwrap_err().contains("code = 5 desc = unknown service")
        );
    }
}
