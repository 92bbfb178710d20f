//! Who writes a TLS Secret is warned when its key is not that of its certificate: else it shows at the first handshake.
//!
//! Kubernetes does so in the kind's strategy; here certificates are read in this crate alone. Words are those of Go's
//! crypto/tls, and never quote the data. Keys are PKCS #8 (RFC 5208), PKCS #1 (RFC 8017) or SEC 1 (RFC 5915).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_objects::status::Status;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::Value;
use x509_parser::asn1_rs::{Any, Class, Tag};
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{Admission, Plugin};
use crate::told::Told;

/// Object identifiers as DER has them: 1.2.840.113549.1.1.1, 1.2.840.10045.2.1, 1.3.101.112.
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1];
const ELLIPTIC: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
const ED25519: &[u8] = &[0x2b, 0x65, 0x70];
/// No structure that is read here has more.
const ELEMENTS_MAX: usize = 10;

pub(super) struct TlsSecret;

impl Plugin for TlsSecret {
    fn validate(
        &self,
        admission: &Admission<'_>,
        new: Option<&Value>,
        told: &mut Told,
    ) -> Result<(), Status> {
        let is_tls = |it: &&Value| admission.is("", "Secret") && it["type"] == "kubernetes.io/tls";
        let Some(secret) = new.filter(is_tls) else { return Ok(()) };
        let read = |name: &str| {
            STANDARD.decode(secret["data"][name].as_str().unwrap_or_default()).unwrap_or_default()
        };
        if let Err(why) = check(&read("tls.crt"), &read("tls.key")) {
            told.warn(why);
        }
        Ok(())
    }
}

/// What a private key says of its public one.
struct Public {
    algorithm: &'static [u8],
    /// RSA's modulus, or the point. A key of SEC 1 need not have it, and then passes.
    number: Option<Vec<u8>>,
}

fn check(certificates: &[u8], key: &[u8]) -> Result<(), &'static str> {
    let blocks = |text| Pem::iter_from_buffer(text).map_while(Result::ok).collect::<Vec<Pem>>();
    let is_certificate = |it: &&Pem| it.label == "CERTIFICATE";
    let is_key = |it: &&Pem| it.label.ends_with("PRIVATE KEY");
    let (certificates, keys) = (blocks(certificates), blocks(key));
    let leaf = certificates.iter().find(is_certificate).ok_or(match &certificates[..] {
        [] => "tls: failed to find any PEM data in certificate input",
        [one] if is_key(&one) => "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may have been switched",
        _ => "tls: failed to find \"CERTIFICATE\" PEM block in certificate input",
    })?;
    let key = keys.iter().find(is_key).ok_or(match &keys[..] {
        [] => "tls: failed to find any PEM data in key input",
        [one] if is_certificate(&one) => {
            "tls: found a certificate rather than a key in the PEM for the private key"
        }
        _ => "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input",
    })?;
    let (_, leaf) =
        X509Certificate::from_der(&leaf.contents).map_err(|_| "x509: malformed certificate")?;
    let public = of_wrapped(&key.contents).or_else(|| of_bare(&key.contents));
    let public = public.ok_or("tls: failed to parse private key")?;
    if leaf.public_key().algorithm.algorithm.as_bytes() != public.algorithm {
        return Err("tls: private key type does not match public key type");
    }
    let certified: &[u8] = &leaf.public_key().subject_public_key.data;
    let certified = match public.algorithm {
        RSA => elements(certified).first().map(|it| it.data),
        _ => Some(certified),
    };
    match public.number {
        Some(number) if Some(&number[..]) != certified => {
            Err("tls: private key does not match public key")
        }
        _ => Ok(()),
    }
}

/// PKCS #8: a version, the algorithm, and the key in that algorithm's own form.
fn of_wrapped(der: &[u8]) -> Option<Public> {
    let all = elements(der);
    let [_, algorithm, key, ..] = &all[..] else { return None };
    let (_, name) = Any::from_der(algorithm.data).ok()?;
    match name.data {
        RSA | ELLIPTIC => of_bare(key.data),
        ED25519 => {
            let (_, seed) = Any::from_der(key.data).ok()?;
            let pair = Ed25519KeyPair::from_seed_unchecked(seed.data).ok()?;
            Some(Public { algorithm: ED25519, number: Some(pair.public_key().as_ref().to_vec()) })
        }
        _ => None,
    }
}

/// Behind the version PKCS #1 has the modulus, and SEC 1 the secret, later the point as `[1]`.
fn of_bare(der: &[u8]) -> Option<Public> {
    let all = elements(der);
    let second = all.get(1)?;
    match second.tag() {
        Tag::Integer => Some(Public { algorithm: RSA, number: Some(second.data.to_vec()) }),
        Tag::OctetString => {
            let tagged =
                all.iter().find(|it| it.class() == Class::ContextSpecific && it.tag().0 == 1);
            // A bit string begins with the number of its unused bits.
            let point = tagged.and_then(|it| Any::from_der(it.data).ok()?.1.data.get(1..));
            Some(Public { algorithm: ELLIPTIC, number: point.map(<[u8]>::to_vec) })
        }
        _ => None,
    }
}

/// Those of a DER sequence, as far as they can be read.
fn elements(der: &[u8]) -> Vec<Any<'_>> {
    let mut rest = Any::from_der(der).map_or(&[][..], |(_, it)| it.data);
    let next = || {
        let (behind, it) = Any::from_der(rest).ok()?;
        rest = behind;
        Some(it)
    };
    std::iter::from_fn(next).take(ELEMENTS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use kactor_objects::tree;

    use super::*;

    /// Made with openssl for this test: by algorithm a `certificate`, its `keys` in each form, and an `other` key.
    fn pairs() -> Value {
        serde_json::from_str(include_str!("../../testdata/key_pairs.json")).unwrap()
    }

    fn said(certificate: &str, key: &str) -> &'static str {
        check(certificate.as_bytes(), key.as_bytes()).err().unwrap_or_default()
    }

    #[test]
    fn a_key_of_any_form_belongs_to_its_certificate_alone() {
        let pairs = pairs();
        for (name, pair) in tree::entries(&pairs, "") {
            let own = tree::text(pair, "certificate");
            let chain = format!("{own}{}", tree::text(&pairs, "rsa.certificate"));
            for key in tree::list(pair, "keys").iter().filter_map(Value::as_str) {
                assert_eq!(said(&chain, key), "", "{name}");
                assert_eq!(said(own, &key.replace('\n', "\r\n")), "", "{name}");
            }
            let mismatch = "tls: private key does not match public key";
            assert_eq!(said(own, tree::text(pair, "other")), mismatch, "{name}");
        }
    }

    #[test]
    fn what_is_no_pair_is_told_by_its_cause() {
        let pairs = pairs();
        let (certificate, key) =
            (tree::text(&pairs, "ec.certificate"), tree::text(&pairs, "ec.other"));
        let block = |label: &str| format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n");
        for (certificate, key, cause) in [
            ("", key, "any PEM data in certificate input"),
            (key, certificate, "may have been switched"),
            (&block("OTHER"), key, "\"CERTIFICATE\" PEM block"),
            (&block("CERTIFICATE"), key, "malformed certificate"),
            (certificate, "text", "any PEM data in key input"),
            (certificate, certificate, "a certificate rather than a key"),
            (certificate, &block("OTHER"), "with type ending in"),
            (certificate, &block("PRIVATE KEY"), "failed to parse private key"),
            (certificate, tree::text(&pairs, "rsa.other"), "type does not match"),
        ] {
            let said = said(certificate, key);
            assert!(said.contains(cause), "{cause}: {said}");
        }
    }

    #[test]
    fn a_key_that_is_cut_short_is_none() {
        for (name, pair) in tree::entries(&pairs(), "") {
            let text = tree::text(pair, "other").as_bytes();
            let der = Pem::iter_from_buffer(text).next().unwrap().unwrap().contents;
            for cut in (0..der.len()).map(|len| &der[..len]) {
                assert!(of_wrapped(cut).or_else(|| of_bare(cut)).is_none(), "{name}");
            }
        }
    }
}
