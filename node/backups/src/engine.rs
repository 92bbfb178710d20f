//! Runs operations on the restic repositories that hold the backups of volumes.
//!
//! Each operation runs in a child process of the binary (`child.rs`), so that its memory and threads are returned when
//! it ends. Dropping an operation's future kills the process, which damages neither the volume nor the repository.

use std::path::PathBuf;
use std::process::Stdio;

pub use kactor_restic::{
    Backup, BackupReport, BackupRequest, Consistency, Error as EngineError,
    ErrorKind as EngineErrorKind, Event, Phase, Progress, PruneReport, RestoreReport,
    RestoreRequest, Verification, remove_scratch,
};
use kactor_restic::{Operation, Outcome};
use kactor_runtime::env::Env;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

pub use self::child::child_main;
use kactor_snapshots::s3::{S3Client, S3Config};

use self::job::{ChildMessage, Job, JobLocation};

mod bucket;
mod child;
mod job;

/// The hidden command of the binary that runs one operation.
pub const COMMAND: &str = "backup-engine";
/// Maximum size of one message of the child. The largest is a list of backups.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;

/// Receives the events of an operation.
pub type EventHandler<'a> = &'a mut (dyn FnMut(Event) + Send);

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

    /// Backs up a volume, and creates the repository if there is none. A file that cannot be read fails the backup.
    pub async fn backup(
        &self,
        request: BackupRequest,
        on_event: EventHandler<'_>,
    ) -> Result<BackupReport, EngineError> {
        match self.run(Operation::Backup(request), on_event).await? {
            Outcome::Backup(report) => Ok(report),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Fills an empty directory from a backup. Needs no write access to the repository.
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
    pub async fn list(&self) -> Result<Vec<Backup>, EngineError> {
        match self.run(Operation::List, &mut |_| ()).await {
            Ok(Outcome::List(backups)) => Ok(backups),
            Ok(_) => Err(unexpected_outcome()),
            Err(error) if error.kind == EngineErrorKind::NoRepository => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Removes the backups with these full IDs, and then all data that no backup uses, including that of interrupted
    /// backups. IDs that do not exist are ignored.
    pub async fn forget(
        &self,
        ids: Vec<String>,
        on_event: EventHandler<'_>,
    ) -> Result<PruneReport, EngineError> {
        match self.run(Operation::Forget(ids), on_event).await? {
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
        let path = checked(&self.path)?;
        let location = match &self.store {
            BackupStore::Directory(dir) => JobLocation::Directory(dir.join(path)),
            BackupStore::S3(config) => JobLocation::in_bucket(config, path),
        };
        let job = Job { location, password: self.password.clone(), operation };
        run_child(&job, on_event)
            .await
            .unwrap_or_else(|error| Err(EngineError::failed("run the backup process", &error)))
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

/// The job goes through a pipe, because other users can read a process's arguments.
async fn run_child(
    job: &Job,
    on_event: EventHandler<'_>,
) -> anyhow::Result<Result<Outcome, EngineError>> {
    let input = serde_json::to_vec(job)?;
    // This is the running binary even after an upgrade has replaced its file, so both ends have the same messages.
    let mut child = tokio::process::Command::new("/proc/self/exe")
        .arg0("kactor")
        .arg(COMMAND)
        .env("TZ", "UTC0") // Times are stored with the zone's offset, which should not differ between hosts.
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let (Some(mut stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
        anyhow::bail!("it has no pipes");
    };
    stdin.write_all(&input).await?;
    drop(stdin);
    let (mut stdout, mut line) = (BufReader::new(stdout), Vec::new());
    loop {
        line.clear();
        (&mut stdout).take(MESSAGE_BYTES_MAX).read_until(b'\n', &mut line).await?;
        if line.is_empty() {
            anyhow::bail!("it ended without a result ({})", child.wait().await?);
        }
        match serde_json::from_slice(&line)? {
            ChildMessage::Event(event) => on_event(event),
            ChildMessage::Finished(result) => {
                child.wait().await?;
                return Ok(*result);
            }
        }
    }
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
