//! EndpointSlice mirroring controller: creates EndpointSlices, which proxies and DNS read, for manually managed
//! Endpoints.
//!
//! Follows Kubernetes' pkg/controller/endpointslicemirroring: one slice per address family and port set, with at most
//! 1,000 addresses per subset. The slices are deleted when the Endpoints or the Service is deleted, or when the Service
//! gets a selector.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, EndpointSlice, Endpoints, Labels, Object, ObjectChange, json};
use kactor_model::well_known::{
    ENDPOINT_SLICE_MANAGED_BY_LABEL, LAST_APPLIED_ANNOTATION, SERVICE_NAME_LABEL,
};
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::merge_patch::replace_map_patch;
use crate::owner;
use crate::plan::{EventSeverity, Plan};

const ADDRESSES_PER_SUBSET_MAX: usize = 1000;
const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP_MIRROR_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";
const LEADER_ELECTION_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that apply only to the Endpoints and are not mirrored.
const ANNOTATIONS_TO_SKIP: &[&str] =
    &["endpoints.kubernetes.io/last-change-trigger-time", LAST_APPLIED_ANNOTATION];

pub struct EndpointMirroring;

impl Controller for EndpointMirroring {
    const NAME: &'static str = "endpointslicemirroring-controller";
    const REPORTER: &'static str = "endpoint-slice-mirroring-controller";
    const WATCHES: Watches =
        Watches::Only(&[watches::ENDPOINTS, watches::SERVICES, watches::ENDPOINT_SLICES]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, _: &ClusterCache) -> Vec<Key> {
        let endpoints =
            |sibling: &Key, name: &str| owner::key_in_namespace(sibling, "", "endpoints", name);
        let affected = change.states().filter_map(|state| match state {
            Object::Endpoints(it) => Some(it.meta.key.clone()),
            Object::Service(it) => Some(endpoints(&it.meta.key, it.meta.name())),
            Object::EndpointSlice(it) if is_mirror(it) => {
                it.service().map(|name| endpoints(&it.meta.key, name))
            }
            _ => None,
        });
        let mut keys: Vec<Key> = affected.collect();
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let mut existing = mirrors(ctx);
        let endpoints = ctx.cache.endpoints().get(ctx.key).filter(|it| is_mirrored(it, ctx));
        let groups = endpoints.map(|it| groups(&mut plan, it)).unwrap_or_default();
        if let Some(endpoints) = endpoints {
            for ((address_type, _), group) in groups {
                let is_match = |it: &Arc<EndpointSlice>| {
                    it.address_type == address_type && it.ports == group.ports
                };
                match existing.iter().position(is_match) {
                    Some(index) => {
                        update_slice(&mut plan, endpoints, &existing.remove(index), &group)
                    }
                    None => create_slice(&mut plan, ctx, endpoints, (address_type, &group)),
                }
            }
        }
        for slice in existing {
            plan.delete(&slice.meta);
        }
        plan
    }
}

fn is_mirror(slice: &EndpointSlice) -> bool {
    slice.meta.labels.get(ENDPOINT_SLICE_MANAGED_BY_LABEL).is_some_and(|it| it == MANAGER)
}

fn mirrors(ctx: &ReconcileContext<'_>) -> Vec<Arc<EndpointSlice>> {
    let slices = ctx.cache.endpoint_slices().referring_to(ctx.key.namespace(), ctx.key.name());
    slices.filter(|it| is_mirror(it) && !it.meta.is_terminating()).cloned().collect()
}

/// Whether the Endpoints belong to a Service without a selector, and are neither opted out nor used for leader
/// election.
fn is_mirrored(endpoints: &Endpoints, ctx: &ReconcileContext<'_>) -> bool {
    let service = owner::key_in_namespace(ctx.key, "", "services", ctx.key.name());
    let meta = &endpoints.meta;
    !meta.is_terminating()
        && meta.labels.get(SKIP_MIRROR_LABEL).is_none_or(|it| it != "true")
        && meta.annotation(LEADER_ELECTION_ANNOTATION).is_none()
        && ctx.cache.services().get(&service).is_some_and(|it| it.selector.is_none())
}

/// The contents of one slice.
struct MirroredSlice {
    ports: Value,
    /// By address. An address that is in several subsets appears once.
    endpoints: BTreeMap<IpAddr, Value>,
}

/// By address family and ports.
type MirroredSlices = BTreeMap<(&'static str, String), MirroredSlice>;

fn groups(plan: &mut Plan, endpoints: &Endpoints) -> MirroredSlices {
    let mut groups = MirroredSlices::new();
    let (mut n_invalid, mut n_skipped) = (0, 0);
    for subset in endpoints.subsets.as_array().map(Vec::as_slice).unwrap_or_default() {
        let ports = ports(subset);
        let mut n_mirrored = 0;
        for (list, is_ready) in [("/addresses", true), ("/notReadyAddresses", false)] {
            for address in json::list(subset, list) {
                let Ok(ip) = json::text(address, "/ip").parse::<IpAddr>() else {
                    n_invalid += 1;
                    continue;
                };
                if n_mirrored == ADDRESSES_PER_SUBSET_MAX {
                    n_skipped += 1;
                    continue;
                }
                n_mirrored += 1;
                let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
                let group = groups.entry((family, ports.to_string())).or_insert_with(|| {
                    MirroredSlice { ports: ports.clone(), endpoints: BTreeMap::new() }
                });
                group.endpoints.entry(ip).or_insert_with(|| endpoint(address, is_ready));
            }
        }
    }
    let object = &endpoints.meta.key;
    if n_invalid > 0 {
        let message =
            format!("Skipped {n_invalid} invalid IP addresses when mirroring to EndpointSlices");
        plan.record_event(object, EventSeverity::Warning, "InvalidIPAddress", message);
    }
    if n_skipped > 0 {
        let message = format!(
            "A max of {ADDRESSES_PER_SUBSET_MAX} addresses can be mirrored to EndpointSlices per Endpoints subset. {n_skipped} addresses were skipped"
        );
        plan.record_event(object, EventSeverity::Warning, "TooManyAddressesToMirror", message);
    }
    groups
}

/// Returns `null` if there are no ports, which is how an empty list is stored.
fn ports(subset: &Value) -> Value {
    let port = |it: &Value| {
        let protocol = json::opt_text(it, "/protocol").unwrap_or("TCP");
        let mut port =
            json!({"name": json::text(it, "/name"), "port": it["port"], "protocol": protocol});
        if let Some(protocol) = json::opt_text(it, "/appProtocol") {
            port["appProtocol"] = protocol.into();
        }
        port
    };
    match json::list(subset, "/ports") {
        [] => Value::Null,
        ports => ports.iter().map(port).collect(),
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
    labels.insert(SERVICE_NAME_LABEL.to_owned(), endpoints.meta.name().to_owned());
    labels.insert(ENDPOINT_SLICE_MANAGED_BY_LABEL.to_owned(), MANAGER.to_owned());
    labels
}

fn annotations(endpoints: &Endpoints) -> Labels {
    let mut annotations = endpoints.meta.annotations.clone();
    annotations.retain(|name, _| !ANNOTATIONS_TO_SKIP.contains(&name.as_str()));
    annotations
}

fn update_slice(
    plan: &mut Plan,
    endpoints: &Endpoints,
    slice: &EndpointSlice,
    group: &MirroredSlice,
) {
    let desired: Vec<Value> = group.endpoints.values().cloned().collect();
    let (labels, annotations) = (labels(endpoints), annotations(endpoints));
    let is_same = slice.endpoints == desired
        && slice.meta.labels == labels
        && slice.meta.annotations == annotations;
    if is_same {
        return;
    }
    let patch = json!({
        "metadata": {
            "labels": replace_map_patch(&slice.meta.labels, &labels),
            "annotations": replace_map_patch(&slice.meta.annotations, &annotations),
        },
        "endpoints": desired,
    });
    plan.patch_if_unchanged(&slice.meta, patch);
}

fn create_slice(
    plan: &mut Plan,
    ctx: &ReconcileContext<'_>,
    endpoints: &Endpoints,
    (address_type, group): (&str, &MirroredSlice),
) {
    if plan.is_full() {
        return;
    }
    let meta = &endpoints.meta;
    let base = format!("{}-", meta.name());
    let key_of =
        |name: &str| owner::key_in_namespace(&meta.key, "discovery.k8s.io", "endpointslices", name);
    let seed = format!("{}/{}/{address_type}/{}", meta.uid, ctx.cache.revision(), group.ports);
    let name = owner::generated_name(&base, &seed, |it| {
        ctx.cache.endpoint_slices().get(&key_of(it)).is_some()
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
    use kactor_cache::fixture::key_of;

    use super::*;
    use crate::testing::FakeCluster;

    const MANUAL_ENDPOINTS: &str = r#"
svc/db  no-selector port=80
ep/db   label=team:a .subsets=[{"addresses":[{"ip":"10.0.0.9"},{"ip":"fd00::1"}],"notReadyAddresses":[{"ip":"192.0.2.12"},{"ip":"invalid"}],"ports":[{"port":8080}]}]
"#;

    fn slices(fake: &FakeCluster) -> Vec<Value> {
        let slices = fake.field("endpointslices", "");
        slices.into_iter().map(|(_, slice)| slice).collect()
    }

    #[test]
    fn mirrors_one_slice_per_address_family() {
        let mut fake = FakeCluster::new(MANUAL_ENDPOINTS);
        fake.settle(&EndpointMirroring);
        let slices = slices(&fake);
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
    fn updates_and_deletes_mirrored_slices() {
        let mut fake = FakeCluster::new(MANUAL_ENDPOINTS);
        fake.settle(&EndpointMirroring);
        fake.fixture.apply_line(
            r#"ep/db .subsets=[{"addresses":[{"ip":"10.0.0.8"}],"ports":[{"port":8080}]}]"#,
        );
        fake.settle(&EndpointMirroring);
        let updated = slices(&fake);
        assert_eq!(updated.len(), 1, "{updated:?}");
        assert_eq!(updated[0]["endpoints"][0]["addresses"][0], "10.0.0.8");
        assert!(updated[0]["metadata"]["labels"]["team"].is_null(), "{updated:?}");
        for update in [
            "svc/db port=80",
            "svc/db no-selector port=80\nep/db label=endpointslice.kubernetes.io/skip-mirror:true",
        ] {
            let mut fake = FakeCluster::new(MANUAL_ENDPOINTS);
            fake.settle(&EndpointMirroring);
            update.lines().for_each(|it| drop(fake.fixture.apply_line(it)));
            fake.settle(&EndpointMirroring);
            assert_eq!(slices(&fake), Vec::<Value>::new(), "{update}");
        }
        fake.fixture.delete(&key_of("svc/db"));
        fake.settle(&EndpointMirroring);
        assert_eq!(slices(&fake), Vec::<Value>::new());
    }
}
