//! Sends the steps of a transfer to its hosts.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use async_trait::async_trait;
use bytes::Bytes;
use kactor_json::Value;
use kactor_runtime::env::Env;
use kactor_streams::NodeStreams;
use kactor_volume_model::transfer::{
    TRANSFER_OPERATION, TransferReply, TransferRequest, TransferStep,
};

/// A lost host ends a request much sooner. This leaves time to sync a large copy to a slow disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1800);
/// For steps that do a bounded amount of work. A host that restarts at once may not be noticed as lost.
const BOUNDED_STEP_TIMEOUT: Duration = Duration::from_secs(300);
const MESSAGE_CHARS_MAX: usize = 500;

#[async_trait]
pub(super) trait HostConnector: Send + Sync {
    /// Returns the status code and the body of the response.
    async fn post(
        &self,
        host: &str,
        request: &TransferRequest,
        data: Bytes,
    ) -> anyhow::Result<(u16, Bytes)>;
}

pub(super) struct KubeletConnector {
    pub env: Env,
    pub nodes: Arc<dyn NodeStreams>,
}

#[async_trait]
impl HostConnector for KubeletConnector {
    async fn post(
        &self,
        host: &str,
        request: &TransferRequest,
        data: Bytes,
    ) -> anyhow::Result<(u16, Bytes)> {
        let mut body = serde_json::to_vec(request)?;
        body.push(b'\n');
        body.extend_from_slice(&data);
        let path = format!("/volumes/{TRANSFER_OPERATION}");
        let post =
            kactor_apiserver::post_to_kubelet(&self.env, &*self.nodes, host, &path, body.into());
        let timeout = match request.step {
            TransferStep::Status
            | TransferStep::Measure
            | TransferStep::Read
            | TransferStep::Write
            | TransferStep::Digest => BOUNDED_STEP_TIMEOUT,
            _ => REQUEST_TIMEOUT,
        };
        tokio::select! {
            biased;
            response = post => response.map_err(|it| anyhow!("{it}")),
            () = self.env.sleep(timeout) => Err(anyhow!("the request timed out")),
        }
    }
}

/// One directory of a transfer, on its host.
pub(super) struct HostClient<'a> {
    pub hosts: &'a dyn HostConnector,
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
        };
        let host = self.host.as_str();
        let response = self.hosts.post(host, &request, data).await;
        let (code, body) = response.with_context(|| format!("cannot reach host {host}"))?;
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

fn check_response(host: &str, code: u16, body: Bytes) -> anyhow::Result<Bytes> {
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
