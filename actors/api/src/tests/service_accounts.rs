//! Tests of mountable Secrets and token lifetimes of ServiceAccounts.

use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};

use super::fixture::{ApiFixture, pod};
use crate::{Operation, PatchType, User};

#[tokio::test]
async fn enforces_mountable_secrets() {
    let fixture = ApiFixture::new().await;
    let account = json!({
        "metadata": {"name": "strict", "annotations": {"kubernetes.io/enforce-mountable-secrets": "True"}},
        "secrets": [{"name": "listed"}],
        "imagePullSecrets": [{"name": "listed"}],
    });
    fixture.create("serviceaccounts", account).await.unwrap();
    let container =
        |field: &str, value: Value| json!([{"name": "c", "image": "x", field: [value]}]);
    for (secret, code) in [("other", Some(403)), ("listed", None)] {
        let variable =
            json!({"name": "V", "valueFrom": {"secretKeyRef": {"name": secret, "key": "k"}}});
        let source = json!({"secretRef": {"name": secret}});
        for (field, value) in [
            ("volumes", json!([{"name": "v", "secret": {"secretName": secret}}])),
            ("containers", container("env", variable.clone())),
            ("containers", container("envFrom", source.clone())),
            ("initContainers", container("env", variable)),
            ("imagePullSecrets", json!([{"name": secret}])),
        ] {
            for (account, code) in [("strict", code), ("default", None)] {
                let mut body = pod("a");
                body["metadata"] = json!({"generateName": "a-"});
                body["spec"]["serviceAccountName"] = json!(account);
                body["spec"][field] = value.clone();
                let created = fixture.create("pods", body).await;
                assert_eq!(created.err().map(|it| it.code), code, "{account} {value}");
            }
        }
        let mut body = pod(secret);
        body["spec"]["serviceAccountName"] = json!("strict");
        fixture.create("pods", body).await.unwrap();
        let patch = json!({"spec": {"ephemeralContainers": container("envFrom", source)}});
        let path = format!("pods/{secret}/ephemeralcontainers");
        let patched = fixture.patch(&path, PatchType::Strategic, patch).await;
        assert_eq!(patched.err().map(|it| it.code), code, "ephemeral {secret}");
    }
}

#[tokio::test]
async fn only_token_controller_populates_token_secret() {
    let fixture = ApiFixture::new().await;
    let secret = json!({
        "metadata": {"name": "t", "annotations": {"kubernetes.io/service-account.name": "default"}},
        "type": "kubernetes.io/service-account-token",
    });
    assert_eq!(fixture.create("secrets", secret.clone()).await.unwrap()["data"], Value::Null);
    let (controller, merge) =
        (User::controller("token-secrets-controller"), Operation::Patch(PatchType::Merge));
    let filled = fixture.send_as(&controller, merge, "secrets/t", Some(json!({}))).await.unwrap();
    assert!(filled["data"]["token"].is_string(), "{filled}");
    assert_eq!(fixture.update("secrets/t", secret).await.unwrap()["data"], Value::Null);
}

/// Stores the object with a `deletionTimestamp` this many seconds in the past.
async fn mark_deleted(fixture: &ApiFixture, key: &Key, seconds_ago: u64) {
    let (api, stored) = (&fixture.api, fixture.api.store().get(key).unwrap());
    let mut object = kactor_json::parse(&api.decrypt_stored(&stored).unwrap()).unwrap();
    let deleted_at = api.env().wall().minus(Duration::from_secs(seconds_ago));
    object["metadata"]["deletionTimestamp"] = json!(deleted_at.rfc3339());
    let plaintext = object.to_string().into_bytes();
    let (body, flags) = match stored.value.flags {
        0 => (plaintext.into(), 0),
        _ => api.keyring().encrypt(api.env(), key, &plaintext).unwrap(),
    };
    let value = StoreValue { body, flags, ..stored.value.clone() };
    let precondition = Precondition::Uid(stored.value.uid.clone());
    let writes = vec![Write::Put { key: key.clone(), precondition, value, expires_at: None }];
    let trace = kactor_protocol::ids::TraceId(7);
    let proposal = Propose { leader_epoch: None, guards: Vec::new(), writes, trace };
    api.store().propose(proposal, fixture.deadline()).await.unwrap();
}

#[tokio::test]
async fn token_expires_one_minute_after_bound_object_deletion() {
    let fixture = ApiFixture::new().await;
    fixture.create("pods", pod("a")).await.unwrap();
    fixture.create("secrets", json!({"metadata": {"name": "a"}})).await.unwrap();
    fixture.register_node("a").await;
    let bound = |kind: &str| json!({"apiVersion": "v1", "kind": kind, "name": "a"});
    for (reference, key) in [
        (bound("Pod"), "//pods/default/a"),
        (bound("Secret"), "//secrets/default/a"),
        (bound("Node"), "//nodes//a"),
        (Value::Null, "//serviceaccounts/default/default"),
    ] {
        let request = json!({"spec": {"boundObjectRef": reference}});
        let response = fixture.create("serviceaccounts/default/token", request).await.unwrap();
        let token = response["status"]["token"].as_str().unwrap();
        for (seconds_ago, is_valid) in [(0, true), (62, false)] {
            mark_deleted(&fixture, &Key::parse(key).unwrap(), seconds_ago).await;
            let verified = fixture.api.verify_token(token, &fixture.api.config().audiences);
            assert_eq!(verified.is_ok(), is_valid, "{key} {seconds_ago}");
        }
    }
}

#[tokio::test]
async fn default_pod_token_is_extended_to_one_year() {
    let fixture = ApiFixture::new().await;
    fixture.create("pods", pod("a")).await.unwrap();
    let pod_ref = json!({"apiVersion": "v1", "kind": "Pod", "name": "a"});
    for (seconds, reference, audiences, lifetime) in [
        (3607, &pod_ref, json!([]), 365 * 24 * 3600),
        (3600, &pod_ref, json!([]), 3600),
        (3607, &pod_ref, json!(["vault"]), 3607),
        (3607, &Value::Null, json!([]), 3607),
    ] {
        let spec = json!({"expirationSeconds": seconds, "boundObjectRef": reference, "audiences": audiences});
        let response =
            fixture.create("serviceaccounts/default/token", json!({"spec": spec})).await.unwrap();
        let (api, token) = (&fixture.api, response["status"]["token"].as_str().unwrap());
        let claims =
            api.tokens().unwrap().verify(token, &api.config().issuer, api.env().wall()).unwrap();
        assert_eq!(claims.exp, Some(claims.iat + lifetime), "{spec}");
        let expires_at = claims.iat + seconds;
        assert_eq!(
            claims.kubernetes.warnafter,
            (lifetime != seconds).then_some(expires_at),
            "{spec}"
        );
        let expiration = kactor_objects::meta::time(&response, "status.expirationTimestamp");
        assert_eq!(expiration.map(|it| it.seconds()), Some(expires_at), "{spec}");
    }
    let stale_uid = json!({"metadata": {"uid": "stale"}, "spec": {}});
    let result = fixture.create("serviceaccounts/default/token", stale_uid).await;
    assert_eq!(result.unwrap_err().code, 409);
}

#[tokio::test]
async fn pod_create_waits_for_default_service_account() {
    let fixture = ApiFixture::new().await;
    fixture.delete("serviceaccounts/default", json!({})).await.unwrap();
    let mut create = std::pin::pin!(fixture.create("pods", pod("early")));
    tokio::select! {
        biased;
        result = &mut create => panic!("the create did not wait: {result:?}"),
        () = fixture.api.env().sleep(Duration::from_millis(100)) => {}
    }
    fixture.create("serviceaccounts", json!({"metadata": {"name": "default"}})).await.unwrap();
    assert_eq!(create.await.unwrap()["spec"]["serviceAccountName"], "default");
}
