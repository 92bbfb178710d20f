//! Raw block devices of a container (`volumeDevices`).

use serde::Deserialize;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct VolumeDevice {
    /// The name of the pod's volume.
    pub name: String,
    pub device_path: String,
}
