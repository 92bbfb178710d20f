//! The shims' executable: kactor's own binary, in a form that cannot be written to.
//!
//! A container's process is a fork of the shim until it executes its command. If the shim ran from the file itself, the
//! container could keep `/proc/self/exe` open and overwrite the file later (CVE-2019-5736). Shims therefore run from a
//! read-only overlay of the file or, where that is refused, from a write-sealed copy in memory.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::Path;

use kactor_images::elf;
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

mod overlay;

pub(crate) use overlay::path_of;

/// An executable and its read-only form. If the read-only form is a copy, it is created on first use, so that a node
/// without pods needs no memory for it.
#[derive(Debug)]
pub struct SealedExecutable {
    /// The open binary. It still refers to the running version after an upgrade has replaced the file.
    source: File,
    /// The length of the part of `source` that is needed to run it.
    loaded_bytes: u64,
    sealed: Mutex<Option<File>>,
}

impl SealedExecutable {
    /// Opens the executable at `path` and checks its headers. `empty_dir` is created for the overlay.
    pub fn open(path: &Path, empty_dir: &Path) -> io::Result<Self> {
        let source = File::open(path)?;
        let loaded_bytes = elf::read_loaded_bytes(&path.display().to_string(), &source)
            .map_err(io::Error::other)?;
        // The overlay finds the file by name, so it must be mounted before an upgrade replaces the file.
        let sealed = overlay::reopen(&source, empty_dir).inspect_err(|error| {
            tracing::info!(%error, "failed to mount an overlay of the binary; shims will run from a copy in memory");
        });
        Ok(Self { source, loaded_bytes, sealed: Mutex::new(sealed.ok()) })
    }

    /// Returns a path from which a child process can execute the unprotected file.
    pub fn source_path(&self) -> String {
        path_of(&self.source)
    }

    /// Returns the read-only form. Blocks while a copy is being created.
    pub fn sealed_file(&self) -> io::Result<File> {
        let mut sealed = self.sealed.lock();
        match sealed.as_ref() {
            Some(it) => it.try_clone(),
            None => sealed.insert(self.copy_and_seal()?).try_clone(),
        }
    }

    /// Copies the executable without its debug sections.
    fn copy_and_seal(&self) -> io::Result<File> {
        let mut memfd = new_memfd()?;
        let mut source = &self.source;
        source.rewind()?;
        io::copy(&mut source.take(self.loaded_bytes), &mut memfd)?;
        clear_section_table(&memfd)?;
        fcntl_add_seals(
            &memfd,
            SealFlags::WRITE | SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL,
        )?;
        Ok(memfd)
    }
}

fn new_memfd() -> io::Result<File> {
    let create = |flags| {
        memfd_create(c"kactor-shim", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING | flags)
    };
    // MFD_EXEC is requested where supported (Linux 6.3), and is the default on older kernels.
    Ok(create(MemfdFlags::EXEC).or_else(|_| create(MemfdFlags::empty()))?.into())
}

/// Clears the ELF header's references to the section table, which was cut off.
fn clear_section_table(executable: &File) -> io::Result<()> {
    const E_SHOFF: u64 = 40;
    const E_SHNUM_AND_SHSTRNDX: u64 = 60;
    executable.write_all_at(&[0; 8], E_SHOFF)?;
    executable.write_all_at(&[0; 4], E_SHNUM_AND_SHSTRNDX)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn open_without_overlay(path: &Path) -> SealedExecutable {
        SealedExecutable::open(path, Path::new("/dev/null/empty")).unwrap()
    }

    #[test]
    fn copies_opened_file_on_first_use_even_if_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("program");
        std::fs::copy("/bin/sh", &program).unwrap();
        let sealed = open_without_overlay(&program);
        assert!(sealed.sealed.lock().is_none());
        std::fs::remove_file(&program).unwrap();
        std::fs::write(&program, "new version").unwrap();
        let copy = sealed.sealed_file().unwrap();
        assert!(std::fs::read(path_of(&copy)).unwrap().starts_with(b"\x7fELF"));
        let inode = |file: File| file.metadata().unwrap().ino();
        assert_eq!(inode(sealed.sealed_file().unwrap()), inode(copy), "the copy is reused");
    }

    #[test]
    fn sealed_copy_runs_and_is_not_writable() {
        let copy = open_without_overlay(Path::new("/bin/sh")).sealed_file().unwrap();
        let path = path_of(&copy);
        let output = std::process::Command::new(&path).args(["-c", "echo hi"]).output().unwrap();
        assert_eq!(output.stdout, b"hi\n");
        let written = std::fs::OpenOptions::new()
            .write(true)
            .open(&path)
            .and_then(|mut it| it.write_all(b"x"));
        assert!(written.is_err());
    }
}
