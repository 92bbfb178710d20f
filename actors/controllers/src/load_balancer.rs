//! LoadBalancer Service controller: assigns addresses for each IP family, from the cluster's pool or else from the
//! nodes' own addresses.
//!
//! One node at a time announces a pool address on the local network, and an annotation names that node. The node keeps
//! that role while it is eligible and not cordoned. Node addresses need no announcement, but two Services cannot share a
//! port on them.
//!
//! All Services share one work queue key, because concurrent reconciles could assign the same address twice. The
//! finalizer, Events and node exclusion follow Kubernetes' cloud-provider/controllers/service; using node addresses
//! follows k3s' ServiceLB, and requesting and sharing addresses follows MetalLB.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Condition, EndpointSlice, Node, Object, ObjectChange, Service};
use kactor_model::components::BuiltInComponent;
pub use kactor_model::well_known::LOAD_BALANCER_POOL_ANNOTATION as POOL_ANNOTATION;
use kactor_model::well_known::{LOAD_BALANCER_FINALIZER, NAT_ANNOTATION};
use kactor_protocol::node::ANNOUNCED_BY_ANNOTATION;
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use self::annotations::has_address_request;
pub use self::ownership::{OWNER_ANNOTATION, OWNER_CONDITION, owner_record};
use self::pool::{AddressFamily, AddressPool};
use self::sharing::{Allocations, announcement_groups};
use crate::controller::{Controller, ReconcileContext};
use crate::disabled_components::is_disabled;
use crate::namespace::namespace_key;
use crate::plan::{EventSeverity, ObjectEvent, Plan, PlanOperation};

mod annotations;
mod ownership;
pub mod pool;
mod sharing;

/// The annotation value that leaves load balancers to another controller, such as MetalLB or a cloud provider's.
pub const EXTERNAL_CONTROLLER: &str = "elsewhere";
/// The controller's name, which is also its name in `managedFields`.
pub const FIELD_MANAGER: &str = "service-controller";
const KUBE_SYSTEM: &str = "kube-system";
const LOAD_BALANCER: &str = "LoadBalancer";
/// Ports that the hosts use: SSH, the Kubernetes API, the pod network tunnel, the kubelet and the proxy's health
/// check. A Service on one of them would lock users out.
const HOST_PORTS: [i64; 5] = [22, 6443, 8472, 10250, 10256];
/// The port of encrypted pod traffic. Services may use the number with other protocols.
const POD_ENCRYPTION_PORT: (&str, i64) = ("UDP", 8473);
const EXCLUDED_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

pub struct LoadBalancerController;

/// The current warnings of each Service, so that they are only reported once.
type ReportedErrors = BTreeSet<(Key, String)>;

/// The controller's single work queue key. The object that it names must always exist, because a key's state is dropped
/// when its object is deleted.
fn singleton_key() -> Key {
    namespace_key(KUBE_SYSTEM)
}

impl Controller for LoadBalancerController {
    const NAME: &'static str = FIELD_MANAGER;
    const WATCHES: Watches = Watches::Only(&[
        watches::SERVICES,
        watches::ENDPOINT_SLICES,
        watches::NODES,
        watches::NAMESPACES,
    ]);
    type KeyState = ReportedErrors;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let is_relevant = change.states().any(|it| match it {
            Object::Service(it) => {
                it.kind == LOAD_BALANCER || it.meta.has_finalizer(LOAD_BALANCER_FINALIZER)
            }
            Object::EndpointSlice(it) => affects_local_load_balancer(it, cache),
            Object::Node(_) => has_node_changed(change),
            Object::Namespace(it) => it.meta.name() == KUBE_SYSTEM,
            _ => false,
        });
        if is_relevant { vec![singleton_key()] } else { Vec::new() }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, reported: &mut ReportedErrors) -> Plan {
        let mut plan = Plan::new();
        let cache = ctx.cache;
        if pool_text(cache) == Some(EXTERNAL_CONTROLLER)
            || is_disabled(cache, BuiltInComponent::LoadBalancer)
        {
            for service in cache.services().iter() {
                hand_over(&mut plan, service, cache);
            }
            reported.clear();
            return plan;
        }
        for service in cache.services().iter().filter(|it| !needs_load_balancer(it)) {
            if needs_cleanup(service) {
                clean_up(&mut plan, service, cache);
            } else if service.kind != LOAD_BALANCER {
                // Version 0.3 leaves the condition behind when it releases an address.
                remove_record(&mut plan, service, cache);
            }
        }
        let mut managed: Vec<&Service> =
            cache.services().iter().map(|it| &**it).filter(|it| needs_load_balancer(it)).collect();
        // Services that have an address keep it, and those that request a specific one come before the others.
        managed.sort_by_cached_key(|it| {
            (it.ingress.is_empty(), !has_address_request(it), it.meta.created)
        });
        let nodes = eligible_nodes(cache);
        let mut errors = ReportedErrors::new();
        let pool = pool_of(cache);
        let outcomes = match &pool {
            Some(Ok(pool)) => assign_from_pool(pool, &managed, &nodes, cache),
            Some(Err(error)) => managed.iter().map(|_| Err(error.clone())).collect(),
            None => assign_node_addresses(&managed, &nodes, cache),
        };
        for (service, outcome) in managed.into_iter().zip(outcomes) {
            let error_message = outcome.as_ref().map_or_else(Some, |it| it.family_error.as_ref());
            let failure = error_message.map(|error| {
                let text = "Error syncing load balancer: failed to ensure load balancer";
                ("SyncLoadBalancerFailed", format!("{text}: {error}"))
            });
            let ignored =
                annotations::ignored_pool_warning(service).map(|it| ("IgnoredAnnotation", it));
            for (reason, message) in failure.into_iter().chain(ignored) {
                let warning = (service.meta.key.clone(), message);
                if !reported.contains(&warning) {
                    plan.record_event(
                        &warning.0,
                        EventSeverity::Warning,
                        reason,
                        warning.1.clone(),
                    );
                }
                errors.insert(warning);
            }
            match outcome {
                Ok(assignment) => ensure_load_balancer(&mut plan, ctx, service, &assignment),
                Err(_) if may_keep_addresses(service, pool.as_ref(), cache) => {
                    convert_record(&mut plan, ctx, service);
                }
                Err(_) => withdraw_addresses(&mut plan, ctx, service),
            }
        }
        *reported = errors;
        plan
    }
}

/// A Service's external addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct AddressAssignment {
    addresses: Vec<IpAddr>,
    /// The node that announces pool addresses; `None` for node addresses.
    announcer: Option<String>,
    /// Why one IP family has no address, while the other is in use.
    family_error: Option<String>,
}

impl AddressAssignment {
    fn ingress(&self) -> Vec<Value> {
        let entry = |it: &IpAddr| json!({"ip": it.to_string(), "ipMode": "VIP"});
        self.addresses.iter().map(entry).collect()
    }
}

fn needs_load_balancer(service: &Service) -> bool {
    service.kind == LOAD_BALANCER
        && service.load_balancer_class.is_empty()
        && !service.meta.is_terminating()
}

/// Whether the Service has this controller's load balancer but no longer needs it.
fn needs_cleanup(service: &Service) -> bool {
    service.load_balancer_class.is_empty()
        && service.meta.has_finalizer(LOAD_BALANCER_FINALIZER)
        && (service.meta.is_terminating() || service.kind != LOAD_BALANCER)
}

/// Removes what this controller made, and leaves what another controller has written since.
fn hand_over(plan: &mut Plan, service: &Service, cache: &ClusterCache) {
    if ownership::is_owned(service, cache) && service.meta.has_finalizer(LOAD_BALANCER_FINALIZER) {
        clean_up(plan, service, cache);
    } else {
        remove_record(plan, service, cache);
    }
}

fn remove_record(plan: &mut Plan, service: &Service, cache: &ClusterCache) {
    if ownership::has_traces(service, cache) {
        let status = ownership::released_status(service, cache, service.ingress.clone());
        patch_status_and_metadata(plan, service, status, annotations_patch(None), None);
    }
}

/// Whether these endpoints determine which nodes serve a load balancer.
fn affects_local_load_balancer(slice: &EndpointSlice, cache: &ClusterCache) -> bool {
    let key = slice
        .service()
        .and_then(|name| Key::new("", "services", slice.meta.namespace(), name).ok());
    let service = key.and_then(|it| cache.services().get(&it));
    service.is_some_and(|it| needs_load_balancer(it) && it.is_external_local)
}

fn pool_text(cache: &ClusterCache) -> Option<&str> {
    let namespace = cache.namespaces().get(&namespace_key(KUBE_SYSTEM))?;
    namespace.meta.annotation(POOL_ANNOTATION).filter(|it| !it.is_empty())
}

/// Returns `None` if the cluster has no pool, and an error if the annotation is invalid.
fn pool_of(cache: &ClusterCache) -> Option<Result<AddressPool, String>> {
    let pool = pool_text(cache)?.parse::<AddressPool>();
    Some(pool.map_err(|error| {
        format!("annotation {POOL_ANNOTATION} of namespace {KUBE_SYSTEM}: {error}")
    }))
}

fn eligible_nodes(cache: &ClusterCache) -> Vec<&Node> {
    cache.nodes().iter().map(|it| &**it).filter(|it| is_eligible(it)).collect()
}

/// Other nodes announce no addresses, and may have no Service proxy.
fn is_eligible(node: &Node) -> bool {
    node.is_kactor_host()
        && node.ready().is_some_and(Condition::is_true)
        && !node.meta.is_terminating()
        && !node.meta.labels.contains_key(EXCLUDED_LABEL)
}

/// Whether the node is a worker with `--nat outbound`, which only clients on its own network can reach.
fn is_behind_nat(node: &Node) -> bool {
    node.meta.annotation(NAT_ANNOTATION) == Some("outbound")
}

/// Whether a node's eligibility, suspicion, cordon, `--nat` or addresses changed. Heartbeats do not count.
fn has_node_changed(change: &ObjectChange) -> bool {
    let addresses = |it: &Option<Object>| match it {
        Some(Object::Node(it)) if is_eligible(it) => {
            Some((it.addresses.clone(), it.is_suspected(), it.is_unschedulable, is_behind_nat(it)))
        }
        _ => None,
    };
    addresses(&change.before) != addresses(&change.after)
}

/// The nodes that can serve the Service, given its `externalTrafficPolicy`. Nodes behind NAT and suspected
/// nodes count only if no other can.
fn serving_nodes<'a>(service: &Service, nodes: &[&'a Node], cache: &ClusterCache) -> Vec<&'a Node> {
    let mut serving = nodes_for_traffic_policy(service, nodes, cache);
    let last_resorts: [fn(&Node) -> bool; 2] = [is_behind_nat, Node::is_suspected];
    for is_last_resort in last_resorts {
        if serving.iter().any(|it| !is_last_resort(it)) {
            serving.retain(|it| !is_last_resort(it));
        }
    }
    serving
}

fn nodes_for_traffic_policy<'a>(
    service: &Service,
    nodes: &[&'a Node],
    cache: &ClusterCache,
) -> Vec<&'a Node> {
    if !service.is_external_local {
        return nodes.to_vec();
    }
    let slices =
        cache.endpoint_slices().referring_to(service.meta.namespace(), service.meta.name());
    let with_endpoints: BTreeSet<&str> = slices
        .flat_map(|it| &it.endpoints)
        .filter(|it| it["conditions"]["ready"] != false)
        .filter_map(|it| it["nodeName"].as_str())
        .collect();
    nodes.iter().copied().filter(|it| with_endpoints.contains(it.name())).collect()
}

fn assign_from_pool(
    pool: &AddressPool,
    managed: &[&Service],
    nodes: &[&Node],
    cache: &ClusterCache,
) -> Vec<Result<AddressAssignment, String>> {
    let mut allocations = Allocations::default();
    let mut retained: Vec<Vec<IpAddr>> =
        managed.iter().map(|it| retained_addresses(it, pool)).collect();
    for (service, addresses) in managed.iter().zip(&mut retained) {
        addresses.retain(|it| allocations.allocate(*it, service).is_ok());
    }
    let mut assignments = Vec::new();
    for (service, retained) in managed.iter().zip(retained) {
        let mut assignment = AddressAssignment::default();
        for family in families(service) {
            let retained = retained.iter().copied().find(|it| AddressFamily::of(*it) == family);
            match retained.map_or_else(|| allocate(service, family, pool, &mut allocations), Ok) {
                Ok(address) => assignment.addresses.push(address),
                Err(error) => assignment.family_error = assignment.family_error.or(Some(error)),
            }
        }
        assignments.push(assignment);
    }
    assign_announcers(&mut assignments, managed, nodes, cache);
    let outcome = |it: AddressAssignment| match it.addresses.is_empty() {
        true => Err(it.family_error.unwrap_or_default()),
        false => Ok(it),
    };
    assignments.into_iter().map(outcome).collect()
}

/// Gives all Services that share an address the same announcing node. Two nodes would compete for its traffic.
fn assign_announcers(
    assignments: &mut [AddressAssignment],
    managed: &[&Service],
    nodes: &[&Node],
    cache: &ClusterCache,
) {
    let mut n_announced: BTreeMap<String, usize> = BTreeMap::new();
    for service in managed {
        if let Some(node) = service.meta.annotation(ANNOUNCED_BY_ANNOTATION) {
            *n_announced.entry(node.to_owned()).or_default() += 1;
        }
    }
    let addresses: Vec<&[IpAddr]> = assignments.iter().map(|it| it.addresses.as_slice()).collect();
    for group in announcement_groups(&addresses) {
        let services: Vec<&Service> = group.iter().map(|it| managed[*it]).collect();
        // Services with `externalTrafficPolicy: Local` that share an address select the same pods, and the other
        // Services can be served by any node. Use the smallest non-empty set of serving nodes.
        let choices = services.iter().map(|it| serving_nodes(it, nodes, cache));
        let mut eligible =
            choices.filter(|it| !it.is_empty()).min_by_key(Vec::len).unwrap_or_default();
        // A host of a dual-stack cluster need not have IPv6 itself, but then it cannot announce such an address.
        let needs_ipv6 =
            group.iter().flat_map(|it| &assignments[*it].addresses).any(IpAddr::is_ipv6);
        let has_ipv6 = |node: &&Node| node.addresses.iter().any(|it| it.contains(':'));
        if needs_ipv6 && eligible.iter().any(has_ipv6) {
            eligible.retain(has_ipv6);
        }
        let group_addresses = || group.iter().flat_map(|it| &assignments[*it].addresses);
        let is_on_link = |node: &&Node| group_addresses().any(|it| is_neighbor(node, *it));
        if eligible.iter().any(is_on_link) {
            eligible.retain(is_on_link);
        }
        // A cordon announces maintenance. Node addresses stay in use, because no other node could take them over.
        if eligible.iter().any(|it| !it.is_unschedulable) {
            eligible.retain(|it| !it.is_unschedulable);
        }
        let announcer = choose_announcer(&services, &eligible, &mut n_announced, cache);
        for index in group {
            assignments[index].announcer.clone_from(&announcer);
        }
    }
}

/// Whether the node has an address in the same /24 or /64. A node can announce only within its own subnets, whose sizes
/// a Node does not state.
fn is_neighbor(node: &Node, address: IpAddr) -> bool {
    node.addresses.iter().any(|own| match (own.parse(), address) {
        (Ok(IpAddr::V4(a)), IpAddr::V4(b)) => a.octets()[..3] == b.octets()[..3],
        (Ok(IpAddr::V6(a)), IpAddr::V6(b)) => a.segments()[..4] == b.segments()[..4],
        _ => false,
    })
}

/// The Service's IP families in order; never empty.
fn families(service: &Service) -> Vec<AddressFamily> {
    let family = |it: &String| if it == "IPv6" { AddressFamily::Ipv6 } else { AddressFamily::Ipv4 };
    match service.ip_families.as_slice() {
        [] => vec![AddressFamily::Ipv4],
        // Early releases assigned an IPv4 cluster IP regardless of `ipFamilies`.
        [first, ..] if first == "IPv6" && service.cluster_ip.contains('.') => {
            vec![AddressFamily::Ipv4]
        }
        families => families.iter().map(family).collect(),
    }
}

/// The requested address of this family. Without one, the family gets any address.
fn requested_address(service: &Service, family: AddressFamily) -> Result<Option<IpAddr>, String> {
    annotations::requested_address(service, family, &families(service)).map_err(|it| it.to_string())
}

fn current_addresses(service: &Service) -> impl Iterator<Item = IpAddr> + '_ {
    service.ingress.iter().filter_map(|it| it["ip"].as_str()?.parse().ok())
}

/// The current addresses that the Service may keep, at most one per family.
fn retained_addresses(service: &Service, pool: &AddressPool) -> Vec<IpAddr> {
    let retained = |family: AddressFamily| {
        let mut current = current_addresses(service).filter(|it| AddressFamily::of(*it) == family);
        let (Some(address), None) = (current.next(), current.next()) else { return None };
        let matches_request =
            requested_address(service, family).ok()?.is_none_or(|it| it == address);
        (matches_request && pool.contains(address)).then_some(address)
    };
    families(service).into_iter().filter_map(retained).collect()
}

/// Allocates the requested address, or else one that the Service can share, or else a free one.
fn allocate<'a>(
    service: &'a Service,
    family: AddressFamily,
    pool: &AddressPool,
    allocations: &mut Allocations<'a>,
) -> Result<IpAddr, String> {
    let address = match requested_address(service, family)? {
        Some(it) if !pool.contains(it) => {
            return Err(format!("requested IP {it} is not in the pool {pool}"));
        }
        Some(it) => it,
        None => {
            let mut shareable = allocations.shareable(service).into_iter();
            let shared = shareable.find(|it| AddressFamily::of(*it) == family);
            let free = || pool.addresses_of(family).find(|it| allocations.is_free(*it));
            shared.or_else(free).ok_or_else(|| {
                let is_ipv4_only =
                    family == AddressFamily::Ipv4 && !pool.has_family(AddressFamily::Ipv6);
                let family_prefix =
                    if is_ipv4_only { String::new() } else { format!("{} ", family.name()) };
                format!("no {family_prefix}address is free in the pool {pool}")
            })?
        }
    };
    match allocations.allocate(address, service) {
        Ok(()) => Ok(address),
        Err(conflict) => Err(format!("requested IP {address} is {conflict}")),
    }
}

/// Chooses the announcing node: the current one while it is eligible, otherwise the least loaded. If no node is
/// eligible, the current one stays, unless it is not a kactor host.
fn choose_announcer(
    services: &[&Service],
    eligible: &[&Node],
    n_announced: &mut BTreeMap<String, usize>,
    cache: &ClusterCache,
) -> Option<String> {
    let mut current = services.iter().filter_map(|it| it.meta.annotation(ANNOUNCED_BY_ANNOTATION));
    let may_stay = |node: &&str| match eligible.is_empty() {
        true => cache.nodes().iter().all(|it| it.name() != *node || it.is_kactor_host()),
        false => eligible.iter().any(|it| it.name() == *node),
    };
    if let Some(node) = current.find(may_stay) {
        return Some(node.to_owned());
    }
    let load =
        |it: &&&Node| (n_announced.get(it.name()).copied().unwrap_or(0), it.name().to_owned());
    let chosen = eligible.iter().min_by_key(load)?.name().to_owned();
    *n_announced.entry(chosen.clone()).or_default() += 1;
    Some(chosen)
}

/// Assigns the addresses of all eligible nodes. Each port can be used by one Service per family.
fn assign_node_addresses(
    managed: &[&Service],
    nodes: &[&Node],
    cache: &ClusterCache,
) -> Vec<Result<AddressAssignment, String>> {
    let mut owners: BTreeMap<(AddressFamily, &str, i64), &Service> = BTreeMap::new();
    let mut results = Vec::new();
    for service in managed.iter().copied() {
        let is_reserved = |it: (&str, i64)| HOST_PORTS.contains(&it.1) || it == POD_ENCRYPTION_PORT;
        if let Some((.., port)) = ports(service).find(|it| is_reserved((it.1, it.2))) {
            let error =
                "is reserved on the nodes; configure a pool to give the service its own address";
            results.push(Err(format!("port {port} {error} (kactor up --load-balancer-pool)")));
            continue;
        }
        let conflict = ports(service).find_map(|it| Some((it, owners.get(&it).copied()?)));
        if let Some(((_, protocol, port), owner)) = conflict {
            let owner = format!("{}/{}", owner.meta.namespace(), owner.meta.name());
            results.push(Err(format!(
                "port {port}/{protocol} on the nodes is already used by service {owner}"
            )));
            continue;
        }
        let assignment = node_addresses(service, nodes, cache);
        if assignment.is_ok() {
            owners.extend(ports(service).map(|it| (it, service)));
        }
        results.push(assignment);
    }
    results
}

fn ports(service: &Service) -> impl Iterator<Item = (AddressFamily, &str, i64)> {
    let ports_of_family =
        |family| service.ports.iter().map(move |it| (family, it.protocol.as_str(), it.port));
    families(service).into_iter().flat_map(ports_of_family)
}

fn node_addresses(
    service: &Service,
    nodes: &[&Node],
    cache: &ClusterCache,
) -> Result<AddressAssignment, String> {
    let candidates: BTreeSet<IpAddr> = if nodes.is_empty() {
        // No node is eligible, so keep the current addresses.
        current_addresses(service).collect()
    } else {
        let eligible = serving_nodes(service, nodes, cache);
        eligible.iter().flat_map(|it| &it.addresses).filter_map(|it| it.parse().ok()).collect()
    };
    let mut assignment = AddressAssignment::default();
    for family in families(service) {
        let mut addresses: Vec<IpAddr> =
            candidates.iter().copied().filter(|it| AddressFamily::of(*it) == family).collect();
        if addresses.is_empty() {
            if family == AddressFamily::Ipv6 && !candidates.is_empty() {
                let error = "no ready node has an IPv6 address, and the cluster has no pool";
                assignment.family_error = Some(error.to_owned());
            }
            continue;
        }
        let desired = requested_address(service, family)?;
        addresses.retain(|it| desired.is_none_or(|desired| desired == *it));
        if let Some(desired) = desired.filter(|_| addresses.is_empty()) {
            return Err(format!(
                "requested IP {desired} is not the address of a ready node, and the cluster has no pool"
            ));
        }
        assignment.addresses.extend(addresses);
    }
    Ok(assignment)
}

/// Updates the status, annotation and finalizer if needed. The finalizer ensures that the address is released before
/// the Service is deleted.
fn ensure_load_balancer(
    plan: &mut Plan,
    ctx: &ReconcileContext<'_>,
    service: &Service,
    assignment: &AddressAssignment,
) {
    let meta = &service.meta;
    let ingress = assignment.ingress();
    let announcer = meta.annotation(ANNOUNCED_BY_ANNOTATION);
    let is_announced = announcer == assignment.announcer.as_deref();
    let has_addresses = service.ingress == ingress;
    let status = ownership::owned_status(ctx, service, ingress);
    let mut metadata = annotations_patch(assignment.announcer.as_deref());
    if has_addresses && is_announced && meta.has_finalizer(LOAD_BALANCER_FINALIZER) {
        // An earlier version assigned these addresses, or a client removed the record.
        if !ownership::is_recorded(service, ctx.cache) {
            patch_status_and_metadata(plan, service, status, metadata, None);
        }
        return;
    }
    let key = &meta.key;
    let is_new = service.ingress.is_empty() || !meta.has_finalizer(LOAD_BALANCER_FINALIZER);
    let (reason, message) = if is_new {
        plan.record_event(
            key,
            EventSeverity::Normal,
            "EnsuringLoadBalancer",
            "Ensuring load balancer",
        );
        ("EnsuredLoadBalancer", "Ensured load balancer")
    } else {
        ("UpdatedLoadBalancer", "Updated load balancer with new hosts")
    };
    if !meta.has_finalizer(LOAD_BALANCER_FINALIZER) {
        let mut finalizers: Vec<&str> = meta.finalizers.iter().map(String::as_str).collect();
        finalizers.push(LOAD_BALANCER_FINALIZER);
        metadata["finalizers"] = json!(finalizers);
    }
    let success_event = ObjectEvent::new(key, EventSeverity::Normal, reason, message);
    patch_status_and_metadata(plan, service, status, metadata, Some(success_event));
}

/// Whether a Service keeps its current addresses after an assignment error. A pool address may soon be assigned to
/// another Service, so it is withdrawn. Node addresses keep serving during a port conflict.
fn may_keep_addresses(
    service: &Service,
    pool: Option<&Result<AddressPool, String>>,
    cache: &ClusterCache,
) -> bool {
    let is_node_address = |ingress: &Value| {
        let mut addresses = cache.nodes().iter().flat_map(|it| &it.addresses);
        addresses.any(|it| ingress["ip"] == it.as_str())
    };
    service.ingress.is_empty()
        || match pool {
            Some(Ok(_)) => false,
            Some(Err(_)) => true, // a typo in the pool must not take addresses away
            None => service.ingress.iter().all(is_node_address),
        }
}

/// Replaces the record of version 0.3 on a Service that otherwise stays as it is.
fn convert_record(plan: &mut Plan, ctx: &ReconcileContext<'_>, service: &Service) {
    if service.meta.annotation(OWNER_ANNOTATION).is_some()
        && ownership::is_owned(service, ctx.cache)
    {
        let status = ownership::owned_status(ctx, service, service.ingress.clone());
        let metadata = annotations_patch(service.meta.annotation(ANNOUNCED_BY_ANNOTATION));
        patch_status_and_metadata(plan, service, status, metadata, None);
    }
}

/// Removes the addresses. The Service still needs a load balancer, so the finalizer stays.
fn withdraw_addresses(plan: &mut Plan, ctx: &ReconcileContext<'_>, service: &Service) {
    let (key, message) = (&service.meta.key, "Removed the load balancer's address");
    let success_event =
        ObjectEvent::new(key, EventSeverity::Normal, "UpdatedLoadBalancer", message);
    let status = ownership::owned_status(ctx, service, Vec::new());
    patch_status_and_metadata(plan, service, status, annotations_patch(None), Some(success_event));
}

/// The metadata patch that sets or removes the announcing node, and removes the ownership record of version 0.3.
fn annotations_patch(announcer: Option<&str>) -> Value {
    json!({"annotations": {ANNOUNCED_BY_ANNOTATION: announcer, OWNER_ANNOTATION: null}})
}

/// Releases the addresses and removes the finalizer.
fn clean_up(plan: &mut Plan, service: &Service, cache: &ClusterCache) {
    let meta = &service.meta;
    let key = &meta.key;
    plan.record_event(key, EventSeverity::Normal, "DeletingLoadBalancer", "Deleting load balancer");
    let remaining: Vec<&String> =
        meta.finalizers.iter().filter(|it| *it != LOAD_BALANCER_FINALIZER).collect();
    let mut metadata = annotations_patch(None);
    metadata["finalizers"] = json!(remaining);
    let success_event = ObjectEvent::new(
        key,
        EventSeverity::Normal,
        "DeletedLoadBalancer",
        "Deleted load balancer",
    );
    let status = ownership::released_status(service, cache, Vec::new());
    patch_status_and_metadata(plan, service, status, metadata, Some(success_event));
}

/// Writes status and metadata in one request to the `status` subresource, which is all that the controller's role
/// permits.
fn patch_status_and_metadata(
    plan: &mut Plan,
    service: &Service,
    status: Value,
    metadata: Value,
    success_event: Option<ObjectEvent>,
) {
    let request = plan.patch_status_if_unchanged(&service.meta, status);
    let request = match success_event {
        Some(event) => request.on_success(event),
        None => request,
    };
    let (PlanOperation::Patch { patch, .. }, Value::Object(fields)) =
        (&mut request.operation, metadata)
    else {
        unreachable!("the request is a status patch and metadata is an object");
    };
    for (field, value) in fields {
        patch["metadata"][field] = value;
    }
}

#[cfg(test)]
mod tests;
