//! Starts a node on this host: its session with the control plane, its agent, and the exec and log streams between
//! them.
//!
//! The session is with this host's own control plane (`start_local_node`), or with any available control host
//! (`worker.rs`).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use kactor_agent::downward::NodeValues;
use kactor_agent::eviction_resource::EvictionResource;
use kactor_agent::host_addresses::HostAddresses;
use kactor_agent::node_object::{self, MachineInfo};
use kactor_agent::offline::OfflineStart;
use kactor_agent::ports::{HostStatsProvider, SessionClient, StaticPodSource};
use kactor_agent::qos_cgroups::QosCgroups;
use kactor_agent::start::{AGENT, NodeActors, NodeBackends, NodeSetup, actor_name};
use kactor_agent::streams_actor::StreamRoutes;
use kactor_agent::thresholds::{disk_ladder, hard_threshold};
use kactor_agent::{NodeConfig, TokenCache};
use kactor_backups::fence::HostFence;
use kactor_backups::freezer::PodFreezer;
use kactor_backups::pods::HostPods;
use kactor_backups::service::VolumeBackups;
use kactor_data_dir::data_dir_id;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_json::Value;
use kactor_kubelet::Kubelet;
use kactor_kubelet::host_stats::ProcfsStats;
use kactor_local_session::UnconnectedNode;
use kactor_model::components::BuiltInComponent;
use kactor_mounts::volume_disk::HostDisk;
use kactor_protocol::ActorName;
use kactor_protocol::inspection::{InspectionQuery, InspectionReply};
use kactor_runtime::ActorSystem;
use kactor_transport::HostDirectory;
use kactor_volume_owner::VolumeOwner;
use kactor_volume_owner::ports::{LadderFn, OwnerSetup};

use super::copy_hold::CopyHold;
use super::manifests::ManifestDir;
use super::{host_logs, kubelet, offline};
use crate::config::HostConfig;
use crate::host_facts;

/// Whether a node is the host's primary node or an additional hollow node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NodeKind {
    Primary,
    Extra,
}

/// What a node needs to know about its host in order to start.
#[derive(Clone, Copy)]
pub struct NodeStartContext<'a> {
    pub system: &'a ActorSystem,
    pub config: &'a HostConfig,
    pub directory: &'a HostDirectory,
    pub addresses: &'a [IpAddr],
    /// The address of the kubelet API.
    pub kubelet: SocketAddr,
    pub kind: NodeKind,
}

impl NodeStartContext<'_> {
    /// The suffix for the node's actor names; the primary node has none.
    fn actor_suffix(&self) -> Option<String> {
        (self.kind == NodeKind::Extra).then(|| self.config.node_name.clone())
    }
}

/// Starts a node whose session will be with this host. The control plane need not run yet.
pub fn start_local_node(
    context: &NodeStartContext<'_>,
    dependencies: NodeBackends,
) -> anyhow::Result<UnconnectedNode<Kubelet>> {
    UnconnectedNode::start(context.system, |session, routes| {
        let started = start_node(context, session, routes, dependencies)?;
        Ok((started.actors, started.kubelet))
    })
}

/// A node's actors, and its kubelet.
pub struct StartedNode {
    pub kubelet: Kubelet,
    pub actors: NodeActors,
    /// `None` with simulated pods.
    pub backups: Option<Arc<VolumeBackups>>,
    pub offline: Option<Arc<OfflineStart>>,
}

/// Starts a node that uses `session`, which may be local or remote.
pub fn start_node(
    context: &NodeStartContext<'_>,
    session: Arc<dyn SessionClient>,
    routes: StreamRoutes,
    dependencies: NodeBackends,
) -> anyhow::Result<StartedNode> {
    let NodeStartContext { system, config, addresses, kubelet, .. } = *context;
    let version = dependencies.driver.version();
    let (dir, node_address) = (config.dir.root(), config.node_address());
    let mut machine_info =
        host_facts::read_machine_info(&config.node_name, &version, addresses, dir, kubelet);
    let (is_dual_stack, ipv6) = (config.is_dual_stack(), config.node_ip.and_then(|it| it.ipv6));
    let add_ip_families = move |addresses: Vec<String>| match (is_dual_stack, ipv6) {
        (false, _) => addresses,
        (true, None) => host_facts::with_ipv6(addresses),
        (true, Some(ipv6)) => [addresses, vec![ipv6.to_string()]].concat(),
    };
    machine_info.addresses = add_ip_families(machine_info.addresses);
    if let Some(network) = &dependencies.host_network {
        network.set_cluster_cidr(&config.pod_cidr);
    }
    let serves_dns = dependencies.pod_network.cluster_dns().is_some()
        && !config.disabled.contains(BuiltInComponent::Dns);
    let eviction_memory_bytes = hard_threshold(
        &config.kubelet_config.thresholds,
        EvictionResource::Memory,
        machine_info.memory_bytes,
    );
    let cpus = config.kubelet_config.n_cpus().unwrap_or(machine_info.cpus);
    let machine_info = Arc::new(MachineInfo {
        cpus,
        serves_dns,
        tests_paths: dependencies.pod_network.tests_paths(),
        eviction_memory_bytes: Some(eviction_memory_bytes),
        ..machine_info
    });
    let mut agent_deps = dependencies.agent_dependencies(
        system.env(),
        session.clone(),
        node_config(context, &machine_info),
    );
    agent_deps.addresses = HostAddresses::new(machine_info.addresses.clone(), move || {
        add_ip_families(host_facts::current_addresses(node_address.preferred_ip()))
    });
    let stats: Arc<dyn HostStatsProvider> = Arc::new(ProcfsStats::new(dir));
    agent_deps.stats_provider = (!dependencies.driver.is_ephemeral()).then_some(stats); // Simulated pods use no resources.
    agent_deps.kubelet_config = config.kubelet_config.clone();
    if !dependencies.driver.is_ephemeral() {
        agent_deps.node_credentials =
            Some(config.images.node_credentials(system.env(), &config.kubelet_dir)?);
        if machine_info.swap_bytes > 0 {
            warn_about_swap(config.runtime);
        }
        let node_id = data_dir_id(&config.dir);
        let reserved = config.kubelet_config.node.system_reserved.memory_bytes;
        let memory_bytes = machine_info.memory_bytes.saturating_sub(reserved);
        let unreserved = MachineInfo { memory_bytes, ..(*machine_info).clone() };
        let cgroup_driver = dependencies.driver.cgroup_driver();
        agent_deps.qos_cgroups =
            QosCgroups::detect(&node_id, cgroup_driver, &unreserved).map(Arc::new);
        host_logs::start(system.env(), &config.dir, config.kubelet_config.host_log_dir.as_deref());
    }
    let offline = offline::open(config);
    agent_deps.offline.clone_from(&offline);
    if context.kind == NodeKind::Extra && agent_deps.offline.is_none() {
        // A hollow node writes no volumes, and a token would be a twentieth of its pod's memory.
        agent_deps.tokens = Arc::new(TokenCache::without_text());
    }
    let manifest_dir = config.static_pod_dir.clone();
    agent_deps.static_pod_source =
        manifest_dir.map(|it| -> Arc<dyn StaticPodSource> { Arc::new(ManifestDir(it)) });
    let name = actor_name(AGENT, context.actor_suffix().as_deref());
    let mut backups = None;
    if !dependencies.driver.is_ephemeral() {
        let hold = CopyHold::start(system.env(), &config.dir);
        let (owner, backend) =
            start_volume_owner(context, &dependencies, session.clone(), hold.clone())?;
        agent_deps.volume_owner = Some(hold.guard(owner));
        backups = Some(backend);
    }
    let kubelet = kubelet::new_kubelet(
        (system, &name),
        &config.dir,
        &agent_deps,
        &dependencies.dialer,
        kubelet,
    );
    // A host can have thousands of additional hollow nodes, and each would hold a copy.
    if !matches!(context.kind, NodeKind::Extra) {
        kubelet.set_flags(kactor_client::admin_api::settings::public_flags(&config.settings));
    }
    let setup = NodeSetup {
        name_suffix: context.actor_suffix(),
        deps: agent_deps,
        machine_info,
        network: dependencies.network,
        dialer: dependencies.dialer,
        kubelet: Arc::new(kubelet.clone()),
        session,
        routes,
    };
    let actors = kactor_agent::start::start_node(system, setup)?;
    Ok(StartedNode { kubelet, actors, backups, offline })
}

fn start_volume_owner(
    context: &NodeStartContext<'_>,
    node: &NodeBackends,
    session: Arc<dyn SessionClient>,
    hold: CopyHold,
) -> anyhow::Result<(Arc<VolumeOwner>, Arc<VolumeBackups>)> {
    let (env, config, driver) = (context.system.env(), context.config, node.driver.clone());
    let kubelet_config = config.kubelet_config.clone();
    let ladder: LadderFn = Arc::new(move |disk| disk_ladder(&kubelet_config.thresholds, disk));
    let (freezer, fence_hold) = (PodFreezer::new(env, driver.clone(), &config.dir), hold.clone());
    let fence = HostFence::new(
        env,
        driver.clone(),
        freezer.clone(),
        &config.dir,
        Box::new(move || fence_hold.reason()),
    );
    let (disk, directory) =
        (Arc::new(HostDisk { root: config.dir.kubelet() }), context.directory.clone());
    let backups = VolumeBackups::new(
        env,
        (config.node_name.as_str(), &config.dir),
        &config.volume_backups,
        freezer,
        session.clone(),
        Box::new(move || hold.reason()),
    );
    let setup = OwnerSetup {
        host: config.node_name.clone(),
        root: config.dir.kubelet(),
        volumes_dir: node.volumes.local_volumes_dir(),
        trash_retention: config.kubelet_config.volume_trash_retention,
        ladder,
        disk: disk.clone(),
        backups: backups.clone(),
        pods: Arc::new(HostPods {
            env: env.clone(),
            driver,
            kubelet_dir: node.volumes.kubelet_dir(),
        }),
        control_plane: session,
        mirror: disk,
        fence: Arc::new(fence),
        set_partners: Arc::new(move |it| directory.set_partners(it)),
    };
    let owner = VolumeOwner::start(context.system, setup)?;
    backups.start(owner.clone());
    Ok((owner, backups))
}

/// Whether the agent has registered since this start. The Node object alone may be stale from an earlier run.
pub async fn is_registered(system: &ActorSystem) -> bool {
    let Ok(actor) = ActorName::new(AGENT) else { return false };
    let reply = system.query(InspectionQuery::Inspect { actor }).await;
    let InspectionReply::Inspect { report } = reply else { return false };
    let state = report.state.and_then(|it| serde_json::from_str::<Value>(&it).ok());
    state.is_some_and(|it| it["registered"] == true)
}

/// Whether a serialized Node has the condition Ready=True.
pub fn is_node_ready(node: &[u8]) -> bool {
    let node: Value = serde_json::from_slice(node).unwrap_or_default();
    let conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    conditions.into_iter().any(|it| it["type"] == "Ready" && it["status"] == "True")
}

/// Whether the Node of a running host has no result of its start yet: it is missing, has not reported since it was
/// unreachable, or waits for its pod CIDR. Any other reason to be NotReady needs an administrator.
pub(crate) fn is_node_starting(node: &Value) -> bool {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|it| it["type"] == "Ready").is_none_or(|it| {
        it["status"] == "Unknown" || it["reason"] == kactor_model::hosts::STARTING_REASON
    })
}

/// Logs where the node cannot keep pods' memory out of the host's swap space.
fn warn_about_swap(runtime: RuntimeKind) {
    if kactor_drivers::features::kernel_version() < (6, 4) {
        tracing::warn!(
            "Secrets and memory-backed volumes may be written to swap; preventing that requires Linux 6.4"
        );
    }
    if runtime == RuntimeKind::Docker {
        tracing::warn!(
            "Docker cannot limit the swap usage of containers that have no memory limit"
        );
    }
}

fn node_config(context: &NodeStartContext<'_>, machine_info: &MachineInfo) -> NodeConfig {
    let config = context.config;
    let pod_logs = match context.kind {
        NodeKind::Primary => config.dir.pod_logs(),
        // A separate directory, because a node removes the logs of pods that it does not know.
        NodeKind::Extra => config.dir.extra_node_pod_logs(&config.node_name),
    };
    let (options, n_reserved_cpus) =
        (&config.kubelet_config.node, config.kubelet_config.n_reserved_cpus());
    let memory = node_object::allocatable_memory_bytes(machine_info);
    let memory = memory.saturating_sub(options.system_reserved.memory_bytes);
    let storage = machine_info.disk_bytes.saturating_sub(options.system_reserved.storage_bytes);
    NodeConfig {
        node_name: config.node_name.clone(),
        cluster_domain: config.saved.cluster_domain.clone(),
        pod_logs_dir: pod_logs,
        host_resolver: host_facts::host_resolver(),
        node_values: NodeValues {
            node_name: config.node_name.clone(),
            host_addresses: machine_info.addresses.clone(),
            pod_addresses: Vec::new(),
            allocatable_cpu_milli: options
                .allocatable_cpu_milli(machine_info.cpus, n_reserved_cpus),
            allocatable_memory_bytes: i64::try_from(memory).unwrap_or(i64::MAX),
            allocatable_storage_bytes: i64::try_from(storage).unwrap_or(i64::MAX),
        },
        memory_bytes: machine_info.memory_bytes,
    }
}
