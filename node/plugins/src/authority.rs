//! Replaces the `:authority` of every request on an HTTP/2 connection with a valid one.
//!
//! A gRPC client that dials a socket path sends that path as `:authority`. The kubelet ignores it, but the h2 crate
//! resets the stream because it is not a valid hostname, so the client's bytes pass through here first. Frames: RFC
//! 9113; HPACK: RFC 7541.
//!
//! No string has to be decoded. The replacement is one byte, which is never longer than the original value, so the
//! server never evicts a dynamic table entry before the client does, and the indexes stay valid.

use std::collections::VecDeque;
use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const PREFACE_BYTES: usize = 24;
/// The default SETTINGS_MAX_FRAME_SIZE, which the server does not change.
const FRAME_BYTES_MAX: usize = 16 << 10;
const HEADER_BLOCK_BYTES_MAX: usize = 64 << 10;
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

const STATIC_TABLE_LEN: usize = 61;
/// Maximum number of entries in the HPACK dynamic table: it has 4096 bytes, and an entry takes at least 32.
const DYNAMIC_TABLE_LEN_MAX: usize = 128;
const AUTHORITY_INDEX: usize = 1;
/// `:authority` as a string literal, plain and Huffman coded.
const AUTHORITY_NAMES: [&[u8]; 2] = [b"\x0a:authority", b"\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f"];
/// The string literal `x`.
const REPLACEMENT: &[u8] = b"\x01x";

/// Copies the client's bytes to the server until the client closes the connection or violates the protocol.
pub(crate) async fn forward(
    client: &mut (impl AsyncRead + Unpin),
    server: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    client.read_exact(&mut preface).await?;
    server.write_all(&preface).await?;
    let mut rewriter = HeaderRewriter::default();
    loop {
        let frame = Http2Frame::read(client).await?;
        if frame.kind != HEADERS {
            frame.write(server).await?;
            continue;
        }
        let mut block = frame.header_fragment().ok_or_else(malformed)?.to_vec();
        let mut flags = frame.flags;
        while flags & END_HEADERS == 0 {
            let next = Http2Frame::read(client).await?;
            if next.kind != CONTINUATION
                || next.stream != frame.stream
                || block.len() > HEADER_BLOCK_BYTES_MAX
            {
                return Err(malformed());
            }
            block.extend_from_slice(&next.payload);
            flags = next.flags;
        }
        let block = rewriter.rewrite(&block).ok_or_else(malformed)?;
        let (mut kind, mut flags, mut rest) = (HEADERS, frame.flags & END_STREAM, block.as_slice());
        while flags & END_HEADERS == 0 {
            let (payload, remaining) = rest.split_at(rest.len().min(FRAME_BYTES_MAX));
            let end_flag = if remaining.is_empty() { END_HEADERS } else { 0 };
            Http2Frame {
                kind,
                flags: flags | end_flag,
                stream: frame.stream,
                payload: payload.to_vec(),
            }
            .write(server)
            .await?;
            (kind, flags, rest) = (CONTINUATION, end_flag, remaining);
        }
    }
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "malformed or oversized HTTP/2 frame")
}

struct Http2Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

impl Http2Frame {
    async fn read(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut header = [0; 9];
        reader.read_exact(&mut header).await?;
        let [high, middle, low, kind, flags, stream @ ..] = header;
        let len = u32::from_be_bytes([0, high, middle, low]) as usize;
        if len > FRAME_BYTES_MAX {
            return Err(malformed());
        }
        let mut payload = vec![0; len];
        reader.read_exact(&mut payload).await?;
        Ok(Self { kind, flags, stream: u32::from_be_bytes(stream), payload })
    }

    async fn write(&self, writer: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let len = (self.payload.len() as u32).to_be_bytes();
        let bytes =
            [&len[1..], &[self.kind, self.flags], &self.stream.to_be_bytes(), &self.payload]
                .concat();
        writer.write_all(&bytes).await
    }

    /// The payload of a HEADERS frame without padding and priority.
    fn header_fragment(&self) -> Option<&[u8]> {
        let mut rest = self.payload.as_slice();
        if self.flags & PADDED != 0 {
            let (padding, after) = rest.split_first()?;
            rest = after.get(..after.len().checked_sub(usize::from(*padding))?)?;
        }
        if self.flags & PRIORITY != 0 { rest.get(5..) } else { Some(rest) }
    }
}

#[derive(Default)]
struct HeaderRewriter {
    /// For each entry of the dynamic table, newest first: whether its name is `:authority`.
    dynamic_table: VecDeque<bool>,
}

impl HeaderRewriter {
    /// `None` if the block is malformed.
    fn rewrite(&mut self, block: &[u8]) -> Option<Vec<u8>> {
        let mut rewritten = Vec::with_capacity(block.len());
        let mut rest = block;
        while let Some(&first) = rest.first() {
            let field = rest;
            let (prefix_bits, is_literal) = match first {
                0x80.. => (7, false), // An indexed field.
                0x40.. => (6, true),  // A literal that is added to the table.
                0x20.. => (5, false), // A table size update.
                _ => (4, true),
            };
            let index = take_integer(&mut rest, prefix_bits)?;
            let mut is_authority = false;
            if is_literal {
                is_authority = match index {
                    0 => AUTHORITY_NAMES.contains(&take_string(&mut rest)?),
                    1..=STATIC_TABLE_LEN => index == AUTHORITY_INDEX,
                    _ => *self.dynamic_table.get(index - STATIC_TABLE_LEN - 1)?,
                };
            }
            if first == 0x81 {
                // The static table's `:authority`, whose value is empty, becomes a literal without indexing.
                rewritten.push(0x01);
                rewritten.extend_from_slice(REPLACEMENT);
                continue;
            }
            rewritten.extend_from_slice(&field[..field.len() - rest.len()]);
            if is_literal {
                let value = take_string(&mut rest)?;
                rewritten.extend_from_slice(if is_authority { REPLACEMENT } else { value });
            }
            if prefix_bits == 6 {
                self.dynamic_table.push_front(is_authority);
                self.dynamic_table.truncate(DYNAMIC_TABLE_LEN_MAX);
            }
        }
        Some(rewritten)
    }
}

fn take_integer(rest: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let prefix_max = (1 << prefix_bits) - 1;
    let mut value = usize::from(*rest.split_off_first()?) & prefix_max;
    if value < prefix_max {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *rest.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Consumes a string literal and returns it still encoded, including its length.
fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let start = *rest;
    let len = take_integer(rest, 7)?;
    *rest = rest.get(len..)?;
    Some(&start[..start.len() - rest.len()])
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;

    #[test]
    fn rewrites_only_authority_in_any_encoding() {
        let long = [b"\x41\x7f\x49".as_slice(), &[b'/'; 200]].concat();
        // All cases share one connection, so later ones refer to table entries added by earlier ones.
        let cases: [(&[u8], Option<&[u8]>); 10] = [
            (b"\x83\x41\x02/a\x84", Some(b"\x83\x41\x01x\x84")),
            (b"\x40\x01k\x02/v\xbf", Some(b"\x40\x01k\x02/v\xbf")),
            (b"\x7f\x00\x02/b", Some(b"\x7f\x00\x01x")),
            (b"\x0f\x30\x02/w", Some(b"\x0f\x30\x02/w")),
            (b"\x3f\xe1\x1f\x00\x0a:authority\x02/c", Some(b"\x3f\xe1\x1f\x00\x0a:authority\x01x")),
            (b"\x11\x82\xff\xff", Some(b"\x11\x01x")),
            (b"\x81", Some(b"\x01\x01x")),
            (&long, Some(b"\x41\x01x")),
            (b"\x41\x05/a", None),
            (b"\xff\xff\xff\xff\xff\xff\x01", None),
        ];
        let mut rewriter = HeaderRewriter::default();
        for (block, expected) in cases {
            assert_eq!(rewriter.rewrite(block).as_deref(), expected, "{block:x?}");
        }
    }

    #[test]
    fn joins_padded_and_continued_headers_and_forwards_other_frames() {
        let stream = |frames: &[(u8, u8, &[u8])]| {
            let mut bytes = vec![0; PREFACE_BYTES];
            for &(kind, flags, payload) in frames {
                block_on(
                    Http2Frame { kind, flags, stream: 1, payload: payload.to_vec() }
                        .write(&mut bytes),
                )
                .unwrap();
            }
            bytes
        };
        let sent = stream(&[
            (HEADERS, PADDED | PRIORITY | END_STREAM, b"\x02PRIOR\x41\x04/a.."),
            (CONTINUATION, END_HEADERS, b"/b\x84"),
            (0, 0, b"\x41\x02/a"),
        ]);
        let mut received = Vec::new();
        let error = block_on(forward(&mut sent.as_slice(), &mut received)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        let expected =
            stream(&[(HEADERS, END_STREAM | END_HEADERS, b"\x41\x01x\x84"), (0, 0, b"\x41\x02/a")]);
        assert_eq!(received, expected);
    }
}
