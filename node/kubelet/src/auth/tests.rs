//! Authentication and authorization tests, with a fake control plane that counts its requests.

use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use futures::executor::block_on;
use http::{HeaderValue, Method};
use kactor_interfaces::NoResponseError;
use kactor_protocol::node::ApiReply;

use super::*;
use crate::route::required_permission;

/// Accepts the token `good` for `jane`, who may get nodes/metrics and create nodes/proxy.
#[derive(Default)]
struct FakeReviewer {
    n_requests: AtomicUsize,
    is_down: bool,
}

#[async_trait]
impl ControlPlaneClient for FakeReviewer {
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
        self.n_requests.fetch_add(1, Ordering::Relaxed);
        if self.is_down {
            return Err(NoResponseError { message: "no leader".to_owned() });
        }
        let review: Value = serde_json::from_slice(&call.body).unwrap();
        let spec = &review["spec"];
        let status = match call.target.resource.as_str() {
            "tokenreviews" if spec["token"] == "good" => json!({
                "authenticated": true,
                "user": { "username": "jane", "groups": ["dev"], "extra": { "k": ["v"] } },
            }),
            "tokenreviews" => json!({ "authenticated": false }),
            "subjectaccessreviews" => {
                let attributes = &spec["resourceAttributes"];
                assert_eq!(
                    (&attributes["resource"], &attributes["name"]),
                    (&json!("nodes"), &json!("n1"))
                );
                let is_request_for = |verb, subresource| {
                    attributes["verb"] == verb && attributes["subresource"] == subresource
                };
                let is_jane = spec["user"] == "jane" && spec["extra"]["k"] == json!(["v"]);
                let is_root = spec["groups"].as_array().unwrap().contains(&json!("system:masters"));
                json!({ "allowed": is_root || is_jane && (is_request_for("get", "metrics") || is_request_for("create", "proxy")) })
            }
            other => panic!("unexpected resource {other}"),
        };
        let body = json!({ "status": status }).to_string().into();
        Ok(ApiReply { code: 201, body })
    }
}

fn auth(reviewer: Arc<FakeReviewer>) -> KubeletAuth {
    KubeletAuth::new(Env::host(), "n1".to_owned(), reviewer)
}

fn token(text: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, HeaderValue::from_str(text).unwrap());
    headers
}

fn status_of(
    auth: &KubeletAuth,
    certificate: ClientCertificate,
    headers: &HeaderMap,
    path: &str,
) -> u16 {
    let permission = required_permission(&Method::GET, path);
    match block_on(auth.authorize(&KubeletPeer::Network(certificate), headers, &permission)) {
        Ok(()) => 200,
        Err(KubeletAuthError::Unauthorized(_)) => 401,
        Err(KubeletAuthError::Forbidden { .. }) => 403,
        Err(KubeletAuthError::ReviewFailed(_)) => 503,
    }
}

#[test]
fn returns_401_403_or_200() {
    let auth = auth(Arc::default());
    let none = || ClientCertificate::None;
    assert_eq!(status_of(&auth, none(), &HeaderMap::new(), "/metrics"), 401);
    assert_eq!(status_of(&auth, none(), &token("Bearer bad"), "/metrics"), 401);
    assert_eq!(status_of(&auth, none(), &token("Basic good"), "/metrics"), 401);
    assert_eq!(status_of(&auth, none(), &token("Bearer good"), "/stats/summary"), 403);
    assert_eq!(status_of(&auth, none(), &token("Bearer good"), "/metrics"), 200);
    assert_eq!(status_of(&auth, none(), &token("bearer good"), "/exec/a/b/c"), 200);
    assert_eq!(status_of(&auth, none(), &token("Bearer good"), "/containerLogs/a/b/c"), 403);
}

#[test]
fn authenticates_only_verified_certificates() {
    let auth = auth(Arc::default());
    let verified = |user: &str, group: &str| ClientCertificate::Verified {
        user: user.to_owned(),
        groups: vec![group.to_owned()],
    };
    let no_headers = HeaderMap::new();
    assert_eq!(status_of(&auth, verified("admin", "system:masters"), &no_headers, "/pods"), 200);
    assert_eq!(status_of(&auth, verified("joe", "dev"), &no_headers, "/pods"), 403);
    let invalid = ClientCertificate::Invalid("x509: expired".to_owned());
    assert_eq!(status_of(&auth, invalid, &no_headers, "/pods"), 401);
}

#[test]
fn caches_decisions_per_user_verb_and_subresource() {
    let reviewer = Arc::new(FakeReviewer::default());
    let auth = auth(reviewer.clone());
    for _ in 0..5 {
        assert_eq!(
            status_of(&auth, ClientCertificate::None, &token("Bearer good"), "/metrics"),
            200
        );
    }
    assert_eq!(
        reviewer.n_requests.load(Ordering::Relaxed),
        2,
        "one TokenReview and one SubjectAccessReview"
    );
    assert_eq!(status_of(&auth, ClientCertificate::None, &token("Bearer good"), "/pods"), 403);
    assert_eq!(reviewer.n_requests.load(Ordering::Relaxed), 4, "nodes/pods, then nodes/proxy");
}

#[test]
fn unreachable_control_plane_returns_503_and_is_not_cached() {
    let reviewer = Arc::new(FakeReviewer { is_down: true, ..FakeReviewer::default() });
    let auth = auth(reviewer.clone());
    for n in 1..3 {
        assert_eq!(
            status_of(&auth, ClientCertificate::None, &token("Bearer good"), "/metrics"),
            503
        );
        assert_eq!(reviewer.n_requests.load(Ordering::Relaxed), n);
    }
}
