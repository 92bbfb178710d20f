//! A repository in a directory, such as on a second disk or an NFS mount.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kactor_disk_budget::{FileSystem, Ladder, Space};
use kactor_runtime::env::durable;
use kactor_volume_model::backup::SpaceRequest;
use parking_lot::Mutex;
use rustic_core::Id;

use crate::store::{Store, StoredFile};

/// Holds files until they are complete. restic ignores it.
const UNFINISHED_DIR: &str = "tmp";

/// Reserves space on the disk of a directory, or returns the figures.
pub type ReserveFn = fn(&Path, SpaceRequest) -> Result<(), String>;

pub struct DirectoryStore {
    root: PathBuf,
    reserve: Option<ReserveFn>,
    /// Data is written one file at a time, so that no byte counts as both reserved and used.
    turn: Mutex<()>,
}

impl DirectoryStore {
    /// The directory is created by the first write. Without `reserve`, it only leaves the disk's margin free.
    pub fn new(root: PathBuf, reserve: Option<ReserveFn>) -> Self {
        Self { root, reserve, turn: Mutex::new(()) }
    }

    /// Writes and syncs a temporary file, and lets `publish` give it its name.
    fn write_with(
        &self,
        path: &str,
        parts: &[Bytes],
        publish: fn(&Path, &Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let (target, unfinished) = (self.root.join(path), self.root.join(UNFINISHED_DIR));
        durable::create_dir_all(&unfinished)?;
        let turn = path.starts_with("data/").then(|| self.turn.lock());
        if turn.is_some() {
            self.claim_space(parts.iter().map(|it| it.len() as u64).sum())?;
        }
        durable::create_dir_all(parent(&target))?;
        let temporary = unfinished.join(format!("{}-{}", path.replace('/', "-"), Id::random()));
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        let result = write_parts(&mut file, parts).and_then(|()| publish(&temporary, &target));
        let _ = fs::remove_file(&temporary); // It is gone after a rename.
        result
    }

    fn claim_space(&self, bytes: u64) -> io::Result<()> {
        let result = match self.reserve {
            Some(reserve) => reserve(&self.root, SpaceRequest::Write(bytes)),
            None => {
                let space = rustix::fs::statvfs(&self.root)?;
                let [capacity, free] = [space.f_blocks, space.f_bavail]
                    .map(|it| Space::from_bytes(it.saturating_mul(space.f_frsize)));
                let disk = FileSystem { capacity, free, ..FileSystem::default() };
                let ladder = Ladder { disk, eviction: Space::ZERO };
                ladder.check(Space::from_bytes(bytes), Space::ZERO).map_err(|it| it.to_string())
            }
        };
        result.map_err(|refusal| {
            let message = format!("no space left in {}: {refusal}", self.root.display());
            io::Error::new(io::ErrorKind::StorageFull, message)
        })
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn write_parts(file: &mut File, parts: &[Bytes]) -> io::Result<()> {
    let mut writer = io::BufWriter::with_capacity(256 << 10, &*file);
    parts.iter().try_for_each(|it| writer.write_all(it))?;
    writer.flush()?;
    file.sync_all()
}

fn publish_new(temporary: &Path, target: &Path) -> io::Result<()> {
    match fs::hard_link(temporary, target) {
        Ok(()) => durable::sync_dir(parent(target)),
        Err(error) if target.try_exists()? => Err(error),
        // The file system has no hard links.
        Err(_) => durable::rename_synced(temporary, target),
    }
}

/// Turns `NotFound` into `None`.
fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

impl Store for DirectoryStore {
    fn list(&self, dir: &str) -> io::Result<Vec<StoredFile>> {
        let (mut files, mut pending) = (Vec::new(), vec![(self.root.join(dir), true)]);
        while let Some((dir, is_top)) = pending.pop() {
            for entry in if_exists(fs::read_dir(dir))?.into_iter().flatten() {
                let entry = entry?;
                let Some(metadata) = if_exists(fs::metadata(entry.path()))? else { continue };
                if metadata.is_file() {
                    let name = entry.file_name().to_string_lossy().into_owned();
                    files.push(StoredFile { name, bytes: metadata.len() });
                } else if metadata.is_dir() && is_top {
                    pending.push((entry.path(), false));
                }
            }
        }
        Ok(files)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.root.join(path))?;
        let size = file.metadata()?.len();
        let range = range.unwrap_or(0..size);
        let len = range.end.min(size).saturating_sub(range.start);
        let mut data = Vec::new();
        data.try_reserve_exact(len as usize).map_err(io::Error::other)?;
        file.seek(SeekFrom::Start(range.start))?;
        file.take(len).read_to_end(&mut data)?;
        Ok(data)
    }

    fn write(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        self.write_with(path, parts, durable::rename_synced)
    }

    fn write_new(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        self.write_with(path, parts, publish_new)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.root.join(path);
        // Without the sync, a power cut could bring back a backup whose data has been pruned.
        if_exists(fs::remove_file(&path))?.map_or(Ok(()), |()| durable::sync_dir(parent(&path)))
    }

    fn expect_backup(&self, changed_bytes: &dyn Fn() -> u64) {
        if let Some(reserve) = self.reserve {
            let _ = reserve(&self.root, SpaceRequest::Expect(changed_bytes())); // Each write asks again.
        }
    }

    fn remove_unfinished(&self) -> io::Result<()> {
        for file in self.list(UNFINISHED_DIR)? {
            // Another process may be trying to take a lock.
            if !file.name.starts_with("locks-") {
                if_exists(fs::remove_file(self.root.join(UNFINISHED_DIR).join(file.name)))?;
            }
        }
        Ok(())
    }
}
