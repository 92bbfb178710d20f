//! An nftables table that sends the open connections of a load balancer address on to the node that had the address.
//!
//! Only that node's conntrack knows their endpoints. Here such a packet is in the state `new` without being a SYN, and
//! NAT would pick another endpoint, which resets the connection. The other node replies to the client directly.

use super::{
    CompareOp, ConntrackKey, MetaKey, NftBatch, NftVerdict, PacketField, REG1, TableWriter,
    create_table, delete_table,
};
use crate::cidr::{IpFamily, octets};
use crate::hand_over::Forwards;
use crate::ipam::Protocol;
use crate::nft::{NftError, TableId, commit, exists};

const CHAIN: &str = "prerouting";
const SYN: u8 = 2;
/// NF_CT_STATE_BIT(IP_CT_NEW).
const STATE_NEW: u32 = 1 << 3;

/// Replaces the table of each family, or deletes it if it has nothing to forward.
pub fn replace(name: &str, forwards: &Forwards) -> Result<(), NftError> {
    IpFamily::BOTH.into_iter().try_for_each(|family| replace_family(name, family, forwards))
}

fn replace_family(name: &str, family: IpFamily, forwards: &Forwards) -> Result<(), NftError> {
    let forwards: Vec<_> = forwards.iter().filter(|(it, _)| family.contains(**it)).collect();
    if forwards.is_empty() && !exists(TableId { family, name })? {
        return Ok(());
    }
    let mut batch = NftBatch::new(family);
    create_table(name, &mut batch);
    delete_table(name, &mut batch);
    if !forwards.is_empty() {
        create_table(name, &mut batch);
        let mut table = TableWriter { table_name: name, batch: &mut batch, n_sets: 0 };
        // Between conntrack and NAT.
        table.chain(CHAIN, Some(("filter", 0, -150)));
        for (address, node) in forwards {
            table.rule(CHAIN, |it| {
                it.payload(PacketField::Destination, REG1);
                it.compare(REG1, CompareOp::Equal, &octets(*address));
                it.meta(MetaKey::Protocol, REG1);
                it.compare(REG1, CompareOp::Equal, &[Protocol::Tcp.number()]);
                it.payload(PacketField::TcpFlags, REG1).bitwise(REG1, [SYN], [0]);
                it.compare(REG1, CompareOp::Equal, &[0]);
                it.conntrack(ConntrackKey::State, REG1).bitwise(
                    REG1,
                    STATE_NEW.to_ne_bytes(),
                    [0; 4],
                );
                it.compare(REG1, CompareOp::NotEqual, &[0; 4]);
                it.constant(&octets(*node), REG1).duplicate_to(REG1).verdict(NftVerdict::Drop);
            });
        }
    }
    commit(batch, name)
}
