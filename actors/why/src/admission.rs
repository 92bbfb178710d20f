//! Explains a request that admission rejected, from the API's error message. The messages are those of Kubernetes.

use kactor_json::Value;
use kactor_model::{Quantity, json, meta};

use crate::cluster::{ApiResourceType, Cluster};
use crate::finding::Finding;
use crate::object::{join_truncated, title};
use crate::service;

/// Substrings of error messages, each with the fix to suggest.
const FIXES: [(&str, &str); 8] = [
    (
        "violates PodSecurity",
        "Set the securityContext fields listed in the error, or change the namespace's label \
         pod-security.kubernetes.io/enforce.",
    ),
    (
        "error looking up service account",
        "Create the ServiceAccount, or correct serviceAccountName.",
    ),
    ("no PriorityClass with name", "Create the PriorityClass, or correct priorityClassName."),
    ("RuntimeClass", "Create the RuntimeClass, or correct runtimeClassName."),
    (
        " usage per ",
        "Change the requests and limits to fit the namespace's LimitRange; see `kubectl describe limitrange`.",
    ),
    (
        "denied the request",
        "Change the object to satisfy that webhook, or exempt it in the webhook's configuration.",
    ),
    (
        "ValidatingAdmissionPolicy",
        "Change the object to satisfy that policy, or exempt it in the policy's binding.",
    ),
    ("is being terminated", "Wait until the namespace is gone, and create it again."),
];

pub(crate) async fn explain_rejection(
    cluster: &Cluster<'_>,
    namespace: &str,
    error: &str,
) -> Finding {
    let error = error.strip_prefix("Error creating: ").unwrap_or(error).trim_end_matches('.');
    if let Some(webhook) = text_between(error, "failed calling webhook \"", "\"") {
        return explain_webhook(cluster, webhook, error).await;
    }
    // The start of the message only repeats the object's name, which is random for a controller's pods.
    let error = error.split_once(" is forbidden: ").map_or(error, |(_, cause)| cause);
    let cause = format!("The API rejected the request: {error}.");
    if let Some(quota) = text_between(error, "exceeded quota: ", ",") {
        let fix = format!(
            "Raise ResourceQuota {quota}, or request less, or delete other objects in the namespace."
        );
        return Finding::problem(cause, fix)
            .with_path_link(format!("resourcequota/{namespace}/{quota}"), "exceeded");
    }
    if let Some(quota) = text_between(error, "failed quota: ", ":") {
        let fix = "Set those requests and limits on every container, or create a LimitRange with defaults.";
        return Finding::problem(cause, fix).with_path_link(
            format!("resourcequota/{namespace}/{quota}"),
            "needs requests and limits",
        );
    }
    match FIXES.iter().find(|(part, _)| error.contains(part)) {
        Some((_, fix)) => Finding::problem(cause, *fix),
        None => Finding::problem_without_fix(cause),
    }
}

fn text_between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

async fn explain_webhook(cluster: &Cluster<'_>, name: &str, error: &str) -> Finding {
    let detail = error.rsplit_once(&format!("{name}\": ")).map_or(error, |(_, it)| it);
    let blocked = format!("The webhook {name} blocks requests because it cannot be called");
    for resource in [ApiResourceType::MUTATING_WEBHOOKS, ApiResourceType::VALIDATING_WEBHOOKS] {
        for configuration in &cluster.list(resource, "").await.unwrap_or_default() {
            let webhooks = json::list(configuration, "webhooks");
            let Some(webhook) = webhooks.iter().find(|it| it["name"] == name) else { continue };
            let removal = format!(
                "If the webhook is no longer needed, run `kubectl delete {} {}`.",
                meta::kind(configuration).to_lowercase(),
                meta::name(configuration)
            );
            let finding = match explain_webhook_service(cluster, webhook).await {
                Some(finding) => Finding {
                    cause: format!("{blocked}. {}", finding.cause),
                    fix: Some(format!(
                        "{} {removal}",
                        finding.fix.as_deref().unwrap_or("Repair it.")
                    )),
                    ..finding
                },
                None => Finding::problem(
                    format!("{blocked}: {detail}."),
                    format!("Check the webhook's server and caBundle. {removal}"),
                ),
            };
            return finding
                .with_link(configuration, format!("its webhook {name} cannot be called"));
        }
    }
    Finding::problem(
        format!("{blocked}: {detail}."),
        "Repair the webhook, or delete its configuration.",
    )
}

async fn explain_webhook_service(cluster: &Cluster<'_>, webhook: &Value) -> Option<Finding> {
    let reference = json::find(webhook, "clientConfig.service")?;
    let (namespace, name) = (json::text(reference, "namespace"), json::text(reference, "name"));
    let finding = service::explain_backend(cluster, namespace, name, &reference["port"]).await;
    finding.is_problem().then_some(finding)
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
        false => Finding::problem(
            format!("{} is exhausted for {}.", title(quota), join_truncated(exhausted)),
            "Raise the quota, or delete objects in the namespace.",
        ),
    }
}
