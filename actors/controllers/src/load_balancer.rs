//! Services of type LoadBalancer get an address of each of their families: one of the cluster's pool, or else those of its nodes.
//!
//! An address of the pool is announced by one node at a time, which an annotation names: the node keeps that place while it is able to
//! serve. Nodes' own addresses need nobody to announce them, but two Services cannot share a port there. One key for all Services:
//! two that are planned beside each other would be given the same address. Finalizer, events and who is left out follow kubernetes
//! cloud-provider/controllers/service; that nodes lend their addresses follows k3s' ServiceLB.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kactor_protocol::node::ANNOUNCED_BY_ANNOTATION;
use kactor_protocol::store::Key;
use kactor_view::{Changed, ClusterView, Condition, EndpointSlice, Meta, Node, Object, Service};
use serde_json::{Value, json};

use self::pool::{Family, Pool};
use crate::controller::{Controller, Pass};
use crate::namespace::namespace_key;
use crate::plan::{Note, Plan, Request, Severity};

pub mod pool;

/// The namespace `kube-system` says by it which addresses load balancers get.
pub const POOL_ANNOTATION: &str = "kactor.dev/load-balancer-pool";
/// Says there that another controller gives the addresses, such as MetalLB's or a cloud's.
pub const ELSEWHERE: &str = "elsewhere";
const SYSTEM: &str = "kube-system";
const LOAD_BALANCER: &str = "LoadBalancer";
const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
/// Of the hosts themselves: SSH, the Kubernetes API, the tunnel of Pods' packets, the kubelet's. A Service there would lock
/// everybody out.
const HOST_PORTS: [i64; 4] = [22, 6443, 8472, 10250];
/// That of Pods' encrypted packets. Services may have its number with other protocols.
const ENCRYPTED_PORT: (&str, i64) = ("UDP", 8473);
const EXCLUDED_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

pub struct LoadBalancers;

/// What each Service was told last of why it has no address, so that it is said once.
type Troubles = BTreeMap<Key, String>;

/// The one key: of an object that is always there, because memory lasts as long as what it is of.
fn everything() -> Key {
    namespace_key(SYSTEM)
}

impl Controller for LoadBalancers {
    const NAME: &'static str = "service-controller";
    type Memory = Troubles;

    fn wakes(&self, changed: &Changed, view: &ClusterView) -> Vec<Key> {
        let concerns = changed.sides().any(|it| match it {
            Object::Service(it) => it.kind == LOAD_BALANCER || it.meta.has_finalizer(FINALIZER),
            Object::EndpointSlice(it) => leads_outside(it, view),
            Object::Node(_) => is_moved(changed),
            Object::Namespace(it) => it.meta.name() == SYSTEM,
            _ => false,
        });
        if concerns { vec![everything()] } else { Vec::new() }
    }

    fn reconcile(&self, pass: &Pass<'_>, told: &mut Troubles) -> Plan {
        let mut plan = Plan::new();
        let view = pass.view;
        if pool_text(view) == Some(ELSEWHERE) {
            for service in view.services().iter().filter(|it| has_ours(it, view)) {
                clean_up(&mut plan, service);
            }
            told.clear();
            return plan;
        }
        for service in view.services().iter().filter(|it| is_left(it)) {
            clean_up(&mut plan, service);
        }
        let mut ours: Vec<&Service> =
            view.services().iter().map(|it| &**it).filter(|it| is_ours(it)).collect();
        // Who has an address keeps it, and who asks for a certain one comes before those who take any.
        ours.sort_by_key(|it| {
            (it.ingress.is_empty(), it.load_balancer_ip.is_empty(), it.meta.created)
        });
        let nodes = able_nodes(view);
        let mut troubles = Troubles::new();
        let pool = pool_of(view);
        let outcomes = match &pool {
            Some(Ok(pool)) => from_pool(pool, &ours, &nodes, view),
            Some(Err(why)) => ours.iter().map(|_| Err(why.clone())).collect(),
            None => from_nodes(&ours, &nodes, view),
        };
        for (service, outcome) in ours.into_iter().zip(outcomes) {
            let trouble = outcome.as_ref().map_or_else(Some, |it| it.lack.as_ref());
            if let Some(why) = trouble {
                let key = &service.meta.key;
                if told.get(key) != Some(why) {
                    let text = "Error syncing load balancer: failed to ensure load balancer";
                    let message = format!("{text}: {why}");
                    plan.note(key, Severity::Warning, "SyncLoadBalancerFailed", message);
                }
                troubles.insert(key.clone(), why.clone());
            }
            match outcome {
                Ok(place) => put(&mut plan, service, &place),
                Err(_) if may_stay(service, pool.as_ref(), view) => {}
                Err(_) => withdraw(&mut plan, service),
            }
        }
        *told = troubles;
        plan
    }
}

/// Where a Service is reached from outside.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Place {
    addresses: Vec<IpAddr>,
    /// The node that answers for them, if they are not its own anyway.
    announcer: Option<String>,
    /// Why one of its families has none; the other serves meanwhile.
    lack: Option<String>,
}

impl Place {
    fn ingress(&self) -> Vec<Value> {
        let entry = |it: &IpAddr| json!({"ip": it.to_string(), "ipMode": "VIP"});
        self.addresses.iter().map(entry).collect()
    }
}

fn is_ours(service: &Service) -> bool {
    service.kind == LOAD_BALANCER
        && service.load_balancer_class.is_empty()
        && !service.meta.is_terminating()
}

/// Whether its load balancer was ours and is wanted no more.
fn is_left(service: &Service) -> bool {
    service.load_balancer_class.is_empty()
        && service.meta.has_finalizer(FINALIZER)
        && (service.meta.is_terminating() || service.kind != LOAD_BALANCER)
}

/// Whether what the Service has was given here: the finalizer alone does not tell, as cloud controllers set the same one.
fn has_ours(service: &Service, view: &ClusterView) -> bool {
    let is_lent =
        |ip: &str| view.nodes().iter().any(|node| node.addresses.iter().any(|it| it == ip));
    service.load_balancer_class.is_empty()
        && service.meta.has_finalizer(FINALIZER)
        && (service.meta.annotation(ANNOUNCED_BY_ANNOTATION).is_some()
            || service.ingress.iter().filter_map(|it| it["ip"].as_str()).any(is_lent))
}

/// Whether a load balancer's nodes depend on these endpoints.
fn leads_outside(slice: &EndpointSlice, view: &ClusterView) -> bool {
    let key = slice
        .service()
        .and_then(|name| Key::new("", "services", slice.meta.namespace(), name).ok());
    let service = key.and_then(|it| view.services().get(&it));
    service.is_some_and(|it| is_ours(it) && it.is_external_local)
}

fn pool_text(view: &ClusterView) -> Option<&str> {
    let namespace = view.namespaces().get(&namespace_key(SYSTEM))?;
    namespace.meta.annotation(POOL_ANNOTATION).filter(|it| !it.is_empty())
}

/// `None`: the cluster has no pool. `Err`: somebody wrote what is none.
fn pool_of(view: &ClusterView) -> Option<Result<Pool, String>> {
    let pool = pool_text(view)?.parse::<Pool>();
    Some(pool.map_err(|why| format!("annotation {POOL_ANNOTATION} of namespace {SYSTEM}: {why}")))
}

fn able_nodes(view: &ClusterView) -> Vec<&Node> {
    view.nodes().iter().map(|it| &**it).filter(|it| is_able(it)).collect()
}

fn is_able(node: &Node) -> bool {
    node.ready().is_some_and(Condition::is_true)
        && !node.meta.is_terminating()
        && !node.meta.labels.contains_key(EXCLUDED_LABEL)
}

/// Whether a node began or ceased to be able to serve, or has other addresses: heartbeats change it all the time.
fn is_moved(changed: &Changed) -> bool {
    let place = |it: &Option<Object>| match it {
        Some(Object::Node(it)) if is_able(it) => Some(it.addresses.clone()),
        _ => None,
    };
    place(&changed.before) != place(&changed.after)
}

/// Those of the nodes that would not drop the Service's traffic.
fn serving_nodes<'a>(service: &Service, nodes: &[&'a Node], view: &ClusterView) -> Vec<&'a Node> {
    if !service.is_external_local {
        return nodes.to_vec();
    }
    let slices = view.endpoint_slices().using(service.meta.namespace(), service.meta.name());
    let with_endpoints: BTreeSet<&str> = slices
        .flat_map(|it| &it.endpoints)
        .filter(|it| it["conditions"]["ready"] != false)
        .filter_map(|it| it["nodeName"].as_str())
        .collect();
    nodes.iter().copied().filter(|it| with_endpoints.contains(it.name())).collect()
}

fn from_pool(
    pool: &Pool,
    ours: &[&Service],
    nodes: &[&Node],
    view: &ClusterView,
) -> Vec<Result<Place, String>> {
    let mut taken = BTreeSet::new();
    let mut burdens: BTreeMap<String, usize> = BTreeMap::new();
    for service in ours {
        if let Some(node) = service.meta.annotation(ANNOUNCED_BY_ANNOTATION) {
            *burdens.entry(node.to_owned()).or_default() += 1;
        }
    }
    let mut kept: Vec<Vec<IpAddr>> = ours.iter().map(|it| kept_addresses(it, pool)).collect();
    kept.iter_mut().for_each(|it| it.retain(|it| taken.insert(*it)));
    let mut out = Vec::new();
    for (service, kept) in ours.iter().zip(kept) {
        let mut place = Place::default();
        for family in families(service) {
            let kept = kept.iter().copied().find(|it| Family::of(*it) == family);
            match kept.map_or_else(|| free_address(service, family, pool, &taken), Ok) {
                Ok(address) => place.addresses.push(address),
                Err(why) => place.lack = place.lack.or(Some(why)),
            }
        }
        if place.addresses.is_empty() {
            out.push(Err(place.lack.unwrap_or_default()));
            continue;
        }
        taken.extend(&place.addresses);
        let able = serving_nodes(service, nodes, view);
        out.push(Ok(Place { announcer: announcer(service, &able, &mut burdens), ..place }));
    }
    out
}

/// In the Service's order; at least one.
fn families(service: &Service) -> Vec<Family> {
    let family = |it: &String| if it == "IPv6" { Family::Ipv6 } else { Family::Ipv4 };
    match service.ip_families.as_slice() {
        [] => vec![Family::Ipv4],
        // Early releases gave an IPv4 address whatever was asked for.
        [first, ..] if first == "IPv6" && service.cluster_ip.contains('.') => vec![Family::Ipv4],
        some => some.iter().map(family).collect(),
    }
}

/// The address of this family that the Service asks for. It can name one only: of its other family it takes any.
fn requested(service: &Service, family: Family) -> Result<Option<IpAddr>, String> {
    let (wanted, families) = (&service.load_balancer_ip, families(service));
    match wanted.parse::<IpAddr>() {
        _ if wanted.is_empty() => Ok(None),
        Ok(it) if Family::of(it) == family => Ok(Some(it)),
        Ok(it) if families.contains(&Family::of(it)) => Ok(None),
        _ => Err(format!("requested IP {wanted} is no {} address", family.name())),
    }
}

fn present_addresses(service: &Service) -> impl Iterator<Item = IpAddr> + '_ {
    service.ingress.iter().filter_map(|it| it["ip"].as_str()?.parse().ok())
}

/// The addresses that the Service has and may go on having: of each of its families one at most.
fn kept_addresses(service: &Service, pool: &Pool) -> Vec<IpAddr> {
    let kept = |family: Family| {
        let mut present = present_addresses(service).filter(|it| Family::of(*it) == family);
        let (Some(address), None) = (present.next(), present.next()) else { return None };
        let is_wanted = requested(service, family).ok()?.is_none_or(|it| it == address);
        (is_wanted && pool.contains(address)).then_some(address)
    };
    families(service).into_iter().filter_map(kept).collect()
}

fn free_address(
    service: &Service,
    family: Family,
    pool: &Pool,
    taken: &BTreeSet<IpAddr>,
) -> Result<IpAddr, String> {
    match requested(service, family)? {
        Some(it) if !pool.contains(it) => {
            Err(format!("requested IP {it} is not in the pool {pool}"))
        }
        Some(it) if taken.contains(&it) => Err(format!("requested IP {it} is already allocated")),
        Some(it) => Ok(it),
        None => pool.addresses_of(family).find(|it| !taken.contains(it)).ok_or_else(|| {
            let is_plain = family == Family::Ipv4 && !pool.has(Family::Ipv6);
            let which = if is_plain { String::new() } else { format!("{} ", family.name()) };
            format!("no {which}address is free in the pool {pool}")
        }),
    }
}

/// The node that answers for the address: the one that does, while it is able to, or else the least burdened. While nobody is
/// able to, nothing is won by a change.
fn announcer(
    service: &Service,
    able: &[&Node],
    burdens: &mut BTreeMap<String, usize>,
) -> Option<String> {
    let present = service.meta.annotation(ANNOUNCED_BY_ANNOTATION);
    if let Some(node) = present
        && (able.is_empty() || able.iter().any(|it| it.name() == node))
    {
        return Some(node.to_owned());
    }
    let burden = |it: &&&Node| (burdens.get(it.name()).copied().unwrap_or(0), it.name().to_owned());
    let chosen = able.iter().min_by_key(burden)?.name().to_owned();
    *burdens.entry(chosen.clone()).or_default() += 1;
    Some(chosen)
}

/// Every able node lends its addresses; a port of theirs belongs to one Service in each family.
fn from_nodes(
    ours: &[&Service],
    nodes: &[&Node],
    view: &ClusterView,
) -> Vec<Result<Place, String>> {
    let mut owners: BTreeMap<(Family, &str, i64), &Service> = BTreeMap::new();
    let mut out = Vec::new();
    for service in ours.iter().copied() {
        let is_own = |it: (&str, i64)| HOST_PORTS.contains(&it.1) || it == ENCRYPTED_PORT;
        if let Some((.., port)) = ports(service).find(|it| is_own((it.1, it.2))) {
            let why = "is the nodes' own; a pool gives the service an address of its own";
            out.push(Err(format!("port {port} {why} (kactor up --load-balancer-pool)")));
            continue;
        }
        let held = ports(service).find_map(|it| Some((it, owners.get(&it).copied()?)));
        if let Some(((_, protocol, port), owner)) = held {
            let owner = format!("{}/{}", owner.meta.namespace(), owner.meta.name());
            out.push(Err(format!(
                "port {port}/{protocol} of the nodes belongs to service {owner}"
            )));
            continue;
        }
        let place = lent(service, nodes, view);
        if place.is_ok() {
            owners.extend(ports(service).map(|it| (it, service)));
        }
        out.push(place);
    }
    out
}

fn ports(service: &Service) -> impl Iterator<Item = (Family, &str, i64)> {
    let of = |family| service.ports.iter().map(move |it| (family, it.protocol.as_str(), it.port));
    families(service).into_iter().flat_map(of)
}

fn lent(service: &Service, nodes: &[&Node], view: &ClusterView) -> Result<Place, String> {
    let all: BTreeSet<IpAddr> = if nodes.is_empty() {
        // Nobody is able to: nothing is won by a change.
        present_addresses(service).collect()
    } else {
        let able = serving_nodes(service, nodes, view);
        able.iter().flat_map(|it| &it.addresses).filter_map(|it| it.parse().ok()).collect()
    };
    let mut place = Place::default();
    for family in families(service) {
        let mut addresses: Vec<IpAddr> =
            all.iter().copied().filter(|it| Family::of(*it) == family).collect();
        if addresses.is_empty() {
            if family == Family::Ipv6 && !all.is_empty() {
                let why = "no ready node has an IPv6 address, and the cluster has no pool";
                place.lack = Some(why.to_owned());
            }
            continue;
        }
        let wanted = requested(service, family);
        addresses.retain(|it| wanted == Ok(None) || wanted == Ok(Some(*it)));
        if addresses.is_empty() {
            let wanted = &service.load_balancer_ip;
            return Err(format!(
                "requested IP {wanted} is no address of a ready node, and the cluster has no pool"
            ));
        }
        place.addresses.extend(addresses);
    }
    Ok(place)
}

/// Writes what differs, the finalizer with it: who has an address is not gone before it is given back.
fn put(plan: &mut Plan, service: &Service, place: &Place) {
    let meta = &service.meta;
    let ingress = place.ingress();
    let announcer = meta.annotation(ANNOUNCED_BY_ANNOTATION);
    let is_announced = announcer == place.announcer.as_deref();
    if service.ingress == ingress && is_announced && meta.has_finalizer(FINALIZER) {
        return;
    }
    let key = &meta.key;
    let is_new = service.ingress.is_empty() || !meta.has_finalizer(FINALIZER);
    let (reason, message) = if is_new {
        plan.note(key, Severity::Normal, "EnsuringLoadBalancer", "Ensuring load balancer");
        ("EnsuredLoadBalancer", "Ensured load balancer")
    } else {
        ("UpdatedLoadBalancer", "Updated load balancer with new hosts")
    };
    let mut metadata = json!({});
    if !meta.has_finalizer(FINALIZER) {
        let mut all: Vec<&str> = meta.finalizers.iter().map(String::as_str).collect();
        all.push(FINALIZER);
        metadata["finalizers"] = json!(all);
    }
    if !is_announced {
        metadata["annotations"] = json!({ANNOUNCED_BY_ANNOTATION: place.announcer});
    }
    let done = Note::new(key, Severity::Normal, reason, message);
    write(plan, service, ingress, metadata, done);
}

/// Whether a Service that cannot get what it should have keeps what it has. What a pool does not give it may be another's soon;
/// the nodes' own addresses go on serving while two Services want the same port.
fn may_stay(service: &Service, pool: Option<&Result<Pool, String>>, view: &ClusterView) -> bool {
    let is_of_a_node = |ingress: &Value| {
        let mut addresses = view.nodes().iter().flat_map(|it| &it.addresses);
        addresses.any(|it| ingress["ip"] == it.as_str())
    };
    service.ingress.is_empty()
        || match pool {
            Some(Ok(_)) => false,
            Some(Err(_)) => true, // a slip of the pen takes nothing away
            None => service.ingress.iter().all(is_of_a_node),
        }
}

/// Takes the address away. The Service still wants one, so it stays ours.
fn withdraw(plan: &mut Plan, service: &Service) {
    let (key, message) = (&service.meta.key, "Withdrew the address of the load balancer");
    let done = Note::new(key, Severity::Normal, "UpdatedLoadBalancer", message);
    write(plan, service, Vec::new(), unannounced(&service.meta), done);
}

/// Metadata by which no node answers for the Service.
fn unannounced(meta: &Meta) -> Value {
    match meta.annotation(ANNOUNCED_BY_ANNOTATION) {
        Some(_) => json!({"annotations": {ANNOUNCED_BY_ANNOTATION: null}}),
        None => json!({}),
    }
}

/// Gives the address back, and lets the Service go.
fn clean_up(plan: &mut Plan, service: &Service) {
    let meta = &service.meta;
    let key = &meta.key;
    plan.note(key, Severity::Normal, "DeletingLoadBalancer", "Deleting load balancer");
    let left: Vec<&String> = meta.finalizers.iter().filter(|it| *it != FINALIZER).collect();
    let mut metadata = unannounced(meta);
    metadata["finalizers"] = json!(left);
    let done = Note::new(key, Severity::Normal, "DeletedLoadBalancer", "Deleted load balancer");
    write(plan, service, Vec::new(), metadata, done);
}

/// One request for all of it, by `status`: that is what the controller's role lets it write.
fn write(plan: &mut Plan, service: &Service, ingress: Vec<Value>, metadata: Value, done: Note) {
    let ingress = if ingress.is_empty() { Value::Null } else { Value::from(ingress) };
    let status = json!({"loadBalancer": {"ingress": ingress}});
    let effect = plan.patch_status_exactly(&service.meta, status).on_done(done);
    let (Request::Patch { patch, .. }, Value::Object(fields)) = (&mut effect.request, metadata)
    else {
        unreachable!("a patch of the status was just made, and metadata is a map");
    };
    for (field, value) in fields {
        patch["metadata"][field] = value;
    }
}

#[cfg(test)]
mod tests;
