//! A host's files in memory, on two file systems: the root and one at `/disk`.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::Duration;

pub const MIB: u64 = 1 << 20;
pub const CAPACITY_BYTES: u64 = 1000 * MIB;
pub const FILE_BYTES: u64 = 8 * MIB;
const BLOCK_BYTES: u64 = 4096;
pub const N_FILES: usize = 3;

/// Rows are numbered from 1, across all volumes.
pub type Row = usize;

/// The last row in each of the application's files, which stands for the rows before it too. 0 is a missing file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Files(pub [Row; N_FILES]);

impl Files {
    /// The last row that all files have.
    pub fn head(self) -> Row {
        self.0.into_iter().min().unwrap_or(0)
    }

    /// A pod appends each row to all files at one instant.
    pub fn is_whole(self) -> bool {
        self.0 == [self.head(); N_FILES]
    }

    pub fn bytes(self) -> u64 {
        self.0.iter().filter(|it| **it > 0).count() as u64 * FILE_BYTES
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Directory {
    /// Unique among all hosts.
    pub inode: u64,
    pub created_at: Duration,
    pub trashed_at: Option<Duration>,
    pub files: Files,
}

#[derive(Clone)]
pub enum Entry {
    Directory(Directory),
    File(Vec<u8>),
}

impl Entry {
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Directory(it) => BLOCK_BYTES + it.files.bytes(),
            Self::File(it) => (it.len() as u64).next_multiple_of(BLOCK_BYTES),
        }
    }
}

/// 0 is the root file system, which also holds the pods and the store.
pub fn device_of(path: &str) -> usize {
    usize::from(path.starts_with("/disk/"))
}

/// What docs/recover.md says that volume operations leave free.
pub fn budget_bytes(path: &str) -> u64 {
    [256 * MIB, 0][device_of(path)] + CAPACITY_BYTES / 50
}

/// Returns the parent and the name.
pub fn split(path: &str) -> (&str, &str) {
    let (parent, name) = path.rsplit_once('/').expect("paths are absolute");
    (if parent.is_empty() { "/" } else { parent }, name)
}

/// Paths are strings, which an unoptimized build compares much faster.
#[derive(Clone, Default)]
pub struct FileTree {
    /// Includes those of an unmounted disk.
    pub entries: BTreeMap<String, Entry>,
    pub is_unmounted: bool,
    /// By device.
    used_bytes: [u64; 2],
    /// What other programs use, by device.
    pub foreign_bytes: [u64; 2],
    /// What each device has beyond `CAPACITY_BYTES`.
    pub extra_bytes: u64,
}

impl FileTree {
    pub fn is_hidden(&self, path: &str) -> bool {
        self.is_unmounted && device_of(path) == 1
    }

    pub fn get(&self, path: &str) -> Option<&Entry> {
        self.entries.get(path).filter(|_| !self.is_hidden(path))
    }

    pub fn directory(&self, path: &str) -> io::Result<Directory> {
        match self.get(path) {
            Some(Entry::Directory(it)) => Ok(*it),
            None if path == "/" => Ok(Directory::default()),
            _ => Err(ErrorKind::NotFound.into()),
        }
    }

    /// The path, if it exists, and all below it.
    pub fn walk(&self, path: &str) -> Vec<String> {
        if self.get(path).is_none() {
            return Vec::new();
        }
        let below = self.entries.range(format!("{path}/")..format!("{path}0")); // `0` follows `/`.
        std::iter::once(path.to_owned()).chain(below.map(|it| it.0.clone())).collect()
    }

    pub fn capacity_bytes(&self) -> u64 {
        CAPACITY_BYTES + self.extra_bytes
    }

    pub fn free_bytes(&self, path: &str) -> u64 {
        let device = device_of(path);
        self.capacity_bytes() - self.used_bytes[device] - self.foreign_bytes[device]
    }

    /// A file is replaced atomically, so it needs room beside its old version.
    pub fn put(&mut self, path: &str, entry: Entry) -> io::Result<()> {
        self.directory(split(path).0)?;
        let reused = self.directory(path).map_or(0, |it| Entry::Directory(it).bytes());
        if entry.bytes() > self.free_bytes(path) + reused {
            return Err(ErrorKind::StorageFull.into());
        }
        self.remove(path);
        self.used_bytes[device_of(path)] += entry.bytes();
        self.entries.insert(path.to_owned(), entry);
        Ok(())
    }

    pub fn remove(&mut self, path: &str) {
        if !self.is_hidden(path)
            && let Some(entry) = self.entries.remove(path)
        {
            self.used_bytes[device_of(path)] -= entry.bytes();
        }
    }

    pub fn move_tree(&mut self, from: &str, to: &str, now: Duration) -> io::Result<()> {
        self.get(from).ok_or(ErrorKind::NotFound)?;
        self.directory(split(to).0)?;
        if device_of(from) != device_of(to) {
            return Err(ErrorKind::CrossesDevices.into());
        }
        if self.walk(to).len() > 1 || self.directory(to).is_ok_and(|it| it.files.bytes() > 0) {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        self.remove(to);
        for path in self.walk(from) {
            let mut entry = self.entries.remove(&path).expect("it was just listed");
            if let Entry::Directory(it) = &mut entry {
                it.trashed_at = to.contains("/.trash/").then_some(it.trashed_at.unwrap_or(now));
            }
            self.entries.insert(path.replacen(from, to, 1), entry);
        }
        Ok(())
    }
}
