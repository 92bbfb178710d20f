//! The `Hello` header: the first bytes of a QUIC stream between two hosts. It holds the sender's boot ID (which
//! identifies one run of its process), the stream's sequence number (generation), and how the previous stream ended.

/// The sizes of the magic number with the format version, the boot ID, the generation and the predecessor flag.
pub(crate) const HELLO_BYTES: usize = 4 + 8 + 8 + 1;
const MAGIC: [u8; 3] = *b"KLK";
const FORMAT: u8 = 1;

/// How the sender's previous stream of the same message priority ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Predecessor {
    /// It was written completely, and must be read to its end first.
    Finished,
    /// It was abandoned with its connection; its remaining data is dropped.
    Abandoned,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hello {
    pub boot_id: u64,
    pub generation: u64,
    pub predecessor: Predecessor,
}

impl Hello {
    pub fn encode(&self) -> [u8; HELLO_BYTES] {
        let mut out = [0; HELLO_BYTES];
        out[..3].copy_from_slice(&MAGIC);
        out[3] = FORMAT;
        out[4..12].copy_from_slice(&self.boot_id.to_le_bytes());
        out[12..20].copy_from_slice(&self.generation.to_le_bytes());
        out[20] = match self.predecessor {
            Predecessor::Finished => 1,
            Predecessor::Abandoned => 0,
        };
        out
    }

    /// Returns `None` if the bytes are not a hello of this format.
    pub fn decode(bytes: &[u8; HELLO_BYTES]) -> Option<Self> {
        let u64_at = |offset: usize| {
            u64::from_le_bytes(
                bytes[offset..offset + 8].try_into().expect("the slice has eight bytes"),
            )
        };
        let predecessor = match bytes[20] {
            0 => Predecessor::Abandoned,
            1 => Predecessor::Finished,
            _ => return None,
        };
        let is_known_format = bytes[..3] == MAGIC && bytes[3] == FORMAT;
        is_known_format.then(|| Self { boot_id: u64_at(4), generation: u64_at(12), predecessor })
    }
}

#[cfg(test)]
mod tests {
    use super::{Hello, Predecessor};

    #[test]
    fn round_trips_and_rejects_unknown_bytes() {
        let hello = Hello { boot_id: 7, generation: 1 << 40, predecessor: Predecessor::Finished };
        let mut bytes = hello.encode();
        assert_eq!(Hello::decode(&bytes), Some(hello));
        bytes[3] = 9;
        assert_eq!(Hello::decode(&bytes), None, "an unknown format version");
        let mut bytes = hello.encode();
        bytes[20] = 2;
        assert_eq!(Hello::decode(&bytes), None, "an unknown predecessor");
    }
}
