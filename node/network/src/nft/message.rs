//! nfnetlink framing: encodes batches of messages with attributes, and decodes replies and errors.
//!
//! Invariant: every attribute and message is padded to four bytes, and its length field excludes the padding.

use std::ops::Range;

use crate::cidr::IpFamily;

const SUBSYSTEM: u16 = 10; // NFNL_SUBSYS_NFTABLES
/// NFNL_SUBSYS_CTNETLINK: connection tracking, which uses the same framing.
pub const CONNTRACK: u16 = 1;
/// NLM_F_DUMP.
pub const DUMP: u16 = 0x300;
const BATCH_BEGIN: u16 = 16; // NFNL_MSG_BATCH_BEGIN
const BATCH_END: u16 = 17; // NFNL_MSG_BATCH_END
const HEADER_LEN: usize = 16;
const NESTED: u16 = 1 << 15; // NLA_F_NESTED
const REQUEST: u16 = 1; // NLM_F_REQUEST
/// NLM_F_CREATE.
pub const CREATE: u16 = 0x400;
/// NFPROTO_IPV4.
pub const FAMILY_IPV4: u8 = 2;

/// NFPROTO_IPV4 and NFPROTO_IPV6.
pub fn family_number(family: IpFamily) -> u8 {
    match family {
        IpFamily::V4 => FAMILY_IPV4,
        IpFamily::V6 => 10,
    }
}

/// An nftables address family (NFPROTO_*): `ip`, `ip6`, `inet` or `bridge`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NftFamily(u8);

impl NftFamily {
    /// NFPROTO_BRIDGE.
    pub const BRIDGE: Self = Self(7);
    /// NFPROTO_INET: both IP families.
    pub const INET: Self = Self(1);
}

impl From<IpFamily> for NftFamily {
    fn from(family: IpFamily) -> Self {
        Self(family_number(family))
    }
}

/// Messages that the kernel applies atomically.
pub struct NftBatch {
    nft_family: NftFamily,
    bytes: Vec<u8>,
    sequence: u32,
    descriptions: Vec<String>,
}

/// An encoded batch, with a description of each message.
pub struct EncodedBatch {
    pub bytes: Vec<u8>,
    descriptions: Vec<String>,
}

impl EncodedBatch {
    /// Returns the attributes of the message with this sequence number, or nothing for the batch's markers.
    pub fn attributes_of(&self, sequence: u32) -> &[u8] {
        let index = usize::try_from(sequence).ok().and_then(|it| it.checked_sub(1));
        index.and_then(|it| bodies(&self.bytes, SUBSYSTEM).nth(it)).unwrap_or_default()
    }

    /// Describes the message with this sequence number, for error messages.
    pub fn describe(&self, sequence: u32) -> String {
        let description = usize::try_from(sequence).ok().and_then(|it| self.descriptions.get(it));
        description.cloned().unwrap_or_else(|| "the batch itself".to_owned())
    }
}

impl NftBatch {
    /// Starts a batch for IPv4 tables.
    pub fn ipv4() -> Self {
        Self::new(IpFamily::V4)
    }

    pub fn new(family: impl Into<NftFamily>) -> Self {
        let mut out = Self {
            nft_family: family.into(),
            bytes: Vec::new(),
            sequence: 0,
            descriptions: Vec::new(),
        };
        out.append_message((BATCH_BEGIN, 0), 0, SUBSYSTEM, "begin".to_owned(), |_| {});
        out
    }

    /// Returns the IP family of the addresses in the batch's rules. Returns IPv4 for the bridge family, where a rule
    /// that matches IPv6 sets the family on its own `RuleBuilder`.
    pub fn family(&self) -> IpFamily {
        if self.nft_family == IpFamily::V6.into() { IpFamily::V6 } else { IpFamily::V4 }
    }

    pub fn nft_family(&self) -> NftFamily {
        self.nft_family
    }

    /// Appends an nftables message. `description` is used in errors.
    pub fn message(
        &mut self,
        kind: u16,
        flags: u16,
        description: String,
        body: impl FnOnce(&mut AttributeWriter<'_>),
    ) {
        self.append_message(
            (SUBSYSTEM << 8 | kind, flags),
            self.nft_family.0,
            0,
            description,
            body,
        );
    }

    /// Returns the number of messages, excluding the begin and end markers.
    pub fn n_messages(&self) -> usize {
        self.descriptions.len() - 1
    }

    pub fn finish(mut self) -> EncodedBatch {
        self.append_message((BATCH_END, 0), 0, SUBSYSTEM, "end".to_owned(), |_| {});
        EncodedBatch { bytes: self.bytes, descriptions: self.descriptions }
    }

    fn append_message(
        &mut self,
        (kind, flags): (u16, u16),
        family: u8,
        resource: u16,
        description: String,
        body: impl FnOnce(&mut AttributeWriter<'_>),
    ) {
        let header = NfnetlinkHeader { kind, flags, sequence: self.sequence, family, resource };
        write_message(&mut self.bytes, &header, body);
        self.sequence += 1;
        self.descriptions.push(description);
    }
}

/// Encodes a request outside of a batch.
pub fn encode_request(
    family: impl Into<NftFamily>,
    kind: u16,
    body: impl FnOnce(&mut AttributeWriter<'_>),
) -> Vec<u8> {
    encode_message(family, (SUBSYSTEM, kind), 0, body)
}

/// Encodes a dump request, which returns all matching objects.
pub fn encode_dump_request(
    family: impl Into<NftFamily>,
    kind: u16,
    body: impl FnOnce(&mut AttributeWriter<'_>),
) -> Vec<u8> {
    encode_message(family, (SUBSYSTEM, kind), DUMP, body)
}

/// Encodes a single message for a netfilter subsystem.
pub fn encode_message(
    family: impl Into<NftFamily>,
    (subsystem, kind): (u16, u16),
    flags: u16,
    body: impl FnOnce(&mut AttributeWriter<'_>),
) -> Vec<u8> {
    let mut bytes = Vec::new();
    let kind = subsystem << 8 | kind;
    let header = NfnetlinkHeader { kind, flags, sequence: 0, family: family.into().0, resource: 0 };
    write_message(&mut bytes, &header, body);
    bytes
}

struct NfnetlinkHeader {
    kind: u16,
    flags: u16,
    sequence: u32,
    family: u8,
    resource: u16,
}

fn write_message(
    bytes: &mut Vec<u8>,
    header: &NfnetlinkHeader,
    body: impl FnOnce(&mut AttributeWriter<'_>),
) {
    let start = bytes.len();
    bytes.extend([0; 4]); // The length, filled in below.
    bytes.extend(header.kind.to_ne_bytes());
    bytes.extend((header.flags | REQUEST).to_ne_bytes());
    bytes.extend(header.sequence.to_ne_bytes());
    bytes.extend([0; 4]); // Port ID 0: the kernel.
    bytes.extend([header.family, 0]); // NFNETLINK_V0
    bytes.extend(header.resource.to_be_bytes());
    body(&mut AttributeWriter { bytes });
    let len = u32::try_from(bytes.len() - start).expect("a message is a few kilobytes");
    bytes[start..start + 4].copy_from_slice(&len.to_ne_bytes());
}

/// Appends netlink attributes to a buffer.
pub struct AttributeWriter<'a> {
    bytes: &'a mut Vec<u8>,
}

impl<'a> AttributeWriter<'a> {
    /// Appends to `bytes`, whose length must be a multiple of four.
    pub fn new(bytes: &'a mut Vec<u8>) -> Self {
        Self { bytes }
    }

    pub fn bytes(&mut self, kind: u16, value: &[u8]) {
        let length_field = self.begin_attribute(kind);
        self.bytes.extend(value);
        self.end_attribute(length_field);
    }

    /// Writes a NUL-terminated string.
    pub fn text(&mut self, kind: u16, value: &str) {
        let length_field = self.begin_attribute(kind);
        self.bytes.extend(value.as_bytes());
        self.bytes.push(0);
        self.end_attribute(length_field);
    }

    /// Writes a big-endian number, as nftables expects.
    pub fn number(&mut self, kind: u16, value: u32) {
        self.bytes(kind, &value.to_be_bytes());
    }

    pub fn nested(&mut self, kind: u16, body: impl FnOnce(&mut AttributeWriter<'_>)) {
        let length_field = self.begin_attribute(kind | NESTED);
        body(&mut AttributeWriter { bytes: self.bytes });
        self.end_attribute(length_field);
    }

    fn begin_attribute(&mut self, kind: u16) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend([0; 2]);
        self.bytes.extend(kind.to_ne_bytes());
        start..start + 2
    }

    fn end_attribute(&mut self, length_field: Range<usize>) {
        let len = self.bytes.len() - length_field.start;
        let len =
            u16::try_from(len).expect("element lists are split into messages below this size");
        self.bytes[length_field].copy_from_slice(&len.to_ne_bytes());
        let padded = self.bytes.len().next_multiple_of(4);
        self.bytes.resize(padded, 0);
    }
}

/// The kernel's result for one message. Code 0 is an acknowledgment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KernelError {
    pub sequence: u32,
    pub code: i32,
}

/// Returns the errors in a datagram from the kernel, skipping truncated and other messages.
pub fn errors(datagram: &[u8]) -> Vec<KernelError> {
    const NLMSG_ERROR: u16 = 2;
    let decode = |(header, body): (&[u8], &[u8])| {
        let code = body.first_chunk::<4>().filter(|_| kind_of(header) == NLMSG_ERROR)?;
        let sequence = u32::from_ne_bytes([header[8], header[9], header[10], header[11]]);
        Some(KernelError { sequence, code: i32::from_ne_bytes(*code).saturating_neg() })
    };
    messages(datagram).into_iter().filter_map(decode).collect()
}

/// Returns whether the datagram contains the end of a dump.
pub fn is_end_of_dump(datagram: &[u8]) -> bool {
    const NLMSG_DONE: u16 = 3;
    messages(datagram).iter().any(|(header, _)| kind_of(header) == NLMSG_DONE)
}

/// The top-level attributes of one object, as type and value.
pub type NftObject = Vec<(u16, Vec<u8>)>;

/// Decodes the nftables objects in a datagram.
pub fn objects(datagram: &[u8]) -> Vec<NftObject> {
    let decode = |body| attributes(body).map(|(kind, value)| (kind, value.to_vec())).collect();
    bodies(datagram, SUBSYSTEM).map(decode).collect()
}

/// Returns the attribute bytes of each message of `subsystem` in a datagram.
pub fn bodies(datagram: &[u8], subsystem: u16) -> impl Iterator<Item = &[u8]> {
    const FAMILY_HEADER_LEN: usize = 4;
    let all_messages = messages(datagram).into_iter();
    let in_subsystem = all_messages.filter(move |(header, _)| kind_of(header) >> 8 == subsystem);
    in_subsystem.filter_map(|(_, body)| body.get(FAMILY_HEADER_LEN..))
}

/// Iterates over attribute types and values, stopping at the first truncated one.
pub fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let header = bytes.first_chunk::<4>()?;
        let len = usize::from(u16::from_ne_bytes([header[0], header[1]]));
        let kind = u16::from_ne_bytes([header[2], header[3]]) & 0x3fff;
        let value = bytes.get(4..len)?;
        bytes = bytes.get(len.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

fn kind_of(header: &[u8]) -> u16 {
    u16::from_ne_bytes([header[4], header[5]])
}

/// Splits a datagram into headers and bodies, stopping at the first truncated message.
fn messages(mut datagram: &[u8]) -> Vec<(&[u8], &[u8])> {
    let mut out = Vec::new();
    while let Some((header, rest)) = datagram.split_at_checked(HEADER_LEN) {
        let len = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]);
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        let Some(body) = len.checked_sub(HEADER_LEN).and_then(|it| rest.get(..it)) else { break };
        out.push((header, body));
        let Some(next) = datagram.get(len.next_multiple_of(4)..) else { break };
        datagram = next;
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_lengths_and_padding() {
        let bytes = encode_request(IpFamily::V4, 1, |it| {
            it.text(1, "ab");
            it.nested(2, |it| it.number(3, 7));
        });
        assert_eq!(
            bytes,
            [
                &[40, 0, 0, 0, 1, 10, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0][..], // nlmsghdr
                &[2, 0, 0, 0],                                           // nfgenmsg
                &[7, 0, 1, 0, b'a', b'b', 0, 0],                         // seven bytes, padded
                &[12, 0, 2, 0x80, 8, 0, 3, 0, 0, 0, 0, 7],               // nested, big-endian
            ]
            .concat()
        );
    }

    #[test]
    fn decodes_errors_and_skips_malformed_messages() {
        let mut datagram = vec![20, 0, 0, 0, 2, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0];
        datagram.extend((-17_i32).to_ne_bytes());
        let error = KernelError { sequence: 5, code: 17 };
        assert_eq!(errors(&datagram), [error]);
        let twice = [datagram.clone(), datagram.clone()].concat();
        assert_eq!(errors(&twice), [error, error]);
        for len in 0..datagram.len() {
            assert_eq!(errors(&datagram[..len]), [], "{len}");
        }
        assert_eq!(errors(&[0; 64]), []);
        assert_eq!(errors(&[255; 64]), []);
    }
}
