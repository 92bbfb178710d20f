//! Ingresses and Gateways that ask for a certificate.

use super::FakeApi;

#[test]
fn newest_event_of_each_secret_explains_a_missing_certificate() {
    let event = |kind: &str, second: u8, reason: &str, message: &str| {
        format!(
            "- {{kind: Event, name: e{second}, involvedObject: {{kind: {kind}, name: web}}, reason: {reason}, \
             message: '{message}', lastTimestamp: '2030-01-01T00:00:0{second}Z'}}\n"
        )
    };
    let objects = "
- kind: Ingress
  metadata: {name: web, annotations: {kactor.dev/acme: 'true'}}
  spec: {tls: [{secretName: one}, {secretName: two}]}
  status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}
- kind: Gateway
  metadata: {name: web, annotations: {kactor.dev/acme: 'true'}}
  spec: {listeners: [{tls: {certificateRefs: [{name: one}]}}, {tls: {certificateRefs: [{name: two}]}}]}
- {kind: Secret, name: one}
";
    for (kind, key) in [
        ("Ingress", "/networking.k8s.io/ingresses/default/web"),
        ("Gateway", "/gateway.networking.k8s.io/gateways/default/web"),
    ] {
        for (newest, expected) in [
            (("CertificateIssued", "secret \"one\" has a new certificate"), "NXDOMAIN"),
            (("CertificateFailed", "secret \"one\": rateLimited"), "rateLimited"),
            (
                ("CertificateOrdered", "ordered a certificate for secret \"two\""),
                "waits for the CA",
            ),
            (("CertificateRefused", "the control hosts run without --acme-email"), "--acme-email"),
        ] {
            let failure = event(kind, 1, "CertificateFailed", "secret \"two\": NXDOMAIN");
            let newest = event(kind, 2, newest.0, newest.1);
            let cause = FakeApi::new(&format!("{objects}{failure}{newest}")).why(key).finding.cause;
            assert!(cause.contains(expected), "{kind}: {expected}: {cause}");
        }
    }
}

#[test]
fn issued_certificate_ends_the_earlier_warnings_about_its_secret() {
    for (second, message, is_shown) in [
        (1, "secret \"one\" does not exist", false),
        (1, "listener a: Secret default/one does not exist", false),
        (1, "secret \"two\" does not exist", true),
        (3, "secret \"one\" does not exist", true),
    ] {
        let api = FakeApi::new(&format!(
            r#"
- kind: Gateway
  metadata: {{name: web, namespace: default}}
  spec: {{listeners: [{{tls: {{certificateRefs: [{{name: one}}]}}}}, {{tls: {{certificateRefs: [{{name: two}}]}}}}]}}
- {{kind: Event, name: a, involvedObject: {{kind: Gateway, name: web}}, type: Warning, reason: InvalidCertificate,
    message: '{message}', lastTimestamp: '2030-01-01T00:00:0{second}Z'}}
- {{kind: Event, name: b, involvedObject: {{kind: Gateway, name: web}}, reason: CertificateIssued,
    message: 'secret "one" has a new certificate', lastTimestamp: '2030-01-01T00:00:02Z'}}
"#
        ));
        let warnings = api.why("/gateway.networking.k8s.io/gateways/default/web").warnings;
        assert_eq!(warnings.len(), usize::from(is_shown), "{second}: {message}");
    }
}
