//! Turns a volume into records, depth first and sorted by name, so that equal trees give equal records.
//!
//! Only the current directory is open, so a tree can have any depth.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use kactor_runtime::env::tree::handles::{open_entry, path_of, sorted_names};
use rustix::fs::{Advice, Mode, OFlags, SeekFrom};
use rustix::io::Errno;

use super::digest::{BLOCK_BYTES, TreeDigest};
use super::record::{Attributes, FileEntry, Record};

const DATA_BYTES_MAX: u64 = 1 << 20;
/// Linux's limit for one value, and for the list of names.
pub(super) const XATTR_BYTES_MAX: usize = 1 << 16;
const XATTRS_BYTES_MAX: usize = 1 << 20;
/// Bounds the memory for hard links, and for the names in unfinished directories.
const REMEMBERED_MAX: usize = 4_000_000;
/// A host's own labels, and what a file system adds by itself.
const HOST_XATTRS: [&[u8]; 3] = [b"security.selinux", b"trusted.SGI_ACL_", b"btrfs."];
const OPEN_DIRECTORY: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadMode {
    /// Without content and extended attributes.
    Inodes,
    Content,
    /// Content, from the disk rather than from the page cache.
    Uncached,
}

/// Device and inode number.
type FileId = (u64, u64);

struct Level {
    id: FileId,
    /// The names that are still to be visited, the last one first.
    names: Vec<OsString>,
}

struct OpenFile {
    file: File,
    offset: u64,
    size: u64,
    allocated_bytes: u64,
}

pub(super) struct TreeReader {
    mode: ReadMode,
    dir: File,
    levels: Vec<Level>,
    n_pending_names: usize,
    open_file: Option<OpenFile>,
    n_files: u64,
    link_ids: BTreeMap<FileId, u64>,
    buffer: Vec<u8>,
    /// The content of the files so far, without holes.
    pub allocated_bytes: u64,
    /// Covers the identity, size and change time of every inode so far.
    pub inodes: TreeDigest,
}

fn id_of(stat: &Metadata) -> FileId {
    (stat.dev(), stat.ino())
}

fn changed() -> io::Error {
    io::Error::other("the volume changed while it was read; stop the pods that write to it")
}

fn too_many() -> io::Error {
    io::Error::other(format!("more than {REMEMBERED_MAX} hard links or entries of a directory"))
}

impl TreeReader {
    /// `root` itself may be a symlink, because only an administrator can put one there.
    pub fn open(root: &Path, mode: ReadMode) -> io::Result<Self> {
        let dir = File::from(rustix::fs::open(root, OPEN_DIRECTORY, Mode::empty())?);
        let mut reader = Self {
            mode,
            dir: dir.try_clone()?,
            levels: Vec::new(),
            n_pending_names: 0,
            open_file: None,
            n_files: 0,
            link_ids: BTreeMap::new(),
            buffer: vec![0; XATTR_BYTES_MAX],
            allocated_bytes: 0,
            inodes: TreeDigest::default(),
        };
        let stat = reader.stat(&dir)?;
        reader.enter(dir, &stat)?;
        Ok(reader)
    }

    /// The regular file whose content comes next.
    pub fn open_file(&self) -> Option<&File> {
        self.open_file.as_ref().map(|it| &it.file)
    }

    /// Skips the content of that file, and returns its amount.
    pub fn skip_content(&mut self) -> u64 {
        self.open_file.take().map_or(0, |it| it.allocated_bytes)
    }

    pub fn next_record(&mut self) -> io::Result<Option<Record>> {
        if let Some(file) = &mut self.open_file
            && let Some(record) = file.next_data()?
        {
            return Ok(Some(record));
        }
        self.open_file = None;
        loop {
            let Some(level) = self.levels.last_mut() else { return Ok(None) };
            let Some(name) = level.names.pop() else { return self.leave().map(Some) };
            self.n_pending_names -= 1;
            let record = match open_entry(&self.dir, &name) {
                // The directory's change time records the removal.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                    Err(io::Error::other("it is a mount point, which cannot be copied"))
                }
                Err(error) => Err(error),
                Ok(handle) => self.visit(name.clone(), handle),
            };
            let describe = |it: io::Error| io::Error::new(it.kind(), format!("{name:?}: {it}"));
            return record.map(Some).map_err(describe);
        }
    }

    fn stat(&mut self, handle: &File) -> io::Result<Metadata> {
        let stat = handle.metadata()?;
        for number in [stat.ino(), stat.len(), stat.ctime() as u64, stat.ctime_nsec() as u64] {
            self.inodes.add_number(number);
        }
        Ok(stat)
    }

    fn enter(&mut self, dir: File, stat: &Metadata) -> io::Result<()> {
        let names = sorted_names(&dir)?;
        self.n_pending_names += names.len();
        if self.n_pending_names + self.levels.len() > REMEMBERED_MAX {
            return Err(too_many());
        }
        self.levels.push(Level { id: id_of(stat), names });
        self.dir = dir;
        Ok(())
    }

    fn leave(&mut self) -> io::Result<Record> {
        let dir = self.dir.try_clone()?;
        let attributes = self.attributes(&dir, &dir.metadata()?)?;
        self.levels.pop();
        if let Some(level) = self.levels.last() {
            let parent = File::from(rustix::fs::openat(&dir, "..", OPEN_DIRECTORY, Mode::empty())?);
            // If the directory was moved up, going on from its new parent would lead out of the volume.
            if id_of(&parent.metadata()?) != level.id {
                return Err(changed());
            }
            self.dir = parent;
        }
        Ok(Record::Leave(attributes))
    }

    fn visit(&mut self, name: OsString, handle: File) -> io::Result<Record> {
        let stat = self.stat(&handle)?;
        if stat.is_dir() {
            self.enter(handle, &stat)?;
            return Ok(Record::Enter(name));
        }
        if let Some(link_id) = self.link_ids.get(&id_of(&stat)) {
            return Ok(Record::HardLink { name, link_id: *link_id });
        }
        self.n_files += 1;
        let attributes = self.attributes(&handle, &stat)?;
        let mut entry = FileEntry { name, attributes, size: stat.rdev(), ..FileEntry::default() };
        if stat.nlink() > 1 {
            if self.link_ids.len() >= REMEMBERED_MAX {
                return Err(too_many());
            }
            entry.link_id = self.n_files;
            self.link_ids.insert(id_of(&stat), entry.link_id);
        }
        if stat.is_symlink() {
            entry.symlink_target = nix::fcntl::readlinkat(&handle, "")?;
        } else if stat.is_file() {
            entry.size = stat.len();
            let allocated_bytes = stat.len().min(stat.blocks().saturating_mul(512));
            self.allocated_bytes = self.allocated_bytes.saturating_add(allocated_bytes);
            if self.mode != ReadMode::Inodes && entry.size > 0 {
                let file = self.open_content(&handle)?;
                self.open_file =
                    Some(OpenFile { file, offset: 0, size: entry.size, allocated_bytes });
            }
        }
        Ok(Record::File(entry))
    }

    fn open_content(&self, handle: &File) -> io::Result<File> {
        // Without `NONBLOCK`, a container's lease on the file would stall this thread.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path_of(handle), flags, Mode::empty())?);
        if self.mode == ReadMode::Uncached {
            let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed); // It is only a hint.
        }
        Ok(file)
    }

    fn attributes(&mut self, handle: &File, stat: &Metadata) -> io::Result<Attributes> {
        match self.mode {
            ReadMode::Inodes => Ok(inode_attributes(stat)),
            _ => read_attributes(handle, stat, &mut self.buffer),
        }
    }
}

fn inode_attributes(stat: &Metadata) -> Attributes {
    Attributes {
        mode: stat.mode(),
        uid: stat.uid(),
        gid: stat.gid(),
        mtime: stat.mtime(),
        mtime_nanos: stat.mtime_nsec() as u32,
        xattrs: Vec::new(),
    }
}

/// The names in the result of `listxattr` that a copy keeps.
pub(super) fn copied_xattrs(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let names = list.split(|it| *it == 0).filter(|it| !it.is_empty());
    names.filter(|name| !HOST_XATTRS.iter().any(|it| name.starts_with(it)))
}

/// The buffer must have [`XATTR_BYTES_MAX`].
pub(super) fn read_attributes(
    handle: &File,
    stat: &Metadata,
    buffer: &mut [u8],
) -> io::Result<Attributes> {
    let (mut attributes, path) = (inode_attributes(stat), path_of(handle));
    let list = match rustix::fs::listxattr(path.as_path(), &mut buffer[..]) {
        Err(Errno::NOTSUP) => Vec::new(),
        len => buffer[..len?].to_vec(),
    };
    let mut n_bytes = 0;
    for name in copied_xattrs(&list) {
        let len = match rustix::fs::getxattr(path.as_path(), name, &mut buffer[..]) {
            Err(Errno::NODATA) => continue, // The inode's change time records the removal.
            len => len?,
        };
        n_bytes += len;
        if n_bytes > XATTRS_BYTES_MAX {
            return Err(io::Error::other("its extended attributes exceed 1 MiB"));
        }
        attributes.xattrs.push((name.to_vec(), buffer[..len].to_vec()));
    }
    attributes.xattrs.sort();
    Ok(attributes)
}

impl OpenFile {
    /// Returns whole blocks, except at the end of the file.
    fn next_data(&mut self) -> io::Result<Option<Record>> {
        if self.offset >= self.size {
            return Ok(None);
        }
        let block = BLOCK_BYTES as u64;
        let data = match rustix::fs::seek(&self.file, SeekFrom::Data(self.offset)) {
            Err(Errno::NXIO) => return Ok(None), // The rest is a hole.
            data => data?,
        };
        let hole = rustix::fs::seek(&self.file, SeekFrom::Hole(data))?.max(data + 1);
        let offset = data - data % block;
        let end = hole.next_multiple_of(block).min(self.size).min(offset + DATA_BYTES_MAX);
        if end <= offset {
            return Err(changed());
        }
        let mut bytes = vec![0; (end - offset) as usize];
        match self.file.read_exact_at(&mut bytes, offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(changed()),
            result => result?,
        }
        self.offset = end;
        Ok(Some(Record::Data { offset, bytes }))
    }
}
