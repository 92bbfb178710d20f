//! Fuzz target: no input makes a decoder panic, and every decoded value re-encodes to bytes that decode again.
//!
//! `tests/fuzz.rs` runs the target for a bounded time with a fixed seed; cargo-fuzz and bolero call `fuzz_decoders`
//! directly.

use bytes::Bytes;

use crate::codec::decode;
use crate::frame::{Frame, Rejection};
use crate::store::Key;
use crate::table::MESSAGES;
use crate::time::Timestamp;

/// Runs every decoder of this crate over `data`.
pub fn fuzz_decoders(data: &[u8]) {
    for descriptor in MESSAGES {
        for reencode in [descriptor.reencode_request, descriptor.reencode_reply] {
            if let Ok(encoded) = reencode(data) {
                assert_eq!(
                    reencode(&encoded),
                    Ok(encoded.clone()),
                    "{}: re-encoding changed the bytes",
                    descriptor.name
                );
            }
        }
    }
    let _ = decode::<Rejection>(data);
    if let Ok(frame) = Frame::decode(Bytes::copy_from_slice(data)) {
        assert_eq!(frame.encode().as_deref(), Ok(data), "a frame has one encoding");
    }
    if let Ok(text) = std::str::from_utf8(data) {
        let _ = text.parse::<Timestamp>();
        let _ = Key::parse(text);
    }
}
