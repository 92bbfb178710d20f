//! A model of the directory of `--manifests`.

use std::collections::BTreeMap;
use std::path::Path;

use kactor_control::manifest_sync::ManifestSource;
use kactor_control::manifest_sync::directory::{
    EntryState, FileFingerprint, Listing, ManifestFile,
};
use kactor_json::Value;
use kactor_protocol::fnv;
use parking_lot::Mutex;

/// Each file holds one object.
#[derive(Default)]
pub struct SimManifestDir(Mutex<BTreeMap<String, (FileFingerprint, Value)>>);

impl SimManifestDir {
    pub fn write(&self, name: &str, object: Value) {
        let version = FileFingerprint::of_version(fnv::hash_64(object.to_string().as_bytes()));
        self.0.lock().insert(name.to_owned(), (version, object));
    }

    pub fn remove(&self, name: &str) {
        self.0.lock().remove(name);
    }
}

impl ManifestSource for SimManifestDir {
    fn root(&self) -> &Path {
        Path::new("/manifests")
    }

    fn list(&self) -> anyhow::Result<Listing> {
        Ok(self
            .0
            .lock()
            .iter()
            .map(|(name, it)| (name.clone(), EntryState::Present(it.0)))
            .collect())
    }

    fn read(&self, listing: &Listing) -> Vec<ManifestFile> {
        let files = self.0.lock().clone().into_iter().filter(|it| listing.contains_key(&it.0));
        files
            .map(|(name, (version, object))| ManifestFile {
                name,
                version,
                objects: Ok(vec![(String::new(), object)]),
            })
            .collect()
    }
}
