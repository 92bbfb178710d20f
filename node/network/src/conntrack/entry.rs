//! One UDP entry of connection tracking as ctnetlink has it: read from a dump, named for its deletion.
//!
//! Numbers are those of linux/netfilter/nfnetlink_conntrack.h; addresses and ports are big-endian.

use std::net::{IpAddr, SocketAddr};

use crate::cidr::octets;
use crate::ipam::Protocol;
use crate::nft::message::{Attributes, attributes};

const ORIGINAL: u16 = 1; // CTA_TUPLE_ORIG
const REPLY: u16 = 2; // CTA_TUPLE_REPLY
const ID: u16 = 12; // CTA_ID
const ZONE: u16 = 18; // CTA_ZONE
const ADDRESSES: u16 = 1; // CTA_TUPLE_IP
const PORTS: u16 = 2; // CTA_TUPLE_PROTO
const TUPLE_ZONE: u16 = 3; // CTA_TUPLE_ZONE
/// CTA_IP_V4_SRC; the destination's number follows it, and both of IPv6 these.
const SOURCE_V4: u16 = 1;
const SOURCE_V6: u16 = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub client: SocketAddr,
    /// Before any translation.
    pub sent_to: SocketAddr,
    /// Who the answers come from: the endpoint, or `sent_to` where nothing was translated.
    pub answered_by: SocketAddr,
    /// The client's address as that one sees it.
    pub(crate) seen_as: IpAddr,
    /// Tells the entry from a later one between the same two.
    id: [u8; 4],
}

/// Both sides of one direction.
struct Tuple {
    source: SocketAddr,
    destination: SocketAddr,
}

impl Entry {
    /// From a message's attributes. `None` for other protocols, and for entries in a zone: our rules make none.
    pub fn read(message: &[u8]) -> Option<Self> {
        let (mut original, mut reply, mut id) = (None, None, None);
        for (kind, value) in attributes(message) {
            match kind {
                ORIGINAL => original = Some(Tuple::read(value)?),
                REPLY => reply = Some(Tuple::read(value)?),
                ID => id = value.try_into().ok(),
                ZONE => return None,
                _ => {}
            }
        }
        let Tuple { source: client, destination: sent_to } = original?;
        let Tuple { source: answered_by, destination: seen_as } = reply?;
        Some(Self { client, sent_to, answered_by, seen_as: seen_as.ip(), id: id? })
    }

    /// What names this entry and no other. Without a direction's tuple the kernel would delete all that it has.
    pub fn write(&self, into: &mut Attributes<'_>) {
        into.nested(ORIGINAL, |it| {
            it.nested(ADDRESSES, |it| {
                let source = if self.client.is_ipv4() { SOURCE_V4 } else { SOURCE_V6 };
                it.bytes(source, &octets(self.client.ip()));
                it.bytes(source + 1, &octets(self.sent_to.ip()));
            });
            it.nested(PORTS, |it| {
                it.bytes(1, &[Protocol::Udp.number()]);
                it.bytes(2, &self.client.port().to_be_bytes());
                it.bytes(3, &self.sent_to.port().to_be_bytes());
            });
        });
        into.bytes(ID, &self.id);
    }
}

impl Tuple {
    fn read(bytes: &[u8]) -> Option<Self> {
        let find = |bytes: &[u8], wanted| {
            attributes(bytes).find(|it| it.0 == wanted).map(|it| it.1.to_vec())
        };
        let (addresses, ports) = (find(bytes, ADDRESSES)?, find(bytes, PORTS)?);
        if find(&ports, 1)? != [Protocol::Udp.number()] || find(bytes, TUPLE_ZONE).is_some() {
            return None;
        }
        let side = |nth: u16| {
            let address = match find(&addresses, SOURCE_V4 + nth) {
                Some(it) => IpAddr::from(<[u8; 4]>::try_from(it).ok()?),
                None => {
                    IpAddr::from(<[u8; 16]>::try_from(find(&addresses, SOURCE_V6 + nth)?).ok()?)
                }
            };
            let port: [u8; 2] = find(&ports, 2 + nth)?.try_into().ok()?;
            Some(SocketAddr::new(address, u16::from_be_bytes(port)))
        };
        Some(Self { source: side(0)?, destination: side(1)? })
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// An entry in words: `10.244.0.9:4000 10.96.0.7:53 10.244.0.2:5353`.
    pub fn entry(text: &str) -> Entry {
        let mut sides = text.split(' ').map(|it| it.parse().unwrap());
        let mut next = || sides.next().unwrap();
        let client: SocketAddr = next();
        Entry {
            client,
            sent_to: next(),
            answered_by: next(),
            seen_as: client.ip(),
            id: [0, 0, 0, 7],
        }
    }

    /// As the kernel dumps it.
    fn dumped(protocol: u8, more: &dyn Fn(&mut Attributes<'_>)) -> Vec<u8> {
        let tuple = |it: &mut Attributes<'_>, kind, (from, to): ([u8; 4], [u8; 4])| {
            it.nested(kind, |it| {
                it.nested(ADDRESSES, |it| {
                    it.bytes(1, &from);
                    it.bytes(2, &to);
                });
                it.nested(PORTS, |it| {
                    it.bytes(1, &[protocol]);
                    it.bytes(2, &[0, from[3]]);
                    it.bytes(3, &[0, to[3]]);
                });
            });
        };
        let mut bytes = Vec::new();
        let mut into = Attributes::new(&mut bytes);
        tuple(&mut into, ORIGINAL, ([10, 244, 0, 9], [10, 96, 0, 7]));
        tuple(&mut into, REPLY, ([10, 244, 0, 2], [10, 244, 0, 9]));
        into.number(3, 0x1aa); // CTA_STATUS
        into.number(ID, 7);
        more(&mut into);
        bytes
    }

    #[test]
    fn a_udp_entry_is_read_and_named_again() {
        let read = Entry::read(&dumped(17, &|_| {})).unwrap();
        assert_eq!(read, entry("10.244.0.9:9 10.96.0.7:7 10.244.0.2:2"));
        let mut bytes = Vec::new();
        read.write(&mut Attributes::new(&mut bytes));
        let whole = dumped(17, &|_| {});
        let tuple_len = usize::from(u16::from_ne_bytes([whole[0], whole[1]]));
        assert_eq!(bytes[..tuple_len], whole[..tuple_len], "the tuple is the kernel's own");
        assert_eq!(bytes[tuple_len..], [8, 0, 12, 0, 0, 0, 0, 7]);
    }

    #[test]
    fn what_is_not_ours_or_damaged_is_no_entry() {
        assert_eq!(Entry::read(&dumped(6, &|_| {})), None, "TCP");
        assert_eq!(Entry::read(&dumped(17, &|it| it.bytes(ZONE, &[0, 5]))), None, "a zone");
        let whole = dumped(17, &|_| {});
        for len in 0..whole.len() {
            assert_eq!(Entry::read(&whole[..len]), None, "{len}");
        }
        assert_eq!(Entry::read(&[255; 64]), None);
    }
}
