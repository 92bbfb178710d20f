//! Reads and updates IP and TCP headers. No IO. The functions that return an `Option` accept any bytes.

use std::net::IpAddr;

use crate::checksum;

pub(crate) const IPV4_HEADER_BYTES: usize = 20;
pub(crate) const IPV6_HEADER_BYTES: usize = 40;
/// Offsets in the IPv4 header.
pub(crate) const IPV4_ID: usize = 4;
pub(crate) const IPV4_FRAGMENT: usize = 6;
const IPV4_PROTOCOL: usize = 9;
const IPV4_CHECKSUM: usize = 10;
/// The parts of the field at `IPV4_FRAGMENT`.
pub(crate) const DONT_FRAGMENT: u16 = 0x4000;
pub(crate) const MORE_FRAGMENTS: u16 = 0x2000;
pub(crate) const FRAGMENT_OFFSET: u16 = 0x1fff;
pub(crate) const IPV6_NEXT_HEADER: usize = 6;
/// Offsets in the TCP header.
pub(crate) const TCP_SEQUENCE: usize = 4;
pub(crate) const TCP_FLAGS: usize = 13;
pub(crate) const TCP_CHECKSUM: usize = 16;
pub(crate) const FIN: u8 = 0x01;
pub(crate) const PSH: u8 = 0x08;
const ACK: u8 = 0x10;
const ECE: u8 = 0x40;
const TCP: u8 = 6;
const UDP: u8 = 17;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Packet<'a> {
    pub(crate) bytes: &'a [u8],
    /// Set if this stands for several TCP segments. Its TCP checksum then covers only the pseudo header.
    pub(crate) segments: Option<Segments>,
}

impl<'a> Packet<'a> {
    pub(crate) fn single(bytes: &'a [u8]) -> Self {
        Self { bytes, segments: None }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Segments {
    pub(crate) layout: TcpLayout,
    /// Of each segment but the last. Never zero.
    pub(crate) payload_bytes: usize,
}

/// The offsets in a TCP packet that has a payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TcpLayout {
    pub(crate) tcp_start: usize,
    pub(crate) payload_start: usize,
}

impl TcpLayout {
    pub(crate) fn new(bytes: &[u8], tcp_start: usize) -> Option<Self> {
        let tcp_bytes = usize::from(*bytes.get(tcp_start + 12)? >> 4) * 4;
        let payload_start = tcp_start + tcp_bytes;
        (tcp_start >= ip_header_bytes(bytes) && tcp_bytes >= 20 && payload_start < bytes.len())
            .then_some(Self { tcp_start, payload_start })
    }

    /// Accepts only an ordinary data segment. Merging or splitting it replaces its checksums, so they are checked here.
    pub(crate) fn of_data_segment(bytes: &[u8]) -> Option<Self> {
        let tcp_start = check_ip_header(bytes)?;
        let is_tcp = match is_ipv4(bytes) {
            true => {
                tcp_start == IPV4_HEADER_BYTES
                    && bytes[IPV4_PROTOCOL] == TCP
                    && read_u16(bytes, IPV4_FRAGMENT) & !DONT_FRAGMENT == 0
            }
            false => bytes[IPV6_NEXT_HEADER] == TCP,
        };
        let layout = Self::new(bytes, tcp_start).filter(|_| is_tcp)?;
        let tcp = &bytes[tcp_start..];
        let is_valid = tcp[TCP_FLAGS] & !(PSH | ECE) == ACK
            && checksum::add(layout.pseudo_header_sum(bytes), checksum::sum(tcp))
                == checksum::VALID;
        is_valid.then_some(layout)
    }

    /// Adapts the headers to the length of `bytes`. The TCP checksum then covers only the pseudo header.
    pub(crate) fn update_headers(self, bytes: &mut [u8]) {
        update_ip_header(bytes);
        let sum = self.pseudo_header_sum(bytes);
        write_u16(bytes, self.tcp_start + TCP_CHECKSUM, sum);
    }

    pub(crate) fn sequence(self, bytes: &[u8]) -> u32 {
        let field = read_bytes(bytes, self.tcp_start + TCP_SEQUENCE);
        u32::from_be_bytes(field.expect("the layout belongs to this packet"))
    }

    fn pseudo_header_sum(self, bytes: &[u8]) -> u16 {
        let addresses = if is_ipv4(bytes) { &bytes[12..20] } else { &bytes[8..40] };
        let rest = checksum::add(TCP.into(), (bytes.len() - self.tcp_start) as u16);
        checksum::add(checksum::sum(addresses), rest)
    }
}

/// The part of a UDP datagram that an IPv4 packet holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UdpPart {
    /// All of it, or its first fragment.
    Start {
        source_port: u16,
        destination_port: u16,
    },
    LaterFragment,
}

impl UdpPart {
    pub fn of(bytes: &[u8]) -> Option<Self> {
        if *bytes.get(IPV4_PROTOCOL)? != UDP || !is_ipv4(bytes) {
            return None;
        }
        if read_u16(bytes, IPV4_FRAGMENT) & FRAGMENT_OFFSET != 0 {
            return Some(Self::LaterFragment);
        }
        let ports = read_bytes::<4>(bytes, ip_header_bytes(bytes))?;
        Some(Self::Start {
            source_port: read_u16(&ports, 0),
            destination_port: read_u16(&ports, 2),
        })
    }
}

/// Returns the source and destination addresses of an IP packet.
pub fn packet_addresses(packet: &[u8]) -> Option<(IpAddr, IpAddr)> {
    match packet.first()? >> 4 {
        4 => Some((read_bytes::<4>(packet, 12)?.into(), read_bytes::<4>(packet, 16)?.into())),
        6 => Some((read_bytes::<16>(packet, 8)?.into(), read_bytes::<16>(packet, 24)?.into())),
        _ => None,
    }
}

/// Returns the size of the IP header, if its version, lengths and checksum are right.
pub(crate) fn check_ip_header(bytes: &[u8]) -> Option<usize> {
    let version = bytes.first()? >> 4;
    let header = bytes.get(..ip_header_bytes(bytes))?;
    let is_valid = match version {
        4 => {
            header[0] >= 0x45
                && usize::from(read_u16(header, 2)) == bytes.len()
                && checksum::sum(header) == checksum::VALID
        }
        6 => usize::from(read_u16(header, 4)) + IPV6_HEADER_BYTES == bytes.len(),
        _ => false,
    };
    is_valid.then_some(header.len())
}

/// Sets the length and the checksum.
pub(crate) fn update_ip_header(bytes: &mut [u8]) {
    let (len, header_bytes) = (bytes.len(), ip_header_bytes(bytes));
    if is_ipv4(bytes) {
        write_u16(bytes, 2, len as u16);
        write_u16(bytes, IPV4_CHECKSUM, 0);
        checksum::complete(&mut bytes[..header_bytes], IPV4_CHECKSUM);
    } else {
        write_u16(bytes, 4, (len - header_bytes) as u16);
    }
}

fn ip_header_bytes(bytes: &[u8]) -> usize {
    match is_ipv4(bytes) {
        true => IPV4_HEADER_BYTES.max(usize::from(bytes[0] & 0xf) * 4),
        false => IPV6_HEADER_BYTES,
    }
}

pub(crate) fn is_ipv4(bytes: &[u8]) -> bool {
    bytes[0] >> 4 == 4
}

pub(crate) fn read_u16(bytes: &[u8], offset: usize) -> u16 {
    u16::from_be_bytes([bytes[offset], bytes[offset + 1]])
}

pub(crate) fn write_u16(bytes: &mut [u8], offset: usize, value: u16) {
    bytes[offset..offset + 2].copy_from_slice(&value.to_be_bytes());
}

fn read_bytes<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests;
