//! Checks the certificates that the CA returns, and defines the Secrets that hold them.
//!
//! A Secret is kactor's only while an annotation has the hash of its `tls.crt`. So a certificate that somebody else
//! wrote is never replaced, even if they kept the annotations.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use kactor_cache::Labels;
use kactor_json::{Value, json};
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use ring::digest::{SHA256, digest};
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::Pem;

use crate::tls::{IngressTlsError, ServerCertificate};

const HASH_ANNOTATION: &str = "kactor.dev/acme-sha256";
const DIRECTORY_ANNOTATION: &str = "kactor.dev/acme-directory";
const NOT_BEFORE_ANNOTATION: &str = "kactor.dev/acme-not-before";
const NOT_AFTER_ANNOTATION: &str = "kactor.dev/acme-not-after";
/// Holds `AcmeState::seal`.
pub(super) const SEAL_ANNOTATION: &str = "kactor.dev/acme-seal";
const CHAIN_BYTES_MAX: usize = 32 << 10;
/// How far the CA's clock may be ahead.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Validity {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl Validity {
    /// Returns the time at which one `n`th of the lifetime is left.
    pub fn last_part(self, n: u32) -> Timestamp {
        self.not_after.minus(self.not_after.since(self.not_before) / n)
    }
}

/// The two parts of a certificate's identifier in RFC 9773, in base64url.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CertificateId {
    pub authority_key: String,
    pub serial: String,
}

impl fmt::Display for CertificateId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.authority_key, self.serial)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IssuedCertificate {
    pub names: BTreeSet<String>,
    pub validity: Validity,
    pub id: Option<CertificateId>,
    /// The Secret's `SEAL_ANNOTATION`, unchecked.
    pub seal: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ChainError {
    #[error("it is not a chain of X.509 certificates in PEM, of at most {CHAIN_BYTES_MAX} bytes")]
    Malformed,
    #[error("a certificate in the chain is not followed by its issuer")]
    Unordered,
    #[error("it is not for exactly the ordered names")]
    Names,
    #[error("it is valid from {} to {}; check this host's clock", .0.not_before, .0.not_after)]
    Validity(Validity),
    #[error(transparent)]
    Key(#[from] IngressTlsError),
}

fn parse_chain(chain: &str, key: &str) -> Result<IssuedCertificate, ChainError> {
    let blocks: Result<Vec<Pem>, _> = Pem::iter_from_buffer(chain.as_bytes()).collect();
    let blocks = blocks.map_err(|_| ChainError::Malformed)?;
    if chain.len() > CHAIN_BYTES_MAX || blocks.iter().any(|it| it.label != "CERTIFICATE") {
        return Err(ChainError::Malformed);
    }
    let parsed: Result<Vec<_>, _> = blocks.iter().map(Pem::parse_x509).collect();
    let parsed = parsed.map_err(|_| ChainError::Malformed)?;
    let leaf = parsed.first().ok_or(ChainError::Malformed)?;
    if parsed.windows(2).any(|it| it[0].issuer().as_raw() != it[1].subject().as_raw()) {
        return Err(ChainError::Unordered);
    }
    ServerCertificate::from_pem(chain.as_bytes(), key.as_bytes())?;
    let (mut names, mut id) = (BTreeSet::new(), None);
    for extension in leaf.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(alternatives) => {
                for name in &alternatives.general_names {
                    let GeneralName::DNSName(name) = name else { return Err(ChainError::Names) };
                    names.insert(name.to_ascii_lowercase());
                }
            }
            ParsedExtension::AuthorityKeyIdentifier(authority) => {
                id = authority.key_identifier.as_ref().map(|it| CertificateId {
                    authority_key: URL_SAFE_NO_PAD.encode(it.0),
                    serial: URL_SAFE_NO_PAD.encode(leaf.raw_serial()),
                });
            }
            _ => {}
        }
    }
    let to_timestamp = |seconds: i64| Timestamp::from_seconds(u64::try_from(seconds).unwrap_or(0));
    let validity = Validity {
        not_before: to_timestamp(leaf.validity().not_before.timestamp()),
        not_after: to_timestamp(leaf.validity().not_after.timestamp()),
    };
    Ok(IssuedCertificate { names, validity, id, seal: None })
}

/// Checks that a chain from the CA is for the order's key and names, and is valid now.
pub(super) fn check_chain(
    chain: &str,
    key: &str,
    names: &BTreeSet<String>,
    now: Timestamp,
) -> Result<Validity, ChainError> {
    let IssuedCertificate { names: issued, validity, .. } = parse_chain(chain, key)?;
    if issued != *names {
        return Err(ChainError::Names);
    }
    if validity.not_after <= now || validity.not_before > now.plus(CLOCK_SKEW_MAX) {
        return Err(ChainError::Validity(validity));
    }
    Ok(validity)
}

/// What a requested Secret holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SecretContent {
    /// The Secret does not exist, or is kactor's but is damaged or from another CA.
    Empty,
    Certificate(IssuedCertificate),
    /// kactor must not write the Secret, for this reason.
    Foreign(&'static str),
    /// The error of the API.
    Unreadable(String),
}

fn hash(text: &str) -> String {
    hex::encode(digest(&SHA256, text.as_bytes()))
}

/// Decodes an entry of a Secret. The result is empty if the entry is missing or is not text.
pub(super) fn secret_entry(secret: &Value, name: &str) -> String {
    let bytes = STANDARD.decode(secret["data"][name].as_str().unwrap_or_default());
    String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default()
}

impl SecretContent {
    pub fn parse(secret: &Value, directory: &str) -> Self {
        let chain = secret_entry(secret, "tls.crt");
        if meta::annotation(secret, "cert-manager.io/certificate-name").is_some() {
            return Self::Foreign("it belongs to cert-manager");
        }
        match meta::annotation(secret, HASH_ANNOTATION) {
            None => return Self::Foreign("kactor did not create it"),
            Some(it) if it != hash(&chain) => {
                return Self::Foreign("its certificate was replaced by somebody else");
            }
            Some(_) if json::is_true(secret, "immutable") => {
                return Self::Foreign("it is immutable");
            }
            Some(_) => {}
        }
        if meta::annotation(secret, DIRECTORY_ANNOTATION) != Some(directory) {
            return Self::Empty;
        }
        let seal = meta::annotation(secret, SEAL_ANNOTATION).map(str::to_owned);
        let parsed = parse_chain(&chain, &secret_entry(secret, "tls.key"));
        parsed.map_or(Self::Empty, |it| Self::Certificate(IssuedCertificate { seal, ..it }))
    }
}

pub(super) fn new_secret(key: &Key, secret_type: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": secret_type,
        "metadata": {"name": key.name(), "namespace": key.namespace()},
    })
}

pub(super) fn set_secret_entry(secret: &mut Value, name: &str, text: &str) {
    json::ensure_object(json::entry_mut(secret, "data")).insert(name, STANDARD.encode(text).into());
}

/// Puts a certificate into a Secret, and keeps its other entries and its metadata.
pub(super) fn fill_secret(
    secret: &mut Value,
    (chain, key): (&str, &str),
    validity: Validity,
    directory: &str,
) {
    set_secret_entry(secret, "tls.crt", chain);
    set_secret_entry(secret, "tls.key", key);
    meta::set_annotation(secret, HASH_ANNOTATION, &hash(chain));
    meta::set_annotation(secret, DIRECTORY_ANNOTATION, directory);
    meta::set_annotation(secret, NOT_BEFORE_ANNOTATION, &validity.not_before.rfc3339());
    meta::set_annotation(secret, NOT_AFTER_ANNOTATION, &validity.not_after.rfc3339());
}

/// Describes a certificate of kactor's that should have been renewed by now. It needs only the Secret's annotations, so
/// that every control host can tell from its cache, whatever keeps the leader from renewing.
pub(crate) fn overdue_message(
    secret: &Key,
    annotations: &Labels,
    now: Timestamp,
) -> Option<String> {
    let read = |name: &str| annotations.get(name)?.parse::<Timestamp>().ok();
    let validity = Validity {
        not_before: read(NOT_BEFORE_ANNOTATION)?,
        not_after: read(NOT_AFTER_ANNOTATION)?,
    };
    let verb = if now < validity.not_after { "expires" } else { "expired" };
    (now >= validity.last_part(5)).then(|| {
        format!(
            "the certificate in secret {:?} {verb} at {} and has not been renewed",
            secret.name(),
            validity.not_after
        )
    })
}
