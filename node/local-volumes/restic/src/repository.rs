//! Opens or creates a repository, and reads its snapshots.

use std::sync::Arc;

use rustic_core::repofile::{
    Chunker, ConfigFile, KeyFile, MasterKey, Node, SnapshotFile, SnapshotId,
};
use rustic_core::{
    Credentials, FileType, Id, IndexedFullStatus, KeyOptions, OpenStatus, ReadBackend, Repository,
    RepositoryBackends, RepositoryOptions, TreeId, WriteBackend,
};

use crate::backend::Backend;
use crate::error::{Error, ErrorKind, from_rustic};
use crate::status::Status;

pub(crate) type OpenRepository = Repository<OpenStatus>;
pub(crate) type IndexedRepository = Repository<IndexedFullStatus>;

/// The format requires an irreducible polynomial, but only restic's own backups use it.
const POLYNOMIAL: u64 = 0x003D_A335_8B4D_C173;
/// Limits scrypt's `N * r`, and so its memory to 1 GiB.
const SCRYPT_COST_MAX: u64 = 1 << 23;

fn new_config() -> ConfigFile {
    ConfigFile {
        // See the README for these choices.
        chunker: Some(Chunker::FixedSize),
        chunk_size: Some(1 << 20),
        datapack_size: Some(8 << 20),
        datapack_size_limit: Some(24 << 20),
        treepack_size_limit: Some(8 << 20),
        extra_verify: Some(false),
        ..ConfigFile::new(2, Id::random().into(), POLYNOMIAL)
    }
}

pub(crate) struct Opener<'a> {
    pub backend: &'a Arc<Backend>,
    pub status: &'a Status,
    pub password: &'a str,
}

impl Opener<'_> {
    pub fn open(&self) -> Result<OpenRepository, Error> {
        if !self.has_config()? {
            return Err(Error::new(
                ErrorKind::NoRepository,
                "there are no backups at this location",
            ));
        }
        let message = "the password does not open the repository";
        let mut error = Error::new(ErrorKind::WrongPassword, message);
        for id in self.backend.list(FileType::Key).map_err(from_rustic)? {
            match self.unlock(&id)?.map(|key| self.open_with(key)) {
                Some(Ok(repository)) => return Ok(repository),
                Some(Err(cause)) => error = Error { kind: ErrorKind::Damaged, ..cause },
                None => {}
            }
        }
        Err(error)
    }

    pub fn open_or_create(&self) -> Result<OpenRepository, Error> {
        if self.has_config()? {
            return self.open();
        }
        // An interrupted attempt can have left a key. restic fails if a password opens a key that is not in use.
        let mut credentials = Credentials::Password(self.password.to_owned());
        for id in self.backend.list(FileType::Key).map_err(from_rustic)? {
            if let Some(key) = self.unlock(&id)? {
                credentials = Credentials::Masterkey(key);
                break;
            }
        }
        match self.closed()?.init_with_config(&credentials, &KeyOptions::default(), new_config()) {
            Ok(repository) => Ok(repository),
            Err(_) if self.has_config()? => {
                // Another host was faster. Its key opens the repository, so the others are not in use.
                let repository = self.open()?;
                for id in self.backend.list(FileType::Key).map_err(from_rustic)? {
                    if self.unlock(&id)?.is_some_and(|it| it.encrypt != repository.key().encrypt) {
                        self.backend.remove(FileType::Key, &id, false).map_err(from_rustic)?;
                    }
                }
                Ok(repository)
            }
            Err(error) => Err(from_rustic(error)),
        }
    }

    /// Fails if only the configuration is missing, so that such a repository is neither replaced nor shown as empty.
    fn has_config(&self) -> Result<bool, Error> {
        let has =
            |file_type| self.backend.list(file_type).map(|it| !it.is_empty()).map_err(from_rustic);
        if has(FileType::Config)? {
            return Ok(true);
        }
        if !has(FileType::Snapshot)? {
            return Ok(false);
        }
        // Another host may have created the repository meanwhile.
        let message = "the repository has backups, but its file `config` is missing";
        has(FileType::Config)?
            .then_some(true)
            .ok_or_else(|| Error::new(ErrorKind::Damaged, message))
    }

    fn closed(&self) -> Result<Repository<()>, Error> {
        let backend: Arc<dyn WriteBackend> = self.backend.clone();
        let backends = RepositoryBackends::new(backend, None);
        let options = RepositoryOptions::default().no_cache(true);
        Repository::new_with_progress(&options, &backends, self.status.clone()).map_err(from_rustic)
    }

    fn open_with(&self, key: MasterKey) -> Result<OpenRepository, Error> {
        self.closed()?.open(&Credentials::Masterkey(key)).map_err(from_rustic)
    }

    /// Returns the master key in a key file, or `None` if the password does not open it.
    fn unlock(&self, id: &Id) -> Result<Option<MasterKey>, Error> {
        let data = self.backend.read_full(FileType::Key, id).unwrap_or_default();
        self.status.check()?;
        let Ok(file) = serde_json::from_slice::<KeyFile>(&data) else { return Ok(None) };
        if !(1..=SCRYPT_COST_MAX).contains(&(u64::from(file.n) * u64::from(file.r))) {
            return Ok(None);
        }
        Ok(file.key_from_password(&self.password).ok().map(|it| master_key(it.to_keys())))
    }
}

pub(crate) fn master_key(parts: (Vec<u8>, Vec<u8>, Vec<u8>)) -> MasterKey {
    // rustic does not export the type of `mac`.
    let mut key = MasterKey::new();
    (key.encrypt, key.mac.k, key.mac.r) = parts;
    key
}

/// Returns the snapshots, oldest first. A damaged one is left out with a warning, so that it does not block the others.
pub(crate) fn read_snapshots(
    repository: &OpenRepository,
    status: &Status,
) -> Result<Vec<SnapshotFile>, Error> {
    read_all_snapshots(repository, status).map(|it| it.0)
}

/// Also returns the IDs of those that cannot be read.
pub(crate) fn read_all_snapshots(
    repository: &OpenRepository,
    status: &Status,
) -> Result<(Vec<SnapshotFile>, Vec<SnapshotId>), Error> {
    let (mut snapshots, mut unreadable) = (Vec::new(), Vec::<SnapshotId>::new());
    for id in repository.list::<SnapshotId>().map_err(from_rustic)? {
        match repository.get_file::<SnapshotFile>(&id) {
            Ok(snapshot) => snapshots.push(SnapshotFile { id, ..snapshot }),
            Err(_) => {
                status.check()?;
                status.warn(&format!("ignored the backup {id}, which cannot be read"));
                unreadable.push(id);
            }
        }
    }
    snapshots.sort_by_key(|it| (it.time.timestamp(), it.id));
    if !unreadable.is_empty() {
        // One that was pruned meanwhile is not damaged.
        let left: Vec<SnapshotId> = repository.list::<SnapshotId>().map_err(from_rustic)?.collect();
        unreadable.retain(|it| left.contains(it));
    }
    Ok((snapshots, unreadable))
}

/// Takes an ID or a unique prefix of one. `None` selects the newest backup.
pub(crate) fn select(snapshots: &[SnapshotFile], id: Option<&str>) -> Result<SnapshotFile, Error> {
    let missing = |message: String| Error::new(ErrorKind::NoBackup, message);
    let Some(id) = id else {
        let newest = snapshots.last().cloned();
        return newest.ok_or_else(|| missing("the repository has no backup".to_owned()));
    };
    let mut found = snapshots.iter().filter(|it| !id.is_empty() && it.id.to_hex().starts_with(id));
    match (found.next(), found.next()) {
        (Some(snapshot), None) => Ok(snapshot.clone()),
        (Some(_), _) => Err(missing(format!("several backups have an ID that starts with {id:?}"))),
        (None, _) => Err(missing(format!("there is no backup with the ID {id:?}"))),
    }
}

pub(crate) fn for_each_node(
    repository: &IndexedRepository,
    root: TreeId,
    mut visit: impl FnMut(&Node) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut pending = vec![root];
    while let Some(id) = pending.pop() {
        for node in repository.get_tree(&id).map_err(from_rustic)?.nodes {
            visit(&node)?;
            pending.extend(node.subtree);
        }
    }
    Ok(())
}
