//! A batch of the archive: journal records, compressed together. Only the process that wrote it reads it, so its
//! encoding may change.

use std::io;
use std::time::Duration;

use kactor_protocol::codec;

use super::index::BatchInfo;
use crate::raft_types::Entry;
use crate::record::EntryRecord;

/// Decoding a batch holds up Raft's thread for about a millisecond. A single entry may be larger.
pub(super) const BATCH_BYTES: usize = 512 << 10;
const COMPRESSION_LEVEL: i32 = 1;

pub(super) fn encode(
    entries: Vec<Entry>,
    entry_bytes: u64,
    now: Duration,
) -> io::Result<(BatchInfo, Vec<u8>)> {
    let first = entries.first().expect("a batch has entries").log_id.index;
    let last = first + entries.len() as u64 - 1;
    let records = Vec::from_iter(entries.into_iter().map(EntryRecord::from));
    let encoded = codec::encode(&records).map_err(io::Error::other)?;
    let stored = zstd::bulk::compress(&encoded, COMPRESSION_LEVEL)?;
    let (stored_bytes, crc) = (stored.len() as u64, crc32c::crc32c(&stored));
    Ok((BatchInfo { first, last, entry_bytes, stored_bytes, crc, written_at: now }, stored))
}

/// Fails unless `stored` is the batch that `info` describes.
pub(super) fn decode(info: &BatchInfo, stored: &[u8]) -> io::Result<Vec<Entry>> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "a batch is damaged");
    if stored.len() as u64 != info.stored_bytes || crc32c::crc32c(stored) != info.crc {
        return Err(damaged());
    }
    let encoded = zstd::stream::decode_all(stored)?;
    let records: Vec<EntryRecord> = codec::decode(&encoded).map_err(io::Error::other)?;
    if !records.iter().map(|it| it.id.index).eq(info.first..=info.last) {
        return Err(damaged());
    }
    Ok(records.into_iter().map(Entry::from).collect())
}
