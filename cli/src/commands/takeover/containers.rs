//! Ends the containers of a stopped k3s, and removes their mounts, network namespaces, addresses and rules.
//!
//! k3s' own `k3s-killall.sh` misses the shims of another data directory, and takes more than is k3s': Tailscale's
//! advertised routes, and the rules and addresses of every user of CNI plugins. Each step here can be repeated.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_mounts::host::mounts_below;
use kactor_network::leftovers::Leftovers;
use kactor_network::links::foreign::{is_unused_bridge, link_exists};
use kactor_runtime::env::Env;
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::processes::K3sProcesses;

/// Has a directory for each namespace of containerd, and in it one for each container.
const BUNDLES_DIR: &str = "/run/k3s/containerd/io.containerd.runtime.v2.task";
/// Each directory with the start of the names in it under which everything is unmounted.
const MOUNTS: [(&str, &str); 4] = [
    ("/run/k3s", ""),
    ("/var/lib/kubelet/pods", ""),
    ("/var/lib/kubelet/plugins", ""),
    ("/run/netns", "cni-"),
];
const CNI_DIR: &str = "/var/lib/cni";
const CNI_BRIDGE: &str = "cni0";
const CONTAINER_ID_LEN: usize = 64;
const KILL_TIMEOUT: Duration = Duration::from_secs(60);
const LINK_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A takeover that was started from a pod, as with `kubectl debug node`, would kill itself halfway.
pub fn ensure_is_outside(k3s_dir: &Path) -> anyhow::Result<()> {
    let found = K3sProcesses::find(k3s_dir, &container_ids()).context("failed to read /proc")?;
    ensure!(
        !found.in_containers.contains(&Pid::this().as_raw()),
        "this command runs in one of k3s' containers, which it would kill; run it from SSH or the console"
    );
    Ok(())
}

pub async fn remove(env: &Env, k3s_dir: &Path) -> anyhow::Result<()> {
    let ids = container_ids();
    kill_all(env, k3s_dir, &ids).await?;
    MOUNTS.iter().try_for_each(|(dir, prefix)| unmount(Path::new(dir), prefix))?;
    release_addresses(Path::new(CNI_DIR), &ids)?;
    Leftovers::find_rules_of_pods(env, &ids).await?.remove(env).await?;
    // The kernel removes a namespace's links in the background. Until then the bridge looks like another runtime's.
    let deadline = env.monotonic() + LINK_TIMEOUT;
    while link_exists(CNI_BRIDGE)? && !is_unused_bridge(CNI_BRIDGE)? && env.monotonic() < deadline {
        env.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path())
}

/// The IDs are searched for in other texts, so a short name that someone gave to `ctr run` does not count.
fn container_ids() -> Vec<String> {
    let bundles = children(Path::new(BUNDLES_DIR)).flat_map(|it| children(&it));
    let names = bundles.filter_map(|it| Some(it.file_name()?.to_str()?.to_owned()));
    names.filter(|it| it.len() == CONTAINER_ID_LEN).collect()
}

/// The shims go last: they adopt the orphans of their containers, so nothing that forks in the meantime is missed.
async fn kill_all(env: &Env, k3s_dir: &Path, ids: &[String]) -> anyhow::Result<()> {
    let deadline = env.monotonic() + KILL_TIMEOUT;
    loop {
        let found = K3sProcesses::find(k3s_dir, ids).context("failed to read /proc")?;
        let next = if found.in_containers.is_empty() { found.shims } else { found.in_containers };
        let Some(first) = next.first() else { return Ok(()) };
        ensure!(
            env.monotonic() < deadline,
            "the process {first} of k3s' containers does not end, perhaps because its volume does not respond; \
             reboot this machine, which then starts kactor, and repeat this command"
        );
        for pid in next {
            // The next round finds any that has survived.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        env.sleep(POLL_INTERVAL).await;
    }
}

/// Keeps a disk that is mounted at `dir` itself. Never removes a directory with content, which may be a volume's.
fn unmount(dir: &Path, prefix: &str) -> anyhow::Result<()> {
    let Ok(dir) = dir.canonicalize() else { return Ok(()) };
    let is_selected = |path: &PathBuf| {
        let first = path.strip_prefix(&dir).ok().and_then(|it| it.iter().next());
        first.is_some_and(|it| it.to_string_lossy().starts_with(prefix))
    };
    let list = || -> anyhow::Result<Vec<PathBuf>> {
        let paths = mounts_below(&dir).context("failed to list the mounts")?;
        Ok(paths.into_iter().filter(is_selected).collect())
    };
    let (paths, mut errors) = (list()?, Vec::new());
    for path in paths.iter().rev() {
        // This fails for a mount that went with its peer, so only the next list shows whether it has worked.
        let result = umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
        errors.extend(result.err().map(|it| (path, it)));
    }
    if let Some(left) = list()?.last() {
        let cause = errors.iter().find(|it| it.0 == left).map_or("", |it| it.1.desc());
        bail!(
            "failed to unmount {} ({cause}); unmount it, and repeat this command",
            left.display()
        );
    }
    for path in paths.iter().rev() {
        // After `--back`, containerd and the kubelet would take an empty mount point for the mount.
        let is_empty_file =
            fs::symlink_metadata(path).is_ok_and(|it| it.is_file() && it.len() == 0);
        let _ = if is_empty_file { fs::remove_file(path) } else { fs::remove_dir(path) };
    }
    Ok(())
}

/// Removes the containers' leases of the plugin `host-local`, and the plugins' cached results.
fn release_addresses(cni_dir: &Path, ids: &[String]) -> anyhow::Result<()> {
    let has_id = |text: &str| ids.iter().any(|it| text.contains(it));
    let leases = children(&cni_dir.join("networks")).flat_map(|it| children(&it));
    let leases = leases.filter(|it| fs::read_to_string(it).is_ok_and(|it| has_id(&it)));
    let results = children(&cni_dir.join("results")).filter(|it| has_id(&it.to_string_lossy()));
    leases.chain(results).try_for_each(|it| {
        fs::remove_file(&it).with_context(|| format!("failed to remove {}", it.display()))
    })
}
