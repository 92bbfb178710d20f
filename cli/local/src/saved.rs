//! Saved states of clusters: their names, where they are, and what their headers say.
//!
//! A named state is the directory `_saved/NAME`, with the stream `state` and the images' files in `blobs/`, which are
//! hard links shared with other states and with clusters. A state in a file is the same stream with those files in it.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::BufReader;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use kactor_runtime::env::tree::handles::sorted_names;
use kactor_runtime::env::{Env, durable, tree};

use self::stream::{Header, StreamReader};
use crate::cluster::{ClusterStore, LocalCluster};
use crate::lifecycle::{ClusterLock, ignore_missing, remove_node_files};
use crate::spec::{ClusterName, ClusterSpec, StateLocation};
use crate::step::{StateFiles, Step};

mod node_files;
pub(crate) mod pack;
pub(crate) mod reset;
pub(crate) mod spare;
mod stream;
pub(crate) mod unpack;

const STREAM_FILE: &str = "state";
const BLOBS_DIR: &str = "blobs";
/// A state that is being written or removed. No state can have this name.
const UNFINISHED_DIR: &str = "_unfinished";
/// In a cluster's directory: what a save or a reset prepares.
pub(crate) const STAGING_DIR: &str = "staging";
/// The data from before a reset.
const REPLACED_DIR: &str = "replaced";
/// A state that is unpacked for the next reset.
const SPARE_DIR: &str = "spare";
/// What a cluster does not need to run.
const LEFTOVER_DIRS: [&str; 3] = [STAGING_DIR, REPLACED_DIR, SPARE_DIR];

impl StateFiles {
    fn in_dir(dir: &Path) -> Self {
        Self { stream: dir.join(STREAM_FILE), blobs: Some(dir.join(BLOBS_DIR)) }
    }

    fn open(&self) -> anyhow::Result<(Header, StreamReader<BufReader<File>>)> {
        ensure!(self.stream.metadata()?.is_file(), "it is not a regular file");
        StreamReader::open(&self.stream, BufReader::new(File::open(&self.stream)?))
    }
}

/// A state whose header has been checked. The rest is checked while it is unpacked.
pub struct SavedState {
    pub location: StateLocation,
    files: StateFiles,
    header: Header,
}

impl SavedState {
    /// The cluster that was saved.
    pub fn cluster_name(&self) -> &ClusterName {
        &self.header.name
    }

    pub fn spec(&self) -> &ClusterSpec {
        &self.header.spec
    }

    /// Gives `spec` what the saved data depends on. Its ports and mounts belong to the machine, and stay.
    fn apply_to(&self, name: &ClusterName, spec: &ClusterSpec) -> ClusterSpec {
        let (saved, mut spec) = (self.spec().clone(), spec.clone());
        let has =
            |node: Option<u8>| node.is_none_or(|n| saved.nodes.iter().any(|it| it.number == n));
        spec.published.retain(|it| has(it.only_node));
        spec.mounts.retain(|it| has(it.only_node));
        let prefix = saved.node_prefix.unwrap_or_else(|| self.header.name.clone());
        let mut former_registry_ports = saved.former_registry_ports;
        former_registry_ports.insert(saved.ports.registry);
        former_registry_ports.remove(&spec.ports.registry);
        ClusterSpec {
            nodes: saved.nodes,
            naming: saved.naming,
            worker_flags: saved.worker_flags,
            up_flags: saved.up_flags,
            node_prefix: Some(prefix).filter(|it| it != name),
            former_registry_ports,
            saved_state: Some(self.location.clone()),
            ..spec
        }
    }
}

impl ClusterStore {
    fn states_dir(&self) -> PathBuf {
        self.root.join("_saved")
    }

    fn state_dir(&self, name: &ClusterName) -> PathBuf {
        self.states_dir().join(name.to_string())
    }

    /// Takes `text` for a state's name if there is such a state, and otherwise for a path.
    pub fn find_state(&self, text: &Path) -> anyhow::Result<SavedState> {
        let name = text.to_str().and_then(|it| it.parse().ok());
        let name = name.filter(|it| self.state_dir(it).exists() || !text.is_file());
        self.open_state(
            &name.map_or_else(|| StateLocation::file(text), |it| Ok(StateLocation::Named(it)))?,
        )
    }

    pub fn open_state(&self, location: &StateLocation) -> anyhow::Result<SavedState> {
        let files = match location {
            StateLocation::Named(name) => StateFiles::in_dir(&self.existing_state_dir(name)?),
            StateLocation::File(path) => StateFiles { stream: path.clone(), blobs: None },
        };
        let (header, _) =
            files.open().with_context(|| format!("cannot use the saved state {location}"))?;
        Ok(SavedState { location: location.clone(), files, header })
    }

    fn existing_state_dir(&self, name: &ClusterName) -> anyhow::Result<PathBuf> {
        let dir = self.state_dir(name);
        ensure!(
            dir.exists(),
            "there is no saved state {name}; `kactor cluster list-saved` shows yours"
        );
        let states = self.states_dir().symlink_metadata()?;
        ensure!(
            states.uid() == nix::unistd::geteuid().as_raw() && states.mode() & 0o022 == 0,
            "{} belongs to another user, or others may write to it",
            self.states_dir().display()
        );
        Ok(dir)
    }

    pub fn state_names(&self) -> Vec<ClusterName> {
        crate::cluster::names_in(&self.states_dir())
    }

    /// Clusters that came from it keep their data.
    pub fn delete_state(&self, name: &ClusterName) -> anyhow::Result<()> {
        let dir = self.existing_state_dir(name)?;
        let (_lock, unfinished) = self.lock_states()?;
        durable::rename_synced(&dir, &unfinished)?;
        Ok(tree::remove(&unfinished)?)
    }

    /// Returns the right to change the named states, and a free path beside them.
    fn lock_states(&self) -> anyhow::Result<(File, PathBuf)> {
        let dir = self.states_dir();
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let lock = File::open(&dir)?;
        lock.lock()?;
        ignore_missing(tree::remove(&dir.join(UNFINISHED_DIR)))?;
        Ok((lock, dir.join(UNFINISHED_DIR)))
    }

    /// Returns the description of a new cluster from `state`. It has the saved ports that are still free.
    pub fn spec_from(&self, state: &SavedState) -> ClusterSpec {
        let mut spec = state.spec().clone();
        spec.release_ports(self.port_check());
        if matches!(state.location, StateLocation::File(_)) {
            // A file from elsewhere must not choose which of this machine's folders and servers the pods reach.
            (spec.mounts, spec.cached_registries) = Default::default();
        }
        spec
    }
}

impl LocalCluster {
    /// Fails for what can be known before the cluster is stopped for a save.
    pub fn check_save(&self, location: &StateLocation) -> anyhow::Result<()> {
        for node in self.nodes() {
            let (node_name, name) = (node.name(), &self.name);
            ensure!(
                node.root().exists(),
                "node {node_name} has no files; start the cluster {name}, or remove the node"
            );
        }
        let StateLocation::File(path) = location else { return Ok(()) };
        ensure!(path.parent().is_some_and(Path::is_dir), "the folder of {location} does not exist");
        ensure!(
            path.symlink_metadata().is_err() || stream::has_magic(path),
            "{location} exists and is not a saved state, so it is not replaced"
        );
        Ok(())
    }
}

impl ClusterLock {
    /// Records the stopped cluster. An earlier state at `location` is replaced only by a complete one.
    pub fn save_state(&mut self, location: &StateLocation) -> anyhow::Result<()> {
        ensure!(!self.cluster().is_running()?, "the cluster must be stopped");
        self.cluster().check_save(location)?;
        match location {
            StateLocation::Named(name) => self.save_named(name),
            StateLocation::File(path) => self.save_file(path),
        }
        .with_context(|| format!("failed to save the cluster as {location}"))?;
        self.save(ClusterSpec {
            saved_state: Some(location.clone()),
            ..self.cluster().spec.clone()
        })
    }

    fn save_named(&self, name: &ClusterName) -> anyhow::Result<()> {
        let store = self.cluster().store();
        let (_lock, unfinished) = store.lock_states()?;
        let publish = || {
            fs::create_dir_all(unfinished.join(BLOBS_DIR))?;
            self.pack(StateFiles::in_dir(&unfinished))?;
            anyhow::Ok(publish_state(&unfinished, &store.state_dir(name))?)
        };
        let result = publish();
        let _ = tree::remove(&unfinished); // Otherwise the next save removes it.
        result
    }

    fn save_file(&self, path: &Path) -> anyhow::Result<()> {
        let name = format!(".kactor-save-{:016x}", Env::host().random_u64());
        let temporary = path.with_file_name(name);
        let result = self.pack(StateFiles { stream: temporary.clone(), blobs: None });
        let result = result.and_then(|()| Ok(durable::publish_file(&temporary, path)?));
        let _ = fs::remove_file(&temporary); // It exists only after a failure.
        result
    }

    fn pack(&self, files: StateFiles) -> anyhow::Result<()> {
        let dir = &self.cluster().dir;
        remove_node_files(&dir.join(STAGING_DIR))?;
        let result = Step::Pack { files }.run(dir);
        result.and(remove_node_files(&dir.join(STAGING_DIR)))
    }
}

/// An earlier state stays whole until its stream is replaced, because its blobs are removed only afterward.
fn publish_state(unfinished: &Path, dir: &Path) -> std::io::Result<()> {
    if !dir.exists() {
        return durable::publish_tree(unfinished, dir);
    }
    let (new_blobs, blobs) = (unfinished.join(BLOBS_DIR), dir.join(BLOBS_DIR));
    fs::create_dir_all(&blobs)?;
    let names = |dir: &Path| sorted_names(&File::open(dir)?);
    let needed = BTreeSet::from_iter(names(&new_blobs)?);
    durable::sync_file_system(unfinished)?;
    needed
        .iter()
        .try_for_each(|it| durable::rename_synced(&new_blobs.join(it), &blobs.join(it)))?;
    durable::rename_synced(&unfinished.join(STREAM_FILE), &dir.join(STREAM_FILE))?;
    let mut unused = names(&blobs)?.into_iter().filter(|it| !needed.contains(it));
    unused.try_for_each(|it| fs::remove_file(blobs.join(it)))
}

#[cfg(test)]
mod tests;
