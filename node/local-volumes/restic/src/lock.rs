//! restic's lock files, which rustic neither writes nor honors.
//!
//! A process writes its lock and then lists the others, so of two that conflict at least one sees the other. Pruning
//! takes an exclusive lock, and everything else a shared one. Credentials that could not remove a lock write none. They
//! still honor those of others, and cannot prune.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kactor_volume_model::backup::RepositoryProblem;
use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::jiff::Timestamp;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

use crate::cipher::Cipher;
use crate::clock;
use crate::error::{Error, ErrorKind, from_store};
use crate::status::Status;
use crate::store::{Store, may_remove_in};

const DIR: &str = "locks";
/// restic's age of a stale lock.
const STALE_SECONDS: i64 = 30 * 60;
/// How long the holder relies on its lock: an outage of 15 minutes, a request that hangs for 5, and some refreshes. The
/// rest of the time allows for clock skew.
const VALID_SECONDS: i64 = 23 * 60;
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockMode {
    Shared,
    Exclusive,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LockFile {
    pub time: Timestamp,
    pub exclusive: bool,
    #[serde(default)]
    pub hostname: String,
    #[serde(default)]
    pub username: String,
    #[serde(default)]
    pub pid: i32,
    /// Identifies the boot and the PID namespace in which `pid` is valid. Hostnames need not be unique.
    #[serde(default)]
    pub kactor_pid_scope: Option<String>,
}

impl LockFile {
    pub fn of_this_process(mode: LockMode) -> Self {
        Self {
            time: clock::now(),
            exclusive: mode == LockMode::Exclusive,
            hostname: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            username: "kactor".to_owned(),
            pid: std::process::id().cast_signed(),
            kactor_pid_scope: pid_scope(),
        }
    }

    fn is_stale(&self) -> bool {
        let is_local = self.kactor_pid_scope.is_some() && self.kactor_pid_scope == pid_scope();
        let has_exited = Pid::from_raw(self.pid.max(0))
            .is_some_and(|pid| is_local && test_kill_process(pid) == Err(Errno::SRCH));
        has_exited || clock::now().as_second() - self.time.as_second() > STALE_SECONDS
    }

    /// Returns the file's name.
    pub fn save(&self, store: &dyn Store, cipher: &Cipher) -> Result<String, Error> {
        let json = serde_json::to_vec(self).map_err(|it| Error::failed("encode a lock", &it))?;
        cipher.save(store, DIR, &json)
    }
}

fn pid_scope() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = std::fs::read_link("/proc/self/ns/pid").ok()?;
    Some(format!("{} {}", boot.trim(), namespace.display()))
}

/// Dropping it removes the file.
pub(crate) struct Lock {
    store: Arc<dyn Store>,
    cipher: Cipher,
    status: Status,
    mode: LockMode,
    /// `None` if no file was written.
    name: Option<Mutex<String>>,
    /// The files of others that need not be read again.
    harmless: Mutex<BTreeSet<String>>,
}

impl Lock {
    /// Waits about as long as `wait` for conflicting locks to go away.
    pub fn acquire(
        store: &Arc<dyn Store>,
        cipher: &Cipher,
        status: &Status,
        mode: LockMode,
        mut wait: Duration,
    ) -> Result<Self, Error> {
        let may_remove = may_remove_in(&**store, DIR)?;
        if !may_remove && mode == LockMode::Exclusive {
            let message = RepositoryProblem::CannotDeleteLocks.to_string();
            return Err(Error::new(ErrorKind::DeleteDenied, message));
        }
        loop {
            let file = LockFile::of_this_process(mode);
            let name = may_remove.then(|| file.save(&**store, cipher)).transpose()?;
            let lock = Self {
                store: store.clone(),
                cipher: cipher.clone(),
                status: status.clone(),
                mode,
                name: name.map(Mutex::new),
                harmless: Mutex::default(),
            };
            match lock.check_others() {
                Ok(()) => {
                    let expiry = file.time.as_second() + VALID_SECONDS;
                    status.set_lock_expiry(if may_remove { expiry } else { i64::MAX });
                    return Ok(lock);
                }
                Err(error) if error.kind != ErrorKind::Locked || wait.is_zero() => {
                    return Err(error);
                }
                Err(_) => drop(lock),
            }
            // The delay is random, so that two processes that saw each other do not meet again.
            let delay = Duration::from_millis(500 + u64::from(Id::random().as_u32() % 2000));
            std::thread::sleep(delay);
            wait = wait.saturating_sub(delay);
        }
    }

    /// Whether others can see this lock.
    pub fn has_file(&self) -> bool {
        self.name.is_some()
    }

    /// Runs `work` and keeps the locks fresh.
    pub fn hold_all<T>(locks: &[&Self], work: impl FnOnce() -> T) -> T {
        // After a failure the old file is still valid for several more attempts.
        let refresh = || locks.iter().for_each(|it| drop(it.refresh()));
        clock::repeat_during(REFRESH_INTERVAL, &refresh, work)
    }

    /// Like `hold_all`, for the locks that `work` adds to the list one by one.
    pub fn hold_added<T>(work: impl FnOnce(&Mutex<Vec<Arc<Self>>>) -> T) -> T {
        let locks = Mutex::new(Vec::<Arc<Self>>::new());
        let refresh = || {
            let held = locks.lock().clone();
            held.iter().for_each(|it| drop(it.refresh()));
        };
        clock::repeat_during(REFRESH_INTERVAL, &refresh, || work(&locks))
    }

    /// Like `hold_all`, for all that the operation does.
    pub fn hold<T>(&self, work: impl FnOnce() -> T) -> T {
        let result = Self::hold_all(&[self], work);
        // rustic leaves threads running after an error, and those must not write without the lock.
        self.status.end_writes();
        result
    }

    /// Replaces the lock file. Fails if it has expired or was removed, because others may have written since.
    pub fn refresh(&self) -> Result<(), Error> {
        let Some(name) = &self.name else { return self.check_others() };
        let mut name = name.lock();
        let (file, old_path) = (LockFile::of_this_process(self.mode), format!("{DIR}/{name}"));
        self.status.check_lock()?;
        let new_name = file.save(&*self.store, &self.cipher)?;
        let old_file = self.store.read(&old_path, None);
        *name = new_name;
        match old_file {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.status.set_lock_expiry(0),
            Err(error) => return Err(from_store("read the repository's lock", &error)),
            Ok(_) => {
                self.status.check_lock()?;
                self.status.set_lock_expiry(file.time.as_second() + VALID_SECONDS);
                let _ = self.store.remove(&old_path); // Otherwise it becomes stale.
            }
        }
        self.status.check_lock()
    }

    /// Fails if another lock conflicts with this one. Removes the stale ones, which would block restic.
    fn check_others(&self) -> Result<(), Error> {
        let failed = |error: io::Error| from_store("read the repository's locks", &error);
        let locked = |message: String| Err(Error::new(ErrorKind::Locked, message));
        let own_name = self.name.as_ref().map(|it| it.lock().clone());
        let mut harmless = self.harmless.lock();
        harmless.extend(own_name.clone());
        // A lock that vanishes may have been replaced by a fresh one, which only another listing shows.
        for _ in 0..5 {
            let files = self.store.list(DIR).map_err(failed)?;
            if own_name.as_ref().is_some_and(|own| files.iter().all(|it| it.name != *own)) {
                let message = "the repository's storage does not list a file that it has accepted";
                return Err(Error::new(ErrorKind::Other, message));
            }
            let mut has_vanished = false;
            for file in files {
                let is_lock = file.bytes > 0 && file.name.parse::<Id>().is_ok();
                if !is_lock || harmless.contains(&file.name) {
                    continue;
                }
                let path = format!("{DIR}/{}", file.name);
                let data = match self.store.read(&path, None) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        has_vanished = true;
                        harmless.insert(file.name);
                        continue;
                    }
                    data => data.map_err(failed)?,
                };
                let json = self.cipher.decrypt(&data).unwrap_or_default();
                let Ok(other) = serde_json::from_slice::<LockFile>(&json) else {
                    return locked(format!(
                        "the repository's file {path} is damaged; remove it if no program is using the repository"
                    ));
                };
                if other.is_stale() {
                    if self.has_file() {
                        let _ = self.store.remove(&path); // The next operation tries again.
                    }
                } else if other.exclusive || self.mode == LockMode::Exclusive {
                    return locked(format!(
                        "the repository is locked by PID {} on {:?} since {:.0}; an abandoned lock expires after 30 minutes",
                        other.pid, other.hostname, other.time
                    ));
                }
                harmless.insert(file.name);
            }
            if !has_vanished {
                return Ok(());
            }
        }
        locked("the repository's locks keep changing".to_owned())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let Some(name) = &mut self.name else { return };
        let path = format!("{DIR}/{}", name.get_mut());
        let _ = self.store.remove(&path); // Otherwise it becomes stale.
    }
}
