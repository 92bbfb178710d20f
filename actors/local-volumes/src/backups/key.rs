//! The cluster's copy of the key of volume backups, in a Secret.

use std::path::Path;

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use kactor_api::Resource;
use kactor_api::internal_client::InternalClient;
use kactor_json::{Value, json};
use kactor_model::json;

use super::core;
use crate::settings::read_key;
use kactor_volume_model::records::{KEY_SECRET_NAME, KEY_SECRET_NAMESPACE};

const KEY_FIELD: &str = "password";

fn secrets() -> Resource {
    core("secrets").in_namespace(KEY_SECRET_NAMESPACE)
}

pub(super) async fn read(client: &InternalClient) -> anyhow::Result<Option<String>> {
    client.get(secrets().named(KEY_SECRET_NAME)).await?.as_ref().map(key_in).transpose()
}

pub fn key_in(secret: &Value) -> anyhow::Result<String> {
    let encoded = json::get(secret, "data")[KEY_FIELD].as_str().unwrap_or_default();
    let key = BASE64_STANDARD.decode(encoded).ok().and_then(|it| String::from_utf8(it).ok());
    let key = key.filter(|it| !it.is_empty());
    key.with_context(|| format!("the Secret {KEY_SECRET_NAME} has no valid {KEY_FIELD}"))
}

/// Stores the file's key unless the cluster has one. It never replaces a key, which existing backups need.
pub(super) async fn store(client: &InternalClient, file: &Path) -> anyhow::Result<()> {
    if read(client).await?.is_some() {
        return Ok(());
    }
    let encoded = BASE64_STANDARD.encode(read_key(file)?);
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": { "name": KEY_SECRET_NAME, "namespace": KEY_SECRET_NAMESPACE },
        "immutable": true,
        "data": { KEY_FIELD: encoded },
    });
    Ok(client.create(secrets(), secret).await?)
}
