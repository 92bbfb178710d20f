//! `up --pod-encryption`: whether this host encrypts pod traffic to other hosts.
//!
//! Each host saves the cluster's setting in its data directory, so that it applies before a control host responds.

use anyhow::{Context, ensure};
use clap::ValueEnum;
use kactor_control::cidrs;
use kactor_data_dir::copies::{Copies, ProtectedFile};
use kactor_data_dir::network_choice::{PodNetwork, network_dir};
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_data_dir::{DataDir, data_dir_id};
use kactor_network::cidr::Cidr;
use kactor_network::encryption::{self, EncryptionSettings, PORT};
use kactor_runtime::env::Env;

use super::attached;
use super::nat::Nat;
use super::pod_network::needs_network;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PodEncryption {
    On,
    Off,
}

/// Returns the requested setting, or else the saved one.
pub fn is_on(env: &Env, dir: &DataDir, requested: Option<PodEncryption>) -> bool {
    requested.map_or_else(
        || encryption::is_enabled(&*env.disk, &network_dir(dir)),
        |it| it == PodEncryption::On,
    )
}

/// Rejects encryption if CNI plugins provide the pod network.
pub fn validate(
    dir: &DataDir,
    requested: Option<PodEncryption>,
    network: PodNetwork,
) -> anyhow::Result<()> {
    ensure!(
        network == PodNetwork::BuiltIn || !is_on(&Env::host(), dir, requested),
        "--pod-encryption is on, but with --network cni the plugins carry pod traffic: use --pod-encryption off \
         and enable encryption in the CNI plugin, or switch to kactor's built-in pod network (--network own)"
    );
    Ok(())
}

/// Saves the setting where the node's network reads it.
pub async fn apply(
    env: &Env,
    dir: &DataDir,
    requested: Option<PodEncryption>,
    nat: Nat,
    pod_cidr: &str,
    service_cidr: &str,
) -> anyhow::Result<()> {
    let parse_cidrs = || pod_cidr.split(',').map(str::parse).collect::<Result<Vec<Cidr>, _>>();
    let networks = is_on(env, dir, requested).then(parse_cidrs).transpose()?;
    if networks.is_some() {
        // If one of the host's own networks overlapped the CIDRs, it would drop all traffic from that network.
        let host_networks = attached::host_networks(&data_dir_id(dir));
        cidrs::validate(pod_cidr, service_cidr, &host_networks).context(
            "--pod-encryption on would block traffic from a network that this host is connected to",
        )?;
    } else {
        // The copy goes first, or the check of the files would turn encryption on again.
        Copies::lock(dir).discard(ProtectedFile::PodEncryption)?;
    }
    let settings = networks.map(|cluster_cidrs| EncryptionSettings { cluster_cidrs, nat });
    let written = encryption::write(&*env.disk, &network_dir(dir), settings.as_ref()).await;
    written.context("failed to save --pod-encryption")
}

/// The line that `up` prints if encryption is on.
pub fn startup_message(env: &Env, dir: &DataDir, runtime: RuntimeKind) -> Option<String> {
    (needs_network(runtime) && is_on(env, dir, None))
        .then(|| format!("pod traffic to other hosts is encrypted ({PORT}/udp)"))
}

#[cfg(test)]
mod tests {
    use kactor_client::blocking::block_on;
    use kactor_data_dir::integrity::repair_running;
    use kactor_runtime::env::HostRuntime;

    use super::PodEncryption::{Off, On};
    use super::*;

    #[test]
    fn cni_and_encryption_conflict_even_if_saved() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let accepted =
            |network| [None, Some(On), Some(Off)].map(|it| validate(&dir, it, network).is_ok());
        assert_eq!(accepted(PodNetwork::Cni), [true, false, true]);
        std::fs::create_dir_all(network_dir(&dir)).unwrap();
        std::fs::write(network_dir(&dir).join("encryption.json"), "").unwrap();
        assert_eq!(accepted(PodNetwork::Cni), [false, false, true]);
        assert_eq!(accepted(PodNetwork::BuiltIn), [true; 3]);
    }

    #[test]
    fn lost_network_settings_are_restored_unless_they_were_switched_off() {
        let (temp, runtime) = (tempfile::tempdir().unwrap(), HostRuntime::start());
        let (env, dir) = (runtime.env(), DataDir::find(Some(temp.path())).unwrap());
        let n_restored = || repair_running(env, &dir).unwrap().restored.len();
        std::fs::create_dir_all(network_dir(&dir)).unwrap();
        for (name, text) in [
            ("connected-by", "cni 1\n"),
            ("encryption.json", r#"{"version":1,"podNetworks":["10.244.0.0/16"]}"#),
        ] {
            let path = network_dir(&dir).join(name);
            std::fs::write(&path, text).unwrap();
            assert_eq!(n_restored(), 0);
            std::fs::write(&path, "").unwrap();
            assert_eq!(n_restored(), 1, "{name}");
            std::fs::remove_file(&path).unwrap();
            assert_eq!(n_restored(), 1, "{name}");
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        }
        block_on(apply(env, &dir, Some(Off), Nat::Off, "10.244.0.0/16", "10.96.0.0/16")).unwrap();
        assert_eq!(n_restored(), 0);
        assert!(!is_on(env, &dir, None));
    }
}
