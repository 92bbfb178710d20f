//! Combines the flags of `kactor up` with the settings saved in the data directory.

use std::sync::Arc;

use anyhow::{anyhow, bail};
use kactor_access::AccessConfig;
use kactor_client::admin_api::settings::SettingSource;
use kactor_data_dir::DataDir;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_data_dir::saved_settings::SavedSettings;
use kactor_host::config::{HostConfig, ScriptedBackends};
use kactor_host::host_facts;
use kactor_host::join::{self, JoinOptions};
use kactor_ingress::IngressPorts;
use kactor_model::components::BuiltInComponent;
use kactor_runtime::env::Env;
use kactor_simulations::{BehaviorRules, SimContainerRuntime};
use kactor_text::text_file;
use kactor_text::yaml_source::YamlSource;

use crate::flags::UpArgs;

/// Adds the addresses and names from `--peer` to the saved identity.
pub(super) fn with_peers(
    identity: Option<HostIdentity>,
    args: &UpArgs,
) -> anyhow::Result<Option<HostIdentity>> {
    if args.unsets("peer") {
        return Ok(identity.map(|it| HostIdentity {
            peers: Vec::new(),
            peer_names: Vec::new(),
            ..it
        }));
    }
    if args.peer.is_empty() {
        return Ok(identity);
    }
    let Some(identity) = identity.filter(HostIdentity::has_other_hosts) else {
        bail!(
            "--peer gives the new address of another host in this cluster, but this data directory lists no other \
             hosts; to join a cluster, use --join and --token (`kactor token create` on a control host prints \
             both)"
        );
    };
    let mut peers = Vec::new();
    for peer in &args.peer {
        let has_port = peer.rsplit_once(':').is_some_and(|it| it.1.parse::<u16>().is_ok());
        match join::resolve("--peer", peer) {
            // A name does not resolve without a network.
            Err(error)
                if (args.offline_start && has_port) || identity.peer_names.contains(peer) =>
            {
                tracing::warn!("{error:#}; using the saved addresses until the name resolves");
                peers.extend(&identity.peers);
            }
            addresses => peers.extend(addresses?),
        }
    }
    peers.sort_unstable();
    peers.dedup();
    Ok(Some(HostIdentity { peers, peer_names: join::names_among(&args.peer), ..identity }))
}

pub(super) fn check_api_only(args: &UpArgs, has_other_hosts: bool) -> anyhow::Result<()> {
    if args.api_only {
        // As the leader of a real cluster, such a host would stop all its controllers.
        anyhow::ensure!(
            args.join.is_none() && !has_other_hosts,
            "--api-only is for a test cluster with one host; use --runtime none for a control host without a node"
        );
        anyhow::ensure!(
            args.runtime.is_none_or(|it| it == RuntimeKind::None),
            "--api-only runs no node; remove --runtime, or use --controllers without --api-only"
        );
    }
    Ok(())
}

/// Determines this host's name, address and runtime from the flags and the saved identity.
pub fn join_options(args: &UpArgs, identity: Option<&HostIdentity>) -> anyhow::Result<JoinOptions> {
    let node = match (&args.node_name, identity) {
        (Some(requested), Some(identity)) if *requested != identity.node => bail!(
            "this data directory belongs to host {}, and a host cannot be renamed because its name is \
                 bound to its key; omit --node-name, or use another --data-dir",
            identity.node
        ),
        (_, Some(identity)) => identity.node.clone(),
        (Some(requested), None) => requested.clone(),
        (None, None) => host_facts::hostname(),
    };
    // A host in a multi-host cluster reuses its saved flags, because the other hosts depend on them.
    let saved = identity.filter(|it| it.reuses_saved_flags());
    let listen = args.listen.or(saved.map(|it| it.listen));
    check_api_only(args, identity.is_some_and(HostIdentity::has_other_hosts))?;
    let runtime =
        args.api_only.then_some(RuntimeKind::None).or(args.runtime).or(saved.map(|it| it.runtime));
    let runtime = runtime.unwrap_or(RuntimeKind::Embedded);
    let worker_unsupported_reason =
        kactor_host::worker::unsupported_options(runtime, args.hollow_nodes)
            .map(str::to_owned)
            .or_else(|| control_flag_error(args));
    Ok(JoinOptions {
        node,
        listen: listen.unwrap_or(UpArgs::DEFAULT_LISTEN),
        node_ip: args.kubelet.node.node_ip,
        nat: args.nat.unwrap_or_default(),
        runtime,
        worker_unsupported_reason,
    })
}

/// Returns the error for a worker if it is given a flag that only control hosts take.
fn control_flag_error(args: &UpArgs) -> Option<String> {
    let flags = [
        ("--tls-san", !args.tls_san.is_empty()),
        ("--manifests", args.manifests.is_some()),
        ("--load-balancer-pool", args.load_balancer_pool.is_some()),
        ("--disable", args.disable.iter().any(|it| !it.is_per_host())),
        ("--service-node-port-range", args.service_node_port_range != (30_000..=32_767)),
        ("--ingress-class", !args.ingress_class.is_empty()),
        ("--acme-email", args.acme.acme_email.is_some()),
        ("--scheduler-config", args.scheduler_config.is_some()),
        ("--controllers", !args.controllers.is_empty()),
        ("--demo", args.demo),
    ];
    let flag = flags
        .iter()
        .find(|it| it.1)
        .map(|it| it.0)
        .or(args.access.first_given_flag())
        .or(args.failover.first_given_flag())?;
    Some(format!(
        "{flag} needs the control plane, which a worker does not run; pass it only to control hosts"
    ))
}

/// Returns the pod and Service CIDRs, which must be the same on all hosts of a cluster.
pub(super) fn cluster_cidrs(
    args: &UpArgs,
    dir: &DataDir,
    identity: Option<&HostIdentity>,
) -> (String, String) {
    let (saved_pods, saved_services) = match identity {
        Some(it) => (Some(it.pod_cidr.clone()), Some(it.service_cidr.clone())),
        None => {
            // `effective_settings` reports an unreadable file before the host starts.
            let saved = SavedSettings::read(dir).unwrap_or_default();
            (saved.restored_pod_cidr, saved.restored_service_cidr)
        }
    };
    let is_fixed = identity.is_some_and(HostIdentity::has_fixed_cidrs);
    // Nodes and Services keep their addresses, so an omitted flag must not bring back the default range.
    let choose = |name: &str, requested: &str, saved: Option<String>| {
        let is_omitted =
            args.settings.iter().any(|it| it.name == name && it.source == SettingSource::Default);
        saved.filter(|_| is_omitted || is_fixed).unwrap_or_else(|| requested.to_owned())
    };
    (
        choose("pod-cidr", &args.pod_cidr, saved_pods),
        choose("service-cidr", &args.service_cidr, saved_services),
    )
}

/// Reads the file of `--hollow-programs`.
pub(super) fn scripted_backends(args: &UpArgs) -> anyhow::Result<Option<ScriptedBackends>> {
    let Some(file) = &args.hollow_programs else { return Ok(None) };
    let text = text_file::read(file).map_err(|it| anyhow!("--hollow-programs: {it}"))?;
    let rules = BehaviorRules::parse(&text).map_err(|it| {
        anyhow!("--hollow-programs: {}", YamlSource::new(file, &text).annotate(&it))
    })?;
    let create = move |env: &Env, node: &str| {
        SimContainerRuntime::on_real_host(env, node, 1, rules.clone()).node_backends()
    };
    Ok(Some(Arc::new(create)))
}

pub(super) fn host_config(
    dir: DataDir,
    args: &UpArgs,
    options: JoinOptions,
    identity: Option<HostIdentity>,
) -> HostConfig {
    let (pod_cidr, service_cidr) = cluster_cidrs(args, &dir, identity.as_ref());
    HostConfig {
        dir,
        listen: options.listen,
        kubelet_listen: args.kubelet_listen,
        kubelet_dir: args.kubelet_dir.clone(),
        local_volume_dir: args.local_volume_dir.clone(),
        node_name: options.node,
        node_ip: options.node_ip,
        manifests_dir: args.manifests.clone(),
        // `effective_settings` fills in these two.
        saved: Default::default(),
        settings: Vec::new(),
        runtime: options.runtime,
        runtime_handlers: args.runtime_handler.clone(),
        cri_endpoint: args.cri_endpoint.clone(),
        network: args.network,
        pod_encryption: args.pod_encryption,
        nat: options.nat,
        n_nodes: args.hollow_nodes,
        // It reads a file, which can fail, so the caller fills it in.
        scripted_backends: None,
        pod_cidr,
        service_cidr,
        node_ports: args.service_node_port_range.clone(),
        disabled: args.disabled(),
        controllers: args.controller_selection(),
        cluster_dns: args.cluster_dns,
        resolv_conf: args.resolv_conf.clone(),
        load_balancer_pool: args.load_balancer_pool.clone(),
        ingress: (!args.api_only && !args.disable.contains(&BuiltInComponent::Ingress)).then_some(
            IngressPorts { http: args.ingress_http_port, https: args.ingress_https_port },
        ),
        ingress_memory_bytes: args.ingress_memory_limit,
        ingress_classes: args.ingress_class.clone(),
        // It reads a file, which can fail, so the caller fills it in.
        acme: None,
        access: AccessConfig {
            tolerations: args.failover.tolerations(),
            ..args.access.to_config()
        },
        node_grace_period: args.failover.grace_period(),
        disable_snapshots: args.snapshots.disable_snapshots,
        snapshot_dir: args.snapshots.dir().expect("the flags were validated earlier"),
        volume_backups: args
            .volume_backups
            .to_config(&args.snapshots, &args.settings)
            .expect("the flags were validated earlier"),
        history: args.history.to_limits(),
        scheduler_config_file: args.scheduler_config.clone(),
        kubelet_config: Arc::new(
            args.kubelet.to_config().expect("the flags were validated earlier"),
        ),
        images: args.images.to_options(),
        offline_start: args.offline_start,
        worker_unsupported_reason: options.worker_unsupported_reason,
        static_pod_dir: args.pod_manifest_path.clone(),
        identity,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use kactor_data_dir::store_swap::reset_to_single_host;

    use super::*;
    use crate::flags::{Cli, CliCommand};

    fn up_args(flags: &[&str]) -> UpArgs {
        let flags = ["kactor", "up"].iter().chain(flags);
        match Cli::parse_from(flags).command {
            CliCommand::Up(args) => args,
            _ => unreachable!("the command is `up`"),
        }
    }

    #[test]
    fn recovered_host_keeps_saved_flags_and_accepts_overrides() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let identity = HostIdentity {
            pod_cidr: "10.42.0.0/16".to_owned(),
            service_cidr: "10.43.0.0/16".to_owned(),
            ..kactor_test_support::hosts::member_identity("c")
        };
        identity.write(&dir).unwrap();
        reset_to_single_host(&dir).unwrap();
        reset_to_single_host(&dir).unwrap(); // A second recovery must not lose the flags either.
        let identity = HostIdentity::read(&dir).unwrap();
        assert!(
            identity.as_ref().is_some_and(|it| !it.joined),
            "it is now the first host of the cluster"
        );
        let config_with = |flags: &[&str]| {
            let args = up_args(flags);
            let options = join_options(&args, identity.as_ref()).unwrap();
            host_config(dir.clone(), &args, options, identity.clone())
        };
        let config = config_with(&[]);
        assert_eq!(
            (config.listen, config.runtime),
            ("127.0.0.1:7443".parse().unwrap(), RuntimeKind::None)
        );
        assert_eq!((&*config.pod_cidr, &*config.service_cidr), ("10.42.0.0/16", "10.43.0.0/16"));
        let config = config_with(&["--runtime", "hollow"]);
        assert_eq!((config.listen.port(), config.runtime), (7443, RuntimeKind::Hollow));
    }
}
