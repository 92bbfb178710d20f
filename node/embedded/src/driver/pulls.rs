//! Pulls images from registries, and imports them (`kactor image import`).

use std::path::Path;

use kactor_drivers::{DriverError, Image, RegistryAuth};
use kactor_images::error::{PULL_RETRIES, driver_error};
use kactor_images::{ImageReference, archive, registry};
use kactor_protocol::ErrorChain;

use super::EmbeddedDriver;
use super::image_eviction::ImageUse;

impl EmbeddedDriver {
    pub(super) async fn pull(
        &self,
        reference: &str,
        auth: &RegistryAuth,
    ) -> Result<Image, DriverError> {
        let pull_error = |it| driver_error(reference, it);
        let parsed: ImageReference = reference.parse().map_err(pull_error)?;
        let gc_guard = self.blocking(|inner| Ok(inner.images.block_gc())).await?;
        let mut retries = PULL_RETRIES;
        let pulled = loop {
            let pulled =
                registry::pull(&self.inner.images, &self.inner.registries, &parsed, auth).await;
            let (error, now) = (pulled.as_ref().err(), self.inner.env.monotonic());
            let Some(delay) = error.and_then(|it| it.retry_delay(&mut retries, now)) else {
                break pulled;
            };
            self.inner.env.sleep(delay).await; // The GC guard protects what was downloaded so far.
        };
        let pulled = pulled.inspect(|it| self.inner.record_image_use(&it.id, ImageUse::Reserved));
        drop(gc_guard);
        self.prune_images().await;
        pulled.map_err(pull_error)
    }

    pub(super) async fn import(&self, tarball: &Path) -> Result<Vec<Image>, DriverError> {
        let tarball = tarball.to_owned();
        let imported = self.blocking(move |inner| {
            let _gc_guard = inner.images.block_gc();
            let imported = archive::import(&inner.images, &tarball);
            imported.map_err(|it| driver_error(&tarball.display().to_string(), it))
        });
        let imported = imported.await;
        self.prune_images().await;
        imported
    }

    /// Removes untagged images that no container uses, and the leftovers of failed pulls.
    pub(super) async fn prune_images(&self) {
        let pruned = self.blocking(|inner| {
            inner.forget_damaged_images()?;
            // If the containers that use the image cannot be listed, assume that the image is in use.
            let count_containers = |id: &str| match inner.used_image_ids() {
                Ok(used_image_ids) => used_image_ids.iter().filter(|it| *it == id).count(),
                Err(_) => 1,
            };
            inner.images.prune(&count_containers).map_err(|it| driver_error("unused images", it))
        });
        if let Err(error) = pruned.await {
            tracing::warn!(error = %ErrorChain(&error), "failed to remove unused images; will retry after the next pull");
        }
    }
}
