//! Files inside a volume, opened so that no path of a pod's leads out of it.
//!
//! Containers write into volumes, links too, and may exchange them while we look. So the kernel walks a path beneath
//! the volume's open root (`openat2` with RESOLVE_BENEATH), and what is done then is done to the open file, never to
//! its name. Kernels before 5.6 have no openat2: there each step is opened by itself and links are followed here.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, ReadDir};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat, openat2, readlinkat};
use nix::sys::stat::{Mode, SFlag, fchmod, fstat, mkdirat};

/// As many links as the kernel follows in one path.
const LINKS_MAX: u32 = 40;
/// How often a walk is begun again that a rename has disturbed.
const WALKS_MAX: u32 = 1000;
/// A path that is longer begins anew at the folder that it has reached: the kernel takes 4096 bytes.
const PATH_BYTES_MAX: usize = 2048;

/// A folder, held open, as the root of all that is looked for.
#[derive(Debug)]
pub struct Beneath {
    root: OwnedFd,
}

impl Beneath {
    pub fn open(folder: &Path) -> io::Result<Self> {
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        Ok(Self { root: nix::fcntl::open(folder, flags, Mode::empty())? })
    }

    /// One that `find` or `make_folders` gave.
    pub fn of(root: OwnedFd) -> Self {
        Self { root }
    }

    /// What lies at `path`, as a name for the open file (O_PATH). A link out of the folder is an error.
    pub fn find(&self, path: &Path) -> io::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        for _ in 0..WALKS_MAX {
            match openat2(&self.root, path, how) {
                Err(Errno::EAGAIN | Errno::EINTR) => {}
                // EPERM: a sandbox around us that does not know the call.
                Err(Errno::ENOSYS | Errno::EPERM) => return self.walk(path),
                other => return Ok(other?),
            }
        }
        Err(Errno::EAGAIN.into())
    }

    /// `find` for kernels without openat2. Nothing is opened by more than one name, and `..` goes back to a folder
    /// that was walked through, so links exchanged meanwhile lead nowhere else.
    fn walk(&self, path: &Path) -> io::Result<OwnedFd> {
        let mut left: Vec<OsString> = steps(path)?;
        let mut walked = vec![self.root.try_clone()?];
        let mut n_links = 0;
        while let Some(step) = left.pop() {
            if step == ".." {
                walked.pop();
                if walked.is_empty() {
                    return Err(Errno::EXDEV.into());
                }
                continue;
            }
            let here = walked.last().ok_or(Errno::EXDEV)?;
            let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
            let found = openat(here, step.as_os_str(), flags, Mode::empty())?;
            if kind(&found)? != SFlag::S_IFLNK {
                walked.push(found);
                continue;
            }
            n_links += 1;
            if n_links > LINKS_MAX {
                return Err(Errno::ELOOP.into());
            }
            left.extend(steps(Path::new(&readlinkat(&found, "")?))?);
        }
        walked.pop().ok_or_else(|| Errno::EXDEV.into())
    }

    /// The folder at `path`; those that are missing are made with this mode, whatever the umask.
    pub fn make_folders(&self, path: &Path, mode: u32) -> io::Result<OwnedFd> {
        let mut folder = self.root.try_clone()?;
        let mut so_far = PathBuf::new();
        for component in path.components() {
            let name = match component {
                Component::Normal(name) => name,
                Component::CurDir => continue,
                _ => return Err(Errno::EXDEV.into()),
            };
            so_far.push(name);
            folder = match self.find(&so_far) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    make_folder(&folder, name, mode)?
                }
                other => other?,
            };
        }
        Ok(folder)
    }

    /// A new file at `path`, in folders of mode 755 that are made if missing. Nothing may be there.
    pub fn create(&self, path: &Path, mode: u32) -> io::Result<File> {
        let name = path.file_name().ok_or(Errno::EINVAL)?;
        let folder = self.make_folders(path.parent().unwrap_or(Path::new("")), 0o755)?;
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW;
        let file = openat(&folder, name, flags | OFlag::O_CLOEXEC, Mode::S_IRUSR | Mode::S_IWUSR)?;
        fchmod(&file, Mode::from_bits_truncate(mode))?;
        Ok(file.into())
    }

    /// Shows `visit` each folder of the tree with its entries, and goes on into those that it names. What is gone by then, or is
    /// no folder any more, is passed over. Few descriptors are open however deep the folders nest.
    pub fn each_folder(self, mut visit: impl FnMut(&OwnedFd, ReadDir) -> Vec<OsString>) {
        let mut left = vec![(Rc::new(self), PathBuf::new())];
        while let Some((mut base, mut path)) = left.pop() {
            let Ok(opened) = base.find(&path) else { continue };
            let Ok(entries) = fs::read_dir(reachable(&opened)) else { continue };
            let within = visit(&opened, entries);
            if path.as_os_str().len() > PATH_BYTES_MAX {
                (base, path) = (Rc::new(Self::of(opened)), PathBuf::new());
            }
            left.extend(within.into_iter().map(|it| (base.clone(), path.join(it))));
        }
    }

    /// The whole content of a regular file.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.read_at_most(path, usize::MAX)
    }

    /// As `read`, of a file that a container may have made as long as it likes: a longer one is an error.
    pub fn read_at_most(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        let found = self.find(path)?;
        if kind(&found)? != SFlag::S_IFREG {
            return Err(Errno::EINVAL.into()); // A pipe would keep its reader for ever.
        }
        let mut content = Vec::new();
        let one_more = (bytes_max as u64).saturating_add(1);
        File::open(reachable(&found))?.take(one_more).read_to_end(&mut content)?;
        if content.len() > bytes_max { Err(Errno::EFBIG.into()) } else { Ok(content) }
    }
}

/// A path by which this process reaches an open file whatever happens to its names.
pub fn reachable(file: &OwnedFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Whether it is a folder, a file, a link, …
pub fn kind(file: &OwnedFd) -> io::Result<SFlag> {
    Ok(SFlag::from_bits_truncate(fstat(file)?.st_mode & SFlag::S_IFMT.bits()))
}

/// The last one first.
fn steps(path: &Path) -> io::Result<Vec<OsString>> {
    let mut out = Vec::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => out.push(name.to_owned()),
            Component::ParentDir => out.push(OsString::from("..")),
            Component::CurDir => {}
            Component::RootDir | Component::Prefix(_) => return Err(Errno::EXDEV.into()),
        }
    }
    out.reverse();
    Ok(out)
}

fn make_folder(parent: &OwnedFd, name: &OsStr, mode: u32) -> io::Result<OwnedFd> {
    let mode = Mode::from_bits_truncate(mode);
    match mkdirat(parent, name, mode) {
        Ok(()) | Err(Errno::EEXIST) => {} // Another container of the pod was quicker.
        Err(error) => return Err(error.into()),
    }
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let made = openat(parent, name, flags, Mode::empty())?;
    fchmod(&made, mode)?;
    Ok(made)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use super::*;

    /// A volume with links of every kind, beside a folder that none of them may reach.
    fn volume() -> (tempfile::TempDir, Beneath) {
        let host = tempfile::tempdir().unwrap();
        let root = host.path().join("volume");
        fs::create_dir_all(root.join("data/deep")).unwrap();
        fs::create_dir(host.path().join("outside")).unwrap();
        fs::write(host.path().join("outside/file"), "host").unwrap();
        fs::write(root.join("data/file"), "inside").unwrap();
        for (to, link) in [
            ("data", "inside"),
            ("../data/deep", "data/back"),
            ("../outside", "relative"),
            ("data/../../outside", "long-way"),
            ("loop", "loop"),
        ] {
            symlink(to, root.join(link)).unwrap();
        }
        symlink(host.path().join("outside"), root.join("absolute")).unwrap();
        symlink("/proc/self/root", root.join("magic")).unwrap();
        let beneath = Beneath::open(&root).unwrap();
        (host, beneath)
    }

    #[test]
    fn links_are_followed_inside_and_refused_outside_by_either_way() {
        let (_host, beneath) = volume();
        let ways: [fn(&Beneath, &Path) -> io::Result<OwnedFd>; 2] = [Beneath::find, Beneath::walk];
        for way in ways {
            let inode = |path: &str| {
                way(&beneath, Path::new(path)).map(|it| fs::metadata(reachable(&it)).unwrap().ino())
            };
            assert_eq!(inode("inside/file").unwrap(), inode("data/file").unwrap());
            assert_eq!(inode("data/back").unwrap(), inode("data/deep").unwrap());
            assert_eq!(inode("data/deep/../file").unwrap(), inode("data/file").unwrap());
            for path in [
                "relative",
                "relative/file",
                "long-way/file",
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
    fn missing_folders_are_made_inside_only_and_with_their_mode() {
        let (host, beneath) = volume();
        beneath.make_folders(Path::new("inside/a/b"), 0o2777).unwrap();
        for path in ["volume/data/a", "volume/data/a/b"] {
            let mode = fs::metadata(host.path().join(path)).unwrap().permissions().mode();
            assert_eq!(mode & 0o7777, 0o2777, "{path}");
        }
        for path in ["absolute/new", "relative/new", "../new", "/new", "data/file/new"] {
            assert!(beneath.make_folders(Path::new(path), 0o755).is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(host.path().join("outside")).unwrap().count(), 1);
    }

    #[test]
    fn files_are_made_and_read_without_following_anybody() {
        let (host, beneath) = volume();
        assert_eq!(beneath.read(Path::new("inside/file")).unwrap(), b"inside");
        assert!(beneath.read(Path::new("absolute/file")).is_err());
        assert!(beneath.read(Path::new("data")).is_err());
        beneath.create(Path::new("new/file"), 0o640).unwrap();
        let made = fs::metadata(host.path().join("volume/new/file")).unwrap();
        assert_eq!(made.permissions().mode() & 0o777, 0o640);
        symlink(host.path().join("outside/made"), host.path().join("volume/trap")).unwrap();
        assert!(beneath.create(Path::new("trap"), 0o644).is_err());
        assert!(!host.path().join("outside/made").exists());
    }
}
