//! Tests of the token authentication webhook: requests, caching and failures.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kactor_json::{Value, json};
use kactor_protocol::time::Deadline;
use parking_lot::Mutex;

use super::fixture::ApiFixture;
use crate::webhook_client::reviewer::{CONCURRENT_CALLS_MAX, PENDING_MAX};
use crate::{ApiOptions, ReviewVersion, TokenWebhook, WebhookEndpoint};

const URL: &str = "https://tokens.example.com/review";
const API_AUDIENCE: &str = "https://kubernetes.default.svc.cluster.local";
const LONG_TTL: Duration = Duration::from_secs(3600);

type ReceivedReviews = Arc<Mutex<Vec<Value>>>;

/// `reply` is called with the token and the number of earlier calls.
async fn fixture_with_webhook(
    ttl: Duration,
    reply: impl Fn(&str, usize) -> Option<Value> + Send + Sync + 'static,
) -> (ApiFixture, ReceivedReviews) {
    let (fixture, received) = (ApiFixture::new().await, ReceivedReviews::default());
    let endpoint = WebhookEndpoint { url: URL.to_owned(), ..WebhookEndpoint::default() };
    let token_webhook = Some(TokenWebhook::new(endpoint, ReviewVersion::V1beta1, ttl));
    let fixture = fixture.with_options(ApiOptions { token_webhook, ..ApiOptions::default() });
    let log = received.clone();
    let handler = move |review: &Value| {
        let mut log = log.lock();
        log.push(review.clone());
        reply(review["spec"]["token"].as_str().unwrap(), log.len() - 1).map(Ok)
    };
    fixture.egress.register(URL, Arc::new(handler));
    (fixture, received)
}

fn reply_by_token(token: &str, _: usize) -> Option<Value> {
    let jane = json!({"username": "jane", "uid": "7", "groups": ["dev"], "extra": {"a": ["b"]}});
    let status = match token {
        "jane" | "abcdef.0123456789abcdef" => json!({"authenticated": true, "user": jane}),
        "vault" => json!({"authenticated": true, "audiences": ["vault", "other"],
                          "user": {"username": "joe", "groups": null}}),
        "nameless" => json!({"authenticated": true}),
        "backend-error" => json!({"error": "LDAP is unavailable"}),
        "malformed" => json!({"authenticated": "true", "user": jane}),
        "other" => return Some(json!({"kind": "Pod", "status": {"authenticated": true}})),
        "forbidden" => return Some(json!({"kind": "Status", "code": 403})),
        _ => json!({"authenticated": false, "user": jane}),
    };
    Some(json!({"kind": "TokenReview", "status": status}))
}

async fn review(fixture: &ApiFixture, token: &str, audiences: &[&str]) -> Value {
    let body = json!({"spec": {"token": token, "audiences": audiences}});
    fixture.create("tokenreviews", body).await.unwrap()["status"].clone()
}

#[tokio::test]
async fn webhook_determines_user_and_audiences() {
    let (fixture, received) = fixture_with_webhook(LONG_TTL, reply_by_token).await;
    let user = json!({"username": "jane", "uid": "7", "extra": {"a": ["b"]},
                      "groups": ["dev", "system:authenticated"]});
    let jane = json!({"authenticated": true, "user": user, "audiences": [API_AUDIENCE]});
    assert_eq!(review(&fixture, "jane", &[]).await, jane);
    let sent = received.lock()[0].clone();
    assert_eq!(sent["apiVersion"], "authentication.k8s.io/v1beta1");
    assert_eq!(sent["spec"], json!({"token": "jane", "audiences": [API_AUDIENCE]}));
    assert_eq!(
        review(&fixture, "abcdef.0123456789abcdef", &[]).await,
        jane,
        "a token in the bootstrap format is also sent to the webhook"
    );
    assert_eq!(review(&fixture, "vault", &["x", "vault"]).await["audiences"], json!(["vault"]));

    let long = "x".repeat(17 << 10);
    for (token, audiences, expected) in [
        ("jane", &["vault"][..], "not for [\"vault\"]"),
        ("vault", &[], "the token is for [\"vault\", \"other\"]"),
        ("nobody", &[], "token webhook: the token was not authenticated"),
        ("zzzzzz.0123456789abcdef", &[], "not found in kube-system; token webhook: the"),
        ("nameless", &[], "has no username"),
        ("backend-error", &[], "LDAP is unavailable"),
        ("malformed", &[], "the response is not a valid TokenReview"),
        ("other", &[], "its kind is Pod"),
        (
            "forbidden",
            &[],
            "Post \"https://tokens.example.com/review\": the server responded with status 403",
        ),
        (&long, &[], "tokens larger than 16 KiB"),
    ] {
        let status = review(&fixture, token, audiences).await;
        assert_eq!(status["authenticated"], Value::Null);
        assert!(status["error"].as_str().unwrap().contains(expected), "{status}");
    }
}

#[tokio::test]
async fn caches_responses_but_not_errors() {
    for (ttl, token, n_calls) in [
        (LONG_TTL, "jane", 1),
        (LONG_TTL, "nobody", 1),
        (LONG_TTL, "backend-error", 3),
        (LONG_TTL, "forbidden", 3),
        (Duration::ZERO, "jane", 3),
    ] {
        let (fixture, received) = fixture_with_webhook(ttl, reply_by_token).await;
        for _ in 0..3 {
            review(&fixture, token, &[]).await;
        }
        assert_eq!(received.lock().len(), n_calls, "{token}");
    }
}

#[tokio::test]
async fn service_account_tokens_are_never_sent_to_webhook() {
    let (fixture, received) =
        fixture_with_webhook(LONG_TTL, |_, _| reply_by_token("jane", 0)).await;
    let token_request = json!({"spec": {"audiences": ["vault"]}});
    let issued = fixture.create("serviceaccounts/default/token", token_request).await.unwrap();
    let token = issued["status"]["token"].as_str().unwrap();
    assert_eq!(review(&fixture, token, &["vault"]).await["authenticated"], true);
    assert_eq!(review(&fixture, token, &[]).await["authenticated"], Value::Null);
    fixture.delete("serviceaccounts/default", json!({})).await.unwrap();
    assert_eq!(review(&fixture, token, &["vault"]).await["authenticated"], Value::Null);
    assert!(received.lock().is_empty());
}

#[tokio::test]
async fn concurrent_reviews_share_one_retry() {
    let (fixture, received) = fixture_with_webhook(LONG_TTL, |token, nth| match nth {
        0 => Some(json!({"kind": "Status", "code": 503})),
        _ => reply_by_token(token, nth),
    })
    .await;
    let statuses = join_all((0..20).map(|_| review(&fixture, "jane", &[]))).await;
    assert!(statuses.iter().all(|it| it["authenticated"] == true), "{statuses:?}");
    assert_eq!(received.lock().len(), 2);
}

#[tokio::test]
async fn bounds_pending_reviews_of_hanging_webhook() {
    let (fixture, received) = fixture_with_webhook(LONG_TTL, |_, _| None).await;
    let (env, audiences) = (fixture.api.env(), [API_AUDIENCE.to_owned()]);
    let tokens: Vec<String> = (0..=PENDING_MAX).map(|it| it.to_string()).collect();
    let past = Deadline::after(env.monotonic(), Duration::ZERO);
    let results =
        join_all(tokens.iter().map(|it| fixture.api.authenticate(it, &audiences, past))).await;
    let messages: Vec<String> = results.into_iter().map(|it| it.unwrap_err().to_string()).collect();
    assert_eq!(messages.iter().filter(|it| it.contains("request timed out")).count(), PENDING_MAX);
    assert_eq!(messages.iter().filter(|it| it.contains("too many reviews")).count(), 1);
    fixture.wait_until(|| received.lock().len() >= CONCURRENT_CALLS_MAX).await;
    assert_eq!(received.lock().len(), CONCURRENT_CALLS_MAX);
}
