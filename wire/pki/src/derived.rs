//! Two additional CAs: the kubelet CA, trusted by clients that scrape workers' kubelets, and the front proxy CA,
//! trusted by aggregated API servers. The API server does not accept client certificates from either.
//!
//! Their keys are derived from the cluster CA's key (HKDF, RFC 5869). So every control host has the same ones, a
//! snapshot includes them, and there is no additional secret to store. Their certificates are identical wherever they
//! are generated, because Ed25519 signatures are deterministic.

use rcgen::{CertificateParams, DistinguishedName, DnType, Issuer, KeyPair, SerialNumber};
use ring::hkdf::{HKDF_SHA256, Salt};

use crate::{CA_LIFETIME, CA_NOT_BEFORE, PkiError, mark_as_ca, to_datetime, validity};

/// The PKCS #8 encoding of an Ed25519 key (RFC 8410), without the 32 key bytes.
const ED25519_PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// The purpose of a derived CA: its name, and the HKDF info that makes its key unique. Changing the info would change
/// the key.
pub(crate) struct CaPurpose {
    name: &'static str,
    info: &'static [u8],
}

pub(crate) const KUBELET_CA: CaPurpose =
    CaPurpose { name: "kactor-kubelet-ca", info: b"the authority of kubelets' servers, 1" };
pub(crate) const FRONT_PROXY_CA: CaPurpose =
    CaPurpose { name: "front-proxy-ca", info: b"the authority of the front proxy, 1" };

pub(crate) struct DerivedCa {
    pub pem: String,
    pub issuer: Issuer<'static, KeyPair>,
}

impl DerivedCa {
    /// Derives the CA for `purpose` from the cluster CA.
    pub fn derive(purpose: &CaPurpose, ca_key: &KeyPair, ca_pem: &str) -> Result<Self, PkiError> {
        let issue_error = |source| PkiError::Issue { subject: purpose.name.to_owned(), source };
        let secret = derive_key(ca_key.serialized_der(), purpose.info);
        let key = KeyPair::try_from(secret).map_err(issue_error)?;
        let (mut params, mut name) = (CertificateParams::default(), DistinguishedName::new());
        name.push(DnType::CommonName, purpose.name);
        params.distinguished_name = name;
        let not_after =
            validity(ca_pem).map_or(CA_NOT_BEFORE.plus(CA_LIFETIME), |(_, not_after)| not_after);
        (params.not_before, params.not_after) =
            (to_datetime(CA_NOT_BEFORE), to_datetime(not_after));
        params.serial_number = Some(SerialNumber::from(1_u64));
        mark_as_ca(&mut params);
        let pem = params.self_signed(&key).map_err(issue_error)?.pem();
        Ok(Self { pem, issuer: Issuer::new(params, key) })
    }
}

fn derive_key(secret: &[u8], info: &[u8]) -> Vec<u8> {
    [&ED25519_PKCS8_PREFIX[..], &derive_seed(secret, info)].concat()
}

/// Derives the key that encrypts rotated keys in the store. Changing the info would make them unreadable.
pub(crate) fn derive_keyring_key(ca_key: &KeyPair) -> [u8; 32] {
    derive_seed(ca_key.serialized_der(), b"keyring encryption key, 1")
}

fn derive_seed(secret: &[u8], info: &[u8]) -> [u8; 32] {
    let mut seed = [0; 32];
    Salt::new(HKDF_SHA256, b"kactor")
        .extract(secret)
        .expand(&[info], HKDF_SHA256)
        .and_then(|it| it.fill(&mut seed))
        .expect("HKDF can produce up to 255 times 32 bytes");
    seed
}
