//! Encodes a `Ruleset` as the chains and maps of one `ip` or `ip6` table, depending on the batch's family.
//!
//! The layout is a simplified version of kube-proxy's nftables mode. The `prerouting` and `output` chains jump to
//! `services`, which looks up the destination in verdict maps: host ports on specific addresses, then Service
//! addresses, then node ports. Each Service port has a chain that picks an endpoint and applies DNAT (see
//! `service_chain`). The `postrouting` chain masquerades. A packet that is still addressed to the Service CIDR after
//! NAT has no endpoint, and is rejected in the `forward` chain or, if the host sent it, in the `refuse-own` chain (a
//! filter chain on the output hook).
//!
//! The `guard` chain (a filter chain on the prerouting hook) runs first. It drops packets with loopback addresses that
//! arrive on other interfaces: DNAT would forward such a packet to a pod before the kernel's martian check, and
//! `route_localnet` disables that check on the bridge. The chain also enforces `loadBalancerSourceRanges`.
//!
//! Invariant: each change is one batch, so no packet sees a partial update.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use kactor_facts::ConnectionFailure;

pub use self::diff::TableContents;
pub use self::service_chain::affinity_set_names;
use super::expression::{
    CompareOp, ConntrackKey, MetaKey, NftVerdict, PacketField, REG1, RuleBuilder, reg32,
    write_data, write_verdict,
};
use super::message::{AttributeWriter, CREATE, NftBatch, NftFamily, encode_request};
use crate::cidr::{Cidr, IpFamily, octets};
use crate::dns::{DNS_PORT, LISTEN_PORT};
use crate::ipam::Protocol;
use crate::ruleset::Ruleset;
use crate::ruleset::planner::RulesetChange;

mod diff;
pub mod dns_clients;
mod dns_filter;
pub mod encrypted;
pub mod failures;
pub(crate) mod hand_over;
pub(super) mod localhost;
pub(crate) mod other_clusters;
pub mod peers;
pub mod policies;
mod proxy_nat;
mod service_chain;
mod set_metadata;
pub mod source_filter;
pub(crate) mod trials;
pub(crate) mod tunnel;

const NEW_TABLE: u16 = 0;
const GET_TABLE: u16 = 1;
const DELETE_TABLE: u16 = 2;
const NEW_CHAIN: u16 = 3;
const NEW_RULE: u16 = 6;
const NEW_SET: u16 = 9;
const NEW_ELEMENTS: u16 = 12;
const APPEND: u16 = 0x800;
const SET_IS_MAP: u32 = 8;
/// Data types, used only by `nft list` for printing. The kernel stores them without interpreting them.
const TYPE_NUMBER: u32 = 4;
const TYPE_IPV4: u32 = 7;
const TYPE_IPV6: u32 = 8;
const TYPE_PROTOCOL: u32 = 12;
const TYPE_PORT: u32 = 13;
const TYPE_INTERFACE_NAME: u32 = 41;
const TYPE_VERDICT: u32 = 0xffff_ff00;
/// Elements per message. A list's length field has 16 bits, and an element takes at most 350 bytes.
const ELEMENTS_PER_MESSAGE: usize = 128;
/// The packet mark bit that requests masquerading, the same as in Kubernetes.
pub const MASQUERADE_MARK: u32 = 0x4000;
/// IPS_DST_NAT.
const DESTINATION_NAT: u32 = 1 << 5;

/// Filters packets before NAT.
const PREROUTING_FILTER_CHAIN: &str = "guard";
/// Rejects the host's own packets to Services without endpoints.
const OUTPUT_FILTER_CHAIN: &str = "refuse-own";
/// Rejects a packet to a Service without endpoints.
const REJECT_CHAIN: &str = "refuse";
const SERVICE_ADDRESS_MAP: &str = "service-addresses";
const NODE_PORT_MAP: &str = "service-node-ports";
/// The node ports that are also served on `127.0.0.1`.
const LOCALHOST_PORTS_SET: &str = "localhost-ports";
const HOST_PORT_MAP: &str = "host-ports";
/// Each local pod's address paired with itself, to match hairpin traffic.
const HAIRPIN_PODS_SET: &str = "pods";
/// The addresses and ports outside the Service CIDR whose Service has no endpoints. Connections to them are rejected.
const NO_ENDPOINTS_SET: &str = "refused";
/// Maps a load balancer address and port to the chain that enforces its `loadBalancerSourceRanges`.
const SOURCE_RANGES_MAP: &str = "guarded";

pub fn create_table(name: &str, batch: &mut NftBatch) {
    batch.message(NEW_TABLE, CREATE, format!("table {name}"), |it| it.text(1, name));
}

pub fn delete_table(name: &str, batch: &mut NftBatch) {
    batch.message(DELETE_TABLE, 0, format!("delete table {name}"), |it| it.text(1, name));
}

pub fn get_table_request(family: NftFamily, name: &str) -> Vec<u8> {
    encode_request(family, GET_TABLE, |it| it.text(1, name))
}

/// Creates a table with the base chains and deletes it again, to test kernel support.
pub fn probe(name: &str, batch: &mut NftBatch) {
    create_table(name, batch);
    TableWriter { table_name: name, batch, n_sets: 0 }.write_base_chains(true);
    delete_table(name, batch);
}

/// Replaces the table.
pub fn write(rules: &Ruleset, batch: &mut NftBatch) {
    create_table(&rules.table, batch);
    delete_table(&rules.table, batch);
    create_table(&rules.table, batch);
    TableWriter { table_name: &rules.table, batch, n_sets: 0 }.write_all(rules, &BTreeSet::new());
}

/// Replaces everything in the table except the session affinity sets that `rules` still needs.
pub fn rewrite(rules: &Ruleset, existing: &TableContents, batch: &mut NftBatch) {
    let affinity_sets = &affinity_set_names(rules) & &existing.sets;
    let mut table = TableWriter { table_name: &rules.table, batch, n_sets: 0 };
    table.clear(existing, &affinity_sets);
    table.write_all(rules, &affinity_sets);
}

/// Writes the difference between `before` and `after` to a table that currently holds `before`.
pub fn update(RulesetChange { before, after }: &RulesetChange, batch: &mut NftBatch) {
    let mut table = TableWriter { table_name: &after.table, batch, n_sets: 0 };
    table.write_diff(Some(before), &affinity_set_names(before), after);
    if before.pod_cidrs != after.pod_cidrs {
        table.flush("postrouting");
        table.write_postrouting_rules(after);
    }
}

struct TableWriter<'a> {
    table_name: &'a str,
    batch: &'a mut NftBatch,
    n_sets: u32,
}

/// A base chain's type, hook number (prerouting 0, input 1, forward 2, output 3, postrouting 4) and priority.
type ChainHook = (&'static str, u32, i32);

/// The value of a set or map element.
#[derive(PartialEq)]
enum ElementValue {
    None,
    Verdict(String),
    Bytes(Vec<u8>),
}

/// A set's key type and length, and for a map also its data type and length.
struct SetType {
    key: (u32, u32),
    data: Option<(u32, u32)>,
}

/// Returns the type and length of the concatenation of these fields. Each field fills whole registers.
fn concat_type(fields: &[(u32, u32)]) -> (u32, u32) {
    fields.iter().fold((0, 0), |(kind, len), it| (kind << 6 | it.0, len + it.1))
}

impl TableWriter<'_> {
    /// Returns the type and length of an address.
    fn address_type(&self) -> (u32, u32) {
        match self.batch.family() {
            IpFamily::V4 => (TYPE_IPV4, 4),
            IpFamily::V6 => (TYPE_IPV6, 16),
        }
    }

    /// Returns the type and length of an `address_tuple_key`.
    fn address_tuple_type(&self) -> (u32, u32) {
        concat_type(&[self.address_type(), (TYPE_PROTOCOL, 4), (TYPE_PORT, 4)])
    }

    /// Populates a table that is empty except for `affinity_sets`.
    fn write_all(&mut self, rules: &Ruleset, affinity_sets: &BTreeSet<String>) {
        self.write_base_chains(rules.proxies_services());
        self.write_shared_sets();
        self.write_diff(None, affinity_sets, rules);
        self.write_early_filter_rules();
        self.write_service_rules(rules);
        self.write_postrouting_rules(rules);
        self.write_input_rules(rules);
        self.clamp_mss(rules);
        if rules.proxies_services() {
            self.write_reject_rules(rules);
        }
    }

    fn write_base_chains(&mut self, proxies_services: bool) {
        // kube-proxy translates at -100, and would take DNS queries away from this node's server.
        let priority = if proxies_services { -100 } else { -105 };
        self.chain("services", None);
        self.chain(PREROUTING_FILTER_CHAIN, Some(("filter", 0, -300)));
        self.chain("prerouting", Some(("nat", 0, priority)));
        self.chain("output", Some(("nat", 3, priority)));
        self.chain("postrouting", Some(("nat", 4, 100)));
        self.chain("input", Some(("filter", 1, -300)));
        self.chain("forward", Some(("filter", 2, 0)));
        self.chain(OUTPUT_FILTER_CHAIN, Some(("filter", 3, 0)));
    }

    fn chain(&mut self, chain: &str, hook: Option<ChainHook>) {
        let table = self.table_name;
        self.batch.message(NEW_CHAIN, CREATE, format!("chain {chain}"), |it| {
            it.text(1, table);
            it.text(3, chain);
            if let Some((kind, number, priority)) = hook {
                it.nested(4, |it| {
                    it.number(1, number);
                    it.bytes(2, &priority.to_be_bytes());
                });
                it.number(5, 1); // Default policy: NF_ACCEPT.
                it.text(7, kind);
            }
        });
    }

    fn rule(&mut self, chain: &str, body: impl FnOnce(&mut RuleBuilder<'_, '_>)) {
        let (table, family) = (self.table_name, self.batch.family());
        self.batch.message(
            NEW_RULE,
            CREATE | APPEND,
            format!("add a rule to chain {chain}"),
            |it| {
                it.text(1, table);
                it.text(2, chain);
                it.nested(4, |it| body(&mut RuleBuilder(it, family)));
            },
        );
    }

    fn set(&mut self, set: &str, set_type: &SetType, elements: &[(Vec<u8>, ElementValue)]) {
        let (table, id) = (self.table_name, self.n_sets);
        self.n_sets += 1;
        let metadata = set_metadata::encode(self.batch.family(), set_type);
        self.batch.message(NEW_SET, CREATE, format!("set {set}"), |it| {
            it.text(1, table);
            it.text(2, set);
            it.number(3, if set_type.data.is_some() { SET_IS_MAP } else { 0 });
            it.number(4, set_type.key.0);
            it.number(5, set_type.key.1);
            if let Some((kind, len)) = set_type.data {
                it.number(6, kind);
                if kind != TYPE_VERDICT {
                    it.number(7, len);
                }
            }
            it.number(10, id);
            if let Some(metadata) = &metadata {
                it.bytes(13, metadata);
            }
        });
        self.add_elements(set, elements);
    }

    fn add_elements(&mut self, set: &str, elements: &[(Vec<u8>, ElementValue)]) {
        let table = self.table_name;
        for chunk in elements.chunks(ELEMENTS_PER_MESSAGE) {
            self.batch.message(NEW_ELEMENTS, CREATE, format!("elements of set {set}"), |it| {
                it.text(1, table);
                it.text(2, set);
                it.nested(3, |it| chunk.iter().for_each(|element| write_element(it, element)));
            });
        }
    }

    /// Creates the empty sets and maps that all Services share.
    fn write_shared_sets(&mut self) {
        let tuple_type = self.address_tuple_type();
        let port_type = (TYPE_PROTOCOL << 6 | TYPE_PORT, 8);
        let verdict = Some((TYPE_VERDICT, 0));
        for (set, key, data) in [
            (HOST_PORT_MAP, tuple_type, verdict),
            (SERVICE_ADDRESS_MAP, tuple_type, verdict),
            (NODE_PORT_MAP, port_type, verdict),
            (SOURCE_RANGES_MAP, tuple_type, verdict),
            (NO_ENDPOINTS_SET, tuple_type, None),
            (HAIRPIN_PODS_SET, concat_type(&[self.address_type(); 2]), None),
            (LOCALHOST_PORTS_SET, port_type, None),
        ] {
            self.set(set, &SetType { key, data }, &[]);
        }
    }

    /// Writes the chain that runs before NAT. It drops packets with loopback addresses on other interfaces, regardless
    /// of `route_localnet`, and enforces `loadBalancerSourceRanges`.
    fn write_early_filter_rules(&mut self) {
        for field in [PacketField::Source, PacketField::Destination] {
            self.rule(PREROUTING_FILTER_CHAIN, |it| {
                it.meta(MetaKey::InputInterfaceName, REG1).compare(
                    REG1,
                    CompareOp::NotEqual,
                    &padded_link_name("lo"),
                );
                match_address(it, field, loopback(it.1), CompareOp::Equal);
                it.verdict(NftVerdict::Drop);
            });
        }
        self.rule(PREROUTING_FILTER_CHAIN, |it| {
            it.destination_tuple().verdict_map(SOURCE_RANGES_MAP, REG1);
        });
    }

    fn exempt_dns_address(&mut self, rules: &Ruleset, chain: &str) {
        let Some(address) = rules.dns_address_in_family() else { return };
        self.rule(chain, |it| {
            it.payload(PacketField::Destination, REG1);
            it.compare(REG1, CompareOp::Equal, &address.octets()).verdict(NftVerdict::Accept);
        });
    }

    /// Marks a pod's connections to cluster DNS and to Services whose endpoint is this host, so that the rules of
    /// `nft::forwarding` accept them in the host's firewall.
    fn write_input_rules(&mut self, rules: &Ruleset) {
        self.rule("input", |it| {
            it.conntrack(ConntrackKey::Status, REG1);
            it.bitwise(REG1, DESTINATION_NAT.to_ne_bytes(), [0; 4]);
            it.compare(REG1, CompareOp::NotEqual, &[0; 4]);
            if rules.pod_cidrs.is_empty() {
                // The interface names of CNI plugins are unknown, so match on pod addresses.
                let second_register = it.reg_after_address(0);
                it.payload(PacketField::Source, REG1)
                    .payload(PacketField::Source, second_register)
                    .in_set(HAIRPIN_PODS_SET, REG1);
            } else {
                it.meta(MetaKey::InputInterfaceName, REG1);
                it.compare(REG1, CompareOp::Equal, &padded_link_name(&rules.bridge));
            }
            mark_connection(it);
        });
    }

    /// Clamps the TCP MSS for routes with a lower MTU than the pod's, such as a VPN, a second interface, or an MTU that
    /// was lowered after the pod started.
    fn clamp_mss(&mut self, rules: &Ruleset) {
        for interface_key in [MetaKey::InputInterfaceName, MetaKey::OutputInterfaceName] {
            self.rule("forward", |it| {
                it.meta(interface_key, REG1).compare(
                    REG1,
                    CompareOp::Equal,
                    &padded_link_name(&rules.bridge),
                );
                it.clamp_mss();
            });
        }
    }

    fn redirect_dns(&mut self, rules: &Ruleset) {
        let Some(address) = rules.dns_address_in_family() else { return };
        for protocol in [Protocol::Udp, Protocol::Tcp] {
            self.rule("services", |it| {
                it.payload(PacketField::Destination, REG1);
                it.compare(REG1, CompareOp::Equal, &address.octets());
                it.meta(MetaKey::Protocol, REG1).compare(
                    REG1,
                    CompareOp::Equal,
                    &[protocol.number()],
                );
                it.payload(PacketField::DestinationPort, REG1);
                it.compare(REG1, CompareOp::Equal, &DNS_PORT.to_be_bytes());
                it.constant(&address.octets(), REG1).constant(&LISTEN_PORT.to_be_bytes(), reg32(4));
                it.destination_nat(REG1, reg32(4));
            });
        }
    }

    fn write_service_rules(&mut self, rules: &Ruleset) {
        self.redirect_dns(rules);
        // The DNS address is a local address, but must not match host ports or node ports.
        self.exempt_dns_address(rules, "services");
        for map in [HOST_PORT_MAP, SERVICE_ADDRESS_MAP] {
            self.rule("services", |it| {
                if map == HOST_PORT_MAP {
                    it.match_local_address(PacketField::Destination, REG1);
                }
                it.destination_tuple().verdict_map(map, REG1);
            });
        }
        self.rule("services", |it| {
            it.match_local_address(PacketField::Destination, REG1);
            match_address(it, PacketField::Destination, loopback(it.1), CompareOp::NotEqual);
            it.meta(MetaKey::Protocol, REG1).payload(PacketField::DestinationPort, reg32(1));
            it.verdict_map(NODE_PORT_MAP, REG1);
        });
        for hook in ["prerouting", "output"] {
            self.rule(hook, |it| {
                it.verdict(NftVerdict::Jump("services"));
            });
        }
    }

    fn write_postrouting_rules(&mut self, rules: &Ruleset) {
        let mark = MASQUERADE_MARK;
        self.rule("postrouting", |it| {
            it.meta(MetaKey::Mark, REG1).bitwise(REG1, mark.to_ne_bytes(), [0; 4]);
            it.compare(REG1, CompareOp::Equal, &mark.to_ne_bytes());
            it.meta(MetaKey::Mark, REG1).bitwise(REG1, (!mark).to_ne_bytes(), [0; 4]);
            it.set_meta(MetaKey::Mark, REG1).masquerade();
        });
        // Masquerade hairpin traffic. Otherwise a pod that reaches itself through a Service would reply directly and
        // bypass reverse NAT.
        self.rule("postrouting", |it| {
            let second_register = it.reg_after_address(0);
            it.payload(PacketField::Source, REG1)
                .payload(PacketField::Destination, second_register);
            it.in_set(HAIRPIN_PODS_SET, REG1).masquerade();
        });
        // A pod cannot reply to a source of `127.0.0.1`.
        self.rule("postrouting", |it| {
            match_address(it, PacketField::Source, loopback(it.1), CompareOp::Equal);
            it.meta(MetaKey::OutputInterfaceName, REG1);
            it.compare(REG1, CompareOp::Equal, &padded_link_name(&rules.bridge)).masquerade();
        });
        if rules.pod_cidrs.is_empty() {
            let Some(nameserver) = rules.dns_address_in_family() else { return };
            // Masquerade packets from the DNS address. The Service route gives host processes that address as their
            // source, and every other host has it too, so replies would not return here.
            return self.rule("postrouting", |it| {
                it.payload(PacketField::Source, REG1);
                it.compare(REG1, CompareOp::Equal, &nameserver.octets());
                it.meta(MetaKey::OutputInterfaceName, REG1);
                it.compare(REG1, CompareOp::NotEqual, &padded_link_name("lo")).masquerade();
            });
        }
        for cidr in &rules.pod_cidrs {
            self.rule("postrouting", |it| {
                match_address(it, PacketField::Destination, *cidr, CompareOp::Equal);
                it.verdict(NftVerdict::Accept);
            });
        }
        self.rule("postrouting", |it| {
            match_address(it, PacketField::Source, rules.pod_cidr, CompareOp::Equal);
            it.meta(MetaKey::OutputInterfaceName, REG1);
            it.compare(REG1, CompareOp::NotEqual, &padded_link_name(&rules.bridge)).masquerade();
        });
    }

    /// Appends a rule that counts the packet. The rules after it decide what happens to the packet.
    fn count_failure(&mut self, chain: &str, failure: ConnectionFailure) {
        self.rule(chain, |it| {
            it.verdict(NftVerdict::Jump(failure_chain(failure)));
        });
    }

    fn write_reject_rules(&mut self, rules: &Ruleset) {
        self.chain(failure_chain(ConnectionFailure::NoEndpoints), None);
        self.chain(REJECT_CHAIN, None);
        self.count_failure(REJECT_CHAIN, ConnectionFailure::NoEndpoints);
        // Reject TCP with a reset. The kernel rate-limits ICMP to hosts that it sends redirects to, which includes
        // pods, whereas a reset is always sent.
        self.rule(REJECT_CHAIN, |it| {
            it.meta(MetaKey::Protocol, REG1);
            it.compare(REG1, CompareOp::Equal, &[Protocol::Tcp.number()]).reset();
        });
        self.rule(REJECT_CHAIN, |it| {
            it.reject();
        });
        for chain in ["forward", OUTPUT_FILTER_CHAIN] {
            self.exempt_dns_address(rules, chain);
            self.rule(chain, |it| {
                match_address(it, PacketField::Destination, rules.service_cidr, CompareOp::Equal);
                it.verdict(NftVerdict::Goto(REJECT_CHAIN));
            });
            self.rule(chain, |it| {
                it.destination_tuple().in_set(NO_ENDPOINTS_SET, REG1);
                it.verdict(NftVerdict::Goto(REJECT_CHAIN));
            });
        }
    }
}

/// Names the chain that counts a failure. It is created empty, and `failures` fills it.
fn failure_chain(failure: ConnectionFailure) -> &'static str {
    match failure {
        ConnectionFailure::EgressDenied => "failed-egress",
        ConnectionFailure::IngressDenied => "failed-ingress",
        ConnectionFailure::DeniedByPeer => "failed-at-peer",
        ConnectionFailure::NoEndpoints => "failed-no-endpoints",
    }
}

/// Encodes an address, protocol and port as `RuleBuilder::destination_tuple` loads them.
fn address_tuple_key((address, protocol, port): &(IpAddr, Protocol, u16)) -> Vec<u8> {
    [&octets(*address)[..], &padded(&[protocol.number()]), &padded(&port.to_be_bytes())].concat()
}

/// Encodes the key of a packet whose source and destination are both `address`.
fn hairpin_key(address: IpAddr) -> Vec<u8> {
    octets(address).repeat(2)
}

fn write_element(writer: &mut AttributeWriter<'_>, (key, value): &(Vec<u8>, ElementValue)) {
    writer.nested(1, |it| {
        write_data(it, 1, key);
        match value {
            ElementValue::None => {}
            ElementValue::Verdict(chain) => {
                it.nested(2, |it| write_verdict(it, NftVerdict::Goto(chain)))
            }
            ElementValue::Bytes(bytes) => write_data(it, 2, bytes),
        }
    });
}

/// Marks the packet for masquerading, so that replies return through this host. Also marks the connection, so that the
/// rules of `forwarding` let it through the host's firewall.
fn mark_for_masquerade<'a, 'b, 'c>(
    rule: &'a mut RuleBuilder<'b, 'c>,
) -> &'a mut RuleBuilder<'b, 'c> {
    let mark = MASQUERADE_MARK;
    rule.meta(MetaKey::Mark, REG1).bitwise(REG1, (!mark).to_ne_bytes(), mark.to_ne_bytes());
    mark_connection(rule.set_meta(MetaKey::Mark, REG1))
}

fn mark_connection<'a, 'b, 'c>(rule: &'a mut RuleBuilder<'b, 'c>) -> &'a mut RuleBuilder<'b, 'c> {
    let mark = MASQUERADE_MARK;
    rule.connection_mark(REG1).bitwise(REG1, (!mark).to_ne_bytes(), mark.to_ne_bytes());
    rule.set_connection_mark(REG1)
}

fn match_address(rule: &mut RuleBuilder<'_, '_>, field: PacketField, cidr: Cidr, op: CompareOp) {
    rule.payload(field, REG1).in_network(REG1, op, cidr);
}

fn loopback(family: IpFamily) -> Cidr {
    match family {
        IpFamily::V4 => Cidr::new(Ipv4Addr::LOCALHOST, 8).expect("valid prefix length"),
        IpFamily::V6 => Cidr::single(Ipv6Addr::LOCALHOST),
    }
}

/// Pads an interface name with zeros to IFNAMSIZ, as the kernel compares it.
pub fn padded_link_name(name: &str) -> [u8; 16] {
    let mut out = [0; 16];
    out[..name.len()].copy_from_slice(name.as_bytes());
    out
}

/// Pads a key field to a full register.
fn padded(bytes: &[u8]) -> [u8; 4] {
    let mut out = [0; 4];
    out[..bytes.len()].copy_from_slice(bytes);
    out
}

#[cfg(test)]
mod reload_tests;
#[cfg(test)]
mod tests;
