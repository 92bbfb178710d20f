//! Golden files of stored formats that the data of released versions does not contain (`tests/data/formats`).

use std::fs::{self, File};

use flate2::read::GzDecoder;
use kactor_tests::harness::{ClientAccess, NodeRuntime, RestConnection, RestRequest, TestCluster};
use sha2::{Digest, Sha256};

const SNAPSHOT: &[u8] = include_bytes!("../../data/formats/host-key.snapshot.gz");
/// The SHA-256 of `host/host.key` on the host that saved the snapshot.
const HOST_KEY_SHA256: &str = "344b53ee581593dec7f99f06c4b8bb5d3f622922bbb509e6cafc2a3cb9a84037";

#[tokio::test]
async fn snapshot_with_host_key_restores_the_objects_and_the_key() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    let file = cluster.dir().join("cluster.snapshot");
    std::io::copy(&mut GzDecoder::new(SNAPSHOT), &mut File::create(&file).unwrap()).unwrap();
    let restored = cluster.kactor(&["snapshot", "restore", "--yes", file.to_str().unwrap()]);
    assert!(restored.is_ok(), "{}", restored.combined());
    cluster.restart();

    let key = fs::read(cluster.data_dir().join("host/host.key")).unwrap();
    let digest: Vec<String> = Sha256::digest(key).iter().map(|it| format!("{it:02x}")).collect();
    assert_eq!(digest.concat(), HOST_KEY_SHA256);
    let mut connection = RestConnection::open(&ClientAccess::admin(&cluster)).await.unwrap();
    let reply = connection.send(&RestRequest::get("/api/v1/namespaces/default")).await.unwrap();
    let created = reply.json()["metadata"]["creationTimestamp"].to_string();
    assert!(created.contains("2026-12-26T16:58"), "{}", reply.text());
}
