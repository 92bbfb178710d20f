//! The command line of kactor under the name `kind`.
//!
//! Scripts pass empty values for flags that they leave unset, so most values are strings.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, CommandFactory, Parser, Subcommand};
use kactor_history::time::parse_duration;

/// kind's commands, provided by kactor. The clusters are local clusters of kactor, and need no Docker.
#[derive(Debug, Parser)]
#[command(name = "kind", args_override_self = true, arg_required_else_help = true)]
pub struct KindCli {
    /// Print nothing to stderr.
    #[arg(short, long, global = true)]
    pub quiet: bool,
    /// Accepted for kind's sake. `kactor cluster logs` has the details.
    #[arg(short = 'v', long = "verbosity", global = true, value_name = "LEVEL")]
    _verbosity: Option<i32>,
    /// Print the version of kind whose commands these are.
    #[arg(long)]
    pub version: bool,
    #[command(subcommand)]
    pub command: Option<KindCommand>,
}

/// Moves the words of the command before all flags, because kind takes a flag anywhere. `args` begins with the program.
pub fn command_first(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let (root, mut args) = (KindCli::command(), args.into_iter());
    let (mut command, mut words, mut rest) = (&root, Vec::from_iter(args.next()), Vec::new());
    while command.has_subcommands()
        && let Some(arg) = args.next()
    {
        let text = arg.to_string_lossy().into_owned();
        if let Some(subcommand) = command.find_subcommand(&text) {
            command = subcommand;
            words.push(arg);
            continue;
        }
        rest.push(arg);
        if !text.starts_with('-') {
            break;
        }
        let is_switch = ["-q", "--quiet", "-h", "--help", "--version"].contains(&text.as_str());
        let has_value = text.contains('=') || (!text.starts_with("--") && text.len() > 2);
        if !is_switch && !has_value {
            rest.extend(args.next());
        }
    }
    words.into_iter().chain(rest).chain(args).collect()
}

#[derive(Debug, Subcommand)]
pub enum KindCommand {
    /// Create a cluster.
    #[command(subcommand)]
    Create(CreateCommand),
    /// Delete clusters.
    #[command(subcommand)]
    Delete(DeleteCommand),
    /// Print the clusters, their nodes or a kubeconfig.
    #[command(subcommand)]
    Get(GetCommand),
    /// Write a cluster's kubeconfig or logs to files.
    #[command(subcommand)]
    Export(ExportCommand),
    /// Load images into nodes.
    Load {
        #[command(flatten)]
        target: LoadTarget,
        #[command(subcommand)]
        command: LoadCommand,
    },
    /// Print the versions of kind's commands and of kactor.
    Version,
}

#[derive(Debug, Subcommand)]
pub enum CreateCommand {
    /// Create a cluster, and wait until its nodes are Ready.
    Cluster(CreateArgs),
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    #[command(flatten)]
    pub cluster: NameArg,
    #[command(flatten)]
    pub kubeconfig: KubeconfigArg,
    /// kind's configuration file, or `-` for stdin.
    #[arg(long, value_name = "FILE")]
    pub config: Option<String>,
    /// Gives a warning if it names another version of Kubernetes than kactor's.
    #[arg(long)]
    pub image: Option<String>,
    /// Keep a cluster that fails to start, for `kind export logs`.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub retain: Option<bool>,
    /// How long to wait for the nodes, if that is more than 2m.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration)]
    pub wait: Duration,
}

#[derive(Debug, Subcommand)]
pub enum DeleteCommand {
    /// Delete a cluster with its volumes. A missing one is no error.
    Cluster {
        #[command(flatten)]
        cluster: NameArg,
        #[command(flatten)]
        _kubeconfig: KubeconfigArg,
    },
    /// Delete several clusters.
    Clusters {
        #[arg(required_unless_present = "all")]
        names: Vec<String>,
        /// Delete all that `kind get clusters` lists.
        #[arg(short = 'A', long)]
        all: bool,
        #[command(flatten)]
        _kubeconfig: KubeconfigArg,
    },
}

#[derive(Debug, Subcommand)]
pub enum GetCommand {
    /// List the clusters that `kind create cluster` has created.
    Clusters,
    /// List a cluster's nodes.
    Nodes {
        #[command(flatten)]
        cluster: NameArg,
        /// List the nodes of all clusters.
        #[arg(short = 'A', long)]
        all_clusters: bool,
    },
    /// Print a cluster's kubeconfig.
    Kubeconfig(KubeconfigSource),
}

#[derive(Debug, Subcommand)]
pub enum ExportCommand {
    /// Add a cluster's context to a kubeconfig, and make it the current one.
    Kubeconfig {
        #[command(flatten)]
        source: KubeconfigSource,
        #[command(flatten)]
        kubeconfig: KubeconfigArg,
    },
    /// Copy the logs of the nodes and their pods into a directory, and print its path.
    Logs {
        #[command(flatten)]
        cluster: NameArg,
        /// Default: a new temporary directory.
        dir: Option<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub enum LoadCommand {
    /// Load images from Docker, with `docker save`.
    DockerImage {
        #[arg(required = true)]
        images: Vec<String>,
    },
    /// Load the images of tarballs.
    ImageArchive {
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

/// Its flags are global, so that both kinds of `load` have them.
#[derive(Debug, Args)]
pub struct LoadTarget {
    #[command(flatten)]
    pub cluster: NameArg,
    /// The nodes that get the images. Default: all.
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', global = true)]
    pub nodes: Vec<String>,
}

#[derive(Debug, Args)]
pub struct KubeconfigSource {
    #[command(flatten)]
    pub cluster: NameArg,
    /// Not supported, because clusters share no network.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub internal: Option<bool>,
}

#[derive(Debug, Args)]
pub struct NameArg {
    /// The cluster's name. Default: $KIND_CLUSTER_NAME, or `kind`.
    #[arg(short, long, global = true)]
    pub name: Option<String>,
}

#[derive(Debug, Args)]
pub struct KubeconfigArg {
    /// Use this file instead of $KUBECONFIG or ~/.kube/config.
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<String>,
}

impl KubeconfigArg {
    pub fn file(&self) -> Option<PathBuf> {
        self.kubeconfig.as_deref().filter(|it| !it.is_empty()).map(PathBuf::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_the_flags_as_scripts_write_them() {
        for line in [
            "--version",
            "-q create cluster --name=a -n b --config= --image=i --wait 1m30s --retain -v 3 --kubeconfig k",
            "create cluster --retain=false --wait=0 --verbosity=0",
            "delete cluster --name a --kubeconfig k",
            "delete clusters -A",
            "get nodes --all-clusters",
            "get kubeconfig --internal=false",
            "export logs --name a dir",
            "load docker-image --name a b:1 c:1 --nodes d,e",
            "load --quiet --name a image-archive a.tar",
        ] {
            let parsed = KindCli::try_parse_from(["kind"].into_iter().chain(line.split(' ')));
            assert!(parsed.is_ok(), "{line}: {parsed:?}");
        }
    }

    #[test]
    fn flags_may_come_before_the_command() {
        for (line, expected) in [
            ("kind --name get load image-archive a", "kind load image-archive --name get a"),
            ("kind -q -v3 get --name=a nodes -A", "kind get nodes -q -v3 --name=a -A"),
            ("kind delete clusters cluster", "kind delete clusters cluster"),
            ("kind help create cluster", "kind help create cluster"),
            ("kind --version", "kind --version"),
        ] {
            let args = command_first(line.split(' ').map(OsString::from));
            assert_eq!(args.join(" ".as_ref()), expected);
        }
    }
}
