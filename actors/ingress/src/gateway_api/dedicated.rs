//! Gateways with their own address, which a GatewayClass asks for with an annotation.
//!
//! The address comes from a LoadBalancer Service whose endpoints are the nodes that run the ingress proxy. The Service
//! is in `kube-system`, because anyone who can edit it controls which traffic reaches the Gateway.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kactor_cache::ClusterCache;
use kactor_json::Value;
use kactor_model::json;
use kactor_model::well_known::LOAD_BALANCER_POOL_ANNOTATION;
use kactor_protocol::store::Key;

use super::translation::{ApiObject, Translation};
use crate::conditions::DesiredCondition;
use crate::config::DedicatedGateway;

const CLASS_ANNOTATION: &str = "kactor.dev/addresses";
/// The Service's name is this prefix followed by the Gateway's UID.
pub(crate) const SERVICE_PREFIX: &str = "kactor-gateway-";
/// Each Service takes a node port for health checks, and other Services need those too.
const GATEWAYS_MAX: usize = 256;

/// The Service that a Gateway needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AddressRequest {
    pub service: String,
    /// The Gateway's `spec.addresses`.
    pub addresses: BTreeSet<IpAddr>,
    pub wants_ipv6: bool,
}

#[derive(Debug, Default)]
pub(crate) struct DedicatedOutput {
    pub request: Option<AddressRequest>,
    pub config: DedicatedGateway,
}

fn address_mode(class: &Value) -> &str {
    class["metadata"]["annotations"][CLASS_ANNOTATION].as_str().unwrap_or("shared")
}

/// Also true for an invalid value, so that a typo does not publish a Gateway at the shared addresses.
pub(crate) fn has_dedicated_addresses(class: &Value) -> bool {
    address_mode(class) != "shared"
}

/// Returns the Accepted condition of a class whose annotation is invalid.
pub(super) fn check_class(class: &ApiObject<'_>) -> Option<DesiredCondition> {
    let mode = address_mode(class.value);
    (!matches!(mode, "shared" | "dedicated")).then(|| {
        let message = format!(
            "annotation {CLASS_ANNOTATION} of GatewayClass {} is {mode:?}; use shared or dedicated",
            class.key.name()
        );
        DesiredCondition::unsatisfied("Accepted", "InvalidParameters", message)
    })
}

/// Adds the Gateway to the output, without routes. Returns its Programmed condition if it has no address.
pub(super) fn add(
    translation: &mut Translation<'_>,
    gateway: &ApiObject<'_>,
    requested: BTreeSet<IpAddr>,
) -> Option<DesiredCondition> {
    let cache = translation.inputs.cache;
    let service = format!("{SERVICE_PREFIX}{}", json::text(gateway.value, "/metadata/uid"));
    let reason = if requested.is_empty() { "AddressNotAssigned" } else { "AddressNotUsable" };
    let mut output = DedicatedOutput::default();
    output.config.name = format!("{}/{}", gateway.key.namespace(), gateway.key.name());
    let cause = match pool(cache) {
        None => "the cluster has no load balancer pool; start kactor with --load-balancer-pool"
            .to_owned(),
        Some(_) if translation.output.dedicated.len() >= GATEWAYS_MAX => {
            format!(
                "at most {GATEWAYS_MAX} Gateways can have a dedicated address; remove other Gateways"
            )
        }
        Some(pool) => {
            let cause = format!("see the Events of Service kube-system/{service}");
            output.config.addresses = assigned_addresses(cache, &service);
            output.config.addresses.retain(|it| requested.is_empty() || requested.contains(it));
            let wants_ipv6 = pool.contains(':') || requested.iter().any(IpAddr::is_ipv6);
            output.request = Some(AddressRequest { service, addresses: requested, wants_ipv6 });
            cause
        }
    };
    let message = format!("the Gateway has no address: {cause}");
    if output.request.is_none() {
        translation.warn(gateway, reason, message.clone());
    }
    let has_address = !output.config.addresses.is_empty();
    translation.output.dedicated.insert(gateway.key.clone(), output);
    (!has_address).then(|| DesiredCondition::unsatisfied("Programmed", reason, message))
}

fn pool(cache: &ClusterCache) -> Option<&str> {
    let namespace = cache.namespaces().get(&Key::new("", "namespaces", "", "kube-system").ok()?)?;
    namespace.meta.annotation(LOAD_BALANCER_POOL_ANNOTATION).filter(|it| !it.is_empty())
}

/// Returns the Service's load balancer IPs, except node IPs, which it can have briefly when the load balancer pool is
/// added or removed.
fn assigned_addresses(cache: &ClusterCache, service: &str) -> BTreeSet<IpAddr> {
    let key = Key::new("", "services", "kube-system", service).ok();
    let service = key.and_then(|it| cache.services().get(&it));
    let is_node_address =
        |ip: &str| cache.nodes().iter().any(|node| node.addresses.iter().any(|it| it == ip));
    let addresses = service.iter().flat_map(|it| &it.ingress).filter_map(|it| it["ip"].as_str());
    addresses.filter(|it| !is_node_address(it)).filter_map(|it| it.parse().ok()).collect()
}
