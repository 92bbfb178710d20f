//! Endpoints controller: maintains one legacy Endpoints object per Service, for clients that do not read
//! EndpointSlices.
//!
//! Follows Kubernetes' pkg/controller/endpoint: only the primary address family, at most 1,000 addresses, and no
//! terminating pods.

use std::collections::BTreeMap;

use kactor_protocol::store::Key;
use kactor_view::watches::{self, Watches};
use kactor_view::{ClusterCache, Labels, Meta, Object, ObjectChange, Pod, Service};
use serde_json::{Value, json};

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::endpointslice::{HEADLESS, is_endpoint_candidate, resolved_ports, services_of};
use crate::merge_patch::replace_map_patch;
use crate::owner;
use crate::plan::Plan;

const ADDRESSES_MAX: usize = 1000;
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";

pub struct EndpointsController;

impl Controller for EndpointsController {
    const NAME: &'static str = "endpoint-controller";
    const WATCHES: Watches = Watches::Only(&[watches::SERVICES, watches::PODS, watches::ENDPOINTS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
        for state in change.states() {
            match state {
                Object::Service(service) => keys.push(service.meta.key.clone()),
                Object::Pod(pod) => keys.extend(services_of(pod, cache)),
                Object::Endpoints(it) => {
                    keys.push(owner::key_in_namespace(
                        &it.meta.key,
                        "",
                        "services",
                        it.meta.name(),
                    ));
                }
                _ => {}
            }
        }
        if let (Some(Object::Service(deleted)), None) = (&change.before, &change.after) {
            // Manually created Endpoints are deleted only on an observed Service deletion, because Endpoints may exist
            // without a Service.
            keys.push(owner::key_in_namespace(
                &deleted.meta.key,
                "",
                "endpoints",
                deleted.meta.name(),
            ));
        }
        keys.sort();
        keys.dedup();
        keys
    }

    /// The key is a Service, or the Endpoints of a deleted Service.
    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let key = owner::key_in_namespace(ctx.key, "", "endpoints", ctx.key.name());
        let is_endpoints_key = *ctx.key == key;
        let existing = ctx.cache.endpoints().get(&key);
        let service = owner::key_in_namespace(ctx.key, "", "services", ctx.key.name());
        let Some(service) = ctx.cache.services().get(&service) else {
            // Endpoints have no owner reference, so this controller deletes them, as in Kubernetes.
            let is_managed = |meta: &Meta| meta.labels.contains_key(MANAGED_BY);
            if let Some(it) = existing.filter(|it| is_managed(&it.meta) != is_endpoints_key) {
                plan.delete(&it.meta);
            }
            return plan;
        };
        if is_endpoints_key || service.selector.is_none() || service.kind == "ExternalName" {
            return plan;
        }
        let (subsets, is_truncated) = subsets(service, ctx.cache);
        let labels = labels(service);
        match existing {
            None => {
                let mut metadata =
                    json!({"name": key.name(), "namespace": key.namespace(), "labels": labels});
                if is_truncated {
                    metadata["annotations"] = json!({OVER_CAPACITY: "truncated"});
                }
                let body = json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": metadata, "subsets": subsets});
                plan.create(key, body);
            }
            Some(it) if it.subsets != subsets || it.meta.labels != labels => {
                let truncated = if is_truncated { json!("truncated") } else { Value::Null };
                let labels = replace_map_patch(&it.meta.labels, &labels);
                let mut patch = json!({"metadata": {"labels": labels}, "subsets": subsets});
                if is_truncated || it.meta.annotation(OVER_CAPACITY).is_some() {
                    patch["metadata"]["annotations"] = json!({OVER_CAPACITY: truncated});
                }
                plan.patch_if_unchanged(&it.meta, patch);
            }
            Some(_) => {}
        }
        plan
    }
}

fn labels(service: &Service) -> Labels {
    let mut labels = service.meta.labels.clone();
    labels.remove(HEADLESS);
    if service.is_headless() {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    labels.insert(MANAGED_BY.to_owned(), "endpoint-controller".to_owned());
    labels
}

/// Returns the subsets (`null` if there are none), and whether they were truncated.
fn subsets(service: &Service, cache: &ClusterCache) -> (Value, bool) {
    let Some(selector) = &service.selector else { return (Value::Null, false) };
    let is_v6 = service.ip_families.first().is_some_and(|it| it == "IPv6");
    let mut by_ports: BTreeMap<String, (Value, Vec<Value>, Vec<Value>)> = BTreeMap::new();
    let mut n_addresses = 0;
    for pod in cache.pods().selected(service.meta.namespace(), selector) {
        let is_included = is_endpoint_candidate(pod)
            && (!pod.meta.is_terminating() || service.publishes_not_ready);
        let ip = pod.ips.iter().find(|it| it.contains(':') == is_v6);
        let Some(ip) = ip.filter(|_| is_included) else { continue };
        let ports = ports(service, pod);
        if ports == json!([]) && !service.ports.is_empty() {
            continue; // The pod has none of the Service's ports.
        }
        n_addresses += 1;
        if n_addresses > ADDRESSES_MAX {
            break;
        }
        let subset = by_ports.entry(ports.to_string()).or_insert((ports, Vec::new(), Vec::new()));
        let address = address(service, pod, ip);
        if pod.is_ready() || service.publishes_not_ready {
            subset.1.push(address);
        } else {
            subset.2.push(address);
        }
    }
    let subsets: Vec<Value> = by_ports.into_values().map(subset).collect();
    let subsets = if subsets.is_empty() { Value::Null } else { subsets.into() };
    (subsets, n_addresses > ADDRESSES_MAX)
}

fn subset((ports, ready, not_ready): (Value, Vec<Value>, Vec<Value>)) -> Value {
    let mut subset = json!({});
    for (field, mut addresses) in [("addresses", ready), ("notReadyAddresses", not_ready)] {
        addresses.sort_by_key(|it| it["ip"].to_string());
        if !addresses.is_empty() {
            subset[field] = addresses.into();
        }
    }
    if ports != json!([]) {
        subset["ports"] = ports;
    }
    subset
}

fn ports(service: &Service, pod: &Pod) -> Value {
    let port = |(port, number): (&kactor_view::ServicePort, i64)| {
        let mut value = json!({"port": number, "protocol": port.protocol});
        if !port.name.is_empty() {
            value["name"] = port.name.as_str().into();
        }
        if let Some(protocol) = &port.app_protocol {
            value["appProtocol"] = protocol.as_str().into();
        }
        value
    };
    resolved_ports(service, pod).into_iter().map(port).collect()
}

fn address(service: &Service, pod: &Pod, ip: &str) -> Value {
    let mut address = json!({
        "ip": ip,
        "targetRef": {
            "kind": "Pod",
            "namespace": pod.meta.namespace(),
            "name": pod.name(),
            "uid": pod.meta.uid.as_str(),
        },
    });
    if let Some(node) = &pod.node {
        address["nodeName"] = (**node).into();
    }
    if !pod.hostname.is_empty() && pod.subdomain == service.meta.name() {
        address["hostname"] = pod.hostname.as_str().into();
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpointslice::EndpointSliceController;
    use crate::testing::FakeCluster;
    use kactor_view::fixture::key_of;

    #[test]
    fn splits_ready_and_not_ready_addresses() {
        let mut fake = FakeCluster::new(
            "
svc/web  port=80:8080
pod/a    app=web ip=10.0.0.2 ready node=n1
pod/b    app=web ip=10.0.0.1 phase=Running
pod/c    app=web ip=10.0.0.3 ready deleting=5
",
        );
        fake.settle(&EndpointsController);
        let subsets = &fake.fixture.body(&key_of("ep/web")).unwrap()["subsets"];
        assert_eq!(subsets[0]["addresses"][0]["ip"], "10.0.0.2");
        assert_eq!(subsets[0]["addresses"].as_array().unwrap().len(), 1);
        assert_eq!(subsets[0]["notReadyAddresses"][0]["ip"], "10.0.0.1");
        assert_eq!(subsets[0]["ports"], json!([{"port": 8080, "protocol": "TCP"}]));
    }

    #[test]
    fn omits_pod_without_matching_port() {
        let mut fake = FakeCluster::new(
            "
svc/web  port=80:http
pod/a    app=web ip=10.0.0.1 ready port=http:8080
pod/b    app=web ip=10.0.0.2 ready port=other:8080
",
        );
        fake.settle(&EndpointsController);
        let subsets = &fake.fixture.body(&key_of("ep/web")).unwrap()["subsets"];
        assert_eq!(subsets.as_array().unwrap().len(), 1, "{subsets}");
        assert_eq!(subsets[0]["addresses"][0]["ip"], "10.0.0.1");
    }

    #[test]
    fn labels_mirror_the_service() {
        let mut fake =
            FakeCluster::new("svc/web port=80 label=team:a\npod/a app=web ip=10.0.0.1 ready");
        fake.settle(&EndpointsController);
        fake.settle(&EndpointSliceController);
        fake.fixture.apply_line("svc/web port=80 label=tier:b");
        fake.settle(&EndpointsController);
        fake.settle(&EndpointSliceController);
        for resource in ["endpoints", "endpointslices"] {
            let label_sets = fake.field(resource, "/metadata/labels");
            assert_eq!(label_sets.len(), 1, "{label_sets:?}");
            let labels = &label_sets[0].1;
            assert!(labels["team"].is_null() && labels["tier"] == "b", "{labels}");
        }
    }

    #[test]
    fn deletes_only_endpoints_of_deleted_service() {
        let mut fake = FakeCluster::new("svc/web port=80\nep/other");
        fake.settle(&EndpointsController);
        fake.fixture.delete(&key_of("svc/web"));
        fake.reconcile(&EndpointsController, &key_of("svc/web"));
        fake.reconcile(&EndpointsController, &key_of("svc/other"));
        assert!(fake.fixture.body(&key_of("ep/web")).is_none());
        assert!(fake.fixture.body(&key_of("ep/other")).is_some());
    }

    #[test]
    fn deletes_manual_endpoints_only_with_their_service() {
        let mut fake = FakeCluster::new("svc/web no-selector port=80\nep/web");
        fake.settle(&EndpointsController);
        assert!(fake.fixture.body(&key_of("ep/web")).is_some());
        let deletion = fake.fixture.delete(&key_of("svc/web"));
        for key in
            crate::testing::affected_keys(&EndpointsController, &deletion, fake.fixture.cache())
        {
            fake.reconcile(&EndpointsController, &key);
        }
        assert!(fake.fixture.body(&key_of("ep/web")).is_none());
        fake.fixture.apply_line("ep/web");
        fake.settle(&EndpointsController);
        assert!(fake.fixture.body(&key_of("ep/web")).is_some(), "no Service was deleted");
    }
}
