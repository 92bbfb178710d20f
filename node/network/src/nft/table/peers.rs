//! An nftables table that marks probes, and tunnel packets from the cluster's other nodes, so that the rules of
//! `nft::forwarding` accept them in the host's firewall. It also guards a VXLAN device that is only a fallback.
//!
//! A host may join with only the API port open. Without this table its pods would silently fail to reach pods on other
//! hosts.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::encrypted::masquerade_foreign_sources;
use super::{
    CompareOp, ConntrackKey, ElementValue, MASQUERADE_MARK, MetaKey, NftBatch, NftVerdict,
    PacketField, REG1, RuleBuilder, SetType, TableWriter, create_table, delete_table,
    mark_connection, match_address,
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
    pub vxlan_guard: Option<VxlanGuard>,
    /// This node's gateway address, if there are hosts to probe.
    pub probe_address: Option<Ipv4Addr>,
    /// This node's pod CIDR, if the encrypted tunnel is open as a fallback.
    pub fallback_source: Option<Cidr>,
    /// The pod CIDRs whose direct routes have a reduced MTU.
    pub narrow_networks: Vec<Cidr>,
    /// The pod CIDRs whose direct routes carry no packets from the host's address.
    pub gateway_source_networks: Vec<Cidr>,
    /// The ports on `probe_address` that accept TCP probes.
    pub tcp_probe_ports: Vec<u16>,
}

/// VXLAN is not authenticated, and any silence of a peer opens it. So `vxlan_hosts` may send only probes, and nothing
/// may reach an address outside the pod CIDR.
#[derive(Debug, PartialEq, Eq)]
pub struct VxlanGuard {
    pub vni: u32,
    pub pod_cidr: Cidr,
    /// The hosts that may also send to pods.
    pub working_hosts: BTreeSet<Ipv4Addr>,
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
            admit_tcp_probes(&mut table, address, &rules.tcp_probe_ports);
            if !rules.gateway_source_networks.is_empty() {
                table.chain("gateway-sources", Some(("nat", 4, 99)));
            }
            for network in &rules.gateway_source_networks {
                table.rule("gateway-sources", |it| masquerade_as_gateway(it, *network, address));
            }
            if !rules.narrow_networks.is_empty() {
                fit_service_replies(&mut table, &rules.narrow_networks, address);
            }
            if let Some(guard) = &rules.vxlan_guard {
                guard_vxlan(&mut table, guard, address);
            }
        }
        if let Some(pod_cidr) = rules.fallback_source {
            masquerade_foreign_sources(&mut table, names, pod_cidr);
        }
    }
    commit(batch, &name)
}

/// On a direct path, Service traffic is masqueraded to the host's address, and the peer's route to that has the link's
/// MTU. TCP keeps this source and is told the size. Other protocols get the gateway's, whose route has the path's MTU.
fn fit_service_replies(table: &mut TableWriter<'_>, networks: &[Cidr], gateway: Ipv4Addr) {
    const DESTINATION_NAT: u32 = 1 << 5; // IPS_DST_NAT
    table.chain("narrow-tcp", Some(("filter", 4, 0)));
    table.rule("narrow-tcp", |it| {
        it.conntrack(ConntrackKey::Status, REG1);
        it.bitwise(REG1, DESTINATION_NAT.to_ne_bytes(), [0; 4]);
        it.compare(REG1, CompareOp::NotEqual, &[0; 4]).clamp_mss();
    });
    table.chain("narrow-sources", Some(("nat", 4, 99)));
    for network in networks {
        table.rule("narrow-sources", |it| {
            it.meta(MetaKey::Protocol, REG1);
            it.compare(REG1, CompareOp::NotEqual, &[Protocol::Tcp.number()]);
            masquerade_as_gateway(it, *network, gateway);
        });
    }
}

/// Masquerading would pick an address of the outgoing interface, whatever source the route names.
fn masquerade_as_gateway(rule: &mut RuleBuilder<'_, '_>, network: Cidr, gateway: Ipv4Addr) {
    rule.meta(MetaKey::Mark, REG1).bitwise(REG1, MASQUERADE_MARK.to_ne_bytes(), [0; 4]);
    rule.compare(REG1, CompareOp::NotEqual, &[0; 4]);
    match_address(rule, PacketField::Destination, network, CompareOp::Equal);
    rule.constant(&gateway.octets(), REG1).source_nat(REG1);
}

fn admit_tcp_probes(table: &mut TableWriter<'_>, address: Ipv4Addr, ports: &[u16]) {
    for port in ports {
        table.rule("input", |it| {
            it.payload(PacketField::Destination, REG1);
            it.compare(REG1, CompareOp::Equal, &address.octets());
            match_port(it, Protocol::Tcp, *port);
            mark_connection(it);
        });
    }
    table.rule("output", |it| {
        it.meta(MetaKey::Priority, REG1);
        mark_connection(it.compare(REG1, CompareOp::Equal, &probe::TCP_PRIORITY.to_ne_bytes()));
    });
}

fn admit_hosts(table: &mut TableWriter<'_>, rules: &PeerRules) {
    table.chain("input", Some(("filter", 1, -300)));
    for (set, port, hosts) in [
        ("peers", TUNNEL_PORT, &rules.vxlan_hosts),
        ("encrypted-peers", encryption::PORT, &rules.tunnel_hosts),
    ] {
        write_hosts(table, set, hosts);
        table.rule("input", |it| {
            match_udp_port(it, port);
            mark_connection(it.payload(PacketField::Source, REG1).in_set(set, REG1));
        });
    }
}

fn write_hosts(table: &mut TableWriter<'_>, set: &str, hosts: &BTreeSet<Ipv4Addr>) {
    let set_type = SetType { key: table.address_type(), data: None };
    let elements: Vec<_> =
        hosts.iter().map(|it| (it.octets().to_vec(), ElementValue::None)).collect();
    table.set(set, &set_type, &elements);
}

/// The rules look into the outer packet, because no later hook knows which host has sent it.
fn guard_vxlan(table: &mut TableWriter<'_>, guard: &VxlanGuard, gateway: Ipv4Addr) {
    const CHAIN: &str = "vxlan-guard";
    const ETHER_TYPE: u32 = 12;
    const PROTOCOL: u32 = 23;
    const DESTINATION: u32 = 30;
    const DESTINATION_PORT: u32 = 36;
    let match_frame = |rule: &mut RuleBuilder<'_, '_>, offset: u32, bytes: &[u8]| {
        rule.payload(PacketField::VxlanFrame { offset, len: bytes.len() as u32 }, REG1);
        rule.compare(REG1, CompareOp::Equal, bytes);
    };
    write_hosts(table, "working-peers", &guard.working_hosts);
    table.chain(CHAIN, None);
    table.rule("input", |it| {
        match_udp_port(it, TUNNEL_PORT);
        it.payload(PacketField::VxlanVni, REG1);
        it.compare(REG1, CompareOp::Equal, &guard.vni.to_be_bytes()[1..]);
        it.verdict(NftVerdict::Goto(CHAIN));
    });
    table.rule(CHAIN, |it| {
        it.payload(PacketField::Source, REG1).in_set("working-peers", REG1);
        match_frame(it, ETHER_TYPE, &[0x08, 0x00]); // IPv4
        let destination = PacketField::VxlanFrame { offset: DESTINATION, len: 4 };
        match_address(it, destination, guard.pod_cidr, CompareOp::Equal);
        it.verdict(NftVerdict::Accept);
    });
    table.rule(CHAIN, |it| {
        it.payload(PacketField::Source, REG1).in_set("peers", REG1);
        match_frame(it, ETHER_TYPE, &[0x08, 0x00, 0x45]); // IPv4 without options
        match_frame(it, PROTOCOL, &[Protocol::Udp.number()]);
        match_frame(it, DESTINATION, &gateway.octets());
        match_frame(it, DESTINATION_PORT, &probe::PORT.to_be_bytes());
        it.verdict(NftVerdict::Accept);
    });
    table.rule(CHAIN, |it| {
        it.verdict(NftVerdict::Drop);
    });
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
    match_port(rule, Protocol::Udp, port);
}

fn match_port(rule: &mut RuleBuilder<'_, '_>, protocol: Protocol, port: u16) {
    rule.meta(MetaKey::Protocol, REG1).compare(REG1, CompareOp::Equal, &[protocol.number()]);
    rule.payload(PacketField::DestinationPort, REG1);
    rule.compare(REG1, CompareOp::Equal, &port.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use super::*;
    use crate::links::tests::in_test_namespace;

    const GATEWAY: [u8; 4] = [10, 244, 0, 1];
    const POD: [u8; 4] = [10, 244, 0, 2];

    /// A UDP packet inside VXLAN, with only the fields that the rules read.
    fn vxlan_packet(vni: u8, destination: [u8; 4], port: u16) -> [u8; 50] {
        let mut packet = [0; 50];
        (packet[6], packet[20], packet[22], packet[31]) = (vni, 0x08, 0x45, 17);
        packet[38..42].copy_from_slice(&destination);
        packet[44..46].copy_from_slice(&port.to_be_bytes());
        packet
    }

    #[test]
    fn fallback_vxlan_admits_only_what_each_host_needs() {
        in_test_namespace(&[], &[], || {
            let [working, tested, stranger] = [2, 3, 4].map(|it| Ipv4Addr::new(127, 0, 0, it));
            let pod_cidr = "10.244.0.0/24".parse().unwrap();
            let rules = PeerRules {
                vxlan_hosts: [working, tested].into(),
                vxlan_guard: Some(VxlanGuard { vni: 7, pod_cidr, working_hosts: [working].into() }),
                probe_address: Some(GATEWAY.into()),
                ..PeerRules::default()
            };
            replace(&NetworkNames::for_node("a"), &rules).unwrap();
            let address = (Ipv4Addr::LOCALHOST, TUNNEL_PORT);
            let device = UdpSocket::bind(address).unwrap();
            device.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
            // A packet that wrongly passes is received in place of the next admitted one.
            for (sender, packet, is_admitted) in [
                (stranger, vxlan_packet(7, GATEWAY, probe::PORT), false),
                (tested, vxlan_packet(7, POD, probe::PORT), false),
                (tested, vxlan_packet(7, GATEWAY, 53), false),
                (working, vxlan_packet(7, [192, 0, 2, 1], 53), false),
                (working, vxlan_packet(7, POD, 53), true),
                (tested, vxlan_packet(7, GATEWAY, probe::PORT), true),
                (stranger, vxlan_packet(1, POD, 53), true),
            ] {
                UdpSocket::bind((sender, 0)).unwrap().send_to(&packet, address).unwrap();
                if is_admitted {
                    let mut received = [0; 50];
                    device.recv(&mut received).unwrap();
                    assert_eq!(received, packet, "from {sender}");
                }
            }
        });
    }
}
