//! The messages between a host and its backup process. Both are the same binary, so the format may change.

use std::path::PathBuf;
use std::time::Duration;

use kactor_restic::{Error, Event, Operation, Outcome, SpaceRequest};
use kactor_snapshots::s3::credentials::CredentialSource;
use kactor_snapshots::s3::{FirstContact, S3Config};
use serde::{Deserialize, Serialize};

/// The first line of the child's standard input.
#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    pub repositories: Vec<JobRepository>,
    pub operation: Operation,
    #[serde(default)]
    pub first_contact: FirstContact,
    /// Whether the host answers `Reserve`.
    #[serde(default)]
    pub reserves_space: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct JobRepository {
    pub location: JobLocation,
    pub password: String,
}

/// A line of the child's standard output.
#[derive(Serialize, Deserialize)]
pub(super) enum ChildMessage {
    Event(Event),
    /// The host answers with a line that holds a `Result<(), String>`.
    Freeze,
    /// The host answers with a `Pause`, or has done so when the freeze ended.
    Thaw,
    /// The host answers with a `bool`. Only a backup without a freeze asks.
    ConfirmHooks,
    /// The host answers with a `Result<(), String>`. No data is stored during a freeze, so the answers cannot mix.
    Reserve(PathBuf, SpaceRequest),
    Finished(Box<Result<Outcome, Error>>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum JobLocation {
    Directory(PathBuf),
    S3(Box<BucketLocation>),
}

/// The fields of [`S3Config`].
#[derive(Serialize, Deserialize)]
pub(super) struct BucketLocation {
    bucket_url: String,
    bucket: String,
    folder: String,
    region: String,
    credentials: CredentialSource,
    ca_file: Option<PathBuf>,
    skip_verification: bool,
    timeout: Duration,
}

impl JobLocation {
    /// Returns the location of `path` below the configured folder.
    pub fn in_bucket(config: &S3Config, path: &str) -> Self {
        Self::S3(Box::new(BucketLocation {
            bucket_url: config.bucket_url.to_string(),
            bucket: config.bucket.clone(),
            folder: format!("{}{path}/", config.folder),
            region: config.region.clone(),
            credentials: config.credentials.clone(),
            ca_file: config.ca_file.clone(),
            skip_verification: config.skip_verification,
            timeout: config.timeout,
        }))
    }
}

impl BucketLocation {
    pub fn into_config(self) -> anyhow::Result<S3Config> {
        Ok(S3Config {
            bucket_url: self.bucket_url.parse()?,
            bucket: self.bucket,
            folder: self.folder,
            region: self.region,
            credentials: self.credentials,
            ca_file: self.ca_file,
            skip_verification: self.skip_verification,
            timeout: self.timeout,
        })
    }
}
