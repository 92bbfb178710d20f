//! Key rotation: which key each Secret ends up with, writes that race with a rotation, and the stored format.

use kactor_json::json;
use kactor_protocol::store::{Key, Precondition, Propose, ProposeError, StoreValue, Write};

use super::fixture::ApiFixture;
use crate::{ApiOptions, RotatedKey, RotationPhase, RotationStep};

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
