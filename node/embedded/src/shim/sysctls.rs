//! Writes a pod's sysctls.
//!
//! containerd sets up a pod's network first, so a pod can tune `eth0`, and its values replace those of the network
//! plugin. The shim creates the namespaces before that. It writes what it can at once, so that a bad value fails the
//! sandbox, and writes the network's sysctls again before the first container starts.

use std::fs;
use std::io;
use std::path::Path;

use super::error_context::with_context;
use crate::protocol::ShimConfig;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SysctlStage {
    BeforeNetwork,
    AfterNetwork,
}

impl SysctlStage {
    fn includes(self, name: &str) -> bool {
        let parts: Vec<&str> = name.splitn(4, '.').collect();
        match self {
            Self::BeforeNetwork => !matches!(parts[..], ["net", _, "conf" | "neigh", _]),
            Self::AfterNetwork => parts[0] == "net",
        }
    }
}

/// The caller must be in the pod's namespaces.
pub fn write(config: &ShimConfig, stage: SysctlStage) -> io::Result<()> {
    for (name, value) in config.sysctls.iter().filter(|(name, _)| stage.includes(name)) {
        fs::write(Path::new("/proc/sys").join(relative_path(name)), value)
            .map_err(with_context(format_args!("setting sysctl {name}")))?;
    }
    Ok(())
}

/// A slash in a name stands for a dot in the path, as in the VLAN link `eth0/100`.
fn relative_path(name: &str) -> String {
    let parts = name.split('.').map(|it| it.replace('/', "."));
    // Admission checks the name's prefix, so no later part may lead out of that directory.
    parts.map(|it| if it == ".." { "_".to_owned() } else { it }).collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sysctls_of_links_wait_for_the_network() {
        for (name, before, after) in [
            ("kernel.shm_rmid_forced", true, false),
            ("net.ipv4.ip_forward", true, true),
            ("net.ipv4.conf.eth0.rp_filter", false, true),
            ("net.ipv6.conf.all.disable_ipv6", false, true),
            ("net.ipv4.neigh.eth0.gc_stale_time", false, true),
        ] {
            assert_eq!(SysctlStage::BeforeNetwork.includes(name), before, "{name}");
            assert_eq!(SysctlStage::AfterNetwork.includes(name), after, "{name}");
        }
    }

    #[test]
    fn a_name_stays_below_its_prefix() {
        assert_eq!(
            relative_path("net.ipv4.conf.eth0/1.forwarding"),
            "net/ipv4/conf/eth0.1/forwarding"
        );
        assert_eq!(relative_path("net.//.kernel.core_pattern"), "net/_/kernel/core_pattern");
    }
}
