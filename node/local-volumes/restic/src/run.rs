//! Runs one operation: opens the repository, takes the lock that the operation needs, and reports progress.

use std::time::Duration;

use kactor_volume_model::backup::{Event, Operation, Outcome, Progress, StoredBackups};

use crate::backup::back_up;
use crate::clock;
use crate::error::{Error, ErrorKind};
use crate::instant::Caller;
use crate::lock::LockMode;
use crate::measure::measure;
use crate::repository::read_all_snapshots;
use crate::restore::restore;
use crate::session::{IfMissing, RepositoryAccess, RepositorySession};
use crate::snapshot::describe;
use crate::status::Status;
use crate::verify::verify;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Blocks until the operation has ended. It starts threads that can outlive it, so it belongs in a process of its own.
/// A backup takes one repository for each volume, and any other operation one.
pub fn run(
    repositories: &[RepositoryAccess],
    operation: &Operation,
    caller: &dyn Caller,
) -> Result<Outcome, Error> {
    let n_needed = if let Operation::Backup(group) = operation { group.volumes.len() } else { 1 };
    if repositories.is_empty() || repositories.len() != n_needed {
        return Err(Error::new(
            ErrorKind::Other,
            "the operation has the wrong number of repositories",
        ));
    }
    let statuses: Vec<Status> = repositories.iter().map(|_| Status::default()).collect();
    let report_progress = || {
        let total = statuses.iter().map(Status::progress).reduce(|a, b| Progress {
            done_bytes: a.done_bytes.saturating_add(b.done_bytes),
            total_bytes: a.total_bytes.saturating_add(b.total_bytes),
            ..a
        });
        caller.on_event(Event::Progress(total.unwrap_or_default()));
    };
    let work = || dispatch(repositories, &statuses, operation, caller);
    clock::repeat_during(PROGRESS_INTERVAL, &report_progress, work)
        .map_err(|it| statuses[0].cause_of(it))
}

fn dispatch(
    repositories: &[RepositoryAccess],
    statuses: &[Status],
    operation: &Operation,
    caller: &dyn Caller,
) -> Result<Outcome, Error> {
    let status = &statuses[0];
    let open = || RepositorySession::open(&repositories[0], status, IfMissing::Fail);
    match operation {
        Operation::Backup(group) => {
            back_up(repositories, statuses, group, caller).map(Outcome::Backup)
        }
        Operation::List => {
            let (snapshots, unreadable) = read_all_snapshots(&open()?.repository, status)?;
            Ok(Outcome::List(StoredBackups {
                backups: snapshots.iter().map(describe).collect(),
                unreadable: unreadable.iter().map(|it| it.to_hex().as_str().to_owned()).collect(),
            }))
        }
        Operation::Measure(id) => measure(open()?.repository, id, status).map(Outcome::Measure),
        Operation::Restore(request) => {
            // Read-only storage, a full disk or the lock of a lost host must not prevent a restore. Without a lock, a
            // concurrent prune can make it fail, but cannot make it write wrong data.
            let session = open()?;
            let lock = session.lock(LockMode::Shared);
            let work = || restore(session.repository, request, status);
            let report = match lock {
                Ok(lock) => lock.hold(work),
                Err(_) => work(),
            };
            report.map(Outcome::Restore)
        }
        Operation::Forget(ids) => open()?.forget(ids).map(Outcome::Forget),
        Operation::Verify(level) => verify(open()?, level).map(|()| Outcome::Verify),
    }
}
