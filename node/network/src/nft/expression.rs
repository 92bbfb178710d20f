//! What rules consist of: each function is one expression of the kernel's little machine.
//!
//! Registers: `FIRST` holds up to 16 bytes; `word(n)` are its parts of four bytes, which keys of several fields
//! and addresses with ports are put together in; an address takes one of them, or four. Numbers are those of linux/netfilter/nf_tables.h.

use super::message::{Attributes, family_number};
use crate::cidr::{Cidr, Family, octets};

/// NFT_REG_1.
pub const FIRST: u32 = 1;
const VERDICT: u32 = 0;
/// NFT_CT_MARK.
const CONNECTION_MARK: u32 = 3;
/// NFTA_LIST_ELEM.
const ELEMENT: u16 = 1;
/// NF_NAT_RANGE_PROTO_RANDOM_FULLY: without it two connections can be given one source port at the same time.
const FULLY_RANDOM: u32 = 1 << 4;

/// The `n`th four bytes of the registers (NFT_REG32_00 and up; the first is also the begin of `FIRST`).
pub fn word(n: u32) -> u32 {
    8 + n
}

/// What `meta` reads.
#[derive(Debug, Clone, Copy)]
pub enum Meta {
    EtherType = 1,
    Mark = 3,
    InputName = 6,
    OutputName = 7,
    Protocol = 16,
}

/// Which bytes `payload` reads.
#[derive(Debug, Clone, Copy)]
pub enum Field {
    Source,
    Destination,
    DestinationPort,
    /// Of IPv6.
    HopLimit,
    IcmpType,
    /// The IPv4 address that an ARP packet says it is from.
    ArpSender,
}

/// What `connection` reads: of the packet's connection, so the same for all its packets in both directions.
#[derive(Debug, Clone, Copy)]
pub enum Tracked {
    /// Bits of NF_CT_STATE_BIT: the one that is the packet's own.
    State,
    Protocol,
    /// Who began it, under its own address.
    Client,
    /// Who answers, behind every translation.
    Server,
    ServerPort,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compare {
    Equal = 0,
    Differs = 1,
    AtMost = 3,
    AtLeast = 5,
}

/// What becomes of the packet.
#[derive(Debug, Clone, Copy)]
pub enum Verdict<'a> {
    Accept,
    Drop,
    Jump(&'a str),
    Goto(&'a str),
    /// Back to where this chain was jumped to from.
    Return,
}

/// The expressions of one rule, in order, and the family of its table.
pub struct Rule<'a, 'b>(pub &'a mut Attributes<'b>, pub Family);

impl Rule<'_, '_> {
    /// The `n`th word behind an address in `FIRST`.
    pub fn behind_address(&self, n: u32) -> u32 {
        word(u32::from(self.1.bits()) / 32 + n)
    }

    fn add(&mut self, name: &str, body: impl FnOnce(&mut Attributes<'_>)) -> &mut Self {
        self.0.nested(ELEMENT, |it| {
            it.text(1, name);
            it.nested(2, body);
        });
        self
    }

    pub fn meta(&mut self, key: Meta, into: u32) -> &mut Self {
        self.add("meta", |it| {
            it.number(1, into);
            it.number(2, key as u32);
        })
    }

    pub fn set_meta(&mut self, key: Meta, from: u32) -> &mut Self {
        self.add("meta", |it| {
            it.number(2, key as u32);
            it.number(3, from);
        })
    }

    /// The mark of the packet's connection, which all its packets have in both directions.
    pub fn connection_mark(&mut self, into: u32) -> &mut Self {
        self.add("ct", |it| {
            it.number(1, into);
            it.number(2, CONNECTION_MARK);
        })
    }

    pub fn set_connection_mark(&mut self, from: u32) -> &mut Self {
        self.add("ct", |it| {
            it.number(2, CONNECTION_MARK);
            it.number(4, from);
        })
    }

    /// The rule ends here if the packet belongs to no connection, but for its `State`.
    pub fn connection(&mut self, what: Tracked, into: u32) -> &mut Self {
        let source = if self.1 == Family::V4 { 19 } else { 21 }; // NFT_CT_SRC_IP, NFT_CT_SRC_IP6
        // NFT_CT_* and the tuple's direction: 0 the original one, 1 that of replies.
        let (key, direction) = match what {
            Tracked::State => (0, None),
            Tracked::Protocol => (10, None),
            Tracked::Client => (source, Some(0)),
            Tracked::Server => (source, Some(1)),
            Tracked::ServerPort => (11, Some(1)),
        };
        self.add("ct", |it| {
            it.number(1, into);
            it.number(2, key);
            if let Some(direction) = direction {
                it.bytes(3, &[direction]);
            }
        })
    }

    pub fn payload(&mut self, field: Field, into: u32) -> &mut Self {
        // (base, offset, len): 1 is the network header, 2 the transport header.
        let (base, offset, len) = match (field, self.1) {
            (Field::Source, Family::V4) => (1, 12, 4),
            (Field::Source, Family::V6) => (1, 8, 16),
            (Field::Destination, Family::V4) => (1, 16, 4),
            (Field::Destination, Family::V6) => (1, 24, 16),
            (Field::DestinationPort, _) => (2, 2, 2),
            (Field::HopLimit, _) => (1, 7, 1),
            (Field::IcmpType, _) => (2, 0, 1),
            (Field::ArpSender, _) => (1, 14, 4),
        };
        self.add("payload", |it| {
            it.number(1, into);
            it.number(2, base);
            it.number(3, offset);
            it.number(4, len);
        })
    }

    /// Where the packet goes: address, protocol and port, from `FIRST` on.
    pub fn socket(&mut self) -> &mut Self {
        self.payload(Field::Destination, FIRST);
        let (protocol, port) = (self.behind_address(0), self.behind_address(1));
        self.meta(Meta::Protocol, protocol).payload(Field::DestinationPort, port)
    }

    pub fn compare(&mut self, register: u32, how: Compare, value: &[u8]) -> &mut Self {
        self.add("cmp", |it| {
            it.number(1, register);
            it.number(2, how as u32);
            data(it, 3, value);
        })
    }

    /// `register = register & mask ^ xor`.
    pub fn bits(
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
            data(it, 4, mask);
            data(it, 5, xor);
        })
    }

    /// Compares the network of the address in `register`.
    pub fn in_network(&mut self, register: u32, how: Compare, cidr: Cidr) -> &mut Self {
        self.bits(
            register,
            octets(cidr.netmask()),
            octets(cidr.family().everything().first_address()),
        );
        self.compare(register, how, &octets(cidr.first_address()))
    }

    /// The rule ends here unless the key at `register` is in the set.
    pub fn in_set(&mut self, set: &str, register: u32) -> &mut Self {
        self.add("lookup", |it| {
            it.text(1, set);
            it.number(2, register);
        })
    }

    /// Takes the verdict that the map has for the key at `register`, if it has one.
    pub fn verdict_of(&mut self, map: &str, register: u32) -> &mut Self {
        self.value_of(map, register, VERDICT)
    }

    /// Puts what the map has for the key at `register` into `into`.
    pub fn value_of(&mut self, map: &str, register: u32, into: u32) -> &mut Self {
        self.add("lookup", |it| {
            it.text(1, map);
            it.number(2, register);
            it.number(3, into);
        })
    }

    pub fn verdict(&mut self, verdict: Verdict<'_>) -> &mut Self {
        self.add("immediate", |it| {
            it.number(1, VERDICT);
            it.nested(2, |it| verdict_data(it, verdict));
        })
    }

    /// A number below `modulus`, each as likely.
    pub fn random(&mut self, modulus: u32, into: u32) -> &mut Self {
        self.add("numgen", |it| {
            it.number(1, into);
            it.number(2, modulus);
            it.number(3, 1); // NFT_NG_RANDOM
        })
    }

    pub fn constant(&mut self, value: &[u8], into: u32) -> &mut Self {
        self.add("immediate", |it| {
            it.number(1, into);
            data(it, 2, value);
        })
    }

    /// The set has the key at `register` for so long from now on. The rule ends here if it has no room.
    pub fn remember(&mut self, set: &str, register: u32, seconds: u32) -> &mut Self {
        self.add("dynset", |it| {
            it.text(1, set);
            it.number(3, 1); // NFT_DYNSET_OP_UPDATE
            it.number(4, register);
            it.bytes(6, &(u64::from(seconds) * 1000).to_be_bytes());
        })
    }

    /// A number below `modulus` that four bytes at `from` decide.
    pub fn hash(&mut self, from: u32, modulus: u32, into: u32) -> &mut Self {
        self.add("hash", |it| {
            it.number(1, from);
            it.number(2, into);
            it.number(3, 4);
            it.number(4, modulus);
            it.number(5, 1); // The seed: the same on all nodes.
            it.number(7, 0); // NFT_HASH_JENKINS
        })
    }

    /// The rule ends here unless the address is one of this host's. `Field` is `Source` or `Destination`.
    pub fn is_own(&mut self, address: Field, scratch: u32) -> &mut Self {
        const LOCAL: u32 = 2; // RTN_LOCAL
        let flag = if matches!(address, Field::Source) { 1 } else { 2 }; // NFTA_FIB_F_SADDR, _DADDR
        self.add("fib", |it| {
            it.number(1, scratch);
            it.number(2, 3); // NFT_FIB_RESULT_ADDRTYPE
            it.number(3, flag);
        });
        self.compare(scratch, Compare::Equal, &LOCAL.to_ne_bytes())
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

    pub fn masquerade(&mut self) -> &mut Self {
        self.add("masq", |it| it.number(1, FULLY_RANDOM))
    }

    /// Answers with ICMP "port unreachable".
    pub fn reject(&mut self) -> &mut Self {
        let code = if self.1 == Family::V4 { 3 } else { 4 }; // ICMP_PORT_UNREACH, ICMPV6_PORT_UNREACH
        self.add("reject", |it| {
            it.number(1, 0); // NFT_REJECT_ICMP_UNREACH
            it.bytes(2, &[code]);
        })
    }

    /// Answers with a TCP reset.
    pub fn reset(&mut self) -> &mut Self {
        self.add("reject", |it| {
            it.number(1, 1); // NFT_REJECT_TCP_RST
            it.bytes(2, &[0]);
        })
    }
}

/// NFTA_DATA_VALUE inside `kind`.
pub fn data(into: &mut Attributes<'_>, kind: u16, value: &[u8]) {
    into.nested(kind, |it| it.bytes(1, value));
}

/// NFTA_DATA_VERDICT.
pub fn verdict_data(into: &mut Attributes<'_>, verdict: Verdict<'_>) {
    let (code, chain) = match verdict {
        Verdict::Accept => (1_i32, None),
        Verdict::Drop => (0, None),
        Verdict::Jump(chain) => (-3, Some(chain)),
        Verdict::Goto(chain) => (-4, Some(chain)),
        Verdict::Return => (-5, None),
    };
    into.nested(2, |it| {
        it.bytes(1, &code.to_be_bytes());
        if let Some(chain) = chain {
            it.text(2, chain);
        }
    });
}
