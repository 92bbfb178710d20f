//! Validates GatewayClasses and Gateways, and builds their status.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kactor_cache::ClusterCache;
use kactor_json::{Value, json};
use kactor_model::json;
use kactor_protocol::store::Key;

use super::listeners::GatewayListener;
use super::references::resolve_key_pair;
use super::translation::{ApiObject, Translation};
use super::{dedicated, fields};
use crate::conditions::DesiredCondition;
use crate::port_conflicts::is_ingress_service;
use crate::route_limits::RouteCost;
use crate::route_table::{ClientValidationMode, KeyPair};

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
    pub listeners: Vec<GatewayListener<'a>>,
    /// The only addresses at which the Gateway is served. An empty set means all addresses.
    pub addresses: BTreeSet<IpAddr>,
    /// The Gateway's key, if it has its own addresses.
    pub dedicated_key: Option<&'a Key>,
    pub identity: BackendIdentity<'a>,
    /// The Accepted and ResolvedRefs conditions, if the Gateway's own fields make them false.
    rejection: Option<DesiredCondition>,
    unresolved: Option<DesiredCondition>,
    /// The Programmed condition, if the Gateway needs its own address and has none.
    missing_address: Option<DesiredCondition>,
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
        translation.output.statuses.push((class.key.clone(), json!({"conditions": conditions})));
    }
    let mut gateways = Vec::new();
    for object in inputs.list("gateways") {
        let class_name = json::text(object.value, "/spec/gatewayClassName");
        if let Some(class) = classes.iter().find(|it| it.key.name() == class_name) {
            gateways.push(Gateway::build(translation, object, class));
        }
    }
    gateways
}

/// Returns the IP addresses in a Gateway's `spec.addresses`. An entry without a value accepts any address.
pub(crate) fn requested_addresses(gateway: &Value) -> BTreeSet<IpAddr> {
    let entries = json::list(gateway, "/spec/addresses").iter();
    entries.filter_map(|it| json::text(it, "/value").parse().ok()).collect()
}

/// Returns the addresses that the Gateway is restricted to. It is unrestricted if it requests the IP of the ingress's
/// LoadBalancer Service, because DNAT replaces that IP with a node IP before the proxy sees the connection.
fn local_addresses(cache: &ClusterCache, gateway: &Value) -> BTreeSet<IpAddr> {
    let requested = requested_addresses(gateway);
    let services = cache.services().in_namespace("kube-system").filter(|it| is_ingress_service(it));
    let mut shared =
        services.flat_map(|it| &it.ingress).filter_map(|it| it["ip"].as_str()?.parse().ok());
    if shared.any(|it: IpAddr| requested.contains(&it)) { BTreeSet::new() } else { requested }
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

impl<'a> Gateway<'a> {
    fn build(
        translation: &mut Translation<'a>,
        object: &'a ApiObject<'a>,
        class: &ApiObject<'_>,
    ) -> Self {
        let spec = &object.value["spec"];
        fields::GATEWAY.warn_ignored(translation, object, ("spec", spec));
        let listeners = json::list(spec, "/listeners").iter().enumerate();
        let is_dedicated = dedicated::has_dedicated_addresses(class.value);
        let mut gateway = Self {
            object,
            listeners: listeners
                .map(|it| GatewayListener::build(translation, object, it, is_dedicated))
                .collect(),
            addresses: local_addresses(translation.inputs.cache, object.value),
            dedicated_key: is_dedicated.then_some(&object.key),
            identity: BackendIdentity::Anonymous,
            rejection: check_class(class).or_else(|| check_spec(spec)),
            unresolved: None,
            missing_address: None,
        };
        if is_dedicated {
            gateway.addresses.clear();
            gateway.missing_address =
                dedicated::add(translation, object, requested_addresses(object.value));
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
        if gateway.is_valid() {
            gateway.add_certificates(translation);
        }
        gateway
    }

    /// Rejects the Gateway if its certificates, plus one fallback 404 route per listener, exceed the route limits.
    fn add_certificates(&mut self, translation: &mut Translation<'_>) {
        let (key, mut cost) = (&self.object.key, RouteCost::default());
        for listener in &self.listeners {
            cost.add_routes(
                1,
                listener.client_validation.as_ref().map_or(0, |it| it.ca_bundle.len()),
            );
        }
        let valid = self.listeners.iter().filter(|it| it.is_valid());
        let certificates: Vec<_> = valid.flat_map(GatewayListener::certificates).collect();
        certificates.iter().for_each(|it| cost.add_bytes(it.2.chain.len() + it.2.key.len()));
        if let Err(limit) = translation.totals.try_add(key.namespace(), cost) {
            let message = format!("the Gateway is not served: {limit}; remove other Gateways");
            self.rejection = Some(DesiredCondition::unsatisfied("Accepted", "Invalid", message));
            return;
        }
        let output = &mut translation.output;
        for (host, secret, key_pair) in certificates {
            if let Some(own) = output.dedicated.get_mut(key) {
                own.config.certificates.entry(host).or_insert_with(|| key_pair.clone());
            } else {
                output.certificates.push((host, secret, (self.object.created, key.clone())));
            }
        }
    }

    /// Whether the Gateway's valid listeners are served.
    pub fn is_valid(&self) -> bool {
        self.rejection.is_none()
    }

    fn accepted(&self) -> DesiredCondition {
        let rejected = self.listeners.iter().filter(|it| !it.is_accepted());
        let rejected: Vec<&str> = rejected.map(GatewayListener::name).collect();
        if self.rejection.is_some() || rejected.is_empty() {
            return DesiredCondition::from_failure("Accepted", self.rejection.as_ref());
        }
        DesiredCondition {
            kind: "Accepted",
            is_true: rejected.len() < self.listeners.len(),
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
        let mut desired =
            vec![self.accepted(), self.programmed(&programmed, dedicated_addresses.as_ref())];
        let mut validations = self.listeners.iter().filter_map(|it| it.client_validation.as_ref());
        if validations.any(|it| it.mode == ClientValidationMode::AllowInvalid) {
            let kind = "InsecureFrontendValidationMode";
            desired.push(DesiredCondition::satisfied(kind, "ConfigurationChanged"));
        }
        if self.identity != BackendIdentity::Anonymous {
            desired.push(DesiredCondition::from_failure("ResolvedRefs", self.unresolved.as_ref()));
        }
        let conditions = translation.conditions(object, &object.value["status"], &desired);
        let listeners = self.listeners.iter().zip(programmed);
        let listeners: Value =
            listeners.map(|(it, programmed)| it.status(translation, object, programmed)).collect();
        let mut status = json!({"conditions": conditions, "listeners": listeners});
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
