//! Finds the processes of k3s' containers, and their shims.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Every shim names its containerd's socket. k3s has this one, whatever its data directory is.
const CONTAINERD_SOCKET: &str = "/run/k3s/containerd/containerd.sock";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProcessRole {
    Shim,
    /// It is in the cgroup of one of k3s' containers, whose shim may have died.
    Container,
    Other,
}

#[derive(Debug, Clone, Copy)]
struct Process {
    pid: i32,
    parent: i32,
    role: ProcessRole,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct K3sProcesses {
    pub shims: BTreeSet<i32>,
    pub in_containers: BTreeSet<i32>,
}

impl K3sProcesses {
    pub fn find(k3s_dir: &Path, container_ids: &[String]) -> std::io::Result<Self> {
        let programs = k3s_dir.canonicalize().unwrap_or_else(|_| k3s_dir.to_owned()).join("data");
        let entries = fs::read_dir("/proc")?.flatten();
        let read = |it: fs::DirEntry| read_process(&it.path(), &programs, container_ids);
        Ok(Self::select(&entries.filter_map(read).collect::<Vec<_>>()))
    }

    fn select(processes: &[Process]) -> Self {
        let with_role = |role| processes.iter().filter(move |it| it.role == role).map(|it| it.pid);
        let shims: BTreeSet<i32> = with_role(ProcessRole::Shim).collect();
        let mut all: BTreeSet<i32> = with_role(ProcessRole::Container).collect();
        all.extend(&shims);
        loop {
            let is_new = |it: &&Process| all.contains(&it.parent) && !all.contains(&it.pid);
            let children: Vec<i32> = processes.iter().filter(is_new).map(|it| it.pid).collect();
            if children.is_empty() {
                return Self { in_containers: &all - &shims, shims };
            }
            all.extend(children);
        }
    }
}

/// Returns `None` if the process has ended.
fn read_process(dir: &Path, programs: &Path, container_ids: &[String]) -> Option<Process> {
    let pid = dir.file_name()?.to_str()?.parse().ok()?;
    let read = |file: &str| {
        String::from_utf8_lossy(&fs::read(dir.join(file)).unwrap_or_default()).into_owned()
    };
    let status = read("status");
    let field = |name: &str| status.lines().find_map(|it| it.strip_prefix(name)).map(str::trim);
    // A zombie's other threads may still be writing.
    if field("State:")?.starts_with('Z') && field("Threads:")? == "1" {
        return None;
    }
    let is_shim = field("Name:")?.starts_with("containerd-shim")
        && is_on_this_host(dir)
        && (read("cmdline").split('\0').any(|it| it == CONTAINERD_SOCKET)
            || fs::read_link(dir.join("exe")).is_ok_and(|it| it.starts_with(programs)));
    let cgroups = read("cgroup");
    let role = if is_shim {
        ProcessRole::Shim
    } else if container_ids.iter().any(|it| cgroups.contains(it)) {
        ProcessRole::Container
    } else {
        ProcessRole::Other
    };
    Some(Process { pid, parent: field("PPid:")?.parse().ok()?, role })
}

/// A k3s in a container of Docker, such as k3d's, has shims with the same paths.
fn is_on_this_host(dir: &Path) -> bool {
    let namespace = |dir: &Path, file: &str| fs::read_link(dir.join(file)).ok();
    let own = Path::new("/proc/self");
    ["ns/pid", "ns/net"].iter().all(|it| namespace(dir, it) == namespace(own, it))
}

#[cfg(test)]
mod tests {
    use super::ProcessRole::{Container, Other, Shim};
    use super::*;

    #[test]
    fn selects_descendants_and_orphans_but_no_others() {
        let processes = [
            (1, 0, Other),
            (5, 12, Other), // PIDs wrap around.
            (10, 1, Shim),
            (12, 10, Other),
            (20, 1, Container),
            (21, 20, Other),
            (30, 1, Other),
            (31, 30, Other),
        ];
        let processes = processes.map(|(pid, parent, role)| Process { pid, parent, role });
        let expected = K3sProcesses { shims: [10].into(), in_containers: [5, 12, 20, 21].into() };
        assert_eq!(K3sProcesses::select(&processes), expected);
    }
}
