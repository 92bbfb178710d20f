//! The flags of `kactor up`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::access_flags::AccessFlags;
use crate::care::CareArgs;
use crate::pod_encryption::PodEncryption;
use crate::pod_network::PodNetwork;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Runtime {
    /// Real containers, without a daemon. Needs root.
    Embedded,
    /// Containers of the Docker Engine of this machine (DOCKER_HOST, else /var/run/docker.sock). Needs root.
    Docker,
    /// Containers of containerd or another runtime of this machine that speaks CRI (--cri-endpoint). Needs root.
    Cri,
    /// Pods that pretend to run: for tests, demos, scale. Needs no root.
    Hollow,
    /// A control plane without a node. Needs no root.
    None,
}

/// What `up` starts unless it is told not to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// The controller of Ingresses and of the Gateway API.
    Ingress,
}

/// Headings of `up --help`. What most people need stands before them, under none.
const THIS_NODE: &str = "This node";
const NETWORK: &str = "Network";
const CONTROL_PLANE: &str = "Control plane (the same on each control host)";

#[derive(Debug, Clone, Args)]
pub struct UpArgs {
    /// Also run three small pods and a service before them (cli/examples/hello.yaml), from an image made of kactor itself.
    #[arg(long)]
    pub demo: bool,
    /// Join the cluster of this control host, instead of beginning one. `kactor token create` prints the whole line.
    #[arg(long, value_name = "HOST:PORT")]
    pub join: Option<String>,
    /// With --join: what lets this host in.
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<String>,
    /// What runs pods. Default: embedded.
    #[arg(long, value_enum)]
    pub runtime: Option<Runtime>,
    /// Where state, keys and pods live. Default: /var/lib/kactor as root, else ~/.local/share/kactor.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Where the Kubernetes API is served (TCP), and where other hosts come in (UDP). Default: 0.0.0.0:6443.
    #[arg(long, value_name = "IP:PORT")]
    pub listen: Option<SocketAddr>,
    /// Write the kubeconfig only there, instead of merging it into $KUBECONFIG or ~/.kube/config.
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// The Node's name. Default: the host's name.
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,

    /// With --runtime cri: the runtime's socket. Default: unix:///run/containerd/containerd.sock. It is kept for later starts.
    #[arg(long, value_name = "unix://PATH", help_heading = THIS_NODE)]
    pub cri_endpoint: Option<String>,
    /// With --runtime hollow: so many nodes, NAME, NAME-2 and so on. For scale tests and demos.
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=250), help_heading = THIS_NODE)]
    pub hollow_nodes: u32,
    /// A folder of manifests whose pods run on this node alone, as long as their files stand there.
    #[arg(long, value_name = "DIR", help_heading = THIS_NODE)]
    pub pod_manifest_path: Option<PathBuf>,
    /// Where the kubelet's API (metrics, stats, logs) is served. Default: --listen's address, port 10250 or, where that
    /// is taken, a free one that is kept for the next start.
    #[arg(long, value_name = "IP:PORT", help_heading = THIS_NODE)]
    pub kubelet_listen: Option<SocketAddr>,
    /// Where drivers of storage (CSI) and of devices have their sockets, and this node's volumes are mounted, as on other Kubernetes nodes.
    #[arg(long, value_name = "DIR", default_value = crate::kubelet_folder::USUAL, help_heading = THIS_NODE)]
    pub kubelet_dir: PathBuf,

    /// Addresses of pods.
    ///
    /// A dual-stack cluster is made with an IPv6 network behind the IPv4 one, here and in --service-cidr:
    /// 10.244.0.0/16,fd00:10:244::/56. Its later starts need neither flag.
    #[arg(long, value_name = "CIDR[,CIDR]", default_value = Self::POD_CIDR, help_heading = NETWORK)]
    pub pod_cidr: String,
    /// Addresses of services.
    ///
    /// Of a dual-stack cluster: 10.96.0.0/16,fd00:10:96::/112.
    #[arg(long, value_name = "CIDR[,CIDR]", default_value = Self::SERVICE_CIDR, help_heading = NETWORK)]
    pub service_cidr: String,
    /// Addresses of services of type LoadBalancer: free ones of the network that the nodes are in.
    ///
    /// Networks or ranges of either family, with commas between them. The cluster keeps them; `none` takes them back. Without any,
    /// such services have the nodes' addresses. `elsewhere` leaves such services to another controller, such as MetalLB.
    #[arg(long, value_name = "CIDR|RANGE,...", help_heading = NETWORK)]
    pub load_balancer_pool: Option<String>,
    /// What connects pods; it is kept for later starts. All hosts of a cluster take the same. Default: own.
    #[arg(long, value_enum, help_heading = NETWORK)]
    pub network: Option<PodNetwork>,
    /// Encrypt what pods of different hosts say to each other (8473/udp); it is kept for later starts. All hosts of a cluster take
    /// the same. Default: off.
    #[arg(long, value_enum, value_name = "on|off", help_heading = NETWORK)]
    pub pod_encryption: Option<PodEncryption>,
    /// Where Ingresses and Gateways are served in clear, at --listen's address. Opened with the first of them.
    #[arg(long, value_name = "PORT", default_value = "80", help_heading = NETWORK)]
    pub ingress_http_port: u16,
    /// The same for HTTPS.
    #[arg(long, value_name = "PORT", default_value = "443", help_heading = NETWORK)]
    pub ingress_https_port: u16,
    /// Where another host of this one's cluster is now, when all of them have new addresses.
    ///
    /// No token is needed, and it is kept for later starts. May be given several times.
    #[arg(long, value_name = "HOST:PORT", help_heading = NETWORK)]
    pub peer: Vec<String>,

    /// Leave a part out, to bring your own: `ingress` is the controller of Ingresses and of the Gateway API.
    #[arg(long, value_enum, value_name = "PART,...", value_delimiter = ',', help_heading = CONTROL_PLANE)]
    pub disable: Vec<Part>,
    /// How pods are placed: a KubeSchedulerConfiguration of kubescheduler.config.k8s.io/v1.
    #[arg(long, value_name = "FILE", help_heading = CONTROL_PLANE)]
    pub scheduler_config: Option<PathBuf>,

    #[command(flatten, next_help_heading = "Access and audit (the same on each control host)")]
    pub access: AccessFlags,

    // Last: a flattened group's heading also holds for what follows it.
    #[command(flatten, next_help_heading = "Memory and disk of this node (as for a kubelet)")]
    pub care: CareArgs,
}

impl UpArgs {
    pub const LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 6443);
    pub const POD_CIDR: &str = "10.244.0.0/16";
    pub const SERVICE_CIDR: &str = "10.96.0.0/16";
}
