//! Streaming encryption and decryption in the age format (<https://age-encryption.org/v1>), for X25519 keys.
//!
//! This file only frames the data; all cryptographic primitives come from ring and ed25519-compact. The black-box tests
//! exchange files with the `age` program in both directions.

use std::path::Path;
use std::str::FromStr;

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bytes::BytesMut;
use ed25519_compact::x25519::{PublicKey, SecretKey};
use kactor_runtime::env::Env;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{hkdf, hmac};

use crate::text_file;

/// The first line of every encrypted file.
pub const MAGIC: &str = "age-encryption.org/v1\n";
const X25519_LABEL: &[u8] = b"age-encryption.org/v1/X25519";
const FILE_KEY_BYTES: usize = 16;
const PAYLOAD_SALT_BYTES: usize = 16;
const TAG_BYTES: usize = 16;
const CHUNK_BYTES: usize = 64 << 10;
const HEADER_BYTES_MAX: usize = 1 << 20;

/// A public key, `age1…`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgeRecipient(PublicKey);

/// A private key, `AGE-SECRET-KEY-1…`.
pub struct Identity {
    secret: SecretKey,
    public: PublicKey,
}

impl FromStr for AgeRecipient {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let key = decode_key(text, "age").and_then(|it| PublicKey::from_slice(&it).ok());
        let key = key.filter(|it| it.clear_cofactor().is_ok()).context(
            "expected an X25519 public key (age1…) as printed by `age-keygen`; SSH, plugin and \
             post-quantum keys are not supported",
        )?;
        Ok(Self(key))
    }
}

impl Identity {
    fn new(bytes: [u8; 32]) -> Self {
        let secret = SecretKey::new(bytes);
        let public = secret.recover_public_key().expect("a clamped scalar has a public key");
        Self { secret, public }
    }

    /// Reads a file written by `age-keygen`.
    pub fn read_file(path: &Path) -> anyhow::Result<Vec<Self>> {
        let text = text_file::read(path).map_err(|it| anyhow!("failed to read {it}"))?;
        Self::parse_all(&text)
            .with_context(|| format!("invalid age identity file {}", path.display()))
    }

    fn parse_all(text: &str) -> anyhow::Result<Vec<Self>> {
        let mut identities = Vec::new();
        for (index, line) in text.replace("\r\n", "\n").split(['\n', '\r']).enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let key = decode_key(line, "age-secret-key-").with_context(|| {
                format!(
                    "line {} is not an X25519 private key (AGE-SECRET-KEY-1…); for other keys, decrypt \
                     the snapshot with `age --decrypt` first",
                    index + 1
                )
            })?;
            identities.push(Self::new(key));
        }
        ensure!(!identities.is_empty(), "the file contains no key");
        Ok(identities)
    }

    /// Returns the file key, if the stanza was encrypted to this identity.
    fn unwrap_file_key(&self, ephemeral: &PublicKey, body: &[u8]) -> Option<Vec<u8>> {
        let shared = ephemeral.dh(&self.secret).ok()?;
        let mut body = body.to_vec();
        let key = wrapping_key(&shared[..], ephemeral, &self.public);
        let file_key = key.open_in_place(zero_nonce(), Aad::empty(), &mut body).ok()?;
        (file_key.len() == FILE_KEY_BYTES).then(|| file_key.to_vec())
    }
}

fn decode_key(text: &str, prefix: &str) -> Option<[u8; 32]> {
    let (found, bytes) = bech32::decode(text).ok()?;
    bytes.try_into().ok().filter(|_| found.to_lowercase() == prefix)
}

fn derive(secret: &[u8], salt: &[u8], label: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    hkdf::Salt::new(hkdf::HKDF_SHA256, salt)
        .extract(secret)
        .expand(&[label], hkdf::HKDF_SHA256)
        .and_then(|it| it.fill(&mut key))
        .expect("HKDF can produce 32 bytes");
    key
}

fn aead_key(key: [u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("the key has 32 bytes"))
}

fn wrapping_key(shared: &[u8], ephemeral: &PublicKey, recipient: &PublicKey) -> LessSafeKey {
    aead_key(derive(shared, &[&ephemeral[..], &recipient[..]].concat(), X25519_LABEL))
}

/// A wrapping key is used only once.
fn zero_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn header_key(file_key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &derive(file_key, &[], b"header"))
}

fn random<const N: usize>(env: &Env) -> [u8; N] {
    let mut bytes = [0; N];
    env.entropy.fill(&mut bytes);
    bytes
}

/// Encrypts or decrypts the chunks of the payload, in order.
struct PayloadCipher {
    key: LessSafeKey,
    counter: u64,
}

impl PayloadCipher {
    fn new(file_key: &[u8], salt: &[u8]) -> Self {
        Self { key: aead_key(derive(file_key, salt, b"payload")), counter: 0 }
    }

    /// An 11-byte big-endian counter, followed by a flag for the last chunk that makes truncation detectable.
    fn next_nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[3..11].copy_from_slice(&self.counter.to_be_bytes());
        nonce[11] = u8::from(is_last);
        self.counter += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    fn seal(&mut self, mut chunk: BytesMut, is_last: bool, out: &mut Vec<u8>) {
        let nonce = self.next_nonce(is_last);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut chunk);
        out.extend_from_slice(&chunk);
        out.extend_from_slice(tag.expect("a chunk is far below the cipher's limit").as_ref());
    }

    fn open(&mut self, mut chunk: BytesMut, is_last: bool) -> anyhow::Result<Vec<u8>> {
        let nonce = self.next_nonce(is_last);
        let plaintext = self.key.open_in_place(nonce, Aad::empty(), &mut chunk);
        Ok(plaintext.map_err(|_| anyhow!("the encrypted file is corrupt or truncated"))?.to_vec())
    }
}

pub struct Encryptor {
    /// The header, until it is returned with the first output.
    header: Vec<u8>,
    cipher: PayloadCipher,
    buffer: BytesMut,
}

impl Encryptor {
    pub fn new(env: &Env, recipients: &[AgeRecipient]) -> Self {
        let file_key: [u8; FILE_KEY_BYTES] = random(env);
        let mut header = MAGIC.to_owned();
        for AgeRecipient(recipient) in recipients {
            let ephemeral = Identity::new(random(env));
            let shared = recipient.dh(&ephemeral.secret).expect("parsing rejects low-order points");
            let mut body = file_key.to_vec();
            wrapping_key(&shared[..], &ephemeral.public, recipient)
                .seal_in_place_append_tag(zero_nonce(), Aad::empty(), &mut body)
                .expect("a file key is far below the cipher's limit");
            let (share, body) = (BASE64.encode(&ephemeral.public[..]), BASE64.encode(body));
            header.push_str(&format!("-> X25519 {share}\n{body}\n"));
        }
        header.push_str("---");
        let mac = hmac::sign(&header_key(&file_key), header.as_bytes());
        header.push_str(&format!(" {}\n", BASE64.encode(mac)));
        let salt: [u8; PAYLOAD_SALT_BYTES] = random(env);
        Self {
            header: [header.as_bytes(), &salt].concat(),
            cipher: PayloadCipher::new(&file_key, &salt),
            buffer: BytesMut::new(),
        }
    }

    /// Returns the next bytes of the encrypted file.
    pub fn push(&mut self, plaintext: &[u8]) -> Vec<u8> {
        let mut out = std::mem::take(&mut self.header);
        self.buffer.extend_from_slice(plaintext);
        // A full chunk is held back until it is known whether it is the last one.
        while self.buffer.len() > CHUNK_BYTES {
            self.cipher.seal(self.buffer.split_to(CHUNK_BYTES), false, &mut out);
        }
        out
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.cipher.seal(self.buffer, true, &mut self.header);
        self.header
    }
}

pub struct Decryptor {
    identities: Vec<Identity>,
    /// `None` until the header has been read.
    cipher: Option<PayloadCipher>,
    buffer: BytesMut,
}

impl Decryptor {
    pub fn new(identities: Vec<Identity>) -> Self {
        Self { identities, cipher: None, buffer: BytesMut::new() }
    }

    /// Returns the next bytes of authenticated plaintext. The file is complete only once `finish` has succeeded.
    pub fn push(&mut self, ciphertext: &[u8]) -> anyhow::Result<Vec<u8>> {
        self.buffer.extend_from_slice(ciphertext);
        if self.cipher.is_none() {
            self.cipher = self.read_header()?;
        }
        let mut out = Vec::new();
        while let Some(cipher) = &mut self.cipher
            && self.buffer.len() > CHUNK_BYTES + TAG_BYTES
        {
            out.extend(cipher.open(self.buffer.split_to(CHUNK_BYTES + TAG_BYTES), false)?);
        }
        Ok(out)
    }

    pub fn finish(self) -> anyhow::Result<Vec<u8>> {
        self.cipher
            .context("the encrypted file is truncated in its header")?
            .open(self.buffer, true)
    }

    /// Consumes the header and the payload's salt, if they have arrived completely.
    fn read_header(&mut self) -> anyhow::Result<Option<PayloadCipher>> {
        const MAC_PREFIX: &[u8] = b"\n--- ";
        const MAC_CHARS: usize = 43;
        let found = self.buffer.windows(MAC_PREFIX.len()).position(|it| it == MAC_PREFIX);
        let Some(mac_start) = found.map(|it| it + MAC_PREFIX.len()) else {
            ensure!(self.buffer.len() <= HEADER_BYTES_MAX, "the age header is larger than 1 MiB");
            return Ok(None);
        };
        let salt_start = mac_start + MAC_CHARS + 1;
        if self.buffer.len() < salt_start + PAYLOAD_SALT_BYTES {
            return Ok(None);
        }
        let header = self.buffer.split_to(salt_start + PAYLOAD_SALT_BYTES);
        let signed = &header[..mac_start - 1];
        let file_key = self.find_file_key(&String::from_utf8_lossy(signed))?;
        let mac = header[mac_start..salt_start].strip_suffix(b"\n");
        let mac = mac.and_then(|it| BASE64.decode(it).ok()).unwrap_or_default();
        hmac::verify(&header_key(&file_key), signed, &mac)
            .map_err(|_| anyhow!("the age header is corrupt"))?;
        Ok(Some(PayloadCipher::new(&file_key, &header[salt_start..])))
    }

    /// Tries each identity on each X25519 stanza. Stanzas of other types are skipped.
    fn find_file_key(&self, header: &str) -> anyhow::Result<Vec<u8>> {
        let lines = header.split('\n');
        let file_key = lines.clone().zip(lines.skip(1)).find_map(|(first, body)| {
            let share = BASE64.decode(first.strip_prefix("-> X25519 ")?).ok()?;
            let (share, body) = (PublicKey::from_slice(&share).ok()?, BASE64.decode(body).ok()?);
            self.identities.iter().find_map(|it| it.unwrap_file_key(&share, &body))
        });
        match file_key {
            Some(file_key) => Ok(file_key),
            None => bail!(
                "the file was not encrypted to any key in the identity file; use the private key of one \
                 of its recipients"
            ),
        }
    }
}

#[cfg(test)]
mod tests;
