//! What is owed to a namespace: what every pod of it needs, tokens that follow their accounts, and its end.

use kactor_objects::kinds::secret::SERVICE_ACCOUNT_TOKEN;
use kactor_objects::{meta, tree};
use serde_json::Value;

use super::Duty;
use super::Rule::{Ending, Living};
use super::settled::Settled;
use crate::cluster::ROOT_CA;

pub(super) const DUTIES: &[Duty] = &[
    Duty {
        name: "namespaces-have-accounts",
        promise: "Each namespace has the ServiceAccount default.",
        rules: &[Living("/namespaces", account)],
    },
    Duty {
        name: "namespaces-have-authority",
        promise: "Each namespace has the ConfigMap kube-root-ca.crt, with the cluster's authority.",
        rules: &[Living("/namespaces", authority)],
    },
    Duty {
        name: "tokens-follow-accounts",
        promise: "A ServiceAccount's token Secret holds a token, and goes with the account.",
        rules: &[Living("/secrets", token)],
    },
    Duty {
        name: "namespaces-emptied",
        promise: "What a deleted namespace holds is deleted, pods first, and then it is let go.",
        rules: &[Ending("/namespaces", emptied)],
    },
];

fn account(cluster: &Settled<'_>, namespace: &Value) -> Option<String> {
    let name = meta::name(namespace);
    let is_missing = cluster.get("/serviceaccounts", name, "default").is_none();
    (is_missing && !cluster.has_quota(name)).then(|| "has no ServiceAccount default".to_owned())
}

fn authority(cluster: &Settled<'_>, namespace: &Value) -> Option<String> {
    let name = meta::name(namespace);
    let Some(map) = cluster.get("/configmaps", name, "kube-root-ca.crt") else {
        return (!cluster.has_quota(name)).then(|| "has no ConfigMap kube-root-ca.crt".to_owned());
    };
    let is_wrong = map["data"]["ca.crt"] != ROOT_CA && !tree::is_true(map, "immutable");
    is_wrong.then(|| "has another authority in kube-root-ca.crt".to_owned())
}

fn token(cluster: &Settled<'_>, secret: &Value) -> Option<String> {
    if secret["type"] != SERVICE_ACCOUNT_TOKEN {
        return None;
    }
    let name = meta::annotation(secret, "kubernetes.io/service-account.name")?;
    let uid = meta::annotation(secret, "kubernetes.io/service-account.uid").unwrap_or_default();
    let account = cluster.get("/serviceaccounts", meta::namespace(secret), name);
    if account.is_none_or(|it| !["", meta::uid(it)].contains(&uid)) {
        return Some(format!("outlives its ServiceAccount {name}"));
    }
    let lacks = tree::text(secret, "data.token").is_empty() && !tree::is_true(secret, "immutable");
    lacks.then(|| "holds no token".to_owned())
}

fn emptied(cluster: &Settled<'_>, namespace: &Value) -> Option<String> {
    let mut contents = cluster.contents(meta::name(namespace));
    if contents.is_empty() {
        let is_held = tree::list(namespace, "spec.finalizers").iter().any(|it| it == "kubernetes");
        return is_held.then(|| "is empty and keeps the finalizer kubernetes".to_owned());
    }
    if contents.iter().any(|it| it.0.resource() == "pods") {
        contents.retain(|it| it.0.resource() == "pods");
    }
    let (key, _) = contents.into_iter().find(|it| !meta::is_terminating(&it.1))?;
    Some(format!("was deleted, and {key} was not"))
}
