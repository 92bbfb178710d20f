//! Reads regular files in blocks, and keeps only the blocks that differ from those of the last reading.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Instant;

use kactor_mounts::capture::Fingerprinter;
use rustic_core::repofile::BlobType;
use rustic_core::{DataId, Id};

use crate::blobs::PutBlob;
use crate::cipher::{hash, random_bytes};
use crate::clock;
use crate::scratch::{Scratch, SpoolSlot, buffer_of};
use crate::status::Status;

pub(crate) const BLOCK_BYTES: usize = 1 << 20;

/// Where new content goes.
#[derive(Clone, Copy)]
pub(crate) enum ContentSink<'a> {
    Repository(PutBlob<'a>),
    Spool,
    Reflinks,
}

pub(crate) enum Content {
    Blocks(Box<[Block]>),
    /// The number of a copy in the scratch directory.
    Reflink(u64),
}

#[derive(Clone, Copy)]
pub(crate) struct Block {
    /// `None` if the block is known only from the previous backup.
    fingerprint: Option<[u8; 16]>,
    location: BlockLocation,
}

#[derive(Clone, Copy)]
enum BlockLocation {
    Repository(Id),
    /// A whole block of zeros.
    Hole,
    Spool(SpoolSlot),
    /// The spool was full.
    Nowhere,
}

impl Block {
    fn is_uploaded(&self) -> bool {
        matches!(self.location, BlockLocation::Repository(_) | BlockLocation::Hole)
    }
}

impl Content {
    pub fn of_blobs(ids: &[DataId]) -> Self {
        let locations = ids.iter().map(|it| BlockLocation::Repository(it.into_inner()));
        Self::Blocks(locations.map(|location| Block { fingerprint: None, location }).collect())
    }

    pub fn is_uploaded(&self) -> bool {
        matches!(self, Self::Blocks(blocks) if blocks.iter().all(Block::is_uploaded))
    }

    pub fn is_same_as(&self, other: &Self) -> bool {
        let (Self::Blocks(a), Self::Blocks(b)) = (self, other) else { return false };
        a.iter().map(|it| it.fingerprint).eq(b.iter().map(|it| it.fingerprint))
    }
}

pub(crate) struct ContentReader {
    pub scratch: Scratch,
    /// Set while the pods are frozen.
    pub deadline: Option<Instant>,
    fingerprinter: Fingerprinter,
    buffer: Vec<u8>,
    zeros: Option<Id>,
    status: Status,
}

impl ContentReader {
    pub fn new(scratch: Scratch, status: Status) -> Self {
        let fingerprinter = Fingerprinter::new(random_bytes());
        Self { scratch, deadline: None, fingerprinter, buffer: Vec::new(), zeros: None, status }
    }

    /// Fails if reading on is in vain.
    pub fn check(&self) -> io::Result<()> {
        if self.deadline.is_some_and(|it| self.scratch.has_overflowed || it < clock::instant()) {
            return Err(io::Error::other("out of time or space"));
        }
        self.status.check().map_err(io::Error::other)
    }

    /// Returns the content and its size. Reading ends at `size`, so a growing file cannot keep a backup running.
    /// What `earlier` has in the spool gets overwritten.
    pub fn read(
        &mut self,
        file: &File,
        mut size: u64,
        earlier: Option<&Content>,
        sink: ContentSink<'_>,
    ) -> io::Result<(Content, u64)> {
        let put = match sink {
            ContentSink::Repository(put) => Some(put),
            ContentSink::Spool => None,
            ContentSink::Reflinks => {
                let (number, size) = self.scratch.add_reflink(file)?;
                self.status.advance(size);
                return Ok((Content::Reflink(number), size));
            }
        };
        let earlier: &[Block] = match earlier {
            Some(Content::Blocks(blocks)) => blocks,
            _ => &[],
        };
        let (mut blocks, mut offset) = (Vec::<Block>::new(), 0);
        while offset < size {
            self.check()?;
            let wanted = (size - offset).min(BLOCK_BYTES as u64) as usize;
            let len = read_at(file, buffer_of(&mut self.buffer, wanted), offset)?;
            if len > 0 {
                let earlier = earlier.get(blocks.len()).copied();
                blocks.push(self.keep_block(len, earlier, put));
            }
            offset += len as u64;
            self.status.advance(len as u64);
            if len < wanted {
                size = offset; // It was truncated.
            }
        }
        Ok((Content::Blocks(blocks.into()), size))
    }

    fn keep_block(
        &mut self,
        len: usize,
        earlier: Option<Block>,
        put: Option<PutBlob<'_>>,
    ) -> Block {
        let data = &self.buffer[..len];
        if len == BLOCK_BYTES && data[0] == 0 && data[1..] == data[..len - 1] {
            return Block { fingerprint: Some([0; 16]), location: BlockLocation::Hole };
        }
        let fingerprint = Some(self.fingerprinter.of(data));
        let earlier = earlier.filter(|it| put.is_none() || it.is_uploaded());
        let mut spool = |slot: Option<SpoolSlot>| {
            self.scratch
                .write_block(data, slot)
                .map_or(BlockLocation::Nowhere, BlockLocation::Spool)
        };
        let location = match (earlier.map(|it| (it.fingerprint, it.location)), put) {
            (Some((known, location)), _) if known == fingerprint => location,
            (_, Some(put)) => BlockLocation::Repository(put(BlobType::Data, data)),
            (Some((None, BlockLocation::Repository(id))), None) if id == hash(data) => {
                BlockLocation::Repository(id)
            }
            (Some((_, BlockLocation::Spool(slot))), None) => spool(Some(slot)),
            (_, None) => spool(None),
        };
        Block { fingerprint, location }
    }

    /// Uploads what is only local, and returns the file's blobs.
    pub fn upload(&mut self, content: &Content, put: PutBlob<'_>) -> io::Result<Vec<DataId>> {
        match content {
            Content::Blocks(blocks) => {
                blocks.iter().map(|it| self.upload_block(it, put).map(DataId::from)).collect()
            }
            Content::Reflink(number) => {
                let copy = self.scratch.open_reflink(*number)?;
                let size = copy.metadata()?.len();
                let (content, _) = self.read(&copy, size, None, ContentSink::Repository(put))?;
                self.upload(&content, put)
            }
        }
    }

    fn upload_block(&mut self, block: &Block, put: PutBlob<'_>) -> io::Result<Id> {
        match block.location {
            BlockLocation::Repository(id) => Ok(id),
            BlockLocation::Hole => {
                Ok(*self.zeros.get_or_insert_with(|| put(BlobType::Data, &vec![0; BLOCK_BYTES])))
            }
            BlockLocation::Spool(slot) => {
                self.check()?;
                let data = self.scratch.read_block(slot)?;
                if block.fingerprint != Some(self.fingerprinter.of(data)) {
                    return Err(io::Error::other("its local copy is damaged"));
                }
                self.status.advance(data.len() as u64);
                Ok(put(BlobType::Data, data))
            }
            BlockLocation::Nowhere => Err(io::Error::other("its local copy is incomplete")),
        }
    }
}

/// Fills the buffer unless the file ends, and returns the number of bytes.
fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut len = 0;
    while len < buffer.len() {
        match file.read_at(&mut buffer[len..], offset + len as u64) {
            Ok(0) => break,
            Ok(n_read) => len += n_read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(len)
}
