//! Host identity: a certificate from the cluster CA, and what the peer reads from it.
//!
//! A host certificate has the same subject as a kubelet's: CN `system:node:NAME`, O `system:nodes`. The name, chain,
//! validity period and both key usages are verified. Addresses are not, because they can change while the cluster runs.

use std::sync::Arc;

use kactor_protocol::HostId;
use kactor_protocol::time::Timestamp;
use ring::digest::{SHA256, digest};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer, X509Certificate};

const NODE_PREFIX: &str = "system:node:";
const NODES_GROUP: &str = "system:nodes";

/// A host's certificate, private key and trusted CAs.
#[derive(Debug)]
pub struct Credentials {
    /// The certificate chain, starting with the host's own certificate.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
    /// The cluster CA; during a rotation, both the old and the new one.
    pub roots: Arc<RootCertStore>,
}

/// Invalid PEM credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to parse {what}: {reason}")]
pub struct CredentialsError {
    what: &'static str,
    reason: String,
}

impl Credentials {
    /// Parses the host's certificate chain, its key and the bundle of trusted CAs.
    pub fn from_pem(chain: &str, key: &str, roots: &str) -> Result<Self, CredentialsError> {
        let invalid = |what, reason: String| CredentialsError { what, reason };
        let certificates = |what, pem: &str| {
            let parsed: Result<Vec<_>, _> =
                CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
            match parsed {
                Ok(parsed) if parsed.is_empty() => Err(invalid(what, "it is empty".to_owned())),
                Ok(parsed) => Ok(parsed),
                Err(error) => Err(invalid(what, error.to_string())),
            }
        };
        let chain = certificates("the host's certificate", chain)?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|it| invalid("the host's key", it.to_string()))?;
        let mut trusted = RootCertStore::empty();
        for root in certificates("the cluster's CA", roots)? {
            trusted.add(root).map_err(|it| invalid("the cluster's CA", it.to_string()))?;
        }
        Ok(Self { chain, key, roots: Arc::new(trusted) })
    }

    /// Returns the identity that a peer will read from the certificate.
    pub fn identity(&self) -> Result<CertifiedIdentity, IdentityError> {
        CertifiedIdentity::from_certificate(self.chain.first().ok_or(IdentityError::Absent)?)
    }
}

impl Clone for Credentials {
    fn clone(&self) -> Self {
        Self { chain: self.chain.clone(), key: self.key.clone_key(), roots: self.roots.clone() }
    }
}

/// The authenticated identity of a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertifiedIdentity {
    pub host: HostId,
    /// SHA-256 of the public key (SubjectPublicKeyInfo). A node name is bound to one key.
    pub key_hash: [u8; 32],
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// Why a certificate does not identify a host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    #[error("the peer presented no certificate")]
    Absent,
    #[error("failed to parse the peer's certificate")]
    Unreadable,
    #[error(
        "the peer's certificate has subject {subject:?}; expected CN {NODE_PREFIX}NAME and O {NODES_GROUP}"
    )]
    NotAHost { subject: String },
}

impl CertifiedIdentity {
    /// Parses a leaf certificate whose chain has been verified.
    pub fn from_certificate(leaf: &CertificateDer<'_>) -> Result<Self, IdentityError> {
        let (_, certificate) =
            X509Certificate::from_der(leaf).map_err(|_| IdentityError::Unreadable)?;
        let subject = certificate.subject();
        let name = subject.iter_common_name().next().and_then(|it| it.as_str().ok());
        let is_node = subject.iter_organization().any(|it| it.as_str() == Ok(NODES_GROUP));
        let host = name.and_then(|it| it.strip_prefix(NODE_PREFIX)).filter(|_| is_node);
        let host = host
            .and_then(|it| HostId::new(it).ok())
            .ok_or_else(|| IdentityError::NotAHost { subject: subject.to_string() })?;
        let hash = digest(&SHA256, certificate.public_key().raw);
        let seconds = |it: i64| Timestamp::from_seconds(u64::try_from(it).unwrap_or(0));
        let validity = certificate.validity();
        Ok(Self {
            host,
            key_hash: hash.as_ref().try_into().expect("SHA-256 has 32 bytes"),
            not_before: seconds(validity.not_before.timestamp()),
            not_after: seconds(validity.not_after.timestamp()),
        })
    }
}
