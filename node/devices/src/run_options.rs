//! The settings that device plugins add to a container.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kactor_drivers::{DeviceNode, Mount, MountSource, Propagation};
use serde::{Deserialize, Serialize};

use crate::messages::ContainerAllocateResponse;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerRunOptions {
    pub env: BTreeMap<String, String>,
    pub mounts: Vec<Mount>,
    pub devices: Vec<DeviceNode>,
    pub annotations: BTreeMap<String, String>,
    /// `VENDOR/CLASS=NAME`
    pub cdi_devices: Vec<String>,
}

impl ContainerRunOptions {
    /// Merges in the options of other devices. On a conflict, the existing entry wins.
    pub fn merge(&mut self, other: Self) {
        for (name, value) in other.env {
            self.env.entry(name).or_insert(value);
        }
        for (name, value) in other.annotations {
            self.annotations.entry(name).or_insert(value);
        }
        for it in other.mounts {
            if !self.mounts.iter().any(|existing| existing.target == it.target) {
                self.mounts.push(it);
            }
        }
        for it in other.devices {
            if !self.devices.iter().any(|existing| existing.target == it.target) {
                self.devices.push(it);
            }
        }
        for it in other.cdi_devices {
            if !self.cdi_devices.contains(&it) {
                self.cdi_devices.push(it);
            }
        }
    }
}

impl From<ContainerAllocateResponse> for ContainerRunOptions {
    fn from(response: ContainerAllocateResponse) -> Self {
        let mounts = response.mounts.into_iter().map(|it| Mount {
            source: MountSource::Host(PathBuf::from(it.host_path)),
            target: it.container_path,
            read_only: it.read_only,
            propagation: Propagation::Private,
            no_exec: false,
            recursive_read_only: false,
        });
        let devices = response.devices.into_iter().map(|it| DeviceNode {
            source: PathBuf::from(it.host_path),
            target: it.container_path,
            access: it.permissions,
        });
        Self {
            env: response.envs,
            mounts: mounts.collect(),
            devices: devices.collect(),
            annotations: response.annotations,
            cdi_devices: response.cdi_devices.into_iter().map(|it| it.name).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_keeps_first_entry_on_conflict() {
        let options_for = |value: &str| ContainerRunOptions {
            env: [("GPU".to_owned(), value.to_owned())].into(),
            devices: vec![DeviceNode {
                source: PathBuf::from(value),
                target: "/dev/gpu".to_owned(),
                access: "rw".to_owned(),
            }],
            cdi_devices: vec![value.to_owned()],
            ..ContainerRunOptions::default()
        };
        let mut merged = options_for("a");
        merged.merge(options_for("b"));
        let expected = ContainerRunOptions {
            cdi_devices: vec!["a".to_owned(), "b".to_owned()],
            ..options_for("a")
        };
        assert_eq!(merged, expected);
    }
}
