//! Checks the flags of `kactor up` and the host's networks against the host's role and the cluster's CIDRs.

use anyhow::bail;
use kactor_cluster::host::HostRole;
use kactor_cluster::join::JoinPreview;
use kactor_control::cidrs::{self, AttachedNetwork};
use kactor_control::load_balancer_pool;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::network_choice::PodNetwork;
use kactor_data_dir::{DataDir, data_dir_id, network_choice};
use kactor_host::join::JoinOptions;
use kactor_host::network::nat::Nat;
use kactor_host::network::{attached, pod_network};

use super::settings::cluster_cidrs;
use crate::flags::UpArgs;

/// Checks a host that is in a cluster or, without an identity, is about to create one.
pub(super) fn check_against_cluster(
    args: &UpArgs,
    dir: &DataDir,
    options: &JoinOptions,
    identity: Option<&HostIdentity>,
) -> anyhow::Result<()> {
    if options.nat == Nat::Outbound && identity.is_none_or(|it| it.role == HostRole::Control) {
        bail!(
            "--nat outbound is only for workers, because other hosts must be able to connect to a control host; \
             join a cluster with --join and --token, or pass this host's public address to --nat"
        );
    }
    if let Some(identity) = identity {
        if let (HostRole::Worker, Some(reason)) =
            (identity.role, &options.worker_unsupported_reason)
        {
            bail!("cannot start worker {}: {reason}", identity.node);
        }
        check_ip_families(args, &identity.pod_cidr, &identity.service_cidr)?;
    }
    let (pods, services) = cluster_cidrs(args, dir, identity);
    let networks = host_networks(args, dir, options, &pods);
    if identity.is_some_and(HostIdentity::has_fixed_cidrs) {
        warn_about_ignored_cidrs(args, &pods, &services);
        cidrs::validate_fixed(&pods, &services, &networks)?;
    } else {
        cidrs::validate(&pods, &services, &networks)?;
    }
    check_addresses(args, &pods, &services)?;
    if let Some(previous) = identity.filter(|it| it.pod_cidr != pods || it.service_cidr != services)
    {
        tracing::warn!(
            previous_pod_cidr = previous.pod_cidr,
            previous_service_cidr = previous.service_cidr,
            "the CIDRs have changed, but existing nodes, Services and other hosts keep the previous ones; \
             to undo this, restart with the previous values"
        );
    }
    Ok(())
}

/// Checks a host that is about to join. The control host has already checked the flags against the role. An older
/// control host sends no preview.
pub(super) fn check_before_join(
    args: &UpArgs,
    dir: &DataDir,
    options: &JoinOptions,
    preview: Option<&JoinPreview>,
) -> anyhow::Result<()> {
    let Some(JoinPreview { pod_cidr: pods, service_cidr: services, .. }) = preview else {
        return Ok(());
    };
    check_ip_families(args, pods, services)?;
    cidrs::validate_fixed(pods, services, &host_networks(args, dir, options, pods))?;
    check_addresses(args, pods, services)
}

fn warn_about_ignored_cidrs(args: &UpArgs, pods: &str, services: &str) {
    if ![UpArgs::DEFAULT_POD_CIDR, pods].contains(&args.pod_cidr.as_str())
        || ![UpArgs::DEFAULT_SERVICE_CIDR, services].contains(&args.service_cidr.as_str())
    {
        tracing::warn!(
            pods,
            services,
            "ignoring --pod-cidr and --service-cidr; using the cluster's CIDRs"
        );
    }
}

/// A cluster keeps the IP families that it was created with, because the ranges assigned to nodes cannot change.
fn check_ip_families(args: &UpArgs, pods: &str, services: &str) -> anyhow::Result<()> {
    let is_dual_stack = cidrs::split(services).1.is_some();
    for (flag, requested, default_value, existing) in [
        ("--pod-cidr", &args.pod_cidr, UpArgs::DEFAULT_POD_CIDR, pods),
        ("--service-cidr", &args.service_cidr, UpArgs::DEFAULT_SERVICE_CIDR, services),
    ] {
        if is_dual_stack && requested != default_value && requested != existing {
            bail!(
                "{flag} {requested}: this dual-stack cluster was created with {existing}, and its nodes \
                     and Services have addresses from that range; omit the flag, or create a new cluster in \
                     another --data-dir"
            );
        }
        if !is_dual_stack && requested.contains(':') {
            bail!(
                "{flag} {requested}: this cluster was created as IPv4-only, and its nodes cannot get a \
                     second range; omit the IPv6 range, or create a new cluster in another --data-dir"
            );
        }
    }
    Ok(())
}

fn check_addresses(args: &UpArgs, pods: &str, services: &str) -> anyhow::Result<()> {
    let has_ipv6_node_ip = args.kubelet.node.node_ip.is_some_and(|it| it.ipv6.is_some());
    if has_ipv6_node_ip && cidrs::split(services).1.is_none() {
        bail!("--node-ip has an IPv6 address, but this cluster is IPv4-only; remove it");
    }
    let pool = args.load_balancer_pool.as_ref();
    pool.map_or(Ok(()), |it| load_balancer_pool::validate(it, pods, services))
}

/// Returns the networks of this host that the CIDRs must not overlap.
fn host_networks(
    args: &UpArgs,
    dir: &DataDir,
    options: &JoinOptions,
    pods: &str,
) -> Vec<AttachedNetwork> {
    if !pod_network::needs_network(options.runtime) {
        return Vec::new();
    }
    let networks = attached::host_networks(&data_dir_id(dir));
    match args.network.unwrap_or_else(|| network_choice::saved_choice(dir)) {
        PodNetwork::BuiltIn => networks,
        // CNI plugins create their own interfaces in the pod CIDR.
        PodNetwork::Cni => cidrs::excluding_pod_cidrs(pods, networks),
    }
}
