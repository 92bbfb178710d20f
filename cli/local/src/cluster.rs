//! The directories of a user's local clusters, and the state that they show.

use std::fs::{self, DirBuilder, File};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use kactor_data_dir::{DataDir, stored_file};
use kactor_runtime::env::Env;
use nix::unistd::geteuid;

use crate::process::LockedProcess;
use crate::spec::{ClusterName, ClusterSpec, HostMount, NODES_MAX, Naming, NodeRole, NodeSpec};

pub(crate) const SPEC_FILE: &str = "cluster.json";

/// The directory with one user's clusters.
pub struct ClusterStore {
    pub(crate) root: PathBuf,
}

impl ClusterStore {
    /// `$KACTOR_CLUSTERS_DIR`, or a directory beside the default data directory.
    pub fn of_this_user() -> anyhow::Result<Self> {
        let root = match std::env::var_os("KACTOR_CLUSTERS_DIR").filter(|it| !it.is_empty()) {
            Some(dir) => std::path::absolute(dir)?,
            None => DataDir::find(None)?.root().with_file_name("kactor-clusters"),
        };
        Ok(Self { root })
    }

    pub fn find(&self, name: &ClusterName) -> anyhow::Result<Option<LocalCluster>> {
        LocalCluster::open(&self.root.join(name.to_string()))
    }

    /// Like `find`, but a damaged description does not matter. Enough of it is recovered to stop or delete the cluster.
    pub fn find_to_stop(&self, name: &ClusterName) -> anyhow::Result<Option<LocalCluster>> {
        LocalCluster::open_or_recover(&self.root.join(name.to_string()))
    }

    pub fn get(&self, name: &ClusterName) -> anyhow::Result<LocalCluster> {
        self.find(name)?.with_context(|| {
            format!("there is no local cluster {name}; `kactor cluster list` shows yours")
        })
    }

    /// Sorted by name, with an error for each cluster that cannot be read.
    pub fn list(&self) -> Vec<anyhow::Result<LocalCluster>> {
        names_in(&self.root).iter().filter_map(|it| self.find(it).transpose()).collect()
    }

    /// Finds the cluster and the number of a node such as `dev-2`, or `copy/dev-2` if several clusters have one.
    pub fn get_node(&self, name: &str) -> anyhow::Result<(LocalCluster, u8)> {
        let full_name = |it: LocalNode<'_>| format!("{}/{}", it.cluster.name, it.name());
        let find = |cluster: LocalCluster| {
            let node = cluster.nodes().find(|it| it.name() == name || full_name(*it) == name);
            let number = node?.number;
            Some((cluster, number))
        };
        let mut found = Vec::from_iter(self.list().into_iter().flatten().filter_map(find));
        let choices = Vec::from_iter(found.iter().map(|it| full_name(it.0.node(it.1))));
        ensure!(found.len() < 2, "several clusters have that node; use {}", choices.join(" or "));
        found.pop().with_context(|| {
            format!("there is no node {name:?}; `kactor cluster list` shows the names")
        })
    }

    /// Records a new cluster without starting it. Its ports avoid those of stopped clusters too.
    pub fn create(
        &self,
        name: &ClusterName,
        mut spec: ClusterSpec,
    ) -> anyhow::Result<LocalCluster> {
        spec.validate()?;
        let dir = self.root.join(name.to_string());
        let context = || format!("failed to create {}", dir.display());
        DirBuilder::new().recursive(true).mode(0o700).create(&self.root).with_context(context)?;
        // A link in place of the image cache would let another user choose what is deleted.
        let root = self.root.metadata().with_context(context)?;
        ensure!(
            root.uid() == geteuid().as_raw() && root.mode() & 0o022 == 0,
            "{} belongs to another user, or others may write to it",
            self.root.display()
        );
        let lock = File::open(&self.root).with_context(context)?;
        lock.lock().with_context(context)?;
        ensure!(
            self.find(name)?.is_none(),
            "the local cluster {name} exists already; run `kactor cluster start {name}`, or delete it first"
        );
        self.choose_ports(&mut spec)?;
        spec.id = Env::host().random_u64() as u32;
        // `delete` removes the whole directory, so one that has content is never taken over.
        let _ = fs::remove_dir(&dir);
        DirBuilder::new().mode(0o700).create(&dir).with_context(context)?;
        if let Err(error) = stored_file::write(&dir.join(SPEC_FILE), &spec) {
            let _ = fs::remove_dir(&dir);
            return Err(error);
        }
        Ok(LocalCluster { name: name.clone(), spec, dir })
    }

    pub(crate) fn choose_ports(&self, spec: &mut ClusterSpec) -> anyhow::Result<()> {
        spec.choose_ports(self.port_check())
    }

    /// Returns a test for a port that neither a cluster nor another program has.
    pub(crate) fn port_check(&self) -> impl Fn(u16) -> bool {
        let taken: Vec<u16> =
            self.list().into_iter().flatten().flat_map(|it| it.spec.host_ports()).collect();
        let can_bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        move |it| !taken.contains(&it) && can_bind(it)
    }
}

/// Returns the entries that can be a cluster or a saved state, sorted.
pub(crate) fn names_in(dir: &Path) -> Vec<ClusterName> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<ClusterName> =
        entries.filter_map(|it| it.file_name().to_str()?.parse().ok()).collect();
    names.sort();
    names
}

#[derive(Debug, Clone)]
pub struct LocalCluster {
    pub name: ClusterName,
    pub spec: ClusterSpec,
    pub(crate) dir: PathBuf,
}

impl LocalCluster {
    pub(crate) fn open(dir: &Path) -> anyhow::Result<Option<Self>> {
        Self::open_with(dir, |error| {
            let file = dir.join(SPEC_FILE);
            bail!(
                "{} is invalid: {error:#}; correct it, or stop or delete the cluster",
                file.display()
            )
        })
    }

    pub(crate) fn open_or_recover(dir: &Path) -> anyhow::Result<Option<Self>> {
        Self::open_with(dir, |_| {
            // The ID names the cgroups, and each node has it in its machine ID.
            let text = fs::read_to_string(dir.join("nodes/1/root/etc/machine-id"));
            let id = text.ok().and_then(|it| u32::from_str_radix(it.get(..16)?, 16).ok());
            Ok(ClusterSpec { id: id.unwrap_or_default(), ..ClusterSpec::new(1) })
        })
    }

    /// The file's checksum is not compared, because users edit it, and a refusal would cost them their volumes.
    fn open_with(
        dir: &Path,
        if_invalid: impl FnOnce(anyhow::Error) -> anyhow::Result<ClusterSpec>,
    ) -> anyhow::Result<Option<Self>> {
        let metadata = match dir.metadata() {
            Ok(metadata) if metadata.is_dir() => metadata,
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                bail!("failed to read {}: {error}", dir.display())
            }
            _ => return Ok(None),
        };
        let file = dir.join(SPEC_FILE);
        let text = match fs::read(&file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            result => result.with_context(|| format!("failed to read {}", file.display()))?,
        };
        // Whoever can change the files decides what the commands mount, run and kill.
        ensure!(
            metadata.uid() == geteuid().as_raw() && metadata.mode() & 0o022 == 0,
            "{} belongs to another user, or others may write to it",
            dir.display()
        );
        stored_file::reject_newer_format(&file, &text)?;
        let spec = serde_json::from_slice::<ClusterSpec>(&text).map_err(anyhow::Error::from);
        let spec = spec.and_then(|it| it.validate().map(|()| it)).or_else(if_invalid)?;
        let name = dir.file_name().unwrap_or_default().to_string_lossy().parse()?;
        Ok(Some(Self { name, spec, dir: dir.to_owned() }))
    }

    pub fn node(&self, number: u8) -> LocalNode<'_> {
        assert!(self.spec.nodes.iter().any(|it| it.number == number));
        LocalNode { cluster: self, number }
    }

    pub fn nodes(&self) -> impl Iterator<Item = LocalNode<'_>> {
        self.spec.nodes.iter().map(|it| self.node(it.number))
    }

    /// Includes nodes that the description lacks, of which only the files and processes may be asked for.
    pub(crate) fn possible_nodes(&self) -> impl Iterator<Item = LocalNode<'_>> {
        (1..=NODES_MAX).map(|number| LocalNode { cluster: self, number })
    }

    pub fn is_running(&self) -> anyhow::Result<bool> {
        Ok(LockedProcess::find(&self.switch_lock())?.is_some())
    }

    pub(crate) fn store(&self) -> ClusterStore {
        ClusterStore { root: self.dir.parent().unwrap_or(&self.dir).to_owned() }
    }

    /// Like a data directory, it has the admin kubeconfig and the list of files that this was merged into.
    pub fn files(&self) -> anyhow::Result<DataDir> {
        DataDir::find(Some(&self.dir))
    }

    pub fn context_name(&self) -> String {
        match self.spec.naming {
            Naming::Kactor => format!("kactor-{}", self.name),
            Naming::Kind => format!("kind-{}", self.name),
        }
    }

    pub(crate) fn spec_file(&self) -> PathBuf {
        self.dir.join(SPEC_FILE)
    }

    /// The nodes see this directory, read-only, as `/kactor`.
    pub(crate) fn shared_dir(&self) -> PathBuf {
        self.dir.join("shared")
    }

    pub(crate) fn keeper_lock(&self) -> PathBuf {
        self.dir.join("keeper.lock")
    }

    pub(crate) fn switch_lock(&self) -> PathBuf {
        self.dir.join("switch.lock")
    }

    /// The log of the network and the registry.
    pub fn keeper_log(&self) -> PathBuf {
        self.dir.join("network.log")
    }

    /// All clusters share it, and it outlives them. No cluster can have its name.
    pub(crate) fn image_cache_dir(&self) -> PathBuf {
        self.dir.with_file_name("_image-cache")
    }

    pub(crate) fn switch(&self) -> anyhow::Result<LockedProcess> {
        LockedProcess::find(&self.switch_lock())?.with_context(|| {
            format!("the cluster is stopped; run `kactor cluster start {}`", self.name)
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    On,
    CutOff,
    Off,
}

impl NodeState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::CutOff => "cut-off",
            Self::Off => "off",
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct LocalNode<'a> {
    pub(crate) cluster: &'a LocalCluster,
    pub(crate) number: u8,
}

impl LocalNode<'_> {
    pub fn name(&self) -> String {
        let prefix = self.cluster.spec.node_prefix.as_ref().unwrap_or(&self.cluster.name);
        format!("{prefix}-{}", self.spec().suffix)
    }

    pub(crate) fn spec(&self) -> &NodeSpec {
        let spec = self.cluster.spec.nodes.iter().find(|it| it.number == self.number);
        spec.expect("the node is one of the description")
    }

    pub(crate) fn mounts(&self) -> impl Iterator<Item = &HostMount> {
        let mounts = self.cluster.spec.mounts.iter();
        mounts.filter(|it| it.only_node.is_none_or(|number| number == self.number))
    }

    pub fn log(&self) -> PathBuf {
        self.dir().join("kactor.log")
    }

    pub fn state(&self) -> anyhow::Result<NodeState> {
        Ok(match self.init()? {
            None => NodeState::Off,
            Some(_) if self.cut_off_marker().exists() => NodeState::CutOff,
            Some(_) => NodeState::On,
        })
    }

    /// Whether the running node has cgroups, without which it enforces no limits.
    pub fn has_cgroups(&self) -> anyhow::Result<bool> {
        let has = |it: LockedProcess| {
            fs::read_dir(it.proc_path("root/sys/fs/cgroup")).is_ok_and(|mut it| it.next().is_some())
        };
        Ok(self.init()?.is_some_and(has))
    }

    pub(crate) fn init(&self) -> anyhow::Result<Option<LockedProcess>> {
        LockedProcess::find(&self.init_lock())
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.cluster.dir.join("nodes").join(self.number.to_string())
    }

    /// The node's `/`.
    pub(crate) fn root(&self) -> PathBuf {
        self.dir().join("root")
    }

    pub(crate) fn data_dir(&self) -> anyhow::Result<DataDir> {
        DataDir::find(Some(&self.root().join("var/lib/kactor")))
    }

    /// Nodes join at the same time, so the order of their joins must not decide which are control hosts.
    pub(crate) fn join_role(&self) -> &'static str {
        match self.spec().role {
            NodeRole::ControlPlane => "control",
            NodeRole::Worker => "worker",
        }
    }

    /// The name of its join token in the shared directory. The file exists only while nodes join.
    pub(crate) fn token_name(&self) -> String {
        format!("token-{}", self.number)
    }

    pub(crate) fn init_lock(&self) -> PathBuf {
        self.dir().join("init.lock")
    }

    pub(crate) fn cut_off_marker(&self) -> PathBuf {
        self.dir().join("cut-off")
    }

    /// Holds a new ID for each boot, which the node then reports as the kernel's.
    pub(crate) fn boot_id_file(&self) -> PathBuf {
        self.dir().join("boot-id")
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn clusters_get_their_own_ports_and_private_directories() {
        let temp = tempfile::tempdir().unwrap();
        let store = ClusterStore { root: temp.path().to_owned() };
        fs::set_permissions(temp.path(), std::os::unix::fs::PermissionsExt::from_mode(0o700))
            .unwrap();
        let create = |name: &str| store.create(&name.parse().unwrap(), ClusterSpec::new(2));
        let (first, second) = (create("a").unwrap(), create("a-1").unwrap());
        assert!(first.spec.host_ports().iter().all(|it| !second.spec.host_ports().contains(it)));
        assert_eq!(first.dir.metadata().unwrap().mode() & 0o777, 0o700);
        assert!(create("a").unwrap_err().to_string().contains("exists already"));
        assert_eq!(store.get_node("a-1-2").unwrap().0.spec, second.spec);
        assert!(["a", "a-0", "a-3", "b-1", "../a-1"].iter().all(|it| store.get_node(it).is_err()));

        fs::create_dir_all(temp.path().join("photos/2020")).unwrap();
        assert!(create("photos").is_err(), "a directory with content is not taken over");
        assert_eq!(store.list().len(), 2);
        fs::set_permissions(&first.dir, fs::Permissions::from_mode(0o777)).unwrap();
        assert!(store.get(&first.name).is_err());
    }

    #[test]
    fn an_edited_description_opens_and_a_damaged_one_can_be_stopped() {
        let temp = tempfile::tempdir().unwrap();
        let store = ClusterStore { root: temp.path().join("clusters") };
        let cluster = store.create(&"a".parse().unwrap(), ClusterSpec::new(2)).unwrap();
        let text = fs::read_to_string(cluster.spec_file()).unwrap();
        let edit = |old, new| fs::write(cluster.spec_file(), text.replace(old, new)).unwrap();
        edit("\"nodes\": 2", "\"nodes\": 3");
        assert_eq!(store.get(&cluster.name).unwrap().nodes().count(), 3);
        for damage in ["\"nodes\": 0", "\"nodes\": 99", "\"nodes"] {
            edit("\"nodes\": 2", damage);
            assert!(store.get(&cluster.name).unwrap_err().to_string().contains("correct it"));
            assert!(store.find_to_stop(&cluster.name).unwrap().is_some());
        }
        edit("\"format\": 1", "\"format\": 99");
        assert!(store.find_to_stop(&cluster.name).is_err());
    }
}
