//! Creates a container's cgroup with its limits and device rules, before any process is in it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use kactor_drivers::CgroupLimits;
use kactor_drivers::features::is_in_user_namespace;
use kactor_protocol::ErrorChain;
use rustix::process::Pid;

use super::error_context::with_context;
use super::process::join_cgroups;
use crate::cgroups::{Hierarchy, tracking_dirs};
use crate::device_filter;
use crate::oci_spec::{OciLinux, OciResources};

/// Returns the cgroup's directory in each hierarchy.
pub fn create(linux: &OciLinux) -> io::Result<Vec<PathBuf>> {
    let hierarchy =
        Hierarchy::detect()?.ok_or_else(|| io::Error::other("no cgroups are mounted"))?;
    let dirs = hierarchy
        .create_for_container(&linux.cgroups_path)
        .map_err(with_context("failed to create the container's cgroup"))?;
    for (file, text) in limit_files(&hierarchy, &linux.cgroups_path, &linux.resources)? {
        fs::write(&file, &text)
            .map_err(with_context(format_args!("failed to write {text} to {}", file.display())))?;
    }
    // A user namespace may not filter devices. It cannot create one either, and opens the host's only as its owner can.
    if !is_in_user_namespace() {
        device_filter::enforce(&dirs, &linux.resources.devices)
            .map_err(|it| io::Error::other(ErrorChain(&it).to_string()))?;
    }
    Ok(dirs)
}

fn limit_files(
    hierarchy: &Hierarchy,
    path: &str,
    resources: &OciResources,
) -> io::Result<Vec<(PathBuf, String)>> {
    let limits = CgroupLimits {
        cpu_shares: resources.cpu.shares,
        cpu_quota_us: resources.cpu.quota,
        cpu_period_us: resources.cpu.period,
        memory_limit_bytes: resources.memory.limit.filter(|it| *it > 0),
        pids_max: resources.pids.limit.filter(|it| *it > 0),
        ..CgroupLimits::default()
    };
    let mut named = Vec::from_iter(resources.unified.clone());
    let swap = resources.memory.swap.filter(|it| *it > 0);
    named.extend(swap.map(|it| ("memory.memsw.limit_in_bytes".to_owned(), it.to_string())));
    named.extend(resources.cpu.cpus.clone().map(|it| ("cpuset.cpus".to_owned(), it)));
    let suffix = if matches!(hierarchy, Hierarchy::V1(_)) { "limit_in_bytes" } else { "max" };
    for it in &resources.hugepage_limits {
        // With a limit on reservations, mmap fails instead of a later access.
        for kind in ["", "rsvd."] {
            named.push((format!("hugetlb.{}.{kind}{suffix}", it.page_size), it.limit.to_string()));
        }
    }
    let mut files = hierarchy.limit_files(path, &limits);
    files.extend(hierarchy.container_weight_file(path, &limits));
    for (name, text) in named {
        let controller = name.split('.').next().unwrap_or_default();
        let missing =
            || io::Error::other(format!("the cgroup controller {controller} is not mounted"));
        files.push((hierarchy.dir(controller, path).ok_or_else(missing)?.join(&name), text));
    }
    Ok(files)
}

/// Joins the cgroup `path` of a running container. `dirs` has its directory in each hierarchy with a controller.
pub fn join_running(dirs: &[PathBuf], path: &str, init: Pid) -> io::Result<()> {
    if dirs.is_empty() {
        return Ok(()); // The host has no cgroups to use.
    }
    let mut dirs = [dirs, &tracking_dirs(path)].concat();
    dirs.retain(|it| it.exists());
    let Some(first) = dirs.first() else {
        return Err(io::Error::other("the container's cgroup is gone"));
    };
    match join_cgroups(&dirs) {
        // In cgroup v2, a container that manages cgroups of its own, as systemd does, has processes only in those.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy && dirs.len() == 1 => {
            let text = fs::read_to_string(format!("/proc/{init}/cgroup"))?;
            let current = text.lines().find_map(|it| it.strip_prefix("0::")).map(Path::new);
            let below = current.and_then(|it| it.strip_prefix(path).ok()).ok_or(error)?;
            join_cgroups(&[first.join(below)])
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_limit_has_a_file_or_is_an_error() {
        let resources = serde_json::json!({
            "cpu": { "quota": 5000, "cpus": "1" }, "memory": { "limit": 4096 }, "pids": { "limit": 7 },
            "hugepageLimits": [{ "pageSize": "2MB", "limit": 0 }], "unified": { "memory.oom.group": "1" },
        });
        let resources = serde_json::from_value(resources).unwrap();
        let files = limit_files(&Hierarchy::V2("".into()), "/c", &resources).unwrap();
        let lines = files.iter().map(|(file, text)| format!("{} {text}", file.display()));
        let expected = [
            "c/cpu.max 5000 100000",
            "c/memory.max 4096",
            "c/pids.max 7",
            "c/memory.oom.group 1",
            "c/cpuset.cpus 1",
            "c/hugetlb.2MB.max 0",
            "c/hugetlb.2MB.rsvd.max 0",
        ];
        assert_eq!(Vec::from_iter(lines), expected);
        assert!(limit_files(&Hierarchy::V1(Vec::new()), "/c", &resources).is_err());
    }
}
