//! Builds nftables rules. Each method appends one expression for the kernel's virtual machine.
//!
//! Registers: `REG1` holds up to 16 bytes. `reg32(n)` addresses the registers in 4-byte units, which is how
//! concatenated keys and address/port pairs are assembled. An address takes one unit (IPv4) or four (IPv6). The
//! constants are from linux/netfilter/nf_tables.h.

use super::message::{AttributeWriter, family_number};
use crate::cidr::{Cidr, IpFamily, octets};

/// NFT_REG_1.
pub const REG1: u32 = 1;
const VERDICT: u32 = 0;
/// NFT_CT_MARK.
const CONNECTION_MARK: u32 = 3;
/// NFTA_LIST_ELEM.
const ELEMENT: u16 = 1;
/// NF_NAT_RANGE_PROTO_RANDOM_FULLY. Without it, two concurrent connections can get the same source port.
const FULLY_RANDOM: u32 = 1 << 4;

/// Returns the `n`th 32-bit register (NFT_REG32_00 and up). Register 0 overlaps the start of `REG1`.
pub fn reg32(n: u32) -> u32 {
    8 + n
}

/// A key of the `meta` expression.
#[derive(Debug, Clone, Copy)]
pub enum MetaKey {
    EtherType = 1,
    Priority = 2,
    Mark = 3,
    InputInterfaceName = 6,
    OutputInterfaceName = 7,
    /// The user of the sending socket. The rule does not match if that is in another network namespace.
    SocketUser = 10,
    Protocol = 16,
    PacketType = 19,
}

/// A packet header field that `payload` can load.
#[derive(Debug, Clone, Copy)]
pub enum PacketField {
    Source,
    Destination,
    DestinationPort,
    /// IPv6 only.
    HopLimit,
    IcmpType,
    /// The sender's IPv4 address in an ARP packet.
    ArpSender,
    TcpFlags,
    /// The network identifier in a VXLAN header that follows a UDP header.
    VxlanVni,
    /// Bytes of the Ethernet frame inside a VXLAN packet.
    VxlanFrame {
        offset: u32,
        len: u32,
    },
    /// The first byte of the destination MAC address. Its lowest bit is set for multicast and broadcast.
    FirstMacByte,
}

/// A key of the `ct` expression. Addresses and ports are the same for all packets of a connection, in both directions.
#[derive(Debug, Clone, Copy)]
pub enum ConntrackKey {
    /// The packet's state, as an NF_CT_STATE_BIT.
    State,
    /// Whether the packet is from the initiator (0) or the responder (1).
    Direction,
    /// Bits of `ip_conntrack_status`.
    Status,
    Protocol,
    /// The initiator's address, before NAT.
    Client,
    /// The initiator's address, after NAT.
    TranslatedClient,
    /// The responder's address, after NAT.
    Server,
    ServerPort,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompareOp {
    Equal = 0,
    NotEqual = 1,
    AtMost = 3,
    AtLeast = 5,
}

/// An nftables verdict.
#[derive(Debug, Clone, Copy)]
pub enum NftVerdict<'a> {
    Accept,
    Drop,
    Jump(&'a str),
    Goto(&'a str),
    /// Returns to the calling chain.
    Return,
}

/// Appends expressions to one rule. The second field is the IP family of its table.
pub struct RuleBuilder<'a, 'b>(pub &'a mut AttributeWriter<'b>, pub IpFamily);

impl RuleBuilder<'_, '_> {
    /// Returns the `n`th 32-bit register after an address loaded into `REG1`.
    pub fn reg_after_address(&self, n: u32) -> u32 {
        reg32(u32::from(self.1.bits()) / 32 + n)
    }

    fn add(&mut self, name: &str, body: impl FnOnce(&mut AttributeWriter<'_>)) -> &mut Self {
        self.0.nested(ELEMENT, |it| {
            it.text(1, name);
            it.nested(2, body);
        });
        self
    }

    pub fn meta(&mut self, key: MetaKey, register: u32) -> &mut Self {
        self.add("meta", |it| {
            it.number(1, register);
            it.number(2, key as u32);
        })
    }

    pub fn set_meta(&mut self, key: MetaKey, source_register: u32) -> &mut Self {
        self.add("meta", |it| {
            it.number(2, key as u32);
            it.number(3, source_register);
        })
    }

    /// Loads the conntrack mark, which all packets of a connection share.
    pub fn connection_mark(&mut self, register: u32) -> &mut Self {
        self.add("ct", |it| {
            it.number(1, register);
            it.number(2, CONNECTION_MARK);
        })
    }

    pub fn set_connection_mark(&mut self, source_register: u32) -> &mut Self {
        self.add("ct", |it| {
            it.number(2, CONNECTION_MARK);
            it.number(4, source_register);
        })
    }

    /// iptables' `-m connmark --mark BITS/BITS`.
    pub fn xt_connmark(&mut self, bits: u32) -> &mut Self {
        // struct xt_connmark_mtinfo1: mark, mask and the invert flag, padded to XT_ALIGN.
        let info = [&bits.to_ne_bytes()[..], &bits.to_ne_bytes(), &[0; 8]].concat();
        self.add("match", |it| {
            it.text(1, "connmark");
            it.number(2, 1); // The revision.
            it.bytes(3, &info);
        })
    }

    pub fn counter(&mut self) -> &mut Self {
        self.add("counter", |_| {})
    }

    /// Clamps the MSS option of a TCP SYN to the route MTU in both directions: `tcp option maxseg size set rt mtu`.
    pub fn clamp_mss(&mut self) -> &mut Self {
        const SYN: u8 = 0x02;
        self.meta(MetaKey::Protocol, REG1).compare(
            REG1,
            CompareOp::Equal,
            &[libc::IPPROTO_TCP as u8],
        );
        self.payload(PacketField::TcpFlags, REG1).bitwise(REG1, [SYN], [0]);
        self.compare(REG1, CompareOp::Equal, &[SYN]);
        self.add("rt", |it| {
            it.number(1, REG1);
            it.number(2, 3); // NFT_RT_TCPMSS
        });
        self.add("byteorder", |it| {
            it.number(1, REG1);
            it.number(2, REG1);
            it.number(3, 1); // NFT_BYTEORDER_HTON
            it.number(4, 2);
            it.number(5, 2);
        });
        self.add("exthdr", |it| {
            it.bytes(2, &[2]); // TCPOPT_MSS
            it.number(3, 2);
            it.number(4, 2);
            it.number(6, 1); // NFT_EXTHDR_OP_TCPOPT
            it.number(7, REG1);
        })
    }

    /// Loads a conntrack value. Except for `State`, the rule does not match if the packet has no connection.
    pub fn conntrack(&mut self, field: ConntrackKey, register: u32) -> &mut Self {
        let source = if self.1 == IpFamily::V4 { 19 } else { 21 }; // NFT_CT_SRC_IP, NFT_CT_SRC_IP6
        // The NFT_CT_* key and the tuple direction: 0 is original, 1 is reply.
        let (key, direction) = match field {
            ConntrackKey::State => (0, None),
            ConntrackKey::Direction => (1, None),
            ConntrackKey::Status => (2, None),
            ConntrackKey::Protocol => (10, None),
            ConntrackKey::Client => (source, Some(0)),
            ConntrackKey::TranslatedClient => (source + 1, Some(1)), // NFT_CT_DST_IP, NFT_CT_DST_IP6
            ConntrackKey::Server => (source, Some(1)),
            ConntrackKey::ServerPort => (11, Some(1)),
        };
        self.add("ct", |it| {
            it.number(1, register);
            it.number(2, key);
            if let Some(direction) = direction {
                it.bytes(3, &[direction]);
            }
        })
    }

    pub fn payload(&mut self, field: PacketField, register: u32) -> &mut Self {
        // (base, offset, len): 0 is the link header, 1 the network header, 2 the transport header.
        let (base, offset, len) = match (field, self.1) {
            (PacketField::Source, IpFamily::V4) => (1, 12, 4),
            (PacketField::Source, IpFamily::V6) => (1, 8, 16),
            (PacketField::Destination, IpFamily::V4) => (1, 16, 4),
            (PacketField::Destination, IpFamily::V6) => (1, 24, 16),
            (PacketField::DestinationPort, _) => (2, 2, 2),
            (PacketField::HopLimit, _) => (1, 7, 1),
            (PacketField::IcmpType, _) => (2, 0, 1),
            (PacketField::ArpSender, _) => (1, 14, 4),
            (PacketField::TcpFlags, _) => (2, 13, 1),
            (PacketField::VxlanVni, _) => (2, 12, 3),
            (PacketField::VxlanFrame { offset, len }, _) => (2, 16 + offset, len),
            (PacketField::FirstMacByte, _) => (0, 0, 1),
        };
        self.add("payload", |it| {
            it.number(1, register);
            it.number(2, base);
            it.number(3, offset);
            it.number(4, len);
        })
    }

    pub fn set_ipv4_source(&mut self, register: u32) -> &mut Self {
        self.set_ipv4_address(12, register)
    }

    pub fn set_ipv4_destination(&mut self, register: u32) -> &mut Self {
        self.set_ipv4_address(16, register)
    }

    /// Overwrites an address in the header and corrects the checksums. Conntrack does not learn of it.
    fn set_ipv4_address(&mut self, offset: u32, register: u32) -> &mut Self {
        self.add("payload", |it| {
            it.number(2, 1); // The network header.
            it.number(3, offset);
            it.number(4, 4);
            it.number(5, register);
            it.number(6, 1); // NFT_PAYLOAD_CSUM_INET
            it.number(7, 10); // The offset of the header's checksum.
            it.number(8, 1); // NFT_PAYLOAD_L4CSUM_PSEUDOHDR
        })
    }

    /// Loads the destination address, protocol and port, starting at `REG1`.
    pub fn destination_tuple(&mut self) -> &mut Self {
        self.payload(PacketField::Destination, REG1);
        let (protocol, port) = (self.reg_after_address(0), self.reg_after_address(1));
        self.meta(MetaKey::Protocol, protocol).payload(PacketField::DestinationPort, port)
    }

    pub fn compare(&mut self, register: u32, op: CompareOp, value: &[u8]) -> &mut Self {
        self.add("cmp", |it| {
            it.number(1, register);
            it.number(2, op as u32);
            write_data(it, 3, value);
        })
    }

    /// `register = register & mask ^ xor`.
    pub fn bitwise(
        &mut self,
        register: u32,
        mask: impl AsRef<[u8]>,
        xor: impl AsRef<[u8]>,
    ) -> &mut Self {
        let (mask, xor) = (mask.as_ref(), xor.as_ref());
        self.add("bitwise", |it| {
            it.number(1, register);
            it.number(2, register);
            it.number(3, u32::try_from(mask.len()).expect("a register has 16 bytes"));
            write_data(it, 4, mask);
            write_data(it, 5, xor);
        })
    }

    /// Compares the network part of the address in `register` with `cidr`.
    pub fn in_network(&mut self, register: u32, op: CompareOp, cidr: Cidr) -> &mut Self {
        self.bitwise(
            register,
            octets(cidr.netmask()),
            octets(cidr.family().all_addresses().first_address()),
        );
        self.compare(register, op, &octets(cidr.first_address()))
    }

    /// Matches if the key in `register` is in the set.
    pub fn in_set(&mut self, set: &str, register: u32) -> &mut Self {
        self.add("lookup", |it| {
            it.text(1, set);
            it.number(2, register);
        })
    }

    /// Looks up the key in `register` in a verdict map and applies the verdict, if there is one.
    pub fn verdict_map(&mut self, map: &str, register: u32) -> &mut Self {
        self.map_lookup(map, register, VERDICT)
    }

    /// Looks up the key in `register` in a map and loads the value into `value_register`.
    pub fn map_lookup(&mut self, map: &str, register: u32, value_register: u32) -> &mut Self {
        self.add("lookup", |it| {
            it.text(1, map);
            it.number(2, register);
            it.number(3, value_register);
        })
    }

    pub fn verdict(&mut self, verdict: NftVerdict<'_>) -> &mut Self {
        self.add("immediate", |it| {
            it.number(1, VERDICT);
            it.nested(2, |it| write_verdict(it, verdict));
        })
    }

    /// Loads a uniformly distributed random number below `modulus`.
    pub fn random(&mut self, modulus: u32, register: u32) -> &mut Self {
        self.add("numgen", |it| {
            it.number(1, register);
            it.number(2, modulus);
            it.number(3, 1); // NFT_NG_RANDOM
        })
    }

    pub fn constant(&mut self, value: &[u8], register: u32) -> &mut Self {
        self.add("immediate", |it| {
            it.number(1, register);
            write_data(it, 2, value);
        })
    }

    /// Adds or refreshes the key in `register` in a dynamic set, with a timeout. The rule does not match if the set is
    /// full.
    pub fn update_set(&mut self, set: &str, register: u32, seconds: u32) -> &mut Self {
        self.add("dynset", |it| {
            it.text(1, set);
            it.number(3, 1); // NFT_DYNSET_OP_UPDATE
            it.number(4, register);
            it.bytes(6, &(u64::from(seconds) * 1000).to_be_bytes());
        })
    }

    /// Like `update_set` with the set's own timeout, and counts the packet in the element.
    pub fn count_in_set(&mut self, set: &str, register: u32) -> &mut Self {
        self.add("dynset", |it| {
            it.text(1, set);
            it.number(3, 1); // NFT_DYNSET_OP_UPDATE
            it.number(4, register);
            it.nested(7, |it| it.text(1, "counter"));
        })
    }

    /// Loads the hash of the four bytes in `source_register`, modulo `modulus`.
    pub fn hash(&mut self, source_register: u32, modulus: u32, register: u32) -> &mut Self {
        self.add("hash", |it| {
            it.number(1, source_register);
            it.number(2, register);
            it.number(3, 4);
            it.number(4, modulus);
            it.number(5, 1); // The seed, which is the same on all nodes.
            it.number(7, 0); // NFT_HASH_JENKINS
        })
    }

    /// Matches if the address is local to this host. `address` must be `Source` or `Destination`.
    pub fn match_local_address(&mut self, address: PacketField, scratch: u32) -> &mut Self {
        const LOCAL: u32 = 2; // RTN_LOCAL
        let flag = if matches!(address, PacketField::Source) { 1 } else { 2 }; // NFTA_FIB_F_SADDR, _DADDR
        self.add("fib", |it| {
            it.number(1, scratch);
            it.number(2, 3); // NFT_FIB_RESULT_ADDRTYPE
            it.number(3, flag);
        });
        self.compare(scratch, CompareOp::Equal, &LOCAL.to_ne_bytes())
    }

    pub fn destination_nat(&mut self, address: u32, port: u32) -> &mut Self {
        let family = family_number(self.1);
        self.add("nat", |it| {
            it.number(1, 1); // NFT_NAT_DNAT
            it.number(2, u32::from(family));
            it.number(3, address);
            it.number(5, port);
        })
    }

    pub fn source_nat(&mut self, address: u32) -> &mut Self {
        let family = family_number(self.1);
        self.add("nat", |it| {
            it.number(1, 0); // NFT_NAT_SNAT
            it.number(2, u32::from(family));
            it.number(3, address);
        })
    }

    pub fn masquerade(&mut self) -> &mut Self {
        self.add("masq", |it| it.number(1, FULLY_RANDOM))
    }

    /// Rejects the packet with ICMP "port unreachable".
    pub fn reject(&mut self) -> &mut Self {
        let code = if self.1 == IpFamily::V4 { 3 } else { 4 }; // ICMP_PORT_UNREACH, ICMPV6_PORT_UNREACH
        self.add("reject", |it| {
            it.number(1, 0); // NFT_REJECT_ICMP_UNREACH
            it.bytes(2, &[code]);
        })
    }

    /// Rejects the packet with a TCP reset.
    pub fn reset(&mut self) -> &mut Self {
        self.add("reject", |it| {
            it.number(1, 1); // NFT_REJECT_TCP_RST
            it.bytes(2, &[0]);
        })
    }
}

/// Writes NFTA_DATA_VALUE nested in attribute `kind`.
pub fn write_data(writer: &mut AttributeWriter<'_>, kind: u16, value: &[u8]) {
    writer.nested(kind, |it| it.bytes(1, value));
}

/// Writes NFTA_DATA_VERDICT.
pub fn write_verdict(writer: &mut AttributeWriter<'_>, verdict: NftVerdict<'_>) {
    let (code, chain) = match verdict {
        NftVerdict::Accept => (1_i32, None),
        NftVerdict::Drop => (0, None),
        NftVerdict::Jump(chain) => (-3, Some(chain)),
        NftVerdict::Goto(chain) => (-4, Some(chain)),
        NftVerdict::Return => (-5, None),
    };
    writer.nested(2, |it| {
        it.bytes(1, &code.to_be_bytes());
        if let Some(chain) = chain {
            it.text(2, chain);
        }
    });
}
