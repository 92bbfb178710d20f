//! Encodes the difference between two `Ruleset`s: only the changed chains, sets and elements of Services.
//!
//! The initial load is the difference from a table without Services, so both share one code path. References to a chain
//! are removed before the chain is deleted, and added after it is created.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::service_chain::{affinity_set_names, endpoint_map};
use super::{
    CompareOp, ELEMENTS_PER_MESSAGE, ElementValue, HAIRPIN_PODS_SET, HOST_PORT_MAP,
    LOCALHOST_PORTS_SET, NO_ENDPOINTS_SET, NODE_PORT_MAP, NftVerdict, PacketField,
    SERVICE_ADDRESS_MAP, SOURCE_RANGES_MAP, TableWriter, address_tuple_key, hairpin_key,
    match_address, padded, write_data,
};
use crate::cidr::Cidr;
use crate::ipam::Protocol;
use crate::names::address_in_name;
use crate::ruleset::{Ruleset, ServiceChain};

const DELETE_CHAIN: u16 = 5;
const DELETE_RULE: u16 = 8;
const DELETE_SET: u16 = 11;
const DELETE_ELEMENTS: u16 = 14;

/// The contents of a chain.
#[derive(PartialEq)]
enum ChainBody<'a> {
    Service(&'a ServiceChain),
    /// The source ranges allowed to reach a load balancer address.
    SourceRanges(&'a [Cidr]),
}

type SetElements = BTreeMap<Vec<u8>, ElementValue>;

impl TableWriter<'_> {
    /// Updates a table that holds `before` (or no Services) and `affinity_sets` to `after`.
    pub(super) fn write_diff(
        &mut self,
        before: Option<&Ruleset>,
        affinity_sets: &BTreeSet<String>,
        after: &Ruleset,
    ) {
        let (old_elements, new_elements) =
            (before.map(elements).unwrap_or_default(), elements(after));
        for (set, old_elements) in &old_elements {
            let removed = old_elements
                .iter()
                .filter(|(key, value)| new_elements[set].get(*key) != Some(*value));
            self.delete_elements(set, &removed.map(|it| it.0).collect::<Vec<_>>());
        }
        let (old, new) = (before.map(chains).unwrap_or_default(), chains(after));
        for (chain, body) in old.iter().filter(|(chain, it)| new.get(*chain) != Some(*it)) {
            self.flush(chain);
            if let ChainBody::Service(service) = body
                && let Some(map) = endpoint_map(chain, service)
            {
                self.delete_set(&map);
            }
        }
        let desired_sets = affinity_set_names(after);
        affinity_sets.difference(&desired_sets).for_each(|it| self.delete_set(it));
        desired_sets.difference(affinity_sets).for_each(|it| self.add_affinity_set(it));
        new.keys().filter(|it| !old.contains_key(*it)).for_each(|it| self.chain(it, None));
        for (chain, body) in new.iter().filter(|(chain, it)| old.get(*chain) != Some(*it)) {
            match body {
                ChainBody::Service(service) => self.service(chain, service, after.pod_cidr),
                ChainBody::SourceRanges(ranges) => self.write_source_range_rules(chain, ranges),
            }
        }
        old.keys().filter(|it| !new.contains_key(*it)).for_each(|it| self.delete_chain(it));
        for (set, new_elements) in new_elements {
            let old_value = |key: &Vec<u8>| old_elements.get(set)?.get(key);
            let added =
                new_elements.into_iter().filter(|(key, value)| old_value(key) != Some(value));
            self.add_elements(set, &added.collect::<Vec<_>>());
        }
    }

    /// Deletes everything in the table except the sets in `keep`.
    pub(super) fn clear(&mut self, existing: &TableContents, keep: &BTreeSet<String>) {
        let table = self.table_name;
        self.batch.message(DELETE_RULE, 0, format!("flush table {table}"), |it| it.text(1, table));
        for set in existing.sets.difference(keep) {
            // Flush first: kernels before 6.4 release the chains referenced by a deleted map only when the transaction
            // ends.
            self.batch.message(DELETE_ELEMENTS, 0, format!("flush set {set}"), |it| {
                it.text(1, table);
                it.text(2, set);
            });
            self.delete_set(set);
        }
        existing.chains.iter().for_each(|it| self.delete_chain(it));
    }

    pub(super) fn flush(&mut self, chain: &str) {
        self.delete(DELETE_RULE, (2, chain), "the rules of chain");
    }

    fn delete_chain(&mut self, chain: &str) {
        self.delete(DELETE_CHAIN, (3, chain), "chain");
    }

    pub(super) fn delete_set(&mut self, set: &str) {
        self.delete(DELETE_SET, (2, set), "set");
    }

    fn delete(&mut self, kind: u16, (attribute, name): (u16, &str), description: &str) {
        let table = self.table_name;
        self.batch.message(kind, 0, format!("delete {description} {name}"), |it| {
            it.text(1, table);
            it.text(attribute, name);
        });
    }

    fn delete_elements(&mut self, set: &str, keys: &[&Vec<u8>]) {
        let table = self.table_name;
        for chunk in keys.chunks(ELEMENTS_PER_MESSAGE) {
            self.batch.message(DELETE_ELEMENTS, 0, format!("delete elements of set {set}"), |it| {
                it.text(1, table);
                it.text(2, set);
                it.nested(3, |it| {
                    chunk.iter().for_each(|key| it.nested(1, |it| write_data(it, 1, key)))
                });
            });
        }
    }

    /// Accepts the given source ranges and drops everything else.
    fn write_source_range_rules(&mut self, chain: &str, ranges: &[Cidr]) {
        for range in ranges {
            self.rule(chain, |it| {
                match_address(it, PacketField::Source, *range, CompareOp::Equal);
                it.verdict(NftVerdict::Accept);
            });
        }
        self.rule(chain, |it| {
            it.verdict(NftVerdict::Drop);
        });
    }
}

/// The names of a table's chains and sets in the kernel.
#[derive(Debug)]
pub struct TableContents {
    pub chains: BTreeSet<String>,
    pub sets: BTreeSet<String>,
}

fn chains(rules: &Ruleset) -> BTreeMap<String, ChainBody<'_>> {
    let services = rules.chains.iter().map(|(name, it)| (name.clone(), ChainBody::Service(it)));
    let sources = rules
        .source_ranges
        .iter()
        .map(|(frontend, it)| (sources_chain(frontend), ChainBody::SourceRanges(it)));
    services.chain(sources).collect()
}

fn sources_chain((address, protocol, port): &(IpAddr, Protocol, u16)) -> String {
    format!("sources-{}/{}/{port}", address_in_name(*address), protocol.name())
}

/// Returns the elements of the sets that all Services share.
fn elements(rules: &Ruleset) -> BTreeMap<&'static str, SetElements> {
    let goto = |(frontend, chain): (_, &String)| {
        (address_tuple_key(frontend), ElementValue::Verdict(chain.clone()))
    };
    let port_key = |(protocol, port): &(Protocol, u16)| {
        [padded(&[protocol.number()]), padded(&port.to_be_bytes())].concat()
    };
    let by_port = rules
        .node_ports
        .iter()
        .map(|(port, chain)| (port_key(port), ElementValue::Verdict(chain.clone())));
    let on_localhost = rules.localhost_ports().map(|it| (port_key(it), ElementValue::None));
    let source_ranges = rules.source_ranges.keys().map(|frontend| {
        (address_tuple_key(frontend), ElementValue::Verdict(sources_chain(frontend)))
    });
    let pods = rules.pods.iter().map(|it| (hairpin_key(*it), ElementValue::None));
    BTreeMap::from([
        (HOST_PORT_MAP, rules.host_ports.iter().map(goto).collect()),
        (SERVICE_ADDRESS_MAP, rules.addresses.iter().map(goto).collect()),
        (NODE_PORT_MAP, by_port.collect()),
        (SOURCE_RANGES_MAP, source_ranges.collect()),
        (
            NO_ENDPOINTS_SET,
            rules.rejected.iter().map(|it| (address_tuple_key(it), ElementValue::None)).collect(),
        ),
        (HAIRPIN_PODS_SET, pods.collect()),
        (LOCALHOST_PORTS_SET, on_localhost.collect()),
    ])
}
