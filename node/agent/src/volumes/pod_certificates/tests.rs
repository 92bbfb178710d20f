//! Tests of renewal against an API that comes and goes.

use std::sync::Arc;

use async_trait::async_trait;
use kactor_interfaces::{ControlPlaneClient, NoResponseError};
use kactor_protocol::node::{ApiReply, ApiVerb, CallApi};
use kactor_protocol::time::Timestamp;
use kactor_runtime::env::HostRuntime;
use parking_lot::Mutex;

use super::*;
use crate::pod_actions::tests::test_dependencies;

#[derive(Clone, Copy, PartialEq, Eq)]
enum ApiState {
    Unreachable,
    /// The request exists and has no answer.
    Pending,
    Deleted,
}

struct FakeApi {
    state: Mutex<ApiState>,
    /// The PKCS#10 request of each PodCertificateRequest that was created.
    created: Mutex<Vec<String>>,
}

#[async_trait]
impl ControlPlaneClient for FakeApi {
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
        let state = *self.state.lock();
        let body = match (state, call.verb) {
            (ApiState::Unreachable, _) => {
                return Err(NoResponseError { message: "connection refused".to_owned() });
            }
            (ApiState::Pending, ApiVerb::List) => r#"{"items":[{}]}"#,
            (_, ApiVerb::Create) => {
                let request = kactor_json::parse(&call.body).unwrap();
                let stub = json::text(&request, "spec.stubPKCS10Request").to_owned();
                self.created.lock().push(stub);
                r#"{"metadata":{"name":"req-1"}}"#
            }
            _ => "{}",
        };
        Ok(ApiReply { code: 200, body: body.into() })
    }
}

#[test]
fn renewal_keeps_the_files_and_resumes_after_an_outage() {
    let runtime = HostRuntime::start();
    let api =
        Arc::new(FakeApi { state: Mutex::new(ApiState::Unreachable), created: Mutex::default() });
    let ctx = test_dependencies(&runtime, api.clone()).volume_context();
    let pod = br#"{"metadata":{"name":"web","namespace":"d","uid":"u"},"spec":{"containers":[]}}"#;
    let pod = kactor_pod::spec::parse(pod).unwrap();
    let source = PodCertificateSource {
        key_type: "ED25519".to_owned(),
        credential_bundle_path: "both".to_owned(),
        ..PodCertificateSource::default()
    };
    let due = Credential {
        key: "key".to_owned(),
        chain: "chain".to_owned(),
        refresh_at: Timestamp::EPOCH,
        not_after: Timestamp::EPOCH,
        has_reported_overdue: false,
        has_reported_expiry: false,
    };
    let mut state = CertificateState { current: Some(due), ..CertificateState::default() };
    let work = async {
        for (api_state, n_created) in [
            (ApiState::Unreachable, 0),
            (ApiState::Pending, 1),
            // An outage is not mistaken for a deleted request.
            (ApiState::Unreachable, 1),
            (ApiState::Pending, 1),
            (ApiState::Deleted, 2),
        ] {
            *api.state.lock() = api_state;
            let progress = state.advance(&ctx, &pod, &source).await;
            assert_eq!(progress.is_err(), api_state == ApiState::Unreachable);
            assert_eq!(state.files(&source, progress).unwrap()["both"], "keychain");
            assert_eq!(api.created.lock().len(), n_created);
        }
    };
    runtime.block_on(work).unwrap();
    let created = api.created.lock();
    assert!(!created[0].is_empty());
    assert_eq!(created[0], created[1], "the key outlives its request");
}
