//! The chain of one Service port: masquerading, endpoint selection and session affinity.
//!
//! The kernel finds chains by hash but sets by linear search, so one set per Service would make the initial load of a
//! large cluster quadratic. A Service with few endpoints therefore gets one rule per endpoint, and only one with many
//! gets a map.
//!
//! Session affinity works as in kube-proxy: each endpoint has a set of client addresses, whose entries are added by
//! packets and expire. The set is deleted with its endpoint, so clients do not move back to an endpoint that is added
//! again.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::localhost::HIDDEN_SOURCE;
use super::{
    CREATE, CompareOp, ElementValue, MetaKey, NEW_SET, NftVerdict, PacketField, REG1, RuleBuilder,
    SetType, TYPE_NUMBER, TYPE_PORT, TableWriter, concat_type, mark_for_masquerade, match_address,
    padded, reg32,
};
use crate::cache::SessionAffinity;
use crate::cidr::{Cidr, IpFamily, octets};
use crate::names::address_in_name;
use crate::ruleset::{Ruleset, ServiceChain, SourceNat};

/// Maximum number of endpoints for which each gets its own rule.
const INLINE_ENDPOINTS_MAX: usize = 16;
/// NFT_SET_TIMEOUT and NFT_SET_EVAL.
pub(super) const SET_IS_DYNAMIC: u32 = 0x10 | 0x20;

/// Returns the names of the session affinity sets that `rules` needs.
pub fn affinity_set_names(rules: &Ruleset) -> BTreeSet<String> {
    let chains = rules.chains.iter().filter(|(_, it)| it.affinity != SessionAffinity::None);
    chains
        .flat_map(|(chain, it)| {
            it.endpoints.iter().map(|endpoint| affinity_set_name(chain, endpoint))
        })
        .collect()
}

/// Returns the name of the chain's endpoint map, if it has enough endpoints to need one.
pub(super) fn endpoint_map(chain: &str, service: &ServiceChain) -> Option<String> {
    (service.endpoints.len() > INLINE_ENDPOINTS_MAX).then(|| format!("{chain}.endpoints"))
}

/// Returns the name of an endpoint's affinity set. It omits the chain's prefix, so that a client reaches the same
/// endpoint through every frontend of the Service port.
fn affinity_set_name(chain: &str, endpoint: &SocketAddr) -> String {
    let (_, port) = chain.split_once('-').unwrap_or(("", chain));
    format!("clients-{port}/{}/{}", address_in_name(endpoint.ip()), endpoint.port())
}

impl TableWriter<'_> {
    /// Creates an affinity set without a size, so the kernel grows it on demand up to 65,535 clients.
    pub(super) fn add_affinity_set(&mut self, set: &str) {
        let (table, id) = (self.table_name, self.n_sets);
        let (kind, len) = self.address_type();
        self.n_sets += 1;
        self.batch.message(NEW_SET, CREATE, format!("set {set}"), |it| {
            it.text(1, table);
            it.text(2, set);
            it.number(3, SET_IS_DYNAMIC);
            it.number(4, kind);
            it.number(5, len);
            it.number(10, id);
        });
    }

    /// Writes the rules that distribute connections over the endpoints. The chain must be empty and its affinity sets
    /// must exist.
    pub(super) fn service(&mut self, chain: &str, service: &ServiceChain, pod_cidr: Cidr) {
        if let Some(internal_chain) = &service.internal_chain {
            self.rule(chain, |it| {
                match_address(it, PacketField::Source, pod_cidr, CompareOp::Equal);
                it.verdict(NftVerdict::Goto(internal_chain));
            });
            self.rule(chain, |it| {
                // Masquerade local traffic, because replies to its source address may not return through this host.
                mark_for_masquerade(it.match_local_address(PacketField::Source, REG1))
                    .verdict(NftVerdict::Goto(internal_chain));
            });
            if pod_cidr.family() == IpFamily::V4 {
                self.rule(chain, |it| {
                    it.payload(PacketField::Source, REG1);
                    it.compare(REG1, CompareOp::Equal, &HIDDEN_SOURCE);
                    it.verdict(NftVerdict::Goto(internal_chain));
                });
            }
        }
        if service.endpoints.is_empty() {
            return self.rule(chain, |it| {
                it.verdict(NftVerdict::Drop);
            });
        }
        if service.source_nat == SourceNat::Masqueraded {
            self.rule(chain, |it| {
                match_address(it, PacketField::Source, pod_cidr, CompareOp::NotEqual);
                mark_for_masquerade(it);
            });
        }
        if let SessionAffinity::ClientIp { seconds } = service.affinity {
            self.write_affinity_rules(chain, service, seconds);
        }
        // With affinity, this is the fallback for clients that do not fit into full sets.
        match endpoint_map(chain, service) {
            Some(map) => self.pick_by_map(chain, service, &map),
            None => self.pick_by_rules(chain, service, |_, _| {}),
        }
    }

    /// Sends a known client to its previous endpoint and a new client to a random one, and records the choice.
    fn write_affinity_rules(&mut self, chain: &str, service: &ServiceChain, seconds: u32) {
        let record_client = |rule: &mut RuleBuilder<'_, '_>, endpoint: &SocketAddr| {
            rule.payload(PacketField::Source, REG1).update_set(
                &affinity_set_name(chain, endpoint),
                REG1,
                seconds,
            );
        };
        for endpoint in &service.endpoints {
            self.rule(chain, |it| {
                match_protocol(it, service);
                it.payload(PacketField::Source, REG1)
                    .in_set(&affinity_set_name(chain, endpoint), REG1);
                record_client(it, endpoint);
                dnat_to(it, endpoint);
            });
        }
        self.pick_by_rules(chain, service, record_client);
    }

    /// Picks an endpoint uniformly: the first of n with probability 1/n, the next with 1/(n-1), and so on.
    fn pick_by_rules(
        &mut self,
        chain: &str,
        service: &ServiceChain,
        on_pick: impl Fn(&mut RuleBuilder<'_, '_>, &SocketAddr),
    ) {
        for (endpoint, n_left) in service.endpoints.iter().zip((1..=n_endpoints(service)).rev()) {
            self.rule(chain, |it| {
                match_protocol(it, service);
                if n_left > 1 {
                    it.random(n_left, REG1).compare(REG1, CompareOp::Equal, &[0; 4]);
                }
                on_pick(it, endpoint);
                dnat_to(it, endpoint);
            });
        }
    }

    /// Picks an endpoint by looking up a random number in a map.
    fn pick_by_map(&mut self, chain: &str, service: &ServiceChain, map: &str) {
        let element = |(index, endpoint): (u32, &SocketAddr)| {
            let value =
                [&octets(endpoint.ip())[..], &padded(&endpoint.port().to_be_bytes())].concat();
            (index.to_ne_bytes().to_vec(), ElementValue::Bytes(value))
        };
        let elements: Vec<_> = (0..).zip(&service.endpoints).map(element).collect();
        let value = concat_type(&[self.address_type(), (TYPE_PORT, 4)]);
        self.set(map, &SetType { key: (TYPE_NUMBER, 4), data: Some(value) }, &elements);
        self.rule(chain, |it| {
            match_protocol(it, service);
            it.random(n_endpoints(service), REG1);
            let port = it.reg_after_address(0);
            it.map_lookup(map, REG1, REG1).destination_nat(REG1, port);
        });
    }
}

fn n_endpoints(service: &ServiceChain) -> u32 {
    u32::try_from(service.endpoints.len()).expect("bounded by `ENDPOINTS_MAX`")
}

/// Matches the Service port's protocol. The kernel requires such a match before it translates ports.
fn match_protocol(rule: &mut RuleBuilder<'_, '_>, service: &ServiceChain) {
    rule.meta(MetaKey::Protocol, REG1).compare(
        REG1,
        CompareOp::Equal,
        &[service.protocol.number()],
    );
}

fn dnat_to(rule: &mut RuleBuilder<'_, '_>, endpoint: &SocketAddr) {
    rule.constant(&octets(endpoint.ip()), REG1).constant(&endpoint.port().to_be_bytes(), reg32(4));
    rule.destination_nat(REG1, reg32(4));
}
