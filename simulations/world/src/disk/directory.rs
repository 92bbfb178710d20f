//! Directory entries with crash semantics: an entry is durable only after its directory is synced.
//!
//! Unsynced changes form one list, as in a metadata journal, and a crash keeps a random prefix of it. A rename is a
//! single change, so it is atomic.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::rng::SimRng;

/// Identifies a file across renames, like an inode number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileId(pub u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Inode {
    Dir,
    File(FileId),
}

#[derive(Debug, Clone)]
enum EntryChange {
    Add(PathBuf, Inode),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf),
}

impl EntryChange {
    /// The directory whose sync makes this change durable.
    fn dir(&self) -> Option<&Path> {
        match self {
            EntryChange::Add(path, _)
            | EntryChange::Remove(path)
            | EntryChange::Rename(_, path) => path.parent(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct DirEntries {
    live: BTreeMap<PathBuf, Inode>,
    durable: BTreeMap<PathBuf, Inode>,
    unsynced: Vec<EntryChange>,
}

impl DirEntries {
    pub(crate) fn get(&self, path: &Path) -> Option<Inode> {
        if path.parent().is_none() {
            return Some(Inode::Dir); // The root always exists.
        }
        self.live.get(path).copied()
    }

    pub(crate) fn add(&mut self, path: &Path, inode: Inode) {
        self.change(EntryChange::Add(path.into(), inode));
    }

    pub(crate) fn remove(&mut self, path: &Path) {
        self.change(EntryChange::Remove(path.into()));
    }

    pub(crate) fn rename(&mut self, from: &Path, to: &Path) {
        self.change(EntryChange::Rename(from.into(), to.into()));
    }

    fn change(&mut self, change: EntryChange) {
        apply(&mut self.live, &change);
        self.unsynced.push(change);
    }

    /// Returns the sorted names of a directory's direct children.
    pub(crate) fn list(&self, dir: &Path) -> Vec<String> {
        let children = self.live.keys().filter(|it| it.parent() == Some(dir));
        children.filter_map(|it| Some(it.file_name()?.to_string_lossy().into_owned())).collect()
    }

    pub(crate) fn sync(&mut self, dir: &Path) {
        for change in std::mem::take(&mut self.unsynced) {
            if change.dir() == Some(dir) {
                apply(&mut self.durable, &change);
            } else {
                self.unsynced.push(change);
            }
        }
    }

    pub(crate) fn crash(&mut self, rng: &SimRng) {
        let n_kept = rng.below(self.unsynced.len() as u64 + 1) as usize;
        for change in self.unsynced.drain(..).take(n_kept) {
            apply(&mut self.durable, &change);
        }
        let entries = std::mem::take(&mut self.durable);
        // A directory sorts before its contents, so entries whose parent was lost are dropped too.
        for (path, inode) in entries {
            let parent = path.parent();
            let has_parent = parent.is_none_or(|it| {
                it.parent().is_none() || self.durable.get(it) == Some(&Inode::Dir)
            });
            if has_parent {
                self.durable.insert(path, inode);
            }
        }
        self.live = self.durable.clone();
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = FileId> {
        let file = |inode: &Inode| match inode {
            Inode::File(id) => Some(*id),
            Inode::Dir => None,
        };
        self.live.values().filter_map(file)
    }
}

fn apply(entries: &mut BTreeMap<PathBuf, Inode>, change: &EntryChange) {
    match change {
        EntryChange::Add(path, inode) => {
            entries.insert(path.clone(), *inode);
        }
        EntryChange::Remove(path) => entries.retain(|it, _| !it.starts_with(path)),
        EntryChange::Rename(from, to) => {
            let moved: Vec<_> = entries.keys().filter(|it| it.starts_with(from)).cloned().collect();
            entries.retain(|it, _| moved.is_empty() || !it.starts_with(to) || moved.contains(it));
            for path in moved {
                let inode = entries.remove(&path).expect("the path was just listed");
                let rest = path.strip_prefix(from).expect("it was listed by this prefix");
                let target = if rest.as_os_str().is_empty() { to.clone() } else { to.join(rest) };
                entries.insert(target, inode);
            }
        }
    }
}
