//! The controller's state: reads the cluster, sends the configuration to this host's proxy and to the workers that
//! poll this host, and plans status writes. `controller_actor` decides when.
//!
//! It runs on every control host, because each one serves traffic. Only the leader writes the conditions of Gateways
//! and routes. If a read or a bind fails, the current configuration stays in place and the operation is retried.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_api::{Api, Operation};
use kactor_cache::events::writer::EventWriter;
use kactor_cache::events::{EventSeverity, ObjectEvent};
use kactor_cache::reflector::SharedCache;
use kactor_cache::{Condition, EndpointSlice, Node, Object, ObjectChange};
use kactor_json::{Value, json};
use kactor_protocol::store::Key;
use kactor_protocol::{EnvelopeId, Revision, TraceId};
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Env;

use crate::acme::{self, AcmeSettings, IssuerHandle};
use crate::acme_requests::{self, AcmeInputs, AcmeRequests};
use crate::addresses::{NodeAddresses, StatusAddresses};
use crate::config::gateways::TransportPort;
use crate::failure_events::FailureEvents;
use crate::gateway_services;
use crate::host_owners::is_record;
use crate::listeners::{IngressListen, IngressSpec, ListenerStatus, ProxyHandle};
use crate::problems::IngressProblems;
use crate::requests;
use crate::route_table::Entrypoint;
use crate::routes::{
    self, ReferencedData, Routing, RoutingInputs, RoutingObjects, Tenancy, WATCHED,
};
use crate::shared_address::{self, ObjectWrite, ServingNodes};
use crate::sockets;
use crate::status::{is_applied, round_robin};
use crate::workers::{IngressWorkers, has_ingress_label};
use crate::writes::{SendWrites, StatusPatch, WritesFinished};

/// How often failed listeners are retried and status is rechecked.
pub(crate) const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Limits the warnings about rejected status writes, which are retried for every object at each resync.
const STATUS_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a starting controller leaves the proxies with the configuration of an earlier run while reads are failing.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of routing rebuilds per reconcile. The first rebuild finds the referenced Secrets, and the next ones
/// use their content.
const ITERATIONS_MAX: usize = 3;

/// The controller's configuration and dependencies.
pub struct IngressConfig {
    pub system: ActorSystem,
    /// The classes of other controllers whose Ingresses this one serves too.
    pub adopted_classes: Vec<String>,
    pub cluster_domain: String,
    pub api: Api,
    pub cache: SharedCache,
    pub listen: IngressListen,
    /// This host's advertised address, as it appears in the `peer_addresses` of other hosts.
    pub address: Arc<dyn Fn() -> IpAddr + Send + Sync>,
    /// Addresses of the other control hosts that are alive.
    pub peer_addresses: Arc<dyn Fn() -> Vec<IpAddr> + Send + Sync>,
    /// The names of all control hosts.
    pub control_hosts: Arc<dyn Fn() -> BTreeSet<String> + Send + Sync>,
    pub proxy: Arc<dyn ProxyHandle>,
    pub problems: IngressProblems,
    /// `None` without `--acme-email`.
    pub acme: Option<AcmeSettings>,
}

pub(crate) struct IngressController {
    config: Arc<IngressConfig>,
    env: Env,
    /// What this host's proxy serves.
    spec: Option<Arc<IngressSpec>>,
    /// Whether everything has been read once. Until then, the proxies keep the configuration of an earlier run.
    is_loaded: bool,
    load_deadline: Option<Duration>,
    workers: IngressWorkers,
    events: EventWriter,
    acme: AcmeRequests,
    failure_events: FailureEvents,
    objects: RoutingObjects,
    /// The entries of `WATCHED` that changed since they were last listed.
    stale: BTreeSet<(&'static str, &'static str)>,
    /// The content of the referenced Secrets and ConfigMaps, and the revisions that were read.
    data: BTreeMap<Key, ReferencedData>,
    data_revisions: BTreeMap<Key, Revision>,
    routing: Routing,
    listeners: ListenerStatus,
    /// The problems already reported for the current state, to avoid duplicates.
    reported: BTreeSet<String>,
    /// The object whose status write was attempted last; that write may have hung.
    last_status_key: Option<Key>,
    next_status_warning: Duration,
}

impl IngressController {
    pub(crate) fn new(
        config: Arc<IngressConfig>,
        workers: IngressWorkers,
        events: EventWriter,
        issuer: Option<IssuerHandle>,
    ) -> Self {
        Self {
            spec: None,
            is_loaded: false,
            load_deadline: None,
            workers,
            events,
            acme: AcmeRequests::new(issuer),
            failure_events: FailureEvents::default(),
            objects: RoutingObjects::with_adopted_classes(config.adopted_classes.clone()),
            stale: WATCHED.iter().copied().collect(),
            data: BTreeMap::new(),
            data_revisions: BTreeMap::new(),
            routing: Routing::default(),
            listeners: ListenerStatus::default(),
            reported: BTreeSet::new(),
            last_status_key: None,
            next_status_warning: Duration::ZERO,
            env: config.system.env().clone(),
            config,
        }
    }

    /// Whether there is anything to recheck periodically.
    pub(crate) fn is_active(&self) -> bool {
        // A GatewayClass gets a status even before any Gateway exists.
        let has_status = !self.routing.served.is_empty() || !self.routing.statuses.is_empty();
        let has_virtual_ip = !shared_address::services(&self.config.cache.snapshot()).is_empty();
        let Tenancy { records, owners, .. } = &*self.routing.tenancy;
        has_status || has_virtual_ip || records.is_unsettled(owners) || !self.stale.is_empty()
    }

    /// A summary for `kactor inspect`, without the content of any object.
    pub(crate) fn summary(&self) -> Value {
        json!({
            "loaded": self.is_loaded,
            "servedObjects": self.routing.served.len(),
            "backendServices": self.routing.services.len(),
            "staleResources": self.stale.iter().map(|it| it.1).collect::<Vec<_>>(),
            "openListeners": self.listeners.open.len(),
            "listenerErrors": self.listeners.errors,
            "problems": self.reported.len(),
        })
    }

    /// Updates the proxies if their configuration may be out of date.
    pub(crate) async fn sync(&mut self, has_changes: bool) {
        self.load_deadline.get_or_insert(self.env.monotonic() + LOAD_TIMEOUT);
        if has_changes || !self.stale.is_empty() || self.have_listeners_changed().await {
            self.relist_stale().await;
            self.reconcile().await;
            if self.is_loaded {
                self.request_certificates();
                self.report_problems();
            }
        }
        self.config.problems.set("workers", self.workers.problems());
        self.report_failures();
        let overdue = self.acme.overdue(&self.config.cache.snapshot(), self.env.wall());
        self.config.problems.set("certificates", overdue);
    }

    /// Passes on which certificates the objects ask for, and adds the refusals to the problems.
    fn request_certificates(&mut self) {
        let (cache, routing) = (self.config.cache.snapshot(), &self.routing);
        let is_dedicated = |it: &Key| routing.dedicated_gateways.contains_key(it);
        let inputs = AcmeInputs {
            cache: &cache,
            objects: &self.objects,
            served: &routing.served,
            owners: &routing.tenancy.owners,
            is_dedicated: &is_dedicated,
        };
        let problems = self.acme.update(&inputs, self.stale.is_empty());
        self.routing.problems.extend(problems);
    }

    /// Reports the causes of the 5xx responses of this host and its workers.
    fn report_failures(&mut self) {
        let mut hosts = self.workers.failures();
        let own = self.config.proxy.last_status().failures;
        hosts.insert(self.config.system.host().as_str().to_owned(), own);
        let (cache, sink) = (self.config.cache.snapshot(), requests::event_sink(&self.config.api));
        self.failure_events.report(&self.env, &cache, sink, &hosts);
    }

    pub(crate) fn mark_all_stale(&mut self) {
        self.stale = WATCHED.iter().copied().collect();
    }

    /// Returns whether the change needs a reconcile.
    pub(crate) fn record_change(&mut self, changed: &ObjectChange) -> bool {
        let resource = (changed.key.group(), changed.key.resource());
        let entry = WATCHED.iter().find(|it| **it == resource);
        self.stale.extend(entry);
        entry.is_some() || self.is_dependency(changed)
    }

    /// Whether the change can matter to any routes. It must cover everything that `is_dependency` accepts.
    pub(crate) fn is_watched(changed: &ObjectChange) -> bool {
        match changed.object() {
            _ if Tenancy::is_affected_by(changed) || Tenancy::is_pod_address_change(changed) => {
                true
            }
            _ if acme_requests::is_cert_manager_crd(&changed.key) => true,
            Some(Object::Service(_) | Object::EndpointSlice(_) | Object::Namespace(_)) => true,
            Some(Object::Pod(pod)) => pod.spec.is_host_network,
            _ => {
                let (group, resource) = (changed.key.group(), changed.key.resource());
                matches!(resource, "ipaddresses" | "secrets" | "configmaps")
                    || WATCHED.contains(&(group, resource))
            }
        }
    }

    fn is_dependency(&self, changed: &ObjectChange) -> bool {
        let is_backend = |it: &EndpointSlice| {
            let name = it.service().unwrap_or_default();
            let service = Key::new("", "services", it.meta.namespace(), name);
            service.is_ok_and(|it| self.routing.services.contains(&it))
        };
        match changed.object() {
            _ if Tenancy::is_affected_by(changed) => {
                !self.routing.served.is_empty() || is_record(&changed.key)
            }
            _ if acme_requests::is_cert_manager_crd(&changed.key) => {
                !self.routing.served.is_empty()
            }
            Some(Object::Service(it)) => {
                // An external address is refused as an endpoint, and may take one of the ingress's ports.
                let has_address = |it: &Object| matches!(it, Object::Service(it) if !it.ingress.is_empty() || !it.external_ips.is_empty());
                self.routing.services.contains(&it.meta.key)
                    || (!self.routing.served.is_empty() && changed.states().any(has_address))
                    || shared_address::is_service(&it.meta.key)
            }
            Some(Object::EndpointSlice(_)) => {
                changed.states().any(|it| matches!(it, Object::EndpointSlice(it) if is_backend(it)))
            }
            // A namespace may use the addresses of its own pods as endpoints, even a host's.
            Some(Object::Pod(pod)) => {
                let namespace = changed.key.namespace();
                (pod.spec.is_host_network || Tenancy::is_pod_address_change(changed))
                    && self.routing.services.iter().any(|it| it.namespace() == namespace)
            }
            // Namespace labels determine which routes a Gateway accepts.
            Some(Object::Namespace(_)) => !self.objects.list("gateways").is_empty(),
            // The first ClusterIP of a range adds that range to the addresses that the proxy refuses.
            _ if changed.key.resource() == "ipaddresses" => {
                let (Some(spec), Ok(address)) = (&self.spec, changed.key.name().parse::<IpAddr>())
                else {
                    return false;
                };
                !spec.proxy.settings().service_addresses.contains(&(address, 0).into())
            }
            _ => self.routing.data_keys.contains(&changed.key),
        }
    }

    /// Lists the resources that changed.
    async fn relist_stale(&mut self) {
        for entry in std::mem::take(&mut self.stale) {
            match requests::list(&self.config.api, &self.config.cache, entry).await {
                Ok(objects) => self.objects.put(entry.1, objects),
                Err(status) => {
                    tracing::debug!(%status, resource = entry.1, "failed to list routing objects; will retry");
                    self.stale.insert(entry);
                }
            }
        }
    }

    fn build(&self, open: &BTreeSet<Entrypoint>, local_addresses: &BTreeSet<IpAddr>) -> Routing {
        let cache = self.config.cache.snapshot();
        let mut routing = routes::build(&RoutingInputs {
            cache: &cache,
            objects: &self.objects,
            data: &self.data,
            open_entrypoints: open,
            ports: self.config.listen.ports,
            local_addresses,
            cluster_domain: &self.config.cluster_domain,
            now: self.env.wall(),
        });
        // Every host answers the challenges, with or without `--acme-email`.
        routing.data_keys.insert(acme::state_key());
        routing.config.acme_challenges = acme_requests::read_challenges(&self.data);
        routing
    }

    /// Builds the routes, loads the data that they refer to, and updates the proxies of this host and of its workers.
    async fn reconcile(&mut self) {
        // What a proxy serves must not depend on whether it was listening a moment ago.
        let (all_open, local_addresses) = (Entrypoint::ALL.into(), sockets::local_addresses());
        for _ in 0..ITERATIONS_MAX {
            let revisions = self.data_revisions.clone();
            self.routing = self.build(&all_open, &local_addresses);
            self.read_data().await;
            if revisions == self.data_revisions {
                break;
            }
        }
        self.is_loaded |= self.stale.is_empty()
            || self.load_deadline.is_some_and(|it| self.env.monotonic() >= it);
        if !self.is_loaded {
            return;
        }
        let is_needed = !self.routing.served.is_empty();
        let (listen, proxy) =
            (self.config.listen.clone(), std::mem::take(&mut self.routing.config));
        self.spec = is_needed.then(|| Arc::new(IngressSpec { listen, proxy: proxy.into() }));
        for (node, report) in self.workers.reports() {
            let is_needed = is_needed && report.ports.is_some();
            let build = || self.build(&all_open, &report.local_addresses).config.into();
            self.workers.publish(&node, is_needed.then(build));
        }
        self.listeners = self.config.proxy.sync(self.spec.clone()).await.without_failures();
        let failed_ports = self.failed_ports();
        let has_new_failures = failed_ports != self.objects.failed_ports;
        self.objects.failed_ports = failed_ports;
        if is_needed && (self.listeners.open != all_open || has_new_failures) {
            self.routing = self.build(&self.listeners.open, &local_addresses);
        }
    }

    /// Returns the Gateways' ports that this host or its workers failed to open.
    fn failed_ports(&self) -> Vec<(TransportPort, String)> {
        let workers = self.workers.reports();
        let workers = workers.iter().map(|(node, it)| (node.as_str(), &it.listeners));
        let mut failed = Vec::new();
        for (host, status) in workers.chain([(self.config.system.host().as_str(), &self.listeners)])
        {
            for (port, cause) in &status.failed_ports {
                failed.push((*port, format!("host {host}: {cause:.200}")));
            }
        }
        failed
    }

    /// Whether this host's listeners have changed since the last reconcile.
    async fn have_listeners_changed(&self) -> bool {
        self.is_loaded
            && self.config.proxy.sync(self.spec.clone()).await.without_failures() != self.listeners
    }

    async fn read_data(&mut self) {
        let referenced = self.routing.data_keys.clone();
        self.data_revisions.retain(|key, _| referenced.contains(key));
        for key in referenced {
            let cached_revision = self.config.cache.snapshot().meta(&key).map(|it| it.revision);
            let Some(revision) = cached_revision else {
                self.data_revisions.remove(&key);
                continue;
            };
            if self.data_revisions.get(&key) == Some(&revision) {
                continue;
            }
            let target = requests::resource(&key, "v1");
            match requests::read(&self.config.api, Operation::Get, target).await {
                Ok(object) => {
                    self.data.insert(key.clone(), ReferencedData::parse(&key, &object));
                    self.data_revisions.insert(key, revision);
                }
                // Keep using the current content until the next resync.
                Err(status) => {
                    tracing::debug!(%key, %status, "failed to read a referenced object; will retry");
                    self.stale.extend(WATCHED.first());
                }
            }
        }
        self.data.retain(|key, _| self.data_revisions.contains_key(key));
    }

    /// Reports each problem as an Event and as a trace event for `kactor why`, once for as long as it persists.
    fn report_problems(&mut self) {
        let mut problems = std::mem::take(&mut self.routing.problems);
        let workers = self.workers.reports();
        let workers = workers.iter().map(|(node, it)| (node.as_str(), &it.listeners));
        let errors: Vec<String> = workers
            .chain([(self.config.system.host().as_str(), &self.listeners)])
            .flat_map(|(host, it)| {
                it.errors.iter().map(move |error| format!("host {host} {error}"))
            })
            .collect();
        for key in &self.routing.served {
            let errors = errors.iter();
            problems
                .extend(errors.map(|it| {
                    ObjectEvent::new(key, EventSeverity::Warning, "PortUnavailable", it)
                }));
        }
        let reporter: Arc<str> = requests::NAME.into();
        let mut reported = BTreeSet::new();
        for problem in problems {
            let text = problem.to_string();
            if !self.reported.contains(&text) {
                self.events.record(&reporter, &problem);
                self.config.system.trace_events().write(kactor_runtime::TraceEvent {
                    at: self.env.wall(),
                    actor: requests::NAME.to_owned(),
                    key: problem.object.as_str().to_owned(),
                    trace: TraceId::NONE,
                    cause: EnvelopeId::NONE,
                    text: format!("{}: {}", problem.reason, problem.message),
                });
            }
            reported.insert(text);
        }
        self.reported = reported;
    }

    /// Returns the addresses for the status, and the writes that update the endpoints of the virtual IP.
    fn plan_addresses(&self, is_leader: bool) -> (NodeAddresses, Vec<ObjectWrite>) {
        let (cache, own_node) = (self.config.cache.snapshot(), self.config.system.host().as_str());
        let (workers, control_hosts) = (self.workers.reports(), (self.config.control_hosts)());
        let if_listening = |it: &ListenerStatus, ports| (!it.open.is_empty()).then_some(ports);
        let own = (own_node, if_listening(&self.listeners, self.config.listen.ports));
        let workers = workers.iter().map(|(node, report)| {
            (node.as_str(), report.ports.and_then(|it| if_listening(&report.listeners, it)))
        });
        let may_serve = |it: &&Arc<Node>| {
            it.ready().is_some_and(Condition::is_true)
                && (has_ingress_label(it) || control_hosts.contains(it.name()))
        };
        let nodes = ServingNodes {
            reported: workers.chain([own]).collect(),
            ready: cache.nodes().iter().filter(may_serve).map(|it| it.name()).collect(),
            is_leader,
        };
        (NodeAddresses::new(&cache, &nodes, own_node), shared_address::plan_slices(&cache, &nodes))
    }

    /// Returns the writes for all objects that are out of date, if there are any.
    pub(crate) fn plan_writes(&self) -> Option<SendWrites> {
        if !self.is_loaded {
            return None;
        }
        let is_leader = self.config.api.store().leadership().current().local_epoch.is_some();
        let objects = self.objects.by_key();
        let (nodes, mut writes) = self.plan_addresses(is_leader);
        if is_leader && self.stale.is_empty() {
            let cache = self.config.cache.snapshot();
            // Claims are written first, so that the time limit for writes does not delay them.
            let Tenancy { records, owners, .. } = &*self.routing.tenancy;
            let claims = records.plan(owners, &cache, self.env.wall());
            writes = claims.into_iter().chain(writes).collect();
            writes.extend(gateway_services::plan(
                &cache,
                &self.routing.dedicated_gateways,
                &objects,
            ));
        }
        let addresses = StatusAddresses {
            local: (self.config.address)(),
            is_serving: !self.listeners.open.is_empty(),
            is_leader,
            nodes,
            peers: (self.config.peer_addresses)(),
        };
        let mut desired: BTreeMap<&Key, Value> = BTreeMap::new();
        for key in self
            .routing
            .served
            .iter()
            .filter(|it| !self.routing.dedicated_gateways.contains_key(*it))
        {
            let Some(object) = objects.get(key) else { continue };
            desired.insert(key, addresses.status_patch(key, object));
        }
        for update in self.routing.statuses.iter().filter(|_| is_leader) {
            let status = desired.entry(&update.key).or_insert_with(|| json!({}));
            for (field, value) in update.status.as_object().into_iter().flatten() {
                status[field] = value.clone();
            }
        }
        let mut patches = Vec::new();
        for (key, status) in round_robin(desired, self.last_status_key.as_ref()) {
            let Some(object) = objects.get(key) else { continue };
            if is_applied(&object["status"], &status) {
                continue;
            }
            let version = self.config.cache.snapshot().version_of(key);
            patches.push(StatusPatch {
                key: key.clone(),
                version,
                body: requests::status_patch(object, status),
            });
        }
        let has_writes = !writes.is_empty() || !patches.is_empty();
        has_writes.then(|| SendWrites { api: self.config.api.clone(), objects: writes, patches })
    }

    /// Advances the round robin and logs failures. Failed writes are retried at the next resync.
    pub(crate) fn record_outcome(&mut self, outcome: WritesFinished) {
        self.last_status_key = outcome.last_attempted.or(self.last_status_key.take());
        for (key, status) in outcome.status_errors {
            // Timeouts and write conflicts between hosts are transient. A failing webhook causes a 500.
            let now = self.env.monotonic();
            if matches!(status.code, 400 | 403 | 422 | 500) && now >= self.next_status_warning {
                self.next_status_warning = now + STATUS_WARNING_INTERVAL;
                tracing::warn!(%key, %status, "failed to write status; will retry");
            } else {
                tracing::debug!(%key, %status, "failed to write status; will retry");
            }
        }
    }
}
