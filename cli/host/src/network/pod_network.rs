//! `up --network`: whether kactor or this host's CNI plugins provide the pod network.
//!
//! The choice is saved in the data directory: pods keep their network interfaces while kactor is stopped, and only the
//! implementation that set up those interfaces can tear them down.

use std::path::PathBuf;

use anyhow::{Context, bail};
use kactor_client::blocking::block_on;
use kactor_data_dir::DataDir;
use kactor_data_dir::network_choice::{
    PodNetwork, network_dir, reject_damaged_choice, reject_newer_format, save_choice, saved_choice,
};
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_json::Value;
use kactor_network::cni::{self, CniRunner, CniSettings};
use kactor_network::links;
use kactor_runtime::env::{Env, ProcessSpec};

/// Whether the runtime runs real containers, which need a network.
pub fn needs_network(runtime: RuntimeKind) -> bool {
    !matches!(runtime, RuntimeKind::Hollow | RuntimeKind::None)
}

fn cni_records_dir(dir: &DataDir) -> PathBuf {
    network_dir(dir).join("cni")
}

/// Returns the network for this start, or an error if the requested one cannot be used.
pub fn validate(
    dir: &DataDir,
    requested: Option<PodNetwork>,
    runtime: RuntimeKind,
) -> anyhow::Result<PodNetwork> {
    if !needs_network(runtime) {
        if requested == Some(PodNetwork::Cni) {
            bail!(
                "--network cni requires real containers, which --runtime hollow (simulated pods) and --runtime \
                 none do not run; use --runtime embedded (requires root)"
            );
        }
        return Ok(PodNetwork::BuiltIn);
    }
    reject_newer_format(dir)?;
    reject_damaged_choice(dir)?;
    let saved = saved_choice(dir);
    let chosen = requested.unwrap_or(saved);
    if chosen != saved && has_pods(dir, saved) {
        let (provider, flag) = match saved {
            PodNetwork::BuiltIn => ("kactor's built-in network", "own"),
            PodNetwork::Cni => ("CNI plugins", "cni"),
        };
        bail!(
            "the existing pods in {} use {provider}: use --network {flag}, or remove the pods first \
                 (`kactor down --purge --keep-data`)",
            dir.root().display()
        );
    }
    Ok(chosen)
}

fn has_pods(dir: &DataDir, network: PodNetwork) -> bool {
    match network {
        PodNetwork::Cni => {
            std::fs::read_dir(cni_records_dir(dir)).is_ok_and(|mut it| it.next().is_some())
        }
        PodNetwork::BuiltIn => {
            let text = std::fs::read(network_dir(dir).join("addresses.json")).unwrap_or_default();
            let ipam_state: Value = serde_json::from_slice(&text).unwrap_or_default();
            ipam_state["leases"].as_object().is_some_and(|it| !it.is_empty())
        }
    }
}

/// Saves the choice and, for CNI, prepares the host.
pub async fn apply(env: &Env, dir: &DataDir, requested: Option<PodNetwork>) -> anyhow::Result<()> {
    let network = requested.unwrap_or_else(|| saved_choice(dir));
    if network != saved_choice(dir) {
        save_choice(dir, network)?;
    }
    if network == PodNetwork::Cni {
        enable_bridge_netfilter(env).await;
    }
    Ok(())
}

/// Enables br_netfilter. Without it, replies between pods on one bridge bypass Service NAT, and Flannel does not start.
async fn enable_bridge_netfilter(env: &Env) {
    if links::enable_bridge_netfilter().is_ok() {
        return;
    }
    let modprobe = ProcessSpec {
        program: "modprobe".into(),
        args: vec!["br_netfilter".to_owned()],
        env: Vec::new(),
        dir: None,
    };
    // Ignore the result: what matters is whether the sysctl exists afterwards.
    let _ = env.processes.run(&modprobe, Vec::new(), 0).await;
    if links::enable_bridge_netfilter().is_err() {
        tracing::warn!(
            "failed to load the br_netfilter kernel module; Services may be unreachable from pods on a \
                 bridge, and Flannel will not start"
        );
    }
}

/// Returns the CNI paths if plugins provide the pod network.
pub fn cni_settings(dir: &DataDir) -> Option<CniSettings> {
    (saved_choice(dir) == PodNetwork::Cni).then(|| CniSettings::standard(cni_records_dir(dir)))
}

/// The hint that `up` prints while there is no CNI configuration.
pub fn missing_config_hint(env: &Env, dir: &DataDir, runtime: RuntimeKind) -> Option<&'static str> {
    let settings = cni_settings(dir).filter(|_| needs_network(runtime))?;
    CniRunner::new(env.clone(), settings).load_config().is_err().then_some(
        "the node becomes Ready once /etc/cni/net.d has a configuration: install Flannel, Calico, Cilium \
             or another CNI plugin",
    )
}

/// Runs the CNI plugins to tear down what they set up.
pub fn purge(dir: &DataDir) -> anyhow::Result<()> {
    if !has_pods(dir, PodNetwork::Cni) {
        return Ok(());
    }
    let (env, settings) = (Env::host(), CniSettings::standard(cni_records_dir(dir)));
    block_on(async {
        cni::purge(&env, settings).await;
        Ok(())
    })
}

/// Removes the address and CNI records once all pods and their interfaces are gone, even if a plugin's teardown failed.
pub fn remove_records(dir: &DataDir) -> anyhow::Result<()> {
    let (ipam_file, records) = (network_dir(dir).join("addresses.json"), cni_records_dir(dir));
    if ipam_file.exists() {
        std::fs::remove_file(&ipam_file)
            .with_context(|| format!("failed to remove {}", ipam_file.display()))?;
    }
    if records.exists() {
        std::fs::remove_dir_all(&records)
            .with_context(|| format!("failed to remove {}", records.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_cannot_change_while_pods_are_connected() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let validate_with =
            |network| validate(&dir, network, RuntimeKind::Embedded).map_err(|it| it.to_string());
        let write = |file: &str, text: &str| {
            let path = network_dir(&dir).join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        assert_eq!(validate_with(None), Ok(PodNetwork::BuiltIn));
        write("addresses.json", r#"{"leases":{}}"#);
        assert_eq!(validate_with(Some(PodNetwork::Cni)), Ok(PodNetwork::Cni));
        write("addresses.json", r#"{"leases":{"a":{"address":"10.244.0.2"}}}"#);
        let error = validate_with(Some(PodNetwork::Cni)).unwrap_err();
        assert!(error.contains("use kactor's built-in network: use --network own"), "{error}");
        write("connected-by", "cni\n");
        assert_eq!(validate_with(None), Ok(PodNetwork::Cni));
        assert!(cni_settings(&dir).is_some());
        write("connected-by", "other 2\n");
        let error = validate_with(None).unwrap_err();
        assert!(error.contains("connected-by has format 2"), "{error}");
        for damaged in ["", "bni 1\n"] {
            write("connected-by", damaged);
            assert!(validate_with(None).unwrap_err().contains("connected-by is damaged"));
        }
        write("connected-by", "cni 1\n");
        write("cni/a.json", "{}");
        let error = validate_with(Some(PodNetwork::BuiltIn)).unwrap_err();
        assert!(error.contains("use CNI plugins: use --network cni"), "{error}");
        remove_records(&dir).unwrap();
        assert_eq!(validate_with(Some(PodNetwork::BuiltIn)), Ok(PodNetwork::BuiltIn));
        let hollow =
            validate(&dir, Some(PodNetwork::Cni), RuntimeKind::Hollow).unwrap_err().to_string();
        assert!(hollow.starts_with("--network cni requires real containers"), "{hollow}");
    }
}
