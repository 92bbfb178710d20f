//! Checks that a workload's ServiceAccount keeps its RBAC permissions.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_why::object::join_truncated;

use super::report::{Category, ChangeReport};
use super::state::{ClusterObjects, Workload};

/// The most combinations of verb, group, resource and name that are checked for one changed rule.
const COMBINATIONS_MAX: usize = 10_000;

fn account(workload: &Workload) -> &str {
    json::opt_text(&workload.pod, "spec.serviceAccountName").unwrap_or("default")
}

/// Whether the next pod gets a token for the API. Its own setting overrides that of its ServiceAccount.
fn has_token(state: &ClusterObjects, workload: &Workload) -> bool {
    let account = state.get("//serviceaccounts/", workload.namespace(), account(workload));
    let settings = [&workload.pod["spec"], account.unwrap_or_default()];
    let volumes = json::list(&workload.pod, "spec.volumes").iter();
    settings.iter().find_map(|it| it["automountServiceAccountToken"].as_bool()).unwrap_or(true)
        || volumes.flat_map(|it| json::list(it, "projected.sources")).any(|it| {
            it["serviceAccountToken"].is_object() && it["serviceAccountToken"]["audience"].is_null()
        })
}

/// Returns the account's rules, each with the namespace that it applies in. That is empty for the whole cluster.
fn rules<'a>(state: &'a ClusterObjects, namespace: &str, name: &str) -> Vec<(&'a str, &'a Value)> {
    let prefix = |resource: &str| format!("/rbac.authorization.k8s.io/{resource}/");
    let bindings = state
        .list(&prefix("rolebindings"), "")
        .chain(state.list(&prefix("clusterrolebindings"), ""));
    let mut rules = Vec::new();
    for binding in bindings {
        let scope = meta::namespace(binding);
        let is_bound = json::list(binding, "subjects").iter().any(|it| {
            let subject = json::text(it, "name");
            match json::text(it, "kind") {
                "ServiceAccount" => {
                    subject == name && json::opt_text(it, "namespace").unwrap_or(scope) == namespace
                }
                "User" => subject == format!("system:serviceaccount:{namespace}:{name}"),
                _ => {
                    ["system:authenticated", "system:serviceaccounts"].contains(&subject)
                        || subject.strip_prefix("system:serviceaccounts:") == Some(namespace)
                }
            }
        });
        let role = match (json::text(binding, "roleRef.kind"), json::text(binding, "roleRef.name"))
        {
            _ if !is_bound => continue,
            ("Role", role) => state.get(&prefix("roles"), scope, role),
            (_, role) => state.get(&prefix("clusterroles"), "", role),
        };
        rules.extend(json::list(role.unwrap_or_default(), "rules").iter().map(|it| (scope, it)));
    }
    rules
}

/// Lost verbs, by a resource and its place, such as `pods in shop`.
type Losses<'a> = BTreeMap<String, BTreeSet<&'a str>>;

/// Adds the requests that `rule` allows in `scope` and none of `kept` does.
fn add_lost<'a>(scope: &str, rule: &'a Value, kept: &[(&str, &Value)], lost: &mut Losses<'a>) {
    let kept =
        Vec::from_iter(kept.iter().filter(|it| it.0.is_empty() || it.0 == scope).map(|it| it.1));
    if kept.contains(&rule) {
        return;
    }
    let lists = |rule: &Value, field: &str, wanted: &Value| {
        json::list(rule, field).iter().any(|it| it == wanted || it == "*")
    };
    let (names, mut n_checked) = (json::list(rule, "resourceNames"), 0);
    for group in json::list(rule, "apiGroups") {
        for resource in json::list(rule, "resources") {
            for verb in json::list(rule, "verbs") {
                n_checked += names.len().max(1);
                let candidates = kept.iter().filter(|it| {
                    lists(it, "apiGroups", group)
                        && lists(it, "resources", resource)
                        && lists(it, "verbs", verb)
                });
                let allowed = Vec::from_iter(candidates.map(|it| json::list(it, "resourceNames")));
                let is_kept = allowed.iter().any(|it| it.is_empty())
                    || (!names.is_empty()
                        && names.iter().all(|name| allowed.iter().any(|it| it.contains(name))));
                if !is_kept || n_checked > COMBINATIONS_MAX {
                    let place = if scope.is_empty() { "the cluster" } else { scope };
                    let target = format!("{} in {place}", resource.as_str().unwrap_or_default());
                    lost.entry(target).or_default().extend(verb.as_str());
                }
                if n_checked > COMBINATIONS_MAX {
                    return;
                }
            }
        }
    }
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    let mut losses = BTreeMap::new();
    for (old, new) in before.kept(after) {
        let (namespace, name) = (new.namespace(), account(new));
        let mut harm = |message: String| report.harm(Category::Broken, &new.path, message);
        let exists =
            |state: &ClusterObjects| state.get("//serviceaccounts/", namespace, name).is_some();
        if exists(before) && !exists(after) {
            harm(format!(
                "ServiceAccount {name} is deleted, so the tokens of its pods become invalid."
            ));
            continue;
        }
        let keeps_token = has_token(after, new);
        let loss =
            losses.entry((namespace, account(old), name, keeps_token)).or_insert_with(|| {
                // Every account has the rules of an unknown one, so few programs would miss those without a token.
                let kept =
                    if keeps_token { rules(after, namespace, name) } else { rules(after, "", "") };
                let mut lost = Losses::new();
                for (scope, rule) in rules(before, namespace, account(old)) {
                    add_lost(scope, rule, &kept, &mut lost);
                }
                join_truncated(
                    lost.into_iter().map(|(target, verbs)| {
                        format!("{} {target}", Vec::from_iter(verbs).join("/"))
                    }),
                )
            });
        if !loss.is_empty() && has_token(before, old) {
            let token = if keeps_token { "" } else { "get no token when they restart, and " };
            harm(format!("Its pods (ServiceAccount {name}) {token}lose the permission to {loss}."));
        }
    }
}
