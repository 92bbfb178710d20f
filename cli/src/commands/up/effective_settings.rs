//! Determines the settings that `up` saves in the data directory, and reports the values that it derived.

use clap::ValueEnum;
use kactor_client::admin_api::settings::{Setting, SettingSource};
use kactor_data_dir::network_choice;
use kactor_data_dir::network_choice::PodNetwork;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_data_dir::saved_settings::{DEFAULT_CLUSTER_DOMAIN, SavedSettings};
use kactor_data_dir::tls_san::TlsSan;
use kactor_host::config::HostConfig;
use kactor_host::host_facts;
use kactor_host::network::pod_encryption::{self, PodEncryption};
use kactor_host::network::pod_network;
use kactor_host::node::components;
use kactor_runtime::env::Env;

use crate::flags::UpArgs;

/// The value of `--tls-san` that removes the saved names.
const NO_NAMES: &str = "none";

/// Completes the configuration. The data directory must be locked, and a joining host must have joined.
pub(super) fn apply(env: &Env, config: &mut HostConfig, args: &UpArgs) -> anyhow::Result<()> {
    let mut saved = SavedSettings::read(&config.dir)?;
    if let Some(domain) = args.cluster_domain.as_ref().filter(|it| **it != saved.cluster_domain) {
        if config.identity.is_some() {
            let previous = &saved.cluster_domain;
            tracing::warn!(
                previous,
                domain,
                "the cluster domain has changed; set it on all hosts and recreate the pods"
            );
        }
        saved.cluster_domain.clone_from(domain);
    }
    if !args.tls_san.is_empty() {
        saved.tls_sans.clone_from(&args.tls_san);
        saved.tls_sans.retain(|it| !matches!(it, TlsSan::Dns(name) if name == NO_NAMES));
    }
    saved.save(&config.dir)?;
    config.saved = saved;
    config.settings = report(env, config, args)?;
    Ok(())
}

/// Returns the settings with the values that come from the data directory or from this machine.
fn report(env: &Env, config: &HostConfig, args: &UpArgs) -> anyhow::Result<Vec<Setting>> {
    let (dir, domain) = (&config.dir, &config.saved.cluster_domain);
    let tls_sans: Vec<String> = config.saved.tls_sans.iter().map(ToString::to_string).collect();
    // Each entry has the name, the effective value, and whether that value is a saved one.
    let mut derived = vec![
        ("data-dir", dir.root().display().to_string(), false),
        (
            "listen",
            config.listen.to_string(),
            args.listen.is_none() && config.listen != UpArgs::DEFAULT_LISTEN,
        ),
        (
            "runtime",
            flag_value(config.runtime),
            args.runtime.is_none() && config.runtime != RuntimeKind::Embedded,
        ),
        (
            "node-name",
            config.node_name.clone(),
            args.node_name.is_none() && config.node_name != host_facts::hostname(),
        ),
        ("pod-cidr", config.pod_cidr.clone(), config.pod_cidr != args.pod_cidr),
        ("service-cidr", config.service_cidr.clone(), config.service_cidr != args.service_cidr),
        (
            "cluster-domain",
            domain.clone(),
            args.cluster_domain.is_none() && domain != DEFAULT_CLUSTER_DOMAIN,
        ),
        ("tls-san", tls_sans.join(","), args.tls_san.is_empty() && !tls_sans.is_empty()),
    ];
    if let Some(identity) = config.identity.as_ref().filter(|_| args.peer.is_empty()) {
        let addresses = identity.peers.iter().map(ToString::to_string);
        let peers: Vec<String> = identity.peer_names.iter().cloned().chain(addresses).collect();
        derived.push(("peer", peers.join(","), !peers.is_empty()));
    }
    if pod_network::needs_network(config.runtime) {
        let network = args.network.unwrap_or_else(|| network_choice::saved_choice(dir));
        derived.push((
            "network",
            flag_value(network),
            args.network.is_none() && network != PodNetwork::BuiltIn,
        ));
        let is_on = pod_encryption::is_on(env, dir, args.pod_encryption);
        let encryption = if is_on { PodEncryption::On } else { PodEncryption::Off };
        derived.push((
            "pod-encryption",
            flag_value(encryption),
            args.pod_encryption.is_none() && is_on,
        ));
        derived.extend(config.nat.to_stored().map(|it| ("nat", it, args.nat.is_none())));
    } else {
        derived.extend(["network", "pod-encryption"].map(|it| (it, String::new(), false)));
    }
    if config.runtime == RuntimeKind::Cri && args.cri_endpoint.is_none() {
        let endpoint = format!("unix://{}", components::cri_socket(dir, None)?.display());
        derived.push(("cri-endpoint", endpoint.clone(), endpoint != kactor_cri::ENDPOINT));
    }
    let mut settings = args.settings.clone();
    for (name, value, is_saved) in derived {
        let Some(setting) = settings.iter_mut().find(|it| it.name == name) else { continue };
        setting.value = Some(value).filter(|it| !it.is_empty());
        // Only settings that must be equal on all control hosts have a `shared_value`.
        setting.shared_value = setting.shared_value.take().and(setting.value.clone());
        if is_saved {
            (setting.source, setting.location) = (SettingSource::Saved, None);
        }
    }
    Ok(settings)
}

fn flag_value(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default()
}
