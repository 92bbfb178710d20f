//! A pure model of a file system: which recorded operations are durable at each point, and which files result if some
//! of the others are lost.
//!
//! It promises only what POSIX does. `fsync` covers the data and attributes of one file, or the entries of one
//! directory, and never the name of the synced file itself. `fdatasync` omits the attributes. `sync_file_range` covers
//! nothing, and `syncfs` covers everything. A rename is atomic, and the changes to one name keep their order.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::PathBuf;

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

pub type Inode = u64;

/// A name in a directory.
pub type EntryName = (Inode, OsString);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attributes {
    /// The file type and the permissions, as in `st_mode`.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

pub enum Operation {
    /// Allocates an inode, which has no name yet. `content` is the target of a symlink, or the data of a file that
    /// existed before the record began.
    Allocate {
        inode: Inode,
        attributes: Attributes,
        content: Vec<u8>,
    },
    /// Atomically points names at inodes, or removes them. A rename changes two names.
    SetEntries(Vec<(EntryName, Option<Inode>)>),
    Write {
        inode: Inode,
        offset: usize,
        data: Vec<u8>,
    },
    Resize {
        inode: Inode,
        length: usize,
    },
    SetAttributes(Inode, Attributes),
    Fsync(Inode),
    Fdatasync(Inode),
    SyncFileRange(Inode),
    Syncfs,
}

impl Operation {
    pub fn changes_files(&self) -> bool {
        matches!(
            self,
            Self::SetEntries(_)
                | Self::Write { .. }
                | Self::Resize { .. }
                | Self::SetAttributes(..)
        )
    }
}

/// What a power cut does to an unsynced operation. Only writes can be partly lost; for other operations, every fate
/// means that they are lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fate {
    Lost,
    /// The file has grown, but the data was not written.
    LengthOnly,
    /// Existing bytes were overwritten, but the file has not grown.
    OverwriteOnly,
    /// The file has grown, and sector `n` of the file was written if bit `n % 64` is set.
    Torn(u64),
}

/// The fates of operations, by their index in the record. All other operations have reached the disk.
pub type Losses = BTreeMap<usize, Fate>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileState {
    pub attributes: Attributes,
    pub content: Vec<u8>,
}

/// All files below the root directory, by relative path.
pub type FileTree = BTreeMap<PathBuf, FileState>;

pub struct Step {
    pub operation: Operation,
    /// What the operation is, such as `write`, and the path that it concerned at the time.
    pub verb: &'static str,
    pub path: PathBuf,
    /// The first crash point at which it cannot be lost.
    durable_from: usize,
    /// The previous changes to the same names, without which it cannot reach the disk.
    predecessors: Vec<usize>,
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} /{}", self.verb, self.path.display())?;
        match &self.operation {
            Operation::Write { offset, data, .. } => {
                write!(f, ", {} bytes at {offset}", data.len())
            }
            Operation::Resize { length, .. } => write!(f, " to {length} bytes"),
            _ => Ok(()),
        }
    }
}

/// The operations on one file system, in order. Crash point `n` is the moment after the first `n` of them.
pub struct Record {
    root: Inode,
    steps: Vec<Step>,
    /// The latest name of each allocated inode.
    names: BTreeMap<Inode, Option<EntryName>>,
    last_changes: BTreeMap<EntryName, usize>,
    /// The steps that wait for a sync of each inode.
    pending: BTreeMap<Inode, Vec<usize>>,
}

impl Record {
    pub fn new(root: Inode) -> Self {
        let names = BTreeMap::from([(root, None)]);
        let (last_changes, pending) = Default::default();
        Self { root, steps: Vec::new(), names, last_changes, pending }
    }

    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    pub fn is_allocated(&self, inode: Inode) -> bool {
        self.names.contains_key(&inode)
    }

    fn path(&self, inode: Inode) -> PathBuf {
        match self.names.get(&inode) {
            Some(Some((parent, name))) => self.path(*parent).join(name),
            _ => PathBuf::new(),
        }
    }

    pub fn push(&mut self, operation: Operation) {
        let index = self.steps.len();
        let (verb, path) = self.describe(&operation);
        let (mut predecessors, mut synced) = (Vec::new(), Vec::new());
        match &operation {
            Operation::Allocate { inode, .. } => drop(self.names.insert(*inode, None)),
            Operation::SetEntries(entries) => {
                for (name, target) in entries {
                    predecessors.extend(self.last_changes.insert(name.clone(), index));
                    self.pending.entry(name.0).or_default().push(index);
                    self.names.extend(target.map(|it| (it, Some(name.clone()))));
                }
            }
            Operation::Write { inode, .. }
            | Operation::Resize { inode, .. }
            | Operation::SetAttributes(inode, _) => {
                self.pending.entry(*inode).or_default().push(index);
            }
            Operation::Fsync(inode) => synced = self.pending.remove(inode).unwrap_or_default(),
            Operation::Fdatasync(inode) => {
                let pending = self.pending.entry(*inode).or_default();
                let is_needed_to_read = |it: &mut usize| {
                    !matches!(self.steps[*it].operation, Operation::SetAttributes(..))
                };
                synced.extend(pending.extract_if(.., is_needed_to_read));
            }
            Operation::SyncFileRange(_) => {}
            Operation::Syncfs => {
                synced.extend(std::mem::take(&mut self.pending).into_values().flatten());
            }
        }
        let durable_from = if operation.changes_files() { usize::MAX } else { 0 };
        self.steps.push(Step { operation, verb, path, durable_from, predecessors });
        while let Some(covered) = synced.pop() {
            let step = &mut self.steps[covered];
            if step.durable_from == usize::MAX {
                step.durable_from = index + 1;
                synced.extend(&step.predecessors);
            }
        }
    }

    fn describe(&self, operation: &Operation) -> (&'static str, PathBuf) {
        match operation {
            Operation::Allocate { .. } => ("allocate an inode in", PathBuf::new()),
            Operation::SetEntries(entries) => {
                let ((directory, name), target) = entries.last().unwrap();
                let verb = match (entries.len(), target) {
                    (1, Some(_)) => "create",
                    (1, None) => "remove",
                    _ => "rename to",
                };
                (verb, self.path(*directory).join(name))
            }
            Operation::Write { inode, .. } => ("write", self.path(*inode)),
            Operation::Resize { inode, .. } => ("resize", self.path(*inode)),
            Operation::SetAttributes(inode, _) => ("set the mode or owner of", self.path(*inode)),
            Operation::Fsync(inode) => ("fsync", self.path(*inode)),
            Operation::Fdatasync(inode) => ("fdatasync", self.path(*inode)),
            Operation::SyncFileRange(inode) => ("sync_file_range", self.path(*inode)),
            Operation::Syncfs => ("syncfs", PathBuf::new()),
        }
    }

    /// Returns the steps that a power cut at `point` can lose.
    pub fn unsynced(&self, point: usize) -> Vec<usize> {
        (0..point).filter(|it| self.steps[*it].durable_from > point).collect()
    }

    /// Removes the losses that no file system allows: those of a change to a name that a surviving change builds on.
    pub fn keep_predecessors(&self, point: usize, losses: &mut Losses) {
        for (index, step) in self.steps[..point].iter().enumerate().rev() {
            if !losses.contains_key(&index) {
                for predecessor in &step.predecessors {
                    losses.remove(predecessor);
                }
            }
        }
    }

    /// Returns the files after a power cut at `point`.
    pub fn replay(&self, point: usize, losses: &Losses) -> FileTree {
        let paths = self.reachable_paths(point, losses);
        let reachable: BTreeSet<Inode> = paths.values().copied().collect();
        let mut files = BTreeMap::new();
        for (index, step) in self.steps[..point].iter().enumerate() {
            match (&step.operation, losses.get(&index)) {
                (Operation::Allocate { inode, attributes, content }, _)
                    if reachable.contains(inode) =>
                {
                    let file = FileState { attributes: *attributes, content: content.clone() };
                    files.insert(*inode, file);
                }
                (Operation::Write { inode, offset, data }, fate) => {
                    if let Some(file) = files.get_mut(inode) {
                        write(&mut file.content, *offset, data, fate.copied());
                    }
                }
                (Operation::Resize { inode, length }, None) => {
                    if let Some(file) = files.get_mut(inode) {
                        file.content.truncate(*length);
                        grow(&mut file.content, *length);
                    }
                }
                (Operation::SetAttributes(inode, attributes), None) => {
                    files.entry(*inode).and_modify(|it| it.attributes = *attributes);
                }
                _ => {}
            }
        }
        paths.into_iter().map(|(path, inode)| (path, files[&inode].clone())).collect()
    }

    fn reachable_paths(&self, point: usize, losses: &Losses) -> BTreeMap<PathBuf, Inode> {
        let mut directories: BTreeMap<Inode, BTreeMap<&OsString, Inode>> = BTreeMap::new();
        for (index, step) in self.steps[..point].iter().enumerate() {
            let Operation::SetEntries(entries) = &step.operation else { continue };
            if losses.contains_key(&index) {
                continue;
            }
            for ((directory, name), target) in entries {
                let directory = directories.entry(*directory).or_default();
                match target {
                    Some(inode) => directory.insert(name, *inode),
                    None => directory.remove(name),
                };
            }
        }
        let (mut paths, mut queue) = (BTreeMap::new(), vec![(PathBuf::new(), self.root)]);
        while let Some((parent, directory)) = queue.pop() {
            for (name, inode) in directories.remove(&directory).unwrap_or_default() {
                paths.insert(parent.join(name), inode);
                queue.push((parent.join(name), inode));
            }
        }
        paths
    }
}

fn grow(content: &mut Vec<u8>, length: usize) {
    // In an unoptimized build, this is much faster than `resize`.
    content.extend_from_slice(&vec![0; length.saturating_sub(content.len())]);
}

fn write(content: &mut Vec<u8>, offset: usize, data: &[u8], fate: Option<Fate>) {
    let end = offset + data.len();
    if !matches!(fate, Some(Fate::Lost | Fate::OverwriteOnly)) {
        grow(content, end);
    }
    let mut copy = |from: usize, to: usize| {
        let (from, to) = (from.max(offset), to.min(end).min(content.len()));
        if from < to {
            content[from..to].copy_from_slice(&data[from - offset..to - offset]);
        }
    };
    match fate {
        None | Some(Fate::OverwriteOnly) => copy(offset, end),
        Some(Fate::Lost | Fate::LengthOnly) => {}
        Some(Fate::Torn(mask)) => (offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES))
            .filter(|it| (mask >> (it % 64)) & 1 == 1)
            .for_each(|it| copy(it * SECTOR_BYTES, (it + 1) * SECTOR_BYTES)),
    }
}

pub mod tests {
    use super::*;

    /// Builds a record from statements such as `create d/a; write d/a 0 text; fsync d; rename d/a b`.
    pub fn record(script: &str) -> Record {
        let mut record = Record::new(0);
        let mut inodes = BTreeMap::from([(".", 0)]);
        let attributes = |mode| Attributes { mode, uid: 0, gid: 0 };
        for (statement, new_inode) in script.split("; ").zip(1..) {
            let entry = |path: &str| {
                let (directory, name) = path.rsplit_once('/').unwrap_or((".", path));
                (inodes[directory], OsString::from(name))
            };
            let operation = match statement.split(' ').collect::<Vec<_>>()[..] {
                ["create", path] => {
                    let (name, attributes) = (entry(path), attributes(0));
                    inodes.insert(path, new_inode);
                    record.push(Operation::Allocate {
                        inode: new_inode,
                        attributes,
                        content: vec![],
                    });
                    Operation::SetEntries(vec![(name, Some(new_inode))])
                }
                ["rename", from, to] => {
                    let entries = vec![(entry(from), None), (entry(to), Some(inodes[from]))];
                    inodes.insert(to, inodes[from]);
                    Operation::SetEntries(entries)
                }
                ["remove", path] => Operation::SetEntries(vec![(entry(path), None)]),
                ["write", path, offset, text] => Operation::Write {
                    inode: inodes[path],
                    offset: offset.parse().unwrap(),
                    data: text.into(),
                },
                ["resize", path, length] => {
                    Operation::Resize { inode: inodes[path], length: length.parse().unwrap() }
                }
                ["chmod", path] => Operation::SetAttributes(inodes[path], attributes(1)),
                ["fsync", path] => Operation::Fsync(inodes[path]),
                ["fdatasync", path] => Operation::Fdatasync(inodes[path]),
                ["sync_file_range", path] => Operation::SyncFileRange(inodes[path]),
                ["syncfs"] => Operation::Syncfs,
                _ => panic!("invalid statement {statement:?}"),
            };
            record.push(operation);
        }
        record
    }

    /// Prints each file as `PATH=CONTENT`, with `_` for a zero byte and `*` after a path whose mode was changed.
    pub fn summary(tree: &FileTree) -> String {
        let files = tree.iter().map(|(path, file)| {
            let mark = if file.attributes.mode == 0 { "" } else { "*" };
            let content = String::from_utf8_lossy(&file.content).replace('\0', "_");
            format!("{}{mark}={content}", path.display())
        });
        files.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_synced_operations_are_sure_to_survive() {
        for (script, expected) in [
            ("create a; write a 0 x", ""),
            ("create a; write a 0 x; fsync a", ""),
            ("create a; write a 0 x; fsync .", "a="),
            ("create a; write a 0 x; fsync a; fsync .", "a=x"),
            ("create a; fsync .; write a 0 x; fsync a; write a 1 y", "a=x"),
            ("create a; fsync .; write a 0 x; sync_file_range a", "a="),
            ("create a; fsync .; resize a 2; chmod a; fdatasync a", "a=__"),
            ("create a; fsync .; chmod a; fdatasync a; fsync a", "a*="),
            ("create d; create d/a; fsync d", ""),
            ("create d; create d/a; fsync .", "d="),
            ("create d; create d/a; write d/a 0 x; chmod d; syncfs", "d*= d/a=x"),
            ("create a; write a 0 x; syncfs; remove a", "a=x"),
            ("create a; write a 0 x; syncfs; resize a 0; fsync a", "a="),
            ("create a; write a 0 x; syncfs; create t; write t 0 y; rename t a; fsync .", "a="),
            ("create a; write a 0 x; syncfs; create t; write t 0 y; fsync t; rename t a", "a=x"),
            ("create d; create a; syncfs; rename a d/b; fsync d", "d= d/b="),
            // The sync of `d` covers the second rename, which builds on the first.
            ("create d; create a; syncfs; rename a b; rename b d/c; fsync d", "d= d/c="),
        ] {
            let record = record(script);
            let point = record.steps().len();
            let losses = record.unsynced(point).into_iter().map(|it| (it, Fate::Lost)).collect();
            assert_eq!(summary(&record.replay(point, &losses)), expected, "{script}");
        }
    }

    #[test]
    fn a_sync_protects_only_later_crash_points() {
        let record = record("create a; write a 0 x; fsync a");
        assert_eq!([2, 3, 4].map(|it| record.unsynced(it)), [vec![1], vec![1, 2], vec![1]]);
    }

    #[test]
    fn writes_can_be_partly_lost() {
        // The write covers the last two bytes of the first sector and the first two of the second.
        let record = record("create a; write a 508 ooo; syncfs; write a 510 wxyz");
        for (fate, expected) in [
            (Fate::Lost, "ooo"),
            (Fate::LengthOnly, "ooo___"),
            (Fate::OverwriteOnly, "oow"),
            (Fate::Torn(0b01), "oowx__"),
            (Fate::Torn(0b10), "ooo_yz"),
            (Fate::Torn(0b11), "oowxyz"),
        ] {
            let files = summary(&record.replay(5, &Losses::from([(4, fate)])));
            assert_eq!(files, format!("a={}{expected}", "_".repeat(508)), "{fate:?}");
        }
    }

    #[test]
    fn changes_to_one_name_keep_their_order() {
        let record = record("create a; syncfs; rename a b; rename b c; create d");
        for (lost, expected) in
            [(vec![3], "c= d="), (vec![4], "b= d="), (vec![3, 4], "a= d="), (vec![3, 4, 6], "a=")]
        {
            let mut losses = lost.iter().map(|it| (*it, Fate::Lost)).collect();
            record.keep_predecessors(7, &mut losses);
            assert_eq!(summary(&record.replay(7, &losses)), expected, "{lost:?}");
        }
    }
}
