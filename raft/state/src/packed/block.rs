//! The encoding of a block of packed objects. It exists only in the heap, and is not a stored format.
//!
//! Neighbors in key order are usually Events about one object, written at almost the same time. So an entry holds only
//! how it differs from the previous one:
//!
//! ```text
//! length of the prefix that the key shares with the previous key; length of the rest; the rest
//! a byte with one bit for each number that differs; the difference of each of those numbers
//! the UID; the CRC of the body
//! ```
//!
//! Lengths and differences are varints. `apply` needs all of these fields, so none is read from the mapped file, where
//! damage would make the replica diverge.

use std::sync::Arc;

use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::{Key, StoreValue};
use kactor_protocol::time::Timestamp;

use super::uuid::{self, Uuid};
use crate::body_file::BodyFile;
use crate::derived::DerivedData;
use crate::object::StoredObject;

/// The numeric fields of an entry. The constants below are their indexes.
type Numbers = [u64; 8];
const MODIFIED: usize = 0;
/// `modified - created`, which is usually zero.
const AGE: usize = 1;
const EXPIRES_AT: usize = 2;
const BODY_OFFSET: usize = 3;
const BODY_LEN: usize = 4;
/// The storage version in the upper half, and the flags in the lower half.
const VERSION_AND_FLAGS: usize = 5;
/// The length of the UID's text, or `UID_IS_UUID`.
const UID_LEN: usize = 6;
/// An index into `Block::files`.
const FILE_INDEX: usize = 7;

const UID_IS_UUID: u64 = u64::MAX;

/// Entries in key order. A change makes a new block.
#[derive(Debug, Default)]
pub(super) struct Block {
    bytes: Box<[u8]>,
    last_key: Box<[u8]>,
    /// The mapped files that hold the bodies of the entries. Usually there is one.
    files: Box<[Arc<BodyFile>]>,
    n_entries: usize,
    first_expiry: Timestamp,
}

#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub key: &'a [u8],
    numbers: Numbers,
    uid: PackedUid<'a>,
    body_crc: u32,
    file: &'a Arc<BodyFile>,
}

#[derive(Clone, Copy)]
enum PackedUid<'a> {
    Uuid(Uuid),
    Text(&'a [u8]),
}

impl<'a> Entry<'a> {
    /// Returns `None` if the object does not expire or is not mapped.
    pub fn pack(object: &'a StoredObject) -> Option<Self> {
        let (value, (body_crc, file)) = (&object.value, object.derived.mapping()?);
        let uid_text = value.uid.as_str().as_bytes();
        let (uid, uid_len) = match uuid::parse(&value.uid) {
            Some(uuid) => (PackedUid::Uuid(uuid), UID_IS_UUID),
            None => (PackedUid::Text(uid_text), uid_text.len() as u64),
        };
        let mut numbers = Numbers::default();
        numbers[MODIFIED] = object.modified.0;
        numbers[AGE] = object.modified.0.wrapping_sub(object.created.0);
        numbers[EXPIRES_AT] = object.expires_at?.0;
        numbers[BODY_OFFSET] = file.offset_of(&value.body)? as u64;
        numbers[BODY_LEN] = value.body.len() as u64;
        numbers[VERSION_AND_FLAGS] =
            (u64::from(value.storage_version) << 32) | u64::from(value.flags);
        numbers[UID_LEN] = uid_len;
        Some(Self { key: object.key.as_str().as_bytes(), numbers, uid, body_crc, file })
    }

    pub fn unpack(self) -> StoredObject {
        let to_text = |bytes: &'a [u8]| std::str::from_utf8(bytes).expect("text was packed");
        let Self { key, numbers, uid, body_crc, file } = self;
        let offset = numbers[BODY_OFFSET] as usize;
        let value = StoreValue {
            storage_version: (numbers[VERSION_AND_FLAGS] >> 32) as u16,
            flags: numbers[VERSION_AND_FLAGS] as u32,
            uid: match uid {
                PackedUid::Uuid(uuid) => uuid::to_uid(uuid),
                PackedUid::Text(text) => Uid::from(to_text(text)),
            },
            body: file.contents.slice(offset..offset + numbers[BODY_LEN] as usize),
        };
        StoredObject {
            key: Key::parse(to_text(key)).expect("a key was packed"),
            value,
            created: Revision(numbers[MODIFIED].wrapping_sub(numbers[AGE])),
            modified: Revision(numbers[MODIFIED]),
            expires_at: Some(self.expires_at()),
            derived: DerivedData::mapped(body_crc, file.clone()),
        }
    }

    pub fn expires_at(self) -> Timestamp {
        Timestamp(self.numbers[EXPIRES_AT])
    }
}

impl Block {
    pub fn n_entries(&self) -> usize {
        self.n_entries
    }

    pub fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    pub fn first_expiry(&self) -> Timestamp {
        self.first_expiry
    }

    /// Returns a reader before the first entry.
    pub fn reader(&self) -> BlockReader<'_> {
        BlockReader {
            block: self,
            unread: &self.bytes,
            n_read: 0,
            key: Vec::new(),
            numbers: Numbers::default(),
            uid: PackedUid::Text(&[]),
            body_crc: 0,
        }
    }

    pub fn reader_at(&self, nth: usize) -> BlockReader<'_> {
        let mut reader = self.reader();
        while reader.n_read <= nth {
            assert!(reader.advance(), "the block has this entry");
        }
        reader
    }

    /// Returns a copy in which `key` has this entry, or none.
    pub fn with_entry(&self, key: &[u8], mut entry: Option<Entry<'_>>) -> Self {
        let (mut reader, mut writer) = (self.reader(), BlockWriter::default());
        writer.bytes.reserve(self.bytes.len() + 2 * key.len());
        while reader.advance() {
            let old = reader.entry();
            if let Some(new) = entry.take_if(|_| key <= old.key) {
                writer.push(new);
            }
            if old.key != key {
                writer.push(old);
            }
        }
        if let Some(new) = entry {
            writer.push(new);
        }
        writer.finish()
    }

    pub fn halves(&self) -> [Self; 2] {
        let (mut reader, mut writers) = (self.reader(), <[BlockWriter; 2]>::default());
        while reader.advance() {
            writers[usize::from(reader.nth() >= self.n_entries / 2)].push(reader.entry());
        }
        writers.map(BlockWriter::finish)
    }
}

/// Decodes one entry after the other, and holds the current one.
#[derive(Clone)]
pub(super) struct BlockReader<'a> {
    block: &'a Block,
    unread: &'a [u8],
    n_read: usize,
    key: Vec<u8>,
    numbers: Numbers,
    uid: PackedUid<'a>,
    body_crc: u32,
}

impl<'a> BlockReader<'a> {
    /// Moves to the next entry. Returns `false` if there is none.
    pub fn advance(&mut self) -> bool {
        if self.unread.is_empty() {
            return false;
        }
        let (shared_len, rest_len) = (self.read_varint(), self.read_varint());
        let rest = self.read_bytes(rest_len as usize);
        self.key.truncate(shared_len as usize);
        self.key.extend_from_slice(rest);
        let [changed] = self.read_array();
        for index in (0..self.numbers.len()).filter(|it| changed & (1 << it) != 0) {
            let difference = from_zigzag(self.read_varint());
            self.numbers[index] = self.numbers[index].wrapping_add_signed(difference);
        }
        self.uid = match self.numbers[UID_LEN] {
            UID_IS_UUID => PackedUid::Uuid(self.read_array()),
            len => PackedUid::Text(self.read_bytes(len as usize)),
        };
        self.body_crc = u32::from_le_bytes(self.read_array());
        self.n_read += 1;
        true
    }

    pub fn entry(&self) -> Entry<'_> {
        let Self { numbers, uid, body_crc, .. } = *self;
        let file = &self.block.files[numbers[FILE_INDEX] as usize];
        Entry { key: &self.key, numbers, uid, body_crc, file }
    }

    /// The index of the current entry.
    pub fn nth(&self) -> usize {
        self.n_read - 1
    }

    fn read_bytes(&mut self, len: usize) -> &'a [u8] {
        let (bytes, rest) = self.unread.split_at(len);
        self.unread = rest;
        bytes
    }

    fn read_array<const N: usize>(&mut self) -> [u8; N] {
        self.read_bytes(N).try_into().expect("the lengths are equal")
    }

    fn read_varint(&mut self) -> u64 {
        let (mut value, mut shift) = (0, 0);
        loop {
            let [byte] = self.read_array();
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return value;
            }
            shift += 7;
        }
    }
}

#[derive(Default)]
struct BlockWriter {
    bytes: Vec<u8>,
    files: Vec<Arc<BodyFile>>,
    n_entries: usize,
    first_expiry: Option<Timestamp>,
    /// The key and the numbers of the last entry.
    key: Vec<u8>,
    numbers: Numbers,
}

impl BlockWriter {
    fn push(&mut self, mut entry: Entry<'_>) {
        let shared_len = self.key.iter().zip(entry.key).take_while(|(a, b)| a == b).count();
        let rest = &entry.key[shared_len..];
        self.write_varint(shared_len as u64);
        self.write_varint(rest.len() as u64);
        self.bytes.extend_from_slice(rest);
        self.key.truncate(shared_len);
        self.key.extend_from_slice(rest);

        entry.numbers[FILE_INDEX] = self.add_file(entry.file) as u64;
        let changed_at = self.bytes.len();
        self.bytes.push(0);
        for (index, (new, old)) in entry.numbers.into_iter().zip(self.numbers).enumerate() {
            if new != old {
                self.bytes[changed_at] |= 1 << index;
                self.write_varint(to_zigzag(new.wrapping_sub(old) as i64));
            }
        }
        self.numbers = entry.numbers;

        match entry.uid {
            PackedUid::Uuid(uuid) => self.bytes.extend_from_slice(&uuid),
            PackedUid::Text(text) => self.bytes.extend_from_slice(text),
        }
        self.bytes.extend_from_slice(&entry.body_crc.to_le_bytes());
        self.n_entries += 1;
        let expires_at = entry.expires_at();
        self.first_expiry = Some(self.first_expiry.map_or(expires_at, |it| it.min(expires_at)));
    }

    /// Returns the file's index. Of two lengths of a growing file, the longer one serves both.
    fn add_file(&mut self, file: &Arc<BodyFile>) -> usize {
        let Some(index) = self.files.iter().position(|it| it.is_same_file(file)) else {
            self.files.push(file.clone());
            return self.files.len() - 1;
        };
        if file.contents.len() > self.files[index].contents.len() {
            self.files[index] = file.clone();
        }
        index
    }

    fn write_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.bytes.push(value as u8);
    }

    /// Copies the buffers, because mimalloc does not move an allocation that shrinks by less than half.
    fn finish(self) -> Block {
        Block {
            bytes: self.bytes.as_slice().into(),
            last_key: self.key.as_slice().into(),
            files: self.files.as_slice().into(),
            n_entries: self.n_entries,
            first_expiry: self.first_expiry.unwrap_or_default(),
        }
    }
}

/// Maps numbers near zero, of either sign, to small ones.
fn to_zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

fn from_zigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}
