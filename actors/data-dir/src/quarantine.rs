//! Opens this host's crash quarantine (the objects that it skips because handling them crashed kactor), and describes
//! quarantined objects for `kactor status`.

use std::path::Path;
use std::{fs, io};

use kactor_json::Value;
use kactor_protocol::store::Key;
use kactor_runtime::env::Env;
use kactor_runtime::quarantine::{ObjectVersion, Quarantine};
use kactor_store::Store;

use crate::DataDir;

/// A subdirectory of the data directory.
pub const DIR_NAME: &str = "crashes";

pub fn open(env: &Env, dir: &DataDir) -> Quarantine {
    let dir = dir.root().join(DIR_NAME);
    let quarantine = Quarantine::open(env.disk.clone(), &dir, env.wall());
    // Otherwise a record that happened to reach the disk would return, and count as a crash, after every power cut.
    if let Err(error) = sync_files(&dir) {
        tracing::warn!(%error, dir = %dir.display(), "failed to sync the crash history");
    }
    quarantine
}

fn sync_files(dir: &Path) -> io::Result<()> {
    fs::read_dir(dir)?.try_for_each(|entry| fs::File::open(entry?.path())?.sync_data())
}

/// One message for each quarantined object that has been neither changed nor deleted.
pub fn describe_stored(quarantine: &Quarantine, store: &Store) -> Vec<String> {
    let message = |object: &ObjectVersion| {
        let key = Key::parse(&object.key).ok()?;
        let stored = store.get(&key).filter(|it| it.value.uid.as_str() == object.uid)?;
        // An encrypted body does not parse; Secrets have no generation anyway.
        let body: Value = serde_json::from_slice(&stored.value.body).unwrap_or_default();
        (generation_of(&body) == object.generation).then(|| describe(quarantine, &key))
    };
    quarantine.objects().iter().filter_map(message).collect()
}

pub fn generation_of(object: &Value) -> i64 {
    object["metadata"]["generation"].as_i64().unwrap_or(0)
}

pub fn describe(quarantine: &Quarantine, key: &Key) -> String {
    let location = match key.namespace() {
        "" => String::new(),
        namespace => format!(" in namespace {namespace}"),
    };
    format!(
        "{}/{}{location} is quarantined: {}",
        key.resource(),
        key.name(),
        quarantine.explanation()
    )
}
