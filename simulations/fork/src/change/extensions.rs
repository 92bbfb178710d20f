//! Checks the servers that the API calls: admission webhooks, conversion webhooks and aggregated APIs.

use kactor_json::Value;
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};
use kactor_why::Confidence;
use kactor_why::object::path;

use super::certificates::pem_blocks;
use super::codes::{EXTENSION_FAILS, WEBHOOK_DEADLOCK};
use super::custom_resources::CRDS;
use super::report::{ChangeReport, Finding, Need};
use super::services::{SERVICES, describe_dead_backend};
use super::state::{ClusterObjects, Workload};

const API_SERVICES: &str = "/apiregistration.k8s.io/apiservices/";

/// A server whose failure fails requests.
struct Extension<'a> {
    object: &'a Value,
    /// `Null` for anything but an admission webhook.
    webhook: &'a Value,
    /// Has `service` or `url`, and `caBundle`.
    client: &'a Value,
    /// What its failure does.
    effect: String,
}

fn extensions(state: &ClusterObjects) -> Vec<Extension<'_>> {
    let mut all = Vec::new();
    for kind in ["mutating", "validating"] {
        for object in
            state.list(&format!("/admissionregistration.k8s.io/{kind}webhookconfigurations/"), "")
        {
            for webhook in
                json::list(object, "webhooks").iter().filter(|it| it["failurePolicy"] != "Ignore")
            {
                let effect = format!(
                    "The webhook {} rejects all requests that it matches",
                    json::text(webhook, "name")
                );
                all.push(Extension { object, webhook, client: &webhook["clientConfig"], effect });
            }
        }
    }
    let webhook = &Value::Null;
    for object in state.list(CRDS, "").filter(|it| {
        it["spec"]["conversion"]["strategy"] == "Webhook"
            && json::list(it, "spec.versions").len() > 1
    }) {
        let effect = "Requests that need its conversion webhook fail".to_owned();
        all.push(Extension {
            object,
            webhook,
            client: &object["spec"]["conversion"]["webhook"]["clientConfig"],
            effect,
        });
    }
    for object in state.list(API_SERVICES, "").filter(|it| it["spec"]["service"].is_object()) {
        all.push(Extension {
            object,
            webhook,
            client: &object["spec"],
            effect: "Requests for its API fail".to_owned(),
        });
    }
    all
}

/// Whether a webhook, even one whose failure is ignored, or an APIService names the Service.
pub(super) fn calls(state: &ClusterObjects, service: &Value) -> bool {
    let configurations = ["mutating", "validating"].into_iter().flat_map(|kind| {
        state.list(&format!("/admissionregistration.k8s.io/{kind}webhookconfigurations/"), "")
    });
    let webhooks = configurations.flat_map(|it| json::list(it, "webhooks"));
    let others = extensions(state).into_iter().map(|it| it.client);
    webhooks.map(|it| &it["clientConfig"]).chain(others).any(|it| {
        it["service"]["namespace"] == meta::namespace(service)
            && it["service"]["name"] == meta::name(service)
    })
}

fn intercepts(state: &ClusterObjects, webhook: &Value, workload: &Workload) -> bool {
    let namespace = state.get("//namespaces/", "", workload.namespace()).unwrap_or_default();
    let selects = |field: &str, object: &Value| {
        webhook[field].is_null()
            || LabelSelector::from_object(&webhook[field])
                .is_ok_and(|it| it.matches(meta::labels(object)))
    };
    let matches_pods = |rule: &Value| {
        rule["scope"] != "Cluster"
            && [("operations", "CREATE"), ("apiGroups", ""), ("resources", "pods")].iter().all(
                |(field, wanted)| {
                    json::list(rule, field)
                        .iter()
                        .any(|it| it == *wanted || it == "*" || it == "*/*")
                },
            )
    };
    json::list(webhook, "rules").iter().any(matches_pods)
        && json::list(webhook, "matchConditions").is_empty()
        && selects("namespaceSelector", namespace)
        && selects("objectSelector", &workload.pod)
}

pub(super) fn find_defects(state: &ClusterObjects, report: &mut ChangeReport) {
    for Extension { object, webhook, client, effect } in extensions(state) {
        let mut harm = |problem: &str, need: Option<Need>| {
            let finding =
                Finding::new(EXTENSION_FAILS, Confidence::Proved, format!("{effect}: {problem}."));
            report.add(&path(object), finding.needing(need));
        };
        // Charts have a blank placeholder until an injector writes the bundle.
        if !["", "Cg=="].contains(&json::text(client, "caBundle"))
            && pem_blocks(&client["caBundle"], "CERTIFICATE").is_empty()
        {
            harm("its caBundle has no PEM certificate", None);
        }
        let Some(it) = json::find(client, "service") else { continue };
        let (namespace, name) = (json::text(it, "namespace"), json::text(it, "name"));
        if let Some((problem, need)) = describe_dead_backend(state, (namespace, name), &it["port"])
        {
            harm(&problem, need);
        }
        let backends =
            state.get(SERVICES, namespace, name).map(|it| state.backends(it)).unwrap_or_default();
        if !backends.is_empty() && backends.iter().all(|it| intercepts(state, webhook, it)) {
            let message = format!(
                "The webhook {} must admit its own pods, so they cannot return once all are down. Exclude the namespace {namespace}.",
                json::text(webhook, "name")
            );
            report.proved(WEBHOOK_DEADLOCK, &path(object), message);
        }
    }
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    let known = extensions(before);
    for new in extensions(after) {
        let (subject, client) = (path(new.object), new.client);
        let old = known.iter().find(|it| it.effect == new.effect && path(it.object) == subject);
        let earlier = old.map(|it| it.client).unwrap_or_default();
        let [trusted, kept] =
            [earlier, client].map(|it| pem_blocks(&it["caBundle"], "CERTIFICATE"));
        let is_unverified = client["insecureSkipTLSVerify"] == true;
        let condition = if client["url"].is_string()
            && old.is_none_or(|it| it.client != client || it.webhook != new.webhook)
        {
            "its URL answers"
        } else if !is_unverified
            && trusted.iter().any(|old| !kept.iter().any(|it| it.contents == old.contents))
        {
            "its server's certificate fits the new caBundle"
        } else if !is_unverified && earlier["insecureSkipTLSVerify"] == true {
            "its server's certificate is trusted"
        } else if old.is_some() && earlier["service"] != client["service"] {
            "its new Service, port and path answer"
        } else {
            continue;
        };
        if !report.has(&subject, &[EXTENSION_FAILS]) {
            report.not_verified(&subject, format!("{}, unless {condition}.", new.effect));
        }
    }
    for old in before.list(API_SERVICES, "") {
        let it = &old["spec"]["service"];
        let service = (json::text(it, "namespace"), json::text(it, "name"));
        if describe_dead_backend(before, service, &it["port"]).is_none()
            && after.find(API_SERVICES, old).is_none_or(|it| it["spec"]["service"].is_null())
        {
            report.proved(
                EXTENSION_FAILS,
                &path(old),
                format!("Service {} no longer serves its API.", service.1),
            );
        }
    }
}
