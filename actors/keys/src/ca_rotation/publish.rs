//! Updates the API objects that hold copies of the cluster's CAs.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_api::internal_client::InternalClient;
use kactor_api::{Api, Resource, Status};
use kactor_json::{Value, json};
use kactor_objects::kinds::secret::SERVICE_ACCOUNT_TOKEN;
use kactor_pki::{CaSet, Pki};
use kactor_protocol::store::Key;

const PAGE_LEN: usize = 64;
/// How long one request updates token Secrets before it reports its progress.
const UPDATE_TIME_MAX: Duration = Duration::from_secs(2);

/// Updates the ConfigMaps in kube-system. The root CA controller then updates those of the other namespaces.
pub(super) async fn update_config_maps(api: &Api, pki: &Pki) -> Result<(), Status> {
    let (cas, root_ca) = (pki.client_cas(), pki.root_ca_pem());
    for (name, field, pem) in [
        ("kube-root-ca.crt", "ca.crt", &root_ca),
        ("extension-apiserver-authentication", "client-ca-file", &cas.client_ca),
        ("extension-apiserver-authentication", "requestheader-client-ca-file", &cas.front_proxy_ca),
    ] {
        let key = Key::new("", "configmaps", "kube-system", name).expect("the key is valid");
        let Some(stored) = api.store().get(&key) else { continue };
        let object: Value = serde_json::from_slice(&stored.value.body).unwrap_or_default();
        if object["data"][field] != *pem {
            patch_data(api, &key, json!({ field: pem })).await?;
        }
    }
    Ok(())
}

/// Updates `ca.crt` in the token Secrets that got it from this cluster. Returns whether all of them are up to date.
pub(super) async fn update_token_secrets(api: &Api, ca_set: &CaSet) -> Result<bool, Status> {
    let (bundle, stop_at) = (ca_set.trusted().concat(), api.env().monotonic() + UPDATE_TIME_MAX);
    let mut after: Option<Key> = None;
    loop {
        let page = api.store().range("//secrets/", after.as_ref(), PAGE_LEN, None);
        let items = page.map_err(|it| Status::internal(&it.to_string()))?.items;
        let Some(last) = items.last() else { return Ok(true) };
        after = Some(last.key.clone());
        for stored in &items {
            let body = api.decrypt_stored(stored).unwrap_or_default();
            let secret: Value = serde_json::from_slice(&body).unwrap_or_default();
            let ca = STANDARD.decode(secret["data"]["ca.crt"].as_str().unwrap_or_default());
            let ca = String::from_utf8(ca.unwrap_or_default()).unwrap_or_default();
            let is_outdated = ca != bundle && ca_set.predecessors().any(|it| ca.contains(it));
            if is_outdated && secret["type"] == SERVICE_ACCOUNT_TOKEN && secret["immutable"] != true
            {
                let data = json!({ "ca.crt": STANDARD.encode(&bundle) });
                if patch_data(api, &stored.key, data).await? && api.env().monotonic() >= stop_at {
                    return Ok(false);
                }
            }
        }
        tokio::task::yield_now().await;
    }
}

/// Returns whether the object was written. A rejection is only logged: an admission webhook must not be able to keep a
/// leaked CA from being revoked.
async fn patch_data(api: &Api, key: &Key, data: Value) -> Result<bool, Status> {
    let client =
        InternalClient { api: api.clone(), name: "kactor-ca-rotation", leader_epoch: None };
    let resource =
        Resource::new("", "v1", key.resource()).in_namespace(key.namespace()).named(key.name());
    match client.merge_patch(resource, json!({ "data": data })).await {
        Ok(()) => Ok(true),
        Err(status) if status.code == 503 => Err(status),
        Err(status) => {
            tracing::warn!(%key, %status, "failed to update the cluster CA bundle in an API object");
            Ok(false)
        }
    }
}
