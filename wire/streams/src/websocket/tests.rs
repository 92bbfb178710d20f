//! Tests of the server with masked client frames.
//!
//! Opcodes: 0 continuation, 1 text, 2 binary, 8 close, 9 ping, 10 pong.

use proptest::prelude::*;

use super::*;

/// Encodes one frame as a client sends it.
pub(crate) fn masked_frame(fin: bool, opcode: u8, payload: &[u8]) -> Vec<u8> {
    let mask = [0x11, 0x22, 0x33, 0x44];
    let mut out = vec![u8::from(fin) << 7 | opcode];
    match payload.len() {
        len @ 0..126 => out.push(0x80 | len as u8),
        len @ 126..0x1_0000 => {
            out.push(0x80 | 126);
            out.extend((len as u16).to_be_bytes());
        }
        len => {
            out.push(0x80 | 127);
            out.extend((len as u64).to_be_bytes());
        }
    }
    out.extend(mask);
    out.extend(payload.iter().enumerate().map(|(index, it)| it ^ mask[index % 4]));
    out
}

#[test]
fn accept_key_matches_rfc_example() {
    assert_eq!(accept_key("dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
}

#[test]
fn reassembles_messages_split_at_any_byte() {
    let long = vec![7; 70_000];
    let mut bytes = masked_frame(true, 1, b"text");
    bytes.extend(masked_frame(false, 2, b"one "));
    bytes.extend(masked_frame(true, 9, b"ping"));
    bytes.extend(masked_frame(true, 0, b"message"));
    bytes.extend(masked_frame(true, 2, &long));
    bytes.extend(masked_frame(true, 8, &[]));
    let mut socket = WebSocket::new();
    for byte in &bytes {
        socket.receive(&[*byte]).unwrap();
    }
    let messages: Vec<WebSocketMessage> = std::iter::from_fn(|| socket.next_message()).collect();
    assert_eq!(
        messages,
        [
            WebSocketMessage::Text(Bytes::from("text")),
            WebSocketMessage::Binary(Bytes::from("one message")),
            WebSocketMessage::Binary(Bytes::from(long)),
            WebSocketMessage::Close,
        ]
    );
    assert_eq!(&socket.take_output()[..], b"\x8a\x04ping\x88\x02\x03\xe8");
}

#[test]
fn rejects_protocol_violations() {
    for (bytes, expected) in [
        (vec![0x82, 0x01, 0], WebSocketError::Unmasked),
        (
            masked_frame(true, 0, b"x"),
            WebSocketError::Protocol("continuation frame without a message"),
        ),
        (vec![0xc2, 0x80], WebSocketError::Protocol("reserved bits are set")),
        (
            masked_frame(true, 9, &[0; 126]),
            WebSocketError::Protocol("control frame is too long or fragmented"),
        ),
        (masked_frame(true, 5, b""), WebSocketError::Protocol("unknown opcode")),
        (vec![0x82, 0xff, 0, 0, 0, 0, 2, 0, 0, 1, 0, 0, 0, 0], WebSocketError::TooLarge),
    ] {
        assert_eq!(WebSocket::new().receive(&bytes), Err(expected), "{bytes:x?}");
    }
}

#[test]
fn limits_total_size_of_fragments() {
    let mut socket = WebSocket::new();
    socket.receive(&masked_frame(false, 2, &vec![0; MESSAGE_BYTES_MAX])).unwrap();
    assert_eq!(socket.receive(&masked_frame(true, 0, b"x")), Err(WebSocketError::TooLarge));
}

#[test]
fn delivers_long_message_in_chunks() {
    let long: Vec<u8> = (0..2_000_003_u32).map(|it| (it % 251) as u8).collect();
    let (first, second) = long.split_at(1_500_001);
    let bytes =
        [masked_frame(false, 2, first), masked_frame(true, 9, b""), masked_frame(true, 0, second)]
            .concat();
    let (mut socket, mut joined) = (WebSocket::new(), Vec::new());
    for (nth, part) in bytes.chunks(10_007).enumerate() {
        socket.receive(part).unwrap();
        while let Some(message) = socket.next_message() {
            match message {
                WebSocketMessage::Binary(chunk) if joined.is_empty() => joined.extend(chunk),
                WebSocketMessage::Continued(chunk) if !joined.is_empty() => joined.extend(chunk),
                other => panic!("unexpected {other:?}"),
            }
        }
        assert!(nth * 10_007 <= joined.len() + CHUNK_BYTES, "only one chunk is buffered");
    }
    assert!(joined == long);
}

#[test]
fn unread_pongs_do_not_grow_output_without_bound() {
    let mut socket = WebSocket::new();
    socket.receive(&masked_frame(true, 9, &[0; 125]).repeat(8_000)).unwrap();
    assert!(socket.output_len() < PONG_BACKLOG_BYTES_MAX + 128);
}

proptest! {
    #[test]
    fn never_panics_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        crate::fuzz::websocket(&bytes);
    }

    #[test]
    fn frame_header_size_matches_payload_length(len in 0_usize..70_000) {
        let mut socket = WebSocket::new();
        socket.send(WebSocketMessageKind::Binary, &[b"\x01", &vec![0; len]]);
        let out = socket.take_output();
        let head = match len + 1 { 0..126 => 2, 126..0x1_0000 => 4, _ => 10 };
        prop_assert_eq!(out.len(), head + len + 1);
    }
}
