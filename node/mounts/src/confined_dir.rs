//! Opens files inside a volume so that no pod-controlled path can escape it.
//!
//! Containers can create symlinks in volumes and swap them at any time. The kernel therefore resolves each path beneath
//! the volume's open root (`openat2` with RESOLVE_BENEATH), and all further operations use the file descriptor, never
//! the name. Kernels before 5.6 lack openat2; there, each component is opened separately and symlinks are resolved
//! here.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat, openat2, readlinkat};
use nix::sys::stat::{Mode, SFlag, fchmod, fstat, mkdirat};

/// The kernel's limit for symlinks in one path.
const LINKS_MAX: u32 = 40;
/// The maximum number of times that a lookup is retried after a concurrent rename interrupted it.
const LOOKUP_ATTEMPTS_MAX: u32 = 1000;

/// An open directory that confines all path lookups.
#[derive(Debug)]
pub struct ConfinedDir {
    root: OwnedFd,
}

impl ConfinedDir {
    pub fn open(dir: &Path) -> io::Result<Self> {
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        Ok(Self { root: nix::fcntl::open(dir, flags, Mode::empty())? })
    }

    /// Wraps a directory returned by `find` or `create_dirs`.
    pub fn from_fd(root: OwnedFd) -> Self {
        Self { root }
    }

    /// Resolves `path` to an O_PATH descriptor. A symlink that escapes the directory is an error.
    pub fn find(&self, path: &Path) -> io::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        for _ in 0..LOOKUP_ATTEMPTS_MAX {
            match openat2(&self.root, path, how) {
                Err(Errno::EAGAIN | Errno::EINTR) => {}
                // EPERM comes from an enclosing seccomp filter that does not know this system call.
                Err(Errno::ENOSYS | Errno::EPERM) => return self.walk(path),
                other => return Ok(other?),
            }
        }
        Err(Errno::EAGAIN.into())
    }

    /// `find` for kernels without openat2. Each open resolves a single component, and `..` returns to a directory that
    /// was already walked, so concurrently swapped symlinks cannot escape.
    fn walk(&self, path: &Path) -> io::Result<OwnedFd> {
        let mut remaining: Vec<OsString> = reversed_components(path)?;
        let mut open_dirs = vec![self.root.try_clone()?];
        let mut n_links = 0;
        while let Some(component) = remaining.pop() {
            if component == ".." {
                open_dirs.pop();
                if open_dirs.is_empty() {
                    return Err(Errno::EXDEV.into());
                }
                continue;
            }
            let current = open_dirs.last().ok_or(Errno::EXDEV)?;
            let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
            let entry = openat(current, component.as_os_str(), flags, Mode::empty())?;
            if file_type(&entry)? != SFlag::S_IFLNK {
                open_dirs.push(entry);
                continue;
            }
            n_links += 1;
            if n_links > LINKS_MAX {
                return Err(Errno::ELOOP.into());
            }
            remaining.extend(reversed_components(Path::new(&readlinkat(&entry, "")?))?);
        }
        open_dirs.pop().ok_or_else(|| Errno::EXDEV.into())
    }

    /// Opens the directory at `path`, creating missing ones with exactly this mode, regardless of the umask.
    pub fn create_dirs(&self, path: &Path, mode: u32) -> io::Result<OwnedFd> {
        let mut dir = self.root.try_clone()?;
        let mut prefix = PathBuf::new();
        for component in path.components() {
            let name = match component {
                Component::Normal(name) => name,
                Component::CurDir => continue,
                _ => return Err(Errno::EXDEV.into()),
            };
            prefix.push(name);
            dir = match self.find(&prefix) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    create_dir(&dir, name, mode)?
                }
                other => other?,
            };
        }
        Ok(dir)
    }

    /// Creates a new file at `path`, and missing parents with mode 755. Fails if the path exists.
    pub fn create(&self, path: &Path, mode: u32) -> io::Result<File> {
        let name = path.file_name().ok_or(Errno::EINVAL)?;
        let dir = self.create_dirs(path.parent().unwrap_or(Path::new("")), 0o755)?;
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW;
        let file = openat(&dir, name, flags | OFlag::O_CLOEXEC, Mode::S_IRUSR | Mode::S_IWUSR)?;
        fchmod(&file, Mode::from_bits_truncate(mode))?;
        Ok(file.into())
    }

    /// Reads a regular file.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.read_at_most(path, usize::MAX)
    }

    /// Like `read`, but fails if the file exceeds `bytes_max`. Use it for files that a container controls.
    pub fn read_at_most(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        let file = self.find(path)?;
        if file_type(&file)? != SFlag::S_IFREG {
            return Err(Errno::EINVAL.into()); // Reading a FIFO could block forever.
        }
        let mut content = Vec::new();
        let read_limit = (bytes_max as u64).saturating_add(1);
        File::open(proc_fd_path(&file))?.take(read_limit).read_to_end(&mut content)?;
        if content.len() > bytes_max { Err(Errno::EFBIG.into()) } else { Ok(content) }
    }
}

/// Returns a `/proc/self/fd` path that refers to the open file, even if it is renamed.
pub fn proc_fd_path(file: &OwnedFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Returns the file type.
pub fn file_type(file: &OwnedFd) -> io::Result<SFlag> {
    Ok(SFlag::from_bits_truncate(fstat(file)?.st_mode & SFlag::S_IFMT.bits()))
}

/// Returns the path's components in reverse order.
fn reversed_components(path: &Path) -> io::Result<Vec<OsString>> {
    let mut components = Vec::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => components.push(name.to_owned()),
            Component::ParentDir => components.push(OsString::from("..")),
            Component::CurDir => {}
            Component::RootDir | Component::Prefix(_) => return Err(Errno::EXDEV.into()),
        }
    }
    components.reverse();
    Ok(components)
}

fn create_dir(parent: &OwnedFd, name: &OsStr, mode: u32) -> io::Result<OwnedFd> {
    let mode = Mode::from_bits_truncate(mode);
    match mkdirat(parent, name, mode) {
        Ok(()) | Err(Errno::EEXIST) => {} // Another container of the pod created it first.
        Err(error) => return Err(error.into()),
    }
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let created = openat(parent, name, flags, Mode::empty())?;
    fchmod(&created, mode)?;
    Ok(created)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use super::*;

    /// A volume with every kind of symlink, next to a directory that none of them may reach.
    fn volume() -> (tempfile::TempDir, ConfinedDir) {
        let host = tempfile::tempdir().unwrap();
        let root = host.path().join("volume");
        fs::create_dir_all(root.join("data/deep")).unwrap();
        fs::create_dir(host.path().join("outside")).unwrap();
        fs::write(host.path().join("outside/file"), "host").unwrap();
        fs::write(root.join("data/file"), "inside").unwrap();
        for (target, link) in [
            ("data", "inside"),
            ("../data/deep", "data/back"),
            ("../outside", "relative"),
            ("data/../../outside", "indirect"),
            ("loop", "loop"),
        ] {
            symlink(target, root.join(link)).unwrap();
        }
        symlink(host.path().join("outside"), root.join("absolute")).unwrap();
        symlink("/proc/self/root", root.join("magic")).unwrap();
        let confined = ConfinedDir::open(&root).unwrap();
        (host, confined)
    }

    #[test]
    fn follows_symlinks_inside_and_rejects_escapes() {
        let (_host, confined) = volume();
        let resolvers: [fn(&ConfinedDir, &Path) -> io::Result<OwnedFd>; 2] =
            [ConfinedDir::find, ConfinedDir::walk];
        for resolve in resolvers {
            let inode = |path: &str| {
                resolve(&confined, Path::new(path))
                    .map(|it| fs::metadata(proc_fd_path(&it)).unwrap().ino())
            };
            assert_eq!(inode("inside/file").unwrap(), inode("data/file").unwrap());
            assert_eq!(inode("data/back").unwrap(), inode("data/deep").unwrap());
            assert_eq!(inode("data/deep/../file").unwrap(), inode("data/file").unwrap());
            for path in [
                "relative",
                "relative/file",
                "indirect/file",
                "absolute",
                "absolute/file",
                "magic",
                "loop",
                "..",
                "data/../..",
                "/etc",
            ] {
                let error = inode(path).unwrap_err();
                assert_ne!(error.kind(), io::ErrorKind::NotFound, "{path}: {error}");
            }
            assert_eq!(inode("data/none").unwrap_err().kind(), io::ErrorKind::NotFound);
        }
    }

    #[test]
    fn creates_dirs_only_inside_and_with_exact_mode() {
        let (host, confined) = volume();
        confined.create_dirs(Path::new("inside/a/b"), 0o2777).unwrap();
        for path in ["volume/data/a", "volume/data/a/b"] {
            let mode = fs::metadata(host.path().join(path)).unwrap().permissions().mode();
            assert_eq!(mode & 0o7777, 0o2777, "{path}");
        }
        for path in ["absolute/new", "relative/new", "../new", "/new", "data/file/new"] {
            assert!(confined.create_dirs(Path::new(path), 0o755).is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(host.path().join("outside")).unwrap().count(), 1);
    }

    #[test]
    fn creates_and_reads_files_without_escaping() {
        let (host, confined) = volume();
        assert_eq!(confined.read(Path::new("inside/file")).unwrap(), b"inside");
        assert!(confined.read(Path::new("absolute/file")).is_err());
        assert!(confined.read(Path::new("data")).is_err());
        confined.create(Path::new("new/file"), 0o640).unwrap();
        let created = fs::metadata(host.path().join("volume/new/file")).unwrap();
        assert_eq!(created.permissions().mode() & 0o777, 0o640);
        symlink(host.path().join("outside/created"), host.path().join("volume/escaping-link"))
            .unwrap();
        assert!(confined.create(Path::new("escaping-link"), 0o644).is_err());
        assert!(!host.path().join("outside/created").exists());
    }
}
