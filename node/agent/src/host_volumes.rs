//! A pod's volumes on a real host: `kactor-volumes` behind the agent's port, on the lane that may block.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_csi::Storage;
use kactor_drivers::error::chain;
use kactor_plugins::Turns;
use kactor_runtime::env::Env;
use kactor_volumes::beneath::Beneath;
use kactor_volumes::content::Files;
use kactor_volumes::folder;
use kactor_volumes::host::{PodVolumes, VolumeError};
use kactor_volumes::iscsi::Lun;
use kactor_volumes::ownership::Change;
use kactor_volumes::plan::{Source, Volume};
use kactor_volumes::quota::{self, Fill, Unkept};
use kactor_volumes::sub_path::SubPath;
use kactor_volumes::usage;

use self::iscsi::Initiator;
use crate::pod_files::HostNames;
use crate::ports::{KUBELET_DIR, VolumeFailure, VolumeHost};
use crate::spec::Pod;

mod file_systems;
mod iscsi;

/// The name of the file that a container's process leaves its last words in.
const LAST_WORDS: &str = "termination-log";

/// Longest wait for one answer of a storage driver (kubelet csiTimeout).
const DRIVER_CALL_MAX: Duration = Duration::from_secs(120);

/// Detaches what volumes left mounted below a folder that is to be removed.
pub use kactor_volumes::host::{unmount_below, unmount_inside};

/// What storage drivers have mounted is written down there.
fn ledger(root: &Path) -> PathBuf {
    root.join("csi.json")
}

/// Detaches what storage drivers have mounted for a node whose pods are removed: nobody can ask them any more.
pub fn unmount_driven(root: &Path) -> io::Result<()> {
    let ledger = ledger(root);
    kactor_csi::places(&ledger)?.iter().try_for_each(|it| unmount_below(it))?;
    match std::fs::remove_file(&ledger) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Volumes below one folder, the kubelet's layout.
pub struct HostVolumes {
    env: Env,
    root: PathBuf,
    kubelet_dir: PathBuf,
    storage: Option<Arc<Storage>>,
    initiator: Option<Initiator>,
    /// By device number: of whoever looks at a disk and mounts it.
    disks: Turns,
}

impl HostVolumes {
    /// `root` is what `/var/lib/kubelet` is on an ordinary host.
    pub fn new(env: Env, root: PathBuf) -> Self {
        Self {
            env,
            kubelet_dir: root.clone(),
            root,
            storage: None,
            initiator: None,
            disks: Turns::default(),
        }
    }

    /// With the storage drivers whose sockets are below `folder`, which is theirs as `/var/lib/kubelet` is on an ordinary host.
    pub fn with_drivers(self, folder: &Path) -> io::Result<Self> {
        // Drivers have other working directories.
        let folder = &std::path::absolute(folder)?;
        let storage = Storage::start(&self.env, folder, &ledger(&self.root), DRIVER_CALL_MAX)?;
        let sessions = self.root.join("iscsi.json");
        let initiator = Some(Initiator::open(self.env.clone(), sessions, storage.clone())?);
        Ok(Self { storage: Some(storage), initiator, kubelet_dir: folder.clone(), ..self })
    }

    fn initiator(&self) -> Result<&Initiator, VolumeFailure> {
        let none = || VolumeFailure { why: "this node does not mount iscsi volumes".to_owned() };
        self.initiator.as_ref().ok_or_else(none)
    }

    fn pod_folder(&self, uid: &str) -> PathBuf {
        self.root.join("pods").join(uid)
    }

    /// Runs what may block where it may block.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, VolumeFailure> + Send + 'static,
    ) -> Result<T, VolumeFailure> {
        let stopped = || VolumeFailure { why: "kactor is stopping".to_owned() };
        self.env.blocking(async move { work() }).await.ok_or_else(stopped)?
    }
}

fn failure(error: &dyn std::error::Error) -> VolumeFailure {
    VolumeFailure { why: chain(error) }
}

fn mount_all(
    volumes: &PodVolumes,
    wanted: &[Volume],
    contents: &BTreeMap<String, Files>,
    stamp: &str,
) -> Result<BTreeMap<String, PathBuf>, VolumeError> {
    let mut out = BTreeMap::new();
    for volume in wanted {
        let limit = match &volume.source {
            Source::EmptyDir { in_memory: true, size_limit: Some(limit) } => {
                kactor_objects::quantity::of_json(limit)
                    .ok()
                    .and_then(|it| u64::try_from(it.value()).ok())
            }
            _ => None,
        };
        match contents.get(&volume.name) {
            Some(files) => drop(volumes.write(volume, files, stamp)?),
            None => volumes.make(volume, limit)?,
        }
        out.insert(volume.name.clone(), volumes.path(volume));
    }
    Ok(out)
}

/// Of the volumes that take the node's disk for this pod alone.
fn used_of(volumes: &PodVolumes, wanted: &[Volume]) -> BTreeMap<String, u64> {
    let is_own = |it: &&Volume| match &it.source {
        Source::EmptyDir { in_memory, .. } => !in_memory,
        Source::Projected { .. } => true,
        Source::HostPath { .. }
        | Source::HugePages { .. }
        | Source::Folder { .. }
        | Source::Claim { .. }
        | Source::FileSystem(_)
        | Source::Driven(_)
        | Source::Iscsi(_)
        | Source::Mounted { .. }
        | Source::Image { .. } => false,
    };
    let measured = wanted.iter().filter(is_own).filter_map(|it| {
        // What cannot be measured now is measured at the next look.
        Some((it.name.clone(), usage::used_bytes(&volumes.path(it)).ok()?))
    });
    measured.collect()
}

/// The kernel's own word: a file may say something else, or be missing.
fn host_names() -> HostNames {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let hostname = read("/proc/sys/kernel/hostname").trim().to_owned();
    HostNames { hostname, hosts: read("/etc/hosts") }
}

/// The same file below `usual`, if only that one is there.
fn or_usual(path: PathBuf, own: &Path, usual: &Path) -> PathBuf {
    let other = path.strip_prefix(own).ok().map(|it| usual.join(it));
    other.filter(|it| !path.exists() && it.exists()).unwrap_or(path)
}

fn write_file(path: &Path, content: &[u8]) -> std::io::Result<()> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    // Written in place: a container has this very file mounted.
    std::fs::write(path, content)?;
    // Whoever the container runs as reads it; only its last words are for everybody to write.
    let mode = if path.ends_with(LAST_WORDS) { 0o666 } else { 0o644 };
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
}

#[async_trait]
impl VolumeHost for HostVolumes {
    async fn mount(
        &self,
        pod: &Pod,
        volumes: &[Volume],
        contents: BTreeMap<String, Files>,
        stamp: &str,
    ) -> Result<BTreeMap<String, PathBuf>, VolumeFailure> {
        let security = &pod.spec.security_context;
        let change = match security.fs_group_change_policy.as_deref() {
            Some("OnRootMismatch") => Change::OnRootMismatch,
            _ => Change::Always,
        };
        let host = PodVolumes::new(&self.root, &pod.metadata.uid, security.fs_group).giving(change);
        let (wanted, stamp) = (volumes.to_vec(), stamp.to_owned());
        self.blocking(move || {
            mount_all(&host, &wanted, &contents, &stamp).map_err(|it| failure(&it))
        })
        .await
    }

    async fn mount_file_system(
        &self,
        pod_uid: &str,
        volume: &Volume,
    ) -> Result<Option<Source>, VolumeFailure> {
        let Source::FileSystem(wanted) = &volume.source else { return Ok(None) };
        let at = PodVolumes::new(&self.root, pod_uid, None).path(volume);
        self.mount_one(wanted, at).await
    }

    async fn expect_lun(&self, pod_uid: &str, volume: &str) -> Result<(), VolumeFailure> {
        self.initiator()?.expect(pod_uid, volume).await.map_err(|why| VolumeFailure { why })
    }

    async fn log_in(
        &self,
        pod_uid: &str,
        lun: &Lun,
        secret: &BTreeMap<String, String>,
    ) -> Result<PathBuf, VolumeFailure> {
        self.initiator()?.log_in(pod_uid, lun, secret).await.map_err(|why| VolumeFailure { why })
    }

    fn logged_in(&self) -> BTreeSet<String> {
        self.initiator.as_ref().map(Initiator::pods).unwrap_or_default()
    }

    async fn unmount(&self, pod_uid: &str) -> Result<(), VolumeFailure> {
        if let Some(storage) = &self.storage {
            storage.unpublish(pod_uid).await.map_err(|it| failure(&it))?;
        }
        let host = PodVolumes::new(&self.root, pod_uid, None);
        let folder = self.pod_folder(pod_uid);
        self.blocking(move || {
            host.remove().map_err(|it| failure(&it))?;
            match std::fs::remove_dir_all(&folder) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    Err(VolumeFailure { why: format!("removing {}: {error}", folder.display()) })
                }
                _ => Ok(()),
            }
        })
        .await?;
        let Some(initiator) = &self.initiator else { return Ok(()) };
        initiator.log_out(pod_uid).await.map_err(|why| VolumeFailure { why })
    }

    async fn write_file(
        &self,
        pod_uid: &str,
        name: &str,
        content: Vec<u8>,
    ) -> Result<PathBuf, VolumeFailure> {
        let path = self.pod_folder(pod_uid).join(name);
        self.blocking(move || match write_file(&path, &content) {
            Ok(()) => Ok(path),
            Err(error) => {
                Err(VolumeFailure { why: format!("writing {}: {error}", path.display()) })
            }
        })
        .await
    }

    async fn read_file(&self, pod_uid: &str, name: &str, bytes_max: usize) -> Vec<u8> {
        let path = self.pod_folder(pod_uid).join(name);
        let read = self.blocking(move || {
            use std::io::{Read, Seek, SeekFrom};
            let mut out = Vec::new();
            if let Ok(mut file) = std::fs::File::open(&path) {
                let len = file.metadata().map_or(0, |it| it.len());
                let _ = file.seek(SeekFrom::Start(len.saturating_sub(bytes_max as u64)));
                // A file that cannot be read to its end still says something.
                let _ = file.take(bytes_max as u64).read_to_end(&mut out);
            }
            Ok(out)
        });
        read.await.unwrap_or_default()
    }

    async fn read_inside(
        &self,
        folder: PathBuf,
        path: PathBuf,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, VolumeFailure> {
        self.blocking(move || {
            let read = Beneath::open(&folder).and_then(|it| it.read_at_most(&path, bytes_max));
            let why = match read {
                Ok(content) => return Ok(Some(content)),
                Err(error) => match error.kind() {
                    io::ErrorKind::NotFound => return Ok(None),
                    io::ErrorKind::CrossesDevices => "it leads out of the volume".to_owned(),
                    io::ErrorKind::InvalidInput => "it is no regular file".to_owned(),
                    io::ErrorKind::FileTooLarge => format!("it has more than {bytes_max} bytes"),
                    _ => error.to_string(),
                },
            };
            Err(VolumeFailure { why })
        })
        .await
    }

    fn kubelet_dir(&self) -> PathBuf {
        self.kubelet_dir.clone()
    }

    async fn find_profile(&self, path: PathBuf) -> Result<PathBuf, VolumeFailure> {
        let own = self.kubelet_dir.clone();
        self.blocking(move || Ok(or_usual(path, &own, Path::new(KUBELET_DIR)))).await
    }

    fn folders(&self) -> PathBuf {
        folder::all(&self.root)
    }

    fn storage(&self) -> Option<Arc<Storage>> {
        self.storage.clone()
    }

    async fn keep_size(
        &self,
        volume: &str,
        bytes: u64,
    ) -> Result<Option<Result<Fill, Unkept>>, VolumeFailure> {
        let (root, volume) = (self.root.clone(), volume.to_owned());
        self.blocking(move || {
            match folder::one(&root, &volume).and_then(|it| quota::keep(&it, bytes)) {
                Ok(kept) => Ok(Some(kept)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => {
                    let why = format!("setting the project quota of volume {volume}: {error}");
                    Err(VolumeFailure { why })
                }
            }
        })
        .await
    }

    async fn remove_folder(&self, volume: &str) -> Result<(), VolumeFailure> {
        let (root, volume) = (self.root.clone(), volume.to_owned());
        self.blocking(move || {
            let failed = |it| VolumeFailure { why: format!("removing volume {volume}: {it}") };
            folder::remove(&root, &volume).map_err(failed)
        })
        .await
    }

    async fn hold(&self, pod_uid: &str, part: SubPath) -> Result<PathBuf, VolumeFailure> {
        let host = PodVolumes::new(&self.root, pod_uid, None);
        self.blocking(move || {
            let (volume, path) = (&part.volume, part.path.display());
            let failed = |it| VolumeFailure { why: format!("volume {volume}: {path}: {it}") };
            host.hold(&part).map_err(failed)
        })
        .await
    }

    async fn let_go(&self, pod_uid: &str, container: &str) {
        let host = PodVolumes::new(&self.root, pod_uid, None);
        let container = container.to_owned();
        let done = self.blocking(move || {
            let failed = |it| VolumeFailure { why: format!("subPaths of {container}: {it}") };
            host.let_go(&container).map_err(failed)
        });
        if let Err(error) = done.await {
            tracing::warn!(%error, "a mount is left until the pod's volumes are removed");
        }
    }

    async fn used(&self, pod_uid: &str, volumes: &[Volume]) -> BTreeMap<String, u64> {
        let host = PodVolumes::new(&self.root, pod_uid, None);
        let wanted = volumes.to_vec();
        self.blocking(move || Ok(used_of(&host, &wanted))).await.unwrap_or_default()
    }

    async fn names(&self) -> HostNames {
        self.blocking(|| Ok(host_names())).await.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use kactor_runtime::env::Machine;

    use super::*;

    #[test]
    fn files_and_volumes_of_a_pod_come_and_go_together() {
        let temp = tempfile::tempdir().unwrap();
        let machine = Machine::start();
        let host = HostVolumes::new(machine.env().clone(), temp.path().to_owned());
        let pod = crate::spec::parse(
            br#"{"metadata":{"uid":"u"},"spec":{"containers":[],"volumes":[{"name":"d","emptyDir":{}}]}}"#,
        )
        .unwrap();
        let volumes = kactor_volumes::plan::read(&pod.spec.volumes).unwrap();
        let paths = block_on(host.mount(&pod, &volumes, BTreeMap::new(), "1")).unwrap();
        assert!(paths["d"].is_dir());
        let path = block_on(host.write_file("u", "containers/a/termination-log", b"bye".to_vec()))
            .unwrap();
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&path), 0o666);
        let hosts = block_on(host.write_file("u", "etc-hosts", b"127.0.0.1".to_vec())).unwrap();
        assert_eq!(mode(&hosts), 0o644, "no user of a container changes where names lead");
        assert_eq!(block_on(host.read_file("u", "containers/a/termination-log", 2)), b"ye");
        assert_eq!(block_on(host.read_file("u", "nothing", 2)), b"");
        block_on(host.unmount("u")).unwrap();
        assert!(!temp.path().join("pods/u").exists());
        block_on(host.unmount("u")).unwrap();
    }

    #[test]
    fn a_profile_that_the_nodes_folder_lacks_is_taken_from_the_usual_one() {
        let root = tempfile::tempdir().unwrap();
        let (own, usual) = (root.path().join("own"), root.path().join("usual"));
        for path in [own.join("both"), usual.join("both"), usual.join("old")] {
            write_file(&path, b"{}").unwrap();
        }
        for (name, folder) in [("both", &own), ("old", &usual), ("none", &own)] {
            assert_eq!(or_usual(own.join(name), &own, &usual), folder.join(name));
        }
    }
}
