//! Warns when the key of a TLS Secret does not match its certificate, which would otherwise show only at the first
//! handshake.
//!
//! Kubernetes does this in the Secret strategy; it is here because only this crate parses certificates. The messages
//! are those of Go's crypto/tls and never quote the data. Keys are PKCS #8 (RFC 5208), PKCS #1 (RFC 8017) or SEC 1 (RFC
//! 5915).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::Value;
use kactor_objects::status::Status;
use ring::signature::{Ed25519KeyPair, KeyPair};
use x509_parser::asn1_rs::{Any, Class, Tag};
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::admission_output::AdmissionOutput;

/// DER-encoded object identifiers: 1.2.840.113549.1.1.1, 1.2.840.10045.2.1, 1.3.101.112.
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1];
const EC_PUBLIC_KEY: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
const ED25519: &[u8] = &[0x2b, 0x65, 0x70];
/// The maximum number of elements in any DER sequence that is parsed here.
const ELEMENTS_MAX: usize = 10;

pub(super) struct TlsSecret;

impl AdmissionPlugin for TlsSecret {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        output: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let is_tls =
            |it: &&Value| admission.is_kind("", "Secret") && it["type"] == "kubernetes.io/tls";
        let Some(secret) = new.filter(is_tls) else { return Ok(()) };
        let read = |name: &str| {
            STANDARD.decode(secret["data"][name].as_str().unwrap_or_default()).unwrap_or_default()
        };
        if let Err(warning) = check_key_pair(&read("tls.crt"), &read("tls.key")) {
            output.warn(warning);
        }
        Ok(())
    }
}

/// The public key that is derived from a private key.
struct DerivedPublicKey {
    algorithm: &'static [u8],
    /// The RSA modulus or the curve point. It is optional in SEC 1; a key without it passes the check.
    key_material: Option<Vec<u8>>,
}

fn check_key_pair(certificates: &[u8], key: &[u8]) -> Result<(), &'static str> {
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
    let public = parse_pkcs8(&key.contents).or_else(|| parse_pkcs1_or_sec1(&key.contents));
    let public = public.ok_or("tls: failed to parse private key")?;
    if leaf.public_key().algorithm.algorithm.as_bytes() != public.algorithm {
        return Err("tls: private key type does not match public key type");
    }
    let certificate_key: &[u8] = &leaf.public_key().subject_public_key.data;
    let certificate_key = match public.algorithm {
        RSA => der_elements(certificate_key).first().map(|it| it.data),
        _ => Some(certificate_key),
    };
    match public.key_material {
        Some(key_material) if Some(&key_material[..]) != certificate_key => {
            Err("tls: private key does not match public key")
        }
        _ => Ok(()),
    }
}

/// Parses PKCS #8: a version, the algorithm, and the key in the algorithm's own format.
fn parse_pkcs8(der: &[u8]) -> Option<DerivedPublicKey> {
    let fields = der_elements(der);
    let [_, algorithm, key, ..] = &fields[..] else { return None };
    let (_, oid) = Any::from_der(algorithm.data).ok()?;
    match oid.data {
        RSA | EC_PUBLIC_KEY => parse_pkcs1_or_sec1(key.data),
        ED25519 => {
            let (_, seed) = Any::from_der(key.data).ok()?;
            let pair = Ed25519KeyPair::from_seed_unchecked(seed.data).ok()?;
            Some(DerivedPublicKey {
                algorithm: ED25519,
                key_material: Some(pair.public_key().as_ref().to_vec()),
            })
        }
        _ => None,
    }
}

/// Parses a PKCS #1 or SEC 1 key, which the second element distinguishes. In PKCS #1 it is the modulus. In SEC 1 it is
/// the private key, and the public point follows with the tag `[1]`.
fn parse_pkcs1_or_sec1(der: &[u8]) -> Option<DerivedPublicKey> {
    let fields = der_elements(der);
    let second = fields.get(1)?;
    match second.tag() {
        Tag::Integer => {
            Some(DerivedPublicKey { algorithm: RSA, key_material: Some(second.data.to_vec()) })
        }
        Tag::OctetString => {
            let tagged =
                fields.iter().find(|it| it.class() == Class::ContextSpecific && it.tag().0 == 1);
            // A bit string starts with the number of unused bits.
            let point = tagged.and_then(|it| Any::from_der(it.data).ok()?.1.data.get(1..));
            Some(DerivedPublicKey {
                algorithm: EC_PUBLIC_KEY,
                key_material: point.map(<[u8]>::to_vec),
            })
        }
        _ => None,
    }
}

/// Returns the elements of a DER sequence, up to the first invalid one.
fn der_elements(der: &[u8]) -> Vec<Any<'_>> {
    let mut rest = Any::from_der(der).map_or(&[][..], |(_, it)| it.data);
    let next = || {
        let (remainder, it) = Any::from_der(rest).ok()?;
        rest = remainder;
        Some(it)
    };
    std::iter::from_fn(next).take(ELEMENTS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use kactor_objects::json;

    use super::*;

    /// Test keys generated with openssl. Each algorithm has a `certificate`, its `keys` in each format, and an `other`
    /// key.
    fn load_key_pairs() -> Value {
        serde_json::from_str(include_str!("../../testdata/key_pairs.json")).unwrap()
    }

    fn warning_for(certificate: &str, key: &str) -> &'static str {
        check_key_pair(certificate.as_bytes(), key.as_bytes()).err().unwrap_or_default()
    }

    #[test]
    fn key_in_any_format_matches_only_its_certificate() {
        let pairs = load_key_pairs();
        assert!(!json::list(&pairs, "rsa.keys").is_empty(), "the test data has another shape");
        for (name, pair) in json::entries(&pairs, "") {
            let certificate = json::text(pair, "certificate");
            let chain = format!("{certificate}{}", json::text(&pairs, "rsa.certificate"));
            for key in json::list(pair, "keys").iter().filter_map(Value::as_str) {
                assert_eq!(warning_for(&chain, key), "", "{name}");
                assert_eq!(warning_for(certificate, &key.replace('\n', "\r\n")), "", "{name}");
            }
            let mismatch = "tls: private key does not match public key";
            assert_eq!(warning_for(certificate, json::text(pair, "other")), mismatch, "{name}");
        }
    }

    #[test]
    fn reports_why_pair_is_invalid() {
        let pairs = load_key_pairs();
        let (certificate, key) =
            (json::text(&pairs, "ec.certificate"), json::text(&pairs, "ec.other"));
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
            (certificate, json::text(&pairs, "rsa.other"), "type does not match"),
        ] {
            let actual = warning_for(certificate, key);
            assert!(actual.contains(cause), "{cause}: {actual}");
        }
    }

    #[test]
    fn rejects_truncated_key() {
        for (name, pair) in json::entries(&load_key_pairs(), "") {
            let text = json::text(pair, "other").as_bytes();
            let der = Pem::iter_from_buffer(text).next().unwrap().unwrap().contents;
            for truncated in (0..der.len()).map(|len| &der[..len]) {
                assert!(
                    parse_pkcs8(truncated).or_else(|| parse_pkcs1_or_sec1(truncated)).is_none(),
                    "{name}"
                );
            }
        }
    }
}
