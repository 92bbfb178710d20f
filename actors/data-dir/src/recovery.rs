//! The plan file of `kactor recover`, which lets an interrupted recovery resume, and the last step of a recovery, which
//! moves the new store into place.

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::DataDir;
use crate::copies::remove_durably;
use crate::store_swap::{self, sync_dir};
use crate::stored_file::{self, write_private};

/// The content of `recover.new/plan.json`. Its existence means that the new store next to it is complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryPlan {
    pub cluster: String,
    /// The subdirectory of the data directory that the old store is moved to.
    #[serde(rename = "aside")]
    pub backup_dir: String,
    pub revision: u64,
    /// A counter that each restore or recovery of the cluster increases.
    #[serde(rename = "epoch")]
    pub restore_epoch: u64,
}

impl RecoveryPlan {
    pub fn read(dir: &DataDir) -> anyhow::Result<Option<Self>> {
        let advice = "remove recover.new; if the directory `store` is gone, move it back from the newest \
             before-recover-TIME; then run the command again";
        stored_file::read(&dir.recovery_plan(), advice)
    }
}

/// Moves the new store into place. Every step is idempotent, because an interrupted run may have done it already.
pub fn finish(dir: &DataDir, plan: &RecoveryPlan) -> anyhow::Result<()> {
    let staging_dir = dir.recovery_staging_dir();
    store_swap::move_store_aside(dir, &dir.root().join(&plan.backup_dir))?;
    let store = staging_dir.join("store");
    if store.exists() {
        store_swap::move_durably(&store, &dir.store())?;
    }
    write_private(&dir.cluster_name_file(), format!("{}\n", plan.cluster).as_bytes())?;
    store_swap::reset_to_single_host(dir)?;
    // Remove the plan first: without it, the staging directory is ignored.
    remove_durably(&dir.recovery_plan())?;
    std::fs::remove_dir_all(&staging_dir)
        .with_context(|| format!("failed to remove {}", staging_dir.display()))?;
    sync_dir(dir.root())
}

#[cfg(test)]
mod tests;
