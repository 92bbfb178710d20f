//! The on-disk format of the object change history. A segment file is a sequence of frames, and a frame holds a batch
//! of changes:
//!
//! ```text
//! magic (4) | index length (4) | bodies length (4) | CRC32C of the lengths and the index (4) | index | bodies
//! ```
//!
//! A search reads only the indexes. Each body has its own checksum, and is exactly what the store held, so Secrets are
//! encrypted. The serialized structs must never change (`testdata/frame-v1.bin`).

use std::fs::File;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::{Key, StoreValue};
use kactor_protocol::{Timestamp, codec};
use serde::{Deserialize, Serialize};

/// Not valid UTF-8, so that no object can contain a forged frame.
const MAGIC: [u8; 4] = *b"\xffKH\x01";
const HEADER_LEN: usize = 16;
const INDEX_BYTES_MAX: u32 = 1 << 20;
/// A frame is written when it has this many changes or bytes. The count keeps its index below `INDEX_BYTES_MAX`.
const CHANGES_MAX: usize = 256;
const BODIES_BYTES_TARGET: usize = 128 << 10;

/// A point in the store's sequence of changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Position {
    pub revision: Revision,
    pub time: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChangeKind {
    Create,
    Update,
    /// An update that set `deletionTimestamp`.
    MarkDeleted,
    Delete,
}

impl ChangeKind {
    pub fn is_deletion(self) -> bool {
        matches!(self, Self::MarkDeleted | Self::Delete)
    }
}

/// Locates one version of an object within a frame's bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BodyRef {
    offset: u32,
    pub len: u32,
    /// The store's flags, which name the encryption key.
    pub flags: u32,
    checksum: u32,
}

impl BodyRef {
    /// Returns `None` if the body is unreadable or damaged.
    pub fn read(self, file: &File, bodies_offset: u64) -> Option<Bytes> {
        let mut body = vec![0; self.len as usize];
        file.read_exact_at(&mut body, bodies_offset + u64::from(self.offset)).ok()?;
        (crc32c::crc32c(&body) == self.checksum).then(|| body.into())
    }
}

/// One change. It holds the object both before and after the change, so that it is still useful after all older changes
/// are gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChangeRecord {
    pub revision: Revision,
    pub time: Timestamp,
    pub key: Key,
    pub kind: ChangeKind,
    /// See `kactor_api::Author::decode`. Empty if unknown.
    pub author: String,
    pub before: Option<BodyRef>,
    pub after: Option<BodyRef>,
}

/// A frame has every recorded change after `from`, up to `until`. If `from` is not the previous frame's `until`, the
/// history has a gap, whatever caused it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FrameIndex {
    pub from: Position,
    pub until: Position,
    pub changes: Vec<ChangeRecord>,
}

#[derive(Default)]
pub(crate) struct FrameBuilder {
    pub changes: Vec<ChangeRecord>,
    /// Shared with the store, so that only `encode` copies them.
    bodies: Vec<Bytes>,
    bodies_len: usize,
}

impl FrameBuilder {
    pub fn add_body(&mut self, value: &StoreValue) -> BodyRef {
        let (offset, len) = (self.bodies_len as u32, value.body.len() as u32);
        self.bodies.push(value.body.clone());
        self.bodies_len += value.body.len();
        BodyRef { offset, len, flags: value.flags, checksum: crc32c::crc32c(&value.body) }
    }

    pub fn is_full(&self) -> bool {
        self.changes.len() >= CHANGES_MAX || self.bodies_len >= BODIES_BYTES_TARGET
    }

    pub fn encode(self, from: Position, until: Position) -> Vec<u8> {
        let index = codec::encode(&FrameIndex { from, until, changes: self.changes });
        let index = index.expect("an index is far smaller than the codec's limit");
        let lengths = [index.len(), self.bodies_len].map(|it| (it as u32).to_le_bytes()).concat();
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&lengths), &index).to_le_bytes();
        let mut parts = vec![&MAGIC[..], &lengths[..], &checksum[..], &index[..]];
        parts.extend(self.bodies.iter().map(|it| &it[..]));
        parts.concat()
    }
}

/// Returns each intact frame's index and the offset of its bodies. Corrupt data between frames is skipped.
pub(crate) fn read_frames(file: &File) -> impl Iterator<Item = (FrameIndex, u64)> + Send {
    let file_len = file.metadata().map_or(0, |it| it.len());
    let mut offset = 0;
    std::iter::from_fn(move || {
        while offset < file_len {
            match read_frame(file, offset) {
                Some((index, bodies)) if bodies.end <= file_len => {
                    offset = bodies.end;
                    return Some((index, bodies.start));
                }
                _ => offset = find_magic(file, offset + 1).unwrap_or(file_len),
            }
        }
        None
    })
}

fn read_frame(file: &File, offset: u64) -> Option<(FrameIndex, std::ops::Range<u64>)> {
    let mut header = [0; HEADER_LEN];
    file.read_exact_at(&mut header, offset).ok()?;
    let [index_len, bodies_len, checksum] = [4, 8, 12]
        .map(|at| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]));
    if header[..4] != MAGIC || index_len > INDEX_BYTES_MAX {
        return None;
    }
    let mut index = vec![0; index_len as usize];
    file.read_exact_at(&mut index, offset + HEADER_LEN as u64).ok()?;
    if crc32c::crc32c_append(crc32c::crc32c(&header[4..12]), &index) != checksum {
        return None;
    }
    let start = offset + HEADER_LEN as u64 + u64::from(index_len);
    Some((codec::decode(&index).ok()?, start..start + u64::from(bodies_len)))
}

fn find_magic(file: &File, mut offset: u64) -> Option<u64> {
    let mut chunk = vec![0; 16 << 10];
    loop {
        let len = file.read_at(&mut chunk, offset).ok().filter(|it| *it >= MAGIC.len())?;
        if let Some(at) = chunk[..len].windows(MAGIC.len()).position(|it| it == MAGIC) {
            return Some(offset + at as u64);
        }
        offset += (len + 1 - MAGIC.len()) as u64;
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub fn position(revision: u64) -> Position {
        Position { revision: Revision(revision), time: Timestamp::from_seconds(revision) }
    }

    /// A frame with one update, at `revision`.
    pub fn example_frame(revision: u64, body: &str) -> Vec<u8> {
        let mut frame = FrameBuilder::default();
        let body = Bytes::from(body.to_owned());
        let value = StoreValue { storage_version: 0, flags: 1, uid: "u".into(), body };
        let change = ChangeRecord {
            revision: Revision(revision),
            time: Timestamp::from_seconds(revision),
            key: Key::parse("//secrets/default/a").unwrap(),
            kind: ChangeKind::MarkDeleted,
            author: "jane|kubectl|".to_owned(),
            before: Some(frame.add_body(&value)),
            after: Some(frame.add_body(&value)),
        };
        frame.changes.push(change);
        frame.encode(position(revision - 1), position(revision))
    }

    /// Returns the revisions of the changes whose bodies are intact.
    fn readable_revisions(bytes: &[u8]) -> Vec<u64> {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(bytes, 0).unwrap();
        let mut revisions = Vec::new();
        for (index, offset) in read_frames(&file) {
            let change = &index.changes[0];
            let bodies = [change.before, change.after].map(|it| it?.read(&file, offset));
            assert!(bodies.iter().flatten().all(|it| it == "body"), "{bodies:?}");
            if bodies.iter().all(Option::is_some) {
                revisions.push(change.revision.0);
            }
        }
        revisions
    }

    #[test]
    fn format_matches_golden_file() {
        let golden = include_bytes!("../testdata/frame-v1.bin");
        assert_eq!(example_frame(2, "body"), golden);
        assert_eq!(readable_revisions(golden), [2]);
    }

    #[test]
    fn damage_at_any_byte_loses_only_its_frame() {
        let frames = [2, 3, 4].map(|it| example_frame(it, "body"));
        let (bytes, start) = (frames.concat(), frames[0].len());
        for at in start..start + frames[1].len() {
            for mask in [0x01, 0x80, 0xff] {
                let mut damaged = bytes.clone();
                damaged[at] ^= mask;
                assert_eq!(readable_revisions(&damaged), [2, 4], "byte {at}, mask {mask}");
            }
            assert_eq!(readable_revisions(&bytes[..at]), [2], "truncated at {at}");
        }
        let with_hole = [&frames[0][..], &[0; 16_383][..], &frames[2][..]].concat();
        assert_eq!(readable_revisions(&with_hole), [2, 4]);
    }
}
