//! A control host's current CAs, which `kactor rotate ca` replaces while the host runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;
use kactor_pki::{CaSet, Pki};
use kactor_runtime::watch;
use parking_lot::Mutex;

use crate::ca_file::{CaFile, KEYS_MAX};
use crate::copies::ProtectedFile;
use crate::{DataDir, stored_file};

type ChangeCallback = Box<dyn Fn(&Pki) -> anyhow::Result<()> + Send>;

/// Clones share one state.
#[derive(Clone)]
pub struct SharedPki(Arc<SharedPkiInner>);

struct SharedPkiInner {
    dir: DataDir,
    current: watch::Sender<Arc<Pki>>,
    /// Newest first. The lock also orders changes of `current`.
    keys: Mutex<Vec<String>>,
    callbacks: Mutex<Vec<ChangeCallback>>,
    /// The last version for which all callbacks succeeded.
    applied_version: AtomicU64,
}

impl SharedPki {
    /// Uses the CAs of the last rotation, or else `initial`.
    pub fn open(dir: &DataDir, initial: Pki) -> anyhow::Result<Self> {
        let path = CaFile::control_path(dir);
        let (keys, pki) = match CaFile::read(&path)? {
            None => (vec![initial.ca_key_pem()], initial),
            Some(CaFile { ca_set, keys }) => {
                let pki = initial.with_ca_set(&ca_set, &keys).with_context(|| {
                    format!("failed to load {}; copy it from another control host", path.display())
                })?;
                (keys, pki)
            }
        };
        Ok(Self(Arc::new(SharedPkiInner {
            dir: dir.clone(),
            current: watch::Sender::new(Arc::new(pki)),
            keys: Mutex::new(keys),
            callbacks: Mutex::default(),
            applied_version: AtomicU64::new(0),
        })))
    }

    pub fn current(&self) -> Arc<Pki> {
        self.0.current.borrow().clone()
    }

    pub fn ca_set(&self) -> CaSet {
        self.current().ca_set()
    }

    /// Returns the CAs together with their private keys.
    pub fn export(&self) -> CaFile {
        let keys = self.0.keys.lock();
        CaFile { ca_set: self.ca_set(), keys: keys.clone() }
    }

    pub fn subscribe(&self) -> watch::Receiver<Arc<Pki>> {
        self.0.current.subscribe()
    }

    /// Registers a component that must reload the CAs when they change. The callback may be called again for the same
    /// ones.
    pub fn on_change(&self, callback: impl Fn(&Pki) -> anyhow::Result<()> + Send + 'static) {
        self.0.callbacks.lock().push(Box::new(callback));
    }

    /// Saves and uses these CAs if they are newer. Fails without a change if a private key is missing.
    pub fn adopt(&self, mut file: CaFile) -> anyhow::Result<()> {
        let mut keys = self.0.keys.lock();
        if file.ca_set.version > self.ca_set().version {
            let others: Vec<_> =
                keys.iter().filter(|it| !file.keys.contains(it)).cloned().collect();
            file.keys.extend(others);
            file.keys.truncate(KEYS_MAX);
            let pki = self.current().with_ca_set(&file.ca_set, &file.keys)?;
            ProtectedFile::RotatedCas.write(&self.0.dir, &stored_file::encode(&file)?)?;
            tracing::info!(version = file.ca_set.version, "the cluster's CAs have changed");
            *keys = file.keys;
            self.0.current.send_replace(Arc::new(pki));
        }
        drop(keys);
        self.apply()
    }

    /// Calls all callbacks, unless they have already succeeded for the current CAs.
    pub fn apply(&self) -> anyhow::Result<()> {
        let callbacks = self.0.callbacks.lock();
        let pki = self.current();
        let version = pki.ca_set().version;
        if version != self.applied_version() {
            let results: Vec<_> = callbacks.iter().map(|it| it(&pki)).collect();
            results.into_iter().collect::<anyhow::Result<()>>()?;
            self.0.applied_version.store(version, Ordering::SeqCst);
        }
        Ok(())
    }

    pub fn applied_version(&self) -> u64 {
        self.0.applied_version.load(Ordering::SeqCst)
    }
}
