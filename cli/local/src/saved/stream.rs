//! The format of a saved state: a line of text, and then frames.
//!
//! A frame is a length and a checksum (little-endian `u32`), and that many bytes. The CRC-32C covers the lengths and
//! bytes of all frames so far, so nothing that is damaged or out of place is ever used. The first frame is the `Header`.
//! Each `Entry` is a frame too, and the content of a node or a blob follows it, up to an empty frame.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use anyhow::{Context, ensure};
use kactor_data_dir::stored_file;
use kactor_images::Digest;
use serde::{Deserialize, Serialize};

use crate::spec::{ClusterName, ClusterSpec};

const MAGIC: &[u8] = b"kactor saved cluster\n";
const FRAME_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Header {
    /// Random. It shows that a state was replaced between two reads.
    pub id: u64,
    pub name: ClusterName,
    pub architecture: String,
    pub spec: ClusterSpec,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Entry {
    /// A node's `/`, as the records of a volume's transfer.
    Node(u8),
    Blob(Digest),
    /// A file that never changes, and whose name is a digest too.
    Link {
        dir: BlobDir,
        name: Digest,
        blob: Digest,
        size: u64,
    },
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum BlobDir {
    Node(u8),
    RegistryBlobs,
    RegistryTags,
    RegistryNames,
}

pub(super) fn has_magic(path: &Path) -> bool {
    path.is_file() && File::open(path).is_ok_and(|mut it| read_magic(&mut it))
}

fn read_magic(input: &mut impl Read) -> bool {
    let mut magic = [0; MAGIC.len()];
    input.read_exact(&mut magic).is_ok() && magic == MAGIC
}

fn next_checksum(checksum: u32, length: [u8; 4], bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(checksum, &length), bytes)
}

pub(super) struct StreamWriter<W> {
    output: W,
    checksum: u32,
}

impl<W: Write> StreamWriter<W> {
    /// `header` is a `Header` as a stored file.
    pub fn new(mut output: W, header: &[u8]) -> anyhow::Result<Self> {
        output.write_all(MAGIC)?;
        let mut writer = Self { output, checksum: 0 };
        writer.frame(header).map(|()| writer)
    }

    pub fn frame(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        ensure!(bytes.len() <= FRAME_BYTES_MAX, "a file has too many extended attributes");
        let length = u32::try_from(bytes.len())?.to_le_bytes();
        self.checksum = next_checksum(self.checksum, length, bytes);
        self.output.write_all(&[length, self.checksum.to_le_bytes()].concat())?;
        Ok(self.output.write_all(bytes)?)
    }

    pub fn entry(&mut self, entry: &Entry) -> anyhow::Result<()> {
        self.frame(&serde_json::to_vec(entry)?)
    }

    pub fn finish(mut self) -> anyhow::Result<()> {
        self.entry(&Entry::End)?;
        Ok(self.output.flush()?)
    }
}

pub(super) struct StreamReader<R> {
    input: R,
    checksum: u32,
    buffer: Vec<u8>,
}

impl<R: Read> StreamReader<R> {
    /// Refuses a state that this kactor cannot run. `path` is for messages.
    pub fn open(path: &Path, mut input: R) -> anyhow::Result<(Header, Self)> {
        #[derive(Deserialize)]
        struct Writer {
            kactor: String,
        }
        ensure!(read_magic(&mut input), "it was not written by `kactor cluster save`");
        let mut reader = Self { input, checksum: 0, buffer: Vec::new() };
        let text = reader.frame()?;
        stored_file::reject_newer_format(path, text)?;
        // The nodes' own files may have newer formats, even if this one has not changed.
        let Writer { kactor } = serde_json::from_slice(text).context("its header is invalid")?;
        ensure!(
            release(&kactor) <= release(env!("CARGO_PKG_VERSION")),
            "the newer kactor {} has saved it; upgrade kactor",
            kactor.escape_debug()
        );
        let header: Header = serde_json::from_slice(text).context("its header is invalid")?;
        header.spec.validate().context("its header is invalid")?;
        ensure!(
            header.architecture == std::env::consts::ARCH,
            "its images are for the architecture {}",
            header.architecture.escape_debug()
        );
        Ok((header, reader))
    }

    pub fn frame(&mut self) -> anyhow::Result<&[u8]> {
        let (mut length, mut checksum) = ([0; 4], [0; 4]);
        fill(&mut self.input, &mut length)?;
        fill(&mut self.input, &mut checksum)?;
        let n_bytes = usize::try_from(u32::from_le_bytes(length))?;
        ensure!(n_bytes <= FRAME_BYTES_MAX, "it is damaged (invalid length)");
        if self.buffer.len() < n_bytes {
            self.buffer = vec![0; n_bytes.next_power_of_two()];
        }
        let bytes = &mut self.buffer[..n_bytes];
        fill(&mut self.input, bytes)?;
        self.checksum = next_checksum(self.checksum, length, bytes);
        ensure!(self.checksum == u32::from_le_bytes(checksum), "it is damaged (checksum mismatch)");
        Ok(bytes)
    }

    /// Returns `None` at the end of the stream.
    pub fn entry(&mut self) -> anyhow::Result<Option<Entry>> {
        let entry = serde_json::from_slice(self.frame()?).context("it has an invalid entry")?;
        if entry != Entry::End {
            return Ok(Some(entry));
        }
        ensure!(self.input.read(&mut [0])? == 0, "it is damaged (data after its end)");
        Ok(None)
    }

    /// Passes on the frames that follow an entry.
    pub fn content(&mut self, mut take: impl FnMut(&[u8]) -> io::Result<()>) -> anyhow::Result<()> {
        loop {
            match self.frame()? {
                [] => return Ok(()),
                bytes => take(bytes)?,
            }
        }
    }
}

fn fill(input: &mut impl Read, buffer: &mut [u8]) -> anyhow::Result<()> {
    input.read_exact(buffer).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => anyhow::anyhow!("it is damaged (cut off)"),
        _ => error.into(),
    })
}

fn release(version: &str) -> Vec<u64> {
    version.split(['.', '-', '+']).take(3).map(|it| it.parse().unwrap_or(u64::MAX)).collect()
}
