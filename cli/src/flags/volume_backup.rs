//! The flags for backups of volumes, of `kactor up` and of `kactor volume backup`, `backups` and `restore`.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::Args;
use kactor_backups::config::VolumeBackupConfig;
use kactor_client::admin_api::settings::{Setting, SettingSource};
use kactor_model::labels::LabelSelector;
use kactor_protocol::node_calls::ClaimSelection;
use kactor_snapshots::settings::{
    BackupSetting, DEFAULT_SELECTOR, DEFAULT_VERIFY_PERCENT, DEFAULT_VOLUME_RETENTION,
    HostBackupFlags,
};
use kactor_volume_ops::settings::read_key;

use super::ConnectArgs;
use super::backup::SnapshotScheduleArgs;

const HEADING: &str = "Backups of volumes";

#[derive(Debug, Clone, Args)]
pub struct VolumeBackupFlags {
    /// When to back up the selected volumes: a cron schedule in UTC, or an interval such as "@every 6h". Requires --s3
    /// or --volume-backup-dir. Default: only on demand.
    #[arg(long, value_name = "CRON", help_heading = HEADING)]
    pub volume_backup_schedule: Option<String>,
    /// Keep backups in this directory instead of the bucket of --s3.
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    pub volume_backup_dir: Option<PathBuf>,
    /// The file with the password that encrypts backups. One control host needs it once.
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    pub volume_backup_key_file: Option<PathBuf>,
    /// Back up the PVCs that match this label selector.
    #[arg(long, value_name = "SELECTOR", default_value = DEFAULT_SELECTOR, help_heading = HEADING)]
    pub volume_backup_selector: String,
    /// Also back up the PVCs of this StorageClass. Can be repeated.
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    pub volume_backup_class: Vec<String>,
    /// How many of the newest backups of each PVC to keep. Unless N is 1, the first of each of the last N hours and N
    /// days stays too.
    #[arg(long, value_name = "N", default_value_t = DEFAULT_VOLUME_RETENTION, value_parser = clap::value_parser!(u16).range(1..=10_000), help_heading = HEADING)]
    pub volume_backup_retention: u16,
    /// How much of a backup's older data is read back, besides all that it added. With 0, only the structure is
    /// checked.
    #[arg(long, value_name = "PERCENT", default_value_t = DEFAULT_VERIFY_PERCENT, value_parser = clap::value_parser!(u8).range(0..=100), help_heading = HEADING)]
    pub volume_backup_verify: u8,
}

impl VolumeBackupFlags {
    /// `sources` tells which flags only have their defaults, and so give way to the cluster's. Reads no files.
    pub fn to_config(
        &self,
        snapshots: &SnapshotScheduleArgs,
        sources: &[Setting],
    ) -> anyhow::Result<VolumeBackupConfig> {
        let (selector, classes) =
            (self.volume_backup_selector.clone(), self.volume_backup_class.clone());
        LabelSelector::parse(&selector)
            .with_context(|| format!("invalid --volume-backup-selector {selector:?}"))?;
        let mut given = snapshots.to_settings()?;
        given.extend(self.volume_backup_schedule.clone().map(BackupSetting::VolumeSchedule));
        given.extend([
            BackupSetting::VolumeSelection(ClaimSelection { selector, classes }),
            BackupSetting::VolumeRetention(self.volume_backup_retention),
            BackupSetting::VolumeVerification(self.volume_backup_verify),
        ]);
        let is_default = |name: &str| {
            sources.iter().any(|it| it.name == name && it.source == SettingSource::Default)
        };
        given.retain(|setting| !setting.flags().iter().all(|it| is_default(it.0)));
        let flags = HostBackupFlags::new(given, snapshots.s3.access())?;
        let dir = self.volume_backup_dir.as_ref().map(std::path::absolute).transpose();
        let dir = dir.context("invalid --volume-backup-dir")?;
        ensure!(
            self.volume_backup_schedule.is_none() || dir.is_some() || snapshots.s3.s3,
            "--volume-backup-schedule requires --s3 or --volume-backup-dir"
        );
        Ok(VolumeBackupConfig::new(flags, dir, self.volume_backup_key_file.clone()))
    }

    /// Checks the flags, also those of snapshots, and the files that they name, without contacting a server.
    pub fn validate(&self, snapshots: &SnapshotScheduleArgs) -> anyhow::Result<()> {
        let config = self.to_config(snapshots, &[])?;
        snapshots.validate()?;
        config.key_file.as_deref().map(read_key).transpose()?;
        match &config.dir {
            Some(dir) => {
                let is_usable = dir.is_dir() || !dir.exists();
                ensure!(is_usable, "--volume-backup-dir {} is not a directory", dir.display());
                Ok(())
            }
            None if self.volume_backup_schedule.is_some() => snapshots.s3.validate(),
            None => Ok(()),
        }
    }
}

/// Parses the name of a PVC or a host, which becomes part of a URL.
pub(super) fn parse_name(text: &str) -> anyhow::Result<String> {
    let problems = kactor_model::names::dns1123_subdomain(text);
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    Ok(text.to_owned())
}

/// Parses `OLD=NEW`.
pub(super) fn parse_host_pair(text: &str) -> anyhow::Result<(String, String)> {
    let (old, new) = text.split_once('=').context("expected OLD=NEW, two names of hosts")?;
    Ok((parse_name(old)?, parse_name(new)?))
}

#[derive(Debug, Clone, Args)]
pub struct VolumeBackupArgs {
    /// The PVCs to back up, whether or not the schedule selects them.
    #[arg(value_name = "PVC", required = true, value_parser = parse_name)]
    pub claims: Vec<String>,
    /// Afterward, read back all stored data of the PVC's backups.
    #[arg(long)]
    pub verify: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

#[derive(Debug, Clone, Args)]
pub struct VolumeBackupsArgs {
    /// The PVC, which need not exist any more. Default: all that have backups in the namespace.
    #[arg(value_name = "PVC", value_parser = parse_name)]
    pub claim: Option<String>,
    /// The host whose bucket or directory is read. Default: the volume's host, or else a ready one.
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub host: Option<String>,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

#[derive(Debug, Clone, Args)]
pub struct VolumeRestoreArgs {
    /// The PVC whose backup is restored. If it no longer exists, it is created again.
    #[arg(value_name = "PVC", value_parser = parse_name, required_unless_present = "lost")]
    pub claim: Option<String>,
    /// The backup's ID, as listed by `kactor volume backups`. Default: this cluster's newest.
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    /// Restore into a new PVC of this name, and leave the original as it is.
    #[arg(long, value_name = "PVC", value_parser = parse_name)]
    pub to: Option<String>,
    /// The host of a new PVC, or the one that takes over from a host that is down.
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub host: Option<String>,
    /// Restore every volume whose directory is missing, and with --host also those of hosts that are down. Default: all
    /// namespaces.
    #[arg(long, conflicts_with_all = ["claim", "backup", "to"])]
    pub lost: bool,
    /// Cancel the PVC's unfinished restore, or its wait for a copy after a snapshot restore.
    #[arg(long, conflicts_with_all = ["lost", "backup", "to", "host"])]
    pub cancel: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        backups: VolumeBackupFlags,
        #[command(flatten)]
        snapshots: SnapshotScheduleArgs,
    }

    #[test]
    fn rejects_flags_with_which_no_backup_could_succeed() {
        for (flag, expected) in [
            ("--volume-backup-schedule=@daily", "requires --s3 or --volume-backup-dir"),
            ("--volume-backup-schedule=daily", "invalid --volume-backup-schedule"),
            ("--volume-backup-selector=a in b", "invalid --volume-backup-selector"),
            ("--volume-backup-dir=/dev/null", "is not a directory"),
            ("--volume-backup-key-file=/dev/null", "must contain 16 to"),
        ] {
            let flags = Flags::parse_from(["kactor", flag]);
            let error = flags.backups.validate(&flags.snapshots).unwrap_err().to_string();
            assert!(error.contains(expected), "{flag}: {error}");
        }
    }
}
