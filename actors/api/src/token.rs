//! Signs and verifies service account tokens (JWT with ES256, RFC 7515 and 7519).
//!
//! The claims are those of Kubernetes' bound tokens (pkg/serviceaccount/claims.go), so existing libraries can read
//! them. This module checks the signature and the validity period. [`crate::Api::verify_token`] then checks in the
//! store that the bound account, pod or Secret still exists.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kactor_json::{Value, json};
use kactor_pki::{PublicKeyMaterial, TokenPublicKey};
use kactor_protocol::time::Timestamp;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair,
    UnparsedPublicKey,
};
use serde::{Deserialize, Deserializer, Serialize};

/// Maximum length of a token.
pub(crate) const TOKEN_BYTES_MAX: usize = 16 << 10;
const VERIFIED_TOKENS_MAX: usize = 4096;

/// The issuer's keys. The first key signs, and all keys verify.
pub struct TokenKeys {
    keys: Vec<TokenKey>,
    /// The SHA-256 of tokens whose signature was good. Checking one costs as much as a fifth of a write. A change of the
    /// keys makes a new `TokenKeys`, so a revoked key's tokens are not remembered.
    verified: Mutex<BTreeSet<[u8; 32]>>,
}

struct TokenKey {
    point_hash_id: String,
    kubernetes_id: String,
    pair: EcdsaKeyPair,
    pkcs8: Vec<u8>,
}

/// How a token's header and the key set name a key (`kid`). Both forms are accepted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum KeyIdForm {
    /// The only form that earlier versions accept.
    #[default]
    PointHash,
    /// The only form that kube-apiserver accepts.
    Kubernetes,
}

impl TokenKey {
    fn id(&self, form: KeyIdForm) -> &str {
        match form {
            KeyIdForm::PointHash => &self.point_hash_id,
            KeyIdForm::Kubernetes => &self.kubernetes_id,
        }
    }

    fn is_named_in(&self, header: &Value) -> bool {
        header["kid"] == self.point_hash_id.as_str() || header["kid"] == self.kubernetes_id.as_str()
    }

    fn public_key(&self) -> TokenPublicKey {
        TokenPublicKey::from_p256_point(self.pair.public_key().as_ref())
    }

    /// `claims` is already in base64.
    fn sign(&self, form: KeyIdForm, claims: &str) -> Result<String, TokenError> {
        let header = json!({"alg": "ES256", "kid": self.id(form), "typ": "JWT"});
        let signing_input = format!("{}.{claims}", BASE64.encode(header.to_string()));
        let signature = self.pair.sign(&SystemRandom::new(), signing_input.as_bytes());
        let signature = signature.map_err(|_| TokenError::Signing)?;
        Ok(format!("{signing_input}.{}", BASE64.encode(signature.as_ref())))
    }
}

/// The claims of a service account token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenClaims {
    #[serde(deserialize_with = "one_or_many")]
    pub aud: Vec<String>,
    /// `None` for a token that is valid as long as its bound objects exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exp: Option<u64>,
    pub iat: u64,
    pub iss: String,
    /// Empty in tokens of older Kubernetes versions.
    #[serde(default)]
    pub jti: String,
    #[serde(rename = "kubernetes.io")]
    pub kubernetes: KubernetesClaims,
    pub nbf: u64,
    pub sub: String,
}

impl TokenClaims {
    pub(crate) fn check_validity(&self, now: Timestamp) -> Result<(), TokenError> {
        let now = now.seconds();
        if self.exp.is_some_and(|it| now >= it) {
            return Err(TokenError::Expired);
        }
        if now < self.nbf {
            return Err(TokenError::NotYetValid);
        }
        Ok(())
    }
}

/// RFC 7519 allows a single audience as a string.
fn one_or_many<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Audiences {
        Many(Vec<String>),
        One(String),
    }
    Ok(match Audiences::deserialize(deserializer)? {
        Audiences::Many(all) => all,
        Audiences::One(one) => vec![one],
    })
}

/// The token's service account and bound objects.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KubernetesClaims {
    pub namespace: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<BoundObjectRef>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<BoundObjectRef>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<BoundObjectRef>,
    pub serviceaccount: BoundObjectRef,
    /// The expiry time that the client requested, if the token's lifetime was extended beyond it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warnafter: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BoundObjectRef {
    pub name: String,
    #[serde(default)]
    pub uid: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error(
        "no token signing key is configured; kactor generates one per cluster and stores it in the data \
             directory"
    )]
    NoKey,
    #[error("invalid token signing key, expected a P-256 key in PKCS #8: {reason}")]
    BadKey { reason: String },
    #[error("{cause}")]
    KeysUnavailable { cause: String },
    #[error("failed to sign the token")]
    Signing,
    #[error("the token was not issued by this cluster")]
    Unrecognized,
    #[error("the token's signature is invalid")]
    BadSignature,
    #[error("service account token has expired")]
    Expired,
    #[error("token is not valid yet")]
    NotYetValid,
    #[error("token audiences {actual:?} are invalid for the target audiences {expected:?}")]
    Audience { actual: Vec<String>, expected: Vec<String> },
    #[error("the legacy token is invalid: {cause}")]
    Legacy { cause: &'static str },
    #[error("bootstrap token {id}: {cause}")]
    Bootstrap { id: String, cause: &'static str },
    #[error("invalid token from issuer {issuer}: {cause}")]
    Oidc { issuer: String, cause: String },
    /// `local_error` is the error of the other authenticators, if any, with a trailing semicolon.
    #[error("{local_error}token webhook: {cause}")]
    Webhook { local_error: String, cause: String },
    #[error("the token is bound to {kind} {name:?}, which has been deleted")]
    BoundObjectDeleted { kind: &'static str, name: String },
}

impl TokenKeys {
    /// Loads keys from PKCS #8 documents, newest first. See [`TokenKeys::generate`].
    pub fn new(pkcs8: &[Vec<u8>]) -> Result<Self, TokenError> {
        let parse = |it: &Vec<u8>| {
            let pair = EcdsaKeyPair::from_pkcs8(
                &ECDSA_P256_SHA256_FIXED_SIGNING,
                it,
                &SystemRandom::new(),
            )
            .map_err(|error| TokenError::BadKey { reason: error.to_string() })?;
            let digest = ring::digest::digest(&ring::digest::SHA256, pair.public_key().as_ref());
            let public_key = TokenPublicKey::from_p256_point(pair.public_key().as_ref());
            Ok(TokenKey {
                point_hash_id: BASE64.encode(digest.as_ref()),
                kubernetes_id: BASE64.encode(public_key.hash()),
                pair,
                pkcs8: it.clone(),
            })
        };
        let keys = pkcs8.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        if keys.is_empty() {
            Err(TokenError::NoKey)
        } else {
            Ok(Self { keys, verified: Mutex::default() })
        }
    }

    /// Generates a key as a PKCS #8 document.
    pub fn generate() -> Result<Vec<u8>, TokenError> {
        EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new())
            .map(|it| it.as_ref().to_vec())
            .map_err(|_| TokenError::Signing)
    }

    pub fn sign(&self, claims: &TokenClaims) -> Result<String, TokenError> {
        self.sign_with(KeyIdForm::default(), claims)
    }

    pub(crate) fn sign_with(
        &self,
        form: KeyIdForm,
        claims: &TokenClaims,
    ) -> Result<String, TokenError> {
        let claims = serde_json::to_vec(claims).map_err(|_| TokenError::Signing)?;
        self.signing_key().sign(form, &BASE64.encode(claims))
    }

    fn signing_key(&self) -> &TokenKey {
        self.keys.first().expect("new() rejects an empty key list")
    }

    pub fn signing_key_pkcs8(&self) -> &[u8] {
        &self.signing_key().pkcs8
    }

    pub fn public_keys(&self) -> Vec<TokenPublicKey> {
        self.keys.iter().map(TokenKey::public_key).collect()
    }

    pub fn contains(&self, pkcs8: &[u8]) -> bool {
        self.keys.iter().any(|it| it.pkcs8 == pkcs8)
    }

    /// Signs a token of these keys again, with the same claims and the key ID that kube-apiserver requires. Returns
    /// `None` for any other token, and for one that has that ID already.
    pub fn with_kubernetes_key_id(&self, token: &str) -> Option<String> {
        let (signing_input, signature) = token.rsplit_once('.')?;
        let (header, claims) = signing_input.split_once('.')?;
        let header = kactor_json::parse(&BASE64.decode(header).ok()?).ok()?;
        let key = self.keys.iter().find(|it| header["kid"] == it.point_hash_id.as_str())?;
        if !key.public_key().verifies(signing_input.as_bytes(), &BASE64.decode(signature).ok()?) {
            return None;
        }
        key.sign(KeyIdForm::Kubernetes, claims).ok()
    }

    /// Verifies the signature, the issuer and the validity period. `Unrecognized` means that another authenticator may
    /// accept the token.
    pub fn verify(
        &self,
        token: &str,
        issuer: &str,
        now: Timestamp,
    ) -> Result<TokenClaims, TokenError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::Unrecognized);
        }
        let (signing_input, signature) = token.rsplit_once('.').ok_or(TokenError::Unrecognized)?;
        let (header, claims) = signing_input.split_once('.').ok_or(TokenError::Unrecognized)?;
        let decode = |it: &str| BASE64.decode(it).map_err(|_| TokenError::Unrecognized);
        let header: Value =
            serde_json::from_slice(&decode(header)?).map_err(|_| TokenError::Unrecognized)?;
        let claims: TokenClaims =
            serde_json::from_slice(&decode(claims)?).map_err(|_| TokenError::Unrecognized)?;
        if header["alg"] != "ES256" || claims.iss != issuer {
            return Err(TokenError::Unrecognized);
        }
        let key =
            self.keys.iter().find(|it| it.is_named_in(&header)).ok_or(TokenError::BadSignature)?;
        let hash = ring::digest::digest(&ring::digest::SHA256, token.as_bytes());
        let hash: [u8; 32] = hash.as_ref().try_into().expect("SHA-256 has 32 bytes");
        if !self.verified.lock().contains(&hash) {
            UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key.pair.public_key().as_ref())
                .verify(signing_input.as_bytes(), &decode(signature)?)
                .map_err(|_| TokenError::BadSignature)?;
            let mut verified = self.verified.lock();
            if verified.len() >= VERIFIED_TOKENS_MAX {
                verified.clear(); // Most of them have expired, and the others come back one by one.
            }
            verified.insert(hash);
        }
        claims.check_validity(now)?;
        Ok(claims)
    }

    /// Whether the token's header names the key that signs. The signature is not checked.
    pub(crate) fn is_from_signing_key(&self, token: &str) -> bool {
        let header = BASE64.decode(token.split('.').next().unwrap_or_default()).unwrap_or_default();
        let header = kactor_json::parse(&header).unwrap_or_default();
        self.keys.first().is_some_and(|it| it.is_named_in(&header))
    }

    /// The public keys, for `/openid/v1/jwks`.
    pub(crate) fn json_web_keys(&self, form: KeyIdForm) -> Vec<Value> {
        self.keys.iter().map(|it| json_web_key(&it.public_key(), it.id(form))).collect()
    }
}

pub(crate) fn json_web_key(key: &TokenPublicKey, id: &str) -> Value {
    let (curve, point) = match key.material() {
        PublicKeyMaterial::Rsa { modulus, exponent } => {
            return json!({"alg": key.algorithm(), "e": BASE64.encode(exponent), "kid": id, "kty": "RSA",
                          "n": BASE64.encode(modulus), "use": "sig"});
        }
        PublicKeyMaterial::P256(point) => ("P-256", point),
        PublicKeyMaterial::P384(point) => ("P-384", point),
        PublicKeyMaterial::P521(point) => ("P-521", point),
    };
    // An uncompressed point: 0x04, x, y.
    let (x, y) = point[1..].split_at(point.len() / 2);
    json!({"alg": key.algorithm(), "crv": curve, "kid": id, "kty": "EC", "use": "sig",
           "x": BASE64.encode(x), "y": BASE64.encode(y)})
}

#[cfg(test)]
mod tests {
    use super::*;

    const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

    fn claims() -> TokenClaims {
        TokenClaims {
            aud: vec!["api".into()],
            exp: Some(2_000),
            iat: 1_000,
            iss: ISSUER.into(),
            jti: "j".into(),
            kubernetes: KubernetesClaims {
                namespace: "a".into(),
                serviceaccount: BoundObjectRef { name: "robot".into(), uid: "u".into() },
                ..KubernetesClaims::default()
            },
            nbf: 1_000,
            sub: "system:serviceaccount:a:robot".into(),
        }
    }

    fn keys() -> TokenKeys {
        TokenKeys::new(&[TokenKeys::generate().unwrap()]).unwrap()
    }

    #[test]
    fn verifies_key_issuer_and_validity_period() {
        let keys = keys();
        let token = keys.sign(&claims()).unwrap();
        let verify_at = |seconds| keys.verify(&token, ISSUER, Timestamp::from_seconds(seconds));
        assert_eq!(verify_at(1_500), Ok(claims()));
        assert_eq!(verify_at(2_000), Err(TokenError::Expired));
        assert_eq!(verify_at(999), Err(TokenError::NotYetValid));
        assert_eq!(
            keys.verify(&token, "else", Timestamp::from_seconds(1_500)),
            Err(TokenError::Unrecognized)
        );
        let other = self::keys();
        let result = other.verify(&token, ISSUER, Timestamp::from_seconds(1_500));
        assert_eq!(result, Err(TokenError::BadSignature));
    }

    #[test]
    fn rejects_tampered_token() {
        let keys = keys();
        let token = keys.sign(&claims()).unwrap();
        // The forgeries must fail although the original is remembered.
        keys.verify(&token, ISSUER, Timestamp::from_seconds(1_500)).unwrap();
        let parts: Vec<&str> = token.split('.').collect();
        let mut claims = claims();
        claims.sub = "system:serviceaccount:kube-system:root".into();
        let forged = BASE64.encode(serde_json::to_vec(&claims).unwrap());
        let alg_none_header = BASE64.encode(r#"{"alg":"none"}"#);
        for text in [
            format!("{}.{forged}.{}", parts[0], parts[2]),
            format!("{alg_none_header}.{}.", parts[1]),
            format!("{}.{}", parts[0], parts[1]),
            String::new(),
            "a.b.c".into(),
        ] {
            assert!(keys.verify(&text, ISSUER, Timestamp::from_seconds(1_500)).is_err(), "{text}");
        }
    }

    #[test]
    fn signs_token_again_with_key_id_of_kubernetes() {
        let (keys, now) = (keys(), Timestamp::from_seconds(1_500));
        let token = keys.sign(&claims()).unwrap();
        let converted = keys.with_kubernetes_key_id(&token).unwrap();
        let expected = keys.sign_with(KeyIdForm::Kubernetes, &claims()).unwrap();
        assert_ne!(converted.split('.').next(), token.split('.').next());
        assert_eq!(converted.split('.').next(), expected.split('.').next());
        assert_eq!(keys.verify(&converted, ISSUER, now), Ok(claims()));
        assert_eq!(keys.with_kubernetes_key_id(&converted), None);
        assert_eq!(keys.with_kubernetes_key_id(&format!("{token}AAAA")), None);
        assert_eq!(self::keys().with_kubernetes_key_id(&token), None);
    }

    #[test]
    fn old_key_verifies_after_rotation() {
        let old = TokenKeys::generate().unwrap();
        let token = TokenKeys::new(std::slice::from_ref(&old)).unwrap().sign(&claims()).unwrap();
        let keys = TokenKeys::new(&[TokenKeys::generate().unwrap(), old]).unwrap();
        assert!(keys.verify(&token, ISSUER, Timestamp::from_seconds(1_500)).is_ok());
        assert_eq!(keys.json_web_keys(KeyIdForm::PointHash).len(), 2);
    }
}
