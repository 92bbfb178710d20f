//! Upstream's `ServiceAccount` and `DefaultTolerationSeconds` admission plugins, as pure functions on pods.
//!
//! The API server runs them after defaulting and before validation. External inputs (the service account, a generated
//! suffix) are passed in.

use std::sync::LazyLock;

use kactor_json::{Value, json};
use kactor_model::well_known;
pub use kactor_model::well_known::MIRROR_POD_ANNOTATION as MIRROR_POD;

use crate::json;
use crate::meta;

const TOKEN_MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// One hour and seven seconds. This value identifies injected tokens, whose lifetime the issuer may extend.
const TOKEN_EXPIRATION_SECONDS: i64 = 3607;
const TOLERATION_SECONDS: i64 = 300;
pub const DEFAULT_SERVICE_ACCOUNT: &str = "default";
/// The ConfigMap that publishes the cluster CA in each namespace.
pub const ROOT_CA_CONFIG_MAP: &str = "kube-root-ca.crt";

/// The name of the pod's service account. The account must exist before `inject_service_account` is called.
pub fn service_account_of(pod: &Value) -> &str {
    match json::text(pod, "spec.serviceAccountName") {
        "" => DEFAULT_SERVICE_ACCOUNT,
        name => name,
    }
}

/// Sets the service account name, mounts its token into each container that has no mount at that path, and copies its
/// image pull secrets. `suffix` (5 characters) is the suffix of the volume name. Mirror pods are not modified.
pub fn inject_service_account(pod: &mut Value, account: &Value, suffix: &str) {
    if meta::annotation(pod, MIRROR_POD).is_some() {
        return;
    }
    let name = service_account_of(pod).to_owned();
    json::set(pod, "spec.serviceAccountName", name.as_str());
    json::set(pod, "spec.serviceAccount", name);
    if should_automount_token(pod, account) {
        mount_token(pod, suffix);
    }
    let secrets = json::list(account, "imagePullSecrets");
    if json::list(pod, "spec.imagePullSecrets").is_empty() && !secrets.is_empty() {
        json::set(pod, "spec.imagePullSecrets", secrets.to_vec());
    }
}

/// The pod's setting takes precedence over the service account's.
fn should_automount_token(pod: &Value, account: &Value) -> bool {
    json::get(pod, "spec.automountServiceAccountToken")
        .as_bool()
        .or_else(|| json::get(account, "automountServiceAccountToken").as_bool())
        .unwrap_or(true)
}

fn mount_token(pod: &mut Value, suffix: &str) {
    // A copy of a pod that already has an injected volume reuses that volume.
    let existing = json::list(pod, "spec.volumes")
        .iter()
        .map(|it| json::text(it, "name"))
        .find(|it| it.starts_with("kube-api-access-"));
    let (volume, is_new) = match existing {
        Some(name) => (name.to_owned(), false),
        None => (format!("kube-api-access-{suffix}"), true),
    };
    let mount = json!({"name": volume, "mountPath": TOKEN_MOUNT_PATH, "readOnly": true});
    let mut n_mounted = 0;
    for list in ["spec.initContainers", "spec.containers"] {
        for container in json::each_mut(pod, list) {
            let mounts = json::list(container, "volumeMounts");
            if mounts.iter().any(|it| json::text(it, "mountPath") == TOKEN_MOUNT_PATH) {
                continue;
            }
            let mut mounts = mounts.to_vec();
            mounts.push(mount.clone());
            json::set(container, "volumeMounts", mounts);
            n_mounted += 1;
        }
    }
    if is_new && n_mounted > 0 {
        let mut volumes = json::list(pod, "spec.volumes").to_vec();
        volumes.push(token_volume(&volume));
        json::set(pod, "spec.volumes", volumes);
    }
}

fn token_volume(name: &str) -> Value {
    static SOURCE: LazyLock<Value> = LazyLock::new(|| {
        json!({
            "defaultMode": 0o644,
            "sources": [
                {"serviceAccountToken": {"expirationSeconds": TOKEN_EXPIRATION_SECONDS, "path": "token"}},
                {"configMap": {"name": ROOT_CA_CONFIG_MAP, "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
                {"downwardAPI": {"items": [
                    {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}},
                ]}},
            ],
        })
    });
    json!({"name": name, "projected": *SOURCE})
}

/// Adds five-minute tolerations for the not-ready and unreachable taints, unless the pod already tolerates them.
pub fn add_default_tolerations(pod: &mut Value) {
    for key in [well_known::NOT_READY_TAINT, well_known::UNREACHABLE_TAINT] {
        let tolerated = json::list(pod, "spec.tolerations").iter().any(|it| {
            let effect = json::text(it, "effect");
            let covers_key = matches!(json::text(it, "key"), "") || json::text(it, "key") == key;
            covers_key && matches!(effect, "" | "NoExecute")
        });
        if !tolerated {
            let mut tolerations = json::list(pod, "spec.tolerations").to_vec();
            tolerations.push(json!({
                "key": key,
                "operator": "Exists",
                "effect": "NoExecute",
                "tolerationSeconds": TOLERATION_SECONDS,
            }));
            json::set(pod, "spec.tolerations", tolerations);
        }
    }
}

#[cfg(test)]
mod tests;
