//! EndpointSlice mirroring: Endpoints that somebody writes by hand get the slices that proxies and nameservers read.
//!
//! Follows kubernetes pkg/controller/endpointslicemirroring: one slice for each address family and set of ports, at most 1,000
//! addresses of a subset. They follow the Endpoints, and go with them, with the Service, and once the Service has a selector.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use kactor_protocol::store::Key;
use kactor_view::{Changed, ClusterView, EndpointSlice, Endpoints, Labels, Object, json as fields};
use serde_json::{Value, json};

use crate::controller::{Controller, NoMemory, Pass};
use crate::merge_patch::replacing;
use crate::owner;
use crate::plan::{Plan, Severity};

const ADDRESSES_PER_SUBSET_MAX: usize = 1000;
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
const SERVICE_NAME: &str = "kubernetes.io/service-name";
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
const LEADER_ELECTION: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that say something of the Endpoints alone.
const KEPT_BACK: &[&str] = &[
    "endpoints.kubernetes.io/last-change-trigger-time",
    "kubectl.kubernetes.io/last-applied-configuration",
];

pub struct EndpointMirroring;

impl Controller for EndpointMirroring {
    const NAME: &'static str = "endpointslicemirroring-controller";
    const REPORTER: &'static str = "endpoint-slice-mirroring-controller";
    type Memory = NoMemory;

    fn wakes(&self, changed: &Changed, _: &ClusterView) -> Vec<Key> {
        let endpoints = |of: &Key, name: &str| owner::sibling(of, "", "endpoints", name);
        let concerned = changed.sides().filter_map(|side| match side {
            Object::Endpoints(it) => Some(it.meta.key.clone()),
            Object::Service(it) => Some(endpoints(&it.meta.key, it.meta.name())),
            Object::EndpointSlice(it) if is_mirror(it) => {
                it.service().map(|name| endpoints(&it.meta.key, name))
            }
            _ => None,
        });
        let mut keys: Vec<Key> = concerned.collect();
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, pass: &Pass<'_>, _: &mut NoMemory) -> Plan {
        let mut plan = Plan::new();
        let mut present = mirrors(pass);
        let endpoints = pass.view.endpoints().get(pass.key).filter(|it| is_mirrored(it, pass));
        let groups = endpoints.map(|it| groups(&mut plan, it)).unwrap_or_default();
        if let Some(endpoints) = endpoints {
            for ((address_type, _), group) in groups {
                let is_its = |it: &Arc<EndpointSlice>| {
                    it.address_type == address_type && it.ports == group.ports
                };
                match present.iter().position(is_its) {
                    Some(at) => update(&mut plan, endpoints, &present.remove(at), &group),
                    None => create(&mut plan, pass, endpoints, (address_type, &group)),
                }
            }
        }
        for slice in present {
            plan.delete(&slice.meta);
        }
        plan
    }
}

fn is_mirror(slice: &EndpointSlice) -> bool {
    slice.meta.labels.get(MANAGED_BY).is_some_and(|it| it == MANAGER)
}

fn mirrors(pass: &Pass<'_>) -> Vec<Arc<EndpointSlice>> {
    let all = pass.view.endpoint_slices().using(pass.key.namespace(), pass.key.name());
    all.filter(|it| is_mirror(it) && !it.meta.is_terminating()).cloned().collect()
}

/// Of a Service without a selector, and not meant for something else.
fn is_mirrored(endpoints: &Endpoints, pass: &Pass<'_>) -> bool {
    let service = owner::sibling(pass.key, "", "services", pass.key.name());
    let meta = &endpoints.meta;
    !meta.is_terminating()
        && meta.labels.get(SKIP).is_none_or(|it| it != "true")
        && meta.annotation(LEADER_ELECTION).is_none()
        && pass.view.services().get(&service).is_some_and(|it| it.selector.is_none())
}

/// What one slice says.
struct Group {
    ports: Value,
    /// By address: one that several subsets name stands once, ready if one of them says so.
    endpoints: BTreeMap<IpAddr, Value>,
}

/// By address family and ports.
type Groups = BTreeMap<(&'static str, String), Group>;

fn groups(plan: &mut Plan, endpoints: &Endpoints) -> Groups {
    let mut groups = Groups::new();
    let (mut n_invalid, mut n_skipped) = (0, 0);
    for subset in endpoints.subsets.as_array().map(Vec::as_slice).unwrap_or_default() {
        let ports = ports(subset);
        let mut n_taken = 0;
        for (list, is_ready) in [("/addresses", true), ("/notReadyAddresses", false)] {
            for address in fields::list(subset, list) {
                let Ok(ip) = fields::text(address, "/ip").parse::<IpAddr>() else {
                    n_invalid += 1;
                    continue;
                };
                if n_taken == ADDRESSES_PER_SUBSET_MAX {
                    n_skipped += 1;
                    continue;
                }
                n_taken += 1;
                let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
                let group = groups
                    .entry((family, ports.to_string()))
                    .or_insert_with(|| Group { ports: ports.clone(), endpoints: BTreeMap::new() });
                group.endpoints.entry(ip).or_insert_with(|| endpoint(address, is_ready));
            }
        }
    }
    let about = &endpoints.meta.key;
    if n_invalid > 0 {
        let message =
            format!("Skipped {n_invalid} invalid IP addresses when mirroring to EndpointSlices");
        plan.note(about, Severity::Warning, "InvalidIPAddress", message);
    }
    if n_skipped > 0 {
        let message = format!(
            "A max of {ADDRESSES_PER_SUBSET_MAX} addresses can be mirrored to EndpointSlices per Endpoints subset. {n_skipped} addresses were skipped"
        );
        plan.note(about, Severity::Warning, "TooManyAddressesToMirror", message);
    }
    groups
}

/// `null` when it has none, which is how an empty list is stored.
fn ports(subset: &Value) -> Value {
    let port = |it: &Value| {
        let protocol = fields::opt_text(it, "/protocol").unwrap_or("TCP");
        let mut port =
            json!({"name": fields::text(it, "/name"), "port": it["port"], "protocol": protocol});
        if let Some(protocol) = fields::opt_text(it, "/appProtocol") {
            port["appProtocol"] = protocol.into();
        }
        port
    };
    match fields::list(subset, "/ports") {
        [] => Value::Null,
        some => some.iter().map(port).collect(),
    }
}

fn endpoint(address: &Value, is_ready: bool) -> Value {
    let mut endpoint = json!({"addresses": [address["ip"]], "conditions": {"ready": is_ready}});
    for field in ["hostname", "nodeName", "targetRef"] {
        if let Some(value) = address.get(field).filter(|it| !it.is_null()) {
            endpoint[field] = value.clone();
        }
    }
    endpoint
}

fn labels(endpoints: &Endpoints) -> Labels {
    let mut labels = endpoints.meta.labels.clone();
    labels.insert(SERVICE_NAME.to_owned(), endpoints.meta.name().to_owned());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    labels
}

fn annotations(endpoints: &Endpoints) -> Labels {
    let mut annotations = endpoints.meta.annotations.clone();
    annotations.retain(|name, _| !KEPT_BACK.contains(&name.as_str()));
    annotations
}

fn update(plan: &mut Plan, endpoints: &Endpoints, slice: &EndpointSlice, group: &Group) {
    let wanted: Vec<Value> = group.endpoints.values().cloned().collect();
    let (labels, annotations) = (labels(endpoints), annotations(endpoints));
    let is_same = slice.endpoints == wanted
        && slice.meta.labels == labels
        && slice.meta.annotations == annotations;
    if is_same {
        return;
    }
    let patch = json!({
        "metadata": {
            "labels": replacing(&slice.meta.labels, &labels),
            "annotations": replacing(&slice.meta.annotations, &annotations),
        },
        "endpoints": wanted,
    });
    plan.patch_exactly(&slice.meta, patch);
}

fn create(
    plan: &mut Plan,
    pass: &Pass<'_>,
    endpoints: &Endpoints,
    (address_type, group): (&str, &Group),
) {
    let meta = &endpoints.meta;
    let base = format!("{}-", meta.name());
    let key_of = |name: &str| owner::sibling(&meta.key, "discovery.k8s.io", "endpointslices", name);
    let seed = format!("{}/{}/{address_type}/{}", meta.uid, pass.view.revision(), group.ports);
    let name = owner::generated_name(&base, &seed, |it| {
        pass.view.endpoint_slices().get(&key_of(it)).is_some()
    });
    let body = json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": name,
            "generateName": base,
            "namespace": meta.namespace(),
            "labels": labels(endpoints),
            "annotations": annotations(endpoints),
            "ownerReferences": [owner::controller_ref("v1", "Endpoints", meta)],
        },
        "addressType": address_type,
        "endpoints": group.endpoints.values().collect::<Vec<_>>(),
        "ports": group.ports,
    });
    plan.create(key_of(&name), body);
}

#[cfg(test)]
mod tests {
    use kactor_view::fixture::key_of;

    use super::*;
    use crate::testing::Life;

    const BY_HAND: &str = r#"
svc/db  bare port=80
ep/db   label=team:a .subsets=[{"addresses":[{"ip":"10.0.0.9"},{"ip":"fd00::1"}],"notReadyAddresses":[{"ip":"192.0.2.12"},{"ip":"here"}],"ports":[{"port":8080}]}]
"#;

    fn slices(life: &Life) -> Vec<Value> {
        let all = life.field("endpointslices", "");
        all.into_iter().map(|(_, slice)| slice).collect()
    }

    #[test]
    fn endpoints_by_hand_get_a_slice_for_each_address_family() {
        let mut life = Life::new(BY_HAND);
        life.settle(&EndpointMirroring);
        let slices = slices(&life);
        assert_eq!(slices.len(), 2, "{slices:?}");
        let v4 = slices.iter().find(|it| it["addressType"] == "IPv4").unwrap();
        assert_eq!(
            v4["endpoints"],
            json!([
                {"addresses": ["10.0.0.9"], "conditions": {"ready": true}},
                {"addresses": ["192.0.2.12"], "conditions": {"ready": false}},
            ])
        );
        assert_eq!(v4["ports"], json!([{"name": "", "port": 8080, "protocol": "TCP"}]));
        assert_eq!(v4["metadata"]["labels"]["team"], "a");
        assert_eq!(v4["metadata"]["ownerReferences"][0]["kind"], "Endpoints");
    }

    #[test]
    fn slices_follow_and_go_with_what_they_mirror() {
        let mut life = Life::new(BY_HAND);
        life.settle(&EndpointMirroring);
        life.world
            .line(r#"ep/db .subsets=[{"addresses":[{"ip":"10.0.0.8"}],"ports":[{"port":8080}]}]"#);
        life.settle(&EndpointMirroring);
        let now = slices(&life);
        assert_eq!(now.len(), 1, "{now:?}");
        assert_eq!(now[0]["endpoints"][0]["addresses"][0], "10.0.0.8");
        assert!(now[0]["metadata"]["labels"]["team"].is_null(), "{now:?}");
        for end in [
            "svc/db port=80",
            "svc/db bare port=80\nep/db label=endpointslice.kubernetes.io/skip-mirror:true",
        ] {
            let mut life = Life::new(BY_HAND);
            life.settle(&EndpointMirroring);
            end.lines().for_each(|it| drop(life.world.line(it)));
            life.settle(&EndpointMirroring);
            assert_eq!(slices(&life), Vec::<Value>::new(), "{end}");
        }
        life.world.delete(&key_of("svc/db"));
        life.settle(&EndpointMirroring);
        assert_eq!(slices(&life), Vec::<Value>::new());
    }
}
