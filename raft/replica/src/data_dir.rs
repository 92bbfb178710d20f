//! The data directory: its identity, its format version, and the lock that restricts it to one process.
//!
//! Nothing is written until all three are checked. Layout: `identity`, `identity-copy`, `boots` (counts process
//! starts), `lock`, `journal/` (the WAL), `journal-end`, `applied/` (the state machine database), and after a
//! rollback of the only voter, `voter-rollback`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kactor_protocol::codec;
use kactor_runtime::damage::is_disk_damage;
use kactor_runtime::env::{Disk, OpenMode, durable};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The directory's format version. Newer versions are rejected.
pub const DATA_FORMAT: u32 = 1;
const MAGIC: &[u8; 8] = b"KACTDATA";
const IDENTITY_FILE: &str = "identity";
/// A sole replica cannot be rebuilt, so it must not depend on a single copy of its identity.
const IDENTITY_COPY_FILE: &str = "identity-copy";
const HEADER_BYTES: usize = 12;
/// Maximum size of a single-record file.
const RECORD_BYTES_MAX: usize = 4096;

/// The cluster and replica that own the directory. A stored format (`tests/golden`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaIdentity {
    /// The cluster ID. It changes with every snapshot restore, so a directory from before the restore belongs to
    /// another cluster.
    pub cluster: String,
    pub replica: u64,
}

/// The reason a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("{operation} {} failed", path.display())]
    Io {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "{} belongs to cluster {found}, not {expected}; nothing was changed. Use another --data-dir, or \
             remove this one",
        path.display()
    )]
    OtherCluster { path: PathBuf, found: String, expected: String },
    #[error(
        "the file `identity` in {} names {identity}, but `identity-copy` names {copy}; nothing was changed. Remove \
         the file that came from another host, and kactor restores it from the other one",
        dir.display()
    )]
    ConflictingIdentities { dir: PathBuf, identity: String, copy: String },
    #[error("{} has format {found}, but this kactor supports up to {DATA_FORMAT}; nothing was changed. Use a \
         newer kactor", path.display())]
    UnsupportedFormat { path: PathBuf, found: u32 },
    #[error("{} is corrupt: {reason}; nothing was changed", path.display())]
    Corrupt { path: PathBuf, reason: String },
    #[error("{} is in use by another kactor process; stop it first (`kactor down`)", path.display())]
    InUse { path: PathBuf },
}

impl DataDirError {
    /// Returns whether a file is corrupt, so that reopening it cannot help.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::Corrupt { .. })
    }

    /// Returns whether a write failed for lack of space. The previous contents are intact.
    pub fn is_disk_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Self::Io { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
    }
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    move |source| DataDirError::Io { operation, path: path.to_owned(), source }
}

/// Reads the directory's identity, from its copy if necessary. Returns `None` for a new directory.
pub fn read_identity(disk: &dyn Disk, dir: &Path) -> Result<Option<ReplicaIdentity>, DataDirError> {
    let identity = read_record::<ReplicaIdentity>(disk, &dir.join(IDENTITY_FILE), MAGIC);
    let is_lost = match &identity {
        Ok(found) => found.is_none(),
        Err(error) => error.is_corruption(),
    };
    let copy: Option<ReplicaIdentity> =
        read_record(disk, &dir.join(IDENTITY_COPY_FILE), MAGIC).ok().flatten();
    match (identity, copy) {
        // Without `boots`, a directory that has also lost its journal would start as an empty replica.
        (_, Some(copy)) if is_lost && was_started(disk, dir) => Ok(Some(copy)),
        // Nothing in the directory shows which one is right, and the wrong one would act as another replica.
        (Ok(Some(identity)), Some(copy)) if identity != copy => {
            let describe =
                |it: ReplicaIdentity| format!("replica {} of cluster {}", it.replica, it.cluster);
            let (identity, copy) = (describe(identity), describe(copy));
            Err(DataDirError::ConflictingIdentities { dir: dir.to_owned(), identity, copy })
        }
        (identity, _) => identity,
    }
}

/// Writes a running replica's `identity` to the identity file and its copy where they are missing or damaged. Returns
/// a description of the identity file's damage, if it had any.
pub async fn repair_identity(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    identity: &ReplicaIdentity,
) -> Result<Option<String>, DataDirError> {
    let names = [IDENTITY_FILE, IDENTITY_COPY_FILE];
    let found: [Option<ReplicaIdentity>; 2] =
        names.map(|it| read_record(disk.as_ref(), &dir.join(it), MAGIC).ok().flatten());
    // A directory that was emptied, or replaced by another store, must not start as this replica.
    let is_own_dir = found.iter().flatten().any(|it| it == identity)
        || (found.iter().all(Option::is_none) && was_started(disk.as_ref(), dir));
    if !is_own_dir {
        let reason = "it was emptied or replaced while kactor was running".to_owned();
        return Err(DataDirError::Corrupt { path: dir.to_owned(), reason });
    }
    let mut damage = None;
    for (name, stored) in names.into_iter().zip(found) {
        if stored.as_ref() == Some(identity) {
            continue;
        }
        let path = dir.join(name);
        write_record(disk, &path, MAGIC, identity).await?;
        if name == IDENTITY_FILE {
            tracing::warn!(path = %path.display(), "restored a missing or damaged file");
            damage = Some(format!("{} was missing or damaged", path.display()));
        }
    }
    Ok(damage)
}

/// Returns whether a replica has started from the directory, which it records after it has opened the journal.
pub(crate) fn was_started(disk: &dyn Disk, dir: &Path) -> bool {
    disk.exists(&dir.join("boots"))
}

/// Returns whether the identity has its copy, which is also written only after the journal was opened.
pub(crate) fn has_identity_copy(disk: &dyn Disk, dir: &Path) -> bool {
    disk.exists(&dir.join(IDENTITY_COPY_FILE))
}

/// Reads a single-record file: magic, format, record, checksum. Returns `None` if the file does not exist.
pub(crate) fn read_record<T: DeserializeOwned>(
    disk: &dyn Disk,
    path: &Path,
    magic: &[u8; 8],
) -> Result<Option<T>, DataDirError> {
    if !disk.exists(path) {
        return Ok(None);
    }
    let file = disk.open(path, OpenMode::Read).map_err(io_error("opening", path))?;
    let mut bytes = vec![0; RECORD_BYTES_MAX];
    let corrupt = |reason: &str| DataDirError::Corrupt { path: path.into(), reason: reason.into() };
    let n_read = file.read_at(0, &mut bytes).map_err(|error| match is_disk_damage(&error) {
        true => corrupt("the disk cannot read it"),
        false => io_error("reading", path)(error),
    })?;
    let bytes = &bytes[..n_read];
    if bytes.len() < HEADER_BYTES + 4 || &bytes[..8] != magic {
        let name = path.file_name().unwrap_or_default().display();
        return Err(corrupt(&format!("not a valid {name} file")));
    }
    let read_u32 = |offset: usize| {
        u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
    };
    let checksum_offset = bytes.len() - 4;
    // A newer format may have its checksum elsewhere. If the checksum fits this format, only the number is damaged.
    let in_this_format =
        [&bytes[..8], &DATA_FORMAT.to_le_bytes()[..], &bytes[HEADER_BYTES..checksum_offset]]
            .concat();
    if read_u32(8) > DATA_FORMAT && crc32c::crc32c(&in_this_format) != read_u32(checksum_offset) {
        return Err(DataDirError::UnsupportedFormat { path: path.into(), found: read_u32(8) });
    }
    if crc32c::crc32c(&bytes[..checksum_offset]) != read_u32(checksum_offset) {
        return Err(corrupt("checksum mismatch"));
    }
    let record = codec::decode(&bytes[HEADER_BYTES..checksum_offset]);
    record.map(Some).map_err(|error| corrupt(&error.to_string()))
}

/// Atomically and durably writes a file for `read_record`.
pub(crate) async fn write_record<T: Serialize>(
    disk: &Arc<dyn Disk>,
    path: &Path,
    magic: &[u8; 8],
    record: &T,
) -> Result<(), DataDirError> {
    let mut bytes = magic.to_vec();
    bytes.extend_from_slice(&DATA_FORMAT.to_le_bytes());
    bytes.extend_from_slice(&codec::encode(record).expect("the record is small enough to encode"));
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
    assert!(bytes.len() <= RECORD_BYTES_MAX, "callers must bound the record's size");
    durable::replace_on(disk.as_ref(), path, &bytes).await.map_err(io_error("writing", path))
}

/// Writes the identity to a new directory. Rejects a directory that belongs to another cluster or has a newer format.
pub async fn claim(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    identity: &ReplicaIdentity,
) -> Result<(), DataDirError> {
    match read_identity(disk.as_ref(), dir)? {
        Some(found) if found == *identity => Ok(()),
        Some(found) => Err(DataDirError::OtherCluster {
            path: dir.to_owned(),
            found: format!("{} (replica {})", found.cluster, found.replica),
            expected: format!("{} (replica {})", identity.cluster, identity.replica),
        }),
        None => write_identity(disk, dir, identity).await,
    }
}

async fn write_identity(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    identity: &ReplicaIdentity,
) -> Result<(), DataDirError> {
    write_record(disk, &dir.join(IDENTITY_FILE), MAGIC, identity).await
}

/// An exclusive lock on the directory. The kernel releases it when the process exits for any reason.
#[derive(Debug)]
pub struct DirLock {
    _file: std::fs::File,
}

impl DirLock {
    /// Takes the lock on the real file system. Simulated hosts need no lock, because each has only one process.
    pub fn acquire(dir: &Path) -> Result<Self, DataDirError> {
        durable::create_dir_all(dir).map_err(io_error("creating", dir))?;
        let path = dir.join("lock");
        let file = std::fs::OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(io_error("opening", &path))?;
        match file.try_lock() {
            Ok(()) => Ok(Self { _file: file }),
            Err(std::fs::TryLockError::WouldBlock) => Err(DataDirError::InUse { path: dir.into() }),
            Err(std::fs::TryLockError::Error(source)) => Err(io_error("locking", &path)(source)),
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_runtime::env::HostRuntime;

    use super::*;

    #[test]
    fn flipped_bit_is_never_taken_for_a_newer_format() {
        let runtime = HostRuntime::with_http_executors(1);
        let (disk, temp) = (runtime.env().disk.clone(), tempfile::tempdir().unwrap());
        let path = temp.path().join("record");
        runtime.block_on(write_record(&disk, &path, MAGIC, &7_u64)).unwrap().unwrap();
        let intact = std::fs::read(&path).unwrap();
        for offset in 0..intact.len() {
            let mut damaged = intact.clone();
            damaged[offset] ^= 2;
            std::fs::write(&path, damaged).unwrap();
            let error = read_record::<u64>(disk.as_ref(), &path, MAGIC).unwrap_err();
            assert!(error.is_corruption(), "byte {offset}: {error}");
        }
    }

    #[test]
    fn running_replica_repairs_only_its_own_directory() {
        let runtime = HostRuntime::with_http_executors(1);
        let disk = runtime.env().disk.clone();
        let own = ReplicaIdentity { cluster: "own".to_owned(), replica: 1 };
        let other = ReplicaIdentity { cluster: "other".to_owned(), replica: 1 };
        for (stored, has_boots, expected) in [
            ([None, None], true, Some(&own)),
            ([Some(&other), Some(&own)], true, Some(&own)),
            ([Some(&own), None], false, Some(&own)),
            ([None, None], false, None),
            ([Some(&other), Some(&other)], true, Some(&other)),
        ] {
            let temp = tempfile::tempdir().unwrap();
            let paths = [IDENTITY_FILE, IDENTITY_COPY_FILE].map(|it| temp.path().join(it));
            for (path, identity) in paths.iter().zip(stored) {
                if let Some(identity) = identity {
                    runtime.block_on(write_record(&disk, path, MAGIC, identity)).unwrap().unwrap();
                }
            }
            if has_boots {
                std::fs::write(temp.path().join("boots"), "").unwrap();
            }
            let repaired = runtime.block_on(repair_identity(&disk, temp.path(), &own)).unwrap();
            assert_eq!(repaired.is_ok(), expected == Some(&own), "{stored:?} {has_boots}");
            for path in &paths {
                let found = read_record::<ReplicaIdentity>(disk.as_ref(), path, MAGIC).unwrap();
                assert_eq!(found.as_ref(), expected, "{stored:?} {has_boots}");
            }
        }
    }

    #[test]
    fn identity_and_its_copy_have_the_golden_bytes() {
        let runtime = HostRuntime::with_http_executors(1);
        let (disk, temp) = (runtime.env().disk.clone(), tempfile::tempdir().unwrap());
        let identity = ReplicaIdentity { cluster: "c1".to_owned(), replica: 7 };
        runtime.block_on(claim(&disk, temp.path(), &identity)).unwrap().unwrap();
        runtime.block_on(repair_identity(&disk, temp.path(), &identity)).unwrap().unwrap();
        let mut expected = b"KACTDATA\x01\x00\x00\x00".to_vec();
        expected.extend_from_slice(include_bytes!("../tests/golden/identity.bin"));
        expected.extend_from_slice(&crc32c::crc32c(&expected).to_le_bytes());
        for name in ["identity", "identity-copy"] {
            assert_eq!(std::fs::read(temp.path().join(name)).unwrap(), expected, "{name}");
        }
    }
}
