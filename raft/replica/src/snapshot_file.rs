//! The backup file that `kactor snapshot save` writes, and the restore from it. The file holds the full state and the
//! keys needed to use it.
//!
//! Layout, little endian: `KACTSAVE`, format u32, header length u32, header crc32c u32, the header (an encoded
//! `SnapshotFileHeader`, a stored format), the state in `kactor_state`'s checksummed chunks, and the SHA-256 of all
//! that. The file is streamed: saving holds one chunk in memory, and restoring holds only the resulting state.
//!
//! A restore starts a new restore epoch: the revision jumps past any that was ever issued, all history is compacted,
//! the leader epoch advances, and the cluster gets a new ID. So other hosts' old directories are rejected and no client
//! keeps a stale cache.

use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes, BytesMut};
use kactor_protocol::codec;
use kactor_protocol::ids::Revision;
use kactor_protocol::time::Timestamp;
use kactor_runtime::env::{Disk, Env, OpenMode};
use kactor_state::{
    ClusterState, Command, DamagedBodyError, SnapshotError, SnapshotReader, SnapshotWriter,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::data_dir::{self, DataDirError, ReplicaIdentity};
use crate::journal::{Journal, JournalError, SEGMENT_BYTES};
use crate::record::{JournalRecord, LogIdRecord, MembershipRecord, VoteRecord};
use crate::state_db::{CheckpointMeta, STATE_DB_FORMAT, StateDb, StateDbError};

pub const SNAPSHOT_FILE_FORMAT: u32 = 1;
const MAGIC: &[u8; 8] = b"KACTSAVE";
const PREFIX_BYTES: usize = 20;
/// Maximum accepted header size. It holds a few key files and strings.
const HEADER_BYTES_MAX: usize = 1 << 20;
const TRAILER_BYTES: usize = 32;
const READ_BYTES: usize = 1 << 20;
/// The initial term of a restored log. The first leader uses the next one.
const RESTORED_TERM: u64 = 1;

/// The metadata that precedes the state. A stored format (`tests/golden`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotFileHeader {
    /// The kactor version that wrote the file.
    pub kactor_version: String,
    pub cluster: String,
    pub saved_at: Timestamp,
    /// Whether a leader confirmed that the snapshot includes all previously acknowledged writes.
    pub is_current: bool,
    pub revision: Revision,
    pub n_objects: u64,
    /// The flags that the host was started with, or empty if unknown.
    pub host_flags: Vec<(String, String)>,
    pub keys: Vec<KeyFile>,
}

/// One of the cluster's key files: the CA, the token signing key, or the encryption key for Secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyFile {
    pub name: String,
    pub content: Bytes,
}

/// Omits the content, so that keys are never logged.
impl std::fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KeyFile({}, {} bytes)", self.name, self.content.len())
    }
}

/// An error reading or restoring a snapshot file.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotFileError {
    #[error(transparent)]
    File(#[from] DataDirError),
    #[error("invalid snapshot file {}", path.display())]
    Content {
        path: PathBuf,
        #[source]
        source: SnapshotContentError,
    },
    #[error("{} already contains a cluster; restore into an empty or new directory", dir.display())]
    NotEmpty { dir: PathBuf },
    #[error(transparent)]
    StateDb(#[from] StateDbError),
    #[error(transparent)]
    Journal(#[from] JournalError),
}

/// An error in the contents of a snapshot file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotContentError {
    #[error("not a kactor snapshot")]
    NotASnapshot,
    #[error(
        "the file has format {found}, but this kactor supports up to {SNAPSHOT_FILE_FORMAT}; use a newer kactor"
    )]
    UnsupportedFormat { found: u32 },
    #[error("the file is corrupt: {reason}")]
    Corrupt { reason: String },
    #[error("the file is truncated after {n_bytes} bytes; it may not have been copied completely")]
    Truncated { n_bytes: u64 },
    #[error(transparent)]
    State(#[from] SnapshotError),
}

/// An iterator over the file's chunks. Holds a copy of the state that shares its bytes.
pub struct SnapshotFileEncoder {
    header: Option<Bytes>,
    state: Option<SnapshotWriter>,
    hash: Sha256,
}

/// Encodes a state as a snapshot file. Sets the header's revision and object count.
pub fn encode(mut header: SnapshotFileHeader, state: &ClusterState) -> SnapshotFileEncoder {
    header.revision = state.revision();
    header.n_objects = state.n_objects();
    let payload = codec::encode(&header).expect("the header is far below the codec's limit");
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + payload.len());
    bytes.put_slice(MAGIC);
    bytes.put_u32_le(SNAPSHOT_FILE_FORMAT);
    bytes.put_u32_le(u32::try_from(payload.len()).expect("below the codec's limit"));
    bytes.put_u32_le(crc32c::crc32c(&payload));
    bytes.extend_from_slice(&payload);
    let state = Some(SnapshotWriter::new(state));
    SnapshotFileEncoder { header: Some(bytes.freeze()), state, hash: Sha256::new() }
}

impl SnapshotFileEncoder {
    /// See `SnapshotWriter::verify_bodies`.
    pub fn verify_bodies(&self) -> Result<(), DamagedBodyError> {
        self.state.as_ref().map_or(Ok(()), SnapshotWriter::verify_bodies)
    }
}

impl Iterator for SnapshotFileEncoder {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let next = match self.header.take() {
            Some(header) => Some(header),
            None => self.state.as_mut()?.next(),
        };
        match next {
            Some(chunk) => {
                self.hash.update(&chunk);
                Some(chunk)
            }
            None => {
                // Without the hash, no reader accepts the file.
                let is_complete = !self.state.take()?.is_damaged();
                is_complete.then(|| Bytes::copy_from_slice(&self.hash.finalize_reset()))
            }
        }
    }
}

/// Parses a snapshot file incrementally from pieces of any size, and returns the state's bytes.
pub struct SnapshotFileParser {
    /// Unprocessed bytes, which may be the header or the trailer.
    buffer: BytesMut,
    header: Option<SnapshotFileHeader>,
    body_hash: Sha256,
    file_hash: Sha256,
    n_bytes: u64,
}

/// A summary of a completely parsed file.
#[derive(Debug, Clone)]
pub struct SnapshotFileInfo {
    pub header: SnapshotFileHeader,
    pub n_bytes: u64,
    /// The hash of the entire file, as `sha256sum` prints it.
    pub sha256: String,
}

impl Default for SnapshotFileParser {
    fn default() -> Self {
        Self {
            buffer: BytesMut::new(),
            header: None,
            body_hash: Sha256::new(),
            file_hash: Sha256::new(),
            n_bytes: 0,
        }
    }
}

impl SnapshotFileParser {
    /// Returns the bytes that are now known to belong to the state.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Bytes, SnapshotContentError> {
        self.file_hash.update(bytes);
        self.n_bytes += bytes.len() as u64;
        self.buffer.extend_from_slice(bytes);
        if self.header.is_none() && !self.read_header()? {
            return Ok(Bytes::new());
        }
        let n_state = self.buffer.len().saturating_sub(TRAILER_BYTES);
        let state = self.buffer.split_to(n_state).freeze();
        self.body_hash.update(&state);
        Ok(state)
    }

    fn read_header(&mut self) -> Result<bool, SnapshotContentError> {
        let n_magic_bytes = self.buffer.len().min(MAGIC.len());
        if self.buffer[..n_magic_bytes] != MAGIC[..n_magic_bytes] {
            return Err(SnapshotContentError::NotASnapshot);
        }
        if self.buffer.len() < PREFIX_BYTES {
            return Ok(false);
        }
        let read_u32 = |offset: usize| {
            u32::from_le_bytes(self.buffer[offset..offset + 4].try_into().expect("four bytes"))
        };
        let (format, header_len, crc) = (read_u32(8), read_u32(12) as usize, read_u32(16));
        let corrupt = |reason: &str| SnapshotContentError::Corrupt { reason: reason.to_owned() };
        match format {
            SNAPSHOT_FILE_FORMAT => {}
            found if found > SNAPSHOT_FILE_FORMAT => {
                return Err(SnapshotContentError::UnsupportedFormat { found });
            }
            _ => return Err(corrupt("invalid format version")),
        }
        if header_len > HEADER_BYTES_MAX {
            return Err(corrupt("header length exceeds the limit"));
        }
        if self.buffer.len() < PREFIX_BYTES + header_len {
            return Ok(false);
        }
        let header = self.buffer.split_to(PREFIX_BYTES + header_len);
        self.body_hash.update(&header);
        let payload = &header[PREFIX_BYTES..];
        if crc32c::crc32c(payload) != crc {
            return Err(corrupt("header checksum mismatch"));
        }
        self.header = Some(codec::decode(payload).map_err(|it| corrupt(&it.to_string()))?);
        Ok(true)
    }

    /// Verifies the file's hash. Call it after all bytes have been pushed.
    pub fn finish(self) -> Result<SnapshotFileInfo, SnapshotContentError> {
        let n_bytes = self.n_bytes;
        let Some(header) = self.header.filter(|_| self.buffer.len() == TRAILER_BYTES) else {
            return Err(SnapshotContentError::Truncated { n_bytes });
        };
        if self.body_hash.finalize()[..] != self.buffer[..] {
            let reason = "SHA-256 mismatch, or the end is missing".to_owned();
            return Err(SnapshotContentError::Corrupt { reason });
        }
        let sha256 = hex::encode(self.file_hash.finalize());
        Ok(SnapshotFileInfo { header, n_bytes, sha256 })
    }
}

/// Reads and fully verifies a snapshot file.
pub fn read(
    disk: &dyn Disk,
    path: &Path,
) -> Result<(SnapshotFileInfo, ClusterState), SnapshotFileError> {
    let io_error = |operation: &'static str| {
        move |source| DataDirError::Io { operation, path: path.to_owned(), source }
    };
    let content_error = |source| SnapshotFileError::Content { path: path.to_owned(), source };
    let file = disk.open(path, OpenMode::Read).map_err(io_error("opening"))?;
    let (mut parser, mut reader) = (SnapshotFileParser::default(), SnapshotReader::default());
    let mut chunk = vec![0; READ_BYTES];
    let mut offset = 0;
    loop {
        match file.read_at(offset, &mut chunk).map_err(io_error("reading"))? {
            0 => break,
            n_read => {
                let state = parser.push(&chunk[..n_read]).map_err(content_error)?;
                reader.push(&state).map_err(|it| content_error(it.into()))?;
                offset += n_read as u64;
            }
        }
    }
    let state = match reader.finish() {
        Err(SnapshotError::Truncated { .. }) => {
            return Err(content_error(SnapshotContentError::Truncated { n_bytes: offset }));
        }
        finished => finished.map_err(|it| content_error(it.into()))?,
    };
    Ok((parser.finish().map_err(content_error)?, state))
}

/// Creates a data directory for `identity` (a new cluster ID) from a saved state, starting a new restore epoch. The
/// identity is written last, so no replica starts from an interrupted restore.
pub async fn restore(
    env: &Env,
    mut state: ClusterState,
    dir: &Path,
    identity: &ReplicaIdentity,
    state_db: &mut dyn StateDb,
) -> Result<ClusterState, SnapshotFileError> {
    let journal_dir = dir.join("journal");
    if data_dir::read_identity(env.disk.as_ref(), dir)?.is_some() || env.disk.exists(&journal_dir) {
        return Err(SnapshotFileError::NotEmpty { dir: dir.to_owned() });
    }
    let index = state.applied_index() + 1;
    state.apply(index, Command::BeginRestoreEpoch { now: env.wall() });
    let id = LogIdRecord { term: RESTORED_TERM, index };
    let (mut journal, _) =
        Journal::open(env.disk.clone(), &journal_dir, SEGMENT_BYTES, None).await?;
    let vote = VoteRecord { term: RESTORED_TERM, voted_for: identity.replica, committed: false };
    journal.write(&[JournalRecord::Vote(vote), JournalRecord::Purge(id)]).await?;
    let membership = MembershipRecord {
        voters: vec![[identity.replica].into()],
        addresses: [(identity.replica, String::new())].into(),
    };
    let meta = CheckpointMeta {
        format: STATE_DB_FORMAT,
        last_applied: Some(id),
        membership_id: Some(id),
        membership,
        state: state.meta_record(),
    };
    state_db.replace(&state, &meta)?;
    data_dir::claim(&env.disk, dir, identity).await?;
    Ok(state)
}

#[cfg(test)]
mod tests;
