//! APIService controller: registers an APIService for each locally served version, and checks the availability of
//! aggregated API servers.
//!
//! Follows kube-aggregator's pkg/controllers/autoregister and pkg/controllers/status. A CRD's version has an APIService
//! while it is served, and manual changes to it are reverted. APIServices of built-in versions are recreated if
//! deleted. An aggregated server gets a discovery request as soon as its Service has an endpoint, and periodically
//! after that.

use std::time::Duration;

use kactor_cache::api_services::ServiceReference;
use kactor_cache::watches::{self, Watches};
use kactor_cache::{
    ApiService, ClusterCache, Condition, EndpointSlice, Object, ObjectChange, json,
};
use kactor_objects::kinds::api_service::{self, AUTOMANAGED_LABEL, AVAILABLE};
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::conditions;
use crate::controller::{Controller, NoState, ReconcileContext};
use crate::plan::Plan;
use crate::query::PlanQuery;

/// Intervals between discovery checks of an available and of an unavailable server.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const UNAVAILABLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub struct ApiServiceController {
    /// The built-in (group, version) pairs.
    pub built_in: Vec<(String, String)>,
}

/// Status, reason and message of the `Available` condition.
type AvailableCondition = (&'static str, &'static str, String);

impl Controller for ApiServiceController {
    const NAME: &'static str = "apiservice-controller";
    const WATCHES: Watches = Watches::Only(&[
        watches::API_SERVICES,
        watches::CRDS,
        watches::SERVICES,
        watches::ENDPOINT_SLICES,
    ]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        match change.object() {
            // Ignore the controller's own status updates, or a server with varying errors would be checked in a tight
            // loop.
            Some(Object::ApiService(_)) if is_status_only_change(change) => Vec::new(),
            Some(Object::ApiService(it)) => vec![it.meta.key.clone()],
            // `Definition` is a CRD.
            Some(Object::Definition(_)) => keys_for_crd(change),
            Some(Object::Service(it)) => {
                keys_for_service(it.meta.namespace(), it.meta.name(), cache)
            }
            Some(Object::EndpointSlice(it)) => it
                .service()
                .map_or_else(Vec::new, |name| keys_for_service(it.meta.namespace(), name, cache)),
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let desired = self.local_api_service(ctx);
        let Some(service) = ctx.cache.api_services().get(ctx.key) else {
            if let Some(desired) = desired {
                plan.create(ctx.key.clone(), desired);
            }
            return plan;
        };
        let is_crd_managed =
            service.meta.labels.get(AUTOMANAGED_LABEL).is_some_and(|it| it == "true");
        match desired {
            _ if service.meta.is_terminating() => {}
            None if is_crd_managed => {
                plan.delete(&service.meta);
            }
            Some(desired) if is_crd_managed && desired["spec"] != service.spec => {
                let mut spec = desired["spec"].clone();
                for field in ["service", "caBundle", "insecureSkipTLSVerify"] {
                    spec[field] = Value::Null;
                }
                plan.patch_if_unchanged(&service.meta, json!({"spec": spec}));
            }
            _ => check_availability(&mut plan, service, ctx),
        }
        plan
    }
}

impl ApiServiceController {
    /// The desired APIService for the key, if its version is served locally.
    fn local_api_service(&self, ctx: &ReconcileContext<'_>) -> Option<Value> {
        let (version, group) = ctx.key.name().split_once('.')?;
        let is_built_in = self.built_in.iter().any(|it| it.0 == group && it.1 == version);
        let is_custom = || {
            let mut crds = ctx.cache.definitions().iter();
            crds.any(|it| it.group == group && it.served.iter().any(|it| it == version))
        };
        (is_built_in || is_custom())
            .then(|| api_service::local_api_service(group, version).to_serde())
    }
}

fn is_status_only_change(change: &ObjectChange) -> bool {
    match (&change.before, &change.after) {
        (Some(Object::ApiService(before)), Some(Object::ApiService(after))) => {
            before.spec == after.spec && before.meta.labels == after.meta.labels
        }
        _ => false,
    }
}

/// The keys of the APIServices for all versions that a CRD serves or served.
fn keys_for_crd(change: &ObjectChange) -> Vec<Key> {
    let mut keys = Vec::new();
    for state in change.states() {
        if let Object::Definition(it) = state {
            let names = it.served.iter().map(|version| api_service::name_of(&it.group, version));
            keys.extend(names.filter_map(|it| key_of(&it)));
        }
    }
    keys.sort();
    keys.dedup();
    keys
}

fn key_of(name: &str) -> Option<Key> {
    Key::new("apiregistration.k8s.io", "apiservices", "", name).ok()
}

fn keys_for_service(namespace: &str, service: &str, cache: &ClusterCache) -> Vec<Key> {
    let api_services = cache.api_services().iter().filter(|it| it.is_backed_by(namespace, service));
    api_services.map(|it| it.meta.key.clone()).collect()
}

/// Updates the `Available` condition. Runs the discovery check only if the Service and its endpoints pass their checks.
fn check_availability(plan: &mut Plan, service: &ApiService, ctx: &ReconcileContext<'_>) {
    let Some(server) = &service.server else {
        let message = "Local APIServices are always available".to_owned();
        return set_available(plan, service, ("True", "Local", message), ctx);
    };
    if let Some((reason, message)) = check_service(server, ctx.cache) {
        return set_available(plan, service, ("False", reason, message), ctx);
    }
    let spec = &service.spec;
    let query = PlanQuery::discovery(json::text(spec, "/group"), json::text(spec, "/version"));
    match ctx.observations.query_results.get(&query) {
        None => plan.query(ctx.key, [query]),
        Some(Ok(_)) => {
            set_available(plan, service, ("True", "Passed", "all checks passed".to_owned()), ctx);
            plan.requeue_at(ctx.now.plus(CHECK_INTERVAL));
        }
        Some(Err(failure)) => {
            let message = failure.message.clone();
            set_available(plan, service, ("False", "FailedDiscoveryCheck", message), ctx);
            plan.requeue_at(ctx.now.plus(UNAVAILABLE_CHECK_INTERVAL));
        }
    }
}

/// Checks the server's Service and endpoints. Returns the reason and message of a problem.
fn check_service(
    server: &ServiceReference,
    cache: &ClusterCache,
) -> Option<(&'static str, String)> {
    let ServiceReference { namespace, name, port } = server;
    let key = Key::new("", "services", namespace, name).ok();
    let Some(service) = key.and_then(|it| cache.services().get(&it)) else {
        let message = format!("service/{name} in {namespace:?} is not present");
        return Some(("ServiceNotFound", message));
    };
    if service.kind != "ClusterIP" {
        return None;
    }
    let Some(service_port) = service.ports.iter().find(|it| it.port == *port) else {
        let message = format!("service/{name} in {namespace:?} is not listening on port {port}");
        return Some(("ServicePortError", message));
    };
    let mut slices = cache.endpoint_slices().referring_to(namespace, name).peekable();
    if slices.peek().is_none() {
        let message = format!("cannot find endpointslices for service/{name} in {namespace:?}");
        return Some(("EndpointsNotFound", message));
    }
    let port = &service_port.name;
    (!slices.any(|it| is_ready(it, port))).then(|| {
        let subject = format!("endpointslices for service/{name} in {namespace:?}");
        ("MissingEndpoints", format!("{subject} have no addresses with port name {port:?}"))
    })
}

fn is_ready(slice: &EndpointSlice, port: &str) -> bool {
    let mut ports = json::list(&slice.ports, "").iter();
    slice.endpoints.iter().any(|it| it["conditions"]["ready"] != false)
        && ports.any(|it| json::text(it, "/name") == port && !it["port"].is_null())
}

/// Writes the `Available` condition if it changed.
fn set_available(
    plan: &mut Plan,
    service: &ApiService,
    (status, reason, message): AvailableCondition,
    ctx: &ReconcileContext<'_>,
) {
    let current = Condition::find(&service.conditions, AVAILABLE);
    let is_current =
        |it: &Condition| it.status == status && it.reason == reason && it.message == message;
    if current.is_some_and(is_current) {
        return;
    }
    let mut new_conditions = service.conditions.clone();
    conditions::set(&mut new_conditions, AVAILABLE, (status, reason, &message), ctx.now);
    plan.patch_status_if_unchanged(
        &service.meta,
        json!({"conditions": conditions::values(&new_conditions)}),
    );
}

#[cfg(test)]
mod tests;
