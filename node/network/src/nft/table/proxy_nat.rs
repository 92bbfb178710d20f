//! The chains in the NetworkPolicy table that give the Ingress proxy its address.
//!
//! No interface has the address, so masquerading never picks it.

use super::{CompareOp, MetaKey, NftVerdict, PacketField, REG1, TableWriter, match_address};
use crate::cidr::octets;
use crate::policies::ingress_proxy::ProxyNat;

const NAT_CHAIN: &str = "proxy-source";
const GUARD_CHAIN: &str = "proxy-guard";

impl TableWriter<'_> {
    pub(super) fn translate_proxy_source(&mut self, nat: &ProxyNat) {
        let address = octets(nat.address);
        // Before the chains that masquerade.
        self.chain(NAT_CHAIN, Some(("nat", 4, 99)));
        for network in &nat.destinations {
            self.rule(NAT_CHAIN, |it| {
                it.meta(MetaKey::SocketUser, REG1);
                it.compare(REG1, CompareOp::Equal, &nat.user.to_ne_bytes());
                match_address(it, PacketField::Destination, *network, CompareOp::Equal);
                it.constant(&address, REG1).source_nat(REG1);
            });
        }
        if nat.is_guarded {
            // A packet that has the address before NAT is forged.
            self.chain(GUARD_CHAIN, Some(("filter", 4, 0)));
            self.rule(GUARD_CHAIN, |it| {
                it.payload(PacketField::Source, REG1);
                it.compare(REG1, CompareOp::Equal, &address).verdict(NftVerdict::Drop);
            });
        }
    }
}
