//! Explains why an Ingress or a Gateway lacks a certificate that it asked for, from the Events of the ACME controller.

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;

use crate::cluster::Cluster;
use crate::code;
use crate::finding::Finding;
use crate::object::{message, stub, title};

const REASONS: [&str; 6] = [
    "CertificateOrdered",
    "CertificateIssued",
    "CertificateFailed",
    "CertificateDelayed",
    "CertificateRefused",
    "CertManagerMissing",
];
const ANNOTATIONS: [&str; 4] = [
    "kactor.dev/acme",
    "kubernetes.io/tls-acme",
    "cert-manager.io/cluster-issuer",
    "cert-manager.io/issuer",
];
/// Maximum number of Secrets to examine.
const SECRETS_MAX: usize = 16;

/// When the object's spec or annotations last changed.
pub(crate) fn last_edit(object: &Value) -> Option<Timestamp> {
    let edits = json::list(object, "metadata.managedFields").iter();
    edits.filter(|it| it["subresource"].is_null()).filter_map(|it| json::time(it, "time")).max()
}

/// Returns the namespace and name of each Secret.
fn secrets(object: &Value) -> Vec<(&str, &str)> {
    let own = meta::namespace(object);
    let tls = json::list(object, "spec.tls").iter();
    let mut secrets: Vec<(&str, &str)> =
        tls.map(|it| (own, json::text(it, "secretName"))).collect();
    for listener in json::list(object, "spec.listeners") {
        let reference = json::list(listener, "tls.certificateRefs").first();
        secrets
            .extend(reference.map(|it| {
                (json::opt_text(it, "namespace").unwrap_or(own), json::text(it, "name"))
            }));
    }
    secrets.retain(|it| !it.1.is_empty());
    secrets.truncate(SECRETS_MAX);
    secrets
}

/// Returns `None` if the object asks for no certificate, or if no Event reports a problem.
pub(crate) async fn explain(cluster: &Cluster<'_>, object: &Value) -> Option<Finding> {
    if ANNOTATIONS.iter().all(|it| meta::annotation(object, it).is_none()) {
        return None;
    }
    let mut events = cluster.events(object).await;
    events.retain(|it| REASONS.contains(&json::text(it, "reason")));
    let (subject, mut waiting) = (title(object), None);
    for (namespace, name) in secrets(object) {
        let is_missing = cluster.resolve(&stub("v1", "Secret", namespace, name)).await.is_missing();
        let Some(event) = current_event(&events, object, name, is_missing) else { continue };
        let cause =
            format!("{subject} does not get a certificate that it asks for: {}.", message(event));
        match json::text(event, "reason") {
            "CertificateIssued" => {}
            "CertificateOrdered" if !is_missing => {}
            "CertificateOrdered" => {
                waiting = Some(code::IN_PROGRESS.waiting(format!(
                    "{subject} waits for the CA to issue the certificate for Secret {name}."
                )));
            }
            "CertificateDelayed" => waiting = Some(code::IN_PROGRESS.waiting(cause)),
            "CertificateFailed" => {
                return Some(code::CERTIFICATE_ORDER.proved(cause).with_fix("If the CA could not validate a name, point it at the cluster and open port 80. kactor retries \
                     by itself; to retry now, remove the annotation that asks for the certificate and add it again."));
            }
            _ => return Some(code::CERTIFICATE_ORDER.proved(cause)),
        }
    }
    waiting
}

/// Whether a warning is about a Secret that has got its certificate in one of the `newer` Events.
pub(crate) fn is_resolved(object: &Value, warning: &Value, newer: &[Value]) -> bool {
    let text = message(warning);
    json::text(warning, "reason").contains("Certificate")
        && secrets(object).into_iter().any(|(namespace, name)| {
            let mention = format!("secret {name:?}");
            let is_issue =
                |it: &Value| it["reason"] == "CertificateIssued" && message(it).contains(&mention);
            (text.contains(&mention) || text.contains(&format!("Secret {namespace}/{name} ")))
                && newer.iter().any(is_issue)
        })
}

/// Returns the Event that describes the Secret's state. `events` has the newest first.
fn current_event<'a>(
    events: &'a [Value],
    object: &Value,
    secret: &str,
    is_missing: bool,
) -> Option<&'a Value> {
    let mention = format!("secret {secret:?}");
    let is_about_secret =
        |it: &&Value| message(it).contains(&mention) || !message(it).contains("secret \"");
    let event = events.iter().find(is_about_secret)?;
    // No Event ends a refusal, but an edit may have.
    let is_refusal =
        matches!(json::text(event, "reason"), "CertificateRefused" | "CertManagerMissing");
    let is_outdated =
        is_refusal && !is_missing && json::time(event, "lastTimestamp") < last_edit(object);
    (!is_outdated).then_some(event)
}
