//! Tests of whole operations on temporary directories, and what those tests share.

mod faults;
mod freeze;
mod interop;
mod round_trip;
mod traffic;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustic_core::Id;
use rustic_core::repofile::{KeyFile, MasterKey};
use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::cipher::{Cipher, file_name};
use crate::repository::master_key;
use crate::{
    Backup, BackupGroup, BackupReport, BackupRequest, Caller, DirectoryStore, Error, Event,
    Operation, Outcome, Pause, RepositoryAccess, RestoreRequest, Store, Verification, run,
};

const PASSWORD: &str = "tulip mania";

/// A volume and its repository.
struct Fixture {
    dir: TempDir,
    volume: PathBuf,
    repository: PathBuf,
    store: Arc<dyn Store>,
    cipher: Cipher,
}

impl Fixture {
    /// The repository has only a key, as after an interrupted creation. That key is quick to open.
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (volume, repository) = (dir.path().join("data"), dir.path().join("repository"));
        fs::create_dir(&volume).unwrap();
        let store = Arc::new(DirectoryStore::new(repository.clone(), None));
        let key = MasterKey::new();
        let mut file = KeyFile {
            hostname: None,
            username: None,
            created: None,
            kdf: "scrypt".to_owned(),
            n: 16,
            r: 1,
            p: 1,
            data: Vec::new(),
            salt: vec![7; 64],
        };
        let password_key = master_key(file.kdf_key(&PASSWORD).unwrap().to_keys());
        file.data = Cipher::new(&password_key).encrypt(&serde_json::to_vec(&key).unwrap()).unwrap();
        let json = serde_json::to_vec(&file).unwrap();
        let path = format!("keys/{}", file_name(&json));
        store.write(&path, &[json.into()]).unwrap();
        Self { dir, volume, repository, store, cipher: Cipher::new(&key) }
    }

    fn write(&self, name: &str, content: &[u8]) {
        fs::write(self.volume.join(name), content).unwrap();
    }

    fn run(&self, operation: &Operation) -> Result<Outcome, Error> {
        run_on(self.store.clone(), operation)
    }

    fn request(&self) -> BackupRequest {
        BackupRequest {
            source: self.volume.clone(),
            scratch: Some(self.dir.path().join("scratch")),
            hostname: "one".to_owned(),
            tags: vec!["claim=db".to_owned()],
            description: Some(r#"{"a": 1, "b": "%"}"#.to_owned()),
            ..BackupRequest::default()
        }
    }

    fn backup_operation(&self) -> Operation {
        backup_of(self.request())
    }

    fn back_up(&self) -> BackupReport {
        report_of(self.run(&self.backup_operation()).unwrap())
    }

    fn list(&self) -> Vec<Backup> {
        match self.run(&Operation::List).unwrap() {
            Outcome::List(stored) => stored.backups,
            other => panic!("{other:?}"),
        }
    }

    /// Restores into a new directory.
    fn restore(&self, id: Option<&str>) -> Result<PathBuf, Error> {
        let target = self.dir.path().join(format!("restored-{}", Id::random()));
        fs::create_dir(&target).unwrap();
        let request =
            RestoreRequest { backup: id.map(str::to_owned), target: target.clone(), resume: false };
        self.run(&Operation::Restore(request)).map(|_| target)
    }

    fn verify(&self) -> Result<(), Error> {
        self.run(&Operation::Verify(Verification::AllData)).map(drop)
    }
}

/// A caller whose volumes do not change.
struct IdleCaller;

impl Caller for IdleCaller {
    fn on_event(&self, _: Event) {}

    fn freeze(&self) -> Result<(), String> {
        panic!("no freeze is needed")
    }

    fn thaw(&self) -> Pause {
        panic!("nothing is frozen")
    }
}

fn backup_of(request: BackupRequest) -> Operation {
    Operation::Backup(BackupGroup { volumes: vec![request], freeze_limit: Some(Duration::MAX) })
}

fn report_of(outcome: Outcome) -> BackupReport {
    match outcome {
        Outcome::Backup(mut results) => results.remove(0).unwrap(),
        other => panic!("{other:?}"),
    }
}

fn access_to(store: Arc<dyn Store>) -> RepositoryAccess {
    RepositoryAccess { store, password: PASSWORD.to_owned(), lock_wait: Duration::ZERO }
}

fn run_on(store: Arc<dyn Store>, operation: &Operation) -> Result<Outcome, Error> {
    run_with(access_to(store), operation)
}

/// The failure of a backup's only volume is that of the operation.
fn run_with(access: RepositoryAccess, operation: &Operation) -> Result<Outcome, Error> {
    let outcome = run(&[access], operation, &IdleCaller)?;
    if let Outcome::Backup(results) = &outcome
        && let Err(error) = &results[0]
    {
        return Err(error.clone());
    }
    Ok(outcome)
}

/// Returns bytes that do not compress.
fn noise(seed: u8, len: usize) -> Vec<u8> {
    let mut data = Vec::with_capacity(len + 32);
    while data.len() < len {
        data.extend_from_slice(&Sha256::digest(format!("{seed} {}", data.len())));
    }
    data.truncate(len);
    data
}

/// Creates an entry of each kind that restic 0.14 can back up and restore.
fn populate(root: &Path) {
    let path = |name: &str| root.join(name);
    fs::create_dir_all(path("dir/empty")).unwrap();
    fs::write(path("dir/large"), noise(0, 1000).repeat(2500)).unwrap();
    fs::write(path("empty"), "").unwrap();
    fs::write(path("setuid"), "program").unwrap();
    fs::write(root.join(OsStr::from_bytes(b"a \"b\"\\\n\xff")), "odd name").unwrap();
    fs::hard_link(path("setuid"), path("dir/hard")).unwrap();
    symlink("../outside", path("link")).unwrap();
    rustix::fs::mknodat(CWD, path("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let sparse = File::create(path("sparse")).unwrap();
    sparse.write_all_at(b"middle", 1_500_000).unwrap();
    sparse.set_len(3 << 20).unwrap();
    if rustix::process::geteuid().is_root() {
        for name in ["", "dir", "link", "setuid"] {
            lchown(path(name), Some(999), Some(70_000)).unwrap();
        }
    }
    for name in ["dir", "setuid"] {
        // Not every file system has attributes.
        let _ = rustix::fs::setxattr(path(name), "user.color", b"\0red", XattrFlags::empty());
    }
    for (name, mode) in [("", 0o2750), ("dir", 0o1777), ("setuid", 0o4711)] {
        fs::set_permissions(path(name), Permissions::from_mode(mode)).unwrap();
    }
}

/// Describes all that a restore must reproduce, by relative path.
fn inventory(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut entries, mut pending) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        let stat = fs::symlink_metadata(&path).unwrap();
        if stat.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|it| it.unwrap().path()));
        }
        let content = stat.is_file().then(|| file_name(&fs::read(&path).unwrap()));
        let mut buffer = [0_u8; 16];
        let len = rustix::fs::lgetxattr(&path, "user.color", &mut buffer[..]).unwrap_or(0);
        let ids = (stat.mode(), stat.uid(), stat.gid(), stat.nlink(), stat.rdev());
        let (time, target) = ((stat.mtime(), stat.mtime_nsec()), fs::read_link(&path).ok());
        let text = format!("{ids:?} {time:?} {content:?} {target:?} {:?}", &buffer[..len]);
        entries.insert(path.strip_prefix(root).unwrap().to_owned(), text);
    }
    entries
}
