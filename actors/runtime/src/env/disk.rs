//! `Disk` backed by the host's file system: pread, pwrite, fdatasync and directory syncs.
//!
//! `allocate` writes zeroes in addition to calling fallocate. Blocks that are only reserved are marked "unwritten", and
//! the first write to each changes metadata, which turns the next fdatasync into a file system journal commit.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};

use super::{BoxFuture, Disk, DiskFile, OpenMode};

static ZEROES: [u8; 1 << 16] = [0; 1 << 16];

pub(crate) struct HostDisk;

struct HostFile(Arc<File>);

impl DiskFile for HostFile {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(out, offset)
    }

    fn write_all_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_all_at(data, offset)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let mut offset = self.len()?;
        if offset >= len {
            return Ok(());
        }
        let to_i64 = |it: u64| i64::try_from(it).map_err(io::Error::other);
        // Reserve the whole range first, so that a full disk is detected before anything is written.
        match fallocate(&*self.0, FallocateFlags::empty(), to_i64(offset)?, to_i64(len - offset)?) {
            Ok(()) | Err(Errno::EOPNOTSUPP) => {}
            Err(error) => return Err(error.into()),
        }
        while offset < len {
            let n = usize::try_from(len - offset).unwrap_or(ZEROES.len()).min(ZEROES.len());
            self.0.write_all_at(&ZEROES[..n], offset)?;
            offset += n as u64;
        }
        Ok(())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> BoxFuture<io::Result<()>> {
        let file = self.0.clone();
        Box::pin(async move { file.sync_data() })
    }
}

impl Disk for HostDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::ReadWrite => options.write(true),
            OpenMode::ReadWriteCreate => options.write(true).create(true).truncate(false),
            OpenMode::CreateNew => options.write(true).create_new(true),
        };
        let file = options.open(path).map_err(|error| with_path(path, error))?;
        Ok(Arc::new(HostFile(Arc::new(file))))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::create_dir_all(path).map_err(|error| with_path(path, error))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let entries = std::fs::read_dir(path).map_err(|error| with_path(path, error))?;
        let mut names = entries
            .map(|it| Ok(it?.file_name().to_string_lossy().into_owned()))
            .collect::<io::Result<Vec<_>>>()?;
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to).map_err(|error| with_path(from, error))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path).map_err(|error| with_path(path, error))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        super::tree::remove(path).map_err(|error| with_path(path, error))
    }

    fn sync_dir(&self, path: &Path) -> BoxFuture<io::Result<()>> {
        let path = path.to_owned();
        Box::pin(async move {
            File::open(&path)
                .and_then(|directory| directory.sync_all())
                .map_err(|error| with_path(&path, error))
        })
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat =
            nix::sys::statvfs::statvfs(path).map_err(|error| with_path(path, error.into()))?;
        Ok(stat.blocks_available() * stat.fragment_size())
    }
}

/// Adds the path to the error message. Preserves the kind so that callers can detect `NotFound`.
fn with_path(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
