//! Plans the LoadBalancer Services of the Gateways that have their own address. Pure.
//!
//! An owner reference cannot cross namespaces, so the leader deletes the Services that are no longer needed.

use std::collections::BTreeMap;

use kactor_api::{Operation, PatchType};
use kactor_cache::ClusterCache;
use kactor_json::{Value, json};
use kactor_model::well_known::{GATEWAY_ANNOTATION, METALLB_IPS_ANNOTATION};
use kactor_protocol::store::Key;

use crate::gateway_api::{AddressRequest, SERVICE_PREFIX};
use crate::routes::GATEWAY_GROUP;
use crate::shared_address::{FORWARDED_PREFIX, NAMESPACE, ObjectWrite, SERVICES};

/// Returns the Service writes for the address `requests` of the Gateways. `listed` has the objects from which
/// `requests` was computed. The cache may already have newer Gateways, whose Services must be kept.
pub(crate) fn plan(
    cache: &ClusterCache,
    requests: &BTreeMap<Key, Option<AddressRequest>>,
    listed: &BTreeMap<Key, &Value>,
) -> Vec<ObjectWrite> {
    let requests = requests.iter().filter_map(|(key, it)| Some((key, it.as_ref()?)));
    let mut missing: BTreeMap<&str, _> = requests.map(|it| (it.1.service.as_str(), it)).collect();
    let mut writes = Vec::new();
    let mut write = |operation, name: &str, body| {
        writes.push(ObjectWrite { resource: SERVICES, operation, name: name.to_owned(), body });
    };
    for service in cache.services().in_namespace(NAMESPACE) {
        let (meta, name) = (&service.meta, service.meta.name());
        if let Some((gateway, request)) = missing.remove(name) {
            let desired = build_service(gateway, request);
            if desired["metadata"]["annotations"][METALLB_IPS_ANNOTATION].as_str()
                != meta.annotation(METALLB_IPS_ANNOTATION)
            {
                let mut patch = json!({"metadata": desired["metadata"]});
                if request.wants_ipv6 {
                    patch["spec"] = json!({"ipFamilyPolicy": "PreferDualStack"});
                }
                write(Operation::Patch(PatchType::Merge), name, Some(patch));
            }
            let ports = service.ports.iter().filter_map(|it| u16::try_from(it.port).ok());
            if !ports.eq([80, 443].into_iter().chain(request.ports.iter().copied())) {
                let patch = json!({"spec": {"ports": desired["spec"]["ports"]}});
                write(Operation::Patch(PatchType::Merge), name, Some(patch));
            }
            continue;
        }
        let gateway = meta.annotation(GATEWAY_ANNOTATION).and_then(|it| it.split_once('/'));
        let gateway = gateway.and_then(|it| Key::new(GATEWAY_GROUP, "gateways", it.0, it.1).ok());
        let is_unused =
            gateway.is_some_and(|it| listed.contains_key(&it) || cache.meta(&it).is_none());
        if is_unused && name.starts_with(SERVICE_PREFIX) && !meta.is_terminating() {
            write(Operation::Delete, name, None);
        }
    }
    for (name, (gateway, request)) in missing {
        let mut service = build_service(gateway, request);
        if let Some(annotations) = service["metadata"]["annotations"].as_object_mut() {
            annotations.retain(|_, it| !it.is_null());
        }
        write(Operation::Create, name, Some(service));
    }
    writes
}

/// Builds a Gateway's Service. An unwanted annotation is set to null, so that a merge patch removes it.
fn build_service(gateway: &Key, request: &AddressRequest) -> Value {
    let addresses: Vec<String> = request.addresses.iter().map(ToString::to_string).collect();
    let annotations = json!({
        GATEWAY_ANNOTATION: format!("{}/{}", gateway.namespace(), gateway.name()),
        METALLB_IPS_ANNOTATION: (!addresses.is_empty()).then(|| addresses.join(",")),
    });
    let mut ports =
        vec![json!({"name": "http", "port": 80}), json!({"name": "https", "port": 443})];
    ports.extend(
        request
            .ports
            .iter()
            .map(|it| json!({"name": format!("{FORWARDED_PREFIX}{it}"), "port": it})),
    );
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": request.service, "namespace": NAMESPACE, "annotations": annotations},
        "spec": {
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "allocateLoadBalancerNodePorts": false,
            "ipFamilyPolicy": if request.wants_ipv6 { "PreferDualStack" } else { "SingleStack" },
            "ports": ports,
        },
    })
}
