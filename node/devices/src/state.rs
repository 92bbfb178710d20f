//! The checkpointed device allocations. This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::run_options::ContainerRunOptions;

/// The devices that one container requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerDeviceRequest {
    pub container: String,
    /// Whether the container terminates before later ones start, so that they may reuse its devices.
    pub is_reusable: bool,
    /// The device count per resource.
    pub resources: BTreeMap<String, usize>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DeviceState {
    /// Every resource that a plugin has registered, now or earlier.
    pub resources: BTreeSet<String>,
    /// The JSON key `given` is fixed by the released checkpoint format.
    #[serde(rename = "given")]
    allocations: Vec<DeviceAllocation>,
}

/// The devices of one resource that are allocated to one container.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct DeviceAllocation {
    /// The pod's UID.
    pub pod: String,
    pub container: String,
    pub resource: String,
    pub ids: BTreeSet<String>,
    /// `None` until the plugin has responded to `Allocate`. The JSON key `equipment` is fixed by the released
    /// checkpoint format.
    #[serde(rename = "equipment")]
    pub run_options: Option<ContainerRunOptions>,
}

impl DeviceState {
    pub fn find(&self, pod: &str, container: &str, resource: &str) -> Option<&DeviceAllocation> {
        self.container_allocations(pod, container).find(|it| it.resource == resource)
    }

    pub fn container_allocations(
        &self,
        pod: &str,
        container: &str,
    ) -> impl Iterator<Item = &DeviceAllocation> {
        self.allocations.iter().filter(move |it| it.pod == pod && it.container == container)
    }

    /// Returns the allocated device IDs, except those of terminated pods.
    pub fn in_use(&self, resource: &str, terminated: &BTreeSet<String>) -> BTreeSet<String> {
        let active = self
            .allocations
            .iter()
            .filter(|it| it.resource == resource && !terminated.contains(&it.pod));
        active.flat_map(|it| it.ids.iter().cloned()).collect()
    }

    pub fn pods(&self) -> BTreeSet<String> {
        self.allocations.iter().map(|it| it.pod.clone()).collect()
    }

    /// Replaces the container's earlier allocation of this resource.
    pub fn insert(&mut self, allocation: DeviceAllocation) {
        self.allocations.retain(|it| {
            (&it.pod, &it.container, &it.resource)
                != (&allocation.pod, &allocation.container, &allocation.resource)
        });
        self.allocations.push(allocation);
    }

    pub fn remove_pod(&mut self, pod: &str) {
        self.allocations.retain(|it| it.pod != pod);
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use kactor_drivers::{DeviceNode, Mount, MountSource, Propagation};
    use kactor_plugins::versioned;

    use super::*;

    #[test]
    fn checkpoint_v1_round_trips() {
        const GOLDEN: &str = r#"{"version":1,"resources":["x.io/gpu"],"given":[{"pod":"p","container":"c","resource":"x.io/gpu","ids":["1"],"equipment":{"env":{"A":"b"},"mounts":[{"source":{"Host":"/lib/gpu"},"target":"/gpu","read_only":true,"propagation":"Private"}],"devices":[{"source":"/dev/gpu1","target":"/dev/gpu","access":"rw"}],"annotations":{},"cdi_devices":["x.io/gpu=1"]}}]}"#;
        let text = |it: &str| it.to_owned();
        let run_options = ContainerRunOptions {
            env: [(text("A"), text("b"))].into(),
            mounts: vec![Mount {
                source: MountSource::Host(PathBuf::from("/lib/gpu")),
                target: text("/gpu"),
                read_only: true,
                propagation: Propagation::Private,
                no_exec: false,
                recursive_read_only: false,
            }],
            devices: vec![DeviceNode {
                source: PathBuf::from("/dev/gpu1"),
                target: text("/dev/gpu"),
                access: text("rw"),
            }],
            annotations: BTreeMap::new(),
            cdi_devices: vec![text("x.io/gpu=1")],
        };
        let mut state =
            DeviceState { resources: [text("x.io/gpu")].into(), ..DeviceState::default() };
        state.insert(DeviceAllocation {
            pod: text("p"),
            container: text("c"),
            resource: text("x.io/gpu"),
            ids: [text("1")].into(),
            run_options: Some(run_options),
        });
        assert_eq!(String::from_utf8(versioned::serialize(&state).unwrap()).unwrap(), GOLDEN);
        let parsed: DeviceState =
            versioned::parse(Path::new("devices.json"), GOLDEN.as_bytes()).unwrap();
        assert_eq!(parsed, state);
    }
}
