//! Hand-written WebSocket and SPDY/3.1 clients.

use std::collections::BTreeMap;

use flate2::{Compress, Compression, FlushCompress};
use kactor_tests::harness::cluster::NODE;
use kactor_tests::harness::{ClientAccess, TestCluster};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Duration, timeout};

/// The session timeout. It only guards against hangs.
const SESSION_TIMEOUT: Duration = Duration::from_secs(60);

type Tls = tokio_rustls::client::TlsStream<tokio::net::TcpStream>;

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Returns admin access to the API server or to the kubelet API.
fn access(cluster: &TestCluster, address: &str) -> ClientAccess {
    let api_address = format!("127.0.0.1:{}", cluster.port());
    let name = if address == api_address { "kubernetes" } else { NODE };
    ClientAccess::admin(cluster).with_server(address, name)
}

/// Sends an upgrade request and reads the response head.
async fn upgrade(access: &ClientAccess, method: &str, path: &str, headers: &str) -> (Tls, String) {
    let mut stream = access.dial().await.unwrap();
    let request_head = format!("{method} {path} HTTP/1.1\r\nHost: kubelet\r\n{headers}\r\n");
    stream.write_all(request_head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        let byte = stream
            .read_u8()
            .await
            .unwrap_or_else(|error| panic!("{error} after {}", String::from_utf8_lossy(&response)));
        response.push(byte);
    }
    (stream, String::from_utf8(response).unwrap().to_ascii_lowercase())
}

/// Returns the payloads that the server sends over a WebSocket until it closes.
pub fn websocket(cluster: &TestCluster, address: &str, path: &str) -> Vec<Vec<u8>> {
    let headers = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
                   Sec-WebSocket-Protocol: v5.channel.k8s.io\r\n";
    let access = access(cluster, address);
    let session = async {
        let (mut stream, response) = upgrade(&access, "GET", path, headers).await;
        assert!(response.starts_with("http/1.1 101"), "{response}");
        assert!(response.contains("sec-websocket-protocol: v5.channel.k8s.io"), "{response}");
        let mut payloads = Vec::new();
        loop {
            let opcode = stream.read_u8().await.unwrap() & 0x0f;
            let len = match stream.read_u8().await.unwrap() {
                126 => u64::from(stream.read_u16().await.unwrap()),
                127 => stream.read_u64().await.unwrap(),
                short => u64::from(short),
            };
            let mut payload = vec![0; usize::try_from(len).unwrap()];
            stream.read_exact(&mut payload).await.unwrap();
            match opcode {
                8 => return payloads,
                1 | 2 => payloads.push(payload),
                9 => stream.write_all(&[0x8a, 0x80, 0, 0, 0, 0]).await.unwrap(), // An empty, masked pong.
                _ => {}
            }
        }
    };
    runtime().block_on(async { timeout(SESSION_TIMEOUT, session).await.unwrap() })
}

/// A SYN_STREAM of SPDY/3.1 with one header, `streamtype`.
fn syn_stream(id: u32, stream_type: &str, zlib: &mut Compress) -> Vec<u8> {
    let mut block = 1_u32.to_be_bytes().to_vec();
    for text in ["streamtype", stream_type] {
        block.extend(u32::try_from(text.len()).unwrap().to_be_bytes());
        block.extend(text.as_bytes());
    }
    let mut compressed = Vec::with_capacity(256);
    zlib.compress_vec(&block, &mut compressed, FlushCompress::Sync).unwrap();
    let mut frame = vec![0x80, 3, 0, 1];
    frame.extend(u32::try_from(10 + compressed.len()).unwrap().to_be_bytes()); // No flags.
    frame.extend(id.to_be_bytes());
    frame.extend([0; 6]);
    frame.extend(compressed);
    frame
}

/// Returns a command's output by stream: `error`, `stdout`, `stderr`.
pub fn spdy(cluster: &TestCluster, address: &str, path: &str) -> BTreeMap<&'static str, String> {
    let headers = "Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\
                   X-Stream-Protocol-Version: v4.channel.k8s.io\r\nContent-Length: 0\r\n";
    let access = access(cluster, address);
    let session = async {
        let (mut stream, response) = upgrade(&access, "POST", path, headers).await;
        assert!(response.starts_with("http/1.1 101"), "{response}");
        assert!(response.contains("x-stream-protocol-version: v4.channel.k8s.io"), "{response}");
        let names = BTreeMap::from([(1, "error"), (3, "stdout"), (5, "stderr")]);
        let mut zlib = Compress::new(Compression::default(), true);
        for (id, name) in &names {
            stream.write_all(&syn_stream(*id, name, &mut zlib)).await.unwrap();
        }
        let mut output: BTreeMap<&'static str, String> = BTreeMap::new();
        let mut open = names.len();
        while open > 0 {
            let stream_id = stream.read_u32().await.unwrap();
            let flags_and_len = stream.read_u32().await.unwrap();
            let mut payload = vec![0; (flags_and_len & 0xff_ffff) as usize];
            stream.read_exact(&mut payload).await.unwrap();
            if stream_id >> 31 == 0 {
                output
                    .entry(names[&stream_id])
                    .or_default()
                    .push_str(&String::from_utf8_lossy(&payload));
                open -= usize::from(flags_and_len >> 24 & 1 == 1);
            }
        }
        output
    };
    runtime().block_on(async { timeout(SESSION_TIMEOUT, session).await.unwrap() })
}
