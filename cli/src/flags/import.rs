//! The flags of `kactor import`.

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use kactor_model::components::BuiltInComponent;

use super::OutputFormat;
use super::components::component_parser;

#[derive(Debug, Clone, Args)]
#[command(
    group(ArgGroup::new("source").required(true)),
    after_help = "The source is only read. Start the new cluster with `kactor up`.\n\nExamples:\n  kactor import --from-kubeconfig /etc/kubernetes/admin.conf --pki /etc/kubernetes/pki --dry-run\n  kactor import --from-k3s /var/lib/rancher/k3s"
)]
pub struct ImportArgs {
    /// Read a running cluster through its API, with an administrator's kubeconfig.
    #[arg(long, value_name = "FILE", group = "source")]
    pub from_kubeconfig: Option<PathBuf>,
    /// The kubeconfig's context. Default: the current one.
    #[arg(long, value_name = "NAME", conflicts_with = "from_k3s")]
    pub from_context: Option<String>,
    /// Read a stopped k3s server with SQLite or embedded etcd from its data directory, with its keys and settings.
    #[arg(long, value_name = "DIR", group = "source")]
    pub from_k3s: Option<PathBuf>,
    /// With --from-k3s: read the objects from this snapshot of its etcd instead.
    #[arg(long, value_name = "FILE", conflicts_with = "from_kubeconfig")]
    pub etcd_snapshot: Option<PathBuf>,
    /// The Node that this machine takes over. Default: for k3s, the one that its files or the hostname show.
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// The configuration file of k3s. Default: /etc/rancher/k3s/config.yaml.
    #[arg(long, value_name = "FILE", conflicts_with = "from_kubeconfig")]
    pub k3s_config: Option<PathBuf>,
    /// The source's keys, so that its kubeconfigs and tokens keep working: kubeadm's /etc/kubernetes/pki, or server/tls
    /// of k3s.
    #[arg(long, value_name = "DIR")]
    pub pki: Option<PathBuf>,
    /// The new data directory.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The source's Service address range, if the plan shows a wrong one.
    #[arg(long, value_name = "CIDR[,CIDR]")]
    pub service_cidr: Option<String>,
    /// The source's pod address range, if the plan shows a wrong one.
    #[arg(long, value_name = "CIDR[,CIDR]")]
    pub pod_cidr: Option<String>,
    /// Keep the source's add-ons for these components, and disable the built-in ones.
    #[arg(long, value_name = "COMPONENT,...", value_delimiter = ',')]
    #[arg(value_parser = component_parser())]
    pub disable: Vec<BuiltInComponent>,
    /// Import nothing if a protection of the source cannot be kept. Always on when etcd's files are read.
    #[arg(long)]
    pub strict: bool,
    /// Go on without these protections, which an earlier run has named.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub accept_loss: Vec<String>,
    /// Print what would be copied, replaced or dropped and what would not work, and write nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Remove the rules and links that the stopped source left on this host without asking.
    #[arg(short, long)]
    pub yes: bool,
    /// Output format of the plan.
    #[arg(short, long, value_enum, default_value = "text")]
    pub output: OutputFormat,
}
