//! The command lines of `kactor fork` and `kactor try`.

use std::path::PathBuf;

use clap::Args;
use kactor_fork::change::parse_code;
use kactor_why::Code;

use super::output::OutputFormat;
use super::remote::RemoteArgs;

#[derive(Debug, Clone, Args)]
pub struct ForkArgs {
    /// Copy this snapshot file instead of a running cluster.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["data_dir", "kubeconfig", "context"])]
    pub from_snapshot: Option<PathBuf>,
    /// Decrypt the snapshot with a private key in this file, as written by age-keygen.
    #[arg(long, value_name = "FILE", requires = "from_snapshot")]
    pub age_identity: Option<PathBuf>,
    /// Data directory of the running kactor to copy. The configuration file is not read.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub remote: RemoteArgs,
    /// Write the fork's kubeconfig to this new file instead of stdout, and remove it at exit.
    #[arg(long, value_name = "FILE")]
    pub write_kubeconfig: Option<PathBuf>,
    /// The port of the fork's API on 127.0.0.1. Default: a free one.
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,
}

#[derive(Debug, Clone, Args)]
pub struct TryArgs {
    /// Data directory of the running kactor to copy.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub remote: RemoteArgs,
    /// Output format. The command's own output always goes to stderr.
    #[arg(short, long, value_enum, default_value = "text")]
    pub output: OutputFormat,
    /// Accept the findings with this code, so that they do not count for the verdict. Can be repeated.
    #[arg(long, value_name = "CODE", value_delimiter = ',', value_parser = parse_code)]
    pub accept: Vec<Code>,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}
