//! The subcommands of `kactor volume`.

use clap::{Args, Subcommand};

use super::ConnectArgs;

#[derive(Debug, Clone, Subcommand)]
pub enum VolumeCommand {
    /// List local volumes, orphans and the trash, with host, size and last backup. Default: all namespaces.
    #[command(alias = "ls", after_help = "Example: kactor volume list -n shop -o json")]
    List(ConnectArgs),
    /// Back up PVCs now.
    #[command(after_help = "Example: kactor volume backup -n shop data-db-0")]
    Backup(super::volume_backup::VolumeBackupArgs),
    /// List the stored backups of a PVC or a namespace.
    #[command(after_help = "Example: kactor volume backups -n shop data-db-0")]
    Backups(super::volume_backup::VolumeBackupsArgs),
    /// Restore a PVC from a backup: in place, which restarts its pods, or as a new PVC.
    #[command(
        after_help = "Examples:\n  kactor volume restore -n shop data-db-0\n  kactor volume restore -n shop data-db-0 --backup 1f3a9c0e --to copy --host host-b\n  kactor volume restore --lost --host host-b"
    )]
    Restore(super::volume_backup::VolumeRestoreArgs),
    /// Choose the copy that a PVC uses: a directory, a trash entry or a backup.
    #[command(after_help = "Example: kactor volume use -n shop data-db-0 5c1f0e6d")]
    Use(VolumeUseArgs),
    /// Continue from the standby copies of PVCs whose host is off, whatever that loses.
    #[command(after_help = "Example: kactor volume failover -n shop data-db-0")]
    Failover(VolumeFailoverArgs),
    /// Move claims to another host. Their pods are stopped while the last changes are copied.
    #[command(after_help = "Example: kactor volume move -n shop data-db-0 --to host-b")]
    Move(super::volume_move::VolumeMoveArgs),
    /// Delete a trash entry or an orphan now. This cannot be undone.
    #[command(after_help = "Example: kactor volume purge pvc-0b5c1f0e-6d0a-4c57-9d53-2f6f3c1a7e42")]
    Purge(VolumePurgeArgs),
}

#[derive(Debug, Clone, Args)]
pub struct VolumePurgeArgs {
    /// The copy's ID, as listed by `kactor volume list`. A volume's name selects all its trash entries.
    pub volume: String,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

#[derive(Debug, Clone, Args)]
pub struct VolumeFailoverArgs {
    /// The PVC. The other claims of its pods fail over with it.
    #[arg(value_name = "PVC", value_parser = super::volume_backup::parse_name)]
    pub claim: String,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

#[derive(Debug, Clone, Args)]
pub struct VolumeUseArgs {
    /// The PVC. If it does not exist, it is created.
    #[arg(value_name = "PVC", value_parser = super::volume_backup::parse_name)]
    pub claim: String,
    /// The copy's ID, as listed by `kactor volume list` or `kactor volume backups`.
    #[arg(value_name = "ID")]
    pub copy: String,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
}
