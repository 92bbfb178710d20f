//! Compiles the routes and certificates of one address, reusing everything that the previous version has too.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use kactor_protocol::ErrorChain;

use super::{
    ActivePassthrough, ActiveRoute, CompiledRoute, CompiledSet, Compiler, RouteSet, TlsServer,
};
use crate::config::snapshot::{ItemSet, SharedCertificate, SharedRoute};
use crate::config::update::{Edit, edits};
use crate::proxy::balancer::RoundRobinCounter;
use crate::proxy::rotation::RotationState;
use crate::route_table::{HostGroup, HostMap, KeyPair, PassthroughRoute, RouteTable};
use crate::tls::ServerCertificate;

impl CompiledSet {
    pub fn empty(server: TlsServer) -> Self {
        let table = RouteTable::new(Vec::new());
        let set = Arc::new(RouteSet { table, passthrough: Arc::default(), server });
        Self { items: ItemSet::default(), routes: Vec::new(), certificates: Vec::new(), set }
    }
}

fn host_of(route: &SharedRoute) -> HostGroup<'_> {
    HostGroup::of(&route.1.host)
}

fn hash_of(host: HostGroup<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    host.hash(&mut hasher);
    hasher.finish()
}

impl Compiler {
    pub(super) fn compile_set(&mut self, mut old: CompiledSet, items: &ItemSet) -> CompiledSet {
        let has_old_settings =
            old.routes.first().is_some_and(|it| !Arc::ptr_eq(&it.active.config, &self.global));
        if !has_old_settings && old.items == *items {
            // Equal items can be other allocations, and the next version will share those.
            old.items.clone_from(items);
            return old;
        }
        let mut table = old.set.table.clone();
        if has_old_settings {
            (table, old.items.routes) = (RouteTable::new(Vec::new()), Arc::default());
        }
        let server = old.set.server.clone();
        let routes = self.compile_routes(&mut old, &items.routes, &mut table);
        let certificates = self.compile_certificates(&old, &items.certificates);
        let passthrough = match old.items.passthrough == items.passthrough {
            true => old.set.passthrough.clone(),
            false => Arc::new(self.compile_passthrough(&items.passthrough)),
        };
        let set = Arc::new(RouteSet { table, passthrough, server });
        CompiledSet { items: items.clone(), routes, certificates, set }
    }

    /// Compiles the new routes, and replaces the hosts in `table` whose routes have changed.
    fn compile_routes(
        &mut self,
        old: &mut CompiledSet,
        items: &[SharedRoute],
        table: &mut RouteTable<Arc<ActiveRoute>>,
    ) -> Vec<CompiledRoute> {
        // They are moved, because a copy would touch the reference count of every route.
        let mut unused: Vec<_> = std::mem::take(&mut old.routes).into_iter().map(Some).collect();
        let old_items = &old.items.routes;
        let mut compile = |item: &SharedRoute| CompiledRoute {
            host_hash: hash_of(host_of(item)),
            active: Arc::new(self.compile_route(item.1.clone(), &old.set.server)),
        };
        let mut routes = Vec::with_capacity(items.len());
        let (mut hosts, mut kept_end) = (BTreeSet::new(), 0);
        for edit in edits(old_items, items) {
            match edit {
                Edit::Keep(range) => {
                    // The order decides between routes of equal rank.
                    if range.start < kept_end {
                        hosts.extend(old_items[range.clone()].iter().map(host_of));
                    }
                    kept_end = kept_end.max(range.end);
                    // Equal routes can share an item, which is then kept more than once.
                    routes
                        .extend(range.map(|it| {
                            unused[it].take().unwrap_or_else(|| compile(&old_items[it]))
                        }));
                }
                Edit::Add(item) => {
                    hosts.insert(host_of(&items[routes.len()]));
                    routes.push(compile(&item));
                }
            }
        }
        let removed = old_items.iter().zip(&unused).filter(|it| it.1.is_some());
        hosts.extend(removed.map(|it| host_of(it.0)));
        let hashes: BTreeSet<u64> = hosts.iter().copied().map(hash_of).collect();
        let changed = items
            .iter()
            .zip(&routes)
            .filter(|it| hashes.contains(&it.1.host_hash) && hosts.contains(&host_of(it.0)));
        let changed = changed.map(|(item, it)| (item.0, it.active.clone()));
        table.replace_hosts(&hosts, changed.collect());
        routes
    }

    /// The certificates take effect immediately, because their resolver is shared.
    fn compile_certificates(
        &mut self,
        old: &CompiledSet,
        items: &[SharedCertificate],
    ) -> Vec<Option<Arc<ServerCertificate>>> {
        let parse = |it: &KeyPair| {
            ServerCertificate::from_pem(it.chain.as_bytes(), it.key.as_bytes()).map(Arc::new)
        };
        let mut certificates = Vec::with_capacity(items.len());
        for edit in edits(&old.items.certificates, items) {
            match edit {
                Edit::Keep(range) => certificates.extend_from_slice(&old.certificates[range]),
                Edit::Add(item) => {
                    let parsed = self.certificates.try_get(&item.1, parse).inspect_err(|error| {
                        tracing::warn!(host = ?item.0, error = %ErrorChain(error), "ignoring an invalid ingress certificate");
                    });
                    certificates.push(parsed.ok());
                }
            }
        }
        if old.items.certificates != items {
            let by_host = items.iter().zip(&certificates);
            let by_host =
                by_host.filter_map(|(item, it)| Some((item.0.clone(), it.as_deref()?.clone())));
            old.set.server.resolver.set(by_host.collect());
        }
        certificates
    }

    fn compile_passthrough(
        &self,
        items: &[Arc<PassthroughRoute>],
    ) -> HostMap<Arc<ActivePassthrough>> {
        let counter = || RoundRobinCounter::starting_at(self.seed);
        let (mut passthrough, mut routes) = (HostMap::default(), items.to_vec());
        routes.sort_by_key(|it| it.created);
        for route in routes {
            let rotations =
                route.backends.iter().map(|_| RotationState::starting_at(self.seed)).collect();
            let host = route.host.clone();
            let active = ActivePassthrough { route, counter: counter(), rotations };
            passthrough.push(&host, Arc::new(active));
        }
        passthrough
    }
}
