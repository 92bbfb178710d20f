//! Liveness checks for namespaces: default objects, ServiceAccount tokens, and deletion.
//!
//! The names of the checks are part of the simulator's output and cannot change. In them, "accounts" are
//! ServiceAccounts, and "authority" is the cluster's CA certificate.

use kactor_json::Value;
use kactor_objects::kinds::secret::SERVICE_ACCOUNT_TOKEN;
use kactor_objects::{json, meta};

use super::LivenessCheck;
use super::LivenessRule::{Live, Terminating};
use super::settled_cluster::SettledCluster;
use crate::cluster::ROOT_CA;

pub(super) const CHECKS: &[LivenessCheck] = &[
    LivenessCheck {
        name: "namespaces-have-accounts",
        invariant: "Each namespace has the ServiceAccount default.",
        rules: &[Live("/namespaces", check_default_service_account)],
    },
    LivenessCheck {
        name: "namespaces-have-authority",
        invariant: "Each namespace has the ConfigMap kube-root-ca.crt, with the cluster's CA.",
        rules: &[Live("/namespaces", check_root_ca)],
    },
    LivenessCheck {
        name: "tokens-follow-accounts",
        invariant: "A ServiceAccount's token Secret holds a token, and is deleted with the account.",
        rules: &[Live("/secrets", check_token_secret)],
    },
    LivenessCheck {
        name: "namespaces-emptied",
        invariant: "A deleted namespace's contents are deleted, pods first, and then it is finalized.",
        rules: &[Terminating("/namespaces", check_namespace_emptied)],
    },
];

fn check_default_service_account(
    cluster: &SettledCluster<'_>,
    namespace: &Value,
) -> Option<String> {
    let name = meta::name(namespace);
    let is_missing = cluster.get("/serviceaccounts", name, "default").is_none();
    (is_missing && !cluster.has_quota(name)).then(|| "has no ServiceAccount default".to_owned())
}

fn check_root_ca(cluster: &SettledCluster<'_>, namespace: &Value) -> Option<String> {
    let name = meta::name(namespace);
    let Some(config_map) = cluster.get("/configmaps", name, "kube-root-ca.crt") else {
        return (!cluster.has_quota(name)).then(|| "has no ConfigMap kube-root-ca.crt".to_owned());
    };
    let is_wrong =
        config_map["data"]["ca.crt"] != ROOT_CA && !json::is_true(config_map, "immutable");
    is_wrong.then(|| "has the wrong CA in kube-root-ca.crt".to_owned())
}

fn check_token_secret(cluster: &SettledCluster<'_>, secret: &Value) -> Option<String> {
    if secret["type"] != SERVICE_ACCOUNT_TOKEN {
        return None;
    }
    let name = meta::annotation(secret, "kubernetes.io/service-account.name")?;
    let uid = meta::annotation(secret, "kubernetes.io/service-account.uid").unwrap_or_default();
    let account = cluster.get("/serviceaccounts", meta::namespace(secret), name);
    if account.is_none_or(|it| !["", meta::uid(it)].contains(&uid)) {
        return Some(format!("outlives its ServiceAccount {name}"));
    }
    let lacks_token =
        json::text(secret, "data.token").is_empty() && !json::is_true(secret, "immutable");
    lacks_token.then(|| "holds no token".to_owned())
}

fn check_namespace_emptied(cluster: &SettledCluster<'_>, namespace: &Value) -> Option<String> {
    let mut contents = cluster.namespace_contents(meta::name(namespace));
    if contents.is_empty() {
        let has_finalizer =
            json::list(namespace, "spec.finalizers").iter().any(|it| it == "kubernetes");
        return has_finalizer.then(|| "is empty and still has the finalizer kubernetes".to_owned());
    }
    if contents.iter().any(|it| it.0.resource() == "pods") {
        contents.retain(|it| it.0.resource() == "pods");
    }
    let (key, _) = contents.into_iter().find(|it| !meta::is_terminating(&it.1))?;
    Some(format!("was deleted, and {key} was not"))
}
