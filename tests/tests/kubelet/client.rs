//! A kubelet API client that can use any credentials.

use kactor_tests::harness::cluster::NODE;
use kactor_tests::harness::exposition::MetricsPage;
use kactor_tests::harness::rest::RestResponse;
use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest, TestCluster, wait_until};
use serde_json::Value;

/// Returns the kubelet port from the Node's status.
pub fn kubelet_port(cluster: &TestCluster) -> u16 {
    let access = ClientAccess::admin(cluster);
    wait_until("the Node reports its kubelet port", || {
        let node = send(&access, &RestRequest::get(&format!("/api/v1/nodes/{NODE}")));
        let port = node.json()["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64();
        port.and_then(|it| u16::try_from(it).ok()).ok_or_else(|| node.text())
    })
}

fn send(access: &ClientAccess, request: &RestRequest) -> RestResponse {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut connection = RestConnection::open(access).await.unwrap();
        connection.send(request).await.unwrap()
    })
}

pub struct KubeletClient {
    pub address: String,
}

impl KubeletClient {
    pub fn new(cluster: &TestCluster) -> Self {
        Self::with_port(kubelet_port(cluster))
    }

    pub fn with_port(port: u16) -> Self {
        Self { address: format!("127.0.0.1:{port}") }
    }

    /// Sends a GET, verifying the certificate against the node's name.
    pub fn get(&self, access: ClientAccess, path: &str) -> RestResponse {
        send(&access.with_server(&self.address, NODE), &RestRequest::get(path))
    }

    pub fn head(&self, access: ClientAccess, path: &str) -> RestResponse {
        let request = RestRequest { method: http::Method::HEAD, ..RestRequest::get(path) };
        send(&access.with_server(&self.address, NODE), &request)
    }

    pub fn text(&self, cluster: &TestCluster, path: &str) -> String {
        let reply = self.get(ClientAccess::admin(cluster), path);
        assert_eq!(reply.code, 200, "{path}: {}", reply.text());
        reply.text()
    }

    pub fn json(&self, cluster: &TestCluster, path: &str) -> Value {
        serde_json::from_str(&self.text(cluster, path)).unwrap()
    }

    pub fn metrics(&self, cluster: &TestCluster, path: &str) -> MetricsPage {
        parse_metrics(&self.text(cluster, path))
    }
}

/// Parses a metrics page strictly.
#[track_caller]
pub fn parse_metrics(text: &str) -> MetricsPage {
    MetricsPage::parse(text).unwrap_or_else(|error| panic!("{error}\n{text}"))
}
