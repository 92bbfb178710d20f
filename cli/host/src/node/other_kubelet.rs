//! Tells whether another Kubernetes' kubelet uses this host's directories.

use std::fs;

/// The processes that contain a kubelet. k3s renames itself when it starts one.
const PROGRAMS: [&str; 4] = ["k3s-agent", "k3s-server", "kubelet", "kubelite"];

/// Returns its PID. One in a container, such as kind's, has directories of its own.
pub(super) fn find() -> Option<u32> {
    let own_namespace = fs::read_link("/proc/self/ns/mnt").ok()?;
    fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let name = fs::read_to_string(entry.path().join("comm")).ok()?;
        let is_kubelet = PROGRAMS.contains(&name.trim_end());
        (is_kubelet && fs::read_link(entry.path().join("ns/mnt")).ok()? == own_namespace)
            .then_some(pid)
    })
}
