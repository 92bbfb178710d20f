//! Decides which UDP conntrack entries are stale after an endpoint change.
//!
//! UDP has no connection teardown, so the kernel keeps sending a client's packets to the endpoint chosen for the first
//! packet for as long as the client keeps sending.
//!
//! No IO: `entry` encodes and decodes entries, and `kernel` dumps and deletes them. As in kube-proxy
//! (pkg/proxy/conntrack), an entry stays while its endpoint is serving, regardless of the current policies. Unlike
//! kube-proxy, entries are also deleted when the last endpoint goes away, so that clients get "connection refused".
//! Only frontends (Service or host addresses with a port) that lost an endpoint or gained their first one are checked.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use crate::cidr::Cidr;
use crate::conntrack::entry::ConntrackEntry;
use crate::ipam::DEFAULT_NODE_PORTS;

pub mod entry;
pub mod kernel;

/// A destination address (`None` for every host address) and port.
type UdpFrontend = (Option<IpAddr>, u16);

/// The serving endpoints of each UDP frontend. The frontends of a Service port share one set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UdpFrontends(BTreeMap<UdpFrontend, Arc<BTreeSet<SocketAddr>>>);

impl UdpFrontends {
    pub(crate) fn insert(&mut self, frontend: UdpFrontend, serving: Arc<BTreeSet<SocketAddr>>) {
        self.0.insert(frontend, serving);
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        self.0.extend(other.0.iter().map(|(frontend, it)| (*frontend, it.clone())));
    }

    /// Records the change from `before` to `after` in `self`, which holds the frontends that still need conntrack
    /// cleanup.
    pub fn record_change(&mut self, before: &Self, after: &Self) {
        // Delete all entries of a removed frontend: its pods' addresses may soon be reused.
        for (frontend, _) in
            before.0.iter().filter(|(key, it)| !it.is_empty() && !after.0.contains_key(key))
        {
            self.0.insert(*frontend, Arc::default());
        }
        for (frontend, serving) in after.0.iter().filter(|(key, it)| before.0.get(key) != Some(it))
        {
            self.0.entry(*frontend).and_modify(|it| it.clone_from(serving));
        }
        self.extend(&after.affected_since(before));
    }

    /// Returns the frontends that lost an endpoint or gained their first one. Only these can have stale entries.
    pub fn affected_since(&self, before: &Self) -> Self {
        let is_affected =
            |frontend: &UdpFrontend, after: &BTreeSet<SocketAddr>| match before.0.get(frontend) {
                Some(previous) if !previous.is_empty() => !previous.is_subset(after),
                _ => !after.is_empty(),
            };
        let affected = self.0.iter().filter(|(frontend, after)| is_affected(frontend, after));
        Self(affected.map(|(frontend, after)| (*frontend, after.clone())).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the entry targets one of these frontends but none of its serving endpoints. `host_addresses`
    /// excludes loopback.
    pub fn is_stale(&self, entry: &ConntrackEntry, host_addresses: &BTreeSet<IpAddr>) -> bool {
        let (address, port) = (entry.original_destination.ip(), entry.original_destination.port());
        let is_served = host_addresses.contains(&address)
            || (address == Ipv4Addr::LOCALHOST && DEFAULT_NODE_PORTS.contains(&port));
        let wildcard = || self.0.get(&(None, port)).filter(|_| is_served);
        let serving = self.0.get(&(Some(address), port)).or_else(wildcard);
        serving.is_some_and(|it| !it.contains(&entry.reply_source))
    }
}

/// Returns whether the flow goes to a pod on another node and has a source address outside `pod_cidr`. Such a flow
/// cannot use the encrypted tunnel, so a host with encryption enabled drops its packets.
pub(crate) fn needs_unencrypted_route(
    entry: &ConntrackEntry,
    pod_cidr: Cidr,
    cluster_cidrs: &[Cidr],
) -> bool {
    let destination = entry.reply_source.ip();
    cluster_cidrs.iter().any(|it| it.contains(destination))
        && !pod_cidr.contains(destination)
        && !pod_cidr.contains(entry.reply_destination)
}

#[cfg(test)]
mod tests;
