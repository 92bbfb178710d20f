//! Host certificates: the key that a host generates and keeps, its CSRs, and the certificates that the CA issues for
//! them.
//!
//! The key never leaves its host, and the host's name is bound to it, so every later certificate is for the same key. A
//! worker proxies API clients, so it listens on an address that kubeconfigs use. It must not have a server certificate
//! that those clients trust, or it could impersonate the API server. Its certificate is therefore for client
//! authentication only, and its kubelet has a server certificate from a different CA, just as Kubernetes separates the
//! kubelet serving signer from the API's CA.

use std::net::IpAddr;

use kactor_protocol::time::Timestamp;
use rcgen::{
    CertificateParams, CertificateSigningRequestParams, DnType, ExtendedKeyUsagePurpose, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType,
};
use ring::digest::{SHA256, digest};
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::pem::Pem;

use crate::{CertificateSubject, Pki, PkiError, PrivateKey};

/// Maximum size of a CSR; a normal one is about one kilobyte.
const REQUEST_BYTES_MAX: usize = 16 * 1024;
const NODES_GROUP: &str = "system:nodes";

/// A host's own key.
pub struct HostKey(KeyPair);

impl HostKey {
    pub fn new(key: PrivateKey) -> Self {
        Self(key.0)
    }

    /// The private key, in PEM.
    pub fn pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// SHA-256 of the public key (SubjectPublicKeyInfo).
    pub fn hash(&self) -> [u8; 32] {
        sha256(&self.0.subject_public_key_info())
    }

    /// Returns a CSR (PKCS #10, PEM) for the host `name` and the given usage.
    pub fn csr(&self, name: &str, usage: RequestedUsage) -> Result<String, PkiError> {
        let issue_error =
            |source| PkiError::Issue { subject: format!("system:node:{name}"), source };
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, format!("system:node:{name}"));
        params.distinguished_name.push(DnType::OrganizationName, NODES_GROUP);
        params.extended_key_usages = match usage {
            RequestedUsage::Both => Vec::new(),
            RequestedUsage::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
            RequestedUsage::Kubelet => vec![ExtendedKeyUsagePurpose::ServerAuth],
        };
        params.serialize_request(&self.0).and_then(|it| it.pem()).map_err(issue_error)
    }
}

/// The usage that a host requests for a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestedUsage {
    /// Unspecified. Control hosts are both clients and servers, and kactor 0.1.0 workers use one certificate for
    /// everything.
    Both,
    /// Client authentication, for connections to other hosts and for the node's API requests.
    Client,
    /// Server authentication for the kubelet.
    Kubelet,
}

/// The usage that a certificate is actually issued for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantedUsage<'a> {
    /// Client authentication, and server authentication for the host's name only.
    Both,
    Client,
    /// Server authentication for these addresses, issued by the kubelet CA.
    Kubelet(&'a [IpAddr]),
}

/// A CSR with a verified signature. Only its public key and requested usage are used.
pub struct HostCsr {
    params: CertificateSigningRequestParams,
}

impl HostCsr {
    /// Parses a PKCS #10 request in PEM.
    pub fn parse(pem: &str) -> Result<Self, PkiError> {
        if pem.len() > REQUEST_BYTES_MAX {
            return Err(PkiError::InvalidCsr { reason: "it is larger than 16 KiB".to_owned() });
        }
        let params = CertificateSigningRequestParams::from_pem(pem);
        params
            .map(|params| Self { params })
            .map_err(|it| PkiError::InvalidCsr { reason: it.to_string() })
    }

    /// SHA-256 of the public key (SubjectPublicKeyInfo).
    pub fn key_hash(&self) -> [u8; 32] {
        sha256(&self.params.public_key.subject_public_key_info())
    }

    pub fn usage(&self) -> RequestedUsage {
        match self.params.params.extended_key_usages.as_slice() {
            [ExtendedKeyUsagePurpose::ClientAuth] => RequestedUsage::Client,
            [ExtendedKeyUsagePurpose::ServerAuth] => RequestedUsage::Kubelet,
            _ => RequestedUsage::Both,
        }
    }
}

/// The certificate issued for a host's CSR.
#[derive(Debug, Clone)]
pub struct HostCertificate {
    pub pem: String,
    /// SHA-256 of the public key that it certifies.
    pub key_hash: [u8; 32],
    /// The issuing CA, in PEM.
    pub ca: String,
    pub not_after: Timestamp,
}

impl Pki {
    /// Issues a certificate for the key in `request` to the host `name`, with only the granted usage.
    pub fn issue_host(
        &self,
        now: Timestamp,
        name: &str,
        request: &HostCsr,
        granted: GrantedUsage<'_>,
    ) -> Result<HostCertificate, PkiError> {
        let subject = format!("system:node:{name}");
        let mut params = self.leaf_params(now, &subject, self.lifetime);
        params.distinguished_name.push(DnType::OrganizationName, NODES_GROUP);
        let own_name = || name.try_into().ok().filter(|_| !is_api_name(name)).map(SanType::DnsName);
        let (server, client) =
            (ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth);
        (params.subject_alt_names, params.extended_key_usages) = match granted {
            GrantedUsage::Both => (own_name().into_iter().collect(), vec![server, client]),
            GrantedUsage::Client => (Vec::new(), vec![client]),
            GrantedUsage::Kubelet(addresses) => {
                let addresses = addresses.iter().copied().map(SanType::IpAddress);
                (own_name().into_iter().chain(addresses).collect(), vec![server])
            }
        };
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let not_after = u64::try_from(params.not_after.unix_timestamp()).unwrap_or(0);
        let (issuer, ca) = match granted {
            GrantedUsage::Kubelet(_) => (&self.kubelet_ca.issuer, &self.kubelet_ca.pem),
            GrantedUsage::Both | GrantedUsage::Client => (&self.ca, &self.ca_pem),
        };
        let certificate = params.signed_by(&request.params.public_key, issuer);
        let certificate = certificate.map_err(|source| PkiError::Issue { subject, source })?;
        Ok(HostCertificate {
            pem: certificate.pem(),
            key_hash: request.key_hash(),
            ca: ca.clone(),
            not_after: Timestamp::from_seconds(not_after),
        })
    }
}

/// Whether clients use this name for the API or a Service, so that no host may have it.
pub fn is_api_name(name: &str) -> bool {
    let name = name.trim_end_matches('.');
    ["localhost", "kubernetes"].contains(&name)
        || name.starts_with("kubernetes.")
        || name.ends_with(".svc")
        || name.contains(".svc.")
}

/// Whether a PEM certificate allows server authentication.
pub fn allows_server_auth(certificate: &str) -> bool {
    let Ok((pem, _)) = Pem::read(std::io::Cursor::new(certificate.as_bytes())) else {
        return false;
    };
    let Ok(certificate) = pem.parse_x509() else { return false };
    let usage = certificate.extended_key_usage().ok().flatten();
    usage.is_none_or(|it| it.value.server_auth || it.value.any)
}

/// The IP addresses in a PEM certificate; empty if it cannot be parsed.
pub fn ip_addresses(certificate: &str) -> Vec<std::net::IpAddr> {
    let read = || {
        let (pem, _) = Pem::read(std::io::Cursor::new(certificate.as_bytes())).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let names = certificate.subject_alternative_name().ok()??;
        let addresses = names.value.general_names.iter().filter_map(|it| {
            let GeneralName::IPAddress(bytes) = it else { return None };
            let ipv4 = <[u8; 4]>::try_from(*bytes).map(std::net::IpAddr::from);
            ipv4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(std::net::IpAddr::from)).ok()
        });
        let addresses: Vec<_> = addresses.collect();
        Some(addresses)
    };
    read().unwrap_or_default()
}

/// Whether a PEM certificate is an admin certificate issued by `ca_pem`.
pub fn is_admin_certificate(certificate: &str, ca_pem: &str) -> bool {
    let read = |it: &str| Pem::read(std::io::Cursor::new(it.as_bytes())).ok().map(|it| it.0);
    let (Some(certificate), Some(ca)) = (read(certificate), read(ca_pem)) else { return false };
    let (Ok(certificate), Ok(ca)) = (certificate.parse_x509(), ca.parse_x509()) else {
        return false;
    };
    let admin = CertificateSubject::admin();
    let name = certificate.subject().iter_common_name().next().and_then(|it| it.as_str().ok());
    // kubeadm's admin certificate has the same name, but a group that RBAC can restrict.
    let groups: Vec<&str> =
        certificate.subject().iter_organization().filter_map(|it| it.as_str().ok()).collect();
    name == Some(admin.user.as_str())
        && groups == admin.groups
        && certificate.verify_signature(Some(ca.public_key())).is_ok()
}

/// The SHA-256 of a PEM certificate's public key, which join tokens pin and host names are bound to. `None` if it
/// cannot be parsed.
pub fn key_hash(certificate: &str) -> Option<[u8; 32]> {
    let (pem, _) = Pem::read(std::io::Cursor::new(certificate.as_bytes())).ok()?;
    let certificate = pem.parse_x509().ok()?;
    Some(sha256(certificate.public_key().raw))
}

/// The SHA-256 of the public key that belongs to a PEM private key. `None` if the key is damaged.
pub fn private_key_hash(key: &str) -> Option<[u8; 32]> {
    Some(sha256(&KeyPair::from_pem(key).ok()?.subject_public_key_info()))
}

/// Whether `certificates` holds PEM certificates only, at least one, and each is undamaged and signed by a certificate
/// in `issuers`. Validity periods are not checked.
pub fn is_signed_by(certificates: &str, issuers: &str) -> bool {
    let (Ok(pems), Ok(issuers)) = (pem::parse_many(certificates), pem::parse_many(issuers)) else {
        return false;
    };
    // The parsers tolerate damage outside the signed part that TLS libraries reject.
    let compact = |text: &str| text.replace(['\r', '\n'], "");
    let is_canonical = compact(&pem::encode_many(&pems)) == compact(certificates);
    let is_signed = |pem: &pem::Pem| {
        let Ok(([], certificate)) = parse_x509_certificate(pem.contents()) else { return false };
        let signed: &[u8] = certificate.tbs_certificate.as_ref();
        let mut issuers =
            issuers.iter().filter_map(|it| parse_x509_certificate(it.contents()).ok());
        has_intact_envelope(pem.contents(), signed)
            && certificate.signature_value.unused_bits == 0
            && issuers.any(|(_, it)| certificate.verify_signature(Some(it.public_key())).is_ok())
    };
    is_canonical && !pems.is_empty() && pems.iter().all(is_signed)
}

/// Checks the DER around a certificate's signed part: a sequence, in which the algorithm of the signed part is repeated
/// and followed by a bit string (RFC 5280, section 4.1).
fn has_intact_envelope(der: &[u8], signed: &[u8]) -> bool {
    const SEQUENCE: u8 = 0x30;
    const BIT_STRING: u8 = 3;
    let check = || {
        let start = der.windows(signed.len()).position(|it| it == signed)?;
        let rest = &der[start + signed.len()..];
        let (algorithm, signature) = rest.split_at_checked(2 + usize::from(*rest.get(1)?))?;
        let is_repeated = signed.windows(algorithm.len()).any(|it| it == algorithm);
        Some(der[0] == SEQUENCE && is_repeated && *signature.first()? == BIT_STRING)
    };
    check().unwrap_or(false)
}

/// The SHA-256 of the public key in a CSR (PKCS #10, PEM), after verifying its signature.
pub fn request_key_hash(request: &str) -> Option<[u8; 32]> {
    HostCsr::parse(request).ok().map(|it| it.key_hash())
}

/// The start and end of a PEM certificate's validity.
pub fn validity(certificate: &str) -> Option<(Timestamp, Timestamp)> {
    let (pem, _) = Pem::read(std::io::Cursor::new(certificate.as_bytes())).ok()?;
    let certificate = pem.parse_x509().ok()?;
    let seconds = |it: i64| Timestamp::from_seconds(u64::try_from(it).unwrap_or(0));
    let validity = certificate.validity();
    Some((seconds(validity.not_before.timestamp()), seconds(validity.not_after.timestamp())))
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes")
}
