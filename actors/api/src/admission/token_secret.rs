//! Populates Secrets of type `kubernetes.io/service-account-token` when the token controller writes them.
//!
//! Only the API server can sign tokens, so the controller's patch acts as the token request. Other writes are not
//! populated, because the response would reveal the token to a user who may not read the Secret. The token never
//! expires, but it becomes invalid when the Secret or the ServiceAccount is deleted. Reference: Kubernetes
//! pkg/controller/serviceaccount/tokens_controller.go.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::Value;
use kactor_model::well_known::{SERVICE_ACCOUNT_NAME_ANNOTATION, SERVICE_ACCOUNT_UID_ANNOTATION};
use kactor_objects::kinds::secret::SERVICE_ACCOUNT_TOKEN;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;

use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::request::DryRun;
use crate::token::{BoundObjectRef, KubernetesClaims};

const CONTROLLER: &str = "system:serviceaccount:kube-system:token-secrets-controller";

pub(super) struct TokenSecret;

impl AdmissionPlugin for TokenSecret {
    fn complete(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        let is_controller = admission.request.caller.user.name == CONTROLLER;
        if is_controller && admission.is_kind("", "Secret") {
            populate(admission, new)
        } else {
            Ok(())
        }
    }
}

/// Fills in the missing data of a token Secret, if its ServiceAccount exists.
fn populate(admission: &AdmissionContext<'_>, secret: &mut Value) -> Result<(), Status> {
    if json::text(secret, "type") != SERVICE_ACCOUNT_TOKEN || meta::is_terminating(secret) {
        return Ok(());
    }
    let deps = admission.deps;
    let namespace = admission.request.resource.namespace.clone().unwrap_or_default();
    let name =
        meta::annotation(secret, SERVICE_ACCOUNT_NAME_ANNOTATION).unwrap_or_default().to_owned();
    let get_stored = |resource: &str, namespace: &str, name: &str| {
        deps.store.get(&Key::new("", resource, namespace, name).ok()?)
    };
    let Some(account) = get_stored("serviceaccounts", &namespace, &name) else {
        return Ok(()); // The token-secrets controller will retry or delete the Secret.
    };
    let uid = account.value.uid.to_string();
    if meta::annotation(secret, SERVICE_ACCOUNT_UID_ANNOTATION)
        .is_some_and(|it| !it.is_empty() && it != uid)
    {
        return Ok(()); // The Secret belongs to an earlier ServiceAccount of the same name.
    }
    let annotations = json::ensure_object(json::entry_mut(secret, "metadata.annotations"));
    annotations.insert(SERVICE_ACCOUNT_UID_ANNOTATION.to_owned(), uid.clone().into());
    if json::is_true(secret, "immutable") {
        return Ok(());
    }
    let lacks_key =
        |secret: &Value, key: &str| json::text(json::get(secret, "data"), key).is_empty();
    let put = |secret: &mut Value, key: &str, value: &str| {
        let data = json::ensure_object(json::entry_mut(secret, "data"));
        data.insert(key.to_owned(), STANDARD.encode(value).into());
    };
    if secret.pointer("/data/ca.crt").and_then(Value::as_str).is_none_or(str::is_empty)
        // Fall back to the root CA ConfigMap in kube-system, because a new namespace may not have its own copy yet.
        && let Some(root_ca) = [&namespace, "kube-system"]
            .into_iter()
            .find_map(|it| get_stored("configmaps", it, "kube-root-ca.crt"))
    {
        let config_map = kactor_json::parse(&root_ca.value.body).unwrap_or_default();
        if let Some(ca_certificate) = config_map.pointer("/data/ca.crt").and_then(Value::as_str) {
            put(secret, "ca.crt", ca_certificate);
        }
    }
    if lacks_key(secret, "namespace") {
        put(secret, "namespace", &namespace);
    }
    // A dry run gets no token: if the Secret already exists, the returned token would be valid although it was never
    // stored.
    if lacks_key(secret, "token") && admission.request.options.dry_run == DryRun::No {
        let claims = KubernetesClaims {
            namespace: namespace.clone(),
            secret: Some(BoundObjectRef {
                name: meta::name(secret).to_owned(),
                uid: meta::uid(secret).to_owned(),
            }),
            serviceaccount: BoundObjectRef { name, uid },
            ..KubernetesClaims::default()
        };
        let token = deps.tokens.issue_non_expiring_token(claims)?;
        put(secret, "token", &token);
    }
    Ok(())
}
