//! A signer of pod certificates that a test drives by hand.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kactor_protocol::time::Timestamp;
use kactor_tests::harness::{Kubectl, wait_until};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType, IsCa, Issuer,
    KeyPair,
};
use serde_json::{Value, json};

pub const SIGNER: &str = "example.com/test";

pub struct TestSigner {
    pub ca_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl TestSigner {
    pub fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "test CA");
        let ca_pem = params.self_signed(&key).unwrap().pem();
        Self { ca_pem, issuer: Issuer::new(params, key) }
    }

    /// Issues a certificate for the pod's name, with the longest lifetime and the earliest renewal. Returns its PEM.
    pub fn issue(&self, kubectl: &Kubectl, request: &Value) -> String {
        let spec = &request["spec"];
        let der = STANDARD.decode(spec["stubPKCS10Request"].as_str().unwrap()).unwrap();
        let key = CertificateSigningRequestParams::from_der(&der.into()).unwrap().public_key;
        // The time comes from the request, because the cluster's clock may be shifted.
        let start: Timestamp =
            request["metadata"]["creationTimestamp"].as_str().unwrap().parse().unwrap();
        let lifetime = Duration::from_secs(spec["maxExpirationSeconds"].as_u64().unwrap());
        let mut params =
            CertificateParams::new(vec![spec["podName"].as_str().unwrap().to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(start.seconds());
        params.not_after = params.not_before + lifetime;
        let chain = params.signed_by(&key, &self.issuer).unwrap().pem();
        let status = json!({
            "conditions": [condition("Issued")],
            "certificateChain": format!("A comment that the node drops\n{chain}"),
            "notBefore": start.rfc3339(),
            "notAfter": start.plus(lifetime).rfc3339(),
            "beginRefreshAt": start.plus(Duration::from_secs(600)).rfc3339(),
        });
        write_status(kubectl, request, &status);
        chain
    }
}

pub fn new_stub_request() -> String {
    let request = CertificateParams::default().serialize_request(&KeyPair::generate().unwrap());
    STANDARD.encode(request.unwrap().der())
}

pub fn condition(outcome: &str) -> Value {
    json!({
        "type": outcome, "status": "True", "reason": "Test", "message": "by the test",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    })
}

pub fn write_status(kubectl: &Kubectl, request: &Value, status: &Value) {
    let object = format!("podcertificaterequest/{}", request["metadata"]["name"].as_str().unwrap());
    let patch = json!({"status": status}).to_string();
    kubectl.ok(&["patch", &object, "--subresource=status", "--type=merge", "-p", &patch]);
}

pub fn requests_of(kubectl: &Kubectl, pod: &str) -> Vec<Value> {
    let selector = format!("--field-selector=spec.podName={pod}");
    kubectl.json(&["get", "podcertificaterequests", &selector])["items"].as_array().unwrap().clone()
}

pub fn unanswered(kubectl: &Kubectl, pod: &str) -> Option<Value> {
    requests_of(kubectl, pod).into_iter().find(|it| it["status"]["conditions"].is_null())
}

#[track_caller]
pub fn wait_for_request(kubectl: &Kubectl, pod: &str) -> Value {
    wait_until("the node requests a certificate", || {
        unanswered(kubectl, pod).ok_or_else(|| format!("{pod} has no open request"))
    })
}
