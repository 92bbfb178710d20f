//! Limits the number and size of the proxy routes generated from Ingresses and Gateway API routes: per object, per
//! namespace and for the whole cluster.
//!
//! Every route holds its own copy of its policies, so a few small objects could otherwise fill the memory.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::route_table::Route;

const OBJECT_MAX: RouteCost = RouteCost { routes: 5_000, bytes: 32 << 20 };
/// Less than half of `CLUSTER_MAX`, so that one namespace cannot displace the others.
const NAMESPACE_MAX: RouteCost = RouteCost { routes: 20_000, bytes: 40 << 20 };
const CLUSTER_MAX: RouteCost = RouteCost { routes: 50_000, bytes: 100 << 20 };

#[derive(Debug, thiserror::Error)]
pub(crate) enum LimitExceeded {
    #[error("{subject} more than {limit} routes (hosts times paths times ports)")]
    Routes { subject: &'static str, limit: usize },
    #[error(
        "{subject} more than {limit} MiB of route table memory for paths, passwords and certificates"
    )]
    Bytes { subject: &'static str, limit: usize },
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RouteCost {
    routes: usize,
    bytes: usize,
}

impl RouteCost {
    pub fn of_bytes(bytes: usize) -> Self {
        Self { routes: 0, bytes }
    }

    pub fn add_routes(&mut self, count: usize, bytes_each: usize) {
        *self = self.plus(Self { routes: count, bytes: count.saturating_mul(bytes_each) });
    }

    pub fn add_bytes(&mut self, bytes: usize) {
        *self = self.plus(Self::of_bytes(bytes));
    }

    /// Checks the limit for one object.
    pub fn check(self) -> Result<(), LimitExceeded> {
        self.check_against(OBJECT_MAX, "it needs")
    }

    fn plus(self, other: Self) -> Self {
        Self {
            routes: self.routes.saturating_add(other.routes),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    fn check_against(self, max: Self, subject: &'static str) -> Result<(), LimitExceeded> {
        if self.routes > max.routes {
            return Err(LimitExceeded::Routes { subject, limit: max.routes });
        }
        if self.bytes > max.bytes {
            return Err(LimitExceeded::Bytes { subject, limit: max.bytes >> 20 });
        }
        Ok(())
    }
}

/// The combined usage of all objects of one API. Ingresses and the Gateway API each have their own, so that neither
/// displaces the other. Objects are added from the oldest to the newest.
#[derive(Debug, Default)]
pub(crate) struct RouteTotals {
    cluster: RouteCost,
    namespaces: BTreeMap<String, RouteCost>,
}

impl RouteTotals {
    /// A cost that does not fit is not added.
    pub fn try_add(&mut self, namespace: &str, cost: RouteCost) -> Result<(), LimitExceeded> {
        let used = self.namespaces.entry(namespace.to_owned()).or_default();
        used.plus(cost).check_against(NAMESPACE_MAX, "its namespace would need")?;
        self.cluster.plus(cost).check_against(CLUSTER_MAX, "the cluster would need")?;
        (*used, self.cluster) = (used.plus(cost), self.cluster.plus(cost));
        Ok(())
    }
}

pub(crate) fn encoded_bytes<T: Serialize>(value: &T) -> usize {
    serde_json::to_vec(value).map_or(0, |it| it.len())
}

/// Returns the route's size without its endpoints, so that scaling a Service cannot push a route over a limit.
pub(crate) fn route_bytes(route: &Route) -> usize {
    let auth = route.policies.external_auth.iter().filter_map(|it| it.service.as_ref());
    let backends = route.backends.iter().chain(route.mirrors.iter().map(|it| &it.backend));
    let backends = backends.chain(route.policies.error_pages.iter().map(|it| &it.backend));
    let endpoints: usize = backends.chain(auth).map(|it| encoded_bytes(&it.endpoints)).sum();
    encoded_bytes(route).saturating_sub(endpoints) + route.policies.snippet_pattern_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_are_limited_for_each_namespace_and_for_the_cluster() {
        let mut totals = RouteTotals::default();
        for (namespace, routes, bytes, expected) in [
            ("a", 20_000, 0, ""),
            ("a", 1, 0, "its namespace would need more than 20000 routes"),
            ("b", 20_000, 40 << 20, ""),
            ("b", 0, 1, "its namespace would need more than 40 MiB"),
            ("c", 10_001, 0, "the cluster would need more than 50000 routes"),
            ("c", 10_000, 40 << 20, ""),
            ("d", 0, 21 << 20, "the cluster would need more than 100 MiB"),
        ] {
            let error = totals.try_add(namespace, RouteCost { routes, bytes }).err();
            let message = error.map(|it| it.to_string()).unwrap_or_default();
            assert_eq!(message.is_empty(), expected.is_empty(), "{namespace}: {message}");
            assert!(message.starts_with(expected), "{namespace}: {message}");
        }
    }
}
