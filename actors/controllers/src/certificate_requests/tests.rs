//! Tests of the CSR lifecycle, with canned query results.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kactor_cache::fixture;
use kactor_protocol::Timestamp;

use super::*;
use crate::plan::{Observations, PlanOperation, RequestFailure};
use crate::query::PlanQuery;
use crate::testing::FakeCluster;

/// Generated with openssl for `O=system:nodes, CN=system:node:n1`; the second also has `DNS:n1, IP:192.0.2.7`.
const CLIENT_CSR: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIGvMGMCAQAwMDEVMBMGA1UECgwMc3lzdGVtOm5vZGVzMRcwFQYDVQQDDA5zeXN0
ZW06bm9kZTpuMTAqMAUGAytlcAMhAMBNSew25G6cyJBn5RjqfcNkaBtkyiG4teoi
9Cjku9hvoAAwBQYDK2VwA0EA9vn4gXy0xT3+TBC4zd8HIR7AlpEFrk4Ze5rNOrmf
BHJ4fGUA6iUqh28wB2DBzdNWh99LeS28J/n8unZYumbxAA==
-----END CERTIFICATE REQUEST-----
";
const SERVING_CSR: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIHWMIGJAgEAMDAxFTATBgNVBAoMDHN5c3RlbTpub2RlczEXMBUGA1UEAwwOc3lz
dGVtOm5vZGU6bjEwKjAFBgMrZXADIQDATUnsNuRunMiQZ+UY6n3DZGgbZMohuLXq
IvQo5LvYb6AmMCQGCSqGSIb3DQEJDjEXMBUwEwYDVR0RBAwwCoICbjGHBMAAAgcw
BQYDK2VwA0EAeEuubJzXib4gu2tnKkNeSwigXPtODjZrT4wucqe3q3NsKysoHnoq
7ynbnQgkleIiQHBPqI23lLiN5PxdF3rLAQ==
-----END CERTIFICATE REQUEST-----
";
/// Generated with openssl for `O=dev, O=ops, CN=jane` and `email:jane@example.com`.
const USER_CSR: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIIBcDCB9gIBADArMQwwCgYDVQQKDANkZXYxDDAKBgNVBAoMA29wczENMAsGA1UE
AwwEamFuZTB2MBAGByqGSM49AgEGBSuBBAAiA2IABHqFsjHeReXVB6n36b8e7fDm
qWHNO5z5IGhiMcbIYt2MY0eOcTqT0kZ94nbugJDJXZF1szU8W88aAZ6uA/nzgmsH
EdNbAyOzptZWLyb74P20opA8BR7YqK3LSORWcnO4aqBMMEoGCSqGSIb3DQEJDjE9
MDswGwYDVR0RBBQwEoEQamFuZUBleGFtcGxlLmNvbTALBgNVHQ8EBAMCAgQwDwYD
VR0TAQH/BAUwAwEB/zAKBggqhkjOPQQDAgNpADBmAjEA2yBTFyjd0soDkliLpQZI
U7Ecd/Gc6O5GB7aDxK7nhBMpjXa9hGfWb1UwfPpsHIfQAjEA8UQnBaV5bW/h5AHP
nsm2qtfopuxcXkAG/rQFuORYtsG8ISu6ntFkwzFOza37oExq
-----END CERTIFICATE REQUEST-----
";

/// A certificate that expires at `CERTIFICATE_EXPIRY`.
const EXPIRING_CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----
MIIBMjCB5aADAgECAhRNh72Zvfm5b4N07MJSvl6/wdngijAFBgMrZXAwDzENMAsG
A1UEAwwEamFuZTAeFw0yNjEyMjMwNTExNTZaFw0yNjEyMjQwNTExNTZaMA8xDTAL
BgNVBAMMBGphbmUwKjAFBgMrZXADIQDATUnsNuRunMiQZ+UY6n3DZGgbZMohuLXq
IvQo5LvYb6NTMFEwHQYDVR0OBBYEFDHIcNGktkQXFso1Jjm/oFFZcowQMB8GA1Ud
IwQYMBaAFDHIcNGktkQXFso1Jjm/oFFZcowQMA8GA1UdEwEB/wQFMAMBAf8wBQYD
K2VwA0EARMKjWm1sGCYfvo8DDGp0i8EtIUZoODK2Ec68t9FS77SJ2LbM5ic8tila
CgyX/BDbW3sF1nEv7POJ/FTMtnj4DA==
-----END CERTIFICATE-----
";
const CERTIFICATE_EXPIRY: u64 = 1_798_089_116;

const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
const SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";

fn key() -> Key {
    fixture::key_of("csr/a")
}

fn cluster_with_csr(request: &str, signer: &str, usages: &[&str]) -> FakeCluster {
    let mut fake = FakeCluster::new("csr/a created=100");
    let request = STANDARD.encode(request);
    let spec = json!({"request": request, "signerName": signer, "usages": usages, "username": "system:node:n1"});
    fake.set_field(&key(), "/spec", spec);
    fake
}

fn plan(
    fake: &FakeCluster,
    results: BTreeMap<PlanQuery, Result<Arc<Value>, RequestFailure>>,
) -> Plan {
    let observations = Observations { query_results: results, ..Observations::default() };
    let now = Timestamp::from_seconds(fake.now);
    let ctx = ReconcileContext {
        cache: fake.fixture.cache(),
        key: &key(),
        observations: &observations,
        now,
    };
    CertificateController.reconcile(&ctx, &mut ())
}

/// Reconciles until nothing is left to do. SubjectAccessReviews allow only `permission`. The content of a fake
/// certificate is its lifetime in seconds.
fn settle(fake: &mut FakeCluster, permission: &str) -> String {
    let (mut log, mut results) = (String::new(), BTreeMap::new());
    for _ in 0..10 {
        let next = plan(fake, std::mem::take(&mut results));
        log += &next.to_string();
        if next.requests.is_empty() {
            return log;
        }
        for request in &next.requests {
            if let PlanOperation::Query(query) = &request.operation {
                let subresource = format!("\"subresource\":\"{permission}\"");
                let response = match &query.certificate {
                    Some(signing) => json!({"certificate": signing.lifetime_seconds.to_string()}),
                    None => json!({"status": {"allowed": query.review.contains(&subresource)}}),
                };
                results.insert(query.clone(), Ok(Arc::new(response)));
            }
        }
        fake.apply(&next);
    }
    panic!("the controller did not settle:\n{log}");
}

fn approve(fake: &mut FakeCluster) {
    let approved =
        json!({"type": "Approved", "status": "True", "lastUpdateTime": "1970-01-01T00:01:40Z"});
    fake.set_field(&key(), "/status", json!({"conditions": [approved]}));
}

#[test]
fn approves_kubelet_csr_by_requester_permission() {
    let usages = ["client auth", "digital signature"];
    for (permission, message) in [
        (
            "selfnodeclient",
            "Auto approving self kubelet client certificate after SubjectAccessReview.",
        ),
        ("nodeclient", "Auto approving kubelet client certificate after SubjectAccessReview."),
    ] {
        let mut fake = cluster_with_csr(CLIENT_CSR, KUBELET_CLIENT_SIGNER, &usages);
        settle(&mut fake, permission);
        let status = &fake.fixture.body(&key()).unwrap()["status"];
        let approved = json!({"type": "Approved", "status": "True", "reason": "AutoApproved",
            "message": message, "lastUpdateTime": "1970-01-01T00:01:40Z"});
        assert_eq!(status["conditions"], json!([approved]));
        assert_eq!(status["certificate"], STANDARD.encode("31536000"), "the CSR is also signed");
    }
    let mut unauthorized = cluster_with_csr(CLIENT_CSR, KUBELET_CLIENT_SIGNER, &usages);
    assert!(settle(&mut unauthorized, "none").ends_with("requeue at 160s\n"));
    assert_eq!(unauthorized.fixture.body(&key()).unwrap()["status"], Value::Null);

    let mut other_user = cluster_with_csr(CLIENT_CSR, KUBELET_CLIENT_SIGNER, &usages);
    let jane = json!("jane");
    other_user.set_field(&key(), "/spec/username", jane);
    settle(&mut other_user, "selfnodeclient");
    assert_eq!(
        other_user.fixture.body(&key()).unwrap()["status"],
        Value::Null,
        "the CSR is not for the requester's own name"
    );
    for (request, signer) in [
        (SERVING_CSR, SERVING_SIGNER),
        (USER_CSR, CLIENT_SIGNER),
        (USER_CSR, KUBELET_CLIENT_SIGNER),
    ] {
        let pending = plan(&cluster_with_csr(request, signer, &usages), BTreeMap::new());
        assert_eq!(pending.to_string(), "requeue at 86500s\n", "{signer} requires manual approval");
    }
}

#[test]
fn each_signer_validates_its_csrs() {
    let client = ["client auth", "digital signature", "key encipherment"];
    let server = ["server auth", "digital signature"];
    let cases = [
        (USER_CSR, CLIENT_SIGNER, &client[..], ""),
        (USER_CSR, CLIENT_SIGNER, &server[..], "invalid usage for client certificate: server auth"),
        (
            USER_CSR,
            CLIENT_SIGNER,
            &client[1..],
            "missing required usage for client certificate: client auth",
        ),
        (CLIENT_CSR, KUBELET_CLIENT_SIGNER, &client[..], ""),
        (
            CLIENT_CSR,
            KUBELET_CLIENT_SIGNER,
            &server[..],
            "usages did not match [client auth digital signature key encipherment]",
        ),
        (USER_CSR, KUBELET_CLIENT_SIGNER, &client[..], "subject organization is not system:nodes"),
        (SERVING_CSR, KUBELET_CLIENT_SIGNER, &client[..], "DNS subjectAltNames are not allowed"),
        (SERVING_CSR, SERVING_SIGNER, &server[..], ""),
        (CLIENT_CSR, SERVING_SIGNER, &server[..], "DNS or IP subjectAltName is required"),
        (
            SERVING_CSR,
            SERVING_SIGNER,
            &client[..],
            "usages did not match [digital signature key encipherment server auth]",
        ),
        (USER_CSR, "kubernetes.io/legacy-unknown", &server[..], ""),
    ];
    for (request, signer, usages, error) in cases {
        let mut fake = cluster_with_csr(request, signer, usages);
        approve(&mut fake);
        settle(&mut fake, "none");
        let status = &fake.fixture.body(&key()).unwrap()["status"];
        if error.is_empty() {
            assert_eq!(status["certificate"], STANDARD.encode("31536000"), "{signer} {usages:?}");
            continue;
        }
        assert_eq!(status["certificate"], Value::Null);
        let failed = &status["conditions"][1];
        assert_eq!(
            (&failed["type"], &failed["reason"], &failed["message"]),
            (&json!("Failed"), &json!("SignerValidationFailure"), &json!(error))
        );
    }
    let mut external = cluster_with_csr(USER_CSR, "example.com/external", &client);
    approve(&mut external);
    assert_eq!(settle(&mut external, "none"), "requeue at 3700s\n");
}

#[test]
fn clamps_requested_lifetime() {
    for (requested, granted) in [(600, "600"), (7200, "7200"), (1 << 30, "31536000")] {
        let mut fake = cluster_with_csr(USER_CSR, CLIENT_SIGNER, &["client auth"]);
        let mut spec = fake.fixture.body(&key()).unwrap()["spec"].clone();
        spec["expirationSeconds"] = json!(requested);
        fake.set_field(&key(), "/spec", spec);
        approve(&mut fake);
        settle(&mut fake, "none");
        let status = &fake.fixture.body(&key()).unwrap()["status"];
        assert_eq!(status["certificate"], STANDARD.encode(granted));
    }
}

#[test]
fn deletes_pending_decided_and_expired_csrs() {
    let mut pending = cluster_with_csr(USER_CSR, CLIENT_SIGNER, &["client auth"]);
    pending.now = 100 + 24 * 3600;
    assert_eq!(plan(&pending, BTreeMap::new()).to_string(), "delete csr/a\n");
    for kind in ["Approved", "Denied", "Failed"] {
        let mut decided = cluster_with_csr(USER_CSR, CLIENT_SIGNER, &["client auth"]);
        let condition =
            json!({"type": kind, "status": "True", "lastUpdateTime": "1970-01-01T00:01:40Z"});
        let status = json!({"conditions": [condition], "certificate": "AQ=="});
        decided.set_field(&key(), "/status", status);
        assert_eq!(plan(&decided, BTreeMap::new()).to_string(), "requeue at 3700s\n", "{kind}");
        decided.now = 3700;
        assert_eq!(plan(&decided, BTreeMap::new()).to_string(), "delete csr/a\n", "{kind}");
    }
    let mut expired = cluster_with_csr(USER_CSR, CLIENT_SIGNER, &["client auth"]);
    let condition = json!({"type": "Approved", "status": "True"});
    let status =
        json!({"conditions": [condition], "certificate": STANDARD.encode(EXPIRING_CERTIFICATE)});
    expired.set_field(&key(), "/status", status);
    let output = plan(&expired, BTreeMap::new()).to_string();
    assert_eq!(output, format!("requeue at {CERTIFICATE_EXPIRY}s\n"));
}
