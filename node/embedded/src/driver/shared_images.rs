//! Gets images from the cluster's other hosts, and gives them what they may have (`--embedded-registry`).

use kactor_drivers::image::{Offer, SharedContent};
use kactor_drivers::{Driver, DriverError, Image, RegistryAuth};
use kactor_images::error::driver_error;
use kactor_images::{Digest, ImageError, ImageReference, ImageStore, registry};

use super::EmbeddedDriver;
use super::image_eviction::ImageUse;

/// `SharedContent`, parsed.
enum Wanted {
    Imported { digest: Option<Digest> },
    Pulled { digest: Option<Digest>, grant: Digest },
    Layer { digest: Digest },
}

impl Wanted {
    fn parse(content: SharedContent<'_>) -> Result<Self, ImageError> {
        let parse = |it: Option<&str>| it.map(str::parse).transpose();
        Ok(match content {
            SharedContent::Imported { digest } => Self::Imported { digest: parse(digest)? },
            SharedContent::Pulled { digest, grant } => {
                Self::Pulled { digest: parse(digest)?, grant: grant.parse()? }
            }
            SharedContent::Layer { digest } => Self::Layer { digest: digest.parse()? },
        })
    }

    fn find(&self, store: &ImageStore, reference: &str) -> Result<Offer, ImageError> {
        match self {
            Self::Imported { digest } => store.offer_imported(reference, digest.as_ref()),
            Self::Pulled { digest, grant } => {
                store.offer_pulled(&reference.parse()?, digest.as_ref(), grant)
            }
            Self::Layer { digest } => {
                store.offer_layer(&reference.parse::<ImageReference>()?.name(), digest)
            }
        }
    }
}

impl EmbeddedDriver {
    pub(super) async fn pull_imported(
        &self,
        reference: &str,
    ) -> Result<Option<Image>, DriverError> {
        let parsed = reference.parse().map_err(|it| driver_error(reference, it))?;
        let pull = registry::pull_imported(&self.inner.images, &self.inner.registries, &parsed);
        self.finish_pull(reference, pull).await
    }

    pub(super) async fn pull_from_peer(
        &self,
        reference: &str,
        auth: &RegistryAuth,
    ) -> Result<Option<Image>, DriverError> {
        let parsed = reference.parse().map_err(|it| driver_error(reference, it))?;
        let (store, hosts) = (&self.inner.images, &self.inner.registries);
        self.finish_pull(reference, registry::pull_from_peer(store, hosts, &parsed, auth)).await
    }

    async fn finish_pull(
        &self,
        reference: &str,
        pull: impl Future<Output = Result<Option<Image>, ImageError>>,
    ) -> Result<Option<Image>, DriverError> {
        let _gc_guard = self.blocking(|inner| Ok(inner.images.block_gc())).await?;
        let pulled = pull.await.map_err(|it| driver_error(reference, it))?;
        Ok(pulled.inspect(|it| self.inner.record_image_use(&it.id, ImageUse::Reserved)))
    }

    pub(super) async fn open_shared(
        &self,
        reference: &str,
        content: SharedContent<'_>,
    ) -> Result<Offer, DriverError> {
        // All pods may use an imported image, so it needs no consent of this host.
        if !self.shares_images() && !matches!(content, SharedContent::Imported { .. }) {
            return Ok(Offer::Nothing);
        }
        let wanted = Wanted::parse(content).map_err(|it| driver_error(reference, it))?;
        let name = reference.to_owned();
        self.blocking(move |inner| {
            wanted.find(&inner.images, &name).map_err(|it| driver_error(&name, it))
        })
        .await
    }
}
