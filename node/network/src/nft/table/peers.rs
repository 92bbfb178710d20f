//! An nftables table that marks probes, and tunnel packets from the cluster's other nodes, so that the rules of
//! `nft::forwarding` accept them in the host's firewall. It also keeps others away from a VXLAN device that is only a
//! fallback.
//!
//! A host may join with only the API port open. Without this table its pods would silently fail to reach pods on other
//! hosts.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::encrypted::masquerade_foreign_sources;
use super::{
    CompareOp, ElementValue, MetaKey, NftBatch, NftVerdict, PacketField, REG1, RuleBuilder,
    SetType, TableWriter, create_table, delete_table, mark_connection,
};
use crate::cidr::Cidr;
use crate::encryption;
use crate::ipam::Protocol;
use crate::links::remote::TUNNEL_PORT;
use crate::names::NetworkNames;
use crate::nft::{NftError, commit, exists};
use crate::paths::probe;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct PeerRules {
    pub vxlan_hosts: BTreeSet<Ipv4Addr>,
    pub tunnel_hosts: BTreeSet<Ipv4Addr>,
    /// A VNI that only `vxlan_hosts` may send to.
    pub restricted_vni: Option<u32>,
    /// This node's gateway address, if there are hosts to probe.
    pub probe_address: Option<Ipv4Addr>,
    /// This node's pod CIDR, if the encrypted tunnel is open as a fallback.
    pub fallback_source: Option<Cidr>,
}

/// Replaces the table, or deletes it if there are no rules.
pub fn replace(names: &NetworkNames, rules: &PeerRules) -> Result<(), NftError> {
    let (name, is_empty) = (names.peers_table(), *rules == PeerRules::default());
    if is_empty && !exists(&name)? {
        return Ok(());
    }
    let mut batch = NftBatch::ipv4();
    create_table(&name, &mut batch);
    delete_table(&name, &mut batch);
    if !is_empty {
        create_table(&name, &mut batch);
        let mut table = TableWriter { table_name: &name, batch: &mut batch, n_sets: 0 };
        admit_hosts(&mut table, rules);
        if let Some(address) = rules.probe_address {
            table.chain("output", Some(("filter", 3, -150)));
            table.chain("probes", Some(("nat", 4, 99)));
            admit_probes(&mut table, address, probe::PORT);
            // A relayed tunnel connection runs between the same addresses.
            admit_probes(&mut table, address, encryption::PORT);
        }
        if let Some(pod_cidr) = rules.fallback_source {
            masquerade_foreign_sources(&mut table, names, pod_cidr);
        }
    }
    commit(batch, &name)
}

fn admit_hosts(table: &mut TableWriter<'_>, rules: &PeerRules) {
    table.chain("input", Some(("filter", 1, -300)));
    let set_type = SetType { key: table.address_type(), data: None };
    for (set, port, hosts) in [
        ("peers", TUNNEL_PORT, &rules.vxlan_hosts),
        ("encrypted-peers", encryption::PORT, &rules.tunnel_hosts),
    ] {
        let elements: Vec<_> =
            hosts.iter().map(|it| (it.octets().to_vec(), ElementValue::None)).collect();
        table.set(set, &set_type, &elements);
        table.rule("input", |it| {
            match_udp_port(it, port);
            mark_connection(it.payload(PacketField::Source, REG1).in_set(set, REG1));
        });
    }
    if let Some(vni) = rules.restricted_vni {
        table.rule("input", |it| {
            match_udp_port(it, TUNNEL_PORT);
            it.payload(PacketField::Source, REG1).in_set("peers", REG1).verdict(NftVerdict::Accept);
        });
        table.rule("input", |it| {
            match_udp_port(it, TUNNEL_PORT);
            it.payload(PacketField::VxlanVni, REG1);
            it.compare(REG1, CompareOp::Equal, &vni.to_be_bytes()[1..]).verdict(NftVerdict::Drop);
        });
    }
}

fn admit_probes(table: &mut TableWriter<'_>, address: Ipv4Addr, port: u16) {
    let match_probe = |rule: &mut RuleBuilder<'_, '_>, field: PacketField| {
        rule.payload(field, REG1).compare(REG1, CompareOp::Equal, &address.octets());
        match_udp_port(rule, port);
    };
    for (chain, field) in [("input", PacketField::Destination), ("output", PacketField::Source)] {
        table.rule(chain, |it| {
            match_probe(it, field);
            mark_connection(it);
        });
    }
    // The first probe to a new host can precede the rule that exempts its pods from masquerading, and all later probes
    // share its conntrack entry.
    table.rule("probes", |it| {
        match_probe(it, PacketField::Source);
        it.constant(&address.octets(), REG1).source_nat(REG1);
    });
}

fn match_udp_port(rule: &mut RuleBuilder<'_, '_>, port: u16) {
    rule.meta(MetaKey::Protocol, REG1).compare(REG1, CompareOp::Equal, &[Protocol::Udp.number()]);
    rule.payload(PacketField::DestinationPort, REG1);
    rule.compare(REG1, CompareOp::Equal, &port.to_be_bytes());
}
