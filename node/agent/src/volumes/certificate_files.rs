//! Collects the content of the `clusterTrustBundle` and `podCertificate` sources of a pod's projected volumes.

use std::collections::BTreeMap;

use kactor_mounts::certificate_sources::CertificateFiles;
use kactor_mounts::content::{ContentError, POD_BYTES_MAX};
use kactor_mounts::volume_spec::{Projection, Volume, VolumeSource};
use kactor_pod::spec::Pod;

use crate::volumes::error::PodVolumeError;
use crate::volumes::pod_certificates::{self, CertificateProjection};
use crate::volumes::{VolumeContext, trust_bundles};

/// By volume name. A volume without such sources has no entry, and one volume's error does not affect the others.
pub(super) type FilesByVolume = BTreeMap<String, Result<CertificateFiles, PodVolumeError>>;

pub(super) async fn fetch(ctx: &VolumeContext, pod: &Pod, volumes: &[Volume]) -> FilesByVolume {
    let (mut result, mut projections, mut bytes) = (FilesByVolume::new(), Vec::new(), 0);
    for volume in volumes {
        let VolumeSource::Projected { sources, .. } = &volume.source else { continue };
        for (index, source) in sources.iter().enumerate() {
            match source {
                Projection::PodCertificate(source) => {
                    projections.push(CertificateProjection { volume, index, source });
                }
                Projection::TrustBundle(_) if bytes > POD_BYTES_MAX => {
                    add(&mut result, volume, Err(ContentError::PodTooLarge.into()));
                }
                Projection::TrustBundle(source) => {
                    // Boxed, like the future below, so that pods without these sources do not reserve its space.
                    let pem =
                        Box::pin(trust_bundles::fetch(ctx.control_plane.as_ref(), source)).await;
                    bytes += pem.as_ref().map_or(0, String::len);
                    let files = pem.map(|it| CertificateFiles::from([(source.path.clone(), it)]));
                    add(&mut result, volume, files);
                }
                _ => {}
            }
        }
    }
    if !projections.is_empty() {
        let files = Box::pin(pod_certificates::sync(ctx, pod, &projections)).await;
        for (projection, files) in projections.iter().zip(files) {
            add(&mut result, projection.volume, files.map_err(PodVolumeError::Certificate));
        }
    }
    result
}

/// Adds one source's files to its volume. The first error wins.
fn add(
    result: &mut FilesByVolume,
    volume: &Volume,
    files: Result<CertificateFiles, PodVolumeError>,
) {
    let entry = result.entry(volume.name.clone()).or_insert_with(|| Ok(CertificateFiles::new()));
    if let Ok(all) = entry {
        match files {
            Ok(files) => all.extend(files),
            Err(error) => *entry = Err(error),
        }
    }
}
