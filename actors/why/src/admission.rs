//! Explains a request that admission rejected, from the API's error message. The messages are those of Kubernetes.

use kactor_json::Value;
use kactor_model::{Quantity, json};

use crate::cluster::{ApiResourceType, Cluster};
use crate::code;
use crate::finding::Finding;
use crate::fix::Fix;
use crate::missing;
use crate::object::{join_truncated, stub, title};
use crate::service;

const WEBHOOKS_MAX: usize = 8;
const LIMIT_RANGES: ApiResourceType = ApiResourceType::new("v1", "limitranges");

/// Errors about a missing object: the text before its name, its kind and API version, and the field that names it.
const MISSING: [(&str, &str, &str, &str); 3] = [
    (": serviceaccount ", "ServiceAccount", "v1", "serviceAccountName"),
    ("no PriorityClass with name ", "PriorityClass", "scheduling.k8s.io/v1", "priorityClassName"),
    ("pod rejected: RuntimeClass ", "RuntimeClass", "node.k8s.io/v1", "runtimeClassName"),
];

pub(crate) async fn explain_rejection(
    cluster: &Cluster<'_>,
    namespace: &str,
    error: &str,
) -> Finding {
    let error = error.strip_prefix("Error creating: ").unwrap_or(error).trim_end_matches('.');
    if let Some(webhook) = text_between(error, "failed calling webhook \"", "\"") {
        return explain_failed_call(cluster, webhook, error).await;
    }
    // The start of the message only repeats the object's name, which is random for a controller's pods.
    let error = error.split_once(" is forbidden: ").map_or(error, |(_, cause)| cause);
    let cause = format!("The API rejected the request: {error}.");
    let quota =
        |start, end| Some(stub("v1", "ResourceQuota", namespace, text_between(error, start, end)?));
    if let Some(quota) = quota("exceeded quota: ", ",") {
        let fix = Fix::kubectl("Request less, or raise the quota with", "edit", &quota, "");
        let finding = code::QUOTA_EXCEEDED.proved(cause).with_fix(fix);
        return finding.with_stub(&quota, "exceeded");
    }
    if let Some(quota) = quota("failed quota: ", ":") {
        let fix = "Set that under resources on each container that the error names (it may be under \
                   initContainers), or create a LimitRange with defaults.";
        let finding = code::QUOTA_NEEDS_RESOURCES.proved(cause).with_fix(fix);
        return finding.with_stub(&quota, "needs requests and limits");
    }
    if error.contains("violates PodSecurity") {
        let fix = "Change the securityContext or the other fields as the error says. If the pod needs these \
                   rights, lower the namespace's label pod-security.kubernetes.io/enforce.";
        let finding = code::POD_SECURITY.proved(cause).with_fix(fix);
        return finding.with_stub(&stub("v1", "Namespace", "", namespace), "enforces Pod Security");
    }
    // A LimitRange sets bounds, and its default limit may be below a request.
    let is_bound = error.contains(" usage per ") || error.contains(" ratio per ");
    let is_above_limit =
        error.contains("less than or equal") && error.contains("resources.requests");
    if is_bound || is_above_limit {
        let ranges = cluster.all(LIMIT_RANGES, namespace).await;
        if is_bound || !ranges.is_empty() {
            let names = join_truncated(ranges.iter().map(title));
            let fix = format!(
                "Set both requests and limits, within the bounds of the namespace: [{names}]."
            );
            let finding = code::LIMIT_RANGE.proved(cause).with_fix(fix);
            return ranges
                .iter()
                .take(1)
                .fold(finding, |it, range| it.with_link(range, "sets bounds"));
        }
    }
    for (start, kind, version, field) in MISSING {
        let Some(name) = text_between(error, start, " ") else { continue };
        let scope = if kind == "ServiceAccount" { namespace } else { "" };
        let object = stub(version, kind, scope, name.trim_matches('"'));
        let this = title(&object);
        if cluster.resolve(&object).await.found().is_some() {
            return code::IN_PROGRESS.waiting(format!("{this} was missing, but exists now."));
        }
        let finding =
            code::NOT_FOUND.proved(format!("{this}, which {field} names, does not exist."));
        return missing::advise(cluster, &object, field, finding).await.with_evidence(cause);
    }
    code::REJECTED.proved(cause)
}

fn text_between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

async fn explain_failed_call(cluster: &Cluster<'_>, name: &str, error: &str) -> Finding {
    let detail = error.rsplit_once(&format!("{name}\": ")).map_or(error, |(_, it)| it);
    let reported = code::WEBHOOK_DOWN.proved(format!("The API reports: {detail}.")).with_fix(
        "Check that its server runs, and serves HTTPS at the address in clientConfig with a certificate for that \
         name from the CA in caBundle.",
    );
    for plural in ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"] {
        let resource = ApiResourceType::new("admissionregistration.k8s.io/v1", plural);
        for configuration in &cluster.all(resource, "").await {
            let webhooks = json::list(configuration, "webhooks");
            let Some(webhook) = webhooks.iter().find(|it| it["name"] == name) else { continue };
            let finding = explain_webhook_service(cluster, webhook).await.unwrap_or(reported);
            return blame_webhook(configuration, webhook, finding);
        }
    }
    reported.after(&format!("The webhook {name} blocks requests because it cannot be called."))
}

fn blame_webhook(configuration: &Value, webhook: &Value, finding: Finding) -> Finding {
    let name = json::text(webhook, "name");
    let effect =
        if webhook["failurePolicy"] == "Ignore" { "is skipped" } else { "blocks requests" };
    let removal = Fix::kubectl("If it is no longer needed, run", "delete", configuration, "");
    finding
        .after(&format!("The webhook {name} {effect} because it cannot be called."))
        .and_fix(removal)
        .with_link(configuration, format!("its webhook {name} cannot be called"))
}

async fn explain_webhook_service(cluster: &Cluster<'_>, webhook: &Value) -> Option<Finding> {
    service::explain_backend(cluster, json::get(webhook, "clientConfig.service")).await
}

/// Explains a webhook configuration by the Services that it calls.
pub(crate) async fn explain_configuration(cluster: &Cluster<'_>, configuration: &Value) -> Finding {
    for webhook in json::list(configuration, "webhooks").iter().take(WEBHOOKS_MAX) {
        if let Some(finding) = explain_webhook_service(cluster, webhook).await {
            return blame_webhook(configuration, webhook, finding);
        }
    }
    code::NOT_CHECKED.unknown(format!(
        "No problem was found with the Services of {}. Its webhooks were not called.",
        title(configuration)
    ))
}

pub(crate) fn explain_quota(quota: &Value) -> Finding {
    let quantity = |it: &Value| it.as_str()?.parse::<Quantity>().ok();
    let exhausted: Vec<String> = json::entries(quota, "status.hard")
        .filter_map(|(name, hard)| {
            let used = &quota["status"]["used"][name];
            (quantity(used)? >= quantity(hard)?)
                .then(|| format!("{name} ({} of {})", json::text(used, ""), json::text(hard, "")))
        })
        .collect();
    match exhausted.is_empty() {
        true => Finding::healthy(format!("{} is not exhausted.", title(quota))),
        false => code::QUOTA_FULL
            .note(format!("{} is exhausted for {}.", title(quota), join_truncated(exhausted)))
            .with_fix("Raise the quota, or delete objects in the namespace."),
    }
}
