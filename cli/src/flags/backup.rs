//! The flags for scheduled snapshots, S3 and snapshot encryption. k3s' `--etcd-…` flags are aliases.

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use clap::Args;
use kactor_api::parse_go_duration;
use kactor_runtime::env::Env;
use kactor_snapshots::s3::credentials::{CredentialSource, S3Credentials};
use kactor_snapshots::s3::{BucketLookup, S3Client, S3Config, bucket_url};
use kactor_snapshots::settings::{
    BackupSetting, BucketAccess, BucketSetting, DEFAULT_SNAPSHOT_RETENTION,
    DEFAULT_SNAPSHOT_SCHEDULE,
};

use super::OutputFormat;
use super::remote::RemoteArgs;

const SNAPSHOT_HEADING: &str = "Scheduled snapshots";
const S3_HEADING: &str = "Snapshots in S3";
const RETENTION_MAX: i64 = 10_000;

#[derive(Debug, Clone, Args)]
pub struct SnapshotScheduleArgs {
    /// Do not save scheduled snapshots.
    #[arg(long, alias = "etcd-disable-snapshots", help_heading = SNAPSHOT_HEADING)]
    pub disable_snapshots: bool,
    /// When to save a snapshot: a cron schedule in UTC, or an interval such as "@every 6h".
    #[arg(long, alias = "etcd-snapshot-schedule-cron", value_name = "CRON", default_value = DEFAULT_SNAPSHOT_SCHEDULE, help_heading = SNAPSHOT_HEADING)]
    pub snapshot_schedule: String,
    /// How many of this host's scheduled snapshots to keep.
    #[arg(long, alias = "etcd-snapshot-retention", value_name = "N", default_value_t = DEFAULT_SNAPSHOT_RETENTION, value_parser = clap::value_parser!(u16).range(1..=RETENTION_MAX), help_heading = SNAPSHOT_HEADING)]
    pub snapshot_retention: u16,
    /// Directory for scheduled snapshots. Default: scheduled-snapshots in the data directory.
    #[arg(long, alias = "etcd-snapshot-dir", value_name = "DIR", help_heading = SNAPSHOT_HEADING)]
    pub snapshot_dir: Option<PathBuf>,
    /// Encrypt scheduled snapshots to this age public key (age1…). Can be repeated. `none` removes the keys of hosts
    /// that are gone, and those from before a restore.
    #[arg(long, value_name = "KEY", help_heading = SNAPSHOT_HEADING)]
    pub snapshot_age_recipient: Vec<String>,
    #[command(flatten)]
    pub s3: S3Args,
    /// How many of this host's scheduled snapshots to keep in the bucket. Default: --snapshot-retention.
    #[arg(long, alias = "etcd-s3-retention", value_name = "N", value_parser = clap::value_parser!(u16).range(1..=RETENTION_MAX), help_heading = S3_HEADING)]
    pub s3_retention: Option<u16>,
}

impl SnapshotScheduleArgs {
    /// The settings, including those that have their defaults. Reads no files.
    pub fn to_settings(&self) -> anyhow::Result<Vec<BackupSetting>> {
        let mut settings = vec![
            BackupSetting::SnapshotSchedule(self.snapshot_schedule.clone()),
            BackupSetting::SnapshotRetention(self.snapshot_retention),
        ];
        settings.extend(match self.snapshot_age_recipient.as_slice() {
            [] => None,
            [only] if only == "none" => Some(BackupSetting::NO_RECIPIENTS),
            keys => Some(BackupSetting::Recipients(keys.to_vec())),
        });
        settings.extend(self.s3_retention.map(BackupSetting::BucketRetention));
        let bucket = self.s3.to_config()?.map(|it| Box::new(BucketSetting::of(&it)));
        settings.extend(bucket.map(BackupSetting::Bucket));
        Ok(settings)
    }

    /// Returns `None` for the default directory, and if scheduled snapshots are disabled.
    pub fn dir(&self) -> anyhow::Result<Option<PathBuf>> {
        let dir = self.snapshot_dir.as_ref().filter(|_| !self.disable_snapshots);
        dir.map(std::path::absolute).transpose().context("invalid --snapshot-dir")
    }

    /// Checks the files that the flags name. An unreachable S3 server must not prevent a start, so it is not contacted.
    pub fn validate(&self) -> anyhow::Result<()> {
        if let Some(dir) = self.dir()?.filter(|it| it.exists() && !it.is_dir()) {
            bail!("--snapshot-dir {} is not a directory", dir.display());
        }
        if self.disable_snapshots { Ok(()) } else { self.s3.validate() }
    }
}

#[derive(Debug, Clone, Args)]
pub struct S3Args {
    /// Use an S3 bucket for snapshots. Requires --s3-bucket.
    #[arg(long, alias = "etcd-s3", help_heading = S3_HEADING)]
    pub s3: bool,
    /// Name of an existing bucket.
    #[arg(long, alias = "etcd-s3-bucket", value_name = "NAME", help_heading = S3_HEADING)]
    pub s3_bucket: Option<String>,
    /// Folder in the bucket.
    #[arg(long, alias = "etcd-s3-folder", value_name = "PATH", help_heading = S3_HEADING)]
    pub s3_folder: Option<String>,
    /// The S3 server. Default: Amazon S3 in --s3-region.
    #[arg(long, alias = "etcd-s3-endpoint", value_name = "HOST[:PORT]", help_heading = S3_HEADING)]
    pub s3_endpoint: Option<String>,
    /// The bucket's region.
    #[arg(long, alias = "etcd-s3-region", value_name = "REGION", default_value = "us-east-1", help_heading = S3_HEADING)]
    pub s3_region: String,
    /// The access key. Default: $AWS_ACCESS_KEY_ID.
    #[arg(long, alias = "etcd-s3-access-key", value_name = "KEY", hide_env_values = true, help_heading = S3_HEADING)]
    pub s3_access_key: Option<String>,
    /// The secret key. Other users of the host can see flags, so prefer a file. Default: $AWS_SECRET_ACCESS_KEY.
    #[arg(long, alias = "etcd-s3-secret-key", value_name = "KEY", hide_env_values = true, help_heading = S3_HEADING)]
    pub s3_secret_key: Option<String>,
    /// The session token of temporary credentials. Default: $AWS_SESSION_TOKEN.
    #[arg(long, alias = "etcd-s3-session-token", value_name = "TOKEN", hide_env_values = true, help_heading = S3_HEADING)]
    pub s3_session_token: Option<String>,
    /// Read the credentials from this file, in the format of ~/.aws/credentials, before each use. $AWS_PROFILE selects
    /// the profile. Default: $AWS_SHARED_CREDENTIALS_FILE.
    #[arg(long, value_name = "FILE", help_heading = S3_HEADING)]
    pub s3_credentials_file: Option<PathBuf>,
    /// Verify the server with the CA certificates in this PEM file instead of the host's trust store.
    #[arg(long, alias = "etcd-s3-endpoint-ca", value_name = "FILE", help_heading = S3_HEADING)]
    pub s3_endpoint_ca: Option<PathBuf>,
    /// Do not verify the server's certificate.
    #[arg(long, alias = "etcd-s3-skip-ssl-verify", help_heading = S3_HEADING)]
    pub s3_skip_ssl_verify: bool,
    /// Use plain HTTP instead of HTTPS.
    #[arg(long, alias = "etcd-s3-insecure", help_heading = S3_HEADING)]
    pub s3_insecure: bool,
    /// Where the bucket's name goes in a URL.
    #[arg(long, alias = "etcd-s3-bucket-lookup-type", value_enum, value_name = "TYPE", default_value = "auto", help_heading = S3_HEADING)]
    pub s3_bucket_lookup_type: BucketLookup,
    /// Time limit for each upload or download.
    #[arg(long, alias = "etcd-s3-timeout", value_name = "TIME", default_value = "5m", help_heading = S3_HEADING)]
    pub s3_timeout: String,
}

impl S3Args {
    /// Returns `None` without `--s3`.
    pub fn to_config(&self) -> anyhow::Result<Option<S3Config>> {
        let bucket = match (self.s3, &self.s3_bucket) {
            (false, None) => return Ok(None),
            (false, Some(_)) => bail!("--s3-bucket requires --s3"),
            (true, None) => bail!("--s3 requires --s3-bucket"),
            (true, Some(bucket)) => bucket,
        };
        let region = &self.s3_region;
        ensure!(
            !region.is_empty()
                && region.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it)),
            "invalid --s3-region {region:?}: expected a name such as eu-central-1"
        );
        let endpoint =
            self.s3_endpoint.clone().unwrap_or_else(|| format!("s3.{region}.amazonaws.com"));
        let segments = self.s3_folder.iter().flat_map(|it| it.split('/'));
        let segments = segments.filter(|it| !["", "."].contains(it));
        ensure!(segments.clone().all(|it| it != ".."), "--s3-folder cannot contain \"..\"");
        let timeout = parse_go_duration(&self.s3_timeout).filter(|it| !it.is_zero());
        Ok(Some(S3Config {
            bucket_url: bucket_url(
                &endpoint,
                self.s3_insecure,
                bucket,
                self.s3_bucket_lookup_type,
            )?,
            bucket: bucket.clone(),
            folder: segments.map(|it| format!("{it}/")).collect(),
            region: region.clone(),
            credentials: self.credentials()?,
            ca_file: self.s3_endpoint_ca.clone(),
            skip_verification: self.s3_skip_ssl_verify,
            timeout: timeout.with_context(|| {
                format!("invalid --s3-timeout {:?}: expected a value such as 5m", self.s3_timeout)
            })?,
        }))
    }

    /// A host without `--s3` needs credentials only if its cluster has a bucket.
    pub fn access(&self) -> BucketAccess {
        BucketAccess { credentials: self.credentials().ok(), ca_file: self.s3_endpoint_ca.clone() }
    }

    /// Reads the credentials and the CA.
    pub fn validate(&self) -> anyhow::Result<()> {
        self.to_config()?.map_or(Ok(()), |it| S3Client::new(&Env::host(), &it).map(drop))
    }

    /// Flags take precedence over the environment, and keys over a file.
    fn credentials(&self) -> anyhow::Result<CredentialSource> {
        let variable = |name: &str| std::env::var(name).ok().filter(|it| !it.is_empty());
        let from_file = |path: PathBuf| CredentialSource::File {
            path,
            profile: variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned()),
        };
        let has_key_flag = self.s3_access_key.is_some() || self.s3_secret_key.is_some();
        if let Some(path) = self.s3_credentials_file.clone().filter(|_| !has_key_flag) {
            return Ok(from_file(path));
        }
        let access_key = self.s3_access_key.clone().or(variable("AWS_ACCESS_KEY_ID"));
        let secret_key = self.s3_secret_key.clone().or(variable("AWS_SECRET_ACCESS_KEY"));
        // A token in the environment belongs to the secret key in the environment.
        let env_token = variable("AWS_SESSION_TOKEN").filter(|_| self.s3_secret_key.is_none());
        let session_token = self.s3_session_token.clone().or(env_token);
        match (access_key, secret_key, variable("AWS_SHARED_CREDENTIALS_FILE")) {
            (Some(access_key), Some(secret_key), _) => {
                Ok(CredentialSource::Static(S3Credentials {
                    access_key,
                    secret_key,
                    session_token,
                }))
            }
            (None, None, Some(path)) => Ok(from_file(path.into())),
            _ => bail!(
                "--s3 requires an access key and a secret key; pass --s3-credentials-file, or set \
                 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            ),
        }
    }
}

/// How to read the snapshot that a command is given.
#[derive(Debug, Clone, Args)]
pub struct SnapshotSourceArgs {
    /// Decrypt the snapshot with a private key in this file, as written by age-keygen.
    #[arg(long, value_name = "FILE")]
    pub age_identity: Option<PathBuf>,
    #[command(flatten)]
    pub s3: S3Args,
}

#[derive(Debug, Clone, Args)]
pub struct SnapshotDrillArgs {
    /// The snapshot. Default: the newest in --snapshot-dir, or else in the bucket.
    #[arg(value_name = "FILE", conflicts_with = "snapshot_dir")]
    pub file: Option<PathBuf>,
    /// The directory of the snapshots, instead of the bucket.
    #[arg(long, value_name = "DIR")]
    pub snapshot_dir: Option<PathBuf>,
    /// The directory of the volumes' backups, instead of the bucket.
    #[arg(long, value_name = "DIR")]
    pub volume_backup_dir: Option<PathBuf>,
    /// The file with the password of the volumes' backups. Default: the key in the snapshot.
    #[arg(long, value_name = "FILE")]
    pub volume_backup_key_file: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text")]
    pub output: OutputFormat,
    #[command(flatten)]
    pub source: SnapshotSourceArgs,
}

#[derive(Debug, Clone, Args)]
pub struct SnapshotListArgs {
    /// Data directory of the host whose snapshots are listed.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub remote: RemoteArgs,
    /// The directory to list. Default: that of the host's last scheduled snapshot.
    #[arg(long, alias = "etcd-snapshot-dir", value_name = "DIR", conflicts_with_all = ["kubeconfig", "context"])]
    pub snapshot_dir: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text")]
    pub output: OutputFormat,
    #[command(flatten)]
    pub s3: S3Args,
}
