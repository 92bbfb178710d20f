//! Encrypts and decrypts the repository files for which rustic has no public interface.

use aes256ctr_poly1305aes::aead::Aead;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce};
use bytes::Bytes;
use ring::digest::{SHA256, digest};
use rustic_core::Id;
use rustic_core::repofile::MasterKey;

use crate::error::{Error, from_store};
use crate::store::Store;

const NONCE_BYTES: usize = 16;
/// The first byte of a compressed file in version 2 of the format.
pub(crate) const COMPRESSED: u8 = 2;

#[derive(Clone)]
pub(crate) struct Cipher(Key);

impl Cipher {
    /// The key's parts must have 32, 16 and 16 bytes, as those that rustic returns do.
    pub fn new(key: &MasterKey) -> Self {
        Self(*Key::from_slice(&[&key.encrypt[..], &key.mac.k[..], &key.mac.r[..]].concat()))
    }

    pub fn encrypt(&self, plaintext: &[u8]) -> Result<Vec<u8>, Error> {
        let random = random_bytes();
        let nonce = &random[..NONCE_BYTES];
        let ciphertext = Aes256CtrPoly1305Aes::new(&self.0)
            .encrypt(Nonce::from_slice(nonce), plaintext)
            .map_err(|it| Error::failed("encrypt a file", &it))?;
        Ok([nonce, &ciphertext[..]].concat())
    }

    /// Returns `None` for damaged data.
    pub fn decrypt_bytes(&self, data: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = data.split_at_checked(NONCE_BYTES)?;
        Aes256CtrPoly1305Aes::new(&self.0).decrypt(Nonce::from_slice(nonce), ciphertext).ok()
    }

    /// Returns the JSON document in a file, or `None` if that is damaged.
    pub fn decrypt(&self, file: &[u8]) -> Option<Vec<u8>> {
        let plaintext = self.decrypt_bytes(file)?;
        if plaintext.first() == Some(&COMPRESSED) {
            return zstd::stream::decode_all(&plaintext[1..]).ok();
        }
        Some(plaintext)
    }

    /// Encrypts a JSON document and stores it in `dir`. Returns the file's name.
    pub fn save(&self, store: &dyn Store, dir: &str, json: &[u8]) -> Result<String, Error> {
        let file = self.encrypt(json)?;
        let name = file_name(&file);
        store
            .write(&format!("{dir}/{name}"), &[Bytes::from(file)])
            .map_err(|it| from_store(&format!("write to {dir}/ in the repository"), &it))?;
        Ok(name)
    }
}

/// A file of a repository is named after its SHA-256.
pub(crate) fn file_name(content: &[u8]) -> String {
    hash(content).to_hex().as_str().to_owned()
}

/// ring's SHA-256 has vector code for processors without SHA instructions.
pub(crate) fn hash(data: &[u8]) -> Id {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(digest(&SHA256, data).as_ref());
    Id::new(bytes)
}

pub(crate) fn random_bytes() -> [u8; 16] {
    // An ID is rustic's interface to its secure random numbers.
    let (id, mut bytes) = (Id::random().to_hex(), [0; 16]);
    hex::decode_to_slice(&id.as_str()[..32], &mut bytes).expect("these are 32 hex digits");
    bytes
}
