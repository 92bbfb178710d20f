//! The append-only file that holds a generation's object versions. The checkpoint file lists their locations.
//!
//! A version is stored as a header (its `VersionRecord` with an empty body) followed by the body. The file is synced
//! before any location is stored, so even an interrupted checkpoint refers only to durable bytes.
//!
//! The file is mapped into memory, so its bytes must never be changed or truncated. Compacted versions and partial
//! appends stay in it until the generation is replaced.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kactor_protocol::codec;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_state::{BodyCopy, BodyFile, ClusterState, DamageFlag, VersionRecord};
use serde::{Deserialize, Serialize};

use super::file_mapping::FileMapping;

pub(super) const VERSION_FILE: &str = "versions";
const WRITE_BUFFER_BYTES: usize = 256 << 10;

/// Its encoding is persisted and must stay compatible (`tests/golden`).
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct VersionLocation {
    offset: u64,
    header_len: u32,
    body_len: u32,
    /// The CRC-32C of the header and the body.
    crc: u32,
}

impl VersionLocation {
    fn body_offset(&self) -> u64 {
        self.offset.saturating_add(self.header_len.into())
    }

    fn end(&self) -> u64 {
        self.body_offset().saturating_add(self.body_len.into())
    }
}

pub(super) struct VersionFile {
    file: File,
    path: PathBuf,
    /// The directory of all generations.
    database_dir: PathBuf,
    len: u64,
    /// Each mapping is at least twice as large as the one before it.
    mappings: Vec<Arc<FileMapping>>,
    /// Its contents are shorter than the file if that could not be mapped.
    mapped: Arc<BodyFile>,
}

impl VersionFile {
    /// Opens or creates the file in a generation's directory.
    pub fn open(dir: &Path, damage: DamageFlag) -> io::Result<Self> {
        let path = dir.join(VERSION_FILE);
        let file = File::options().read(true).append(true).create(true).mode(0o600).open(&path)?;
        File::open(dir)?.sync_all()?;
        let len = file.metadata()?.len();
        let database_dir = dir.parent().unwrap_or(dir).to_owned();
        let mapped = Arc::new(BodyFile { contents: Bytes::new(), damage });
        let mut versions = Self { file, path, database_dir, len, mappings: Vec::new(), mapped };
        versions.map_contents();
        Ok(versions)
    }

    pub fn damage_flag(&self) -> &DamageFlag {
        &self.mapped.damage
    }

    /// Durably appends the records. In a rewrite, `source` is the old file and the state that the records are from.
    /// Bodies that are mapped from that file are copied with `pread`, so that they do not become resident. All
    /// are verified, because some may be mapped from another file, and damaged bytes must not get a valid CRC.
    pub fn append(
        &mut self,
        records: &mut dyn Iterator<Item = VersionRecord>,
        source: Option<(&Self, &ClusterState)>,
    ) -> io::Result<Vec<VersionLocation>> {
        let mut offset = self.file.metadata()?.len();
        // The open file takes writes even if it was removed or replaced, but the next start opens it by name.
        let named_len = std::fs::metadata(&self.path)?.len();
        if offset < self.len || named_len != offset {
            return Err(corruption_error(offset.min(named_len)));
        }
        let mut writer = BufWriter::with_capacity(WRITE_BUFFER_BYTES, &self.file);
        let mut locations = Vec::new();
        for mut record in records {
            let body = match source {
                Some((source, state)) => source.take_verified_body(&mut record, state)?,
                None => take_body(&mut record),
            };
            let header = codec::encode(&record).map_err(io::Error::other)?;
            writer.write_all(&header)?;
            writer.write_all(&body)?;
            let location = VersionLocation {
                offset,
                header_len: header.len().try_into().map_err(io::Error::other)?,
                body_len: body.len().try_into().map_err(io::Error::other)?,
                crc: crc32c::crc32c_append(crc32c::crc32c(&header), &body),
            };
            offset = location.end();
            locations.push(location);
        }
        writer.into_inner()?.sync_data()?;
        self.len = offset;
        self.mappings.iter().for_each(|it| it.release_pages());
        self.map_contents();
        Ok(locations)
    }

    fn take_verified_body(
        &self,
        record: &mut VersionRecord,
        state: &ClusterState,
    ) -> io::Result<Bytes> {
        let mut body = take_body(record);
        let body_offset = self.offset_of(&body).map(|it| it as u64);
        if let Some(body_offset) = body_offset {
            body = read_bytes(&self.file, body_offset, body.len())?.into();
        }
        match state.is_body_intact(&record.key, record.revision, &body) {
            true => Ok(body),
            false => Err(corruption_error(body_offset.unwrap_or(0))),
        }
    }

    /// Reads a version into the heap and verifies it.
    pub fn read(&self, location: VersionLocation) -> io::Result<VersionRecord> {
        let VersionLocation { offset, header_len, .. } = location;
        let corrupt = || corruption_error(offset);
        if location.end() > self.len {
            return Err(corrupt());
        }
        let bytes = read_verified(&self.file, location)?;
        let (header, body) = bytes.split_at(header_len as usize);
        let mut record: VersionRecord = codec::decode(header).map_err(|_| corrupt())?;
        if let Some(object) = &mut record.object {
            object.value.body = Bytes::copy_from_slice(body);
        }
        Ok(record)
    }

    /// Reads a version that failed verification. Returns it with the CRC that its body was written with, provided that
    /// the header is intact. Otherwise the CRC is wrong, so the body never passes as intact either way.
    pub fn read_damaged(&self, location: VersionLocation) -> Option<(VersionRecord, u32)> {
        let len = (location.end() - location.offset) as usize;
        let bytes = read_bytes(&self.file, location.offset, len).ok()?;
        let (header, body) = bytes.split_at(location.header_len as usize);
        let mut record: VersionRecord = codec::decode(header).ok()?;
        record.object.as_mut()?.value.body = Bytes::copy_from_slice(body);
        // A CRC is linear: that of header and body is the XOR of the body's CRC and a term from the header.
        let body_crc = location.crc ^ crc32c::crc32c_combine(crc32c::crc32c(header), 0, body.len());
        Some((record, body_crc))
    }

    /// Returns a version's body without reading it, or `None` if it is not mapped.
    pub fn body_copy(&self, key: Key, revision: Revision, at: VersionLocation) -> Option<BodyCopy> {
        (at.end() <= self.mapped.contents.len() as u64).then(|| {
            let range = at.body_offset() as usize..at.end() as usize;
            BodyCopy { key, revision, file: self.mapped.clone(), range }
        })
    }

    /// Returns the offset of `body`, if it is mapped from this file.
    pub fn offset_of(&self, body: &[u8]) -> Option<usize> {
        self.mappings.iter().find_map(|it| it.offset_of(body))
    }

    fn map_contents(&mut self) {
        let Ok(len) = usize::try_from(self.len) else { return };
        if len > self.mappings.last().map_or(0, |it| it.capacity()) {
            match FileMapping::new(&self.file, &self.database_dir, len.saturating_mul(2)) {
                Ok(mapping) => self.mappings.push(mapping),
                Err(error) => {
                    tracing::warn!(%error, "failed to map the version file; its objects stay in the heap");
                    return;
                }
            }
        }
        if let Some(mapping) = self.mappings.last() {
            // SAFETY: the file has `len` bytes and is only appended to. The directory's lock excludes other processes.
            let contents = unsafe { mapping.prefix(len) };
            self.mapped = Arc::new(BodyFile { contents, damage: self.damage_flag().clone() });
        }
    }
}

fn take_body(record: &mut VersionRecord) -> Bytes {
    record.object.as_mut().map(|it| std::mem::take(&mut it.value.body)).unwrap_or_default()
}

/// Reads a version's header and body from a version file.
pub(super) fn read_verified(file: &File, location: VersionLocation) -> io::Result<Vec<u8>> {
    let bytes = read_bytes(file, location.offset, (location.end() - location.offset) as usize)?;
    match crc32c::crc32c(&bytes) == location.crc {
        true => Ok(bytes),
        false => Err(corruption_error(location.offset)),
    }
}

fn read_bytes(file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    match file.read_exact_at(&mut bytes, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(corruption_error(offset)),
        read => read.map(|()| bytes),
    }
}

fn corruption_error(offset: u64) -> io::Error {
    let message =
        format!("the current generation's file \"{VERSION_FILE}\" is corrupt at offset {offset}");
    io::Error::new(io::ErrorKind::InvalidData, message)
}
