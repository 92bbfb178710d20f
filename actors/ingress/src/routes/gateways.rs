//! Adds the routes, certificates and status of the Gateway API's objects, which `gateway_api` translates.

use std::collections::BTreeMap;

use kactor_cache::ClusterCache;
use kactor_cache::events::EventSeverity;
use kactor_json::Value;
use kactor_model::json;
use kactor_protocol::store::Key;

use super::backends::BackendPort;
use super::ingress_hosts::{ListenerClaim, ListenerClaims, ListenerProtocol};
use super::{
    CONTROLLER, DesiredStatus, GATEWAY_GROUP, Routing, RoutingInputs, RoutingObjects, WATCHED,
    creation_time, key_of, name,
};
use crate::config::gateways::TransportPort;
use crate::gateway_api::{self, ApiObject, GatewayInputs, KeptRoutes, ResolvedService};
use crate::host_owners::{HostOwners, HostUse};

/// Returns the GatewayClasses of this controller.
pub(super) fn classes(objects: &RoutingObjects) -> Vec<&Value> {
    let is_ours = |it: &&Value| json::text(it, "/spec/controllerName") == CONTROLLER;
    objects.non_terminating("gatewayclasses").filter(is_ours).collect()
}

/// Returns the Gateways of this controller that have no addresses of their own.
pub(super) fn shared<'a>(cache: &ClusterCache, objects: &'a RoutingObjects) -> Vec<&'a Value> {
    let classes = classes(objects);
    let is_shared = |gateway: &&Value| {
        let class =
            classes.iter().find(|it| name(it) == json::text(gateway, "/spec/gatewayClassName"));
        class.is_some_and(|it| !gateway_api::is_dedicated(cache, it, gateway))
    };
    objects.non_terminating("gateways").filter(is_shared).collect()
}

/// Returns the Gateways of these classes.
pub(super) fn managed<'a>(objects: &'a RoutingObjects, classes: &[&Value]) -> Vec<&'a Value> {
    let is_ours = |it: &&Value| {
        let class = json::text(it, "/spec/gatewayClassName");
        classes.iter().any(|it| name(it) == class)
    };
    objects.non_terminating("gateways").filter(is_ours).collect()
}

/// Returns the admitted listeners of the Gateways that share their addresses with Ingresses, so that
/// conflicts over certificates can be resolved.
pub(super) fn claim_hostnames(inputs: &RoutingInputs<'_>, owners: &HostOwners) -> ListenerClaims {
    let mut claims = ListenerClaims::default();
    for gateway in shared(inputs.cache, inputs.objects) {
        let Some(key) = key_of(GATEWAY_GROUP, "gateways", gateway) else { continue };
        for listener in json::list(gateway, "/spec/listeners") {
            let protocol = match json::text(listener, "/protocol") {
                "HTTP" => ListenerProtocol::Http,
                "HTTPS" => ListenerProtocol::Https,
                "TLS" => ListenerProtocol::Tls,
                _ => continue,
            };
            let hostname = json::text(listener, "/hostname").to_lowercase();
            let claimed = owners.claimed_at(&hostname, key.namespace());
            let check = owners.check(&hostname, key.namespace(), HostUse::Listener(None));
            if let (Some(claimed), Ok(())) = (claimed, check) {
                claims.add(ListenerClaim { gateway: key.clone(), claimed, hostname, protocol });
            }
        }
    }
    claims
}

pub(super) fn build(inputs: &RoutingInputs<'_>, routing: &mut Routing, kept: &mut KeptRoutes) {
    let gateways = managed(inputs.objects, &classes(inputs.objects));
    routing.served.extend(gateways.iter().filter_map(|it| key_of(GATEWAY_GROUP, "gateways", it)));
    let resources = WATCHED.iter().filter(|it| it.0 == GATEWAY_GROUP).map(|it| it.1);
    let tenancy = routing.tenancy.clone();
    let quarantined = quarantined_gateways(inputs.objects);
    routing.problems.extend(quarantined.keys().map(|it| inputs.objects.quarantine.event(it)));
    let gateway_inputs = GatewayInputs {
        quarantine: &inputs.objects.quarantine,
        owners: &tenancy.owners,
        controller: CONTROLLER,
        cache: inputs.cache,
        objects: resources.map(|it| (it, api_objects(inputs.objects, it, &quarantined))).collect(),
        data: inputs.data,
        open_entrypoints: inputs.open_entrypoints,
        failed_ports: &inputs.objects.failed_ports,
        node_ports: inputs.objects.node_ports.clone(),
        is_loopback_only: inputs.objects.is_loopback_only,
        http_port: inputs.ports.http,
        https_port: inputs.ports.https,
        now: inputs.now,
    };
    let resolve_service = |service: &Key, port: TransportPort| {
        let port = match port {
            TransportPort::Tcp(number) => BackendPort::Number(number.into()),
            TransportPort::Udp(number) => BackendPort::Udp(number.into()),
        };
        let service = (service.namespace(), service.name());
        let (endpoints, protocol) = routing.endpoints(inputs, service, port)?;
        let explanation =
            endpoints.is_empty().then(|| routing.explain_no_endpoints(inputs, service, port));
        let refusal =
            explanation.filter(|it| it.0 == EventSeverity::Warning).map(|it| (it.1, it.2));
        Some(ResolvedService { endpoints, protocol, refusal })
    };
    let output = gateway_api::translate_changes(&gateway_inputs, Box::new(resolve_service), kept);
    for (host, secret, gateway) in output.certificates {
        routing.gateway_certificate_hosts.insert(host.to_lowercase());
        // A route's namespace may own a host whose certificate only the Gateway has.
        if tenancy.owners.certificate_owner(&host, gateway.1.namespace()).is_none()
            && tenancy.owners.may_provide_certificate(&host, gateway.1.namespace())
        {
            routing.add_certificate(inputs, &secret, &host, gateway);
        }
    }
    routing.gateway_routes = output.attached;
    routing.services.extend(output.services);
    routing.routes.extend(output.routes);
    routing.config.passthrough.extend(output.passthrough);
    for (key, gateway) in output.dedicated {
        routing.dedicated_gateways.insert(key, gateway.request);
        let config = Some(gateway.config).filter(|it| !it.addresses.is_empty());
        routing.config.dedicated_gateways.extend(config);
    }
    routing.config.dedicated_gateways.extend(output.named_sets.into_values());
    routing.config.gateways = output.gateways;
    routing.data_keys.extend(output.data_keys);
    routing.problems.extend(output.problems);
    let statuses = output.statuses.into_iter().map(|(key, status)| DesiredStatus { key, status });
    routing.statuses.extend(statuses);
}

/// Returns what is translated in place of each quarantined Gateway. It has no listeners, so it serves nothing, but it
/// keeps its addresses. Its hostnames and ports stay claimed too.
fn quarantined_gateways(objects: &RoutingObjects) -> BTreeMap<Key, Value> {
    let replace = |gateway: &Value| {
        let key = key_of(GATEWAY_GROUP, "gateways", gateway)
            .filter(|it| objects.quarantine.contains(it, gateway))?;
        let (mut replacement, kept) =
            (gateway.clone(), ["gatewayClassName", "addresses", "infrastructure"]);
        let spec: Value = kept
            .into_iter()
            .filter_map(|it| Some((it, gateway["spec"].get(it)?.clone())))
            .collect();
        replacement["spec"] = spec;
        Some((key, replacement))
    };
    objects.non_terminating("gateways").filter_map(replace).collect()
}

fn api_objects<'a>(
    objects: &'a RoutingObjects,
    resource: &str,
    replacements: &'a BTreeMap<Key, Value>,
) -> Vec<ApiObject<'a>> {
    let object = |value| {
        let key = key_of(GATEWAY_GROUP, resource, value)?;
        let value = replacements.get(&key).unwrap_or(value);
        Some(ApiObject { key, value, created: creation_time(value) })
    };
    objects.non_terminating(resource).filter_map(object).collect()
}
