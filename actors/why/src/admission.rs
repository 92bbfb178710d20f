//! Explains a request that admission rejected, from the API's error message. The messages are those of Kubernetes.

use kactor_json::Value;
use kactor_model::{Quantity, json, meta};

use crate::cluster::{ApiResourceType, Cluster};
use crate::code;
use crate::finding::Finding;
use crate::near_miss::closest;
use crate::object::{join_truncated, shell_word, title};
use crate::service;

const LIMIT_RANGES: ApiResourceType = ApiResourceType::new("v1", "limitranges");

/// Substrings of error messages, each with the fix to suggest.
const FIXES: [(&str, &str); 3] = [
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

/// Errors about a missing object: the text before its name, its kind and API version, and the field that names it.
const MISSING: [(&str, &str, &str, &str); 3] = [
    (": serviceaccount ", "ServiceAccount", "v1", "serviceAccountName"),
    ("no PriorityClass with name ", "PriorityClass", "scheduling.k8s.io/v1", "priorityClassName"),
    ("pod rejected: RuntimeClass ", "RuntimeClass", "node.k8s.io/v1", "runtimeClassName"),
];

/// Pod Security violations, each with the change that removes it.
const SECURITY_FIXES: [(&str, &str); 10] = [
    (
        "allowPrivilegeEscalation",
        "set securityContext.allowPrivilegeEscalation: false on each container",
    ),
    (
        "unrestricted capabilities",
        "set securityContext.capabilities: {drop: [ALL]} on each container",
    ),
    (
        "non-default capabilities",
        "remove the listed capabilities from securityContext.capabilities.add",
    ),
    (
        "runAsNonRoot",
        "set securityContext.runAsNonRoot: true, with a non-zero runAsUser if the image runs as root",
    ),
    ("runAsUser=0", "set securityContext.runAsUser to a non-zero ID"),
    ("seccompProfile", "set securityContext.seccompProfile: {type: RuntimeDefault}"),
    ("privileged (", "remove securityContext.privileged"),
    ("host namespaces", "remove hostNetwork, hostPID and hostIPC"),
    ("hostPath", "replace the hostPath volumes"),
    ("hostPort", "remove the hostPorts"),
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
        let mut fix = quota_advice(namespace, quota, error);
        if error.contains("cpu=") || error.contains("memory=") {
            let ranges = cluster.list(LIMIT_RANGES, namespace).await.unwrap_or_default();
            let default = ranges.iter().find_map(|range| {
                Some((
                    range,
                    json::list(range, "spec.limits").iter().find(|it| it["default"].is_object())?,
                ))
            });
            if let Some((range, limit)) = default {
                fix += &format!(
                    " A container without its own resources counts with the defaults of {}: {}.",
                    title(range),
                    limit["default"]
                );
            }
        }
        return code::QUOTA_EXCEEDED
            .proved(cause)
            .with_fix(fix)
            .with_path_link(format!("resourcequota/{namespace}/{quota}"), "exceeded");
    }
    if let Some(quota) = text_between(error, "failed quota: ", ":") {
        let needed = error.split_once("must specify ").map_or("", |it| it.1).split("; ");
        let needed = join_truncated(needed.filter_map(|it| it.split(' ').next()));
        let fix = format!(
            "ResourceQuota {quota} requires {needed}. Set that under resources on each container that the error \
             names (it may be under initContainers), or create a LimitRange with defaults."
        );
        return code::QUOTA_NEEDS_RESOURCES.proved(cause).with_fix(fix).with_path_link(
            format!("resourcequota/{namespace}/{quota}"),
            "needs requests and limits",
        );
    }
    if error.contains("violates PodSecurity") {
        let changes: Vec<&str> =
            SECURITY_FIXES.iter().filter(|it| error.contains(it.0)).map(|it| it.1).collect();
        let changes = if changes.is_empty() {
            "change the securityContext or the other fields that the error lists".to_owned()
        } else {
            changes.join("; ")
        };
        let fix = format!(
            "In the pod's spec, {changes}. If the pod needs these rights, lower the label \
             pod-security.kubernetes.io/enforce of the namespace {namespace}."
        );
        return code::POD_SECURITY
            .proved(cause)
            .with_fix(fix)
            .with_path_link(format!("namespace/{namespace}"), "enforces Pod Security");
    }
    if error.contains(" usage per ") || error.contains(" ratio per ") {
        let ranges = cluster.list(LIMIT_RANGES, namespace).await.unwrap_or_default();
        let names = join_truncated(ranges.iter().map(meta::name));
        let fix = format!(
            "Set the requests and limits within those bounds, or change the LimitRange {names} of the namespace {namespace}."
        );
        let finding = code::LIMIT_RANGE.proved(cause).with_fix(fix);
        return ranges
            .iter()
            .take(1)
            .fold(finding, |finding, it| finding.with_link(it, "bounds requests and limits"));
    }
    if error.contains("must be less than or equal to") && error.contains("resources.requests") {
        let ranges = cluster.list(LIMIT_RANGES, namespace).await.unwrap_or_default();
        let has_default =
            |it: &&Value| json::list(it, "spec.limits").iter().any(|it| it["default"].is_object());
        if let Some(range) = ranges.iter().find(has_default) {
            let cause = format!(
                "{cause} A container without a limit gets the default of {}.",
                title(range)
            );
            return code::LIMIT_RANGE
                .proved(cause)
                .with_fix("Set a limit that is at least the request, or lower the request.")
                .with_link(range, "sets a default limit");
        }
    }
    for (start, kind, version, field) in MISSING {
        let Some(name) = text_between(error, start, " ").map(|it| it.trim_matches('"')) else {
            continue;
        };
        let (plural, scope) = match kind {
            "ServiceAccount" => ("serviceaccounts".to_owned(), namespace),
            _ => (format!("{}es", kind.to_lowercase()), ""),
        };
        let existing =
            cluster.list(ApiResourceType::new(version, &plural), scope).await.unwrap_or_default();
        if existing.iter().any(|it| meta::name(it) == name) {
            return code::IN_PROGRESS.waiting(format!(
                "{kind} {name} was missing at the last attempt, but exists now. A controller retries after a delay."
            ));
        }
        let create = match kind {
            "ServiceAccount" => format!(
                " with `kubectl create serviceaccount {} -n {}`",
                shell_word(name),
                shell_word(namespace)
            ),
            "PriorityClass" => {
                format!(" with `kubectl create priorityclass {} --value=1000`", shell_word(name))
            }
            _ => " with a handler that the nodes have".to_owned(),
        };
        let fix = match closest(name, existing.iter().map(meta::name)) {
            Some(similar) => {
                format!("Set {field} to {similar}, which exists, or create the {kind}{create}.")
            }
            None => format!("Create the {kind}{create}, or correct or remove {field}."),
        };
        return code::NOT_FOUND
            .proved(format!("{kind} {name}, which {field} names, does not exist."))
            .with_fix(fix)
            .with_evidence(cause)
            .with_path_link(
                [&kind.to_lowercase(), scope, name].join("/").replace("//", "/"),
                "does not exist",
            );
    }
    match FIXES.iter().find(|(part, _)| error.contains(part)) {
        Some((_, fix)) => code::REJECTED.proved(cause).with_fix(*fix),
        None => code::REJECTED.proved(cause),
    }
}

/// Computes the quota that the request needs, from `requested: a=1,b=2, used: a=3,b=4, limited: …`.
fn quota_advice(namespace: &str, quota: &str, error: &str) -> String {
    let amounts = |start, end| {
        text_between(error, start, end)
            .unwrap_or_default()
            .split(',')
            .filter_map(|it| it.split_once('='))
    };
    let mut hard = kactor_json::Map::new();
    for ((name, requested), (_, used)) in
        amounts("requested: ", ", used").zip(amounts("used: ", ", limited"))
    {
        if let (Ok(requested), Ok(used)) = (requested.parse::<Quantity>(), used.parse::<Quantity>())
        {
            hard.insert(name.to_owned(), used.plus(requested).to_string().into());
        }
    }
    let patch = kactor_json::json!({ "spec": { "hard": Value::Object(hard) } }).to_string();
    format!(
        "Request less, delete other objects in the namespace, or raise ResourceQuota {quota}. This makes room for one \
         more, and further replicas need more: `kubectl patch resourcequota {} -n {} -p {}`.",
        shell_word(quota),
        shell_word(namespace),
        shell_word(&patch)
    )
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
                None => code::WEBHOOK_DOWN.proved(format!("{blocked}: {detail}.")).with_fix(match detail.contains("certificate") {
                        true => format!(
                            "Set clientConfig.caBundle to the CA that signed the server's certificate, which must be valid for the webhook's host name. {removal}"
                        ),
                        false => format!(
                            "Check that the webhook's server runs, and serves HTTPS at the address in clientConfig. {removal}"
                        ),
                    }),
            };
            return finding
                .with_link(configuration, format!("its webhook {name} cannot be called"));
        }
    }
    code::WEBHOOK_DOWN
        .proved(format!("{blocked}: {detail}."))
        .with_fix("Repair the webhook, or delete its configuration.")
}

async fn explain_webhook_service(cluster: &Cluster<'_>, webhook: &Value) -> Option<Finding> {
    let reference = json::find(webhook, "clientConfig.service")?;
    let (namespace, name) = (json::text(reference, "namespace"), json::text(reference, "name"));
    let finding = service::explain_backend(cluster, namespace, name, &reference["port"]).await;
    finding.is_problem().then_some(finding)
}

/// Explains a webhook configuration by the Services that it calls.
pub(crate) async fn explain_configuration(cluster: &Cluster<'_>, configuration: &Value) -> Finding {
    const WEBHOOKS_MAX: usize = 8;
    for webhook in json::list(configuration, "webhooks").iter().take(WEBHOOKS_MAX) {
        if let Some(finding) = explain_webhook_service(cluster, webhook).await {
            let effect =
                if webhook["failurePolicy"] == "Ignore" { "is skipped" } else { "blocks requests" };
            let cause = format!(
                "The webhook {} {effect} because it cannot be called. {}",
                json::text(webhook, "name"),
                finding.cause
            );
            let removal = format!(
                "kubectl delete {} {}",
                meta::kind(configuration).to_lowercase(),
                shell_word(meta::name(configuration))
            );
            let fix = format!(
                "{} If the webhook is no longer needed, run `{removal}`.",
                finding.fix.as_deref().unwrap_or("Repair it.")
            );
            return Finding { cause, ..finding }
                .with_fix(fix)
                .with_link(configuration, "cannot be called");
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
