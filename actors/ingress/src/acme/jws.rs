//! Signs requests with an account's key (RFC 8555, sections 6.2 and 7.3.4).

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};

use super::error::IssueError;
use super::settings::ExternalAccount;

pub(super) struct Signer {
    key: EcdsaKeyPair,
    /// `None` for a registration.
    account_url: Option<String>,
}

fn sign_with<S: AsRef<[u8]>>(
    header: &Value,
    payload: Option<&Value>,
    sign: impl FnOnce(&[u8]) -> S,
) -> Value {
    let encode = |it: &Value| URL_SAFE_NO_PAD.encode(it.to_string());
    let (protected, payload) = (encode(header), payload.map(encode).unwrap_or_default());
    let signature = URL_SAFE_NO_PAD.encode(sign(format!("{protected}.{payload}").as_bytes()));
    json!({"protected": protected, "payload": payload, "signature": signature})
}

impl Signer {
    /// `key` is PKCS #8 in base64.
    pub fn new(key: &str, account_url: Option<&str>) -> Result<Self, IssueError> {
        let der = STANDARD.decode(key).unwrap_or_default();
        let key =
            EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &der, &SystemRandom::new());
        let damaged = "the account's key is damaged; delete the Secret kube-system/kactor-acme";
        let key = key.map_err(|_| IssueError::fatal(damaged))?;
        Ok(Self { key, account_url: account_url.map(str::to_owned) })
    }

    /// Has only the required members, in sorted order, as a thumbprint needs them (RFC 7638).
    fn public_key(&self) -> Value {
        let (x, y) = self.key.public_key().as_ref()[1..].split_at(32);
        let [x, y] = [x, y].map(|it| URL_SAFE_NO_PAD.encode(it));
        json!({"crv": "P-256", "kty": "EC", "x": x, "y": y})
    }

    /// Returns the answer to a challenge.
    pub fn key_authorization(&self, token: &str) -> String {
        let thumbprint = digest(&SHA256, self.public_key().to_string().as_bytes());
        format!("{token}.{}", URL_SAFE_NO_PAD.encode(thumbprint))
    }

    /// Returns the body of a request. Without a payload, the request only reads.
    pub fn sign(&self, url: &str, nonce: &str, payload: Option<&Value>) -> Value {
        let mut header = json!({"alg": "ES256", "nonce": nonce, "url": url});
        match &self.account_url {
            Some(account) => header["kid"] = account.as_str().into(),
            None => header["jwk"] = self.public_key(),
        }
        sign_with(&header, payload, |it| {
            self.key.sign(&SystemRandom::new(), it).expect("the kernel provides random bytes")
        })
    }

    /// Returns the proof that the holder of the external account wants this key registered at `url`.
    pub fn bind(&self, external: &ExternalAccount, url: &str) -> Value {
        let header = json!({"alg": "HS256", "kid": external.key_id, "url": url});
        let key = hmac::Key::new(hmac::HMAC_SHA256, &external.key);
        sign_with(&header, Some(&self.public_key()), |it| hmac::sign(&key, it))
    }
}
