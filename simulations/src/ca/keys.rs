//! Keys and certificates that depend only on the seed, so that a run stores the same bytes each time.

use std::time::Duration;

use kactor_protocol::Timestamp;
use kactor_runtime::env::Entropy;
use rcgen::{CertificateParams, CertificateSigningRequestParams, Issuer, KeyPair};
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};

/// What precedes the seed in an Ed25519 key in PKCS #8 (RFC 8410). Unlike ECDSA, it signs without randomness.
const ED25519_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

#[expect(deprecated, reason = "ring has no other way to derive an ECDSA key from given bytes")]
pub(super) fn generate(entropy: &dyn Entropy) -> KeyPair {
    let mut scalar = [1; 32]; // The first byte keeps it within the curve's order.
    entropy.fill(&mut scalar[1..]);
    let random = ring::test::rand::FixedSliceRandom { bytes: &scalar };
    let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &random);
    KeyPair::try_from(key.expect("the scalar is in range").as_ref()).expect("ring's key is valid")
}

/// Returns a certificate in PEM for a signing request in DER.
pub(super) fn sign(request: Vec<u8>, now: Timestamp, lifetime: Duration) -> Option<String> {
    let mut request = CertificateSigningRequestParams::from_der(&request.into()).ok()?;
    request.params.not_before =
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(now.seconds());
    request.params.not_after = request.params.not_before + lifetime;
    let key = KeyPair::try_from([ED25519_PREFIX, &[7; 32]].concat()).expect("any seed is valid");
    Some(request.signed_by(&Issuer::new(CertificateParams::default(), key)).ok()?.pem())
}
