//! Key rotation: which key each Secret ends up with, writes that race with a rotation, and the stored format.

use kactor_json::json;
use kactor_protocol::store::{Key, Precondition, Propose, ProposeError, StoreValue, Write};

use super::fixture::ApiFixture;
use crate::{
    ApiOptions, IGNORE_READ_ERROR_OPTION, KeyTrust, RotatedKey, RotationPhase, RotationStep,
    UndecryptableSecrets,
};

fn options(wrapping_key: u8) -> ApiOptions {
    ApiOptions { keyring_key: Some([wrapping_key; 32]), ..ApiOptions::default() }
}

fn secret_key(name: &str) -> Key {
    Key::new("", "secrets", "default", name).unwrap()
}

async fn create_secret(fixture: &ApiFixture, name: &str, n_bytes: usize) {
    let secret = json!({"metadata": {"name": name}, "stringData": {"value": "x".repeat(n_bytes)}});
    fixture.create("secrets", secret).await.unwrap();
}

async fn step(fixture: &ApiFixture, step: RotationStep) -> RotationPhase {
    fixture.api.rotate_key(step, fixture.deadline()).await.unwrap().phase
}

async fn rotate(fixture: &ApiFixture, key: RotatedKey) {
    step(fixture, RotationStep::Start(key)).await;
    while step(fixture, RotationStep::Continue(key)).await != RotationPhase::Complete {}
}

#[tokio::test]
async fn every_secret_gets_the_new_key_and_ids_wrap_around() {
    let fixture = ApiFixture::new().await.with_options(options(1));
    let names: Vec<String> = (0..150).map(|it| format!("s{it}")).collect();
    for (index, name) in names.iter().enumerate() {
        create_secret(&fixture, name, if index < 4 { 1 << 20 } else { 1 }).await;
    }
    let before = fixture.get("secrets/s0").await.unwrap();
    step(&fixture, RotationStep::Start(RotatedKey::Secrets)).await;
    assert_eq!(fixture.api.unfinished_rotations().unwrap(), [RotatedKey::Secrets]);
    assert_eq!(fixture.get("secrets/s0").await.unwrap(), before, "the old key still decrypts");

    let fixture = fixture.with_options(options(1));
    rotate(&fixture, RotatedKey::Secrets).await;
    for name in &names {
        assert_eq!(fixture.api.store().get(&secret_key(name)).unwrap().value.flags, 2, "{name}");
    }
    assert!(fixture.get("secrets/s0").await.unwrap()["data"] == before["data"]);

    let fixture = ApiFixture::new().await.with_options(options(1));
    create_secret(&fixture, "a", 1).await;
    for _ in 0..255 {
        rotate(&fixture, RotatedKey::Secrets).await;
    }
    assert_eq!(fixture.api.store().get(&secret_key("a")).unwrap().value.flags, 1);
    assert_eq!(fixture.get("secrets/a").await.unwrap()["data"]["value"], "eA==");
}

#[tokio::test]
async fn write_with_replaced_key_cannot_commit() {
    let fixture = ApiFixture::new().await.with_options(options(1));
    let (api, key) = (&fixture.api, secret_key("slow"));
    let (body, flags) = api.keyring().encrypt(api.env(), &key, b"{}").unwrap();
    let value = StoreValue { storage_version: 1, flags, uid: "u".into(), body };
    let write = Write::Put { key, precondition: Precondition::Absent, value, expires_at: None };
    let guard = api.keyring().guard_for(std::slice::from_ref(&write)).unwrap();
    rotate(&fixture, RotatedKey::Secrets).await;
    assert!(api.keyring().guard_for(std::slice::from_ref(&write)).is_err());
    let proposal = Propose { guards: guard.into_iter().collect(), ..Propose::single_write(write) };
    let result = api.store().propose(proposal, fixture.deadline()).await;
    assert!(matches!(result, Err(ProposeError::GuardFailed { .. })), "{result:?}");
}

#[tokio::test]
async fn wrong_wrapping_key_does_not_fall_back_to_initial_keys() {
    let fixture = ApiFixture::new().await.with_options(options(1));
    rotate(&fixture, RotatedKey::Token).await;
    let fixture = fixture.with_options(options(2));
    assert!(fixture.api.tokens().is_err());
    let secret = json!({"metadata": {"name": "a"}});
    let status = fixture.create("secrets", secret).await.unwrap_err();
    assert!(status.message.contains("pki/ca.key"), "{status}");
}

#[tokio::test]
async fn reads_keyring_record_in_format_1() {
    let fixture = ApiFixture::new().await.with_options(options(1));
    let key = Key::new("kactor.internal", "cluster", "", "keyring").unwrap();
    let body = include_bytes!("keyring.1.bin").as_slice().into();
    let value = StoreValue { storage_version: 1, flags: 1, uid: "u".into(), body };
    let write = Write::Put { key, precondition: Precondition::Absent, value, expires_at: None };
    fixture.api.store().propose(Propose::single_write(write), fixture.deadline()).await.unwrap();
    let keys = fixture.api.keyring().current().unwrap();
    assert_eq!((keys.secrets_key_id(), keys.record.secrets_keys[0].secret), (2, [2; 32]));
    assert_eq!(keys.record.token_key_since.seconds(), 9);
    assert_eq!(
        fixture.api.unfinished_rotations().unwrap(),
        [RotatedKey::Secrets, RotatedKey::Token]
    );
}

async fn store_undecryptable(fixture: &ApiFixture, name: &str) {
    let value =
        StoreValue { storage_version: 1, flags: 1, uid: "u".into(), body: vec![7; 64].into() };
    let (key, precondition) = (secret_key(name), Precondition::Absent);
    let write = Write::Put { key, precondition, value, expires_at: None };
    fixture.api.store().propose(Propose::single_write(write), fixture.deadline()).await.unwrap();
}

#[tokio::test]
async fn undecryptable_secret_is_found_skipped_by_rotations_and_deleted_on_request() {
    let fixture = ApiFixture::new().await.with_options(options(1));
    let mut undecryptable = UndecryptableSecrets::default();
    assert!(undecryptable.refresh(&fixture.api).is_empty() && !fixture.api.decrypts_no_secret());
    store_undecryptable(&fixture, "bad").await;
    assert!(fixture.api.decrypts_no_secret());
    create_secret(&fixture, "good", 1).await;
    assert!(!fixture.api.decrypts_no_secret());
    rotate(&fixture, RotatedKey::Secrets).await;
    rotate(&fixture, RotatedKey::Token).await;
    assert_eq!(Vec::from_iter(undecryptable.refresh(&fixture.api)), [&secret_key("bad")]);

    let ignoring = json!({ IGNORE_READ_ERROR_OPTION: true });
    for (path, options, code) in [
        ("secrets/bad", json!({}), Some(500)),
        ("secrets/bad", json!({ IGNORE_READ_ERROR_OPTION: "true" }), Some(400)),
        (
            "secrets/bad",
            json!({ IGNORE_READ_ERROR_OPTION: true, "gracePeriodSeconds": 0 }),
            Some(422),
        ),
        ("secrets/bad", json!({ IGNORE_READ_ERROR_OPTION: true, "dryRun": ["All"] }), None),
        ("secrets/good", ignoring.clone(), Some(422)),
        ("secrets/bad", ignoring.clone(), None),
        ("secrets/bad", ignoring, Some(404)),
    ] {
        let result = fixture.delete(path, options.clone()).await;
        assert_eq!(result.err().map(|it| it.code), code, "{path} {options}");
    }
    assert!(undecryptable.refresh(&fixture.api).is_empty());
}

#[tokio::test]
async fn failed_list_names_a_bounded_number_of_unreadable_objects() {
    let fixture = ApiFixture::new().await;
    create_secret(&fixture, "good", 1).await;
    for (indexes, n_causes, last_reason) in
        [(0..2, 2, "UnexpectedServerResponse"), (2..110, 101, "FieldValueTooMany")]
    {
        for index in indexes {
            store_undecryptable(&fixture, &format!("bad-{index:03}")).await;
        }
        let status = fixture.list("secrets", |_| {}).await.unwrap_err();
        assert_eq!((status.code, status.reason.as_str()), (500, "StorageReadError"));
        assert!(status.message.contains("bad-000"), "{status}");
        let causes = status.details.unwrap().causes;
        assert!(causes[1].field.ends_with("default/bad-001"), "{causes:?}");
        assert_eq!((causes.len(), causes[n_causes - 1].reason.as_str()), (n_causes, last_reason));
    }
}

#[tokio::test]
async fn unsafe_delete_needs_its_own_verb() {
    let fixture = ApiFixture::new().await;
    store_undecryptable(&fixture, "bad").await;
    for (user, verbs, code) in [
        ("editor", json!(["delete"]), Some(403)),
        ("repairer", json!(["delete", "unsafe-delete-ignore-read-errors"]), None),
    ] {
        let rules = json!([{"apiGroups": [""], "resources": ["secrets"], "verbs": verbs}]);
        fixture.grant(user, rules).await;
        let body = Some(json!({ IGNORE_READ_ERROR_OPTION: true }));
        let user = crate::User::authenticated(user, &[]);
        let result = fixture.send_as(&user, crate::Operation::Delete, "secrets/bad", body).await;
        assert_eq!(result.err().map(|it| it.code), code, "{verbs}");
    }
}

#[tokio::test]
async fn keys_are_used_only_as_far_as_they_are_trusted() {
    let fixture = ApiFixture::new().await.with_options(options(1));
    for (trust, has_token_keys, code) in [
        (KeyTrust::Unverified, false, Some(503)),
        (KeyTrust::SecretsKeyInDoubt, true, Some(503)),
        (KeyTrust::Trusted, true, None),
    ] {
        fixture.api.set_key_trust(trust);
        assert_eq!(fixture.api.tokens().is_ok(), has_token_keys, "{trust:?}");
        let created = fixture.create("secrets", json!({"metadata": {"name": "a"}})).await;
        assert_eq!(created.err().map(|it| it.code), code, "{trust:?}");
        let start = RotationStep::Start(RotatedKey::Secrets);
        let started = fixture.api.rotate_key(start, fixture.deadline()).await;
        assert_eq!(started.err().map(|it| it.code), code, "{trust:?}");
    }
}

#[tokio::test]
async fn empty_patch_rewrites_only_a_secret_with_an_old_key() {
    let fixture = ApiFixture::new().await.with_options(options(1));
    create_secret(&fixture, "a", 1).await;
    let stored = || fixture.api.store().get(&secret_key("a")).unwrap();
    let created = stored().modified;
    let merge = crate::request::PatchType::Merge;
    fixture.patch("secrets/a", merge, json!({})).await.unwrap();
    assert_eq!(stored().modified, created);
    step(&fixture, RotationStep::Start(RotatedKey::Secrets)).await;
    fixture.patch("secrets/a", merge, json!({})).await.unwrap();
    assert_eq!(stored().value.flags, 2);
}
