//! `kactor rotate`: requests the steps of a key rotation until it is complete. The rotation's progress is stored in the
//! cluster, so an interrupted command can be run again.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use kactor_api::{RotatedKey, RotationPhase, RotationProgress, RotationStep};
use kactor_apiserver::ClusterRequest;
use kactor_client::admin_api::parse;
use kactor_client::admin_api::problems::ProblemKind;
use kactor_client::admin_api::status::MemberRole;
use kactor_client::blocking::block_on;
use kactor_client::{ApiClient, ApiResponse};
use kactor_data_dir::DataDir;
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;

use crate::flags::rotate::RotateCommand;
use crate::progress::Progress;

mod ca;

/// Longer than the server's own timeout, so that its error is shown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
/// How long a step is repeated while the cluster is unavailable, for example during an election.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the other control hosts to get a new token key.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub fn run(command: &RotateCommand) -> anyhow::Result<ExitCode> {
    block_on(async {
        match command {
            RotateCommand::Ca { revoke_old, force, data_dir } => {
                ca::run(data_dir.as_deref(), *revoke_old, *force).await?;
            }
            RotateCommand::SecretsKey { data_dir } => {
                let client = RotationClient::connect(data_dir.as_deref()).await?;
                let n_rewritten = client.rotate(RotatedKey::Secrets).await?;
                let mut skipped = client.api.status().await?.listed_problems();
                skipped.retain(|it| it.kind == ProblemKind::UnreadableObject);
                let which = if skipped.is_empty() { "all" } else { "all readable" };
                println!("{which} Secrets are encrypted with a new key ({n_rewritten} rewritten)");
                skipped.iter().for_each(|it| println!("skipped: {}", escape(&it.message)));
            }
            RotateCommand::TokenKey { revoke_old: false, data_dir, .. } => {
                let client = RotationClient::connect(data_dir.as_deref()).await?;
                let n_rewritten = client.rotate(RotatedKey::Token).await?;
                println!(
                    "tokens are now signed with a new key ({n_rewritten} token Secrets updated)"
                );
                println!(
                    "existing tokens remain valid; to invalidate them, run `kactor rotate token-key \
                     --revoke-old` in 25 hours, when all pods have new ones"
                );
            }
            RotateCommand::TokenKey { revoke_old: true, force, data_dir } => {
                let client = RotationClient::connect(data_dir.as_deref()).await?;
                let step = RotationStep::RevokeOldTokenKeys { force: *force };
                match client.send(step).await?.unchanged {
                    true => println!("there is no old token key to revoke"),
                    false => println!("revoked the old token keys; their tokens are now invalid"),
                }
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

struct RotationClient {
    env: Env,
    api: ApiClient,
}

impl RotationClient {
    async fn connect(data_dir: Option<&Path>) -> anyhow::Result<Self> {
        let api = ApiClient::for_data_dir(&DataDir::find(data_dir)?)?.with_timeout(REQUEST_TIMEOUT);
        ensure!(
            api.status().await?.control().is_some(),
            "this host is a worker; run `kactor rotate` on a control host"
        );
        Ok(Self { env: Env::host(), api })
    }

    /// Starts or resumes a rotation, completes it, and returns the number of Secrets that were rewritten.
    async fn rotate(&self, key: RotatedKey) -> anyhow::Result<u64> {
        let mut state = self.send(RotationStep::Start(key)).await?;
        if state.unchanged {
            println!("resuming an unfinished rotation");
        }
        let (mut progress, mut n_rewritten) = (Progress::new(&self.env), 0);
        while state.phase != RotationPhase::Complete {
            let next = async {
                if state.phase == RotationPhase::Staged {
                    self.wait_for_replicas(state.revision).await?;
                }
                self.send(RotationStep::Continue(key)).await
            };
            state = next.await.context(
                "the rotation is unfinished, but the cluster is in a safe state; run the command again to complete \
                 the rotation",
            )?;
            n_rewritten += state.rewritten;
            progress.show(&format!("rewrote {n_rewritten} Secrets so far"));
        }
        Ok(n_rewritten)
    }

    /// Waits until the other control hosts can verify the new key's tokens. A host that is down gets the key with the
    /// rest of the log, so it does not block the rotation.
    async fn wait_for_replicas(&self, revision: u64) -> anyhow::Result<()> {
        let status = self.api.status().await?;
        let others = status.hosts().iter().filter(|it| {
            it.name != status.host.node
                && matches!(it.role, MemberRole::Voter | MemberRole::Learner)
        });
        for host in others {
            let client = self.api.with_address(host.address.parse()?);
            let client = client.with_timeout(REPLICATION_TIMEOUT);
            let give_up_at = self.env.monotonic() + REPLICATION_TIMEOUT;
            loop {
                let status = client.status().await.ok();
                let applied = status.and_then(|it| Some(it.control()?.store.revision));
                if applied >= Some(revision) {
                    break;
                }
                if applied.is_none() || self.env.monotonic() >= give_up_at {
                    let name = escape(&host.name);
                    println!("{name} is unreachable or behind; it gets the key when it catches up");
                    break;
                }
                self.env.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn send(&self, step: RotationStep) -> anyhow::Result<RotationProgress> {
        parse(&self.post(&ClusterRequest::RotateKey { step }).await?.json()?)
    }

    async fn post(&self, request: &ClusterRequest) -> anyhow::Result<ApiResponse> {
        let request = kactor_json::to_value(request)?;
        let give_up_at = self.env.monotonic() + RETRY_TIMEOUT;
        loop {
            let response = self.api.post("/kactor/v1/cluster", &request).await?;
            ensure!(
                !response.message().contains("unknown variant"),
                "the running kactor is too old to rotate keys; restart it with this version"
            );
            // A step may be repeated even if its outcome is unknown.
            if !matches!(response.code, 503 | 504) || self.env.monotonic() >= give_up_at {
                return Ok(response);
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
    }
}
