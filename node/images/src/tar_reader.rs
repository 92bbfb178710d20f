//! Reads an untrusted tar stream as Go's `archive/tar` does, in the formats V7, ustar, PAX, GNU and star.
//!
//! The tar crate is not used for reading: it buffers extension headers of any length, ends a PAX record at the first
//! newline, knows no PAX sparse files, and rejects headers that Go accepts.

use std::io::{self, Read};

use rustix::fs::Timespec;
use tar::EntryType;

use crate::error::ImageError;

mod content;
mod header;
mod pax;
mod sparse;

pub(crate) use content::TarContent;
use header::{HeaderBlock, until_nul};
use pax::PaxRecords;

const BLOCK_BYTES: usize = 512;
/// Go's limit for a long name, for the PAX records of an entry, and for a sparse map.
const EXTENSION_BYTES_MAX: u64 = 1 << 20;

/// An entry, with its extension headers applied.
pub(crate) struct TarEntry {
    /// Contiguous and sparse files are `Regular`.
    pub kind: EntryType,
    pub path: Vec<u8>,
    pub link_target: Vec<u8>,
    /// The length of the content, including holes.
    pub size: u64,
    pub metadata: EntryMetadata,
}

#[derive(Default)]
pub(crate) struct EntryMetadata {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub mtime: Timespec,
    /// Names and values.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Calls `visit` with each entry and its content. `entries_max` also counts extension headers.
pub(crate) fn for_each_entry(
    stream: &mut dyn Read,
    name: &str,
    entries_max: usize,
    mut visit: impl FnMut(TarEntry, &mut TarContent<'_>) -> Result<(), ImageError>,
) -> Result<(), ImageError> {
    let read_error = |it| tar_error(name, it);
    let (mut n_entries, mut extensions) = (0, TarExtensions::default());
    while let Some(header) = HeaderBlock::read(stream).map_err(read_error)? {
        n_entries += 1;
        if n_entries > entries_max {
            return Err(ImageError::TooManyEntries { name: name.to_owned(), n_max: entries_max });
        }
        if !extensions.read(&header, stream).map_err(read_error)? {
            let (entry, mut content) =
                std::mem::take(&mut extensions).open_entry(&header, stream).map_err(read_error)?;
            visit(entry, &mut content)?;
            content.finish().map_err(read_error)?;
        }
    }
    Ok(())
}

/// The extension headers before an entry. The last one of each type counts.
#[derive(Default)]
struct TarExtensions {
    pax: PaxRecords,
    long_path: Vec<u8>,
    long_link_target: Vec<u8>,
}

impl TarExtensions {
    /// Reads an extension header's content. Returns `false` if the header is that of an entry.
    fn read(&mut self, header: &HeaderBlock, stream: &mut dyn Read) -> io::Result<bool> {
        let mut read = || read_extension(header.size()?, stream);
        match header.type_flag() {
            b'x' => self.pax = PaxRecords::parse(&read()?)?,
            b'L' => self.long_path = until_nul(&read()?).to_vec(),
            b'K' => self.long_link_target = until_nul(&read()?).to_vec(),
            // Go treats a global header as an entry of its own, whose records affect no file.
            b'g' => *self = read().map(|_| Self::default())?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn open_entry<'a>(
        self,
        header: &HeaderBlock,
        stream: &'a mut dyn Read,
    ) -> io::Result<(TarEntry, TarContent<'a>)> {
        use EntryType::*;
        let Self { pax, long_path, long_link_target } = self;
        let name = |long: Vec<u8>, key| {
            Some(long).filter(|it| !it.is_empty()).or_else(|| pax.get(key).map(<[u8]>::to_vec))
        };
        let path = name(long_path, "path").unwrap_or_else(|| header.path());
        let link_target =
            name(long_link_target, "linkpath").unwrap_or_else(|| header.link_target());
        let kind = match header.type_flag() {
            0 if path.ends_with(b"/") => Directory,
            b'7' | b'S' => Regular,
            other => EntryType::new(other),
        };
        let size = match kind {
            Link | Symlink | Char | Block | Directory | Fifo => 0, // Whatever the size field says.
            _ => pax.number("size")?.map_or_else(|| header.size(), non_negative)?,
        };
        let mut entry =
            TarEntry { kind, path, link_target, size, metadata: header.metadata(&pax)? };
        let content = match header.type_flag() {
            b'S' => sparse::open_gnu(&mut entry, header, stream)?,
            _ => sparse::open_pax(&mut entry, &pax, stream)?,
        };
        Ok((entry, content))
    }
}

fn read_extension(size: u64, stream: &mut dyn Read) -> io::Result<Vec<u8>> {
    check_extension_size(size)?;
    let (mut content, mut bytes) = (TarContent::new(stream, size), Vec::new());
    content.read_to_end(&mut bytes)?;
    content.finish().map(|()| bytes)
}

fn check_extension_size(size: u64) -> io::Result<()> {
    if size <= EXTENSION_BYTES_MAX {
        return Ok(());
    }
    Err(invalid("a tar extension header or sparse map is larger than 1 MiB"))
}

fn non_negative(number: i64) -> io::Result<u64> {
    number.try_into().map_err(|_| invalid("a size or offset is negative"))
}

fn invalid(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Converts an error of a tar stream. This reader and the decompressors report malformed input as I/O errors.
pub(crate) fn tar_error(name: &str, error: io::Error) -> ImageError {
    match error.kind() {
        io::ErrorKind::Other
        | io::ErrorKind::InvalidData
        | io::ErrorKind::InvalidInput
        | io::ErrorKind::UnexpectedEof => match error.downcast::<ImageError>() {
            Ok(inner) => inner,
            Err(error) => ImageError::malformed(name, error),
        },
        _ => ImageError::io(format!("reading {name}"), error),
    }
}

#[cfg(test)]
pub(crate) mod tests;
