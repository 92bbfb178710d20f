//! `kactor down`: stops the kactor process that uses a data directory and, with `--purge`, removes everything that it
//! created on the host.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use kactor_client::blocking::block_on;
use kactor_data_dir::quarantine::DIR_NAME;
use kactor_data_dir::reserved_space::FILE_NAME;
use kactor_data_dir::{DataDir, LockHolder, copies, is_backup_dir_name};
use kactor_host::node::components;
use kactor_local::has_exited_within;
use kactor_mounts::inventory::{self, StoredVolume};
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use crate::flags::DownArgs;
use crate::progress::Progress;
use crate::{kubeconfig_file, prompt};

/// How long `down` waits for the process to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

pub fn run(args: &DownArgs) -> anyhow::Result<ExitCode> {
    let dir = DataDir::find(args.data_dir.as_deref())?;
    if args.purge && !args.keep_data && dir.is_owned_by_kactor() && !confirm_volumes(&dir, args)? {
        println!("nothing was changed");
        return Ok(ExitCode::FAILURE);
    }
    match dir.lock_holder()? {
        Some(holder) => {
            stop(&dir, &holder)?;
            let hint = if args.purge {
                ""
            } else {
                "; its pods keep running, and the next `kactor up` adopts them"
            };
            println!("stopped kactor with pid {}{hint}", holder.pid);
            if !args.purge && kactor_dataplane::is_running(&dir) {
                println!(
                    "cluster DNS and Ingresses keep being served; `kactor down --purge --keep-data` also stops them"
                );
            }
        }
        None if args.purge => {}
        None => {
            println!("kactor is not running with the data directory {}", dir.root().display());
            return Ok(ExitCode::SUCCESS);
        }
    }
    if args.purge {
        purge(&dir, args.keep_data)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Names the volumes that a purge deletes. Returns whether to go on.
fn confirm_volumes(dir: &DataDir, args: &DownArgs) -> anyhow::Result<bool> {
    match inventory::list(&dir.kubelet()) {
        Ok(volumes) if volumes.is_empty() => return Ok(true),
        Ok(volumes) => print_volumes(volumes),
        // A failing disk is a reason to purge a host.
        Err(error) => eprintln!(
            "warning: this deletes the data of this host's volumes, which cannot be listed: {}",
            escape(&format!("{error:#}"))
        ),
    }
    Ok(args.yes || !prompt::is_interactive() || prompt::confirm("a purge")?)
}

fn print_volumes(volumes: Vec<StoredVolume>) {
    println!("this deletes the data of these volumes, which --keep-data would keep:");
    for StoredVolume { is_trashed, dir, claim } in volumes {
        let claim = claim.map(|it| format!(" (PVC {it})")).unwrap_or_default();
        let place = if is_trashed { ", in the trash" } else { "" };
        println!("  - {}", escape(&format!("{}{claim}{place}", dir.display())));
    }
}

/// Sends SIGTERM to the process that holds the directory and waits for it to exit.
pub fn stop(dir: &DataDir, holder: &LockHolder) -> anyhow::Result<()> {
    let pid = nix::unistd::Pid::from_raw(
        i32::try_from(holder.pid).context("invalid PID in the lock file")?,
    );
    // The process releases the lock before it closes its ports. Without a descriptor, only the lock tells.
    let process =
        Pid::from_raw(pid.as_raw()).and_then(|it| pidfd_open(it, PidfdFlags::empty()).ok());
    let has_exited =
        || process.as_ref().map_or(Ok(true), |it| has_exited_within(it, Duration::ZERO));
    match nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM) {
        // ESRCH: the process has just exited. A child that it forked may hold the lock until it calls exec.
        Ok(()) | Err(nix::errno::Errno::ESRCH) => {}
        Err(error) => {
            return Err(error)
                .with_context(|| format!("failed to send SIGTERM to kactor with pid {pid}"));
        }
    }
    let env = Env::host();
    let deadline = env.monotonic() + STOP_TIMEOUT;
    let mut progress = Progress::new(&env);
    block_on(async {
        while dir.lock_holder()?.is_some() || !has_exited()? {
            if env.monotonic() > deadline {
                bail!(
                    "kactor with pid {pid} did not stop within {} s; check its log, or kill it with `kill \
                         -9 {pid}` (no acknowledged write will be lost)",
                    STOP_TIMEOUT.as_secs()
                );
            }
            progress.show(&format!("waiting for kactor with pid {pid} to stop"));
            env.sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    })
}

/// The entries that kactor creates in its data directory. The lock file is removed last: it marks the directory as
/// kactor's, so an interrupted purge can be repeated.
pub(super) const OWNED_FILES: &[&str] = &[
    copies::DIR_NAME, // First, so that a start after an interrupted purge restores nothing.
    "pki",
    "store",
    "history",
    "logs",
    "images",
    "pods",
    "docker",
    "cri",
    "kubelet",
    "network",
    "scratch",
    "scheduled-snapshots",
    "last-snapshot.json",
    "s3-uploads.json",
    kactor_snapshots::backup_dir::SNAPSHOTS_RECORD,
    kactor_snapshots::backup_dir::VOLUMES_RECORD,
    "volume-backups.json",
    "restore-volumes.json",
    kactor_dataplane::DIR_NAME,
    DIR_NAME, // The records of objects that crashed kactor.
    "kubeconfigs.json",
    "admin.kubeconfig",
    "kubelet.port",
    "kubelet-dir.json",
    "settings.json",
    crate::command_line::address_flags::FILE_NAME,
    "hosts.json",
    "host",
    "left",
    "joining",
    "rejoining",
    "next-role",
    "imported.yaml",
    kactor_migration::setting_files::DIR_NAME,
    "import.new",
    "restore.new",
    "recover.new",
    FILE_NAME, // The file that reserves disk space.
    kactor_host::upgrade::installer::PREVIOUS_BINARY,
    "kactor.lock",
];

/// Whether this is a temporary file left by a kactor process that was killed before it could rename the file.
fn is_leftover_temp_file(name: &str) -> bool {
    let name_and_pid = name.rsplit_once(".kactor-").filter(|(_, pid)| pid.parse::<u32>().is_ok());
    // Earlier versions write `hosts.new` where this one writes `hosts.json.new`.
    let is_replacement =
        |stem| OWNED_FILES.iter().any(|it| *it == stem || it.strip_suffix(".json") == Some(stem));
    name_and_pid.is_some_and(|(file, _)| OWNED_FILES.contains(&file))
        || name.strip_suffix(".new").is_some_and(is_replacement)
}

fn entry_names(dir: &Path) -> anyhow::Result<Vec<String>> {
    let entries =
        std::fs::read_dir(dir).with_context(|| format!("failed to list {}", dir.display()))?;
    Ok(entries.flatten().filter_map(|it| it.file_name().into_string().ok()).collect())
}

/// Removes the dataplane, pods, networks, firewall rules and mounts of a stopped kactor.
pub(super) fn remove_from_host(dir: &DataDir, keep_data: bool) -> anyhow::Result<()> {
    kactor_host::node::offline::remove(dir, None)?;
    kactor_dataplane::purge(dir)?;
    components::purge(dir, keep_data)
}

/// Removes pods, networks, firewall rules, mounts, the kubeconfig contexts and kactor's own files. Other files are left
/// alone.
fn purge(dir: &DataDir, keep_data: bool) -> anyhow::Result<()> {
    let root = dir.root();
    if !root.exists() {
        println!("nothing to remove: {} does not exist", root.display());
        return Ok(());
    }
    if !dir.is_owned_by_kactor() {
        bail!(
            "{} is not a kactor data directory (it has no kactor.lock), so nothing was removed; pass the \
                 same --data-dir as to `kactor up`",
            root.display()
        );
    }
    remove_from_host(dir, keep_data)?;
    if nix::unistd::geteuid().is_root() {
        println!("removed pods, their networks, rules and mounts");
    }
    kubeconfig_file::remove_contexts(dir, kubeconfig_file::Ownership::ByCa)
        .iter()
        .for_each(|it| println!("{it}"));
    if keep_data {
        println!("kept {}; the next `kactor up` recreates its pods", root.display());
        return Ok(());
    }
    let leftovers = entry_names(root)?
        .into_iter()
        .filter(|it| is_leftover_temp_file(it) || is_backup_dir_name(it));
    for name in leftovers.chain(OWNED_FILES.iter().map(|it| (*it).to_owned())) {
        let path = root.join(name);
        let removed = if path.is_dir() {
            kactor_runtime::env::tree::remove(&path)
        } else {
            std::fs::remove_file(&path)
        };
        match removed {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("failed to remove {}", path.display()));
            }
            _ => {}
        }
    }
    match std::fs::remove_dir(root) {
        Ok(()) => println!("removed {}", root.display()),
        Err(_) => println!(
            "removed kactor's files; kept {} because it contains other files",
            root.display()
        ),
    }
    kactor_host::data_disk::forget(dir)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn stop_waits_for_a_process_that_has_released_the_lock() {
        let script = "trap 'sleep 0.2; exit' TERM; echo; while sleep 0.01; do :; done";
        let mut child =
            Command::new("sh").args(["-c", script]).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let temp = tempfile::tempdir().unwrap();
        let holder = LockHolder {
            pid: child.id(),
            listen: "127.0.0.1:6443".parse().unwrap(),
            node: "n".to_owned(),
        };
        stop(&DataDir::find(Some(temp.path())).unwrap(), &holder).unwrap();
        let has_exited = child.try_wait().unwrap().is_some();
        child.wait().unwrap();
        assert!(has_exited);
    }

    /// `apt purge` runs `postrm` after it has removed the binary, so that script has a copy of `OWNED_FILES`.
    #[test]
    fn package_purges_the_same_files() {
        let script = include_str!("../../packaging/postrm");
        let list = script.split("owned_files='").nth(1).and_then(|it| it.split('\'').next());
        assert_eq!(list.unwrap().split_whitespace().collect::<Vec<_>>(), OWNED_FILES);
    }

    #[test]
    fn recognizes_only_own_temp_files() {
        for name in [
            "admin.kubeconfig.kactor-12",
            "kubeconfigs.json.kactor-4194304",
            "hosts.new",
            "hosts.json.new",
        ] {
            assert!(is_leftover_temp_file(name), "{name}");
        }
        for name in [
            "notes",
            "notes.new",
            "config.kactor-12",
            "admin.kubeconfig.kactor-old",
            "admin.kubeconfig",
        ] {
            assert!(!is_leftover_temp_file(name), "{name}");
        }
    }
}
