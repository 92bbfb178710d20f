//! The shim's executable: a sealed in-memory copy of kactor's, without debug sections.
//!
//! If the shim ran from the file itself, a container process could overwrite it through `/proc/<shim>/exe`
//! (CVE-2019-5736), and a package upgrade would replace it under running shims. A write-sealed memfd has neither
//! problem. All shims of one agent share its pages.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use kactor_images::elf;

/// An immutable in-memory copy of an executable. The copy is created on first use, so that a node without pods needs
/// no memory for it. It then exists as long as this value or a process that runs it.
#[derive(Debug)]
pub struct SealedExecutable {
    /// Kept open, so that the same version is copied even if an upgrade has replaced the file.
    source: File,
    /// The length of the part of `source` that is needed to run it.
    loaded_bytes: u64,
    memfd: Mutex<Option<OwnedFd>>,
}

impl SealedExecutable {
    /// Opens the executable at `path` and checks its headers.
    pub fn open(path: &Path) -> io::Result<Self> {
        let source = File::open(path)?;
        let loaded_bytes = elf::read_loaded_bytes(&path.display().to_string(), &source)
            .map_err(io::Error::other)?;
        Ok(Self { source, loaded_bytes, memfd: Mutex::default() })
    }

    /// Returns a path from which any child process can execute the copy. Blocks while the copy is being created.
    pub fn path(&self) -> io::Result<PathBuf> {
        let mut memfd = self.memfd.lock().unwrap_or_else(PoisonError::into_inner);
        let fd = match memfd.as_ref() {
            Some(it) => it.as_raw_fd(),
            None => memfd.insert(self.copy_and_seal()?).as_raw_fd(),
        };
        Ok(PathBuf::from(format!("/proc/{}/fd/{fd}", std::process::id())))
    }

    fn copy_and_seal(&self) -> io::Result<OwnedFd> {
        const SEALS: i32 =
            libc::F_SEAL_WRITE | libc::F_SEAL_SHRINK | libc::F_SEAL_GROW | libc::F_SEAL_SEAL;
        let mut memfd = File::from(new_memfd()?);
        let mut source = &self.source;
        source.rewind()?;
        io::copy(&mut source.take(self.loaded_bytes), &mut memfd)?;
        clear_section_table(&memfd)?;
        // SAFETY: the descriptor is open; F_ADD_SEALS takes an integer.
        if unsafe { libc::fcntl(memfd.as_raw_fd(), libc::F_ADD_SEALS, SEALS) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(memfd.into())
    }
}

fn new_memfd() -> io::Result<OwnedFd> {
    const FLAGS: u32 = libc::MFD_CLOEXEC | libc::MFD_ALLOW_SEALING;
    // SAFETY: the name is NUL-terminated. MFD_EXEC is requested where supported (Linux 6.3), and is the default on
    // older kernels.
    let fd = unsafe {
        match libc::memfd_create(c"kactor-shim".as_ptr(), FLAGS | libc::MFD_EXEC) {
            fd if fd >= 0 => fd,
            _ => libc::memfd_create(c"kactor-shim".as_ptr(), FLAGS),
        }
    };
    match fd {
        // SAFETY: the descriptor was just created and has no other owner.
        0.. => Ok(unsafe { OwnedFd::from_raw_fd(fd) }),
        _ => Err(io::Error::last_os_error()),
    }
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

    use super::*;

    #[test]
    fn copies_opened_file_on_first_use_even_if_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("program");
        std::fs::copy("/bin/sh", &program).unwrap();
        let sealed = SealedExecutable::open(&program).unwrap();
        assert!(sealed.memfd.lock().unwrap().is_none());
        std::fs::remove_file(&program).unwrap();
        std::fs::write(&program, "new version").unwrap();
        let path = sealed.path().unwrap();
        assert!(std::fs::read(&path).unwrap().starts_with(b"\x7fELF"));
        assert_eq!(sealed.path().unwrap(), path, "the copy is reused");
    }

    #[test]
    fn sealed_copy_runs_and_is_not_writable() {
        let sealed = SealedExecutable::open(Path::new("/bin/sh")).unwrap();
        let path = sealed.path().unwrap();
        let output = std::process::Command::new(&path).args(["-c", "echo hi"]).output().unwrap();
        assert_eq!(output.stdout, b"hi\n");
        let written = std::fs::OpenOptions::new()
            .write(true)
            .open(&path)
            .and_then(|mut it| it.write_all(b"x"));
        assert!(written.is_err());
    }
}
