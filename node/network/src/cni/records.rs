//! Persists CNI attachments, so that DEL gets the configuration and result of the matching ADD even if the
//! configuration has changed.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use kactor_json::{Map, Value};
use kactor_plugins::versioned;
use kactor_runtime::damage::is_disk_damage;
use kactor_runtime::env::Disk;
use serde::{Deserialize, Serialize};

use super::config::CniConfig;
use crate::atomic_file;
use crate::ipam::HostPortMapping;

const EXTENSION: &str = ".json";
/// Larger than the combined size of a configuration, a result and the capability arguments.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// One pod's attachment to a CNI network.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CniAttachment {
    pub namespace: String,
    pub name: String,
    pub netns: PathBuf,
    pub network: CniConfig,
    /// Capability arguments offered to the plugins, by capability. The JSON key `wishes` is fixed by the stored format.
    #[serde(rename = "wishes")]
    pub capability_args: Map,
    /// Host ports that kactor's own rules forward to the pod because no plugin supports `portMappings`.
    #[serde(default)]
    pub ports: Vec<HostPortMapping>,
    /// The last plugin's result. `None` means that ADD has not completed.
    #[serde(default)]
    pub result: Option<Value>,
}

/// Whether an error from reading a record means that its contents are lost. A newer version does not, and neither does
/// a lack of memory or file descriptors.
pub(super) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData || is_disk_damage(error)
}

/// A directory with one attachment file per pod, named after its UID.
pub struct AttachmentStore {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl AttachmentStore {
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Self { disk, dir }
    }

    fn path(&self, uid: &str) -> PathBuf {
        self.dir.join(format!("{uid}{EXTENSION}"))
    }

    /// Returns the UIDs of all pods that have a record.
    pub fn uids(&self) -> Vec<String> {
        let names = self.disk.list(&self.dir).unwrap_or_default(); // The directory does not exist until the first pod is attached.
        names.iter().filter_map(|it| it.strip_suffix(EXTENSION)).map(str::to_owned).collect()
    }

    pub fn read(&self, uid: &str) -> io::Result<Option<CniAttachment>> {
        let path = self.path(uid);
        if !self.disk.exists(&path) {
            return Ok(None);
        }
        let text = atomic_file::read(&*self.disk, &path, FILE_BYTES_MAX)?;
        versioned::parse(&path, &text).map(Some)
    }

    /// Writes the record durably. May block.
    pub async fn write(&self, uid: &str, record: &CniAttachment) -> io::Result<()> {
        let text = versioned::serialize(record)?;
        atomic_file::write(&*self.disk, &self.path(uid), &text).await
    }

    pub fn remove(&self, uid: &str) -> io::Result<()> {
        match self.disk.remove_file(&self.path(uid)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use kactor_json::json;
    use kactor_runtime::env::HostRuntime;

    use super::*;
    use crate::ipam::Protocol;

    const GOLDEN: &str = r#"{"version":1,"namespace":"default","name":"web","netns":"/run/netns/a","network":{"name":"net","version":"1.0.0","disable_check":false,"plugins":[{"type":"bridge"}]},"wishes":{"mac":"0a:00"},"ports":[{"host_address":null,"host_port":8080,"pod_port":80,"protocol":"TCP"}],"result":{"ips":[{"address":"10.1.2.3/24"}]}}"#;

    #[test]
    fn round_trips_version_1_and_rejects_newer_versions() {
        let list =
            json!({ "cniVersion": "1.0.0", "name": "net", "plugins": [{ "type": "bridge" }] });
        let record = CniAttachment {
            namespace: "default".to_owned(),
            name: "web".to_owned(),
            netns: PathBuf::from("/run/netns/a"),
            network: CniConfig::parse(list.to_string().as_bytes()).unwrap(),
            capability_args: Map::from_iter([("mac".to_owned(), json!("0a:00"))]),
            ports: vec![HostPortMapping {
                host_address: None,
                host_port: 8080,
                pod_port: 80,
                protocol: Protocol::Tcp,
            }],
            result: Some(json!({ "ips": [{ "address": "10.1.2.3/24" }] })),
        };
        assert_eq!(String::from_utf8(versioned::serialize(&record).unwrap()).unwrap(), GOLDEN);
        let (runtime, dir) = (HostRuntime::start(), tempfile::tempdir().unwrap());
        let records = AttachmentStore::new(runtime.env().disk.clone(), dir.path().to_owned());
        let file = dir.path().join("u.json");
        fs::write(&file, GOLDEN).unwrap();
        assert_eq!(records.read("u").unwrap(), Some(record));
        let newer_version = GOLDEN.replacen("\"version\":1", "\"version\":2", 1);
        fs::write(&file, &newer_version).unwrap();
        let error = records.read("u").unwrap_err().to_string();
        assert!(error.contains("u.json has version 2"), "{error}");
        assert_eq!(fs::read_to_string(&file).unwrap(), newer_version);
        runtime.stop();
    }
}
