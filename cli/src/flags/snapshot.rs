//! The subcommands of `kactor snapshot`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::OutputFormat;
use super::backup::{SnapshotDrillArgs, SnapshotListArgs, SnapshotSourceArgs};
use super::remote::RemoteArgs;

#[derive(Debug, Clone, Subcommand)]
pub enum SnapshotCommand {
    /// Save all objects and the cluster's keys now. With FILE, the only control host may be stopped.
    #[command(
        after_help = "FILE contains the cluster's private keys: anyone who can read it has full control of the cluster.\nIt is written with mode 0600; encrypt it before it leaves the host (age, gpg).\n\nExamples:\n  kactor snapshot save\n  kactor snapshot save /backup/kactor-$(date +%F).snapshot"
    )]
    Save(SnapshotSaveArgs),
    /// Restore a snapshot into an empty data directory. kactor must be stopped.
    #[command(
        after_help = "Resource versions jump ahead, which forces every client to relist. Existing kubeconfigs and tokens remain valid.\nWith --s3, FILE is the name of an object in the bucket's folder.\n\nExamples:\n  kactor snapshot restore /backup/kactor.snapshot --data-dir /var/lib/kactor\n  kactor snapshot restore NAME --s3 --s3-bucket backups --age-identity key.txt"
    )]
    Restore(SnapshotRestoreArgs),
    /// List the snapshots in this host's snapshot directory and, with --s3, in a bucket.
    #[command(
        alias = "ls",
        after_help = "Examples:\n  kactor snapshot list\n  kactor snapshot list --s3 --s3-bucket backups -o json"
    )]
    List(SnapshotListArgs),
    /// Check that the cluster could be rebuilt now: read the newest snapshot and each volume's backup.
    #[command(
        after_help = "It needs no cluster, and writes nothing. The exit code is 0 if no volume that is selected for backups would be lost, and nothing is far older than its schedule allows.\n\nExamples:\n  kactor snapshot drill --s3 --s3-bucket backups --age-identity key.txt\n  kactor snapshot drill --snapshot-dir /backup/snapshots --volume-backup-dir /backup"
    )]
    Drill(SnapshotDrillArgs),
    /// Verify a snapshot file completely and summarize its contents.
    #[command(after_help = "Example: kactor snapshot inspect /backup/kactor.snapshot")]
    Inspect {
        /// The snapshot to verify.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text")]
        output: OutputFormat,
        #[command(flatten)]
        source: SnapshotSourceArgs,
    },
}

#[derive(Debug, Clone, Args)]
pub struct SnapshotSaveArgs {
    /// The file to create. Default: the running host saves, encrypts and uploads a snapshot as it does on schedule.
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Data directory of the cluster to save.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub remote: RemoteArgs,
    /// Replace FILE if it exists.
    #[arg(long, requires = "file")]
    pub force: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text")]
    pub output: OutputFormat,
}

#[derive(Debug, Clone, Args)]
pub struct SnapshotRestoreArgs {
    /// The snapshot to restore.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Data directory to restore into.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// If the directory already holds a cluster, move it aside within the directory. Nothing is deleted.
    #[arg(long)]
    pub force: bool,
    /// Restore the volumes of the host OLD on the host NEW. Can be repeated. Default: a blank host gets the volumes of
    /// the host that saved the snapshot, and all others stay with their hosts.
    #[arg(long, value_name = "OLD=NEW", value_parser = super::volume_backup::parse_host_pair)]
    pub volume_host: Vec<(String, String)>,
    /// Make a trial, which announces no load balancer address and writes no backup. Without this flag, a new machine
    /// starts as a trial if one of the snapshot's control hosts still responds.
    #[arg(long)]
    pub trial: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub source: SnapshotSourceArgs,
}
