//! The DynamicResources plugin (DRA): filters nodes by a pod's ResourceClaims, and allocates and reserves the claims
//! before binding.
//!
//! Follows Kubernetes' framework/plugins/dynamicresources, including its messages.

use kactor_cache::devices::{CLAIM_FINALIZER, DeviceClaim};
use kactor_cache::{Meta, ResourceClaim};
use kactor_protocol::Uid;
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::plugin::fit_error::{FitError, NodeRejection};
use crate::plugin::{
    Filter, PendingPod, PerNodeFilter, Plugin, PreBind, PreBindFailed, PreBindPatch,
    PreBindPending, PreBindStatus, PreFilterResult, QueueingHint, RejectAllNodes, Verdict,
};
use crate::state::devices::allocator::{ClaimAllocation, DeviceAllocator};
use crate::state::node_cache::NodeInfoCache;

const NOT_AVAILABLE_ON_NODE: &str = "resourceclaim not available on the node";
const CANNOT_ALLOCATE: &str = "cannot allocate all claims";
/// Maximum number of pods that can share a claim (ResourceClaimReservedForMaxSize in resource/v1).
const RESERVED_MAX: usize = 256;

pub struct DynamicResources;

impl Plugin for DynamicResources {
    fn name(&self) -> &'static str {
        "DynamicResources"
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }

    fn pre_bind(&self) -> Option<&dyn PreBind> {
        Some(self)
    }
}

/// A pod's ResourceClaims.
struct PodResourceClaims<'a> {
    allocated: Vec<&'a ResourceClaim>,
    unallocated: Vec<&'a ResourceClaim>,
}

fn find_claim<'a>(
    pod: &PendingPod,
    nodes: &'a NodeInfoCache,
    entry: &DeviceClaim,
) -> Result<&'a ResourceClaim, String> {
    let (devices, namespace) = (&nodes.storage.devices, pod.key.namespace());
    if let Some(name) = &entry.name {
        let key = Key::new("resource.k8s.io", "resourceclaims", namespace, name).ok();
        let claim = key.and_then(|it| devices.claim(&it));
        return claim.map(|it| &**it).ok_or_else(|| format!("resourceclaim {name:?} not found"));
    }
    // `alias` is the entry's name in the pod's `spec.resourceClaims`.
    let generated = devices.generated_claim(&Uid::from(pod.uid.as_str()), namespace, &entry.alias);
    let name = pod.key.name();
    generated
        .map(|it| &**it)
        .ok_or_else(|| format!("pod \"{namespace}/{name}\": ResourceClaim not created yet"))
}

/// Collects the pod's claims. An error makes the pod unschedulable on every node.
fn collect_claims<'a>(
    pod: &PendingPod,
    nodes: &'a NodeInfoCache,
) -> Result<PodResourceClaims<'a>, String> {
    let mut claims = PodResourceClaims { allocated: Vec::new(), unallocated: Vec::new() };
    for entry in &pod.spec.device_claims {
        let claim = find_claim(pod, nodes, entry)?;
        let name = claim.meta.name();
        if claim.meta.is_terminating() {
            return Err(format!("resourceclaim {name:?} is being deleted"));
        }
        if !claim.is_reserved_for(&pod.uid) && claim.reserved.len() >= RESERVED_MAX {
            return Err("resourceclaim in use".to_owned());
        }
        if !claim.is_allocated() && nodes.storage.devices.is_assumed(&claim.meta.key) {
            return Err(format!("resource claim {name:?} is in the process of being allocated"));
        }
        let list =
            if claim.is_allocated() { &mut claims.allocated } else { &mut claims.unallocated };
        // A pod may reference the same claim twice.
        if !list.iter().any(|it| it.meta.key == claim.meta.key) {
            list.push(claim);
        }
    }
    Ok(claims)
}

/// Returns the allocations for the unallocated claims on the node, or why the pod cannot run there.
fn allocate_on_node(
    claims: &PodResourceClaims<'_>,
    allocator: &DeviceAllocator<'_>,
    nodes: &NodeInfoCache,
    node: usize,
) -> Result<Vec<ClaimAllocation>, String> {
    let (name, labels) = (&**nodes.name(node), &nodes.labels[node]);
    if !claims.allocated.iter().all(|it| it.is_available_on(name, labels)) {
        return Err(NOT_AVAILABLE_ON_NODE.to_owned());
    }
    if claims.unallocated.is_empty() {
        return Ok(Vec::new());
    }
    allocator.allocate(name, labels)?.ok_or_else(|| CANNOT_ALLOCATE.to_owned())
}

/// Deallocates a claim that keeps the pod off a node and that no other pod uses, so that it can be allocated elsewhere.
pub(crate) fn deallocate_blocking_claim(
    pod: &PendingPod,
    nodes: &NodeInfoCache,
    fit_error: &FitError,
) -> Option<PreBindPatch> {
    if pod.spec.device_claims.is_empty() {
        return None;
    }
    let is_caused_by_claim =
        |it: &NodeRejection| it.reasons.iter().any(|reason| reason == NOT_AVAILABLE_ON_NODE);
    let rejected = fit_error.by_node.iter().filter(|it| is_caused_by_claim(it));
    let rejected: Vec<usize> = rejected.filter_map(|it| nodes.index_of(&it.node)).collect();
    let claims = collect_claims(pod, nodes).ok()?;
    let claim = claims.allocated.iter().find(|claim| {
        let is_unshared = claim.reserved.is_empty()
            || (claim.reserved.len() == 1 && claim.is_reserved_for(&pod.uid));
        let is_available = |it: &usize| claim.is_available_on(nodes.name(*it), &nodes.labels[*it]);
        is_unshared && !rejected.iter().all(is_available)
    })?;
    let status = json!({"allocation": null, "reservedFor": null, "devices": null});
    Some(status_patch(&claim.meta, &status))
}

impl Filter for DynamicResources {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        if pod.spec.device_claims.is_empty() {
            return PreFilterResult::Skip;
        }
        let claims = match collect_claims(pod, nodes) {
            Ok(claims) => claims,
            Err(reason) => return RejectAllNodes(reason),
        };
        let allocator =
            match DeviceAllocator::for_claims(claims.unallocated.clone(), &nodes.storage.devices) {
                Ok(allocator) => allocator,
                Err(reason) => return RejectAllNodes(reason),
            };
        PerNodeFilter(Box::new(move |node| {
            match allocate_on_node(&claims, &allocator, nodes, node) {
                Ok(_) => Verdict::Fits,
                Err(reason) => Verdict::rejected(reason),
            }
        }))
    }

    fn hints(&self) -> &'static [QueueingHint] {
        &[QueueingHint::NodeAdded, QueueingHint::NodeChanged, QueueingHint::StorageChanged]
    }
}

impl PreBind for DynamicResources {
    /// Runs PreBind: allocates the pod's ResourceClaims and reserves them for it.
    fn before(&self, pod: &PendingPod, nodes: &NodeInfoCache, node: usize) -> PreBindStatus {
        if pod.spec.device_claims.is_empty() {
            return PreBindStatus::Ready;
        }
        let Ok(claims) = collect_claims(pod, nodes) else { return PreBindFailed };
        let allocator =
            DeviceAllocator::for_claims(claims.unallocated.clone(), &nodes.storage.devices);
        let allocations =
            allocator.and_then(|allocator| allocate_on_node(&claims, &allocator, nodes, node));
        let Ok(allocations) = allocations else { return PreBindFailed };
        let mut patches = Vec::new();
        for (claim, allocation) in claims.unallocated.iter().zip(allocations) {
            if !claim.meta.has_finalizer(CLAIM_FINALIZER) {
                patches.push(add_finalizer_patch(&claim.meta));
            }
            let status = json!({"allocation": allocation.allocation, "reservedFor": reserved_for_with(claim, pod)});
            patches.push(
                status_patch(&claim.meta, &status).with_allocated_devices(allocation.devices),
            );
        }
        for claim in claims.allocated.iter().filter(|it| !it.is_reserved_for(&pod.uid)) {
            patches.push(status_patch(
                &claim.meta,
                &json!({"reservedFor": reserved_for_with(claim, pod)}),
            ));
        }
        if patches.is_empty() { PreBindStatus::Ready } else { PreBindPending(patches) }
    }
}

/// Adds the finalizer that keeps an allocated claim until it is deallocated.
fn add_finalizer_patch(claim: &Meta) -> PreBindPatch {
    let mut finalizers: Vec<&str> = claim.finalizers.iter().map(String::as_str).collect();
    finalizers.push(CLAIM_FINALIZER);
    PreBindPatch::new(claim, json!({"metadata": {"finalizers": finalizers}}))
}

fn status_patch(claim: &Meta, status: &Value) -> PreBindPatch {
    PreBindPatch {
        subresource: Some("status"),
        ..PreBindPatch::new(claim, json!({ "status": status }))
    }
}

fn reserved_for_with(claim: &ResourceClaim, pod: &PendingPod) -> Vec<Value> {
    let mut consumers = claim.reserved.clone();
    consumers.push(json!({"resource": "pods", "name": pod.key.name(), "uid": pod.uid}));
    consumers
}

#[cfg(test)]
mod tests {
    use kactor_cache::ObjectChange;
    use kactor_cache::devices::POD_CLAIM_NAME;
    use kactor_cache::fixture::{self, ClusterFixture};

    use super::*;

    /// Two devices on `a`, one on `b`, and one that is available on all nodes.
    const DEVICES: &str = r#"
node/a
node/b
deviceclass/gpu .spec={"selectors":[{"cel":{"expression":"device.driver == 'x.y'"}}],"config":[{"opaque":{"driver":"x.y","parameters":{}}}]}
deviceclass/net .spec={"selectors":[{"cel":{"expression":"device.driver == 'net.y'"}}]}
devices/a .spec={"driver":"x.y","nodeName":"a","pool":{"name":"a","generation":2,"resourceSliceCount":1},"devices":[{"name":"small","attributes":{"rack":{"int":1},"version":{"version":"1.2.0"}},"capacity":{"memory":{"value":"10Gi"}}},{"name":"big","attributes":{"rack":{"int":2},"version":{"version":"2.0.0"}},"capacity":{"memory":{"value":"40Gi"}}}]}
devices/old .spec={"driver":"x.y","nodeName":"b","pool":{"name":"a","generation":1,"resourceSliceCount":1},"devices":[{"name":"stale"},{"name":"stale2"}]}
devices/b .spec={"driver":"x.y","nodeName":"b","pool":{"name":"b","generation":1,"resourceSliceCount":1},"devices":[{"name":"only","attributes":{"rack":{"int":1}},"taints":[{"key":"hot","effect":"NoSchedule"}]}]}
devices/net .spec={"driver":"net.y","allNodes":true,"pool":{"name":"n","generation":1,"resourceSliceCount":1},"devices":[{"name":"port"}]}
"#;

    fn build_node_cache(fixture: &ClusterFixture) -> NodeInfoCache {
        let mut nodes = NodeInfoCache::default();
        for object in fixture.cache().objects() {
            nodes.apply(&ObjectChange::added(object.clone()));
        }
        nodes
    }

    fn pending_pod(fixture: &ClusterFixture) -> PendingPod {
        let pod = fixture.cache().pods().get(fixture.subject()).unwrap();
        PendingPod::new(pod, Vec::new())
    }

    /// `requests` is JSON; `extra_lines` are additional fixture lines.
    fn cluster_with_claim(requests: &str, extra_lines: &str) -> ClusterFixture {
        fixture::parse(&format!(
            "{DEVICES}{extra_lines}\nclaim/c .spec={{\"devices\":{{\"requests\":{requests}}}}}\n\
             pod/p .spec.resourceClaims=[{{\"name\":\"g\",\"resourceClaimName\":\"c\"}}] <- subject"
        ))
    }

    fn gpu_request(extra_fields: &str) -> String {
        format!(r#"[{{"name":"g","exactly":{{"deviceClassName":"gpu"{extra_fields}}}}}]"#)
    }

    /// Returns the devices allocated on `a` and `b`, or the reason why the pod is unschedulable.
    fn allocated_devices(fixture: &ClusterFixture) -> String {
        let (nodes, pod) = (build_node_cache(fixture), pending_pod(fixture));
        let allocated_on =
            |node: &str| match DynamicResources.before(&pod, &nodes, nodes.index_of(node).unwrap())
            {
                PreBindPending(changes) => {
                    let names = changes
                        .iter()
                        .flat_map(|it| it.allocated_devices())
                        .map(|it| it.name.as_str());
                    names.collect::<Vec<_>>().join("+")
                }
                _ => "-".to_owned(),
            };
        match Filter::prepare(&DynamicResources, &pod, &nodes) {
            RejectAllNodes(reason) => reason,
            PerNodeFilter(filter) => {
                for node in ["a", "b"] {
                    let fits = filter(nodes.index_of(node).unwrap()) == Verdict::Fits;
                    assert_eq!(
                        fits,
                        allocated_on(node) != "-",
                        "Filter and PreBind must agree on {node}"
                    );
                }
                format!("{} {}", allocated_on("a"), allocated_on("b"))
            }
            _ => "skipped".to_owned(),
        }
    }

    #[test]
    fn allocates_matching_devices() {
        let cel = |text: &str| {
            gpu_request(&format!(r#","selectors":[{{"cel":{{"expression":"{text}"}}}}]"#))
        };
        // The fixture format needs a single line.
        let alternatives = r#"[{"name":"g","firstAvailable":[{"name":"many","deviceClassName":"gpu","count":5},
            {"name":"one","deviceClassName":"gpu"}]},{"name":"n","exactly":{"deviceClassName":"net"}}]"#
            .replace('\n', "");
        let tolerates_hot = r#","tolerations":[{"key":"hot","operator":"Exists"}]"#;
        for (requests, expected) in [
            (gpu_request(""), "small -"),
            (gpu_request(tolerates_hot), "small only"),
            (gpu_request(r#","count":2"#), "small+big -"),
            (gpu_request(r#","count":3"#), "- -"),
            (gpu_request(r#","allocationMode":"All""#), "small+big -"),
            (cel("device.attributes['x.y'].rack == 2"), "big -"),
            (cel("device.capacity['x.y'].memory.compareTo(quantity('20Gi')) > 0"), "big -"),
            (cel("device.attributes['x.y'].version.isGreaterThan(semver('1.9.9'))"), "big -"),
            (cel("'z' in device.attributes['net.y']"), "- -"),
            (alternatives, "small+port -"),
        ] {
            assert_eq!(
                allocated_devices(&cluster_with_claim(&requests, "")),
                expected,
                "{requests}"
            );
        }
        let no_class = gpu_request("").replace("\"gpu\"", "\"none\"");
        assert_eq!(
            allocated_devices(&cluster_with_claim(&no_class, "")),
            "request g: device class none does not exist"
        );
        assert!(
            allocated_devices(&cluster_with_claim(&cel("device.foo("), ""))
                .contains("CEL compile error")
        );
    }

    #[test]
    fn search_is_bounded() {
        const N_REQUESTS: usize = 20;
        let alternative = |rack: usize| {
            json!({"name": "w", "deviceClassName": "gpu", "allocationMode": "All",
                "selectors": [{"cel": {"expression": format!("device.attributes['x.y'].rack == {rack}")}}]})
        };
        let racks = 10..10 + N_REQUESTS;
        let device = |rack: usize| json!({"name": format!("d{rack}"), "attributes": {"rack": {"int": rack}}});
        let devices: Vec<Value> = racks.clone().map(device).collect();
        let slice_spec = json!({"driver": "x.y", "nodeName": "a", "devices": devices,
            "pool": {"name": "more", "generation": 1, "resourceSliceCount": 1}});
        // Each request has eight satisfiable alternatives, except the last, which has none.
        let request = |rack: usize| json!({"name": format!("r{rack}"), "firstAvailable": vec![alternative(rack); 8]});
        let requests: Vec<Value> = racks.chain([99]).map(request).collect();
        let fixture = cluster_with_claim(
            &json!(requests).to_string(),
            &format!("devices/more .spec={slice_spec}"),
        );
        assert_eq!(allocated_devices(&fixture), "- -");
    }

    #[test]
    fn skips_allocated_devices_and_honors_constraints() {
        let other = r#"claim/d .status={"allocation":{"devices":{"results":[{"request":"g","driver":"x.y","pool":"a","device":"small"}]}}}"#;
        assert_eq!(allocated_devices(&cluster_with_claim(&gpu_request(""), other)), "big -");
        let two_gpus = gpu_request(r#","count":2"#);
        for (constraint, expected) in
            [("matchAttribute", "- -"), ("distinctAttribute", "small+big -")]
        {
            let requests = format!(r#"{two_gpus},"constraints":[{{"{constraint}":"x.y/rack"}}]"#);
            assert_eq!(
                allocated_devices(&cluster_with_claim(&requests, "")),
                expected,
                "{constraint}"
            );
        }
    }

    #[test]
    fn adds_finalizer_then_allocates_and_reserves() {
        let mut fixture = cluster_with_claim(&gpu_request(""), "");
        let (nodes, pod) = (build_node_cache(&fixture), pending_pod(&fixture));
        let a = nodes.index_of("a").unwrap();
        let PreBindPending(changes) = DynamicResources.before(&pod, &nodes, a) else {
            panic!("expected patches that allocate the devices")
        };
        let [finalizer_patch, allocation_patch] = &changes[..] else { panic!("{changes:?}") };
        assert_eq!(finalizer_patch.patch["metadata"]["finalizers"], json!([CLAIM_FINALIZER]));
        assert_eq!(allocation_patch.subresource, Some("status"));
        let status = &allocation_patch.patch["status"];
        assert_eq!(status["reservedFor"][0]["uid"], "uid-pod-p");
        let devices = &status["allocation"]["devices"];
        let result = json!({"request": "g", "driver": "x.y", "pool": "a", "device": "small"});
        assert_eq!(devices["results"], json!([result]));
        assert_eq!(devices["config"][0]["source"], "FromClass");
        let term = &status["allocation"]["nodeSelector"]["nodeSelectorTerms"][0];
        assert_eq!(term["matchFields"][0]["values"], json!(["a"]));

        let mut claim = fixture.body(&fixture::key_of("claim/c")).unwrap().clone();
        claim["status"] = status.clone();
        fixture.put(&fixture::key_of("claim/c"), claim);
        let nodes = build_node_cache(&fixture);
        assert_eq!(DynamicResources.before(&pod, &nodes, a), PreBindStatus::Ready);
        let b = nodes.index_of("b").unwrap();
        assert_eq!(DynamicResources.before(&pod, &nodes, b), PreBindFailed);
    }

    #[test]
    fn waits_for_claim_generated_from_template() {
        let fixture_text = format!(
            r#"{DEVICES}
pod/p .spec.resourceClaims=[{{"name":"g","resourceClaimTemplateName":"t"}}] <- subject"#
        );
        let mut fixture = fixture::parse(&fixture_text);
        assert_eq!(allocated_devices(&fixture), "pod \"default/p\": ResourceClaim not created yet");
        let requests = gpu_request("");
        fixture.apply_line(&format!(
            r#"claim/p-g-x owner=pod/p .metadata.annotations={{"{POD_CLAIM_NAME}":"g"}} .spec={{"devices":{{"requests":{requests}}}}}"#
        ));
        assert_eq!(allocated_devices(&fixture), "small -");
    }
}
