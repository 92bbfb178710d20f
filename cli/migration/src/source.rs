//! The interface to a cluster that is being imported. A source is only read.

use async_trait::async_trait;

use crate::inventory::Inventory;
use crate::setting_files::FileOrigin;
use crate::settings::ClusterSettings;

const MINOR_VERSION_MIN: u32 = 31;

/// How far a step has come. The unit is the step's own, such as objects, rows or pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress<'a> {
    /// What is being done, such as `reading pods`.
    pub step: &'a str,
    pub done: u64,
    pub total: u64,
}

/// Receives the progress. It may be called once per object.
pub type OnProgress<'a> = dyn FnMut(Progress<'_>) + 'a;

/// A cluster to import.
#[async_trait(?Send)]
pub trait Source {
    /// Names the source for the plan, such as `the API server at https://192.0.2.1:6443`.
    fn description(&self) -> String;

    /// The issuer of the source's service account tokens, if `read` has found it.
    fn token_issuer(&self) -> Option<&str> {
        None
    }

    /// Where the files are that the source's settings name.
    fn file_origin(&self) -> FileOrigin {
        FileOrigin::default()
    }

    /// Passes every object to [`Inventory::insert`], one at a time, and sets the settings that the source knows and
    /// that have no value yet. The rules derive the others from the objects. An object that cannot be read is an error.
    async fn read(
        &mut self,
        inventory: &mut Inventory,
        settings: &mut ClusterSettings,
        on_progress: &mut OnProgress<'_>,
    ) -> anyhow::Result<()>;
}

/// Returns 33 for `v1.33.1+k3s1`.
pub(crate) fn minor_version(version: &str) -> Option<u32> {
    version.strip_prefix("v1.")?.split('.').next()?.parse().ok()
}

/// Refuses a source that is too old.
pub(crate) fn check_version(version: &str, minor: u32) -> anyhow::Result<()> {
    anyhow::ensure!(
        minor >= MINOR_VERSION_MIN,
        "the source runs Kubernetes {version:?}; upgrade it to 1.{MINOR_VERSION_MIN} or later first"
    );
    Ok(())
}
