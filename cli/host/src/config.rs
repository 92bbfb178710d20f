//! The configuration that a host runs with, and the settings that are the same in every cluster.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use kactor_agent::kubelet_config::KubeletConfig;
use kactor_agent::shutdown::ShutdownPeriods;
use kactor_agent::start::NodeBackends;
use kactor_backups::config::VolumeBackupConfig;
use kactor_client::admin_api::settings::Setting;
use kactor_client::admin_api::status::HostSummary;
use kactor_control::cidrs;
use kactor_dataplane::DataplaneConfig;
use kactor_model::components::BuiltInComponent;

use crate::network::pod_network::needs_network;

pub use kactor_controllers::selection::ControllerSelection;
use kactor_data_dir::DataDir;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::network_choice::PodNetwork;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_data_dir::saved_settings::SavedSettings;
use kactor_model::components::DisabledComponents;
use kactor_runtime::LocalDelivery;
use kactor_runtime::env::Env;
use kactor_transport::{PeerHints, ProvedAddress};

use crate::network::nat::Nat;
use crate::network::node_address::NodeAddress;
use crate::network::node_ip::{self, NodeIp};
use crate::network::pod_encryption::PodEncryption;
use kactor_access::AccessConfig;

/// In debug builds, every message that could cross hosts is round-tripped through the codec.
pub(crate) const LOCAL_DELIVERY: LocalDelivery =
    if cfg!(debug_assertions) { LocalDelivery::Serialized } else { LocalDelivery::ByValue };

/// Creates the backends of the hollow node with this name. The binary provides it, because the code that scripts pods
/// belongs to the simulator, which this crate must not depend on.
pub type ScriptedBackends = Arc<dyn Fn(&Env, &str) -> NodeBackends + Send + Sync>;

/// The configuration that this host runs with.
#[derive(Clone)]
pub struct HostConfig {
    pub dir: DataDir,
    pub listen: SocketAddr,
    /// The value of `--kubelet-listen`.
    pub kubelet_listen: Option<SocketAddr>,
    /// The kubelet root directory, as used by CSI drivers.
    pub kubelet_dir: PathBuf,
    /// Where new local volumes go, if not in the data directory.
    pub local_volume_dir: Option<PathBuf>,
    pub node_name: String,
    pub node_ip: Option<NodeIp>,
    /// The cluster domain and the extra SANs of the API server's certificate.
    pub saved: SavedSettings,
    /// The directory of manifests to apply.
    pub manifests_dir: Option<PathBuf>,
    /// Every flag with its value and source, for reporting.
    pub settings: Vec<Setting>,
    pub runtime: RuntimeKind,
    /// The value of `--cri-endpoint`.
    pub cri_endpoint: Option<String>,
    pub runtime_handlers: Vec<kactor_embedded::RuntimeHandler>,
    /// The value of `--network`.
    pub network: Option<PodNetwork>,
    pub pod_encryption: Option<PodEncryption>,
    pub nat: Nat,
    /// Number of nodes on this host; more than one only with the hollow runtime.
    pub n_nodes: u32,
    /// `None` without `--hollow-programs`.
    pub scripted_backends: Option<ScriptedBackends>,
    /// Each is an IPv4 CIDR, followed by a comma and an IPv6 CIDR in a dual-stack cluster.
    pub pod_cidr: String,
    pub service_cidr: String,
    pub node_ports: RangeInclusive<u16>,
    /// The value of `--disable`.
    pub disabled: DisabledComponents,
    /// From `--controllers` and `--api-only`.
    pub controllers: ControllerSelection,
    /// The nameserver of this node's pods, if it is not the tenth address of the Service CIDR.
    pub cluster_dns: Option<IpAddr>,
    /// The file that replaces the host's `resolv.conf` for pods and cluster DNS.
    pub resolv_conf: Option<PathBuf>,
    /// The load balancer address pool to store in the cluster.
    pub load_balancer_pool: Option<String>,
    /// Where Ingresses and Gateways are served; `None` leaves them to another controller.
    pub ingress: Option<kactor_ingress::IngressPorts>,
    /// The memory limit of the Ingress proxy's process.
    pub ingress_memory_bytes: u64,
    /// Other controllers' IngressClasses that the built-in Ingress controller also serves.
    pub ingress_classes: Vec<String>,
    /// `None` without `--acme-email`.
    pub acme: Option<kactor_ingress::AcmeSettings>,
    /// Authentication, authorization and audit.
    pub access: AccessConfig,
    pub disable_snapshots: bool,
    /// `None` selects the default directory.
    pub snapshot_dir: Option<PathBuf>,
    /// Its flags include those of snapshots.
    pub volume_backups: VolumeBackupConfig,
    /// `None` if the history of objects is disabled.
    pub history: Option<kactor_history::Limits>,
    /// How long a node may be silent before it is marked Unknown; `None` means Kubernetes' default.
    pub node_grace_period: Option<std::time::Duration>,
    /// The scheduler configuration file.
    pub scheduler_config_file: Option<PathBuf>,
    /// The kubelet settings of this host's nodes.
    pub kubelet_config: Arc<KubeletConfig>,
    /// Registries and their credentials.
    pub images: kactor_registries::ImageOptions,
    /// The static pod manifest directory.
    pub static_pod_dir: Option<PathBuf>,
    /// The value of `--offline-start`.
    pub offline_start: bool,
    /// Why these settings do not allow this host to be a worker.
    pub worker_unsupported_reason: Option<String>,
    /// What this host saved about its cluster when it last ran or when it joined.
    pub identity: Option<HostIdentity>,
}

impl HostConfig {
    pub(crate) fn dataplane(&self) -> DataplaneConfig<'_> {
        DataplaneConfig {
            dir: &self.dir,
            has_containers: needs_network(self.runtime),
            serves_dns: !self.disabled.contains(BuiltInComponent::Dns),
            serves_ingress: self.ingress.is_some(),
            ingress_memory_bytes: self.ingress_memory_bytes,
            resolv_conf: self.resolv_conf.as_deref(),
        }
    }

    pub(crate) fn hollow_backends(&self, env: &Env) -> NodeBackends {
        match &self.scripted_backends {
            Some(create) => create(env, &self.node_name),
            None => NodeBackends::hollow(env),
        }
    }

    /// The grace periods for pods at a host shutdown; `None` if they are disabled or there is nothing to stop.
    pub fn shutdown_periods(&self) -> Option<ShutdownPeriods> {
        self.kubelet_config.shutdown.clone().filter(|periods| match self.runtime {
            RuntimeKind::None => false,
            RuntimeKind::Hollow => *periods != ShutdownPeriods::Default,
            RuntimeKind::Embedded | RuntimeKind::Docker | RuntimeKind::Cri => true,
        })
    }

    pub(crate) fn node_address(&self) -> NodeAddress {
        NodeAddress {
            flag: self.node_ip.map_or(self.listen.ip(), |it| it.ipv4.into()),
            joined_from: self.identity.as_ref().and_then(|it| it.joined_from),
        }
    }

    /// The address from which the advertised address is derived. If it is a wildcard, the advertised IP is detected.
    pub(crate) fn preferred_address(&self) -> SocketAddr {
        node_ip::narrow_wildcard(self.listen, self.node_ip)
    }

    /// The ports that no Service may take from the hosts as a node port.
    pub(crate) fn reserved_ports(&self) -> Vec<u16> {
        // SSH, pod traffic between hosts, the kubelet API, cluster DNS and the health check of the Service rules.
        let mut ports = vec![22, 8472, 8473, 10_250, 10_253, 10_256, self.listen.port()];
        ports.extend(self.kubelet_listen.map(|it| it.port()));
        ports.extend(self.ingress.iter().flat_map(|it| [it.http, it.https]));
        ports
    }

    pub fn is_dual_stack(&self) -> bool {
        cidrs::split(&self.service_cidr).1.is_some()
    }

    /// The addresses and names of other hosts given with `--peer` or `--join`.
    pub(crate) fn peers(&self) -> PeerHints {
        let Some(it) = &self.identity else { return PeerHints::default() };
        PeerHints { addresses: it.peers.clone(), names: it.peer_names.clone() }
    }

    pub(crate) fn proved_address(&self) -> Option<ProvedAddress> {
        self.identity.as_ref()?.joined_through.clone()
    }

    /// Returns the configuration of an additional node on the same host, such as `myhost-2`.
    pub(crate) fn for_extra_node(&self, index: u32) -> Self {
        Self { node_name: format!("{}-{index}", self.node_name), ..self.clone() }
    }
}

pub(crate) fn config_summary(config: &HostConfig) -> HostSummary {
    HostSummary {
        node: config.node_name.clone(),
        data_dir: config.dir.root().display().to_string(),
        listen: config.listen.to_string(),
        runtime: format!("{:?}", config.runtime).to_lowercase(),
        pod_cidr: config.pod_cidr.clone(),
        service_cidr: config.service_cidr.clone(),
        delivery: local_delivery_name(LOCAL_DELIVERY).to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        settings: config.settings.clone(),
    }
}

/// The name that `kactor status` reports. It is part of the `-o json` output and must not change.
fn local_delivery_name(delivery: LocalDelivery) -> &'static str {
    match delivery {
        LocalDelivery::ByValue => "moved",
        LocalDelivery::Serialized => "encoded",
    }
}
