//! Tests of certificates, client certificate validation, passthrough and BackendTLSPolicies.

use super::*;
use crate::route_table::{BackendTrust, ClientValidationMode, HostMatch, SubjectAltName};

const CA: &str = "caCertificateRefs: [{kind: ConfigMap, name: ca}]";

#[test]
fn each_certificate_of_a_listener_serves_its_own_names() {
    let listener = HTTPS.replace("{name: cert}", "{name: cert}, {name: second}");
    let output = run(&[gateway(&listener, "")]);
    let by_host: Vec<_> = output.certificates.iter().map(|it| (&*it.0, it.1.name())).collect();
    assert_eq!(by_host, [("one.test", "cert"), ("two.test", "second"), ("", "cert")]);
}

#[test]
fn https_listener_validates_clients_or_serves_nothing() {
    let default = |validation: &str| format!("default: {{validation: {{{validation}}}}}");
    let with_ca = |reference: &str| default(&format!("caCertificateRefs: [{{{reference}}}]"));
    let per_port = |port: u16| format!("{}, perPort: [{{port: {port}, tls: {{}}}}]", default(CA));
    let required = Some(ClientValidationMode::Required);
    for (frontend, expected) in [
        (default(CA), Ok(required)),
        (
            default(&format!("{CA}, mode: AllowInsecureFallback")),
            Ok(Some(ClientValidationMode::AllowInvalid)),
        ),
        (per_port(444), Ok(required)),
        (per_port(443), Ok(None)),
        (format!("perPort: [{{port: 443, tls: {{validation: {{{CA}}}}}}}]"), Ok(required)),
        (with_ca("kind: ConfigMap, name: missing"), Err("InvalidCACertificateRef")),
        (with_ca("kind: ConfigMap, name: malformed"), Err("InvalidCACertificateRef")),
        (with_ca("kind: Service, name: ca"), Err("InvalidCACertificateKind")),
        (with_ca("kind: ConfigMap, name: ca, namespace: shop"), Err("RefNotPermitted")),
    ] {
        let listeners = format!("{HTTPS}, {{name: plain, protocol: HTTP, port: 80}}");
        let output = run(&[
            gateway(&listeners, &format!("tls: {{frontend: {{{frontend}}}}}")),
            route("r", &format!("rules: [{{{TO_A}}}]")),
        ]);
        let mode = |url| find(&output, url).map(|it| it.client_validation.map(|it| it.mode));
        assert_eq!(mode("GET https://a.test/"), expected.ok(), "{frontend}");
        assert_eq!(mode("GET http://a.test/"), Some(None), "{frontend}");
        let expected = expected.err().map(|it| {
            format!("Accepted=False/NoValidCACertificate Programmed=False/Invalid ResolvedRefs=False/{it}")
        });
        assert_eq!(problems(&status(&output, "g")["listeners"][0]), expected.unwrap_or_default());
    }
}

#[test]
fn tls_route_attaches_only_to_passthrough_listeners() {
    let passthrough =
        "{name: l, protocol: TLS, port: 443, hostname: db.test, tls: {mode: Passthrough}}";
    for (listener, hostname, service, expected, backend) in [
        (passthrough, "*.test", "a", "", Some("a")),
        (passthrough, "db.test", "missing", "ResolvedRefs=False/BackendNotFound", Some("")),
        (passthrough, "other.test", "a", "Accepted=False/NoMatchingListenerHostname", None),
        (HTTPS, "db.test", "a", "Accepted=False/NotAllowedByListeners", None),
        (HTTP, "db.test", "a", "Accepted=False/NotAllowedByListeners", None),
    ] {
        let spec = format!(
            "parentRefs: [{{name: g}}], hostnames: ['{hostname}'],
            rules: [{{backendRefs: [{{name: {service}, port: 80}}]}}]"
        );
        let output = run(&[gateway(listener, ""), object("tlsroutes", "r", &spec)]);
        assert_eq!(route_problems(&output, "r"), expected);
        let routes = output.passthrough.iter();
        let routes = routes.map(|it| (it.host.clone(), service_of(&it.backends[0].endpoints)));
        let expected = backend.map(|it| (HostMatch::Exact("db.test".to_owned()), it.to_owned()));
        assert_eq!(routes.collect::<Vec<_>>(), Vec::from_iter(expected));
        assert_eq!(output.routes, []);
    }
}

/// A policy for the Service `a`. The policy's name is also its hostname.
fn policy(name: &str, section: &str, validation: &str) -> (&'static str, Value) {
    let spec = format!(
        "targetRefs: [{{group: '', kind: Service, name: a, sectionName: '{section}'}}],
        validation: {{hostname: {name}, {validation}}}"
    );
    object("backendtlspolicies", name, &spec)
}

#[test]
fn backend_of_an_invalid_policy_gets_no_requests() {
    let with_ca = |reference: &str| format!("caCertificateRefs: [{{{reference}}}]");
    let no_ca = |it: &str| format!("Accepted=False/NoValidCACertificate ResolvedRefs=False/{it}");
    for (validation, expected) in [
        (CA.to_owned(), String::new()),
        ("wellKnownCACertificates: System".to_owned(), String::new()),
        ("wellKnownCACertificates: Other".to_owned(), "Accepted=False/Invalid".to_owned()),
        (format!("{CA}, pins: [a]"), "Accepted=False/Invalid".to_owned()),
        (with_ca("kind: ConfigMap, name: missing"), no_ca("InvalidCACertificateRef")),
        (with_ca("kind: ConfigMap, name: malformed"), no_ca("InvalidCACertificateRef")),
        (with_ca("kind: Bundle, group: example.com, name: ca"), no_ca("InvalidKind")),
    ] {
        let route = route("r", &format!("rules: [{{{TO_A}}}]"));
        let output = run(&[gateway(HTTP, ""), route, policy("p", "", &validation)]);
        let ancestor = &status(&output, "p")["ancestors"][0];
        assert_eq!(
            (problems(ancestor), &ancestor["ancestorRef"]["name"]),
            (expected.clone(), &json!("g"))
        );
        let backend = &output.routes[0].1.backends[0];
        assert_eq!(backend.tls.is_some(), expected.is_empty(), "{validation}");
        assert_eq!(backend.endpoints.is_empty(), !expected.is_empty(), "{validation}");
    }
}

#[test]
fn prefers_port_specific_policy_then_oldest() {
    let names = format!("{CA}, subjectAltNames: [{{type: URI, uri: 'spiffe://test/a'}}]");
    let output = run(&[
        gateway(HTTP, "tls: {backend: {clientCertificateRef: {name: cert}}}"),
        route(
            "r",
            "rules: [{backendRefs: [{name: a, port: 80}, {name: a, port: 81}, {name: b, port: 80}]}]",
        ),
        policy("whole", "", CA),
        policy("admin", "admin", &names),
        policy("newer", "admin", CA),
        policy("typo", "amdin", CA),
    ]);
    let backends = &output.routes[0].1.backends;
    let server_names = backends.iter().map(|it| Some(it.tls.as_ref()?.server_name.as_str()));
    assert_eq!(server_names.collect::<Vec<_>>(), [Some("whole"), Some("admin"), None]);
    let tls = backends[1].tls.as_ref().unwrap();
    assert_eq!(tls.subject_alt_names, [SubjectAltName::Uri("spiffe://test/a".to_owned())]);
    assert!(matches!(tls.trust, BackendTrust::Bundle(_)) && tls.client_certificate.is_some());
    assert_eq!(
        ["whole", "admin", "newer", "typo"]
            .map(|it| problems(&status(&output, it)["ancestors"][0])),
        ["", "", "Accepted=False/Conflicted", "Accepted=False/TargetNotFound"]
    );
}

#[test]
fn missing_client_certificate_stops_requests_to_tls_backends() {
    let output = run(&[
        gateway(HTTP, "tls: {backend: {clientCertificateRef: {name: missing}}}"),
        route("r", &format!("rules: [{{{TO_A}}}]")),
        policy("p", "", CA),
    ]);
    assert_eq!(problems(status(&output, "g")), "ResolvedRefs=False/InvalidClientCertificateRef");
    assert_eq!(route_request(&output, "GET http://a.test/"), "500");
}

#[test]
fn gateway_reports_insecure_validation_and_a_missing_ca_on_any_port() {
    let fields = |name: &str| {
        let references = format!("caCertificateRefs: [{{kind: ConfigMap, name: {name}}}]");
        format!(
            "tls: {{frontend: {{default: {{validation: {{mode: AllowInsecureFallback, {references}}} }} }} }}"
        )
    };
    let output = run(&[gateway(HTTPS, &fields("ca"))]);
    let expected = "InsecureFrontendValidationMode=True/ConfigurationChanged";
    assert_eq!(problems(status(&output, "g")), expected);
    let output = run(&[gateway(&HTTPS.replace("443", "7443"), &fields("missing"))]);
    let listener = problems(&status(&output, "g")["listeners"][0]);
    assert!(listener.starts_with("Accepted=False/NoValidCACertificate"), "{listener}");
}
