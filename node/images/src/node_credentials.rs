//! The interface to the registry credentials that a node provides: its own, which all of its pods may use, and those
//! that credential provider plugins return for a pod's ServiceAccount.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use kactor_drivers::RegistryAuth;

use crate::digest::Digest;
use crate::pull_records::PullCredentials;
use crate::reference::ImageReference;

pub trait NodeCredentials: Send + Sync {
    /// Returns what the plugins for this image need from a pod's ServiceAccount.
    fn token_requirements(&self, image: &ImageReference) -> Vec<&TokenRequirement>;

    /// `account` is `None` if the pod has no ServiceAccount, or there are no token requirements.
    fn find<'a>(
        &'a self,
        image: &'a ImageReference,
        account: Option<&'a PullServiceAccount>,
    ) -> BoxFuture<'a, CredentialLookup>;
}

/// The token that a plugin takes, and the ServiceAccounts that it serves.
#[derive(Debug)]
pub struct TokenRequirement {
    pub audience: String,
    pub required_annotations: Vec<String>,
}

impl TokenRequirement {
    pub fn is_met_by(&self, account: &PullServiceAccount) -> bool {
        self.required_annotations.iter().all(|it| account.annotations.contains_key(it))
    }
}

/// The ServiceAccount of a pod that pulls an image. It does not implement `Debug`, because it holds tokens.
#[derive(Clone, Default)]
pub struct PullServiceAccount {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub annotations: BTreeMap<String, String>,
    /// Tokens that are bound to the pod, by audience. A plugin whose token is missing is not run.
    pub tokens: BTreeMap<String, String>,
}

impl PullServiceAccount {
    /// Returns the identity under which this account's pulls are recorded. It has the form of a pull secret that cannot
    /// exist, so versions that know only pull secrets keep the image private.
    pub fn pull_credentials(&self) -> PullCredentials {
        let Self { namespace, name, uid, .. } = self;
        PullCredentials {
            namespace: namespace.clone(),
            name: format!("serviceaccount:{name}"),
            uid: uid.clone(),
            hash: Digest::of(format!("serviceaccount\0{namespace}\0{name}\0{uid}").as_bytes()),
        }
    }
}

/// The credentials that match an image, in the order to try them.
#[derive(Debug, Default)]
pub struct CredentialLookup {
    /// The credentials of the pod's ServiceAccount. An image that they pull is not available to other pods.
    pub account_credentials: Vec<RegistryAuth>,
    pub credentials: Vec<RegistryAuth>,
    /// A message for each credential source that failed. The messages are reported on pods, so they never include the
    /// source's output.
    pub errors: Vec<String>,
}
