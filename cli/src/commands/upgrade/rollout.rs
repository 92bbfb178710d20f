//! Upgrades one host: uploads (stages) and verifies the new binary, restarts the host with it for a trial run, and
//! confirms the trial, which installs the binary.

use std::time::Duration;

use anyhow::{anyhow, bail};
use kactor_protocol::upgrade::{BinaryInfo, UpgradeReply, UpgradeRequest, UpgradeStatus};
use kactor_text::format::error_chain;

use super::binary::NewBinary;
use super::client::{RETRY_TIMEOUT, UpgradeClient, UpgradeRequestError};
use super::plan;

const CHUNK_BYTES: usize = 1 << 20;
/// Time allowed for shutdowns, in addition to the startup timeouts. An upgrade restarts a host twice: for the trial
/// run, and again after the trial is confirmed.
const STOP_ALLOWANCE: Duration = Duration::from_secs(60);
/// How long a host must be healthy after its final restart. Its readiness is probed about once per second.
const FINAL_READY_TIME: Duration = Duration::from_secs(2);

/// A host, and its state before the upgrade.
pub(super) struct TargetHost {
    pub name: String,
    pub status: UpgradeStatus,
    pub was_node_ready: bool,
}

pub(super) struct Rollout {
    pub client: UpgradeClient,
    /// Identifies the binaries that this rollout uploads.
    pub id: u64,
    pub timeout_seconds: u32,
    pub min_ready: Duration,
}

impl Rollout {
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_seconds.into())
    }

    pub async fn stage(&self, host: &str, binary: &NewBinary) -> anyhow::Result<BinaryInfo> {
        let (id, size) = (self.id, binary.content.len());
        self.client.send(host, UpgradeRequest::Begin { id, size_bytes: size as u64 }).await?;
        for start in (0..size).step_by(CHUNK_BYTES) {
            let data = binary.content.slice(start..size.min(start + CHUNK_BYTES));
            self.client
                .send(host, UpgradeRequest::Write { id, offset: start as u64, data })
                .await?;
        }
        self.verify(host, &binary.sha256).await
    }

    async fn verify(&self, host: &str, sha256: &str) -> anyhow::Result<BinaryInfo> {
        let request = UpgradeRequest::Verify { id: self.id, sha256: sha256.to_owned() };
        let UpgradeReply::Verified(info) = self.client.send(host, request).await? else {
            bail!("host {host} sent an unexpected reply");
        };
        let cluster =
            self.client.retry(RETRY_TIMEOUT, async || self.client.cluster().await).await?;
        plan::check_feature_level(&cluster, &info)?;
        Ok(info)
    }

    /// Rolls a host back to the binary that it ran before the upgrade. Returns whether that needed a restart.
    pub async fn roll_back(&self, host: &TargetHost) -> anyhow::Result<bool> {
        let settled_status = async || {
            let status = self.client.host_status(&host.name).await?;
            let is_restored = status.sha256 == host.status.sha256;
            match &status.unready_reason {
                _ if status.is_on_trial => {
                    Err(unavailable(&host.name, "its trial run has not finished"))
                }
                Some(reason) if is_restored => Err(unavailable(&host.name, reason)),
                _ => Ok(status),
            }
        };
        let status = self.client.retry(self.timeout() + STOP_ALLOWANCE, settled_status).await?;
        if status.sha256 == host.status.sha256 {
            return Ok(false);
        }
        self.client.send(&host.name, UpgradeRequest::StagePrevious { id: self.id }).await?;
        self.verify(&host.name, &host.status.sha256).await?;
        self.switch(host, &host.status.sha256).await?;
        Ok(true)
    }

    /// Restarts the host with its staged binary, and waits until that is installed and healthy.
    ///
    /// Each step is chosen from the host's reported status, because a host may restart before it replies to a request.
    pub async fn switch(&self, host: &TargetHost, sha256: &str) -> anyhow::Result<()> {
        let (client, name) = (&self.client, host.name.as_str());
        client
            .retry(self.timeout().max(RETRY_TIMEOUT), async || self.check_quorum(name).await)
            .await?;
        // When the host became healthy, and whether that was during the trial run.
        let mut healthy_since: Option<(Duration, bool)> = None;
        let mut last_problem = String::new();
        let step = async || {
            let since = healthy_since.take();
            let status = client.host_status(name).await?;
            if status.sha256 != sha256 {
                if let Some(reason) = status.trial_failure {
                    return Err(UpgradeRequestError::Fatal(anyhow!(
                        "host {name}: {reason}{last_problem}"
                    )));
                }
                self.check_quorum(name).await?;
                let (id, timeout_seconds) = (self.id, self.timeout_seconds);
                client.send_once(name, &UpgradeRequest::StartTrial { id, timeout_seconds }).await?;
                return Err(unavailable(name, "it is restarting"));
            }
            if let Err(error) = self.check_healthy(host, &status).await {
                let problem = error_chain(&error);
                last_problem = format!(" (last seen: {problem})");
                return Err(unavailable(name, &problem));
            }
            let now = client.env.monotonic();
            let since = since.filter(|it| it.1 == status.is_on_trial).map_or(now, |it| it.0);
            healthy_since = Some((since, status.is_on_trial));
            let required = if status.is_on_trial { self.min_ready } else { FINAL_READY_TIME };
            if now - since < required {
                return Err(unavailable(name, "checking that it stays healthy"));
            }
            if !status.is_on_trial {
                return Ok(());
            }
            self.check_quorum(name).await?;
            client.send_once(name, &UpgradeRequest::Confirm { sha256: sha256.to_owned() }).await?;
            Err(unavailable(name, "it is restarting"))
        };
        client.retry(self.timeout() * 2 + STOP_ALLOWANCE, step).await
    }

    async fn check_healthy(&self, host: &TargetHost, status: &UpgradeStatus) -> anyhow::Result<()> {
        if let Some(reason) = &status.unready_reason {
            bail!("{reason}");
        }
        if host.was_node_ready && !self.client.is_node_ready(&host.name).await? {
            bail!("the host's Node is not Ready");
        }
        Ok(())
    }

    pub async fn check_quorum(&self, host: &str) -> Result<(), UpgradeRequestError> {
        let cluster = self.client.cluster().await?;
        let (voters, mut unready) = (plan::voters(&cluster), Vec::new());
        // If a voter's version is too old to report its readiness, prefer that error, because it is more useful.
        let mut fatal_error = None;
        for voter in voters.iter().filter(|it| voters.contains(&host) && **it != host) {
            match self.client.host_status(voter).await {
                // A voter in its trial run will restart again at any moment.
                Ok(status) if status.unready_reason.is_none() && !status.is_on_trial => continue,
                Err(error @ UpgradeRequestError::Fatal(_)) => fatal_error = Some(error),
                _ => {}
            }
            unready.push(*voter);
        }
        plan::check_quorum(&voters, &unready, host)
            .map_err(|it| fatal_error.unwrap_or(UpgradeRequestError::Unavailable(it)))
    }
}

pub(super) fn unavailable(host: &str, reason: &str) -> UpgradeRequestError {
    UpgradeRequestError::Unavailable(anyhow!("host {host}: {reason}"))
}
