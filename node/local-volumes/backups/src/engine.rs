//! Runs operations on the restic repositories that hold the backups of volumes.
//!
//! Each operation runs in a child process of the binary (`child.rs`), so that its memory and threads are returned when
//! it ends. Dropping an operation's future kills the process, which damages neither the volume nor the repository.

use std::path::PathBuf;

pub use kactor_restic::{
    Backup, BackupGroup, BackupReport, BackupRequest, Consistency, Error as EngineError,
    ErrorKind as EngineErrorKind, Event, Phase, Progress, PruneReport, RestoreReport,
    RestoreRequest, RestoreSize, Verification, remove_scratch,
};
use kactor_restic::{Operation, Outcome, StoredBackups};
use kactor_runtime::env::Env;
pub use kactor_snapshots::s3::FirstContact;
use kactor_snapshots::s3::{S3Client, S3Config};
use kactor_volume_owner::ports::BackupSpace;

pub use self::child::child_main;
use self::job::{Job, JobLocation, JobRepository};
use self::process::run_job;
pub use self::process::{COMMAND, EventHandler, PodRequests};

mod bucket;
mod child;
mod job;
mod process;

/// Backs up volumes as of one instant, each into the repository at its position, and returns the result of each. A file
/// that cannot be read fails its volume's backup. The pods are thawed before this returns or is dropped.
pub async fn back_up(
    (repositories, space): (&[Repository], &dyn BackupSpace),
    group: BackupGroup,
    first_contact: FirstContact,
    pods: PodRequests<'_>,
    on_event: EventHandler<'_>,
) -> Result<Vec<Result<BackupReport, EngineError>>, EngineError> {
    let repositories = repositories.iter().map(Repository::for_job).collect::<Result<_, _>>()?;
    let job = Job {
        repositories,
        operation: Operation::Backup(group),
        first_contact,
        reserves_space: true,
    };
    match run_job(&job, Some(pods), Some(space), on_event).await? {
        Outcome::Backup(results) => Ok(results),
        _ => Err(unexpected_outcome()),
    }
}

/// A directory or a bucket's folder that holds repositories.
#[derive(Clone)]
pub enum BackupStore {
    Directory(PathBuf),
    S3(Box<S3Config>),
}

impl BackupStore {
    /// Returns the sorted names of the directories in `path`, which is empty or relative, as [`Repository::path`] is.
    /// A missing directory is empty.
    pub async fn list_directories(&self, env: &Env, path: &str) -> anyhow::Result<Vec<String>> {
        let mut names = match self {
            Self::Directory(dir) => {
                let dir = if path.is_empty() { dir.clone() } else { dir.join(checked(path)?) };
                let mut entries = match tokio::fs::read_dir(&dir).await {
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                        return Ok(Vec::new());
                    }
                    entries => entries.map_err(|it| {
                        EngineError::failed(&format!("list {}", dir.display()), &it)
                    })?,
                };
                let mut names = Vec::new();
                while let Some(entry) = entries.next_entry().await? {
                    if entry.file_type().await?.is_dir() {
                        names.extend(entry.file_name().into_string().ok());
                    }
                }
                names
            }
            Self::S3(config) => {
                let prefix =
                    if path.is_empty() { String::new() } else { format!("{}/", checked(path)?) };
                S3Client::new(env, config)?.list_folders(&prefix).await?
            }
        };
        names.sort();
        Ok(names)
    }
}

/// One restic repository, which holds the backups of one volume. Has no `Debug`, because of the password.
#[derive(Clone)]
pub struct Repository {
    pub store: BackupStore,
    /// Relative to the store, such as `volumes/NAMESPACE/CLAIM`.
    pub path: String,
    /// What restic reads from `RESTIC_PASSWORD`. It must not be empty.
    pub password: String,
}

impl Repository {
    /// Returns the value of restic's `--repo` for this repository.
    pub fn location(&self) -> String {
        match &self.store {
            BackupStore::Directory(dir) => dir.join(&self.path).display().to_string(),
            BackupStore::S3(config) => {
                let url = config.bucket_url.as_str();
                let (bucket, folder, path) = (&config.bucket, &config.folder, &self.path);
                match config.bucket_url.path() {
                    // restic always takes the bucket's name from the path.
                    "/" => {
                        let endpoint = url.replacen(&format!("//{bucket}."), "//", 1);
                        format!("s3:{endpoint}{bucket}/{folder}{path}")
                    }
                    _ => format!("s3:{url}{folder}{path}"),
                }
            }
        }
    }

    /// Returns the disk space that restoring a backup takes. Needs no write access to the repository.
    pub async fn measure(&self, backup: String) -> Result<RestoreSize, EngineError> {
        match self.run(Operation::Measure(backup), &mut |_| ()).await? {
            Outcome::Measure(size) => Ok(size),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Fills a directory from a backup. Needs no write access to the repository.
    pub async fn restore(
        &self,
        request: RestoreRequest,
        on_event: EventHandler<'_>,
    ) -> Result<RestoreReport, EngineError> {
        match self.run(Operation::Restore(request), on_event).await? {
            Outcome::Restore(report) => Ok(report),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Returns the backups, oldest first. A repository that does not exist has none.
    pub async fn list(&self) -> Result<StoredBackups, EngineError> {
        self.list_with(FirstContact::FailFast, &mut |_| ()).await
    }

    /// Like `list`. As a step of a backup or a restore, it should wait for the bucket, as the other operations do.
    pub async fn list_with(
        &self,
        first_contact: FirstContact,
        on_event: EventHandler<'_>,
    ) -> Result<StoredBackups, EngineError> {
        let job = Job {
            repositories: vec![self.for_job()?],
            operation: Operation::List,
            first_contact,
            reserves_space: false,
        };
        match run_job(&job, None, None, on_event).await {
            Ok(Outcome::List(backups)) => Ok(backups),
            Ok(_) => Err(unexpected_outcome()),
            Err(error) if error.kind == EngineErrorKind::NoRepository => {
                Ok(StoredBackups::default())
            }
            Err(error) => Err(error),
        }
    }

    /// Removes the backups with these full IDs, and then all data that no backup uses, including that of interrupted
    /// backups. IDs that do not exist are ignored.
    pub async fn forget(
        &self,
        ids: Vec<String>,
        space: &dyn BackupSpace,
        on_event: EventHandler<'_>,
    ) -> Result<PruneReport, EngineError> {
        let (repositories, operation) = (vec![self.for_job()?], Operation::Forget(ids));
        let job = Job {
            repositories,
            operation,
            first_contact: FirstContact::Wait,
            reserves_space: true,
        };
        match run_job(&job, None, Some(space), on_event).await? {
            Outcome::Forget(report) => Ok(report),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Fails with [`EngineErrorKind::Damaged`] if data is missing or damaged.
    pub async fn verify(
        &self,
        level: Verification,
        on_event: EventHandler<'_>,
    ) -> Result<(), EngineError> {
        self.run(Operation::Verify(level), on_event).await.map(|_| ())
    }

    async fn run(
        &self,
        operation: Operation,
        on_event: EventHandler<'_>,
    ) -> Result<Outcome, EngineError> {
        let first_contact = FirstContact::Wait;
        let job = Job {
            repositories: vec![self.for_job()?],
            operation,
            first_contact,
            reserves_space: false,
        };
        run_job(&job, None, None, on_event).await
    }

    fn for_job(&self) -> Result<JobRepository, EngineError> {
        let path = checked(&self.path)?;
        let location = match &self.store {
            BackupStore::Directory(dir) => JobLocation::Directory(dir.join(path)),
            BackupStore::S3(config) => JobLocation::in_bucket(config, path),
        };
        Ok(JobRepository { location, password: self.password.clone() })
    }
}

/// Rejects a path that could name something outside the store, or the store itself.
fn checked(path: &str) -> Result<&str, EngineError> {
    if path.split('/').any(|it| ["", ".", ".."].contains(&it)) {
        let message = format!("invalid repository path {path:?}");
        return Err(EngineError::new(EngineErrorKind::Other, message));
    }
    Ok(path)
}

fn unexpected_outcome() -> EngineError {
    EngineError::new(EngineErrorKind::Other, "the backup process answered another request")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_paths_that_leave_the_store() {
        for path in ["", "/etc", "a/../b", "..", "a//b", "a/", "./a"] {
            assert!(checked(path).is_err(), "{path}");
        }
        assert_eq!(checked("volumes/a/b..c").unwrap(), "volumes/a/b..c");
    }
}
