//! gRPC probes: one call of `grpc.health.v1.Health/Check` over plaintext HTTP/2.
//!
//! Follows Kubernetes' pkg/probe/grpc and gRPC's doc/health-checking.md. The two messages have one field each, so they
//! are encoded by hand, which avoids a protobuf compiler.

use std::error::Error;

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, Method, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use kactor_runtime::env::{Env, Executor, dial};
use kactor_runtime::http::connect_http2;

/// Maximum response size. A valid response is only a few bytes.
const RESPONSE_BYTES_MAX: usize = 4 << 10;
const SERVING: u64 = 1;
const UNIMPLEMENTED: &str = "12";

/// The messages use the kubelet's wording.
#[derive(Debug, thiserror::Error)]
pub(super) enum GrpcProbeError {
    #[error("error: failed to connect service at {address:?}")]
    Connect { address: String, source: Box<dyn Error + Send + Sync> },
    #[error("error: health rpc probe failed")]
    Call(#[source] Box<dyn Error + Send + Sync>),
    #[error("error: health rpc probe failed: unexpected HTTP status {status}")]
    HttpStatus { status: StatusCode },
    #[error("error: health rpc probe failed: rpc error: code = {code} desc = {message}")]
    Status { code: String, message: String },
    #[error("error: health rpc probe failed: the response is not a HealthCheckResponse")]
    InvalidResponse,
    #[error(
        "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {message}"
    )]
    Unimplemented { message: String },
    #[error("service unhealthy (responded with {:?})", status_name(*status))]
    Unhealthy { status: u64 },
}

/// Succeeds if the service reports SERVING.
pub(super) async fn check(
    env: &Env,
    host: &str,
    port: u16,
    service: &str,
) -> Result<(), GrpcProbeError> {
    let address =
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let connect_failed = |source| GrpcProbeError::Connect { address: address.clone(), source };
    let stream = dial::connect((host, port)).await.map_err(|it| connect_failed(it.into()))?;
    let (mut sender, connection) =
        connect_http2(env, Executor::Node, stream).await.map_err(|it| connect_failed(it.into()))?;
    let request = http::Request::builder()
        .method(Method::POST)
        .uri(format!("http://{address}/grpc.health.v1.Health/Check"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", format!("kube-probe/{}", kactor_model::version::MAJOR_MINOR))
        .body(Full::new(encode_request(service)));
    let request = request.map_err(|it| GrpcProbeError::Call(it.into()))?;
    let result = async {
        let response =
            sender.send_request(request).await.map_err(|it| GrpcProbeError::Call(it.into()))?;
        let (parts, body) = response.into_parts();
        if !parts.status.is_success() {
            return Err(GrpcProbeError::HttpStatus { status: parts.status });
        }
        let body =
            Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(GrpcProbeError::Call)?;
        let trailers = body.trailers().cloned().unwrap_or(parts.headers);
        check_grpc_status(&trailers)?;
        match decode_status(&body.to_bytes()) {
            Some(SERVING) => Ok(()),
            Some(status) => Err(GrpcProbeError::Unhealthy { status }),
            None => Err(GrpcProbeError::InvalidResponse),
        }
    };
    let result = result.await;
    connection.abort();
    result
}

fn check_grpc_status(trailers: &HeaderMap) -> Result<(), GrpcProbeError> {
    let text = |name: &str| trailers.get(name).map(|it| String::from_utf8_lossy(it.as_bytes()));
    let message = text("grpc-message").unwrap_or_default().into_owned();
    match text("grpc-status").as_deref() {
        None | Some("0") => Ok(()),
        Some(UNIMPLEMENTED) => Err(GrpcProbeError::Unimplemented { message }),
        Some(code) => Err(GrpcProbeError::Status { code: code.to_owned(), message }),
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
        assert!(results[0].is_ok(), "{results:?}");
        assert_eq!(
            results[1].as_ref().unwrap_err().to_string(),
            "service unhealthy (responded with \"NOT_SERVING\")"
        );
        assert!(results[2].as_ref().unwrap_err().to_string().contains("code = 5"), "{results:?}");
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
        check_grpc_status(&trailers).unwrap();
        trailers.insert("grpc-status", UNIMPLEMENTED.parse().unwrap());
        trailers.insert("grpc-message", "unknown service".parse().unwrap());
        let error = check_grpc_status(&trailers).unwrap_err().to_string();
        assert!(error.contains("does not implement the grpc health protocol"), "{error}");
        trailers.insert("grpc-status", "5".parse().unwrap());
        assert!(
            check_grpc_status(&trailers)
                .unwrap_err()
                .to_string()
                .contains("code = 5 desc = unknown service")
        );
    }
}
