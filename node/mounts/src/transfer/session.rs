//! The passes over a volume, each of which advances in bounded steps.

use std::io;
use std::path::Path;

use kactor_runtime::env::durable;

use super::digest::TreeDigest;
use super::reader::{ReadMode, TreeReader};
use super::record::{Decoder, Record};
use super::writer::TreeWriter;

/// The work of one step. A record without content counts as `RECORD_COST` bytes.
const STEP_BYTES: usize = 2 << 20;
const RECORD_COST: usize = 1024;
/// Steps that send nothing over the network do this many times as much.
const LOCAL_STEP_FACTOR: usize = 8;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    pub is_done: bool,
    /// File content, without holes.
    pub bytes: u64,
    /// With directories.
    pub files: u64,
    /// Of a finished `measure` or `digest`.
    pub digest: String,
    /// What a step of `read` has produced.
    pub output: Vec<u8>,
}

enum Pass {
    Measure(TreeReader),
    Digest(TreeReader, TreeDigest),
    Read(TreeReader),
    Write(TreeWriter),
    Copy(TreeReader, TreeWriter),
}

/// One pass over a volume.
pub struct TransferJob {
    pass: Box<Pass>,
    bytes: u64,
    files: u64,
}

fn data_len(record: &Record) -> usize {
    if let Record::Data { bytes, .. } = record { bytes.len() } else { 0 }
}

impl TransferJob {
    fn new(pass: Pass) -> Self {
        Self { pass: Box::new(pass), bytes: 0, files: 0 }
    }

    /// Adds up the files. The digest changes whenever an inode does.
    pub fn measure(dir: &Path) -> io::Result<Self> {
        Ok(Self::new(Pass::Measure(TreeReader::open(dir, ReadMode::Inodes)?)))
    }

    /// Computes a digest of everything that a copy keeps.
    pub fn digest(dir: &Path) -> io::Result<Self> {
        let reader = TreeReader::open(dir, ReadMode::Content)?;
        Ok(Self::new(Pass::Digest(reader, TreeDigest::default())))
    }

    /// Like `digest`, for a new copy: it is synced first, and read from the disk rather than from the page cache.
    pub fn verify(dir: &Path) -> io::Result<Self> {
        durable::sync_file_system(dir)?;
        let reader = TreeReader::open(dir, ReadMode::Uncached)?;
        Ok(Self::new(Pass::Digest(reader, TreeDigest::default())))
    }

    /// Produces the stream for `write`.
    pub fn read(dir: &Path) -> io::Result<Self> {
        Ok(Self::new(Pass::Read(TreeReader::open(dir, ReadMode::Content)?)))
    }

    /// Fills an empty staging directory from a stream.
    pub fn write(dir: &Path) -> io::Result<Self> {
        Ok(Self::new(Pass::Write(TreeWriter::open(dir)?)))
    }

    /// Fills an empty staging directory from a volume of this host, with reflinks if possible.
    pub fn copy(from: &Path, to: &Path) -> io::Result<Self> {
        let reader = TreeReader::open(from, ReadMode::Content)?;
        Ok(Self::new(Pass::Copy(reader, TreeWriter::open(to)?)))
    }

    /// `input` is the output of one step of `read`, if this job is a `write`. After an error, the job is of no use.
    pub fn step(&mut self, input: &[u8]) -> io::Result<Progress> {
        let mut progress = Progress::default();
        let (mut decoder, mut work) = (Decoder(input), 0);
        let work_max = match *self.pass {
            Pass::Write(_) => usize::MAX,
            Pass::Read(_) => STEP_BYTES,
            _ => STEP_BYTES * LOCAL_STEP_FACTOR,
        };
        while work < work_max && progress.output.len() < STEP_BYTES {
            let record = match &mut *self.pass {
                Pass::Write(_) => decoder.next_record()?,
                Pass::Measure(reader)
                | Pass::Digest(reader, _)
                | Pass::Read(reader)
                | Pass::Copy(reader, _) => reader.next_record()?,
            };
            let Some(record) = record else {
                progress.is_done = true;
                break;
            };
            work += data_len(&record) + RECORD_COST;
            self.bytes += data_len(&record) as u64;
            self.files += u64::from(matches!(record, Record::Enter(_) | Record::File(_)));
            match &mut *self.pass {
                Pass::Measure(reader) => self.bytes = reader.allocated_bytes,
                Pass::Digest(_, digest) => digest.add(record),
                Pass::Read(_) => record.encode(&mut progress.output),
                Pass::Write(writer) => writer.write(record)?,
                Pass::Copy(reader, writer) => {
                    let is_file = matches!(record, Record::File(_));
                    writer.write(record)?;
                    if is_file && reader.open_file().is_some_and(|it| writer.reflink(it)) {
                        self.bytes += reader.skip_content();
                    }
                }
            }
        }
        match &*self.pass {
            Pass::Write(writer) => progress.is_done = writer.is_finished(),
            Pass::Measure(reader) if progress.is_done => progress.digest = reader.inodes.to_hex(),
            Pass::Digest(_, digest) if progress.is_done => progress.digest = digest.to_hex(),
            _ => {}
        }
        (progress.bytes, progress.files) = (self.bytes, self.files);
        Ok(progress)
    }
}
