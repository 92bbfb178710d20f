//! Finds the resources that a kactor host has created on this machine, by querying the kernel and the file system
//! instead of kactor.

use std::path::{Path, PathBuf};
use std::process::Command;

use sha2::{Digest, Sha256};

use super::process;

/// Lists every resource of the host with this data directory, one per line. Empty after `down --purge`.
///
/// # Panics
/// If the kernel's lists cannot be read.
pub fn list(data_dir: &Path) -> Vec<String> {
    let host_hash = data_dir_hash(data_dir);
    let mut resources = Vec::new();
    resources.extend(links(&host_hash).into_iter().map(|it| format!("link {it}")));
    resources.extend(nftables_tables(&host_hash).into_iter().map(|it| format!("nftables: {it}")));
    let run_dir = PathBuf::from("/run/kactor").join(&host_hash);
    resources.extend(mounts(&[data_dir, &run_dir]).into_iter().map(|it| format!("mount {it}")));
    resources.extend(cgroups(&host_hash).into_iter().map(|it| format!("cgroup {it}")));
    resources.extend(processes(&host_hash, data_dir).into_iter().map(|it| format!("process {it}")));
    let dirs = [data_dir, &run_dir].into_iter().filter(|it| it.exists());
    resources.extend(dirs.map(|it| format!("directory {}", it.display())));
    resources
}

/// Returns the hash (FNV-1a) of the data directory, which kactor puts into the names of its resources, as documented in
/// the README.
fn data_dir_hash(data_dir: &Path) -> String {
    let hash = data_dir
        .to_string_lossy()
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    format!("{hash:08x}")
}

fn links(host_hash: &str) -> Vec<String> {
    let digest: String =
        Sha256::digest(host_hash.as_bytes()).iter().map(|it| format!("{it:02x}")).collect();
    let (bridge, veth_prefix) = (format!("kb-{host_hash}"), format!("kv{}", &digest[..5]));
    // A pod's link has this prefix in its alternative name.
    let result = process::run(Command::new("ip").args(["-oneline", "link", "show"]), "");
    assert!(result.is_ok(), "{}", result.combined());
    let is_ours = |line: &&str| line.contains(&bridge) || line.contains(&veth_prefix);
    let names = result.stdout.lines().filter(is_ours).filter_map(|it| it.split([':', '@']).nth(1));
    names.map(|it| it.trim().to_owned()).collect()
}

fn nftables_tables(host_hash: &str) -> Vec<String> {
    let result = process::run(Command::new("nft").args(["list", "tables"]), "");
    assert!(result.is_ok(), "{}", result.combined());
    result.stdout.lines().filter(|it| it.contains(host_hash)).map(str::to_owned).collect()
}

fn mounts(dirs: &[&Path]) -> Vec<String> {
    let table = std::fs::read_to_string("/proc/self/mountinfo").expect("the kernel lists mounts");
    let points = table.lines().filter_map(|it| it.split(' ').nth(4));
    let is_below = |it: &&str| dirs.iter().any(|dir| Path::new(it).starts_with(dir));
    points.filter(is_below).map(str::to_owned).collect()
}

fn cgroups(host_hash: &str) -> Vec<String> {
    let name = format!("kactor-{host_hash}");
    let hierarchies = std::fs::read_dir("/sys/fs/cgroup").expect("cgroups are mounted").flatten();
    let roots = hierarchies.map(|it| it.path()).chain([PathBuf::from("/sys/fs/cgroup")]);
    roots
        .map(|it| it.join(&name))
        .filter(|it| it.exists())
        .map(|it| it.display().to_string())
        .collect()
}

/// Finds shims by their arguments and container processes by their cgroup.
fn processes(host_hash: &str, data_dir: &Path) -> Vec<String> {
    let cgroup = format!("kactor-{host_hash}");
    // On cgroup v2, a zombie that init has not reaped yet still names its removed cgroup.
    let is_live_cgroup = |line: &str| line.contains(&cgroup) && !line.ends_with(" (deleted)");
    let data_dir_text = data_dir.display().to_string();
    let entries = std::fs::read_dir("/proc").expect("the kernel lists processes").flatten();
    let pids = entries.filter_map(|it| it.file_name().to_str()?.parse::<u32>().ok());
    let test_pid = std::process::id();
    pids.filter(|it| *it != test_pid)
        .filter_map(|pid| {
            let read = |name: &str| {
                let bytes = std::fs::read(format!("/proc/{pid}/{name}")).unwrap_or_default();
                String::from_utf8_lossy(&bytes).replace('\0', " ")
            };
            let arguments = read("cmdline");
            let is_ours =
                arguments.contains(&data_dir_text) || read("cgroup").lines().any(is_live_cgroup);
            is_ours.then(|| format!("{pid}: {arguments}"))
        })
        .collect()
}
