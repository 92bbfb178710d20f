//! The subcommands of `kactor cluster`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use kactor_local::spec::{ClusterName, HostMount, NODES_MAX, PublishedPort, parse_registry};

use super::OutputFormat;
use super::seconds::parse_seconds;

pub const DEFAULT_NAME: &str = "local";
pub const TIMEOUT_SECONDS: u64 = 120;

#[derive(Debug, Clone, Subcommand)]
pub enum ClusterCommand {
    /// Create a cluster, wait until its nodes are Ready, and make it kubectl's current context.
    #[command(
        after_help = "Examples:\n  kactor cluster create\n  kactor cluster create dev --nodes 3 --port 8080:30080 --mount ./src:/src\n  kactor cluster create ci -- --disable ingress\n  kactor cluster create --config kind.yaml"
    )]
    Create(ClusterCreateArgs),
    /// List your clusters with their nodes and ports.
    #[command(alias = "ls", after_help = "Example: kactor cluster list -o json")]
    List {
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text")]
        output: OutputFormat,
    },
    /// Add or remove ports, mounts and nodes. A change of ports or mounts restarts a running cluster, which keeps its
    /// data.
    #[command(
        after_help = "Examples:\n  kactor cluster edit dev --port 8080:30080 --mount ./src:/src\n  kactor cluster edit dev --add-nodes 2\n  kactor cluster edit dev --remove-node dev-3"
    )]
    Edit(ClusterEditArgs),
    /// Give the pods a few seconds to end, power off all nodes, and keep their data.
    #[command(after_help = "Example: kactor cluster stop dev")]
    Stop(ClusterArg),
    /// Bring up all nodes, wait until they are Ready, and make it kubectl's current context.
    #[command(after_help = "Example: kactor cluster start dev")]
    Start {
        #[command(flatten)]
        cluster: ClusterArg,
        #[command(flatten)]
        flags: StartFlags,
    },
    /// Record a cluster with its objects, images and volumes. A running cluster stops for that, and starts again.
    #[command(
        after_help = "Examples:\n  kactor cluster save dev\n  kactor cluster save dev --as with-operators\n  kactor cluster save dev --file ci.state"
    )]
    Save(ClusterSaveArgs),
    /// Return a cluster to a saved state, and wait until its nodes are Ready. All later changes are lost.
    #[command(
        after_help = "Examples:\n  kactor cluster reset dev\n  kactor cluster reset dev --to with-operators"
    )]
    Reset(ClusterResetArgs),
    /// List your saved states.
    #[command(after_help = "Example: kactor cluster list-saved -o json")]
    ListSaved {
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text")]
        output: OutputFormat,
    },
    /// Remove a saved state. Clusters that came from it keep their data.
    #[command(after_help = "Example: kactor cluster delete-saved with-operators")]
    DeleteSaved {
        /// The state's name.
        state: ClusterName,
    },
    /// Remove a cluster with its pods, volumes and kubeconfig entries. Mounted folders are not touched.
    #[command(after_help = "Example: kactor cluster delete dev")]
    Delete(ClusterArg),
    /// Print the logs of a cluster's hosts and of its network.
    #[command(after_help = "Example: kactor cluster logs dev")]
    Logs(ClusterArg),
    /// Print a cluster's admin kubeconfig, or merge it into a file.
    #[command(after_help = "Example: kactor cluster kubeconfig dev > dev.yaml")]
    Kubeconfig {
        #[command(flatten)]
        cluster: ClusterArg,
        /// Merge into this file instead of printing.
        #[arg(long, value_name = "FILE")]
        merge: Option<PathBuf>,
    },
    /// Kill a node with all its pods at once.
    #[command(after_help = "Example: kactor cluster power-off dev-2")]
    PowerOff(NodeArg),
    /// Disconnect a node from the network. It keeps running.
    #[command(after_help = "Example: kactor cluster cut-off dev-2")]
    CutOff(NodeArg),
    /// Power on or reconnect a node.
    #[command(after_help = "Example: kactor cluster bring-back dev-2")]
    BringBack(NodeArg),
    /// Run a command as root in a node.
    #[command(
        after_help = "Examples:\n  kactor cluster exec dev-2 -- kactor status\n  kactor cluster exec dev-1 -- sh"
    )]
    Exec {
        #[command(flatten)]
        node: NodeArg,
        /// The program and its arguments.
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Create a link named `kind`, through which kactor takes kind's commands. Prints the link's path.
    #[command(after_help = "Example: kactor cluster link-kind ~/.local/bin")]
    LinkKind {
        /// The directory. It is created if necessary.
        dir: PathBuf,
    },
}

#[derive(Debug, Clone, Args)]
pub struct ClusterArg {
    /// The cluster's name.
    #[arg(default_value = DEFAULT_NAME)]
    pub name: ClusterName,
}

#[derive(Debug, Clone, Args)]
pub struct NodeArg {
    /// The node's name, as `kubectl get nodes` shows it, or CLUSTER/NODE.
    pub node: String,
}

#[derive(Debug, Clone, Args)]
pub struct StartFlags {
    /// Write the context to this file instead of $KUBECONFIG or ~/.kube/config.
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Give up after this many seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = TIMEOUT_SECONDS, value_parser = parse_seconds)]
    pub timeout: u64,
}

#[derive(Debug, Clone, Args)]
pub struct ClusterCreateArgs {
    /// The cluster's name. Default: that of --config or --from, or `local`.
    pub name: Option<ClusterName>,
    #[command(flatten)]
    pub start: StartFlags,
    /// kind's configuration file, or `-` for stdin.
    #[arg(long, value_name = "FILE", conflicts_with = "nodes")]
    pub config: Option<PathBuf>,
    /// Start from this saved state or file, with its nodes, objects, images and volumes.
    #[arg(long, value_name = "STATE", conflicts_with_all = ["nodes", "config", "up_flags"])]
    pub from: Option<PathBuf>,
    /// The number of nodes. Up to three are control hosts, and the others are workers.
    #[arg(long, value_name = "N", default_value = "1")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(NODES_MAX)))]
    pub nodes: u8,
    /// Publish a TCP port of the nodes, such as a NodePort, on 127.0.0.1. Can be repeated.
    #[arg(short, long, value_name = "HOST_PORT:NODE_PORT")]
    pub port: Vec<PublishedPort>,
    /// Mount a folder or file of this machine into every node, for hostPath volumes. Can be repeated.
    #[arg(long, alias = "volume", value_name = "HOST_PATH[:NODE_PATH[:ro]]")]
    pub mount: Vec<HostMount>,
    /// The port of the API. Default: the first free one from 16443.
    #[arg(long, value_name = "PORT")]
    pub api_port: Option<u16>,
    /// The HTTP port of Ingresses. Default: the first free one from 18080.
    #[arg(long, value_name = "PORT")]
    pub http_port: Option<u16>,
    /// The HTTPS port of Ingresses. Default: the first free one from 18443.
    #[arg(long, value_name = "PORT")]
    pub https_port: Option<u16>,
    /// The port of the cluster's registry. Default: the first free one from 15000.
    #[arg(long, value_name = "PORT")]
    pub registry_port: Option<u16>,
    /// Also cache the public images of this registry, which may be on this machine's loopback. Can be repeated.
    #[arg(long, value_name = "HOST[:PORT]", value_parser = parse_registry)]
    pub cache_registry: Vec<String>,
    /// Flags for `kactor up` on every node.
    #[arg(last = true, value_name = "UP_FLAGS")]
    pub up_flags: Vec<String>,
}

#[derive(Debug, Clone, Args)]
pub struct ClusterSaveArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    /// The state's name. An earlier state of that name is replaced. Default: the cluster's name.
    #[arg(long = "as", value_name = "STATE")]
    pub state: Option<ClusterName>,
    /// Write the state to this file instead. It holds the cluster's keys and Secrets.
    #[arg(long, value_name = "FILE", conflicts_with = "state")]
    pub file: Option<PathBuf>,
    /// Give up waiting for the nodes after this many seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = TIMEOUT_SECONDS, value_parser = parse_seconds)]
    pub timeout: u64,
}

#[derive(Debug, Clone, Args)]
pub struct ClusterResetArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    /// A saved state or a file. Default: the one that the cluster was last saved as, reset to or created from.
    #[arg(long, value_name = "STATE")]
    pub to: Option<PathBuf>,
    /// Give up waiting for the nodes after this many seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = TIMEOUT_SECONDS, value_parser = parse_seconds)]
    pub timeout: u64,
}

#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub struct ClusterEditArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    /// Publish a TCP port of the nodes on 127.0.0.1. Can be repeated.
    #[arg(short, long, value_name = "HOST_PORT:NODE_PORT", group = "change")]
    pub port: Vec<PublishedPort>,
    /// Stop publishing a port. Can be repeated.
    #[arg(long, value_name = "HOST_PORT", group = "change")]
    pub remove_port: Vec<u16>,
    /// Mount a folder or file into every node, in place of any mount at that path. Can be repeated.
    #[arg(long, value_name = "HOST_PATH[:NODE_PATH[:ro]]", group = "change")]
    pub mount: Vec<HostMount>,
    /// Remove a mount. Its files on this machine stay. Can be repeated.
    #[arg(long, value_name = "NODE_PATH", group = "change")]
    pub remove_mount: Vec<PathBuf>,
    /// Add this many nodes: control hosts up to three, and then workers. A cluster from kind's file gets workers.
    #[arg(long, value_name = "N", group = "change")]
    pub add_nodes: Option<u8>,
    /// Drain a node, and delete it with its local volumes. Can be repeated.
    #[arg(long, value_name = "NODE", group = "change")]
    pub remove_node: Vec<String>,
    /// Move the API to this port.
    #[arg(long, value_name = "PORT", group = "change")]
    pub api_port: Option<u16>,
    /// Move the HTTP port of Ingresses.
    #[arg(long, value_name = "PORT", group = "change")]
    pub http_port: Option<u16>,
    /// Move the HTTPS port of Ingresses.
    #[arg(long, value_name = "PORT", group = "change")]
    pub https_port: Option<u16>,
    /// Give up waiting for the nodes after this many seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = TIMEOUT_SECONDS, value_parser = parse_seconds)]
    pub timeout: u64,
    /// Do not ask before a node is deleted.
    #[arg(short, long)]
    pub yes: bool,
}
