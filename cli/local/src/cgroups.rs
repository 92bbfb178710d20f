//! Gives each node a cgroup, which it sees as its root.
//!
//! Root creates these itself. An ordinary user gets a delegated scope from systemd, or else no cgroup.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use kactor_drivers::CgroupLimits;
use kactor_drivers::cgroups::{Hierarchy, LIMIT_CONTROLLERS, child_dirs};
use nix::unistd::geteuid;

use crate::cluster::{LocalCluster, LocalNode};
use crate::process;

const ROOT: &str = "/sys/fs/cgroup";
/// A cgroup stays busy for a moment after its last process has exited.
const REMOVAL_ATTEMPTS: u32 = 2500;
const REMOVAL_INTERVAL: Duration = Duration::from_millis(2);

pub fn cluster_path(cluster: &LocalCluster) -> String {
    format!("/kactor-local-{:08x}", cluster.spec.id)
}

pub fn node_path(node: LocalNode<'_>) -> String {
    format!("{}/{}", cluster_path(node.cluster), node.number)
}

fn roots_hierarchy() -> anyhow::Result<Option<Hierarchy>> {
    Ok(Hierarchy::detect()?.filter(|it| geteuid().is_root() && !it.is_empty()))
}

/// Returns the start of a command that runs in a delegated scope.
pub fn scope_command() -> Command {
    let mut command = process::program("systemd-run");
    command.args(["--user", "--scope", "--quiet", "--collect", "--property=Delegate=yes", "--"]);
    command
}

pub fn can_have_scope() -> bool {
    !geteuid().is_root()
        && Path::new(ROOT).join("cgroup.controllers").exists()
        && process::run(scope_command().arg("true"), "").is_ok()
}

/// Whether a node that boots now gets a cgroup of version 2.
pub fn nodes_get_cgroup_v2() -> bool {
    matches!(roots_hierarchy(), Ok(Some(Hierarchy::V2(_)))) || can_have_scope()
}

/// For root, creates the parent of the nodes' cgroups.
pub fn create_for_cluster(cluster: &LocalCluster) -> anyhow::Result<()> {
    let Some(hierarchy) = roots_hierarchy()? else { return Ok(()) };
    let created = hierarchy.create(&cluster_path(cluster), &CgroupLimits::default());
    created.map(drop).context("failed to create the cluster's cgroup")
}

/// Returns the cgroup of this process, which runs in a scope, if it has the controllers for all limits.
pub fn own_scope() -> Option<String> {
    let own = fs::read_to_string("/proc/self/cgroup").ok()?;
    let path = own.lines().find_map(|it| it.strip_prefix("0::"))?;
    let names = fs::read_to_string(format!("{ROOT}{path}/cgroup.controllers")).ok()?;
    let has = |name: &&str| names.split_whitespace().any(|it| it == *name);
    LIMIT_CONTROLLERS.iter().all(has).then(|| path.to_owned())
}

/// For root, creates the node's cgroup and moves this process there.
pub fn create_and_join(node: LocalNode<'_>) -> anyhow::Result<Option<String>> {
    let Some(hierarchy) = roots_hierarchy()? else { return Ok(None) };
    let path = node_path(node);
    remove(&path)?; // The node may have ended without a command that cleans up.
    let join = || {
        let dirs = hierarchy.create_for_container(&path)?;
        dirs.iter().try_for_each(|it| fs::write(it.join("cgroup.procs"), "0"))
    };
    join().context("failed to create the node's cgroup")?;
    Ok(Some(path))
}

/// Returns the source and the target of each mount that shows a node its cgroup.
pub fn mounts(path: &str) -> anyhow::Result<Vec<(PathBuf, PathBuf)>> {
    let hierarchy = Hierarchy::from_mountinfo(&fs::read_to_string("/proc/self/mountinfo")?);
    let mounts = hierarchy.context("no cgroups are mounted")?.container_mounts(path);
    let existing = mounts.into_iter().filter(|it| it.1.exists());
    Ok(existing.map(|(name, source)| (source, Path::new(ROOT).join(name))).collect())
}

/// With cgroup v1, a killed process does not exit while it is frozen, as a pod is during a backup.
pub fn thaw(path: &str) -> anyhow::Result<()> {
    let mut pending = Vec::from_iter(roots_hierarchy()?.and_then(|it| it.dir("freezer", path)));
    while let Some(dir) = pending.pop() {
        let _ = fs::write(dir.join("freezer.state"), "THAWED"); // cgroup v2 has no such file.
        pending.extend(child_dirs(&dir));
    }
    Ok(())
}

/// Removes what `create_and_join` has made. systemd removes its scopes itself.
pub fn remove(path: &str) -> anyhow::Result<()> {
    let Some(hierarchy) = roots_hierarchy()? else { return Ok(()) };
    for _ in 0..REMOVAL_ATTEMPTS {
        if hierarchy.remove(path).is_ok() {
            return Ok(());
        }
        std::thread::sleep(REMOVAL_INTERVAL);
    }
    hierarchy.remove(path).context("failed to remove a cgroup")
}
