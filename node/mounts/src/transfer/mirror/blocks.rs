//! Reads a file in chunks, skipping its holes, and fingerprints each block.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rustix::fs::SeekFrom;
use rustix::io::Errno;

use crate::capture::Fingerprinter;

/// Half of a fingerprint. A changed block keeps it with a chance of at most 2^-55, whatever the data.
pub(super) type BlockHash = [u8; 8];

/// A page of PostgreSQL. The hashes take a thousandth of the data.
pub(super) const BLOCK_BYTES: usize = 8 << 10;
pub(super) const CHUNK_BYTES: usize = 1 << 20;
/// Of a hole, and of zeros of any length.
pub(super) const ZEROS: BlockHash = [0; 8];
static ZERO_BLOCK: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

#[derive(Debug)]
pub(super) struct Chunk {
    pub offset: u64,
    pub blocks: Box<[BlockHash]>,
}

pub(super) struct BlockReader {
    pub fingerprinter: Fingerprinter,
    buffer: Vec<u8>,
}

impl BlockReader {
    pub fn new(key: [u8; 16]) -> Self {
        Self { fingerprinter: Fingerprinter::new(key), buffer: Vec::new() }
    }

    /// Returns the first chunk from `from` on that is no hole, and its data. Lowers `size` if the file was truncated.
    pub fn next(
        &mut self,
        file: &File,
        from: u64,
        size: &mut u64,
    ) -> io::Result<Option<(Chunk, &[u8])>> {
        if from >= *size {
            return Ok(None);
        }
        // This also waits for a write that has set the file's time and is still copying its data.
        let data = match rustix::fs::seek(file, SeekFrom::Data(from)) {
            Err(Errno::NXIO) => return Ok(None),
            data => data?,
        };
        let offset = data - data % CHUNK_BYTES as u64;
        let wanted = size.saturating_sub(offset).min(CHUNK_BYTES as u64) as usize;
        if self.buffer.len() < wanted {
            self.buffer = vec![0; CHUNK_BYTES];
        }
        let mut len = 0;
        while len < wanted {
            match file.read_at(&mut self.buffer[len..wanted], offset + len as u64) {
                Ok(0) => {
                    *size = offset + len as u64;
                    break;
                }
                Ok(n_read) => len += n_read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        let data = &self.buffer[..len];
        let fingerprint = |block: &[u8]| match block == &ZERO_BLOCK[..block.len()] {
            true => ZEROS,
            false => *self.fingerprinter.of(block).first_chunk().expect("it is longer"),
        };
        let blocks = data.chunks(BLOCK_BYTES).map(fingerprint).collect();
        Ok((len > 0).then_some((Chunk { offset, blocks }, data)))
    }

    /// An idle volume holds no buffer.
    pub fn release(&mut self) {
        self.buffer = Vec::new();
    }
}
