//! A `Ruleset` as messages: the chains and maps of one table of family `ip` or `ip6`, as the batch is.
//!
//! Shape (kube-proxy's nftables mode, thinned): `prerouting` and `output` jump to `services`, which looks the
//! destination up in verdict maps: host ports of single addresses, services' addresses, ports of the host; each service
//! port has a chain that picks an endpoint and translates (`balance`). `postrouting` masquerades. What
//! still goes to the services' network after translation belongs to nobody and is refused in `forward` and `refuse-own`.
//! `guard` stands before everything: translation would lead a packet for `127.0.0.1` that came over a wire to a pod
//! before the kernel finds it impossible, and once loopback may leave by the bridge it does not find it so there. There, too,
//! a load balancer's address is closed to all but its source ranges.
//! Invariant: each change is one batch, so no packet sees half of it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub use self::balance::client_sets;
pub use self::difference::Standing;
use super::expression::{Compare, FIRST, Field, Meta, Rule, Verdict, data, verdict_data, word};
use super::message::{Attributes, Batch, CREATE, Hooks, request_in};
use crate::cidr::{Cidr, Family, octets};
use crate::ipam::Protocol;
use crate::ruleset::Ruleset;
use crate::ruleset::planner::Change;

mod balance;
mod difference;
pub mod encrypted;
pub mod policies;
pub mod senders;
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
/// Data types as `nft list` prints them; the kernel keeps them unread.
const TYPE_NUMBER: u32 = 4;
const TYPE_IPV4: u32 = 7;
const TYPE_IPV6: u32 = 8;
const TYPE_PROTOCOL: u32 = 12;
const TYPE_PORT: u32 = 13;
const TYPE_VERDICT: u32 = 0xffff_ff00;
/// Elements in one message: a list's length field has 16 bits, an element at most 350 bytes.
const ELEMENTS_PER_MESSAGE: usize = 128;
/// The bit of the packet's mark that asks for masquerading; Kubernetes' own.
pub const MASQUERADE_MARK: u32 = 0x4000;

const BY_ADDRESS: &str = "service-addresses";
const BY_NODE_PORT: &str = "service-node-ports";
const BY_HOST_PORT: &str = "host-ports";
const PODS: &str = "pods";
const REFUSED: &str = "refused";
const GUARDED: &str = "guarded";

pub fn create_table(name: &str, batch: &mut Batch) {
    batch.message(NEW_TABLE, CREATE, format!("table {name}"), |it| it.text(1, name));
}

pub fn delete_table(name: &str, batch: &mut Batch) {
    batch.message(DELETE_TABLE, 0, format!("delete table {name}"), |it| it.text(1, name));
}

pub fn get_table_in(hooks: Hooks, name: &str) -> Vec<u8> {
    request_in(hooks, GET_TABLE, |it| it.text(1, name))
}

/// `get_table_in` IPv4.
pub fn get_table(name: &str) -> Vec<u8> {
    get_table_in(Family::V4.into(), name)
}

/// Makes a table with the chains that rules hang on, and takes it away again.
pub fn try_out(name: &str, batch: &mut Batch) {
    create_table(name, batch);
    Table { name, batch, n_sets: 0 }.base_chains();
    delete_table(name, batch);
}

/// Replaces the table.
pub fn write(rules: &Ruleset, batch: &mut Batch) {
    create_table(&rules.table, batch);
    delete_table(&rules.table, batch);
    create_table(&rules.table, batch);
    Table { name: &rules.table, batch, n_sets: 0 }.fill(rules, &BTreeSet::new());
}

/// Replaces all in the table but the clients that are remembered for endpoints of these rules.
pub fn rewrite(rules: &Ruleset, standing: &Standing, batch: &mut Batch) {
    let clients = &client_sets(rules) & &standing.sets;
    let mut table = Table { name: &rules.table, batch, n_sets: 0 };
    table.clear(standing, &clients);
    table.fill(rules, &clients);
}

/// Writes what differs, into a table that says what was before.
pub fn amend(Change { before, after }: &Change, batch: &mut Batch) {
    let mut table = Table { name: &after.table, batch, n_sets: 0 };
    table.difference(Some(before), &client_sets(before), after);
    if before.pod_cidrs != after.pod_cidrs {
        table.flush("postrouting");
        table.postrouting_rules(after);
    }
}

struct Table<'a> {
    name: &'a str,
    batch: &'a mut Batch,
    n_sets: u32,
}

/// Where a chain is called from: its type, the hook's number (prerouting 0, input 1, forward 2, output 3, postrouting 4), priority.
type Hook = (&'static str, u32, i32);

/// What a set has for a key.
#[derive(PartialEq)]
enum Data {
    None,
    Verdict(String),
    Bytes(Vec<u8>),
}

/// What a set is of: key type and length, data type and length if it is a map.
struct Shape {
    key: (u32, u32),
    data: Option<(u32, u32)>,
}

/// A type of nft's and a length, as in `Shape`, of these fields in a row; each fills whole registers.
fn joined(fields: &[(u32, u32)]) -> (u32, u32) {
    fields.iter().fold((0, 0), |(kind, len), it| (kind << 6 | it.0, len + it.1))
}

impl Table<'_> {
    /// The type and length of an address.
    fn address(&self) -> (u32, u32) {
        match self.batch.family() {
            Family::V4 => (TYPE_IPV4, 4),
            Family::V6 => (TYPE_IPV6, 16),
        }
    }

    /// Those of `socket_key`.
    fn socket(&self) -> (u32, u32) {
        joined(&[self.address(), (TYPE_PROTOCOL, 4), (TYPE_PORT, 4)])
    }

    /// The table has nothing but these sets of clients.
    fn fill(&mut self, rules: &Ruleset, clients: &BTreeSet<String>) {
        self.base_chains();
        self.lookups();
        self.difference(None, clients, rules);
        self.guard_rules();
        self.service_rules(rules);
        self.postrouting_rules(rules);
        self.refusals(rules, "forward");
        self.refusals(rules, "refuse-own");
    }

    fn base_chains(&mut self) {
        self.chain("services", None);
        self.chain("guard", Some(("filter", 0, -300)));
        self.chain("prerouting", Some(("nat", 0, -100)));
        self.chain("output", Some(("nat", 3, -100)));
        self.chain("postrouting", Some(("nat", 4, 100)));
        self.chain("forward", Some(("filter", 2, 0)));
        self.chain("refuse-own", Some(("filter", 3, 0)));
    }

    fn chain(&mut self, chain: &str, hook: Option<Hook>) {
        let table = self.name;
        self.batch.message(NEW_CHAIN, CREATE, format!("chain {chain}"), |it| {
            it.text(1, table);
            it.text(3, chain);
            if let Some((kind, number, priority)) = hook {
                it.nested(4, |it| {
                    it.number(1, number);
                    it.bytes(2, &priority.to_be_bytes());
                });
                it.number(5, 1); // NF_ACCEPT what no rule decides.
                it.text(7, kind);
            }
        });
    }

    fn rule(&mut self, chain: &str, body: impl FnOnce(&mut Rule<'_, '_>)) {
        let (table, family) = (self.name, self.batch.family());
        self.batch.message(NEW_RULE, CREATE | APPEND, format!("a rule of chain {chain}"), |it| {
            it.text(1, table);
            it.text(2, chain);
            it.nested(4, |it| body(&mut Rule(it, family)));
        });
    }

    fn set(&mut self, set: &str, shape: &Shape, elements: &[(Vec<u8>, Data)]) {
        let (table, id) = (self.name, self.n_sets);
        self.n_sets += 1;
        self.batch.message(NEW_SET, CREATE, format!("set {set}"), |it| {
            it.text(1, table);
            it.text(2, set);
            it.number(3, if shape.data.is_some() { SET_IS_MAP } else { 0 });
            it.number(4, shape.key.0);
            it.number(5, shape.key.1);
            if let Some((kind, len)) = shape.data {
                it.number(6, kind);
                if kind != TYPE_VERDICT {
                    it.number(7, len);
                }
            }
            it.number(10, id);
        });
        self.add_elements(set, elements);
    }

    fn add_elements(&mut self, set: &str, elements: &[(Vec<u8>, Data)]) {
        let table = self.name;
        for part in elements.chunks(ELEMENTS_PER_MESSAGE) {
            self.batch.message(NEW_ELEMENTS, CREATE, format!("elements of set {set}"), |it| {
                it.text(1, table);
                it.text(2, set);
                it.nested(3, |it| part.iter().for_each(|element| write_element(it, element)));
            });
        }
    }

    /// The sets that all services share, empty.
    fn lookups(&mut self) {
        let socket = self.socket();
        let verdict = Some((TYPE_VERDICT, 0));
        for (set, key, data) in [
            (BY_HOST_PORT, socket, verdict),
            (BY_ADDRESS, socket, verdict),
            (BY_NODE_PORT, (TYPE_PROTOCOL << 6 | TYPE_PORT, 8), verdict),
            (GUARDED, socket, verdict),
            (REFUSED, socket, None),
            (PODS, joined(&[self.address(); 2]), None),
        ] {
            self.set(set, &Shape { key, data }, &[]);
        }
    }

    /// Packets of loopback come from this host alone, whatever a link lets through.
    fn guard_rules(&mut self) {
        for side in [Field::Source, Field::Destination] {
            self.rule("guard", |it| {
                it.meta(Meta::InputName, FIRST).compare(FIRST, Compare::Differs, &link_name("lo"));
                address_in(it, side, loopback(it.1), Compare::Equal);
                it.verdict(Verdict::Drop);
            });
        }
        self.rule("guard", |it| {
            it.socket().verdict_of(GUARDED, FIRST);
        });
    }

    fn spare_nameserver(&mut self, rules: &Ruleset, chain: &str) {
        let Some(address) = rules.nameserver() else { return };
        self.rule(chain, |it| {
            it.payload(Field::Destination, FIRST);
            it.compare(FIRST, Compare::Equal, &address.octets()).verdict(Verdict::Accept);
        });
    }

    fn service_rules(&mut self, rules: &Ruleset) {
        // The nameserver's address is the host's own, but no port of it is a pod's or a node port.
        self.spare_nameserver(rules, "services");
        for map in [BY_HOST_PORT, BY_ADDRESS] {
            self.rule("services", |it| {
                if map == BY_HOST_PORT {
                    it.is_own(Field::Destination, FIRST);
                }
                it.socket().verdict_of(map, FIRST);
            });
        }
        self.rule("services", |it| {
            it.is_own(Field::Destination, FIRST);
            address_in(it, Field::Destination, loopback(it.1), Compare::Differs);
            it.meta(Meta::Protocol, FIRST).payload(Field::DestinationPort, word(1));
            it.verdict_of(BY_NODE_PORT, FIRST);
        });
        for hook in ["prerouting", "output"] {
            self.rule(hook, |it| {
                it.verdict(Verdict::Jump("services"));
            });
        }
    }

    fn postrouting_rules(&mut self, rules: &Ruleset) {
        let mark = MASQUERADE_MARK;
        self.rule("postrouting", |it| {
            it.meta(Meta::Mark, FIRST).bits(FIRST, mark.to_ne_bytes(), [0; 4]);
            it.compare(FIRST, Compare::Equal, &mark.to_ne_bytes());
            it.meta(Meta::Mark, FIRST).bits(FIRST, (!mark).to_ne_bytes(), [0; 4]);
            it.set_meta(Meta::Mark, FIRST).masquerade();
        });
        // A pod that met itself behind a service would answer itself directly, past the translation.
        self.rule("postrouting", |it| {
            let second = it.behind_address(0);
            it.payload(Field::Source, FIRST).payload(Field::Destination, second);
            it.in_set(PODS, FIRST).masquerade();
        });
        // Nobody could answer `127.0.0.1` from there.
        self.rule("postrouting", |it| {
            address_in(it, Field::Source, loopback(it.1), Compare::Equal);
            it.meta(Meta::OutputName, FIRST);
            it.compare(FIRST, Compare::Equal, &link_name(&rules.bridge)).masquerade();
        });
        if rules.pod_cidrs.is_empty() {
            let Some(nameserver) = rules.nameserver() else { return };
            // The way to services gives this host's programs the nameserver's address, which other hosts have too.
            return self.rule("postrouting", |it| {
                it.payload(Field::Source, FIRST);
                it.compare(FIRST, Compare::Equal, &nameserver.octets());
                it.meta(Meta::OutputName, FIRST);
                it.compare(FIRST, Compare::Differs, &link_name("lo")).masquerade();
            });
        }
        for cidr in &rules.pod_cidrs {
            self.rule("postrouting", |it| {
                address_in(it, Field::Destination, *cidr, Compare::Equal);
                it.verdict(Verdict::Accept);
            });
        }
        self.rule("postrouting", |it| {
            address_in(it, Field::Source, rules.pod_cidr, Compare::Equal);
            it.meta(Meta::OutputName, FIRST);
            it.compare(FIRST, Compare::Differs, &link_name(&rules.bridge)).masquerade();
        });
    }

    fn refusals(&mut self, rules: &Ruleset, chain: &str) {
        self.spare_nameserver(rules, chain);
        let services = |it: &mut Rule<'_, '_>| {
            address_in(it, Field::Destination, rules.service_cidr, Compare::Equal);
        };
        let external = |it: &mut Rule<'_, '_>| {
            it.socket().in_set(REFUSED, FIRST);
        };
        for to_nobody in [&services as &dyn Fn(&mut Rule<'_, '_>), &external] {
            // The kernel spares ICMP for a host that it sends redirects to, and pods are such; a reset always comes.
            self.rule(chain, |it| {
                to_nobody(it);
                it.meta(Meta::Protocol, FIRST);
                it.compare(FIRST, Compare::Equal, &[Protocol::Tcp.number()]).reset();
            });
            self.rule(chain, |it| {
                to_nobody(it);
                it.reject();
            });
        }
    }
}

/// An address, a protocol and a port, as `Rule::socket` puts them together.
fn socket_key((address, protocol, port): &(IpAddr, Protocol, u16)) -> Vec<u8> {
    [&octets(*address)[..], &padded(&[protocol.number()]), &padded(&port.to_be_bytes())].concat()
}

/// The key of a packet from an address to itself.
fn twice(address: IpAddr) -> Vec<u8> {
    octets(address).repeat(2)
}

fn write_element(into: &mut Attributes<'_>, (key, value): &(Vec<u8>, Data)) {
    into.nested(1, |it| {
        data(it, 1, key);
        match value {
            Data::None => {}
            Data::Verdict(chain) => it.nested(2, |it| verdict_data(it, Verdict::Goto(chain))),
            Data::Bytes(bytes) => data(it, 2, bytes),
        }
    });
}

/// Asks for masquerading: of this packet, whose answers then come back through this host. By its connection's mark
/// `forwarding` knows it where another program closes the host.
fn mark<'a, 'b, 'c>(rule: &'a mut Rule<'b, 'c>) -> &'a mut Rule<'b, 'c> {
    let mark = MASQUERADE_MARK;
    rule.meta(Meta::Mark, FIRST).bits(FIRST, (!mark).to_ne_bytes(), mark.to_ne_bytes());
    rule.set_meta(Meta::Mark, FIRST);
    rule.connection_mark(FIRST).bits(FIRST, (!mark).to_ne_bytes(), mark.to_ne_bytes());
    rule.set_connection_mark(FIRST)
}

fn address_in(rule: &mut Rule<'_, '_>, field: Field, cidr: Cidr, how: Compare) {
    rule.payload(field, FIRST).in_network(FIRST, how, cidr);
}

fn loopback(family: Family) -> Cidr {
    match family {
        Family::V4 => Cidr::new(Ipv4Addr::LOCALHOST, 8).expect("a literal network"),
        Family::V6 => Cidr::single(Ipv6Addr::LOCALHOST),
    }
}

/// As the kernel compares it: with zeros up to IFNAMSIZ.
pub fn link_name(name: &str) -> [u8; 16] {
    let mut out = [0; 16];
    out[..name.len()].copy_from_slice(name.as_bytes());
    out
}

/// Fields of a key fill whole registers.
fn padded(bytes: &[u8]) -> [u8; 4] {
    let mut out = [0; 4];
    out[..bytes.len()].copy_from_slice(bytes);
    out
}

#[cfg(test)]
mod tests;
