//! An nftables table that marks tunnel packets from the cluster's other nodes, so that the rules of `nft::forwarding`
//! accept them in the host's firewall.
//!
//! A host may join with only the API port open. Without this table its pods would silently fail to reach pods on other
//! hosts.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::{
    CompareOp, ElementValue, MetaKey, NftBatch, PacketField, REG1, SetType, TableWriter,
    create_table, delete_table, mark_connection,
};
use crate::ipam::Protocol;
use crate::nft::{NftError, commit, exists};

const PEERS: &str = "peers";

/// Replaces the table, or deletes it if there are no peers. `port` is the tunnel's UDP port.
pub fn replace(name: &str, port: u16, peers: &BTreeSet<Ipv4Addr>) -> Result<(), NftError> {
    if peers.is_empty() && !exists(name)? {
        return Ok(());
    }
    let mut batch = NftBatch::ipv4();
    create_table(name, &mut batch);
    delete_table(name, &mut batch);
    if !peers.is_empty() {
        create_table(name, &mut batch);
        let mut table = TableWriter { table_name: name, batch: &mut batch, n_sets: 0 };
        let elements: Vec<_> =
            peers.iter().map(|it| (it.octets().to_vec(), ElementValue::None)).collect();
        table.set(PEERS, &SetType { key: table.address_type(), data: None }, &elements);
        table.chain("input", Some(("filter", 1, -300)));
        table.rule("input", |it| {
            it.meta(MetaKey::Protocol, REG1).compare(
                REG1,
                CompareOp::Equal,
                &[Protocol::Udp.number()],
            );
            it.payload(PacketField::DestinationPort, REG1);
            it.compare(REG1, CompareOp::Equal, &port.to_be_bytes());
            mark_connection(it.payload(PacketField::Source, REG1).in_set(PEERS, REG1));
        });
    }
    commit(batch, name)
}
