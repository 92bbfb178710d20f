//! Makes and removes a pod's volumes on this host.
//!
//! Layout, the kubelet's, because log and backup agents know it:
//! `ROOT/pods/UID/volumes/kubernetes.io~KIND/NAME`. A volume is set up once, whole, in a pod's life: what its
//! containers make of its mode, owner and content is theirs. Removal never follows what a container put there: mounts
//! below the pod's folder are detached first, and symbolic links are removed, not followed.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::content::Files;
use crate::file_system;
use crate::folder;
use crate::ownership::{self, Change};
use crate::payload::{self, PayloadError, Written};
use crate::plan::{HostPathKind, Source, Volume};

/// Why a volume could not be made or removed.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("volume {volume}: {doing} {path}")]
    Io {
        volume: String,
        doing: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("volume {volume}: hostPath {path} is no {wanted:?}")]
    WrongKind { volume: String, path: PathBuf, wanted: HostPathKind },
    #[error("volume {volume}")]
    Payload {
        volume: String,
        #[source]
        source: PayloadError,
    },
}

/// Pods that begin together may share a folder. Who came second would put an empty one in the place of what the first has
/// mounted already.
static MAKING: Mutex<()> = Mutex::new(());

/// A pod's volumes below one folder.
#[derive(Debug, Clone)]
pub struct PodVolumes {
    pub(crate) folder: PathBuf,
    root: PathBuf,
    group: Option<u32>,
    change: Change,
}

impl PodVolumes {
    /// `root` is the kubelet's folder, `/var/lib/kubelet` on an ordinary host; `group` is the pod's fsGroup.
    pub fn new(root: &Path, pod_uid: &str, group: Option<u32>) -> Self {
        Self {
            folder: root.join("pods").join(pod_uid),
            root: root.to_owned(),
            group,
            change: Change::Always,
        }
    }

    /// When the files in a folder that outlives pods are given to the group.
    pub fn giving(self, change: Change) -> Self {
        Self { change, ..self }
    }

    /// Where the volume is, or will be, on the host.
    pub fn path(&self, volume: &Volume) -> PathBuf {
        let kind = match &volume.source {
            Source::HostPath { path, .. } => return PathBuf::from(path),
            Source::Folder { volume } => return folder::all(&self.root).join(volume),
            Source::Mounted { at, .. } => return at.clone(),
            // Nothing is made there.
            Source::Claim { .. } => "kubernetes.io~claim",
            Source::Driven(_) => "kubernetes.io~csi",
            Source::Iscsi(_) => "kubernetes.io~iscsi",
            Source::FileSystem(it) => it.folder(),
            Source::Image { .. } => "kubernetes.io~image",
            Source::EmptyDir { .. } | Source::HugePages { .. } => "kubernetes.io~empty-dir",
            Source::Projected { .. } => "kubernetes.io~projected",
        };
        self.folder.join("volumes").join(kind).join(&volume.name)
    }

    /// Makes an emptyDir or checks a hostPath. Projected volumes are made by `write`. `memory_bytes` bounds a volume
    /// in memory.
    pub fn make(&self, volume: &Volume, memory_bytes: Option<u64>) -> Result<(), VolumeError> {
        let path = self.path(volume);
        match &volume.source {
            Source::EmptyDir { in_memory: true, .. } => {
                self.make_tmpfs(volume, &path, self.mode(), memory_bytes)
            }
            Source::EmptyDir { in_memory: false, .. } => {
                doing(volume, "making", &path, self.make_empty(&path))
            }
            Source::HugePages { page } => {
                let mut options = self.options(self.mode());
                if !page.is_empty() {
                    options.push_str(&format!(",pagesize={page}"));
                }
                self.mount_own(volume, &path, "hugetlbfs", &options)
            }
            // Mounted before, by whoever starts programs.
            Source::FileSystem(it) if it.is_given_to_group() => {
                doing(volume, "setting the group of", &path, self.give_to_group(volume, &path))
            }
            Source::FileSystem(_) => Ok(()),
            Source::Folder { .. } => {
                doing(volume, "making", &path, self.make_empty(&path))?;
                doing(volume, "setting the group of", &path, self.give_to_group(volume, &path))
            }
            Source::Mounted { needs_group: true, .. } => {
                doing(volume, "setting the group of", &path, self.give_to_group(volume, &path))
            }
            Source::Mounted { .. } => Ok(()),
            Source::Claim { .. } | Source::Driven(_) | Source::Iscsi(_) => {
                let unknown = Err(io::Error::other("nobody said where the volume is"));
                doing(volume, "looking for", &path, unknown)
            }
            Source::HostPath { kind, .. } => make_host_path(volume, &path, *kind),
            Source::Projected { .. } | Source::Image { .. } => Ok(()),
        }
    }

    /// Brings a projected volume's files up to date.
    pub fn write(
        &self,
        volume: &Volume,
        files: &Files,
        stamp: &str,
    ) -> Result<Written, VolumeError> {
        let path = self.path(volume);
        if holds_secrets(volume) {
            // What is secret never reaches a disk.
            self.make_tmpfs(volume, &path, 0o755, None)?;
        }
        payload::write(&path, files, stamp, self.group)
            .map_err(|source| VolumeError::Payload { volume: volume.name.clone(), source })
    }

    /// Any user of the pod may write; with an fsGroup new files belong to the group.
    fn mode(&self) -> u32 {
        if self.group.is_some() { 0o2777 } else { 0o777 }
    }

    /// Made beside and renamed: a folder that is there has been set up, whoever made it.
    fn make_empty(&self, path: &Path) -> io::Result<()> {
        let _turn = MAKING.lock().unwrap_or_else(PoisonError::into_inner);
        if path.exists() {
            return Ok(());
        }
        // No volume has such a name.
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let beside = path.with_file_name(format!(".{name}.new"));
        match fs::remove_dir(&beside) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => fs::create_dir_all(&beside)?,
        }
        chown(&beside, None, self.group)?;
        fs::set_permissions(&beside, fs::Permissions::from_mode(self.mode()))?;
        fs::rename(&beside, path)
    }

    /// Once in a pod's life, however often its containers and kactor begin anew: what they close later stays closed.
    fn give_to_group(&self, volume: &Volume, path: &Path) -> io::Result<()> {
        let Some(group) = self.group else { return Ok(()) };
        let given = self.folder.join("volumes").join("kactor.io~folder").join(&volume.name);
        if given.exists() {
            return Ok(());
        }
        ownership::give(path, group, self.change)?;
        fs::create_dir_all(given)
    }

    fn make_tmpfs(
        &self,
        volume: &Volume,
        path: &Path,
        mode: u32,
        limit: Option<u64>,
    ) -> Result<(), VolumeError> {
        let mut options = self.options(mode);
        options.extend(limit.map(|it| format!(",size={it}")));
        self.mount_own(volume, path, "tmpfs", &options)
    }

    fn options(&self, mode: u32) -> String {
        let mut options = format!("mode={mode:o}");
        options.extend(self.group.map(|it| format!(",gid={it}")));
        options
    }

    /// Its mode and owner come with the mount: one that is there has been set up.
    fn mount_own(
        &self,
        volume: &Volume,
        path: &Path,
        kind: &str,
        options: &str,
    ) -> Result<(), VolumeError> {
        doing(volume, "making", path, fs::create_dir_all(path))?;
        if doing(volume, "looking at", path, is_mounted(path))? {
            return Ok(());
        }
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        let mounted = mount(Some(kind), path, Some(kind), flags, Some(options));
        doing(volume, "mounting memory on", path, mounted.map_err(io::Error::from))
    }

    /// Detaches and removes everything below the pod's volumes folder. Doing it again does nothing.
    pub fn remove(&self) -> Result<(), VolumeError> {
        let failed = |doing, path: &Path, source| VolumeError::Io {
            volume: "*".to_owned(),
            doing,
            path: path.to_owned(),
            source,
        };
        let held = self.folder.join(crate::sub_path::FOLDER);
        crate::sub_path::let_go(&held).map_err(|it| failed("letting go of", &held, it))?;
        let folder = self.folder.join("volumes");
        unmount_below(&folder).map_err(|it| failed("unmounting what is below", &folder, it))?;
        for kind in file_system::FOLDERS {
            let points = folder.join(kind);
            remove_mount_points(&points).map_err(|it| failed("removing", &points, it))?;
        }
        match fs::remove_dir_all(&folder) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(failed("removing", &folder, error))
            }
            _ => Ok(()),
        }
    }
}

/// A server may have answered after all, when nobody waited any more: what it holds must not be removed with the folder. One that is
/// mounted by now is busy, and unmounted at the next attempt; one that is gone takes no mount.
fn remove_mount_points(folder: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for entry in entries {
        match fs::remove_dir(entry?.path()) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => return Err(error),
            _ => {} // What else is there is the pod's, and goes with its folder.
        }
    }
    Ok(())
}

fn holds_secrets(volume: &Volume) -> bool {
    use crate::plan::Projection::{Secret, ServiceAccountToken};
    let Source::Projected { sources, .. } = &volume.source else { return false };
    sources.iter().any(|it| matches!(it, Secret { .. } | ServiceAccountToken { .. }))
}

fn doing<T>(
    volume: &Volume,
    doing: &'static str,
    path: &Path,
    result: io::Result<T>,
) -> Result<T, VolumeError> {
    let (volume, path) = (volume.name.clone(), path.to_owned());
    result.map_err(|source| VolumeError::Io { volume, doing, path, source })
}

/// Makes what its kind says is made, and checks the rest. Without a kind a missing folder is made as well, as container
/// runtimes do.
fn make_host_path(volume: &Volume, path: &Path, kind: HostPathKind) -> Result<(), VolumeError> {
    use HostPathKind::{Any, DirectoryOrCreate, FileOrCreate};
    if matches!(kind, Any | DirectoryOrCreate | FileOrCreate) && !path.exists() {
        let (made, mode) = match kind {
            FileOrCreate => (fs::File::create_new(path).map(drop), 0o644),
            _ => (fs::create_dir_all(path), 0o755),
        };
        doing(volume, "making", path, made)?;
        let opened = fs::set_permissions(path, fs::Permissions::from_mode(mode));
        return doing(volume, "changing the mode of", path, opened);
    }
    if kind == Any {
        return Ok(());
    }
    let it = doing(volume, "looking at", path, fs::metadata(path))?.file_type();
    let right = match kind {
        Any => true,
        HostPathKind::Directory | DirectoryOrCreate => it.is_dir(),
        HostPathKind::File | FileOrCreate => it.is_file(),
        HostPathKind::Socket => it.is_socket(),
        HostPathKind::CharDevice => it.is_char_device(),
        HostPathKind::BlockDevice => it.is_block_device(),
    };
    let wrong = || VolumeError::WrongKind {
        volume: volume.name.clone(),
        path: path.to_owned(),
        wanted: kind,
    };
    if right { Ok(()) } else { Err(wrong()) }
}

/// Detaches everything that is mounted at or below `folder`, so that removing the folder cannot reach what is mounted
/// there, a folder of the host among it. An error means that something may still be.
pub fn unmount_below(folder: &Path) -> io::Result<()> {
    unmount(folder, |_, _| true)
}

/// As `unmount_below`, but what is mounted at `folder` itself stays: a disk that somebody gave it.
pub fn unmount_inside(folder: &Path) -> io::Result<()> {
    unmount(folder, |point, folder| point != folder)
}

fn unmount(folder: &Path, is_meant: fn(&Path, &Path) -> bool) -> io::Result<()> {
    // The kernel names mount points without links.
    let folder = match folder.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    let table = fs::read("/proc/self/mountinfo")?;
    let is_ours = |it: &Path| it.starts_with(&folder) && is_meant(it, &folder);
    for path in mount_points(&table).iter().filter(|it| is_ours(it)).rev() {
        umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?;
    }
    Ok(())
}

/// Whether something is mounted there. What it is, is not asked: a server that is gone would not answer.
pub fn is_mount_point(path: &Path) -> io::Result<bool> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(true) };
    // The kernel names mount points without links.
    let parent = match parent.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        other => other?,
    };
    Ok(mount_points(&fs::read("/proc/self/mountinfo")?).contains(&parent.join(name)))
}

/// Parents before children; of several at one place each.
fn mount_points(table: &[u8]) -> Vec<PathBuf> {
    use std::os::unix::ffi::OsStringExt;
    let lines = table.split(|it| *it == b'\n');
    let points = lines.filter_map(|it| it.split(|it| *it == b' ').nth(4));
    let mut found: Vec<PathBuf> =
        points.map(|it| PathBuf::from(std::ffi::OsString::from_vec(unescape(it)))).collect();
    found.sort();
    found
}

/// A tmpfs is a device of its own.
fn is_mounted(path: &Path) -> io::Result<bool> {
    let parent = path.parent().unwrap_or(path);
    Ok(fs::metadata(path)?.dev() != fs::metadata(parent)?.dev())
}

/// mountinfo writes blanks, tabs, newlines and backslashes as three octal digits (proc(5)).
fn unescape(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((&first, tail)) = rest.split_first() {
        let octal = |it: &[u8]| it.iter().all(|b| (b'0'..=b'7').contains(b));
        if first == b'\\' && tail.len() >= 3 && octal(&tail[..3]) {
            let value = tail[..3].iter().fold(0_u32, |sum, b| sum * 8 + u32::from(b - b'0'));
            out.push(value as u8);
            rest = &tail[3..];
        } else {
            out.push(first);
            rest = tail;
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(source: Source) -> Volume {
        Volume { name: "v".to_owned(), source }
    }

    fn empty(in_memory: bool) -> Volume {
        volume(Source::EmptyDir { in_memory, size_limit: None })
    }

    #[test]
    fn an_empty_dir_is_made_once_and_removed_whole() {
        let root = tempfile::tempdir().unwrap();
        let volumes = PodVolumes::new(root.path(), "uid", None);
        let it = empty(false);
        volumes.make(&it, None).unwrap();
        fs::write(volumes.path(&it).join("kept"), "x").unwrap();
        volumes.make(&it, None).unwrap();
        assert!(volumes.path(&it).join("kept").exists(), "a second start keeps what is there");
        std::os::unix::fs::symlink("/", volumes.path(&it).join("root")).unwrap();
        volumes.remove().unwrap();
        assert!(!volumes.path(&it).exists() && Path::new("/proc").exists());
        volumes.remove().unwrap();
    }

    #[test]
    fn what_a_container_made_of_a_volume_stays() {
        let root = tempfile::tempdir().unwrap();
        // Only root can mount, or give a folder to a group that it is not in.
        let is_root = nix::unistd::geteuid().is_root();
        let kinds = if is_root { vec![false, true] } else { vec![false] };
        for (number, in_memory) in kinds.into_iter().enumerate() {
            for group in [None, is_root.then_some(2000)] {
                let uid = format!("{number}-{group:?}");
                let volumes = PodVolumes::new(root.path(), &uid, group);
                let it = empty(in_memory);
                let seen = || {
                    let about = fs::metadata(volumes.path(&it)).unwrap();
                    (about.permissions().mode() & 0o7777, about.gid())
                };
                volumes.make(&it, Some(1 << 20)).unwrap();
                let first = seen();
                assert_eq!(first.0, if group.is_some() { 0o2777 } else { 0o777 });
                assert!(group.is_none_or(|it| it == first.1));
                let closed = fs::Permissions::from_mode(0o700);
                fs::set_permissions(volumes.path(&it), closed).unwrap();
                volumes.make(&it, Some(1 << 20)).unwrap();
                assert_eq!(seen(), (0o700, first.1), "in memory: {in_memory}");
                volumes.remove().unwrap();
            }
        }
    }

    #[test]
    fn host_paths_are_made_or_checked_as_their_kind_says() {
        let root = tempfile::tempdir().unwrap();
        let volumes = PodVolumes::new(root.path(), "uid", None);
        let path = |name: &str| root.path().join(name);
        let make = |name: &str, kind| {
            let path = path(name).display().to_string();
            volumes.make(&volume(Source::HostPath { path, kind }), None)
        };
        let mode = |name: &str| fs::metadata(path(name)).unwrap().permissions().mode() & 0o777;
        assert!(make("made", HostPathKind::Directory).is_err());
        make("made/deep", HostPathKind::DirectoryOrCreate).unwrap();
        assert_eq!(mode("made/deep"), 0o755);
        make("any/deep", HostPathKind::Any).unwrap();
        assert_eq!(mode("any/deep"), 0o755);
        make("file", HostPathKind::FileOrCreate).unwrap();
        assert_eq!((mode("file"), fs::read(path("file")).unwrap().len()), (0o644, 0));
        assert!(make("none/file", HostPathKind::FileOrCreate).is_err(), "its folder must be there");
        let error = make("made", HostPathKind::File).unwrap_err();
        assert!(error.to_string().ends_with("is no File"), "{error}");
    }

    #[test]
    fn a_disk_that_the_folder_has_for_itself_stays() {
        if !nix::unistd::geteuid().is_root() {
            return; // Only root can mount.
        }
        let root = tempfile::tempdir().unwrap();
        let (disk, volume) = (root.path().join("disk"), root.path().join("disk/volume"));
        for path in [disk.as_path(), volume.as_path()] {
            fs::create_dir(path).unwrap();
            let (tmpfs, options) = (Some("tmpfs"), None::<&str>);
            mount(tmpfs, path, tmpfs, MsFlags::empty(), options).unwrap();
        }
        unmount_inside(&disk).unwrap();
        assert!(is_mounted(&disk).unwrap() && !is_mounted(&volume).unwrap());
        unmount_below(&disk).unwrap();
        assert!(!is_mounted(&disk).unwrap());
    }

    #[test]
    fn mount_points_with_blanks_are_read_back() {
        let table = b"1 1 0:1 / /a\\040b\\134c rw - tmpfs t rw\n2 1 0:1 / / rw - tmpfs t rw\n";
        assert_eq!(mount_points(table), [Path::new("/"), Path::new(r"/a b\c")]);
    }
}
