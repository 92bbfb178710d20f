//! Validates a listener: its protocol and port, route kinds, certificates and client certificate validation.

use std::cell::RefCell;
use std::collections::BTreeMap;

use kactor_cache::{ClusterCache, Selector};
use kactor_json::{Value, json};
use kactor_model::json;
use kactor_protocol::store::Key;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

use super::hostnames::HostnameSet;
use super::references::{resolve_ca_bundle, resolve_key_pair};
use super::translation::{ApiObject, GROUP, GatewayInputs, RouteKind, Translation, parent_kind};
use super::{fields, hostnames};
use crate::conditions::DesiredCondition;
use crate::config::gateways::TransportPort;
use crate::host_owners::HostUse;
use crate::route_table::{Backend, ClientValidation, ClientValidationMode, Entrypoint, KeyPair};

/// The condition whose message records the port that a listener was given, such as `9000/TCP`.
pub(super) const PORT_ASSIGNED: &str = "kactor.dev/PortAssigned";
/// The condition whose message records the namespace whose TCPRoute or UDPRoute has the listener.
const NAMESPACE_ASSIGNED: &str = "kactor.dev/NamespaceAssigned";

pub(super) struct GatewayListener<'a> {
    /// The Gateway or ListenerSet that has the listener.
    pub owner: &'a ApiObject<'a>,
    pub spec: &'a Value,
    /// `None` if kactor does not serve the protocol on that port. The proxy's HTTP and HTTPS ports are 80 and 443 here.
    pub port: Option<TransportPort>,
    /// Also `None` for TCP and UDP.
    pub entrypoint: Option<Entrypoint>,
    /// Whether the listener was given its `own_port`.
    pub has_port: bool,
    /// The name under which the routes and certificates for `own_port` are kept.
    pub route_set: Option<String>,
    /// The source and the backends of the TCPRoute or UDPRoute that has the listener, and its namespace.
    pub forwarded: Option<(String, Vec<Backend>)>,
    pub forwarded_namespace: Option<&'a str>,
    pub kinds: Vec<RouteKind>,
    pub namespaces: NamespaceFilter<'a>,
    pub client_validation: Option<ClientValidation>,
    pub n_attached: usize,
    /// The namespaces and hostnames of the accepted HTTPRoutes and GRPCRoutes.
    pub http_hosts: HostnameSet,
    pub grpc_hosts: HostnameSet,
    pub is_dedicated: bool,
    certificates: Vec<(Key, &'a KeyPair)>,
    /// The Accepted and ResolvedRefs conditions, if they are false.
    rejection: Option<DesiredCondition>,
    unresolved: Option<DesiredCondition>,
}

/// A listener's part of `GatewayTerms`.
#[derive(Clone, PartialEq)]
pub(super) struct ListenerTerms {
    pub owner: Key,
    pub spec: Value,
    port: Option<TransportPort>,
    entrypoint: Option<Entrypoint>,
    route_set: Option<String>,
    client_validation: Option<ClientValidation>,
    is_valid: bool,
}

impl<'a> GatewayListener<'a> {
    /// `is_dedicated` means that the Gateway has its own load balancer address.
    pub fn build(
        translation: &mut Translation<'a>,
        (gateway, owner): (&ApiObject<'a>, &'a ApiObject<'a>),
        (index, spec): (usize, &'a Value),
        is_dedicated: bool,
    ) -> Self {
        let mut listener = Self {
            owner,
            spec,
            port: None,
            entrypoint: None,
            has_port: false,
            route_set: None,
            forwarded: None,
            forwarded_namespace: None,
            kinds: Vec::new(),
            namespaces: NamespaceFilter::of_listener(spec, owner.key.namespace()),
            client_validation: None,
            n_attached: 0,
            http_hosts: HostnameSet::default(),
            grpc_hosts: HostnameSet::default(),
            is_dedicated,
            certificates: Vec::new(),
            rejection: None,
            unresolved: None,
        };
        let location = format!("spec.listeners[{index}]");
        fields::LISTENER.warn_ignored(translation, owner, (&location, spec));
        // The conformance tests expect a missing CA to be reported before an unavailable port.
        if spec["protocol"] == "HTTPS" {
            listener.resolve_certificates(translation);
            listener.resolve_client_validation(translation, gateway);
        }
        listener.check_protocol(translation.inputs);
        if let Err(field) = fields::LISTENER.check_restrictions(&location, spec) {
            listener.reject("UnsupportedValue", &field.to_string());
        }
        let (host, namespace) = (listener.hostname().to_lowercase(), owner.key.namespace());
        let usage = HostUse::Listener((owner.key != gateway.key).then(|| gateway.key.namespace()));
        let check = translation.inputs.owners.check(&host, namespace, usage);
        if let Some(refusal) =
            check.err().filter(|_| !is_dedicated && listener.entrypoint.is_some())
        {
            listener.reject("HostnameConflict", &format!("its hostname is taken: {refusal}"));
            // Without an entrypoint, the listener does not even answer 404 for the hostname.
            (listener.port, listener.entrypoint) = (None, None);
        }
        let (namespace, name) = (gateway.key.namespace(), gateway.key.name());
        let port = listener.own_port().filter(|_| listener.entrypoint.is_some());
        listener.route_set = port.map(|it| format!("{namespace}/{name}:{}", it.number()));
        listener
    }

    pub fn terms(&self) -> ListenerTerms {
        ListenerTerms {
            owner: self.owner.key.clone(),
            spec: self.spec.clone(),
            port: self.port,
            entrypoint: self.entrypoint,
            route_set: self.route_set.clone(),
            client_validation: self.client_validation.clone(),
            is_valid: self.is_valid(),
        }
    }

    pub fn name(&self) -> &'a str {
        json::text(self.spec, "/name")
    }

    pub fn hostname(&self) -> &'a str {
        json::text(self.spec, "/hostname")
    }

    /// Returns the port unless it is the proxy's HTTP or HTTPS port.
    pub fn own_port(&self) -> Option<TransportPort> {
        let shared = self.entrypoint.map(|it| TransportPort::Tcp(default_port(it)));
        self.port.filter(|it| Some(*it) != shared)
    }

    /// Whether a TCPRoute or UDPRoute of the namespace gets the listener, rather than an older one. The namespace that
    /// has it keeps it, because anybody can attach an old route.
    pub fn prefers(&self, namespace: &str) -> bool {
        let mut conditions = json::list(self.current_status(), "/conditions").iter();
        self.forwarded_namespace.is_none_or(|older| {
            older != namespace
                && conditions
                    .any(|it| it["type"] == NAMESPACE_ASSIGNED && it["message"] == namespace)
        })
    }

    fn current_status(&self) -> &'a Value {
        let statuses = json::list(self.owner.value, "/status/listeners");
        statuses.iter().find(|it| it["name"] == self.name()).unwrap_or(&Value::Null)
    }

    pub fn is_accepted(&self) -> bool {
        self.rejection.is_none()
    }

    /// Whether the listener can serve its routes.
    pub fn is_valid(&self) -> bool {
        let lacks_certificate = self.spec["protocol"] == "HTTPS" && self.certificates.is_empty();
        self.is_accepted() && !self.kinds.is_empty() && !lacks_certificate
    }

    pub fn reject(&mut self, reason: &'static str, cause: &str) {
        let message = format!("listener {} is not served: {cause}", self.name());
        self.rejection.get_or_insert(DesiredCondition::unsatisfied("Accepted", reason, message));
    }

    fn set_unresolved(&mut self, mut condition: DesiredCondition) {
        condition.message = format!("listener {}: {}", self.name(), condition.message);
        self.unresolved.get_or_insert(condition);
    }

    fn check_protocol(&mut self, inputs: &GatewayInputs<'_>) {
        const HTTP_KINDS: &[RouteKind] = &[RouteKind::Http, RouteKind::Grpc];
        let protocol = json::text(self.spec, "/protocol");
        let mode = json::opt_text(self.spec, "/tls/mode").unwrap_or("Terminate");
        let (entrypoint, kinds) = match (protocol, mode) {
            ("HTTP", _) => (Some(Entrypoint::Http), HTTP_KINDS),
            ("HTTPS", "Terminate") => (Some(Entrypoint::Https), HTTP_KINDS),
            ("TLS", "Passthrough") => (Some(Entrypoint::Https), &[RouteKind::Tls][..]),
            ("TCP", _) => (None, &[RouteKind::Tcp][..]),
            ("UDP", _) => (None, &[RouteKind::Udp][..]),
            ("HTTPS" | "TLS", _) => {
                let cause = format!("TLS mode {mode} is not supported with protocol {protocol}");
                return self.reject("UnsupportedValue", &cause);
            }
            _ => {
                let cause = format!(
                    "protocol {protocol} is not supported; use HTTP, HTTPS, TLS, TCP or UDP"
                );
                return self.reject("UnsupportedProtocol", &cause);
            }
        };
        self.select_kinds(kinds);
        let number = json::integer(self.spec, "/port").and_then(|it| u16::try_from(it).ok());
        let Some(mut number) = number.filter(|it| *it != 0) else {
            return self.reject("PortUnavailable", "the port is not between 1 and 65535");
        };
        if protocol != "UDP" && !self.is_dedicated {
            let is_served_on =
                |it: &Entrypoint| [inputs.port(*it), default_port(*it)].contains(&number);
            let shared = entrypoint.into_iter().chain(Entrypoint::ALL).find(is_served_on);
            match shared {
                Some(it) if Some(it) == entrypoint => number = default_port(it),
                Some(it) => {
                    let cause = format!("the ingress serves {} on port {number}", it.scheme());
                    return self.reject("PortUnavailable", &cause);
                }
                None => {}
            }
        }
        let is_udp = protocol == "UDP";
        self.port =
            Some(if is_udp { TransportPort::Udp(number) } else { TransportPort::Tcp(number) });
        self.entrypoint = entrypoint;
    }

    fn select_kinds(&mut self, supported: &[RouteKind]) {
        let allowed = json::list(self.spec, "/allowedRoutes/kinds");
        let is_kind = |entry: &Value, kind: &RouteKind| {
            entry["kind"] == kind.name() && entry["group"].as_str().is_none_or(|it| it == GROUP)
        };
        self.kinds = supported.to_vec();
        self.kinds.retain(|kind| allowed.is_empty() || allowed.iter().any(|it| is_kind(it, kind)));
        if let Some(entry) =
            allowed.iter().find(|entry| !supported.iter().any(|it| is_kind(entry, it)))
        {
            let message =
                format!("route kind {} is not supported with this protocol", entry["kind"]);
            let reason = "InvalidRouteKinds";
            self.set_unresolved(DesiredCondition::unsatisfied("ResolvedRefs", reason, message));
        }
    }

    fn resolve_certificates(&mut self, translation: &mut Translation<'a>) {
        let from = (parent_kind(self.owner), self.owner.key.namespace());
        let reason = "InvalidCertificateRef";
        let references = json::list(self.spec, "/tls/certificateRefs");
        if references.is_empty() {
            let message = "tls.certificateRefs is empty";
            self.set_unresolved(DesiredCondition::unsatisfied("ResolvedRefs", reason, message));
        }
        for reference in references {
            match resolve_key_pair(translation, from, reference) {
                Ok(certificate) => self.certificates.push(certificate),
                Err(error) => self.set_unresolved(error.condition(reason, reason)),
            }
        }
    }

    fn resolve_client_validation(
        &mut self,
        translation: &mut Translation<'_>,
        gateway: &ApiObject<'_>,
    ) {
        let validation = client_validation_spec(gateway.value, self.spec);
        if validation.is_null() {
            return;
        }
        let references = json::list(validation, "/caCertificateRefs");
        let (from, user) = (("Gateway", gateway.key.namespace()), self.owner.key.namespace());
        let (bundle, error) = resolve_ca_bundle(translation, from, user, references);
        if let Some(error) = error {
            let condition = error.condition("InvalidCACertificateKind", "InvalidCACertificateRef");
            self.set_unresolved(condition);
        }
        let mode = match json::opt_text(validation, "/mode").unwrap_or("AllowValidOnly") {
            "AllowValidOnly" => ClientValidationMode::Required,
            "AllowInsecureFallback" => ClientValidationMode::AllowInvalid,
            other => {
                let cause = format!("client certificate validation mode {other} is not supported");
                return self.reject("UnsupportedValue", &cause);
            }
        };
        self.client_validation = bundle.map(|it| ClientValidation::new(it, mode));
        if self.client_validation.is_none() {
            self.reject("NoValidCACertificate", "it has no valid CA for client certificates");
        }
    }

    /// Returns host names with their certificate and its Secret. With several certificates, each is used for the names
    /// that it is valid for, and the first for all others.
    pub fn certificates(&self) -> impl Iterator<Item = (String, Key, &'a KeyPair)> + use<'_, 'a> {
        let hostname = self.hostname();
        let by_name = self.parsed_certificates().iter().flat_map(move |(secret, key_pair)| {
            dns_names(key_pair).into_iter().flatten().filter_map(move |name| {
                let host = hostnames::intersection(&name, hostname)?;
                Some((host.to_owned(), secret.clone(), *key_pair))
            })
        });
        by_name.chain(self.certificates.first().map(|it| (hostname.to_owned(), it.0.clone(), it.1)))
    }

    /// Returns the certificates whose names `certificates` reads.
    pub fn parsed_certificates(&self) -> &[(Key, &'a KeyPair)] {
        if self.certificates.len() > 1 { &self.certificates } else { &[] }
    }

    pub fn programmed(
        &self,
        inputs: &GatewayInputs<'_>,
        is_gateway_valid: bool,
    ) -> DesiredCondition {
        if !self.is_valid() || !is_gateway_valid {
            // The API asks for different reasons in a ListenerSet and in a Gateway.
            let conflict = self.conflict().filter(|_| parent_kind(self.owner) == "ListenerSet");
            let message = "the listener or its Gateway is not valid";
            let reason = conflict.map_or("Invalid", |it| it.reason);
            return DesiredCondition::unsatisfied("Programmed", reason, message);
        }
        let entrypoint = self.entrypoint.filter(|_| self.own_port().is_none());
        let is_open = entrypoint.map_or(!inputs.open_entrypoints.is_empty(), |it| {
            inputs.open_entrypoints.contains(&it)
        });
        let message = match self.failure(inputs) {
            Some(message) => message,
            None if is_open => return DesiredCondition::satisfied("Programmed", "Programmed"),
            None => {
                format!("port {} is not open", inputs.port(entrypoint.unwrap_or(Entrypoint::Http)))
            }
        };
        DesiredCondition::unsatisfied("Programmed", "Pending", message)
    }

    /// Says why a host failed to open the listener's own port.
    fn failure(&self, inputs: &GatewayInputs<'_>) -> Option<String> {
        let port =
            self.own_port().filter(|it| self.has_port && it.needs_socket(self.is_dedicated))?;
        let (_, cause) = inputs.failed_ports.iter().find(|it| it.0 == port)?;
        Some(format!("cannot listen on port {port} of {cause}; will retry"))
    }

    fn conflict(&self) -> Option<&DesiredCondition> {
        self.rejection.as_ref().filter(|it| it.reason.ends_with("Conflict"))
    }

    pub fn status(&self, translation: &mut Translation<'_>, programmed: DesiredCondition) -> Value {
        if let Some(message) = self.failure(translation.inputs) {
            translation.warn(self.owner, "PortUnavailable", message);
        }
        let mut desired = vec![
            DesiredCondition::from_failure("Accepted", self.rejection.as_ref()),
            programmed,
            DesiredCondition::from_failure("ResolvedRefs", self.unresolved.as_ref()),
        ];
        let conflict = self.conflict().cloned();
        desired.extend(conflict.map(|it| DesiredCondition {
            kind: "Conflicted",
            is_true: true,
            ..it
        }));
        desired.extend(self.own_port().filter(|_| self.has_port).map(|it| DesiredCondition {
            message: it.to_string(),
            ..DesiredCondition::satisfied(PORT_ASSIGNED, "PortAssigned")
        }));
        desired.extend(self.forwarded_namespace.map(|it| DesiredCondition {
            message: it.to_owned(),
            ..DesiredCondition::satisfied(NAMESPACE_ASSIGNED, "NamespaceAssigned")
        }));
        let kinds = self.kinds.iter().map(|it| json!({"group": GROUP, "kind": it.name()}));
        json!({
            "name": self.name(),
            "supportedKinds": kinds.collect::<Value>(),
            "attachedRoutes": self.n_attached,
            "conditions": translation.conditions(self.owner, self.current_status(), &desired),
        })
    }
}

/// Returns the statuses of the listeners of a quarantined Gateway or of one of its ListenerSets. They stay, because
/// they record each listener's port and namespace, and a Gateway without any counts as new and may be moved to its own
/// address.
pub(super) fn quarantined_statuses(
    translation: &mut Translation<'_>,
    gateway: &ApiObject<'_>,
) -> Value {
    let mut statuses: Vec<Value> = Vec::new();
    for current in json::list(gateway.value, "/status/listeners") {
        let message = "the Gateway is quarantined";
        let mut desired = vec![DesiredCondition::unsatisfied("Programmed", "Invalid", message)];
        for (kind, reason) in
            [(PORT_ASSIGNED, "PortAssigned"), (NAMESPACE_ASSIGNED, "NamespaceAssigned")]
        {
            let mut recorded = json::list(current, "/conditions").iter();
            desired.extend(recorded.find(|it| it["type"] == kind).map(|it| DesiredCondition {
                message: json::text(it, "/message").to_owned(),
                ..DesiredCondition::satisfied(kind, reason)
            }));
        }
        let mut status = current.clone();
        status["attachedRoutes"] = json!(0_usize);
        status["conditions"] = json!(translation.conditions(gateway, current, &desired));
        statuses.push(status);
    }
    statuses.into_iter().collect()
}

fn default_port(entrypoint: Entrypoint) -> u16 {
    match entrypoint {
        Entrypoint::Http => 80,
        Entrypoint::Https => 443,
    }
}

/// The namespaces from which objects may attach. The selector is parsed once for all of them.
pub(crate) enum NamespaceFilter<'a> {
    All,
    Only(&'a str),
    /// With the result for each namespace so far, because a selector can be large and a namespace has many routes.
    Selected(Selector, RefCell<BTreeMap<String, bool>>),
    None,
}

impl<'a> NamespaceFilter<'a> {
    pub fn of_listener(listener: &Value, gateway_namespace: &'a str) -> Self {
        Self::new(&listener["allowedRoutes"]["namespaces"], "Same", gateway_namespace)
    }

    /// `allowed` has the fields `from` and `selector`, and `default` applies without `from`.
    pub fn new(allowed: &Value, default: &str, gateway_namespace: &'a str) -> Self {
        match json::opt_text(allowed, "/from").unwrap_or(default) {
            "All" => Self::All,
            "Same" => Self::Only(gateway_namespace),
            "Selector" => Self::Selected(
                Selector::parse(Some(&allowed["selector"].to_serde())),
                RefCell::default(),
            ),
            _ => Self::None,
        }
    }

    pub fn allows(&self, cache: &ClusterCache, namespace: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(it) => *it == namespace,
            Self::Selected(selector, known) => {
                if let Some(is_allowed) = known.borrow().get(namespace) {
                    return *is_allowed;
                }
                let key = Key::new("", "namespaces", "", namespace).ok();
                let found = key.and_then(|it| cache.namespaces().get(&it));
                let is_allowed = found.is_some_and(|it| selector.matches(&it.meta.labels));
                known.borrow_mut().insert(namespace.to_owned(), is_allowed);
                is_allowed
            }
            Self::None => false,
        }
    }
}

/// Returns the client certificate validation that applies to an HTTPS listener, or null.
pub(crate) fn client_validation_spec<'a>(gateway: &'a Value, listener: &Value) -> &'a Value {
    let frontend = &gateway["spec"]["tls"]["frontend"];
    let per_port =
        json::list(frontend, "/perPort").iter().find(|it| it["port"] == listener["port"]);
    &per_port.map_or(&frontend["default"], |it| &it["tls"])["validation"]
}

/// Returns the DNS names of the leaf certificate.
fn dns_names(key_pair: &KeyPair) -> Option<Vec<String>> {
    let mut blocks = Pem::iter_from_buffer(key_pair.chain.as_bytes()).map_while(Result::ok);
    let leaf = blocks.find(|it| it.label == "CERTIFICATE")?;
    let certificate = leaf.parse_x509().ok()?;
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    let dns_name = |it: &GeneralName<'_>| match it {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    };
    Some(names.iter().filter_map(dns_name).collect())
}
