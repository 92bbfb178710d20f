//! Image pulls from Debian's docker-registry, through a proxy that records the requests and interrupts one download.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use kactor_tests::harness::port::ReservedPort;
use kactor_tests::harness::process::BackgroundProcess;
use kactor_tests::harness::{NodeRuntime, busybox, skip, wait_until};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::node::{RuntimeNode, pod};

pub(super) const REGISTRY: &str = "/usr/bin/docker-registry";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
/// The first download of the layer is interrupted after this many bytes of the response.
const INTERRUPT_AFTER_BYTES: u64 = 500_000;

pub(super) fn start_registry(
    dir: &Path,
    port: u16,
    auth: Option<&Value>,
    tls: Option<&Value>,
) -> BackgroundProcess {
    let mut config = json!({
        "version": "0.1",
        "log": { "level": "error", "accesslog": { "disabled": true } },
        "storage": { "filesystem": { "rootdirectory": dir.join("storage") } },
        "http": { "addr": format!("127.0.0.1:{port}"), "relativeurls": true },
    });
    if let Some(auth) = auth {
        config["auth"] = auth.clone();
    }
    if let Some(tls) = tls {
        config["http"]["tls"] = tls.clone();
    }
    let file = dir.join(format!("registry-{port}.yaml"));
    std::fs::write(&file, config.to_string()).unwrap();
    let registry = BackgroundProcess::start(Command::new(REGISTRY).arg("serve").arg(file));
    wait_until("the registry listens", || {
        TcpStream::connect(("127.0.0.1", port)).map_err(|it| it.to_string())
    });
    registry
}

/// Sends a request to the registry, asserts success and returns the response.
fn send(port: u16, request: &str, content_type: &str, body: &[u8]) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let headers = format!(
        "Host: localhost\r\nContent-Type: {content_type}\r\nContent-Length: {}",
        body.len()
    );
    write!(stream, "{request} HTTP/1.0\r\n{headers}\r\n\r\n").unwrap();
    stream.write_all(body).unwrap();
    let response = io::read_to_string(stream).unwrap();
    assert!(response.starts_with("HTTP/1.0 20"), "{request}: {response}");
    response
}

/// Uploads a blob or a manifest and returns its descriptor. An index gets the tag `latest`.
fn push(port: u16, media_type: &str, content: &[u8]) -> Value {
    let hex: String = Sha256::digest(content).iter().map(|it| format!("{it:02x}")).collect();
    let digest = format!("sha256:{hex}");
    match media_type {
        INDEX => send(port, "PUT /v2/app/manifests/latest", INDEX, content),
        MANIFEST => send(port, &format!("PUT /v2/app/manifests/{digest}"), MANIFEST, content),
        _ => {
            let started = send(port, "POST /v2/app/blobs/uploads/", "text/plain", &[]);
            let location = started.lines().find_map(|it| it.strip_prefix("Location: ")).unwrap();
            send(
                port,
                &format!("PUT {location}&digest={digest}"),
                "application/octet-stream",
                content,
            )
        }
    };
    json!({ "mediaType": media_type, "digest": digest, "size": content.len() })
}

/// Pushes busybox as a multi-platform image, as most public ones are. Returns the layer's digest.
pub(super) fn push_image(port: u16) -> String {
    let push_json = |media_type: &str, it: Value| push(port, media_type, it.to_string().as_bytes());
    // Pad the layer, so that it differs from the one that the node has already imported.
    let padded = [busybox::layer(), vec![0; 1024]].concat();
    let layer = push(port, "application/vnd.oci.image.layer.v1.tar", &padded);
    let config = json!({ "architecture": "amd64", "os": "linux", "rootfs": { "type": "layers", "diff_ids": [layer["digest"]] } });
    let config = push_json("application/vnd.oci.image.config.v1+json", config);
    let manifest =
        json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": [layer] });
    let mut manifest = push_json(MANIFEST, manifest);
    manifest["platform"] = json!({ "architecture": "amd64", "os": "linux" });
    push_json(INDEX, json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": [manifest] }));
    layer["digest"].as_str().unwrap().to_owned()
}

/// Forwards one request, and records its request line and headers.
fn forward(
    mut client: TcpStream,
    port: u16,
    layer: &str,
    requests: &Mutex<Vec<String>>,
) -> io::Result<()> {
    let lines =
        BufReader::new(&client).lines().map_while(Result::ok).take_while(|it| !it.is_empty());
    let head: String = lines.map(|it| it + "\r\n").collect();
    let is_first_download = {
        let mut requests = requests.lock();
        requests.push(head.clone());
        head.contains(layer) && requests.iter().filter(|it| it.contains(layer)).count() == 1
    };
    let mut registry = TcpStream::connect(("127.0.0.1", port))?;
    write!(registry, "{head}Connection: close\r\n\r\n")?;
    let limit = if is_first_download { INTERRUPT_AFTER_BYTES } else { u64::MAX };
    io::copy(&mut registry.take(limit), &mut client).map(drop)
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the proxy runs outside the cluster")]
fn replicas_download_image_once_and_interrupted_download_resumes() {
    if !Path::new(REGISTRY).exists() {
        return skip("needs the package docker-registry");
    }
    let Some(node) = RuntimeNode::start(NodeRuntime::Embedded) else { return };
    let port = ReservedPort::reserve();
    let _registry = start_registry(node.cluster.dir(), port.number, None, None);
    let layer = push_image(port.number);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let image = format!("{}/app:latest", listener.local_addr().unwrap());
    let requests = Arc::new(Mutex::new(Vec::new()));
    let (recorded, layer_digest, upstream) = (requests.clone(), layer.clone(), port.number);
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (recorded, layer_digest) = (recorded.clone(), layer_digest.clone());
            std::thread::spawn(move || forward(client, upstream, &layer_digest, &recorded));
        }
    });
    let matching = |prefix: &str| -> Vec<String> {
        requests.lock().iter().filter(|it| it.starts_with(prefix)).cloned().collect()
    };
    let replica = |n: u32| {
        pod(
            &format!("replica-{n}"),
            "true",
            &format!("{{image: '{image}', imagePullPolicy: Always}}"),
        )
    };

    node.create(&(0..5).map(replica).collect::<Vec<_>>());
    node.wait_until_settled();
    let n_heads = matching("HEAD /v2/app/manifests/latest").len();
    node.create(&[replica(5)]);
    assert!(node.wait_until_settled().values().all(|it| it["phase"] == "Succeeded"));

    let downloads = matching(&format!("GET /v2/app/blobs/{layer}"));
    assert_eq!(downloads.len(), 2, "{downloads:#?}");
    assert!(
        downloads[1].contains("range: bytes=") && !downloads[1].contains("bytes=0-"),
        "{}",
        downloads[1]
    );
    assert_eq!(matching("GET /v2/app/blobs/").len(), 3, "the config is fetched once");
    assert_eq!(
        matching("GET /v2/app/manifests/").len(),
        2,
        "the index and the manifest are fetched once"
    );
    assert_eq!(matching("HEAD /v2/app/manifests/latest").len(), n_heads + 1);
}
