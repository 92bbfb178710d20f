//! Applies the cluster's `--pod-encryption` to this host's running network, and saves it for the next start.

use std::sync::Arc;

use kactor_data_dir::DataDir;
use kactor_network::cidr::Cidr;
use kactor_network::encryption::{ClusterEncryption, EncryptionSettings};
use kactor_network::network::NodeNetwork;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_runtime::watch;

use super::nat::Nat;
use super::pod_encryption::{self, PodEncryption};
use crate::config::HostConfig;

const TASK: TaskSpec = TaskSpec::new(
    "network/encryption-setting",
    Executor::Blocking,
    "follows the cluster's --pod-encryption",
);

/// An error says why the host cannot follow the cluster, and what to do.
fn decide(
    is_required: bool,
    flag: Option<PodEncryption>,
    nat: Nat,
    can_encrypt: bool,
) -> Result<PodEncryption, &'static str> {
    match (is_required, flag) {
        (true, _) if !can_encrypt => {
            Err("uses CNI plugins, so it is not ready; start it with --network own")
        }
        (true, Some(PodEncryption::Off)) => Err(
            "has --pod-encryption off, so its pods are cut off from other hosts; start it without that flag",
        ),
        (false, None | Some(PodEncryption::Off)) if nat == Nat::Off => Ok(PodEncryption::Off),
        _ => Ok(PodEncryption::On),
    }
}

pub(crate) fn start(env: &Env, config: &HostConfig, network: &Arc<NodeNetwork>) {
    let follower = EncryptionFollower {
        env: env.clone(),
        dir: config.dir.clone(),
        node: config.node_name.clone(),
        flag: config.pod_encryption,
        nat: config.nat,
        pod_cidr: config.pod_cidr.clone(),
        service_cidr: config.service_cidr.clone(),
        setting: network.cluster_encryption(),
        network: network.clone(),
    };
    env.start_task(TASK, move || follower.clone());
}

#[derive(Clone)]
struct EncryptionFollower {
    env: Env,
    dir: DataDir,
    node: String,
    flag: Option<PodEncryption>,
    nat: Nat,
    pod_cidr: String,
    service_cidr: String,
    setting: watch::Receiver<Option<ClusterEncryption>>,
    network: Arc<NodeNetwork>,
}

impl EncryptionFollower {
    async fn follow(&self, setting: ClusterEncryption) -> anyhow::Result<()> {
        let Self { env, dir, node, pod_cidr, service_cidr, network, .. } = self;
        let decision = decide(setting.is_on(), self.flag, self.nat, network.can_encrypt());
        let hosts = Vec::from_iter(setting.required_by).join(", ");
        let refusal = decision.err().map(|reason| {
            format!(
                "the cluster encrypts pod traffic, but {node} {reason}, or start {hosts} with --pod-encryption off"
            )
        });
        let cluster_cidrs =
            pod_cidr.split(',').map(str::parse).collect::<Result<Vec<Cidr>, _>>()?;
        let settings = EncryptionSettings { cluster_cidrs, nat: self.nat };
        // This comes first, so that a full disk does not keep the traffic in plaintext.
        network.set_encryption((decision != Ok(PodEncryption::Off)).then_some(settings), refusal);
        if let Ok(value) = decision
            && (value == PodEncryption::On) != pod_encryption::is_on(env, dir, None)
        {
            tracing::info!(?value, "following the cluster's --pod-encryption");
            pod_encryption::apply(env, dir, Some(value), self.nat, pod_cidr, service_cidr).await?;
        }
        Ok(())
    }
}

impl Task for EncryptionFollower {
    async fn activate(&mut self) -> TaskResult {
        let setting = (*self.setting.borrow_and_update()).clone();
        if let Some(setting) = setting {
            self.follow(setting).await.map_err(TaskError::new)?;
        }
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        self.setting.next_change().await;
    }
}

#[cfg(test)]
mod tests {
    use super::PodEncryption::{Off, On};
    use super::*;

    #[test]
    fn host_uses_plaintext_only_if_nothing_asks_for_encryption() {
        for (is_required, flag, nat, can_encrypt, expected) in [
            (true, None, Nat::Off, true, Some(On)),
            (true, Some(Off), Nat::Off, true, None),
            (true, None, Nat::Off, false, None),
            (false, None, Nat::Off, true, Some(Off)),
            (false, Some(Off), Nat::Off, false, Some(Off)),
            (false, Some(On), Nat::Off, true, Some(On)),
            (false, None, Nat::Outbound, true, Some(On)),
        ] {
            let decision = decide(is_required, flag, nat, can_encrypt);
            assert_eq!(decision.ok(), expected, "{is_required} {flag:?} {nat} {can_encrypt}");
        }
    }
}
