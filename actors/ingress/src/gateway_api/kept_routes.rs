//! Keeps what was translated from each route, so that a change translates only the routes whose inputs differ.
//!
//! Gateways, grants, policies and the routes themselves are compared with the previous translation. The owner of
//! `KeptRoutes` reports the changes of everything else: Services, endpoints, the owners of hosts and namespace labels.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

use kactor_json::Value;
use kactor_protocol::store::Key;

use super::attachment::{self, Selection, TranslatedRoute};
use super::attachment_limit::AttachmentLimit;
use super::backend_tls::{BackendTlsPolicies, PolicyTargets};
use super::gateways::{Gateway, GatewayTerms};
use super::translation::{ApiObject, RouteKind, Translation};

#[derive(Clone, Default)]
pub(crate) struct KeptRoutes {
    routes: BTreeMap<Key, Arc<TranslatedRoute>>,
    gateways: Vec<GatewayTerms>,
    grants: BTreeMap<Key, Value>,
    policies: PolicyTargets,
    /// The namespaces that have both HTTPRoutes and GRPCRoutes. Only there can one route keep another off a listener.
    mixed_namespaces: BTreeSet<String>,
    /// The routes that depend on a Service, Gateway or grant which has changed since.
    outdated: BTreeSet<Key>,
    is_outdated: bool,
    are_selections_outdated: bool,
    /// How many times a route has been translated.
    pub n_translated: usize,
}

impl KeptRoutes {
    pub fn invalidate_all(&mut self) {
        self.is_outdated = true;
    }

    /// Records that the owners of hosts or the labels of namespaces may have changed.
    pub fn invalidate_selections(&mut self) {
        self.are_selections_outdated = true;
    }

    pub fn invalidate_services(&mut self, is_changed: &dyn Fn(&Key) -> bool) {
        let users = self.routes.iter().filter(|it| it.1.looked_up.iter().any(is_changed));
        self.outdated.extend(users.map(|it| it.0.clone()));
    }

    /// Returns each route with its hosts and their listeners, as of the last translation.
    pub fn attachments(&self) -> impl Iterator<Item = (&Key, Vec<(String, Value)>)> {
        self.routes.iter().map(|(key, it)| (key, it.attachments(&self.gateways)))
    }

    fn compare(
        &mut self,
        translation: &Translation<'_>,
        gateways: &[Gateway<'_>],
        policies: &BackendTlsPolicies<'_>,
    ) {
        let gateways: Vec<_> = gateways.iter().map(Gateway::terms).collect();
        let grants = translation.inputs.list("referencegrants").iter();
        let grants: BTreeMap<_, _> =
            grants.map(|it| (it.key.clone(), it.value["spec"].clone())).collect();
        if gateways != self.gateways || grants != self.grants {
            let positions = 0..self.gateways.len();
            let changed: BTreeSet<usize> =
                positions.filter(|it| gateways.get(*it) != self.gateways.get(*it)).collect();
            let keys = grants.keys().chain(self.grants.keys());
            let granting = keys.filter(|it| grants.get(*it) != self.grants.get(*it));
            let granting: BTreeSet<&str> = granting.map(Key::namespace).collect();
            let users = self
                .routes
                .iter()
                .filter(|it| it.1.is_attached_to(&changed) || it.1.may_need_grant(&granting));
            self.outdated.extend(users.map(|it| it.0.clone()));
            // A route may now match a listener to which it was not attached.
            self.are_selections_outdated |= gateways != self.gateways;
        }
        (self.gateways, self.grants) = (gateways, grants);
        let (old, new) = (take(&mut self.policies), policies.targets());
        let changed = old.keys().chain(new.keys()).filter(|it| old.get(*it) != new.get(*it));
        let changed: BTreeSet<&Key> = changed.map(|it| &it.0).collect();
        self.invalidate_services(&|it| changed.contains(it));
        self.policies = new;
    }

    /// Attaches all routes, from the oldest to the newest.
    pub(super) fn attach<'a>(
        &mut self,
        translation: &mut Translation<'a>,
        gateways: &mut [Gateway<'a>],
        policies: &mut BackendTlsPolicies<'a>,
    ) {
        self.compare(translation, gateways, policies);
        let inputs = translation.inputs;
        let namespaces = |kind: RouteKind| -> BTreeSet<&str> {
            inputs.list(kind.resource()).iter().map(|it| it.key.namespace()).collect()
        };
        let mixed = &namespaces(RouteKind::Http) & &namespaces(RouteKind::Grpc);
        let parents = attachment::index_parents(gateways);
        let mut routes = Vec::new();
        for kind in RouteKind::ALL {
            routes.extend(inputs.list(kind.resource()).iter().map(|it| (kind, it)));
        }
        // The older route wins a conflict with a route of another kind.
        routes.sort_by_key(|&(_, it)| (it.created, it.key.namespace(), it.key.name()));
        let (mut previous, mut limit) = (take(&mut self.routes), AttachmentLimit::default());
        for (kind, route) in routes {
            let (old, is_mixed) =
                (previous.remove(&route.key), mixed.contains(route.key.namespace()));
            let translated = inputs.quarantine.run(&route.key, route.value, || {
                let is_admitted = attachment::admits(&mut limit, route, &parents);
                let select =
                    || attachment::select(inputs, (kind, route, is_admitted), (gateways, &parents));
                let kept = old.as_ref().filter(|it| it.selection.is_admitted == is_admitted);
                let found = self.find(translation, (route, is_mixed), kept, &select);
                let translated = found.unwrap_or_else(|selection| {
                    self.n_translated += 1;
                    let (route, context) = ((kind, route), (&*gateways, &*policies));
                    let mut new = attachment::translate(translation, route, selection, context);
                    old.iter().for_each(|it| new.share_with(it));
                    Arc::new(new)
                });
                translated.apply(translation, (kind, route, is_mixed), gateways, policies);
                translated
            });
            self.routes.insert(route.key.clone(), translated);
        }
        self.mixed_namespaces = mixed.into_iter().map(str::to_owned).collect();
        self.outdated.clear();
        (self.is_outdated, self.are_selections_outdated) = (false, false);
    }

    /// Returns `old` if it is still valid, and adds it to the limits. Otherwise returns the route's current selection.
    fn find(
        &self,
        translation: &mut Translation<'_>,
        (route, is_mixed): (&ApiObject<'_>, bool),
        old: Option<&Arc<TranslatedRoute>>,
        select: &dyn Fn() -> Selection,
    ) -> Result<Arc<TranslatedRoute>, Selection> {
        let is_outdated = self.is_outdated || self.outdated.contains(&route.key);
        let old = old.filter(|it| !is_outdated && it.is_of(translation.inputs, route));
        let old = old.ok_or_else(select)?;
        let namespace = route.key.namespace();
        if self.are_selections_outdated || is_mixed || self.mixed_namespaces.contains(namespace) {
            let selection = select();
            if selection != old.selection {
                return Err(selection);
            }
        }
        match old.repeat_demands(&mut translation.totals, namespace) {
            true => Ok(old.clone()),
            false => Err(old.selection.clone()),
        }
    }
}
