//! Restricts the token audiences that a node may request to those in the pod's volumes or required by their CSI
//! drivers.
//!
//! Reference: Kubernetes plugin/pkg/admission/noderestriction `validateNodeServiceAccountAudience`.

use kactor_json::Value;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;

use super::classes;
use super::deps::AdmissionDeps;
use crate::authorize::attributes::Attributes;
use crate::field_masks::parse_without_managed_fields;
use crate::request::{Request, Resource};
use crate::store_reader::StoreReader;

/// The verb that allows other audiences. The resource is the audience, and the name is the service account.
const VERB: &str = "request-serviceaccounts-token-audience";

#[derive(Debug, thiserror::Error)]
pub(super) enum AudienceError {
    #[error("node may only request 0 or 1 audiences")]
    TooMany,
    #[error("{user} is not authorized to request tokens for audience {audience:?}")]
    NotAuthorized { user: String, audience: String },
}

/// Returns an error if the node may not request this audience for its pod.
pub(super) async fn check(
    deps: &AdmissionDeps,
    request: &Request,
    token_request: &Value,
) -> Result<(), AudienceError> {
    let audience = match json::list(token_request, "spec.audiences") {
        [] => "", // The API server's own audience.
        [one] => one.as_str().unwrap_or_default(),
        _ => return Err(AudienceError::TooMany),
    };
    let namespace = request.resource.namespace.as_deref().unwrap_or_default();
    let store = &deps.store;
    let pod = find(store, "pods", namespace, json::text(token_request, "spec.boundObjectRef.name"));
    if pod.is_some_and(|it| references_audience(store, namespace, &it, audience)) {
        return Ok(());
    }
    let (user, account) = (&request.caller.user, request.resource.name.as_deref());
    let resource = Resource::new("", "v1", audience).in_namespace(namespace);
    let resource = resource.named(account.unwrap_or_default());
    if deps
        .authorizer
        .authorize_with_webhooks(&Attributes::new(user, VERB, &resource), request.deadline)
        .await
        .is_allowed()
    {
        return Ok(());
    }
    Err(AudienceError::NotAuthorized { user: user.name.clone(), audience: audience.to_owned() })
}

fn references_audience(store: &StoreReader, namespace: &str, pod: &Value, audience: &str) -> bool {
    let has_audience = |it: &Value| json::text(it, "audience") == audience;
    let is_projected = |source: &Value| {
        let token = json::get(source, "serviceAccountToken");
        token.is_object() && has_audience(token)
    };
    json::list(pod, "spec.volumes").iter().any(|volume| {
        json::list(volume, "projected.sources").iter().any(is_projected)
            || csi_driver(store, namespace, pod, volume)
                .and_then(|it| {
                    classes::get_cluster_scoped(store, "storage.k8s.io", "csidrivers", &it)
                })
                .is_some_and(|it| json::list(&it, "spec.tokenRequests").iter().any(has_audience))
    })
}

/// Returns the CSI driver of an inline volume, or of the volume bound to its PVC.
fn csi_driver(store: &StoreReader, namespace: &str, pod: &Value, volume: &Value) -> Option<String> {
    let inline = json::text(volume, "csi.driver");
    if !inline.is_empty() {
        return Some(inline.to_owned());
    }
    let claim = match json::get(volume, "ephemeral").is_object() {
        true => format!("{}-{}", meta::name(pod), json::text(volume, "name")),
        false => json::text(volume, "persistentVolumeClaim.claimName").to_owned(),
    };
    let claim = find(store, "persistentvolumeclaims", namespace, &claim)?;
    let volume = find(store, "persistentvolumes", "", json::text(&claim, "spec.volumeName"))?;
    Some(json::text(&volume, "spec.csi.driver").to_owned())
}

fn find(store: &StoreReader, resource: &str, namespace: &str, name: &str) -> Option<Value> {
    let stored = store.get(&Key::new("", resource, namespace, name).ok()?)?;
    parse_without_managed_fields(&stored.value.body)
}
