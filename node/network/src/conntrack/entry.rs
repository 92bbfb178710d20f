//! A UDP conntrack entry in ctnetlink format: decoded from a dump, encoded for deletion.
//!
//! The constants are from linux/netfilter/nfnetlink_conntrack.h. Addresses and ports are big-endian.

use std::net::{IpAddr, SocketAddr};

use crate::cidr::octets;
use crate::ipam::Protocol;
use crate::nft::message::{AttributeWriter, attributes};

const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_TUPLE_ZONE: u16 = 3;
/// In each family, the attribute number of the destination address is that of the source address plus one.
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V6_SRC: u16 = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConntrackEntry {
    pub client: SocketAddr,
    /// The destination before NAT.
    pub original_destination: SocketAddr,
    /// The source of replies: the endpoint, or `original_destination` if there was no DNAT.
    pub reply_source: SocketAddr,
    /// The client address as seen by the endpoint, after SNAT.
    pub(crate) reply_destination: IpAddr,
    /// Distinguishes this entry from a later one with the same tuple.
    id: [u8; 4],
}

/// Source and destination of one direction of a flow.
struct Tuple {
    source: SocketAddr,
    destination: SocketAddr,
}

impl ConntrackEntry {
    /// Decodes a message's attributes. Returns `None` for other protocols and for entries in a conntrack zone, which
    /// kactor's rules never use.
    pub fn decode(message: &[u8]) -> Option<Self> {
        let (mut original, mut reply, mut id) = (None, None, None);
        for (kind, value) in attributes(message) {
            match kind {
                CTA_TUPLE_ORIG => original = Some(Tuple::decode(value)?),
                CTA_TUPLE_REPLY => reply = Some(Tuple::decode(value)?),
                CTA_ID => id = value.try_into().ok(),
                CTA_ZONE => return None,
                _ => {}
            }
        }
        let Tuple { source: client, destination: original_destination } = original?;
        let Tuple { source: reply_source, destination: reply_destination } = reply?;
        Some(Self {
            client,
            original_destination,
            reply_source,
            reply_destination: reply_destination.ip(),
            id: id?,
        })
    }

    /// Encodes the attributes that identify this entry. A delete request without a tuple would flush the whole table.
    pub fn encode(&self, writer: &mut AttributeWriter<'_>) {
        writer.nested(CTA_TUPLE_ORIG, |it| {
            it.nested(CTA_TUPLE_IP, |it| {
                let source = if self.client.is_ipv4() { CTA_IP_V4_SRC } else { CTA_IP_V6_SRC };
                it.bytes(source, &octets(self.client.ip()));
                it.bytes(source + 1, &octets(self.original_destination.ip()));
            });
            it.nested(CTA_TUPLE_PROTO, |it| {
                it.bytes(1, &[Protocol::Udp.number()]);
                it.bytes(2, &self.client.port().to_be_bytes());
                it.bytes(3, &self.original_destination.port().to_be_bytes());
            });
        });
        writer.bytes(CTA_ID, &self.id);
    }
}

impl Tuple {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let find = |bytes: &[u8], attribute_type| {
            attributes(bytes).find(|it| it.0 == attribute_type).map(|it| it.1.to_vec())
        };
        let (addresses, ports) = (find(bytes, CTA_TUPLE_IP)?, find(bytes, CTA_TUPLE_PROTO)?);
        if find(&ports, 1)? != [Protocol::Udp.number()] || find(bytes, CTA_TUPLE_ZONE).is_some() {
            return None;
        }
        let socket_address = |offset: u16| {
            let address = match find(&addresses, CTA_IP_V4_SRC + offset) {
                Some(it) => IpAddr::from(<[u8; 4]>::try_from(it).ok()?),
                None => IpAddr::from(
                    <[u8; 16]>::try_from(find(&addresses, CTA_IP_V6_SRC + offset)?).ok()?,
                ),
            };
            let port: [u8; 2] = find(&ports, 2 + offset)?.try_into().ok()?;
            Some(SocketAddr::new(address, u16::from_be_bytes(port)))
        };
        Some(Self { source: socket_address(0)?, destination: socket_address(1)? })
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Parses `CLIENT ORIGINAL_DESTINATION REPLY_SOURCE`, such as `10.244.0.9:4000 10.96.0.7:53 10.244.0.2:5353`.
    pub fn entry(text: &str) -> ConntrackEntry {
        let mut addresses = text.split(' ').map(|it| it.parse().unwrap());
        let mut next = || addresses.next().unwrap();
        let client: SocketAddr = next();
        ConntrackEntry {
            client,
            original_destination: next(),
            reply_source: next(),
            reply_destination: client.ip(),
            id: [0, 0, 0, 7],
        }
    }

    /// Encodes an entry as in a kernel dump.
    fn dump_entry(protocol: u8, extra: &dyn Fn(&mut AttributeWriter<'_>)) -> Vec<u8> {
        let tuple = |it: &mut AttributeWriter<'_>, kind, (from, to): ([u8; 4], [u8; 4])| {
            it.nested(kind, |it| {
                it.nested(CTA_TUPLE_IP, |it| {
                    it.bytes(1, &from);
                    it.bytes(2, &to);
                });
                it.nested(CTA_TUPLE_PROTO, |it| {
                    it.bytes(1, &[protocol]);
                    it.bytes(2, &[0, from[3]]);
                    it.bytes(3, &[0, to[3]]);
                });
            });
        };
        let mut bytes = Vec::new();
        let mut writer = AttributeWriter::new(&mut bytes);
        tuple(&mut writer, CTA_TUPLE_ORIG, ([10, 244, 0, 9], [10, 96, 0, 7]));
        tuple(&mut writer, CTA_TUPLE_REPLY, ([10, 244, 0, 2], [10, 244, 0, 9]));
        writer.number(3, 0x1aa); // CTA_STATUS
        writer.number(CTA_ID, 7);
        extra(&mut writer);
        bytes
    }

    #[test]
    fn decodes_and_encodes_udp_entry() {
        let decoded = ConntrackEntry::decode(&dump_entry(17, &|_| {})).unwrap();
        assert_eq!(decoded, entry("10.244.0.9:9 10.96.0.7:7 10.244.0.2:2"));
        let mut bytes = Vec::new();
        decoded.encode(&mut AttributeWriter::new(&mut bytes));
        let dump = dump_entry(17, &|_| {});
        let tuple_len = usize::from(u16::from_ne_bytes([dump[0], dump[1]]));
        assert_eq!(bytes[..tuple_len], dump[..tuple_len], "the tuple matches the dump");
        assert_eq!(bytes[tuple_len..], [8, 0, 12, 0, 0, 0, 0, 7]);
    }

    #[test]
    fn ignores_tcp_zoned_and_truncated_entries() {
        assert_eq!(ConntrackEntry::decode(&dump_entry(6, &|_| {})), None, "TCP");
        assert_eq!(
            ConntrackEntry::decode(&dump_entry(17, &|it| it.bytes(CTA_ZONE, &[0, 5]))),
            None,
            "entry in a zone"
        );
        let dump = dump_entry(17, &|_| {});
        for len in 0..dump.len() {
            assert_eq!(ConntrackEntry::decode(&dump[..len]), None, "{len}");
        }
        assert_eq!(ConntrackEntry::decode(&[255; 64]), None);
    }
}
