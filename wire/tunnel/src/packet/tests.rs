//! Splitting, coalescing and the virtio header, checked against each other and against known packets.

use proptest::collection::vec;
use proptest::prelude::{any, proptest};

use super::*;
use crate::coalesce::{Coalescer, SEGMENTS_MAX};
use crate::split::Splitter;
use crate::virtio;

/// An IPv4 and an IPv6 segment with the payload "abc". The ID and the sequence number are about to wrap.
const KNOWN: [&str; 2] = [
    "45000037fffe4000400623d70af400020af40102\
     03e80050fffffff00000000780180200953100000101080a0000000100000002616263",
    "6000000000230640fd000000000000000000000000000001fd000000000000000000000000000002\
     03e80050fffffff00000000780180200b21800000101080a0000000100000002616263",
];

fn known(family: usize) -> (Vec<u8>, TcpLayout) {
    let bytes = hex::decode(KNOWN[family]).unwrap();
    let layout = TcpLayout::of_data_segment(&bytes).unwrap();
    (bytes, layout)
}

/// Returns a packet as the device passes it.
fn frame(packet: Packet<'_>) -> Vec<u8> {
    [virtio::encode(packet).as_slice(), packet.bytes].concat()
}

fn large_frame(family: usize, len: usize, payload_bytes: usize) -> Vec<u8> {
    let (mut bytes, layout) = known(family);
    bytes.truncate(layout.payload_start);
    bytes.extend((0..len).map(|it| (it % 251) as u8));
    layout.update_headers(&mut bytes);
    frame(Packet { bytes: &bytes, segments: Some(Segments { layout, payload_bytes }) })
}

fn split(frame: &[u8], limit: usize) -> Vec<Vec<u8>> {
    let (mut frame, mut pieces) = (frame.to_vec(), Vec::new());
    if let Some(packet) = virtio::decode(&mut frame) {
        Splitter::default().split(packet, limit, &mut |it| pieces.push(it));
    }
    assert!(pieces.iter().all(|it| it.len() <= limit));
    pieces.iter().map(|it| it.to_vec()).collect()
}

fn coalesce(packets: &[Vec<u8>], segments_max: usize) -> Vec<Vec<u8>> {
    let (mut coalescer, mut frames) = (Coalescer::new(segments_max), Vec::new());
    let mut emit = |packet: Packet<'_>| frames.push(frame(packet));
    packets.iter().for_each(|it| coalescer.push(it, &mut emit));
    coalescer.flush(&mut emit);
    frames
}

fn repair(bytes: &mut [u8], layout: TcpLayout) {
    layout.update_headers(bytes);
    checksum::complete(&mut bytes[layout.tcp_start..], TCP_CHECKSUM);
}

#[test]
fn virtio_header_matches_the_kernels() {
    let header = |family| hex::encode(&large_frame(family, 3000, 0x0558)[..10]);
    assert_eq!([header(0), header(1)], ["01013400580514001000", "01044800580528001000"]);
    for (expected, layout) in [0, 1].map(known) {
        let mut bytes = expected.clone();
        layout.update_headers(&mut bytes);
        let header = vec![1, 0, 0, 0, 0, 0, layout.tcp_start as u8, 0, 16, 0];
        assert_eq!(split(&[header, bytes].concat(), 1420), [expected]);
    }
}

#[test]
fn only_the_last_segment_ends_the_stream() {
    let mut large = large_frame(0, 2500, 1000);
    large[virtio::HEADER_BYTES + 33] |= FIN;
    let layout = known(0).1;
    let fields =
        |it: &Vec<u8>| (read_u16(it, 2), read_u16(it, IPV4_ID), layout.sequence(it), it[33]);
    assert_eq!(
        Vec::from_iter(split(&large, 1420).iter().map(fields)),
        [
            (1052, 0xfffe, 0xffff_fff0, ACK),
            (1052, 0xffff, 984, ACK),
            (552, 0, 1984, ACK | PSH | FIN)
        ]
    );
}

#[test]
fn merged_packets_are_bounded() {
    for (len, payload_bytes, segments_max, expected) in
        [(64, 1, 64, 1), (65, 1, 64, 2), (3, 1, 1, 3), (65_448, 1368, 64, 1), (65_449, 1368, 64, 2)]
    {
        let pieces = split(&large_frame(0, len, payload_bytes), 1420);
        assert_eq!(coalesce(&pieces, segments_max).len(), expected, "{len}");
    }
}

/// In particular, a forged source cannot hide behind a genuine one, and damage gets no new checksum.
#[test]
fn no_changed_bit_is_lost_by_merging() {
    for family in 0..2 {
        let (pieces, layout) = (split(&large_frame(family, 30, 10), 1420), known(family).1);
        for bit in 0..pieces[1].len() * 8 {
            let mut packets = pieces.clone();
            packets[1][bit / 8] ^= 1_u8 << (bit % 8);
            check_merging_is_reversible(&packets);
            repair(&mut packets[1], layout);
            check_merging_is_reversible(&packets);
        }
    }
}

fn check_merging_is_reversible(packets: &[Vec<u8>]) {
    let frames = coalesce(packets, SEGMENTS_MAX);
    let well_formed = packets.iter().filter(|it| check_ip_header(it).is_some()).cloned();
    assert_eq!(
        Vec::from_iter(frames.iter().flat_map(|it| split(it, 1420))),
        Vec::from_iter(well_formed)
    );
}

#[test]
fn truncated_and_padded_packets_are_dropped() {
    for (mut bytes, _) in [0, 1].map(known) {
        let mut packets: Vec<_> = (0..bytes.len()).map(|len| bytes[..len].to_vec()).collect();
        bytes.push(0);
        packets.push(bytes);
        assert!(coalesce(&packets, SEGMENTS_MAX).is_empty());
    }
}

#[test]
fn oversized_segment_stays_tcp_unless_it_may_be_signed() {
    for (header_words, expected) in [(8_u8, true), (10, false)] {
        let mut bytes = split(&large_frame(0, 1300, 1300), 1420).remove(0);
        bytes[32] = header_words << 4;
        repair(&mut bytes, known(0).1);
        let pieces = split(&frame(Packet::single(&bytes)), 1200);
        let are_segments = pieces.iter().map(|it| TcpLayout::of_data_segment(it).is_some());
        assert_eq!(Vec::from_iter(are_segments), [expected; 2]);
    }
}

/// Returns a fragment's protocol, ID, offset, whether more follow, and its payload.
fn parse_fragment(bytes: &[u8]) -> (u8, u16, usize, bool, &[u8]) {
    if check_ip_header(bytes).unwrap() == 20 {
        let field = usize::from(read_u16(bytes, 6));
        (bytes[9], read_u16(bytes, 4), (field & 0x1fff) * 8, field >> 13 == 1, &bytes[20..])
    } else {
        assert_eq!(bytes[6], 44);
        let field = usize::from(read_u16(bytes, 42));
        (bytes[40], read_u16(bytes, 46), field & !7, field & 7 == 1, &bytes[48..])
    }
}

proptest! {
    #[test]
    fn coalescing_undoes_splitting(
        family in 0..2_usize, len in 1500..20_000_usize, size in 400..1400_usize, limit in 512..1440_usize,
    ) {
        let pieces = split(&large_frame(family, len, size), limit);
        let size = size.min(limit - known(family).1.payload_start);
        assert_eq!(coalesce(&pieces, SEGMENTS_MAX), [large_frame(family, len, size)]);
    }

    #[test]
    fn merging_keeps_gaps_and_uneven_sizes(
        family in 0..2_usize, steps in vec((1..4_usize, 0..6_u32), 0..20),
    ) {
        let (mut packets, mut sequence) = (Vec::new(), 0_u32);
        for (id, (len, choice)) in (0_u16..).zip(steps) {
            let (mut bytes, layout) = known(family);
            bytes.truncate(layout.payload_start + len);
            write_u16(&mut bytes, IPV4_ID, id);
            bytes[layout.tcp_start + TCP_SEQUENCE..][..4].copy_from_slice(&sequence.to_be_bytes());
            bytes[layout.tcp_start + TCP_FLAGS] = if choice == 0 { ACK | PSH } else { ACK };
            repair(&mut bytes, layout);
            packets.push(bytes);
            sequence += len as u32 + u32::from(choice == 1);
        }
        check_merging_is_reversible(&packets);
    }

    #[test]
    fn fragments_reassemble_after_two_hops(
        family in 0..2_usize, len in 1300..1500_usize, first in 512..1300_usize, second in 512..1300_usize,
    ) {
        let mut bytes = large_frame(family, len, 1).split_off(virtio::HEADER_BYTES);
        bytes[[IPV4_PROTOCOL, IPV6_NEXT_HEADER][family]] = UDP;
        update_ip_header(&mut bytes);
        let expected = &bytes[known(family).1.tcp_start..];
        let hop = |packet: &[u8], limit: usize| split(&frame(Packet::single(packet)), limit);
        let mut joined: Vec<u8> = Vec::new();
        for piece in hop(&bytes, first).iter().flat_map(|it| hop(it, second)) {
            let (protocol, id, offset, has_more, payload) = parse_fragment(&piece);
            assert_eq!((protocol, id, offset), (UDP, 1, joined.len()));
            joined.extend_from_slice(payload);
            assert_eq!(has_more, joined.len() < expected.len());
        }
        assert_eq!(joined, expected);
    }

    #[test]
    fn damaged_frames_stay_within_any_limit(
        family in 0..2_usize, len in 0..900_usize, limit in 0..900_usize,
        changes in vec((0..80_usize, any::<u8>()), 0..12),
    ) {
        let mut damaged = large_frame(family, 900, 600);
        for (index, byte) in changes {
            damaged[index] = byte;
        }
        split(&damaged[..len], limit);
        let bytes = &mut damaged[virtio::HEADER_BYTES..];
        update_ip_header(bytes);
        split(&frame(Packet::single(bytes)), limit);
        check_merging_is_reversible(&[bytes.to_vec()]);
    }
}
