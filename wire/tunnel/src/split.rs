//! Cuts a packet into IP packets that each fit into one datagram. No IO.
//!
//! TCP is cut into segments. Anything else that is too large becomes IP fragments inside the tunnel, even if it forbids
//! them: IPv6 needs 1,280 bytes on any path. The receiver's kernel reassembles them, so the peer needs no support.

use bytes::{Bytes, BytesMut};

use crate::checksum;
use crate::packet::{
    DONT_FRAGMENT, FIN, FRAGMENT_OFFSET, IPV4_FRAGMENT, IPV4_ID, IPV6_HEADER_BYTES,
    IPV6_NEXT_HEADER, MORE_FRAGMENTS, PSH, Packet, Segments, TCP_CHECKSUM, TCP_FLAGS, TCP_SEQUENCE,
    TcpLayout, check_ip_header, is_ipv4, read_u16, update_ip_header, write_u16,
};

/// A peer chooses its limit. With a tiny one, each packet would become hundreds.
const LIMIT_BYTES_MIN: usize = 512;
const BUFFER_BYTES_MIN: usize = 4 << 10;
const BUFFER_BYTES_MAX: usize = 72 << 10;
/// Room for timestamps, but not for a signature, which splitting would break.
const UNSIGNED_TCP_HEADER_BYTES_MAX: usize = 32;
const IPV6_FRAGMENT_PROTOCOL: u8 = 44;
const IPV6_FRAGMENT: usize = IPV6_HEADER_BYTES + 2;
const IPV6_FRAGMENT_END: usize = IPV6_HEADER_BYTES + 8;

#[derive(Default)]
pub(crate) struct Splitter {
    /// The pieces share this allocation, which is used again once they have been sent.
    buffer: BytesMut,
    fragment_id: u32,
}

impl Splitter {
    /// Emits pieces of at most `limit` bytes, or nothing if the packet cannot be split.
    pub(crate) fn split(&mut self, packet: Packet<'_>, limit: usize, emit: &mut dyn FnMut(Bytes)) {
        let Packet { bytes, segments } = packet;
        if limit < LIMIT_BYTES_MIN {
            return;
        }
        if let Some(segments) = segments {
            self.segment(bytes, segments, limit, emit);
        } else if bytes.len() <= limit {
            emit(self.join(&[], bytes, 1).freeze());
        } else if let Some(layout) = TcpLayout::of_data_segment(bytes)
            && layout.payload_start - layout.tcp_start <= UNSIGNED_TCP_HEADER_BYTES_MAX
        {
            self.segment(bytes, Segments { layout, payload_bytes: limit }, limit, emit);
        } else {
            self.fragment(bytes, limit, emit);
        }
    }

    fn segment(
        &mut self,
        bytes: &[u8],
        segments: Segments,
        limit: usize,
        emit: &mut dyn FnMut(Bytes),
    ) {
        let Segments { layout, payload_bytes } = segments;
        let (headers, payload) = bytes.split_at(layout.payload_start);
        if headers.len() >= limit {
            return;
        }
        let chunks = payload.chunks(payload_bytes.min(limit - headers.len()));
        let (n_pieces, mut sequence) = (chunks.len(), layout.sequence(bytes));
        for (index, chunk) in chunks.enumerate() {
            let mut piece = self.join(headers, chunk, n_pieces);
            if is_ipv4(bytes) {
                write_u16(&mut piece, IPV4_ID, read_u16(bytes, IPV4_ID).wrapping_add(index as u16));
            }
            layout.update_headers(&mut piece);
            let tcp = &mut piece[layout.tcp_start..];
            tcp[TCP_SEQUENCE..TCP_SEQUENCE + 4].copy_from_slice(&sequence.to_be_bytes());
            if index + 1 < n_pieces {
                tcp[TCP_FLAGS] &= !(FIN | PSH);
            }
            checksum::complete(tcp, TCP_CHECKSUM);
            sequence = sequence.wrapping_add(chunk.len() as u32);
            emit(piece.freeze());
        }
    }

    /// The packet may itself be a fragment.
    fn fragment(&mut self, bytes: &[u8], limit: usize, emit: &mut dyn FnMut(Bytes)) {
        let Some(ip_bytes) = check_ip_header(bytes) else { return };
        self.fragment_id = self.fragment_id.wrapping_add(1);
        let mut header: [u8; 60] = *bytes.first_chunk().expect("the packet exceeds the limit");
        let (header_bytes, payload, mut offset, has_more) = if is_ipv4(bytes) {
            let field = read_u16(bytes, IPV4_FRAGMENT);
            if field == DONT_FRAGMENT {
                // Such packets may all have the same ID.
                write_u16(&mut header, IPV4_ID, self.fragment_id as u16);
            }
            let offset = usize::from(field & FRAGMENT_OFFSET) * 8;
            (ip_bytes, &bytes[ip_bytes..], offset, field & MORE_FRAGMENTS != 0)
        } else if bytes[IPV6_NEXT_HEADER] == IPV6_FRAGMENT_PROTOCOL {
            let field = read_u16(bytes, IPV6_FRAGMENT);
            (
                IPV6_FRAGMENT_END,
                &bytes[IPV6_FRAGMENT_END..],
                usize::from(field & !7),
                field & 1 != 0,
            )
        } else {
            header[IPV6_NEXT_HEADER] = IPV6_FRAGMENT_PROTOCOL;
            let fields = [[bytes[IPV6_NEXT_HEADER], 0, 0, 0], self.fragment_id.to_be_bytes()];
            header[ip_bytes..IPV6_FRAGMENT_END].copy_from_slice(fields.as_flattened());
            (IPV6_FRAGMENT_END, &bytes[ip_bytes..], 0, false)
        };
        let end = offset + payload.len();
        if end > usize::from(u16::MAX) {
            return;
        }
        for chunk in payload.chunks((limit - header_bytes) & !7) {
            let mut piece = self.join(&header[..header_bytes], chunk, 1);
            let more = u16::from(has_more || offset + chunk.len() < end);
            match is_ipv4(bytes) {
                true => write_u16(
                    &mut piece,
                    IPV4_FRAGMENT,
                    (offset as u16 / 8) | (more * MORE_FRAGMENTS),
                ),
                false => write_u16(&mut piece, IPV6_FRAGMENT, offset as u16 | more),
            }
            update_ip_header(&mut piece);
            offset += chunk.len();
            emit(piece.freeze());
        }
    }

    /// If this has to allocate, it makes room for `n_pieces` of the same size.
    fn join(&mut self, headers: &[u8], payload: &[u8], n_pieces: usize) -> BytesMut {
        let len = headers.len() + payload.len();
        if !self.buffer.try_reclaim(len) {
            self.buffer =
                BytesMut::with_capacity((len * n_pieces).clamp(BUFFER_BYTES_MIN, BUFFER_BYTES_MAX));
        }
        self.buffer.extend_from_slice(headers);
        self.buffer.extend_from_slice(payload);
        self.buffer.split()
    }
}
