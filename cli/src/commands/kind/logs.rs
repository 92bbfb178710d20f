//! `kind export logs`: a directory for each node, with kactor's log and the node's /var/log, which has its pods' logs.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, ensure};
use kactor_local::{LocalCluster, LocalNode, NodeState};
use kactor_runtime::env::Env;

use crate::commands::cluster::warn;

pub fn create_temporary_dir() -> anyhow::Result<PathBuf> {
    let dir = std::env::temp_dir().join(format!("kind-logs-{:016x}", Env::host().random_u64()));
    DirBuilder::new()
        .mode(0o700)
        .create(&dir)
        .with_context(|| format!("failed to create {}", dir.display()))?;
    Ok(dir)
}

/// It runs after a failure, so it takes what there is.
pub fn export(cluster: &LocalCluster, dir: &Path) -> anyhow::Result<()> {
    copy(&cluster.keeper_log(), dir)?;
    for node in cluster.nodes() {
        let dir = dir.join(node.name());
        copy(&node.log(), &dir)?;
        if let Err(error) = copy_pod_logs(node, &dir) {
            warn(&format!("the logs of the pods on {} are incomplete: {error:#}", node.name()));
        }
    }
    Ok(())
}

fn copy(log: &Path, dir: &Path) -> anyhow::Result<()> {
    let context = || format!("failed to write to {}", dir.display());
    fs::create_dir_all(dir).with_context(context)?;
    if log.exists() {
        fs::copy(log, dir.join(log.file_name().unwrap_or_default())).with_context(context)?;
    }
    Ok(())
}

/// The logs are links, which only the node can follow, and they may belong to subordinate IDs.
fn copy_pod_logs(node: LocalNode<'_>, dir: &Path) -> anyhow::Result<()> {
    ensure!(node.state()? != NodeState::Off, "the node is off");
    let mut command = node.exec_command();
    command.args(["tar", "--dereference", "--hard-dereference", "-cf", "-", "-C", "/var/log", "."]);
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let mut archive = tar::Archive::new(child.stdout.take().expect("stdout is piped"));
    // The archive's padding follows its end, and tar fails if nothing reads that.
    let unpacked = archive.unpack(dir);
    let unpacked = unpacked.and(std::io::copy(&mut archive.into_inner(), &mut std::io::sink()));
    let status = child.wait()?;
    unpacked?;
    // With 1, tar says that a log has grown meanwhile.
    ensure!(matches!(status.code(), Some(0 | 1)), "tar failed ({status})");
    Ok(())
}
