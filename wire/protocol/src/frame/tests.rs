//! Frame round trips and decoding errors.

use bytes::Bytes;

use super::*;

fn endpoint(name: &str, incarnation: u64) -> Option<ActorEndpoint> {
    Some(ActorEndpoint {
        name: ActorName::new(name).unwrap(),
        incarnation: Incarnation(incarnation),
    })
}

fn frame() -> Frame {
    Frame {
        header: FrameHeader {
            message: MessageTypeId(1),
            kind: FrameKind::Ask,
            id: EnvelopeId(7),
            trace: TraceId(0xabc),
            cause: EnvelopeId(6),
            timeout_ms: 5_000,
            to: endpoint("store", 3),
            from: endpoint("api", 0),
        },
        body: Bytes::from_static(b"body"),
    }
}

fn encoded() -> Vec<u8> {
    frame().encode().unwrap().to_vec()
}

#[test]
fn frame_round_trips() {
    for (kind, to, from) in [
        (FrameKind::Ask, endpoint("store", 3), endpoint("api", 0)),
        (FrameKind::Tell, None, None),
        (FrameKind::Reply, endpoint("a", u64::MAX), None),
        (FrameKind::Rejection, None, endpoint(&"x".repeat(NAME_BYTES_MAX), 1)),
    ] {
        let header = FrameHeader { kind, to, from, ..frame().header };
        let sent = Frame { header, body: Bytes::from_static(b"body") };
        let bytes = sent.encode().unwrap();
        assert_eq!(Frame::len_bytes(&bytes), Ok(Some(bytes.len())));
        assert_eq!(Frame::decode(bytes), Ok(sent));
    }
}

#[test]
fn rejects_truncated_frames_and_trailing_bytes() {
    let complete = encoded();
    for n in 0..complete.len() {
        let result = Frame::decode(Bytes::copy_from_slice(&complete[..n]));
        assert!(matches!(result, Err(FrameError::Truncated { .. })), "{n}: {result:?}");
    }
    let mut longer = complete;
    longer.push(0);
    let result = Frame::decode(longer.into());
    assert_eq!(result, Err(FrameError::Malformed { part: "length" }));
}

#[test]
fn later_version_is_unsupported_but_has_known_length() {
    let mut bytes = encoded();
    bytes[4] = 9;
    bytes[10..].fill(0xff); // The rest of the header is never read.
    assert_eq!(Frame::len_bytes(&bytes), Ok(Some(bytes.len())));
    let result = Frame::decode(bytes.into());
    assert_eq!(result, Err(FrameError::Unsupported { theirs: 9, ours: PROTOCOL_VERSION }));
}

#[test]
fn rejects_oversized_frame_from_length_field() {
    assert_eq!(Frame::len_bytes(&[0, 0]), Ok(None));
    let result = Frame::len_bytes(&[0xff; 4]);
    assert!(matches!(result, Err(FrameError::TooLarge { .. })), "{result:?}");
    let body = Bytes::from(vec![0; FRAME_BYTES_MAX]);
    let result = Frame { header: frame().header, body }.encode();
    assert!(matches!(result, Err(FrameError::TooLarge { .. })), "{result:?}");
}

#[test]
fn errors_name_the_malformed_field() {
    for (offset, value, part) in [(8, 4, "kind"), (9, 1, "reserved byte"), (48, b' ', "receiver")] {
        let mut bytes = encoded();
        bytes[offset] = value;
        assert_eq!(Frame::decode(bytes.into()), Err(FrameError::Malformed { part }));
    }
}
