//! The inputs and output of translating Gateway API objects into proxy routes, and helpers to report status and Events.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use kactor_cache::ClusterCache;
use kactor_cache::events::{EventSeverity, ObjectEvent};
use kactor_json::{Value, json};
use kactor_model::json;
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use super::dedicated::DedicatedOutput;
use super::references::Grants;
use crate::conditions::{DesiredCondition, conditions};
use crate::config::DedicatedGateway;
use crate::config::gateways::{GatewayConfig, TransportPort};
use crate::config::snapshot::ItemSet;
use crate::host_owners::HostOwners;
use crate::object_data::ReferencedData;
use crate::object_quarantine::ObjectQuarantine;
use crate::route_limits::RouteTotals;
use crate::route_table::{BackendProtocol, Entrypoint, PassthroughRoute, Route};

pub(super) const GROUP: &str = "gateway.networking.k8s.io";

pub(crate) struct ApiObject<'a> {
    pub key: Key,
    pub value: &'a Value,
    pub created: Timestamp,
}

pub(crate) struct GatewayInputs<'a> {
    /// The `controllerName` of the GatewayClasses to serve.
    pub controller: &'a str,
    pub cache: &'a ClusterCache,
    /// Decides about the hostnames of the Gateways at the shared addresses.
    pub owners: &'a HostOwners,
    /// The objects of each resource, oldest first.
    pub objects: BTreeMap<&'static str, Vec<ApiObject<'a>>>,
    /// The content of the Secrets and ConfigMaps that the previous translation listed in `data_keys`.
    pub data: &'a BTreeMap<Key, ReferencedData>,
    pub open_entrypoints: &'a BTreeSet<Entrypoint>,
    /// The ports of Gateways that a host failed to open, each with the cause.
    pub failed_ports: &'a [(TransportPort, String)],
    pub node_ports: Option<RangeInclusive<u16>>,
    /// Whether the proxy listens only on loopback addresses, which no load balancer address leads to.
    pub is_loopback_only: bool,
    pub quarantine: &'a ObjectQuarantine,
    pub http_port: u16,
    pub https_port: u16,
    pub now: Timestamp,
}

impl<'a> GatewayInputs<'a> {
    pub(super) fn list(&self, resource: &str) -> &[ApiObject<'a>] {
        self.objects.get(resource).map_or(&[], Vec::as_slice)
    }

    pub(super) fn port(&self, entrypoint: Entrypoint) -> u16 {
        match entrypoint {
            Entrypoint::Http => self.http_port,
            Entrypoint::Https => self.https_port,
        }
    }
}

/// Resolves a Service port to its endpoints. Returns `None` if there is no such port.
pub(crate) type ResolveService<'a> =
    Box<dyn FnMut(&Key, TransportPort) -> Option<ResolvedService> + 'a>;

pub(crate) struct ResolvedService {
    pub endpoints: Vec<SocketAddr>,
    pub protocol: BackendProtocol,
    /// The reason and the message, if the Service has ready endpoints and the proxy may connect to none of them.
    pub refusal: Option<(&'static str, String)>,
}

/// Proxy routes by the name of their `DedicatedGateway`, or `None` for the shared addresses.
#[derive(Debug, Default)]
pub(crate) struct RouteItems(BTreeMap<Option<String>, Vec<Arc<ItemSet>>>);

impl RouteItems {
    fn of(&self, name: Option<&str>) -> &[Arc<ItemSet>] {
        self.0.get(&name.map(str::to_owned)).map_or(&[], Vec::as_slice)
    }

    /// Puts the routes with this name before those of the set.
    pub fn prepend_to(&self, name: Option<&str>, set: &mut ItemSet) {
        let items = self.of(name);
        Arc::make_mut(&mut set.routes)
            .splice(..0, items.iter().flat_map(|it| it.routes.iter().cloned()));
        set.passthrough.splice(..0, items.iter().flat_map(|it| it.passthrough.iter().cloned()));
    }

    #[cfg(test)]
    pub fn copy_into(
        &self,
        name: Option<&str>,
        routes: &mut Vec<(Entrypoint, Route)>,
        passthrough: &mut Vec<PassthroughRoute>,
    ) {
        let items = self.of(name);
        routes.splice(..0, items.iter().flat_map(|it| it.routes.iter()).map(|it| (**it).clone()));
        passthrough
            .splice(..0, items.iter().flat_map(|it| &it.passthrough).map(|it| (**it).clone()));
    }
}

#[derive(Debug, Default)]
pub(crate) struct GatewayOutput {
    /// What the route objects add. It comes before the routes in the other fields.
    pub attached: RouteItems,
    /// The Services that the route objects have looked up.
    pub services: BTreeSet<Key>,
    pub routes: Vec<(Entrypoint, Route)>,
    pub passthrough: Vec<PassthroughRoute>,
    /// Host names with the Secret of their certificate, and the Gateway's creation time and key. The first entry for a
    /// name wins.
    pub certificates: Vec<(String, Key, (Timestamp, Key))>,
    /// The Gateways with their own addresses. Their routes and certificates are not in the fields above.
    pub dedicated: BTreeMap<Key, DedicatedOutput>,
    pub gateways: GatewayConfig,
    /// The routes and certificates that `gateways` refers to by name.
    pub named_sets: BTreeMap<String, DedicatedGateway>,
    pub data_keys: BTreeSet<Key>,
    pub statuses: Vec<(Key, Value)>,
    pub problems: Vec<ObjectEvent>,
}

impl GatewayOutput {
    pub(super) fn named_set(&mut self, name: &str) -> &mut DedicatedGateway {
        let empty = || DedicatedGateway { name: name.to_owned(), ..DedicatedGateway::default() };
        self.named_sets.entry(name.to_owned()).or_insert_with(empty)
    }

    /// Adds the items of a route object to the same set as `routes_of` would.
    pub(super) fn attach(
        &mut self,
        gateway: Option<&Key>,
        route_set: Option<&str>,
        items: Arc<ItemSet>,
    ) {
        let name = match route_set {
            Some(name) => Some(self.named_set(name).name.clone()),
            None => gateway.and_then(|it| self.dedicated.get(it)).map(|it| it.config.name.clone()),
        };
        self.attached.0.entry(name).or_default().push(items);
    }

    /// Returns the routes of `route_set`, or of `gateway` if it is in `dedicated`, or else those that all other
    /// Gateways share.
    pub(super) fn routes_of(
        &mut self,
        gateway: Option<&Key>,
        route_set: Option<&str>,
    ) -> &mut Vec<(Entrypoint, Route)> {
        if let Some(name) = route_set {
            return &mut self.named_set(name).routes;
        }
        match gateway.and_then(|it| self.dedicated.get_mut(it)) {
            Some(it) => &mut it.config.routes,
            None => &mut self.routes,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RouteKind {
    Http,
    Grpc,
    Tls,
    Tcp,
    Udp,
}

impl RouteKind {
    pub const ALL: [Self; 5] = [Self::Http, Self::Grpc, Self::Tls, Self::Tcp, Self::Udp];

    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "HTTPRoute",
            Self::Grpc => "GRPCRoute",
            Self::Tls => "TLSRoute",
            Self::Tcp => "TCPRoute",
            Self::Udp => "UDPRoute",
        }
    }

    pub fn resource(self) -> &'static str {
        match self {
            Self::Http => "httproutes",
            Self::Grpc => "grpcroutes",
            Self::Tls => "tlsroutes",
            Self::Tcp => "tcproutes",
            Self::Udp => "udproutes",
        }
    }
}

/// Whether the parent reference, in an object of `namespace`, names this Gateway or ListenerSet.
pub(super) fn refers_to(parent: &Value, namespace: &str, object: &ApiObject<'_>) -> bool {
    parent["name"] == object.key.name()
        && json::opt_text(parent, "/namespace").unwrap_or(namespace) == object.key.namespace()
        && json::opt_text(parent, "/kind").unwrap_or("Gateway") == parent_kind(object)
        && parent["group"].as_str().is_none_or(|it| it == GROUP)
}

pub(super) fn parent_kind(object: &ApiObject<'_>) -> &'static str {
    if object.key.resource() == "listenersets" { "ListenerSet" } else { "Gateway" }
}

/// The state that all steps of a translation share.
pub(super) struct Translation<'a> {
    pub inputs: &'a GatewayInputs<'a>,
    pub resolve_service: ResolveService<'a>,
    pub grants: Grants<'a>,
    pub totals: RouteTotals,
    pub output: GatewayOutput,
}

impl<'a> Translation<'a> {
    /// Returns the content of a Secret or ConfigMap, and records the dependency on it.
    pub fn read_data(&mut self, key: &Key) -> Option<&'a ReferencedData> {
        self.output.data_keys.insert(key.clone());
        self.inputs.data.get(key)
    }

    pub fn warn(&mut self, object: &ApiObject<'_>, reason: &'static str, message: String) {
        let event = ObjectEvent::new(&object.key, EventSeverity::Warning, reason, message);
        // A route has the same problem for each of its parents. An object's problems are reported together.
        let recent = self.output.problems.iter().rev();
        if !recent.take_while(|it| it.object == event.object).any(|it| it.message == event.message)
        {
            self.output.problems.push(event);
        }
    }

    /// Builds a list of conditions of `object`, and reports the problems among them as Events. `current` is the
    /// value that holds the existing conditions: the object's `status`, or an entry such as `status.parents[0]`.
    pub fn conditions(
        &mut self,
        object: &ApiObject<'_>,
        current: &Value,
        desired: &[DesiredCondition],
    ) -> Vec<Value> {
        // `Programmed` repeats another condition, or is false for a moment while ports and addresses are set up.
        // kactor's own conditions record decisions, not problems.
        let may_warn = |kind: &str| kind != "Programmed" && !kind.starts_with("kactor.dev/");
        for it in desired.iter().filter(|it| !it.message.is_empty() && may_warn(it.kind)) {
            self.warn(object, it.reason, it.message.clone());
        }
        let generation = json::integer(object.value, "/metadata/generation").unwrap_or(0);
        conditions(json::list(current, "/conditions"), desired, generation, self.inputs.now)
    }

    /// Replaces this controller's entries in a status list that other controllers write too, such as `parents`. Each
    /// entry has a reference in `reference_field`, and conditions.
    pub fn set_status_entries(
        &mut self,
        object: &ApiObject<'_>,
        (list_field, reference_field): (&str, &str),
        desired: Vec<(Value, Vec<DesiredCondition>)>,
    ) {
        let controller = self.inputs.controller;
        let current = json::list(&object.value["status"], list_field);
        let is_ours = |it: &&Value| it["controllerName"] == controller;
        if desired.is_empty() && !current.iter().any(|it| is_ours(&it)) {
            return;
        }
        let mut entries: Vec<Value> = current.iter().filter(|it| !is_ours(it)).cloned().collect();
        for (reference, desired) in desired {
            let previous =
                current.iter().filter(is_ours).find(|it| it[reference_field] == reference);
            let conditions = self.conditions(object, previous.unwrap_or(&Value::Null), &desired);
            entries.push(
                json!({reference_field: reference, "controllerName": controller, "conditions": conditions}),
            );
        }
        // If two controllers both moved their entries to the end, they would rewrite the status forever.
        entries
            .sort_by_key(|entry| current.iter().position(|it| it == entry).unwrap_or(usize::MAX));
        self.output.statuses.push((object.key.clone(), json!({list_field: entries})));
    }
}
