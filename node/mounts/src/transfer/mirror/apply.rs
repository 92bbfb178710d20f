//! Applies changes to a copy. They come from another host, so no symlink is followed and no device is opened.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;

use kactor_runtime::env::durable;
use kactor_runtime::env::tree::{self, handles};
use rustix::fs::{AtFlags, FallocateFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::blocks::CHUNK_BYTES;
use super::change::Change;
use super::index::DEPTH_MAX;
use crate::transfer::reader::{XATTR_BYTES_MAX, copied_xattrs};
use crate::transfer::record::{Attributes, Decoder, check_name, invalid};
use crate::transfer::writer::{OPEN_DIRECTORY, path_in, set_attributes};

pub(super) fn apply(root: &Path, part: &[u8]) -> io::Result<()> {
    let root = rustix::fs::open(root, OPEN_DIRECTORY, Mode::empty())?;
    let mut copy = Copy { root, open_file: None, buffer: vec![0; XATTR_BYTES_MAX] };
    let mut input = Decoder(part);
    while !input.0.is_empty() {
        let (path, change) = Change::decode(&mut input)?;
        let describe = |it: io::Error| {
            io::Error::new(it.kind(), format!("{:?}: {it}", OsStr::from_bytes(path)))
        };
        copy.change(path, change).map_err(describe)?;
    }
    Ok(())
}

struct Copy<'a> {
    root: OwnedFd,
    open_file: Option<(&'a [u8], File)>,
    buffer: Vec<u8>,
}

fn components(path: &[u8]) -> io::Result<Vec<&OsStr>> {
    let names = Vec::from_iter(path.split(|it| *it == b'/'));
    if names.len() > DEPTH_MAX + 1 {
        return Err(invalid("a path is too deep"));
    }
    names.into_iter().map(|it| check_name(it).map(|()| OsStr::from_bytes(it))).collect()
}

impl<'a> Copy<'a> {
    fn open_directory(&self, names: &[&OsStr]) -> io::Result<OwnedFd> {
        let mut dir = self.root.try_clone()?;
        for name in names {
            dir = rustix::fs::openat(&dir, *name, OPEN_DIRECTORY, Mode::empty())?;
        }
        Ok(dir)
    }

    fn locate<'p>(&self, path: &'p [u8]) -> io::Result<(OwnedFd, &'p OsStr)> {
        let names = components(path)?;
        let (name, parents) = names.split_last().expect("a split has one part or more");
        Ok((self.open_directory(parents)?, name))
    }

    fn file(&mut self, path: &'a [u8]) -> io::Result<&File> {
        if self.open_file.as_ref().is_none_or(|(open, _)| *open != path) {
            let (dir, name) = self.locate(path)?;
            let create = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = match rustix::fs::openat(&dir, name, create, Mode::RUSR | Mode::WUSR) {
                Err(Errno::EXIST) => {
                    let handle = handles::open_entry(&File::from(dir), name)?;
                    if !handle.metadata()?.is_file() {
                        return Err(invalid("data for something that is no regular file"));
                    }
                    OpenOptions::new().write(true).open(handles::path_of(&handle))?
                }
                created => File::from(created?),
            };
            self.open_file = Some((path, file));
        }
        Ok(&self.open_file.as_ref().expect("it was just opened").1)
    }

    fn change(&mut self, path: &'a [u8], change: Change<'a>) -> io::Result<()> {
        if !matches!(change, Change::Data { .. } | Change::Hole { .. } | Change::FinishFile { .. })
        {
            self.open_file = None;
        }
        match change {
            Change::Data { offset, bytes } => self.file(path)?.write_all_at(bytes, offset),
            Change::Hole { offset, len } => make_hole(self.file(path)?, offset, len),
            Change::FinishFile { attributes, size } => {
                self.file(path)?.set_len(size)?;
                let (dir, name) = self.locate(path)?;
                self.replace_attributes(&path_in(&dir, name), &attributes, false)
            }
            Change::Remove => {
                let (dir, name) = self.locate(path)?;
                match tree::remove(&path_in(&dir, name)) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                    removed => removed,
                }
            }
            Change::Directory => {
                let (dir, name) = self.locate(path)?;
                match rustix::fs::mkdirat(&dir, name, Mode::RWXU) {
                    Err(Errno::EXIST) => Ok(()),
                    created => Ok(created?),
                }
            }
            Change::FinishDirectory(attributes) => {
                let names = if path.is_empty() { Vec::new() } else { components(path)? };
                let dir = self.open_directory(&names)?;
                self.replace_attributes(&path_in(&dir, OsStr::new(".")), &attributes, false)
            }
            Change::Special { attributes, device, target } => {
                let ((dir, name), kind) =
                    (self.locate(path)?, FileType::from_raw_mode(attributes.mode));
                match kind {
                    FileType::Symlink => {
                        rustix::fs::symlinkat(OsStr::from_bytes(target), &dir, name)?
                    }
                    FileType::Directory | FileType::RegularFile | FileType::Unknown => {
                        return Err(invalid("unknown type of file"));
                    }
                    _ => rustix::fs::mknodat(&dir, name, kind, Mode::RUSR, device)?,
                }
                self.replace_attributes(
                    &path_in(&dir, name),
                    &attributes,
                    kind == FileType::Symlink,
                )
            }
            Change::HardLink { target } => {
                let ((from, old), (to, new)) = (self.locate(target)?, self.locate(path)?);
                Ok(rustix::fs::linkat(&from, old, &to, new, AtFlags::empty())?)
            }
            Change::Rename { old_name } => {
                check_name(old_name)?;
                let (dir, name) = self.locate(path)?;
                let old = path_in(&dir, OsStr::from_bytes(old_name));
                // Until the copy is synced, the journal can repeat this.
                match durable::rename_disposable(&old, &path_in(&dir, name)) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                    renamed => renamed,
                }
            }
        }
    }

    /// An entry may have lost an extended attribute, or have inherited an ACL from its directory in the copy.
    fn replace_attributes(
        &mut self,
        path: &Path,
        attributes: &Attributes,
        is_symlink: bool,
    ) -> io::Result<()> {
        let len = match rustix::fs::llistxattr(path, &mut self.buffer[..]) {
            Err(Errno::NOTSUP) => 0,
            len => len?,
        };
        for name in copied_xattrs(&self.buffer[..len]) {
            if attributes.xattrs.iter().all(|(kept, _)| kept != name) {
                rustix::fs::lremovexattr(path, name)?;
            }
        }
        set_attributes(path, attributes, is_symlink)
    }
}

fn make_hole(file: &File, offset: u64, len: u64) -> io::Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match rustix::fs::fallocate(file, flags, offset, len) {
        Err(Errno::NOTSUP) => {}
        punched => return Ok(punched?),
    }
    let (zeros, end) =
        (vec![0; CHUNK_BYTES], offset.saturating_add(len).min(file.metadata()?.len()));
    for start in (offset..end).step_by(CHUNK_BYTES) {
        file.write_all_at(&zeros[..(end - start).min(CHUNK_BYTES as u64) as usize], start)?;
    }
    Ok(())
}
