//! What the commands for backups share: finding a PVC's volume and a host to ask, and following a host's job.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use kactor_client::ApiClient;
use kactor_client::admin_api::parse;
use kactor_json::Value;
use kactor_model::hosts::is_kactor_host;
use kactor_model::{json, meta};
use kactor_protocol::node_calls::ClaimName;
use kactor_runtime::env::Env;
use kactor_text::format::format_bytes;
use kactor_text::terminal::escape;
use kactor_volume_model::commands::{BackupListing, HostCommand, JobResult, JobStatus, OPERATION};
use kactor_volume_model::failover::FailoverPhase;
use kactor_volume_model::records::{RestoreOrder, claim_of, host_of};
use kactor_volume_ops::evidence::is_ready;

use super::host_paths::operation_path;
use crate::flags::ConnectArgs;
use crate::progress::Progress;

pub(super) const VOLUMES_PATH: &str = "/api/v1/persistentvolumes";
/// A host reads one file of the repository for each backup that it lists.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn claims_path(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims")
}

/// The context of an error after which a job may still succeed, or have succeeded.
#[derive(Debug)]
struct UnknownResult;

impl fmt::Display for UnknownResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the result is unknown")
    }
}

fn explain_restore_error(claim: &ClaimName, error: anyhow::Error) -> anyhow::Error {
    let text = match error.is::<UnknownResult>() {
        true => format!(
            "the restore of {claim} may go on without this command; see `kactor volume list`"
        ),
        false => format!("failed to restore {claim}"),
    };
    error.context(text)
}

pub(super) struct BackupHosts {
    pub env: Env,
    pub client: ApiClient,
}

impl BackupHosts {
    pub fn connect(args: &ConnectArgs) -> anyhow::Result<Self> {
        Ok(Self { env: Env::host(), client: args.client()?.with_timeout(REQUEST_TIMEOUT) })
    }

    pub fn claim_name(&self, name: &str) -> ClaimName {
        ClaimName { namespace: self.client.namespace.clone(), name: name.to_owned() }
    }

    pub async fn get(&self, path: &str) -> anyhow::Result<Option<Value>> {
        let response = self.client.get(path).await?;
        if response.code == 404 { Ok(None) } else { response.json().map(Some) }
    }

    /// Returns the PVC's local PV, or `None` if there is no such PVC.
    pub async fn volume_of(&self, name: &ClaimName) -> anyhow::Result<Option<Value>> {
        let path = format!("{}/{}", claims_path(&name.namespace), name.name);
        let Some(claim) = self.get(&path).await? else { return Ok(None) };
        let volume = match json::text(&claim, "spec.volumeName") {
            // A new PV is not bound while it waits for its data.
            "" => {
                let path = format!(
                    "{VOLUMES_PATH}/{}",
                    parse_volume_name(&format!("pvc-{}", meta::uid(&claim)))?
                );
                self.get(&path).await?
            }
            volume => self.get(&format!("{VOLUMES_PATH}/{}", parse_volume_name(volume)?)).await?,
        };
        // Anyone can write another tenant's volume into `volumeName`. Only the PV's side proves the binding.
        let volume = volume.filter(|it| json::text(it, "spec.claimRef.uid") == meta::uid(&claim));
        let volume = volume.with_context(|| {
            format!("PVC {name} has no volume; start a pod that uses it, or delete it first")
        })?;
        ensure!(!host_of(&volume).is_empty(), "PVC {name} is not a local volume of kactor");
        Ok(Some(volume))
    }

    /// Returns the Nodes of the hosts that are ready.
    pub async fn ready_nodes(&self) -> anyhow::Result<Vec<Value>> {
        let nodes = self.client.get("/api/v1/nodes").await?.json()?;
        let nodes = json::list(&nodes, "items").iter();
        Ok(nodes.filter(|it| is_kactor_host(it) && is_ready(it)).cloned().collect())
    }

    /// Returns the Node of the wanted host. Without one, it is the volume's host if that is ready, or else any.
    pub async fn choose_node(
        &self,
        wanted: Option<&str>,
        volume: Option<&Value>,
    ) -> anyhow::Result<Value> {
        let nodes = self.ready_nodes().await?;
        let named = |name: &str| nodes.iter().find(|it| meta::name(it) == name);
        let node = match wanted {
            Some(name) => named(name).with_context(|| format!("{name} is not a ready host"))?,
            None => {
                let own = volume.and_then(|it| named(host_of(it)));
                own.or(nodes.first()).context("no host is ready")?
            }
        };
        Ok(node.clone())
    }

    pub async fn send(&self, host: &str, command: HostCommand) -> anyhow::Result<Value> {
        let (path, body) = (operation_path(host, OPERATION), kactor_json::to_value(&command)?);
        let response = self.client.post(&path, &body).await?;
        match response.code {
            404 | 405 => bail!("host {host} is gone, only simulates pods, or needs an upgrade"),
            500 if response.message().is_empty() => {
                bail!("host {host}: {}", escape(&String::from_utf8_lossy(&response.body)))
            }
            _ => response.json().with_context(|| format!("the request to host {host} failed")),
        }
    }

    pub async fn list(&self, host: &str, claim: &ClaimName) -> anyhow::Result<BackupListing> {
        parse(&self.send(host, HostCommand::ListBackups { claim: claim.clone() }).await?)
    }

    /// Tells the host that an order is stored.
    pub async fn start_restore(&self, claim: &ClaimName, host: &str) -> anyhow::Result<()> {
        let sent = self.send(host, HostCommand::StartRestores).await.context(UnknownResult);
        sent.map(drop).map_err(|it| explain_restore_error(claim, it))
    }

    /// The error names the claim, and says whether the restore has failed or may go on.
    pub async fn follow_restore(
        &self,
        claim: &ClaimName,
        job: (&str, &str),
        volume: &str,
    ) -> anyhow::Result<JobResult> {
        self.follow(claim, job, Some(volume)).await.map_err(|it| explain_restore_error(claim, it))
    }

    /// Fails if a failover that is prepared waits for another claim whose restore is failing.
    async fn check_companions(&self, order: &RestoreOrder) -> anyhow::Result<()> {
        let prepared = order.failover.iter().filter(|it| it.phase == FailoverPhase::Prepared);
        for name in prepared.flat_map(|it| &it.companions) {
            let volume = self.get(&format!("{VOLUMES_PATH}/{}", parse_volume_name(name)?)).await?;
            let volume = volume.unwrap_or_default();
            if let Some(error) = RestoreOrder::of(&volume).and_then(|it| it.error) {
                bail!(
                    "it waits for {}, whose restore is failing: {}",
                    claim_of(&volume),
                    escape(&error)
                );
            }
        }
        Ok(())
    }

    /// Shows a job's progress until it ends. `ordered` is the PV of a restore, which the host may not have started yet.
    pub async fn follow(
        &self,
        claim: &ClaimName,
        (host, job): (&str, &str),
        ordered: Option<&str>,
    ) -> anyhow::Result<JobResult> {
        let mut progress = Progress::new(&self.env);
        loop {
            // Read first: a host starts the job before it removes the order.
            let volume = match ordered {
                Some(name) => {
                    self.get(&format!("{VOLUMES_PATH}/{name}")).await.context(UnknownResult)?
                }
                None => None,
            };
            let order = volume.as_ref().and_then(RestoreOrder::of);
            if let Some(order) = &order {
                self.check_companions(order).await.context(UnknownResult)?;
            }
            let is_ordered = order.zip(ordered).is_some_and(|(it, name)| it.job(name) == job);
            let status = self.send(host, HostCommand::ReadJob { job: job.to_owned() }).await;
            let status = status.context(UnknownResult)?;
            let text = match parse::<Option<JobStatus>>(&status)? {
                None if is_ordered => format!("waiting for {host}"),
                None => {
                    let cause = anyhow!("{host} has restarted, or the work was canceled");
                    return Err(cause.context(UnknownResult));
                }
                Some(JobStatus::Waiting(what)) => format!("waiting for {what}"),
                Some(JobStatus::Running(it)) if it.total_bytes == 0 => format_bytes(it.done_bytes),
                Some(JobStatus::Running(it)) => {
                    format!("{} of {}", format_bytes(it.done_bytes), format_bytes(it.total_bytes))
                }
                Some(JobStatus::Failed(error)) => bail!("{}", escape(&error)),
                Some(JobStatus::Succeeded(result)) => {
                    drop(progress);
                    for warning in &result.warnings {
                        eprintln!("warning: {claim}: {}", escape(warning));
                    }
                    return Ok(result);
                }
            };
            progress.show(&format!("{claim}: {text}"));
            self.env.sleep(POLL_INTERVAL).await;
        }
    }
}

/// A tenant chooses `volumeName`, and it becomes part of a URL.
fn parse_volume_name(name: &str) -> anyhow::Result<&str> {
    ensure!(kactor_model::names::dns1123_subdomain(name).is_empty(), "invalid volume {name:?}");
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_contact_is_not_called_a_failed_restore() {
        let claim = ClaimName { namespace: "shop".to_owned(), name: "db".to_owned() };
        for (error, expected) in [
            (anyhow!("refused").context(UnknownResult), "the restore of shop/db may go on"),
            (anyhow!("damaged"), "failed to restore shop/db"),
        ] {
            let text = explain_restore_error(&claim, error).to_string();
            assert!(text.starts_with(expected), "{text}");
        }
    }
}
