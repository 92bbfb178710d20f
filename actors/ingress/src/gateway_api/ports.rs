//! Decides which listeners get a port other than the proxy's HTTP and HTTPS ports, and describes those ports for the
//! proxy.
//!
//! No port on the hosts is allowed by default. A successful bind does not show that a port is free, because a service
//! of the host may be restarting, so only the administrator can say which ports are.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use kactor_cache::{ClusterCache, Service};
use kactor_model::json;
use kactor_protocol::store::Key;

use super::gateways::Gateway;
use super::listeners::{GatewayListener, PORT_ASSIGNED};
use super::translation::{ApiObject, GatewayInputs, Translation};
use crate::annotations::values::{ExpectedFormat, Parsed};
use crate::config::gateways::{
    AddressScope, GatewayPort, HttpsListener, PortAction, TransportPort,
};
use crate::port_conflicts::virtual_ips;

pub(crate) const PORTS_SETTING: &str = "gateway-ports";
/// SSH, the API, pod traffic between hosts, the kubelet API, cluster DNS and the health check for load balancers.
const RESERVED: [u16; 7] = [22, 6443, 8472, 8473, 10_250, 10_253, 10_256];
const HOST_PORTS_MAX: usize = 100;
const HOST_PORTS_PER_NAMESPACE_MAX: usize = 25;
/// An EndpointSlice has at most 100 ports.
const PORTS_PER_GATEWAY_MAX: usize = 64;

/// The ports that listeners may use on the hosts, each for one namespace or for all.
#[derive(Debug, Default)]
pub(crate) struct AllowedPorts(Vec<(RangeInclusive<u16>, Option<String>)>);

impl AllowedPorts {
    pub fn parse(text: &str) -> Parsed<Self> {
        let entry = |text: &str| {
            let (range, namespace) = match text.split_once('=') {
                Some((range, namespace)) => (range, Some(namespace.trim().to_owned())),
                None => (text, None),
            };
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last): (u16, u16) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
            let is_valid = 0 < first && first <= last && namespace.as_deref() != Some("");
            is_valid.then_some((first..=last, namespace))
        };
        let entries = text.split([',', '\n']).filter(|it| !it.trim().is_empty());
        entries.map(entry).collect::<Option<_>>().map(Self).ok_or(ExpectedFormat(
            "ports or ranges, each with an optional namespace, such as 8080, 9000-9010=shop",
        ))
    }

    pub(super) fn load(translation: &mut Translation<'_>) -> Self {
        let key = Key::new("", "configmaps", "kube-system", "ingress-settings").ok();
        let data = key.and_then(|it| translation.read_data(&it));
        let text = data.and_then(|it| it.entries().get(PORTS_SETTING));
        // An invalid value is reported with the other settings.
        text.and_then(|it| Self::parse(it).ok()).unwrap_or_default()
    }

    /// Whether the listener needs no entry or has one.
    pub(super) fn admits(&self, listener: &GatewayListener<'_>) -> bool {
        let port = listener.own_port().filter(|it| it.needs_socket(listener.is_dedicated));
        port.is_none_or(|it| self.allows(it.number(), listener.owner.key.namespace()))
    }

    /// An entry with a namespace takes its ports out of the entries without one.
    fn allows(&self, port: u16, namespace: &str) -> bool {
        let mut entries = self.0.iter().filter(|it| it.0.contains(&port));
        match entries.clone().any(|it| it.1.is_some()) {
            true => entries.any(|it| it.1.as_deref() == Some(namespace)),
            false => entries.next().is_some(),
        }
    }
}

/// The ports that have been given out.
#[derive(Default)]
struct Assignments<'a> {
    allowed: AllowedPorts,
    /// The namespaces for which each port is open on the hosts.
    sockets: BTreeMap<TransportPort, BTreeSet<&'a str>>,
    /// Who has each port at the shared addresses: a namespace, and the indexes of Gateways with their addresses.
    shared: BTreeMap<TransportPort, (&'a str, BTreeMap<usize, AddressScope>)>,
    by_gateway: BTreeMap<usize, BTreeSet<TransportPort>>,
    /// Whether a Service takes the port, so that not every listener costs a pass over the Services.
    taken: BTreeMap<TransportPort, bool>,
}

/// Rejects the listeners that cannot have their ports.
pub(super) fn assign<'a>(translation: &mut Translation<'a>, gateways: &mut [Gateway<'a>]) {
    let (mut wanted, mut reserved) = (Vec::new(), Vec::new());
    for (index, gateway) in gateways.iter().enumerate() {
        // Its listeners are not translated, but another tenant must not get their ports meanwhile.
        if gateway.is_quarantined {
            for owner in [gateway.object].into_iter().chain(gateway.sets.iter().map(|it| it.object))
            {
                reserved.extend(recorded_ports(owner).map(|it| (index, owner.key.namespace(), it)));
            }
        }
        for (position, listener) in gateway.listeners.iter().enumerate() {
            let Some(port) = listener.own_port() else { continue };
            // A listener that becomes invalid for a while must not lose its port to another tenant.
            let is_holder = has_recorded(listener, port);
            if is_holder || (gateway.is_valid() && listener.is_accepted()) {
                wanted.push((!is_holder, index, position, port));
            }
        }
    }
    if wanted.is_empty() {
        return;
    }
    // The present users come first, so that an old Gateway cannot take a port by being edited.
    wanted.sort_unstable();
    let mut assignments =
        Assignments { allowed: AllowedPorts::load(translation), ..Assignments::default() };
    for (index, namespace, port) in reserved {
        // A port that is no longer allowed needs no reservation.
        assignments.add(translation.inputs, (index, gateways[index].scope()), namespace, port).ok();
    }
    let node_ports = translation.inputs.node_ports.as_ref();
    for (is_new, index, position, port) in wanted {
        let (scope, listener) = (gateways[index].scope(), &mut gateways[index].listeners[position]);
        let namespace = listener.owner.key.namespace();
        // A listener keeps its port if the range changes, so that an upgrade or a new flag does not stop it.
        let is_node_port = is_new
            && port.needs_socket(scope.is_dedicated)
            && node_ports.is_some_and(|it| it.contains(&port.number()));
        let result = match is_node_port {
            true => Err("is in the range of NodePorts; use another port".to_owned()),
            false => assignments.add(translation.inputs, (index, scope), namespace, port),
        };
        match result {
            Ok(()) => listener.has_port = true,
            Err(cause) => listener.reject("PortUnavailable", &format!("port {port} {cause}")),
        }
    }
}

fn has_recorded(listener: &GatewayListener<'_>, port: TransportPort) -> bool {
    recorded_ports(listener.owner).any(|it| it == port)
}

/// Returns the ports that the status of a Gateway or ListenerSet records.
fn recorded_ports<'a>(object: &ApiObject<'a>) -> impl Iterator<Item = TransportPort> + use<'a> {
    let statuses = json::list(object.value, "/status/listeners").iter();
    let conditions = statuses.flat_map(|it| json::list(it, "conditions"));
    conditions.filter(|it| it["type"] == PORT_ASSIGNED).filter_map(|it| {
        match it["message"].as_str()?.split_once('/')? {
            (number, "TCP") => number.parse().ok().map(TransportPort::Tcp),
            (number, "UDP") => number.parse().ok().map(TransportPort::Udp),
            _ => None,
        }
    })
}

/// How firmly a listener holds its own port, according to its object's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PortTenure {
    None,
    /// The object has the port, but perhaps for another protocol.
    Object,
    /// The listener has the port, and the object has not been edited since.
    Listener,
}

impl PortTenure {
    pub fn of(listener: &GatewayListener<'_>) -> Self {
        let Some(port) = listener.own_port().filter(|it| has_recorded(listener, *it)) else {
            return Self::None;
        };
        let (object, port) = (listener.owner.value, port.to_string());
        let statuses = json::list(object, "/status/listeners").iter();
        let own = statuses.filter(|it| it["name"] == listener.name());
        let is_current = own.flat_map(|it| json::list(it, "/conditions")).any(|it| {
            it["type"] == PORT_ASSIGNED
                && it["message"] == port.as_str()
                && it["observedGeneration"] == object["metadata"]["generation"]
        });
        if is_current { Self::Listener } else { Self::Object }
    }
}

impl<'a> Assignments<'a> {
    /// The error continues a sentence that starts with the port. It does not name other tenants' objects.
    fn add(
        &mut self,
        inputs: &GatewayInputs<'_>,
        (gateway, scope): (usize, AddressScope),
        namespace: &'a str,
        port: TransportPort,
    ) -> Result<(), String> {
        let own = self.by_gateway.entry(gateway).or_default();
        if !own.contains(&port) && own.len() >= PORTS_PER_GATEWAY_MAX {
            return Err(format!("exceeds the limit of {PORTS_PER_GATEWAY_MAX} ports per Gateway"));
        }
        if port.needs_socket(scope.is_dedicated) {
            self.check_socket(inputs.cache, namespace, port)?;
            if !scope.is_dedicated {
                self.add_shared(inputs.cache, (gateway, scope), namespace, port)?;
            }
            self.sockets.entry(port).or_default().insert(namespace);
        }
        self.by_gateway.entry(gateway).or_default().insert(port);
        Ok(())
    }

    fn check_socket(
        &self,
        cache: &ClusterCache,
        namespace: &str,
        port: TransportPort,
    ) -> Result<(), String> {
        let number = port.number();
        if RESERVED.contains(&number) || is_api_port(cache, number) {
            return Err("is needed to run or manage the hosts; use another port".to_owned());
        }
        if !self.allowed.allows(number, namespace) {
            return Err(format!(
                "is not allowed for namespace {namespace}; an administrator can add {number}={namespace} to \
                 {PORTS_SETTING} in the ConfigMap kube-system/ingress-settings"
            ));
        }
        let others = || self.sockets.iter().filter(|it| *it.0 != port);
        if others().count() >= HOST_PORTS_MAX {
            return Err(format!("exceeds the limit of {HOST_PORTS_MAX} ports on the hosts"));
        }
        if others().filter(|it| it.1.contains(namespace)).count() >= HOST_PORTS_PER_NAMESPACE_MAX {
            return Err(format!(
                "exceeds the limit of {HOST_PORTS_PER_NAMESPACE_MAX} ports on the hosts per namespace"
            ));
        }
        Ok(())
    }

    fn add_shared(
        &mut self,
        cache: &ClusterCache,
        (gateway, scope): (usize, AddressScope),
        namespace: &'a str,
        port: TransportPort,
    ) -> Result<(), String> {
        let is_taken = || cache.services().iter().any(|it| takes_port(cache, it, port));
        if *self.taken.entry(port).or_insert_with(is_taken) {
            return Err("is used by a Service at the nodes' addresses".to_owned());
        }
        let (holder, users) =
            self.shared.entry(port).or_insert_with(|| (namespace, BTreeMap::new()));
        if users.contains_key(&gateway) {
            return Ok(());
        }
        if *holder != namespace || users.values().any(|it| it.overlaps(&scope)) {
            return Err("is used by another Gateway".to_owned());
        }
        users.insert(gateway, scope);
        Ok(())
    }
}

fn is_api_port(cache: &ClusterCache, port: u16) -> bool {
    let key = Key::new("discovery.k8s.io", "endpointslices", "default", "kubernetes").ok();
    key.and_then(|it| cache.endpoint_slices().get(&it)).is_some_and(|slice| {
        let mut ports = kactor_cache::json::list(&slice.ports, "").iter();
        ports.any(|it| it["port"] == port)
    })
}

/// Whether the Service's DNAT rule gets the traffic for this port of a node.
fn takes_port(cache: &ClusterCache, service: &Service, port: TransportPort) -> bool {
    let protocol = if matches!(port, TransportPort::Udp(_)) { "UDP" } else { "TCP" };
    let is_external = |address: &String| {
        service.external_ips.contains(address)
            || service.ingress.iter().any(|it| it["ip"] == address.as_str())
    };
    (!service.external_ips.is_empty() || !service.ingress.is_empty())
        && service
            .ports
            .iter()
            .any(|it| it.protocol == protocol && it.port == i64::from(port.number()))
        && cache
            .nodes()
            .iter()
            .filter(|it| it.is_kactor_host())
            .flat_map(|it| &it.addresses)
            .any(is_external)
}

/// Adds the Gateway's own ports and its HTTPS listeners to the output. Call it once the routes are attached.
pub(super) fn publish(translation: &mut Translation<'_>, gateway: &Gateway<'_>) {
    let cache = translation.inputs.cache;
    let (output, mut scope) = (&mut translation.output, gateway.scope());
    if !gateway.is_valid() {
        return;
    }
    let mut actions = BTreeMap::new();
    for listener in gateway.listeners.iter().filter(|it| it.has_port && it.is_accepted()) {
        let action = match listener.entrypoint.zip(listener.route_set.clone()) {
            Some((entrypoint, route_set)) => {
                output.named_set(&route_set);
                PortAction::Route { entrypoint, route_set }
            }
            None => {
                let (source, backends) = listener.forwarded.clone().unwrap_or_default();
                PortAction::Forward { source, backends }
            }
        };
        actions.extend(listener.own_port().map(|it| (it, action)));
    }
    if let Some(own) = output.dedicated.get_mut(&gateway.object.key) {
        scope.addresses.clone_from(&own.config.addresses);
        if let Some(request) = &mut own.request {
            let forwarded = actions.keys().filter(|it| !it.needs_socket(true));
            request.ports =
                forwarded.map(|it| it.number()).filter(|it| ![80, 443].contains(it)).collect();
        }
    }
    for (port, action) in actions {
        // A proxy that does not listen on all addresses learns the virtual IP from an entry of its own. Older proxies
        // would reject a new field.
        let addresses = virtual_ips(cache);
        if scope == AddressScope::default() && !addresses.is_empty() {
            let scope = AddressScope { is_dedicated: false, addresses };
            output.gateways.ports.push(GatewayPort { port, scope, action: action.clone() });
        }
        output.gateways.ports.push(GatewayPort { port, scope: scope.clone(), action });
    }
    let https =
        gateway.listeners.iter().filter(|it| it.spec["protocol"] == "HTTPS" && it.is_valid());
    let https: Vec<HttpsListener> = https
        .map(|it| HttpsListener {
            hostname: it.hostname().to_lowercase(),
            port: it.own_port().map(TransportPort::number),
            scope: scope.clone(),
            certificate_set: gateway.certificate_set().filter(|_| it.own_port().is_none()),
        })
        .collect();
    // A dedicated Gateway with one listener refuses other names already.
    if !scope.is_dedicated || https.len() > 1 {
        output.gateways.https_listeners.extend(https);
    }
}

/// Removes the HTTPS listeners if no request can be misdirected among them, so that an older proxy accepts the
/// configuration.
pub(super) fn drop_needless_listeners(listeners: &mut Vec<HttpsListener>) {
    let first = listeners.first().map(|it| it.hostname.clone());
    if listeners
        .iter()
        .all(|it| it.certificate_set.is_none() && Some(&it.hostname) == first.as_ref())
    {
        listeners.clear();
    }
}
