//! Measures a pod's disk usage for the kubelet API, in the same way as for its storage limits.
//!
//! As in the kubelet, a volume that the node creates for the pod reports the size of its files, and a local
//! PersistentVolume or a volume in memory reports its file system. Inline hostPath volumes report nothing.

use std::path::PathBuf;

use async_trait::async_trait;
use kactor_interfaces::{
    DiskUsageProvider, DiskUsageScope, PodDiskUsage, PodVolumeStats, UsageCounts, VolumeStats,
    VolumeStatsProvider,
};
use kactor_model::json;
use kactor_mounts::file_system::MountOrigin;
use kactor_mounts::volume_spec::{HostPathKind, Volume, VolumeSource};
use kactor_pod::spec::Pod;

use crate::eviction::{EvictionContext, storage_eviction};
use crate::volumes::{VolumeContext, pvc};

pub(crate) struct DiskUsageMeter {
    pub storage: EvictionContext,
    pub volumes: VolumeContext,
}

#[async_trait]
impl DiskUsageProvider for DiskUsageMeter {
    async fn measure(&self, pod: &Pod, scope: DiskUsageScope) -> PodDiskUsage {
        let mut usage =
            PodDiskUsage { measured_at: self.volumes.env.wall(), ..PodDiskUsage::default() };
        let volumes = pod.spec.used_volumes();
        let (claims, others): (Vec<_>, Vec<_>) =
            volumes.into_iter().partition(|it| matches!(it.source, VolumeSource::Pvc { .. }));
        for volume in claims {
            usage.volumes.extend(self.claim_stats(pod, volume).await);
        }
        if scope == DiskUsageScope::Claims {
            return usage;
        }
        let sizes = self.volumes.volumes.disk_usage(&pod.metadata.uid, &others).await;
        for volume in &others {
            let size = sizes.get(&volume.name);
            if (size.is_some()
                || matches!(volume.source, VolumeSource::EmptyDir { in_memory: true, .. }))
                && let Some(mut stats) = self.file_system_stats(pod, volume).await
            {
                if let Some(&used) = size {
                    (stats.bytes, stats.inodes) =
                        (stats.bytes.map(|it| UsageCounts { used, ..it }), None);
                }
                usage.volumes.push(PodVolumeStats {
                    name: volume.name.clone(),
                    claim: None,
                    usage: stats,
                });
            }
        }
        usage.containers = storage_eviction::container_usage(&self.storage, pod).await;
        let files = self.volumes.volumes.file_usage(&pod.metadata.uid).await;
        let containers = usage.containers.values().map(|it| it.total_bytes());
        usage.ephemeral_bytes =
            containers.chain(sizes.into_values()).fold(files, u64::saturating_add);
        usage
    }
}

impl DiskUsageMeter {
    async fn claim_stats(&self, pod: &Pod, volume: Volume) -> Option<PodVolumeStats> {
        let name = volume.name.clone();
        let reported = self.volumes.usage_of(&pod.metadata.uid);
        if reported.iter().any(|it| it.name == name) {
            return None;
        }
        let spec = pod.spec.volumes.find(&name)?;
        let claim = json::opt_text(&spec, "persistentVolumeClaim.claimName")
            .map_or_else(|| format!("{}-{name}", pod.metadata.name), str::to_owned);
        let mut volumes = [volume];
        pvc::resolve(&self.volumes, pod, &mut volumes).await.ok()?;
        let is_local = match &volumes[0].source {
            VolumeSource::LocalDir { .. } => true,
            VolumeSource::HostPath { kind, .. } => *kind != HostPathKind::BlockDevice,
            // An NFS server that does not respond would block the measurement forever.
            VolumeSource::FileSystem(it) => !matches!(it.origin, MountOrigin::Nfs { .. }),
            _ => false,
        };
        if !is_local {
            return None;
        }
        let usage = self.file_system_stats(pod, &volumes[0]).await?;
        Some(PodVolumeStats { name, claim: Some(claim), usage })
    }

    async fn file_system_stats(&self, pod: &Pod, volume: &Volume) -> Option<VolumeStats> {
        let mounted = self.volumes.volumes.host_path(&pod.metadata.uid, volume)?;
        // A `local` volume that is a plain directory is used where it is.
        let origin = match &volume.source {
            VolumeSource::FileSystem(it) => it.path().map(PathBuf::from),
            _ => None,
        };
        let read = async move {
            nix::sys::statvfs::statvfs(&origin.filter(|it| it.is_dir()).unwrap_or(mounted))
        };
        let it = self.volumes.env.blocking(read).await?.ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(it.fragment_size());
        Some(VolumeStats {
            at_ms: self.volumes.env.wall().0,
            bytes: Some(UsageCounts {
                total: bytes(it.blocks()),
                used: bytes(it.blocks().saturating_sub(it.blocks_free())),
                available: bytes(it.blocks_available()),
            }),
            inodes: Some(UsageCounts {
                total: it.files(),
                used: it.files().saturating_sub(it.files_free()),
                available: it.files_free(),
            }),
        })
    }
}
