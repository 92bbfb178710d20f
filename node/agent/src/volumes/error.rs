//! The error for a volume that cannot be set up, expanded or reclaimed.

use std::collections::BTreeSet;

use kactor_csi::CsiError;
use kactor_mounts::content::ContentError;
use kactor_mounts::source_error::VolumeSourceError;
use kactor_mounts::volume_spec::UnsupportedVolumeError;
use kactor_pki::pod_key::PodKeyError;

use crate::api::ApiCallError;
use crate::reference_fetcher::ReferenceFetchError;
use crate::volumes::backend::VolumeBackendError;

/// The messages appear in Events, and follow the kubelet's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PodVolumeError {
    #[error(transparent)]
    Api(#[from] ApiCallError),
    #[error(transparent)]
    Fetch(#[from] ReferenceFetchError),
    #[error(transparent)]
    Host(#[from] VolumeBackendError),
    #[error(transparent)]
    Csi(#[from] CsiError),
    #[error(transparent)]
    Unsupported(#[from] UnsupportedVolumeError),
    #[error(transparent)]
    Content(#[from] ContentError),
    #[error(transparent)]
    Certificate(CertificateError),
    #[error(transparent)]
    Unusable(#[from] UnusableVolumeError),
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {source}")]
    SetUp { volume: String, source: Box<PodVolumeError> },
    /// `claim` is `NAMESPACE/NAME`.
    #[error("volume \"{volume}\": error processing PVC {claim}: {source}")]
    Pvc { volume: String, claim: String, source: Box<PodVolumeError> },
}

impl PodVolumeError {
    pub fn set_up(volume: &str, source: impl Into<Self>) -> Self {
        Self::SetUp { volume: volume.to_owned(), source: Box::new(source.into()) }
    }
}

/// The volume's API objects are missing, or do not allow this use yet.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnusableVolumeError {
    #[error("persistentvolumeclaim \"{name}\" not found")]
    PvcNotFound { name: String },
    #[error("the PVC was not created for the pod (pod is not owner)")]
    PvcNotOwned,
    #[error("PVC is not bound")]
    PvcNotBound,
    #[error("the PVC was modified while its capacity was being updated")]
    PvcModified,
    #[error("persistentvolume \"{name}\" not found")]
    PvNotFound { name: String },
    #[error("persistentvolume \"{name}\" is {reason}")]
    PvHeld { name: String, reason: String },
    #[error("persistentvolume \"{name}\": {source}")]
    PvUnsupported { name: String, source: PvSourceError },
    #[error("volume uses the ReadWriteOncePod access mode and is already in use by another pod")]
    InUseByOtherPod,
    #[error("secret {namespace}/{name} not found")]
    SecretNotFound { namespace: String, name: String },
    #[error("volume mode \"{mode}\" not supported by driver {driver} (only supports {modes:?})")]
    LifecycleMode { mode: String, driver: String, modes: Vec<String> },
    #[error("the volume is used with more than one SELinux label: {labels:?}")]
    SeveralSelinuxLabels { labels: BTreeSet<String> },
    #[error("seLinuxOptions form the invalid SELinux label {label:?}")]
    InvalidSelinuxLabel { label: String },
    /// `message` is the VolumeAttachment's `attachError`.
    #[error("{message}")]
    AttachFailed { message: String },
    #[error("volume {volume} not attached according to node status")]
    NotInNodeStatus { volume: String },
    #[error(
        "volume {handle} has no VolumeAttachment for this node: `kubectl get volumeattachments` shows which node \
         uses it"
    )]
    NoAttachment { handle: String },
    #[error(
        "timed out waiting for external-attacher of {driver} CSI driver to attach volume {handle}"
    )]
    AttachTimeout { driver: String, handle: String },
}

/// Why this node cannot use a PersistentVolume as the pod requests.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PvSourceError {
    #[error(transparent)]
    Invalid(#[from] VolumeSourceError),
    #[error("has volumeMode {mode}, but is specified in {field}")]
    VolumeModeMismatch { mode: &'static str, field: &'static str },
    #[error("volumeMode Block is supported only for csi, iscsi and local volumes")]
    BlockUnsupported,
    #[error("mountOptions are not supported for this volume type")]
    MountOptionsUnsupported,
    #[error("its directory is on node \"{node}\", not on this node")]
    OnOtherNode { node: String },
    #[error(
        "unsupported volume type {kind}; supported types are csi, hostPath, iscsi, local and nfs"
    )]
    UnsupportedType { kind: String },
}

/// Why a `clusterTrustBundle` or `podCertificate` source has no content. `kactor why` recognizes these messages.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error("ClusterTrustBundle \"{name}\" not found")]
    BundleNotFound { name: String },
    #[error("combination of signerName and labelSelector matched zero ClusterTrustBundles")]
    NoBundleMatches,
    #[error("credential bundle is not issued yet: waiting for the signer {signer}")]
    NotIssued { signer: String },
    #[error("{message}")]
    Refused { message: String },
    #[error("a pod may have at most {max} podCertificate sources")]
    TooMany { max: usize },
    #[error("podCertificate.keyType {name:?} is not supported")]
    KeyType { name: String },
    #[error(transparent)]
    Key(#[from] PodKeyError),
    #[error("failed to request a pod certificate")]
    Api(#[from] ApiCallError),
    #[error("kactor is stopping")]
    Stopping,
}
