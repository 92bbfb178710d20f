//! The controller's state: reads the cluster, sends the configuration to this host's proxy and to the workers that
//! poll this host, and plans status writes. `controller_actor` decides when.
//!
//! It runs on every control host, because each one serves traffic. Only the leader writes the conditions of Gateways
//! and routes. If a read or a bind fails, the current configuration stays in place and the operation is retried.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use kactor_api::Api;
use kactor_cache::events::writer::EventWriter;
use kactor_cache::events::{EventSeverity, ObjectEvent};
use kactor_cache::reflector::SharedCache;
use kactor_cache::{Condition, Node, Object, ObjectChange};
use kactor_json::{Value, json};
use kactor_protocol::store::Key;
use kactor_protocol::{EnvelopeId, Revision, TraceId};
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Env;

use self::reads::CHANGED_OBJECTS_MAX;
use crate::acme::{self, AcmeSettings, IssuerHandle};
use crate::acme_requests::{self, AcmeInputs, AcmeRequests};
use crate::addresses::{NodeAddresses, StatusAddresses};
use crate::config::ConfigSnapshot;
use crate::config::gateways::TransportPort;
use crate::failure_events::FailureEvents;
use crate::gateway_services;
use crate::listeners::{IngressListen, IngressSpec, ListenerStatus, ProxyHandle};
use crate::object_quarantine::ObjectQuarantine;
use crate::port_conflicts;
use crate::problems::IngressProblems;
use crate::requests;
use crate::route_table::Entrypoint;
use crate::routes::{
    GATEWAY_GROUP, ReferencedData, RouteBuilder, Routing, RoutingInputs, RoutingObjects, Tenancy,
    WATCHED, key_of,
};
use crate::shared_address::{self, ObjectWrite, ServingNodes};
use crate::status::{is_applied, round_robin};
use crate::workers::{IngressWorkers, is_ingress_host};
use crate::writes::{SendWrites, StatusPatch, WritesFinished};

mod reads;

/// How often failed listeners are retried and status is rechecked.
pub(crate) const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Limits the warnings about rejected status writes, which are retried for every object at each resync.
const STATUS_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a starting controller leaves the proxies with the configuration of an earlier run while reads are failing.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of routing rebuilds per reconcile. The first rebuild finds the referenced Secrets, and the next ones
/// use their content.
const ITERATIONS_MAX: usize = 4;

/// The controller's configuration and dependencies.
pub struct IngressConfig {
    pub system: ActorSystem,
    /// The classes of other controllers whose Ingresses this one serves too.
    pub adopted_classes: Vec<String>,
    pub cluster_domain: String,
    pub api: Api,
    pub cache: SharedCache,
    pub listen: IngressListen,
    /// The ports that Services may be given on every node.
    pub node_ports: RangeInclusive<u16>,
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
    /// The objects that changed since they were last read, each with its entry of `WATCHED`.
    changed: BTreeMap<Key, (&'static str, &'static str)>,
    /// The entries of `WATCHED` that must be listed.
    stale: BTreeSet<(&'static str, &'static str)>,
    /// The content of the referenced Secrets and ConfigMaps, and the revisions that were read.
    data: BTreeMap<Key, ReferencedData>,
    data_revisions: BTreeMap<Key, Revision>,
    /// The Secrets and ConfigMaps that may have changed, or may be newly needed or no longer needed.
    unread: BTreeSet<Key>,
    builder: RouteBuilder,
    /// The Gateways' statuses while this host lacks a listener. The builder assumes that all are open.
    gateways_with_closed_ports: Option<Routing>,
    /// The objects whose status may be out of date. That of all others is right for `checked_addresses`.
    unchecked: BTreeSet<Key>,
    checked_addresses: Option<StatusAddresses>,
    are_claims_recorded: bool,
    have_certificate_requests_changed: bool,
    certificate_problems: BTreeSet<String>,
    next_overdue_check: Duration,
    listeners: ListenerStatus,
    /// The problems with ports that are already reported, to avoid duplicates.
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
        let mut objects = RoutingObjects::with_adopted_classes(config.adopted_classes.clone());
        objects.quarantine = ObjectQuarantine(config.system.env().quarantine.clone());
        objects.node_ports = Some(config.node_ports.clone());
        objects.is_loopback_only = config.listen.addresses.iter().all(|it| it.is_loopback());
        Self {
            spec: None,
            is_loaded: false,
            load_deadline: None,
            workers,
            events,
            acme: AcmeRequests::new(issuer),
            failure_events: FailureEvents::default(),
            objects,
            stale: WATCHED.iter().copied().collect(),
            data: BTreeMap::new(),
            data_revisions: BTreeMap::new(),
            changed: BTreeMap::new(),
            unread: BTreeSet::from([acme::state_key()]),
            builder: RouteBuilder::default(),
            gateways_with_closed_ports: None,
            unchecked: BTreeSet::new(),
            checked_addresses: None,
            are_claims_recorded: false,
            have_certificate_requests_changed: true,
            certificate_problems: BTreeSet::new(),
            next_overdue_check: Duration::ZERO,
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
        let has_status = !self.builder.served().is_empty() || !self.gateways().statuses.is_empty();
        let has_virtual_ip = !shared_address::services(&self.config.cache.snapshot()).is_empty();
        let Tenancy { records, owners, .. } = self.builder.tenancy();
        has_status || has_virtual_ip || records.is_unsettled(owners) || !self.is_current()
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// The statuses and the requested addresses of the Gateway API's objects.
    fn gateways(&self) -> &Routing {
        self.gateways_with_closed_ports.as_ref().unwrap_or(self.builder.gateways())
    }

    /// A summary for `kactor inspect`, without the content of any object.
    pub(crate) fn summary(&self) -> Value {
        let services = self.builder.dependencies().filter(|it| it.resource() == "services");
        let n_services = services.count();
        json!({
            "loaded": self.is_loaded,
            "servedObjects": self.builder.served().len(),
            "backendServices": n_services,
            "translatedIngresses": self.builder.n_translated(),
            "staleResources": self.stale.iter().map(|it| it.1).collect::<Vec<_>>(),
            "openListeners": self.listeners.open.len(),
            "listenerErrors": self.listeners.errors,
            "problems": self.builder.n_problems() + self.reported.len() + self.certificate_problems.len(),
        })
    }

    /// Updates the proxies if their configuration may be out of date.
    pub(crate) async fn sync(&mut self, has_changes: bool) {
        self.load_deadline.get_or_insert(self.env.monotonic() + LOAD_TIMEOUT);
        if has_changes || !self.is_current() || self.have_listeners_changed().await {
            self.read_objects().await;
            self.reconcile().await;
            if self.is_loaded {
                self.request_certificates();
                self.report_problems();
            }
        }
        self.config.problems.set("workers", self.workers.problems());
        self.report_failures();
        if self.env.monotonic() >= self.next_overdue_check {
            self.next_overdue_check = self.env.monotonic() + RESYNC_INTERVAL;
            let overdue = self.acme.overdue(&self.config.cache.snapshot(), self.env.wall());
            self.config.problems.set("certificates", overdue);
        }
    }

    /// Passes on which certificates the objects ask for, and reports the refusals.
    fn request_certificates(&mut self) {
        if !self.have_certificate_requests_changed {
            return;
        }
        // A tenant's unreadable Secret must not stop all renewals. The settings and the claims are in kube-system.
        let is_complete = self.stale.is_empty()
            && self.changed.is_empty()
            && self.unread.iter().all(|it| it.namespace() != "kube-system");
        let cache = self.config.cache.snapshot();
        let dedicated = &self.builder.gateways().dedicated_gateways;
        let is_dedicated = |it: &Key| dedicated.contains_key(it);
        let inputs = AcmeInputs {
            cache: &cache,
            objects: &self.objects,
            served: self.builder.served(),
            owners: &self.builder.tenancy().owners,
            is_dedicated: &is_dedicated,
        };
        let problems = self.acme.update(&inputs, is_complete);
        self.certificate_problems = self.report_new(problems, &self.certificate_problems);
        (self.have_certificate_requests_changed, self.next_overdue_check) =
            (!is_complete, Duration::ZERO);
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
        self.unread.insert(acme::state_key());
        // The cache may have been far behind the cluster.
        self.objects.was_unclaimed = false;
        self.builder.invalidate_all();
    }

    /// Returns whether the change needs a reconcile.
    pub(crate) fn record_change(&mut self, changed: &ObjectChange) -> bool {
        let key = &changed.key;
        if let Some(&entry) = WATCHED.iter().find(|it| **it == (key.group(), key.resource())) {
            if self.changed.len() < CHANGED_OBJECTS_MAX {
                self.changed.insert(key.clone(), entry);
            } else {
                self.stale.insert(entry);
            }
            return true;
        }
        let is_needed = self.builder.record_change(&self.objects, changed);
        if self.needs_data(key) {
            self.unread.insert(key.clone());
            return true;
        }
        if shared_address::is_service(key) {
            self.builder.invalidate_addresses();
            return true;
        }
        // The installed CRDs decide whether cert-manager is present, and which features a GatewayClass lists.
        if key.resource() == "customresourcedefinitions" {
            self.have_certificate_requests_changed = true;
            self.builder.invalidate_gateways();
            return !self.builder.served().is_empty() || !self.gateways().statuses.is_empty();
        }
        is_needed || (changed.suspicion().is_some() && self.is_active())
    }

    /// Whether the change can matter to any routes. It must cover everything that `record_change` accepts.
    pub(crate) fn is_watched(changed: &ObjectChange) -> bool {
        match changed.object() {
            _ if Tenancy::is_affected_by(changed) || Tenancy::is_pod_address_change(changed) => {
                true
            }
            _ if changed.suspicion().is_some() => true,
            _ if acme_requests::is_cert_manager_crd(&changed.key) => true,
            _ if changed.key.resource() == "customresourcedefinitions" => {
                changed.key.name().ends_with(GATEWAY_GROUP)
            }
            Some(Object::Service(_) | Object::EndpointSlice(_) | Object::Namespace(_)) => true,
            Some(Object::Pod(pod)) => pod.spec.is_host_network,
            _ => {
                let (group, resource) = (changed.key.group(), changed.key.resource());
                matches!(resource, "ipaddresses" | "secrets" | "configmaps")
                    || WATCHED.contains(&(group, resource))
            }
        }
    }

    /// Builds the routes, loads the data that they refer to, and updates the proxies of this host and of its workers.
    async fn reconcile(&mut self) {
        // What a proxy serves must not depend on whether it was listening a moment ago.
        let all_open: BTreeSet<Entrypoint> = Entrypoint::ALL.into();
        // Every pod adds a link-local address, which is never a backend.
        let mut local_addresses = self.config.proxy.local_addresses();
        local_addresses.retain(|it| !matches!(it, IpAddr::V6(it) if it.is_unicast_link_local()));
        self.read_data().await;
        for _ in 0..ITERATIONS_MAX {
            self.update_routes(&all_open, &local_addresses);
            if !self.read_data().await {
                break;
            }
        }
        self.objects.was_unclaimed |= self.is_current() && self.builder.tenancy().owners.is_empty();
        self.is_loaded |=
            self.is_current() || self.load_deadline.is_some_and(|it| self.env.monotonic() >= it);
        if !self.is_loaded {
            return;
        }
        let is_needed = !self.builder.served().is_empty();
        let (listen, proxy) =
            (self.config.listen.clone(), self.with_challenges(self.builder.config().clone()));
        self.spec = is_needed.then(|| Arc::new(IngressSpec { listen, proxy }));
        let workers = self.workers.reports();
        self.builder.retain_workers(&|node| is_needed && workers.contains_key(node));
        for (node, report) in &workers {
            let config = (is_needed && report.ports.is_some()).then(|| {
                self.with_inputs(&all_open, &report.local_addresses, |builder, it| {
                    builder.update_worker(node, it)
                })
            });
            self.workers.publish(node, config.map(|it| self.with_challenges(it)));
        }
        self.listeners = self.config.proxy.sync(self.spec.clone()).await.without_failures();
        let failed_ports = self.failed_ports();
        let has_new_failures = failed_ports != self.objects.failed_ports;
        if has_new_failures {
            self.objects.failed_ports = failed_ports;
            self.builder.invalidate_gateways();
        }
        let open = self.listeners.open.clone();
        let current = (is_needed && (open != all_open || has_new_failures)).then(|| {
            self.with_inputs(&open, &local_addresses, |builder, it| builder.translate_gateways(it))
        });
        for routing in self.gateways_with_closed_ports.iter().chain(&current) {
            self.unchecked.extend(routing.statuses.iter().map(|it| it.key.clone()));
        }
        self.gateways_with_closed_ports = current;
    }

    fn with_inputs<T>(
        &mut self,
        open: &BTreeSet<Entrypoint>,
        local_addresses: &BTreeSet<IpAddr>,
        work: impl FnOnce(&mut RouteBuilder, &RoutingInputs<'_>) -> T,
    ) -> T {
        let cache = self.config.cache.snapshot();
        let inputs = RoutingInputs {
            cache: &cache,
            objects: &self.objects,
            data: &self.data,
            open_entrypoints: open,
            ports: self.config.listen.ports,
            local_addresses,
            cluster_domain: &self.config.cluster_domain,
            now: self.env.wall(),
        };
        work(&mut self.builder, &inputs)
    }

    /// Updates this host's routes, and records what must be read or checked because of that.
    fn update_routes(&mut self, open: &BTreeSet<Entrypoint>, local_addresses: &BTreeSet<IpAddr>) {
        self.with_inputs(open, local_addresses, |builder, it| builder.update(it));
        for key in self.builder.take_touched() {
            match key.resource() {
                "secrets" | "configmaps" => self.unread.extend([key]),
                "services" => {}
                _ => self.unchecked.extend([key]),
            }
        }
        if self.builder.take_ownership_change() {
            (self.are_claims_recorded, self.have_certificate_requests_changed) = (false, true);
        }
    }

    fn with_challenges(&self, mut config: ConfigSnapshot) -> ConfigSnapshot {
        let challenges = acme_requests::read_challenges(&self.data);
        if !challenges.is_empty() {
            Arc::make_mut(&mut config.base).acme_challenges = challenges;
        }
        config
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

    /// Reports each problem as an Event and as a trace event for `kactor why`, once for as long as it persists.
    fn report_problems(&mut self) {
        let of_routes = self.builder.take_new_problems();
        self.report_new(of_routes, &self.reported);
        let (ports, served) = (self.config.listen.ports, self.builder.served());
        let mut problems = port_conflicts::warnings(
            &self.config.cache.snapshot(),
            [ports.http, ports.https],
            served,
        );
        self.config.problems.set("settings", self.builder.invalid_settings());
        problems.extend(self.builder.full_record_warnings().iter().cloned());
        let closed = self.gateways_with_closed_ports.iter().flat_map(|it| &it.problems);
        problems.extend(closed.filter(|it| !self.builder.has_problem(it)).cloned());
        let workers = self.workers.reports();
        let workers = workers.iter().map(|(node, it)| (node.as_str(), &it.listeners));
        let errors: Vec<String> = workers
            .chain([(self.config.system.host().as_str(), &self.listeners)])
            .flat_map(|(host, it)| {
                it.errors.iter().map(move |error| format!("host {host} {error}"))
            })
            .collect();
        for key in served.iter().take_while(|_| !errors.is_empty()) {
            let errors = errors.iter();
            problems
                .extend(errors.map(|it| {
                    ObjectEvent::new(key, EventSeverity::Warning, "PortUnavailable", it)
                }));
        }
        self.reported = self.report_new(problems, &self.reported);
    }

    /// Reports the problems that are not in `known`. Returns the texts of all.
    fn report_new(&self, problems: Vec<ObjectEvent>, known: &BTreeSet<String>) -> BTreeSet<String> {
        let reporter: Arc<str> = requests::NAME.into();
        let mut reported = BTreeSet::new();
        for problem in problems {
            let text = problem.to_string();
            if !known.contains(&text) {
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
        reported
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
                && (is_ingress_host(it) || control_hosts.contains(it.name()))
        };
        let mut ready: BTreeSet<&str> =
            cache.nodes().iter().filter(may_serve).map(|it| it.name()).collect();
        // A suspicion never takes the last hosts.
        if ready.iter().any(|it| !cache.suspected_nodes().contains(*it)) {
            ready.retain(|it| !cache.suspected_nodes().contains(*it));
        }
        let nodes = ServingNodes { reported: workers.chain([own]).collect(), ready, is_leader };
        (NodeAddresses::new(&cache, &nodes, own_node), shared_address::plan_slices(&cache, &nodes))
    }

    /// Returns the writes for all objects that are out of date, if there are any.
    pub(crate) fn plan_writes(&mut self) -> Option<SendWrites> {
        if !self.is_loaded {
            return None;
        }
        let api = self.config.api.clone();
        let leader_epoch = api.store().leadership().current().local_epoch;
        let is_leader = leader_epoch.is_some();
        let (nodes, mut writes) = self.plan_addresses(is_leader);
        if is_leader && self.is_current() {
            let cache = self.config.cache.snapshot();
            if !self.are_claims_recorded {
                // Claims are written first, so that the time limit for writes does not delay them.
                let Tenancy { records, owners, .. } = self.builder.tenancy();
                let claims = records.plan(owners, &cache, self.env.wall());
                self.are_claims_recorded = claims.is_empty() && !records.is_unsettled(owners);
                writes = claims.into_iter().chain(writes).collect();
            }
            let gateways = self.objects.list("gateways").iter();
            let gateways =
                gateways.filter_map(|it| Some((key_of(GATEWAY_GROUP, "gateways", it)?, it)));
            writes.extend(gateway_services::plan(
                &cache,
                &self.gateways().dedicated_gateways,
                &gateways.collect(),
            ));
        }
        let addresses = StatusAddresses {
            local: (self.config.address)(),
            is_serving: !self.listeners.open.is_empty(),
            is_leader,
            nodes,
            peers: (self.config.peer_addresses)(),
        };
        let patches = self.plan_patches(addresses);
        let has_writes = !writes.is_empty() || !patches.is_empty();
        has_writes.then_some(SendWrites { api, leader_epoch, objects: writes, patches })
    }

    /// Returns the status patches for the objects in `unchecked`, and removes those that need none from it.
    fn plan_patches(&mut self, addresses: StatusAddresses) -> Vec<StatusPatch> {
        let mut unchecked = std::mem::take(&mut self.unchecked);
        let (served, gateways) = (self.builder.served(), self.gateways());
        if self.checked_addresses.as_ref() != Some(&addresses) {
            unchecked
                .extend(served.iter().chain(gateways.statuses.iter().map(|it| &it.key)).cloned());
        }
        let mut desired: BTreeMap<&Key, Value> = BTreeMap::new();
        for key in unchecked
            .iter()
            .filter(|it| served.contains(*it) && !gateways.dedicated_gateways.contains_key(*it))
        {
            let Some(object) = self.objects.get(key) else { continue };
            desired.insert(key, addresses.status_patch(key, object));
        }
        for update in
            gateways.statuses.iter().filter(|it| addresses.is_leader && unchecked.contains(&it.key))
        {
            let status = desired.entry(&update.key).or_insert_with(|| json!({}));
            for (field, value) in update.status.as_object().into_iter().flatten() {
                status[field] = value.clone();
            }
        }
        let mut patches = Vec::new();
        for (key, status) in round_robin(desired, self.last_status_key.as_ref()) {
            let Some(object) = self.objects.get(key) else { continue };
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
        self.unchecked = patches.iter().map(|it| it.key.clone()).collect();
        self.checked_addresses = Some(addresses);
        patches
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
