//! Image volumes: each is prepared like a container's root file system, once per pod, volume and image.
//!
//! A newer image with the same name gets its own directory, so that running containers keep their existing directory.

use std::fs;
use std::path::{Path, PathBuf};

use kactor_drivers::{DriverError, SandboxId};
use kactor_images::error::driver_error;

use super::EmbeddedDriverInner;
use super::remove::remove_container_dir;
use crate::layout::{ContainerLayout, PodLayout};
use crate::records::{self, SandboxRecord};

/// Marker file with the image ID, written last. A directory without it is left over from a crash. The file name is part
/// of the on-disk layout.
const READY_MARKER: &str = "made";

impl EmbeddedDriverInner {
    pub(super) fn mount_image(
        &self,
        id: &SandboxId,
        volume: &str,
        reference: &str,
    ) -> Result<PathBuf, DriverError> {
        let pod = self.layout.pod(id);
        let sandbox: Option<SandboxRecord> = records::read(&pod.sandbox_json())?;
        let sandbox = sandbox.ok_or_else(|| DriverError::SandboxNotFound(id.clone()))?.spec;
        let user_namespace = self.user_namespace(&sandbox, &pod)?;
        let _guard = self.image_mount_lock.lock();
        let _gc_guard = self.images.block_gc();
        let resolved = self.images.find(reference).map_err(|it| driver_error(reference, it))?;
        let image = resolved
            .ok_or_else(|| DriverError::ImageNotFound { reference: reference.to_owned() })?;
        let image_id = image.id().to_string();
        let name = format!("{volume}.{}", image_id.trim_start_matches("sha256:"));
        let layout = ContainerLayout::new(pod.image_volumes().join(name));
        if read_marker(&layout.dir).is_some() {
            return Ok(layout.rootfs());
        }
        remove_container_dir(&layout)?;
        let create_error = |it| DriverError::io(format!("creating {}", layout.dir.display()), it);
        fs::create_dir_all(&layout.dir).map_err(create_error)?;
        let prepared = self.prepare_rootfs(&image, &layout.dir, user_namespace.as_ref());
        self.record_mount_attempt(&image, prepared.is_ok());
        prepared.map_err(|it| driver_error(reference, it))?;
        fs::write(layout.dir.join(READY_MARKER), image_id).map_err(create_error)?;
        Ok(layout.rootfs())
    }
}

/// Returns the IDs of the images that the pod uses as volumes.
pub(super) fn image_ids(pod: &PodLayout) -> Vec<String> {
    let entries = fs::read_dir(pod.image_volumes()).into_iter().flatten().flatten();
    entries.filter_map(|it| read_marker(&it.path())).collect()
}

fn read_marker(dir: &Path) -> Option<String> {
    fs::read_to_string(dir.join(READY_MARKER)).ok().filter(|it| !it.is_empty())
}
