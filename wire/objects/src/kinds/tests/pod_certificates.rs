//! Validation of ClusterTrustBundles, PodCertificateRequests and their projected volumes.

use kactor_json::{Value, json};

use super::{cells, create_errors, update_errors, write_status};

const CA: &str = "\
-----BEGIN CERTIFICATE-----
MIHlMIGYoAMCAQICAQEwBQYDK2VwMBIxEDAOBgNVBAMMB3Rlc3QtY2EwHhcNMjYx
MjMwMDUyMDQ1WhcNMzYxMjI3MDUyMDQ1WjASMRAwDgYDVQQDDAd0ZXN0LWNhMCow
BQYDK2VwAyEAEBDOPaK9ZIFaUxekrHRXv8vjOXkdJPNqnEBn+4a6OXyjEzARMA8G
A1UdEwEB/wQFMAMBAf8wBQYDK2VwA0EAGRVJfWh0ZZ1hjspGBC38fhThO4kRppvt
b2XwWBR4LoE45v12lOFiWgJIbLs14uEgdkZ0pJA+WnjIVNzkS5yGCA==
-----END CERTIFICATE-----
";
/// The certificate for `STUB_REQUEST`, valid for a day from 2026-12-30T05:20:45Z.
const LEAF: &str = "\
-----BEGIN CERTIFICATE-----
MIHSMIGFoAMCAQICAQIwBQYDK2VwMBIxEDAOBgNVBAMMB3Rlc3QtY2EwHhcNMjYx
MjMwMDUyMDQ1WhcNMjYxMjMxMDUyMDQ1WjAAMCowBQYDK2VwAyEA22d6TeTdpIzM
p4B9Oo4Lgaj/kfWmSKwUHjyHN4Pa0oqjEjAQMA4GA1UdEQQHMAWCA3dlYjAFBgMr
ZXADQQDa6yytvSWbx65+i5OJBV+VgHWCoXbFtNnz5unv4AlXCY5Q1c7e4EceXLBu
aCz4LcsuZ1ShOuFRChRaOUJ2kiQC
-----END CERTIFICATE-----
";
const STUB_REQUEST: &str = "MH8wMwIBADAAMCowBQYDK2VwAyEA22d6TeTdpIzMp4B9Oo4Lgaj/kfWmSKwUHjyHN4Pa0oqgADAFBgMrZXADQQBpOe1JMVJZPYN2jVtlOX05e02sEdgne52A/sVW/8J8kORYsdYvorXKrUusag3kpYuwJ7EH+csaCbbvyqpF1ZwP";

/// Requires no error if `expected` is empty, and otherwise one that contains it.
#[track_caller]
fn assert_errors(errors: &str, expected: &str) {
    let is_expected = errors.contains(expected) && errors.is_empty() == expected.is_empty();
    assert!(is_expected, "expected {expected:?}, got {errors:?}");
}

fn with(mut object: Value, field: &str, value: Value) -> Value {
    crate::json::set(&mut object, field, value);
    object
}

fn request() -> Value {
    json!({
        "metadata": {"name": "a", "namespace": "default", "uid": "u"},
        "spec": {
            "signerName": "example.com/a", "podName": "p", "podUID": "1",
            "serviceAccountName": "s", "serviceAccountUID": "2", "nodeName": "n", "nodeUID": "3",
            "maxExpirationSeconds": 86_400, "stubPKCS10Request": STUB_REQUEST,
        },
        "status": {},
    })
}

fn conditions(name: &str) -> Value {
    json!([{
        "type": name, "status": "True", "reason": "Test", "message": "m",
        "lastTransitionTime": "2026-12-30T05:20:45Z",
    }])
}

#[test]
fn validates_trust_bundles() {
    let bundle = |name: &str, signer: &str, pem: &str| {
        let spec = json!({"signerName": signer, "trustBundle": pem});
        json!({"metadata": {"name": name}, "spec": spec})
    };
    for (object, expected) in [
        (bundle("a", "", CA), ""),
        (bundle("example.com:a:v1", "example.com/a", &format!("A comment\n{CA}")), ""),
        (bundle("a:b", "", CA), "must not have \":\" in its name"),
        (bundle("a", "example.com/a", CA), "must be named with prefix example.com:a:"),
        (bundle("a", "", "text"), "at least one trust anchor must be provided"),
        (bundle("a", "", &CA.repeat(2)), "duplicate trust anchor (indices [0 1])"),
        (bundle("a", "", &format!("{CA}{LEAF}")), "entry 1 does not have the CA bit set"),
        (bundle("a", "", &CA.replace("CERTIFICATE", "KEY")), "entry 0 has bad block type: KEY"),
        (bundle("a", "", &CA.replace("MIHl", "AAAA")), "entry 0 does not parse as X.509"),
        (bundle("a", "", &" ".repeat((1 << 20) + 1)), "spec.trustBundle: Too long"),
    ] {
        assert_errors(&create_errors("clustertrustbundles", object), expected);
    }
    let (old, new) = (bundle("a", "", CA), bundle("a", "example.com/a", CA));
    assert_errors(&update_errors("clustertrustbundles", &old, &new), "field is immutable");
    assert_eq!(cells("clustertrustbundles", &old), "a|<none>|");
}

#[test]
fn validates_requests() {
    for (field, value, expected) in [
        ("spec.maxExpirationSeconds", Value::Null, ""),
        ("spec.maxExpirationSeconds", json!(3599), "must be in the range [3600, 7862400]"),
        ("spec.podUID", json!(""), "must not be empty"),
        ("spec.signerName", json!("a"), "must be a fully qualified domain and path"),
        ("spec.unverifiedUserAnnotations", json!({"example.com/a": "b"}), ""),
        ("spec.unverifiedUserAnnotations", json!({"a": "b"}), "must be a domain-prefixed key"),
        ("spec.stubPKCS10Request", json!("dA=="), "must be a valid PKCS#10 CSR"),
        ("spec.stubPKCS10Request", json!(STUB_REQUEST.replace("ZwP", "ZwA")), "invalid signature"),
    ] {
        let object = with(request(), field, value);
        assert_errors(&create_errors("podcertificaterequests", object), expected);
    }
    let changed = with(request(), "spec.podName", json!("q"));
    assert_errors(&update_errors("podcertificaterequests", &request(), &changed), "is immutable");
    assert_eq!(
        cells("podcertificaterequests", &request()),
        "a|p|s|n|example.com/a|Pending|<none>|"
    );
}

#[test]
fn status_of_request_is_written_once_and_matches_the_certificate() {
    let write =
        |old: &Value, status: Value| write_status("podcertificaterequests", "status", old, status);
    let issued = json!({
        "conditions": conditions("Issued"), "certificateChain": format!("{LEAF}{CA}"),
        "notBefore": "2026-12-30T05:20:45Z", "notAfter": "2026-12-31T05:20:45Z",
        "beginRefreshAt": "2026-12-30T05:30:45Z",
    });
    for (field, value, expected) in [
        ("certificateChain", json!(LEAF), ""),
        ("certificateChain", json!(CA), "was not issued to the requested public key"),
        ("certificateChain", json!("text"), "must contain at least one certificate"),
        ("notBefore", json!("2026-12-30T05:20:44Z"), "must be set to the NotBefore time"),
        ("notAfter", Value::Null, "status.notAfter: Required value"),
        ("beginRefreshAt", json!("2026-12-30T05:30:44Z"), "at least 10 minutes after"),
        ("beginRefreshAt", json!("2026-12-31T05:10:46Z"), "at least 10 minutes before"),
        ("conditions", conditions("Denied"), "non-condition status fields must be empty"),
        ("conditions", conditions("Approved"), "Unsupported value: \"Approved\""),
        ("conditions", Value::Null, "status is immutable unless transitioning"),
    ] {
        assert_errors(&write(&request(), with(issued.clone(), field, value)).1, expected);
    }
    let short = with(request(), "spec.maxExpirationSeconds", json!(3600));
    assert_errors(&write(&short, issued.clone()).1, "must be <= spec.maxExpirationSeconds (3600)");
    let (denied, errors) = write(&request(), json!({"conditions": conditions("Denied")}));
    assert_errors(&errors, "");
    assert_errors(&write(&denied, issued).1, "immutable after PodCertificateRequest is issued");
}

#[test]
fn validates_projections() {
    let bundle = json!({"clusterTrustBundle": {"name": "example.com:a:v1", "path": "ca"}});
    let certificate = json!({"podCertificate": {
        "signerName": "example.com/a", "keyType": "ED25519", "keyPath": "key",
    }});
    let by_signer = json!({"signerName": "example.com/a", "labelSelector": {}, "path": "ca"});
    for (field, value, expected) in [
        ("clusterTrustBundle", by_signer, ""),
        (
            "clusterTrustBundle.signerName",
            json!("example.com/a"),
            "only one of name and signerName",
        ),
        ("clusterTrustBundle.labelSelector", json!({}), "labelSelector must be unset"),
        ("clusterTrustBundle.name", Value::Null, "either name or signerName must be specified"),
        ("clusterTrustBundle.name", json!("A"), "not a valid clustertrustbundlename"),
        ("clusterTrustBundle.path", json!("key"), "conflicting duplicate paths"),
        ("podCertificate.keyPath", json!("../key"), "keyPath: Invalid value"),
        ("podCertificate.keyPath", Value::Null, "specify at least one of credentialBundlePath"),
        ("podCertificate.keyType", json!("RSA2048"), "keyType: Unsupported value"),
        ("podCertificate.maxExpirationSeconds", json!(7_862_400), ""),
        ("podCertificate.maxExpirationSeconds", json!(7_862_401), "must be <= 7862400"),
        ("podCertificate.maxExpirationSeconds", json!(3599), "must be >= 3600"),
    ] {
        let mut sources = vec![bundle.clone(), certificate.clone()];
        crate::json::set(&mut sources[usize::from(field.starts_with("pod"))], field, value);
        let pod = json!({"spec": {
            "containers": [{"name": "a", "image": "a:1"}],
            "volumes": [{"name": "v", "projected": {"sources": sources}}],
        }});
        assert_errors(&create_errors("pods", pod), expected);
    }
}
