//! Sends upgrade requests to hosts through one control host, which itself restarts during the upgrade.

use std::time::Duration;

use anyhow::{anyhow, bail};
use kactor_client::admin_api::status::ControlStatus;
use kactor_client::admin_api::upgrade::{UPGRADE_PATH, UpgradeResponse};
use kactor_client::{ApiClient, admin_api};
use kactor_host::node::startup::is_node_ready;
use kactor_protocol::upgrade::{UpgradeReply, UpgradeRequest, UpgradeStatus};
use kactor_runtime::env::Env;
use kactor_text::format::error_chain;

use crate::progress::Progress;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Longer than the server's own timeout, so that its error is shown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
/// How long a request is retried while a host is unavailable, for example during an election.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

const MANUAL_STEPS: &str = "its kactor version is older than `kactor upgrade`, so upgrade it manually once. On each such \
    host, one at a time:\n  1. install -m 755 NEW_BINARY /usr/bin/kactor    (or `apt install` the new package)\n  \
    2. systemctl restart kactor    (without systemd: `kactor down`, then `kactor up` with the same flags)\n  \
    3. kactor status --wait\nPods keep running.";

pub(super) enum UpgradeRequestError {
    /// The error is retryable.
    Unavailable(anyhow::Error),
    Fatal(anyhow::Error),
}

pub(super) struct UpgradeClient {
    pub env: Env,
    api: ApiClient,
}

impl UpgradeClient {
    pub fn new(api: ApiClient) -> Self {
        Self { env: Env::host(), api: api.with_timeout(REQUEST_TIMEOUT) }
    }

    /// Repeats `attempt` until it succeeds, fails permanently, or `timeout` has passed.
    pub async fn retry<T>(
        &self,
        timeout: Duration,
        mut attempt: impl AsyncFnMut() -> Result<T, UpgradeRequestError>,
    ) -> anyhow::Result<T> {
        let (give_up_at, mut progress) = (self.env.monotonic() + timeout, Progress::new(&self.env));
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(UpgradeRequestError::Unavailable(error))
                    if self.env.monotonic() < give_up_at =>
                {
                    progress.show(&format!("waiting: {}", error_chain(&error)));
                    self.env.sleep(POLL_INTERVAL).await;
                }
                Err(
                    UpgradeRequestError::Unavailable(error) | UpgradeRequestError::Fatal(error),
                ) => {
                    return Err(error);
                }
            }
        }
    }

    pub async fn send(&self, host: &str, request: UpgradeRequest) -> anyhow::Result<UpgradeReply> {
        self.retry(RETRY_TIMEOUT, async || self.send_once(host, &request).await).await
    }

    pub async fn send_once(
        &self,
        host: &str,
        request: &UpgradeRequest,
    ) -> Result<UpgradeReply, UpgradeRequestError> {
        let path = format!("{UPGRADE_PATH}?host={host}");
        let response = match request {
            UpgradeRequest::Write { id, offset, data } => {
                self.api.post_bytes(&format!("{path}&id={id}&offset={offset}"), data.clone()).await
            }
            _ => self.api.post(&path, &kactor_json::json!(request)).await,
        };
        let response = response.map_err(UpgradeRequestError::Unavailable)?;
        let body = match response.code {
            404 => {
                let error = anyhow!("the control host at {}: {MANUAL_STEPS}", self.api.address());
                return Err(UpgradeRequestError::Fatal(error));
            }
            403 => {
                let error =
                    anyhow!("only cluster administrators may upgrade: {}", response.message());
                return Err(UpgradeRequestError::Fatal(error));
            }
            429 | 500.. => response.json().map_err(UpgradeRequestError::Unavailable)?,
            _ => response.json().map_err(UpgradeRequestError::Fatal)?,
        };
        let fatal =
            |reason: &str| Err(UpgradeRequestError::Fatal(anyhow!("host {host}: {reason}")));
        match admin_api::parse(&body).map_err(UpgradeRequestError::Fatal)? {
            UpgradeResponse::Reply(reply) => Ok(reply),
            UpgradeResponse::Rejected(error) => fatal(&error.to_string()),
            UpgradeResponse::Unsupported => fatal(MANUAL_STEPS),
            UpgradeResponse::Unreachable(reason) => Err(UpgradeRequestError::Unavailable(anyhow!(
                "host {host} does not respond: {reason}"
            ))),
        }
    }

    pub async fn host_status(&self, host: &str) -> Result<UpgradeStatus, UpgradeRequestError> {
        match self.send_once(host, &UpgradeRequest::Status).await? {
            UpgradeReply::Status(status) => Ok(status),
            _ => Err(UpgradeRequestError::Fatal(anyhow!("host {host} sent an unexpected reply"))),
        }
    }

    pub async fn cluster(&self) -> Result<ControlStatus, UpgradeRequestError> {
        let response = self.api.get(admin_api::STATUS_PATH).await;
        let response = response.map_err(UpgradeRequestError::Unavailable)?;
        let status: admin_api::status::HostStatus = match response.json() {
            Ok(body) => admin_api::parse(&body).map_err(UpgradeRequestError::Fatal)?,
            Err(error) if matches!(response.code, 401 | 403) => {
                let error = error.context("only cluster administrators may upgrade");
                return Err(UpgradeRequestError::Fatal(error));
            }
            Err(error) => return Err(UpgradeRequestError::Unavailable(error)),
        };
        let Some(cluster) = status.control() else {
            let error = anyhow!("this host is a worker; run `kactor upgrade` on a control host");
            return Err(UpgradeRequestError::Fatal(error));
        };
        if !status.is_serving {
            let reason = status.summary.as_deref().unwrap_or("it is starting");
            return Err(UpgradeRequestError::Unavailable(anyhow!(
                "the cluster is not ready: {reason}"
            )));
        }
        Ok(cluster.clone())
    }

    /// False also for a host without a node.
    pub async fn is_node_ready(&self, host: &str) -> anyhow::Result<bool> {
        let response = self.api.get(&format!("/api/v1/nodes/{host}")).await?;
        match response.code {
            200 | 404 => Ok(is_node_ready(&response.body)),
            _ => bail!("failed to read the Node {host}: {}", response.message()),
        }
    }
}
