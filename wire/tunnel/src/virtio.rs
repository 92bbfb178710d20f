//! The `virtio_net_hdr` before each packet of a TUN device with offloads. No IO. It never crosses the network.

use crate::checksum;
use crate::packet::{Packet, Segments, TCP_CHECKSUM, TcpLayout, is_ipv4};

pub(crate) const HEADER_BYTES: usize = 10;
const NEEDS_CHECKSUM: u8 = 1;
const GSO_NONE: u8 = 0;
const GSO_TCPV4: u8 = 1;
const GSO_TCPV6: u8 = 4;

/// Parses a header and its packet. A single packet gets the checksum that the kernel has left to the device.
pub(crate) fn decode(frame: &mut [u8]) -> Option<Packet<'_>> {
    let (header, bytes) = frame.split_first_chunk_mut::<HEADER_BYTES>()?;
    let [payload_bytes, start, field] =
        [4_usize, 6, 8].map(|at| usize::from(u16::from_ne_bytes([header[at], header[at + 1]])));
    let needs_checksum = header[0] & NEEDS_CHECKSUM != 0;
    let segments = match header[1] {
        GSO_NONE if !needs_checksum => None,
        GSO_NONE if start + field + 2 <= bytes.len() => {
            checksum::complete(&mut bytes[start..], field);
            None
        }
        GSO_TCPV4 | GSO_TCPV6 if needs_checksum && payload_bytes > 0 => {
            Some(Segments { layout: TcpLayout::new(bytes, start)?, payload_bytes })
        }
        _ => return None,
    };
    Some(Packet { bytes, segments })
}

/// The header of a single packet is all zeros, so the kernel verifies its checksums.
pub(crate) fn encode(packet: Packet<'_>) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    if let Some(Segments { layout, payload_bytes }) = packet.segments {
        header[0] = NEEDS_CHECKSUM;
        header[1] = if is_ipv4(packet.bytes) { GSO_TCPV4 } else { GSO_TCPV6 };
        let fields = [layout.payload_start, payload_bytes, layout.tcp_start, TCP_CHECKSUM];
        header[2..].copy_from_slice(fields.map(|it| (it as u16).to_ne_bytes()).as_flattened());
    }
    header
}
