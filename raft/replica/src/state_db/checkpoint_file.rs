//! The file `checkpoints` of a generation: an append-only list of which object versions each checkpoint added to the
//! version file and which it removed. These two files are all that a restart loads.
//!
//! Layout, little endian: `KACTCKPT`, format u32, crc32c of both u32; then records of {length u32, crc32c u32, an
//! encoded `FileRecord`}. Each CRC continues the previous one, so a record is only valid after the records that it was
//! written after. A checkpoint is any number of `Rows` followed by a `Commit`.
//!
//! Reading repairs each invalid record from the file's copy (`checkpoint_copy.rs`). It stops at the first one that
//! the copy lacks too, and yields the last checkpoint before it. After a power cut that is the last completed one. After
//! damage it is an older one, which is just as good while the journal continues from it (`open.rs`).

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use kactor_protocol::codec;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_runtime::env::durable::{self, FileAccess};
use serde::{Deserialize, Serialize};

use super::CheckpointRecord;
use super::checkpoint_copy::{self, CheckpointCopy, copy_range};
use super::version_file::VersionLocation;

pub(super) const CHECKPOINT_FILE: &str = "checkpoints";
const MAGIC: &[u8; 8] = b"KACTCKPT";
const FORMAT: u32 = 1;
const HEADER_BYTES: usize = 16;
const RECORD_HEADER_BYTES: u64 = 8;
/// Keeps a record far below the codec's limit, even with the longest keys.
const ROWS_PER_RECORD: usize = 1024;

/// A version that was added at a location, or removed.
pub(super) type IndexRow = (Key, Revision, Option<VersionLocation>);

/// Its encoding is persisted and must stay compatible (`tests/golden`).
#[derive(Serialize, Deserialize)]
pub(super) enum FileRecord {
    Rows(Vec<IndexRow>),
    Commit(Box<CheckpointRecord>),
}

/// The position between two records, and the CRC that the next one continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct FilePosition {
    pub offset: u64,
    crc: u32,
}

/// The versions of one checkpoint.
pub(super) struct CheckpointIndex {
    pub record: CheckpointRecord,
    pub locations: BTreeMap<(Key, Revision), VersionLocation>,
}

pub(super) struct CheckpointFile {
    path: PathBuf,
    /// The end of the last complete checkpoint, or of the rows from `append_rows`.
    end: FilePosition,
    copy: CheckpointCopy,
}

impl CheckpointFile {
    /// Whether `dir` has the file or its copy.
    pub fn exists(dir: &Path) -> bool {
        [CHECKPOINT_FILE, checkpoint_copy::COPY_FILE].iter().any(|it| dir.join(it).exists())
    }

    /// Atomically and durably creates or replaces the file, with at most one checkpoint.
    pub fn create(
        dir: &Path,
        checkpoint: Option<(&[IndexRow], &CheckpointRecord)>,
    ) -> io::Result<Self> {
        let (path, mut contents) = (dir.join(CHECKPOINT_FILE), Vec::new());
        let mut end = write_header(&mut contents)?;
        if let Some((rows, record)) = checkpoint {
            end = write_records(&mut contents, end, rows, Some(record))?;
        }
        let copy = CheckpointCopy::reset(dir)?;
        durable::replace(&path, &contents, FileAccess::Owner)?;
        Ok(Self { path, end, copy })
    }

    /// Reads the last complete checkpoint and makes it durable.
    pub fn open(dir: &Path) -> io::Result<(Self, Option<CheckpointIndex>)> {
        let path = dir.join(CHECKPOINT_FILE);
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).mode(0o600).open(&path)?;
        let mut reader = checkpoint_copy::RepairingReader::open(dir, &file);
        let (mut locations, mut pending, mut last) = (BTreeMap::new(), Vec::new(), None);
        let header = reader.read(0, |file| Ok(read_header(file)?.map(|it| ((), it))))?;
        let mut position = header.map(|((), first)| first);
        let (mut last_start, mut end) = (0, position.unwrap_or_default());
        while let Some(at) = position
            && let Some((record, next)) = reader.read(at.offset, |file| read_record(file, at))?
        {
            position = Some(next);
            match record {
                FileRecord::Rows(mut rows) => pending.append(&mut rows),
                FileRecord::Commit(record) => {
                    for (key, revision, location) in pending.drain(..) {
                        match location {
                            Some(location) => locations.insert((key, revision), location),
                            None => locations.remove(&(key, revision)),
                        };
                    }
                    (last, last_start, end) = (Some(*record), end.offset, next);
                }
            }
        }
        if file.metadata()?.len() > end.offset {
            tracing::warn!(path = %path.display(), offset = end.offset, "ignoring an incomplete or damaged checkpoint");
        }
        let copy = reader.finish(end.offset)?;
        rewrite_and_sync(&file, last_start, end.offset)?;
        Ok((Self { path, end, copy }, last.map(|record| CheckpointIndex { record, locations })))
    }

    pub fn end(&self) -> FilePosition {
        self.end
    }

    /// Durably appends a checkpoint. The versions that it refers to must be durable.
    pub fn append(&mut self, rows: &[IndexRow], record: &CheckpointRecord) -> io::Result<()> {
        self.append_records(rows, Some(record))?;
        if let Err(error) = self.copy.update(&self.path, self.end.offset) {
            tracing::warn!(%error, path = %self.path.display(), "failed to copy the checkpoint file; the next checkpoint tries again");
        }
        Ok(())
    }

    /// Durably appends some rows of the checkpoint that the next `append` commits. If that is never called, this file
    /// must not be written again.
    pub fn append_rows(&mut self, rows: &[IndexRow]) -> io::Result<()> {
        self.append_records(rows, None)
    }

    fn append_records(
        &mut self,
        rows: &[IndexRow],
        commit: Option<&CheckpointRecord>,
    ) -> io::Result<()> {
        let mut file = File::options().write(true).open(&self.path)?;
        let len = file.metadata()?.len();
        if len < self.end.offset {
            return Err(corruption_error(len));
        }
        if len > self.end.offset {
            file.set_len(self.end.offset)?;
        }
        file.seek(SeekFrom::Start(self.end.offset))?;
        let mut writer = BufWriter::new(file);
        let start = if self.end.offset == 0 { write_header(&mut writer)? } else { self.end };
        let end = write_records(&mut writer, start, rows, commit)?;
        writer.into_inner()?.sync_data()?;
        self.end = end;
        Ok(())
    }
}

/// After a failed sync the kernel marks the pages clean: reads return them from the page cache, but no later sync
/// writes them to disk unless they are written again (fsync(2)). Only the last checkpoint can be affected.
fn rewrite_and_sync(file: &File, start: u64, end: u64) -> io::Result<()> {
    copy_range(file, file, start..end)?;
    file.sync_data()
}

fn write_header(out: &mut dyn Write) -> io::Result<FilePosition> {
    let header = [MAGIC.as_slice(), &FORMAT.to_le_bytes()].concat();
    let crc = crc32c::crc32c(&header);
    out.write_all(&[header.as_slice(), &crc.to_le_bytes()].concat())?;
    Ok(FilePosition { offset: HEADER_BYTES as u64, crc })
}

fn write_records(
    out: &mut dyn Write,
    mut position: FilePosition,
    rows: &[IndexRow],
    commit: Option<&CheckpointRecord>,
) -> io::Result<FilePosition> {
    let rows = rows.chunks(ROWS_PER_RECORD).map(|it| FileRecord::Rows(it.to_vec()));
    for record in rows.chain(commit.map(|it| FileRecord::Commit(Box::new(it.clone())))) {
        let payload = codec::encode(&record).map_err(io::Error::other)?;
        let len = u32::try_from(payload.len()).map_err(io::Error::other)?;
        position.crc = crc32c::crc32c_append(position.crc, &payload);
        position.offset += RECORD_HEADER_BYTES + u64::from(len);
        out.write_all(&[len.to_le_bytes(), position.crc.to_le_bytes()].concat())?;
        out.write_all(&payload)?;
    }
    Ok(position)
}

/// Returns the position of the first record, or `None` if the header is damaged.
pub(super) fn read_header(file: &File) -> io::Result<Option<FilePosition>> {
    let Some(header) = read_bytes(file, 0, HEADER_BYTES)? else { return Ok(None) };
    let (format, crc) = (le_u32(&header[8..]), le_u32(&header[12..]));
    if !header.starts_with(MAGIC) || crc32c::crc32c(&header[..12]) != crc {
        return Ok(None);
    }
    if format > FORMAT {
        return Err(io::Error::other(format!(
            "the file \"{CHECKPOINT_FILE}\" has format {format}, but this kactor supports up to {FORMAT}; use a newer \
             kactor"
        )));
    }
    Ok(Some(FilePosition { offset: HEADER_BYTES as u64, crc }))
}

/// Returns the record at `position` and the position after it, or `None` if there is no valid record.
pub(super) fn read_record(
    file: &File,
    position: FilePosition,
) -> io::Result<Option<(FileRecord, FilePosition)>> {
    let Some(header) = read_bytes(file, position.offset, RECORD_HEADER_BYTES as usize)? else {
        return Ok(None);
    };
    let (len, crc) = (le_u32(&header) as usize, le_u32(&header[4..]));
    let start = position.offset + RECORD_HEADER_BYTES;
    if len > codec::CODEC_BYTES_MAX {
        return Ok(None);
    }
    let payload = read_bytes(file, start, len)?;
    let payload = payload.filter(|it| crc32c::crc32c_append(position.crc, it) == crc);
    let record = payload.and_then(|it| codec::decode(&it).ok());
    Ok(record.map(|it| (it, FilePosition { offset: start + len as u64, crc })))
}

/// Returns `None` if the file is too short.
pub(super) fn read_bytes(file: &File, offset: u64, len: usize) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = vec![0; len];
    match file.read_exact_at(&mut bytes, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(|()| Some(bytes)),
    }
}

fn le_u32(bytes: &[u8]) -> u32 {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

pub(super) fn corruption_error(offset: u64) -> io::Error {
    let message = format!(
        "the current generation's file \"{CHECKPOINT_FILE}\" is corrupt at offset {offset}"
    );
    io::Error::new(io::ErrorKind::InvalidData, message)
}
