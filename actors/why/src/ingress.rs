//! Explains Ingresses and Gateway API routes: their controller, backends and certificates.

use kactor_json::Value;
use kactor_model::well_known::{
    DEFAULT_INGRESS_CLASS_ANNOTATION, INGRESS_CLASS_ANNOTATION, INGRESS_CONTROLLER,
};
use kactor_model::{json, meta};

use crate::certificates::{self, last_edit};
use crate::cluster::{ApiResourceType, Cluster};
use crate::finding::{Finding, HealthVerdict};
use crate::object::{join_truncated, message, title};
use crate::{conditions, service};

/// An Ingress has no conditions, so the built-in controller reports a refusal as an Event with one of these reasons.
const REFUSAL_REASONS: [&str; 8] = [
    "HostConflict",
    "ForbiddenTarget",
    "NotServed",
    "TooLarge",
    "Quarantined",
    "ExternalName",
    "HostEndpoint",
    "ServiceEndpoint",
];
/// Maximum number of backends, and of certificates, to examine.
const REFERENCES_MAX: usize = 16;

#[derive(PartialEq)]
struct BackendRef<'a> {
    namespace: &'a str,
    service: &'a str,
    port: &'a Value,
}

pub(crate) async fn explain(cluster: &Cluster<'_>, ingress: &Value) -> Finding {
    let (subject, namespace) = (title(ingress), meta::namespace(ingress));
    let has_address = !json::list(ingress, "status.loadBalancer.ingress").is_empty();
    if !has_address && let Some(finding) = explain_class(cluster, ingress).await {
        return finding.with_link(ingress, "no controller serves it");
    }
    let paths =
        json::list(ingress, "spec.rules").iter().flat_map(|it| json::list(it, "http.paths"));
    let backends = paths.map(|it| &it["backend"]).chain([&ingress["spec"]["defaultBackend"]]);
    let backends = backends.filter_map(|it| {
        let port = json::find(it, "service.port.number");
        let port = port.unwrap_or_else(|| json::get(it, "service.port.name"));
        Some(BackendRef { namespace, service: json::opt_text(it, "service.name")?, port })
    });
    if let Some(finding) = explain_backends(cluster, ingress, backends.collect()).await {
        return finding;
    }
    if let Some(finding) = certificates::explain(cluster, ingress).await {
        return finding;
    }
    let secrets = json::list(ingress, "spec.tls").iter().take(REFERENCES_MAX);
    for name in secrets.filter_map(|it| json::opt_text(it, "secretName")).collect::<Vec<_>>() {
        if cluster.get(ApiResourceType::SECRETS, namespace, name).await.is_missing() {
            return Finding::problem(
                format!("Secret {name} does not exist, so {subject} has no certificate."),
                "Create it with `kubectl create secret tls`. If cert-manager issues it, ask `kactor why` about the Certificate.",
            )
            .with_path_link(format!("secret/{namespace}/{name}"), "does not exist")
            .with_link(ingress, "has no certificate");
        }
    }
    if let Some(event) = cluster.last_event(ingress, &REFUSAL_REASONS).await
        && json::time(&event, "lastTimestamp") >= last_edit(ingress)
    {
        let time = json::text(&event, "lastTimestamp");
        return Finding::problem(
            format!("At {time} the controller refused to serve {subject}: {}.", message(&event)),
            "Fix the reported problem. If it was in another object, it may already be fixed.",
        );
    }
    if has_address {
        return Finding::healthy(format!("{subject} has an address, and its backends are ready."));
    }
    match cluster.last_warning(ingress).await {
        Some(event) => {
            Finding::problem_without_fix(format!("{subject} has no address: {}.", message(&event)))
        }
        None => Finding::waiting(format!("{subject} has no address yet."))
            .with_fix("If this persists, check that kactor does not run with `--disable ingress`."),
    }
}

/// Returns `None` if the Ingress belongs to the built-in controller, or if the classes cannot be read.
async fn explain_class(cluster: &Cluster<'_>, ingress: &Value) -> Option<Finding> {
    let subject = title(ingress);
    let classes = cluster.list(ApiResourceType::INGRESS_CLASSES, "").await?;
    let choices = match classes.is_empty() {
        true => "Install an ingress controller".to_owned(),
        false => format!(
            "Set spec.ingressClassName to one of: {}",
            join_truncated(classes.iter().map(meta::name))
        ),
    };
    let name = json::opt_text(ingress, "spec.ingressClassName");
    let class = match name.or_else(|| meta::annotation(ingress, INGRESS_CLASS_ANNOTATION)) {
        Some(name) => match classes.iter().find(|it| meta::name(it) == name) {
            Some(class) => class,
            None => {
                let finding = Finding::problem(
                    format!(
                        "No controller serves {subject}, because IngressClass {name} does not exist."
                    ),
                    format!(
                        "{choices}. Or let kactor serve this class with `kactor up --ingress-class`."
                    ),
                );
                return Some(
                    finding.with_path_link(format!("ingressclass/{name}"), "does not exist"),
                );
            }
        },
        None => {
            let is_default = |it: &&Value| {
                meta::annotation(it, DEFAULT_INGRESS_CLASS_ANNOTATION) == Some("true")
            };
            let Some(class) = classes.iter().find(is_default) else {
                return Some(Finding::problem(
                    format!(
                        "No controller serves {subject}, because it has no class and no IngressClass is the default."
                    ),
                    format!("{choices}."),
                ));
            };
            class
        }
    };
    let controller = json::text(class, "spec.controller");
    (controller != INGRESS_CONTROLLER).then(|| {
        Finding::problem(
            format!("{subject} belongs to the controller {controller}, which has not given it an address."),
            "Check that this controller is running, or let kactor serve its class with `kactor up --ingress-class`.",
        )
        .with_link(class, format!("belongs to {controller}"))
    })
}

pub(crate) async fn explain_route(cluster: &Cluster<'_>, route: &Value) -> Finding {
    let subject = title(route);
    let references =
        json::list(route, "spec.rules").iter().flat_map(|it| json::list(it, "backendRefs"));
    let backends = references
        .filter(|it| json::opt_text(it, "kind").is_none_or(|it| it == "Service"))
        .map(|it| BackendRef {
            namespace: json::opt_text(it, "namespace").unwrap_or(meta::namespace(route)),
            service: json::text(it, "name"),
            port: &it["port"],
        });
    if json::list(route, "status.parents").is_empty() {
        return Finding::problem(
            format!("No Gateway has accepted or rejected {subject}."),
            "Check that spec.parentRefs names an existing Gateway, and that its GatewayClass has a running controller.",
        );
    }
    if let Some(finding) = conditions::explain_failed_condition(route) {
        return finding;
    }
    explain_backends(cluster, route, backends.collect()).await.unwrap_or_else(|| {
        Finding::healthy(format!("{subject} is accepted, and its backends are ready."))
    })
}

/// Explains the backend that needs the most attention. Returns `None` if all are healthy.
async fn explain_backends(
    cluster: &Cluster<'_>,
    object: &Value,
    backends: Vec<BackendRef<'_>>,
) -> Option<Finding> {
    let mut examined = Vec::new();
    let mut worst = None;
    for backend in backends {
        if examined.contains(&backend) || examined.len() == REFERENCES_MAX {
            continue;
        }
        let BackendRef { namespace, service, port } = backend;
        let finding = service::explain_backend(cluster, namespace, service, port).await;
        let finding = finding.with_link(object, format!("its backend {service} is unavailable"));
        match finding.verdict {
            HealthVerdict::Problem => return Some(finding),
            HealthVerdict::Healthy => {}
            HealthVerdict::Waiting | HealthVerdict::Unknown => worst = worst.or(Some(finding)),
        }
        examined.push(backend);
    }
    worst
}
