//! Encodes NetworkPolicies as a table separate from the Service table, so that each is rewritten independently.
//!
//! The `egress` and `ingress` chains use the forward hook, so traffic from and to host processes (including probes) is
//! never filtered; `dns_filter` covers cluster DNS. Both chains look up the isolated pod in a verdict map. Pods with
//! the same policies share a chain that jumps to each policy's chain and then drops. Peer addresses and named ports are
//! sets.
//!
//! Rules match on the connection, not the packet: its initiator, its responder after NAT, and the responder's port.
//! Replies therefore pass with their requests, and a connection that a policy change forbids is blocked at its next
//! packet in either direction, without scanning conntrack. TCP connections get a reset.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kactor_facts::ConnectionFailure::{self, DeniedByPeer, EgressDenied, IngressDenied};

use super::tunnel::VxlanPortFilter;
use super::{
    CompareOp, ElementValue, MetaKey, NftBatch, NftVerdict, PacketField, REG1, RuleBuilder,
    SetType, TYPE_VERDICT, TableWriter, address_tuple_key, concat_type, create_table, delete_table,
    failure_chain, hairpin_key,
};
use crate::cidr::{Cidr, IpFamily, octets};
use crate::ipam::Protocol;
use crate::nft::expression::ConntrackKey;
use crate::policies::dns::DnsFilter;
use crate::policies::ingress_proxy::ProxyNat;
use crate::policies::{AllowRule, AllowedPeer, AllowedPort, DirectionRules, PolicyRules};

/// NF_CT_STATE_INVALID_BIT and NF_CT_STATE_UNTRACKED_BIT.
pub(super) const INVALID_OR_UNTRACKED: u32 = 1 | 1 << 6;
/// The state bit of IP_CT_ESTABLISHED.
const ESTABLISHED: u32 = 1 << 1;
/// The nftables set that matches pods connecting to themselves (hairpin traffic): each pod's address, as both client
/// and server.
const HAIRPIN_SET: &str = "themselves";

/// Replaces the table, or deletes it if no pod is isolated.
pub fn write(name: &str, policies: &PolicyRules, batch: &mut NftBatch) {
    write_with_filters(name, policies, None, None, None, batch);
}

/// Like `write`, and also writes the VXLAN port filter, the DNS filter and the proxy's NAT. The first is needed even if
/// no local pod is isolated, since isolated pods may run on another node.
pub(crate) fn write_with_filters(
    name: &str,
    policies: &PolicyRules,
    tunnel_filter: Option<&VxlanPortFilter>,
    dns_filter: Option<&DnsFilter>,
    proxy_nat: Option<&ProxyNat>,
    batch: &mut NftBatch,
) {
    create_table(name, batch);
    delete_table(name, batch);
    let has_filters = !policies.is_empty() || tunnel_filter.is_some() || dns_filter.is_some();
    if !has_filters && proxy_nat.is_none() {
        return;
    }
    create_table(name, batch);
    let mut table = TableWriter { table_name: name, batch, n_sets: 0 };
    if let Some(proxy_nat) = proxy_nat {
        table.translate_proxy_source(proxy_nat);
    }
    if !has_filters {
        // `TableMonitor` notices a flush by this chain. Without a hook, it costs packets nothing.
        table.chain("ingress", None);
        return table.rule("ingress", |it| {
            it.verdict(NftVerdict::Accept);
        });
    }
    let sets = PolicySets {
        peers: short_names("peers", policies.peers.keys()),
        // A named port resolves to socket addresses.
        named_ports: short_names("sockets", policies.named_ports.keys()),
        named_port_protocols: policies
            .named_ports
            .iter()
            .map(|(group, sockets)| (group.as_str(), sockets.iter().map(|it| it.1).collect()))
            .collect(),
    };
    table.write_group_sets(policies, &sets);
    let (client, server) = (
        (ConntrackKey::Client, PacketField::Source),
        (ConntrackKey::Server, PacketField::Destination),
    );
    let egress = PolicyDirection {
        name: "egress",
        rules: &policies.egress,
        local: client,
        peer: server.0,
        failures: &[EgressDenied],
    };
    let ingress = PolicyDirection {
        name: "ingress",
        rules: &policies.ingress,
        local: server,
        peer: client.0,
        failures: &[IngressDenied, DeniedByPeer],
    };
    egress.write(10, &sets, &mut table);
    ingress.write(20, &sets, &mut table);
    if let Some(tunnel_filter) = tunnel_filter {
        table.filter_vxlan_port(tunnel_filter);
    }
    if let Some(dns_filter) = dns_filter {
        table.filter_dns(dns_filter);
    }
}

/// Short kernel names for objects whose own names are too long.
type ShortNames<'a> = BTreeMap<&'a str, String>;

fn short_names<'a>(prefix: &str, names: impl Iterator<Item = &'a String>) -> ShortNames<'a> {
    names.enumerate().map(|(index, it)| (it.as_str(), format!("{prefix}-{index}"))).collect()
}

struct PolicySets<'a> {
    peers: ShortNames<'a>,
    named_ports: ShortNames<'a>,
    named_port_protocols: BTreeMap<&'a str, BTreeSet<Protocol>>,
}

impl TableWriter<'_> {
    fn write_group_sets(&mut self, policies: &PolicyRules, sets: &PolicySets<'_>) {
        for (group, addresses) in &policies.peers {
            let elements = addresses.iter().map(|it| (octets(*it), ElementValue::None));
            let set_type = SetType { key: self.address_type(), data: None };
            self.set(&sets.peers[group.as_str()], &set_type, &elements.collect::<Vec<_>>());
        }
        for (group, endpoints) in &policies.named_ports {
            let elements = endpoints.iter().map(|it| (address_tuple_key(it), ElementValue::None));
            let set_type = SetType { key: self.address_tuple_type(), data: None };
            self.set(&sets.named_ports[group.as_str()], &set_type, &elements.collect::<Vec<_>>());
        }
        let pods = policies.ingress.pods.keys().chain(policies.egress.pods.keys());
        let pods: BTreeSet<_> = pods.map(|it| hairpin_key(*it)).collect();
        let set_type = SetType { key: concat_type(&[self.address_type(); 2]), data: None };
        let elements: Vec<_> = pods.into_iter().map(|it| (it, ElementValue::None)).collect();
        self.set(HAIRPIN_SET, &set_type, &elements);
    }
}

/// One policy direction, and which end of a connection is the local pod.
struct PolicyDirection<'a> {
    name: &'static str,
    rules: &'a DirectionRules,
    /// The local pod's end, as a conntrack key and as a packet field.
    local: (ConntrackKey, PacketField),
    peer: ConntrackKey,
    /// What a denied packet counts as.
    failures: &'static [ConnectionFailure],
}

impl PolicyDirection<'_> {
    fn write(&self, priority: i32, sets: &PolicySets<'_>, table: &mut TableWriter<'_>) {
        let (name, direction) = (self.name, self.rules);
        let chains = short_names(name, direction.policies.keys());
        let pod_chains: BTreeSet<&Vec<String>> = direction.pods.values().collect();
        let pod_chains: BTreeMap<&Vec<String>, String> =
            pod_chains.into_iter().zip((0..).map(|index| format!("{name}-pods-{index}"))).collect();
        table.chain(name, Some(("filter", 2, priority)));
        self.failures.iter().for_each(|it| table.chain(failure_chain(*it), None));
        chains.values().chain(pod_chains.values()).for_each(|it| table.chain(it, None));
        for (policy, allow_rules) in &direction.policies {
            let chain = &chains[policy.as_str()];
            for (index, allow) in allow_rules.iter().enumerate() {
                self.write_allow_rule(chain, index, allow, sets, table);
            }
        }
        for (policy_names, chain) in &pod_chains {
            for policy in *policy_names {
                table.rule(chain, |it| {
                    it.verdict(NftVerdict::Jump(&chains[policy.as_str()]));
                });
            }
            self.failures.iter().for_each(|it| table.count_failure(chain, *it));
            write_default_deny(chain, table);
        }
        let pods = format!("{name}-pods");
        let element = |(pod, policy_names): (&IpAddr, &Vec<String>)| {
            (octets(*pod), ElementValue::Verdict(pod_chains[policy_names].clone()))
        };
        let set_type = SetType { key: table.address_type(), data: Some((TYPE_VERDICT, 0)) };
        table.set(&pods, &set_type, &direction.pods.iter().map(element).collect::<Vec<_>>());
        if table.batch.family() == IpFamily::V6 {
            table.rule(name, accept_neighbor_discovery);
        }
        // An untracked packet fails every conntrack match, so only an allow-all rule accepts it.
        table.rule(name, |it| {
            match_state(it, INVALID_OR_UNTRACKED)
                .payload(self.local.1, REG1)
                .verdict_map(&pods, REG1);
        });
        // A pod may always reach itself through a Service.
        table.rule(name, |it| {
            let second_register = it.reg_after_address(0);
            it.conntrack(ConntrackKey::Client, REG1)
                .conntrack(ConntrackKey::Server, second_register);
            it.in_set(HAIRPIN_SET, REG1).verdict(NftVerdict::Accept);
        });
        table.rule(name, |it| {
            it.conntrack(self.local.0, REG1).verdict_map(&pods, REG1);
        });
    }

    /// Writes one allow rule. Peers are matched in the policy's chain, and ports in a separate chain.
    fn write_allow_rule(
        &self,
        chain: &str,
        index: usize,
        allow: &AllowRule,
        sets: &PolicySets<'_>,
        table: &mut TableWriter<'_>,
    ) {
        let ports_chain = format!("{chain}-{index}");
        let verdict = match &allow.ports {
            None => NftVerdict::Accept,
            Some(allowed_ports) => {
                table.chain(&ports_chain, None);
                allowed_ports.iter().for_each(|port| allow_port(&ports_chain, port, sets, table));
                NftVerdict::Jump(&ports_chain)
            }
        };
        let Some(peers) = &allow.peers else {
            return table.rule(chain, |it| {
                it.verdict(verdict);
            });
        };
        for (peer_index, peer) in peers.iter().enumerate() {
            match peer {
                AllowedPeer::Pods(group) => table.rule(chain, |it| {
                    it.conntrack(self.peer, REG1).in_set(&sets.peers[group.as_str()], REG1);
                    it.verdict(verdict);
                }),
                AllowedPeer::IpBlock { cidr, except } if except.is_empty() => {
                    table.rule(chain, |it| {
                        self.match_peer_cidr(it, *cidr).verdict(verdict);
                    })
                }
                AllowedPeer::IpBlock { cidr, except } => {
                    let block_chain = format!("{chain}-{index}-{peer_index}");
                    table.chain(&block_chain, None);
                    for excluded in except {
                        table.rule(&block_chain, |it| {
                            self.match_peer_cidr(it, *excluded).verdict(NftVerdict::Return);
                        });
                    }
                    table.rule(&block_chain, |it| {
                        it.verdict(verdict);
                    });
                    table.rule(chain, |it| {
                        self.match_peer_cidr(it, *cidr).verdict(NftVerdict::Jump(&block_chain));
                    });
                }
            }
        }
    }

    fn match_peer_cidr<'a, 'b, 'c>(
        &self,
        rule: &'a mut RuleBuilder<'b, 'c>,
        cidr: Cidr,
    ) -> &'a mut RuleBuilder<'b, 'c> {
        rule.conntrack(self.peer, REG1).in_network(REG1, CompareOp::Equal, cidr)
    }
}

/// Accepts IPv6 neighbor discovery, which a CNI plugin's bridge passes through these rules. A hop limit of 255 proves
/// that it was not routed (RFC 4861, 7.1).
fn accept_neighbor_discovery(rule: &mut RuleBuilder<'_, '_>) {
    const ICMPV6: u8 = 58;
    const SOLICITATION: u8 = 135;
    const ADVERTISEMENT: u8 = 136;
    rule.meta(MetaKey::Protocol, REG1).compare(REG1, CompareOp::Equal, &[ICMPV6]);
    rule.payload(PacketField::HopLimit, REG1).compare(REG1, CompareOp::Equal, &[u8::MAX]);
    rule.payload(PacketField::IcmpType, REG1).compare(REG1, CompareOp::AtLeast, &[SOLICITATION]);
    rule.compare(REG1, CompareOp::AtMost, &[ADVERTISEMENT]).verdict(NftVerdict::Accept);
}

fn allow_port(chain: &str, port: &AllowedPort, sets: &PolicySets<'_>, table: &mut TableWriter<'_>) {
    let match_protocol = |rule: &mut RuleBuilder<'_, '_>, protocol: &Protocol| {
        rule.conntrack(ConntrackKey::Protocol, REG1);
        rule.compare(REG1, CompareOp::Equal, &[protocol.number()]);
    };
    match port {
        AllowedPort::Numbers { protocol, first, last } => table.rule(chain, |rule| {
            match_protocol(rule, protocol);
            if (*first, *last) != (0, u16::MAX) {
                rule.conntrack(ConntrackKey::ServerPort, REG1);
                rule.compare(REG1, CompareOp::AtLeast, &first.to_be_bytes());
                rule.compare(REG1, CompareOp::AtMost, &last.to_be_bytes());
            }
            rule.verdict(NftVerdict::Accept);
        }),
        AllowedPort::NamedPort(group) => {
            for protocol in &sets.named_port_protocols[group.as_str()] {
                table.rule(chain, |rule| {
                    // The set implies this match, but `nft` needs it to load the rule: it gives the port its type.
                    match_protocol(rule, protocol);
                    let (second, third) = (rule.reg_after_address(0), rule.reg_after_address(1));
                    rule.conntrack(ConntrackKey::Server, REG1);
                    rule.conntrack(ConntrackKey::Protocol, second);
                    rule.conntrack(ConntrackKey::ServerPort, third);
                    rule.in_set(&sets.named_ports[group.as_str()], REG1);
                    rule.verdict(NftVerdict::Accept);
                });
            }
        }
    }
}

/// Ends an isolated pod's chain: resets established TCP connections and silently drops everything else.
fn write_default_deny(chain: &str, table: &mut TableWriter<'_>) {
    table.rule(chain, |it| {
        match_state(it, ESTABLISHED).meta(MetaKey::Protocol, REG1);
        it.compare(REG1, CompareOp::Equal, &[Protocol::Tcp.number()]).reset();
    });
    table.rule(chain, |it| {
        it.verdict(NftVerdict::Drop);
    });
}

/// Matches if the packet's conntrack state is one of `bits`.
pub(super) fn match_state<'a, 'b, 'c>(
    rule: &'a mut RuleBuilder<'b, 'c>,
    bits: u32,
) -> &'a mut RuleBuilder<'b, 'c> {
    rule.conntrack(ConntrackKey::State, REG1).bitwise(REG1, bits.to_ne_bytes(), [0; 4]);
    rule.compare(REG1, CompareOp::NotEqual, &[0; 4])
}

#[cfg(test)]
mod tests;
