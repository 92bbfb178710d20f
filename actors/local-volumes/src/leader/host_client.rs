//! Sends the leader's requests to hosts.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use async_trait::async_trait;
use bytes::Bytes;
use kactor_json::Value;
use kactor_runtime::env::Env;
use kactor_streams::NodeStreams;
use kactor_volume_model::transfer::{
    TRANSFER_OPERATION, TransferIdentities, TransferReply, TransferRequest, TransferStep,
};

use super::Coordinator;

/// A lost host ends a request much sooner. This leaves time to sync a large copy to a slow disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1800);
/// For steps that do a bounded amount of work. A host that restarts at once may not be noticed as lost.
const BOUNDED_STEP_TIMEOUT: Duration = Duration::from_secs(300);
const MESSAGE_CHARS_MAX: usize = 500;

/// Reaches the volume operations of hosts.
#[async_trait]
pub trait HostConnector: Send + Sync {
    /// Returns the status code and the body of the response. `data` follows the JSON. The caller limits the time.
    async fn post(
        &self,
        host: &str,
        operation: &str,
        body: Value,
        data: Bytes,
    ) -> anyhow::Result<(u16, Bytes)>;
}

pub struct KubeletConnector {
    pub env: Env,
    pub nodes: Arc<dyn NodeStreams>,
}

#[async_trait]
impl HostConnector for KubeletConnector {
    async fn post(
        &self,
        host: &str,
        operation: &str,
        body: Value,
        data: Bytes,
    ) -> anyhow::Result<(u16, Bytes)> {
        let mut body = serde_json::to_vec(&body)?;
        body.push(b'\n');
        body.extend_from_slice(&data);
        let path = format!("/volumes/{operation}");
        let post =
            kactor_apiserver::post_to_kubelet(&self.env, &*self.nodes, host, &path, body.into());
        post.await.map_err(|it| anyhow!("{it}"))
    }
}

impl Coordinator {
    pub(super) async fn post(
        &self,
        host: &str,
        operation: &str,
        (body, data): (Value, Bytes),
        timeout: Duration,
    ) -> anyhow::Result<(u16, Bytes)> {
        let response = tokio::select! {
            biased;
            response = self.hosts.post(host, operation, body, data) => response,
            () = self.client.api.env().sleep(timeout) => Err(anyhow!("the request timed out")),
        };
        response.with_context(|| format!("cannot reach host {host}"))
    }
}

/// One directory of a transfer, on its host.
pub(super) struct HostClient<'a> {
    pub coordinator: &'a Coordinator,
    pub identities: Option<TransferIdentities>,
    pub host: String,
    pub transfer: &'a str,
    pub attempt: u64,
    /// The PV with the path that it has on `host`.
    pub volume: Value,
}

impl HostClient<'_> {
    /// The outer error means that the host did not respond.
    pub async fn try_send(
        &self,
        step: &TransferStep,
        sequence: u64,
        data: Bytes,
    ) -> anyhow::Result<anyhow::Result<Bytes>> {
        let request = TransferRequest {
            transfer: self.transfer.to_owned(),
            attempt: self.attempt,
            volume: self.volume.clone(),
            step: step.clone(),
            sequence,
            fence: self.coordinator.fence.clone(),
            identities: self.identities.clone(),
        };
        let host = self.host.as_str();
        let timeout = match step {
            TransferStep::Status
            | TransferStep::Measure
            | TransferStep::Read
            | TransferStep::Write
            | TransferStep::Digest => BOUNDED_STEP_TIMEOUT,
            _ => REQUEST_TIMEOUT,
        };
        let body = (kactor_json::to_value(&request)?, data);
        let (code, body) = self.coordinator.post(host, TRANSFER_OPERATION, body, timeout).await?;
        Ok(check_response(host, code, body))
    }

    pub async fn send(
        &self,
        step: &TransferStep,
        sequence: u64,
        data: Bytes,
    ) -> anyhow::Result<Bytes> {
        self.try_send(step, sequence, data).await?
    }

    pub async fn call(&self, step: &TransferStep, sequence: u64) -> anyhow::Result<TransferReply> {
        let body = self.send(step, sequence, Bytes::new()).await?;
        serde_json::from_slice(&body).with_context(|| format!("invalid reply of {}", self.host))
    }
}

pub(super) fn check_response(host: &str, code: u16, body: Bytes) -> anyhow::Result<Bytes> {
    match code {
        200 => Ok(body),
        404 | 405 => {
            bail!("host {host} runs a version of kactor that cannot copy volumes; upgrade it first")
        }
        _ => {
            let text = String::from_utf8_lossy(&body);
            let message: String = text.trim().chars().take(MESSAGE_CHARS_MAX).collect();
            bail!("host {host}: {message}")
        }
    }
}
