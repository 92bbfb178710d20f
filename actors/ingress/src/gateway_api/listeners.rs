//! Validates a Gateway's listener: its protocol and port, route kinds, certificates and client certificate validation.

use std::collections::BTreeSet;

use kactor_cache::{ClusterCache, Selector};
use kactor_json::{Value, json};
use kactor_model::json;
use kactor_protocol::store::Key;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

use super::references::{resolve_ca_bundle, resolve_key_pair};
use super::translation::{ApiObject, GROUP, GatewayInputs, RouteKind, Translation};
use super::{fields, hostnames};
use crate::conditions::DesiredCondition;
use crate::host_owners::HostUse;
use crate::route_table::{ClientValidation, ClientValidationMode, Entrypoint, KeyPair};

pub(super) struct GatewayListener<'a> {
    pub spec: &'a Value,
    /// `None` if kactor does not serve the protocol on that port.
    pub entrypoint: Option<Entrypoint>,
    pub kinds: Vec<RouteKind>,
    pub client_validation: Option<ClientValidation>,
    pub n_attached: usize,
    /// The hostnames of the accepted HTTPRoutes and GRPCRoutes.
    pub http_hosts: BTreeSet<&'a str>,
    pub grpc_hosts: BTreeSet<&'a str>,
    certificates: Vec<(Key, &'a KeyPair)>,
    /// The Accepted and ResolvedRefs conditions, if they are false.
    rejection: Option<DesiredCondition>,
    unresolved: Option<DesiredCondition>,
}

impl<'a> GatewayListener<'a> {
    /// `is_dedicated` means that the Gateway has its own load balancer address.
    pub fn build(
        translation: &mut Translation<'a>,
        gateway: &ApiObject<'a>,
        (index, spec): (usize, &'a Value),
        is_dedicated: bool,
    ) -> Self {
        let mut listener = Self {
            spec,
            entrypoint: None,
            kinds: Vec::new(),
            client_validation: None,
            n_attached: 0,
            http_hosts: BTreeSet::new(),
            grpc_hosts: BTreeSet::new(),
            certificates: Vec::new(),
            rejection: None,
            unresolved: None,
        };
        let location = format!("spec.listeners[{index}]");
        fields::LISTENER.warn_ignored(translation, gateway, (&location, spec));
        // The conformance tests expect a missing CA to be reported before an unavailable port.
        if spec["protocol"] == "HTTPS" {
            listener.resolve_certificates(translation, gateway);
            listener.resolve_client_validation(translation, gateway);
        }
        listener.check_protocol(translation.inputs, is_dedicated);
        if let Err(field) = fields::LISTENER.check_restrictions(&location, spec) {
            listener.reject("UnsupportedValue", &field.to_string());
        }
        let (host, namespace) = (listener.hostname().to_lowercase(), gateway.key.namespace());
        let check = translation.inputs.owners.check(&host, namespace, HostUse::Listener(None));
        if let Some(refusal) = check.err().filter(|_| !is_dedicated) {
            listener.reject("HostnameConflict", &format!("its hostname is taken: {refusal}"));
            // Without an entrypoint, the listener does not even answer 404 for the hostname.
            listener.entrypoint = None;
        }
        let is_conflicting = |it: &Value| {
            matches!(
                (json::text(it, "/protocol"), json::text(spec, "/protocol")),
                ("TLS", "HTTPS") | ("HTTPS", "TLS")
            ) && it["port"] == spec["port"]
                && it["hostname"] == spec["hostname"]
        };
        if json::list(gateway.value, "/spec/listeners").iter().any(is_conflicting) {
            let cause = "an HTTPS and a TLS listener have the same port and hostname";
            listener.reject("ProtocolConflict", cause);
        }
        listener
    }

    pub fn name(&self) -> &'a str {
        json::text(self.spec, "/name")
    }

    pub fn hostname(&self) -> &'a str {
        json::text(self.spec, "/hostname")
    }

    pub fn is_accepted(&self) -> bool {
        self.rejection.is_none()
    }

    /// Whether the listener can serve its routes.
    pub fn is_valid(&self) -> bool {
        let lacks_certificate = self.spec["protocol"] == "HTTPS" && self.certificates.is_empty();
        self.is_accepted() && !self.kinds.is_empty() && !lacks_certificate
    }

    fn reject(&mut self, reason: &'static str, cause: &str) {
        let message = format!("listener {} is not served: {cause}", self.name());
        self.rejection.get_or_insert(DesiredCondition::unsatisfied("Accepted", reason, message));
    }

    fn set_unresolved(&mut self, mut condition: DesiredCondition) {
        condition.message = format!("listener {}: {}", self.name(), condition.message);
        self.unresolved.get_or_insert(condition);
    }

    fn check_protocol(&mut self, inputs: &GatewayInputs<'_>, is_dedicated: bool) {
        const HTTP_KINDS: &[RouteKind] = &[RouteKind::Http, RouteKind::Grpc];
        let protocol = json::text(self.spec, "/protocol");
        let mode = json::opt_text(self.spec, "/tls/mode").unwrap_or("Terminate");
        let (entrypoint, default_port, kinds) = match (protocol, mode) {
            ("HTTP", _) => (Entrypoint::Http, 80, HTTP_KINDS),
            ("HTTPS", "Terminate") => (Entrypoint::Https, 443, HTTP_KINDS),
            ("TLS", "Passthrough") => (Entrypoint::Https, 443, &[RouteKind::Tls][..]),
            ("HTTPS" | "TLS", _) => {
                let cause = format!("TLS mode {mode} is not supported with protocol {protocol}");
                return self.reject("UnsupportedValue", &cause);
            }
            _ => {
                let cause = format!("protocol {protocol} is not supported; use HTTP, HTTPS or TLS");
                return self.reject("UnsupportedProtocol", &cause);
            }
        };
        self.select_kinds(kinds);
        let served_port = if is_dedicated { default_port } else { inputs.port(entrypoint) };
        if self.spec["port"] != served_port && self.spec["port"] != default_port {
            let cause = format!("protocol {protocol} is only served on port {served_port}");
            return self.reject("PortUnavailable", &cause);
        }
        self.entrypoint = Some(entrypoint);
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

    fn resolve_certificates(&mut self, translation: &mut Translation<'a>, gateway: &ApiObject<'_>) {
        let reason = "InvalidCertificateRef";
        let references = json::list(self.spec, "/tls/certificateRefs");
        if references.is_empty() {
            let message = "tls.certificateRefs is empty";
            self.set_unresolved(DesiredCondition::unsatisfied("ResolvedRefs", reason, message));
        }
        for reference in references {
            match resolve_key_pair(translation, ("Gateway", gateway.key.namespace()), reference) {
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
        let (bundle, error) =
            resolve_ca_bundle(translation, ("Gateway", gateway.key.namespace()), references);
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
    pub fn certificates(&self) -> Vec<(String, Key, &'a KeyPair)> {
        let mut by_host = Vec::new();
        for (secret, key_pair) in self.certificates.iter().filter(|_| self.certificates.len() > 1) {
            for name in dns_names(key_pair).unwrap_or_default() {
                let host = hostnames::intersection(&name, self.hostname());
                by_host.extend(host.map(|it| (it.to_owned(), secret.clone(), *key_pair)));
            }
        }
        let first = self.certificates.first();
        by_host.extend(first.map(|it| (self.hostname().to_owned(), it.0.clone(), it.1)));
        by_host
    }

    pub fn programmed(
        &self,
        inputs: &GatewayInputs<'_>,
        is_gateway_valid: bool,
    ) -> DesiredCondition {
        match self.entrypoint.filter(|_| self.is_valid() && is_gateway_valid) {
            Some(it) if inputs.open_entrypoints.contains(&it) => {
                DesiredCondition::satisfied("Programmed", "Programmed")
            }
            Some(it) => {
                let message = format!("port {} is not open", inputs.port(it));
                DesiredCondition::unsatisfied("Programmed", "Pending", message)
            }
            None => {
                let message = "the listener or its Gateway is not valid";
                DesiredCondition::unsatisfied("Programmed", "Invalid", message)
            }
        }
    }

    pub fn status(
        &self,
        translation: &mut Translation<'_>,
        gateway: &ApiObject<'_>,
        programmed: DesiredCondition,
    ) -> Value {
        let mut desired = vec![
            DesiredCondition::from_failure("Accepted", self.rejection.as_ref()),
            programmed,
            DesiredCondition::from_failure("ResolvedRefs", self.unresolved.as_ref()),
        ];
        let conflict = self.rejection.clone().filter(|it| it.reason == "ProtocolConflict");
        desired.extend(conflict.map(|it| DesiredCondition {
            kind: "Conflicted",
            is_true: true,
            ..it
        }));
        let current = json::list(gateway.value, "/status/listeners");
        let current = current.iter().find(|it| it["name"] == self.name()).unwrap_or(&Value::Null);
        let kinds = self.kinds.iter().map(|it| json!({"group": GROUP, "kind": it.name()}));
        json!({
            "name": self.name(),
            "supportedKinds": kinds.collect::<Value>(),
            "attachedRoutes": self.n_attached,
            "conditions": translation.conditions(gateway, current, &desired),
        })
    }
}

/// Whether a listener of a Gateway in `gateway_namespace` allows routes from `namespace`.
pub(crate) fn allows_namespace(
    cache: &ClusterCache,
    listener: &Value,
    gateway_namespace: &str,
    namespace: &str,
) -> bool {
    let allowed = &listener["allowedRoutes"]["namespaces"];
    match json::opt_text(allowed, "/from").unwrap_or("Same") {
        "All" => true,
        "Same" => gateway_namespace == namespace,
        "Selector" => {
            let selector = Selector::parse(Some(&allowed["selector"].to_serde()));
            let key = Key::new("", "namespaces", "", namespace).ok();
            let namespace = key.and_then(|it| cache.namespaces().get(&it));
            namespace.is_some_and(|it| selector.matches(&it.meta.labels))
        }
        _ => false,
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
