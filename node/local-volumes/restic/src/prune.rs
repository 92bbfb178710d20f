//! Removes backups, and then the data that no backup uses. The caller holds the exclusive lock.
//!
//! The order is: snapshots, new packs, new index, old index, old packs. So an interruption only leaves unused files.

use std::collections::{BTreeMap, BTreeSet};

use kactor_volume_model::backup::{Phase, PruneReport};
use rustic_core::repofile::{BlobType, IndexFile, IndexPack, SnapshotId};
use rustic_core::{BlobId, FileType, Id, LimitOption, PruneOptions, ReadBackend};

use crate::backend::Backend;
use crate::cipher::Cipher;
use crate::error::{Error, ErrorKind, from_rustic};
use crate::lock::Lock;
use crate::repository::OpenRepository;
use crate::status::Status;
use crate::store::{Store, may_remove_in};

/// A prune that cannot remove files would only add some.
pub(crate) fn check_permissions(store: &dyn Store) -> Result<(), Error> {
    for dir in [FileType::Snapshot, FileType::Index, FileType::Pack].map(|it| it.dirname()) {
        if !may_remove_in(store, dir)? {
            let message = format!("the credentials may not delete below {dir}/ in the repository");
            return Err(Error::new(ErrorKind::DeleteDenied, message));
        }
    }
    Ok(())
}

pub(crate) fn forget(
    repository: &OpenRepository,
    ids: &[String],
    backend: &Backend,
    cipher: &Cipher,
    lock: &Lock,
    status: &Status,
) -> Result<PruneReport, Error> {
    status.start(Phase::Pruning, 0);
    let is_selected = |id: &SnapshotId| ids.iter().any(|it| it == id.to_hex().as_str());
    let selected: Vec<SnapshotId> =
        repository.list::<SnapshotId>().map_err(from_rustic)?.filter(is_selected).collect();
    repository.delete_snapshots(&selected).map_err(from_rustic)?;
    backend
        .store
        .remove_unfinished()
        .map_err(|it| Error::failed("remove unfinished files", &it))?;
    // The first pass only removes whole packs, which works on a full disk. The second rewrites partly used ones.
    for repack_percent in [0, 10] {
        // The lock makes rustic's delayed deletion unnecessary, and restic does not understand it.
        let options = PruneOptions::default()
            .instant_delete(true)
            .max_repack(LimitOption::Percentage(repack_percent));
        let plan = repository.prune_plan(&options).map_err(from_rustic)?;
        let n_partly_used = plan.stats.packs.partly_used;
        status.check()?;
        lock.refresh()?;
        protect_ambiguous_blobs(repository, backend, cipher)?;
        repository.prune(&options, plan).map_err(from_rustic)?;
        if n_partly_used == 0 {
            break;
        }
    }
    let packs = backend.list_with_size(FileType::Pack).map_err(from_rustic)?;
    let stored_bytes = packs.iter().map(|it| u64::from(it.1)).sum();
    Ok(PruneReport { n_removed: selected.len() as u64, stored_bytes })
}

/// A file can have the same bytes as a directory's description, such as that of an empty directory. rustic's prune
/// takes the two blobs for duplicates and removes one. So a pack with each is kept, and is listed in an index file
/// that the plan does not know and therefore does not replace.
fn protect_ambiguous_blobs(
    repository: &OpenRepository,
    backend: &Backend,
    cipher: &Cipher,
) -> Result<(), Error> {
    let mut packs: Vec<IndexPack> = Vec::new();
    for index in repository.stream_files::<IndexFile>().map_err(from_rustic)? {
        packs.extend(index.map_err(from_rustic)?.1.packs);
    }
    let blobs = |kind: BlobType| {
        packs.iter().enumerate().flat_map(move |(index, pack)| {
            pack.blobs.iter().filter(move |it| it.tpe == kind).map(move |it| (it.id, index))
        })
    };
    let mut trees: BTreeMap<BlobId, usize> = blobs(BlobType::Tree).collect();
    let mut kept: BTreeSet<usize> = BTreeSet::new();
    for (id, data_pack) in blobs(BlobType::Data) {
        if let Some(tree_pack) = trees.remove(&id) {
            kept.extend([data_pack, tree_pack]);
        }
    }
    let packs: Vec<_> = kept.into_iter().map(|index| packs[index].clone()).collect();
    *backend.protected_packs.lock() = packs.iter().map(|it| *it.id).collect::<BTreeSet<Id>>();
    if !packs.is_empty() {
        let json = serde_json::to_vec(&IndexFile { packs, ..IndexFile::default() })
            .map_err(|it| Error::failed("encode an index", &it))?;
        cipher.save(&*backend.store, FileType::Index.dirname(), &json)?;
    }
    Ok(())
}
