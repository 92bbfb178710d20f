//! The blobs of a repository during a backup: which ones it has, and the upload of new ones.
//!
//! The index is written last. So the packs that no index lists are those of interrupted backups, and are taken over.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rustic_core::repofile::{BlobType, IndexFile, Node, Tree};
use rustic_core::{FileType, Id, ReadBackend};

use crate::backend::{Backend, path_of};
use crate::cipher::{COMPRESSED, Cipher, hash};
use crate::clock;
use crate::error::{Error, ErrorKind, from_rustic};
use crate::pack::{PackBuilder, PackContents, PackedBlob, parse_header, trailer_bytes};
use crate::repository::OpenRepository;

const PACK_BYTES_MAX: u32 = 24 << 20;
const PACK_BLOBS_MAX: usize = 10_000;
/// Keeps an index file below the format's limit of 8 MiB.
const INDEX_BLOBS_MAX: usize = 40_000;
/// Enough for the header of most packs.
const TAIL_BYTES: u64 = 32 << 10;

/// Stores a blob unless the repository has it, and returns its ID.
pub(crate) type PutBlob<'a> = &'a dyn Fn(BlobType, &[u8]) -> Id;

pub(crate) struct BlobStore {
    backend: Arc<Backend>,
    cipher: Cipher,
    /// `None` if the repository does not compress.
    zstd_level: Option<i32>,
    pack_bytes: usize,
    known: Mutex<BTreeSet<(BlobType, Id)>>,
    /// Each indexed directory, with its pack.
    trees: BTreeMap<Id, (Id, PackedBlob)>,
    packs_at_start: BTreeSet<Id>,
    unindexed: Mutex<Vec<PackContents>>,
    /// The size of what interrupted backups have left.
    pub leftover_bytes: u64,
    pub added_bytes: AtomicU64,
}

impl BlobStore {
    pub fn load(repository: &OpenRepository, backend: Arc<Backend>) -> Result<Self, Error> {
        let packs = backend.list_with_size(FileType::Pack).map_err(from_rustic)?;
        let mut packs: BTreeMap<Id, u32> = packs.into_iter().collect();
        let config = repository.config();
        let mut store = Self {
            backend,
            cipher: Cipher::new(&repository.key()),
            zstd_level: config.zstd().map_err(from_rustic)?,
            pack_bytes: config.packsize(BlobType::Data).0.min(PACK_BYTES_MAX) as usize,
            known: Mutex::default(),
            trees: BTreeMap::new(),
            packs_at_start: packs.keys().copied().collect(),
            unindexed: Mutex::default(),
            leftover_bytes: 0,
            added_bytes: AtomicU64::new(0),
        };
        for index in repository.stream_files::<IndexFile>().map_err(from_rustic)? {
            let index = index.map_err(from_rustic)?.1;
            for pack in index.packs.iter().chain(&index.packs_to_delete) {
                packs.remove(&pack.id.into_inner());
            }
            store.add_index(&index);
        }
        for (id, size) in packs {
            store.leftover_bytes += u64::from(size);
            if let Some(blobs) = store.read_header(&id, u64::from(size)) {
                store.known.get_mut().extend(blobs.iter().map(|it| (it.kind, it.id)));
                store.unindexed.get_mut().push(PackContents { id, blobs });
            }
            store.backend.status.check()?;
        }
        Ok(store)
    }

    fn add_index(&mut self, index: &IndexFile) {
        for pack in &index.packs {
            for blob in &pack.blobs {
                let (id, kind, at) = (blob.id.into_inner(), blob.tpe, blob.location);
                self.known.get_mut().insert((kind, id));
                if kind == BlobType::Tree {
                    let (offset, length) = (at.offset, at.length);
                    let uncompressed_length = at.uncompressed_length.map(NonZeroU32::get);
                    let blob = PackedBlob { id, kind, offset, length, uncompressed_length };
                    self.trees.insert(id, (pack.id.into_inner(), blob));
                }
            }
        }
    }

    fn read_header(&self, pack: &Id, size: u64) -> Option<Vec<PackedBlob>> {
        let path = path_of(FileType::Pack, pack);
        let read = |len: u64| self.backend.read(&path, Some(size.saturating_sub(len)..size)).ok();
        let tail = read(TAIL_BYTES)?;
        let needed = trailer_bytes(&tail)?;
        let tail = if needed > TAIL_BYTES { read(needed)? } else { tail };
        parse_header(&self.cipher, &tail, size)
    }

    pub fn has_data(&self, id: Id) -> bool {
        self.known.lock().contains(&(BlobType::Data, id))
    }

    /// Returns `None` if the directory is missing or damaged.
    pub fn read_tree(&self, id: Id) -> Option<Vec<Node>> {
        let (pack, blob) = self.trees.get(&id)?;
        let packed =
            self.backend.read_partial(FileType::Pack, pack, true, blob.offset, blob.length);
        let json = blob.unpack(&self.cipher, &packed.ok()?)?;
        Some(serde_json::from_slice::<Tree>(&json).ok()?.nodes)
    }

    /// Returns once all that `produce` has put is stored. `produce` should stop when the status has a failure.
    pub fn upload<T>(
        &self,
        produce: impl FnOnce(PutBlob<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let status = &self.backend.status;
        let packs: [Mutex<PackBuilder>; 2] = Default::default();
        let add = |(kind, id, data): (BlobType, Id, Vec<u8>)| {
            let pack = &packs[usize::from(kind == BlobType::Tree)];
            if let Err(error) = status.check().and_then(|()| self.add(pack, kind, id, &data)) {
                status.fail(error);
            }
        };
        let result = clock::with_workers(add, |submit| {
            produce(&|kind: BlobType, data: &[u8]| {
                let id = hash(data);
                let is_new = self.known.lock().insert((kind, id));
                if is_new {
                    submit((kind, id, data.to_vec()));
                }
                id
            })
        });
        self.backend.clear_windows(); // The next volume of a group needs the memory.
        let result = status.check().and(result).and_then(|value| {
            packs.into_iter().try_for_each(|it| self.save_pack(it.into_inner())).map(|()| value)
        });
        // Blobs count as known before they are stored, so nothing may be written after a failure.
        result.inspect_err(|it| status.fail_lastingly(it.clone()))
    }

    fn add(
        &self,
        pack: &Mutex<PackBuilder>,
        kind: BlobType,
        id: Id,
        data: &[u8],
    ) -> Result<(), Error> {
        let compressed = self.compress(data)?;
        let packed = self.cipher.encrypt(compressed.as_deref().unwrap_or(data))?;
        let mut pack = pack.lock();
        pack.add(kind, id, &packed, compressed.map(|_| data.len() as u32));
        if pack.data.len() < self.pack_bytes && pack.blobs.len() < PACK_BLOBS_MAX {
            return Ok(());
        }
        let full = std::mem::take(&mut *pack);
        drop(pack);
        self.save_pack(full)
    }

    fn compress(&self, data: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let compressed = self.zstd_level.map(|it| zstd::bulk::compress(data, it)).transpose();
        compressed.map_err(|it| Error::failed("compress data", &it))
    }

    fn save_pack(&self, pack: PackBuilder) -> Result<(), Error> {
        if !pack.blobs.is_empty() {
            let (file, blobs) = pack.finish(&self.cipher)?;
            self.added_bytes.fetch_add(file.len() as u64, Ordering::Relaxed);
            let id = self.backend.save(FileType::Pack, file)?;
            self.unindexed.lock().push(PackContents { id, blobs });
        }
        Ok(())
    }

    /// Lists the new packs, and those that were taken over.
    pub fn save_index(&self) -> Result<(), Error> {
        let (packs, mut start, mut n_blobs) = (self.unindexed.lock(), 0, 0);
        for (index, pack) in packs.iter().enumerate() {
            n_blobs += pack.blobs.len();
            if n_blobs >= INDEX_BLOBS_MAX || index + 1 == packs.len() {
                let file = BTreeMap::from([("packs", &packs[start..=index])]);
                self.save_json(FileType::Index, &file)?;
                (start, n_blobs) = (index + 1, 0);
            }
        }
        Ok(())
    }

    pub fn save_json(&self, kind: FileType, value: &impl serde::Serialize) -> Result<Id, Error> {
        let mut file =
            serde_json::to_vec(value).map_err(|it| Error::failed("encode a file", &it))?;
        if let Some(compressed) = self.compress(&file)? {
            file = compressed;
            file.insert(0, COMPRESSED);
        }
        self.backend.save(kind, self.cipher.encrypt(&file)?)
    }

    /// For a backup that has no lock file to keep others from pruning.
    pub fn check_not_pruned(&self) -> Result<(), Error> {
        let packs = self.backend.list(FileType::Pack).map_err(from_rustic)?;
        let packs: BTreeSet<Id> = packs.into_iter().collect();
        let has_own = self.unindexed.lock().iter().all(|it| packs.contains(&it.id));
        if has_own && packs.is_superset(&self.packs_at_start) {
            return Ok(());
        }
        Err(Error::new(ErrorKind::Locked, "the repository was pruned during the backup"))
    }
}
