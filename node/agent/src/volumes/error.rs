//! The error for a volume that cannot be set up, expanded or reclaimed.

use kactor_csi::CsiError;
use kactor_volumes::content::ContentError;
use kactor_volumes::volume_spec::UnsupportedVolumeError;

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
    /// The volume's API objects are missing, or do not allow this use yet.
    #[error("{0}")]
    Unusable(String),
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
