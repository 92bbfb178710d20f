//! Command-line definitions: every command, flag and example.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use self::remote::RemoteArgs;
use self::rotate::RotateCommand;
use self::seconds::parse_seconds;
use self::sim::SimCommand;

pub mod access;
mod acme;
pub mod backup;
pub mod chaos;
pub mod cluster;
pub mod components;
mod cpu;
pub mod export;
mod failover;
pub mod fork;
pub mod history;
mod images;
pub mod import;
mod inspect;
pub mod kind;
pub mod kubelet;
mod memory;
pub mod monitoring;
mod node;
mod output;
#[cfg(test)]
mod reference;
pub mod remote;
pub mod rotate;
mod seconds;
pub mod settings_table;
mod shutdown;
pub mod sim;
mod snapshot;
pub mod takeover;
mod token;
pub mod ui;
mod up;
pub mod upgrade;
pub mod volume;
pub mod volume_backup;
pub mod volume_move;

pub use inspect::{InspectCommand, TopOrder};
pub use output::OutputFormat;
pub use snapshot::{SnapshotCommand, SnapshotRestoreArgs, SnapshotSaveArgs};
pub use token::{KubeadmTokenArgs, TokenCommand};
pub use up::UpArgs;

/// Kubernetes as an actor system: one binary and one command give you a cluster that works with kubectl.
#[derive(Debug, Parser)]
#[command(
    name = "kactor",
    version,
    after_help = "A host is a machine that runs kactor. Control hosts are control plane nodes: they store the cluster's state,\nreplicated with Raft. All other hosts are workers.\n\nExamples:\n  kactor up                      run a single-host cluster in the foreground; Ctrl-C stops it\n  kactor up --demo               also start three sample pods and a Service\n  kactor up --runtime hollow     simulate pods: needs no root and no containers\n  kactor status --wait           wait until the cluster is ready\n  kactor why pod/default/web-0   explain an object's current state"
)]
pub struct Cli {
    /// Log informational messages to stderr, not only warnings. For finer control, set e.g.
    /// KACTOR_LOG=kactor_agent=debug.
    #[arg(short, long, global = true, display_order = 900)] // After each command's own flags.
    pub verbose: bool,
    #[command(subcommand)]
    pub command: CliCommand,
}

#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "there is only one value per process")]
pub enum CliCommand {
    /// Run the control plane and node on this host, in the foreground.
    #[command(mut_args = settings_table::add_to_help)]
    #[command(
        after_help = "Examples:\n  kactor up --demo\n  kactor up --runtime hollow --listen 127.0.0.1:7443 --data-dir /tmp/k --kubeconfig /tmp/k.yaml\n  kactor up --pod-cidr 10.42.0.0/16 --service-cidr 10.43.0.0/16\n  kactor up --join 192.0.2.1:6443 --token …    add this host to an existing cluster\n  kactor up --peer 192.0.2.9:6443              reconnect after the addresses of all hosts changed"
    )]
    Up(UpArgs),
    /// Run local clusters on this machine, in the background. Needs neither root nor Docker.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Print the effective settings and where each came from, or check a configuration file.
    #[command(
        after_help = "Examples:\n  kactor config                       the running host's settings\n  kactor config node-ip               one setting, how long it lasts and how to unset it\n  kactor config --config new.yaml     check a file before you install it"
    )]
    Config(ConfigArgs),
    /// Manage join tokens, which let more hosts join the cluster.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Make a worker a control host, which gets the cluster's keys and can vote. Its pods keep running.
    #[command(
        after_help = "Examples:\n  kactor promote n4                   n4 takes the place of a voter that is down"
    )]
    Promote(RoleArgs),
    /// Make a control host a worker, which deletes its store and the cluster's keys. Its pods keep running.
    #[command(
        after_help = "Examples:\n  kactor demote n3                    a learner, if there is one, votes in its place"
    )]
    Demote(RoleArgs),
    /// Permanently remove a host from the cluster: drain its pods and remove its Raft membership.
    #[command(
        after_help = "Examples:\n  kactor leave                        remove this host\n  kactor leave --host n3 --yes        remove a dead host; run this on another control host"
    )]
    Leave(LeaveArgs),
    /// Install a new kactor binary on all hosts, one at a time, and roll back if it is unhealthy. Pods keep running.
    Upgrade(upgrade::UpgradeArgs),
    /// Stop the kactor process of a data directory. Its pods keep running.
    #[command(
        after_help = "Examples:\n  kactor down                         pods keep running; the next `kactor up` adopts them\n  kactor down --purge                 also remove pods, networks, firewall rules, mounts, data and kubeconfig entries\n  kactor down --purge --keep-data     remove all of that except the data"
    )]
    Down(DownArgs),
    /// Show the health of this host and the cluster, and list any problems.
    #[command(
        after_help = "Examples:\n  kactor status\n  kactor status --wait --timeout 60 && kubectl get nodes\n  kactor status -o json"
    )]
    Status(StatusArgs),
    /// Print the admin kubeconfig, or merge it into a file.
    #[command(
        after_help = "Examples:\n  kactor kubeconfig > admin.yaml\n  kactor kubeconfig --merge ~/.kube/config"
    )]
    Kubeconfig(KubeconfigArgs),
    /// Check that this host can run kactor: kernel, cgroups, a real container, disk, ports, networks and clock. Exits
    /// with 1 if a check fails.
    #[command(
        after_help = "Examples:\n  kactor doctor\n  kactor doctor --data-dir /mnt/fast/kactor -o json"
    )]
    Doctor(DoctorArgs),
    /// Write an archive with the state and the recent log of all hosts, without Secrets, keys or tokens.
    #[command(
        after_help = "Examples:\n  kactor support-bundle\n  kactor support-bundle /tmp/outage.tar.gz"
    )]
    SupportBundle(monitoring::SupportBundleArgs),
    /// Open the cluster's web UI through a one-time sign-in link.
    #[command(after_help = "Examples:\n  kactor ui\n  kactor ui --context edge -n shop --no-open")]
    Ui(ui::UiArgs),
    /// Inspect the running kactor interactively.
    #[command(after_help = "Examples:\n  kactor repl\n  echo top | kactor repl")]
    Repl(ConnectArgs),
    #[command(flatten)]
    Inspection(InspectCommand),
    /// Preview a change: run the real scheduler and controllers on a copy of the cluster. Changes nothing.
    #[command(
        name = "whatif",
        after_help = "Examples:\n  kactor whatif -f pods.yaml\n  kactor whatif drain n2\n  kactor whatif rollout deployment/web --image web:2"
    )]
    WhatIf(WhatIfArgs),
    #[command(flatten)]
    History(history::HistoryCommand),
    /// Run an isolated copy of the cluster or a snapshot with simulated nodes, and print its kubeconfig. Needs no root.
    #[command(
        after_help = "Examples:\n  kactor fork --write-kubeconfig fork.yaml    copy this host's cluster; Ctrl-C discards the copy\n  kactor fork --context prod > fork.yaml\n  kactor fork --from-snapshot cluster.snapshot --write-kubeconfig fork.yaml"
    )]
    Fork(fork::ForkArgs),
    /// Run a command against a copy of the cluster, and report what it would break. Exits with 0 if nothing gets worse,
    /// with 1 if something does, and with 2 if the command fails or there is no complete verdict.
    #[command(
        after_help = "Examples:\n  kactor try -- kubectl apply -f shop.yaml\n  kactor try --context prod -o json -- helm upgrade shop ./shop"
    )]
    Try(fork::TryArgs),
    /// Test an operator: run it against simulated clusters with faults, and compare with a run without them. Exits with
    /// 0 if it passes, with 1 if it fails, and with 2 if there is no verdict. Needs no root.
    #[command(
        after_help = "Examples:\n  kactor chaos -f crd.yaml -f create.yaml -f update.yaml -- ./operator\n  kactor chaos --replay chaos-7.json -- ./operator"
    )]
    Chaos(chaos::ChaosArgs),
    /// Fill a directory for KUBEBUILDER_ASSETS, so that controller-runtime's envtest starts kactor as its kube-apiserver
    /// and etcd. Prints the directory's absolute path.
    #[command(
        after_help = "Example: KUBEBUILDER_ASSETS=$(kactor envtest bin/kactor-envtest) go test ./..."
    )]
    Envtest {
        /// The directory. It is created if necessary.
        dir: PathBuf,
    },
    /// Manage this node's container images: import a tarball, list, remove.
    #[command(subcommand)]
    Image(ImageCommand),
    /// Manage the data of local volumes.
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Back up the cluster to a file, or restore it on an empty host.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Copy a k3s, kubeadm or other Kubernetes cluster into a new data directory.
    Import(import::ImportArgs),
    /// Replace k3s on this machine, with its cluster, images and settings, or go back to it.
    Takeover(takeover::TakeoverArgs),
    /// Write the cluster as data and keys from which a real kube-apiserver with etcd starts.
    Export(export::ExportArgs),
    /// Rotate the cluster CA, the encryption key of Secrets or the signing key of service account tokens.
    #[command(subcommand)]
    Rotate(RotateCommand),
    /// Run deterministic cluster simulations with virtual time and seeded faults. Needs no root, network or containers.
    #[command(subcommand)]
    Sim(SimCommand),
    /// Repair a stopped host after quorum loss, a split brain, a corrupt store, lost keys, or a Raft log entry that
    /// cannot be applied.
    #[command(
        after_help = "Prints what it will do and what may be lost, then asks for confirmation. Old data is moved aside, not deleted.\n\nExamples:\n  kactor recover --force-new-cluster\n  kactor recover --keep-this-cluster\n  kactor recover --rebuild-store\n  kactor recover --reject-entry 70412     `kactor status` shows the entry's index"
    )]
    Recover(RecoverArgs),
    /// Print version information.
    #[command(after_help = "Example: kactor version -o json")]
    Version(OutputArgs),
    /// Print a shell completion script.
    #[command(
        after_help = "Examples:\n  kactor completion bash > /etc/bash_completion.d/kactor\n  kactor completion zsh  > \"${fpath[1]}/_kactor\"\n  kactor completion fish > ~/.config/fish/completions/kactor.fish"
    )]
    Completion {
        /// The shell that will run the script.
        shell: clap_complete::Shell,
    },
    /// Used in the demo pods: an HTTP server that responds with the pod's name.
    #[command(hide = true)]
    DemoServer(DemoServerArgs),
    /// Used in the demo pods: a minimal HTTP client, like curl.
    #[command(hide = true)]
    DemoClient(DemoClientArgs),
}

#[derive(Debug, Clone, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct WhatIfArgs {
    /// Preview `kubectl apply` for this file or directory (`-` for stdin). May be repeated.
    #[arg(short, long, value_name = "FILE")]
    pub filename: Vec<PathBuf>,
    /// Also read the subdirectories of a directory.
    #[arg(short = 'R', long, requires = "filename")]
    pub recursive: bool,
    /// Preview `kubectl apply --server-side`.
    #[arg(long, requires = "filename")]
    pub server_side: bool,
    /// Do not copy the cluster to judge the change. The exit code is then 1 only if an object is rejected.
    #[arg(long, requires = "filename")]
    pub no_verdict: bool,
    /// Accept the findings with this code, so that they do not count for the verdict. Can be repeated.
    #[arg(long, value_name = "CODE", value_delimiter = ',', value_parser = kactor_fork::change::parse_code, requires = "filename", conflicts_with = "no_verdict")]
    pub accept: Vec<kactor_why::Code>,
    #[command(flatten)]
    pub connect: ConnectArgs,
    #[command(subcommand)]
    pub change: Option<WhatIfChange>,
}

#[derive(Debug, Clone, Subcommand)]
pub enum WhatIfChange {
    /// Preview cordoning a node and evicting its pods.
    #[command(after_help = "Example: kactor whatif drain n2")]
    Drain {
        /// The node to drain.
        node: String,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// Preview changing a Deployment's image.
    #[command(after_help = "Example: kactor whatif rollout deployment/web --image web:2")]
    Rollout {
        /// The Deployment, as deployment/NAME or deployment/NAMESPACE/NAME.
        deployment: String,
        /// The new image. If the pod has several containers, use CONTAINER=IMAGE.
        #[arg(long)]
        image: String,
        #[command(flatten)]
        connect: ConnectArgs,
    },
}

#[derive(Debug, Clone, Args)]
pub struct ConfigArgs {
    /// Explain this setting: a flag of `kactor up`, without its dashes.
    pub setting: Option<String>,
    /// Check this file and print its settings, instead of those of the running host.
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["kubeconfig", "context"])]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

#[derive(Debug, Clone, Args)]
pub struct DemoServerArgs {
    #[arg(long, default_value = "8080")]
    pub port: u16,
}

#[derive(Debug, Clone, Args)]
pub struct DemoClientArgs {
    /// http://host[:port][/path]
    pub url: String,
    /// Number of requests to send, each on a new connection.
    #[arg(long, value_name = "N", default_value = "1")]
    pub times: u32,
}

#[derive(Debug, Clone, Args)]
pub struct DownArgs {
    /// Data directory of the kactor process to stop.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Also remove all pods, networks, firewall rules, mounts and data, including volumes. On a terminal, asks before
    /// it deletes a volume.
    #[arg(long)]
    pub purge: bool,
    /// With --purge: keep the cluster state, keys and volumes; the next `kactor up` recreates the pods.
    #[arg(long, requires = "purge")]
    pub keep_data: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Clone, Args)]
pub struct RoleArgs {
    /// The host whose role changes.
    #[arg(value_name = "NAME")]
    pub host: String,
    /// Data directory of the kactor process to send the request to.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// How long to wait until the host runs in its new role.
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = parse_seconds)]
    pub timeout: u64,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Clone, Args)]
pub struct LeaveArgs {
    /// The host to remove. Default: this host.
    #[arg(long, value_name = "NAME")]
    pub host: Option<String>,
    /// Data directory of the kactor process to send the request to.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// First move the host's local volumes to this host, as `kactor volume move` does.
    #[arg(long, value_name = "NAME")]
    pub move_volumes_to: Option<String>,
    /// How long to wait for pods to terminate and for the other hosts to complete the removal.
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = parse_seconds)]
    pub timeout: u64,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
}

/// Selects the running kactor process to connect to.
#[derive(Debug, Clone, Args)]
pub struct ConnectArgs {
    /// Data directory of the kactor process to connect to.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub remote: RemoteArgs,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text")]
    pub output: OutputFormat,
}

impl ConnectArgs {
    /// Returns a client for the selected kubeconfig or data directory.
    pub fn client(&self) -> anyhow::Result<kactor_client::ApiClient> {
        self.remote.client(self.data_dir.as_deref())
    }
}

#[derive(Debug, Clone, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    pub connect: ConnectArgs,
    /// Wait until the cluster is ready.
    #[arg(long)]
    pub wait: bool,
    /// Exit with code 1 if there is any problem, not only if this host is not ready.
    #[arg(long)]
    pub strict: bool,
    /// With --wait: give up after this many seconds, with exit code 1.
    #[arg(long, value_name = "SECONDS", default_value = "120", value_parser = parse_seconds)]
    pub timeout: u64,
}

#[derive(Debug, Clone, Subcommand)]
pub enum ImageCommand {
    /// Import the images in a `docker save` or OCI layout tarball. A local cluster gets them on all nodes.
    #[command(
        after_help = "Examples:\n  kactor image import busybox.tar\n  docker save app:1 | kactor image import --context kactor-dev -"
    )]
    Import {
        /// The file to import, or `-` for standard input.
        #[arg(value_name = "TARBALL")]
        file: PathBuf,
        /// This host's data directory.
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        #[command(flatten)]
        remote: RemoteArgs,
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text")]
        output: OutputFormat,
    },
    /// List the images on this node.
    #[command(alias = "ls", after_help = "Example: kactor image list -o json")]
    List {
        /// This host's data directory.
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        #[command(flatten)]
        remote: RemoteArgs,
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text")]
        output: OutputFormat,
    },
    /// Remove an image reference. The image's content is removed with its last reference.
    #[command(after_help = "Example: kactor image rm busybox:latest")]
    Rm {
        /// The image, as listed by `kactor image list`.
        reference: String,
        /// This host's data directory.
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        #[command(flatten)]
        remote: RemoteArgs,
    },
}

#[derive(Debug, Clone, Args)]
pub struct RecoverArgs {
    /// Remove the other control hosts from the membership and start a new single-member cluster from this host's data.
    #[arg(long, required_unless_present_any = ["reject_entry", "rebuild_store", "keep_this_cluster", "keys_from", "join_again", "keep_this_copy", "keep_one_voter"])]
    pub force_new_cluster: bool,
    /// Resolve a split brain: keep this host's data and make the control hosts of both sides rejoin it.
    #[arg(long, conflicts_with_all = ["force_new_cluster", "reject_entry", "rebuild_store"])]
    pub keep_this_cluster: bool,
    /// Move this host's store aside and copy it again from the other control hosts.
    #[arg(long, conflicts_with_all = ["force_new_cluster", "reject_entry"])]
    pub rebuild_store: bool,
    /// Skip this Raft log entry on all control hosts. Use it when none of them can apply the entry.
    #[arg(long, value_name = "INDEX", conflicts_with = "force_new_cluster")]
    pub reject_entry: Option<u64>,
    /// Replace this host's lost or damaged key files by those in a snapshot file. The store is kept.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["force_new_cluster", "keep_this_cluster", "rebuild_store", "reject_entry"])]
    pub keys_from: Option<PathBuf>,
    /// File with the age private key that decrypts the snapshot of --keys-from.
    #[arg(long, value_name = "FILE", requires = "keys_from")]
    pub age_identity: Option<PathBuf>,
    /// Move this host's identity and store aside, so that it can join again with a token. Volumes are kept.
    #[arg(long, conflicts_with_all = ["force_new_cluster", "keep_this_cluster", "rebuild_store", "reject_entry", "keys_from"])]
    pub join_again: bool,
    /// Let pods use the local volumes of a host that was moved, or restored from an image. kactor may keep running.
    #[arg(long, conflicts_with_all = ["force_new_cluster", "keep_this_cluster", "rebuild_store", "reject_entry", "keys_from", "join_again"])]
    pub keep_this_copy: bool,
    /// Stop reporting that the cluster is down to one voter. Run it on a control host while kactor runs.
    #[arg(long, conflicts_with_all = ["force_new_cluster", "keep_this_cluster", "rebuild_store", "reject_entry", "keys_from", "join_again", "keep_this_copy"])]
    pub keep_one_voter: bool,
    /// Data directory to recover.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Clone, Args)]
pub struct KubeconfigArgs {
    /// This host's data directory.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Merge into this file instead of printing.
    #[arg(long, value_name = "FILE")]
    pub merge: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub struct DoctorArgs {
    /// Data directory whose disk is checked.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Instead of checking, remove the rules, links, routes and CNI files that k3s, kube-proxy or flannel left.
    #[arg(long, conflicts_with = "output")]
    pub remove_leftovers: bool,
    /// Do not ask before removing them.
    #[arg(short, long, requires = "remove_leftovers")]
    pub yes: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text")]
    pub output: OutputFormat,
}

#[derive(Debug, Clone, Args)]
pub struct OutputArgs {
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text")]
    pub output: OutputFormat,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_description_and_example() {
        fn check_subcommands(command: &clap::Command) {
            for it in command.get_subcommands().filter(|it| !it.is_hide_set()) {
                let name = it.get_name();
                assert!(it.get_about().is_some(), "{name} has no description");
                match it.has_subcommands() {
                    true => check_subcommands(it),
                    false => {
                        let after_help = it.get_after_help().map(ToString::to_string);
                        let expected = format!("kactor {}", name);
                        let after_help = after_help.unwrap_or_default();
                        let after_help =
                            after_help.replace(" image ", " ").replace(" snapshot ", " ");
                        let after_help = after_help.replace(" token ", " ").replace(" sim ", " ");
                        let after_help = after_help.replace("kactor volume ", "kactor ");
                        let after_help = after_help.replace("kactor cluster ", "kactor ");
                        let after_help =
                            after_help.replace(" whatif ", " ").replace(" rotate ", " ");
                        assert!(
                            after_help.contains(&expected),
                            "{name} has no example: {after_help:?}"
                        );
                    }
                }
            }
        }
        check_subcommands(&Cli::command());
    }

    #[test]
    fn up_help_lists_common_flags_first() {
        let command = Cli::command();
        let up = command.find_subcommand("up").unwrap();
        let first = up.get_arguments().filter(|it| it.get_help_heading().is_none());
        let first: Vec<&str> = first.map(|it| it.get_id().as_str()).collect();
        let common = "demo join token token_file prefers_foreground runtime data_dir listen kubeconfig node_name config unset";
        assert_eq!(first.join(" "), common, "all other flags need a `help_heading`");
    }

    /// Command lines that worked with a released version must still parse.
    #[test]
    fn released_command_lines_still_parse() {
        let lines = include_str!("../../tests/data/released/1328346/command-lines.txt");
        for line in lines.lines().skip(1) {
            let parsed = Cli::try_parse_from(["kactor"].into_iter().chain(line.split(' ')));
            // clap reports --help and --version as errors, but they count as success here.
            let error = parsed.err().filter(clap::Error::use_stderr);
            assert!(error.is_none(), "{line}: {error:?}");
        }
    }

    #[test]
    fn repl_commands_are_also_subcommands() {
        let cli = Cli::try_parse_from(["kactor", "why", "pod/web", "-o", "json"]).unwrap();
        let CliCommand::Inspection(command @ InspectCommand::Why { .. }) = cli.command else {
            panic!("expected the why command")
        };
        assert_eq!(command.connect().output, OutputFormat::Json);
        assert!(Cli::try_parse_from(["kactor", "tap", "store"]).is_ok(), "--max is optional");
    }
}
