//! NetworkPolicies as messages: a table of its own beside that of services, so that neither is written for the other.
//!
//! Shape: `egress` and `ingress` stand where packets are forwarded, so what this host's own programs send and get (probes
//! and names among it) is never asked for. They look the closed pod up in a verdict map; pods with the same policies share
//! a chain that jumps to those policies' chains, and drops. Addresses and named ports are sets.
//!
//! What is asked is never the packet but its connection: who began it, who answers it behind all translations, on which
//! port. So replies pass with what they answer, and a connection that a change of policies forbids ends with its next
//! packet, in either direction, without a search for it; TCP is told by a reset.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::tunnel::Guard;
use super::{
    Batch, Compare, Data, FIRST, Field, Meta, Rule, Shape, TYPE_VERDICT, Table, Verdict,
    create_table, delete_table, joined, socket_key, twice,
};
use crate::cidr::{Cidr, Family, octets};
use crate::ipam::Protocol;
use crate::nft::expression::Tracked;
use crate::policies::{Opening, Peer, Policies, Port, Way};

/// NF_CT_STATE_INVALID_BIT and NF_CT_STATE_UNTRACKED_BIT.
const WITHOUT_CONNECTION: u32 = 1 | 1 << 6;
/// Of IP_CT_ESTABLISHED.
const ESTABLISHED: u32 = 1 << 1;
/// A pod's address, twice.
const THEMSELVES: &str = "themselves";

/// Replaces the table; where no pod is closed there is none.
pub fn write(name: &str, policies: &Policies, batch: &mut Batch) {
    write_with(name, policies, None, batch);
}

/// With a guard there is a table in any case: the closed pods may be another node's.
pub(crate) fn write_with(
    name: &str,
    policies: &Policies,
    guard: Option<&Guard>,
    batch: &mut Batch,
) {
    create_table(name, batch);
    delete_table(name, batch);
    if policies.is_empty() && guard.is_none() {
        return;
    }
    create_table(name, batch);
    let mut table = Table { name, batch, n_sets: 0 };
    let sets = Sets {
        peers: numbered("peers", policies.peers.keys()),
        sockets: numbered("sockets", policies.sockets.keys()),
    };
    table.groups(policies, &sets);
    let (client, server) =
        ((Tracked::Client, Field::Source), (Tracked::Server, Field::Destination));
    let egress = Side { name: "egress", way: &policies.egress, own: client, other: server.0 };
    let ingress = Side { name: "ingress", way: &policies.ingress, own: server, other: client.0 };
    egress.write(10, &sets, &mut table);
    ingress.write(20, &sets, &mut table);
    if let Some(guard) = guard {
        table.guard_tunnel(guard);
    }
}

/// What the kernel calls things whose own names are longer than it takes.
type Names<'a> = BTreeMap<&'a str, String>;

fn numbered<'a>(word: &str, all: impl Iterator<Item = &'a String>) -> Names<'a> {
    all.enumerate().map(|(nth, it)| (it.as_str(), format!("{word}-{nth}"))).collect()
}

struct Sets<'a> {
    peers: Names<'a>,
    sockets: Names<'a>,
}

impl Table<'_> {
    fn groups(&mut self, policies: &Policies, sets: &Sets<'_>) {
        for (group, addresses) in &policies.peers {
            let elements = addresses.iter().map(|it| (octets(*it), Data::None));
            let shape = Shape { key: self.address(), data: None };
            self.set(&sets.peers[group.as_str()], &shape, &elements.collect::<Vec<_>>());
        }
        for (group, sockets) in &policies.sockets {
            let elements = sockets.iter().map(|it| (socket_key(it), Data::None));
            let shape = Shape { key: self.socket(), data: None };
            self.set(&sets.sockets[group.as_str()], &shape, &elements.collect::<Vec<_>>());
        }
        let pods = policies.ingress.pods.keys().chain(policies.egress.pods.keys());
        let pods: BTreeSet<_> = pods.map(|it| twice(*it)).collect();
        let shape = Shape { key: joined(&[self.address(); 2]), data: None };
        let elements: Vec<_> = pods.into_iter().map(|it| (it, Data::None)).collect();
        self.set(THEMSELVES, &shape, &elements);
    }
}

/// One direction, and which end of a connection is the pod.
struct Side<'a> {
    name: &'static str,
    way: &'a Way,
    /// Also as the packet itself has it.
    own: (Tracked, Field),
    other: Tracked,
}

impl Side<'_> {
    fn write(&self, priority: i32, sets: &Sets<'_>, table: &mut Table<'_>) {
        let (name, way) = (self.name, self.way);
        let chains = numbered(name, way.policies.keys());
        let lists: BTreeSet<&Vec<String>> = way.pods.values().collect();
        let lists: BTreeMap<&Vec<String>, String> =
            lists.into_iter().zip((0..).map(|nth| format!("{name}-pods-{nth}"))).collect();
        table.chain(name, Some(("filter", 2, priority)));
        chains.values().chain(lists.values()).for_each(|it| table.chain(it, None));
        for (title, openings) in &way.policies {
            let chain = &chains[title.as_str()];
            for (nth, opening) in openings.iter().enumerate() {
                self.opening(chain, nth, opening, sets, table);
            }
        }
        for (titles, chain) in &lists {
            for title in *titles {
                table.rule(chain, |it| {
                    it.verdict(Verdict::Jump(&chains[title.as_str()]));
                });
            }
            close(chain, table);
        }
        let pods = format!("{name}-pods");
        let element = |(pod, titles): (&IpAddr, &Vec<String>)| {
            (octets(*pod), Data::Verdict(lists[titles].clone()))
        };
        let shape = Shape { key: table.address(), data: Some((TYPE_VERDICT, 0)) };
        table.set(&pods, &shape, &way.pods.iter().map(element).collect::<Vec<_>>());
        if table.batch.family() == Family::V6 {
            table.rule(name, pass_neighbour_discovery);
        }
        // Such a packet passes no check of a connection, so it gets no further than to an open policy.
        table.rule(name, |it| {
            state(it, WITHOUT_CONNECTION).payload(self.own.1, FIRST).verdict_of(&pods, FIRST);
        });
        // Through a service a pod may meet itself, which nothing forbids.
        table.rule(name, |it| {
            let second = it.behind_address(0);
            it.connection(Tracked::Client, FIRST).connection(Tracked::Server, second);
            it.in_set(THEMSELVES, FIRST).verdict(Verdict::Accept);
        });
        table.rule(name, |it| {
            it.connection(self.own.0, FIRST).verdict_of(&pods, FIRST);
        });
    }

    /// Peers are asked in the policy's chain, ports behind them in one of their own.
    fn opening(
        &self,
        chain: &str,
        nth: usize,
        opening: &Opening,
        sets: &Sets<'_>,
        table: &mut Table<'_>,
    ) {
        let ports = format!("{chain}-{nth}");
        let verdict = match &opening.ports {
            None => Verdict::Accept,
            Some(all) => {
                table.chain(&ports, None);
                all.iter().for_each(|port| table.rule(&ports, |it| open_port(it, port, sets)));
                Verdict::Jump(&ports)
            }
        };
        let Some(peers) = &opening.peers else {
            return table.rule(chain, |it| {
                it.verdict(verdict);
            });
        };
        for (at, peer) in peers.iter().enumerate() {
            match peer {
                Peer::Pods(group) => table.rule(chain, |it| {
                    it.connection(self.other, FIRST).in_set(&sets.peers[group.as_str()], FIRST);
                    it.verdict(verdict);
                }),
                Peer::Block { cidr, except } if except.is_empty() => table.rule(chain, |it| {
                    self.within(it, *cidr).verdict(verdict);
                }),
                Peer::Block { cidr, except } => {
                    let block = format!("{chain}-{nth}-{at}");
                    table.chain(&block, None);
                    for part in except {
                        table.rule(&block, |it| {
                            self.within(it, *part).verdict(Verdict::Return);
                        });
                    }
                    table.rule(&block, |it| {
                        it.verdict(verdict);
                    });
                    table.rule(chain, |it| {
                        self.within(it, *cidr).verdict(Verdict::Jump(&block));
                    });
                }
            }
        }
    }

    fn within<'a, 'b, 'c>(&self, rule: &'a mut Rule<'b, 'c>, cidr: Cidr) -> &'a mut Rule<'b, 'c> {
        rule.connection(self.other, FIRST).in_network(FIRST, Compare::Equal, cidr)
    }
}

/// IPv6's ARP, which a plugin's bridge shows to these rules. With all its hops left it has passed no router (RFC 4861, 7.1).
fn pass_neighbour_discovery(rule: &mut Rule<'_, '_>) {
    const ICMPV6: u8 = 58;
    const SOLICITATION: u8 = 135;
    const ADVERTISEMENT: u8 = 136;
    rule.meta(Meta::Protocol, FIRST).compare(FIRST, Compare::Equal, &[ICMPV6]);
    rule.payload(Field::HopLimit, FIRST).compare(FIRST, Compare::Equal, &[u8::MAX]);
    rule.payload(Field::IcmpType, FIRST).compare(FIRST, Compare::AtLeast, &[SOLICITATION]);
    rule.compare(FIRST, Compare::AtMost, &[ADVERTISEMENT]).verdict(Verdict::Accept);
}

fn open_port(rule: &mut Rule<'_, '_>, port: &Port, sets: &Sets<'_>) {
    match port {
        Port::Numbers { protocol, first, last } => {
            rule.connection(Tracked::Protocol, FIRST);
            rule.compare(FIRST, Compare::Equal, &[protocol.number()]);
            if (*first, *last) != (0, u16::MAX) {
                rule.connection(Tracked::ServerPort, FIRST);
                rule.compare(FIRST, Compare::AtLeast, &first.to_be_bytes());
                rule.compare(FIRST, Compare::AtMost, &last.to_be_bytes());
            }
        }
        Port::Sockets(group) => {
            let (protocol, port) = (rule.behind_address(0), rule.behind_address(1));
            rule.connection(Tracked::Server, FIRST).connection(Tracked::Protocol, protocol);
            rule.connection(Tracked::ServerPort, port);
            rule.in_set(&sets.sockets[group.as_str()], FIRST);
        }
    }
    rule.verdict(Verdict::Accept);
}

/// The end of a closed pod's chain. Who was let through before hears of it; others wait, as behind any wall.
fn close(chain: &str, table: &mut Table<'_>) {
    table.rule(chain, |it| {
        state(it, ESTABLISHED).meta(Meta::Protocol, FIRST);
        it.compare(FIRST, Compare::Equal, &[Protocol::Tcp.number()]).reset();
    });
    table.rule(chain, |it| {
        it.verdict(Verdict::Drop);
    });
}

/// The rule ends here unless the packet has one of these states.
fn state<'a, 'b, 'c>(rule: &'a mut Rule<'b, 'c>, bits: u32) -> &'a mut Rule<'b, 'c> {
    rule.connection(Tracked::State, FIRST).bits(FIRST, bits.to_ne_bytes(), [0; 4]);
    rule.compare(FIRST, Compare::Differs, &[0; 4])
}

#[cfg(test)]
mod tests;
