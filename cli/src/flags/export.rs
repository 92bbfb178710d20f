//! The flags of `kactor export`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use kactor_data_dir::tls_san::TlsSan;

use super::output::OutputFormat;
use super::remote::RemoteArgs;

#[derive(Debug, Clone, Args)]
#[command(
    after_help = "The cluster is only read. The directory holds its Secrets and private keys.\n\nExamples:\n  kactor export /var/lib/exported --kubernetes-version 1.34\n  kactor export exported --kubernetes-version 1.34 --from-snapshot cluster.snapshot"
)]
pub struct ExportArgs {
    /// The directory to create.
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
    /// The version of the control plane that will run the export: 1.31 or later.
    #[arg(long, value_name = "VERSION", value_parser = parse_minor_version)]
    pub kubernetes_version: u32,
    /// Export this snapshot file instead of a cluster.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["data_dir", "kubeconfig", "context"])]
    pub from_snapshot: Option<PathBuf>,
    /// Decrypt the snapshot with a private key in this file, as written by age-keygen.
    #[arg(long, value_name = "FILE", requires = "from_snapshot")]
    pub age_identity: Option<PathBuf>,
    /// Data directory of the running or stopped kactor.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub remote: RemoteArgs,
    /// The address of the new kube-apiserver. Default: that of a control host.
    #[arg(long, value_name = "IP")]
    pub advertise_address: Option<IpAddr>,
    /// Another name or address for kube-apiserver's certificate.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub tls_san: Vec<TlsSan>,
    /// The value that `kactor up` had for this flag. A stopped host does not record it.
    #[arg(long, value_name = "URL")]
    pub service_account_issuer: Vec<String>,
    /// Output format of the report.
    #[arg(short, long, value_enum, default_value = "text")]
    pub output: OutputFormat,
}

fn parse_minor_version(text: &str) -> Result<u32, String> {
    let rest = text.trim_start_matches('v').strip_prefix("1.");
    let minor = rest.and_then(|it| it.split('.').next()?.parse::<u32>().ok());
    minor.filter(|it| *it >= 31).ok_or_else(|| "expected 1.31 or later, such as 1.34".to_owned())
}
