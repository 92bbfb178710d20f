//! Decides which Ingresses belong to this controller, and explains why the others are not served.

use kactor_cache::events::EventSeverity;
use kactor_json::Value;
use kactor_model::json;

use super::{CONTROLLER, RoutingObjects, name};

/// The legacy class annotation, which predates `ingressClassName`.
const CLASS_ANNOTATION: &str = "/metadata/annotations/kubernetes.io~1ingress.class";
const IS_DEFAULT_ANNOTATION: &str =
    "/metadata/annotations/ingressclass.kubernetes.io~1is-default-class";

/// Whether the Ingress's class, or the default class if it has none, belongs to this controller or was adopted
/// from another controller with `--ingress-class`.
pub(super) fn is_managed(objects: &RoutingObjects, ingress: &Value) -> bool {
    let is_adopted = |class: &str| objects.adopted_classes.iter().any(|it| it == class);
    let is_ours =
        |it: &&Value| json::text(it, "/spec/controller") == CONTROLLER || is_adopted(name(it));
    let mut ours = objects.list("ingressclasses").iter().filter(is_ours);
    match class_of(ingress) {
        Some(class) => is_adopted(class) || ours.any(|it| name(it) == class),
        None => ours.any(|it| json::text(it, IS_DEFAULT_ANNOTATION) == "true"),
    }
}

/// The controller for which an Ingress was written, going by its class. It decides the special cases in which
/// controllers differ, so that those of kactor's own class never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Kactor,
    Nginx,
    Traefik,
    OtherController,
}

pub(super) fn dialect_of(objects: &RoutingObjects, ingress: &Value) -> Dialect {
    let is_adopted = |class: &str| objects.adopted_classes.iter().any(|it| it == class);
    let classes = objects.list("ingressclasses");
    let is_adopted_default =
        |it: &&Value| json::text(it, IS_DEFAULT_ANNOTATION) == "true" && is_adopted(name(it));
    let class = class_of(ingress).or_else(|| classes.iter().find(is_adopted_default).map(name));
    let Some(class) = class else { return Dialect::Kactor };
    let object = classes.iter().find(|it| name(it) == class);
    // The IngressClass is usually deleted with its controller, so the name must be enough.
    match object.map_or("", |it| json::text(it, "/spec/controller")) {
        "k8s.io/ingress-nginx" => Dialect::Nginx,
        "traefik.io/ingress-controller" => Dialect::Traefik,
        _ if class.contains("nginx") => Dialect::Nginx,
        _ if class.contains("traefik") => Dialect::Traefik,
        controller if controller != CONTROLLER && is_adopted(class) => Dialect::OtherController,
        _ => Dialect::Kactor,
    }
}

pub(super) fn class_of(ingress: &Value) -> Option<&str> {
    let named = json::opt_text(ingress, "/spec/ingressClassName");
    named.or_else(|| json::opt_text(ingress, CLASS_ANNOTATION))
}

/// Returns the severity, reason and message for an Ingress that is not managed. A controller that takes an Ingress
/// gives it an address, even if its class has no IngressClass.
pub(super) fn explain_unmanaged(
    objects: &RoutingObjects,
    ingress: &Value,
) -> (EventSeverity, &'static str, String) {
    if !json::list(ingress, "/status/loadBalancer/ingress").is_empty() {
        let message =
            "kactor does not serve the Ingress, because its class belongs to another controller";
        return (EventSeverity::Trace, "OtherController", message.to_owned());
    }
    let Some(class) = class_of(ingress) else {
        let message = "no controller serves the Ingress: it has no class, and kactor is not the default IngressClass; \
                       set spec.ingressClassName to kactor";
        return (EventSeverity::Warning, "NoClass", message.to_owned());
    };
    let advice = format!(
        "set spec.ingressClassName to kactor, or start the control hosts with --ingress-class {class}"
    );
    match objects.list("ingressclasses").iter().find(|it| name(it) == class) {
        // The other controller may not have processed the Ingress yet.
        Some(it) => {
            let controller = json::text(it, "/spec/controller");
            let message = format!(
                "no controller serves the Ingress yet: its class belongs to {controller}; if that is not \
                 running, {advice}"
            );
            (EventSeverity::Trace, "OtherController", message)
        }
        None => {
            let message = format!(
                "no controller serves the Ingress: there is no IngressClass {class:?}; {advice}, or create that \
                 IngressClass with the controller {CONTROLLER}"
            );
            (EventSeverity::Warning, "NoClass", message)
        }
    }
}
