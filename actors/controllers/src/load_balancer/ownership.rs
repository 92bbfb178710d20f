//! The record of which load balancers this controller made.
//!
//! Neither the finalizer nor the addresses can tell: cloud controllers use the same finalizer, and their addresses may
//! be those of nodes. The record is a status condition, so that tools which compare metadata see no drift and a copy of
//! the Service has none. It names the addresses, so that a status that another controller has written is left alone.
//!
//! Version 0.3 kept the record in an annotation, which still counts until the controller has replaced it. After a
//! rollback, that version writes the annotation again and ignores the condition.

use kactor_cache::{ClusterCache, Service};
use kactor_protocol::node::ANNOUNCED_BY_ANNOTATION;
use serde_json::{Value, json};

use crate::conditions::WholeSeconds;
use crate::controller::ReconcileContext;

/// The type of the condition that holds the record.
pub const OWNER_CONDITION: &str = "kactor.dev/LoadBalancerAssigned";
/// The annotation in which 0.3 keeps the record, as `UID/ADDRESS,ADDRESS`.
pub const OWNER_ANNOTATION: &str = "kactor.dev/load-balancer-assigned";

/// Returns the annotation's value for a Service with this UID and these addresses.
pub fn owner_record(uid: &str, addresses: &[&str]) -> String {
    format!("{uid}/{}", addresses.join(","))
}

/// An entry with only a hostname is never this controller's, and must not look like an empty list.
fn addresses(ingress: &[Value]) -> Vec<&str> {
    ingress.iter().map(|it| it["ip"].as_str().unwrap_or("?")).collect()
}

/// The condition's message. It is compared with stored ones, so it must not change.
fn message(ingress: &[Value]) -> String {
    match ingress {
        [] => "kactor assigned no address".to_owned(),
        _ => format!("kactor assigned {}", addresses(ingress).join(", ")),
    }
}

fn condition<'a>(service: &Service, cache: &'a ClusterCache) -> Option<&'a Value> {
    cache.service_conditions(&service.meta.key).iter().find(|it| it["type"] == OWNER_CONDITION)
}

/// Whether the Service has a record in either form, current or not, or an announcing node.
pub(super) fn has_traces(service: &Service, cache: &ClusterCache) -> bool {
    let annotations = [OWNER_ANNOTATION, ANNOUNCED_BY_ANNOTATION];
    condition(service, cache).is_some()
        || annotations.into_iter().any(|it| service.meta.annotation(it).is_some())
}

/// Whether the condition, and only it, records the Service's current addresses.
pub(super) fn is_recorded(service: &Service, cache: &ClusterCache) -> bool {
    condition(service, cache).is_some_and(|it| it["message"] == message(&service.ingress))
        && service.meta.annotation(OWNER_ANNOTATION).is_none()
}

/// Whether this controller made the Service's current load balancer.
pub(super) fn is_owned(service: &Service, cache: &ClusterCache) -> bool {
    let (meta, ingress) = (&service.meta, &service.ingress);
    // The API server clears the addresses when the Service's type changes.
    let by_condition = condition(service, cache)
        .is_some_and(|it| ingress.is_empty() || it["message"] == message(ingress));
    let expected = owner_record(meta.uid.as_str(), &addresses(ingress));
    let by_annotation = meta
        .annotation(OWNER_ANNOTATION)
        .is_some_and(|it| it == expected || (ingress.is_empty() && it.starts_with(&expected)));
    service.load_balancer_class.is_empty() && (by_condition || by_annotation)
}

/// The status patch that sets these addresses and records them.
pub(super) fn owned_status(
    ctx: &ReconcileContext<'_>,
    service: &Service,
    ingress: Vec<Value>,
) -> Value {
    let (status, reason) =
        if ingress.is_empty() { ("False", "NoAddress") } else { ("True", "Assigned") };
    let unchanged = condition(service, ctx.cache).filter(|it| it["status"] == status);
    let since = unchanged.and_then(|it| it["lastTransitionTime"].as_str());
    let record = json!({
        "type": OWNER_CONDITION,
        "status": status,
        "reason": reason,
        "message": message(&ingress),
        "lastTransitionTime": since.map_or_else(|| ctx.now.whole_seconds().to_string(), str::to_owned),
    });
    status_patch(service, ctx.cache, ingress, Some(record))
}

/// The status patch that sets these addresses and removes the record.
pub(super) fn released_status(
    service: &Service,
    cache: &ClusterCache,
    ingress: Vec<Value>,
) -> Value {
    status_patch(service, cache, ingress, None)
}

fn status_patch(
    service: &Service,
    cache: &ClusterCache,
    ingress: Vec<Value>,
    record: Option<Value>,
) -> Value {
    let stored = cache.service_conditions(&service.meta.key).iter();
    let others = stored.filter(|it| it["type"] != OWNER_CONDITION).cloned();
    let or_null = |list: Vec<Value>| if list.is_empty() { Value::Null } else { Value::from(list) };
    json!({
        "conditions": or_null(others.chain(record).collect()),
        "loadBalancer": {"ingress": or_null(ingress)},
    })
}
