//! Describes a copy by its names and fingerprints, and builds the source's index from that.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::FileType;

use super::blocks::{BlockReader, CHUNK_BYTES, Chunk};
use super::change::slice;
use super::index::{Entries, IndexSize, Known, Shape};
use super::{ENTRY_COST, MirrorPart, PART_BYTES, STEP_BYTES};
use crate::transfer::reader::{ReadMode, TreeReader};
use crate::transfer::record::{Decoder, Record, invalid, put_bytes, put_number};

const ENTER: u8 = 1;
const LEAVE: u8 = 2;
const FILE: u8 = 3;
const CHUNK: u8 = 4;
const OTHER: u8 = 5;

pub(super) struct TreeInventory {
    tree: TreeReader,
    blocks: BlockReader,
    /// Of the file that is being read.
    offset: u64,
    size: u64,
}

impl TreeInventory {
    pub fn open(dir: &Path, key: [u8; 16]) -> io::Result<Self> {
        let tree = TreeReader::open(dir, ReadMode::Uncached)?;
        Ok(Self { tree, blocks: BlockReader::new(key), offset: 0, size: 0 })
    }

    pub fn step(&mut self) -> io::Result<MirrorPart> {
        let (mut data, mut work) = (Vec::new(), 0);
        while work < STEP_BYTES && data.len() < PART_BYTES {
            if let Some(file) = self.tree.open_file()
                && let Some((chunk, bytes)) = self.blocks.next(file, self.offset, &mut self.size)?
            {
                data.push(CHUNK);
                put_number(&mut data, chunk.offset);
                put_bytes(&mut data, chunk.blocks.as_flattened());
                self.offset = chunk.offset + CHUNK_BYTES as u64;
                work += bytes.len();
                continue;
            }
            self.tree.skip_content();
            (self.offset, self.size) = (0, 0);
            work += ENTRY_COST;
            let (tag, name) = match self.tree.next_record()? {
                None => return Ok(MirrorPart { data, is_last: true }),
                Some(Record::Leave(_)) => {
                    data.push(LEAVE);
                    continue;
                }
                Some(Record::Enter(name)) => (ENTER, name),
                // Writing to a file with hard links could change a name that is no longer one of them.
                Some(Record::File(it))
                    if it.link_id == 0
                        && FileType::from_raw_mode(it.attributes.mode) == FileType::RegularFile =>
                {
                    self.size = it.size;
                    (FILE, it.name)
                }
                Some(Record::File(it)) => (OTHER, it.name),
                Some(Record::HardLink { name, .. }) => (OTHER, name),
                Some(Record::Data { .. }) => unreachable!("the content was skipped"),
            };
            data.push(tag);
            put_bytes(&mut data, name.as_bytes());
        }
        Ok(MirrorPart { data, is_last: false })
    }
}

/// Reads an inventory, which comes from another host.
#[derive(Default)]
pub(super) struct IndexBuilder {
    entries: Entries,
    /// The directories above the current one, each with the name of the next.
    parents: Vec<(Entries, OsString)>,
    file: Option<OsString>,
    size: IndexSize,
}

impl IndexBuilder {
    /// Returns the entries of the root once they are complete.
    pub fn add(&mut self, part: &[u8]) -> io::Result<Option<Entries>> {
        let mut input = Decoder(part);
        while !input.0.is_empty() {
            let tag = input.take(1)?[0];
            if tag == CHUNK {
                self.add_chunk(input.number()?, slice(&mut input)?)?;
            } else if tag == LEAVE {
                let entries = std::mem::take(&mut self.entries);
                let Some((parent, name)) = self.parents.pop() else { return Ok(Some(entries)) };
                self.entries = parent;
                self.entries.insert(name, Known::unseen(Shape::Directory(entries)));
            } else {
                let name = input.name()?;
                self.size.n_entries += 1;
                self.file = (tag == FILE).then(|| name.clone());
                match tag {
                    ENTER => self.parents.push((std::mem::take(&mut self.entries), name)),
                    FILE => drop(self.entries.insert(name, Known::unseen(Shape::File(Vec::new())))),
                    OTHER => drop(self.entries.insert(name, Known::unseen(Shape::Other))),
                    _ => return Err(invalid("unknown entry")),
                }
            }
            self.size.check(self.parents.len())?;
        }
        Ok(None)
    }

    fn add_chunk(&mut self, offset: u64, fingerprints: &[u8]) -> io::Result<()> {
        let file = self.file.as_ref().and_then(|it| self.entries.get_mut(it));
        let Some(Known { shape: Shape::File(chunks), .. }) = file else {
            return Err(invalid("a chunk without a file"));
        };
        let (blocks, rest) = fingerprints.as_chunks();
        let is_next = offset.is_multiple_of(CHUNK_BYTES as u64)
            && chunks.last().is_none_or(|it| it.offset < offset);
        if !is_next || !rest.is_empty() || blocks.len() > CHUNK_BYTES / super::blocks::BLOCK_BYTES {
            return Err(invalid("a chunk is out of place"));
        }
        chunks.push(Chunk { offset, blocks: blocks.into() });
        self.size.n_chunks += 1;
        Ok(())
    }
}
