//! Decodes Docker's multiplexed stream format: an 8-byte header (stream, length), then the payload. No IO.
//!
//! See "Attach to a container" in the Docker Engine API reference.

use bytes::{Buf, Bytes, BytesMut};

/// dockerd's frames hold at most one read (32 KiB) and a timestamp.
const FRAME_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DockerStream {
    Stdout,
    Stderr,
}

impl DockerStream {
    pub fn name(self) -> &'static str {
        match self {
            DockerStream::Stdout => "stdout",
            DockerStream::Stderr => "stderr",
        }
    }
}

/// Data that is not in the multiplexed format.
#[derive(Debug, thiserror::Error)]
pub enum DockerFrameError {
    #[error("dockerd sent a frame of unknown stream {stream}")]
    UnknownStream { stream: u8 },
    #[error("dockerd sent a frame of {length} bytes, over the limit of {FRAME_BYTES_MAX}")]
    TooLong { length: usize },
}

/// Reassembles frames from a byte stream.
#[derive(Debug, Default)]
pub struct DockerFrameDecoder {
    bytes: BytesMut,
}

impl DockerFrameDecoder {
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the next complete frame, or an error if the data is not framed.
    pub fn next_frame(&mut self) -> Result<Option<(DockerStream, Bytes)>, DockerFrameError> {
        if self.bytes.len() < 8 {
            return Ok(None);
        }
        let stream = match self.bytes[0] {
            0 | 1 => DockerStream::Stdout,
            2 => DockerStream::Stderr,
            stream => return Err(DockerFrameError::UnknownStream { stream }),
        };
        let length =
            u32::from_be_bytes([self.bytes[4], self.bytes[5], self.bytes[6], self.bytes[7]]);
        let length = length as usize;
        if length > FRAME_BYTES_MAX {
            return Err(DockerFrameError::TooLong { length });
        }
        if self.bytes.len() < 8 + length {
            return Ok(None);
        }
        self.bytes.advance(8);
        Ok(Some((stream, self.bytes.split_to(length).freeze())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(stream: u8, text: &[u8]) -> Vec<u8> {
        let mut bytes = vec![stream, 0, 0, 0];
        bytes.extend((text.len() as u32).to_be_bytes());
        bytes.extend(text);
        bytes
    }

    #[test]
    fn reassembles_frames_from_any_chunking() {
        let encoded = [frame(1, b"out"), frame(2, b""), frame(2, b"err\n")].concat();
        for chunk_len in 1..encoded.len() {
            let mut frames = DockerFrameDecoder::default();
            let mut decoded = Vec::new();
            for chunk in encoded.chunks(chunk_len) {
                frames.push(chunk);
                while let Some((stream, bytes)) = frames.next_frame().unwrap() {
                    decoded.push((stream, bytes.to_vec()));
                }
            }
            let expected = [
                (DockerStream::Stdout, b"out".to_vec()),
                (DockerStream::Stderr, Vec::new()),
                (DockerStream::Stderr, b"err\n".to_vec()),
            ];
            assert_eq!(decoded, expected, "chunks of {chunk_len} bytes");
        }
    }

    #[test]
    fn rejects_invalid_header_before_buffering() {
        for bad in [vec![9; 8], vec![1, 0, 0, 0, 0xff, 0xff, 0xff, 0xff]] {
            let mut frames = DockerFrameDecoder::default();
            frames.push(&bad);
            assert!(frames.next_frame().is_err());
        }
    }
}
