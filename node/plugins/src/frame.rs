//! gRPC framing over HTTP/2: length-prefixed messages and status codes.

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message;

/// Maximum size of a received message, regardless of the length that the peer declares.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
const PREFIX_BYTES: usize = 5;

/// A gRPC status code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrpcCode(pub u32);

impl GrpcCode {
    pub const OK: Self = Self(0);
    pub const CANCELLED: Self = Self(1);
    pub const UNKNOWN: Self = Self(2);
    pub const INVALID_ARGUMENT: Self = Self(3);
    pub const DEADLINE_EXCEEDED: Self = Self(4);
    pub const NOT_FOUND: Self = Self(5);
    pub const ALREADY_EXISTS: Self = Self(6);
    pub const RESOURCE_EXHAUSTED: Self = Self(8);
    pub const FAILED_PRECONDITION: Self = Self(9);
    pub const ABORTED: Self = Self(10);
    pub const OUT_OF_RANGE: Self = Self(11);
    pub const UNIMPLEMENTED: Self = Self(12);
    pub const INTERNAL: Self = Self(13);
    pub const UNAVAILABLE: Self = Self(14);
}

impl fmt::Display for GrpcCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.0 {
            0 => "OK",
            1 => "Canceled",
            2 => "Unknown",
            3 => "InvalidArgument",
            4 => "DeadlineExceeded",
            5 => "NotFound",
            6 => "AlreadyExists",
            7 => "PermissionDenied",
            8 => "ResourceExhausted",
            9 => "FailedPrecondition",
            10 => "Aborted",
            11 => "OutOfRange",
            12 => "Unimplemented",
            13 => "Internal",
            14 => "Unavailable",
            15 => "DataLoss",
            16 => "Unauthenticated",
            other => return write!(f, "Code({other})"),
        };
        f.write_str(name)
    }
}

/// Why a received message could not be decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GrpcFrameError {
    #[error("{len} bytes are too short for a gRPC frame")]
    TooShort { len: usize },
    #[error("a message of {len} bytes is too long")]
    TooLong { len: usize },
    #[error("compressed messages are not supported")]
    Compressed,
    #[error("the message should have {declared} bytes and has {actual}")]
    LengthMismatch { declared: u32, actual: usize },
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
}

/// Encodes a message as an uncompressed, length-prefixed frame.
pub(crate) fn encode_frame(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + len);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(len).unwrap_or(u32::MAX));
    frame.put_slice(&message.encode_to_vec());
    frame.freeze()
}

/// Decodes a body that contains exactly one message.
pub(crate) fn decode_frame<M: Message + Default>(mut body: Bytes) -> Result<M, GrpcFrameError> {
    if body.len() < PREFIX_BYTES {
        return Err(GrpcFrameError::TooShort { len: body.len() });
    }
    let (compressed, len) = (body.get_u8(), body.get_u32());
    if compressed != 0 {
        return Err(GrpcFrameError::Compressed);
    }
    if usize::try_from(len).ok() != Some(body.len()) {
        return Err(GrpcFrameError::LengthMismatch { declared: len, actual: body.len() });
    }
    Ok(M::decode(body)?)
}

/// Decodes and removes the first message from `buffer`, if it is complete.
pub(crate) fn next_message<M: Message + Default>(
    buffer: &mut BytesMut,
) -> Result<Option<M>, GrpcFrameError> {
    let Some(prefix) = buffer.get(..PREFIX_BYTES) else { return Ok(None) };
    let len = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]);
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    if len > MESSAGE_BYTES_MAX {
        return Err(GrpcFrameError::TooLong { len });
    }
    match buffer.len() < PREFIX_BYTES + len {
        true => Ok(None),
        false => decode_frame(buffer.split_to(PREFIX_BYTES + len).freeze()).map(Some),
    }
}

/// Percent-decodes a `grpc-message` value.
pub(crate) fn percent_decode(text: &[u8]) -> String {
    percent_encoding::percent_decode(text).decode_utf8_lossy().into_owned()
}

/// Percent-encodes a `grpc-message` value.
pub(crate) fn percent_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, PartialEq, Message)]
    struct NameMessage {
        #[prost(string, tag = "1")]
        name: String,
    }

    #[test]
    fn frames_messages_with_length_prefix() {
        let frame = encode_frame(&NameMessage { name: "db".to_owned() });
        assert_eq!(&frame[..], [0, 0, 0, 0, 4, 0x0A, 2, b'd', b'b']);
        assert_eq!(decode_frame::<NameMessage>(frame).unwrap().name, "db");
        for (bytes, expected) in [
            (&[0, 0][..], "2 bytes are too short"),
            (&[1, 0, 0, 0, 0], "compressed"),
            (&[0, 0, 0, 0, 9, 1], "should have 9 bytes and has 1"),
            (&[0, 0, 0, 0, 2, 0x0A, 9], "decode"),
        ] {
            let error =
                decode_frame::<NameMessage>(Bytes::copy_from_slice(bytes)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn decodes_stream_messages_as_they_complete() {
        let frame = encode_frame(&NameMessage { name: "db".to_owned() });
        let mut buffer = BytesMut::new();
        buffer.extend_from_slice(&frame);
        buffer.extend_from_slice(&frame[..6]);
        let next = |buffer: &mut BytesMut| {
            next_message::<NameMessage>(buffer).map(|it| it.map(|it| it.name))
        };
        assert_eq!(next(&mut buffer), Ok(Some("db".to_owned())));
        assert_eq!(next(&mut buffer), Ok(None));
        buffer.extend_from_slice(&frame[6..]);
        assert_eq!(next(&mut buffer), Ok(Some("db".to_owned())));
        assert_eq!((next(&mut buffer), buffer.len()), (Ok(None), 0));
        buffer.extend_from_slice(&[0, 0xFF, 0, 0, 0]);
        assert!(next(&mut buffer).unwrap_err().to_string().contains("too long"));
    }

    #[test]
    fn percent_encoding_round_trips() {
        for text in ["volume not found", "100 % full", "größer\n", "%41", "%", "%4"] {
            assert_eq!(percent_decode(percent_encode(text).as_bytes()), text);
        }
        assert_eq!(percent_encode("a%b\n"), "a%25b%0A");
        assert_eq!(percent_decode(b"%+5"), "%+5", "a sign is not a hex digit");
    }
}
