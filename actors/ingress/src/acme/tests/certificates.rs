//! What is accepted from the CA, and which Secrets may be written.

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;
use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};

use super::{names, secret};
use crate::acme::certificate::{
    SecretContent, check_chain, fill_secret, new_secret, overdue_message, set_secret_entry,
};

const DIRECTORY: &str = "https://ca.test/dir";

fn day(day: u8) -> Timestamp {
    format!("2030-01-{day:02}T00:00:00Z").parse().unwrap()
}

/// Returns a certificate that is valid from day 10 to day 20, and its key.
fn certificate(host: &str) -> (String, String) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, host);
    (params.not_before, params.not_after) =
        (date_time_ymd(2030, 1, 10), date_time_ymd(2030, 1, 20));
    (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
}

fn issued_secret() -> Value {
    let (chain, key) = certificate("a.test");
    let validity = check_chain(&chain, &key, &names("a.test"), day(10)).unwrap();
    let mut object = new_secret(&secret("shop", "tls"), "kubernetes.io/tls");
    fill_secret(&mut object, (chain.as_str(), key.as_str()), validity, DIRECTORY);
    object
}

#[test]
fn unusable_chains_are_rejected() {
    let ((chain, key), (other, other_key)) = (certificate("a.test"), certificate("b.test"));
    for (chain, key, hosts, now, expected) in [
        ("<html>".to_owned(), &key, "a.test", 15, "not a chain"),
        (format!("{chain}{other_key}"), &key, "a.test", 15, "not a chain"),
        (format!("{chain}{other}"), &key, "a.test", 15, "not followed by its issuer"),
        (chain.clone(), &other_key, "a.test", 15, "does not match"),
        (chain.clone(), &key, "a.test b.test", 15, "ordered names"),
        (chain.clone(), &key, "a.test", 9, "clock"),
        (chain.clone(), &key, "a.test", 20, "clock"),
    ] {
        let error = check_chain(&chain, key, &names(hosts), day(now)).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn only_unchanged_secrets_of_kactor_are_written() {
    type Edit = fn(&mut Value);
    let cases: [(Edit, &str); 7] = [
        (|_| {}, "Certificate"),
        (|it| set_secret_entry(it, "tls.key", "damaged"), "Empty"),
        (|it| meta::set_annotation(it, "kactor.dev/acme-directory", "https://other.test"), "Empty"),
        (|it| json::set(it, "metadata.annotations", Value::Null), "did not create"),
        (|it| meta::set_annotation(it, "cert-manager.io/certificate-name", "web"), "cert-manager"),
        (|it| set_secret_entry(it, "tls.crt", &certificate("a.test").0), "replaced"),
        (|it| json::set(it, "immutable", true), "immutable"),
    ];
    for (edit, expected) in cases {
        let mut object = issued_secret();
        edit(&mut object);
        let content = format!("{:?}", SecretContent::parse(&object, DIRECTORY));
        assert!(content.contains(expected), "{expected}: {content}");
    }
}

#[test]
fn certificate_is_overdue_in_the_last_fifth_of_its_lifetime() {
    let annotations = json::text_map(&issued_secret(), "metadata.annotations");
    let message = |now| overdue_message(&secret("shop", "tls"), &annotations, day(now));
    assert_eq!(message(17), None);
    assert!(message(18).unwrap().contains("\"tls\" expires at 2030-01-20T00:00:00Z"));
    assert!(message(21).unwrap().contains("expired at"));
}
