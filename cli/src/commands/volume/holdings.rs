//! Asks the hosts which copies of volumes they hold.

use futures::StreamExt;
use kactor_client::ApiClient;
use kactor_json::{Value, json};
use kactor_model::hosts::is_kactor_host;
use kactor_model::{json, meta};
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;
use kactor_text::format::error_chain;
use kactor_volume_model::report::{COPIES_OPERATION, ReportRequest};
use kactor_volume_ops::evidence::{Evidence, HostAnswer};

use super::backup_hosts::VOLUMES_PATH;
use super::host_paths::operation_path;

const CONCURRENT_HOSTS: usize = 16;

pub(super) struct Holdings {
    /// The local PVs, as they were before the hosts were asked.
    pub volumes: Vec<Value>,
    /// The Nodes of the hosts.
    pub nodes: Vec<Value>,
    pub evidence: Evidence,
}

impl Holdings {
    pub async fn read(client: &ApiClient, request: ReportRequest) -> anyhow::Result<Self> {
        let volumes = client
            .get(&format!("{VOLUMES_PATH}?labelSelector={LOCAL_PV_NODE_LABEL}"))
            .await?
            .json()?;
        let volumes = json::list(&volumes, "items").to_vec();
        let mut nodes = json::list(&client.get("/api/v1/nodes").await?.json()?, "items").to_vec();
        nodes.retain(is_kactor_host);
        let answers = nodes
            .iter()
            .map(meta::name)
            .map(|it| async move { (it.to_owned(), ask(client, it, request).await) });
        let hosts = futures::stream::iter(answers).buffered(CONCURRENT_HOSTS).collect().await;
        Ok(Self { evidence: Evidence::new(hosts, &volumes), volumes, nodes })
    }
}

pub async fn ask(client: &ApiClient, host: &str, request: ReportRequest) -> HostAnswer {
    match client.post(&operation_path(host, COPIES_OPERATION), &json!(request)).await {
        Ok(response) => HostAnswer::of_response(response.code, &response.body),
        Err(error) => HostAnswer::Silent(error_chain(&error)),
    }
}
