//! Decides what happens to each object of the source, and derives the cluster's settings from the objects.
//!
//! Each rule changes or excludes objects in the inventory and gives the reason. Everything else is copied as it is.

use crate::inventory::Inventory;
use crate::settings::ClusterSettings;
use crate::source::OnProgress;

mod add_ons;
mod cluster_settings;
mod control_plane;
mod owners;
mod storage;
mod templates;
#[cfg(test)]
mod tests;
mod versions;
mod workloads;

pub use self::cluster_settings::api_server_arguments;

/// Whether the new cluster has the source's CA and token key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterKeys {
    Kept,
    New,
}

/// Applies all rules. Settings that already have a value keep it.
pub fn apply(
    inventory: &mut Inventory,
    settings: &mut ClusterSettings,
    keys: ClusterKeys,
    on_progress: &mut OnProgress<'_>,
) -> anyhow::Result<()> {
    versions::convert_all(inventory, on_progress)?;
    templates::align_with_owners(inventory);
    // This reads the mirror pods and the add-ons, so it comes before they are excluded.
    cluster_settings::derive(inventory, settings)?;
    control_plane::replace(inventory);
    control_plane::describe_nodes(inventory);
    if keys == ClusterKeys::New {
        control_plane::reissue_tokens(inventory);
    }
    add_ons::replace(inventory, settings);
    owners::resolve(inventory, on_progress);
    storage::protect_volumes(inventory);
    storage::keep_one_default_class(inventory);
    workloads::check(inventory, settings);
    Ok(())
}
