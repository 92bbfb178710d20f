//! What users see of a slow image pull, from a registry that runs in the test.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::wait_until;
use parking_lot::RwLock;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{container_cluster, pod_manifest};

/// An empty tar archive.
const LAYER: &[u8] = &[0; 2 << 20];

fn digest(bytes: &[u8]) -> String {
    let hex: String = Sha256::digest(bytes).iter().map(|it| format!("{it:02x}")).collect();
    format!("sha256:{hex}")
}

/// Serves one image. The second half of its layer waits for `gate`.
fn serve(mut stream: TcpStream, gate: &RwLock<()>) -> std::io::Result<()> {
    let describe = |kind: &str, bytes: &[u8]| json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest(bytes), "size": bytes.len() });
    let config =
        json!({ "os": "linux", "rootfs": { "type": "layers", "diff_ids": [digest(LAYER)] } })
            .to_string();
    let manifest = json!({
        "schemaVersion": 2,
        "config": describe("config.v1+json", config.as_bytes()),
        "layers": [describe("layer.v1.tar", LAYER)],
    })
    .to_string();
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let request = lines.take_while(|it| !it.is_empty()).collect::<String>();
    let body = match request.split_once("/blobs/") {
        Some((_, rest)) if rest.starts_with(&digest(LAYER)) => LAYER,
        Some(_) => config.as_bytes(),
        None => manifest.as_bytes(),
    };
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    )?;
    if request.starts_with("HEAD") {
        return Ok(());
    }
    let (first, second) = body.split_at(body.len() / 2);
    stream.write_all(first)?;
    if body == LAYER {
        drop(gate.read());
    }
    stream.write_all(second)
}

#[test]
fn why_shows_a_pulls_progress_and_the_event_its_size() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let image = format!("{}/slow:1", listener.local_addr().unwrap());
    let gate = Arc::new(RwLock::new(()));
    let (closed, for_server) = (gate.write(), gate.clone());
    #[expect(clippy::disallowed_methods, reason = "the registry is outside the cluster")]
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|it| drop(serve(it, &for_server)));
    });
    let pod = pod_manifest("model", "true", "", "");
    kubectl.set_up(&pod.replace("busybox:latest", &image).replace("Never", "Always"));
    wait_until("why shows the progress", || {
        let text = cluster.kactor(&["why", "-n", "test", "pod/model"]).combined();
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let is_shown = text.contains("1.0 of 2.0 MiB have arrived, and nothing for");
        if is_shown { Ok(()) } else { Err(text) }
    });
    drop(closed);
    let events = ["get", "events", "--field-selector", "reason=Pulled"];
    kubectl.wait_for(&events, |it| it.contains("including waiting). Image size: 2097"));
}
