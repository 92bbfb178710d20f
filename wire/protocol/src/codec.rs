//! Encoding and decoding of values. This is the only file that uses bincode.
//!
//! The format is bincode's standard one (little endian, variable-length integers), pinned by the golden files. Both
//! directions are limited to `CODEC_BYTES_MAX`: encoding stops there, and decoding rejects a larger length before
//! allocating. Decoding never panics (see fuzz.rs) and fails unless it consumes all bytes.

use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum size of an encoded value. A transaction with one maximum-size object fits with room to spare.
pub const CODEC_BYTES_MAX: usize = 8 << 20;
/// Extra capacity whenever the output grows. Most values are one object body between a few short fields, which would
/// otherwise cause several reallocations and a second copy of the body.
const SPARE_BYTES: usize = 160;

const FORMAT: bincode::config::Configuration<
    bincode::config::LittleEndian,
    bincode::config::Varint,
    bincode::config::Limit<CODEC_BYTES_MAX>,
> = bincode::config::standard().with_limit::<CODEC_BYTES_MAX>();

/// An encoding or decoding failure.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("the encoded value is larger than {CODEC_BYTES_MAX} bytes")]
    TooLarge,
    #[error("failed to encode value: {reason}")]
    Unencodable { reason: String },
    #[error("failed to decode {type_name}: {reason}")]
    Malformed { type_name: &'static str, reason: String },
    #[error(
        "{n_bytes} trailing bytes after {type_name}: the sender uses a different version of this type"
    )]
    Trailing { type_name: &'static str, n_bytes: usize },
}

/// Encodes `value`. Fails as soon as the output exceeds `CODEC_BYTES_MAX`.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, CodecError> {
    let mut bytes = Vec::new();
    encode_into(&mut bytes, value)?;
    Ok(bytes.into())
}

/// Like `encode`, but replaces the content of `buffer`, whose capacity can serve many values.
pub fn encode_into<T: Serialize + ?Sized>(
    buffer: &mut Vec<u8>,
    value: &T,
) -> Result<(), CodecError> {
    buffer.clear();
    buffer.shrink_to(CODEC_BYTES_MAX);
    let mut out = BoundedWriter { bytes: buffer, overflowed: false };
    match bincode::serde::encode_into_writer(value, &mut out, FORMAT) {
        Ok(()) => Ok(()),
        Err(_) if out.overflowed => Err(CodecError::TooLarge),
        Err(error) => Err(CodecError::Unencodable { reason: error.to_string() }),
    }
}

/// Decodes one value, which must consume all of `bytes`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let type_name = std::any::type_name::<T>();
    if bytes.len() > CODEC_BYTES_MAX {
        return Err(CodecError::TooLarge);
    }
    let (value, n_read) = bincode::serde::decode_from_slice(bytes, FORMAT)
        .map_err(|error| CodecError::Malformed { type_name, reason: error.to_string() })?;
    match bytes.len() - n_read {
        0 => Ok(value),
        n_bytes => Err(CodecError::Trailing { type_name, n_bytes }),
    }
}

struct BoundedWriter<'a> {
    bytes: &'a mut Vec<u8>,
    overflowed: bool,
}

impl BoundedWriter<'_> {
    #[cold]
    fn reserve(&mut self, n_bytes: usize) -> Result<(), EncodeError> {
        let available = CODEC_BYTES_MAX - self.bytes.len();
        if n_bytes > available {
            self.overflowed = true;
            return Err(EncodeError::UnexpectedEnd);
        }
        // The capacity never exceeds the limit, so only a write that needs more capacity can exceed it.
        self.bytes.reserve_exact((n_bytes + SPARE_BYTES).max(self.bytes.len()).min(available));
        Ok(())
    }
}

impl Writer for BoundedWriter<'_> {
    #[inline]
    fn write(&mut self, data: &[u8]) -> Result<(), EncodeError> {
        if self.bytes.capacity() - self.bytes.len() < data.len() {
            self.reserve(data.len())?;
        }
        match data {
            [byte] => self.bytes.push(*byte), // Most writes are tags and lengths.
            _ => self.bytes.extend_from_slice(data),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{CODEC_BYTES_MAX, CodecError, decode, encode, encode_into};

    #[test]
    fn round_trips_and_rejects_trailing_bytes() {
        let value = (7_u64, "web".to_owned(), Bytes::from_static(b"{}"), Some(-3_i64));
        let bytes = encode(&value).unwrap();
        assert_eq!(decode::<(u64, String, Bytes, Option<i64>)>(&bytes), Ok(value));

        let mut longer = bytes.to_vec();
        longer.push(0);
        let result = decode::<(u64, String, Bytes, Option<i64>)>(&longer);
        assert!(matches!(result, Err(CodecError::Trailing { n_bytes: 1, .. })), "{result:?}");
    }

    #[test]
    fn byte_fields_have_only_length_overhead() {
        let encoded = encode(&Bytes::from(vec![200; 1000])).unwrap();
        assert_eq!(encoded.len(), 1003, "a three-byte length, then the raw bytes");
    }

    #[test]
    fn rejects_encoding_above_limit() {
        let fits = Bytes::from(vec![0; CODEC_BYTES_MAX - 16]);
        assert!(encode(&fits).is_ok());
        assert_eq!(encode(&Bytes::from(vec![0; CODEC_BYTES_MAX])), Err(CodecError::TooLarge));
    }

    #[test]
    fn reused_buffer_holds_only_the_last_value_and_keeps_the_limit() {
        let mut buffer = vec![9; 2 * CODEC_BYTES_MAX];
        encode_into(&mut buffer, "web").unwrap();
        assert_eq!(buffer, encode("web").unwrap());
        let too_large = Bytes::from(vec![0; CODEC_BYTES_MAX]);
        assert_eq!(encode_into(&mut buffer, &too_large), Err(CodecError::TooLarge));
    }

    #[test]
    fn rejects_oversized_length_before_allocating() {
        // 0xfd: a u64 follows. A decoder that trusted it would allocate 2^60 bytes and abort.
        let oversized = [0xfd, 0, 0, 0, 0, 0, 0, 0, 0x10];
        for result in [
            decode::<Bytes>(&oversized).map(drop),
            decode::<String>(&oversized).map(drop),
            decode::<Vec<u64>>(&oversized).map(drop),
            decode::<Vec<String>>(&oversized).map(drop),
        ] {
            assert!(matches!(result, Err(CodecError::Malformed { .. })), "{result:?}");
        }
    }
}
