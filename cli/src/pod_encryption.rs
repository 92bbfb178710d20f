//! `up --pod-encryption`: whether this host encrypts what its pods say to those of other hosts.
//!
//! The switch is each host's, in its data directory: nobody turns it off through the API.

use anyhow::{Context, ensure};
use clap::ValueEnum;
use kactor_network::cidr::Cidr;
use kactor_network::encryption::{self, PORT};
use kactor_runtime::env::Env;

use crate::compose::Plan;
use crate::data_dir::DataDir;
use crate::networks;
use crate::pod_network::{PodNetwork, folder, has_packets};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PodEncryption {
    On,
    Off,
}

/// As asked, else as it was.
fn is_on(env: &Env, dir: &DataDir, asked: Option<PodEncryption>) -> bool {
    asked.map_or_else(|| encryption::is_on(&*env.disk, &folder(dir)), |it| it == PodEncryption::On)
}

/// Refuses it where others connect pods.
pub fn check(
    dir: &DataDir,
    asked: Option<PodEncryption>,
    network: PodNetwork,
) -> anyhow::Result<()> {
    ensure!(
        network == PodNetwork::Own || !is_on(&Env::machine(), dir, asked),
        "--pod-encryption is on, but with --network cni the plugins carry pods' packets: take --pod-encryption off and the plugins' own encryption, or --network own"
    );
    Ok(())
}

/// Keeps the choice where the node's network finds it.
pub async fn choose(env: &Env, plan: &Plan) -> anyhow::Result<()> {
    if !has_packets(plan.runtime) {
        return Ok(());
    }
    let read = || plan.pod_cidr.split(',').map(str::parse).collect::<Result<Vec<Cidr>, _>>();
    let networks = is_on(env, &plan.dir, plan.pod_encryption).then(read).transpose()?;
    if networks.is_some() {
        // A host that joins learns the networks only now, and would drop all that comes by a link of its own in one of them.
        let host = networks::of_host(&crate::node_parts::instance(&plan.dir));
        networks::check(&plan.pod_cidr, &plan.service_cidr, &host)
            .context("--pod-encryption on would cut this host off from a network of its own")?;
    }
    let written = encryption::write(&*env.disk, &folder(&plan.dir), networks.as_deref()).await;
    written.context("keeping --pod-encryption")
}

/// What `up` says if it is on.
pub fn said(env: &Env, plan: &Plan) -> Option<String> {
    (has_packets(plan.runtime) && is_on(env, &plan.dir, None))
        .then(|| format!("pods' packets to other hosts are encrypted ({PORT}/udp)"))
}

#[cfg(test)]
mod tests {
    use super::PodEncryption::{Off, On};
    use super::*;

    #[test]
    fn plugins_and_encryption_exclude_each_other_also_where_it_was_kept() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let are_taken =
            |network| [None, Some(On), Some(Off)].map(|it| check(&dir, it, network).is_ok());
        assert_eq!(are_taken(PodNetwork::Cni), [true, false, true]);
        std::fs::create_dir_all(folder(&dir)).unwrap();
        std::fs::write(folder(&dir).join("encryption.json"), "").unwrap();
        assert_eq!(are_taken(PodNetwork::Cni), [false, false, true]);
        assert_eq!(are_taken(PodNetwork::Own), [true; 3]);
    }
}
