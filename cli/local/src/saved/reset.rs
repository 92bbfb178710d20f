//! Replaces a cluster's data by a saved state, so that it has all of the one or all of the other after any interruption.
//!
//! The state is unpacked into `staging` while the cluster runs. Then the cluster's own parts move to `previous`, and the
//! staged ones take their places. As long as `previous` exists, whoever locks the cluster moves its parts back. Renaming
//! it to `replaced` completes the reset, and that is kept until the cluster has come up.

use std::fs;
use std::path::Path;

use anyhow::Context;
use kactor_data_dir::stored_file;
use kactor_runtime::env::durable;
use kactor_runtime::env::tree::handles::path_of;

use super::node_files::{self, LAYERS};
use super::{LEFTOVER_DIRS, REPLACED_DIR, SPARE_DIR, STAGING_DIR, SavedState};
use crate::cluster::{LocalCluster, SPEC_FILE};
use crate::lifecycle::{ClusterLock, remove_node_files};
use crate::step::Step;

const PREVIOUS_DIR: &str = "previous";
const DATA_DIRS: [&str; 2] = ["nodes", "registry"];

impl ClusterLock {
    /// Leaves the cluster stopped, with the state's data. A state that cannot be unpacked leaves it untouched.
    ///
    /// The caller starts it, and then calls `finish_reset`, `prepare_next_reset` or `undo_reset`.
    pub fn reset(&mut self, state: &SavedState) -> anyhow::Result<()> {
        let dir = self.cluster().dir.clone();
        let staging = dir.join(STAGING_DIR);
        self.cluster().kill_spare()?;
        [STAGING_DIR, REPLACED_DIR]
            .into_iter()
            .try_for_each(|it| remove_node_files(&dir.join(it)))?;
        if let Err(error) = self.stage(state, &staging) {
            let _ = remove_node_files(&staging); // Otherwise the next reset removes it.
            return Err(error.context(format!("cannot use the saved state {}", state.location)));
        }
        self.kill()?;
        swap(&dir).context("failed to replace the cluster's files")?;
        self.reload()?;
        for node in self.cluster().nodes() {
            // This only saves the node from unpacking them again.
            let _ = take_over_layers(&dir, node.number);
        }
        Ok(())
    }

    fn stage(&self, state: &SavedState, staging: &Path) -> anyhow::Result<()> {
        let cluster = self.cluster();
        let spec = state.apply_to(&cluster.name, &cluster.spec);
        spec.validate()?;
        let is_unpacked = cluster.take_spare(state, staging);
        remove_node_files(&cluster.dir.join(SPARE_DIR))?;
        if !is_unpacked {
            Step::Unpack { files: state.files.clone(), id: state.header.id }.run(staging)?;
            durable::sync_file_system(staging)?;
        }
        stored_file::write(&staging.join(SPEC_FILE), &spec)
    }

    /// Deletes the data that the cluster had before.
    pub fn finish_reset(&self) -> anyhow::Result<()> {
        let dir = &self.cluster().dir;
        LEFTOVER_DIRS.into_iter().try_for_each(|it| remove_node_files(&dir.join(it)))
    }

    /// Like `finish_reset`, but in the background, where it also unpacks `state` if there is room.
    pub fn prepare_next_reset(&self, state: &SavedState) -> anyhow::Result<()> {
        if self.cluster().start_spare(state) { Ok(()) } else { self.finish_reset() }
    }

    /// Leaves the cluster stopped, with the data that it had before.
    pub fn undo_reset(&mut self) -> anyhow::Result<()> {
        self.kill()?;
        let dir = &self.cluster().dir;
        durable::rename_synced(&dir.join(REPLACED_DIR), &dir.join(PREVIOUS_DIR))?;
        roll_back(dir)?;
        self.reload()
    }
}

/// The renames of `swap`, in order.
pub(super) fn swap_steps(dir: &Path) -> Vec<[std::path::PathBuf; 2]> {
    let (previous, staging) = (dir.join(PREVIOUS_DIR), dir.join(STAGING_DIR));
    let mut steps = Vec::from_iter(DATA_DIRS.map(|it| [dir.join(it), previous.join(it)]));
    steps.extend(
        DATA_DIRS.into_iter().chain([SPEC_FILE]).map(|it| [staging.join(it), dir.join(it)]),
    );
    steps.push([previous, dir.join(REPLACED_DIR)]);
    steps
}

/// The description is linked instead of moved, because a cluster without one is not found.
pub(super) fn begin_swap(dir: &Path) -> std::io::Result<()> {
    DATA_DIRS.into_iter().try_for_each(|it| fs::create_dir_all(dir.join(it)))?;
    durable::create_dir_all(&dir.join(PREVIOUS_DIR))?;
    fs::hard_link(dir.join(SPEC_FILE), dir.join(PREVIOUS_DIR).join(SPEC_FILE))
}

fn swap(dir: &Path) -> std::io::Result<()> {
    begin_swap(dir)?;
    swap_steps(dir).iter().try_for_each(|[from, to]| durable::rename_synced(from, to))
}

fn roll_back(dir: &Path) -> anyhow::Result<()> {
    let previous = dir.join(PREVIOUS_DIR);
    for name in DATA_DIRS.into_iter().filter(|it| previous.join(it).exists()) {
        remove_node_files(&dir.join(name))?;
        durable::rename_synced(&previous.join(name), &dir.join(name))?;
    }
    if previous.join(SPEC_FILE).exists() {
        durable::rename_synced(&previous.join(SPEC_FILE), &dir.join(SPEC_FILE))?;
    }
    remove_node_files(&previous)
}

impl LocalCluster {
    /// Returns whether a reset was interrupted. The cluster must be locked.
    pub(crate) fn roll_back_interrupted_reset(&self) -> anyhow::Result<bool> {
        let was_interrupted = self.dir.join(PREVIOUS_DIR).exists();
        if was_interrupted {
            roll_back(&self.dir).context("failed to undo an interrupted reset")?;
        }
        Ok(was_interrupted)
    }
}

fn take_over_layers(dir: &Path, node: u8) -> std::io::Result<()> {
    let from = node_files::open_images(&dir.join(REPLACED_DIR), node)?;
    let to = node_files::open_images(dir, node)?;
    durable::rename_disposable(&path_of(&from).join(LAYERS), &path_of(&to).join(LAYERS))
}
