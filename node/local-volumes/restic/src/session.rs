//! An open repository, with what each operation on it needs.

use std::sync::Arc;
use std::time::Duration;

use kactor_volume_model::backup::PruneReport;

use crate::backend::Backend;
use crate::cipher::Cipher;
use crate::error::{Error, ErrorKind};
use crate::lock::{Lock, LockMode};
use crate::prune;
use crate::repository::{OpenRepository, Opener};
use crate::status::Status;
use crate::store::Store;

/// Has no `Debug`, because of the password.
pub struct RepositoryAccess {
    pub store: Arc<dyn Store>,
    pub password: String,
    /// How long to wait for a conflicting lock to go away.
    pub lock_wait: Duration,
}

#[derive(Clone, Copy)]
pub(crate) enum IfMissing {
    Create,
    Fail,
}

pub(crate) struct RepositorySession {
    pub repository: OpenRepository,
    pub backend: Arc<Backend>,
    pub cipher: Cipher,
    lock_wait: Duration,
}

impl RepositorySession {
    pub fn open(
        access: &RepositoryAccess,
        status: &Status,
        if_missing: IfMissing,
    ) -> Result<Self, Error> {
        if access.password.is_empty() {
            return Err(Error::new(ErrorKind::WrongPassword, "the repository's password is empty"));
        }
        let backend = Arc::new(Backend::new(access.store.clone(), status.clone()));
        let opener = Opener { backend: &backend, status, password: &access.password };
        let repository = match if_missing {
            IfMissing::Create => opener.open_or_create()?,
            IfMissing::Fail => opener.open()?,
        };
        let cipher = Cipher::new(&repository.key());
        Ok(Self { repository, backend, cipher, lock_wait: access.lock_wait })
    }

    pub fn lock(&self, mode: LockMode) -> Result<Lock, Error> {
        Lock::acquire(&self.backend.store, &self.cipher, &self.backend.status, mode, self.lock_wait)
    }

    pub fn forget(&self, ids: &[String]) -> Result<PruneReport, Error> {
        let Self { repository, backend, cipher, .. } = self;
        prune::check_permissions(&*backend.store)?;
        let lock = self.lock(LockMode::Exclusive)?;
        lock.hold(|| prune::forget(repository, ids, backend, cipher, &lock, &backend.status))
    }
}
