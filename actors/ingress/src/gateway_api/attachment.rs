//! Attaches a route to the listeners that it refers to and that allow it, and builds its status.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use http::StatusCode;
use kactor_cache::events::ObjectEvent;
use kactor_json::{Value, json};
use kactor_model::json;
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use super::attachment_limit::{AttachmentLimit, COMPARISONS_MAX};
use super::backend_tls::BackendTlsPolicies;
use super::backends::{BackendResolver, error_status};
use super::gateways::{BackendIdentity, Gateway, GatewayTerms};
use super::hostnames::{covering, host_match, intersection};
use super::listeners::{GatewayListener, ListenerTerms};
use super::rules::{CompiledRules, RoomChecks, compile};
use super::translation::{
    ApiObject, GatewayInputs, RouteKind, Translation, parent_kind, refers_to,
};
use crate::conditions::DesiredCondition;
use crate::config::snapshot::ItemSet;
use crate::host_owners::{HostOwners, HostRefusal, HostUse};
use crate::route_limits::{
    Demand, RouteCost, RouteTotals, backends_of, encoded_bytes, match_bytes, route_bytes,
};
use crate::route_table::{
    Backend, ClientValidation, Entrypoint, PassthroughRoute, PathMatch, Route,
};

/// The indexes of a Gateway and of one of its listeners.
type ListenerIndex = (usize, usize);

/// Where and how a route is served. Listeners that have equal bindings share one copy of the route.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RouteBinding<'a> {
    /// The Gateway's key, if the Gateway has dedicated IP addresses.
    dedicated_key: Option<&'a Key>,
    /// Set for a port other than the proxy's HTTP and HTTPS ports.
    route_set: Option<&'a str>,
    entrypoint: Entrypoint,
    host: &'a str,
    client_validation: Option<&'a ClientValidation>,
    identity: BackendIdentity<'a>,
}

/// The Gateways and ListenerSets by namespace and name, each with the index of its Gateway.
type Parents<'a> = BTreeMap<(&'a str, &'a str), Vec<(usize, &'a ApiObject<'a>)>>;

pub(super) fn index_parents<'a>(gateways: &[Gateway<'a>]) -> Parents<'a> {
    let mut parents = Parents::new();
    for (index, gateway) in gateways.iter().enumerate() {
        for owner in [gateway.object].into_iter().chain(gateway.sets.iter().map(|it| it.object)) {
            parents
                .entry((owner.key.namespace(), owner.key.name()))
                .or_default()
                .push((index, owner));
        }
    }
    parents
}

/// The listeners that a route attaches to, and the hosts that it may not use there.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Selection {
    /// The references to this controller's Gateways, each with its Accepted condition if no listener takes the route.
    parents: Vec<(Value, Option<DesiredCondition>)>,
    attached: BTreeSet<ListenerIndex>,
    /// Each host with the namespace of the listeners at which it is refused.
    refused: BTreeSet<(String, String)>,
    warnings: Vec<String>,
    /// The result of `admits` for the route.
    pub is_admitted: bool,
}

/// What was translated from one route, and the inputs that `KeptRoutes` does not compare for all routes at once.
pub(super) struct TranslatedRoute {
    spec: Value,
    created: Timestamp,
    is_quarantined: bool,
    pub selection: Selection,
    pub looked_up: BTreeSet<Key>,
    room: RoomChecks,
    demands: Vec<Demand>,
    /// By the `dedicated_key` and `route_set` of the bindings.
    items: BTreeMap<(Option<Key>, Option<String>), Arc<ItemSet>>,
    /// The rules of a TCPRoute or UDPRoute.
    forwarded: Vec<Route>,
    /// The Services that a BackendTLSPolicy may apply to.
    services: BTreeSet<Key>,
    problems: Vec<ObjectEvent>,
    /// As in `CompiledRules` and `BackendResolver`.
    problem: Option<DesiredCondition>,
    unresolved: Option<DesiredCondition>,
}

/// Returns `None` for a Gateway of another controller.
fn find_parent<'a>(
    by_name: &Parents<'a>,
    route: &ApiObject<'_>,
    parent: &Value,
) -> Option<(usize, &'a ApiObject<'a>)> {
    let namespace = json::opt_text(parent, "namespace").unwrap_or(route.key.namespace());
    let by_name: &BTreeMap<(&str, &str), Vec<(usize, &'a ApiObject<'a>)>> = by_name;
    let mut named = by_name.get(&(namespace, json::text(parent, "name")))?.iter().copied();
    named.find(|it| refers_to(parent, route.key.namespace(), it.1))
}

/// Adds the route to the limit, and returns whether it fits.
pub(super) fn admits<'a>(
    limit: &mut AttachmentLimit<'a>,
    route: &'a ApiObject<'_>,
    by_name: &Parents<'_>,
) -> bool {
    json::list(route.value, "spec.parentRefs").iter().all(|reference| {
        find_parent(by_name, route, reference).is_none_or(|it| {
            limit.admits((route.key.namespace(), route.value), reference, it.1.value)
        })
    })
}

pub(super) fn select(
    inputs: &GatewayInputs<'_>,
    (kind, route, is_admitted): (RouteKind, &ApiObject<'_>, bool),
    (gateways, by_name): (&[Gateway<'_>], &Parents<'_>),
) -> Selection {
    let mut selection = Selection { is_admitted, ..Selection::default() };
    let Selection { parents, attached, refused, warnings, .. } = &mut selection;
    for parent in json::list(route.value, "/spec/parentRefs") {
        let Some((index, owner)) = find_parent(by_name, route, parent) else { continue };
        if !is_admitted {
            let message = format!(
                "the route is not served: the routes of its namespace have more than {COMPARISONS_MAX} combinations of \
                 listeners and hostnames; set sectionName in their parentRefs"
            );
            let condition = DesiredCondition::unsatisfied("Accepted", "UnsupportedValue", message);
            parents.push((parent.clone(), Some(condition)));
            continue;
        }
        let listeners = select_listeners(inputs, (kind, route), parent, (&gateways[index], owner));
        attached.extend(listeners.iter().flatten().map(|it| (index, *it)));
        parents.push((parent.clone(), listeners.err()));
    }
    let mut seen = BTreeSet::new();
    for &(gateway, listener) in attached.iter() {
        let (listener, mut first) = (&gateways[gateway].listeners[listener], None);
        let protocol = listener.spec["protocol"].as_str();
        let namespace = listener.owner.key.namespace();
        // These decide the result, and many listeners differ only in their port.
        if !seen.insert((namespace, listener.hostname(), protocol, listener.is_dedicated)) {
            continue;
        }
        for host in common_hosts(route.value, listener.hostname()) {
            let Err(refusal) = check_host(inputs.owners, route, listener, host) else { continue };
            refused.insert((host.to_owned(), listener.owner.key.namespace().to_owned()));
            first.get_or_insert_with(|| format!("the host {host} is not served: {refusal}"));
        }
        warnings.extend(first.filter(|it| !warnings.contains(it)));
    }
    selection
}

/// Adds the route to the limits. `TranslatedRoute::apply` adds it to the output.
pub(super) fn translate<'a>(
    translation: &mut Translation<'a>,
    (kind, route): (RouteKind, &'a ApiObject<'a>),
    selection: Selection,
    (gateways, policies): (&[Gateway<'a>], &BackendTlsPolicies<'a>),
) -> TranslatedRoute {
    let (inputs, n_problems) = (translation.inputs, translation.output.problems.len());
    let mut translated = TranslatedRoute {
        spec: route.value["spec"].clone(),
        created: route.created,
        is_quarantined: inputs.quarantine.contains(&route.key, route.value),
        selection,
        looked_up: BTreeSet::new(),
        room: RoomChecks::default(),
        demands: Vec::new(),
        items: BTreeMap::new(),
        forwarded: Vec::new(),
        services: BTreeSet::new(),
        problems: Vec::new(),
        problem: None,
        unresolved: None,
    };
    let Selection { parents, attached, warnings, .. } = &translated.selection;
    if parents.is_empty() {
        return translated;
    }
    translation.totals.take_demands(); // They belong to earlier objects.
    for message in warnings {
        translation.warn(route, "HostConflict", message.clone());
    }
    let mut resolver = BackendResolver {
        translation,
        policies,
        kind,
        namespace: route.key.namespace(),
        services: BTreeSet::new(),
        looked_up: BTreeSet::new(),
        unresolved: None,
    };
    let mut rules = compile(&mut resolver, route, &mut translated.room);
    let BackendResolver { services, looked_up, unresolved, .. } = resolver;
    let all_bindings = bindings(inputs.owners, route, gateways, attached);
    let cost_of = |routes: &[Route]| {
        let mut cost = route_cost(routes, &all_bindings);
        if matches!(kind, RouteKind::Tcp | RouteKind::Udp) {
            cost.add_routes(attached.len(), routes.iter().map(route_bytes).sum());
        }
        cost
    };
    let (cost, namespace) = (cost_of(&rules.routes), route.key.namespace());
    let fits = translated.room.check(&translation.totals, namespace, cost);
    if let Err(limit) = fits.and_then(|()| translation.totals.try_add(namespace, cost)) {
        rules = CompiledRules::too_large(kind, route, &limit);
        if !translation.totals.try_add_claims(namespace, cost_of(&rules.routes)) {
            // One error for each whole host is the least that keeps its requests from a less specific host.
            rules.routes.truncate(1);
            for claim in &mut rules.routes {
                let whole = Route::new(
                    &claim.source,
                    claim.created,
                    claim.host.clone(),
                    PathMatch::prefix("/"),
                );
                *claim =
                    Route { fixed_status: claim.fixed_status, is_default_backend: true, ..whole };
            }
            if !translation.totals.try_add_claims(namespace, cost_of(&rules.routes)) {
                rules.routes.clear();
            }
        }
    }
    // Bindings with client certificate validation are added first, so that their routes take precedence.
    for (binding, addresses) in all_bindings.iter().rev() {
        let set = (binding.dedicated_key.cloned(), binding.route_set.map(str::to_owned));
        let items = Arc::make_mut(translated.items.entry(set).or_default());
        add_routes(translation, (kind, &route.key), (&rules.routes, items), (binding, addresses));
    }
    if matches!(kind, RouteKind::Tcp | RouteKind::Udp) {
        translated.forwarded = rules.routes;
    }
    TranslatedRoute {
        looked_up,
        demands: translation.totals.take_demands(),
        services,
        problems: translation.output.problems.split_off(n_problems),
        problem: rules.problem,
        unresolved,
        ..translated
    }
}

impl TranslatedRoute {
    /// Whether this version of the route differs only in what `apply` reads.
    pub fn is_of(&self, inputs: &GatewayInputs<'_>, route: &ApiObject<'_>) -> bool {
        self.created == route.created
            && self.spec == route.value["spec"]
            && self.is_quarantined == inputs.quarantine.contains(&route.key, route.value)
    }

    /// Returns each host that the route has at a listener, with the listener's spec.
    pub fn attachments(&self, gateways: &[GatewayTerms]) -> Vec<(String, Value)> {
        let (route, mut attachments) = (json!({ "spec": self.spec }), Vec::new());
        for &(gateway, listener) in &self.selection.attached {
            let ListenerTerms { owner, spec, .. } = &gateways[gateway].listeners[listener];
            for host in common_hosts(&route, json::text(spec, "hostname")) {
                let claim = (host.to_owned(), owner.namespace().to_owned());
                if !self.selection.refused.contains(&claim) {
                    attachments.push((claim.0, spec.clone()));
                }
            }
        }
        attachments
    }

    /// `gateways` are indexes.
    pub fn is_attached_to(&self, gateways: &BTreeSet<usize>) -> bool {
        self.selection.attached.iter().any(|it| gateways.contains(&it.0))
    }

    /// Whether a ReferenceGrant of one of the namespaces can change the result.
    pub fn may_need_grant(&self, namespaces: &BTreeSet<&str>) -> bool {
        !namespaces.is_empty()
            && (self.unresolved.is_some()
                || self.looked_up.iter().any(|it| namespaces.contains(it.namespace())))
    }

    /// Adds the route to the limits if they give the same answers as before.
    pub fn repeat_demands(&self, totals: &mut RouteTotals, namespace: &str) -> bool {
        self.room.are_same(totals, namespace) && totals.repeat(&self.demands)
    }

    /// Makes the items that have not changed the same allocations as in `old`.
    pub fn share_with(&mut self, old: &Self) {
        for (set, items) in &mut self.items {
            old.items.get(set).into_iter().for_each(|it| Arc::make_mut(items).share_with(it));
        }
    }

    /// Adds the route to the output and to its listeners. `is_mixed` means that its namespace has both HTTPRoutes and
    /// GRPCRoutes.
    pub fn apply<'a>(
        &self,
        translation: &mut Translation<'a>,
        (kind, route, is_mixed): (RouteKind, &'a ApiObject<'a>, bool),
        gateways: &mut [Gateway<'a>],
        policies: &mut BackendTlsPolicies<'a>,
    ) {
        let (output, namespace) = (&mut translation.output, route.key.namespace());
        output.problems.extend_from_slice(&self.problems);
        output.services.extend(self.looked_up.iter().cloned());
        for ((gateway, route_set), items) in &self.items {
            output.attach(gateway.as_ref(), route_set.as_deref(), items.clone());
        }
        let partial = self.problem.as_ref().filter(|it| it.is_true);
        let rejection = self.problem.as_ref().filter(|it| !it.is_true);
        let mut last_gateway = None;
        for &(index, listener) in &self.selection.attached {
            let gateway = &mut gateways[index];
            let listener = &mut gateway.listeners[listener];
            // A refused route keeps its listener too, so that its clients do not reach the backends of a newer route.
            if matches!(kind, RouteKind::Tcp | RouteKind::Udp) && listener.prefers(namespace) {
                let source = self.forwarded.first().map(|it| it.source.clone()).unwrap_or_default();
                let backends = limited_backends(translation, &route.key, &self.forwarded);
                listener.forwarded = Some((source, backends));
                listener.forwarded_namespace = Some(namespace);
            }
            listener.n_attached += usize::from(rejection.is_none());
            if rejection.is_none() && is_mixed {
                for host in common_hosts(route.value, listener.hostname()) {
                    match kind {
                        RouteKind::Http => listener.http_hosts.insert(namespace, host),
                        RouteKind::Grpc => listener.grpc_hosts.insert(namespace, host),
                        RouteKind::Tls | RouteKind::Tcp | RouteKind::Udp => {}
                    }
                }
            }
            if last_gateway.replace(index) != Some(index) {
                self.services.iter().for_each(|it| policies.add_ancestor(it, &gateway.object.key));
            }
        }
        let entries = self.selection.parents.iter().map(|(parent, not_attached)| {
            let mut conditions = vec![
                DesiredCondition::from_failure("Accepted", not_attached.as_ref().or(rejection)),
                DesiredCondition::from_failure("ResolvedRefs", self.unresolved.as_ref()),
            ];
            conditions.extend(partial.filter(|_| not_attached.is_none()).cloned());
            (parent.clone(), conditions)
        });
        translation.set_status_entries(route, ("parents", "parentRef"), entries.collect());
    }
}

/// Returns the indexes of the listeners that the route attaches to, or else its Accepted condition.
fn select_listeners(
    inputs: &GatewayInputs<'_>,
    (kind, route): (RouteKind, &ApiObject<'_>),
    parent: &Value,
    (gateway, owner): (&Gateway<'_>, &ApiObject<'_>),
) -> Result<Vec<usize>, DesiredCondition> {
    let (key, owner_kind) = (&owner.key, parent_kind(owner));
    let mut selected: Vec<usize> = (0..gateway.listeners.len()).collect();
    selected.retain(|it| gateway.listeners[*it].owner.key == *key);
    let mut narrow = |reason, requirement: &str, is_kept: &dyn Fn(&GatewayListener<'_>) -> bool| {
        selected.retain(|it| is_kept(&gateway.listeners[*it]));
        if !selected.is_empty() {
            return Ok(());
        }
        let message =
            format!("no listener of {owner_kind} {}/{} {requirement}", key.namespace(), key.name());
        Err(DesiredCondition::unsatisfied("Accepted", reason, message))
    };
    narrow("NoMatchingParent", "has the sectionName and port of the parentRef", &|listener| {
        json::opt_text(parent, "/sectionName").is_none_or(|it| it == listener.name())
            && parent.get("port").is_none_or(|it| *it == listener.spec["port"])
    })?;
    narrow("NotAllowedByListeners", "allows routes of this kind from this namespace", &|it| {
        it.kinds.contains(&kind) && it.namespaces.allows(inputs.cache, route.key.namespace())
    })?;
    narrow("NoMatchingListenerHostname", "matches a hostname of the route", &|it| {
        !common_hosts(route.value, it.hostname()).is_empty()
    })?;
    let requirement =
        "can accept the route: its hostname conflicts with an older HTTPRoute or GRPCRoute";
    // Between namespaces, only `check_host` decides. Otherwise a route without hostnames would keep others out.
    narrow("HostnameConflict", requirement, &|it| {
        let taken = if kind == RouteKind::Grpc { &it.http_hosts } else { &it.grpc_hosts };
        let hosts = common_hosts(route.value, it.hostname());
        !hosts.iter().any(|host| taken.overlaps(route.key.namespace(), host))
    })?;
    let mut refusal = None;
    selected.retain(|it| {
        let hosts = common_hosts(route.value, gateway.listeners[*it].hostname());
        hosts.into_iter().any(|host| {
            let Err(cause) = check_host(inputs.owners, route, &gateway.listeners[*it], host) else {
                return true;
            };
            refusal = Some(format!("the host {host:?} is not served: {cause}"));
            false
        })
    });
    match refusal.filter(|_| selected.is_empty()) {
        Some(message) => {
            Err(DesiredCondition::unsatisfied("Accepted", "HostnameConflict", message))
        }
        None => Ok(selected),
    }
}

/// A Gateway with its own addresses shares no hostnames with others, and TCP and UDP have none.
fn check_host(
    owners: &HostOwners,
    route: &ApiObject<'_>,
    listener: &GatewayListener<'_>,
    host: &str,
) -> Result<(), HostRefusal> {
    if listener.is_dedicated || matches!(json::text(listener.spec, "/protocol"), "TCP" | "UDP") {
        return Ok(());
    }
    let usage = HostUse::Route(listener.owner.key.namespace());
    owners.check(&host.to_lowercase(), route.key.namespace(), usage)
}

fn common_hosts<'a>(route: &'a Value, listener: &'a str) -> Vec<&'a str> {
    match json::list(route, "spec.hostnames") {
        [] => vec![listener],
        hosts => hosts.iter().filter_map(|it| intersection(it.as_str()?, listener)).collect(),
    }
}

/// Returns each binding with the addresses that it is limited to.
fn bindings<'a>(
    owners: &HostOwners,
    route: &ApiObject<'a>,
    gateways: &'a [Gateway<'a>],
    attached: &BTreeSet<ListenerIndex>,
) -> BTreeMap<RouteBinding<'a>, BTreeSet<IpAddr>> {
    let mut bindings = BTreeMap::new();
    for &(gateway, listener) in attached {
        let (gateway, listener) = (&gateways[gateway], &gateways[gateway].listeners[listener]);
        let is_served = gateway.is_valid() && listener.is_valid();
        let Some(entrypoint) = listener.entrypoint.filter(|_| is_served) else { continue };
        for host in common_hosts(route.value, listener.hostname()) {
            let own = listener.hostname().trim_start_matches('*');
            let mut narrower = covering(host).take_while(|it| it.len() > own.len());
            if narrower.any(|it| gateway.has_hostname(listener, it))
                || check_host(owners, route, listener, host).is_err()
            {
                continue;
            }
            let (client_validation, identity) =
                (listener.client_validation.as_ref(), gateway.identity);
            let binding = RouteBinding {
                dedicated_key: gateway.dedicated_key,
                route_set: listener.route_set.as_deref(),
                entrypoint,
                host,
                client_validation,
                identity,
            };
            let addresses = bindings.entry(binding).or_insert_with(|| gateway.addresses.clone());
            match addresses.is_empty() || gateway.addresses.is_empty() {
                true => addresses.clear(),
                false => addresses.extend(&gateway.addresses),
            }
        }
    }
    bindings
}

fn route_cost(
    routes: &[Route],
    bindings: &BTreeMap<RouteBinding<'_>, BTreeSet<IpAddr>>,
) -> RouteCost {
    let mut cost = RouteCost::default();
    let bytes: usize = routes.iter().map(route_bytes).sum();
    let mirrors = routes.iter().flat_map(|it| &it.mirrors).map(|it| &it.backend);
    let backends = routes.iter().flat_map(|it| &it.backends).chain(mirrors);
    let n_tls_backends = backends.filter(|it| it.tls.is_some()).count();
    if bindings.is_empty() {
        // Its expressions were compiled all the same, and the limits bound that time too.
        cost.add_bytes(routes.iter().map(match_bytes).sum());
    }
    for binding in bindings.keys() {
        cost.add_routes(routes.len(), binding.client_validation.map_or(0, |it| it.ca_bundle.len()));
        cost.add_bytes(bytes);
        if let BackendIdentity::Certificate(key_pair) = binding.identity {
            cost.add_bytes(n_tls_backends.saturating_mul(encoded_bytes(key_pair)));
        }
    }
    cost
}

/// Returns a copy of the backends of all rules.
fn limited_backends(
    translation: &mut Translation<'_>,
    object: &Key,
    routes: &[Route],
) -> Vec<Backend> {
    let mut backends: Vec<Backend> = routes.iter().flat_map(|it| it.backends.clone()).collect();
    let problems = &mut translation.output.problems;
    translation.totals.limit_endpoints(object, backends.iter_mut().collect(), problems);
    backends
}

fn add_routes(
    translation: &mut Translation<'_>,
    (kind, object): (RouteKind, &Key),
    (routes, items): (&[Route], &mut ItemSet),
    (binding, addresses): (&RouteBinding<'_>, &BTreeSet<IpAddr>),
) {
    let host = host_match(binding.host);
    if kind == RouteKind::Tls {
        let backends = limited_backends(translation, object, routes);
        items.passthrough.extend(routes.first().map(|first| {
            Arc::new(PassthroughRoute {
                source: first.source.clone(),
                created: first.created,
                host,
                local_addresses: addresses.clone(),
                backends,
            })
        }));
        return;
    }
    for mut route in routes.iter().cloned() {
        route.host = host.clone();
        route.has_host_fallback = true;
        route.local_addresses.clone_from(addresses);
        route.client_validation = binding.client_validation.cloned();
        let mirrors = route.mirrors.iter_mut().map(|it| &mut it.backend);
        for backend in route.backends.iter_mut().chain(mirrors) {
            match (&mut backend.tls, binding.identity) {
                (Some(tls), BackendIdentity::Certificate(it)) => {
                    tls.client_certificate = Some(it.clone());
                }
                (Some(_), BackendIdentity::Unresolved) => {
                    *backend = Backend::without_endpoints(backend.weight, error_status(kind));
                }
                _ => {}
            }
        }
        let Translation { totals, output, .. } = &mut *translation;
        totals.limit_endpoints(object, backends_of(&mut route), &mut output.problems);
        Arc::make_mut(&mut items.routes).push(Arc::new((binding.entrypoint, route)));
    }
}

/// Adds a 404 as the last route of each listener whose requests would otherwise reach a less specific listener.
pub(super) fn isolate_listeners(translation: &mut Translation<'_>, gateway: &Gateway<'_>) {
    let object = gateway.object;
    let source = format!("gateway {}/{}", object.key.namespace(), object.key.name());
    for listener in gateway.listeners.iter().filter(|it| it.spec["protocol"] != "TLS") {
        let Some(entrypoint) = listener.entrypoint.filter(|_| gateway.is_valid()) else { continue };
        let has_port = listener.has_port || listener.own_port().is_none();
        let mut wider = covering(listener.hostname()).skip(1);
        if has_port && wider.any(|it| gateway.has_hostname(listener, it)) {
            let host = host_match(listener.hostname());
            let mut route = Route::new(&source, object.created, host, PathMatch::prefix("/"));
            route.is_default_backend = true;
            route.fixed_status = Some(StatusCode::NOT_FOUND);
            route.client_validation.clone_from(&listener.client_validation);
            route.local_addresses.clone_from(&gateway.addresses);
            let route_set = listener.route_set.as_deref();
            translation
                .output
                .routes_of(gateway.dedicated_key, route_set)
                .push((entrypoint, route));
        }
    }
}
