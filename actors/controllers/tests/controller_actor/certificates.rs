//! Approval and signing of CertificateSigningRequests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kactor_api::{Operation, Status};
use kactor_controllers::certificate_requests::SigningRequest;
use kactor_protocol::ActorName;
use kactor_protocol::inspection::{InspectionQuery, InspectionReply};
use serde_json::{Value, json};

use crate::fixture::block_on;

/// Generated with openssl for `/O=system:nodes/CN=system:node:n1`.
const NODE_CSR: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIGvMGMCAQAwMDEVMBMGA1UECgwMc3lzdGVtOm5vZGVzMRcwFQYDVQQDDA5zeXN0
ZW06bm9kZTpuMTAqMAUGAytlcAMhAMBNSew25G6cyJBn5RjqfcNkaBtkyiG4teoi
9Cjku9hvoAAwBQYDK2VwA0EA9vn4gXy0xT3+TBC4zd8HIR7AlpEFrk4Ze5rNOrmf
BHJ4fGUA6iUqh28wB2DBzdNWh99LeS28J/n8unZYumbxAA==
-----END CERTIFICATE REQUEST-----
";

#[test]
fn signs_auto_approved_and_manually_approved_csrs() {
    block_on(async |cluster| {
        cluster.start_all();
        let create = async |name: &str, signer: &str| {
            let request = json!({"metadata": {"name": name}, "spec": {
                "request": STANDARD.encode(NODE_CSR), "signerName": signer,
                "usages": ["client auth", "digital signature"]}});
            cluster.create("certificatesigningrequests", request).await;
        };
        let wait_for_certificate = async |name: &str, signer: &str| {
            let certificate = STANDARD.encode(format!("for {signer}"));
            let is_issued = |it: &Result<Value, Status>| {
                it.as_ref().is_ok_and(|it| it["status"]["certificate"] == certificate)
            };
            cluster.wait_until(&format!("certificatesigningrequests//{name}"), is_issued).await
        };
        let (user_signer, kubelet_signer) =
            ("kubernetes.io/kube-apiserver-client", "kubernetes.io/kube-apiserver-client-kubelet");
        create("jane", user_signer).await;
        create("n1", kubelet_signer).await;
        let kubelet_csr = wait_for_certificate("n1", kubelet_signer).await;
        assert_eq!(kubelet_csr["status"]["conditions"][0]["reason"], "AutoApproved");

        let path = "certificatesigningrequests//jane";
        let mut request = cluster.request(Operation::Get, path, None).await.unwrap();
        assert_eq!(request["status"]["certificate"], Value::Null, "the CSR is not approved yet");
        request["status"] = json!({"conditions": [{"type": "Approved", "status": "True"}]});
        let approval = format!("{path}/approval");
        cluster.request(Operation::Update, &approval, Some(request)).await.unwrap();
        wait_for_certificate("jane", user_signer).await;
    });
}

/// The signer runs in the actor that sends the controller's API requests. If it panics, the controller never gets the
/// result of those requests and must retry the key.
#[test]
fn key_is_retried_after_request_actor_fails() {
    block_on(async |cluster| {
        let has_failed = AtomicBool::new(false);
        cluster.start_with_signer(Arc::new(move |_: &SigningRequest| {
            assert!(has_failed.swap(true, Ordering::Relaxed), "injected panic");
            Ok("certificate".to_owned())
        }));
        let request = json!({"metadata": {"name": "n1"}, "spec": {
            "request": STANDARD.encode(NODE_CSR), "usages": ["client auth", "digital signature"],
            "signerName": "kubernetes.io/kube-apiserver-client-kubelet"}});
        cluster.create("certificatesigningrequests", request).await;
        let is_issued = |it: &Value| it["status"]["certificate"].is_string();
        cluster
            .wait_until("certificatesigningrequests//n1", |it| it.as_ref().is_ok_and(is_issued))
            .await;
        let actor = ActorName::new("controller/certificate-requests").unwrap();
        let InspectionReply::Inspect { report } =
            cluster.system.query(InspectionQuery::Inspect { actor }).await
        else {
            panic!("the controller's actor does not exist");
        };
        assert_eq!(report.row.restarts, 1);
    });
}
