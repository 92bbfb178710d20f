//! Keeps the proxies' configurations up to date, and rebuilds only what a change touches. Performs no I/O.
//!
//! ```text
//! Ingresses ─► groups ─► one output per group ─┐
//! Gateway API ─────────► one output ───────────┴─► view (one per proxy) ─► ConfigSnapshot
//! ```
//!
//! The output of the Gateway API is put together from `KeptRoutes`, which translates only the routes that have changed.
//!
//! An output is kept until one of its objects, or something that they looked up, changes. A rule that relates two
//! Ingresses must therefore put them into one group (`groups`), or work through `Tenancy` or `OtherGroups`. The tests
//! compare the result with that of `routes::build`, which translates everything at once.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::IpAddr;

use kactor_cache::events::ObjectEvent;
use kactor_cache::{EndpointSlice, Object, ObjectChange};
use kactor_json::Value;
use kactor_protocol::store::Key;

use self::groups::Groups;
use self::ownership::Ownership;
use self::view::{Changes, View};
use super::ingress_classes::is_managed;
use super::ingress_hosts::ListenerClaims;
use super::{
    Routing, RoutingInputs, RoutingObjects, SharedInputs, Tenancy, backends, gateways, settings,
};
use crate::config::ConfigSnapshot;
use crate::host_owners::{SHARE_ANNOTATION, is_record};
use crate::status::is_applied;

mod groups;
mod output;
mod ownership;
mod tally;
mod view;

#[derive(Default)]
pub(crate) struct RouteBuilder {
    /// False until the first update, and after a change that concerns every route.
    is_current: bool,
    shared: SharedInputs,
    groups: Groups,
    ownership: Ownership,
    /// What the next update must pass on to the views.
    changes: Changes,
    have_services_changed: bool,
    /// Whether one of those Services has an external address.
    have_external_services_changed: bool,
    /// The addresses that pods have gained or lost, by namespace.
    pod_addresses: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The UID and name of each Gateway at the shared addresses.
    shared_gateways: Vec<[Value; 2]>,
    /// What the Ingresses were last told about the listeners of those Gateways.
    listeners: ListenerClaims,
    own: View,
    /// Each worker has its own addresses, which must not be its backends.
    workers: BTreeMap<String, View>,
}

/// Whether the versions differ in more than their status.
fn is_edited(old: Option<&Value>, new: Option<&Value>) -> bool {
    let Some((old, new)) = old.zip(new) else { return old.is_some() || new.is_some() };
    let fields =
        ["uid", "generation", "labels", "annotations", "creationTimestamp", "deletionTimestamp"];
    fields.into_iter().any(|it| old["metadata"][it] != new["metadata"][it])
        || old["spec"] != new["spec"]
}

/// Whether two versions of a Gateway API route claim the same hosts in the same way.
fn has_same_claims(old: Option<&Value>, new: Option<&Value>) -> bool {
    let Some((old, new)) = old.zip(new) else { return false };
    let (before, after) = (&old["metadata"], &new["metadata"]);
    ["uid", "creationTimestamp", "deletionTimestamp"].into_iter().all(|it| before[it] == after[it])
        && before["annotations"][SHARE_ANNOTATION] == after["annotations"][SHARE_ANNOTATION]
        && ["hostnames", "parentRefs"].into_iter().all(|it| old["spec"][it] == new["spec"][it])
}

fn service_of(slice: &EndpointSlice) -> Option<Key> {
    Key::new("", "services", slice.meta.namespace(), slice.service()?).ok()
}

impl RouteBuilder {
    /// Adds, replaces or removes one of the objects that routes are built from.
    pub fn set_object(&mut self, objects: &mut RoutingObjects, key: &Key, new: Option<Value>) {
        let old = objects.set(key, new.clone());
        let is_changed = is_edited(old.as_ref(), new.as_ref());
        match key.resource() {
            "ingresses" => {
                // The status tells whether another controller serves the Ingress.
                let is_foreign = new.as_ref().is_some_and(|it| !is_managed(objects, it));
                if is_changed || (is_foreign && old != new) {
                    let is_quarantined =
                        new.as_ref().is_some_and(|it| objects.quarantine.contains(key, it));
                    self.groups.set(key, old.as_ref(), new.as_ref(), is_quarantined);
                    self.ownership.record_ingress(old, new);
                    self.changes.has_other = true;
                }
            }
            "ingressclasses" => self.is_current &= !is_changed,
            resource if resource.ends_with("routes") => {
                // Writing the status that a translation asked for does not need another one.
                let is_expected = |route: &Value| {
                    let position = self.own.status_positions.get(key);
                    let desired = position.map(|it| &self.gateways().statuses[*it]);
                    desired.is_some_and(|it| is_applied(&route["status"], &it.status))
                };
                let is_outdated =
                    is_changed || (old != new && !new.as_ref().is_some_and(is_expected));
                self.changes.has_gateways |= is_outdated;
                self.ownership.is_stale |=
                    is_changed && !has_same_claims(old.as_ref(), new.as_ref());
            }
            resource => {
                self.changes.has_gateways |= old != new;
                self.ownership.is_stale |= is_changed;
                self.is_current &= !(is_changed && resource == "gatewayclasses");
            }
        }
    }

    /// Records that a Service's endpoints or the content of a Secret or ConfigMap have changed. Returns whether a
    /// route depends on it.
    pub fn invalidate(&mut self, key: &Key) -> bool {
        self.is_current &= *key != settings::key() && *key != settings::published_ports_key();
        let is_used = self.depends_on(key);
        if is_used {
            self.changes.keys.insert(key.clone());
        }
        is_used
    }

    pub fn invalidate_all(&mut self) {
        self.is_current = false;
    }

    /// Records a change of the addresses of the cluster's nodes, or of those at which Ingresses or Gateways are served.
    pub fn invalidate_addresses(&mut self) {
        (self.ownership.is_stale, self.changes.has_gateways) = (true, true);
    }

    pub fn invalidate_gateways(&mut self) {
        self.changes.has_gateways = true;
    }

    /// Records a change of an object that is read from the cache. Returns whether it needs an update.
    pub fn record_change(&mut self, objects: &RoutingObjects, changed: &ObjectChange) -> bool {
        let is_shared = self.shared.tenancy.shared_backends.is_affected_by(changed);
        self.ownership.is_stale |= is_shared;
        self.record_dependency_change(objects, changed) || is_shared
    }

    fn record_dependency_change(
        &mut self,
        objects: &RoutingObjects,
        changed: &ObjectChange,
    ) -> bool {
        let is_serving = !self.own.tally.served.is_empty();
        match changed.object() {
            _ if is_record(&changed.key) => {
                self.ownership.have_records_changed = true;
                true
            }
            _ if Tenancy::is_affected_by(changed) => {
                self.invalidate_addresses();
                is_serving
            }
            Some(Object::Service(_)) => {
                // An external address is refused as an endpoint, and may take one of the ingress's ports.
                let has_address = |it: &Object| matches!(it, Object::Service(it) if !it.ingress.is_empty() || !it.external_ips.is_empty());
                let has_address = changed.states().any(has_address);
                self.have_services_changed = true;
                self.have_external_services_changed |= has_address;
                self.changes.has_gateways |= has_address;
                self.invalidate(&changed.key) || (is_serving && has_address)
            }
            Some(Object::EndpointSlice(_)) => {
                let mut is_used = false;
                for state in changed.states() {
                    if let Object::EndpointSlice(slice) = state {
                        is_used |= service_of(slice).is_some_and(|it| self.invalidate(&it));
                    }
                }
                is_used
            }
            // A namespace may use the addresses of its own pods as endpoints, even a host's.
            Some(Object::Pod(_)) => {
                let namespace = changed.key.namespace();
                let is_used = self.own.tally.service_namespaces.contains_key(namespace);
                if is_used {
                    let ips = changed.states().filter_map(Object::as_pod).flat_map(|it| &it.ips);
                    let addresses = self.pod_addresses.entry(namespace.to_owned()).or_default();
                    addresses.extend(ips.filter_map(|it| it.parse::<IpAddr>().ok()));
                }
                is_used
            }
            // Namespace labels determine which routes a Gateway accepts.
            Some(Object::Namespace(_)) => {
                let has_gateways = !objects.list("gateways").is_empty();
                if has_gateways {
                    self.invalidate_addresses();
                }
                has_gateways
            }
            // The first ClusterIP of a range adds that range to the addresses that the proxy refuses.
            _ if changed.key.resource() == "ipaddresses" => {
                let refused = &self.shared.settings.proxy.service_addresses;
                let address = changed.key.name().parse::<IpAddr>();
                let is_new = address.is_ok_and(|it| !refused.contains(&(it, 0).into()));
                self.have_services_changed |= is_new;
                is_new && is_serving
            }
            _ => false,
        }
    }

    /// Brings this host's configuration up to date.
    pub fn update(&mut self, inputs: &RoutingInputs<'_>) {
        let have_services_changed = take(&mut self.have_services_changed);
        let have_external_services_changed = take(&mut self.have_external_services_changed);
        if self.is_current && have_services_changed {
            let refused = &self.shared.settings.proxy.service_addresses;
            self.is_current = match have_external_services_changed {
                true => *refused == backends::service_addresses(inputs),
                false => refused.networks == backends::service_networks(inputs),
            };
        }
        if self.changes.has_gateways {
            // A Gateway's status decides whether it has its own address.
            let shared = gateways::shared(inputs.cache, inputs.objects).into_iter();
            let shared: Vec<_> = shared
                .map(|it| ["uid", "name"].map(|field| it["metadata"][field].clone()))
                .collect();
            self.ownership.is_stale |= shared != self.shared_gateways;
            self.shared_gateways = shared;
        }
        self.invalidate_pod_endpoints(inputs);
        self.groups.regroup();
        let mut changes = take(&mut self.changes);
        if !self.is_current {
            (self.ownership.is_stale, changes.has_everything) = (true, true);
        }
        self.ownership.may_have_new_services |= have_services_changed;
        let has_unreported_change = take(&mut self.ownership.has_changed);
        let hosts = self.ownership.update(inputs, &self.groups, &mut self.shared, &mut changes);
        // This includes every change of a namespace.
        let are_owners_new = self.ownership.has_changed;
        self.ownership.has_changed |= has_unreported_change;
        // A host's owner decides whether a Gateway may provide its certificate.
        changes.has_gateways |= !hosts.is_disjoint(&self.gateways().gateway_certificate_hosts);
        if are_owners_new {
            // Listeners take part in deciding the certificates of Ingresses.
            let listeners = gateways::claim_hostnames(inputs, &self.shared.tenancy.owners);
            for hostname in listeners.changed_hostnames(&self.listeners) {
                changes.add_users(hostname, &self.groups);
                // A catch-all Ingress may list any name in `spec.tls`.
                changes.add_catch_all_users(&self.groups);
            }
            self.listeners = listeners;
        }
        self.is_current = true;
        for view in self.workers.values_mut().chain([&mut self.own]) {
            view.changes.add(&changes);
            // Every host without routes can fall through to the catch-all host.
            view.tally.has_omitting_changed |= hosts.contains("");
            if are_owners_new {
                view.gateway_routes.invalidate_selections();
            }
        }
        self.own.update(inputs, &self.shared, &self.groups, &self.ownership.guards);
    }

    /// Invalidates the Services that list an address which a pod has gained or lost.
    fn invalidate_pod_endpoints(&mut self, inputs: &RoutingInputs<'_>) {
        for (namespace, addresses) in take(&mut self.pod_addresses) {
            let is_changed = |address: Option<&str>| {
                let address = address.and_then(|it| it.parse::<IpAddr>().ok());
                address.is_some_and(|it| addresses.contains(&it.to_canonical()))
            };
            for slice in inputs.cache.endpoint_slices().in_namespace(&namespace) {
                if slice.endpoints.iter().any(|it| is_changed(it["addresses"][0].as_str()))
                    && let Some(service) = service_of(slice)
                {
                    self.invalidate(&service);
                }
            }
        }
    }

    /// Returns a worker's configuration. Call `update` first. `inputs` has the worker's addresses.
    pub fn update_worker(&mut self, node: &str, inputs: &RoutingInputs<'_>) -> ConfigSnapshot {
        let view = self.workers.entry(node.to_owned()).or_default();
        view.update(inputs, &self.shared, &self.groups, &self.ownership.guards);
        // This host's view reports the problems and finds the referenced objects.
        view.tally.touched.clear();
        view.tally.problems.take_new();
        view.config.clone()
    }

    pub fn retain_workers(&mut self, is_kept: &dyn Fn(&str) -> bool) {
        self.workers.retain(|node, _| is_kept(node));
    }

    /// Translates the Gateway API's objects again, for their status under other inputs. Call `update` first.
    pub fn translate_gateways(&self, inputs: &RoutingInputs<'_>) -> Routing {
        let mut routing = Routing::new(&self.shared);
        gateways::build(inputs, &mut routing, &mut self.own.gateway_routes.clone());
        // The rest would keep the `Tenancy` from being updated in place.
        let Routing { statuses, dedicated_gateways, problems, .. } = routing;
        Routing { statuses, dedicated_gateways, problems, ..Routing::default() }
    }

    pub fn config(&self) -> &ConfigSnapshot {
        &self.own.config
    }

    /// The statuses and the requested addresses of the Gateway API's objects.
    pub fn gateways(&self) -> &Routing {
        &self.own.gateway_status
    }

    pub fn tenancy(&self) -> &Tenancy {
        &self.shared.tenancy
    }

    pub fn full_record_warnings(&self) -> &[ObjectEvent] {
        &self.ownership.full_record_warnings
    }

    /// Returns a message for `kactor status` for each invalid setting.
    pub fn invalid_settings(&self) -> impl Iterator<Item = String> + '_ {
        let problems = self.shared.settings.problems.iter();
        problems
            .map(|it| format!("correct the ConfigMap kube-system/ingress-settings: {}", it.message))
    }

    /// Returns whether the owners of hosts or their records may have changed since the last call.
    pub fn take_ownership_change(&mut self) -> bool {
        take(&mut self.ownership.has_changed)
    }

    /// The Ingresses and Gateways that belong to this controller. If there are none, no listener is opened.
    pub fn served(&self) -> &BTreeSet<Key> {
        &self.own.tally.served
    }

    pub fn depends_on(&self, key: &Key) -> bool {
        self.own.tally.dependencies.contains_key(key)
    }

    pub fn dependencies(&self) -> impl Iterator<Item = &Key> {
        self.own.tally.dependencies.keys()
    }

    /// Returns the objects and dependencies of everything that was rebuilt or removed since the last call.
    pub fn take_touched(&mut self) -> BTreeSet<Key> {
        take(&mut self.own.tally.touched)
    }

    /// Returns the problems that exist now and did not at the last call.
    pub fn take_new_problems(&mut self) -> Vec<ObjectEvent> {
        self.own.tally.problems.take_new()
    }

    pub fn has_problem(&self, problem: &ObjectEvent) -> bool {
        self.own.tally.problems.contains(problem)
    }

    pub fn n_problems(&self) -> usize {
        self.own.tally.problems.count()
    }

    /// How many times an Ingress has been translated for this host.
    pub fn n_translated(&self) -> usize {
        self.own.n_translated
    }
}

#[cfg(test)]
mod tests;
