//! Encryption at rest.
//!
//! Values are encrypted with AES-256-GCM from ring. The store key is the associated data, so one Secret's ciphertext
//! cannot be substituted for another's. The random nonce comes from `Env` and precedes the ciphertext. The low byte of
//! a value's flags is the encryption key's ID; 0 means plaintext. For rotation, the first key encrypts and all keys
//! decrypt, so any write re-encrypts an object with the first key. Plaintext of an encrypted kind never reaches
//! the Raft log.

use bytes::Bytes;
use kactor_protocol::store::{Key, OBJECT_BYTES_MAX};
use kactor_runtime::env::Env;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

/// The byte of `Value::flags` that holds the key ID.
const KEY_ID_MASK: u32 = 0xff;

/// Returns the ID of the key that a value with these flags is encrypted with, or `None` for plaintext.
pub(crate) fn key_id(flags: u32) -> Option<u8> {
    Some((flags & KEY_ID_MASK) as u8).filter(|it| *it != 0)
}

/// A 256-bit key and the ID by which stored values refer to it.
#[derive(Clone, Serialize, Deserialize)]
pub struct EncryptionKey {
    /// 1 to 255. An ID is not reused while any value refers to it.
    pub id: u8,
    pub secret: [u8; 32],
}

/// The configured encryption keys. The first one encrypts.
pub struct Cipher {
    keys: Vec<(u8, LessSafeKey)>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CipherError {
    #[error("invalid encryption key ID {id}: IDs must be unique and between 1 and 255")]
    BadId { id: u8 },
    #[error(
        "no encryption key is configured; one is required because Secrets are always stored encrypted"
    )]
    NoKey,
    #[error(
        "{key} is encrypted with key {id}, which this host does not have; `kactor status` shows what to do"
    )]
    UnknownKey { key: Key, id: u8 },
    #[error(
        "{key} cannot be decrypted with key {id}: it is corrupt or was written with another key; \
         `kactor status` shows what to do"
    )]
    Corrupt { key: Key, id: u8 },
    #[error("{key} is too large: {len_bytes} bytes, limit is {OBJECT_BYTES_MAX}")]
    TooLarge { key: Key, len_bytes: usize },
}

impl Cipher {
    pub fn new(keys: &[EncryptionKey]) -> Result<Self, CipherError> {
        let mut loaded: Vec<(u8, LessSafeKey)> = Vec::new();
        for EncryptionKey { id, secret } in keys {
            if *id == 0 || loaded.iter().any(|(other, _)| other == id) {
                return Err(CipherError::BadId { id: *id });
            }
            let key = UnboundKey::new(&AES_256_GCM, secret).expect("an AES-256 key is 32 bytes");
            loaded.push((*id, LessSafeKey::new(key)));
        }
        if loaded.is_empty() {
            return Err(CipherError::NoKey);
        }
        Ok(Self { keys: loaded })
    }

    /// Encrypts a value. Returns the bytes to store and their flags.
    pub fn encrypt(
        &self,
        env: &Env,
        key: &Key,
        plaintext: &[u8],
    ) -> Result<(Bytes, u32), CipherError> {
        let (id, cipher) = self.keys.first().expect("new() rejects an empty key list");
        let mut nonce = [0; NONCE_LEN];
        env.entropy.fill(&mut nonce);
        let mut out = Vec::with_capacity(NONCE_LEN + plaintext.len() + AES_256_GCM.tag_len());
        out.extend_from_slice(plaintext);
        let tag = cipher
            .seal_in_place_separate_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(key.as_str()),
                &mut out,
            )
            .map_err(|_| CipherError::TooLarge { key: key.clone(), len_bytes: plaintext.len() })?;
        out.extend_from_slice(tag.as_ref());
        out.splice(0..0, nonce);
        Ok((Bytes::from(out), u32::from(*id)))
    }

    /// Decrypts a value. A value without a key ID in its flags is returned as is.
    pub fn decrypt(&self, key: &Key, flags: u32, body: &Bytes) -> Result<Bytes, CipherError> {
        let Some(id) = key_id(flags) else { return Ok(body.clone()) };
        let unknown = || CipherError::UnknownKey { key: key.clone(), id };
        let corrupt = || CipherError::Corrupt { key: key.clone(), id };
        let (_, cipher) = self.keys.iter().find(|(it, _)| *it == id).ok_or_else(unknown)?;
        let (nonce, ciphertext) = body.split_at_checked(NONCE_LEN).ok_or_else(corrupt)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| corrupt())?;
        let mut plaintext = ciphertext.to_vec();
        let len = cipher
            .open_in_place(nonce, Aad::from(key.as_str()), &mut plaintext)
            .map_err(|_| corrupt())?
            .len();
        plaintext.truncate(len);
        Ok(Bytes::from(plaintext))
    }
}

impl EncryptionKey {
    /// Generates a random key.
    pub fn generate(env: &Env, id: u8) -> Self {
        let mut secret = [0; 32];
        env.entropy.fill(&mut secret);
        Self { id, secret }
    }
}

/// Never prints the key.
impl std::fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EncryptionKey").field("id", &self.id).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Key {
        Key::new("", "secrets", "default", name).unwrap()
    }

    #[test]
    fn old_key_decrypts_and_first_key_encrypts() {
        let env = Env::host();
        let (old, new) = (EncryptionKey::generate(&env, 1), EncryptionKey::generate(&env, 2));
        let before = Cipher::new(std::slice::from_ref(&old)).unwrap();
        let (body, flags) = before.encrypt(&env, &key("a"), b"plain").unwrap();
        let after = Cipher::new(&[new.clone(), old]).unwrap();
        assert_eq!(after.decrypt(&key("a"), flags, &body).unwrap(), "plain");
        assert_eq!(after.encrypt(&env, &key("a"), b"plain").unwrap().1, 2);
        let error = Cipher::new(&[new]).unwrap().decrypt(&key("a"), flags, &body).unwrap_err();
        assert_eq!(error, CipherError::UnknownKey { key: key("a"), id: 1 });
    }

    #[test]
    fn rejects_modified_or_moved_ciphertext() {
        let env = Env::host();
        let cipher = Cipher::new(&[EncryptionKey::generate(&env, 1)]).unwrap();
        let (body, flags) = cipher.encrypt(&env, &key("a"), b"plain").unwrap();
        let is_rejected =
            |name: &str, body: &Bytes| cipher.decrypt(&key(name), flags, body).is_err();
        assert!(is_rejected("b", &body), "moved to another object");
        for index in 0..body.len() {
            let mut changed = body.to_vec();
            changed[index] ^= 1;
            assert!(is_rejected("a", &changed.into()), "byte {index}");
        }
        assert!(is_rejected("a", &Bytes::from_static(b"short")));
    }

    #[test]
    fn key_ids_must_be_unique_and_nonzero() {
        let env = Env::host();
        let key = |id| EncryptionKey::generate(&env, id);
        assert_eq!(Cipher::new(&[]).err(), Some(CipherError::NoKey));
        assert_eq!(Cipher::new(&[key(0)]).err(), Some(CipherError::BadId { id: 0 }));
        assert_eq!(Cipher::new(&[key(3), key(3)]).err(), Some(CipherError::BadId { id: 3 }));
    }
}
