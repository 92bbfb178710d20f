//! Runs the etcd on PATH as a baseline for benchmarks: one or more members, on the same disk as kactor, accessed
//! through the v3 JSON gateway.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use tempfile::TempDir;

use super::port::ReservedPort;
use super::rest::{ClientAccess, RestConnection, RestRequest};
use super::wait::{PollTimeout, WAIT_TIMEOUT};

/// The value size of each benchmark write, for both etcd and kactor.
pub const VALUE_BYTES: usize = 256;

/// A running member; killed and removed when dropped.
pub struct Etcd {
    pub address: String,
    name: String,
    peer: String,
    /// All members, in `--initial-cluster` syntax.
    cluster: String,
    child: Option<Child>,
    dir: TempDir,
    _ports: [ReservedPort; 2],
}

impl Etcd {
    /// Starts a cluster of `n` members. Returns `None` if etcd is not installed.
    pub async fn cluster(n: usize) -> Option<Vec<Self>> {
        let mut members: Vec<Self> = (0..n).map(Self::new_stopped).collect();
        let peers = members.iter().map(|it| format!("{}={}", it.name, it.peer));
        let cluster = peers.collect::<Vec<_>>().join(",");
        for member in &mut members {
            member.cluster.clone_from(&cluster);
            member.spawn()?;
        }
        for member in &members {
            member.wait_ready().await;
        }
        Some(members)
    }

    fn new_stopped(index: usize) -> Self {
        let dir = tempfile::Builder::new().prefix("kactor-bench-etcd-").tempdir();
        let dir = dir.expect("failed to create a temporary directory");
        let ports = [ReservedPort::reserve(), ReservedPort::reserve()];
        Self {
            address: format!("127.0.0.1:{}", ports[0].number),
            name: format!("m{index}"),
            peer: format!("http://127.0.0.1:{}", ports[1].number),
            cluster: String::new(),
            child: None,
            dir,
            _ports: ports,
        }
    }

    /// Starts the member with its existing data. Returns `None` if etcd is not installed.
    pub fn spawn(&mut self) -> Option<()> {
        let client = format!("http://{}", self.address);
        let child = Command::new("etcd")
            .args(["--name", &self.name, "--data-dir"])
            .arg(self.dir.path())
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &self.peer, "--initial-advertise-peer-urls", &self.peer])
            .args(["--initial-cluster", &self.cluster])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        self.child = Some(child.ok()?);
        Some(())
    }

    /// Waits until the member accepts a write.
    pub async fn wait_ready(&self) {
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        while !self.accepts_write().await {
            assert!(!timeout.is_expired(), "etcd did not start");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn accepts_write(&self) -> bool {
        let Ok(mut connection) =
            RestConnection::open(&ClientAccess::plaintext(&self.address)).await
        else {
            return false;
        };
        connection.send(&put_request(0, 0)).await.is_ok_and(|it| it.is_ok())
    }

    /// Returns the process ID while the member is running.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Builds a put request for a new key.
pub fn put_request(client: usize, sequence: u64) -> RestRequest {
    let key = STANDARD.encode(format!("/bench/{client}/{sequence}"));
    let value = STANDARD.encode("v".repeat(VALUE_BYTES));
    RestRequest::post("/v3/kv/put", &json!({"key": key, "value": value}))
}
