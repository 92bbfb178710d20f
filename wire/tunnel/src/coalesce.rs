//! Checks a peer's packets, and merges consecutive TCP segments so that the kernel handles them as one. No IO.
//!
//! Invariant: splitting the output gives the input again, in order and without its malformed packets. So all parts of a
//! merged packet had its addresses. Senders emit runs of one flow, so only neighbors are compared.

use std::ops::Range;

use crate::packet::{
    IPV4_ID, PSH, Packet, Segments, TCP_FLAGS, TcpLayout, check_ip_header, is_ipv4, read_u16,
};

pub(crate) const SEGMENTS_MAX: usize = 64;
/// With an Ethernet header, this stays below the 64 KiB that a pod's link passes without splitting.
const MERGED_BYTES_MAX: usize = 65_500;

pub(crate) struct Coalescer {
    segments_max: usize,
    /// The headers of the first segment, and the payloads of all.
    merged: Vec<u8>,
    pending: Option<Segments>,
    n_segments: usize,
}

impl Coalescer {
    pub(crate) fn new(segments_max: usize) -> Self {
        Self { segments_max, merged: Vec::new(), pending: None, n_segments: 0 }
    }

    /// May hold the packet back until `flush`.
    pub(crate) fn push(&mut self, bytes: &[u8], emit: &mut dyn FnMut(Packet<'_>)) {
        match TcpLayout::of_data_segment(bytes) {
            Some(layout) if self.can_append(bytes, layout) => {
                self.merged.extend_from_slice(&bytes[layout.payload_start..]);
                self.merged[layout.tcp_start + TCP_FLAGS] = bytes[layout.tcp_start + TCP_FLAGS];
                self.n_segments += 1;
            }
            Some(layout) => {
                self.flush(emit);
                bytes.clone_into(&mut self.merged);
                self.pending =
                    Some(Segments { layout, payload_bytes: bytes.len() - layout.payload_start });
                self.n_segments = 1;
            }
            None if check_ip_header(bytes).is_some() => {
                self.flush(emit);
                emit(Packet::single(bytes));
            }
            None => {}
        }
    }

    pub(crate) fn flush(&mut self, emit: &mut dyn FnMut(Packet<'_>)) {
        let Some(segments) = self.pending.take() else { return };
        let is_merged = self.n_segments > 1;
        if is_merged {
            segments.layout.update_headers(&mut self.merged);
        }
        emit(Packet { bytes: &self.merged, segments: is_merged.then_some(segments) });
    }

    fn can_append(&self, next: &[u8], layout: TcpLayout) -> bool {
        // The same layout implies the same IP version.
        let Some(pending) = self.pending.filter(|it| it.layout == layout) else { return false };
        let TcpLayout { tcp_start: tcp, payload_start } = layout;
        let merged = self.merged.as_slice();
        let (held_bytes, new_bytes) = (merged.len() - payload_start, next.len() - payload_start);
        let is_same = |range: Range<usize>| merged[range.clone()] == next[range];
        // The ranges leave out only lengths, checksums and the fields that are compared by name.
        let continues_ip = if is_ipv4(next) {
            let id = read_u16(merged, IPV4_ID).wrapping_add(self.n_segments as u16);
            is_same(0..2) && read_u16(next, IPV4_ID) == id && is_same(6..10) && is_same(12..20)
        } else {
            is_same(0..4) && is_same(6..40)
        };
        let continues_tcp = is_same(tcp..tcp + 4)
            && layout.sequence(next) == layout.sequence(merged).wrapping_add(held_bytes as u32)
            && is_same(tcp + 8..tcp + 13)
            && next[tcp + TCP_FLAGS] & !PSH == merged[tcp + TCP_FLAGS]
            && is_same(tcp + 14..tcp + 16)
            && is_same(tcp + 18..payload_start);
        let fits = held_bytes == self.n_segments * pending.payload_bytes
            && new_bytes <= pending.payload_bytes
            && self.n_segments < self.segments_max
            && merged.len() + new_bytes <= MERGED_BYTES_MAX;
        continues_ip && continues_tcp && fits
    }
}
