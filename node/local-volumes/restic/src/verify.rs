//! Checks that the backups in a repository can be restored.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use kactor_volume_model::backup::{Phase, Verification};
use rustic_core::repofile::{BlobType, SnapshotFile};
use rustic_core::{CheckOptions, DataId, FileType, Id, ReadBackend};

use crate::backend::{Backend, path_of};
use crate::cipher::Cipher;
use crate::clock;
use crate::error::{Error, ErrorKind, from_rustic, without_details};
use crate::lock::LockMode;
use crate::pack::PackedBlob;
use crate::repository::{IndexedRepository, for_each_node, read_snapshots, select};
use crate::session::RepositorySession;

const FINDINGS_MAX: usize = 3;
/// One request fetches blobs that are this close, and that start in the same part of a pack.
const GAP_BYTES_MAX: u64 = 16 << 10;
const PART_BYTES: u32 = 16 << 20;

/// A blob with its pack.
type LocatedBlob = (Id, PackedBlob);

pub(crate) fn verify(session: RepositorySession, level: &Verification) -> Result<(), Error> {
    let backend = session.backend.clone();
    backend.status.start(Phase::Verifying, 0);
    let lock = match level {
        Verification::OneBackup(_) => None,
        _ => Some(session.lock(LockMode::Shared)?),
    };
    if let Some(lock) = lock.filter(|it| it.has_file()) {
        return lock.hold(|| check(session, level));
    }
    // Without a lock, a prune looks like damage. It removes index files before any data.
    let indexes = || backend.list(FileType::Index).map_err(from_rustic);
    let before: BTreeSet<Id> = indexes()?.into_iter().collect();
    let result = check(session, level);
    if result.is_err() && !before.is_subset(&indexes()?.into_iter().collect()) {
        return Err(Error::new(
            ErrorKind::Locked,
            "the repository was pruned meanwhile; try again",
        ));
    }
    result
}

fn check(session: RepositorySession, level: &Verification) -> Result<(), Error> {
    match level {
        Verification::Structure => check_repository(&session, CheckOptions::default()),
        Verification::AllData => {
            check_repository(&session, CheckOptions::default().read_data(true))
        }
        Verification::Added { backup, since, percent } => {
            check_repository(&session, CheckOptions::default())?;
            check_backup(session, backup, since.as_deref(), *percent)
        }
        Verification::OneBackup(backup) => check_backup(session, backup, None, 0),
    }
}

fn damaged(findings: &str) -> Error {
    let words: Vec<&str> = findings.split_whitespace().take(100).collect();
    Error::new(ErrorKind::Damaged, format!("the repository is damaged: {}", words.join(" ")))
}

fn check_repository(session: &RepositorySession, options: CheckOptions) -> Result<(), Error> {
    let results =
        session.repository.check(options).map_err(|it| damaged(&from_rustic(it).message))?;
    // Unused packs of an interrupted backup are only warnings.
    if results.is_ok().is_ok() {
        return session.backend.status.check();
    }
    // rustic does not export the type of the level.
    let errors = results.0.iter().filter(|it| format!("{:?}", it.0) == "Error");
    let lines: Vec<String> =
        errors.take(FINDINGS_MAX).map(|it| without_details(&it.1.to_string())).collect();
    Err(damaged(&lines.join("; ")))
}

fn check_backup(
    session: RepositorySession,
    backup: &str,
    since: Option<&str>,
    percent: u8,
) -> Result<(), Error> {
    let RepositorySession { repository, backend, cipher, .. } = session;
    let snapshots = read_snapshots(&repository, &backend.status)?;
    let backup = select(&snapshots, Some(backup))?;
    let since = since.and_then(|it| select(&snapshots, Some(it)).ok());
    let blobs = repository.to_indexed().map_err(from_rustic).and_then(|repository| {
        let all = data_of(&repository, &backup)?;
        let old = since.map(|it| data_of(&repository, &it)).transpose()?.unwrap_or_default();
        let mut blobs = locate(&repository, all.intersection(&old))?;
        keep_sample(&mut blobs, percent);
        blobs.extend(locate(&repository, all.difference(&old))?);
        Ok(blobs)
    });
    read_blobs(&backend, &cipher, &blobs.map_err(|it| damaged(&it.message))?)
}

fn data_of(
    repository: &IndexedRepository,
    backup: &SnapshotFile,
) -> Result<BTreeSet<DataId>, Error> {
    let mut ids = BTreeSet::<DataId>::new();
    for_each_node(repository, backup.tree, |node| {
        ids.extend(node.content.iter().flatten());
        Ok(())
    })?;
    Ok(ids)
}

/// Returns the blobs in the order in which they are stored.
fn locate<'a>(
    repository: &IndexedRepository,
    ids: impl Iterator<Item = &'a DataId>,
) -> Result<Vec<LocatedBlob>, Error> {
    let mut blobs: Vec<LocatedBlob> = Vec::new();
    for id in ids {
        let entry = repository.get_index_entry(id).map_err(from_rustic)?;
        let blob = PackedBlob {
            id: id.into_inner(),
            kind: BlobType::Data,
            offset: entry.location.offset,
            length: entry.location.length,
            uncompressed_length: entry.location.uncompressed_length.map(NonZeroU32::get),
        };
        blobs.push((entry.pack.into_inner(), blob));
    }
    blobs.sort_unstable_by_key(|(pack, blob)| (*pack, blob.offset));
    Ok(blobs)
}

/// Keeps the blobs that start in a random stretch of the data, so each has the same chance.
fn keep_sample(blobs: &mut Vec<LocatedBlob>, percent: u8) {
    let total = blobs.iter().map(|it| u128::from(it.1.length)).sum::<u128>().max(1);
    let mut position = (u128::from(Id::random().as_u32()) * total) >> 32;
    blobs.retain(|(_, blob)| {
        let is_kept = position % total * 100 < total * u128::from(percent);
        position += u128::from(blob.length);
        is_kept
    });
}

fn read_blobs(backend: &Backend, cipher: &Cipher, blobs: &[LocatedBlob]) -> Result<(), Error> {
    let (status, finding) = (&backend.status, std::sync::OnceLock::new());
    status.start(Phase::Verifying, blobs.iter().map(|it| u64::from(it.1.length)).sum());
    let read = |run: &[LocatedBlob]| {
        if finding.get().is_none() && read_run(backend, cipher, run).is_none() {
            let _ = finding.set(path_of(FileType::Pack, &run[0].0)); // One is enough.
        }
    };
    let runs = blobs.chunk_by(|(pack, a), (other_pack, b)| {
        let is_close = (a.end()..=a.end() + GAP_BYTES_MAX).contains(&u64::from(b.offset));
        pack == other_pack && is_close && a.offset / PART_BYTES == b.offset / PART_BYTES
    });
    clock::with_workers(read, |submit| runs.for_each(submit));
    finding.get().map_or(Ok(()), |it| Err(damaged(&format!("{it} is missing or has changed"))))
}

/// Returns `None` unless all these blobs of one pack are intact.
fn read_run(backend: &Backend, cipher: &Cipher, run: &[LocatedBlob]) -> Option<()> {
    let ((pack, first), (_, last)) = (run.first()?, run.last()?);
    let range = u64::from(first.offset)..last.end();
    let data = backend.read(&path_of(FileType::Pack, pack), Some(range)).ok()?;
    for (_, blob) in run {
        let start = (blob.offset - first.offset) as usize;
        blob.unpack(cipher, data.get(start..start + blob.length as usize)?)?;
        backend.status.advance(u64::from(blob.length));
    }
    Some(())
}
