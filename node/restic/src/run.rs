//! Runs one operation: opens the repository, takes the lock that the operation needs, and reports progress.

use std::sync::Arc;
use std::time::Duration;

use kactor_volume_model::backup::{Event, Operation, Outcome};

use crate::backend::Backend;
use crate::backup::back_up;
use crate::cipher::Cipher;
use crate::clock;
use crate::error::{Error, ErrorKind};
use crate::lock::{Lock, LockMode};
use crate::prune::forget;
use crate::repository::{Opener, describe, read_snapshots};
use crate::restore::restore;
use crate::status::Status;
use crate::store::Store;
use crate::verify::verify;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Has no `Debug`, because of the password.
pub struct RepositoryAccess {
    pub store: Arc<dyn Store>,
    pub password: String,
    /// How long to wait for a conflicting lock to go away.
    pub lock_wait: Duration,
}

/// Blocks until the operation has ended. It starts threads that can outlive it, so it belongs in a process of its own.
pub fn run(
    access: &RepositoryAccess,
    operation: &Operation,
    on_event: &(dyn Fn(Event) + Sync),
) -> Result<Outcome, Error> {
    if access.password.is_empty() {
        return Err(Error::new(ErrorKind::WrongPassword, "the repository's password is empty"));
    }
    let status = Status::default();
    let report_progress = || on_event(Event::Progress(status.progress()));
    let result = clock::repeat_during(PROGRESS_INTERVAL, &report_progress, || {
        dispatch(access, operation, &status, on_event)
    });
    if matches!(operation, Operation::Backup(_)) && result.is_err() && status.is_failure_lasting() {
        // Each retry would add to what this backup has written. After other failures, the next attempt reuses it.
        on_event(Event::Captured);
        let _ = dispatch(access, &Operation::Forget(Vec::new()), &Status::default(), on_event);
    }
    // A recorded failure is the cause of whatever rustic has returned.
    result.map_err(|error| status.check().err().unwrap_or(error))
}

fn dispatch(
    access: &RepositoryAccess,
    operation: &Operation,
    status: &Status,
    on_event: &(dyn Fn(Event) + Sync),
) -> Result<Outcome, Error> {
    let backend = Arc::new(Backend::new(access.store.clone(), status.clone()));
    let opener = Opener { backend: &backend, status, password: &access.password };
    let repository = match operation {
        Operation::Backup(_) => opener.open_or_create()?,
        _ => opener.open()?,
    };
    let cipher = Cipher::new(&repository.key());
    let acquire =
        |mode: LockMode| Lock::acquire(&*access.store, &cipher, status, mode, access.lock_wait);
    match operation {
        Operation::List => {
            Ok(Outcome::List(read_snapshots(&repository, status)?.iter().map(describe).collect()))
        }
        Operation::Backup(request) => {
            let lock = acquire(LockMode::Shared)?;
            lock.hold(|| back_up(repository, request, &backend, &lock, status, on_event))
                .map(Outcome::Backup)
        }
        Operation::Restore(request) => {
            // Read-only storage, a full disk or the lock of a lost host must not prevent a restore. Without a lock, a
            // concurrent prune can make it fail, but cannot make it write wrong data.
            let work = || restore(repository, request, status);
            let report = match acquire(LockMode::Shared) {
                Ok(lock) => lock.hold(work),
                Err(_) => work(),
            };
            report.map(Outcome::Restore)
        }
        Operation::Forget(ids) => {
            let lock = acquire(LockMode::Exclusive)?;
            lock.hold(|| forget(&repository, ids, &backend, &cipher, &lock, status))
                .map(Outcome::Forget)
        }
        Operation::Verify(level) => {
            let lock = acquire(LockMode::Shared)?;
            lock.hold(|| verify(&repository, *level, &backend, status)).map(|()| Outcome::Verify)
        }
    }
}
