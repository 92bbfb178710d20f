//! What `kactor up` tells systemd, with the test's own socket in place of systemd's.

use std::os::unix::net::UnixDatagram;

use kactor_tests::harness::{NodeRuntime, TestCluster, wait_until};
use serde_json::Value;

#[test]
fn api_is_ready_when_systemd_is_told_so() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    let path = cluster.dir().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_nonblocking(true).unwrap();
    cluster.set_env("NOTIFY_SOCKET", path.to_str().unwrap());
    cluster.spawn();
    wait_until("kactor reports that it is ready", || {
        let mut buffer = [0; 4096];
        let len = socket.recv(&mut buffer).map_err(|_| cluster.output())?;
        let message = String::from_utf8_lossy(&buffer[..len]).into_owned();
        if message.starts_with("READY=1\n") {
            return Ok(());
        }
        assert!(message.starts_with("STATUS=waiting: "), "{message}");
        Err(message)
    });
    let result = cluster.kactor(&["status", "-o", "json"]);
    let status: Value = serde_json::from_str(&result.stdout).unwrap();
    assert_eq!(status["serves"], true, "{result:?}");
}
