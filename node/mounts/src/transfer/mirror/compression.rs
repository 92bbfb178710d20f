//! Compresses a part for the network and for the standby's journal. Databases' pages and logs shrink to a fraction.

use std::borrow::Cow;
use std::io;

use super::PART_BYTES_MAX;
use crate::transfer::record::{Decoder, invalid, put_number};

/// An empty path, and a tag that no change has. The length before compression and a zstd frame follow.
const PREFIX: [u8; 9] = [0, 0, 0, 0, 0, 0, 0, 0, 0xff];
/// A fast level, because the copying shares the processor with the database.
const LEVEL: i32 = -1;

/// Returns the part itself if it does not shrink by an eighth.
pub(super) fn compress(part: Vec<u8>) -> io::Result<Vec<u8>> {
    let frame = zstd::bulk::compress(&part, LEVEL)?;
    let mut compressed = PREFIX.to_vec();
    put_number(&mut compressed, part.len() as u64);
    if compressed.len() + frame.len() > part.len() / 8 * 7 {
        return Ok(part);
    }
    compressed.extend_from_slice(&frame);
    Ok(compressed)
}

/// Returns the length before compression and the frame, or `None` if the part is not compressed.
fn split(part: &[u8]) -> io::Result<Option<(usize, &[u8])>> {
    let Some(mut input) = part.strip_prefix(&PREFIX).map(Decoder) else { return Ok(None) };
    let len = usize::try_from(input.number()?).ok().filter(|it| *it <= PART_BYTES_MAX);
    Ok(Some((len.ok_or_else(|| invalid("a part is too long"))?, input.0)))
}

pub(super) fn expanded_len(part: &[u8]) -> io::Result<usize> {
    Ok(split(part)?.map_or(part.len(), |(len, _)| len))
}

pub(super) fn expand(part: &[u8]) -> io::Result<Cow<'_, [u8]>> {
    match split(part)? {
        Some((len, frame)) => zstd::bulk::decompress(frame, len).map(Cow::Owned),
        None => Ok(Cow::Borrowed(part)),
    }
}
