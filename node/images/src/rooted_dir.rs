//! File access confined to a directory, regardless of the symlinks in it.
//!
//! Layers and root file systems are untrusted: `etc -> /` followed by `etc/passwd` must not reach the host. The kernel
//! resolves each path with `openat2(RESOLVE_IN_ROOT)`, which keeps symlinks and `..` inside. The last component is
//! accessed through the parent's descriptor without following it.

use std::ffi::{CStr, CString, OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{
    Dev, FileType, Mode, OFlags, ResolveFlags, fchmod, fstat, mkdirat, mknodat, openat, openat2,
    readlinkat,
};
use rustix::io::Errno;

/// A directory that all paths are resolved within, like a chroot.
pub struct RootedDir {
    dir: OwnedFd,
}

/// Why a path is not a valid entry name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidPath {
    ParentDir,
    TooLong,
    Nul,
}

impl InvalidPath {
    pub fn reason(self) -> &'static str {
        match self {
            InvalidPath::ParentDir => "the path contains ..",
            InvalidPath::TooLong => "the path is longer than 4096 bytes",
            InvalidPath::Nul => "the path contains a NUL byte",
        }
    }
}

const PATH_BYTES_MAX: usize = 4096;

/// Normalizes a path to a relative one: `./a//b/` and `/a/b` both become `a/b`. An empty result is the root itself.
pub fn normalize_path(path: &[u8]) -> Result<PathBuf, InvalidPath> {
    let cleaned = clean_path(path)?;
    match path.split(|it| *it == b'/').any(|it| it == b"..") {
        true => Err(InvalidPath::ParentDir),
        false => Ok(cleaned),
    }
}

/// Like `normalize_path`, but `..` removes the component before it, and has no effect at the root.
pub fn clean_path(path: &[u8]) -> Result<PathBuf, InvalidPath> {
    if path.len() > PATH_BYTES_MAX {
        return Err(InvalidPath::TooLong);
    }
    if path.contains(&0) {
        return Err(InvalidPath::Nul);
    }
    let mut out = PathBuf::new();
    for component in Path::new(OsStr::from_bytes(path)).components() {
        match component {
            Component::Normal(name) => out.push(name),
            Component::ParentDir => drop(out.pop()),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    Ok(out)
}

impl From<OwnedFd> for RootedDir {
    fn from(dir: OwnedFd) -> Self {
        Self { dir }
    }
}

impl RootedDir {
    pub fn open(dir: &Path) -> io::Result<Self> {
        let file = File::open(dir)?;
        if !file.metadata()?.is_dir() {
            return Err(io::Error::from(io::ErrorKind::NotADirectory));
        }
        Ok(Self { dir: file.into() })
    }

    /// Opens `path`, resolving symlinks within the root.
    pub fn open_at(&self, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let path = match path.as_os_str().is_empty() {
            true => Path::new("."),
            false => path,
        };
        let path = c_string(path.as_os_str())?;
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        loop {
            match openat2(&self.dir, &path, flags | OFlags::CLOEXEC, Mode::empty(), resolve) {
                Err(Errno::INTR | Errno::AGAIN) => {} // EAGAIN means that a rename raced with the lookup.
                result => return Ok(result?),
            }
        }
    }

    /// Opens a directory with `O_PATH`, resolving symlinks within the root.
    pub fn open_dir(&self, path: &Path) -> io::Result<OwnedFd> {
        self.open_at(path, OFlags::PATH | OFlags::DIRECTORY)
    }

    /// Whether `path` is a directory that is reached without any symlink.
    pub(crate) fn is_real_dir(&self, path: &Path) -> bool {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS;
        openat2(&self.dir, path, flags, Mode::empty(), resolve).is_ok()
    }

    /// Opens the parent directory of `path`, creating it if needed, and returns it with the last component.
    pub fn open_parent(&self, path: &Path) -> io::Result<(OwnedFd, CString)> {
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        let parent = path.parent().unwrap_or(Path::new(""));
        Ok((self.create_dir_all(parent)?, c_string(name)?))
    }

    /// Creates missing directories with mode 0755, regardless of the umask. Existing ones, including symlinks to
    /// directories, are kept.
    pub fn create_dir_all(&self, path: &Path) -> io::Result<OwnedFd> {
        match self.open_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => return other,
        }
        let mut current_path = PathBuf::new();
        let mut dir = self.open_dir(&current_path)?;
        for component in path.iter() {
            current_path.push(component);
            dir = match self.open_dir(&current_path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    create_dir(&dir, &c_string(component)?, 0o755)?;
                    self.open_dir(&current_path)?
                }
                other => other?,
            };
        }
        Ok(dir)
    }

    /// Returns the relative path of `path` with all symlinks resolved within the root. Unlike the kernel, this
    /// continues past a missing target, so that the caller can create it.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        const LINKS_MAX: u32 = 40;
        let reversed =
            |path: &Path| -> Vec<OsString> { path.iter().rev().map(Into::into).collect() };
        let (mut pending, mut resolved, mut n_links) = (reversed(path), PathBuf::new(), 0);
        while let Some(name) = pending.pop() {
            match name.as_bytes() {
                b"/" => resolved.clear(),
                b"." => {}
                b".." => drop(resolved.pop()),
                _ => {
                    resolved.push(name);
                    let Some(target) = self.link_target(&resolved)? else { continue };
                    n_links += 1;
                    if n_links > LINKS_MAX {
                        return Err(Errno::LOOP.into());
                    }
                    resolved.pop();
                    pending.extend(reversed(&target));
                }
            }
        }
        Ok(resolved)
    }

    /// Returns `None` if `path` is missing or is not a symlink.
    fn link_target(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        let file = match self.open_at(path, OFlags::PATH | OFlags::NOFOLLOW) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(None),
            other => File::from(other?),
        };
        if !file.metadata()?.is_symlink() {
            return Ok(None);
        }
        let target = readlinkat(&file, c"", Vec::new())?;
        Ok(Some(PathBuf::from(OsStr::from_bytes(target.as_bytes()))))
    }

    /// Creates a file or device node and its parent directories, unless the path already exists. The umask does not
    /// apply to a regular file.
    pub fn create_node(
        &self,
        path: &Path,
        kind: FileType,
        mode: u32,
        device: Dev,
    ) -> io::Result<()> {
        // The kernel would truncate the number to 32 bits and create a different device.
        if u32::try_from(device).is_err() {
            return Err(Errno::INVAL.into());
        }
        let (parent, name) = self.open_parent(path)?;
        if kind == FileType::RegularFile {
            let flags = OFlags::RDONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = openat(&parent, &name, flags, Mode::from(mode));
            return allow_existing(file.and_then(|it| undo_umask(&it, mode)));
        }
        allow_existing(mknodat(&parent, &name, kind, Mode::from(mode), device))
    }

    /// Opens a file for reading, or returns `None` if it is missing or is not a regular file. Merely opening a device or
    /// FIFO has effects, so the type is checked first, and that same inode is then opened through the host's /proc.
    pub(crate) fn open_regular(
        &self,
        path: &Path,
        lookup_flags: OFlags,
    ) -> io::Result<Option<File>> {
        let handle = match self.open_at(path, lookup_flags | OFlags::PATH) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        if !FileType::from_raw_mode(fstat(&handle)?.st_mode).is_file() {
            return Ok(None);
        }
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC; // A lease must not block the call.
        Ok(Some(rustix::fs::open(descriptor_path(&handle), flags, Mode::empty())?.into()))
    }

    /// Reads a small regular file. Returns `None` if it is missing or is not a regular file. Needs the host's /proc.
    pub fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = self.open_regular(path, OFlags::empty())? else { return Ok(None) };
        let mut bytes = Vec::new();
        file.take(bytes_max + 1).read_to_end(&mut bytes)?;
        match bytes.len() as u64 > bytes_max {
            true => Err(io::Error::from(io::ErrorKind::FileTooLarge)),
            false => Ok(Some(bytes)),
        }
    }
}

/// A path for the calls that reject `O_PATH` descriptors.
pub(crate) fn descriptor_path(file: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

pub(crate) fn c_string(name: &OsStr) -> io::Result<CString> {
    CString::new(name.as_bytes()).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))
}

/// `mkdirat` that ignores the umask, and succeeds if the name already exists.
pub(crate) fn create_dir(parent: &OwnedFd, name: &CStr, mode: u32) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let created = mkdirat(parent, name, Mode::from(mode));
    allow_existing(
        created.and_then(|()| undo_umask(&openat(parent, name, flags, Mode::empty())?, mode)),
    )
}

/// Adds the missing bits of `mode`, and so keeps an inherited setgid bit.
fn undo_umask(file: &OwnedFd, mode: u32) -> Result<(), Errno> {
    let actual = fstat(file)?.st_mode & 0o7777;
    if actual & mode == mode {
        return Ok(());
    }
    match fchmod(file, Mode::from(actual | mode)) {
        Err(Errno::PERM | Errno::OPNOTSUPP) => Ok(()), // The file systems of some volumes have fixed modes.
        result => result,
    }
}

fn allow_existing(result: Result<(), Errno>) -> io::Result<()> {
    match result {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn symlinks_and_dot_dot_stay_inside_root() {
        let host = tempfile::tempdir().unwrap();
        let root = host.path().join("root");
        std::fs::create_dir_all(root.join("etc")).unwrap();
        std::fs::write(host.path().join("secret"), "host").unwrap();
        std::fs::write(root.join("etc/passwd"), "inside").unwrap();
        symlink("/etc", root.join("absolute")).unwrap();
        symlink("../../../../../../etc", root.join("relative")).unwrap();
        symlink(host.path().join("secret"), root.join("leak")).unwrap();
        let rooted = RootedDir::open(&root).unwrap();
        for path in ["absolute/passwd", "relative/passwd", "etc/passwd"] {
            let contents = rooted.read(Path::new(path), 100).unwrap();
            assert_eq!(contents.as_deref(), Some(&b"inside"[..]), "{path}");
        }
        assert_eq!(rooted.read(Path::new("leak"), 100).unwrap(), None);
        assert_eq!(rooted.read(Path::new("../secret"), 100).unwrap(), None);
        rooted.create_dir_all(Path::new("absolute/a/b")).unwrap();
        assert!(root.join("etc/a/b").is_dir());
        assert!(
            rooted.read(Path::new("etc/passwd"), 3).is_err(),
            "the file exceeds the size limit"
        );
    }

    #[test]
    fn dangling_symlinks_resolve_inside_root() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("var")).unwrap();
        for (link, target) in [
            ("var/run", "../run"),
            ("absolute", "/not/there"),
            ("relative", "../../../etc/./x"),
            ("chain", "var/run/../absolute"),
            ("loop", "loop"),
        ] {
            symlink(target, root.path().join(link)).unwrap();
        }
        let rooted = RootedDir::open(root.path()).unwrap();
        for (path, expected) in [
            ("/var/run/secrets", "run/secrets"),
            ("/absolute/x", "not/there/x"),
            ("relative", "etc/x"),
            ("/chain", "not/there"),
            ("/var/..", ""),
        ] {
            assert_eq!(rooted.resolve(Path::new(path)).unwrap(), Path::new(expected), "{path}");
        }
        let error = rooted.resolve(Path::new("/loop/x")).unwrap_err();
        assert_eq!(Errno::from_io_error(&error), Some(Errno::LOOP));
    }

    #[test]
    fn rejects_device_numbers_that_the_kernel_would_truncate() {
        let root = tempfile::tempdir().unwrap();
        let rooted = RootedDir::open(root.path()).unwrap();
        let device = rustix::fs::makedev(4097, 3);
        let result = rooted.create_node(Path::new("node"), FileType::CharacterDevice, 0, device);
        assert_eq!(Errno::from_io_error(&result.unwrap_err()), Some(Errno::INVAL));
        assert!(!root.path().join("node").exists());
    }

    #[test]
    fn new_entries_ignore_the_umask() {
        let root = tempfile::tempdir().unwrap();
        let rooted = RootedDir::open(root.path()).unwrap();
        // Every usual umask takes something from this mode.
        create_dir(&rooted.dir, c"dir", 0o777).unwrap();
        rooted.create_node(Path::new("file"), FileType::RegularFile, 0o777, 0).unwrap();
        for name in ["dir", "file"] {
            rooted.create_node(Path::new(name), FileType::RegularFile, 0o600, 0).unwrap();
            assert_eq!(rustix::fs::stat(root.path().join(name)).unwrap().st_mode & 0o777, 0o777);
        }
    }

    #[test]
    fn normalizes_or_rejects_paths() {
        assert_eq!(normalize_path(b"./a//b/").unwrap(), Path::new("a/b"));
        assert_eq!(normalize_path(b"/etc/passwd").unwrap(), Path::new("etc/passwd"));
        assert_eq!(normalize_path(b"./").unwrap(), Path::new(""));
        assert_eq!(normalize_path(b"a/../b"), Err(InvalidPath::ParentDir));
        assert_eq!(normalize_path(&[b'a'; 5000]), Err(InvalidPath::TooLong));
        assert_eq!(normalize_path(b"a\0b"), Err(InvalidPath::Nul));
    }

    #[test]
    fn read_checks_the_type_before_opening() {
        let root = tempfile::tempdir().unwrap();
        let rooted = RootedDir::open(root.path()).unwrap();
        // Opening a socket's file fails, which reveals an attempt without the need for a device.
        for (name, kind) in [("fifo", FileType::Fifo), ("socket", FileType::Socket)] {
            rooted.create_node(Path::new(name), kind, 0o600, 0).unwrap();
            assert_eq!(rooted.read(Path::new(name), 100).unwrap(), None, "{name}");
        }
    }
}
