//! UDP has no end of a connection: the kernel keeps sending a client's packets to the endpoint that the first one met,
//! as long as they keep coming. Here is decided which of its entries go with their endpoints.
//!
//! Pure; `entry` reads and writes the entries, `kernel` dumps and deletes. As kube-proxy (pkg/proxy/conntrack) does, an
//! entry stays while its endpoint serves, whatever policies say now; unlike it, the last endpoint takes its entries
//! along as well, so that clients hear "refused", and only what an endpoint's going or a first one's coming may have
//! made stale is looked for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::cidr::Cidr;
use crate::conntrack::entry::Entry;
use crate::ruleset::{self, Site};
use crate::view::View;

pub mod entry;
pub mod kernel;

/// Where clients send to: one address or each of the host's, and a port.
type Front = (Option<IpAddr>, u16);

/// Who serves UDP, by where clients send to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fronts(BTreeMap<Front, BTreeSet<SocketAddr>>);

impl Fronts {
    /// Of all services and of the node's own pods.
    pub fn of(site: &Site, view: &View) -> Self {
        ruleset::plan(site, view).udp
    }

    pub(crate) fn insert(&mut self, front: Front, serving: BTreeSet<SocketAddr>) {
        self.0.insert(front, serving);
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        self.0.extend(other.0.iter().map(|(front, it)| (*front, it.clone())));
    }

    /// As those whose entries are still to be looked through: takes in a change of some fronts.
    pub fn note(&mut self, before: &Self, now: &Self) {
        // What is gone takes its entries along: its pods' addresses may soon be those of others.
        for (front, _) in
            before.0.iter().filter(|(at, it)| !it.is_empty() && !now.0.contains_key(at))
        {
            self.0.insert(*front, BTreeSet::new());
        }
        for (front, serving) in now.0.iter().filter(|(at, it)| before.0.get(at) != Some(it)) {
            self.0.entry(*front).and_modify(|it| it.clone_from(serving));
        }
        self.extend(&now.touched_since(before));
    }

    /// Those that lost an endpoint or got their first ones: entries of the others are as good as they were.
    pub fn touched_since(&self, before: &Self) -> Self {
        let is_touched = |front: &Front, now: &BTreeSet<SocketAddr>| match before.0.get(front) {
            Some(then) if !then.is_empty() => !then.is_subset(now),
            _ => !now.is_empty(),
        };
        let touched = self.0.iter().filter(|(front, now)| is_touched(front, now));
        Self(touched.map(|(front, now)| (*front, now.clone())).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if nobody who serves here answers the entry's client. `own` are the host's addresses without loopback's.
    pub fn is_stale_on(&self, entry: &Entry, own: &BTreeSet<IpAddr>) -> bool {
        let (address, port) = (entry.sent_to.ip(), entry.sent_to.port());
        let on_all = || self.0.get(&(None, port)).filter(|_| own.contains(&address));
        let serving = self.0.get(&(Some(address), port)).or_else(on_all);
        serving.is_some_and(|it| !it.contains(&entry.answered_by))
    }

    /// `is_stale_on` a host with these addresses of IPv4.
    pub fn is_stale(&self, entry: &Entry, own: &BTreeSet<Ipv4Addr>) -> bool {
        self.is_stale_on(entry, &own.iter().copied().map(IpAddr::V4).collect())
    }
}

/// True if it leads to a pod of another node under a source outside of `own`, which a host that encrypts does not believe.
pub(crate) fn is_of_clear_ways(entry: &Entry, own: Cidr, cluster: &[Cidr]) -> bool {
    let to = entry.answered_by.ip();
    cluster.iter().any(|it| it.contains(to)) && !own.contains(to) && !own.contains(entry.seen_as)
}

#[cfg(test)]
mod tests;
