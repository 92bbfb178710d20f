//! What a user asks of a local cluster. It is fixed when the cluster is created.

use std::fmt;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};

pub use kactor_lan::HOSTS_MAX as NODES_MAX;

const NAME_BYTES_MAX: usize = 40;
/// A node's own directories. With a folder of the user's in their place, kactor would write to it or not start.
const NODE_DIRS: [&str; 12] = [
    "/bin",
    "/dev",
    "/kactor",
    "/lib",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/usr",
    "/var/lib/kactor",
    "/var/lib/kubelet",
    "/var/log",
];

/// It is safe in a path, and in the name of a Node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterName(String);

impl FromStr for ClusterName {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let is_allowed = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'-';
        ensure!(
            (1..=NAME_BYTES_MAX).contains(&text.len())
                && text.bytes().all(is_allowed)
                && text.trim_matches('-') == text,
            "a cluster's name has at most {NAME_BYTES_MAX} lowercase letters, digits and inner hyphens"
        );
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The content of `cluster.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterSpec {
    /// Random, because clusters in separate mount namespaces may have the same path and yet share the cgroup tree.
    pub id: u32,
    pub nodes: u8,
    pub ports: ClusterPorts,
    pub published: Vec<PublishedPort>,
    pub mounts: Vec<HostMount>,
    /// The registries whose images are cached, besides the well-known ones.
    pub cached_registries: Vec<String>,
    /// Further flags of each node's `kactor up`.
    pub up_flags: Vec<String>,
}

/// Ports of 127.0.0.1. In a request for a new cluster, 0 stands for any free one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterPorts {
    pub api: u16,
    pub http: u16,
    pub https: u16,
    pub registry: u16,
}

impl ClusterSpec {
    /// A cluster with free ports and nothing else.
    pub fn new(nodes: u8) -> Self {
        Self {
            id: 0,
            nodes,
            ports: ClusterPorts::default(),
            published: Vec::new(),
            mounts: Vec::new(),
            cached_registries: Vec::new(),
            up_flags: Vec::new(),
        }
    }

    /// The ports that lead to a node.
    pub(crate) fn forwarded_ports(&self) -> Vec<PublishedPort> {
        let ClusterPorts { api, http, https, .. } = self.ports;
        let own = [(api, 6443), (http, 80), (https, 443)];
        let own = own.into_iter().map(|(host, node)| PublishedPort { host, node });
        own.chain(self.published.iter().copied()).collect()
    }

    pub(crate) fn host_ports(&self) -> Vec<u16> {
        self.forwarded_ports().iter().map(|it| it.host).chain([self.ports.registry]).collect()
    }

    /// Replaces each port 0 by the first free one of its usual range.
    pub(crate) fn choose_ports(&mut self, is_free: impl Fn(u16) -> bool) -> anyhow::Result<()> {
        let mut taken = self.host_ports();
        taken.retain(|it| *it != 0);
        if let Some(port) = taken.iter().find(|it| taken.iter().filter(|x| x == it).count() > 1) {
            bail!("port {port} is given twice");
        }
        let ClusterPorts { api, http, https, registry } = &mut self.ports;
        for (port, first) in [(api, 16443), (http, 18080), (https, 18443), (registry, 15000)] {
            if *port == 0 {
                let free = (first..first + 300).find(|it| !taken.contains(it) && is_free(*it));
                *port = free.with_context(|| format!("no port from {first} on is free"))?;
                taken.push(*port);
            }
        }
        Ok(())
    }
}

/// `HOST_PORT:NODE_PORT`, for TCP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPort {
    pub host: u16,
    pub node: u16,
}

impl FromStr for PublishedPort {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (host, node) = text.split_once(':').unwrap_or((text, text));
        match (host.parse(), node.parse()) {
            (Ok(host @ 1..), Ok(node @ 1..)) => Ok(Self { host, node }),
            _ => {
                bail!("expected two TCP ports, such as 8080:30080; the address is always 127.0.0.1")
            }
        }
    }
}

/// `HOST_PATH[:NODE_PATH[:ro]]`. Parsing resolves the host's path, which must exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostMount {
    pub source: PathBuf,
    pub target: PathBuf,
    pub read_only: bool,
}

impl FromStr for HostMount {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (source, target, read_only) = match text.split(':').collect::<Vec<_>>()[..] {
            [source] => (source, None, false),
            [source, target] | [source, target, "rw"] => (source, Some(target), false),
            [source, target, "ro"] => (source, Some(target), true),
            _ => bail!("expected HOST_PATH:NODE_PATH or HOST_PATH:NODE_PATH:ro"),
        };
        let source =
            std::fs::canonicalize(source).map_err(|it| anyhow::anyhow!("{source}: {it}"))?;
        let target = target.map_or_else(|| source.clone(), PathBuf::from);
        ensure!(
            target.is_absolute() && target.components().all(|it| it != Component::ParentDir),
            "the path in the nodes must be absolute, without `..`"
        );
        let overlaps = |it: &&str| target.starts_with(it) || Path::new(it).starts_with(&target);
        if let Some(dir) =
            NODE_DIRS.into_iter().find(overlaps).or((target == Path::new("/etc")).then_some("/etc"))
        {
            bail!("the nodes need {dir} for themselves; choose another path in the nodes");
        }
        Ok(Self { source, target, read_only })
    }
}

/// Accepts `HOST[:PORT]` as it starts the name of an image.
pub fn parse_registry(text: &str) -> anyhow::Result<String> {
    let image = format!("{text}/a/b").parse::<kactor_images::ImageReference>().ok();
    let image = image.filter(|it| it.registry == text);
    Ok(image.context("expected a registry, such as registry.example or localhost:5000")?.registry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_safe_in_paths() {
        for name in ["dev", "a-1", "7"] {
            assert!(name.parse::<ClusterName>().is_ok(), "{name}");
        }
        for name in ["", "..", "a/b", ".cache", "-a", "a-", "Dev", &"a".repeat(41)] {
            assert!(name.parse::<ClusterName>().is_err(), "{name}");
        }
    }

    #[test]
    fn parses_ports_and_registries() {
        assert_eq!(
            "81:30080".parse::<PublishedPort>().unwrap(),
            PublishedPort { host: 81, node: 30080 }
        );
        assert_eq!("81".parse::<PublishedPort>().unwrap(), PublishedPort { host: 81, node: 81 });
        for text in ["0:1", "0.0.0.0:80:80", "53:53/udp", "70000:1", ""] {
            assert!(text.parse::<PublishedPort>().is_err(), "{text}");
        }
        assert!(parse_registry("localhost:5000").is_ok());
        assert!(
            ["hub", "https://a.io", "a.io/b", "a.io\n"]
                .iter()
                .all(|it| parse_registry(it).is_err())
        );
    }

    #[test]
    fn mounts_stay_out_of_the_nodes_own_directories() {
        let mount = |target: &str| format!("/:{target}").parse::<HostMount>();
        for target in ["/src", "/root", "/etc/kactor", "/var/lib/data", "/library", "/src:ro"] {
            assert_eq!(mount(target).unwrap().read_only, target.ends_with(":ro"));
        }
        for target in
            ["/", "/var", "/etc/", "/run/a", "/var//lib/kactor/a", "/a/../run", "a", "/a:z"]
        {
            assert!(mount(target).is_err(), "{target}");
        }
        assert!("/no/such/folder:/src".parse::<HostMount>().is_err());
    }

    #[test]
    fn chooses_ports_around_taken_ones() {
        let mut spec = ClusterSpec::new(1);
        spec.ports.https = 18080;
        spec.choose_ports(|it| it != 16443).unwrap();
        assert_eq!(spec.host_ports(), [16444, 18081, 18080, 15000]);
        spec.published.push(PublishedPort { host: 15000, node: 1 });
        assert!(spec.choose_ports(|_| true).is_err());
    }

    #[test]
    fn reads_the_first_format() {
        let spec: ClusterSpec =
            serde_json::from_str(include_str!("formats/cluster.1.json")).unwrap();
        assert_eq!(spec.host_ports(), [16443, 18080, 18443, 8080, 15000]);
        assert_eq!((spec.nodes, spec.mounts[0].read_only), (3, true));
    }
}
