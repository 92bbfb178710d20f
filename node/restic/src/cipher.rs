//! Encrypts and decrypts the repository files for which rustic has no public interface.

use aes256ctr_poly1305aes::aead::Aead;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce};
use bytes::Bytes;
use rustic_core::Id;
use rustic_core::repofile::MasterKey;
use sha2::{Digest, Sha256};

use crate::error::Error;
use crate::store::Store;

const NONCE_BYTES: usize = 16;
/// The first byte of a compressed file in version 2 of the format.
const COMPRESSED: u8 = 2;

pub(crate) struct Cipher(Key);

impl Cipher {
    /// The key's parts must have 32, 16 and 16 bytes, as those that rustic returns do.
    pub fn new(key: &MasterKey) -> Self {
        Self(*Key::from_slice(&[&key.encrypt[..], &key.mac.k[..], &key.mac.r[..]].concat()))
    }

    pub fn encrypt(&self, plaintext: &[u8]) -> Result<Vec<u8>, Error> {
        // An ID is rustic's interface to its secure random numbers.
        let random = Sha256::digest(Id::random().to_hex().as_bytes());
        let nonce = &random[..NONCE_BYTES];
        let ciphertext = Aes256CtrPoly1305Aes::new(&self.0)
            .encrypt(Nonce::from_slice(nonce), plaintext)
            .map_err(|it| Error::failed("encrypt a file", &it))?;
        Ok([nonce, &ciphertext[..]].concat())
    }

    /// Returns `None` for a damaged file.
    pub fn decrypt(&self, file: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = file.split_at_checked(NONCE_BYTES)?;
        let plaintext = Aes256CtrPoly1305Aes::new(&self.0)
            .decrypt(Nonce::from_slice(nonce), ciphertext)
            .ok()?;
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
            .map_err(|it| Error::failed(&format!("write to {dir}/ in the repository"), &it))?;
        Ok(name)
    }
}

/// A file of a repository is named after its SHA-256.
pub(crate) fn file_name(content: &[u8]) -> String {
    Id::new(Sha256::digest(content).into()).to_hex().as_str().to_owned()
}
