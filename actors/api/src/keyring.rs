//! The current keys for encrypting Secrets at rest and for signing service account tokens.
//!
//! Until the first rotation they are the keys in `ApiConfig`. From then on they are in one record in the store,
//! encrypted with a wrapping key that is derived from the CA key and is not in the store. A replica therefore has a key
//! before it has any object that needs it, and joins, snapshots and restores carry the keys automatically.
//! `key_rotation.rs` changes the record.

use std::sync::Arc;

use bytes::Bytes;
use kactor_objects::status::Status;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::{
    Guard, GuardFailure, Key, Precondition, ProposeError, StoreValue, Write,
};
use kactor_protocol::time::Timestamp;
use kactor_runtime::env::Env;
use kactor_store::StoredObject;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::encrypt::{Cipher, CipherError, EncryptionKey, key_id};
use crate::internal_keys::INTERNAL_GROUP;
use crate::store_reader::StoreReader;
use crate::token::{TokenError, TokenKeys};

/// The format of the record, stored in `storage_version`.
const FORMAT: u16 = 1;
/// The ID of the key that encrypts the record. It is unrelated to the IDs of the keys for Secrets.
const WRAPPING_KEY_ID: u8 = 1;

/// The state of a key's rotation. Each phase is safe to remain in indefinitely.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RotationPhase {
    /// The new token key verifies and is published, but does not sign yet.
    Staged,
    /// The new key is in use, and Secrets that depend on an old one are being rewritten.
    Rewriting,
    Complete,
}

/// Whether the keys in `ApiConfig` are known to be the cluster's. What is written with another key is lost to all other
/// hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyTrust {
    /// Secrets are not written, and tokens are neither issued nor accepted.
    Unverified,
    /// The Secrets key decrypts no stored Secret, so Secrets are not written.
    SecretsKeyInDoubt,
    /// The keys are used, but the control hosts have not agreed on theirs yet.
    Unconfirmed,
    Trusted,
}

/// The keyring record as it is persisted. It does not implement `Debug`, so that the keys cannot be logged.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeyringRecord {
    /// The first key encrypts.
    pub secrets_keys: Vec<EncryptionKey>,
    pub secrets_phase: RotationPhase,
    /// PKCS #8 documents. The first key signs, and a staged key is last.
    pub token_keys: Vec<Vec<u8>>,
    pub token_phase: RotationPhase,
    /// When the first of `token_keys` began to sign.
    pub token_key_since: Timestamp,
}

/// One version of the record, with its keys loaded.
pub(crate) struct KeySet {
    /// `None` before the first rotation.
    pub revision: Option<Revision>,
    pub record: KeyringRecord,
    pub cipher: Cipher,
    pub tokens: Arc<TokenKeys>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    #[error(transparent)]
    Cipher(#[from] CipherError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(
        "failed to decrypt the cluster's rotated keys; restore pki/ca.key and, if the CA was rotated, \
         pki/ca-rotation.json in the data directory from another control host or a backup"
    )]
    Undecryptable,
    #[error("the cluster's rotated keys have format {format}, which requires a newer kactor")]
    UnsupportedFormat { format: u16 },
    #[error("key rotation is not configured for this API server")]
    NoWrappingKey,
    #[error(
        "this host has not verified that its keys are the cluster's; `kactor status` on it shows why"
    )]
    Unverified,
}

impl From<KeyringError> for Status {
    fn from(error: KeyringError) -> Self {
        match error {
            KeyringError::Unverified => Self::service_unavailable(error.to_string()).retry_after(1),
            _ => Self::internal(&error.to_string()),
        }
    }
}

impl KeySet {
    fn load(revision: Option<Revision>, record: KeyringRecord) -> Result<Self, KeyringError> {
        let cipher = Cipher::new(&record.secrets_keys)?;
        let tokens = Arc::new(TokenKeys::new(&record.token_keys)?);
        Ok(Self { revision, record, cipher, tokens })
    }

    /// The ID of the key that encrypts.
    pub fn secrets_key_id(&self) -> u8 {
        self.record.secrets_keys[0].id
    }

    /// The precondition that this is still the current version.
    pub fn guard(&self) -> Guard {
        match self.revision {
            Some(revision) => Guard::Revision { key: record_key(), revision },
            None => Guard::Absent { key: record_key() },
        }
    }
}

fn record_key() -> Key {
    Key::new(INTERNAL_GROUP, "cluster", "", "keyring").expect("the key is valid")
}

pub(crate) struct Keyring {
    store: StoreReader,
    key: Key,
    /// The first key encrypts the record, and all decrypt it. Without one, the keys never change.
    wrapping_keys: Option<Mutex<Vec<[u8; 32]>>>,
    initial: Arc<KeySet>,
    /// The version that was loaded last.
    cached: Mutex<Arc<KeySet>>,
    trust: Mutex<KeyTrust>,
}

impl Keyring {
    pub fn new(
        store: StoreReader,
        secrets_keys: &[EncryptionKey],
        token_keys: &[Vec<u8>],
        wrapping_key: Option<[u8; 32]>,
    ) -> Result<Self, KeyringError> {
        let record = KeyringRecord {
            secrets_keys: secrets_keys.to_vec(),
            secrets_phase: RotationPhase::Complete,
            token_keys: token_keys.to_vec(),
            token_phase: RotationPhase::Complete,
            token_key_since: Timestamp::EPOCH,
        };
        let initial = Arc::new(KeySet::load(None, record)?);
        let wrapping_keys = wrapping_key.map(|it| Mutex::new(vec![it]));
        let cached = Mutex::new(initial.clone());
        let trust = Mutex::new(KeyTrust::Trusted);
        Ok(Self { store, key: record_key(), wrapping_keys, initial, cached, trust })
    }

    pub fn trust(&self) -> KeyTrust {
        *self.trust.lock()
    }

    pub fn set_trust(&self, trust: KeyTrust) {
        *self.trust.lock() = trust;
    }

    /// Like [`Self::current`], for a caller that stores something with the keys.
    pub fn for_writing(&self) -> Result<Arc<KeySet>, KeyringError> {
        match self.trust() {
            KeyTrust::Trusted | KeyTrust::Unconfirmed => self.current(),
            KeyTrust::Unverified | KeyTrust::SecretsKeyInDoubt => Err(KeyringError::Unverified),
        }
    }

    pub fn token_keys(&self) -> Result<Arc<TokenKeys>, KeyringError> {
        match self.trust() {
            KeyTrust::Unverified => Err(KeyringError::Unverified),
            KeyTrust::Trusted | KeyTrust::Unconfirmed | KeyTrust::SecretsKeyInDoubt => {
                Ok(self.current()?.tokens.clone())
            }
        }
    }

    pub fn set_wrapping_keys(&self, keys: Vec<[u8; 32]>) {
        if let Some(current) = &self.wrapping_keys {
            *current.lock() = keys;
        }
    }

    fn wrapping_ciphers(&self) -> Result<Vec<Cipher>, CipherError> {
        let Some(keys) = &self.wrapping_keys else { return Ok(Vec::new()) };
        let keys = keys.lock();
        let cipher =
            |it: &[u8; 32]| Cipher::new(&[EncryptionKey { id: WRAPPING_KEY_ID, secret: *it }]);
        keys.iter().map(cipher).collect()
    }

    /// Whether the record exists and is encrypted with a key other than the first wrapping key.
    pub fn has_old_wrapping_key(&self) -> Result<bool, KeyringError> {
        let (ciphers, stored) = (self.wrapping_ciphers()?, self.store.get(&self.key));
        Ok(stored.is_some_and(|it| decode(&ciphers[..ciphers.len().min(1)], &it).is_err()))
    }

    /// Returns the keys as known to this replica. An unreadable record is an error, because falling back to the initial
    /// keys would accept a revoked one.
    pub fn current(&self) -> Result<Arc<KeySet>, KeyringError> {
        if self.wrapping_keys.is_none() {
            return Ok(self.initial.clone());
        }
        let Some(stored) = self.store.get(&self.key) else { return Ok(self.initial.clone()) };
        let mut cached = self.cached.lock();
        if cached.revision != Some(stored.modified) {
            let record = decode(&self.wrapping_ciphers()?, &stored)?;
            *cached = Arc::new(KeySet::load(Some(stored.modified), record)?);
        }
        Ok(cached.clone())
    }

    pub fn encrypt(
        &self,
        env: &Env,
        key: &Key,
        plaintext: &[u8],
    ) -> Result<(Bytes, u32), KeyringError> {
        Ok(self.for_writing()?.cipher.encrypt(env, key, plaintext)?)
    }

    /// Returns a stored object's body, decrypted if it is encrypted.
    pub fn decrypt(&self, stored: &StoredObject) -> Result<Bytes, KeyringError> {
        let StoreValue { flags, body, .. } = &stored.value;
        match key_id(*flags) {
            None => Ok(body.clone()),
            Some(_) => Ok(self.current()?.cipher.decrypt(&stored.key, *flags, body)?),
        }
    }

    /// Whether the keys are available and yet do not decrypt this object.
    pub fn is_undecryptable(&self, stored: &StoredObject) -> bool {
        // A body that is damaged on this host's disk is intact on the others, and must not be offered for deletion.
        stored.verify_body().is_ok() && matches!(self.decrypt(stored), Err(KeyringError::Cipher(_)))
    }

    /// Returns the precondition that keeps these writes from committing after a rotation has replaced their encryption
    /// key. Without it, a slow write could store a Secret with the old key after the rotation had checked that Secret.
    pub fn guard_for(&self, writes: &[Write]) -> Result<Option<Guard>, ProposeError> {
        let mut key_ids = writes.iter().filter_map(|it| match it {
            Write::Put { value, .. } => key_id(value.flags),
            _ => None,
        });
        if self.wrapping_keys.is_none() || key_ids.clone().next().is_none() {
            return Ok(None);
        }
        match self.current() {
            Ok(keys) if key_ids.all(|it| it == keys.secrets_key_id()) => Ok(Some(keys.guard())),
            // The record has changed since the writes were planned.
            _ => Err(ProposeError::GuardFailed {
                key: self.key.clone(),
                failure: GuardFailure::Present,
            }),
        }
    }

    /// Returns the write that replaces the version `old` with `record`.
    pub fn replace(
        &self,
        env: &Env,
        old: &KeySet,
        record: &KeyringRecord,
    ) -> Result<Write, KeyringError> {
        // Never store a record that cannot be loaded: it would make every Secret unreadable.
        KeySet::load(None, record.clone())?;
        let ciphers = self.wrapping_ciphers()?;
        let wrapping = ciphers.first().ok_or(KeyringError::NoWrappingKey)?;
        let json = serde_json::to_vec(record).expect("the record serializes to JSON");
        let (body, flags) = wrapping.encrypt(env, &self.key, &json)?;
        let existing_uid = self.store.get(&self.key).map(|it| it.value.uid);
        let uid = existing_uid.unwrap_or_else(|| env.random_uuid().into());
        Ok(Write::Put {
            key: self.key.clone(),
            precondition: old.revision.map_or(Precondition::Absent, Precondition::Revision),
            value: StoreValue { storage_version: FORMAT, flags, uid, body },
            expires_at: None,
        })
    }
}

fn decode(wrapping: &[Cipher], stored: &StoredObject) -> Result<KeyringRecord, KeyringError> {
    let format = stored.value.storage_version;
    if format > FORMAT {
        return Err(KeyringError::UnsupportedFormat { format });
    }
    let decrypt = |it: &Cipher| it.decrypt(&stored.key, WRAPPING_KEY_ID.into(), &stored.value.body);
    let json = wrapping.iter().find_map(|it| decrypt(it).ok());
    json.and_then(|it| serde_json::from_slice(&it).ok()).ok_or(KeyringError::Undecryptable)
}
