//! The chain in the NetworkPolicy table that drops DNS queries from pods whose policies do not allow them.

use super::{
    CompareOp, ElementValue, MetaKey, NftVerdict, PacketField, REG1, SetType, TYPE_PROTOCOL,
    TableWriter, concat_type, padded, reg32,
};
use crate::cidr::octets;
use crate::dns::LISTEN_PORT;
use crate::policies::dns::DnsFilter;

const CHAIN: &str = "dns";
const DENIED: &str = "dns-denied";

impl TableWriter<'_> {
    /// Writes the chain on the input hook. That hook runs after the DNAT from port 53, so the chain matches the
    /// server's real port and also covers queries sent directly to that port.
    pub(super) fn filter_dns(&mut self, filter: &DnsFilter) {
        let keys = filter.denied.iter().map(|(pod, protocol)| {
            ([&octets(*pod)[..], &padded(&[protocol.number()])].concat(), ElementValue::None)
        });
        let set_type =
            SetType { key: concat_type(&[self.address_type(), (TYPE_PROTOCOL, 4)]), data: None };
        self.set(DENIED, &set_type, &keys.collect::<Vec<_>>());
        self.chain(CHAIN, Some(("filter", 1, 0)));
        self.rule(CHAIN, |it| {
            it.payload(PacketField::Destination, REG1);
            it.compare(REG1, CompareOp::Equal, &filter.server.octets());
            it.payload(PacketField::Source, REG1)
                .meta(MetaKey::Protocol, reg32(1))
                .in_set(DENIED, REG1);
            it.payload(PacketField::DestinationPort, REG1);
            it.compare(REG1, CompareOp::Equal, &LISTEN_PORT.to_be_bytes())
                .verdict(NftVerdict::Drop);
        });
    }
}
