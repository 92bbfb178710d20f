//! The interface to registry credentials that belong to the node, and that all of its pods may therefore use.

use futures::future::BoxFuture;
use kactor_drivers::RegistryAuth;

use crate::reference::ImageReference;

pub trait NodeCredentials: Send + Sync {
    fn find<'a>(&'a self, image: &'a ImageReference) -> BoxFuture<'a, CredentialLookup>;
}

/// The credentials that match an image, in the order to try them.
#[derive(Debug, Default)]
pub struct CredentialLookup {
    pub credentials: Vec<RegistryAuth>,
    /// A message for each credential source that failed. The messages are reported on pods, so they never include the
    /// source's output.
    pub errors: Vec<String>,
}
