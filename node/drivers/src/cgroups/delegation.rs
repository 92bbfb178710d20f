//! The cgroups of a host that is itself a container, and so owns only a part of the machine's tree.

use std::fs;
use std::io;
use std::path::Path;

use super::{Hierarchy, LIMIT_CONTROLLERS, error_with_path};

/// The cgroup that takes the processes of a container's root cgroup. Docker-in-Docker uses this name too.
const LEAF: &str = "init";
/// A process may fork while its cgroup is being emptied.
const ATTEMPTS_MAX: usize = 20;

impl Hierarchy {
    /// Whether there is no cgroup to use. Pods then run without limits and without usage statistics.
    pub fn is_empty(&self) -> bool {
        matches!(self, Hierarchy::V1(mounts) if mounts.is_empty())
    }
}

/// Returns the trees that this process may change, or none unless they can enforce all limits.
pub(super) fn usable_part(mounted: Option<Hierarchy>) -> Hierarchy {
    let is_writable =
        |dir: &Path| fs::File::options().write(true).open(dir.join("cgroup.procs")).is_ok();
    let usable = match mounted {
        Some(Hierarchy::V1(mut mounts)) => {
            mounts.retain(|(_, dir)| is_writable(dir));
            let has = |name: &&str| mounts.iter().flat_map(|it| &it.0).any(|it| it == name);
            LIMIT_CONTROLLERS.iter().all(has).then_some(Hierarchy::V1(mounts))
        }
        Some(Hierarchy::V2(root)) => {
            let names = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
            let has = |name: &&str| names.split_whitespace().any(|it| it == *name);
            (LIMIT_CONTROLLERS.iter().all(has) && is_writable(&root)).then_some(Hierarchy::V2(root))
        }
        None => None,
    };
    usable.unwrap_or(Hierarchy::V1(Vec::new()))
}

/// Enables controllers below the root of a cgroup v2 mount. Only the machine's own root cgroup can do that while it has
/// processes, so those of a container's root are moved into a child.
pub(super) fn enable_in_root(root: &Path, controllers: &str) -> io::Result<()> {
    let file = root.join("cgroup.subtree_control");
    let mut result = fs::write(&file, controllers);
    for _ in 0..ATTEMPTS_MAX {
        if !result.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::ResourceBusy) {
            break;
        }
        let leaf = root.join(LEAF);
        fs::create_dir_all(&leaf).map_err(|it| error_with_path(&leaf, it))?;
        // A process outside this PID namespace is listed as 0, which would move the writer.
        for pid in fs::read_to_string(root.join("cgroup.procs"))?.lines().filter(|it| *it != "0") {
            let _ = fs::write(leaf.join("cgroup.procs"), pid); // It may have exited.
        }
        result = fs::write(&file, controllers);
    }
    result.map_err(|it| error_with_path(&file, it))
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;
    use crate::cgroups::{mount_points, remove_tree};

    #[test]
    fn cgroups_are_used_only_if_they_enforce_all_limits() {
        let temp = tempfile::tempdir().unwrap();
        let tree = |name: &str, controllers: &str| {
            let dir = temp.path().join(name);
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("cgroup.procs"), "").unwrap();
            fs::write(dir.join("cgroup.controllers"), controllers).unwrap();
            dir
        };
        let full = Hierarchy::V2(tree("full", "cpu io memory pids\n"));
        assert_eq!(usable_part(Some(full.clone())), full);
        assert!(usable_part(Some(Hierarchy::V2(tree("partial", "memory pids\n")))).is_empty());
        assert!(usable_part(None).is_empty());

        let own = LIMIT_CONTROLLERS.map(|it| (vec![it.to_owned()], tree(it, ""))).to_vec();
        let foreign = vec![(vec!["devices".to_owned()], temp.path().join("missing"))];
        let mixed = Hierarchy::V1([own.clone(), foreign].concat());
        assert_eq!(usable_part(Some(mixed)), Hierarchy::V1(own.clone()));
        assert!(usable_part(Some(Hierarchy::V1(own[1..].to_vec()))).is_empty());
    }

    /// The root cgroup of `docker run --privileged` is an ordinary cgroup with processes, like this one.
    #[test]
    fn moves_the_processes_of_a_containers_root_cgroup() {
        let find_controller = |root: std::path::PathBuf| {
            let names = fs::read_to_string(root.join("cgroup.controllers")).ok()?;
            let name = names.split_whitespace().find(|it| ["memory", "hugetlb"].contains(it))?;
            let controller = format!("+{name}");
            let enabled = fs::read_to_string(root.join("cgroup.subtree_control")).ok()?;
            let undo = (!enabled.contains(name)).then(|| format!("-{name}"));
            fs::write(root.join("cgroup.subtree_control"), &controller).ok()?;
            Some((root, controller, undo))
        };
        let Some((parent, controller, undo)) =
            mount_points().unwrap().into_iter().find_map(find_controller)
        else {
            return kactor_skip::skip("needs root and cgroup v2 with memory or hugetlb");
        };
        let root = parent.join(format!("kactor-test-{}", std::process::id()));
        fs::create_dir(&root).unwrap();
        let mut process = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        fs::write(root.join("cgroup.procs"), process.id().to_string()).unwrap();
        let plain = fs::write(root.join("cgroup.subtree_control"), &controller);
        let result = enable_in_root(&root, &controller);
        let moved = fs::read_to_string(root.join(LEAF).join("cgroup.procs"));
        process.wait().unwrap(); // This closes its input.
        remove_tree(&root).unwrap();
        // This fails if another cgroup has begun to use the controller, which must then keep it.
        _ = undo.map(|it| fs::write(parent.join("cgroup.subtree_control"), it));
        assert_eq!(plain.unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        result.unwrap();
        assert_eq!(moved.unwrap().trim(), process.id().to_string());
    }
}
