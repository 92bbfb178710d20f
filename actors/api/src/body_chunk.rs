//! A chunk of a response that refers to stored bodies instead of holding copies of them.
//!
//! The chunk is assembled when it is sent or re-encoded. A list of pods therefore needs little memory of its own, and
//! its bytes are still in the CPU's cache when TLS encrypts them.

use bytes::Bytes;

#[derive(Debug, Clone, Default)]
pub struct BodyChunk {
    text: Bytes,
    /// Parts of stored bodies, each with the offset in `text` at which it belongs, in ascending order.
    insertions: Vec<(usize, Bytes)>,
    len: usize,
}

impl BodyChunk {
    pub(crate) fn new(text: Bytes, insertions: Vec<(usize, Bytes)>) -> Self {
        let len = text.len() + insertions.iter().map(|it| it.1.len()).sum::<usize>();
        Self { text, insertions, len }
    }

    pub fn bytes_len(&self) -> usize {
        self.len
    }

    /// Assembles the chunk. This does not copy if it has no insertions.
    pub fn into_bytes(self) -> Bytes {
        if self.insertions.is_empty() {
            return self.text;
        }
        let mut out = Vec::with_capacity(self.len);
        self.append_to(&mut out);
        Bytes::from(out)
    }

    pub(crate) fn append_to(&self, out: &mut Vec<u8>) {
        let mut start = 0;
        for (offset, inserted) in &self.insertions {
            out.extend_from_slice(&self.text[start..*offset]);
            out.extend_from_slice(inserted);
            start = *offset;
        }
        out.extend_from_slice(&self.text[start..]);
    }
}

impl From<Bytes> for BodyChunk {
    fn from(text: Bytes) -> Self {
        Self::new(text, Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assembles_insertions_in_order() {
        let insertions = [(0, "a"), (1, "cd"), (1, "e")].map(|(at, it)| (at, Bytes::from(it)));
        let chunk = BodyChunk::new(Bytes::from("bf"), insertions.to_vec());
        assert_eq!((chunk.bytes_len(), chunk.into_bytes()), (6, Bytes::from("abcdef")));
    }
}
