//! What the agent needs of the world besides its driver: the control plane, the pod network, volumes.
//!
//! Each is a trait, so that hollow nodes, the simulator and tests put something else in its place. Messages of
//! the session's protocol, kernel calls and files stay behind these.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use kactor_csi::Storage;
use kactor_drivers::spec::ContainerId;
use kactor_protocol::HostId;
use kactor_protocol::node::{ApiReply, CallApi, Feed, Follow, Following, Heartbeat};
use kactor_runtime::watch;
use kactor_volumes::content::Files;
use kactor_volumes::iscsi::Lun;
use kactor_volumes::plan::{Source, Volume};
use kactor_volumes::quota::{Fill, Unkept};
use kactor_volumes::sub_path::SubPath;
use serde_json::Value;

use crate::pod_files::HostNames;
use crate::pod_link::PodLink;
use crate::probes::ProbeOutcome;
use crate::spec::{Container, HttpGetAction, Pod, Probe};

/// Of an ordinary host.
pub(crate) const KUBELET_DIR: &str = "/var/lib/kubelet";

/// The control plane did not answer; the request may or may not have been carried out.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the control plane does not answer: {why}")]
pub struct Unanswered {
    pub why: String,
}

/// The node's session.
#[async_trait]
pub trait ControlPlane: Send + Sync {
    /// One API request as this node. A refusal is an `ApiReply` with its code, never an error here.
    async fn call(&self, call: CallApi) -> Result<ApiReply, Unanswered>;
}

/// What the agent itself needs of its session beyond single requests.
#[async_trait]
pub trait Session: ControlPlane {
    /// Asks the session of now for a feed.
    async fn follow(&self, follow: Follow) -> Result<Following, Unanswered>;
    /// The host that the session is with; `None` when it is this one, or there is no session.
    fn host(&self) -> Option<HostId>;
    /// Says that the node lives. Nobody answers; the next one says it again.
    async fn beat(&self, beat: Heartbeat);
}

/// Why a sandbox could not be connected.
#[derive(Debug, thiserror::Error)]
#[error("connecting the pod to the network: {why}")]
pub struct PlumbingError {
    pub why: String,
}

/// A port of the host that leads to a container's (`hostPort`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort {
    pub host_address: Option<IpAddr>,
    pub host_port: u16,
    pub container_port: u16,
    pub protocol: String,
}

/// The pod network of this host.
#[async_trait]
pub trait Plumbing: Send + Sync {
    /// Connects a namespace and gives its addresses; again for a connected one gives the same.
    async fn attach(
        &self,
        pod_uid: &str,
        netns: &Path,
        ports: &[HostPort],
    ) -> Result<Vec<IpAddr>, PlumbingError>;
    /// As `attach`, for networks that want to know more of the pod than its ports.
    async fn link(
        &self,
        pod_uid: &str,
        netns: &Path,
        link: &PodLink,
    ) -> Result<Vec<IpAddr>, PlumbingError> {
        self.attach(pod_uid, netns, &link.ports).await
    }
    /// Takes everything back that `attach` made. Doing it again does nothing.
    async fn detach(&self, pod_uid: &str) -> Result<(), PlumbingError>;
    /// Why no pod can be connected at present, in the kubelet's words; it may be asked often.
    fn lacks(&self) -> Option<String> {
        None
    }
    /// Pods whose connections somebody must take back, by uid, although their sandboxes may be gone.
    fn connected(&self) -> Vec<String> {
        Vec::new()
    }
    /// The nameserver for `ClusterFirst` pods, if this host has one.
    fn cluster_dns(&self) -> Option<IpAddr>;
}

/// Why a pod's files could not be made; the text is what the pod's event says.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub struct VolumeFailure {
    pub why: String,
}

/// A pod's volumes and the files that the agent writes for its containers.
#[async_trait]
pub trait VolumeHost: Send + Sync {
    /// Makes every volume, brings projected ones up to date with `contents` (by volume name), and says where each
    /// is on the host. `stamp` names this set of files.
    async fn mount(
        &self,
        pod: &Pod,
        volumes: &[Volume],
        contents: BTreeMap<String, Files>,
        stamp: &str,
    ) -> Result<BTreeMap<String, PathBuf>, VolumeFailure>;
    /// Has programs of the host mount the volume, if that is what it needs. Another source that it has in truth takes its place.
    async fn mount_file_system(
        &self,
        _pod_uid: &str,
        _volume: &Volume,
    ) -> Result<Option<Source>, VolumeFailure> {
        Ok(None)
    }
    /// Shows a PersistentVolume of an iSCSI target as in use until `unmount`: the control plane must know before the login.
    async fn expect_lun(&self, _pod_uid: &str, _volume: &str) -> Result<(), VolumeFailure> {
        Ok(())
    }
    /// Makes it a disk of this host until `unmount`, and says where that is. `secret` is what its Secret holds.
    async fn log_in(
        &self,
        _pod_uid: &str,
        _lun: &Lun,
        _secret: &BTreeMap<String, String>,
    ) -> Result<PathBuf, VolumeFailure> {
        Ok(PathBuf::from("/dev/null"))
    }
    /// The uids of pods that have such disks, or are about to.
    fn logged_in(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }
    async fn unmount(&self, pod_uid: &str) -> Result<(), VolumeFailure>;
    /// Writes a file of the agent's own (`etc-hosts`, `resolv.conf`, `CONTAINER/termination-log`).
    async fn write_file(
        &self,
        pod_uid: &str,
        name: &str,
        content: Vec<u8>,
    ) -> Result<PathBuf, VolumeFailure>;
    /// The last `bytes_max` bytes of such a file; empty if there is none.
    async fn read_file(&self, pod_uid: &str, name: &str, bytes_max: usize) -> Vec<u8>;
    /// A file of the volume at `folder`, which no link leads out of; `None` if there is none. One that is longer is refused.
    async fn read_inside(
        &self,
        _folder: PathBuf,
        _path: PathBuf,
        _bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, VolumeFailure> {
        Ok(None)
    }
    /// Holds a part of a volume where a container can be given it from: no container changes what is there.
    async fn hold(&self, _pod_uid: &str, part: SubPath) -> Result<PathBuf, VolumeFailure> {
        Ok(part.folder.join(part.path))
    }
    /// The container has started, and has what was held for it.
    async fn let_go(&self, _pod_uid: &str, _container: &str) {}
    /// Where people and their plugins expect the node's files (`--kubelet-dir`).
    fn kubelet_dir(&self) -> PathBuf {
        PathBuf::from(KUBELET_DIR)
    }
    /// Where a seccomp profile below `kubelet_dir` lies in truth: earlier versions looked in `/var/lib/kubelet` alone.
    async fn find_profile(&self, path: PathBuf) -> Result<PathBuf, VolumeFailure> {
        Ok(path)
    }
    /// Where folders are that are PersistentVolumes of this node.
    fn folders(&self) -> PathBuf;
    /// Holds such a folder to this size, and says how full it is or why that can't be done; `None` while there is no folder.
    async fn keep_size(
        &self,
        _volume: &str,
        _bytes: u64,
    ) -> Result<Option<Result<Fill, Unkept>>, VolumeFailure> {
        Ok(None)
    }
    /// Removes such a folder with all that is in it. Doing it again does nothing.
    async fn remove_folder(&self, _volume: &str) -> Result<(), VolumeFailure> {
        Ok(())
    }
    /// The storage drivers of this node; `None` where pods pretend.
    fn storage(&self) -> Option<Arc<Storage>> {
        None
    }
    /// Bytes on disk of the pod's own volumes, by name.
    async fn used(&self, _pod_uid: &str, _volumes: &[Volume]) -> BTreeMap<String, u64> {
        BTreeMap::new()
    }
    /// What this machine calls itself and others.
    async fn names(&self) -> HostNames {
        HostNames::default()
    }
}

/// Asks a container whether it is well.
#[async_trait]
pub trait Prober: Send + Sync {
    /// Runs the probe once, within its timeout. `address` is the pod's.
    async fn probe(
        &self,
        id: &ContainerId,
        container: &Container,
        probe: &Probe,
        address: Option<&str>,
    ) -> ProbeOutcome;

    /// Asks an `httpGet` hook's page; any answer will do. The caller bounds the time.
    async fn hook(
        &self,
        container: &Container,
        get: &HttpGetAction,
        address: Option<&str>,
    ) -> Result<(), String>;
}

/// Which NetworkPolicy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PolicyName {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// The host's kernel refuses the rules of these policies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unenforced {
    pub why: String,
    pub policies: BTreeSet<PolicyName>,
}

/// The services, endpoints, nodes and policies that the host's proxy, DNS, routes and rules are made of.
pub trait NetworkFeed: Send + Sync {
    /// The node was given this pod CIDR, `V4` or `V4,V6`. `Err` says why the pod network cannot be set up.
    fn configure(&self, pod_cidr: &str) -> Result<(), String>;
    /// The feed comes anew: what is not named from here to `complete` no longer exists.
    fn begin(&self, _feed: Feed) {}
    /// An object of the feed has this state now; `None` when it is gone.
    fn changed(&self, feed: Feed, namespace: &str, name: &str, object: Option<&Value>);
    /// Everything that exists has been named; what was not is gone.
    fn complete(&self, feed: Feed);
    /// What of NetworkPolicies is refused now, and from now on; `None` where no kernel is asked.
    fn unenforced(&self) -> Option<watch::Receiver<Option<Unenforced>>> {
        None
    }
    /// Called once, when the node starts.
    fn give_voice(&self, _voice: Voice) {}
}

/// By which the network speaks as its node.
pub struct Voice {
    pub control: Arc<dyn ControlPlane>,
    pub warn: Box<Warn>,
}

/// Takes a reason and a message for an event of the node, and for whoever asks why.
pub type Warn = dyn Fn(&str, &str) + Send + Sync;

/// A connection into a pod.
pub trait Duplex: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin {}

impl<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin> Duplex for T {}

/// Connects to ports inside a pod's network namespace.
#[async_trait]
pub trait PodDialer: Send + Sync {
    /// `netns` is `None` for pods of the host's network. The error's text is for the client.
    async fn connect(&self, netns: Option<&Path>, port: u16) -> Result<Box<dyn Duplex>, String>;
}

/// How much of something a host has, and what is left of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Left {
    pub capacity: u64,
    pub available: u64,
}

/// What all pods of a host use up together; `None` is not measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Room {
    pub memory: Option<Left>,
    /// Of the file system that holds this node's pods.
    pub disk: Option<Left>,
    pub inodes: Option<Left>,
    /// Processes and threads.
    pub pids: Option<Left>,
}

/// Measures the host.
pub trait Gauge: Send + Sync {
    fn room(&self) -> Room;
}

/// Pods that stand in files beside the node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ManifestFiles {
    /// As their files have them.
    pub pods: Vec<Value>,
    /// What could not be read, in sentences.
    pub complaints: Vec<String>,
}

/// Reads a node's own manifests.
pub trait Manifests: Send + Sync {
    fn read(&self) -> ManifestFiles;
}

/// The kubelet's API of this node, as the control plane reaches it: through the session instead of the network.
pub trait KubeletDoor: Send + Sync {
    /// One HTTP/1.1 connection. Whoever holds it speaks for the control plane.
    fn connect(&self) -> Box<dyn Duplex>;
}
