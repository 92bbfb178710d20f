//! Volumes of storage drivers on this node: staged once, published to each pod, taken back in the opposite order.
//!
//! One call at a time for each volume, as the specification asks. A pod's end waits until its volumes are taken back; what is
//! then staged for nobody is unstaged at once, or tried again from time to time. Paths are the kubelet's, because drivers run in
//! pods that have its folder mounted. Upstream: pkg/volume/csi.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kactor_objects::storage_names;
use kactor_plugins::book::{Book, blocking};
use kactor_plugins::registry::{LOOK_EVERY, Registry};
use kactor_plugins::{CallError, Turns};
use kactor_runtime::env::{Env, Lane};
use kactor_runtime::watch;

use crate::book;
use crate::driver::{About, Driver, Skills};
use crate::ledger::{Id, Ledger};
use crate::messages::{
    AccessMode, CapacityRange, Empty, MountVolume, NodeExpandVolumeRequest,
    NodeExpandVolumeResponse, NodePublishVolumeRequest, NodeStageVolumeRequest,
    NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest, VolumeCapability,
};
use crate::registry::{Drivers, by_name};

pub(crate) mod usage;

/// First and longest wait before what is staged for nobody is unstaged again.
const LEFT_FIRST: Duration = Duration::from_secs(10);
const LEFT_MAX: Duration = Duration::from_secs(300);
/// What drivers' pods expect to be there.
const FOLDERS: [&str; 3] = ["plugins_registry", "plugins", "pods"];
/// Where raw devices are staged and published.
const DEVICES: &str = "plugins/kubernetes.io/csi/volumeDevices";

#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    NoDriver(String),
    #[error("the pod has given the volume back")]
    GivenBack,
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{doing}")]
    Io { doing: &'static str, source: io::Error },
}

/// A pod's wish for a volume.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Mount {
    pub driver: String,
    /// What the driver calls the volume.
    pub handle: String,
    /// The pod's own, which is never staged.
    pub is_ephemeral: bool,
    /// A raw device: the pod gets a file that is one, not a folder.
    pub is_block: bool,
    pub pod_uid: String,
    /// The PersistentVolume, else the pod's volume.
    pub name: String,
    pub fs_type: String,
    pub options: Vec<String>,
    /// As the API has it: `ReadWriteOnce` and so on.
    pub access_mode: String,
    pub is_read_only: bool,
    /// What the attacher says of the volume.
    pub publish_context: BTreeMap<String, String>,
    pub volume_context: BTreeMap<String, String>,
    /// What a pod's volume is told beside it: of the pod, with its tokens.
    pub pod_context: BTreeMap<String, String>,
    pub stage_secrets: BTreeMap<String, String>,
    pub publish_secrets: BTreeMap<String, String>,
    /// Whose the files shall be.
    pub group: Option<u32>,
    /// The pod had it before: one that has given it back meanwhile does not get it again.
    pub is_renewal: bool,
}

/// Where a pod's volume is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mounted {
    pub at: PathBuf,
    /// The driver has given the files to the pod's group.
    pub has_group: bool,
}

/// What others must know of this node's storage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shown {
    pub drivers: Vec<About>,
    /// Unique names of the volumes that must not be detached.
    pub in_use: BTreeSet<String>,
}

pub struct Storage {
    env: Env,
    /// What `/var/lib/kubelet` is on an ordinary host.
    root: PathBuf,
    /// For each call of a driver.
    call_max: Duration,
    book: Book<Ledger>,
    /// Volumes that pods are about to get, by the pods' uids.
    expected: Mutex<BTreeMap<String, BTreeSet<String>>>,
    drivers: Mutex<BTreeMap<String, Driver>>,
    /// Volumes in use that no driver has.
    others: Mutex<BTreeSet<String>>,
    shown: watch::Sender<Shown>,
    /// The specification lets a volume have one call at a time.
    turns: Turns,
    measured: Mutex<usage::Measured>,
}

impl Storage {
    /// Takes up what stands in `ledger`, and looks for drivers below `root` as long as the node lives.
    pub fn start(
        env: &Env,
        root: &Path,
        ledger: &Path,
        call_max: Duration,
    ) -> io::Result<Arc<Self>> {
        for folder in FOLDERS {
            if let Err(error) = fs::create_dir_all(root.join(folder)) {
                tracing::warn!(%error, folder, "storage drivers will not find what they look for");
            }
        }
        let book = book::open(env.clone(), ledger.to_owned())?;
        let in_use = book.look(|it| it.names());
        let storage = Arc::new(Self {
            env: env.clone(),
            root: root.to_owned(),
            call_max,
            book,
            expected: Mutex::default(),
            drivers: Mutex::default(),
            others: Mutex::default(),
            shown: watch::Sender::new(Shown { drivers: Vec::new(), in_use }),
            turns: Turns::default(),
            measured: Mutex::default(),
        });
        env.spawn(Lane::Node, storage.clone().follow_drivers());
        env.spawn(Lane::Node, storage.clone().unstage_what_is_left());
        Ok(storage)
    }

    /// Drivers and volumes in use, now and from now on.
    pub fn shown(&self) -> watch::Receiver<Shown> {
        self.shown.subscribe()
    }

    /// The uids of pods that have volumes here, or are about to.
    pub fn pods(&self) -> BTreeSet<String> {
        let mut pods = self.book.look(|it| it.pods());
        pods.extend(self.expected().keys().cloned());
        pods
    }

    fn expected(&self) -> MutexGuard<'_, BTreeMap<String, BTreeSet<String>>> {
        self.expected.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Shows the volume as in use until the pod gives its volumes back: whoever detaches volumes must know before it is mounted.
    pub fn expect(&self, mount: &Mount) {
        let name = id(mount).name();
        self.expected().entry(mount.pod_uid.clone()).or_default().insert(name);
        self.show();
        self.show_again();
    }

    /// Shows volumes as in use that the node attaches by itself, in place of those that it named before.
    pub fn show_others(&self, names: impl FnOnce() -> BTreeSet<String>) {
        // They are named under the lock: of two callers the later one has the later names.
        let mut others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        *others = names();
        drop(others);
        self.show();
    }

    /// Also what was shown before: whoever was told may have forgotten it.
    pub fn show_again(&self) {
        self.shown.send_if_modified(|_| true);
    }

    fn show(&self) {
        self.shown.send_if_modified(|it| {
            let mut in_use = self.book.look(|it| it.names());
            in_use.extend(self.expected().values().flatten().cloned());
            in_use.extend(self.others.lock().unwrap_or_else(PoisonError::into_inner).clone());
            let is_news = it.in_use != in_use;
            it.in_use = in_use;
            is_news
        });
    }

    async fn follow_drivers(self: Arc<Self>) {
        let mut registry = Registry::new(self.env.clone(), self.root.join(FOLDERS[0]), Drivers);
        loop {
            registry.look().await;
            let drivers = by_name(&registry);
            let about: Vec<About> = drivers.values().map(|it| it.about.clone()).collect();
            *self.drivers.lock().unwrap_or_else(PoisonError::into_inner) = drivers;
            self.shown.send_if_modified(|it| {
                let is_news = it.drivers != about;
                it.drivers = about;
                is_news
            });
            self.env.sleep(LOOK_EVERY).await;
        }
    }

    /// The pods of these volumes are gone, or never got them.
    async fn unstage_what_is_left(self: Arc<Self>) {
        let mut wait = LEFT_FIRST;
        loop {
            self.env.sleep(wait).await;
            let mut is_done = true;
            for volume in self.book.look(|it| it.idle()) {
                let _turn = self.turns.take(&volume).await;
                if let Err(error) = self.unstage(&volume).await {
                    tracing::warn!(volume, %error, "a volume stays staged; tried again");
                    is_done = false;
                }
            }
            wait = if is_done { LEFT_FIRST } else { (wait * 2).min(LEFT_MAX) };
        }
    }

    fn driver(&self, name: &str) -> Result<Driver, StorageError> {
        let drivers = self.drivers.lock().unwrap_or_else(PoisonError::into_inner);
        drivers.get(name).cloned().ok_or_else(|| StorageError::NoDriver(name.to_owned()))
    }

    async fn write<T>(&self, change: impl FnOnce(&mut Ledger) -> T) -> Result<T, StorageError> {
        let written = self.book.change(change).await;
        self.show();
        written.map_err(|source| StorageError::Io { doing: "writing down what is mounted", source })
    }

    async fn files<T: Send + 'static>(
        &self,
        doing: &'static str,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, StorageError> {
        blocking(&self.env, work).await.map_err(|source| StorageError::Io { doing, source })
    }

    /// Removes where a volume was and what is empty around it.
    async fn clear(&self, place: &Path) -> Result<(), StorageError> {
        let tops = FOLDERS.map(|it| self.root.join(it));
        // Drivers of a node that had another folder have left something elsewhere.
        let Some(top) = tops.into_iter().find(|it| place.starts_with(it)) else { return Ok(()) };
        let place = place.to_owned();
        self.files("removing a volume's folder", move || remove_empty(&place, &top)).await
    }

    /// Where the pod has the volume, if it has it for certain.
    pub fn find(&self, mount: &Mount) -> Option<Mounted> {
        let at = self.target(mount);
        let name = id(mount).name();
        self.book.look(|it| {
            let place = it.get(&name)?.published.get(&at).filter(|it| it.is_certain)?;
            Some(Mounted { at: at.clone(), has_group: place.has_group })
        })
    }

    /// Stages the volume where nobody did, and publishes it to the pod: again for one that has it, as some drivers ask.
    pub async fn publish(&self, mount: &Mount) -> Result<Mounted, StorageError> {
        let id = id(mount);
        let _turn = self.turns.take(&id.name()).await;
        if mount.is_renewal && self.find(mount).is_none() {
            return Err(StorageError::GivenBack);
        }
        let driver = self.driver(&mount.driver)?;
        let staging = match driver.about.skills.stages && !mount.is_ephemeral {
            true => Some(self.stage(&driver, &id, mount).await?),
            false => None,
        };
        let target = self.target(mount);
        let parent = target.parent().unwrap_or(&target).to_owned();
        self.files("making a folder for a volume", move || fs::create_dir_all(parent)).await?;
        let pod = mount.pod_uid.as_str();
        let is_first = self.write(|it| it.begin_publishing(&id, &target, pod)).await?;
        let request = NodePublishVolumeRequest {
            volume_id: mount.handle.clone(),
            publish_context: mount.publish_context.clone(),
            staging_target_path: staging.as_deref().map(text).unwrap_or_default(),
            target_path: text(&target),
            volume_capability: Some(capability(mount, driver.about.skills)),
            readonly: mount.is_read_only,
            secrets: mount.publish_secrets.clone(),
            volume_context: mount
                .volume_context
                .iter()
                .chain(&mount.pod_context)
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect(),
        };
        let called = driver.call::<Empty>("NodePublishVolume", &request, self.call_max).await;
        if let Err(error) = called {
            if is_undone(&error, is_first) && self.find(mount).is_none() {
                self.clear(&target).await?;
                self.write(|it| it.unpublished(&id.name(), &target)).await?;
            }
            return Err(error.into());
        }
        let has_group = mount.group.is_some() && driver.about.skills.gives_to_group;
        self.write(|it| it.published(&id, &target, has_group)).await?;
        Ok(Mounted { at: target, has_group })
    }

    async fn stage(
        &self,
        driver: &Driver,
        id: &Id,
        mount: &Mount,
    ) -> Result<PathBuf, StorageError> {
        let name = id.name();
        let staged = self.book.look(|it| it.get(&name).and_then(|it| it.staged.clone()));
        if let Some(staged) = staged.filter(|it| it.is_certain) {
            return Ok(staged.at);
        }
        let at = self.staging(mount);
        let folder = at.clone();
        self.files("making a folder to stage in", move || fs::create_dir_all(folder)).await?;
        let is_first = self.write(|it| it.begin_staging(id, &at)).await?;
        let request = NodeStageVolumeRequest {
            volume_id: mount.handle.clone(),
            publish_context: mount.publish_context.clone(),
            staging_target_path: text(&at),
            volume_capability: Some(capability(mount, driver.about.skills)),
            secrets: mount.stage_secrets.clone(),
            volume_context: mount.volume_context.clone(),
        };
        let called = driver.call::<Empty>("NodeStageVolume", &request, self.call_max).await;
        match called {
            Ok(_) => self.write(|it| it.end_staging(id, true)).await?,
            Err(error) => {
                if is_undone(&error, is_first) {
                    self.clear(&at).await?;
                    self.write(|it| it.end_staging(id, false)).await?;
                }
                return Err(error.into());
            }
        }
        Ok(at)
    }

    /// Takes back all volumes of a pod. Doing it again does nothing. One that stays hinders no other.
    pub async fn unpublish(&self, pod_uid: &str) -> Result<(), StorageError> {
        self.forget_usage(pod_uid);
        let had_wishes = self.expected().remove(pod_uid).is_some();
        if had_wishes {
            self.show();
        }
        let mut trouble = None;
        for (volume, target) in self.book.look(|it| it.of_pod(pod_uid)) {
            let _turn = self.turns.take(&volume).await;
            if let Err(error) = self.take_back(&volume, &target).await {
                trouble = trouble.or(Some(error));
            } else if let Err(error) = self.unstage(&volume).await {
                // The pod has no part in it any more.
                tracing::warn!(volume, %error, "a volume stays staged; tried again");
            }
        }
        trouble.map_or(Ok(()), Err)
    }

    async fn take_back(&self, volume: &str, target: &Path) -> Result<(), StorageError> {
        let held = self.book.look(|it| it.get(volume).cloned());
        let Some(held) = held.filter(|it| it.published.contains_key(target)) else {
            return Ok(()); // Somebody else was quicker.
        };
        let request = NodeUnpublishVolumeRequest {
            volume_id: held.handle.clone(),
            target_path: text(target),
        };
        let driver = self.driver(&held.driver)?;
        driver.call::<Empty>("NodeUnpublishVolume", &request, self.call_max).await?;
        self.clear(target).await?;
        self.write(|it| it.unpublished(volume, target)).await
    }

    /// If nobody has it any more.
    async fn unstage(&self, volume: &str) -> Result<(), StorageError> {
        let held = self.book.look(|it| it.get(volume).cloned());
        let Some(held) = held.filter(|it| it.published.is_empty()) else { return Ok(()) };
        let Some(staged) = held.staged else { return Ok(()) };
        let request = NodeUnstageVolumeRequest {
            volume_id: held.handle.clone(),
            staging_target_path: text(&staged.at),
        };
        let driver = self.driver(&held.driver)?;
        driver.call::<Empty>("NodeUnstageVolume", &request, self.call_max).await?;
        self.clear(&staged.at).await?;
        self.write(|it| it.unstaged(volume)).await
    }

    /// Makes a published volume's file system as large as the volume. False if its driver does nothing about it here.
    pub async fn expand(
        &self,
        mount: &Mount,
        bytes: i64,
        secrets: BTreeMap<String, String>,
    ) -> Result<bool, StorageError> {
        let name = id(mount).name();
        let _turn = self.turns.take(&name).await;
        let driver = self.driver(&mount.driver)?;
        if !driver.about.skills.expands {
            return Ok(false);
        }
        let staged = self.book.look(|it| it.get(&name).and_then(|it| it.staged.clone()));
        let request = NodeExpandVolumeRequest {
            volume_id: mount.handle.clone(),
            volume_path: text(&self.target(mount)),
            capacity_range: Some(CapacityRange { required_bytes: bytes, limit_bytes: 0 }),
            staging_target_path: staged.map(|it| text(&it.at)).unwrap_or_default(),
            volume_capability: Some(capability(mount, driver.about.skills)),
            secrets,
        };
        driver
            .call::<NodeExpandVolumeResponse>("NodeExpandVolume", &request, self.call_max)
            .await?;
        Ok(true)
    }

    fn target(&self, mount: &Mount) -> PathBuf {
        if mount.is_block {
            let published = self.root.join(DEVICES).join("publish");
            return published.join(&mount.name).join(&mount.pod_uid);
        }
        let volumes = self.root.join("pods").join(&mount.pod_uid).join("volumes");
        volumes.join("kubernetes.io~csi").join(&mount.name).join("mount")
    }

    fn staging(&self, mount: &Mount) -> PathBuf {
        if mount.is_block {
            return self.root.join(DEVICES).join("staging").join(&mount.name);
        }
        let all = self.root.join("plugins/kubernetes.io/csi").join(&mount.driver);
        all.join(storage_names::hash(&[mount.handle.as_str()])).join("globalmount")
    }
}

fn id(mount: &Mount) -> Id {
    Id { driver: mount.driver.clone(), handle: mount.handle.clone() }
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Whether nothing of a call is left that failed so. A call that was never made says nothing of one before it.
fn is_undone(error: &CallError, is_first: bool) -> bool {
    match error {
        CallError::Unreached { .. } => is_first,
        other => other.is_final(),
    }
}

fn capability(mount: &Mount, skills: Skills) -> VolumeCapability {
    let group = mount.group.filter(|_| skills.gives_to_group);
    let mounted = MountVolume {
        fs_type: mount.fs_type.clone(),
        mount_flags: mount.options.clone(),
        volume_mount_group: group.map(|it| it.to_string()).unwrap_or_default(),
    };
    VolumeCapability {
        block: mount.is_block.then_some(Empty {}),
        mount: (!mount.is_block).then_some(mounted),
        access_mode: Some(AccessMode { mode: access_mode(&mount.access_mode, skills) }),
    }
}

/// `VolumeCapability.AccessMode.Mode`
fn access_mode(mode: &str, skills: Skills) -> i32 {
    match (mode, skills.counts_writers) {
        ("ReadOnlyMany", _) => 3,
        ("ReadWriteMany", _) => 5,
        ("ReadWriteOncePod", true) => 6,
        (_, true) => 7,
        (_, false) => 1,
    }
}

/// The folder and those above it, below `top`, as far as nothing is in them. What is still mounted stays. A device was a file.
fn remove_empty(folder: &Path, top: &Path) -> io::Result<()> {
    for folder in folder.ancestors().take_while(|it| *it != top && it.starts_with(top)) {
        match fs::remove_dir(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => fs::remove_file(folder)?,
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => return Err(error),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Ok(()),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_modes_are_named_as_far_as_the_driver_tells_them_apart() {
        let counting = Skills { counts_writers: true, ..Skills::default() };
        for (mode, plain, counted) in [
            ("ReadWriteOnce", 1, 7),
            ("ReadWriteOncePod", 1, 6),
            ("ReadOnlyMany", 3, 3),
            ("ReadWriteMany", 5, 5),
        ] {
            let modes = (access_mode(mode, Skills::default()), access_mode(mode, counting));
            assert_eq!(modes, (plain, counted), "{mode}");
        }
    }

    #[test]
    fn empty_folders_go_up_to_the_first_that_holds_something() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        fs::create_dir_all(at("pods/u/volumes/a/mount")).unwrap();
        fs::create_dir_all(at("pods/u/volumes/b")).unwrap();
        fs::write(at("pods/u/volumes/a/mount/device"), "").unwrap();
        remove_empty(&at("pods/u/volumes/a/mount/device"), &at("pods")).unwrap();
        assert!(!at("pods/u/volumes/a").exists() && at("pods/u/volumes/b").exists());
        remove_empty(&at("pods/u/volumes/b"), &at("pods")).unwrap();
        assert!(!at("pods/u").exists() && at("pods").exists());
    }
}
