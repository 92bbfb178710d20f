//! Creates and removes a pod's volumes on this host.
//!
//! It uses the kubelet's layout, which log and backup agents know: `ROOT/pods/UID/volumes/kubernetes.io~KIND/NAME`. A
//! volume is set up atomically, once in a pod's lifetime; later changes by its containers to the mode, owner or content
//! are kept. Removal never follows anything that a container created: mounts under the pod directory are detached
//! first, and symlinks are removed, not followed.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use kactor_runtime::env::{durable, tree};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;

use crate::content::VolumePayload;
use crate::file_system;
use crate::kubelet_mounts::KubeletMounts;
use crate::local_dir;
use crate::ownership::{self, FsGroupChangePolicy};
use crate::payload::{self, PayloadError, WriteOutcome};
use crate::volume_spec::{HostPathKind, Volume, VolumeSource};

mod placement;

const EMPTY_DIR: &str = "kubernetes.io~empty-dir";
const PROJECTED_DIR: &str = "kubernetes.io~projected";
const DETACH_FLAGS: MntFlags = MntFlags::MNT_DETACH.union(MntFlags::UMOUNT_NOFOLLOW);

/// Why a volume could not be created or removed.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("volume {volume}: failed to {operation} {path}")]
    Io {
        volume: String,
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("volume {volume}: hostPath {path} is not of type {expected:?}")]
    WrongKind { volume: String, path: PathBuf, expected: HostPathKind },
    #[error("volume {volume}: {}", local_dir::describe_missing(path))]
    MissingDirectory { volume: String, path: PathBuf },
    #[error("volume {volume}")]
    Payload {
        volume: String,
        #[source]
        source: PayloadError,
    },
}

/// Serializes directory creation, because concurrently starting pods may share a directory. Without this lock, the
/// second pod would replace the directory that the first has already mounted with an empty one.
static CREATE_LOCK: Mutex<()> = Mutex::new(());

/// The volumes of one pod, under its directory.
#[derive(Debug, Clone)]
pub struct PodVolumes {
    pub(crate) dir: PathBuf,
    root: PathBuf,
    /// `None` if the mounts are under `dir` too.
    kubelet: Option<KubeletMounts>,
    fs_group: Option<u32>,
    policy: FsGroupChangePolicy,
}

impl PodVolumes {
    /// `root` holds the volumes' data, in the layout of a kubelet directory.
    pub fn new(root: &Path, pod_uid: &str, fs_group: Option<u32>) -> Self {
        Self {
            dir: root.join("pods").join(pod_uid),
            root: root.to_owned(),
            kubelet: None,
            fs_group,
            policy: FsGroupChangePolicy::Always,
        }
    }

    /// Sets the `fsGroupChangePolicy` for persistent volumes.
    pub fn with_fs_group_policy(self, policy: FsGroupChangePolicy) -> Self {
        Self { policy, ..self }
    }

    /// Returns the path that the volume has unless it is mounted in the kubelet directory.
    fn data_path(&self, volume: &Volume) -> PathBuf {
        let kind = match &volume.source {
            VolumeSource::HostPath { path, .. } => return PathBuf::from(path),
            VolumeSource::LocalDir { volume } => return volume.dir(&self.root),
            VolumeSource::CsiMounted { target_path, .. } => return target_path.clone(),
            // Unresolved sources have placeholder paths at which nothing is created.
            VolumeSource::Pvc { .. } => "kubernetes.io~claim",
            VolumeSource::Csi(_) => "kubernetes.io~csi",
            VolumeSource::Iscsi(_) => "kubernetes.io~iscsi",
            VolumeSource::FileSystem(it) => it.plugin_dir(),
            VolumeSource::Image { .. } => "kubernetes.io~image",
            VolumeSource::EmptyDir { .. } | VolumeSource::HugePages { .. } => EMPTY_DIR,
            VolumeSource::Projected { .. } => PROJECTED_DIR,
        };
        self.dir.join("volumes").join(kind).join(&volume.name)
    }

    /// Creates an emptyDir or checks a hostPath. Projected volumes are created by `write`. `memory_bytes` limits a
    /// memory-backed volume.
    pub fn set_up(&self, volume: &Volume, memory_bytes: Option<u64>) -> Result<(), VolumeError> {
        let path = self.path(volume);
        match &volume.source {
            VolumeSource::EmptyDir { in_memory: true, .. } => {
                // The kubelet leaves the sticky bit that a tmpfs has by default.
                self.mount_tmpfs(volume, &path, self.mode() | nix::libc::S_ISVTX, memory_bytes)
            }
            VolumeSource::EmptyDir { in_memory: false, .. } => with_context(
                volume,
                "create",
                &path,
                create_dir_once(&path, self.mode(), self.fs_group),
            ),
            VolumeSource::HugePages { page_size: page } => {
                let mut options = self.memory_fs_options(self.mode());
                if !page.is_empty() {
                    options.push_str(&format!(",pagesize={page}"));
                }
                self.mount_memory_fs(volume, &path, "hugetlbfs", &options)
            }
            // The caller has already run `mount`.
            VolumeSource::FileSystem(it) if it.applies_fs_group() => with_context(
                volume,
                "set the group of",
                &path,
                self.apply_fs_group_once(volume, &path),
            ),
            VolumeSource::FileSystem(_) => Ok(()),
            VolumeSource::LocalDir { .. } => {
                if !with_context(volume, "stat", &path, path.try_exists())? {
                    return Err(VolumeError::MissingDirectory {
                        volume: volume.name.clone(),
                        path,
                    });
                }
                with_context(
                    volume,
                    "set the group of",
                    &path,
                    self.apply_fs_group_once(volume, &path),
                )
            }
            VolumeSource::CsiMounted { needs_fs_group: true, .. } => with_context(
                volume,
                "set the group of",
                &path,
                self.apply_fs_group_once(volume, &path),
            ),
            VolumeSource::CsiMounted { .. } => Ok(()),
            VolumeSource::Pvc { .. } | VolumeSource::Csi(_) | VolumeSource::Iscsi(_) => {
                let unresolved = Err(io::Error::other("the volume source has not been resolved"));
                with_context(volume, "find", &path, unresolved)
            }
            VolumeSource::HostPath { kind, .. } => prepare_host_path(volume, &path, *kind),
            VolumeSource::Projected { .. } | VolumeSource::Image { .. } => Ok(()),
        }
    }

    /// Updates a projected volume's files.
    pub fn write(
        &self,
        volume: &Volume,
        files: &VolumePayload,
        version: &str,
    ) -> Result<WriteOutcome, VolumeError> {
        let path = self.path(volume);
        if contains_secrets(volume) {
            // Secrets are kept on a tmpfs and never reach a disk.
            self.mount_tmpfs(volume, &path, 0o755, None)?;
        }
        payload::write(&path, files, version, self.fs_group)
            .map_err(|source| VolumeError::Payload { volume: volume.name.clone(), source })
    }

    /// Returns the mode of an emptyDir: any user in the pod may write, and with an fsGroup, new files belong to that
    /// group.
    fn mode(&self) -> u32 {
        if self.fs_group.is_some() { 0o2777 } else { 0o777 }
    }

    /// Applies the fsGroup once in a pod's lifetime, across container and kactor restarts, so that permissions that its
    /// containers tighten later are kept.
    fn apply_fs_group_once(&self, volume: &Volume, path: &Path) -> io::Result<()> {
        let Some(fs_group) = self.fs_group else { return Ok(()) };
        // This empty directory records that the fsGroup has been applied.
        let marker = self.dir.join("volumes").join("kactor.io~folder").join(&volume.name);
        if marker.exists() {
            return Ok(());
        }
        ownership::apply_fs_group(path, fs_group, self.policy)?;
        // Within one file system, the journal keeps the marker behind the changes that it stands for.
        fs::create_dir_all(&self.dir)?;
        if fs::metadata(path)?.dev() != fs::metadata(&self.dir)?.dev() {
            durable::sync_file_system(path)?;
        }
        fs::create_dir_all(marker)
    }

    fn mount_tmpfs(
        &self,
        volume: &Volume,
        path: &Path,
        mode: u32,
        limit: Option<u64>,
    ) -> Result<(), VolumeError> {
        let mut options = self.memory_fs_options(mode);
        options.extend(limit.map(|it| format!(",size={it}")));
        self.mount_memory_fs(volume, path, "tmpfs", &options)
    }

    fn memory_fs_options(&self, mode: u32) -> String {
        let mut options = format!("mode={mode:o}");
        options.extend(self.fs_group.map(|it| format!(",gid={it}")));
        options
    }

    /// Mounts a tmpfs or hugetlbfs unless it is already mounted. The mode and owner are mount options, so an existing
    /// mount is fully set up.
    fn mount_memory_fs(
        &self,
        volume: &Volume,
        path: &Path,
        kind: &str,
        options: &str,
    ) -> Result<(), VolumeError> {
        with_context(volume, "link to", path, self.link_mount_point(volume, path))?;
        with_context(volume, "create", path, fs::create_dir_all(path))?;
        if with_context(volume, "stat", path, is_memory_fs_mounted(path))? {
            return Ok(());
        }
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        let mount_with = |options: &str| mount(Some(kind), path, Some(kind), flags, Some(options));
        // `noswap` keeps Secrets off the disk. Linux before 6.4 and user namespaces reject it.
        let mounted = match (kind == "tmpfs").then(|| mount_with(&format!("{options},noswap"))) {
            None | Some(Err(nix::errno::Errno::EINVAL)) => mount_with(options),
            Some(result) => result,
        };
        with_context(
            volume,
            "mount a memory file system on",
            path,
            mounted.map_err(io::Error::from),
        )
    }

    /// Unmounts and removes everything under the pod's volumes directory. Idempotent.
    pub fn remove(&self) -> Result<(), VolumeError> {
        let failed = |operation, path: &Path, source| VolumeError::Io {
            volume: "*".to_owned(),
            operation,
            path: path.to_owned(),
            source,
        };
        if let Some(kubelet) = &self.kubelet {
            kubelet.remove().map_err(|it| failed("unmount the volumes in", &kubelet.dir, it))?;
        }
        let sub_paths = self.dir.join(crate::sub_path::SUB_PATHS_DIR);
        crate::sub_path::unbind_all(&sub_paths)
            .map_err(|it| failed("unmount the subPaths in", &sub_paths, it))?;
        let dir = self.dir.join("volumes");
        let remove_unmounted = || {
            for kind in file_system::PLUGIN_DIRS {
                let plugin_dir = dir.join(kind);
                remove_mount_points(&plugin_dir).map_err(|it| failed("remove", &plugin_dir, it))?;
            }
            match tree::remove(&dir) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    Err(failed("remove", &dir, error))
                }
                _ => Ok(()),
            }
        };
        // Reading the mount table is slow on a full node. Most pods mount only their token, and the removal fails at
        // any other mount point without entering it.
        for entry in fs::read_dir(dir.join(PROJECTED_DIR)).into_iter().flatten().flatten() {
            let _ = umount2(&entry.path(), DETACH_FLAGS); // A volume without secrets is not a mount point.
        }
        remove_unmounted().or_else(|_| {
            unmount_below(&dir).map_err(|it| failed("unmount everything under", &dir, it))?;
            remove_unmounted()
        })
    }
}

/// Creates the directory under a temporary name and renames it, so that an existing one is always fully set up.
/// It is not synced: an emptyDir that a power cut removes is created again.
pub(crate) fn create_dir_once(path: &Path, mode: u32, group: Option<u32>) -> io::Result<()> {
    let _guard = CREATE_LOCK.lock();
    if path.exists() {
        return Ok(());
    }
    // The temporary name cannot collide with a volume, because no volume name can start with a dot.
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let temporary = path.with_file_name(format!(".{name}.new"));
    match fs::remove_dir(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => fs::create_dir_all(&temporary)?,
    }
    chown(&temporary, None, group)?;
    fs::set_permissions(&temporary, fs::Permissions::from_mode(mode))?;
    durable::rename_disposable(&temporary, path)
}

/// Removes the mount points with `rmdir` only. A timed-out mount may still complete, and the NFS server's data must not
/// be deleted with the directory. `rmdir` fails on a directory that has been mounted on meanwhile, and the next attempt
/// unmounts it; once the directory is removed, nothing can be mounted on it.
pub(crate) fn remove_mount_points(dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for entry in entries {
        match fs::remove_dir(entry?.path()) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => return Err(error),
            _ => {} // Anything else belongs to the pod and is removed with its directory.
        }
    }
    Ok(())
}

fn contains_secrets(volume: &Volume) -> bool {
    use crate::volume_spec::Projection::{PodCertificate, Secret, ServiceAccountToken};
    let VolumeSource::Projected { sources, .. } = &volume.source else { return false };
    sources
        .iter()
        .any(|it| matches!(it, Secret { .. } | ServiceAccountToken { .. } | PodCertificate(_)))
}

fn with_context<T>(
    volume: &Volume,
    operation: &'static str,
    path: &Path,
    result: io::Result<T>,
) -> Result<T, VolumeError> {
    let (volume, path) = (volume.name.clone(), path.to_owned());
    result.map_err(|source| VolumeError::Io { volume, operation, path, source })
}

/// Creates the path if its type requires that, and otherwise checks its type. Like container runtimes, it also creates
/// a missing directory if no type is set.
fn prepare_host_path(volume: &Volume, path: &Path, kind: HostPathKind) -> Result<(), VolumeError> {
    use HostPathKind::{Any, DirectoryOrCreate, FileOrCreate};
    if matches!(kind, Any | DirectoryOrCreate | FileOrCreate) && !path.exists() {
        let created = match kind {
            FileOrCreate => fs::File::create_new(path)
                .and_then(|it| it.set_permissions(fs::Permissions::from_mode(0o644))),
            _ => create_public_dirs(path),
        };
        return with_context(volume, "create", path, created);
    }
    if kind == Any {
        return Ok(());
    }
    let file_type = with_context(volume, "stat", path, fs::metadata(path))?.file_type();
    let is_expected_type = match kind {
        Any => true,
        HostPathKind::Directory | DirectoryOrCreate => file_type.is_dir(),
        HostPathKind::File | FileOrCreate => file_type.is_file(),
        HostPathKind::Socket => file_type.is_socket(),
        HostPathKind::CharDevice => file_type.is_char_device(),
        HostPathKind::BlockDevice => file_type.is_block_device(),
    };
    let wrong_type_error = || VolumeError::WrongKind {
        volume: volume.name.clone(),
        path: path.to_owned(),
        expected: kind,
    };
    if is_expected_type { Ok(()) } else { Err(wrong_type_error()) }
}

/// Creates a directory and its missing parents with mode 755, regardless of the umask.
fn create_public_dirs(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> =
        path.ancestors().take_while(|it| !it.as_os_str().is_empty() && !it.exists()).collect();
    for dir in missing.into_iter().rev() {
        match fs::create_dir(dir) {
            Ok(()) => fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?,
            Err(_) if dir.is_dir() => {} // Another pod created it first.
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Unmounts everything at or under `dir`, so that removing it cannot reach mounted data such as a host directory. After
/// an error, something may still be mounted.
pub fn unmount_below(dir: &Path) -> io::Result<()> {
    unmount(dir, |_, _| true)
}

/// Like `unmount_below`, but keeps the mount at `dir` itself, such as a disk that an administrator mounted there.
pub fn unmount_inside(dir: &Path) -> io::Result<()> {
    unmount(dir, |point, dir| point != dir)
}

/// Like `unmount_inside` for a data directory, but also keeps the disks at `kubelet/volumes` and at each local volume.
pub fn unmount_except_volumes(dir: &Path) -> io::Result<()> {
    unmount(dir, |point, dir| {
        let volumes = crate::local_dir::volumes_dir(&dir.join("kubelet"));
        point != dir && !point.ancestors().take(2).any(|it| it == volumes.as_path())
    })
}

/// Returns the mount points at or under `dir`, as canonical paths, parents first.
pub fn mounts_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let dir = match dir.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut paths = mount_points(&fs::read("/proc/self/mountinfo")?);
    paths.retain(|it| it.starts_with(&dir));
    paths.sort();
    Ok(paths)
}

fn unmount(dir: &Path, should_unmount: fn(&Path, &Path) -> bool) -> io::Result<()> {
    // mountinfo has canonical paths.
    let dir = match dir.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for path in mounts_below(&dir)?.iter().rev().filter(|it| should_unmount(it, &dir)) {
        umount2(path, DETACH_FLAGS)?;
    }
    Ok(())
}

/// Whether `path` is a mount point. It does not stat the path, which would hang on an unreachable NFS server.
pub fn is_mount_point(path: &Path) -> io::Result<bool> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(true) };
    // mountinfo has canonical paths.
    let parent = match parent.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        other => other?,
    };
    Ok(mount_points(&fs::read("/proc/self/mountinfo")?).contains(&parent.join(name)))
}

/// Returns the mount points. Stacked mounts appear once each.
fn mount_points(mountinfo: &[u8]) -> Vec<PathBuf> {
    use std::os::unix::ffi::OsStringExt;
    let lines = mountinfo.split(|it| *it == b'\n');
    let points = lines.filter_map(|it| it.split(|it| *it == b' ').nth(4));
    points.map(|it| PathBuf::from(std::ffi::OsString::from_vec(unescape(it)))).collect()
}

/// Whether a memory file system is mounted at `path`, which then has a different device number than its parent.
fn is_memory_fs_mounted(path: &Path) -> io::Result<bool> {
    let parent = path.parent().unwrap_or(path);
    Ok(fs::metadata(path)?.dev() != fs::metadata(parent)?.dev())
}

/// mountinfo escapes spaces, tabs, newlines and backslashes as three octal digits (proc(5)).
fn unescape(text: &[u8]) -> Vec<u8> {
    let mut unescaped = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((&first, tail)) = rest.split_first() {
        let is_octal = |it: &[u8]| it.iter().all(|b| (b'0'..=b'7').contains(b));
        if first == b'\\' && tail.len() >= 3 && is_octal(&tail[..3]) {
            let value = tail[..3].iter().fold(0_u32, |sum, b| sum * 8 + u32::from(b - b'0'));
            unescaped.push(value as u8);
            rest = &tail[3..];
        } else {
            unescaped.push(first);
            rest = tail;
        }
    }
    unescaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(source: VolumeSource) -> Volume {
        Volume { name: "v".to_owned(), source }
    }

    fn empty_dir(in_memory: bool) -> Volume {
        volume(VolumeSource::EmptyDir { in_memory, size_limit: None })
    }

    #[test]
    fn creates_empty_dir_once_and_removes_it() {
        let root = tempfile::tempdir().unwrap();
        let volumes = PodVolumes::new(root.path(), "uid", None);
        let it = empty_dir(false);
        volumes.set_up(&it, None).unwrap();
        fs::write(volumes.path(&it).join("file"), "x").unwrap();
        volumes.set_up(&it, None).unwrap();
        assert!(
            volumes.path(&it).join("file").exists(),
            "a second set_up must keep the existing files"
        );
        std::os::unix::fs::symlink("/", volumes.path(&it).join("root")).unwrap();
        volumes.remove().unwrap();
        assert!(!volumes.path(&it).exists() && Path::new("/proc").exists());
        volumes.remove().unwrap();
    }

    #[test]
    fn keeps_mode_changed_by_container() {
        let root = tempfile::tempdir().unwrap();
        // Only root can mount, or chown to a group that it is not a member of.
        let is_root = nix::unistd::geteuid().is_root();
        let kinds = if is_root { vec![false, true] } else { vec![false] };
        for (number, in_memory) in kinds.into_iter().enumerate() {
            for fs_group in [None, is_root.then_some(2000)] {
                let uid = format!("{number}-{fs_group:?}");
                let volumes = PodVolumes::new(root.path(), &uid, fs_group);
                let it = empty_dir(in_memory);
                let mode_and_gid = || {
                    let metadata = fs::metadata(volumes.path(&it)).unwrap();
                    (metadata.permissions().mode() & 0o7777, metadata.gid())
                };
                volumes.set_up(&it, Some(1 << 20)).unwrap();
                let first = mode_and_gid();
                let sticky = if in_memory { 0o1000 } else { 0 };
                assert_eq!(first.0, sticky | if fs_group.is_some() { 0o2777 } else { 0o777 });
                assert!(fs_group.is_none_or(|it| it == first.1));
                let restricted = fs::Permissions::from_mode(0o700);
                fs::set_permissions(volumes.path(&it), restricted).unwrap();
                volumes.set_up(&it, Some(1 << 20)).unwrap();
                assert_eq!(mode_and_gid(), (0o700, first.1), "in memory: {in_memory}");
                volumes.remove().unwrap();
            }
        }
    }

    #[test]
    fn creates_or_checks_host_path_by_type() {
        // This gives the test's thread a umask of its own.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_FS).unwrap();
        let umask = nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
        let root = tempfile::tempdir().unwrap();
        let volumes = PodVolumes::new(root.path(), "uid", None);
        let path = |name: &str| root.path().join(name);
        let set_up_host_path = |name: &str, kind| {
            let path = path(name).display().to_string();
            volumes.set_up(&volume(VolumeSource::HostPath { path, kind }), None)
        };
        let mode = |name: &str| fs::metadata(path(name)).unwrap().permissions().mode() & 0o777;
        assert!(set_up_host_path("dir", HostPathKind::Directory).is_err());
        set_up_host_path("dir/deep", HostPathKind::DirectoryOrCreate).unwrap();
        assert_eq!((mode("dir"), mode("dir/deep")), (0o755, 0o755));
        set_up_host_path("any/deep", HostPathKind::Any).unwrap();
        assert_eq!(mode("any/deep"), 0o755);
        set_up_host_path("file", HostPathKind::FileOrCreate).unwrap();
        assert_eq!((mode("file"), fs::read(path("file")).unwrap().len()), (0o644, 0));
        assert!(
            set_up_host_path("none/file", HostPathKind::FileOrCreate).is_err(),
            "the parent directory must exist"
        );
        let error = set_up_host_path("dir", HostPathKind::File).unwrap_err();
        assert!(error.to_string().ends_with("is not of type File"), "{error}");
        nix::sys::stat::umask(umask);
    }

    #[test]
    fn remove_keeps_the_content_of_mounts() {
        if !nix::unistd::geteuid().is_root() {
            return kactor_skip::skip("mounting requires root");
        }
        let root = tempfile::tempdir().unwrap();
        let (volumes, host) = (PodVolumes::new(root.path(), "uid", None), root.path().join("host"));
        fs::create_dir(&host).unwrap();
        fs::write(host.join("file"), "kept").unwrap();
        let dir = volumes.dir.join("volumes");
        for targets in [
            &["kubernetes.io~projected/token"][..],
            &["kubernetes.io~projected/token", "kubernetes.io~projected/token"],
            &["kubernetes.io~projected/config/deep"],
            &["kubernetes.io~projected/token", "kubernetes.io~empty-dir/v/deep"],
            &["kubernetes.io~nfs/v"],
            &[""],
        ] {
            for target in targets.iter().map(|it| dir.join(it)) {
                fs::create_dir_all(&target).unwrap();
                mount(Some(&host), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
            }
            volumes.remove().unwrap();
            assert!(!dir.exists() && host.join("file").exists(), "{targets:?}");
        }
    }

    #[test]
    fn unmount_inside_keeps_root_mount() {
        if !nix::unistd::geteuid().is_root() {
            return kactor_skip::skip("mounting requires root");
        }
        let root = tempfile::tempdir().unwrap();
        let (disk, volume) = (root.path().join("disk"), root.path().join("disk/volume"));
        let local = disk.join("kubelet/volumes/pvc-1");
        for path in [disk.as_path(), volume.as_path(), local.as_path()] {
            fs::create_dir_all(path).unwrap();
            let (tmpfs, options) = (Some("tmpfs"), None::<&str>);
            mount(tmpfs, path, tmpfs, MsFlags::empty(), options).unwrap();
        }
        unmount_except_volumes(&disk).unwrap();
        assert!(is_memory_fs_mounted(&local).unwrap() && !is_memory_fs_mounted(&volume).unwrap());
        unmount_inside(&disk).unwrap();
        assert!(is_memory_fs_mounted(&disk).unwrap() && !is_memory_fs_mounted(&local).unwrap());
        unmount_below(&disk).unwrap();
        assert!(!is_memory_fs_mounted(&disk).unwrap());
    }

    #[test]
    fn parses_escaped_mount_points() {
        let mountinfo = b"1 1 0:1 / /a\\040b\\134c rw - tmpfs t rw\n2 1 0:1 / / rw - tmpfs t rw\n";
        assert_eq!(mount_points(mountinfo), [Path::new(r"/a b\c"), Path::new("/")]);
    }
}
