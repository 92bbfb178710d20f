//! Which objects get which certificates, and where their challenges are answered.

use kactor_json::Value;
use kactor_protocol::store::Key;

use super::names;
use crate::acme::{AcmeSettings, HostAccess, RequestCollector};
use crate::config::challenges::{AcmeChallenges, SELF_CHECK_HOST};

const OWN: &str = "kactor.dev/acme: 'true'";

/// Returns a line for each request and for each Event.
fn collect(
    (is_enabled, has_cert_manager): (bool, bool),
    annotations: &str,
    spec: &str,
) -> Vec<String> {
    let yaml =
        format!("{{metadata: {{namespace: shop, annotations: {{{annotations}}}}}, spec: {spec}}}");
    let object: Value = serde_saphyr::from_str(&yaml).unwrap();
    let resource = if spec.contains("listeners") { "gateways" } else { "ingresses" };
    let check = |_: &Key, host: &str| match host {
        "taken.test" => Err("it is taken".to_owned()),
        "own.test" => Ok(HostAccess::OwnAddress),
        _ => Ok(HostAccess::Shared),
    };
    let mut collector = RequestCollector::new(is_enabled, has_cert_manager, &check);
    if RequestCollector::is_relevant(&object) {
        collector.add(&Key::new("example.com", resource, "shop", "web").unwrap(), &object);
    }
    let requests = collector.requests.iter().map(|(key, it)| {
        format!("{}/{} {:?} {:?}", key.namespace(), key.name(), it.names, it.private_names)
    });
    requests
        .chain(collector.problems.iter().map(|it| format!("{}: {}", it.reason, it.message)))
        .collect()
}

#[track_caller]
fn assert_lines(lines: &[String], expected: &[&str]) {
    let is_match =
        lines.len() == expected.len() && lines.iter().zip(expected).all(|(a, b)| a.contains(b));
    assert!(is_match, "expected {expected:?}, got {lines:?}");
}

#[test]
fn annotations_decide_who_gets_the_certificate() {
    let (legacy, issuer) = ("kubernetes.io/tls-acme: 'true'", "cert-manager.io/cluster-issuer: ca");
    let ordered = Some("shop/tls {\"a.test\"}");
    for (cluster, annotations, expected) in [
        ((true, false), String::new(), None),
        ((true, false), OWN.to_owned(), ordered),
        ((true, false), legacy.to_owned(), ordered),
        ((true, false), format!("{legacy}, {issuer}"), ordered),
        ((true, false), format!("{legacy}, kactor.dev/acme: 'false'"), None),
        ((true, false), "kactor.dev/acme: 'yes'".to_owned(), Some("must be")),
        ((true, false), issuer.to_owned(), Some("CertManagerMissing")),
        ((false, false), issuer.to_owned(), Some("with --acme-email")),
        ((false, false), legacy.to_owned(), Some("without --acme-email")),
        ((true, true), OWN.to_owned(), ordered),
        ((true, true), legacy.to_owned(), Some("LeftToCertManager")),
        ((true, true), format!("{OWN}, {issuer}"), Some("LeftToCertManager")),
        ((true, true), issuer.to_owned(), None),
        ((false, true), legacy.to_owned(), None),
    ] {
        let lines = collect(cluster, &annotations, "{tls: [{secretName: tls, hosts: [a.test]}]}");
        assert_lines(&lines, expected.as_slice());
    }
}

#[test]
fn only_names_that_can_be_validated_and_are_owned_are_requested() {
    let listener = |host: &str, reference: &str| {
        format!("{{listeners: [{{hostname: '{host}', tls: {{certificateRefs: [{reference}]}}}}]}}")
    };
    let hosts = |list: &str| format!("{{tls: [{{secretName: tls, hosts: [{list}]}}]}}");
    let many: Vec<String> = (0..101).map(|it| format!("h{it}.test")).collect();
    let cases: [(String, &[&str]); 12] = [
        (hosts("A.test, b.test"), &["{\"a.test\", \"b.test\"} {}"]),
        (hosts("a.test, '*.a.test'"), &["{\"a.test\"}", "DNS-01"]),
        (hosts("taken.test"), &["it is taken"]),
        (hosts("'192.0.2.1'"), &["only DNS names"]),
        (hosts(&many.join(", ")), &["h99.test", "limited to 100"]),
        ("{tls: [{secretName: tls}], rules: [{host: a.test}, {}]}".to_owned(), &["{\"a.test\"}"]),
        ("{tls: [{hosts: [a.test]}]}".to_owned(), &["without a valid Secret name"]),
        ("{rules: [{host: a.test}]}".to_owned(), &["name a Secret"]),
        (listener("a.test", "{name: tls, namespace: shop}"), &["shop/tls {\"a.test\"} {}"]),
        (listener("own.test", "{name: tls}"), &["{\"own.test\"} {\"own.test\"}"]),
        (listener("a.test", "{name: tls, namespace: bank}"), &["is not written"]),
        (listener("", "{name: tls}"), &["no host name"]),
    ];
    for (spec, expected) in cases {
        assert_lines(&collect((true, false), OWN, &spec), expected);
    }
}

#[test]
fn challenge_is_answered_only_for_its_host_and_at_its_addresses() {
    let answers = [("a.test", "one.print"), ("own.test", "two.print")];
    let challenges = AcmeChallenges {
        namespace: "shop".to_owned(),
        answers: answers.into_iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect(),
        private_hosts: names("own.test"),
    };
    for (host, token, gateway, expected) in [
        ("a.test", "one", None, Some("one.print")),
        ("a.test", "two", None, None),
        ("a.test", "", None, None),
        ("b.test", "one", None, None),
        ("a.test", "one", Some("bank/gateway"), None),
        ("own.test", "two", None, None),
        ("own.test", "two", Some("shop/gateway"), Some("two.print")),
        ("own.test", "two", Some("shop2/gateway"), None),
        (SELF_CHECK_HOST, "two", None, Some("two.print")),
        (SELF_CHECK_HOST, "three", None, None),
    ] {
        assert_eq!(challenges.answer(host, token, gateway), expected, "{host} {token} {gateway:?}");
    }
}

#[test]
fn invalid_settings_are_rejected() {
    for (email, directory, ca_bundle, expected) in [
        ("a@example.com", "https://ca.test:14000/dir", None, ""),
        ("example.com", "https://ca.test/dir", None, "--acme-email"),
        ("a@example.com,b@example.com", "https://ca.test/dir", None, "--acme-email"),
        ("a@example.com", "http://ca.test/dir", None, "--acme-directory"),
        ("a@example.com", "https://ca.test/dir", Some("text".to_owned()), "--acme-ca"),
    ] {
        let settings = AcmeSettings {
            email: email.to_owned(),
            directory: directory.to_owned(),
            ca_bundle,
            external_account: None,
        };
        let error = settings.validate().err().map(|it| it.to_string()).unwrap_or_default();
        assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{error}");
    }
}
