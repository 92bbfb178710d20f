//! Pods with a user namespace (`hostUsers: false`): ID range allocation and idmapped mounts.
//!
//! Users in such a namespace cannot access the data directory, so the driver mounts a container's root again under the
//! pod's run directory. It also mounts each volume again, with the ID mapping.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kactor_drivers::{ContainerSpec, DriverError, MountSource, SandboxId, SandboxSpec};
use kactor_images::ImageError;
use kactor_images::rootfs::{self, RootfsStrategy};
use kactor_images::store::ResolvedImage;
use kactor_images::user_namespace::IdmapNamespace;
use kactor_mounts::host::unmount_below;

use super::EmbeddedDriverInner;
use super::run_dir::create_traversable;
use crate::config_json::RUNTIME_NAME;
use crate::layout::{ContainerLayout, PodLayout, container_dir_name, read_json};
use crate::protocol::{IDS_PER_POD, ShimConfig};

/// The first host ID to allocate, above the ranges in a typical `/etc/subuid`.
const FIRST_HOST_ID: u32 = 1 << 28;

impl EmbeddedDriverInner {
    /// Returns the start of an ID range that no pod uses. The caller must hold `id_range_lock` until the range is
    /// recorded.
    pub(super) fn find_free_id_range(&self) -> Result<u32, DriverError> {
        let pods = self.layout.pods();
        let io_error = |it| DriverError::io(format!("reading {}", pods.display()), it);
        let mut used_ranges = BTreeSet::new();
        for entry in fs::read_dir(&pods).map_err(io_error)? {
            let name = entry.map_err(io_error)?.file_name().to_string_lossy().into_owned();
            let pod = self.layout.pod(&SandboxId(name));
            let shim_config: Option<ShimConfig> = read_json(&pod.shim_json());
            used_ranges.extend(shim_config.and_then(|it| it.userns_host_id_base));
            // The record may be damaged. The group of the run directory is the first ID too (`run_dir.rs`), and that
            // directory outlives the pod's processes.
            match fs::metadata(&pod.run_dir) {
                Ok(metadata) => {
                    used_ranges.insert(metadata.gid());
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    return Err(DriverError::io(
                        format!("reading {}", pod.run_dir.display()),
                        error,
                    ));
                }
            }
        }
        let mut ranges = (FIRST_HOST_ID..u32::MAX - IDS_PER_POD).step_by(IDS_PER_POD as usize);
        ranges
            .find(|it| !used_ranges.contains(it))
            .ok_or_else(|| unsupported("no free user ID range is left"))
    }

    /// Opens the pod's user namespace. Returns `None` if the pod uses the host's.
    pub(super) fn user_namespace(
        &self,
        sandbox: &SandboxSpec,
        pod: &PodLayout,
    ) -> Result<Option<IdmapNamespace>, DriverError> {
        if !sandbox.user_namespace {
            return Ok(None);
        }
        let shim_config: Option<ShimConfig> = read_json(&pod.shim_json());
        let host_id_base = shim_config.and_then(|it| it.userns_host_id_base);
        let host_id_base = host_id_base
            .ok_or_else(|| unsupported("the pod was created without a user namespace"))?;
        let file = pod.namespace("user");
        let namespace = File::open(&file)
            .map_err(|it| DriverError::io(format!("opening {}", file.display()), it))?;
        Ok(Some(IdmapNamespace { namespace, host_id_base }))
    }

    /// Prepares an image's root file system, idmapped if the pod has a user namespace.
    pub(super) fn prepare_rootfs(
        &self,
        image: &ResolvedImage,
        dir: &Path,
        user_namespace: Option<&IdmapNamespace>,
    ) -> Result<(), ImageError> {
        match user_namespace {
            Some(user_namespace) => {
                rootfs::prepare_idmapped(&self.images, image, dir, user_namespace)
            }
            None => rootfs::prepare(&self.images, image, dir, RootfsStrategy::Overlay).map(drop),
        }
    }
}

fn unsupported(reason: impl Into<String>) -> DriverError {
    DriverError::Unsupported {
        driver: RUNTIME_NAME,
        field: "spec.hostUsers",
        reason: reason.into(),
    }
}

/// Bind-mounts the container's root and host mounts where its users can access them. Returns the new root and the spec
/// with updated mount sources.
pub(super) fn bind_idmapped(
    user_namespace: &IdmapNamespace,
    pod: &PodLayout,
    layout: &ContainerLayout,
    spec: &ContainerSpec,
) -> Result<(PathBuf, ContainerSpec), DriverError> {
    let name = container_dir_name(&spec.id);
    let (root, mount_point) = (pod.idmapped_dir(&name).join("root"), pod.idmapped_volumes(&name));
    let bind_error = |host_path: &Path, it: io::Error| {
        unsupported(format!(
            "failed to bind-mount {} for the user namespace: {it}",
            host_path.display()
        ))
    };
    let rootfs_dir = layout.rootfs();
    create_mount_point(&rootfs_dir, &root)
        .and_then(|()| user_namespace.bind_unmapped(&rootfs_dir, &root))
        .map_err(|it| bind_error(&rootfs_dir, it))?;
    let mut spec = spec.clone();
    for (index, mount) in spec.mounts.iter_mut().enumerate() {
        let MountSource::Host(source) = &mut mount.source else { continue };
        let (host_path, target) = (source.clone(), mount_point.join(index.to_string()));
        // Image volumes and the image's `VOLUME` directories already have the same owners as the root file system.
        let is_mapped = host_path.starts_with(pod.image_volumes())
            || host_path.starts_with(layout.declared_volumes());
        let bound = create_mount_point(&host_path, &target).and_then(|()| match is_mapped {
            true => user_namespace.bind_unmapped(&host_path, &target),
            false => user_namespace.bind(&host_path, &target),
        });
        bound.map_err(|it| bind_error(&host_path, it))?;
        *source = target;
    }
    Ok((root, spec))
}

/// Creates a mount point: a directory for a directory, otherwise a file.
fn create_mount_point(source: &Path, target: &Path) -> io::Result<()> {
    if fs::metadata(source)?.is_dir() {
        return create_traversable(target);
    }
    create_traversable(target.parent().unwrap_or(target))?;
    // Do not truncate: a host file may still be mounted there.
    File::options().create(true).append(true).open(target).map(drop)
}

pub(super) fn unmount_tree(dir: &Path) -> Result<(), DriverError> {
    let io_error =
        |it| DriverError::io(format!("unmounting everything under {}", dir.display()), it);
    unmount_below(dir).map_err(io_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_point_matches_source_type_and_is_not_truncated() {
        let temp = tempfile::tempdir().unwrap();
        let (file, mount_point) = (temp.path().join("file"), temp.path().join("idmapped/0"));
        fs::write(&file, "").unwrap();
        create_mount_point(&file, &mount_point).unwrap();
        fs::write(&mount_point, "host content").unwrap();
        create_mount_point(&file, &mount_point).unwrap();
        assert_eq!(fs::read_to_string(&mount_point).unwrap(), "host content");
        let dir = temp.path().join("idmapped/1");
        create_mount_point(temp.path(), &dir).unwrap();
        assert!(dir.is_dir());
    }
}
