//! What a host keeps of its cluster beside the store: who it is there, and where the others were last.
//!
//! A start needs it before any store or link is there: which name and key are ours, whom to dial. It is written when the
//! host joins and whenever the others change. Losing it costs a control host its way to the others, never data.

use std::fs::OpenOptions;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::Context;
use kactor_cluster::host::{HostRole, KnownHost};
use serde::{Deserialize, Serialize};

use crate::args::Runtime;
use crate::data_dir::DataDir;
use crate::stored_file;

/// The content of `hosts.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Kept {
    /// The name that this host is known by; it belongs to the key in `host/host.key`.
    pub node: String,
    pub role: HostRole,
    /// Others let this host in: it never begins a cluster of its own.
    pub joined: bool,
    /// It was one of several before a restore or a recovery made it the first of all: its flags hold on.
    #[serde(default)]
    pub was_one_of_several: bool,
    /// The cluster's CA, PEM.
    pub ca: String,
    /// What this host was started with: the next start needs no flags.
    pub listen: SocketAddr,
    pub runtime: Runtime,
    /// Where a worker's kubelet is: there its own commands find it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubelet: Option<SocketAddr>,
    pub pod_cidr: String,
    pub service_cidr: String,
    /// The revision of the store that `hosts` are of; 0 as they were told at the door.
    pub revision: u64,
    /// All hosts of the cluster as they were known last, this one included.
    pub hosts: Vec<KnownHost>,
    /// Where one of the others is by the operator's word (`up --peer`), if they are no longer where they were.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<SocketAddr>,
}

impl Kept {
    /// Whether what it was started with holds for later starts: others know it by that.
    pub fn remembers(&self) -> bool {
        self.joined || self.was_one_of_several || self.hosts.len() > 1
    }

    pub fn is_dual_stack(&self) -> bool {
        crate::networks::split(&self.service_cidr).1.is_some()
    }

    /// Whether there are hosts that this one may look for.
    pub fn has_others(&self) -> bool {
        self.hosts.iter().any(|it| it.host.as_str() != self.node)
    }

    /// `None`: this directory is of no cluster yet, or of one of its own from before there were others.
    pub fn read(dir: &DataDir) -> anyhow::Result<Option<Self>> {
        stored_file::read(&dir.hosts(), "put it back from a backup, or join again")
    }

    /// Whole or not at all.
    pub fn write(&self, dir: &DataDir) -> anyhow::Result<()> {
        stored_file::write(&dir.hosts(), self)
    }
}

/// Writes a file beside its place, readable by its owner alone, syncs it, and swaps it in.
pub fn write_private(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    let new = path.with_extension("new");
    let written = (|| {
        let mut file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        file.write_all(content)?;
        file.sync_all()?;
        std::fs::rename(&new, path)?;
        std::fs::File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()
    })();
    written.with_context(|| format!("writing {}", path.display()))
}

#[cfg(test)]
impl Kept {
    /// Of a control host that joined others and runs no pods, for tests.
    pub fn of_member(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            role: HostRole::Control,
            joined: true,
            was_one_of_several: false,
            ca: "CA".to_owned(),
            listen: SocketAddr::from(([127, 0, 0, 1], 7443)),
            runtime: Runtime::None,
            kubelet: None,
            pod_cidr: "10.244.0.0/16".to_owned(),
            service_cidr: "10.96.0.0/16".to_owned(),
            revision: 70,
            hosts: Vec::new(),
            peers: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_is_read_back_and_is_its_owners_alone() {
        use std::os::unix::fs::PermissionsExt;
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        assert_eq!(Kept::read(&dir).unwrap(), None);
        let kept = Kept::of_member("n2");
        kept.write(&dir).unwrap();
        assert_eq!(Kept::read(&dir).unwrap(), Some(kept));
        let mode = std::fs::metadata(dir.hosts()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::write(dir.hosts(), "half").unwrap();
        let error = crate::print::chain(&Kept::read(&dir).unwrap_err());
        assert!(error.contains("hosts.json") && error.contains("join again"), "{error}");
    }

    #[test]
    fn what_the_first_kactor_kept_is_read_for_ever() {
        let released = include_str!("formats/hosts.1.json");
        let known = |nth: u16, hash: &str| KnownHost {
            host: kactor_protocol::HostId::new(format!("c{nth}")).unwrap(),
            address: ([127, 0, 0, 1], 9043 + 100 * nth).into(),
            key_hash: hash.parse().unwrap(),
            role: HostRole::Control,
        };
        let tree: serde_json::Value = serde_json::from_str(released).unwrap();
        let kept = Kept {
            node: "c2".to_owned(),
            role: HostRole::Control,
            joined: true,
            was_one_of_several: false,
            ca: tree["ca"].as_str().unwrap().to_owned(),
            listen: "127.0.0.1:9243".parse().unwrap(),
            runtime: Runtime::None,
            kubelet: None,
            pod_cidr: "10.61.0.0/16".to_owned(),
            service_cidr: "10.62.0.0/16".to_owned(),
            revision: 167,
            hosts: vec![
                known(1, "f1fdecbd1564e1982cb5565545130c711197f333e85770a424dc453fb70e0b50"),
                known(2, "c1a5947787a57b52846508a6ea4ff4639d35060dd70f72486255473692075f58"),
                known(3, "c2c8a887f6b6fd0597110c2eabfaa35d05cf0d364f91e8936fdb028e95345eab"),
            ],
            peers: Vec::new(),
        };
        stored_file::tests::check_first_format(released, &kept);
    }
}
