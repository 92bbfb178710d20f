//! APIServices: one for each version that the API serves itself, and whether the servers behind all others answer.
//!
//! Follows kube-aggregator, pkg/controllers/autoregister and pkg/controllers/status. What definitions add has an APIService of
//! its own while it is served, and is put right when somebody changes that; what is built in comes back when it is deleted. A
//! server is asked for what it serves as soon as its Service has an endpoint, and again every now and then.

use std::time::Duration;

use kactor_objects::kinds::api_service::{self, AVAILABLE, MANAGED};
use kactor_protocol::store::Key;
use kactor_view::api_services::ServerPlace;
use kactor_view::{ApiService, Changed, ClusterView, Condition, EndpointSlice, Object, json};
use serde_json::{Value, json as tree};

use crate::conditions;
use crate::controller::{Controller, NoMemory, Pass};
use crate::plan::Plan;
use crate::question::Question;

/// How often a server that answers is asked again, and one that does not.
const INTERVAL: Duration = Duration::from_secs(30);
const INTERVAL_OF_SILENT: Duration = Duration::from_secs(5);

pub struct ApiServiceController {
    /// Groups and versions that the API serves without a definition.
    pub own: Vec<(String, String)>,
}

/// What there is to say of a server: status, reason and message.
type Verdict = (&'static str, &'static str, String);

impl Controller for ApiServiceController {
    const NAME: &'static str = "apiservice-controller";
    type Memory = NoMemory;

    fn wakes(&self, changed: &Changed, view: &ClusterView) -> Vec<Key> {
        match changed.object() {
            // A status alone is what this controller wrote; a server whose faults vary would be asked without end.
            Some(Object::ApiService(_)) if says_the_same(changed) => Vec::new(),
            Some(Object::ApiService(it)) => vec![it.meta.key.clone()],
            Some(Object::Definition(_)) => of_definition(changed),
            Some(Object::Service(it)) => behind(it.meta.namespace(), it.meta.name(), view),
            Some(Object::EndpointSlice(it)) => {
                it.service().map_or_else(Vec::new, |name| behind(it.meta.namespace(), name, view))
            }
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, pass: &Pass<'_>, _: &mut NoMemory) -> Plan {
        let mut plan = Plan::new();
        let local = self.local(pass);
        let Some(service) = pass.view.api_services().get(pass.key) else {
            if let Some(local) = local {
                plan.create(pass.key.clone(), local);
            }
            return plan;
        };
        let is_of_definition = service.meta.labels.get(MANAGED).is_some_and(|it| it == "true");
        match local {
            _ if service.meta.is_terminating() => {}
            None if is_of_definition => {
                plan.delete(&service.meta);
            }
            Some(local) if is_of_definition && local["spec"] != service.spec => {
                let mut spec = local["spec"].clone();
                for field in ["service", "caBundle", "insecureSkipTLSVerify"] {
                    spec[field] = Value::Null;
                }
                plan.patch_exactly(&service.meta, tree!({"spec": spec}));
            }
            _ => judge(&mut plan, service, pass),
        }
        plan
    }
}

impl ApiServiceController {
    /// The APIService that the key should have as long as nobody else serves the version.
    fn local(&self, pass: &Pass<'_>) -> Option<Value> {
        let (version, group) = pass.key.name().split_once('.')?;
        let is_own = self.own.iter().any(|it| it.0 == group && it.1 == version);
        let is_defined = || {
            let mut definitions = pass.view.definitions().iter();
            definitions.any(|it| it.group == group && it.served.iter().any(|it| it == version))
        };
        (is_own || is_defined()).then(|| api_service::local(group, version))
    }
}

fn says_the_same(changed: &Changed) -> bool {
    match (&changed.before, &changed.after) {
        (Some(Object::ApiService(before)), Some(Object::ApiService(after))) => {
            before.spec == after.spec && before.meta.labels == after.meta.labels
        }
        _ => false,
    }
}

/// The APIServices of all versions that a definition serves or served.
fn of_definition(changed: &Changed) -> Vec<Key> {
    let mut keys = Vec::new();
    for side in changed.sides() {
        if let Object::Definition(it) = side {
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

fn behind(namespace: &str, service: &str, view: &ClusterView) -> Vec<Key> {
    let concerned = view.api_services().iter().filter(|it| it.is_behind(namespace, service));
    concerned.map(|it| it.meta.key.clone()).collect()
}

/// Says whether the server is available; asks it first where nothing else is wrong.
fn judge(plan: &mut Plan, service: &ApiService, pass: &Pass<'_>) {
    let Some(server) = &service.server else {
        let why = "Local APIServices are always available".to_owned();
        return tell(plan, service, ("True", "Local", why), pass);
    };
    if let Some((reason, why)) = fault(server, pass.view) {
        return tell(plan, service, ("False", reason, why), pass);
    }
    let spec = &service.spec;
    let question = Question::discovery(json::text(spec, "/group"), json::text(spec, "/version"));
    match pass.facts.answers.get(&question) {
        None => plan.ask(pass.key, [question]),
        Some(Ok(_)) => {
            tell(plan, service, ("True", "Passed", "all checks passed".to_owned()), pass);
            plan.again_at(pass.now.plus(INTERVAL));
        }
        Some(Err(refusal)) => {
            let why = refusal.message.clone();
            tell(plan, service, ("False", "FailedDiscoveryCheck", why), pass);
            plan.again_at(pass.now.plus(INTERVAL_OF_SILENT));
        }
    }
}

/// What is wrong with the way to the server: a reason and a message.
fn fault(server: &ServerPlace, view: &ClusterView) -> Option<(&'static str, String)> {
    let ServerPlace { namespace, name, port } = server;
    let key = Key::new("", "services", namespace, name).ok();
    let Some(service) = key.and_then(|it| view.services().get(&it)) else {
        let why = format!("service/{name} in {namespace:?} is not present");
        return Some(("ServiceNotFound", why));
    };
    if service.kind != "ClusterIP" {
        return None;
    }
    let Some(served) = service.ports.iter().find(|it| it.port == *port) else {
        let why = format!("service/{name} in {namespace:?} is not listening on port {port}");
        return Some(("ServicePortError", why));
    };
    let mut slices = view.endpoint_slices().using(namespace, name).peekable();
    if slices.peek().is_none() {
        let why = format!("cannot find endpointslices for service/{name} in {namespace:?}");
        return Some(("EndpointsNotFound", why));
    }
    let port = &served.name;
    (!slices.any(|it| is_ready(it, port))).then(|| {
        let of = format!("endpointslices for service/{name} in {namespace:?}");
        ("MissingEndpoints", format!("{of} have no addresses with port name {port:?}"))
    })
}

fn is_ready(slice: &EndpointSlice, port: &str) -> bool {
    let mut ports = json::list(&slice.ports, "").iter();
    slice.endpoints.iter().any(|it| it["conditions"]["ready"] != false)
        && ports.any(|it| json::text(it, "/name") == port && !it["port"].is_null())
}

/// Writes the condition when it says something else than before.
fn tell(
    plan: &mut Plan,
    service: &ApiService,
    (status, reason, message): Verdict,
    pass: &Pass<'_>,
) {
    let before = Condition::find(&service.conditions, AVAILABLE);
    let is_said =
        |it: &Condition| it.status == status && it.reason == reason && it.message == message;
    if before.is_some_and(is_said) {
        return;
    }
    let mut all = service.conditions.clone();
    conditions::set(&mut all, AVAILABLE, (status, reason, &message), pass.now);
    plan.patch_status_exactly(&service.meta, tree!({"conditions": conditions::values(&all)}));
}

#[cfg(test)]
mod tests;
