//! What differs between two `Ruleset`s as messages: the chains, sets and elements of services, and no others.
//!
//! The first load is the difference to a table without services, so there is one way for both. Order: what leads to a
//! chain goes before the chain does, and comes after it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::balance::{client_sets, endpoint_map};
use super::{
    BY_ADDRESS, BY_HOST_PORT, BY_NODE_PORT, Compare, Data, ELEMENTS_PER_MESSAGE, Field, GUARDED,
    PODS, REFUSED, Table, Verdict, address_in, data, padded, socket_key, twice,
};
use crate::cidr::Cidr;
use crate::ipam::Protocol;
use crate::ruleset::{Balance, Ruleset};

const DELETE_CHAIN: u16 = 5;
const DELETE_RULE: u16 = 8;
const DELETE_SET: u16 = 11;
const DELETE_ELEMENTS: u16 = 14;

/// What a chain is made of.
#[derive(PartialEq)]
enum Body<'a> {
    Balance(&'a Balance),
    /// The networks that may use a guarded address.
    Sources(&'a [Cidr]),
}

type Elements = BTreeMap<Vec<u8>, Data>;

impl Table<'_> {
    /// The table says `before`, or nothing of services, and has these sets of clients; afterwards it says `after`.
    pub(super) fn difference(
        &mut self,
        before: Option<&Ruleset>,
        clients: &BTreeSet<String>,
        after: &Ruleset,
    ) {
        let (had, has) = (before.map(elements).unwrap_or_default(), elements(after));
        for (set, had) in &had {
            let gone = had.iter().filter(|(key, value)| has[set].get(*key) != Some(*value));
            self.delete_elements(set, &gone.map(|it| it.0).collect::<Vec<_>>());
        }
        let (old, new) = (before.map(chains).unwrap_or_default(), chains(after));
        for (chain, body) in old.iter().filter(|(chain, it)| new.get(*chain) != Some(*it)) {
            self.flush(chain);
            if let Body::Balance(balance) = body
                && let Some(map) = endpoint_map(chain, balance)
            {
                self.delete_set(&map);
            }
        }
        let wanted = client_sets(after);
        clients.difference(&wanted).for_each(|it| self.delete_set(it));
        wanted.difference(clients).for_each(|it| self.client_set(it));
        new.keys().filter(|it| !old.contains_key(*it)).for_each(|it| self.chain(it, None));
        for (chain, body) in new.iter().filter(|(chain, it)| old.get(*chain) != Some(*it)) {
            match body {
                Body::Balance(balance) => self.balance(chain, balance, after.pod_cidr),
                Body::Sources(ranges) => self.sources(chain, ranges),
            }
        }
        old.keys().filter(|it| !new.contains_key(*it)).for_each(|it| self.delete_chain(it));
        for (set, has) in has {
            let had = |key: &Vec<u8>| had.get(set)?.get(key);
            let come = has.into_iter().filter(|(key, value)| had(key) != Some(value));
            self.add_elements(set, &come.collect::<Vec<_>>());
        }
    }

    /// Empties the table of all but these sets of clients.
    pub(super) fn clear(&mut self, standing: &Standing, but: &BTreeSet<String>) {
        let table = self.name;
        self.batch.message(DELETE_RULE, 0, format!("flush table {table}"), |it| it.text(1, table));
        for set in standing.sets.difference(but) {
            // Kernels before 6.4 let go of the chains that a deleted map names only when the transaction is over.
            self.batch.message(DELETE_ELEMENTS, 0, format!("flush set {set}"), |it| {
                it.text(1, table);
                it.text(2, set);
            });
            self.delete_set(set);
        }
        standing.chains.iter().for_each(|it| self.delete_chain(it));
    }

    pub(super) fn flush(&mut self, chain: &str) {
        self.delete(DELETE_RULE, (2, chain), "the rules of chain");
    }

    fn delete_chain(&mut self, chain: &str) {
        self.delete(DELETE_CHAIN, (3, chain), "chain");
    }

    fn delete_set(&mut self, set: &str) {
        self.delete(DELETE_SET, (2, set), "set");
    }

    fn delete(&mut self, kind: u16, (attribute, name): (u16, &str), what: &str) {
        let table = self.name;
        self.batch.message(kind, 0, format!("delete {what} {name}"), |it| {
            it.text(1, table);
            it.text(attribute, name);
        });
    }

    fn delete_elements(&mut self, set: &str, keys: &[&Vec<u8>]) {
        let table = self.name;
        for part in keys.chunks(ELEMENTS_PER_MESSAGE) {
            self.batch.message(DELETE_ELEMENTS, 0, format!("delete elements of set {set}"), |it| {
                it.text(1, table);
                it.text(2, set);
                it.nested(3, |it| part.iter().for_each(|key| it.nested(1, |it| data(it, 1, key))));
            });
        }
    }

    /// The networks that may use an address, then the end.
    fn sources(&mut self, chain: &str, ranges: &[Cidr]) {
        for range in ranges {
            self.rule(chain, |it| {
                address_in(it, Field::Source, *range, Compare::Equal);
                it.verdict(Verdict::Accept);
            });
        }
        self.rule(chain, |it| {
            it.verdict(Verdict::Drop);
        });
    }
}

/// The names of what a table has in the kernel.
#[derive(Debug)]
pub struct Standing {
    pub chains: BTreeSet<String>,
    pub sets: BTreeSet<String>,
}

fn chains(rules: &Ruleset) -> BTreeMap<String, Body<'_>> {
    let balances = rules.chains.iter().map(|(name, it)| (name.clone(), Body::Balance(it)));
    let sources = rules.guarded.iter().map(|(at, it)| (sources_chain(at), Body::Sources(it)));
    balances.chain(sources).collect()
}

fn sources_chain((address, protocol, port): &(IpAddr, Protocol, u16)) -> String {
    format!("sources-{address}/{}/{port}", protocol.name())
}

/// Of the sets that all services share.
fn elements(rules: &Ruleset) -> BTreeMap<&'static str, Elements> {
    let goto = |(at, chain): (_, &String)| (socket_key(at), Data::Verdict(chain.clone()));
    let by_port = rules.node_ports.iter().map(|((protocol, port), chain)| {
        let key = [padded(&[protocol.number()]), padded(&port.to_be_bytes())];
        (key.concat(), Data::Verdict(chain.clone()))
    });
    let guarded = rules.guarded.keys().map(|at| (socket_key(at), Data::Verdict(sources_chain(at))));
    let pods = rules.pods.iter().map(|it| (twice(*it), Data::None));
    BTreeMap::from([
        (BY_HOST_PORT, rules.host_ports.iter().map(goto).collect()),
        (BY_ADDRESS, rules.addresses.iter().map(goto).collect()),
        (BY_NODE_PORT, by_port.collect()),
        (GUARDED, guarded.collect()),
        (REFUSED, rules.refused.iter().map(|it| (socket_key(it), Data::None)).collect()),
        (PODS, pods.collect()),
    ])
}
