//! `up --offline-start` and static pods without an API: the file with the node's saved state.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use kactor_agent::offline::{OfflineHost, OfflineScope, OfflineStart};
use kactor_data_dir::DataDir;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_json::Value;
use kactor_model::meta;
use kactor_runtime::env::durable::{self, FileAccess};

use crate::config::HostConfig;

/// Each scope has its own file, so that the Secrets are gone as soon as `--offline-start` is dropped.
const FILES: [(OfflineScope, &str); 2] = [
    (OfflineScope::AllPods, "offline-start.state"),
    (OfflineScope::StaticPods, "static-pods.state"),
];

struct StateFile(PathBuf);

/// Returns which of this host's pods start without a control plane.
pub(crate) fn scope(config: &HostConfig) -> Option<OfflineScope> {
    match config.runtime {
        RuntimeKind::None | RuntimeKind::Hollow => None,
        _ if config.offline_start => Some(OfflineScope::AllPods),
        _ => config.static_pod_dir.is_some().then_some(OfflineScope::StaticPods),
    }
}

pub(crate) fn open(config: &HostConfig) -> Option<Arc<OfflineStart>> {
    let (scope, name) = FILES.into_iter().find(|it| Some(it.0) == scope(config))?;
    Some(Arc::new(OfflineStart::new(Box::new(StateFile(config.dir.root().join(name))), scope)))
}

/// Removes the saved state, except for that of the scope `keep`.
pub fn remove(dir: &DataDir, keep: Option<OfflineScope>) -> anyhow::Result<()> {
    for (_, name) in FILES.into_iter().filter(|it| Some(it.0) != keep) {
        let file = StateFile(dir.root().join(name));
        file.remove().with_context(|| format!("failed to remove {}", file.0.display()))?;
    }
    Ok(())
}

impl OfflineHost for StateFile {
    fn read(&self) -> io::Result<Vec<u8>> {
        std::fs::read(&self.0)
    }

    fn write(&self, contents: &[u8]) -> io::Result<()> {
        durable::replace(&self.0, contents, FileAccess::Owner)
    }

    fn remove(&self) -> io::Result<()> {
        // An interrupted write leaves the first of these.
        for path in [self.0.with_extension("state.new"), self.0.clone()] {
            if path.exists() {
                std::fs::remove_file(&path)?;
                path.parent().map_or(Ok(()), durable::sync_dir)?;
            }
        }
        Ok(())
    }

    fn default_and_validate(&self, pod: &mut Value) -> Result<(), String> {
        // The names become parts of paths.
        let is_valid =
            |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || b"-.".contains(&it);
        if ![meta::name(pod), meta::namespace(pod)].concat().bytes().all(is_valid) {
            return Err(
                "invalid name or namespace: expected lowercase letters, digits, - and .".to_owned()
            );
        }
        let kind = kactor_objects::registry().by_kind("", "v1", "Pod").ok_or("unknown kind")?;
        kind.apply_defaults(pod);
        kind.validate(pod, None).first().map_or(Ok(()), |it| Err(it.to_string()))
    }
}
