//! An nftables bridge-family table that prevents pods from spoofing their source address.
//!
//! NetworkPolicies identify a pod by its address, and a pod with `NET_RAW` can forge it. Only the bridge family still
//! sees which veth a packet came from; later hooks see only the bridge.
//!
//! Policies see only routed traffic. So a pod may send IP frames only to the host's MAC address, its ARP requests reach
//! no other pod, and it receives only packets for its own addresses, even if it claims another pod's MAC address.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{
    CompareOp, ElementValue, MetaKey, NftBatch, NftVerdict, PacketField, REG1, RuleBuilder,
    SetType, TYPE_INTERFACE_NAME, TYPE_IPV4, TYPE_IPV6, TableWriter, concat_type, create_table,
    delete_table, padded_link_name, reg32,
};
use crate::cidr::{IpFamily, octets};

/// The base chain, which is never empty. The NetworkPolicy table has a chain of the same name, so that one
/// `TableMonitor` can watch both tables for external changes.
const CHAIN: &str = "ingress";
/// Accepts only frames with the sending pod's own source address.
const SOURCE_CHECK_CHAIN: &str = "own";
/// The names of the pods' host-side veths.
const POD_VETHS_SET: &str = "links";
const IPV4: u16 = 0x0800;
const IPV6: u16 = 0x86dd;
const ARP: u16 = 0x0806;
const PACKET_HOST: u8 = 0;
/// The nftables type and length of an interface name.
const INTERFACE_NAME_TYPE: (u32, u32) = (TYPE_INTERFACE_NAME, 16);

/// The allowed source addresses of each pod, by the name of its host-side veth.
pub type AllowedSources = BTreeMap<String, Vec<IpAddr>>;

/// Replaces the table, or deletes it if `sources` is empty. Interfaces that are not listed are not filtered.
pub fn write(name: &str, sources: &AllowedSources, batch: &mut NftBatch) {
    create_table(name, batch);
    delete_table(name, batch);
    if sources.is_empty() {
        return;
    }
    create_table(name, batch);
    let mut table = TableWriter { table_name: name, batch, n_sets: 0 };
    // Runs before br_netfilter (priority 0) passes the frame to conntrack.
    table.chain(CHAIN, Some(("filter", 0, -300)));
    table.chain(SOURCE_CHECK_CHAIN, None);
    let links: Vec<_> =
        sources.keys().map(|it| (padded_link_name(it).to_vec(), ElementValue::None)).collect();
    table.set(POD_VETHS_SET, &SetType { key: INTERFACE_NAME_TYPE, data: None }, &links);
    for (family, address) in [(IpFamily::V4, (TYPE_IPV4, 4)), (IpFamily::V6, (TYPE_IPV6, 16))] {
        let pairs = sources
            .iter()
            .flat_map(|(link, addresses)| addresses.iter().map(move |it| (link, *it)));
        let key = |(link, it): (&String, IpAddr)| {
            ([&padded_link_name(link)[..], &octets(it)].concat(), ElementValue::None)
        };
        let elements: Vec<_> = pairs.filter(|it| family.contains(it.1)).map(key).collect();
        table.set(
            &family.to_string(),
            &SetType { key: concat_type(&[INTERFACE_NAME_TYPE, address]), data: None },
            &elements,
        );
    }
    table.rule(CHAIN, |it| {
        it.meta(MetaKey::InputInterfaceName, REG1)
            .in_set(POD_VETHS_SET, REG1)
            .verdict(NftVerdict::Goto(SOURCE_CHECK_CHAIN));
    });
    for (ether_type, family, sender) in [
        (IPV4, IpFamily::V4, PacketField::Source),
        (IPV6, IpFamily::V6, PacketField::Source),
        (ARP, IpFamily::V4, PacketField::ArpSender),
    ] {
        table.rule(SOURCE_CHECK_CHAIN, |it| {
            it.1 = family;
            match_ether_type(it, ether_type);
            if ether_type != ARP {
                it.meta(MetaKey::PacketType, REG1).compare(REG1, CompareOp::Equal, &[PACKET_HOST]);
            }
            it.meta(MetaKey::InputInterfaceName, REG1).payload(sender, reg32(4));
            it.in_set(&family.to_string(), REG1).verdict(NftVerdict::Accept);
        });
    }
    table.rule(SOURCE_CHECK_CHAIN, |it| {
        it.verdict(NftVerdict::Drop);
    });
    restrict_delivery(&mut table);
}

fn restrict_delivery(table: &mut TableWriter<'_>) {
    table.chain("between-pods", Some(("filter", 2, -300)));
    table.rule("between-pods", |it| {
        match_ether_type(it, ARP);
        it.meta(MetaKey::InputInterfaceName, REG1)
            .in_set(POD_VETHS_SET, REG1)
            .verdict(NftVerdict::Drop);
    });
    table.chain("egress", Some(("filter", 4, 0)));
    table.chain("to-pod", None);
    table.rule("egress", |it| {
        it.meta(MetaKey::OutputInterfaceName, REG1)
            .in_set(POD_VETHS_SET, REG1)
            .verdict(NftVerdict::Goto("to-pod"));
    });
    for (ether_type, family) in [(IPV4, IpFamily::V4), (IPV6, IpFamily::V6)] {
        table.rule("to-pod", |it| {
            it.1 = family;
            match_ether_type(it, ether_type);
            it.meta(MetaKey::OutputInterfaceName, REG1).payload(PacketField::Destination, reg32(4));
            it.in_set(&family.to_string(), REG1).verdict(NftVerdict::Accept);
        });
    }
    // ARP and multicast frames that get this far come from the host.
    table.rule("to-pod", |it| {
        match_ether_type(it, ARP);
        it.verdict(NftVerdict::Accept);
    });
    table.rule("to-pod", |it| {
        it.payload(PacketField::FirstMacByte, REG1).bitwise(REG1, [1], [0]);
        it.compare(REG1, CompareOp::Equal, &[1]).verdict(NftVerdict::Accept);
    });
    table.rule("to-pod", |it| {
        it.verdict(NftVerdict::Drop);
    });
}

fn match_ether_type(rule: &mut RuleBuilder<'_, '_>, ether_type: u16) {
    rule.meta(MetaKey::EtherType, REG1).compare(REG1, CompareOp::Equal, &ether_type.to_be_bytes());
}
