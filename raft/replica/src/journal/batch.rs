//! The on-disk format of a batch in the journal (the Raft WAL): a header, then length-prefixed records, padded to a
//! multiple of eight bytes.
//!
//! Header, little endian: magic u32, checksum u32 (crc32c of all that follows), segment u64, offset u64, durable
//! position u64, previous batch's checksum u32, payload length u32, format u32, zero u32.

use crate::record::{LogIdRecord, VoteRecord};

/// The journal's format version. Newer versions are rejected. A later format must keep this header readable or change
/// the magic: an unreadable journal must never look empty.
pub const FORMAT: u32 = 1;
pub(super) const HEADER_BYTES: usize = 48;
const MAGIC: u32 = 0x4a54_434b; // "KCTJ"
const RECORD_HEADER_BYTES: usize = 4;
/// Space reserved for each segment's first batch (its head batch): a header, plus the vote and the last purged log ID.
const SEGMENT_HEAD_BYTES: usize = 128;

/// A batch under construction, without its header.
#[derive(Default)]
pub(super) struct PendingBatch {
    payload: Vec<u8>,
    pub last_index: Option<u64>,
    /// The batch's last Raft vote record and last log purge record.
    pub vote: Option<VoteRecord>,
    pub purged: Option<LogIdRecord>,
}

impl PendingBatch {
    pub fn push(&mut self, record: &[u8]) {
        let len = u32::try_from(record.len()).expect("the codec bounds a record to 8 MiB");
        self.payload.extend_from_slice(&len.to_le_bytes());
        self.payload.extend_from_slice(record);
    }

    pub fn is_empty(&self) -> bool {
        self.payload.is_empty()
    }

    pub fn len(&self) -> usize {
        self.payload.len()
    }

    /// Size on disk, including space for a preceding head batch.
    pub fn framed_len(&self) -> u64 {
        padded(SEGMENT_HEAD_BYTES + HEADER_BYTES + self.payload.len()) as u64
    }
}

fn padded(n_bytes: usize) -> usize {
    n_bytes.next_multiple_of(8)
}

/// Encodes a batch. Returns its bytes and its checksum.
pub(super) fn encode_batch(
    batch: &PendingBatch,
    segment: u64,
    offset: u64,
    durable_position: u64,
    previous_checksum: u32,
) -> (Vec<u8>, u32) {
    let payload = &batch.payload;
    let len = u32::try_from(payload.len()).expect("a batch is bounded");
    let mut out = Vec::with_capacity(padded(HEADER_BYTES + payload.len()));
    out.extend_from_slice(&MAGIC.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&segment.to_le_bytes());
    out.extend_from_slice(&offset.to_le_bytes());
    out.extend_from_slice(&durable_position.to_le_bytes());
    out.extend_from_slice(&previous_checksum.to_le_bytes());
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(&FORMAT.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(payload);
    let checksum = crc32c::crc32c(&out[8..]);
    out[4..8].copy_from_slice(&checksum.to_le_bytes());
    out.resize(padded(out.len()), 0);
    (out, checksum)
}

/// An intact batch read from a segment.
#[derive(Debug)]
pub(super) struct DecodedBatch<'a> {
    pub durable_position: u64,
    pub previous_checksum: u32,
    pub checksum: u32,
    pub format: u32,
    pub payload: &'a [u8],
    /// Size on disk.
    pub n_bytes: usize,
}

/// Decodes the batch at `offset`, if it is intact and was written for this segment and offset.
pub(super) fn decode_batch(segment: &[u8], seq: u64, offset: usize) -> Option<DecodedBatch<'_>> {
    decode_first_batch(segment.get(offset..)?, seq, offset as u64)
}

/// Returns the payload length in the header that `bytes` start with, if it was written for this segment and offset.
pub(super) fn payload_len(bytes: &[u8], seq: u64, offset: u64) -> Option<usize> {
    let header = bytes.get(..HEADER_BYTES)?;
    let is_ours =
        le_u32(header, 0) == MAGIC && le_u64(header, 8) == seq && le_u64(header, 16) == offset;
    is_ours.then(|| le_u32(header, 36) as usize)
}

/// Like `decode_batch`, for the part of the segment that starts at `offset`.
pub(super) fn decode_first_batch(bytes: &[u8], seq: u64, offset: u64) -> Option<DecodedBatch<'_>> {
    let len = payload_len(bytes, seq, offset)?;
    let header = &bytes[..HEADER_BYTES];
    let unpadded = bytes.get(..HEADER_BYTES.checked_add(len)?)?;
    let checksum = le_u32(header, 4);
    if crc32c::crc32c(&unpadded[8..]) != checksum {
        return None;
    }
    Some(DecodedBatch {
        durable_position: le_u64(header, 24),
        previous_checksum: le_u32(header, 32),
        checksum,
        format: le_u32(header, 40),
        payload: &unpadded[HEADER_BYTES..],
        n_bytes: padded(HEADER_BYTES + len),
    })
}

/// Returns whether a segment without a valid first batch may simply be unwritten. Such a segment starts with zeros, or
/// with (part of) the batch magic from an earlier use or a torn write.
pub(super) fn may_be_unwritten(segment: &[u8]) -> bool {
    let magic = MAGIC.to_le_bytes();
    segment.iter().zip(magic).all(|(byte, magic)| *byte == 0 || *byte == magic)
}

/// Splits a payload into records. Returns `None` if their lengths are inconsistent.
pub(super) fn split_records(mut payload: &[u8]) -> Option<Vec<&[u8]>> {
    let mut out = Vec::new();
    while !payload.is_empty() {
        let len = le_u32(payload.get(..RECORD_HEADER_BYTES)?, 0) as usize;
        let record = payload.get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES.checked_add(len)?)?;
        out.push(record);
        payload = &payload[RECORD_HEADER_BYTES + len..];
    }
    Some(out)
}

fn le_u32(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
}

fn le_u64(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("eight bytes"))
}
