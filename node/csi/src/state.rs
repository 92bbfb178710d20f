//! The volumes that are staged on this node and published to its pods. This module performs no I/O.
//!
//! A call is recorded as uncertain before it is made. A call without a response may have taken effect, so it is undone
//! like a successful one. Only a success or a final error from the driver resolves the uncertainty.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The node's CSI volumes, by unique name (`kubernetes.io/csi/DRIVER^HANDLE`). The renamed JSON keys are fixed by the
/// released file format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CsiState {
    /// The kernel's boot ID.
    #[serde(rename = "boot")]
    boot_id: String,
    volumes: BTreeMap<String, VolumeRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VolumeRecord {
    pub driver: String,
    /// The CSI volume handle.
    pub handle: String,
    pub staged: Option<StagingRecord>,
    /// By target path.
    pub published: BTreeMap<PathBuf, PublishRecord>,
    /// The label in the `context` mount option, which all mounts of a volume must share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selinux_label: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StagingRecord {
    #[serde(rename = "at")]
    pub path: PathBuf,
    pub is_certain: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PublishRecord {
    /// The pod's UID.
    pub pod: String,
    pub is_certain: bool,
    /// Whether the driver has applied the pod's fsGroup.
    #[serde(rename = "has_group")]
    pub has_fs_group: bool,
}

/// Identifies a volume by its driver and handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CsiVolumeId {
    pub driver: String,
    pub handle: String,
}

impl CsiVolumeId {
    pub fn name(&self) -> String {
        kactor_model::csi_names::unique_volume_name(&self.driver, &self.handle)
    }
}

impl CsiState {
    /// Records the boot ID. After a reboot nothing is mounted, so everything becomes uncertain and is mounted again on
    /// demand.
    pub fn set_boot_id(&mut self, boot_id: &str) {
        if self.boot_id == boot_id {
            return;
        }
        boot_id.clone_into(&mut self.boot_id);
        for record in self.volumes.values_mut() {
            record.staged.iter_mut().for_each(|it| it.is_certain = false);
            record.published.values_mut().for_each(|it| it.is_certain = false);
        }
    }

    pub fn get(&self, volume: &str) -> Option<&VolumeRecord> {
        self.volumes.get(volume)
    }

    pub fn names(&self) -> BTreeSet<String> {
        self.volumes.keys().cloned().collect()
    }

    fn record_entry(&mut self, id: &CsiVolumeId) -> &mut VolumeRecord {
        self.volumes.entry(id.name()).or_insert_with(|| VolumeRecord {
            driver: id.driver.clone(),
            handle: id.handle.clone(),
            staged: None,
            published: BTreeMap::new(),
            selinux_label: None,
        })
    }

    /// Call this together with `begin_staging` or `begin_publishing`, which keep the record alive.
    pub fn set_selinux_label(&mut self, id: &CsiVolumeId, label: Option<&str>) {
        self.record_entry(id).selinux_label = label.map(str::to_owned);
    }

    /// Records that the volume is about to be staged. Returns whether this is the first attempt.
    pub fn begin_staging(&mut self, id: &CsiVolumeId, staging_path: &Path) -> bool {
        let record = self.record_entry(id);
        let is_first = record.staged.is_none();
        record.staged.get_or_insert_with(|| StagingRecord {
            path: staging_path.to_owned(),
            is_certain: false,
        });
        is_first
    }

    pub fn end_staging(&mut self, id: &CsiVolumeId, succeeded: bool) {
        let record = self.record_entry(id);
        match &mut record.staged {
            Some(staged) if succeeded => staged.is_certain = true,
            _ => record.staged = None,
        }
        self.forget_unused(&id.name());
    }

    /// Records that the volume is about to be published at `target`. Returns whether this is the first attempt.
    pub fn begin_publishing(&mut self, id: &CsiVolumeId, target: &Path, pod: &str) -> bool {
        let targets = &mut self.record_entry(id).published;
        let is_first = !targets.contains_key(target);
        targets.entry(target.to_owned()).or_insert_with(|| PublishRecord {
            pod: pod.to_owned(),
            is_certain: false,
            has_fs_group: false,
        });
        is_first
    }

    pub fn mark_published(&mut self, id: &CsiVolumeId, target: &Path, has_fs_group: bool) {
        if let Some(entry) = self.record_entry(id).published.get_mut(target) {
            (entry.is_certain, entry.has_fs_group) = (true, has_fs_group);
        }
    }

    pub fn mark_unpublished(&mut self, volume: &str, target: &Path) {
        if let Some(record) = self.volumes.get_mut(volume) {
            record.published.remove(target);
        }
        self.forget_unused(volume);
    }

    /// Has the volume staged again before it is next published. Staging is idempotent.
    pub fn mark_staging_uncertain(&mut self, volume: &str) {
        if let Some(staged) = self.volumes.get_mut(volume).and_then(|it| it.staged.as_mut()) {
            staged.is_certain = false;
        }
    }

    pub fn mark_pod_uncertain(&mut self, pod: &str) {
        let entries = self.volumes.values_mut().flat_map(|it| it.published.values_mut());
        entries.filter(|it| it.pod == pod).for_each(|it| it.is_certain = false);
    }

    pub fn mark_unstaged(&mut self, volume: &str) {
        if let Some(record) = self.volumes.get_mut(volume) {
            record.staged = None;
        }
        self.forget_unused(volume);
    }

    fn forget_unused(&mut self, volume: &str) {
        if self.volumes.get(volume).is_some_and(|it| it.staged.is_none() && it.published.is_empty())
        {
            self.volumes.remove(volume);
        }
    }

    /// Returns the pod's volumes with their target paths.
    pub fn pod_volumes(&self, pod: &str) -> Vec<(String, PathBuf)> {
        let targets = self.published_targets().filter(|(_, _, it)| it.pod == pod);
        targets.map(|(volume, target, _)| (volume.to_owned(), target.to_owned())).collect()
    }

    /// Returns the UIDs of all pods that have volumes.
    pub fn pods(&self) -> BTreeSet<String> {
        self.published_targets().map(|it| it.2.pod.clone()).collect()
    }

    fn published_targets(&self) -> impl Iterator<Item = (&str, &Path, &PublishRecord)> {
        self.volumes.iter().flat_map(|(volume, record)| {
            record.published.iter().map(move |(target, it)| (volume.as_str(), target.as_path(), it))
        })
    }

    /// Returns the volumes that are staged but not published.
    pub fn unpublished_volumes(&self) -> Vec<String> {
        let idle = self.volumes.iter().filter(|it| it.1.published.is_empty());
        idle.map(|it| it.0.clone()).collect()
    }

    /// Returns all mount points: first the published ones, then the staging paths.
    pub fn mounts(&self) -> Vec<PathBuf> {
        let published = self.published_targets().map(|it| it.1.to_owned());
        let staged = self.volumes.values().filter_map(|it| Some(it.staged.as_ref()?.path.clone()));
        published.chain(staged).collect()
    }
}

#[cfg(test)]
mod tests {
    use kactor_plugins::versioned;

    use super::*;

    fn id() -> CsiVolumeId {
        CsiVolumeId { driver: "d".to_owned(), handle: "h".to_owned() }
    }

    #[test]
    fn tracks_volume_from_first_call_until_unstaged() {
        let (mut state, id, staging_path) = (CsiState::default(), id(), Path::new("/staged"));
        let name = id.name();
        assert_eq!(name, "kubernetes.io/csi/d^h");
        assert!(state.begin_staging(&id, staging_path));
        assert!(
            !state.begin_staging(&id, staging_path),
            "the first attempt may still be in progress"
        );
        state.end_staging(&id, true);
        assert_eq!(state.unpublished_volumes(), std::slice::from_ref(&name));
        for (target, pod) in [("/a", "p"), ("/b", "q")] {
            assert!(state.begin_publishing(&id, Path::new(target), pod));
            state.mark_published(&id, Path::new(target), false);
        }
        assert_eq!(state.pod_volumes("q"), [(name.clone(), PathBuf::from("/b"))]);
        assert_eq!(state.mounts(), ["/a", "/b", "/staged"].map(PathBuf::from));
        state.mark_unpublished(&name, Path::new("/a"));
        assert!(state.unpublished_volumes().is_empty());
        state.mark_unpublished(&name, Path::new("/b"));
        assert_eq!(state.unpublished_volumes(), std::slice::from_ref(&name));
        state.mark_unstaged(&name);
        assert_eq!(state, CsiState::default());
    }

    #[test]
    fn forgets_volume_after_final_error() {
        let (mut state, id) = (CsiState::default(), id());
        state.begin_staging(&id, Path::new("/staged"));
        state.end_staging(&id, false);
        assert_eq!(state, CsiState::default());
    }

    #[test]
    fn mounts_become_uncertain_after_reboot() {
        let (mut state, id, path) = (CsiState::default(), id(), Path::new("/a"));
        state.set_boot_id("1");
        state.begin_staging(&id, path);
        state.end_staging(&id, true);
        state.begin_publishing(&id, path, "p");
        state.mark_published(&id, path, false);
        for (boot_id, is_certain) in [("1", true), ("2", false)] {
            state.set_boot_id(boot_id);
            let record = state.get(&id.name()).unwrap();
            let staged = record.staged.as_ref().unwrap().is_certain;
            assert_eq!(
                (staged, record.published[path].is_certain),
                (is_certain, is_certain),
                "{boot_id}"
            );
        }
    }

    #[test]
    fn state_file_v1_round_trips() {
        const GOLDEN: &str = r#"{"version":1,"boot":"b","volumes":{"kubernetes.io/csi/d^h":{"driver":"d","handle":"h","staged":{"at":"/staged","is_certain":true},"published":{"/a":{"pod":"p","is_certain":false,"has_group":false}}}}}"#;
        let (mut state, id) = (CsiState::default(), id());
        state.set_boot_id("b");
        state.begin_staging(&id, Path::new("/staged"));
        state.end_staging(&id, true);
        state.begin_publishing(&id, Path::new("/a"), "p");
        assert_eq!(String::from_utf8(versioned::serialize(&state).unwrap()).unwrap(), GOLDEN);
        let read: CsiState = versioned::parse(Path::new("csi.json"), GOLDEN.as_bytes()).unwrap();
        assert_eq!(read, state);

        state.set_selinux_label(&id, Some("u:r:t:s0"));
        let labeled = GOLDEN.replace("false}}", r#"false}},"selinux_label":"u:r:t:s0""#);
        assert_eq!(String::from_utf8(versioned::serialize(&state).unwrap()).unwrap(), labeled);
    }
}
