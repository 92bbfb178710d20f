//! A pass over a live volume: compares each entry with the index, and says how the copy must change.
//!
//! A container can change the volume meanwhile. So what is read of an entry all comes from one handle, and a stamp is
//! read before what it vouches for.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kactor_protocol::Timestamp;
use kactor_runtime::env::durable;
use kactor_runtime::env::tree::handles::{open_entry, path_of, sorted_names};
use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;

use super::blocks::{BLOCK_BYTES, BlockHash, BlockReader, CHUNK_BYTES, Chunk, ZEROS};
use super::change::Change;
use super::index::{Entries, IndexSize, Known, Seen, Shape, Stamp, follow_renames};
use super::inventory::IndexBuilder;
use super::{ENTRY_COST, MirrorPart, MirrorSource, PART_BYTES, STEP_BYTES};
use crate::capture::{Nanos, is_on_disk, is_settled};
use crate::transfer::reader::{XATTR_BYTES_MAX, read_attributes};
use crate::transfer::record::{Attributes, invalid, put_number};

/// For more files that could settle, the whole file system is synced, which other volumes feel too.
const FILE_SYNCS_MAX: u32 = 64;
/// Two names and their lengths, without the directory's path.
const RENAME_BYTES_MAX: usize = 530;

pub(super) struct TreeSource {
    dir: PathBuf,
    builder: IndexBuilder,
    /// `None` until the inventory is complete, and during a pass.
    root: Option<Known>,
    pass: Option<Pass>,
    blocks: BlockReader,
    synced_at: Option<Nanos>,
    needs_sync: bool,
}

struct Pass {
    now: Nanos,
    n_syncs_left: u32,
    /// Whether syncing would have let a file settle.
    needs_sync: bool,
    synced_at: Option<Nanos>,
    levels: Vec<Level>,
    file: Option<OpenFile>,
    /// By inode, the first name of each file that has several.
    links: BTreeMap<u64, FirstName>,
    size: IndexSize,
    buffer: Vec<u8>,
    out: Vec<u8>,
    /// The output of the earlier steps.
    n_sent: usize,
}

struct FirstName {
    path: Box<[u8]>,
    is_new: bool,
}

struct Place {
    name: OsString,
    path: Vec<u8>,
}

struct Level {
    dir: File,
    place: Place,
    seen: Seen,
    attributes: Attributes,
    /// The pass's output before the directory, unless its attributes have changed. Replacing an entry in the copy
    /// changes the directory's time there, also if that stays the same in the volume.
    quiet_until: Option<usize>,
    /// The next one last.
    names: Vec<OsString>,
    old: Entries,
    new: Entries,
}

struct OpenFile {
    file: File,
    place: Place,
    seen: Seen,
    attributes: Attributes,
    has_changed: bool,
    offset: u64,
    size: u64,
    old: VecDeque<Chunk>,
    new: Vec<Chunk>,
}

impl Place {
    fn child(&self, name: OsString) -> Self {
        let separator: &[u8] = if self.path.is_empty() { b"" } else { b"/" };
        Self { path: [&self.path, separator, name.as_bytes()].concat(), name }
    }
}

fn is_unchanged(old: Option<Seen>, new: Seen) -> bool {
    old.is_some_and(|it| (it.stamp, it.attributes) == (new.stamp, new.attributes))
}

/// Only an administrator can put a symlink in the volume's place.
fn open_root(dir: &Path) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(File::from(rustix::fs::open(dir, flags, Mode::empty())?))
}

fn open_content(handle: &File) -> io::Result<File> {
    // Without `NONBLOCK`, a container's lease on the file would stall this thread.
    let (path, flags) = (path_of(handle), OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC);
    Ok(File::from(match rustix::fs::open(&path, flags | OFlags::NOATIME, Mode::empty()) {
        Err(Errno::PERM) => rustix::fs::open(&path, flags, Mode::empty())?,
        opened => opened?,
    }))
}

impl TreeSource {
    pub fn new(dir: &Path, key: [u8; 16]) -> Self {
        Self {
            dir: dir.to_owned(),
            builder: IndexBuilder::default(),
            root: None,
            pass: None,
            blocks: BlockReader::new(key),
            synced_at: None,
            needs_sync: true,
        }
    }
}

impl MirrorSource for TreeSource {
    fn learn(&mut self, part: &[u8]) -> io::Result<()> {
        if let Some(entries) = self.builder.add(part)? {
            self.root = Some(Known::unseen(Shape::Directory(entries)));
        }
        Ok(())
    }

    fn begin_pass(&mut self, now: Timestamp, is_frozen: bool) -> io::Result<()> {
        let root = self.root.take().ok_or_else(|| invalid("the inventory is cut off"))?;
        let (now, may_sync) = (Nanos::from(now.0) * 1_000_000, !is_frozen && is_on_disk(&self.dir));
        if may_sync && std::mem::take(&mut self.needs_sync) {
            durable::sync_file_system(&self.dir)?;
            self.synced_at = Some(now);
        }
        let mut pass = Pass {
            now,
            n_syncs_left: if may_sync { FILE_SYNCS_MAX } else { 0 },
            needs_sync: self.needs_sync,
            synced_at: self.synced_at,
            levels: Vec::new(),
            file: None,
            links: BTreeMap::new(),
            size: IndexSize::default(),
            buffer: vec![0; XATTR_BYTES_MAX],
            out: Vec::new(),
            n_sent: 0,
        };
        let place = Place { name: OsString::new(), path: Vec::new() };
        pass.read_entry(open_root(&self.dir)?, place, Some(root), &mut self.blocks)?;
        self.pass = Some(pass);
        Ok(())
    }

    fn step(&mut self) -> io::Result<MirrorPart> {
        let mut pass = self.pass.take().expect("a pass has begun");
        let mut work = 0;
        while self.root.is_none() && work < STEP_BYTES && pass.out.len() < PART_BYTES {
            if pass.file.is_some() {
                work += pass.read_chunk(&mut self.blocks)?;
            } else {
                self.root = pass.advance(&mut self.blocks)?;
                work += ENTRY_COST;
            }
            pass.size.check(pass.levels.len().saturating_sub(1))?;
        }
        pass.n_sent += pass.out.len();
        let part = MirrorPart { data: std::mem::take(&mut pass.out), is_last: self.root.is_some() };
        if part.is_last {
            self.needs_sync = pass.needs_sync;
            self.blocks.release();
        } else {
            self.pass = Some(pass);
        }
        Ok(part)
    }

    fn is_current(&mut self) -> io::Result<bool> {
        self.root.as_ref().map_or(Ok(false), |it| it.is_current(&open_root(&self.dir)?))
    }
}

impl Pass {
    fn level(&mut self) -> &mut Level {
        self.levels.last_mut().expect("the root is left last")
    }

    /// Takes the next entry of the current directory, or leaves it. Returns the root at the end.
    fn advance(&mut self, blocks: &mut BlockReader) -> io::Result<Option<Known>> {
        let level = self.levels.last_mut().expect("the root is left last");
        let next = level.names.last();
        if let Some(gone) =
            level.old.first_entry().filter(|it| next.is_none_or(|next| it.key() < next))
        {
            Change::Remove.encode(&level.place.child(gone.remove_entry().0).path, &mut self.out);
            return Ok(None);
        }
        let Some(name) = level.names.pop() else { return Ok(self.leave()) };
        let (mut old, place) = (level.old.remove(&name), level.place.child(name));
        let is_quiet = |it: &mut Known| {
            let seen = it.seen.filter(|it| it.is_settled && !it.stamp.is_linked);
            matches!(it.shape, Shape::File(_) | Shape::Other)
                && seen
                    .is_some_and(|it| Stamp::read(&level.dir, &place.name).ok() == Some(it.stamp))
        };
        self.size.n_entries += 1;
        if let Some(known) = old.take_if(is_quiet) {
            self.keep(place.name, known);
            return Ok(None);
        }
        let path = OsStr::from_bytes(&place.path).to_owned();
        let result = match open_entry(&level.dir, &place.name) {
            Ok(handle) => self.read_entry(handle, place, old, blocks),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                old.inspect(|_| Change::Remove.encode(&place.path, &mut self.out));
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                Err(io::Error::other("it is a mount point, which cannot be copied"))
            }
            Err(error) => Err(error),
        };
        result.map(|()| None).map_err(|it| io::Error::new(it.kind(), format!("{path:?}: {it}")))
    }

    fn keep(&mut self, name: OsString, known: Known) {
        if let Shape::File(chunks) = &known.shape {
            self.size.n_chunks += chunks.len() as u64;
        }
        self.level().new.insert(name, known);
    }

    fn leave(&mut self) -> Option<Known> {
        let Level { place, seen, attributes, quiet_until, new, .. } =
            self.levels.pop().expect("a level is open");
        if quiet_until != Some(self.n_sent + self.out.len()) {
            Change::FinishDirectory(attributes).encode(&place.path, &mut self.out);
        }
        let known = Known { seen: Some(seen), shape: Shape::Directory(new) };
        if self.levels.is_empty() {
            return Some(known);
        }
        self.keep(place.name, known);
        None
    }

    fn read_entry(
        &mut self,
        handle: File,
        place: Place,
        old: Option<Known>,
        blocks: &mut BlockReader,
    ) -> io::Result<()> {
        let (stamp, stat) = (Stamp::read(&handle, OsStr::new(""))?, handle.metadata()?);
        let attributes = read_attributes(&handle, &stat, &mut self.buffer)?;
        let target = match stamp.kind() {
            FileType::Symlink => nix::fcntl::readlinkat(&handle, "")?,
            _ => OsString::new(),
        };
        let mut encoded = target.as_bytes().to_vec();
        attributes.encode(&mut encoded);
        put_number(&mut encoded, stat.rdev());
        // Only a regular file has pages that a sync must make clean.
        let synced_at = if stat.is_file() { self.synced_at } else { Some(self.now) };
        let is_settled = is_settled(stamp.changed_at(), synced_at, self.now);
        let seen = Seen { stamp, attributes: blocks.fingerprinter.of(&encoded), is_settled };
        let (before, shape) = old.map_or((None, None), |it| (it.seen, Some(it.shape)));
        if stat.is_dir() {
            let mut old = match shape {
                Some(Shape::Directory(entries)) => entries,
                other => {
                    other.inspect(|_| Change::Remove.encode(&place.path, &mut self.out));
                    Change::Directory.encode(&place.path, &mut self.out);
                    Entries::new()
                }
            };
            let quiet_until = is_unchanged(before, seen).then_some(self.n_sent + self.out.len());
            let (names, new) = (sorted_names(&handle)?, Entries::new());
            // They all go into one part.
            let n_max = PART_BYTES / (place.path.len() + RENAME_BYTES_MAX);
            for (old_name, name) in follow_renames(&handle, &names, &mut old, n_max) {
                Change::Rename { old_name: old_name.as_bytes() }
                    .encode(&place.child(name).path, &mut self.out);
            }
            self.levels.push(Level {
                dir: handle,
                place,
                seen,
                attributes,
                quiet_until,
                names,
                old,
                new,
            });
            return Ok(());
        }
        if let Some(FirstName { path, is_new }) =
            self.links.get(&stamp.inode).filter(|_| stamp.is_linked)
        {
            let is_same_file = before.is_some_and(|it| it.stamp.inode == stamp.inode);
            if *is_new
                || !is_same_file
                || !matches!(&shape, Some(Shape::HardLink(it)) if it == path)
            {
                Change::Remove.encode(&place.path, &mut self.out);
                Change::HardLink { target: path }.encode(&place.path, &mut self.out);
            }
            self.keep(place.name, Known { seen: Some(seen), shape: Shape::HardLink(path.clone()) });
            return Ok(());
        }
        // In the copy, other names may still lead to the old file.
        let is_shared =
            before.is_some_and(|it| it.stamp.is_linked && it.stamp.inode != stamp.inode);
        let is_kept = match &shape {
            Some(Shape::File(_)) => stat.is_file() && !is_shared,
            Some(Shape::Other) => !stat.is_file() && is_unchanged(before, seen),
            _ => false,
        };
        if !is_kept && (shape.is_some() || !stat.is_file()) {
            Change::Remove.encode(&place.path, &mut self.out);
        }
        if stamp.is_linked {
            self.links.insert(
                stamp.inode,
                FirstName { path: place.path.clone().into(), is_new: !is_kept },
            );
        }
        let old = match shape {
            _ if !stat.is_file() => {
                if !is_kept {
                    let (device, target) = (stat.rdev(), target.as_bytes());
                    Change::Special { attributes, device, target }
                        .encode(&place.path, &mut self.out);
                }
                self.keep(place.name, Known { seen: Some(seen), shape: Shape::Other });
                return Ok(());
            }
            Some(shape)
                if is_kept && before.is_some_and(|it| it.is_settled && it.stamp == stamp) =>
            {
                self.keep(place.name, Known { seen: before, shape });
                return Ok(());
            }
            Some(Shape::File(chunks)) if is_kept => chunks.into(),
            _ => VecDeque::new(),
        };
        let file = open_content(&handle)?;
        let seen = Seen { is_settled: seen.is_settled || self.settle(&file, stamp)?, ..seen };
        let (has_changed, size, new) =
            (!is_kept || !is_unchanged(before, seen), stamp.size, Vec::new());
        self.file = Some(OpenFile {
            file,
            place,
            seen,
            attributes,
            has_changed,
            offset: 0,
            size,
            old,
            new,
        });
        Ok(())
    }

    /// Syncs a file that has been quiet for long enough, and returns whether it has.
    fn settle(&mut self, file: &File, stamp: Stamp) -> io::Result<bool> {
        if !is_settled(stamp.changed_at(), Some(self.now), self.now) || self.n_syncs_left == 0 {
            return Ok(false);
        }
        self.n_syncs_left -= 1;
        self.needs_sync |= self.n_syncs_left == 0;
        file.sync_data().map(|()| true)
    }

    /// Returns how much it has read.
    fn read_chunk(&mut self, blocks: &mut BlockReader) -> io::Result<usize> {
        let (file, out) = (self.file.as_mut().expect("a file is open"), &mut self.out);
        let (next, n_before) = (blocks.next(&file.file, file.offset, &mut file.size)?, out.len());
        let hole_end = next.as_ref().map_or(file.size, |(chunk, _)| chunk.offset);
        let n_gone = file.old.partition_point(|it| it.offset < hole_end);
        let mut gone = file.old.drain(..n_gone);
        if let Some(first) = gone.find(|it| it.blocks.iter().any(|it| *it != ZEROS)) {
            Change::Hole { offset: first.offset, len: hole_end - first.offset }
                .encode(&file.place.path, out);
        }
        drop(gone);
        let Some((chunk, data)) = next else {
            file.has_changed |= out.len() > n_before;
            self.finish_file();
            return Ok(ENTRY_COST);
        };
        let old = file
            .old
            .front()
            .filter(|it| it.offset == chunk.offset)
            .map_or(&[][..], |it| &it.blocks);
        encode_differences(old, &chunk, data, &file.place.path, out);
        file.old.drain(..file.old.partition_point(|it| it.offset <= chunk.offset));
        file.has_changed |= out.len() > n_before;
        file.offset = chunk.offset + CHUNK_BYTES as u64;
        file.new.push(chunk);
        // One huge file must not be noticed only at its end.
        IndexSize { n_chunks: self.size.n_chunks + file.new.len() as u64, ..self.size }.check(0)?;
        Ok(data.len())
    }

    fn finish_file(&mut self) {
        let OpenFile { place, mut seen, attributes, has_changed, size, mut new, .. } =
            self.file.take().expect("a file is open");
        if has_changed || size != seen.stamp.size {
            Change::FinishFile { attributes, size }.encode(&place.path, &mut self.out);
        }
        seen.stamp.size = size; // The index describes the copy, which is shorter after a truncation.
        new.shrink_to_fit();
        self.keep(place.name, Known { seen: Some(seen), shape: Shape::File(new) });
    }
}

/// Adjacent blocks become one change.
fn encode_differences(
    old: &[BlockHash],
    chunk: &Chunk,
    data: &[u8],
    path: &[u8],
    out: &mut Vec<u8>,
) {
    #[derive(Clone, Copy, PartialEq)]
    enum Block {
        Same,
        Zeros,
        Data,
    }
    let compare = |(index, new): (usize, &BlockHash)| match new {
        _ if old.get(index).unwrap_or(&ZEROS) == new => Block::Same,
        &ZEROS => Block::Zeros,
        _ => Block::Data,
    };
    let (blocks, mut start) = (Vec::from_iter(chunk.blocks.iter().enumerate().map(compare)), 0);
    for run in blocks.chunk_by(|a, b| a == b) {
        let (offset, end) =
            (chunk.offset + start as u64, data.len().min(start + run.len() * BLOCK_BYTES));
        match run[0] {
            Block::Same => {}
            Block::Zeros => Change::Hole { offset, len: (end - start) as u64 }.encode(path, out),
            Block::Data => Change::Data { offset, bytes: &data[start..end] }.encode(path, out),
        }
        start = end;
    }
}
