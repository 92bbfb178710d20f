//! Fetches and caches an OIDC issuer's JWKS through its discovery document. The keys are refreshed when they are stale
//! or none matches.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kactor_json::Value;
use kactor_protocol::ErrorChain;
use kactor_protocol::time::Deadline;
use parking_lot::Mutex;
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey};

use super::UnverifiedJwt;
use crate::egress::{CallError, EgressAddress, EgressContext, EgressError, EgressTarget};

/// Keys are refreshed after this age, so that revoked keys are dropped.
const AGE_MAX: Duration = Duration::from_secs(15 * 60);
/// Minimum time between fetches, which limits the load from tokens with unknown keys.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(10);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const KEYS_MAX: usize = 64;

/// The location of an issuer's keys.
pub(super) struct KeySource {
    pub issuer: String,
    /// The URL of the discovery document.
    pub discovery_url: String,
    /// PEM certificates. If empty, the host's trust store is used.
    pub ca_bundle: Vec<u8>,
}

/// A token whose signature could not be verified.
#[derive(Debug, thiserror::Error)]
pub(super) enum SignatureError {
    #[error("none of the issuer's keys matches the signature")]
    NoMatchingKey,
    #[error("no cached key matches the signature, and fetching new keys failed: {0}")]
    FetchFailed(#[source] Arc<JwksFetchError>),
}

/// A failure to fetch an issuer's keys.
#[derive(Debug, thiserror::Error)]
pub(super) enum JwksFetchError {
    #[error("{url}: {source}")]
    Request { url: String, source: EgressError },
    #[error("{url}: request timed out")]
    Timeout { url: String },
    #[error("{url}: the response is not valid JSON: {source}")]
    Decode { url: String, source: serde_json::Error },
    #[error("{url}: the discovery document is for issuer {found}, expected {expected:?}")]
    WrongIssuer { url: String, found: String, expected: String },
    #[error("{url}: jwks_uri is not an https URL")]
    InsecureJwksUri { url: String },
    #[error("{url}: the JWKS has no keys")]
    NoKeys { url: String },
}

#[derive(Default)]
pub(super) struct KeyCache {
    cache: Mutex<CachedKeys>,
    /// Held while fetching; other requests wait for the result.
    fetch_lock: futures::lock::Mutex<()>,
}

#[derive(Clone, Default)]
struct CachedKeys {
    keys: Arc<Vec<Jwk>>,
    fetched_at: Option<Duration>,
    attempted_at: Option<Duration>,
    /// The error of the last fetch, if it failed.
    last_error: Option<Arc<JwksFetchError>>,
}

#[derive(Debug, PartialEq)]
struct Jwk {
    id: Option<String>,
    material: KeyMaterial,
}

#[derive(Debug, PartialEq)]
enum KeyMaterial {
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
    /// Uncompressed points.
    P256(Vec<u8>),
    P384(Vec<u8>),
}

impl KeyCache {
    /// Verifies the signature, refreshing the keys first if they are stale or none matches.
    pub async fn verify(
        &self,
        client: &EgressContext,
        source: &KeySource,
        token: &UnverifiedJwt<'_>,
        deadline: Deadline,
    ) -> Result<(), SignatureError> {
        let now = || client.env.monotonic();
        let cache = self.cached();
        let result = cache.verify(token);
        if (result.is_ok() && !cache.is_stale(now())) || !cache.may_fetch(now()) {
            return result;
        }
        let _guard = self.fetch_lock.lock().await;
        if self.cached().may_fetch(now()) {
            let fetch_deadline = Deadline::after(now(), FETCH_TIMEOUT).min(deadline);
            let response = fetch_keys(client, source, fetch_deadline).await;
            let mut cache = self.cache.lock();
            cache.attempted_at = Some(now());
            match response {
                Ok(keys) => {
                    (cache.keys, cache.fetched_at) = (Arc::new(keys), cache.attempted_at);
                    cache.last_error = None;
                }
                Err(error) => {
                    tracing::warn!(
                        issuer = source.issuer,
                        error = %ErrorChain(&error),
                        "failed to fetch the OIDC issuer's signing keys"
                    );
                    cache.last_error = Some(Arc::new(error));
                }
            }
        }
        self.cached().verify(token)
    }

    fn cached(&self) -> CachedKeys {
        self.cache.lock().clone()
    }
}

impl CachedKeys {
    fn is_stale(&self, now: Duration) -> bool {
        self.fetched_at.is_none_or(|it| now >= it + AGE_MAX)
    }

    fn may_fetch(&self, now: Duration) -> bool {
        self.attempted_at.is_none_or(|it| now >= it + FETCH_INTERVAL_MIN)
    }

    fn verify(&self, token: &UnverifiedJwt<'_>) -> Result<(), SignatureError> {
        let matches_key_id = |it: &&Jwk| token.key_id.is_none() || it.id == token.key_id;
        if self.keys.iter().filter(matches_key_id).any(|it| it.verify_signature(token)) {
            return Ok(());
        }
        Err(self
            .last_error
            .clone()
            .map_or(SignatureError::NoMatchingKey, SignatureError::FetchFailed))
    }
}

impl Jwk {
    /// Returns `None` for a key that is not for signing or has an unsupported type.
    fn parse(key: &Value) -> Option<Self> {
        if key["use"].as_str().is_some_and(|it| it != "sig") {
            return None;
        }
        let decode_field =
            |name: &str| BASE64.decode(key[name].as_str()?.trim_end_matches('=')).ok();
        let big_integer = |name: &str| {
            let bytes = decode_field(name)?;
            let zeroes = bytes.iter().take_while(|it| **it == 0).count();
            Some(bytes[zeroes..].to_vec())
        };
        let point = || Some([vec![4], decode_field("x")?, decode_field("y")?].concat());
        let material = match (key["kty"].as_str()?, key["crv"].as_str()) {
            ("RSA", _) => {
                KeyMaterial::Rsa { modulus: big_integer("n")?, exponent: big_integer("e")? }
            }
            ("EC", Some("P-256")) => KeyMaterial::P256(point()?),
            ("EC", Some("P-384")) => KeyMaterial::P384(point()?),
            _ => return None,
        };
        Some(Self { id: key["kid"].as_str().map(str::to_owned), material })
    }

    fn verify_signature(&self, token: &UnverifiedJwt<'_>) -> bool {
        let (message, signature_bytes) =
            (token.signing_input.as_bytes(), token.signature.as_slice());
        let result = match (&self.material, token.algorithm.as_str()) {
            (KeyMaterial::Rsa { modulus, exponent }, algorithm) => {
                let Some(parameters) = rsa_parameters(algorithm) else { return false };
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                key.verify(parameters, message, signature_bytes)
            }
            (KeyMaterial::P256(point), "ES256") => {
                UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, point)
                    .verify(message, signature_bytes)
            }
            (KeyMaterial::P384(point), "ES384") => {
                UnparsedPublicKey::new(&signature::ECDSA_P384_SHA384_FIXED, point)
                    .verify(message, signature_bytes)
            }
            _ => return false,
        };
        result.is_ok()
    }
}

fn rsa_parameters(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
        "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
        "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

async fn fetch_keys(
    client: &EgressContext,
    source: &KeySource,
    fetch_deadline: Deadline,
) -> Result<Vec<Jwk>, JwksFetchError> {
    let document = fetch(client, &source.discovery_url, &source.ca_bundle, fetch_deadline).await?;
    let url = source.discovery_url.clone();
    if document["issuer"] != source.issuer.as_str() {
        let (found, expected) = (document["issuer"].to_string(), source.issuer.clone());
        return Err(JwksFetchError::WrongIssuer { url, found, expected });
    }
    let jwks_uri = document["jwks_uri"].as_str().filter(|it| it.starts_with("https://"));
    let jwks_uri = jwks_uri.ok_or(JwksFetchError::InsecureJwksUri { url })?;
    let jwks = fetch(client, jwks_uri, &source.ca_bundle, fetch_deadline).await?;
    let keys = jwks["keys"]
        .as_array()
        .ok_or_else(|| JwksFetchError::NoKeys { url: jwks_uri.to_owned() })?;
    Ok(keys.iter().take(KEYS_MAX).filter_map(Jwk::parse).collect())
}

async fn fetch(
    client: &EgressContext,
    url: &str,
    ca: &[u8],
    fetch_deadline: Deadline,
) -> Result<Value, JwksFetchError> {
    let url = url.to_owned();
    let target = EgressTarget { address: EgressAddress::Url(url.clone()), ca_bundle: ca.to_vec() };
    match client.fetch(target, fetch_deadline).await {
        Ok(body) => {
            serde_json::from_slice(&body).map_err(|source| JwksFetchError::Decode { url, source })
        }
        Err(CallError::Egress(source)) => Err(JwksFetchError::Request { url, source }),
        Err(CallError::DeadlineExceeded) => Err(JwksFetchError::Timeout { url }),
    }
}
