//! Validates GatewayClasses and Gateways, and builds their status.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kactor_cache::ClusterCache;
use kactor_json::{Value, json};
use kactor_model::json;
use kactor_protocol::store::Key;

use super::dedicated::{ADDRESS_ANNOTATIONS, DEDICATED_CONDITION};
use super::listener_sets::{self, ListenerSet};
use super::listeners::{GatewayListener, ListenerTerms, quarantined_statuses};
use super::references::resolve_key_pair;
use super::translation::{ApiObject, Translation};
use super::{dedicated, features, fields, ports};
use crate::conditions::DesiredCondition;
use crate::config::gateways::{AddressScope, TransportPort};
use crate::port_conflicts::{is_ingress_service, virtual_ips};
use crate::route_limits::{LimitExceeded, RouteCost, RouteTotals};
use crate::route_table::{ClientValidationMode, Entrypoint, KeyPair};

/// For the Gateways of a namespace, and its ListenerSets on them. All listeners are validated at each change.
const LISTENERS_PER_NAMESPACE_MAX: usize = 4_096;

/// A host name, its certificate's Secret and content, and the named set that gets it.
type HostCertificate<'a> = ((String, Key, &'a KeyPair), Option<String>);

/// The certificate that a Gateway presents to TLS backends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BackendIdentity<'a> {
    Anonymous,
    Certificate(&'a KeyPair),
    /// The reference is invalid, so TLS backends get no requests.
    Unresolved,
}

pub(super) struct Gateway<'a> {
    pub object: &'a ApiObject<'a>,
    /// The Gateway's own listeners, followed by those of its ListenerSets.
    pub listeners: Vec<GatewayListener<'a>>,
    pub sets: Vec<ListenerSet<'a>>,
    /// The port, entrypoint and hostname of each listener, without the `*` of a wildcard.
    hostnames: BTreeSet<(Option<TransportPort>, Option<Entrypoint>, &'a str)>,
    /// The only addresses at which the Gateway is served. An empty set means all addresses.
    pub addresses: BTreeSet<IpAddr>,
    /// The Gateway's key, if it has its own addresses.
    pub dedicated_key: Option<&'a Key>,
    pub identity: BackendIdentity<'a>,
    pub is_quarantined: bool,
    /// The Accepted and ResolvedRefs conditions, if the Gateway's own fields make them false.
    rejection: Option<DesiredCondition>,
    unresolved: Option<DesiredCondition>,
    /// The Programmed condition, if the Gateway needs its own address and has none.
    missing_address: Option<DesiredCondition>,
}

/// Everything about a Gateway that the translation of a route depends on. Unlike the status, it does not change when
/// routes are attached.
#[derive(Clone, PartialEq)]
pub(super) struct GatewayTerms {
    /// The Gateway and its ListenerSets.
    keys: Vec<Key>,
    pub listeners: Vec<ListenerTerms>,
    addresses: BTreeSet<IpAddr>,
    is_dedicated: bool,
    is_valid: bool,
    certificate: Option<KeyPair>,
    is_anonymous: bool,
}

/// Returns the Gateways of this controller's classes, and sets the status of those classes.
pub(super) fn build<'a>(translation: &mut Translation<'a>) -> Vec<Gateway<'a>> {
    let inputs = translation.inputs;
    let classes = inputs.list("gatewayclasses").iter();
    let classes: Vec<_> =
        classes.filter(|it| it.value["spec"]["controllerName"] == inputs.controller).collect();
    for class in &classes {
        fields::CLASS.warn_ignored(translation, class, ("spec", &class.value["spec"]));
        let desired = [DesiredCondition::from_failure("Accepted", check_class(class).as_ref())];
        let conditions = translation.conditions(class, &class.value["status"], &desired);
        let status = json!({"conditions": conditions, "supportedFeatures": features::supported(inputs.cache)});
        translation.output.statuses.push((class.key.clone(), status));
    }
    let sets = listener_sets::index(inputs);
    let (mut gateways, mut counts) = (Vec::new(), BTreeMap::<&str, usize>::new());
    for object in inputs.list("gateways") {
        let class_name = json::text(object.value, "/spec/gatewayClassName");
        if let Some(class) = classes.iter().find(|it| it.key.name() == class_name) {
            let namespace = object.key.namespace();
            let count = counts.entry(namespace).or_default();
            let n_listeners = json::list(object.value, "/spec/listeners").len();
            let has_room = *count + n_listeners <= LISTENERS_PER_NAMESPACE_MAX;
            let sets = sets.get(&(namespace, object.key.name())).map_or(&[][..], Vec::as_slice);
            let build = || Gateway::build(translation, (object, class), sets, has_room);
            let gateway = inputs.quarantine.run(&object.key, object.value, build);
            *count +=
                gateway.listeners.iter().filter(|it| it.owner.key.namespace() == namespace).count();
            gateways.push(gateway);
        }
    }
    ports::assign(translation, &mut gateways);
    for gateway in gateways.iter_mut().filter(|it| it.is_valid()) {
        gateway.add_certificates(translation);
    }
    gateways
}

/// Returns the IP addresses that a Gateway asks for. An entry of `spec.addresses` without a value accepts any address.
pub(crate) fn requested_addresses(gateway: &Value) -> BTreeSet<IpAddr> {
    let entries = json::list(gateway, "/spec/addresses").iter().map(|it| json::text(it, "/value"));
    let annotations = &gateway["spec"]["infrastructure"]["annotations"];
    let lists = ADDRESS_ANNOTATIONS.into_iter().filter_map(|it| annotations[it].as_str());
    entries
        .chain(lists.flat_map(|it| it.split(',')))
        .filter_map(|it| it.trim().parse().ok())
        .collect()
}

/// Rejects a Gateway that is limited to addresses which the proxy cannot tell from others. With the traffic policy
/// `Cluster`, a connection to the virtual IP arrives from another node as if the client had used a node's address.
fn check_addresses(cache: &ClusterCache, requested: &BTreeSet<IpAddr>) -> Option<DesiredCondition> {
    let is_requested = |text: &str| text.parse::<IpAddr>().is_ok_and(|it| requested.contains(&it));
    let mut services = cache.services().in_namespace("kube-system");
    let service = services
        .find(|it| is_ingress_service(it) && !it.is_external_local && !it.ingress.is_empty())?;
    let is_ambiguous = service.ingress.iter().filter_map(|it| it["ip"].as_str()).any(is_requested)
        || cache.nodes().iter().flat_map(|it| &it.addresses).any(|it| is_requested(it));
    let message = "the Gateway is not served: it can only be limited to spec.addresses if the Service \
                   kube-system/kactor-ingress has externalTrafficPolicy: Local";
    is_ambiguous.then(|| DesiredCondition::unsatisfied("Accepted", "UnsupportedAddress", message))
}

fn check_class(class: &ApiObject<'_>) -> Option<DesiredCondition> {
    let parameters = json::find(class.value, "/spec/parametersRef").map(|_| {
        let name = class.key.name();
        let message = format!(
            "kactor does not support parameters; remove spec.parametersRef of GatewayClass {name}"
        );
        DesiredCondition::unsatisfied("Accepted", "InvalidParameters", message)
    });
    parameters.or_else(|| dedicated::check_class(class))
}

fn check_spec(spec: &Value) -> Option<DesiredCondition> {
    let reject = |reason, cause: String| {
        let message = format!("the Gateway is not served: {cause}");
        Some(DesiredCondition::unsatisfied("Accepted", reason, message))
    };
    if json::find(spec, "/infrastructure/parametersRef").is_some() {
        let cause = "kactor does not support parameters; remove spec.infrastructure.parametersRef";
        return reject("InvalidParameters", cause.to_owned());
    }
    let is_ip_address = |it: &Value| {
        json::opt_text(it, "/type").is_none_or(|it| it == "IPAddress")
            && json::opt_text(it, "/value").is_none_or(|it| it.parse::<IpAddr>().is_ok())
    };
    if let Some(index) = json::list(spec, "/addresses").iter().position(|it| !is_ip_address(it)) {
        return reject(
            "UnsupportedAddress",
            format!("spec.addresses[{index}] is not an IP address"),
        );
    }
    reject("Invalid", fields::GATEWAY.check_restrictions("spec", spec).err()?.to_string())
}

/// Adds the listeners of one object to the limits. It stops as soon as they are exceeded, because every name of every
/// certificate of every listener is an entry.
fn admit_certificates<'a>(
    totals: &mut RouteTotals,
    listeners: &[GatewayListener<'a>],
    default_set: Option<&String>,
) -> Result<Vec<HostCertificate<'a>>, LimitExceeded> {
    let namespace = listeners[0].owner.key.namespace();
    let (mut cost, mut certificates) = (RouteCost::default(), Vec::new());
    for listener in listeners {
        cost.add_routes(1, listener.client_validation.as_ref().map_or(0, |it| it.ca_bundle.len()));
        if !listener.is_valid() {
            continue;
        }
        let parsed = listener.parsed_certificates().iter();
        totals.try_read(namespace, parsed.map(|it| it.1.chain.len()).sum())?;
        for it in listener.certificates() {
            cost.add_bytes(it.2.chain.len() + it.2.key.len());
            totals.check_room(namespace, cost)?;
            certificates.push((it, listener.route_set.as_ref().or(default_set).cloned()));
        }
    }
    totals.try_add(namespace, cost)?;
    Ok(certificates)
}

impl<'a> Gateway<'a> {
    /// Without `has_room`, the Gateway is rejected and gets no listeners.
    fn build(
        translation: &mut Translation<'a>,
        (object, class): (&'a ApiObject<'a>, &ApiObject<'_>),
        sets: &[&'a ApiObject<'a>],
        has_room: bool,
    ) -> Self {
        let spec = &object.value["spec"];
        fields::GATEWAY.warn_ignored(translation, object, ("spec", spec));
        let cache = translation.inputs.cache;
        let is_dedicated = dedicated::is_dedicated(cache, class.value, object.value);
        let mut listeners: Vec<_> = json::list(spec, "/listeners")
            .iter()
            .take_while(|_| has_room)
            .enumerate()
            .map(|it| GatewayListener::build(translation, (object, object), it, is_dedicated))
            .collect();
        let sets = listener_sets::attach(
            translation,
            (object, is_dedicated),
            (sets, has_room),
            &mut listeners,
        );
        let allowed = (!sets.is_empty()).then(|| ports::AllowedPorts::load(translation));
        listener_sets::reject_conflicts(&mut listeners, allowed.as_ref());
        let hostnames = listeners
            .iter()
            .map(|it| (it.port, it.entrypoint, it.hostname().trim_start_matches('*')))
            .collect();
        let mut gateway = Self {
            object,
            listeners,
            sets,
            hostnames,
            addresses: requested_addresses(object.value),
            dedicated_key: is_dedicated.then_some(&object.key),
            identity: BackendIdentity::Anonymous,
            is_quarantined: translation.inputs.quarantine.contains(&object.key, object.value),
            rejection: check_class(class).or_else(|| check_spec(spec)),
            unresolved: None,
            missing_address: None,
        };
        if !has_room {
            let message = format!(
                "the Gateway is not served: its namespace would have more than {LISTENERS_PER_NAMESPACE_MAX} \
                 listeners; remove other Gateways"
            );
            gateway.rejection = Some(DesiredCondition::unsatisfied("Accepted", "Invalid", message));
        }
        if is_dedicated {
            gateway.addresses.clear();
            gateway.missing_address =
                dedicated::add(translation, object, requested_addresses(object.value));
        } else if !gateway.addresses.is_empty() {
            let rejection = gateway.rejection.take();
            gateway.rejection = rejection.or_else(|| check_addresses(cache, &gateway.addresses));
            translation.output.gateways.uses_virtual_ip |=
                !gateway.addresses.is_disjoint(&virtual_ips(cache));
        }
        if let Some(reference) = json::find(spec, "/tls/backend/clientCertificateRef") {
            match resolve_key_pair(translation, ("Gateway", object.key.namespace()), reference) {
                Ok((_, key_pair)) => gateway.identity = BackendIdentity::Certificate(key_pair),
                Err(error) => {
                    let reason = "InvalidClientCertificateRef";
                    gateway.identity = BackendIdentity::Unresolved;
                    gateway.unresolved = Some(error.condition(reason, reason));
                }
            }
        }
        gateway
    }

    pub fn terms(&self) -> GatewayTerms {
        let objects = [self.object].into_iter().chain(self.sets.iter().map(|it| it.object));
        GatewayTerms {
            keys: objects.map(|it| it.key.clone()).collect(),
            listeners: self.listeners.iter().map(GatewayListener::terms).collect(),
            addresses: self.addresses.clone(),
            is_dedicated: self.dedicated_key.is_some(),
            is_valid: self.is_valid(),
            certificate: match self.identity {
                BackendIdentity::Certificate(it) => Some(it.clone()),
                BackendIdentity::Anonymous | BackendIdentity::Unresolved => None,
            },
            is_anonymous: self.identity == BackendIdentity::Anonymous,
        }
    }

    /// For a Gateway with its own addresses, the result lacks them, because they may not be assigned yet.
    pub fn scope(&self) -> AddressScope {
        AddressScope {
            is_dedicated: self.dedicated_key.is_some(),
            addresses: self.addresses.clone(),
        }
    }

    /// The name under which the certificates are kept if the Gateway is limited to some of the shared addresses.
    pub fn certificate_set(&self) -> Option<String> {
        let key = &self.object.key;
        (!self.addresses.is_empty())
            .then(|| format!("{}/{}:certificates", key.namespace(), key.name()))
    }

    /// Rejects the Gateway, or the listeners of a ListenerSet, if their certificates and one fallback 404 route per
    /// listener exceed the route limits of their namespace.
    fn add_certificates(&mut self, translation: &mut Translation<'_>) {
        let (gateway, certificate_set) = (self.object, self.certificate_set());
        for listeners in self.listeners.chunk_by_mut(|a, b| a.owner.key == b.owner.key) {
            let owner = listeners[0].owner;
            let admitted =
                admit_certificates(&mut translation.totals, listeners, certificate_set.as_ref());
            if let Err(limit) = &admitted {
                if owner.key != gateway.key {
                    listeners
                        .iter_mut()
                        .for_each(|it| it.reject("TooManyListeners", &limit.to_string()));
                    continue;
                }
                let message = format!("the Gateway is not served: {limit}; remove other Gateways");
                self.rejection =
                    Some(DesiredCondition::unsatisfied("Accepted", "Invalid", message));
                return;
            }
            let output = &mut translation.output;
            for ((host, secret, key_pair), set) in admitted.into_iter().flatten() {
                let own = match set {
                    Some(name) => Some(output.named_set(&name)),
                    None => output.dedicated.get_mut(&gateway.key).map(|it| &mut it.config),
                };
                if let Some(own) = own {
                    own.certificates.entry(host).or_insert_with(|| key_pair.clone());
                } else {
                    let created = owner.created.max(gateway.created);
                    output.certificates.push((host, secret, (created, owner.key.clone())));
                }
            }
        }
    }

    /// Whether a listener on the same port has this hostname, which comes from `hostnames::covering`.
    pub fn has_hostname(&self, listener: &GatewayListener<'_>, hostname: &str) -> bool {
        self.hostnames.contains(&(listener.port, listener.entrypoint, hostname))
    }

    fn own_listeners(&self) -> &[GatewayListener<'a>] {
        &self.listeners[..self.listeners.partition_point(|it| it.owner.key == self.object.key)]
    }

    /// Whether the Gateway's valid listeners are served.
    pub fn is_valid(&self) -> bool {
        self.rejection.is_none()
    }

    fn accepted(&self) -> DesiredCondition {
        let rejected = self.own_listeners().iter().filter(|it| !it.is_accepted());
        let rejected: Vec<&str> = rejected.map(GatewayListener::name).collect();
        if self.rejection.is_some() || rejected.is_empty() {
            return DesiredCondition::from_failure("Accepted", self.rejection.as_ref());
        }
        DesiredCondition {
            kind: "Accepted",
            is_true: rejected.len() < self.own_listeners().len(),
            reason: "ListenersNotValid",
            message: format!("these listeners are not valid: {}", rejected.join(", ")),
        }
    }

    fn programmed(
        &self,
        listeners: &[DesiredCondition],
        dedicated_addresses: Option<&BTreeSet<IpAddr>>,
    ) -> DesiredCondition {
        if !listeners.iter().any(|it| it.is_true) {
            let pending = listeners.iter().find(|it| it.reason == "Pending").cloned();
            return pending.unwrap_or_else(|| {
                DesiredCondition::unsatisfied("Programmed", "Invalid", "no listener is served")
            });
        }
        if let Some(condition) = &self.missing_address {
            return condition.clone();
        }
        // Each host that runs the ingress adds its address to the status if the Gateway requests it, so the status
        // shows which addresses are served.
        let listed = json::list(self.object.value, "/status/addresses").iter();
        let listed = listed.filter_map(|it| json::text(it, "/value").parse().ok());
        let served = dedicated_addresses.cloned().unwrap_or_else(|| listed.collect());
        match requested_addresses(self.object.value).iter().find(|it| !served.contains(it)) {
            None => DesiredCondition::satisfied("Programmed", "Programmed"),
            Some(address) => {
                let message =
                    format!("the ingress is not served at the requested address {address}");
                DesiredCondition::unsatisfied("Programmed", "AddressNotUsable", message)
            }
        }
    }

    pub fn set_status(&self, translation: &mut Translation<'_>) {
        let (inputs, object) = (translation.inputs, self.object);
        let programmed: Vec<DesiredCondition> =
            self.listeners.iter().map(|it| it.programmed(inputs, self.is_valid())).collect();
        let dedicated_addresses =
            translation.output.dedicated.get(&object.key).map(|it| it.config.addresses.clone());
        let summary = self.programmed(&programmed, dedicated_addresses.as_ref());
        let mut n_sets = 0_usize;
        for set in &self.sets {
            let parent = (self.is_valid(), &summary);
            n_sets += usize::from(set.set_status(translation, self, parent));
        }
        let mut desired = vec![self.accepted(), summary];
        if self.dedicated_key.is_some() {
            desired.push(DesiredCondition::satisfied(DEDICATED_CONDITION, "DedicatedAddress"));
        }
        let mut validations = self.listeners.iter().filter_map(|it| it.client_validation.as_ref());
        if validations.any(|it| it.mode == ClientValidationMode::AllowInvalid) {
            let kind = "InsecureFrontendValidationMode";
            desired.push(DesiredCondition::satisfied(kind, "ConfigurationChanged"));
        }
        if self.identity != BackendIdentity::Anonymous {
            desired.push(DesiredCondition::from_failure("ResolvedRefs", self.unresolved.as_ref()));
        }
        let conditions = translation.conditions(object, &object.value["status"], &desired);
        let listeners = self.own_listeners().iter().zip(programmed);
        let listeners: Value = match self.is_quarantined {
            true => quarantined_statuses(translation, object),
            false => listeners.map(|(it, programmed)| it.status(translation, programmed)).collect(),
        };
        let mut status = json!({"conditions": conditions, "listeners": listeners});
        // Older CRDs drop the field, so it would be written again and again.
        let has_count = json::find(object.value, "/status/attachedListenerSets").is_some();
        if has_count || !self.sets.is_empty() {
            status["attachedListenerSets"] = json!(n_sets);
        }
        if let Some(addresses) = dedicated_addresses {
            let entry = |it: &IpAddr| json!({"type": "IPAddress", "value": it});
            // Null removes the field.
            status["addresses"] = if addresses.is_empty() {
                Value::Null
            } else {
                addresses.iter().map(entry).collect()
            };
        }
        translation.output.statuses.push((object.key.clone(), status));
    }
}
