//! The flags of `kactor up`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::Args;
use kactor_client::admin_api::settings::Setting;
use kactor_data_dir::kubelet_dir::DEFAULT_DIR;
use kactor_data_dir::network_choice::PodNetwork;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_data_dir::tls_san::{TlsSan, is_dns_name};
use kactor_host::config::ControllerSelection;
use kactor_host::network::nat::Nat;
use kactor_host::network::pod_encryption::PodEncryption;
use kactor_model::components::{BuiltInComponent, DisabledComponents};
use kactor_objects::Quantity;

use super::access::AccessFlags;
use super::backup::SnapshotScheduleArgs;
use super::components::{component_parser, parse_port_range};
use super::kubelet::KubeletArgs;
use super::settings_table::{self, SettingRow, Unset};

/// Headings in `up --help`. The most common flags have no heading and come first.
const NODE_HEADING: &str = "This node";
const CONTROL_HOST_HEADING: &str = "This control host";
const NETWORK_HEADING: &str = "Network";
const CONTROL_PLANE_HEADING: &str = "Control plane";

#[derive(Debug, Clone, Args)]
pub struct UpArgs {
    /// Also run three sample pods and a Service, using an image built from the kactor binary. Without root, they run
    /// in a local cluster. Where no container can run, they are simulated.
    #[arg(long)]
    pub demo: bool,
    /// Join the cluster of this control host instead of creating a new one. `kactor token create` prints the full
    /// command.
    #[arg(long, value_name = "HOST:PORT")]
    pub join: Option<String>,
    /// With --join: the join token.
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<String>,
    /// With --join: a file that holds the join token, which keeps it out of the process list.
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,
    /// With --join: join, leave the host to the systemd service, and exit once it is ready. An unused cluster of the
    /// service is replaced, and the other flags are saved for it. Without that service, kactor stays in the foreground.
    // Not `SetTrue`, which would make it a key of the configuration file.
    #[arg(long = "as-service", action = clap::ArgAction::SetFalse)]
    pub prefers_foreground: bool,
    /// The container runtime. Default: embedded.
    #[arg(long, value_enum)]
    pub runtime: Option<RuntimeKind>,
    /// Directory for state, keys and pods. Default: /var/lib/kactor as root, otherwise ~/.local/share/kactor.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Address for the Kubernetes API (TCP) and for connections from other hosts (UDP). Port 0 selects a free port.
    /// Default: 0.0.0.0:6443.
    #[arg(long, value_name = "IP:PORT")]
    pub listen: Option<SocketAddr>,
    /// Write the kubeconfig to this file instead of merging it into $KUBECONFIG or ~/.kube/config.
    #[arg(long, alias = "write-kubeconfig", value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Name of the Node. Default: the hostname.
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// A YAML file whose keys are the flags of this command; flags override it. Default: $KACTOR_CONFIG_FILE, or
    /// /etc/kactor/config.yaml if it exists.
    #[arg(short, long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Forget a setting that an earlier start saved. A flag applies to one start, unless its help says that it is saved
    /// or stored. Can be repeated.
    #[arg(long, value_name = "SETTING,...", value_delimiter = ',', value_parser = parse_unset)]
    pub unset: Vec<&'static SettingRow>,
    /// Every flag with its value and source. `command_line` fills in this field and the next.
    #[arg(skip)]
    pub settings: Vec<Setting>,
    #[arg(skip)]
    pub config_files: Vec<PathBuf>,
    /// What became of the settings of k3s and of empty values, one line each.
    #[arg(skip)]
    pub config_notes: Vec<String>,

    /// Additional DNS names and IP addresses for the API's certificate. `none` removes them. Can be repeated.
    #[arg(long, value_name = "NAME|IP,...", value_delimiter = ',', help_heading = CONTROL_HOST_HEADING)]
    pub tls_san: Vec<TlsSan>,
    /// Octal mode of the --kubeconfig file, such as 0640. Whoever can read it is a cluster administrator. Without
    /// --kubeconfig, it applies to a copy in /etc/kactor/kubeconfig.yaml.
    #[arg(long, alias = "write-kubeconfig-mode", value_name = "MODE", help_heading = CONTROL_HOST_HEADING)]
    #[arg(value_parser = parse_file_mode)]
    pub kubeconfig_mode: Option<u32>,
    /// Group of that file, by name or ID.
    #[arg(long, alias = "write-kubeconfig-group", value_name = "GROUP", help_heading = CONTROL_HOST_HEADING)]
    pub kubeconfig_group: Option<String>,
    /// Directory of manifests to apply at the start and whenever they change. Objects that a removed manifest created
    /// are deleted.
    #[arg(long, value_name = "DIR", help_heading = CONTROL_HOST_HEADING)]
    pub manifests: Option<PathBuf>,

    /// With --runtime cri: the runtime's socket. Default: unix:///run/containerd/containerd.sock.
    #[arg(long, value_name = "unix://PATH", help_heading = NODE_HEADING)]
    pub cri_endpoint: Option<String>,
    /// With --runtime embedded: the OCI runtime for the RuntimeClass handler NAME. crun, runsc and NVIDIA's runtimes
    /// are found without this flag. Can be repeated.
    #[arg(long, value_name = "NAME=PATH", help_heading = NODE_HEADING)]
    pub runtime_handler: Vec<kactor_embedded::RuntimeHandler>,
    /// With --runtime hollow: the number of nodes to simulate, named NAME, NAME-2 and so on. For scale tests and demos.
    /// Each node needs a /24 of --pod-cidr, so the default range is enough for 256.
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=5000), help_heading = NODE_HEADING)]
    pub hollow_nodes: u32,
    /// With --runtime hollow: a YAML file whose `programs:` list makes simulated containers start slowly, fail or exit,
    /// as in a scenario of `kactor sim`.
    #[arg(long, value_name = "FILE", help_heading = NODE_HEADING)]
    pub hollow_programs: Option<PathBuf>,
    /// Directory of static pod manifests. Each pod runs on this node for as long as its file exists.
    #[arg(long, value_name = "DIR", help_heading = NODE_HEADING)]
    pub pod_manifest_path: Option<PathBuf>,
    /// After a boot without a quorum or a control host, start the pods that this host last ran. Saves them in the data
    /// directory with their Secrets, unencrypted. StatefulSet pods and pods with shared volumes must opt in.
    #[arg(long, help_heading = NODE_HEADING)]
    pub offline_start: bool,
    /// Address for the kubelet API (metrics, stats, logs). Default: the --listen address with port 10250 or, if that is
    /// in use, a free port that is saved for the next start.
    #[arg(long, value_name = "IP:PORT", help_heading = NODE_HEADING)]
    pub kubelet_listen: Option<SocketAddr>,
    /// The kubelet root directory, where CSI drivers and device plugins put their sockets and this node's volumes are
    /// mounted.
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIR, help_heading = NODE_HEADING)]
    pub kubelet_dir: PathBuf,
    /// Directory for new local volumes; existing ones stay where they are. Default: in the data directory.
    #[arg(long, value_name = "DIR", value_parser = parse_local_volume_dir, help_heading = NODE_HEADING)]
    pub local_volume_dir: Option<PathBuf>,
    /// Do not let `kactor upgrade` replace the binary of this host.
    #[arg(long, help_heading = NODE_HEADING)]
    pub no_remote_upgrade: bool,

    /// Pod address range.
    ///
    /// To create a dual-stack cluster, add an IPv6 range after the IPv4 one, here and in --service-cidr:
    /// 10.244.0.0/16,fd00:10:244::/56.
    #[arg(long, alias = "cluster-cidr", value_name = "CIDR[,CIDR]", default_value = Self::DEFAULT_POD_CIDR, help_heading = NETWORK_HEADING)]
    pub pod_cidr: String,
    /// Service address range.
    ///
    /// For a dual-stack cluster: 10.96.0.0/16,fd00:10:96::/112.
    #[arg(long, value_name = "CIDR[,CIDR]", default_value = Self::DEFAULT_SERVICE_CIDR, help_heading = NETWORK_HEADING)]
    pub service_cidr: String,
    /// The cluster's DNS domain. Default: cluster.local.
    #[arg(long, value_name = "DOMAIN", value_parser = parse_cluster_domain, help_heading = NETWORK_HEADING)]
    pub cluster_domain: Option<String>,
    /// The nameserver of this node's pods, such as a node-local cache. Default: the tenth address of --service-cidr.
    #[arg(long, value_name = "IP", help_heading = NETWORK_HEADING)]
    pub cluster_dns: Option<IpAddr>,
    /// Use this file instead of the host's resolv.conf, for cluster DNS and for this node's pods.
    #[arg(long, value_name = "FILE", help_heading = NETWORK_HEADING)]
    pub resolv_conf: Option<PathBuf>,
    /// Addresses for Services of type LoadBalancer: unused addresses in the nodes' network.
    ///
    /// A comma-separated list of IPv4 or IPv6 CIDRs or ranges. `none` removes the pool.
    /// Without a pool, these Services use the nodes' addresses. `elsewhere` leaves them to another controller, such as
    /// MetalLB.
    #[arg(long, value_name = "CIDR|RANGE,...", help_heading = NETWORK_HEADING)]
    pub load_balancer_pool: Option<String>,
    /// The pod network implementation: kactor's built-in one (`own`) or CNI plugins. Default: own.
    #[arg(long, value_enum, help_heading = NETWORK_HEADING)]
    pub network: Option<PodNetwork>,
    /// Encrypt pod traffic between hosts (8473/udp). Default: the cluster's setting, at first off.
    #[arg(long, value_enum, value_name = "on|off", help_heading = NETWORK_HEADING)]
    pub pod_encryption: Option<PodEncryption>,
    /// How other hosts reach this host through a NAT: `outbound` for a worker with no open port, or the public IPv4
    /// address that is forwarded to this host. Requires --pod-encryption on. Default: off.
    #[arg(long, value_name = "outbound|IP|off", help_heading = NETWORK_HEADING)]
    pub nat: Option<Nat>,
    /// Also serve the API on this port of 127.0.0.1, as k3s does on 6444. 0 turns that off.
    #[arg(long, value_name = "PORT", default_value = "0", help_heading = NETWORK_HEADING)]
    pub local_api_port: u16,
    /// HTTP port for Ingresses and Gateways, on the --listen address. Opened when the first one is created.
    #[arg(long, value_name = "PORT", default_value = "80", help_heading = NETWORK_HEADING)]
    pub ingress_http_port: u16,
    /// HTTPS port for Ingresses and Gateways.
    #[arg(long, value_name = "PORT", default_value = "443", help_heading = NETWORK_HEADING)]
    pub ingress_https_port: u16,
    /// Memory limit of the Ingress proxy's process, which is restarted if it needs more.
    #[arg(long, value_name = "SIZE", default_value = "2Gi", help_heading = NETWORK_HEADING)]
    #[arg(value_parser = parse_memory_limit)]
    pub ingress_memory_limit: u64,
    /// Also serve the Ingresses of these classes, such as `nginx`.
    #[arg(long, value_name = "CLASS,...", value_delimiter = ',', help_heading = NETWORK_HEADING)]
    pub ingress_class: Vec<String>,
    /// Current address of another host in this cluster. Use it after the addresses of all hosts have changed.
    ///
    /// Needs no token. A name is resolved again while a control host is missing. Can be repeated.
    #[arg(long, value_name = "HOST:PORT", help_heading = NETWORK_HEADING)]
    pub peer: Vec<String>,

    /// Disable built-in components so that you can run your own. Pass service-proxy, dns and network-policy to every
    /// host that should not run them, including workers.
    #[arg(long, value_name = "COMPONENT,...", value_delimiter = ',', help_heading = CONTROL_PLANE_HEADING)]
    #[arg(value_parser = component_parser())]
    pub disable: Vec<BuiltInComponent>,
    /// Run only the API, for tests: no node, no scheduler, no ingress, and no controllers except those in
    /// --controllers.
    #[arg(long, help_heading = CONTROL_PLANE_HEADING)]
    pub api_only: bool,
    /// The controllers to run, named as in kube-controller-manager. NAME enables one, -NAME disables it, and `*`
    /// enables the rest. Default: `*`, or none with --api-only.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', help_heading = CONTROL_PLANE_HEADING)]
    #[arg(allow_hyphen_values = true, value_parser = parse_controller)]
    pub controllers: Vec<String>,
    /// The ports that Services may use as node ports.
    #[arg(long, value_name = "FIRST-LAST", default_value = "30000-32767", help_heading = CONTROL_PLANE_HEADING)]
    #[arg(value_parser = parse_port_range)]
    pub service_node_port_range: RangeInclusive<u16>,
    /// Scheduler configuration: a KubeSchedulerConfiguration (kubescheduler.config.k8s.io/v1).
    #[arg(long, value_name = "FILE", help_heading = CONTROL_PLANE_HEADING)]
    pub scheduler_config: Option<PathBuf>,

    #[command(flatten)]
    pub snapshots: SnapshotScheduleArgs,

    #[command(flatten)]
    pub volume_backups: super::volume_backup::VolumeBackupFlags,

    #[command(flatten, next_help_heading = "Authentication, authorization and audit")]
    pub access: AccessFlags,

    #[command(flatten, next_help_heading = "HTTPS certificates")]
    pub acme: super::acme::AcmeFlags,

    #[command(flatten, next_help_heading = "Failover")]
    pub failover: super::failover::FailoverFlags,

    #[command(flatten, next_help_heading = "History")]
    pub history: super::history::HistoryFlags,

    #[command(flatten, next_help_heading = "Image registries")]
    pub images: super::images::ImageFlags,

    #[command(flatten, next_help_heading = "Logs and traces")]
    pub monitoring: super::monitoring::MonitoringFlags,

    // Must be last: a flattened group's heading also applies to the arguments after it.
    #[command(
        flatten,
        next_help_heading = "Eviction, image GC and container logs (same flags as the kubelet)"
    )]
    pub kubelet: KubeletArgs,
}

/// The path goes into PVs, where it must mean the same for as long as they exist.
fn parse_local_volume_dir(text: &str) -> anyhow::Result<PathBuf> {
    let dir: PathBuf = std::path::Path::new(text).components().collect();
    anyhow::ensure!(
        dir.is_absolute() && dir.parent().is_some() && !text.split('/').any(|it| it == ".."),
        "expected an absolute path below / without `..`"
    );
    anyhow::ensure!(
        !kactor_model::volume_paths::is_reserved_dir(&dir),
        "this path stands for the data directory's own volumes; choose another, or omit the flag"
    );
    Ok(dir)
}

impl UpArgs {
    pub const DEFAULT_LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 6443);
    pub const DEFAULT_POD_CIDR: &str = "10.244.0.0/16";
    pub const DEFAULT_SERVICE_CIDR: &str = "10.96.0.0/16";

    pub fn unsets(&self, setting: &str) -> bool {
        self.unset.iter().any(|it| it.name == setting)
    }

    pub fn disabled(&self) -> DisabledComponents {
        self.disable.iter().copied().collect()
    }

    pub fn controller_selection(&self) -> ControllerSelection {
        if self.controllers.is_empty() && !self.api_only {
            return ControllerSelection::default();
        }
        let mut selection =
            ControllerSelection::parse(&self.controllers).expect("clap has checked each item");
        selection.omits_scheduler = self.api_only;
        selection
    }
}

fn parse_unset(name: &str) -> Result<&'static SettingRow, String> {
    let row = settings_table::find(name)
        .ok_or("expected a setting that `kactor config` lists, such as node-ip")?;
    match row.unset {
        Unset::Omit | Unset::Reset(_) | Unset::Forget => Ok(row),
        Unset::Command(command) => Err(format!("omit the setting, and run `{command}`")),
        Unset::Never(reason) => Err(format!("it cannot be unset, because {reason}")),
    }
}

fn parse_controller(text: &str) -> anyhow::Result<String> {
    ControllerSelection::parse(&[text.to_owned()])?;
    Ok(text.to_owned())
}

/// The limit leaves room in a DNS name for `SERVICE.NAMESPACE.svc.`.
fn parse_cluster_domain(text: &str) -> anyhow::Result<String> {
    let domain = text.strip_suffix('.').unwrap_or(text);
    anyhow::ensure!(
        is_dns_name(domain) && domain.len() <= 120,
        "expected a lowercase DNS name of at most 120 characters, such as cluster.local"
    );
    Ok(domain.to_owned())
}

fn parse_file_mode(text: &str) -> Result<u32, &'static str> {
    let mode = u32::from_str_radix(text.trim_start_matches("0o"), 8).ok();
    mode.filter(|it| *it <= 0o777 && it & 0o400 != 0)
        .ok_or("expected an octal mode that lets the owner read, such as 0640")
}

fn parse_memory_limit(text: &str) -> Result<u64, &'static str> {
    let bytes = text.parse::<Quantity>().ok().and_then(|it| u64::try_from(it.value()).ok());
    bytes.filter(|it| *it >= 128 << 20).ok_or("expected a size of at least 128Mi, such as 2Gi")
}
