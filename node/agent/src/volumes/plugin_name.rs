//! The name of the kubelet's plugin for each type of volume, which labels the volume metrics.

use kactor_mounts::file_system::MountOrigin;
use kactor_mounts::volume_spec::{Projection, VolumeSource};

pub(super) fn plugin_name(source: &VolumeSource) -> String {
    let name = match source {
        VolumeSource::EmptyDir { .. } | VolumeSource::HugePages { .. } => "empty-dir",
        VolumeSource::HostPath { .. } => "host-path",
        VolumeSource::Projected { sources, .. } => match sources.as_slice() {
            [Projection::ConfigMap { .. }] => "configmap",
            [Projection::Secret { .. }] => "secret",
            [Projection::DownwardApi { .. }] => "downward-api",
            _ => "projected",
        },
        VolumeSource::Image { .. } => "image",
        VolumeSource::FileSystem(it) if matches!(it.origin, MountOrigin::Nfs { .. }) => "nfs",
        VolumeSource::FileSystem(_) | VolumeSource::LocalDir { .. } => "local-volume",
        VolumeSource::Iscsi(_) => "iscsi",
        VolumeSource::Csi(it) => return format!("kubernetes.io/csi:{}", it.driver),
        VolumeSource::CsiMounted { .. } => "csi",
        VolumeSource::Pvc { .. } => "claim",
    };
    format!("kubernetes.io/{name}")
}
