//! Turns the system calls of a stopped process into operations of the model.
//!
//! It looks at the files that a call names before and after the call, through `/proc`, and identifies them by inode. So
//! it needs no table of descriptors, and it works across mount namespaces.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use libc::c_long;

use super::directory::{attributes, is_overlay_directory};
use super::model::{Inode, Operation, Record};

/// The same on all architectures.
const SYS_FCHMODAT2: c_long = 452;

/// How a system call names a file. The numbers are indexes of arguments.
#[derive(Clone, Copy)]
enum Target {
    Fd(usize),
    Path(usize),
    /// A directory's descriptor, followed by a path.
    At(usize),
    /// A `sockaddr_un` in the second argument.
    Socket,
}

/// Where a system call finds the offset of a write.
#[derive(Clone, Copy)]
enum Offset {
    Current,
    Argument(usize),
    /// The argument points to the offset, or is null for the current one.
    Pointer(usize),
}

#[derive(Clone, Copy)]
enum Effect {
    /// Creates, removes or renames.
    Entries(&'static [Target]),
    /// The number is the index of the flags.
    Open(Target, usize),
    Openat2,
    Write(usize, Offset),
    /// Changes the length, the mode or the owner.
    Metadata(Target),
    Fallocate,
    Sync(fn(Inode) -> Operation),
    Mmap,
    /// The model cannot express it, so it must not succeed on the recorded file system.
    Unsupported(Target),
}

const SYSCALLS: &[(c_long, Effect)] = &[
    (libc::SYS_openat, Effect::Open(Target::At(0), 2)),
    (libc::SYS_openat2, Effect::Openat2),
    (libc::SYS_mkdirat, Effect::Entries(&[Target::At(0)])),
    (libc::SYS_mknodat, Effect::Entries(&[Target::At(0)])),
    (libc::SYS_unlinkat, Effect::Entries(&[Target::At(0)])),
    (libc::SYS_symlinkat, Effect::Entries(&[Target::At(1)])),
    (libc::SYS_linkat, Effect::Entries(&[Target::At(2)])),
    (libc::SYS_renameat2, Effect::Entries(&[Target::At(0), Target::At(2)])),
    (libc::SYS_bind, Effect::Entries(&[Target::Socket])),
    (libc::SYS_write, Effect::Write(0, Offset::Current)),
    (libc::SYS_writev, Effect::Write(0, Offset::Current)),
    (libc::SYS_sendfile, Effect::Write(0, Offset::Current)),
    (libc::SYS_pwrite64, Effect::Write(0, Offset::Argument(3))),
    (libc::SYS_pwritev, Effect::Write(0, Offset::Argument(3))),
    (libc::SYS_copy_file_range, Effect::Write(2, Offset::Pointer(3))),
    (libc::SYS_ftruncate, Effect::Metadata(Target::Fd(0))),
    (libc::SYS_truncate, Effect::Metadata(Target::Path(0))),
    (libc::SYS_fchmod, Effect::Metadata(Target::Fd(0))),
    (libc::SYS_fchown, Effect::Metadata(Target::Fd(0))),
    (libc::SYS_fchmodat, Effect::Metadata(Target::At(0))),
    (SYS_FCHMODAT2, Effect::Metadata(Target::At(0))),
    (libc::SYS_fchownat, Effect::Metadata(Target::At(0))),
    (libc::SYS_fallocate, Effect::Fallocate),
    (libc::SYS_fsync, Effect::Sync(Operation::Fsync)),
    (libc::SYS_fdatasync, Effect::Sync(Operation::Fdatasync)),
    (libc::SYS_sync_file_range, Effect::Sync(Operation::SyncFileRange)),
    (libc::SYS_syncfs, Effect::Sync(|_| Operation::Syncfs)),
    (libc::SYS_mmap, Effect::Mmap),
    (libc::SYS_pwritev2, Effect::Unsupported(Target::Fd(0))),
    (libc::SYS_splice, Effect::Unsupported(Target::Fd(2))),
    (libc::SYS_fsetxattr, Effect::Unsupported(Target::Fd(0))),
    (libc::SYS_setxattr, Effect::Unsupported(Target::Path(0))),
    (libc::SYS_lsetxattr, Effect::Unsupported(Target::Path(0))),
];

/// The calls that newer architectures have only in their `…at` form.
#[cfg(target_arch = "x86_64")]
const LEGACY_SYSCALLS: &[(c_long, Effect)] = &[
    (libc::SYS_open, Effect::Open(Target::Path(0), 1)),
    (libc::SYS_mkdir, Effect::Entries(&[Target::Path(0)])),
    (libc::SYS_mknod, Effect::Entries(&[Target::Path(0)])),
    (libc::SYS_rmdir, Effect::Entries(&[Target::Path(0)])),
    (libc::SYS_unlink, Effect::Entries(&[Target::Path(0)])),
    (libc::SYS_symlink, Effect::Entries(&[Target::Path(1)])),
    (libc::SYS_link, Effect::Entries(&[Target::Path(1)])),
    (libc::SYS_rename, Effect::Entries(&[Target::Path(0), Target::Path(1)])),
    (libc::SYS_renameat, Effect::Entries(&[Target::At(0), Target::At(2)])),
    (libc::SYS_chmod, Effect::Metadata(Target::Path(0))),
    (libc::SYS_chown, Effect::Metadata(Target::Path(0))),
    (libc::SYS_lchown, Effect::Metadata(Target::Path(0))),
];
#[cfg(not(target_arch = "x86_64"))]
const LEGACY_SYSCALLS: &[(c_long, Effect)] = &[];

/// The numbers of the system calls at which a process must stop.
pub fn numbers() -> Vec<c_long> {
    SYSCALLS.iter().chain(LEGACY_SYSCALLS).map(|it| it.0).collect()
}

/// A system call that a thread is about to make.
pub struct Syscall {
    pub thread: i32,
    pub number: c_long,
    pub args: [u64; 6],
    /// The device number of the recorded file system.
    pub device: u64,
}

/// A file on the recorded file system, with its metadata before the call.
struct WatchedFile {
    handle: File,
    before: Metadata,
}

impl WatchedFile {
    fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.handle.as_raw_fd()))
    }

    fn real_path(&self) -> PathBuf {
        fs::read_link(self.path()).unwrap()
    }

    fn inode(&self, record: &Record) -> Result<Inode, String> {
        match record.is_allocated(self.before.ino()) {
            true => Ok(self.before.ino()),
            false => Err(format!("the creation of {:?} was not recorded", self.real_path())),
        }
    }
}

/// A name in a directory of the recorded file system, with its inode before the call.
struct WatchedEntry {
    directory: WatchedFile,
    name: OsString,
    before: Option<Inode>,
}

impl WatchedEntry {
    fn path(&self) -> PathBuf {
        self.directory.path().join(&self.name)
    }
}

/// What a call does to its files, besides the changes that their metadata shows.
#[derive(Default)]
enum FileChange {
    #[default]
    MetadataOnly,
    /// The call returns the length, unless it is given here.
    Write(u64, Option<u64>),
    Sync(fn(Inode) -> Operation),
    Unsupported(String),
}

/// What a call in progress may change.
#[derive(Default)]
pub struct Observation {
    entries: Vec<WatchedEntry>,
    files: Vec<WatchedFile>,
    change: FileChange,
}

impl Syscall {
    fn effect(&self) -> Option<Effect> {
        SYSCALLS.iter().chain(LEGACY_SYSCALLS).find(|it| it.0 == self.number).map(|it| it.1)
    }

    /// A cheap test that rules out most calls: those that only read, and those on other file systems' descriptors.
    pub fn may_change_files(&self) -> bool {
        let is_recorded = |index| {
            let path = self.resolve(Target::Fd(index));
            path.and_then(|it| it.metadata().ok()).is_some_and(|it| it.dev() == self.device)
        };
        match self.effect() {
            None => false,
            Some(Effect::Write(fd, _)) => is_recorded(fd),
            Some(Effect::Open(_, flags)) => self.args[flags] as i32 & OPEN_CHANGE_FLAGS != 0,
            Some(Effect::Mmap) => {
                self.args[2] as i32 & libc::PROT_WRITE != 0
                    && self.args[3] as i32 & libc::MAP_SHARED != 0
            }
            Some(_) => true,
        }
    }

    /// Looks at the files before the call. Returns `None` if it cannot change the recorded file system.
    pub fn observe(&self) -> Option<Observation> {
        let on_file = |target, change| {
            let files = self.watch_files(&self.resolve(target)?);
            Some(Observation { entries: Vec::new(), files, change })
        };
        let observation = match self.effect()? {
            Effect::Entries(targets) => {
                let entries = targets.iter().filter_map(|it| self.watch_entry(&self.resolve(*it)?));
                Observation { entries: entries.collect(), ..Observation::default() }
            }
            Effect::Open(target, flags) => {
                self.observe_open(&self.resolve(target)?, self.args[flags] as i32)?
            }
            Effect::Openat2 => {
                let flags = self.read_u64(self.args[2])? as i32;
                let mut path = self.read_string(self.args[1])?;
                if self.read_u64(self.args[2] + 16)? & libc::RESOLVE_IN_ROOT != 0 {
                    path = path.strip_prefix("/").unwrap_or(&path).to_owned();
                }
                self.observe_open(&self.resolve_at(self.args[0] as i32, &path), flags)?
            }
            Effect::Write(fd, offset) => {
                let mut observation = on_file(Target::Fd(fd), FileChange::MetadataOnly)?;
                // A write to a FIFO may block, and stores nothing.
                let file = observation.files.first().filter(|it| it.before.is_file())?;
                observation.change = self.describe_write(fd, offset, file.before.len())?;
                observation
            }
            Effect::Metadata(target) => on_file(target, FileChange::MetadataOnly)?,
            Effect::Fallocate => {
                let change = match self.args[1] as i32 & !libc::FALLOC_FL_KEEP_SIZE {
                    0 => FileChange::MetadataOnly,
                    libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_ZERO_RANGE => {
                        FileChange::Write(self.args[2], Some(self.args[3]))
                    }
                    mode => FileChange::Unsupported(format!("fallocate with mode {mode}")),
                };
                on_file(Target::Fd(0), change)?
            }
            Effect::Sync(operation) => on_file(Target::Fd(0), FileChange::Sync(operation))?,
            Effect::Mmap => {
                on_file(Target::Fd(4), FileChange::Unsupported("a writable mapping".to_owned()))?
            }
            Effect::Unsupported(target) => {
                on_file(target, FileChange::Unsupported(format!("system call {}", self.number)))?
            }
        };
        (!observation.entries.is_empty() || !observation.files.is_empty()).then_some(observation)
    }

    fn observe_open(&self, path: &Path, flags: i32) -> Option<Observation> {
        if flags & OPEN_CHANGE_FLAGS == 0 {
            return None;
        }
        let (entries, files) = match path.metadata() {
            Err(_) => (Vec::from_iter(self.watch_entry(path)), Vec::new()),
            Ok(metadata) if metadata.is_file() => (Vec::new(), self.watch_files(path)),
            // Opening a FIFO may block.
            Ok(_) => return None,
        };
        Some(Observation { entries, files, change: FileChange::MetadataOnly })
    }

    fn describe_write(&self, fd: usize, offset: Offset, length: u64) -> Option<FileChange> {
        let path = format!("/proc/{}/fdinfo/{}", self.thread, self.args[fd] as i32);
        let info = fs::read_to_string(path).ok()?;
        let field = |name| info.lines().find_map(|it| it.strip_prefix(name)).unwrap().trim();
        let flags = i32::from_str_radix(field("flags:"), 8).unwrap();
        if flags & libc::O_DSYNC != 0 {
            return Some(FileChange::Unsupported("a write with O_SYNC or O_DSYNC".to_owned()));
        }
        let offset = match offset {
            _ if flags & libc::O_APPEND != 0 => length,
            Offset::Argument(index) => self.args[index],
            Offset::Pointer(index) if self.args[index] != 0 => self.read_u64(self.args[index])?,
            Offset::Pointer(_) | Offset::Current => field("pos:").parse().unwrap(),
        };
        Some(FileChange::Write(offset, None))
    }

    fn watch_file(&self, path: &Path, flags: i32) -> Option<WatchedFile> {
        let handle =
            File::options().read(true).custom_flags(libc::O_PATH | flags).open(path).ok()?;
        let before = handle.metadata().ok().filter(|it| it.dev() == self.device)?;
        let file = WatchedFile { handle, before };
        (!file.real_path().ancestors().skip(1).any(is_overlay_directory)).then_some(file)
    }

    /// Watches a file. If it is a symlink, the call may change either the link or its target, so both are watched.
    fn watch_files(&self, path: &Path) -> Vec<WatchedFile> {
        let link = self.watch_file(path, libc::O_NOFOLLOW).filter(|it| it.before.is_symlink());
        self.watch_file(path, 0).into_iter().chain(link).collect()
    }

    fn watch_entry(&self, path: &Path) -> Option<WatchedEntry> {
        let name = path.file_name()?.to_owned();
        let directory = self.watch_file(path.parent()?, libc::O_DIRECTORY)?;
        let before = directory.path().join(&name).symlink_metadata().ok().map(|it| it.ino());
        (!is_overlay_directory(&directory.real_path())).then_some(WatchedEntry {
            directory,
            name,
            before,
        })
    }

    /// Returns a path under which this process finds the file that the call names.
    fn resolve(&self, target: Target) -> Option<PathBuf> {
        let (directory, path) = match target {
            Target::Fd(index) => (self.args[index] as i32, PathBuf::new()),
            Target::Path(index) => (libc::AT_FDCWD, self.read_string(self.args[index])?),
            Target::At(index) => (self.args[index] as i32, self.read_string(self.args[index + 1])?),
            Target::Socket => {
                let address = self.read_memory(self.args[1], self.args[2].min(128) as usize)?;
                let path = address.strip_prefix(&(libc::AF_UNIX as u16).to_ne_bytes())?;
                // An address that starts with a zero byte has no file.
                (libc::AT_FDCWD, Some(until_nul(path)).filter(|it| !it.as_os_str().is_empty())?)
            }
        };
        Some(self.resolve_at(directory, &path))
    }

    fn resolve_at(&self, directory: i32, path: &Path) -> PathBuf {
        let process = PathBuf::from(format!("/proc/{}", self.thread));
        let own = path.strip_prefix("/proc/self").or(path.strip_prefix("/proc/thread-self"));
        match (own, path.strip_prefix("/")) {
            (Ok(rest), _) => process.join(rest),
            (_, Ok(rest)) => process.join("root").join(rest),
            _ if directory == libc::AT_FDCWD => process.join("cwd").join(path),
            _ if path.as_os_str().is_empty() => process.join(format!("fd/{directory}")),
            _ => process.join(format!("fd/{directory}")).join(path),
        }
    }

    fn read_memory(&self, address: u64, length_max: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; length_max];
        let memory = File::open(format!("/proc/{}/mem", self.thread)).ok()?;
        let length = memory.read_at(&mut bytes, address).ok()?;
        bytes.truncate(length);
        Some(bytes)
    }

    fn read_u64(&self, address: u64) -> Option<u64> {
        Some(u64::from_ne_bytes(self.read_memory(address, 8)?.try_into().ok()?))
    }

    fn read_string(&self, address: u64) -> Option<PathBuf> {
        Some(until_nul(&self.read_memory(address, libc::PATH_MAX as usize)?))
    }
}

const OPEN_CHANGE_FLAGS: i32 = libc::O_CREAT | libc::O_TRUNC;

fn until_nul(bytes: &[u8]) -> PathBuf {
    OsStr::from_bytes(bytes.split(|it| *it == 0).next().unwrap_or_default()).into()
}

impl Observation {
    /// Records what the call has changed. `result` is `None` if the thread was killed during the call.
    pub fn finish(self, result: Option<i64>, record: &mut Record) -> Result<(), String> {
        if result.is_some_and(|it| it < 0) {
            return Ok(());
        }
        self.record_entries(record)?;
        for file in &self.files {
            let (inode, after) = (file.inode(record)?, file.handle.metadata().unwrap());
            match &self.change {
                FileChange::MetadataOnly if after.len() != file.before.len() => {
                    record.push(Operation::Resize { inode, length: after.len() as usize });
                }
                FileChange::MetadataOnly => {}
                FileChange::Write(offset, length) => {
                    let length = length.or(result.map(|it| it as u64)).unwrap_or(u64::MAX);
                    let mut data =
                        vec![0; length.min(after.len().saturating_sub(*offset)) as usize];
                    File::open(file.path()).unwrap().read_exact_at(&mut data, *offset).unwrap();
                    if !data.is_empty() {
                        record.push(Operation::Write { inode, offset: *offset as usize, data });
                    }
                }
                FileChange::Sync(operation) => record.push(operation(inode)),
                FileChange::Unsupported(what) => {
                    return Err(format!("the model lacks {what}, on {:?}", file.real_path()));
                }
            }
            if attributes(&after) != attributes(&file.before) {
                record.push(Operation::SetAttributes(inode, attributes(&after)));
            }
        }
        Ok(())
    }

    fn record_entries(&self, record: &mut Record) -> Result<(), String> {
        let mut changes = Vec::new();
        for entry in &self.entries {
            let after = entry.path().symlink_metadata().ok();
            let inode = after.as_ref().map(Metadata::ino);
            if inode == entry.before {
                continue;
            }
            if let Some(new) = after.filter(|it| !record.is_allocated(it.ino())) {
                if new.is_file() && new.len() > 0 {
                    return Err(format!("{:?} appeared with unrecorded contents", entry.name));
                }
                let content = fs::read_link(entry.path()).unwrap_or_default();
                let (attributes, content) = (attributes(&new), content.into_os_string().into_vec());
                record.push(Operation::Allocate { inode: new.ino(), attributes, content });
            }
            changes.push(((entry.directory.inode(record)?, entry.name.clone()), inode));
        }
        if !changes.is_empty() {
            record.push(Operation::SetEntries(changes));
        }
        Ok(())
    }
}
