//! The content of a tar entry, in which the holes of a sparse file read as zeros.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;

use super::{BLOCK_BYTES, invalid, non_negative};

/// `io::copy` alone would decompress and write 8 KiB at a time.
const WRITE_BUFFER_BYTES: usize = 64 << 10;

pub(crate) struct TarContent<'a> {
    stored: io::Take<&'a mut dyn Read>,
    padding_bytes: u64,
    /// The unread parts of the file that the stream has, in order.
    extents: VecDeque<Range<u64>>,
    position: u64,
    size: u64,
}

impl<'a> TarContent<'a> {
    /// The next `size` bytes of the stream, without holes.
    pub fn new(stream: &'a mut dyn Read, size: u64) -> Self {
        let padding_bytes = size.next_multiple_of(BLOCK_BYTES as u64) - size;
        let extents = std::iter::once(0..size).collect();
        Self { stored: stream.take(size), padding_bytes, extents, position: 0, size }
    }

    /// Spreads the unread bytes over a file of `size` bytes. `map` has offsets and lengths in turn.
    pub(super) fn into_sparse(self, map: &[i64], size: u64) -> io::Result<Self> {
        let (mut extents, mut end, mut n_stored) = (VecDeque::new(), 0, 0);
        for [offset, len] in map.as_chunks().0 {
            let (offset, len) = (non_negative(*offset)?, non_negative(*len)?);
            if offset < end || offset + len > size {
                return Err(invalid("the parts of a sparse file overlap or exceed its size"));
            }
            (end, n_stored) = (offset + len, n_stored + len);
            extents.push_back(offset..end);
        }
        if n_stored != self.stored.limit() {
            return Err(invalid("a sparse map does not match the length of the content"));
        }
        Ok(Self { extents, position: 0, size, ..self })
    }

    /// Writes the whole content to an empty file, and leaves the holes unallocated.
    pub fn write_to(&mut self, file: &File) -> io::Result<()> {
        let mut writer = BufWriter::with_capacity(WRITE_BUFFER_BYTES, file);
        for extent in self.extents.drain(..).filter(|it| !it.is_empty()) {
            if extent.start != self.position {
                writer.seek(SeekFrom::Start(extent.start))?;
            }
            io::copy(&mut (&mut self.stored).take(extent.end - extent.start), &mut writer)?;
            self.position = extent.end;
        }
        writer.flush()?;
        if std::mem::replace(&mut self.position, self.size) != self.size {
            file.set_len(self.size)?;
        }
        Ok(())
    }

    /// Skips to the next header. Fails if the stream has ended within the content.
    pub(super) fn finish(mut self) -> io::Result<()> {
        io::copy(&mut self.stored, &mut io::sink())?;
        if self.stored.limit() > 0 {
            return Err(invalid("truncated file content"));
        }
        self.stored.set_limit(self.padding_bytes);
        io::copy(&mut self.stored, &mut io::sink()).map(drop)
    }
}

impl Read for TarContent<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.extents.front().is_some_and(|it| it.end <= self.position) {
            self.extents.pop_front();
        }
        let next = self.extents.front().cloned().unwrap_or(self.size..self.size);
        let n = match self.position < next.start {
            true => io::repeat(0).take(next.start - self.position).read(out)?,
            false => (&mut self.stored).take(next.end - self.position).read(out)?,
        };
        self.position += n as u64;
        Ok(n)
    }
}
